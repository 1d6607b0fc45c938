package test

// This file tests how a node's journal reports peers that it rejects because of their keys.

import (
	"context"
	"fmt"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

// anySourceTransport is a transport whose inbound streams can appear to come from any host.
type anySourceTransport struct {
	*memberlist.MockTransport
	streams chan net.Conn
}

func (a *anySourceTransport) StreamCh() <-chan net.Conn { return a.streams }

// dial opens a stream to the transport's node from the given host.
func (a *anySourceTransport) dial(host string) net.Conn {
	client, server := net.Pipe()
	a.streams <- remoteConn{server, &net.TCPAddr{IP: net.ParseIP(host), Port: 40000}}
	return client
}

type remoteConn struct {
	net.Conn
	remote net.Addr
}

func (c remoteConn) RemoteAddr() net.Addr { return c.remote }

// customDialTransport is a transport that opens all of its streams with a function.
type customDialTransport struct {
	*memberlist.MockTransport
	dial func() net.Conn
}

func (d customDialTransport) DialAddressTimeout(memberlist.Address, time.Duration) (net.Conn, error) {
	return d.dial(), nil
}

func TestJournalKeepsLatestKeyRejections(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		ring, err := memberlist.NewKeyring(nil, []byte("0123456789abcdef"))
		require.NoError(t, err)
		target, host := &anySourceTransport{streams: make(chan net.Conn)}, ""
		addr := c.start("a", func(cfg *memberlist.Config) {
			target.MockTransport = cfg.Transport.(*memberlist.MockTransport)
			cfg.Transport, cfg.Keyring = target, ring
		}).LocalNode().Address()
		peer := c.start("b", func(cfg *memberlist.Config) {
			cfg.Transport = customDialTransport{cfg.Transport.(*memberlist.MockTransport), func() net.Conn {
				return target.dial(host)
			}}
			cfg.SecretKey = []byte("fedcba9876543210")
		})
		for _, last := range []int{1, 2, 3, 4, 5, 6, 7, 8, 1, 9, 10} {
			host = fmt.Sprint("10.0.0.", last)
			_, err := peer.Join([]string{addr})
			require.ErrorIs(t, err, memberlist.ErrDecrypt)
			time.Sleep(time.Second)
		}

		options := memberlist.PeekOptions{Dial: func(context.Context, string) (net.Conn, error) {
			return target.dial("10.0.0.99"), nil
		}}
		options.Keyring, err = memberlist.NewKeyring(nil, []byte("an operator typo"))
		require.NoError(t, err)
		_, err = memberlist.PeekJournal(t.Context(), addr, options)
		require.ErrorIs(t, err, memberlist.ErrDecrypt)

		options.Keyring = ring
		journal, err := memberlist.PeekJournal(t.Context(), addr, options)
		require.NoError(t, err)
		var got []string
		for _, n := range journal.Notes {
			if n.Reason == memberlist.ReasonKeyMismatch {
				got = append(got, fmt.Sprintf("%s x%d %v ago", n.By, n.Times, time.Since(n.Time).Round(time.Second)))
			}
		}
		require.Equal(t, []string{
			"10.0.0.4 x1 8s ago", "10.0.0.5 x1 7s ago", "10.0.0.6 x1 6s ago", "10.0.0.7 x1 5s ago",
			"10.0.0.8 x1 4s ago", "10.0.0.1 x2 3s ago", "10.0.0.9 x1 2s ago", "10.0.0.10 x1 1s ago",
		}, got)
	})
}
