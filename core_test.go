package memberlist

// This file tests the core as a whole, through the stories in testdata/stories, and its timers. It
// also holds coreNet, a deterministic network of cores.

import (
	"cmp"
	"flag"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Stories.

var rewrite = flag.Bool("rewrite", false, "regenerate testdata/stories from the current behavior")

// Each file in testdata/stories is a golden file for one scenario. Lines that begin with ">" are
// commands (see story.runCommand), and the lines after a command record what the nodes did in
// response. "go test -run Stories . -rewrite" regenerates the recorded lines.
func TestStoriesMatchGoldenFiles(t *testing.T) {
	files, err := filepath.Glob("testdata/stories/*.txt")
	require.NoError(t, err)
	require.NotEmpty(t, files)
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) {
			t.Parallel()
			text, err := os.ReadFile(file)
			require.NoError(t, err)
			got := playStory(t, string(text))
			if *rewrite {
				require.NoError(t, os.WriteFile(file, []byte(got), 0o644))
				return
			}
			require.Equal(t, string(text), got)
		})
	}
}

// docs/protocol.md quotes the story of a crash, and the quotation must stay exact.
func TestStoryInProtocolPageIsCurrent(t *testing.T) {
	page, err := os.ReadFile("docs/protocol.md")
	require.NoError(t, err)
	text, err := os.ReadFile("testdata/stories/2-crash.txt")
	require.NoError(t, err)
	requireInFile(t, page, string(text))
}

// story runs commands on a network of cores and records what the nodes do: the events that they
// report to their applications, worded as in "memberlist why", and how they probe a member that
// does not ack.
type story struct {
	*coreNet
	startedAt   instant         // the origin of the printed times
	lines       []storyLine     // the output of the current command
	sentPings   map[string]bool // keyed by sender and sequence number, to detect retransmissions
	partitioned map[string]bool // the nodes on one side of the partition
	numToDrop   map[string]int  // packets still to be dropped, keyed by link ("a>b")
}

// storyLine is one line of output: something that one or more nodes did or reported.
type storyLine struct {
	at    instant
	nodes []string
	text  string
}

// playStory runs the commands in the text of a story, and returns the text with freshly recorded
// output.
func playStory(t *testing.T, text string) string {
	s := &story{
		coreNet:     newCoreNet(t),
		sentPings:   map[string]bool{},
		partitioned: map[string]bool{},
		numToDrop:   map[string]int{},
	}
	s.onEffects = s.recordEffects
	s.drops = func(from, to *testCore) bool {
		a, b := s.displayName(from), s.displayName(to)
		s.numToDrop[a+">"+b]--
		return s.numToDrop[a+">"+b] >= 0 || s.partitioned[a] != s.partitioned[b]
	}
	var out strings.Builder
	for line := range strings.Lines(text) {
		command, isCommand := strings.CutPrefix(line, "> ")
		if isCommand || line == "\n" || line[0] == '#' {
			out.WriteString(line)
		}
		if isCommand {
			s.runCommand(strings.Fields(command))
			for _, l := range s.lines {
				elapsed := l.at.sub(s.startedAt).Seconds()
				fmt.Fprintf(&out, "%5.1f s  %s: %s\n", elapsed, abbreviateNames(l.nodes), l.text)
			}
			s.lines = nil
		}
	}
	return out.String()
}

