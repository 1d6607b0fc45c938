package memberlist

// This file tests the requests to a node from outside its cluster, on loopback sockets.

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// serveOnce listens on loopback and returns the address. It passes the first connection to handle,
// and closes that connection when the test ends.
func serveOnce(t *testing.T, handle func(net.Conn)) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	done := make(chan struct{})
	go func() {
		defer close(done)
		if conn, err := l.Accept(); err == nil {
			t.Cleanup(func() { conn.Close() })
			handle(conn)
		}
	}()
	t.Cleanup(func() { l.Close(); <-done })
	return l.Addr().String()
}

// The cluster is large enough that a sort which is not stable would swap some of the pairs.
func TestPeekListsClaimantDirectlyAfterMember(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		nodes := c.grow(10, routeByAddress)
		seed := nodes[0].LocalNode().Address()
		want := map[string][]string{nodes[0].config.Name: {seed}} // addresses by name
		var duplicates []*Memberlist
		for _, m := range nodes[1:] {
			cfg := c.config(m.config.Name)
			routeByAddress(cfg)
			duplicate := c.start(cfg)
			_, err := duplicate.Join([]string{seed})
			require.NoError(t, err)
			duplicates = append(duplicates, duplicate)
			want[cfg.Name] = []string{m.LocalNode().Address(), duplicate.LocalNode().Address()}
		}
		peek := func() []NodeState {
			found, err := Peek(t.Context(), seed, PeekOptions{Dial: func(_ context.Context, addr string) (net.Conn, error) {
				return nodes[1].config.Transport.DialTimeout(addr, time.Second)
			}})
			require.NoError(t, err)
			return found.Nodes
		}
		waitUntil(t, 5*time.Minute, "all claimants", func() bool { return len(peek()) == len(nodes)+len(duplicates) })
		for _, duplicate := range duplicates {
			require.NoError(t, duplicate.Shutdown())
		}

		listed := peek()
		require.True(t, slices.IsSortedFunc(listed, func(a, b NodeState) int { return strings.Compare(a.Name, b.Name) }))
		got := make(map[string][]string)
		for _, n := range listed {
			got[n.Name] = append(got[n.Name], n.Address())
		}
		require.Equal(t, want, got)

		time.Sleep(3 * nodes[0].config.PushPullInterval)
		requireLen(t, peek(), len(nodes))
	})
}

func TestPeekErrorsNameCause(t *testing.T) {
	ring := func(key string) *Keyring {
		r, err := NewKeyring(nil, []byte(key))
		require.NoError(t, err)
		return r
	}
	const key = "0123456789abcdef"
	plain := loopbackNode(t, "plain").LocalNode().Address()
	labeled := loopbackNode(t, "labelled", func(cfg *Config) { cfg.Label = "lab" }).LocalNode().Address()
	encrypted := loopbackNode(t, "sealed", func(cfg *Config) { cfg.SecretKey = []byte(key) }).LocalNode().Address()
	other := serveOnce(t, func(conn net.Conn) { _, _ = conn.Write([]byte("SSH-2.0-OpenSSH_9.9\r\n")) })
	secure := httptest.NewUnstartedServer(http.NotFoundHandler())
	secure.Config.ErrorLog = log.New(io.Discard, "", 0)
	secure.StartTLS()
	defer secure.Close()
	unresponsive := serveOnce(t, func(net.Conn) {})
	// The local port of an outgoing connection is reserved, but it does not accept connections.
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}}
	outgoing, err := dialer.Dial("tcp", serveOnce(t, func(net.Conn) {}))
	require.NoError(t, err)
	defer outgoing.Close()

	for _, c := range []struct {
		addr string
		o    PeekOptions
		is   error
		text string
	}{
		{plain, PeekOptions{Label: "lab"}, ErrLabelMismatch, `a wrong label (sent "lab")`},
		{labeled, PeekOptions{}, ErrLabelMismatch, `a wrong label (sent "")`},
		{plain, PeekOptions{Keyring: ring(key)}, ErrEncrypted, "the node does not use encryption: retry without a key"},
		{encrypted, PeekOptions{}, ErrEncrypted, "the node requires a key"},
		{encrypted, PeekOptions{Keyring: ring("fedcba9876543210")}, ErrDecrypt, "the key or the label does not match"},
		{plain, PeekOptions{TLS: &tls.Config{}}, nil, "the node does not speak TLS"},
		{secure.Listener.Addr().String(), PeekOptions{}, nil, "speaks TLS"},
		{other, PeekOptions{}, ErrMalformed, `not a memberlist node: the response begins with "SSH-2.0-OpenSSH_"`},
		{unresponsive, PeekOptions{Timeout: 50 * time.Millisecond}, ErrTimeout, "timed out waiting for a response"},
		{outgoing.LocalAddr().String(), PeekOptions{}, nil, "refused"},
	} {
		_, err := Peek(context.Background(), c.addr, c.o)
		require.ErrorContains(t, err, c.text)
		if c.is != nil {
			require.ErrorIs(t, err, c.is, fmt.Sprint(c.text))
		}
	}
	_, err = Peek(t.Context(), "a:b:c", PeekOptions{})
	require.Error(t, err)
	_, err = Peek(t.Context(), plain, PeekOptions{Label: string(make([]byte, LabelMaxSize+1))})
	require.ErrorIs(t, err, ErrTooLarge)
}

