package hostile

// This file holds the cases with hostile alive, suspect and dead messages.

import (
	"bytes"
	"fmt"
	"math"
	"time"

	"github.com/memberlist/memberlist/compare/internal/wire"
)

// membershipCases send membership messages about real and forged nodes.
var membershipCases = []*Case{{
	Name:  "unrefutable-accusation",
	Title: "Dead message with the highest incarnation",
	Input: "One packet declares a member dead, with incarnation 2³² − 1",
	Unit:  Seconds, What: "time until all nodes list the member again", Limit: 60,
	Bound: "An accusation is accepted only if it can be refuted: its incarnation must be at most 2³² − 2, and at most 2²⁰ above the recorded incarnation.",
	Why:   "A node refutes an accusation with a higher incarnation, but there is none above the maximum. In v0.7.0 the incarnation wraps around to the lowest value, which the other nodes ignore.",
	run:   func(s *testbed) Outcome { return unrefutable(s, false) },
}, {
	Name:  "unrefutable-restart",
	Title: "Dead message with the highest incarnation, followed by a restart",
	Input: "The same packet, but the member is restarted a minute later",
	Unit:  Seconds, What: "time until all nodes list the member again", Limit: 60,
	Bound: "As above. If a node returns with an incarnation far below the recorded value, its record is replaced.",
	Why:   "A restarted node starts again at incarnation 1, which is below the accusation's incarnation.",
	run:   func(s *testbed) Outcome { return unrefutable(s, true) }, harmless: true,
}, {
	Name:  "chain-of-accusations",
	Title: "Accusations that exhaust the incarnation numbers",
	Input: "4,099 accusations against a member, up to the highest incarnation, each at most 2²⁰ − 1 above the previous one",
	Unit:  Seconds, What: "time from the last accusation until all nodes list the member", Limit: 60,
	Bound: "After the highest incarnation a node wraps around to the lowest. An accusation far above the recorded incarnation is ignored.",
	Why:   "Each accusation can be refuted, but together they exhaust the range of incarnations.",
	run:   chainOfAccusations,
}, {
	Name:  "made-up-dead",
	Title: "Forged dead nodes",
	Input: "8192 forged nodes join and die; then two real nodes are partitioned for five minutes",
	Unit:  Seconds, What: "time to converge after the partition heals", Limit: 60,
	Bound: "A node tries to reconnect to at most 4096 lost nodes. When the list is full, a node that never acked is evicted. `ReconnectInterval` and `ReconnectTimeout` control the attempts.",
	Why:   "A node remembers lost nodes in order to reconnect to them, and that list can fill up. v0.7.0 does not reconnect to lost nodes.",
	run:   forgedDeadNodes,
}, {
	Name:  "long-names-accused",
	Title: "Accusations against nodes with long names",
	Input: "Compressed accusations against unknown nodes with names of 0.9 and 16 MiB",
	Unit:  Bytes, What: "heap retained 1 min later", Limit: 2 << 20,
	Bound: "Names are limited to 512 bytes, and accusations against unknown nodes are not stored. The decompression buffer of the last packet, at most 1 MiB, is retained until the next packet.",
	run: func(s *testbed) Outcome {
		return retainedByPackets(s, each(s.count(12, 6), func(i int) []byte {
			return wire.Compress(wire.Suspect(repeatLetter(i/2, sizeOf(i)), 1, "x"))
		}))
	},
	harmless: true,
}, {
	Name:  "large-members",
	Title: "Members with large metadata",
	Input: "Members with metadata of 0.9 and 16 MiB, compressed",
	Unit:  Bytes, What: "heap retained 1 min later", Limit: 2 << 20,
	Bound: "Names are limited to 512 bytes, metadata to 512 (`MetaMaxSize`) and version lists to 16, and the address must be an IP address. The decompression buffer is limited as above.",
	Why:   "The node stores the member, and also the broadcast about it, which does not fit in any packet and stays in the queue.",
	run: func(s *testbed) Outcome {
		return retainedByPackets(s, each(s.count(12, 6), func(i int) []byte {
			m := member(name(i), 1)
			m.Meta = bytes.Repeat([]byte{byte(i)}, sizeOf(i))
			return wire.Compress(wire.Alive(m))
		}))
	},
}, {
	Name:  "absurd-addresses",
	Title: "Invalid addresses",
	Input: "Members with addresses of 0, 3, 5, 1000 and 65,536 bytes",
	Unit:  Number, What: "invalid members listed immediately, and 10 min later", Limit: 0,
	Bound: "An address must have 4 or 16 bytes.",
	Why:   "The application and all other nodes learn of members that cannot be reached.",
	run:   invalidAddresses,
}, {
	Name:  "nameless-member",
	Title: "Member without a name",
	Input: "One packet announces a member without a name, at the address of a real member",
	Unit:  Number, What: "nameless members listed 10 min later", Limit: 0,
	Bound: "Messages about a node without a name are dropped.",
	Why:   "Every node acks a ping without a name, so such a member is never removed.",
	run:   namelessMember,
}, {
	Name:  "made-up-versions",
	Title: "Member with an unsupported protocol version",
	Input: "One packet announces a member that speaks version 9 of the protocol",
	Unit:  Seconds, What: "time until a new node can join", Limit: 1,
	Bound: "A node whose protocol version is not supported does not become a member. A push/pull checks the versions only of nodes that are new to one side.",
	Why:   "A push/pull requires the versions of all members to be compatible, so a single forged member makes every push/pull fail.",
	run:   forgedVersions,
}, {
	Name:  "pinged-strangers",
	Title: "Members at the address of a third party",
	Input: "20 forged members in a cluster of three nodes, all at one address",
	Unit:  Number, What: "packets sent to that address in 3 hours", Limit: 2500,
	Bound: "Reconnect attempts last for `ReconnectTimeout`. All lost nodes that never acked together get half as many pings as any other lost node. The remaining packets are sent in the first minute. There are more of them than with v0.7.0, because each member probes a suspect again, directly and indirectly, before declaring it dead, which prevents false positives.",
	Why:   "Nodes probe and suspect members, and try to reconnect to lost members. v0.7.0 does not reconnect.",
	run:   pingedUnverified, harmless: true,
}, {
	Name:  "suspicions",
	Title: "Repeated suspicions",
	Input: "A member is suspected and refutes 100,000 times, while the application is busy",
	Unit:  Bytes, What: "heap retained at the end", Limit: 4 << 20,
	Bound: "Obsolete timers are removed once they outnumber the active timers.",
	Why:   "Each suspicion sets a timer.",
	run:   suspicions, harmless: true,
}}