// runCommand executes one command of a story. The first word is the command, and the remaining
// words are its arguments.
func (s *story) runCommand(words []string) {
	args := words[1:]
	switch words[0] {
	case "nodes": // "nodes a b c" forms a cluster and lets it settle for 30 s
		for i, name := range args {
			s.startNode(name, net.IP{10, 0, 0, byte(i + 1)})
		}
		s.advance(30 * time.Second)
		s.startedAt, s.lines = s.now, nil
	case "start": // "start c 10.0.0.9" starts a node at that address
		s.startNode(args[0], net.ParseIP(args[1]).To4())
	case "kill":
		delete(s.cores, args[0])
		s.names = slices.DeleteFunc(s.names, func(n string) bool { return n == args[0] })
	case "pause": // stalls the process, which keeps its state
		s.stalled[s.cores[args[0]]] = true
	case "resume":
		delete(s.stalled, s.cores[args[0]])
	case "leave":
		s.cores[args[0]].leaver.leave(s.now)
		s.runEffects(s.cores[args[0]])
	case "drop": // "drop a>b" drops the next packet from a to b
		s.numToDrop[args[0]] = 1
	case "partition": // separates the listed nodes from all other nodes
		for _, name := range args {
			s.partitioned[name] = true
		}
	case "heal":
		clear(s.partitioned)
	case "run", "skip": // both advance the clock, but "skip" discards the output
		d, err := time.ParseDuration(args[0])
		require.NoError(s.t, err)
		if s.advance(d); words[0] == "skip" {
			s.lines = nil
		}
	case "forge-leave": // "forge-leave a c" sends node a a forged leave message of c
		victim := s.cores[args[1]].self
		msg := dead{Incarnation: victim.incarnation, Node: borrow(args[1]), From: borrow(args[1])}
		s.receiveUpdate(s.cores[args[0]], msg.appendTo(nil))
		s.runEffects(s.cores[args[0]])
	case "members":
		for _, name := range s.names {
			s.record(name, s.cores[name].formatView())
		}
	default:
		s.t.Fatalf("unknown story command %q", words[0])
	}
}

// startNode starts a node and joins it to the first node of the story.
func (s *story) startNode(name string, ip net.IP) {
	displayName := name
	if s.cores[name] != nil {
		displayName = "the other " + name
	}
	c := s.add(displayName, name, ip)
	c.core.start(s.now)
	if first := s.cores[s.names[0]]; first != c {
		s.pushPull(s.now, c, first, true)
		c.reconnector.markSeedVerified(s.now, first.address())
	}
}

// formatView lists the nodes that c knows, grouped by state: "alive: a, b and d; dead: c".
func (c *testCore) formatView() string {
	names := map[NodeStateType][]string{}
	for _, s := range c.appendStatuses(nil, time.Time{}) {
		names[s.Node.State] = append(names[s.Node.State], s.Node.Name)
	}
	var text []string
	for state := StateAlive; state <= StateLeft; state++ {
		if names[state] != nil {
			text = append(text, state.String()+": "+abbreviateNames(names[state]))
		}
	}
	return strings.Join(text, "; ")
}

// displayName returns the name of c in the output, which distinguishes two nodes that have the
// same configured name.
func (s *story) displayName(c *testCore) string {
	for name, other := range s.cores {
		if other == c {
			return name
		}
	}
	return c.cfg.Name
}

// recordEffects records the effects of c that a story shows: retransmitted pings, indirect probes,
// events about other nodes, name conflicts and refutations.
func (s *story) recordEffects(c *testCore, fx *effects) {
	node := s.displayName(c)
	for _, p := range fx.packets {
		var item decodedMessage
		require.NoError(s.t, item.decode(compoundParts(p.msg)[0]))
		seq := item.ping.SeqNo
		if probe := c.pinger.findProbe(seq); probe != nil {
			seq = probe.seq // a retransmission may have another sequence number
		}
		pingKey := fmt.Sprint(node, seq)
		switch {
		case item.msg.kind() == indirectPingMsg:
			s.record(node, "sent indirect probes (ping-req) for "+item.pingReq.Node.clone())
		case item.msg.kind() != pingMsg:
		case s.sentPings[pingKey]:
			s.record(node, "retransmitted a ping to "+item.ping.Node.clone())
		}
		s.sentPings[pingKey] = item.msg.kind() == pingMsg
	}
	for _, e := range fx.events {
		switch {
		case e.kind == eventConflict:
			s.record(node, "reported a name conflict for "+e.Node.Name)
		case e.Node.Name != c.cfg.Name:
			s.record(node, e.Node.Name+" "+e.Text())
		}
	}
	for _, l := range fx.logs {
		if l.event == accusationRefuted {
			s.record(node, "refuted an accusation")
		}
	}
}