// A node that rejects a request can send an error message of up to a mebibyte. The user sees only
// the beginning.
func TestPeekTruncatesRemoteError(t *testing.T) {
	t.Parallel()
	reason := strings.Repeat("no ", 300_000)
	addr := serveOnce(t, func(conn net.Conn) { _, _ = conn.Write((&errorReply{Error: borrow(reason)}).appendTo(nil)) })
	_, err := Peek(t.Context(), addr, PeekOptions{})
	remote := (*RemoteError)(nil)
	require.ErrorAs(t, err, &remote)
	require.Less(t, len(err.Error()), 2*maxRemoteErrorLen)
	require.Contains(t, reason, remote.Message[:maxRemoteErrorLen])
}

// A node with a TLSTransport gives its member list to clients that have a certificate from its CA.
// A client that has no such certificate, or does not use TLS, gets an error that explains the
// problem.
func TestPeekOverTLS(t *testing.T) {
	ca := newTestCA(t)
	m := loopbackNode(t, "n1", func(cfg *Config) {
		cfg.Label, cfg.SecretKey = "lab", []byte("0123456789abcdef")
		cfg.Transport = ca.tlsTransport(func(c *TLSTransportConfig) { c.Logger = quietLogger() })
	})
	ring, err := NewKeyring(nil, []byte("0123456789abcdef"))
	require.NoError(t, err)
	addr := m.LocalNode().Address()
	before := m.Snapshot()
	o := PeekOptions{Label: "lab", Keyring: ring, TLS: ca.config("operator")}
	got, err := Peek(t.Context(), addr, o)
	require.NoError(t, err)
	requireLen(t, got.Nodes, 1)
	require.Equal(t, *m.LocalNode(), got.Nodes[0].Node)
	require.Equal(t, before, m.Snapshot())
	require.Empty(t, o.TLS.NextProtos, "Peek should not modify the options")

	plain := loopbackNode(t, "plain").LocalNode().Address()
	for _, c := range []struct {
		addr string
		tls  *tls.Config
		text string
	}{
		{addr, nil, "speaks TLS"},
		{plain, ca.config("operator"), "the node does not speak TLS"},
		{addr, &tls.Config{RootCAs: ca.pool()}, "the node rejected the client certificate, or requires one"},
		{addr, newTestCA(t).config("operator"), "certificate signed by unknown authority"},
		{addr, &tls.Config{RootCAs: ca.pool(), ServerName: "other"}, "other"},
	} {
		_, err := Peek(t.Context(), c.addr, PeekOptions{Label: "lab", Keyring: ring, TLS: c.tls})
		require.ErrorContains(t, err, c.text)
	}
}

// Peek also works through a TLS-terminating proxy that does not negotiate an application protocol.
func TestPeekThroughTLSTerminator(t *testing.T) {
	ca := newTestCA(t)
	node := loopbackNode(t, "n1").LocalNode()
	addr := serveOnce(t, func(conn net.Conn) {
		inside := tls.Server(conn, ca.config("lab.example"))
		to, err := net.Dial("tcp", node.Address())
		if err != nil {
			return
		}
		go func() { _, _ = io.Copy(to, inside); to.Close() }()
		_, _ = io.Copy(inside, to)
	})
	got, err := Peek(t.Context(), addr, PeekOptions{TLS: &tls.Config{RootCAs: ca.pool(), ServerName: "lab.example"}})
	require.NoError(t, err)
	require.Equal(t, *node, got.Nodes[0].Node)
}

func TestPeekReadsJournal(t *testing.T) {
	a, b := loopbackNode(t, "a"), loopbackNode(t, "b")
	_, err := a.Join([]string{b.LocalNode().Address()})
	require.NoError(t, err)
	requestedAt := time.Now()
	found, err := PeekJournal(context.Background(), a.LocalNode().Address(), PeekOptions{Timeout: waitLimit})
	require.NoError(t, err)
	require.WithinDuration(t, a.engine.epoch, found.Started, time.Since(requestedAt)+time.Second)
	require.Equal(t, a.config.ProbeInterval, found.ProbeInterval)
	at := slices.IndexFunc(found.Notes, func(n Note) bool { return n.Node.Name == "b" && n.New })
	require.GreaterOrEqual(t, at, 0)
	require.Regexp(t, "^joined", found.Notes[at].Text())
	require.WithinDuration(t, time.Now(), found.Notes[at].Time, time.Minute)
}

// Requests to TLS peers that do not negotiate an application protocol.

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
