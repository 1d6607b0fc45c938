package memberlist

import (
	"encoding/binary"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	"unicode/utf16"

	"github.com/stretchr/testify/require"
)

var peersEpoch = time.Date(2026, 11, 28, 12, 0, 0, 0, time.UTC)

func testPeer(name string, port uint16, lost time.Time) peer {
	return peer{name: name, addr: netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), port), lost: lost}
}

// peersIn are the peers in a file: while there are members, the first one is the node itself.
func peersIn(t *testing.T, path string) []peer {
	t.Helper()
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	list, _, headed, wrong := decodePeers(string(text), 1)
	require.True(t, headed)
	require.Empty(t, wrong)
	if len(list) > 0 && !list[0].isLost() {
		return list[1:]
	}
	return list
}

// Who died is remembered for a time, who left or never answered is not, and a node that is
// alone forgets nobody.
func TestPeersThatDiedAreRemembered(t *testing.T) {
	fates := map[string]NodeStateType{"left": StateLeft, "died": StateDead}
	fate := func(name string) NodeStateType { return fates[name] }
	var none time.Time
	there := []peer{testPeer("there", 1, none)}
	known := []peer{
		testPeer("there", 9, none), testPeer("left", 2, none), testPeer("died", 3, none), testPeer("made up", 4, none),
		testPeer("replaced", 1, peersEpoch), testPeer("of the file", 5, peersEpoch), testPeer("old", 6, peersEpoch.Add(-2*time.Hour)),
	}
	now := peersEpoch.Add(time.Minute + time.Millisecond)
	require.Equal(t, []peer{
		testPeer("there", 1, none), testPeer("died", 3, peersEpoch.Add(time.Minute)), testPeer("of the file", 5, peersEpoch),
	}, nextPeers(known, there, fate, now, time.Hour))
	require.Equal(t, []peer{
		testPeer("died", 3, peersEpoch.Add(time.Minute)), testPeer("of the file", 5, peersEpoch),
		testPeer("replaced", 1, peersEpoch), testPeer("old", 6, peersEpoch.Add(-2*time.Hour)),
	}, nextPeers(known, nil, fate, now, time.Hour), "it is alone")
}

// Of too many peers the members are kept, and then those that were lost last.
func TestPeersAreBounded(t *testing.T) {
	unknown := func(string) NodeStateType { return StateAlive }
	var members, lost []peer
	for i := range 2000 {
		members = append(members, testPeer(fmt.Sprint("member", i), uint16(i+1), time.Time{}))
		lost = append(lost, testPeer(fmt.Sprint("lost", i), uint16(i+3000), peersEpoch.Add(-time.Duration(i)*time.Second)))
	}
	first := nextPeers(lost, members, unknown, peersEpoch, time.Hour)
	requireLen(t, first, maxPeers)
	require.False(t, first[maxPeers-1].isLost())
	require.Equal(t, first, nextPeers(first, members, unknown, peersEpoch.Add(time.Minute), time.Hour))
	few := nextPeers(lost, members[:24], unknown, peersEpoch, time.Hour)
	requireLen(t, few, maxPeers)
	require.Contains(t, few, lost[999])
	require.NotContains(t, few, lost[1000])
}

func TestPeersFileIsReadAsWritten(t *testing.T) {
	list := []peer{
		testPeer("n1", 1, time.Time{}), testPeer("ж \"\n\x00\xff", 2, peersEpoch), testPeer("", 3, peersEpoch),
		{name: strings.Repeat("n", maxNameLen), addr: netip.MustParseAddrPort("[2001:db8::1]:7946")},
	}
	text := encodePeers(list, "")
	require.True(t, strings.HasPrefix(text, "memberlist peers 1\n127.0.0.1:1 member \"n1\"\n127.0.0.1:2 lost 2026-11-28T12:00:00Z \""))
	read, _, headed, wrong := decodePeers(text, 1)
	require.True(t, headed)
	require.Empty(t, wrong)
	require.Equal(t, list, read)
}

// Names that take much room do not make a file that is too long.
func TestPeersFileIsBounded(t *testing.T) {
	var list []peer
	for i := range maxPeers {
		list = append(list, testPeer(strings.Repeat("\x00", maxNameLen-4)+fmt.Sprint(1000+i), uint16(i+1), time.Time{}))
	}
	text := encodePeers(list, "")
	require.LessOrEqual(t, len(text), maxPeersFile)
	read, _, _, _ := decodePeers(text, 1)
	require.Greater(t, len(read), 400)
}

