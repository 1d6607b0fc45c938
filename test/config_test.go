package test

// This file tests the errors and warnings for questionable configurations.

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

// Suspicious values are used unchanged, because a corrected name would identify a different node,
// and a corrected path a different file.
func TestConfigWarnsOfSuspiciousStrings(t *testing.T) {
	lines := new(logRecorder)
	cfg := loopbackConfig("n1\n")
	cfg.Label, cfg.PeersFile, cfg.LogOutput = "'prod'", t.TempDir()+"/$PEERS", lines
	m := createNode(t, cfg)
	require.Equal(t, "n1\n", m.LocalNode().Name)
	require.Len(t, lines.containing(`[WARN] memberlist: Config.Name is "n1\n", with white space at an end`), 1)
	require.Len(t, lines.containing(`[WARN] memberlist: Config.Label is "'prod'", with quotation marks`), 1)
	require.Len(t, lines.containing(`[WARN] memberlist: Config.PeersFile is "`, `with the unexpanded variable "$PEERS"`), 1)
	require.Len(t, lines.containing("counts"), 3)
}

// An application passes such lists when the variable that holds its addresses is not set.
func TestJoinRejectsBlankAddresses(t *testing.T) {
	m := createNode(t, loopbackConfig("a"))
	for _, list := range []string{"", " ", ",", "\n"} {
		_, err := m.Join(strings.Split(list, ","))
		require.Error(t, err, "%q", list)
	}
	_, err := m.Join(nil)
	require.NoError(t, err)
}

// Delegate versions that would make every join fail are rejected before the node starts.
func TestConfigRejectsInconsistentDelegateVersions(t *testing.T) {
	for _, versions := range [][3]uint8{{1, 0, 0}, {0, 1, 2}, {2, 3, 2}} {
		cfg := loopbackConfig("a")
		cfg.DelegateProtocolVersion, cfg.DelegateProtocolMin, cfg.DelegateProtocolMax = versions[0], versions[1], versions[2]
		_, err := memberlist.Create(cfg)
		require.ErrorIs(t, err, memberlist.ErrVersion)
		require.ErrorContains(t, err, "DelegateProtocolMax")
	}
}
