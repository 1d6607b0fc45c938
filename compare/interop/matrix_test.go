package interop_test

// This file defines the matrix of settings, and takes a mixed cluster through its whole lifecycle
// in each setting.

import (
	"bytes"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist/compare/internal/node"
	"github.com/memberlist/memberlist/compare/interop/wiretap"
)

// security is a combination of encryption keys and label.
type security struct {
	name  string
	keys  [][]byte
	label string
}

// aes returns a list with one key of the given length in bytes.
func aes(length int) [][]byte { return [][]byte{bytes.Repeat([]byte{byte(length)}, length)} }

var securityModes = []security{
	{name: "plain"},
	{name: "AES-128", keys: aes(16)},
	{name: "AES-192", keys: aes(24)},
	{name: "AES-256", keys: aes(32)},
	{name: "label", label: "blue"},
	{name: "label AES-256", label: "blue", keys: aes(32)},
}

// runEachSecurityMode runs a test in virtual time with each of the modes. Both sides use
// compression.
func runEachSecurityMode(t *testing.T, modes []security, test func(t *testing.T, s setting)) {
	for _, d := range modes {
		t.Run(d.name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) { test(t, setting{d, [2]uint8{2, 2}, [2]bool{true, true}}) })
		})
	}
}

// runBothDirections runs a test in virtual time, from v0.7.0 to this library and the reverse.
func runBothDirections(t *testing.T, test func(t *testing.T, from, to node.Library)) {
	for _, pair := range [][2]node.Library{{theirs, thisLibrary}, {thisLibrary, theirs}} {
		t.Run(pair[0].Name()+" to "+pair[1].Name(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { test(t, pair[0], pair[1]) })
		})
	}
}

// compressions lists the combinations of whether each side compresses: theirs, then ours.
var compressions = [][2]bool{{false, false}, {true, false}, {false, true}, {true, true}}

// setting is a row of the matrix: the configuration of both sides of a cluster.
type setting struct {
	security
	protocols [2]uint8 // theirs, ours
	compress  [2]bool
}

func (s setting) String() string {
	return fmt.Sprintf("%s/protocol %d-%d/compress %s", s.name, s.protocols[0], s.protocols[1], s.compression())
}

func (s setting) compression() string {
	return map[[2]bool]string{
		{false, false}: "none", {true, false}: "theirs", {false, true}: "ours", {true, true}: "both",
	}[s.compress]
}

// protocolName returns the protocol version of both sides, or "different" if they differ.
func (s setting) protocolName() string {
	if s.protocols[0] != s.protocols[1] {
		return "different"
	}
	return fmt.Sprint(s.protocols[0])
}

// allSettings returns the whole matrix: every combination of protocol version, security mode and
// compression, followed by every pair of different versions.
func allSettings() []setting {
	var all []setting
	for version := uint8(1); version <= 5; version++ {
		for _, d := range securityModes {
			for _, compress := range compressions {
				all = append(all, setting{d, [2]uint8{version, version}, compress})
			}
		}
	}
	for a := uint8(1); a <= 5; a++ {
		for b := uint8(1); b <= 5; b++ {
			mode := securityModes[len(securityModes)-1]
			if a == 1 { // with a key, this library rejects that version unless it has it too (W86)
				mode = securityModes[len(securityModes)-2]
			}
			if a != b {
				all = append(all, setting{mode, [2]uint8{a, b}, [2]bool{true, true}})
			}
		}
	}
	return all
}

// pairwiseSettings returns the whole matrix, or with -short a subset that covers every pair of
// values of version, security mode and compression, and in which each version meets a different
// version on either side.
func pairwiseSettings() []setting {
	if !testing.Short() {
		return allSettings()
	}
	return slices.DeleteFunc(allSettings(), func(s setting) bool {
		if a, b := s.protocols[0], s.protocols[1]; a != b {
			return b != a%5+1
		}
		return compressions[(s.securityIndex()+int(s.protocols[0]))%len(compressions)] != s.compress
	})
}

// minimalSettings returns the whole matrix, or with -short a subset of pairwiseSettings that covers
// every single value.
func minimalSettings() []setting {
	if !testing.Short() {
		return allSettings()
	}
	return slices.DeleteFunc(pairwiseSettings(), func(s setting) bool {
		if s.protocols[0] != s.protocols[1] {
			return s.protocols[0] != 1
		}
		return s.securityIndex()%5 != 2*int(s.protocols[0])%5
	})
}

