package dropin

// This file tests a node that addresses itself.

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestJoinAndSendToSelf models applications that give every node the same seed list, which includes
// the node itself and may have duplicates. Such applications also send to all members, including
// the local node.
func TestJoinAndSendToSelf(t *testing.T) {
	var received atomic.Int64
	cfg := loopbackConfig("one", new(logBuffer))
	cfg.Delegate = &funcDelegate{notifyMsg: func([]byte) { received.Add(1) }}
	one := create(t, cfg)
	two := create(t, loopbackConfig("two", new(logBuffer)))
	self, other := one.LocalNode().Address(), two.LocalNode().Address()

	for _, c := range []struct {
		seeds []string
		want  int
	}{{nil, 0}, {[]string{self}, 1}, {[]string{self, other}, 2}, {[]string{other, other, "127.0.0.1:1"}, 2}} {
		n, err := one.Join(c.seeds)
		require.NoError(t, err)
		require.Equal(t, c.want, n, c.seeds)
	}
	require.Equal(t, []string{"one", "two"}, memberNames(one))
	require.NoError(t, one.SendReliable(one.LocalNode(), []byte("to myself")))
	require.NoError(t, one.SendBestEffort(one.LocalNode(), []byte("to myself")))
	waitFor(t, 10*time.Second, "both messages", func() bool { return received.Load() == 2 })
	_, err := one.Ping("one", udpAddr(one.LocalNode()))
	require.NoError(t, err)
}
