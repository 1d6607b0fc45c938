package main

// This file tests the remedies that follow an error.

import (
	"encoding/hex"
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