func (s setting) securityIndex() int {
	return slices.IndexFunc(securityModes, func(d security) bool { return d.name == s.name })
}

// With -short, pairwiseSettings covers every pair of values, and minimalSettings covers every
// value.
func TestMatrixSubsetsCoverAllValues(t *testing.T) {
	values := func(s setting) [3]string {
		return [3]string{s.protocolName(), s.name, s.compression()}
	}
	all, part, few := map[string]bool{}, map[string]bool{}, map[string]bool{}
	note := func(found map[string]bool, of []setting, pairs bool) {
		for _, s := range of {
			v := values(s)
			for i := range v {
				for j := range v {
					if pairs || i == j {
						found[fmt.Sprint(i, v[i], j, v[j])] = true
					}
				}
			}
		}
	}
	note(all, allSettings(), true)
	note(part, pairwiseSettings(), true)
	require.Equal(t, all, part)
	clear(all)
	note(all, allSettings(), false)
	note(few, minimalSettings(), false)
	require.Equal(t, all, few)
}

// options returns the options for a node on the given side: 0 for theirs, 1 for ours.
func (s setting) options(side int, name string) node.Options {
	return node.Options{
		Name:              name,
		ProtocolVersion:   s.protocols[side],
		EnableCompression: s.compress[side],
		Label:             s.label,
		Keys:              s.keys,
		PushPullInterval:  5 * time.Second,
		// A relay sends its nack after its ProbeTimeout. With the preset's value, half the probe
		// interval, every nack would arrive too late.
		ProbeTimeout: 300 * time.Millisecond,
	}
}

// TestMatrix runs the lifecycle in every setting. The clusters run concurrently, each in its own
// synctest bubble, as in an application's parallel tests, so the libraries must not share anything
// between bubbles.
func TestMatrix(t *testing.T) {
	baseline := collectBaselineWarnings(t)
	for _, s := range pairwiseSettings() {
		t.Run(s.String(), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				l := newLifecycle(t, s, theirs, thisLibrary)
				l.logs.baseline = baseline
				l.run()
			})
		})
	}
}

// collectBaselineWarnings runs each library in a single-library cluster, and collects the warnings
// and errors that it logs.
func collectBaselineWarnings(t *testing.T) *warningSet {
	var collect warningSet
	for _, lib := range []node.Library{theirs, thisLibrary} {
		for _, s := range []setting{
			{securityModes[0], [2]uint8{2, 2}, [2]bool{true, true}},
			{securityModes[5], [2]uint8{1, 1}, [2]bool{false, false}},
			{securityModes[5], [2]uint8{5, 5}, [2]bool{true, true}},
		} {
			for range 2 {
				synctest.Test(t, func(t *testing.T) {
					l := newLifecycle(t, s, lib, lib)
					l.logs.collect = &collect
					l.run()
				})
			}
		}
	}
	return &collect
}

// lifecycle is a six-node cluster that goes through the steps listed in run, from the joins to a
// name conflict. The nodes are named a1–a3 (theirs) and b1–b3 (ours).
type lifecycle struct {
	*cluster
	setting
	traffic *trafficMonitor
	logs    *logCheck
}

func newLifecycle(t testing.TB, s setting, a, b node.Library) *lifecycle {
	l := &lifecycle{cluster: newCluster(t), setting: s}
	l.traffic = monitorTraffic(l.Net, s)
	for i := range 3 {
		l.add(a, s.options(0, fmt.Sprintf("a%d", i+1)))
		l.add(b, s.options(1, fmt.Sprintf("b%d", i+1)))
	}
	l.logs = &logCheck{cluster: l.cluster}
	return l
}

