package memberlist

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// requireReleased checks that found has every line of a file that lists what a released version
// offered. There may be more.
func requireReleased(t *testing.T, file string, found map[string]bool) {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("testdata", "released", file))
	require.NoError(t, err)
	var gone []string
	for line := range strings.Lines(string(text)) {
		if line = strings.TrimSpace(line); !found[line] {
			gone = append(gone, line)
		}
	}
	require.Empty(t, gone, "programs that use them no longer work; found:\n%s", strings.Join(slices.Sorted(maps.Keys(found)), "\n"))
}

// addFields adds the path and the type of each value in JSON.
func addFields(found map[string]bool, path string, v any) {
	switch v := v.(type) {
	case map[string]any:
		for key, value := range v {
			addFields(found, path+"."+key, value)
		}
	case []any:
		for _, value := range v {
			addFields(found, path+"[]", value)
		}
	default:
		found[fmt.Sprintf("%s %T", path, v)] = true
	}
}

func TestStatusKeepsItsFields(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, found := newMesh(t), make(map[string]bool)
		secret := func(cfg *Config) { cfg.SecretKey = make([]byte, 32) }
		m := c.node("n1", secret)
		h := m.StatusHandler(StatusOptions{})
		look := func() {
			var report any
			require.NoError(t, json.Unmarshal(ask(h, "?format=json").Body.Bytes(), &report))
			require.EqualValues(t, 1, report.(map[string]any)["version"])
			addFields(found, "", report)
		}
		c.network.SetLatency(time.Millisecond, 0)
		victim := c.node("n2", secret)
		joinNode(t, victim, m)
		look()
		joinNode(t, c.node("n3", secret), m)
		time.Sleep(time.Minute)
		require.NoError(t, victim.Shutdown())
		within(t, time.Minute, "suspicion", func() bool { return holdsFor(m, "n2", StateSuspect) })
		look()
		within(t, time.Minute, "death", func() bool { return holdsFor(m, "n2", StateDead) })
		look()
		c.puppet("stranger", nil).send(m, []byte("causes a warning"))
		time.Sleep(time.Second)
		look()
		requireReleased(t, "8fe12fc/status-fields", found)
		requireReleased(t, "38488e6/status-fields", found)
	})
}

func TestMetricsKeepTheirNames(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n, found := newTLSNet(t), make(map[string]bool)
		cfg := configFor(&n.MockNetwork, "n1")
		cfg.Transport, cfg.SecretKey = n.open("n1"), make([]byte, 32)
		m, err := Create(cfg)
		require.NoError(t, err)
		defer m.Shutdown()
		for _, v := range m.Metrics() {
			line := strings.TrimSpace(v.Name + " " + v.Kind + " " + v.Unit)
			for i := 0; i < len(v.Labels); i += 2 {
				line += " " + v.Labels[i] + "="
			}
			found[line] = true
		}
		requireReleased(t, "8fe12fc/metrics", found)
		requireReleased(t, "38488e6/metrics", found)
	})
}

// Alerts compare the kinds of log lines, and filters their texts. In the list, "…" stands for the kind.
func TestLogLinesKeepTheirKindsAndTexts(t *testing.T) {
	found := make(map[string]bool)
	for _, row := range logRows(t) {
		var values []any
		for _, name := range row.names {
			values = append(values, "$"+name)
		}
		text := newLogEvent(levelInfo, row.kind, row.format, row.names...).line(values)
		if rest, ok := strings.CutPrefix(text, row.kind); ok {
			text = "…" + rest
		}
		found[row.kind+" | "+text] = true
	}
	requireReleased(t, "a91eba3/log-lines", found)
}

// copyReleased copies a sample that a released version wrote to path.
func copyReleased(t *testing.T, sample, path string) {
	t.Helper()
	content, err := os.ReadFile(filepath.Join("testdata", "released", sample))
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(path, content, 0o600))
}