// unrefutable declares one of three members dead with the highest incarnation, and measures the
// time until all nodes list each other again and keep doing so for a minute.
func unrefutable(s *testbed, restart bool) Outcome {
	nodes := s.startThree()
	s.source(1).send(wire.Dead("n3", math.MaxUint32, "n2"), nodes[0])
	start := time.Now()
	if restart {
		time.Sleep(time.Minute)
		s.Kill(3)
		time.Sleep(time.Second)
		start = time.Now()
		nodes[2] = s.startUnjoined(Setup{}, 3)
		_ = join(nodes[2], nodes[0].Addr) // the join is allowed to fail
	}
	return s.awaitThird(nodes, start, 24*60)
}

// awaitThird returns the time until the third node and the other two list each other. It gives up
// after most minutes, or after ten in a quick run.
func (s *testbed) awaitThird(nodes []*victim, start time.Time, most int) Outcome {
	a, b, x := nodes[0], nodes[1], nodes[2]
	return awaitStable(start, time.Duration(s.count(most, 10))*time.Minute, func() bool {
		return lists(a, "n3") && lists(b, "n3") && lists(x, "n1") && lists(x, "n2")
	})
}

func chainOfAccusations(s *testbed) Outcome {
	nodes, attacker := s.startThree(), s.source(1)
	s.measureCPU(func() {
		for _, incarnation := range chain() {
			for _, v := range nodes {
				attacker.send(wire.Suspect("n3", incarnation, "n2"), v)
			}
			time.Sleep(200 * time.Millisecond) // let the refutation spread
		}
	})
	return s.awaitThird(nodes, time.Now(), 60)
}

// chain returns increasing incarnations up to the highest, each close to the previous one.
func chain() []uint32 {
	const step = 1<<20 - 1
	var incarnations []uint32
	for i := uint32(0); i < math.MaxUint32-2*step; {
		i += step
		incarnations = append(incarnations, i)
	}
	return append(incarnations, math.MaxUint32-step, math.MaxUint32-2, math.MaxUint32-1, math.MaxUint32)
}