// record adds what a node did or reported to the output of the current command. Each text is
// recorded once per node and command, and nodes that record the same text within a second share
// a line.
func (s *story) record(node, text string) {
	for i := len(s.lines) - 1; i >= 0; i-- {
		l := &s.lines[i]
		switch {
		case l.text != text:
		case slices.Contains(l.nodes, node):
			return
		case s.now.sub(l.at) < time.Second:
			l.nodes = append(l.nodes, node)
			return
		}
	}
	s.lines = append(s.lines, storyLine{s.now, []string{node}, text})
}

// Timers.

// fakeTimerTarget is a timer target that does nothing.
type fakeTimerTarget struct{ isStale bool }

func (h *fakeTimerTarget) stale() bool { return h.isStale }

// Timers expire in order of their deadlines, regardless of the order in which they were set.
func TestTimersExpireInOrder(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	var a timers
	var model []instant
	for range 5000 {
		if len(model) > 0 && rng.IntN(5) < 2 {
			require.Equal(t, model[0], a.next())
			a.pop()
			model = model[1:]
			continue
		}
		at := instant(rng.IntN(300))
		a.set(at, new(fakeTimerTarget))
		i, _ := slices.BinarySearch(model, at)
		model = slices.Insert(model, i, at)
	}
	for _, at := range model {
		require.Equal(t, at, a.next())
		a.pop()
	}
	require.Equal(t, never, a.next())
}

// An expired timer must not keep its target reachable.
func TestTimersPopReleasesTarget(t *testing.T) {
	var a timers
	for i := range 10 {
		a.set(instant(i), new(fakeTimerTarget))
	}
	all := a.list
	for range 10 {
		a.pop()
	}
	for _, entry := range all {
		require.Nil(t, entry.target)
	}
}

// A member that is repeatedly suspected and then refutes must not accumulate timers. Only the
// timers of the latest suspicion have to remain.
func TestTimersSweepRemovesStaleEntries(t *testing.T) {
	c := newTestCore(t)
	c.addMembers("b", "c", "d", "e", "f")
	for incarnation := uint32(2); incarnation < 10_000; incarnation++ {
		c.receiveSuspect("b", incarnation-1, "c")
		c.nextDeadline(c.now)
		c.receiveAlive("b", incarnation)
		c.discardOutput()
	}
	c.receiveSuspect("b", 10_000, "c")
	c.nextDeadline(c.now)
	require.LessOrEqual(t, len(c.timers.list), 2*minTimersToSweep)
	require.LessOrEqual(t, cap(c.timers.list), 8*minTimersToSweep)
	c.advance(time.Minute)
	require.Equal(t, "dead@10000", c.view("b"), "the latest suspicion must still time out")
}

// A sweep keeps every timer that is not stale, and preserves their order.
func TestTimersSweepKeepsPendingEntries(t *testing.T) {
	c := newTestCore(t)
	c.timers = timers{}
	rng := rand.New(rand.NewPCG(1, 2))
	var want []instant
	for i := range uint32(3 * minTimersToSweep) {
		at := c.now.add(time.Duration(rng.IntN(1000)))
		c.timers.set(at, &fakeTimerTarget{isStale: i%3 != 0})
		if i%3 == 0 {
			want = append(want, at)
		}
	}
	c.nextDeadline(c.now)
	slices.Sort(want)
	require.Less(t, len(c.timers.list), minTimersToSweep+2)
	for _, at := range want {
		require.Equal(t, at, c.timers.next())
		c.timers.pop()
	}
}

// The timer list releases its capacity once a burst of timers has expired.
func TestTimersShrinkAfterBurst(t *testing.T) {
	c := newTestCore(t)
	for i := range 100_000 {
		c.timers.set(c.now.add(time.Duration(i)), new(fakeTimerTarget))
	}
	c.advance(time.Second)
	require.LessOrEqual(t, cap(c.timers.list), minTimersToSweep)
}