func (l *lifecycle) run() {
	defer l.stop()
	for _, step := range []struct {
		name     string
		run      func()
		troubled bool
	}{
		{"join", l.joinBothWays, false},
		{"update", l.update, false},
		{"best effort", l.bestEffort, false},
		{"reliable", l.reliable, false},
		{"broadcast", l.broadcast, false},
		{"state", l.userState, false},
		{"ping", l.pings, false},
		{"relay", l.probeIndirectly, true},
		{"death", l.crash, true},
		{"return", l.restart, true},
		{"leave", l.leave, false},
		{"conflict", l.conflict, true},
	} {
		l.logs.begin()
		step.run()
		l.logs.end(step.name, step.troubled)
	}
	l.checkEvents()
	require.Zero(l.t, l.Net.Traffic().Overflow, "packets dropped by full socket buffers")
	l.traffic.mu.Lock()
	defer l.traffic.mu.Unlock()
	require.Empty(l.t, l.traffic.problems, "packets that do not match the setting")
	for i, side := range []byte("ab") {
		require.Equal(l.t, l.compress[i], l.traffic.compressed[side], "side %c compresses", side)
		require.True(l.t, l.traffic.checksummed[side], "side %c sends checksums", side)
	}
}

// checkEvents checks that each remaining node received exactly the expected events about every
// node. Restarted nodes have missed the earlier events.
func (l *lifecycle) checkEvents() {
	for _, p := range l.running() {
		for name, want := range map[string]string{
			"a1": "join update", "b1": "join update",
			"a2": "join leave", "b2": "join leave",
			"a3": "join leave join", "b3": "join leave join",
		} {
			if p.Name == "a3" || p.Name == "b3" {
				want = map[string]string{"a2": "join leave", "b2": "join leave"}[name]
				if want == "" {
					want = "join"
				}
			}
			require.Equal(l.t, want, eventKinds(p, name), "events at %s about %s", p.Name, name)
		}
	}
}

func (l *lifecycle) peer(name string) *peer {
	for _, p := range l.peers {
		if p.Name == name {
			return p
		}
	}
	panic("unknown peer " + name)
}

// side returns 'a' for theirs and 'b' for ours.
func side(p *peer) byte { return p.Name[0] }

// forEachMixedPair calls f for every ordered pair of running nodes on different sides.
func (l *lifecycle) forEachMixedPair(f func(from, to *peer)) {
	for _, from := range l.running() {
		for _, to := range l.running() {
			if side(from) != side(to) {
				f(from, to)
			}
		}
	}
}

func (l *lifecycle) joinBothWays() {
	chain := []string{"a1", "b1", "a2", "b2", "a3", "b3"}
	for i := 1; i < len(chain); i++ {
		l.join(l.peer(chain[i]), l.peer(chain[i-1]))
	}
	l.awaitConvergence(10 * time.Second)
	for _, p := range l.peers {
		for _, o := range l.peers {
			require.Equal(l.t, "join", eventKinds(p, o.Name), "events at %s about %s", p.Name, o.Name)
		}
		for _, m := range p.Members() {
			o := l.peer(m.Name)
			require.Equal(l.t, o.local(), m, "%s as %s sees it", m.Name, p.Name)
			require.Equal(l.t, node.Member{
				Name: o.Name, Addr: o.addr.String(), Meta: "meta of " + o.Name,
				PMin: 1, PMax: 5, PCur: o.opts.ProtocolVersion,
			}, m)
		}
	}
	for _, p := range l.peers[1:] {
		require.NotEmpty(l.t, p.App.States())
		require.True(l.t, p.App.States()[0].Join, "first state of %s", p.Name)
	}
}

func (l *lifecycle) update() {
	const metaMaxSize = 512
	for _, name := range []string{"a1", "b1"} {
		p, meta := l.peer(name), strings.Repeat(name, metaMaxSize/2)
		p.App.SetMeta(meta)
		require.NoError(l.t, p.Update(10*time.Second))
		l.waitFor(time.Minute, "new meta of "+name+" everywhere", func() bool {
			return every(l.others(p), func(o *peer) bool {
				return eventKinds(o, name) == "join update" && o.App.Events(name)[1].Node.Meta == meta
			})
		})
	}
}

// The message sizes to test. Some fill a datagram, and some need the longer length encodings on
// streams. Only a1 and b1 exchange the largest size.
var (
	bestEffortSizes = []int{0, 1, 1300, 60000}
	reliableSizes   = []int{1, 200, 70000}
)

func (l *lifecycle) bestEffort() {
	l.sendMessages("best effort", bestEffortSizes, node.Node.SendBestEffort)
}

