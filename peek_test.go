package memberlist

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// loopbackNode is a node on loopback sockets, which is shut down with the test.
func loopbackNode(t *testing.T, name string, changes ...func(*Config)) *Memberlist {
	t.Helper()
	cfg := loopback(name)
	for _, change := range changes {
		change(cfg)
	}
	return createOnLoopback(t, cfg)
}

// serveOnce accepts one connection, which is closed with the test.
func serveOnce(t *testing.T, greet func(net.Conn)) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	done := make(chan struct{})
	go func() {
		defer close(done)
		if conn, err := l.Accept(); err == nil {
			t.Cleanup(func() { conn.Close() })
			greet(conn)
		}
	}()
	t.Cleanup(func() { l.Close(); <-done })
	return l.Addr().String()
}

// What stands in the way is named.
func TestPeekTellsWhatIsWrong(t *testing.T) {
	ring := func(key string) *Keyring {
		r, err := NewKeyring(nil, []byte(key))
		require.NoError(t, err)
		return r
	}
	const key = "0123456789abcdef"
	plain := loopbackNode(t, "plain").LocalNode().Address()
	labelled := loopbackNode(t, "labelled", func(cfg *Config) { cfg.Label = "lab" }).LocalNode().Address()
	sealed := loopbackNode(t, "sealed", func(cfg *Config) { cfg.SecretKey = []byte(key) }).LocalNode().Address()
	other := serveOnce(t, func(conn net.Conn) { _, _ = conn.Write([]byte("SSH-2.0-OpenSSH_9.9\r\n")) })
	secure := httptest.NewUnstartedServer(http.NotFoundHandler())
	secure.Config.ErrorLog = log.New(io.Discard, "", 0)
	secure.StartTLS()
	defer secure.Close()
	silent := serveOnce(t, func(net.Conn) {})

	for _, c := range []struct {
		addr string
		o    PeekOptions
		is   error
		text string
	}{
		{plain, PeekOptions{Label: "lab"}, ErrLabelMismatch, `a wrong label (sent "lab")`},
		{labelled, PeekOptions{}, ErrLabelMismatch, `a wrong label (sent "")`},
		{plain, PeekOptions{Keyring: ring(key)}, ErrEncrypted, "the node does not use encryption: retry without a key"},
		{sealed, PeekOptions{}, ErrEncrypted, "the node requires a key"},
		{sealed, PeekOptions{Keyring: ring("fedcba9876543210")}, ErrDecrypt, "the key or the label does not match"},
		{plain, PeekOptions{TLS: &tls.Config{}}, nil, "the node does not speak TLS"},
		{secure.Listener.Addr().String(), PeekOptions{}, nil, "speaks TLS"},
		{other, PeekOptions{}, ErrMalformed, `not a memberlist node: the response begins with "SSH-2.0-OpenSSH_"`},
		{silent, PeekOptions{Timeout: 50 * time.Millisecond}, ErrTimeout, "timed out waiting for a response"},
		{"127.0.0.1:1", PeekOptions{}, nil, "connection refused"},
	} {
		_, err := Peek(context.Background(), c.addr, c.o)
		require.ErrorContains(t, err, c.text)
		if c.is != nil {
			require.ErrorIs(t, err, c.is, fmt.Sprint(c.text))
		}
	}
	_, err := Peek(t.Context(), "a:b:c", PeekOptions{})
	require.Error(t, err)
	_, err = Peek(t.Context(), plain, PeekOptions{Label: string(make([]byte, LabelMaxSize+1))})
	require.ErrorIs(t, err, ErrTooLarge)
}

// A node can say a mebibyte when it refuses. People are shown some of it.
func TestRefusalsAreCutShort(t *testing.T) {
	t.Parallel()
	said := strings.Repeat("no ", 300_000)
	addr := serveOnce(t, func(conn net.Conn) { _, _ = conn.Write((&errorReply{Error: borrow(said)}).appendTo(nil)) })
	_, err := Peek(t.Context(), addr, PeekOptions{})
	remote := (*RemoteError)(nil)
	require.ErrorAs(t, err, &remote)
	require.Less(t, len(err.Error()), 2*maxRefusal)
	require.Contains(t, said, remote.Message[:maxRefusal])
}

// A node with a TLSTransport shows its list to those who have a certificate of its
// authority. Whoever has none, or does not speak TLS, is told.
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
	require.Empty(t, o.TLS.NextProtos, "the options are not changed")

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

// A node behind something that speaks TLS and knows of no protocols is read as well.
func TestPeekThroughATerminatorOfTLS(t *testing.T) {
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