// A remote state may repeat a name, or accuse one member many times with increasing incarnations.
// Merging it must not set a timer for each entry.
func TestTimersStayFewWhenMergeRepeatsName(t *testing.T) {
	for name, next := range map[string]func(i int) pushNodeState{
		"same dead entry":     func(int) pushNodeState { return stateOf("x", 1, StateDead) },
		"same suspect entry":  func(int) pushNodeState { return stateOf("x", 1, StateSuspect) },
		"rising incarnations": func(i int) pushNodeState { return stateOf("x", uint32(i+1), StateDead) },
		"alternating alive and dead": func(i int) pushNodeState {
			return stateOf("x", uint32(i+1), NodeStateType(i%2)*StateDead)
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := newTestCore(t)
			c.addMembers("x", "a", "b", "d")
			list := make([]pushNodeState, 5000)
			for i := range list {
				list[i] = next(i)
			}
			c.merger.merge(c.now, false, "", list)
			c.nextDeadline(c.now)
			require.Less(t, len(c.timers.list), 10)
		})
	}
}

// A network of cores.

// coreNet connects a few cores with a latency of one millisecond. It plays the part of the shell,
// but without sockets or goroutines, so every run is identical.
type coreNet struct {
	t           testing.TB
	names       []string             // node names, in the order the nodes were added
	cores       map[string]*testCore // keyed by name
	stalled     map[*testCore]bool   // nodes whose process is stalled
	sentUpdates map[string]bool      // every membership update that was ever sent
	inFlight    []pendingDelivery    // in order of arrival
	now         instant

	// drops reports whether the network drops a packet or breaks a stream between two nodes.
	drops func(from, to *testCore) bool
	// onEffects observes a core's effects before they are carried out.
	onEffects func(from *testCore, fx *effects)
}

// pendingDelivery is a packet, or the completion of a stream exchange, on its way to a node.
type pendingDelivery struct {
	at      instant
	to      *testCore
	deliver func(now instant)
}

// newCoreNet returns a network of the named nodes, all of which know each other.
func newCoreNet(t testing.TB, names ...string) *coreNet {
	n := &coreNet{
		t: t, cores: map[string]*testCore{}, stalled: map[*testCore]bool{},
		sentUpdates: map[string]bool{}, now: instant(time.Hour),
		drops: func(_, _ *testCore) bool { return false }, onEffects: func(*testCore, *effects) {},
	}
	for _, name := range names {
		n.add(name, name, addrOfTestNode(name))
	}
	for _, c := range n.cores {
		c.addMembers(names...)
	}
	return n
}

// add adds a node that does not know any other. The test refers to it by alias, which may differ
// from the name that its peers see.
func (n *coreNet) add(alias, name string, ip net.IP) *testCore {
	cfg := DefaultLANConfig()
	cfg.Name = name
	c := &testCore{core: newCore(cfg, rand.New(rand.NewPCG(1, uint64(len(n.names))))), t: n.t, now: n.now}
	c.announceSelf(c.now, ip, 7946, nil, nil)
	n.cores[alias], n.names = c, append(n.names, alias)
	return c
}

func (c *testCore) address() netip.AddrPort { return addrPortOf(c.self.node.Addr, c.self.node.Port) }

// coreAt returns the node at addr, or nil if there is none.
func (n *coreNet) coreAt(addr netip.AddrPort) *testCore {
	for _, c := range n.cores {
		if c.address() == addr {
			return c
		}
	}
	return nil
}

// run starts all nodes and advances the network by d.
func (n *coreNet) run(d time.Duration) {
	for _, name := range n.names {
		n.cores[name].start(n.now)
	}
	n.advance(d)
}

// advance moves the clock forward by d, handling deliveries and deadlines as they become due.
func (n *coreNet) advance(d time.Duration) {
	end := n.now.add(d)
	for ; n.now <= end; n.now = n.nextEventAt() {
		for i := n.nextArrival(); i >= 0; i = n.nextArrival() {
			due := n.inFlight[i]
			n.inFlight = slices.Delete(n.inFlight, i, i+1)
			due.deliver(n.now)
		}
		for _, name := range n.names {
			if c := n.cores[name]; !n.stalled[c] && c.nextDeadline(n.now) <= n.now {
				c.now = n.now
				c.tick(n.now)
				n.runEffects(c)
			}
		}
	}
	n.now = end
}

