package client

// This file tests the node that sends pings.

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist/cmd/memberlist/internal/testcert"
)

// The pinger does not need a routable address, even with TLS, so it works on a host without a
// network.
func TestPingDoesNotAdvertiseAddress(t *testing.T) {
	t.Parallel()
	ca, cert, key := testcert.Write(t)
	for _, secure := range []TLSOptions{{}, {CAFile: ca, CertFile: cert, KeyFile: key}} {
		m, err := New(HostNetwork(), Options{Timeout: time.Second, TLS: secure}).startPingNode("node")
		require.NoError(t, err)
		require.True(t, m.LocalNode().Addr.IsUnspecified())
		require.NoError(t, m.Shutdown())
	}
}
