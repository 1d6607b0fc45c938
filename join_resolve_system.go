package memberlist

// This file performs lookups with Go's resolver, and makes its SRV lookups end with their context.

import (
	"cmp"
	"context"
	"net"
	"net/netip"
	"os"
	"runtime"
)

// systemResolver returns net.DefaultResolver. Like package net, callers read it for each lookup,
// because an application can replace it after Create.
func systemResolver() *net.Resolver { return cmp.Or(net.DefaultResolver, new(net.Resolver)) }

// lookupSystemIPs looks up the addresses of host with the system resolver.
func lookupSystemIPs(ctx context.Context, network, host string) ([]netip.Addr, error) {
	return systemResolver().LookupNetIP(ctx, network, host)
}

// lookupSystemSRV looks up SRV records with the system resolver.
func lookupSystemSRV(ctx context.Context, service, proto, name string) (string, []*net.SRV, error) {
	return cancelableSRVResolver(systemResolver()).LookupSRV(ctx, service, proto, name)
}

// dialSystemNameServer connects to a name server in the same way as the system resolver.
func dialSystemNameServer(ctx context.Context, network, addr string) (net.Conn, error) {
	if dial := systemResolver().Dial; dial != nil {
		return dial(ctx, network, addr)
	}
	return new(net.Dialer).DialContext(ctx, network, addr)
}

// cancelableSRVResolver returns a resolver like system whose SRV lookups end with their context.
// Go's own resolver otherwise waits for the response to its current query, and would outlive
// Shutdown. Windows has a different resolver, which a Dial function would disable.
func cancelableSRVResolver(system *net.Resolver) *net.Resolver {
	if runtime.GOOS == "windows" {
		return system
	}
	dial := system.Dial
	if dial == nil {
		dial = new(net.Dialer).DialContext
	}
	return &net.Resolver{
		PreferGo: true, StrictErrors: system.StrictErrors,
		Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
			conn, err := dial(ctx, network, addr)
			if err != nil {
				return nil, err
			}
			return newQueryConn(ctx, conn), nil
		},
	}
}

// queryConn is the connection of one DNS query. It is closed when the query's context ends, even at
// the deadline, because a connection from the application's Dial function may ignore deadlines.
type queryConn struct {
	net.Conn
	ctx context.Context
}

// queryPacketConn is a queryConn for datagrams. Go's resolver frames its messages as for TCP unless
// the connection is a net.PacketConn, but calls only Read and Write for them.
type queryPacketConn struct {
	queryConn
	net.PacketConn
}

// newQueryConn returns conn as the connection of the query that ctx covers.
func newQueryConn(ctx context.Context, conn net.Conn) net.Conn {
	context.AfterFunc(ctx, func() { conn.Close() })
	query := queryConn{Conn: conn, ctx: ctx}
	if packets, ok := conn.(net.PacketConn); ok {
		return queryPacketConn{queryConn: query, PacketConn: packets}
	}
	return query
}

func (c queryConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	return n, c.explain(err)
}

func (c queryConn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	return n, c.explain(err)
}

// explain replaces an error that the closing at the deadline has caused with a timeout. The caller
// of the lookup cannot do that, because each query has its own deadline, and Go's resolver keeps
// only the text of the error.
func (c queryConn) explain(err error) error {
	if err != nil && !isTimeout(err) && c.ctx.Err() == context.DeadlineExceeded {
		return os.ErrDeadlineExceeded
	}
	return err
}
