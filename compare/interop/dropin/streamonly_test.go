package dropin

// This file tests transports that carry packets over TCP or TLS.

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist/compare/internal/node"
	"github.com/memberlist/memberlist/compare/internal/node/theirs"
	"github.com/memberlist/memberlist/compare/internal/simnet"
)

// listener is a host on the loopback interface that uses only TCP.
type listener struct {
	net.Listener
	streams chan net.Conn
	closed  chan struct{}
}

func listen(t *testing.T) *listener {
	inner, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	l := &listener{Listener: inner, streams: make(chan net.Conn), closed: make(chan struct{})}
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
	return net.DialTimeout("tcp", addr, timeout)
}

func (l *listener) Addr() netip.AddrPort     { return l.Listener.Addr().(*net.TCPAddr).AddrPort() }
func (l *listener) Streams() <-chan net.Conn { return l.streams }
func (l *listener) Closed() <-chan struct{}  { return l.closed }
func (l *listener) Close()                   { l.Listener.Close() }

// tlsHost adds TLS to the streams of a host. Applications that gossip over TLS or through proxies
// carry their packets over such streams.
type tlsHost struct {
	simnet.Host
	config  *tls.Config
	streams chan net.Conn
}

// withTLS returns host itself if config is nil.
func withTLS(host simnet.Host, config *tls.Config) simnet.Host {
	if config == nil {
		return host
	}
	h := &tlsHost{Host: host, config: config, streams: make(chan net.Conn)}
	go func() {
		for {
			select {
			case c := <-host.Streams():
				select {
				case h.streams <- tls.Server(c, config):
				case <-host.Closed():
					c.Close()
				}
			case <-host.Closed():
				return
			}
		}
	}()
	return h
}

func (h *tlsHost) Dial(addr string, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	inner, err := h.Host.Dial(addr, timeout)
	if err != nil {
		return nil, err
	}
	c := tls.Client(inner, h.config)
	if err := c.HandshakeContext(ctx); err != nil {
		inner.Close()
		return nil, err
	}
	return c, nil
}

func (h *tlsHost) Streams() <-chan net.Conn { return h.streams }

// selfSigned returns a TLS configuration for both ends of a connection, with the httptest
// certificate and a pool that trusts it.
func selfSigned() *tls.Config {
	server := httptest.NewTLSServer(nil)
	defer server.Close()
	pool := x509.NewCertPool()
	pool.AddCert(server.Certificate())
	return &tls.Config{Certificates: server.TLS.Certificates, RootCAs: pool, ServerName: "127.0.0.1"}
}

// TestStreamOnlyClusterDeliversBroadcasts checks that broadcasts reach every node of a cluster that
// does not use datagrams. It uses real sockets and a TLS handshake for each packet, which can take
// seconds on a busy machine, so it does not judge how long Leave takes.
func TestStreamOnlyClusterDeliversBroadcasts(t *testing.T) {
	for name, secure := range map[string]*tls.Config{"TCP": nil, "TLS": selfSigned()} {
		t.Run(name, func(t *testing.T) {
			runStreamOnlyCluster(t, func() simnet.Host { return withTLS(listen(t), secure) })
		})
	}
}

// TestStreamOnlyClusterLeavesPromptly runs the same cluster in virtual time, in which Leave takes
// only as long as it waits for the network and for its timers.
func TestStreamOnlyClusterLeavesPromptly(t *testing.T) {
	for name, secure := range map[string]*tls.Config{"TCP": nil, "TLS": selfSigned()} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				network := newNetwork(t)
				leaveTook := runStreamOnlyCluster(t, func() simnet.Host { return withTLS(network.Listen(network.NewAddr()), secure) })
				require.Less(t, leaveTook, 2*time.Second, "the bound of guarantee 9")
			})
		})
	}
}

// runStreamOnlyCluster lets three nodes exchange messages. One of them then leaves, and the result
// is how long that took.
func runStreamOnlyCluster(t *testing.T, newHost func() simnet.Host) (leaveTook time.Duration) {
	var nodes []node.Node
	var apps []*node.App
	for i := range 3 {
		transport := simnet.NewStreamTransport[memberlist.Packet, memberlist.Address](newHost())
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
	leaveBegan := time.Now()
	require.NoError(t, nodes[2].Leave(time.Minute))
	leaveTook = time.Since(leaveBegan)
	for i, n := range nodes[:2] {
		waitFor(t, 20*time.Second, "two members", func() bool { return n.NumMembers() == 2 })
		require.NotContains(t, apps[i].Log.String(), "[ERR]")
	}
	return leaveTook
}
