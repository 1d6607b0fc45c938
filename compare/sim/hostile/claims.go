package hostile

// This file holds the cases with forged claims about members.

import (
	"fmt"
	"math"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"github.com/memberlist/memberlist/compare/internal/wire"
)

// claimCases send messages in the name of members, or about hundreds of forged members.
var claimCases = []*Case{{
	Name:  "forged-departures",
	Title: "Forged leave messages",
	Input: "Six simultaneous messages: each of three members learns that the other two have left",
	Unit:  Seconds, What: "time until all nodes list each other again", Limit: 60,
	Bound: "While a node that has left is still in the member table, peers try to reconnect to it as to a lost node, and send its leave message with each ping. If it is still running, it refutes the message.",
	Why:   "Nothing is sent to a node that has left, so it never learns of the forged leave message.",
	run:   forgedLeaves,
}, {
	Name:  "stolen-name",
	Title: "Forged move of a member to another address",
	Input: "Two messages: a member has left, and has returned at the address of a third party",
	Unit:  Seconds, What: "time until all nodes list the member at its real address again", Limit: 10,
	Bound: "A node that receives a claim to its own name at another address pings that address. If there is no ack, it refutes the claim.",
	Why:   "The name of a node that has left can be reused, and a leave message can be forged.",
	run:   stolenName, harmless: true, // v0.7.0 exceeds the limit only in some runs
}, {
	Name:  "made-up-metadata",
	Title: "Forged metadata",
	Input: "One packet gives a member different metadata, with incarnation 2³² − 1",
	Unit:  Seconds, What: "time until no node lists the forged metadata", Limit: 60,
	Bound: "A node refutes messages that are sent in its name. After the highest incarnation it wraps around to the lowest.",
	Why:   "Applications select peers by their metadata. A node corrects its metadata with a higher incarnation, but there is none above the maximum.",
	run:   forgedMetadata,
}, {
	Name:  "claimed-addresses",
	Title: "Forged moves of members to the address of a third party",
	Input: "For ten seconds, every 100 ms: 500 members have moved to one address",
	Unit:  Number, What: "packets and connections to that address in 1 min", Limit: 1000,
	Bound: "For each address, or IPv6 /64 network, 8 claims are verified per four times `ProbeTimeout`, each with four pings and a connection.",
	Why:   "When a message claims that a node has moved, this library first pings the node at the new address. v0.7.0 does not, but it accepts a new address only for a node that is dead or has left.",
	run:   claimedAddresses, harmless: true,
}, {
	Name:  "accused-strangers",
	Title: "Suspects at the address of a third party",
	Input: "For ten seconds, every 100 ms: 500 members at one address are alive, and then suspect",
	Unit:  Number, What: "packets and connections to that address in 1 min", Limit: 3000,
	Bound: "Among the suspects at one address that never acked, 8 per second are sent the accusation. Per 16 times `ProbeTimeout`, 8 get the final probe before they are declared dead, and the rest wait until their suspicions expire. The remaining packets are the probes and gossip that every member receives.",
	Why:   "A suspect is sent the accusation and probed again, so that it can refute. Thousands of suspects may share the address of a third party.",
	run:   accusedUnverified, harmless: true,
}}

// startThree starts a cluster of three nodes.
func (s *testbed) startThree() []*victim {
	nodes := []*victim{s.startMember(Setup{}), s.startMember(Setup{}), s.startMember(Setup{})}
	time.Sleep(10 * time.Second)
	return nodes
}

// awaitRestored measures the time until three nodes list each other correctly again, at their own
// addresses and without metadata.
func awaitRestored(s *testbed, nodes []*victim) Outcome {
	return awaitStable(time.Now(), time.Duration(s.count(60, 10))*time.Minute, func() bool {
		for _, v := range nodes {
			for i, other := range nodes {
				if m := findMember(v, fmt.Sprintf("n%d", i+1)); m.Addr != other.Addr.String() || m.Meta != "" {
					return false
				}
			}
		}
		return true
	})
}

func forgedLeaves(s *testbed) Outcome {
	nodes, attacker := s.startThree(), s.source(1)
	for i, v := range nodes {
		var updates [][]byte
		for _, gone := range slices.Delete([]string{"n1", "n2", "n3"}, i, i+1) {
			updates = append(updates, wire.Dead(gone, 5, gone))
		}
		attacker.post(wire.Compound(updates), v)
	}
	time.Sleep(time.Millisecond)
	return awaitRestored(s, nodes)
}

func stolenName(s *testbed) Outcome {
	nodes, attacker := s.startThree(), s.source(1)
	attacker.send(wire.Compound([][]byte{wire.Dead("n3", 5, "n3"), wire.Alive(member("n3", 6))}), nodes[0])
	return awaitRestored(s, nodes)
}

func forgedMetadata(s *testbed) Outcome {
	nodes, attacker := s.startThree(), s.source(1)
	claim := wire.Member{Name: "n3", Addr: []byte{10, 0, 0, 3}, Port: 7946, Meta: []byte("made up"), Incarnation: math.MaxUint32}
	attacker.send(wire.Alive(claim), nodes[0])
	return awaitRestored(s, nodes)
}

// claimedAddresses claims that forged members have moved from the attacker's address to that of a
// third party.
func claimedAddresses(s *testbed) Outcome {
	var known, moved [][]byte
	for i := range 500 {
		m := member(name(i), 1)
		known = append(known, wire.Alive(m))
		m.Addr, m.Incarnation = []byte{10, 9, 0, 2}, 2
		moved = append(moved, wire.Alive(m))
	}
	return sentToThird(s, known, moved)
}

// accusedUnverified accuses forged members at the address of a third party.
func accusedUnverified(s *testbed) Outcome {
	var known, accused [][]byte
	for i := range 500 {
		m := member(name(i), 1)
		m.Addr = []byte{10, 9, 0, 2}
		known = append(known, wire.Alive(m), wire.Suspect(m.Name, 1, "n1"))
		accused = append(accused, wire.Alive(m))
	}
	return sentToThird(s, known, accused)
}

// sentToThird counts the packets and connections that a third party receives in a minute. The node
// receives the messages in once a single time, and those in often repeatedly for ten seconds.
func sentToThird(s *testbed, once, often [][]byte) Outcome {
	v, attacker, third := s.startThree()[0], s.source(1), s.source(2)
	first, _ := wire.Fill(once, 60_000)
	then, _ := wire.Fill(often, 60_000)
	var connections atomic.Int64
	go third.endpoint.Serve(func(conn net.Conn) {
		connections.Add(1)
		_ = conn.Close()
	})
	s.measureCPU(func() {
		attacker.sendAll(first, v)
		for range 100 {
			attacker.sendAll(then, v)
			time.Sleep(100 * time.Millisecond)
		}
		time.Sleep(50 * time.Second)
	})
	third.endpoint.Close()
	return Outcome{Amount: float64(third.packets.Load() + connections.Load())}
}