// Good lines count, however the file was written or saved.
func TestPeersFileAsPeopleSaveIt(t *testing.T) {
	const text = "memberlist peers 1\n10.0.0.5:7946 member \"node 5\"\n10.0.0.6:7946 lost 2026-11-28T12:00:00Z \"node6\"\n"
	wide := func(order binary.AppendByteOrder, mark ...uint16) string {
		var raw []byte
		for _, unit := range append(mark, utf16.Encode([]rune(text))...) {
			raw = order.AppendUint16(raw, unit)
		}
		return string(raw)
	}
	for name, saved := range map[string]string{
		"CRLF":             strings.ReplaceAll(text, "\n", "\r\n"),
		"old Mac":          strings.ReplaceAll(text, "\n", "\r"),
		"mark":             "\ufeff" + text,
		"UTF-16":           wide(binary.LittleEndian, 0xfeff),
		"UTF-16, big":      wide(binary.BigEndian, 0xfeff),
		"UTF-16, no mark":  wide(binary.LittleEndian),
		"no last line end": strings.TrimSpace(text),
		"spaces":           strings.ReplaceAll(" "+strings.ReplaceAll(text, "6 ", "6   "), "\n", " \n\n "),
		"tabs":             strings.NewReplacer(" member ", "\tmember\t", " lost ", "\tlost\t").Replace(text),
		"comments":         "# rack 3\n\n" + text + "#10.0.0.7:7946 member \"gone\"\n",
		"out of use":       "#node3/10.0.0.3\n" + text + "# node4/10.0.0.4:7946\n",
		"with commas":      strings.NewReplacer(" member ", ", member ", " lost ", "; lost ").Replace(text),
		"later words":      strings.ReplaceAll(text, "\"\n", "\" zone=a weight=3\n"),
		"no header":        strings.TrimPrefix(text, peersHeader),
		"by hand":          "10.0.0.5:7946\nnode6/10.0.0.6:7946 # the new one\n",
		"without ports":    "10.0.0.5\n10.0.0.6\n",
		"in one line":      "10.0.0.5, 10.0.0.6:7946,\n",
	} {
		list, _, _, wrong := decodePeers(saved, 7946)
		require.Empty(t, wrong, name)
		requireLen(t, list, 2, name)
		require.Equal(t, "10.0.0.5:7946", list[0].addr.String(), name)
		require.Equal(t, "10.0.0.6:7946", list[1].addr.String(), name)
	}
	for line, name := range map[string]string{
		"10.0.0.7 member \"node7\"": "node7", "10.0.0.7:7946 member 'node 7' zone='a'": "node 7", "10.0.0.7 member “node7”": "node7",
		"10.0.0.7:7946 lost 2026-11-28T12:00:00Z ‘Anna’s Mac’": "Anna’s Mac", "10.0.0.7:7946 member node7": "node7",
		"10.0.0.7:7946 member node7\u00a0# the new one": "node7",
	} {
		list, _, _, wrong := decodePeers(text+line, 7946)
		require.Empty(t, wrong)
		require.Equal(t, name, list[2].name)
		require.Equal(t, "10.0.0.7:7946", list[2].addr.String())
	}
	for _, line := range []string{
		"127.0.0.1:0 member \"n\"", "0.0.0.0:1 member \"n\"", "example.com:1 member \"n\"", "127.0.0.1 localhost", "::1 ip6-localhost",
		"127.0.0.1:1 member \"" + strings.Repeat("n", maxNameLen+1) + "\"", "root:x:0:0:root:/root:/bin/sh", "memberlist peers 2", "example.com",
		"10.0.0.7:7946 lost 2026-11-28 14:41:14+00:00 \"node7\"", "10.0.0.7:7946 lost 28.11.2026 \"node7\"", "10.0.0.7:7946 member Anna's Mac",
	} {
		list, _, _, wrong := decodePeers(text+line, 1)
		require.Equal(t, line, wrong)
		requireLen(t, list, 2)
	}
}

func FuzzPeersFile(f *testing.F) {
	f.Add(encodePeers([]peer{testPeer("n1", 1, time.Time{}), testPeer("\xff", 2, peersEpoch)}, "# note\n"))
	f.Add(peersHeader + "\n[::1%eth0]:7 lost 2026-11-28T12:00:00.5+01:00 \"\\u00e9\"\nn/10.0.0.1, [::1]:80")
	f.Fuzz(func(t *testing.T, text string) {
		list, notes, _, _ := decodePeers(text, 1)
		list = nextPeers(list, nil, func(string) NodeStateType { return StateDead }, peersEpoch, time.Hour)
		again, _, headed, wrong := decodePeers(encodePeers(list, notes), 1)
		require.True(t, headed)
		require.Empty(t, wrong)
		require.LessOrEqual(t, len(again), len(list))
	})
}

