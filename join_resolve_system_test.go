package memberlist

// This file tests that the SRV lookups of Go's resolver end with their context.

import (
	"context"
	"io"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Shutdown must not have to wait for the response to an SRV query of the system resolver.
func TestResolverCancelsSystemSRVLookup(t *testing.T) {
	skipOnWindows(t, "the resolver of package net")
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	system := &net.Resolver{Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		client, server := net.Pipe()
		go func() {
			_, _ = server.Read(make([]byte, 1))
			cancel()
			_, _ = io.Copy(io.Discard, server)
		}()
		return deadlineFreeConn{client}, nil
	}}
	returned := make(chan struct{})
	go func() {
		defer close(returned)
		_, _, _ = cancelableSRVResolver(system).LookupSRV(ctx, "", "", "_gossip._tcp.test.")
	}()
	require.True(t, closesWithin(t.Context(), returned, waitLimit), "the lookup must end with its context")
}

// deadlineFreeConn is a connection that ignores deadlines, so that only Close ends a read.
type deadlineFreeConn struct{ net.Conn }

func (deadlineFreeConn) SetDeadline(time.Time) error { return nil }

// A connection's own deadline and its closing coincide, and the lookup must report a timeout
// whichever comes first. No connection may stay open.
func TestResolverReportsTimeoutOfSystemSRVLookup(t *testing.T) {
	skipOnWindows(t, "the resolver of package net")
	silent, err := net.ListenPacket("udp", "127.0.0.1:0")
	require.NoError(t, err)
	defer silent.Close()
	for name, wrap := range map[string]func(net.Conn) net.Conn{
		"socket":         func(socket net.Conn) net.Conn { return socket },
		"wrapped socket": func(socket net.Conn) net.Conn { return struct{ net.Conn }{socket} },
		"no deadlines":   func(socket net.Conn) net.Conn { return deadlineFreeConn{socket} },
	} {
		t.Run(name, func(t *testing.T) {
			var mu sync.Mutex
			var sockets []net.Conn
			resolver := cancelableSRVResolver(&net.Resolver{Dial: func(context.Context, string, string) (net.Conn, error) {
				socket, err := net.Dial("udp", silent.LocalAddr().String())
				if err != nil {
					return nil, err
				}
				mu.Lock()
				defer mu.Unlock()
				sockets = append(sockets, socket)
				return wrap(socket), nil
			}})
			ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
			defer cancel()
			var lookups sync.WaitGroup
			for range 10 {
				lookups.Go(func() {
					_, _, err := resolver.LookupSRV(ctx, "", "", "_gossip._tcp.test.")
					assert.True(t, isTimeout(err), "%v", err)
				})
			}
			lookups.Wait()
			require.NotEmpty(t, sockets)
			for _, socket := range sockets {
				require.ErrorIs(t, socket.Close(), net.ErrClosed)
			}
		})
	}
}

// Go's resolver omits the length prefix of a query only if the connection is a net.PacketConn.
func TestResolverSendsSystemSRVQueryAsDatagram(t *testing.T) {
	skipOnWindows(t, "the resolver of package net")
	socket, err := net.ListenPacket("udp", "127.0.0.1:0")
	require.NoError(t, err)
	defer socket.Close()
	go func() {
		buffer := make([]byte, dns.MaxMsgSize)
		n, from, err := socket.ReadFrom(buffer)
		var query dns.Msg
		if err != nil || query.Unpack(buffer[:n]) != nil || len(query.Question) != 1 {
			return
		}
		response := new(dns.Msg).SetReply(&query)
		header := dns.RR_Header{Name: query.Question[0].Name, Rrtype: dns.TypeSRV, Class: dns.ClassINET}
		response.Answer = []dns.RR{&dns.SRV{Hdr: header, Target: "a.test.", Port: 7946}}
		packed, _ := response.Pack()
		_, _ = socket.WriteTo(packed, from)
	}()
	system := &net.Resolver{Dial: func(context.Context, string, string) (net.Conn, error) {
		return net.Dial("udp", socket.LocalAddr().String())
	}}
	ctx, cancel := context.WithTimeout(t.Context(), waitLimit)
	defer cancel()
	_, records, err := cancelableSRVResolver(system).LookupSRV(ctx, "", "", "_gossip._tcp.test.")
	require.NoError(t, err)
	require.Equal(t, []*net.SRV{{Target: "a.test.", Port: 7946}}, records)
}