func (l *lifecycle) reliable() {
	l.sendMessages("reliable", reliableSizes, node.Node.SendReliable)
}

func (l *lifecycle) sendMessages(how string, sizes []int, send func(from node.Node, to string, b []byte) error) {
	l.forEachMixedPair(func(from, to *peer) {
		some := sizes
		if from.Name[1:] != "1" || to.Name[1:] != "1" {
			some = sizes[:len(sizes)-1]
		}
		for _, size := range some {
			text := fmt.Sprintf("%s %s %s %d ", how, from.Name, to.Name, size)
			text += strings.Repeat("x", max(0, size-len(text)))
			require.NoError(l.t, send(from, to.Name, node.Direct(text)))
			l.waitFor(2*time.Second, "message "+text[:min(40, len(text))], func() bool { return to.App.DirectCount(text) == 1 })
		}
	})
}

// broadcast makes every node send a broadcast. Any single broadcast may arrive by push/pull,
// because gossip can miss a node, but each library must receive at least one from the other library
// by gossip.
func (l *lifecycle) broadcast() {
	byGossip := make(map[byte]int)
	for _, from := range l.running() {
		text := "broadcast of " + from.Name
		from.App.Broadcast(text)
		l.waitFor(time.Minute, text+" everywhere", func() bool {
			return every(l.others(from), func(o *peer) bool { return o.App.Received(text) != "" })
		})
		for _, o := range l.others(from) {
			if side(o) != side(from) && o.App.Received(text) == node.ByGossip {
				byGossip[side(o)]++
			}
		}
	}
	require.Positive(l.t, byGossip['a'], "broadcasts from ours to theirs by gossip")
	require.Positive(l.t, byGossip['b'], "broadcasts from theirs to ours by gossip")
}

// userState waits until periodic push/pulls have transferred user state between every combination
// of libraries.
func (l *lifecycle) userState() {
	for _, p := range l.running() {
		p.App.SetState("state of side " + string(side(p)))
	}
	for _, to := range []byte("ab") {
		for _, from := range []byte("ab") {
			l.waitFor(5*time.Minute, fmt.Sprintf("state from side %c at side %c", from, to), func() bool {
				for _, p := range l.running() {
					if side(p) == to && hasState(p, "state of side "+string(from)) {
						return true
					}
				}
				return false
			})
		}
	}
}

// hasState reports whether p has received user state with the given prefix in a periodic push/pull.
func hasState(p *peer, prefix string) bool {
	for _, s := range p.App.States() {
		if s.Prefix == prefix && !s.Join {
			return true
		}
	}
	return false
}

// pings checks the ack payloads and round-trip times of probes, and the result of Ping, between all
// nodes on different sides.
func (l *lifecycle) pings() {
	roundTrip := 2 * latency
	l.forEachMixedPair(func(from, to *peer) {
		l.waitFor(time.Minute, from.Name+" has pinged "+to.Name, func() bool {
			for _, pong := range from.App.Acks() {
				if pong.From == to.Name {
					require.Equal(l.t, "payload of "+to.Name, pong.Payload)
					require.Equal(l.t, roundTrip, pong.RTT)
					return true
				}
			}
			return false
		})
		rtt, err := from.Ping(to.Name)
		require.NoError(l.t, err)
		require.Equal(l.t, roundTrip, rtt)
	})
}

// probeIndirectly blocks packets and streams between one node and all nodes of the other library,
// once for each library. Those nodes can then probe it only indirectly, through relays that use its
// own library. The indirect probes must succeed so reliably that no node is even suspected.
func (l *lifecycle) probeIndirectly() {
	for _, isolated := range []string{"a1", "b1"} {
		p := l.peer(isolated)
		l.Net.SetFilter(func(from, to netip.AddrPort, _ []byte) bool {
			return from != p.addr && to != p.addr || sideOf(from) == sideOf(to)
		})
		l.traffic.reset()
		time.Sleep(30 * time.Second)
		relays, probers := side(p), 'a'+'b'-side(p)
		require.Positive(l.t, l.traffic.count(wiretap.IndirectPing, probers, relays), "ping-reqs sent to relays of the other library")
		require.Zero(l.t, l.traffic.suspicions(), "a node was suspected while %s was reachable only through relays", isolated)
		l.Net.SetFilter(nil)
		time.Sleep(15 * time.Second)
	}
	for _, p := range l.running() {
		for _, o := range l.running() {
			require.NotContains(l.t, eventKinds(p, o.Name), "leave", "events at %s about %s", p.Name, o.Name)
		}
	}
}

