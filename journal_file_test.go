package memberlist

// This file tests the journal file.

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// A node that was killed still has the journal of its last minutes after it restarts. Compatibility
// with released versions is covered by TestReleasedJournalFileIsRead and
// TestReleasedPeersFileIsRead.
func TestJournalFileSurvivesCrash(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "peers")
		c := newTestCluster(t)
		first := c.addNode("a", func(cfg *Config) { cfg.PeersFile = path })
		first.engine.step(func(c *core, now instant) {
			c.journal.observe(newObservation(now, ReasonPaused, "a", "").withDuration(3*time.Second, 3*time.Second))
		})
		time.Sleep(20 * time.Second)
		onDisk, err := os.ReadFile(path + ".journal") // the contents at the time of the crash
		require.NoError(t, err)
		require.NoError(t, first.Shutdown())
		time.Sleep(time.Minute)
		require.NoError(t, os.WriteFile(path+".journal", onDisk, 0o600))
		restarted := c.addNode("a", func(cfg *Config) { cfg.PeersFile = path })
		time.Sleep(time.Second)
		entries := journalOf(restarted)
		require.Equal(t, ReasonPaused, entries[0].Reason)
		require.InDelta(t, -80_000, entries[0].At, 1000, "milliseconds relative to the restart")
		require.NoError(t, restarted.Shutdown())
		require.Contains(t, readJournalSummary(t, path), "a paused")
	})
}

func journalOf(m *Memberlist) (entries []journalEntry) {
	m.engine.step(func(c *core, _ instant) { entries = sortEntries(c.journal.entries()) })
	return entries
}

// readJournalSummary returns the node and reason of each entry in the journal file that belongs to
// the peers file at path.
func readJournalSummary(t *testing.T, path string) string {
	text, err := os.ReadFile(path + ".journal")
	require.NoError(t, err)
	past, _, ok := decodeJournal(string(text))
	require.True(t, ok)
	var lines []string
	for _, n := range past.Notes {
		lines = append(lines, n.Node+" "+n.Reason.String())
	}
	return strings.Join(lines, "\n")
}

// A damaged journal file is replaced, and another program's file is left unchanged. Neither blocks
// the node.
func TestJournalFileDamagedIsReplacedForeignIsKept(t *testing.T) {
	t.Parallel()
	intact := encodeJournal(journalSnapshot{Notes: []journalEntry{{Node: "x", Reason: ReasonPaused}}}, time.Now())
	for name, file := range map[string]struct {
		text string
		ours bool
	}{
		"truncated":      {intact[:len(intact)-3], true},
		"damaged":        {strings.Replace(intact, "x", "y", 1), true},
		"empty":          {"", true},
		"partial header": {journalHeader[:5], true},
		"zeros":          {string(make([]byte, 4096)), true},
		"partly zeros":   {journalHeader[:5] + string(make([]byte, 300)), true},
		"binary":         {"\x00\x00\x00\x18ftyp", false},
		"later format":   {"memberlist journal 1 later\n", true},
		"foreign":        {"my notes\n", false},
		"huge":           {intact + strings.Repeat(" ", 1<<20), false},
	} {
		path := filepath.Join(t.TempDir(), "peers")
		require.NoError(t, os.WriteFile(path+".journal", []byte(file.text), 0o600))
		lines := new(logBuffer)
		m := loopbackNode(t, "a", func(cfg *Config) { cfg.PeersFile, cfg.LogOutput = path, lines })
		if file.ours {
			waitUntil(t, waitLimit, name, func() bool {
				text, err := os.ReadFile(path + ".journal")
				past, _, ok := decodeJournal(string(text))
				return err == nil && ok && len(past.Notes) == 1 && past.Notes[0].Node == "a"
			})
		} else {
			waitUntil(t, waitLimit, name, func() bool { return len(lines.containing("Journal file", "is not usable")) == 1 })
			require.Empty(t, lines.containing("<nil>"), name)
		}
		require.NoError(t, m.Shutdown())
		text, err := os.ReadFile(path + ".journal")
		require.NoError(t, err)
		require.Equal(t, !file.ours, string(text) == file.text, name)
	}
}

// The period without acks has not ended, so it is not an entry of the journal yet.
func TestJournalFileKeepsIsolationAtClose(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "peers")
		c := newTestCluster(t)
		m := c.addNode("a", func(cfg *Config) { cfg.PeersFile = path })
		for _, name := range nodeNames("peer", 5) {
			joinNode(t, c.addNode(name), m)
		}
		time.Sleep(10 * time.Second)
		c.network.Partition([]string{"a"})
		time.Sleep(5 * time.Second)
		_ = m.Close() // no member confirms the leave
		require.Contains(t, readJournalSummary(t, path), "a heard nobody")
	})
}