// A cluster whose nodes have all been restarted, at their old addresses, becomes one again
// without seeds: after Shutdown, after all have left, and after the power failed.
func TestRestartedClusterFindsItselfByPeersFiles(t *testing.T) {
	for name, end := range map[string]func(*Memberlist){
		"shutdown": func(m *Memberlist) { require.NoError(t, m.Shutdown()) },
		"leave": func(m *Memberlist) {
			require.NoError(t, m.Leave(5*time.Second))
			require.NoError(t, m.Shutdown())
		},
		"power failure": func(m *Memberlist) {
			text, err := os.ReadFile(m.config.PeersFile)
			require.NoError(t, err)
			require.NoError(t, m.Shutdown())
			require.NoError(t, os.WriteFile(m.config.PeersFile, text, 0o600))
		},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				dir := t.TempDir()
				file := func(cfg *Config) { cfg.PeersFile = filepath.Join(dir, cfg.Name) }
				c := newMesh(t)
				c.grow(3, file)
				time.Sleep(15 * time.Second)
				for _, m := range c.nodes {
					end(m)
				}
				c = newMesh(t)
				for i := range 3 {
					c.node(fmt.Sprint("n", i+1), file)
				}
				within(t, 10*time.Second, "one cluster", func() bool { return whole(c.nodes) })
			})
		})
	}
}

// withPeersFile starts a node with a file of the given content and another one that joins it, and returns the
// file after Shutdown.
func withPeersFile(t *testing.T, path string) (after string, lines *logLines) {
	t.Helper()
	lines = new(logLines)
	bubble(t, func(t *testing.T) {
		c := newMesh(t)
		m := c.node("n1", func(cfg *Config) { cfg.PeersFile, cfg.LogOutput = path, lines })
		joinNode(t, c.node("n2"), m)
		time.Sleep(10 * time.Minute)
		require.NoError(t, m.Shutdown())
	})
	text, _ := os.ReadFile(path)
	return string(text), lines
}

// A file that is somebody else's, or of a later version, is left as it is.
func TestForeignPeersFileIsLeftAlone(t *testing.T) {
	t.Parallel()
	for name, content := range map[string]string{
		"passwd": "root:x:0:0:root:/root:/bin/sh\n",
		"hosts":  "127.0.0.1 localhost\n10.0.0.5 node5\n",
		"later":  "memberlist peers 2\n10.0.0.5:7946 member \"node5\"\n",
		"huge":   strings.Repeat("x", 3*maxPeersFile),
	} {
		path := filepath.Join(t.TempDir(), name)
		require.NoError(t, os.WriteFile(path, []byte(content), 0o600))
		after, lines := withPeersFile(t, path)
		require.Equal(t, content, after, name)
		requireLen(t, lines.with("Peers file "+path+" cannot be used and is left as it is"), 1, name)
		requireLen(t, lines.with("[ERR]"), 1, name)
		require.NoFileExists(t, path+".journal", name)
	}
}

// An empty file is no error, a line that is wrong costs no other, and a missing directory is made.
func TestPeersFileIsMadeOrMended(t *testing.T) {
	t.Parallel()
	for content, want := range map[string][]string{
		"": {"n2"},
		peersHeader + "\n127.0.0.1:99 member \"n9\"\n127.0.0.1:7946 mem": {"n2", "n9"},
		"none": {"n2"},
	} {
		path := filepath.Join(t.TempDir(), "peers")
		if content == "none" {
			path = filepath.Join(t.TempDir(), "new", "directory", "peers")
		} else {
			require.NoError(t, os.WriteFile(path, []byte(content), 0o600))
		}
		_, lines := withPeersFile(t, path)
		require.Equal(t, want, namesOf(peersIn(t, path)))
		require.Empty(t, lines.with("[ERR]"))
		requireLen(t, lines.with("Lines of the peers file"), len(want)-1)
	}
}

// Who may read the file decides the one who made it.
func TestPeersFileKeepsItsPermissions(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "peers")
	require.NoError(t, os.WriteFile(path, nil, 0o644))
	withPeersFile(t, path)
	info, err := os.Stat(path)
	require.NoError(t, err)
	require.Positive(t, info.Size())
	require.Equal(t, os.FileMode(0o644), info.Mode().Perm())
}

