package dropin

// This file tests transports that carry packets over TCP or TLS.

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist/compare/internal/node"
	"github.com/memberlist/memberlist/compare/internal/node/theirs"
	"github.com/memberlist/memberlist/compare/internal/simnet"
)

// listener is an endpoint that uses only TCP, or TLS over TCP. Applications that gossip over TLS or
// through proxies carry their packets over such streams.
type listener struct {
	net.Listener
	secure  *tls.Config // nil means plain TCP
	streams chan net.Conn
	closed  chan struct{}
}

func listen(t *testing.T, secure *tls.Config) *listener {
	inner, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	if secure != nil {
		inner = tls.NewListener(inner, secure)
	}
	l := &listener{Listener: inner, secure: secure, streams: make(chan net.Conn), closed: make(chan struct{})}
	go func() {
		defer close(l.closed)
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			l.streams <- c
		}
	}()
	return l
}

func (l *listener) Dial(addr string, timeout time.Duration) (net.Conn, error) {
	dialer := &net.Dialer{Timeout: timeout}
	if l.secure != nil {
		return tls.DialWithDialer(dialer, "tcp", addr, l.secure)
	}
	return dialer.Dial("tcp", addr)
}

func (l *listener) Addr() netip.AddrPort     { return l.Listener.Addr().(*net.TCPAddr).AddrPort() }
func (l *listener) Streams() <-chan net.Conn { return l.streams }
func (l *listener) Closed() <-chan struct{}  { return l.closed }
func (l *listener) Close()                   { l.Listener.Close() }

// selfSigned returns a TLS configuration for both ends of a connection, with the httptest
// certificate and a pool that trusts it.
func selfSigned() *tls.Config {
	server := httptest.NewTLSServer(nil)
	defer server.Close()
	pool := x509.NewCertPool()
	pool.AddCert(server.Certificate())
	return &tls.Config{Certificates: server.TLS.Certificates, RootCAs: pool}
}

// TestStreamOnlyClusterDeliversBroadcasts checks that broadcasts reach every node of a cluster that
// does not use datagrams.
func TestStreamOnlyClusterDeliversBroadcasts(t *testing.T) {
	for name, secure := range map[string]*tls.Config{"TCP": nil, "TLS": selfSigned()} {
		t.Run(name, func(t *testing.T) { runStreamOnlyCluster(t, secure) })
	}
}

func runStreamOnlyCluster(t *testing.T, secure *tls.Config) {
	var nodes []node.Node
	var apps []*node.App
	for i := range 3 {
		transport := simnet.NewStreamTransport[memberlist.Packet, memberlist.Address](listen(t, secure))
		app := new(node.App)
		n, err := app.Start(theirs.Library{}, node.Options{
			Name: fmt.Sprint("node", i), Preset: "local", Label: "tcp", Keys: [][]byte{bytes.Repeat([]byte{7}, 32)}, DisableTcpPings: true,
			Adjust: func(config any) {
				c := config.(*memberlist.Config)
				// Hide the methods of NodeAwareTransport.
				c.Transport = struct{ memberlist.Transport }{transport}
				// Packets are not datagrams, so they can be large.
				c.UDPBufferSize = 10 << 20
				// The preset allows one second, too little for a TLS handshake on a busy machine.
				c.TCPTimeout = 20 * time.Second
			},
		})
		require.NoError(t, err)
		defer n.Shutdown()
		nodes, apps = append(nodes, n), append(apps, app)
		if i > 0 {
			_, err := n.Join(apps[0].Seen("node0").Addr)
			require.NoError(t, err)
		}
	}
	big := strings.Repeat("big ", 15000)
	for i, app := range apps {
		app.Broadcast(fmt.Sprint("broadcast by ", i))
		app.Broadcast(fmt.Sprint(big, i))
	}
	for i, n := range nodes {
		// Push/pull delivers any broadcast that gossip missed.
		waitFor(t, time.Minute, "three members and six messages", func() bool {
			return n.NumMembers() == 3 && apps[i].Broadcasts() == 6
		})
		require.Positive(t, apps[i].ByGossip())
	}
	for i, n := range nodes {
		to, text := (i+1)%3, fmt.Sprint("sent by ", i)
		require.NoError(t, n.SendReliable(fmt.Sprint("node", to), node.Direct(text)))
		waitFor(t, 20*time.Second, text, func() bool { return apps[to].DirectCount(text) == 1 })
	}
	require.NoError(t, nodes[2].Leave(time.Minute))
	for i, n := range nodes[:2] {
		waitFor(t, 20*time.Second, "two members", func() bool { return n.NumMembers() == 2 })
		require.NotContains(t, apps[i].Log.String(), "[ERR]")
	}
}
