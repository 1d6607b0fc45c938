package hostile

// This file holds the cases that check that CPU time grows no faster than the number of members.

import (
	"context"
	"io"
	"runtime"
	"time"

	ourlib "github.com/memberlist/memberlist/compare/internal/node/ours"
	"github.com/memberlist/memberlist/compare/internal/wire"
)

// Each case runs with both numbers of members. The ratio of the CPU times is 8 if the work is linear
// and 64 if it is quadratic, and must not exceed maxGrowth.
const (
	numFewMembers  = 2500
	numManyMembers = 8 * numFewMembers
	maxGrowth      = 24

	minuteMetric = "CPU time in 1 min, relative to 2,500 members"
)

// growthCases send messages about thousands of forged members.
var growthCases = []*Case{{
	Name:  "list-of-departures",
	Title: "Push/pull with 20,000 members that have left",
	Input: "Two push/pulls with 20,000 forged members, all of which have left in the second",
	Unit:  Times, What: minuteMetric, Limit: maxGrowth,
	Bound: "Linear work gives ×8 and quadratic work ×64, and the check fails above ×24. Merging an entry and evicting one of the tombstones beyond 4,096 each take constant time on average. However many members leave together, only one per `ProbeInterval` is pinged to check whether it is still running.",
	Why:   "If a node scans the whole member list for each entry, or all tombstones for each eviction, the time is quadratic in the number of members, and the lock is held throughout.",
	run:   func(s *testbed) Outcome { return cpuGrowth(s, departuresCPU) }, harmless: true,
}, {
	Name:  "list-of-suspects",
	Title: "Push/pull with 20,000 suspects",
	Input: "A push/pull with 20,000 forged members, all of them suspect",
	Unit:  Times, What: minuteMetric, Limit: maxGrowth,
	Bound: "The work is linear in the length of the list, and the check fails above ×24. A search for relays examines at most 2,000 members, and a step with hundreds of searches lists the alive members once and searches only those.",
	Why:   "A suspect is probed, directly and indirectly, before it is declared dead. v0.7.0 drops suspects that it does not know.",
	run:   func(s *testbed) Outcome { return cpuGrowth(s, suspectsCPU) }, harmless: true,
}, {
	Name:  "list-of-moves",
	Title: "Push/pull that moves 20,000 members",
	Input: "Two push/pulls with 20,000 forged members, each of which has a new address in the second",
	Unit:  Times, What: minuteMetric, Limit: maxGrowth,
	Bound: "The timers are kept in a binary heap, so setting one takes logarithmic time. The check fails above ×24.",
	Why:   "This library probes both addresses of each member, and each probe sets several timers. If setting a timer moves all later ones, the time is quadratic in the number of members, and the lock is held throughout. v0.7.0 rejects the new addresses.",
	run:   func(s *testbed) Outcome { return cpuGrowth(s, movesCPU) }, harmless: true,
}, {
	Name:  "lagging-changes",
	Title: "Updates of 20,000 members for a slow `Changes` loop",
	Input: "A push/pull with 20,000 forged members, and then packets that change the metadata of each four times, while a `Changes` loop takes 1 ms per change",
	Unit:  Times, What: "CPU time for the updates, relative to 2,500 members", Limit: maxGrowth,
	Bound: "An event is merged only with the pending events of the same member. The check fails above ×24.",
	Why:   "If a loop's whole backlog is merged for each change that it reads, the time is quadratic in the number of members, and acks wait for each merge. v0.7.0 has no `Changes`, so it receives the input without a loop.",
	run:   func(s *testbed) Outcome { return cpuGrowth(s, laggingChangesCPU) }, harmless: true,
}}

// Member states as encoded in a push/pull.
const (
	alive   = 0
	suspect = 1
	left    = 3
)

// growthExperiment sends a node input about numMembers forged members, and measures the CPU time
// with testbed.measureCPU.
type growthExperiment func(s *testbed, attacker *source, v *victim, numMembers int)

// cpuGrowth runs an experiment with few and with many members, each time on a new node, and returns
// the ratio of the CPU times. The outcome's input size and CPU time are those for many members.
func cpuGrowth(s *testbed, experiment growthExperiment) Outcome {
	attacker := s.source(1)
	measure := func(numMembers int) time.Duration {
		v := s.startUnjoined(Setup{}, len(s.Up())+1)
		defer v.Shutdown()
		s.in = 0
		s.cpu = 0
		experiment(s, attacker, v, numMembers)
		return s.cpu
	}
	few := measure(numFewMembers)
	many := measure(numManyMembers)
	return Outcome{Amount: many.Seconds() / few.Seconds()}
}

func departuresCPU(s *testbed, attacker *source, v *victim, numMembers int) {
	s.measurePushPulls(attacker, v, forgedMembers(numMembers, 1, alive), forgedMembers(numMembers, 2, left))
}

func suspectsCPU(s *testbed, attacker *source, v *victim, numMembers int) {
	s.measurePushPulls(attacker, v, forgedMembers(numMembers, 1, suspect))
}

// movesCPU gives each member a new address of its own, because a node limits the checks per address.
func movesCPU(s *testbed, attacker *source, v *victim, numMembers int) {
	moved := forgedMembers(numMembers, 2, alive)
	for i := range moved {
		moved[i].Addr = []byte{10, 10, byte(i >> 8), byte(i)}
	}
	s.measurePushPulls(attacker, v, forgedMembers(numMembers, 1, alive), moved)
}

// laggingChangesCPU starts a Changes loop that has all members to read, and updates them faster than
// the loop reads.
func laggingChangesCPU(s *testbed, attacker *source, v *victim, numMembers int) {
	const numRounds = 4 // one round for few members is too short to measure reliably
	var updates [][]byte
	for round := range uint32(numRounds) {
		for _, m := range forgedMembers(numMembers, round+2, alive) {
			m.Meta = []byte{byte(round)}
			updates = append(updates, wire.Alive(m))
		}
	}
	packets, _ := wire.Fill(updates, 1400)
	attacker.pushPull(wire.PushPull(forgedMembers(numMembers, 1, alive), false, nil), v)
	runtime.GC() // the garbage of the setup must not count
	s.measureCPU(func() {
		if list := ourlib.Unwrap(v.Node); list != nil {
			go func() {
				for range list.Changes(context.Background()) { // ends at Shutdown
					time.Sleep(time.Millisecond)
				}
			}()
		}
		attacker.sendAll(packets, v)
	})
}

// forgedMembers returns the entries of a push/pull for numMembers forged members.
func forgedMembers(numMembers int, incarnation uint32, state byte) []wire.Member {
	members := make([]wire.Member, numMembers)
	for i := range members {
		members[i] = member(name(i), incarnation)
		members[i].State = state
	}
	return members
}

// measurePushPulls measures the CPU time of a minute in which v receives one push/pull for each list.
func (s *testbed) measurePushPulls(attacker *source, v *victim, lists ...[]wire.Member) {
	var requests [][]byte
	for _, list := range lists {
		requests = append(requests, wire.PushPull(list, false, nil))
	}
	s.measureCPU(func() {
		for _, request := range requests {
			attacker.pushPull(request, v)
		}
		time.Sleep(time.Minute)
	})
}

// pushPull sends an encoded push/pull, and waits until the node has closed the stream.
func (f *source) pushPull(request []byte, to *victim) {
	_, _ = io.Copy(io.Discard, f.open(request, to))
}