// nextArrival returns the index of the first delivery that is due, or -1. Deliveries to a stalled
// node are held back.
func (n *coreNet) nextArrival() int {
	return slices.IndexFunc(n.inFlight, func(d pendingDelivery) bool { return d.at <= n.now && !n.stalled[d.to] })
}

// nextEventAt returns the time of the next delivery or deadline.
func (n *coreNet) nextEventAt() instant {
	next := n.now.add(time.Minute)
	for _, d := range n.inFlight {
		if !n.stalled[d.to] {
			next = min(next, d.at)
		}
	}
	for _, c := range n.cores {
		if !n.stalled[c] {
			next = min(next, c.nextDeadline(n.now))
		}
	}
	return max(next, n.now+1)
}

// schedule arranges for deliver to be called after the given delay.
func (n *coreNet) schedule(to *testCore, after time.Duration, deliver func(now instant)) {
	n.inFlight = append(n.inFlight, pendingDelivery{n.now.add(after), to, deliver})
	slices.SortStableFunc(n.inFlight, func(a, b pendingDelivery) int { return cmp.Compare(a.at, b.at) })
}

// runEffects carries out the effects of c until none are left.
func (n *coreNet) runEffects(c *testCore) {
	for c.nextDeadline(n.now); !c.fx.isEmpty(); {
		fx := c.fx
		c.fx = effects{}
		n.onEffects(c, &fx)
		for _, p := range fx.packets {
			n.sendPacket(c, p)
		}
		for _, to := range fx.updateTargets {
			n.sendPacket(c, outPacket{to: toNode(to), piggyback: true})
		}
		for _, s := range fx.streams {
			n.openStream(c, s)
		}
	}
}

// sendPacket sends the message of p, if it has one, and piggybacks queued updates if p asks for
// them.
func (n *coreNet) sendPacket(c *testCore, p outPacket) {
	if p.seq != 0 {
		c.pinger.noteSent(p.seq, n.now)
	}
	var msgs [][]byte
	if p.msg != nil {
		msgs = compoundParts(p.msg)
	}
	if p.piggyback {
		for _, msg := range c.updateQueue().GetBroadcasts(0, 1200) {
			msgs = append(msgs, slices.Clone(msg))
		}
	}
	to := n.coreAt(p.to.addr)
	if to == nil || len(msgs) == 0 || n.drops(c, to) {
		return
	}
	n.schedule(to, time.Millisecond, func(now instant) {
		to.now = now
		for _, msg := range msgs {
			n.receive(c, to, msg)
		}
		n.runEffects(to)
	})
}

// receive handles one message of a packet as the shell would.
func (n *coreNet) receive(from, to *testCore, msg message) {
	var item decodedMessage
	require.NoError(n.t, item.decode(msg))
	if msg.kind() != pingMsg {
		n.apply(to, &item, destination{addr: from.address()})
	} else if item.ping.Node.equals(to.cfg.Name) {
		reply := appendAck(nil, item.ping.SeqNo, nil, to.antiEntropy.viewDigest())
		n.sendPacket(to, outPacket{to: destination{addr: from.address()}, msg: reply, piggyback: true})
	}
}

// apply hands a decoded message to a core.
func (n *coreNet) apply(c *testCore, item *decodedMessage, from destination) {
	in := packetHandler{inbound: &inbound{nodeDeps: nodeDeps{config: c.cfg}}}
	in.applyMessage(c.core, n.now, item, n.now, from)
	if item.msg.isBroadcast() {
		c.gossip.queue.noteEcho(item.nodeName(), item.msg)
	}
}

// receiveUpdate hands an encoded membership update to a core.
func (n *coreNet) receiveUpdate(c *testCore, msg message) {
	var item decodedMessage
	require.NoError(n.t, item.decode(msg))
	n.apply(c, &item, destination{})
}

