package interop_test

// This file tests a mixed cluster that does not use datagrams.

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist/compare/internal/node"
)

// TestStreamOnlyTransport runs a mixed cluster whose transports carry packets over streams, as in
// applications that use only TCP or TLS.
func TestStreamOnlyTransport(t *testing.T) {
	runEachSecurityMode(t, securityModes, func(t *testing.T, s setting) {
		c := newMixedCluster(t, 6, func(side int, name string) node.Options {
			o := s.options(side, name)
			o.Streams, o.DisableTcpPings = true, true
			return o
		})
		defer c.stop()
		c.requireStable()
		for _, victim := range c.peers[4:] {
			c.kill(victim)
			c.awaitConvergence(time.Minute)
		}
		for _, p := range c.peers[2:4] {
			require.NoError(t, p.Leave(10*time.Second))
			c.kill(p)
			c.awaitConvergence(time.Minute)
		}
	})
}
