package services

// This file tests nodes that share their certificates or their tls.Config with net/http.

import (
	"bytes"
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

// renewalWait is how long nodes need to read new files, reconnect, and lose a member if that fails.
const renewalWait = 20 * time.Second

// serveHTTPS starts a server on loopback. It returns the address once net/http has written to the
// server's configuration.
func serveHTTPS(t *testing.T, server *http.Server) string {
	l := must(net.Listen("tcp", "127.0.0.1:0"))
	started := make(chan struct{})
	server.BaseContext = func(net.Listener) context.Context {
		close(started)
		return context.Background()
	}
	server.Handler = http.NotFoundHandler()
	go func() { _ = server.ServeTLS(l, "", "") }()
	t.Cleanup(func() { _ = server.Close() })
	<-started
	return l.Addr().String()
}

// get makes an HTTP/2 request to host, which is at addr, and returns the server's certificate.
func get(t *testing.T, config *tls.Config, host, addr string) []byte {
	transport := &http.Transport{
		TLSClientConfig: config, ForceAttemptHTTP2: true,
		DialContext: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, network, addr)
		},
	}
	defer transport.CloseIdleConnections()
	response, err := (&http.Client{Transport: transport, Timeout: waitLimit}).Get("https://" + host)
	require.NoError(t, err)
	require.NoError(t, response.Body.Close())
	require.Equal(t, "HTTP/2.0", response.Proto)
	return response.TLS.PeerCertificates[0].Raw
}

func TestHTTPSRecipeFollowsRenewal(t *testing.T) {
	ca := newAuthority(t)
	config := ca.transportConfig("a", forName("a"))
	startNode(t, "a", func(c *memberlist.Config) { c.TLS = config })
	addr := serveHTTPS(t, httpsRecipe(config.GetTLS))
	client := must(config.GetTLS()).Clone()
	get(t, client, "a", addr)

	renewed := ca.issue("a", forName("a"))
	require.Eventually(t, func() bool { return bytes.Equal(renewed, get(t, client, "a", addr)) }, waitLimit, pollInterval)
	require.Empty(t, must(config.GetTLS()).NextProtos)
}

// The nodes a and c give the result of TLSFiles to a server and a client before they start. The node
// b does so with a fixed configuration after it has started. Then a gets a renewed certificate.
func TestHTTPSSharesConfigThroughRenewal(t *testing.T) {
	ca := newAuthority(t)
	var webAddr string
	share := func(name string, config *tls.Config) {
		webAddr = serveHTTPS(t, &http.Server{TLSConfig: config})
		get(t, config, name, webAddr)
		require.Subset(t, config.NextProtos, []string{"h2", "http/1.1"})
	}
	configs := make(map[string]*tls.Config)
	nodes := startCluster(t, func(c *memberlist.Config) {
		c.TLS = ca.transportConfig(c.Name, forName(c.Name))
		configs[c.Name] = must(c.TLS.GetTLS())
		if c.Name == "b" {
			c.TLS.TLS = configs["b"]
			c.TLS.GetTLS = nil
		} else {
			share(c.Name, configs[c.Name])
		}
	})
	share("b", configs["b"])
	tool := newTool(ca, forName("admin"))
	tool.requireStatus(0, "doctor", nodes[0].addr)

	_, err := nodes[2].Join([]string{webAddr})
	require.ErrorContains(t, err, "not a node of this library")
	_, err = memberlist.Peek(t.Context(), webAddr, memberlist.PeekOptions{TLS: configs["c"]})
	require.ErrorContains(t, err, "another kind of server")
	tool.requireStatus(2, "members", webAddr)

	renewed := ca.issue("a", forName("a"))
	requireStaysWhole(t, nodes, renewalWait)
	client := configs["c"].Clone()
	client.ServerName = "a"
	client.VerifyConnection = func(state tls.ConnectionState) error {
		require.Equal(t, renewed, state.PeerCertificates[0].Raw)
		return nil
	}
	_, err = memberlist.Peek(t.Context(), nodes[0].addr, memberlist.PeekOptions{TLS: client})
	require.NoError(t, err)
	tool.tryAllCommands(nodes)
}
