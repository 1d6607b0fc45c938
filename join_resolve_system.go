package memberlist

// This file makes the SRV lookups of Go's resolver end with their context.

import (
	"context"
	"net"
	"os"
	"runtime"
)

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
