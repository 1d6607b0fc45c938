package memberlist

// This file tests requests to TLS peers that do not negotiate an application protocol.

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

// forLabelsAndKeys runs test with and without a label, and with and without a key.
func forLabelsAndKeys(t *testing.T, test func(t *testing.T, o PeekOptions)) {
	ring, err := NewKeyring(nil, []byte("0123456789abcdef"))
	require.NoError(t, err)
	for _, o := range []PeekOptions{{}, {Label: "prod"}, {Keyring: ring}, {Label: "prod", Keyring: ring}} {
		t.Run(fmt.Sprintf("label %q, key %t", o.Label, o.Keyring != nil), func(t *testing.T) { test(t, o) })
	}
}

// throughTLS returns options whose connections end at a TLS server without an application
// protocol, which passes each connection to handle.
func throughTLS(t *testing.T, o PeekOptions, handle func(net.Conn)) PeekOptions {
	config := newTestCA(t).config("proxy")
	o.TLS = &tls.Config{InsecureSkipVerify: true}
	o.Dial = func(context.Context, string) (net.Conn, error) {
		client, server := net.Pipe()
		go func() {
			defer server.Close()
			handle(tls.Server(server, config))
		}()
		return client, nil
	}
	return o
}

// throughTLSProxy returns options that reach the node at addr through a TLS-terminating proxy.
func throughTLSProxy(t *testing.T, o PeekOptions, addr string) PeekOptions {
	o.Timeout = waitLimit
	return throughTLS(t, o, func(conn net.Conn) {
		node, err := net.Dial("tcp", addr)
		if err != nil {
			return
		}
		go func() {
			defer node.Close()
			_, _ = io.Copy(node, conn)
		}()
		_, _ = io.Copy(conn, node)
	})
}

// The peer behaves like Alertmanager's TLS transport, except that it does not allocate the memory.
func TestPeekDoesNotAnnounceLargeLength(t *testing.T) {
	forLabelsAndKeys(t, func(t *testing.T, o PeekOptions) {
		synctest.Test(t, func(t *testing.T) {
			lengths := make(chan uint32, 10)
			o := throughTLS(t, o, func(conn net.Conn) {
				var length uint32
				if binary.Read(conn, binary.LittleEndian, &length) == nil {
					lengths <- length
				}
				_, _ = io.Copy(io.Discard, conn)
			})
			_, listErr := Peek(t.Context(), "peer", o)
			_, journalErr := PeekJournal(t.Context(), "peer", o)
			for _, err := range []error{listErr, journalErr, ForgetAt(t.Context(), "peer", "n1", o)} {
				require.Less(t, <-lengths, uint32(64<<10))
				require.ErrorIs(t, err, ErrTimeout)
				require.ErrorContains(t, err, "TLS transport is not this library's")
			}
			require.Empty(t, lengths)
		})
	})
}

// The node shares its port, so it also has to recognize the requests by their first bytes.
func TestPeekReadsListAndJournalThroughTLSProxy(t *testing.T) {
	forLabelsAndKeys(t, func(t *testing.T, o PeekOptions) {
		transport, err := NewNetTransport(&NetTransportConfig{BindAddrs: []string{"127.0.0.1"}, Logger: quietLogger()})
		require.NoError(t, err)
		defer transport.Listener().Close()
		addr := loopbackNode(t, "n1", func(cfg *Config) {
			cfg.Transport = transport
			cfg.Label = o.Label
			cfg.Keyring = o.Keyring
		}).LocalNode().Address()
		o = throughTLSProxy(t, o, addr)

		list, err := Peek(t.Context(), addr, o)
		require.NoError(t, err)
		require.Equal(t, "n1", list.Nodes[0].Name)
		journal, err := PeekJournal(t.Context(), addr, o)
		require.NoError(t, err)
		require.NotZero(t, journal.Started)
	})
}

// A node records the peers that have a wrong key, but not an operator who has made a mistake.
func TestPeekThroughTLSProxyIsNotRecordedAsRejectedPeer(t *testing.T) {
	ring, err := NewKeyring(nil, []byte("fedcba9876543210"))
	require.NoError(t, err)
	addr := loopbackNode(t, "n1", func(cfg *Config) { cfg.Keyring = ring }).LocalNode().Address()
	forLabelsAndKeys(t, func(t *testing.T, o PeekOptions) {
		_, err := PeekJournal(t.Context(), addr, throughTLSProxy(t, o, addr))
		require.Error(t, err)
	})
	journal, err := PeekJournal(t.Context(), addr, PeekOptions{Keyring: ring, Timeout: waitLimit})
	require.NoError(t, err)
	for _, note := range journal.Notes {
		require.NotEqual(t, ReasonKeyMismatch, note.Reason)
	}
}
