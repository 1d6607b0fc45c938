package main

// This file tests the remedies that follow an error.

import (
	"encoding/hex"
	"flag"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

func TestHintNamesMissingOrSurplusKey(t *testing.T) {
	const key = "0123456789abcdef"
	t.Setenv("MEMBERLIST_KEY", "")
	inVirtualTime(t, func(t *testing.T, n *testNetwork) {
		encrypted := n.startNode("a", func(cfg *memberlist.Config) { cfg.SecretKey = []byte(key) })
		_, stderr, _ := n.runCLI("members", encrypted.LocalNode().Address())
		require.Contains(t, stderr, ": set -key-file, -key or MEMBERLIST_KEY\n")
	})
	t.Setenv("MEMBERLIST_KEY", hex.EncodeToString([]byte(key)))
	inVirtualTime(t, func(t *testing.T, n *testNetwork) {
		addr := n.startNode("a").LocalNode().Address()
		_, stderr, _ := n.runCLI("members", addr)
		require.Contains(t, stderr, ": unset MEMBERLIST_KEY\n")
		_, stderr, _ = n.runCLI("members", "-key", hex.EncodeToString([]byte(key)), addr)
		require.Contains(t, stderr, "retry without a key)\n")
	})
}

func TestHintRepeatsCommandWithDefaultPort(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *testNetwork) {
		_, stderr, _ := n.runCLI("why", "-json", "-since", "2026-12-22 03:00", "-timeout", "2s", "--", n.unresponsiveAddr(), "-x")
		require.Contains(t, stderr, "run: memberlist why -json=true -since '2026-12-22 03:00' -timeout 2s -- 127.0.0.1 -x\n")
	})
}

// Without the port in an argument, the same command would only fail again.
func TestHintOmitsCommandThatItCannotCorrect(t *testing.T) {
	c := &command{flags: flag.NewFlagSet("members", flag.ContinueOnError), args: []string{"dnssrv+_gossip._tcp.example.com"}}
	c.clusterFlags()
	hint := c.hint(fmt.Errorf("10.0.0.5:8080: %w", memberlist.ErrTimeout))
	require.Contains(t, hint, "the gossip port")
	require.NotContains(t, hint, "run:")
}