// What people write into the file, and what cannot be read, is still there when the node has written it.
func TestLinesOfPeopleStayInThePeersFile(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "peers")
	require.NoError(t, os.WriteFile(path, []byte(peersHeader+"\n# rack 3\n127.0.0.1:99 member \"n9\"\nnode5.example.com:7946\n"), 0o600))
	for range 2 {
		after, lines := withPeersFile(t, path)
		require.Contains(t, after, "\n# rack 3\n# node5.example.com:7946\n")
		require.Equal(t, []string{"n2", "n9"}, namesOf(peersIn(t, path)))
		require.Empty(t, lines.with("[ERR]"))
	}
}

// While an error about the file is logged, nothing waits for it.
func TestLoggerMayLeaveWhenThePeersFileFails(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, dir := newMesh(t), filepath.Join(t.TempDir(), "dir")
		var m *Memberlist
		took := time.Duration(-1)
		m = c.node("n1", func(cfg *Config) {
			cfg.PeersFile = filepath.Join(dir, "peers")
			cfg.LogOutput = writerFunc(func(line []byte) {
				if strings.Contains(string(line), "Failed to write the peers file") {
					took = duration(func() { _ = m.Leave(time.Minute) })
				}
			})
		})
		require.NoError(t, os.Remove(dir))
		require.NoError(t, os.WriteFile(dir, nil, 0o600))
		joinNode(t, c.node("n2"), m)
		time.Sleep(time.Minute)
		require.GreaterOrEqual(t, took, time.Duration(0))
		require.Less(t, took, peersLastWrite)
	})
}

// writerFunc is a function as a writer.
type writerFunc func([]byte)

func (f writerFunc) Write(line []byte) (int, error) { f(line); return len(line), nil }

// What cannot be written is logged once.
func TestPeersFileThatCannotBeWrittenIsLogged(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "file")
	require.NoError(t, os.WriteFile(file, nil, 0o600))
	_, lines := withPeersFile(t, filepath.Join(file, "peers"))
	requireLen(t, lines.with("eers file"), 1)
	_, lines = withPeersFile(t, t.TempDir())
	requireLen(t, lines.with("eers file"), 1)
}

// A symbolic link stays one, also if its target is not there yet.
func TestPeersFileBehindALink(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	link, target := filepath.Join(dir, "link"), filepath.Join(dir, "target")
	if err := os.Symlink("target", link); err != nil {
		t.Skip(err)
	}
	for range 2 {
		withPeersFile(t, link)
		info, err := os.Lstat(link)
		require.NoError(t, err)
		require.NotZero(t, info.Mode()&fs.ModeSymlink)
		require.Equal(t, []string{"n2"}, namesOf(peersIn(t, target)))
		require.NoError(t, os.WriteFile(target, []byte(encodePeers(nil, "")+strings.Repeat("# long\n", 100)), 0o600))
	}
}

// The file is there as soon as the node has met another one, and when Leave or Shutdown has returned, also inside
// a callback.
func TestPeersFileIsWrittenInTime(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		path := func(name string) string { return filepath.Join(t.TempDir(), name) }
		first, second := path("n1"), path("n2")
		n1 := c.node("n1", func(cfg *Config) { cfg.PeersFile = first })
		n2 := c.node("n2", func(cfg *Config) { cfg.PeersFile = second })
		joinNode(t, n2, n1)
		synctest.Wait()
		require.Equal(t, []string{"n2"}, namesOf(peersIn(t, first)))
		require.Equal(t, []string{"n1"}, namesOf(peersIn(t, second)))

		for name, end := range map[string]func(*Memberlist){
			"shutdown": func(m *Memberlist) { _ = m.Shutdown() },
			"leave":    func(m *Memberlist) { _ = m.Leave(time.Second) },
		} {
			var m *Memberlist
			file, ended := path(name), make(chan []string, 1)
			joiner := c.node(name + " joiner")
			m = c.node(name, func(cfg *Config) {
				cfg.PeersFile = file
				cfg.Events = &trace{hook: func(event string, n *Node) {
					if n.Name == joiner.LocalNode().Name && strings.HasPrefix(event, "join") {
						end(m)
						ended <- namesOf(peersIn(t, file))
					}
				}}
			})
			_, _ = m.Join([]string{joiner.LocalNode().Address()})
			require.Contains(t, <-ended, name+" joiner")
		}
	})
}