// A node dials every peer in the peers file of a released version, also after this version has
// rewritten the file.
func TestReleasedPeersFileIsRead(t *testing.T) {
	for version, extra := range map[string]map[string]string{
		"8fe12fc": nil,
		"38488e6": {"127.0.0.1:1": "writer"}, // the file also lists the node that wrote it
	} {
		want := map[string]string{
			"10.0.0.1:7946": "node-1", "10.0.0.2:7946": "node 2", "[fd00::3]:7946": `nœud "trois"`, "10.0.0.4:7946": "a/b",
			"10.0.0.5:7946": "node-5", "[fd00::5]:7946": "NODE-5", "192.168.7.6:7946": "узел-6", "10.0.0.7:7946": "x\xff\x00y",
		}
		maps.Copy(want, extra)
		path := filepath.Join(t.TempDir(), "peers")
		copyReleased(t, version+"/peers", path)
		t.Run(version, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				for range 2 {
					c, peers := newMesh(t), new(dialTrace)
					require.NoError(t, c.network.NewTransport("writer").Shutdown()) // takes 127.0.0.1:1
					m := c.node("reader", func(cfg *Config) {
						peers.MockTransport = cfg.Transport.(*MockTransport)
						cfg.Transport, cfg.PeersFile = peers, path
					})
					time.Sleep(5 * time.Minute)
					require.NoError(t, m.Shutdown())
					peers.mu.Lock()
					require.Equal(t, want, peers.dialed)
					peers.mu.Unlock()
				}
			})
		})
	}
}

// A node loads the same entries from a journal file as the released version that wrote it. The
// test compares entries, because an unreadable journal loads as an empty one.
func TestReleasedJournalFileIsRead(t *testing.T) {
	for sample, name := range map[string]string{"peers.journal": "web1", "paused.journal": "web4"} {
		t.Run(sample, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "peers")
			copyReleased(t, "38488e6/"+sample, path+".journal")
			want, err := os.ReadFile("testdata/released/38488e6/" + sample + "-content")
			require.NoError(t, err)
			inBubble(t, func(t *testing.T) {
				restartAt := time.Date(2026, 12, 27, 0, 0, 0, 0, time.UTC) // after the file was written
				time.Sleep(time.Until(restartAt))
				c := newMesh(t)
				m := c.node(name, func(cfg *Config) { cfg.PeersFile = path })
				time.Sleep(time.Second)
				client := c.network.NewTransport("client")
				defer client.Shutdown()
				journal, err := PeekJournal(t.Context(), m.LocalNode().Address(), PeekOptions{
					Dial: func(_ context.Context, addr string) (net.Conn, error) { return client.DialTimeout(addr, time.Second) },
				})
				require.NoError(t, err)
				require.NotEmpty(t, journal.Notes)
				first := journal.Notes[0].Time
				got := fmt.Sprintln("first entry", first.UTC().Format("2006-01-02 15:04"))
				for _, n := range journal.Notes {
					if n.Time.Before(restartAt) {
						got += fmt.Sprintf("+%dms %s from=%d to=%d reason=%d by=%q incarnation=%d lasted=%dms times=%d\n",
							n.Time.Sub(first).Milliseconds(), n.Node.Name, n.From, n.To, n.Reason, n.By,
							n.Incarnation, n.SuspectFor.Milliseconds(), n.Times)
					}
				}
				require.Equal(t, string(want), got)
			})
		})
	}
}

// dialTrace is a transport that keeps the names by the addresses that were dialed.
type dialTrace struct {
	*MockTransport
	mu     sync.Mutex
	dialed map[string]string
}

func (d *dialTrace) DialAddressTimeout(to Address, timeout time.Duration) (net.Conn, error) {
	d.mu.Lock()
	if d.dialed == nil {
		d.dialed = make(map[string]string)
	}
	d.dialed[to.Addr] = to.Name
	d.mu.Unlock()
	return d.MockTransport.DialAddressTimeout(to, timeout)
}
