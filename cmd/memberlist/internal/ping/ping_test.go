package ping

// This file tests explanations that need real sockets.

import (
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/client"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/testcert"
)

// startNode starts a node on loopback, and returns its address. secure is nil for a node without TLS.
func startNode(t *testing.T, secure *memberlist.TLSTransportConfig) string {
	cfg := memberlist.DefaultLocalConfig()
	cfg.Name = "node"
	cfg.BindAddr = "127.0.0.1"
	cfg.BindPort = 0
	cfg.TCPTimeout = time.Minute
	cfg.LogOutput = io.Discard
	cfg.TLS = secure
	node, err := memberlist.Create(cfg)
	require.NoError(t, err)
	t.Cleanup(func() { _ = node.Shutdown() })
	return node.LocalNode().Address()
}

// The test skips the ping itself, which would have to time out in real time.
func TestPingExplainsTLSOnOneSide(t *testing.T) {
	ca, cert, key := testcert.Write(t)
	files, err := memberlist.TLSFiles(cert, key, ca)
	require.NoError(t, err)
	secure := &memberlist.TLSTransportConfig{GetTLS: files, VerifyPeer: memberlist.VerifyNodeName, HandshakeTimeout: time.Minute}
	for want, test := range map[string]struct{ target, caFile string }{
		"it speaks TLS":               {target: startNode(t, secure)},
		"the node does not speak TLS": {target: startNode(t, nil), caFile: ca},
	} {
		options := client.Options{Timeout: time.Minute, TLS: client.TLSOptions{CAFile: test.caFile}}
		a := &attempt{client: client.New(client.HostNetwork(), options), target: test.target}
		require.Contains(t, a.explainNoAck(t.Context()), want)
	}
}
