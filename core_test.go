package memberlist

import (
	"cmp"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// coreNet is a few cores that reach each other within a millisecond. It does what the shell does for a core, but without
// sockets and goroutines, so the same thing happens each time.
type coreNet struct {
	t     testing.TB
	names []string             // of the nodes, in the order of their start
	cores map[string]*testCore // by name
	still map[*testCore]bool   // their processes stand still
	said  map[string]bool      // messages about nodes that were ever sent
	mail  []letter             // on its way, in the order of arrival
	now   instant

	loses func(from, to *testCore) bool     // whether the network loses a packet, or cuts a stream
	watch func(from *testCore, fx *effects) // sees what a core wants done
}

// letter is a packet, or the end of an exchange on a stream, on its way to a node.
type letter struct {
	at      instant
	to      *testCore
	arrives func(now instant)
}

// newCoreNet connects nodes that know each other.
func newCoreNet(t testing.TB, names ...string) *coreNet {
	n := &coreNet{
		t: t, cores: map[string]*testCore{}, still: map[*testCore]bool{}, said: map[string]bool{}, now: instant(time.Hour),
		loses: func(_, _ *testCore) bool { return false }, watch: func(*testCore, *effects) {},
	}
	for _, name := range names {
		n.add(name, name, addrOfTestNode(name))
	}
	for _, c := range n.cores {
		c.know(names...)
	}
	return n
}

// add makes a node that knows nobody. The test can call it by another name than the others do.
func (n *coreNet) add(called, name string, ip net.IP) *testCore {
	cfg := DefaultLANConfig()
	cfg.Name = name
	c := &testCore{core: newCore(cfg, rand.New(rand.NewPCG(1, uint64(len(n.names))))), t: n.t, now: n.now}
	c.announceSelf(c.now, ip, 7946, nil, nil)
	n.cores[called], n.names = c, append(n.names, called)
	return c
}

func (c *testCore) address() netip.AddrPort { return addrPortOf(c.self.node.Addr, c.self.node.Port) }

// at is the node at an address; nil if there is none.
func (n *coreNet) at(addr netip.AddrPort) *testCore {
	for _, c := range n.cores {
		if c.address() == addr {
			return c
		}
	}
	return nil
}

// run starts the nodes and lets them do all that falls due for a while.
func (n *coreNet) run(d time.Duration) {
	for _, name := range n.names {
		n.cores[name].start(n.now)
	}
	n.pass(d)
}

// pass lets the nodes do all that falls due for a while.
func (n *coreNet) pass(d time.Duration) {
	end := n.now.add(d)
	for ; n.now <= end; n.now = n.next() {
		for i := n.arrived(); i >= 0; i = n.arrived() {
			l := n.mail[i]
			n.mail = slices.Delete(n.mail, i, i+1)
			l.arrives(n.now)
		}
		for _, name := range n.names {
			if c := n.cores[name]; !n.still[c] && c.nextDeadline(n.now) <= n.now {
				c.now = n.now
				c.tick(n.now)
				n.perform(c)
			}
		}
	}
	n.now = end
}

// arrived is the index of the next letter that has arrived, or -1. One to a process that stands still waits.
func (n *coreNet) arrived() int {
	return slices.IndexFunc(n.mail, func(l letter) bool { return l.at <= n.now && !n.still[l.to] })
}

// next is when something falls due.
func (n *coreNet) next() instant {
	next := n.now.add(time.Minute)
	for _, l := range n.mail {
		if !n.still[l.to] {
			next = min(next, l.at)
		}
	}
	for _, c := range n.cores {
		if !n.still[c] {
			next = min(next, c.nextDeadline(n.now))
		}
	}
	return max(next, n.now+1)
}

func (n *coreNet) send(to *testCore, after time.Duration, arrives func(now instant)) {
	n.mail = append(n.mail, letter{n.now.add(after), to, arrives})
	slices.SortStableFunc(n.mail, func(a, b letter) int { return cmp.Compare(a.at, b.at) })
}

// perform does what a core wants done.
func (n *coreNet) perform(c *testCore) {
	for c.nextDeadline(n.now); !c.fx.empty(); {
		fx := c.fx
		c.fx = effects{}
		n.watch(c, &fx)
		for _, p := range fx.packets {
			n.sendPacket(c, p)
		}
		for _, to := range fx.news {
			n.sendPacket(c, outPacket{to: toNode(to), piggyback: true})
		}
		for _, s := range fx.streams {
			n.openStream(c, s)
		}
	}
}

// sendPacket sends a message, if there is one, and perhaps news with it.
func (n *coreNet) sendPacket(c *testCore, p outPacket) {
	if p.seq != 0 {
		c.pinger.noteSent(p.seq, n.now)
	}
	var msgs [][]byte
	if p.msg != nil {
		msgs = parts(p.msg)
	}
	if p.piggyback {
		for _, msg := range c.queued().GetBroadcasts(0, 1200) {
			msgs = append(msgs, slices.Clone(msg))
		}
	}
	to := n.at(p.to.addr)
	if to == nil || len(msgs) == 0 || n.loses(c, to) {
		return
	}
	n.send(to, time.Millisecond, func(now instant) {
		to.now = now
		for _, msg := range msgs {
			n.receive(c, to, msg)
		}
		n.perform(to)
	})
}

// receive does what the shell does with a message in a packet.
func (n *coreNet) receive(from, to *testCore, msg message) {
	var item decodedMessage
	require.NoError(n.t, item.decode(msg))
	if msg.kind() != pingMsg {
		n.apply(to, &item, destination{addr: from.address()})
	} else if item.ping.Node.is(to.cfg.Name) {
		reply := appendAck(nil, item.ping.SeqNo, nil, to.antiEntropy.viewDigest())
		n.sendPacket(to, outPacket{to: destination{addr: from.address()}, msg: reply, piggyback: true})
	}
}

// apply gives a core a message.
func (n *coreNet) apply(c *testCore, item *decodedMessage, from destination) {
	in := packetHandler{inbound: &inbound{services: services{config: c.cfg}}}
	in.receive(c.core, n.now, item, n.now, from)
	if item.msg.isBroadcast() {
		c.gossip.queue.heard(item.about(), item.msg)
	}
}

// hear gives a core a message about a node.
func (n *coreNet) hear(c *testCore, msg message) {
	var item decodedMessage
	require.NoError(n.t, item.decode(msg))
	n.apply(c, &item, destination{})
}

// parts are the messages of a compound, or the message itself.
func parts(msg []byte) [][]byte {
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

// openStream does what the shell does with an exchange. Without a process at the address, the machine refuses the
// connection; if the network cuts it, or the process stands still, the time runs out.
func (n *coreNet) openStream(c *testCore, s streamTask) {
	partners := s.partners
	if s.node != nil {
		partners = []*Node{s.node}
	}
	for _, node := range partners {
		to, after := n.at(addrPortOf(node.Addr, node.Port)), time.Millisecond
		answers := to != nil && !n.still[to] && !n.loses(c, to) && !n.loses(to, c)
		if to != nil && !answers {
			after = cmp.Or(s.timeout, c.cfg.TCPTimeout)
		}
		n.send(c, after, func(now instant) {
			c.now = now
			n.endStream(now, c, to, &s, node, answers)
			n.perform(c)
		})
	}
	if s.kind == streamSync {
		c.antiEntropy.syncRoundEnded()
	}
}

func (n *coreNet) endStream(now instant, c, to *testCore, s *streamTask, node *Node, answers bool) {
	switch s.kind {
	case streamProbe:
		switch {
		case answers && s.checkFor == nil && to.cfg.Name == node.Name:
			c.health.noteStreamContact(now, node)
			c.streamAnswered(now, s.seq)
		case answers, to == nil:
			c.pinger.streamsWork(*s)
		}
	case streamIdentify:
		var own netip.AddrPort
		if answers {
			own = to.address()
		}
		c.addressChecker.identified(now, s.check, own)
	case streamLeave:
		outcome := callSilent
		if answers {
			outcome = callHeard
			to.merger.merge(now, false, "", entriesOf([]nodeRecord{s.departure.record}))
			n.perform(to)
		} else if to == nil {
			outcome = callRefused
		}
		c.leaver.callEnded(now, s, outcome)
	case streamSeeds:
	default:
		result := comparison{failed: !answers}
		if answers && (s.kind != streamReturn || c.reconnector.isOneOfUs(node, entriesOf(to.appendRecords(now, nil)))) {
			result.learned = n.exchange(now, c, to, false)
			c.health.noteStreamContact(now, node)
		}
		if s.kind == streamCompare {
			c.antiEntropy.viewsCompared(now, result)
		}
	}
}

// exchange merges the lists of two nodes into each other. It reports whether the one that began learned something.
func (n *coreNet) exchange(now instant, from, to *testCore, join bool) (learned bool) {
	from.now, to.now = now, now
	asked, partner := from.appendRecords(now, nil), ""
	if !join {
		asked, partner = from.appendLost(now, asked, false), to.cfg.Name
	}
	said := entriesOf(asked)
	answer := to.appendOverruled(now, to.appendLost(now, to.appendRecords(now, nil), join), said)
	to.merger.merge(now, false, "", said)
	learned = from.merger.merge(now, true, partner, entriesOf(answer))
	n.perform(to)
	n.perform(from)
	return learned
}

// entriesOf are records as a push/pull has them.
func entriesOf(records []nodeRecord) []pushNodeState {
	list := make([]pushNodeState, len(records))
	for i, r := range records {
		list[i] = pushNodeState{
			Name: borrow(r.node.Name), Addr: r.node.Addr, Port: r.node.Port, Vsn: testVersions(),
			Incarnation: r.incarnation, State: r.node.State, Gone: r.goneFor,
		}
	}
	return list
}