// awaitStable returns the time from start until good becomes true and stays true for a minute.
func awaitStable(start time.Time, limit time.Duration, good func() bool) Outcome {
	since := time.Now()
	for time.Since(start) < limit {
		time.Sleep(100 * time.Millisecond)
		if !good() {
			since = time.Now()
		}
		if time.Since(since) > time.Minute {
			return Outcome{Amount: since.Sub(start).Seconds()}
		}
	}
	return Outcome{Amount: limit.Seconds(), Stopped: true}
}

func forgedDeadNodes(s *testbed) Outcome {
	a, b := s.startMember(Setup{}), s.startMember(Setup{})
	attacker := s.source(1)
	time.Sleep(10 * time.Second)
	n := s.count(8192, 5000)
	var updates [][]byte
	for i := range n {
		updates = append(updates, wire.Alive(member(name(i), 1)), wire.Dead(name(i), 1, "n2"))
	}
	packets, _ := wire.Fill(updates, 1400)
	s.measureCPU(func() { attacker.sendAll(packets, a) })
	s.Isolate(b.Number).For(5 * time.Minute)
	return awaitStable(time.Now(), time.Hour, func() bool { return lists(a, "n2") && lists(b, "n1") })
}

// retainedByPackets measures the memory that a node retains a minute after receiving the packets.
func retainedByPackets(s *testbed, packets [][]byte) Outcome {
	v, attacker := s.startMember(Setup{}), s.source(1)
	var o Outcome
	o.Amount = s.retainedHeap(packets, func() {
		o.Stopped = attacker.sendAll(packets, v)
		time.Sleep(time.Minute)
	})
	return o
}

func invalidAddresses(s *testbed) Outcome {
	v, attacker := s.startMember(Setup{}), s.source(1)
	s.measureCPU(func() {
		for i, length := range []int{0, 3, 5, 1000, 65536} {
			m := member(name(i), 1)
			m.Addr = make([]byte, length)
			attacker.send(wire.Compress(wire.Alive(m)), v)
		}
	})
	listed := len(v.Members()) - 1
	time.Sleep(10 * time.Minute)
	return Outcome{Amount: float64(listed), Note: fmt.Sprintf("then %d", len(v.Members())-1)}
}

func suspicions(s *testbed) Outcome {
	v, attacker := s.startMember(Setup{}), s.source(1)
	attacker.send(wire.Alive(member("b", 1)), v)
	attacker.send(wire.Alive(member("c", 1)), v)
	time.Sleep(100 * time.Millisecond)
	var updates [][]byte
	for i := range uint32(s.count(100_000, 10_000)) {
		updates = append(updates, wire.Suspect("b", i+1, "c"), wire.Alive(member("b", i+2)))
	}
	packets, _ := wire.Fill(updates, 60_000)
	return Outcome{Amount: s.retainedHeap(packets, func() { attacker.sendAll(packets, v) })}
}

func namelessMember(s *testbed) Outcome {
	nodes := s.startThree()
	m := member("", 1)
	m.Addr = []byte{10, 0, 0, 2}
	s.source(1).send(wire.Alive(m), nodes[0])
	time.Sleep(10 * time.Minute)
	listed := 0
	for _, v := range nodes {
		listed = max(listed, len(v.Members())-3)
	}
	return Outcome{Amount: float64(listed)}
}

func forgedVersions(s *testbed) Outcome {
	a := s.startMember(Setup{})
	s.startMember(Setup{})
	attacker := s.source(1)
	time.Sleep(10 * time.Second)
	updates := bytes.Replace(wire.Alive(member("made-up", 1)), wire.Version, []byte{9, 9, 9, 0, 0, 0}, 1)
	attacker.send(updates, a)
	late := s.startUnjoined(Setup{}, 3)
	start := time.Now()
	for join(late, a.Addr) != nil && time.Since(start) < time.Hour {
		time.Sleep(100 * time.Millisecond)
	}
	return Outcome{Amount: time.Since(start).Seconds()}
}

func pingedUnverified(s *testbed) Outcome {
	nodes, attacker := s.startThree(), s.source(1) // the attacker doubles as the third party
	s.measureCPU(func() {
		for i := range 20 {
			attacker.send(wire.Alive(member(name(i), 1)), nodes[0])
		}
		time.Sleep(3 * time.Hour)
	})
	return Outcome{Amount: float64(attacker.packets.Load())}
}
