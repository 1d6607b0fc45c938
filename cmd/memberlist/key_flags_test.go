package main

// This file tests the errors of the -key and -key-file flags.

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// Both flags name the cause when a key is in the wrong format, and do not print the key.
func TestKeyFlagsNameTheFormat(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *testNetwork) {
		addr := n.startNode("a").LocalNode().Address()
		const key = "30313233343536373839616263646566"
		for want, text := range map[string]string{
			"raw bytes":  "\x8f\x01\xfe\xc0\x9a\x02\xf7\x81" + key[:8],
			"NAME=value": "MEMBERLIST_KEY=" + key,
			"comment":    `["` + key + `"] // primary`,
		} {
			path := filepath.Join(t.TempDir(), "keys")
			require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
			for flag, value := range map[string]string{"-key": text, "-key-file": path} {
				out, stderr, status := n.runCLI("peek", flag, value, addr)
				require.Equal(t, exitError, status)
				require.Contains(t, stderr, want)
				require.NotContains(t, out+stderr, key[:8])
			}
		}
	})
}