// compoundParts returns the parts of a compound message. Any other message is returned as the only
// part.
func compoundParts(msg []byte) [][]byte {
	if messageType(msg[0]) != compoundMsg {
		return [][]byte{msg}
	}
	count := int(msg[1])
	lengths, rest := msg[2:2+2*count], msg[2+2*count:]
	list := make([][]byte, count)
	for i := range list {
		size := int(lengths[2*i])<<8 | int(lengths[2*i+1])
		list[i], rest = rest[:size], rest[size:]
	}
	return list
}

// openStream runs a stream task as the shell would. If there is no node at the address, the
// connection is refused. If the network breaks the stream or the node is stalled, the stream times
// out.
func (n *coreNet) openStream(c *testCore, s streamTask) {
	partners := s.partners
	if s.node != nil {
		partners = []*Node{s.node}
	}
	for _, node := range partners {
		to, after := n.coreAt(addrPortOf(node.Addr, node.Port)), time.Millisecond
		responds := to != nil && !n.stalled[to] && !n.drops(c, to) && !n.drops(to, c)
		if to != nil && !responds {
			after = cmp.Or(s.timeout, c.cfg.TCPTimeout)
		}
		n.schedule(c, after, func(now instant) {
			c.now = now
			n.endStream(now, c, to, &s, node, responds)
			n.runEffects(c)
		})
	}
	if s.kind == streamPeriodicPushPull {
		c.antiEntropy.endPushPullRound()
	}
}

// endStream reports the result of a stream task to c, the core that requested it.
func (n *coreNet) endStream(now instant, c, to *testCore, s *streamTask, node *Node, responds bool) {
	switch s.kind {
	case streamFallbackPing:
		switch {
		case responds && s.selfCheckFor == nil && to.cfg.Name == node.Name:
			c.health.recordStreamResponse(now, node)
			c.handleFallbackAck(now, s.seq)
		case responds, to == nil:
			c.pinger.passStreamSelfCheck(*s)
		}
	case streamIdentify:
		var own netip.AddrPort
		if responds {
			own = to.address()
		}
		c.addressChecker.handleIdentity(now, s.check, own)
	case streamLeave:
		outcome := noticeNoResponse
		if responds {
			outcome = noticeConfirmed
			to.merger.merge(now, false, "", entriesOf([]nodeRecord{s.leave.record}))
			n.runEffects(to)
		} else if to == nil {
			outcome = noticeConnRefused
		}
		c.leaver.handleStreamResult(now, s, outcome)
	case streamSeeds:
	default:
		result := deltaSyncResult{failed: !responds}
		if responds && (s.kind != streamReconnect || c.reconnector.inSameCluster(node, entriesOf(to.appendRecords(now, nil)))) {
			result.changed = n.pushPull(now, c, to, false)
			c.health.recordStreamResponse(now, node)
		}
		if s.kind == streamDeltaSync {
			c.antiEntropy.handleDeltaSyncResult(now, result)
		}
	}
}

// pushPull merges the states of two nodes into each other. It reports whether the initiator learned
// anything new.
func (n *coreNet) pushPull(now instant, from, to *testCore, join bool) (learned bool) {
	from.now, to.now = now, now
	records, partner := from.appendRecords(now, nil), ""
	if !join {
		records, partner = from.appendLost(now, records, false), to.cfg.Name
	}
	request := entriesOf(records)
	response := to.appendMissedTombstones(now, to.appendLost(now, to.appendRecords(now, nil), join), request)
	to.merger.merge(now, false, "", request)
	learned = from.merger.merge(now, true, partner, entriesOf(response))
	n.runEffects(to)
	n.runEffects(from)
	return learned
}

// entriesOf converts records to push/pull entries.
func entriesOf(records []nodeRecord) []pushNodeState {
	list := make([]pushNodeState, len(records))
	for i, r := range records {
		list[i] = pushNodeState{
			Name: borrow(r.node.Name), Addr: r.node.Addr, Port: r.node.Port, Vsn: testVersions(),
			Incarnation: r.incarnation, State: r.node.State, Gone: r.goneSeconds,
		}
	}
	return list
}
