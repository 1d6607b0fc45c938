package search

// This file implements the faults of networks and hosts. Each lasts for Step.For.

import (
	"slices"
	"time"

	"github.com/memberlist/memberlist/compare/internal/cluster"
	"github.com/memberlist/memberlist/compare/internal/simnet"
)

// outage takes each affected node off the network.
func (s *simulation) outage(st Step) {
	defer s.beginOutage(s.numbers(st)...)()
	time.Sleep(st.For)
}

// beginOutage takes some nodes off the network, and returns the function that brings them back.
func (s *simulation) beginOutage(numbers ...int) (end func()) {
	ends := []func(){s.history.beginFault(outage, numbers...)}
	for _, number := range numbers {
		ends = append(ends, s.Separate(-1-number, number))
	}
	return func() {
		for _, end := range ends {
			end()
		}
	}
}

// partition separates the affected nodes from the others, even if they restart in the meantime.
func (s *simulation) partition(st Step) { s.partitionWhile(st, func() bool { return false }) }

// partitionUntilDeath is like partition, but lasts beyond Step.For until an affected node reports a
// member as gone, at most for another maximum suspicion timeout. The dead message is then still in
// gossip, and crosses to the side on which its subject was always reachable. The step makes
// Step.Items such partitions, and at least one, with Step.Delay between them.
func (s *simulation) partitionUntilDeath(st Step) {
	for i := range max(1, st.Items) {
		if i > 0 {
			time.Sleep(st.Delay)
		}
		dueAt := s.Net.Now() + st.For
		s.partitionWhile(st, func() bool {
			return s.Net.Now() < dueAt+s.setup.maxSuspicion() && !s.hasReportedGone(s.numbers(st), dueAt)
		})
	}
}

// partitionWhile separates the affected nodes from the others for Step.For, and then for as long as
// continues returns true.
func (s *simulation) partitionWhile(st Step, continues func() bool) {
	const pollInterval = 20 * time.Millisecond
	numbers := s.numbers(st)
	defer s.history.beginPartition(numbers)()
	side := 1 + s.firstNumber(st)
	for end := time.Now().Add(st.For); time.Now().Before(end); {
		s.Separate(side, numbers...)
		time.Sleep(min(time.Until(end), time.Second))
	}
	for continues() {
		s.Separate(side, numbers...)
		time.Sleep(pollInterval)
	}
	s.Separate(0, numbers...)
}

// hasReportedGone reports whether one of some nodes has reported a member as gone since a time.
func (s *simulation) hasReportedGone(numbers []int, since time.Duration) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	isReport := func(e event) bool { return e.kind == "leave" && e.at >= since }
	return slices.ContainsFunc(s.processes, func(p *process) bool {
		return slices.Contains(numbers, p.Number) && slices.ContainsFunc(p.App.events, isReport)
	})
}

// stall holds the traffic of the affected nodes, whose hosts keep accepting connections. With
// StallBlocks under a host profile, it also stops the timer goroutine of this library. Otherwise
// the timers keep running, so the node cannot tell that it has stalled.
func (s *simulation) stall(st Step) {
	numbers := s.numbers(st)
	defer s.history.beginFault(stall, numbers...)()
	mode := pick(s.randomFor(st), simnet.StallBlocks, simnet.StallQueues)
	s.Stall(st.For, mode, numbers...).For(st.For)
}

// networkLoss makes the whole network lose Step.Share of its traffic.
func (s *simulation) networkLoss(st Step) {
	defer s.history.beginFault(disturbance, everyNode)()
	s.NetworkLoss(st.Share).For(st.For)
}

// nodeLoss makes a node lose Step.Share of its traffic in each direction.
func (s *simulation) nodeLoss(st Step) { s.disturb(st, s.Loss(s.firstNumber(st), st.Share, st.Share)) }

// deafen drops the traffic to a node.
func (s *simulation) deafen(st Step) { s.disturb(st, s.Loss(s.firstNumber(st), 1, 0)) }

// mute drops the traffic from a node.
func (s *simulation) mute(st Step) { s.disturb(st, s.Loss(s.firstNumber(st), 0, 1)) }

// blockPackets drops the datagrams to and from a node.
func (s *simulation) blockPackets(st Step) {
	number := s.firstNumber(st)
	defer s.history.beginFault(filtering, number)()
	s.Block(number, func(packet []byte) bool { return packet != nil }).For(st.For)
}

// blockStreams drops the connections to and from a node.
func (s *simulation) blockStreams(st Step) {
	s.disturb(st, s.Block(s.firstNumber(st), func(packet []byte) bool { return packet == nil }))
}

// blockLargePackets drops a node's datagrams of more than 1,000 bytes, like a link with a small
// MTU.
func (s *simulation) blockLargePackets(st Step) {
	s.disturb(st, s.Block(s.firstNumber(st), func(packet []byte) bool { return len(packet) > 1000 }))
}

// disturb records a fault of one node that has just begun, and ends it after Step.For.
func (s *simulation) disturb(st Step, active cluster.Fault) {
	defer s.history.beginFault(disturbance, s.firstNumber(st))()
	active.For(st.For)
}

// cutOneWay drops the traffic from the node before the affected nodes to those nodes.
func (s *simulation) cutOneWay(st Step) { s.cut(st, false) }

// cutBothWays is like cutOneWay, but also drops the traffic in the other direction.
func (s *simulation) cutBothWays(st Step) { s.cut(st, true) }

func (s *simulation) cut(st Step, bothWays bool) {
	from := (st.Node + s.setup.Nodes - 1) % s.setup.Nodes
	to := s.numbers(st)
	defer s.history.beginFault(disturbance, append(to, from)...)()
	s.Cut(from, to, bothWays).For(st.For)
}