func (l *lifecycle) crash() {
	const minimum = 4 * time.Second // the minimum suspicion timeout for up to ten nodes
	l.traffic.reset()
	for _, victim := range []string{"a3", "b3"} {
		l.kill(l.peer(victim))
		killed := time.Now()
		l.waitFor(time.Minute, victim+" is declared dead by every node", func() bool { return l.detectedByAll(victim) })
		require.Greater(l.t, time.Since(killed), minimum, "declared dead before the minimum suspicion timeout")
		time.Sleep(5 * time.Second) // let probes that use the next victim as a relay finish
	}
	l.awaitConvergence(time.Second)
	require.Positive(l.t, l.traffic.count(wiretap.Nack, 'a', 'b'), "nacks from theirs to ours")
	require.Positive(l.t, l.traffic.count(wiretap.Nack, 'b', 'a'), "nacks from ours to theirs")
}

// detectedByAll reports whether every running node has detected the victim's death. It also checks
// that no node has raised its local health score, because all relays send their nacks.
func (l *lifecycle) detectedByAll(victim string) bool {
	detected := 0
	for _, p := range l.running() {
		require.Zero(l.t, p.HealthScore(), "health score of %s, although all relays sent nacks", p.Name)
		if strings.HasSuffix(eventKinds(p, victim), "leave") {
			detected++
		}
	}
	return detected == len(l.running())
}

func (l *lifecycle) restart() {
	for _, back := range []struct{ name, by string }{{"a3", "b1"}, {"b3", "a1"}} {
		p := l.peer(back.name)
		l.start(p)
		l.join(p, l.peer(back.by))
		l.awaitConvergence(10 * time.Second)
		for _, o := range l.others(p) {
			if o.Name != "a3" {
				require.Equal(l.t, "join leave join", eventKinds(o, back.name), "events at %s", o.Name)
			}
			require.NotEmpty(l.t, p.App.Received("broadcast of "+o.Name), "broadcast sent before the restart")
		}
	}
}

func (l *lifecycle) leave() {
	for _, leaver := range []string{"a2", "b2"} {
		p := l.peer(leaver)
		require.NoError(l.t, p.Leave(10*time.Second))
		require.NotContains(l.t, memberNames(p.Members()), leaver)
		l.waitFor(time.Minute, leaver+" has left everywhere", func() bool {
			return every(l.others(p), func(o *peer) bool { return strings.HasSuffix(eventKinds(o, leaver), "leave") })
		})
		l.kill(p)
	}
	l.awaitConvergence(5 * time.Second)
}

// conflict causes name conflicts by starting a second a1 with this library and a second b1 with
// v0.7.0.
func (l *lifecycle) conflict() {
	for _, name := range []string{"a1", "b1"} {
		holder := l.peer(name)
		other := l.peer("b3")
		if name == "b1" {
			other = l.peer("a3")
		}
		duplicate := l.add(other.lib, renamed(other.opts, name))
		_, err := duplicate.Join(other.addr.String())
		require.NoError(l.t, err)
		l.waitFor(5*time.Second, "conflict noticed by "+other.Name, func() bool {
			seen := fmt.Sprintf("%s %s %s", name, holder.addr, duplicate.addr)
			return slices.Contains(other.App.Conflicts(), seen) && len(duplicate.App.Conflicts()) > 0
		})
		l.kill(duplicate)
		l.peers = l.peers[:len(l.peers)-1]
		l.logs.duplicates = append(l.logs.duplicates, duplicate)
	}
	time.Sleep(20 * time.Second)
	l.awaitConvergence(time.Second)
	for _, p := range l.running() {
		for _, m := range p.Members() {
			require.Equal(l.t, l.peer(m.Name).addr.String(), m.Addr, "address of %s at %s", m.Name, p.Name)
		}
	}
}

func renamed(o node.Options, name string) node.Options {
	o.Name = name
	return o
}