// The file is written when the members have changed, and not more often than once in three
// quarters of a minute.
func TestPeersFileIsWrittenRarely(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "peers")
		c := newMesh(t)
		n1 := c.node("n1", func(cfg *Config) { cfg.PeersFile = path })
		changes, last := 0, ""
		for i := range 24 {
			m := c.node(fmt.Sprint("guest", i))
			joinNode(t, m, n1)
			time.Sleep(10 * time.Second)
			require.NoError(t, m.Leave(time.Second))
			require.NoError(t, m.Shutdown())
			if text, _ := os.ReadFile(path); string(text) != last {
				changes, last = changes+1, string(text)
			}
		}
		require.Less(t, changes, 8)
		require.Greater(t, changes, 2)

		joinNode(t, c.node("n2"), n1)
		time.Sleep(5 * time.Minute)
		require.Equal(t, []string{"n2"}, namesOf(peersIn(t, path)), "those that left are forgotten")
		require.NoError(t, os.Remove(path))
		time.Sleep(10 * time.Minute)
		require.NoFileExists(t, path, "there was nothing to write")
	})
}

func namesOf(list []peer) (names []string) {
	for _, p := range list {
		names = append(names, p.name)
	}
	return names
}

// A member that died is in the file as lost, and after a restart a node still looks for it.
func TestLostPeerIsLookedForAfterARestart(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "peers")
		file := func(cfg *Config) { cfg.PeersFile = path }
		c := newMesh(t)
		n1, n2, n3 := c.node("n1", file), c.node("n2"), c.node("n3")
		joinNode(t, n2, n1)
		joinNode(t, n3, n1)
		time.Sleep(20 * time.Second)
		c.network.Partition([]string{"n1", "n2"}, []string{"n3"})
		time.Sleep(2 * time.Minute)
		list := peersIn(t, path)
		require.Equal(t, []string{"n2", "n3"}, namesOf(list))
		require.False(t, list[0].isLost())
		require.InDelta(t, 0, time.Since(list[1].lost), float64(2*time.Minute))
		require.NoError(t, n1.Shutdown())
		require.NoError(t, n2.Shutdown())

		c.network.Partition([]string{"n1"}, []string{"n3"})
		again := c.node("n1", file)
		time.Sleep(5 * time.Minute)
		require.Equal(t, 1, again.NumMembers())
		c.network.Heal()
		within(t, time.Minute, "n3 is found", func() bool { return again.NumMembers() == 2 })
	})
}

// A node that is alone contacts all of its peers, and one that is not contacts a few at a time.
func TestPeersAreContactedAFewAtATime(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "peers")
		var list []peer
		for i := range 100 {
			list = append(list, testPeer(fmt.Sprint("gone", i), uint16(1000+i), time.Now().UTC().Truncate(time.Second)))
		}
		require.NoError(t, os.WriteFile(path, []byte(encodePeers(list, "")), 0o600))
		c := newMesh(t)
		m := c.node("n1", func(cfg *Config) { cfg.PeersFile = path })
		requireLen(t, m.peers.seeds(), 100)
		joinNode(t, c.node("n2"), m)
		seen := make(map[string]bool)
		for range 100 {
			seeds := m.peers.seeds()
			requireLen(t, seeds, peersAtOnce)
			for _, s := range seeds {
				seen[s.Name] = true
			}
		}
		requireLen(t, seen, 100)
	})
}

// Metadata updates do not change the file, so a node must not rebuild the list for each of them.
func TestPeersFileIsNotRebuiltForEachUpdate(t *testing.T) {
	// Not parallel, because it measures the allocations of the whole process.
	bubble(t, func(t *testing.T) {
		const numMembers, numUpdates = 1000, 500
		c, path := newMesh(t), filepath.Join(t.TempDir(), "peers")
		m := c.node("a", func(cfg *Config) {
			cfg.PeersFile = path
			cfg.ProbeInterval, cfg.GossipInterval, cfg.PushPullInterval = 0, 0, 0 // the members do not exist
		})
		sender := c.puppet("sender", nil)
		announce := func(from, to int, incarnation uint32) {
			for i := from; i < to; i++ {
				sender.send(m, aliveOf(fmt.Sprint("n", i), incarnation, withPort(uint16(100+i))).appendTo(nil))
				time.Sleep(10 * time.Millisecond)
			}
		}
		announce(0, numMembers, 1)
		time.Sleep(5 * time.Minute)
		requireLen(t, peersIn(t, path), numMembers)

		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		announce(0, numUpdates, 2)
		runtime.ReadMemStats(&after)
		require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(30<<20), "a rebuild takes 0.6 MB")

		announce(numMembers, numMembers+1, 1)
		time.Sleep(2 * time.Second)
		requireLen(t, peersIn(t, path), numMembers+1, "a new member is still saved promptly")
	})
}
