package history

// This file tests how failed queries are classified.

import (
	"context"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/client"
)

// Only a host that accepts connections without any response is evidence of a hung process.
func TestWhyClassifiesFailedQueries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var network memberlist.MockNetwork
		operator := network.NewTransport("operator")
		defer operator.Shutdown()
		cfg := memberlist.DefaultLocalConfig()
		cfg.Name = "a"
		cfg.Label = "other"
		cfg.Transport = network.NewTransport(cfg.Name)
		cfg.LogOutput = io.Discard
		labeled, err := memberlist.Create(cfg)
		require.NoError(t, err)
		defer labeled.Shutdown()

		const unresponsiveAddr = "10.0.0.9:7946"
		dial := func(_ context.Context, addr string) (net.Conn, error) {
			if addr != unresponsiveAddr {
				return operator.DialTimeout(addr, time.Second)
			}
			near, far := net.Pipe()
			go func() { _, _ = io.Copy(io.Discard, far) }()
			return near, nil
		}
		c := client.New(client.Network{Dial: dial}, client.Options{Timeout: time.Second})
		query := func(addr string, timeout time.Duration) queryResult {
			var o observer
			o.record(fetchJournal(t.Context(), c, Member{Addr: addr}, timeout), time.Now())
			return o.result
		}
		require.Equal(t, queryHung, query(unresponsiveAddr, 2*time.Second))
		require.Equal(t, queryFailed, query(labeled.LocalNode().Address(), 5*time.Second))
	})
}
