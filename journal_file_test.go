package memberlist

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// A node that was killed knows its last minutes when it is back. That its file of peers is read by an earlier commit is
// what released_test.go checks.
func TestNodeRemembersWhatItSawBeforeItWasKilled(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "peers")
		c := newMesh(t)
		first := c.node("a", func(cfg *Config) { cfg.PeersFile = path })
		first.engine.read(func(c *core, now instant) {
			c.journal.sign(signOf(now, ReasonPaused, "a", "").during(3*time.Second, 3*time.Second))
		})
		time.Sleep(20 * time.Second)
		left, err := os.ReadFile(path + ".journal") // what there is when it is killed
		require.NoError(t, err)
		require.NoError(t, first.Shutdown())
		time.Sleep(time.Minute)
		require.NoError(t, os.WriteFile(path+".journal", left, 0o600))
		again := c.node("a", func(cfg *Config) { cfg.PeersFile = path })
		time.Sleep(time.Second)
		notes := journalOf(again)
		require.Equal(t, ReasonPaused, notes[0].Reason)
		require.InDelta(t, -80_000, notes[0].At, 1000, "ms before it started")
		require.NoError(t, again.Shutdown())
		require.Contains(t, journalIn(t, path), "a paused")
	})
}

func journalOf(m *Memberlist) (notes []journalNote) {
	m.engine.read(func(c *core, _ instant) { notes = inOrder(c.journal.all()) })
	return notes
}

// journalIn is what the file beside that of the peers says.
func journalIn(t *testing.T, path string) string {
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

// A damaged file is replaced. One of somebody else is left as it is. None of them holds up the node.
func TestJournalFilesThatAreNone(t *testing.T) {
	whole := encodeJournal(sentJournal{Notes: []journalNote{{Node: "x", Reason: ReasonPaused}}}, time.Now())
	for name, file := range map[string]struct {
		text string
		ours bool
	}{
		"half":         {whole[:len(whole)-3], true},
		"damaged":      {strings.Replace(whole, "x", "y", 1), true},
		"empty":        {"", true},
		"beginning":    {journalHeader[:5], true},
		"zeros":        {string(make([]byte, 4096)), true},
		"partly zeros": {journalHeader[:5] + string(make([]byte, 300)), true},
		"binary":       {"\x00\x00\x00\x18ftyp", false},
		"a later form": {"memberlist journal 1 later\n", true},
		"foreign":      {"my notes\n", false},
		"huge":         {whole + strings.Repeat(" ", 1<<20), false},
	} {
		path := filepath.Join(t.TempDir(), "peers")
		require.NoError(t, os.WriteFile(path+".journal", []byte(file.text), 0o600))
		lines := new(logLines)
		m := loopbackNode(t, "a", func(cfg *Config) { cfg.PeersFile, cfg.LogOutput = path, lines })
		if file.ours {
			within(t, waitLimit, name, func() bool {
				text, err := os.ReadFile(path + ".journal")
				past, _, ok := decodeJournal(string(text))
				return err == nil && ok && len(past.Notes) == 1 && past.Notes[0].Node == "a"
			})
		} else {
			within(t, waitLimit, name, func() bool { return len(lines.with("Journal file cannot be used")) == 1 })
			require.Empty(t, lines.with("<nil>"), name)
		}
		require.NoError(t, m.Shutdown())
		text, err := os.ReadFile(path + ".journal")
		require.NoError(t, err)
		require.Equal(t, !file.ours, string(text) == file.text, name)
	}
}
