package search

// This file implements the steps that stop and start processes.

import (
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/memberlist/memberlist/compare/internal/node"
)

// stopForGood stops the affected nodes together, but leaves at least two nodes running.
func (s *simulation) stopForGood(st Step) {
	numbers := s.numbers(st)
	defer s.lockNodes(numbers)()
	numRunning := 0
	for number := range s.setup.Nodes {
		if s.Process(number).IsRunning() {
			numRunning++
		}
	}
	s.stopTogether(numbers[:min(len(numbers), max(numRunning-2, 0))], st.Exit)
}

// stopTogether stops those of the nodes that are running, and returns their processes.
func (s *simulation) stopTogether(numbers []int, exit Exit) (stopped []*process) {
	var stopping sync.WaitGroup
	for _, number := range numbers {
		if p := s.Process(number); p.IsRunning() {
			stopped = append(stopped, p)
			stopping.Go(func() { s.stop(p, exit) })
		}
	}
	stopping.Wait()
	return stopped
}

// restartGroup stops the affected nodes together, and starts them again after Step.For.
func (s *simulation) restartGroup(st Step) { s.restart(s.numbers(st), st) }

// restartRolling restarts all nodes in groups of Step.Count, as a deployment does. It waits for each
// group to join, and stops after a dozen groups.
func (s *simulation) restartRolling(st Step) {
	const maxGroups = 12
	groupSize := min(max(st.Count, 1), s.setup.Nodes-1)
	st.Count = maxGroups * groupSize
	for group := range slices.Chunk(s.numbers(st), groupSize) {
		for _, p := range s.restart(group, st) {
			s.awaitJoined(p)
		}
	}
}

// restart restarts those of the nodes that are running, and returns their new processes.
func (s *simulation) restart(numbers []int, st Step) (started []*process) {
	defer s.lockNodes(numbers)()
	restartAt := time.Now().Add(st.For) // the same for all libraries, however long Leave takes
	stopped := s.stopTogether(numbers, st.Exit)
	time.Sleep(time.Until(restartAt))
	for i, p := range stopped {
		addr := p.Addr
		switch st.Return {
		case returnMoved:
			addr = netip.AddrPort{}
		case returnSwapped:
			addr = stopped[(i+1)%len(stopped)].Addr
		}
		started = append(started, s.start(p.Number, addr, st.Return == returnPassive))
	}
	return started
}

// leaveAndJoin makes a node write a burst, call Leave with the timeout Step.Delay, keep running for
// Step.For, join again and write another burst. A v0.7.0 node cannot join again, so it restarts.
func (s *simulation) leaveAndJoin(st Step) {
	defer s.lockNodes([]int{s.firstNumber(st)})()
	p := s.target(st)
	if p == nil {
		return
	}
	s.writeBurst(st)
	joinAt := time.Now().Add(st.For)
	s.leave(p, callLeave, st.Delay)
	time.Sleep(time.Until(joinAt))
	if p.App.version == Reference || !s.rejoin(p) {
		s.shutDown(p)
		s.awaitJoined(s.start(p.Number, p.Addr, false))
	}
	s.writeBurst(st)
}

// receiveVisitors makes Step.Items further nodes join, stay for Step.For and leave, one at a time.
// Each writes as soon as it has joined.
func (s *simulation) receiveVisitors(st Step) {
	rng := s.randomFor(st)
	for range st.Items {
		p := s.start(s.addSlot(), netip.AddrPort{}, false)
		s.awaitJoined(p)
		s.write(p, "visit", s.setup.WriteSize)
		time.Sleep(st.For)
		s.stop(p, exitLeave)
		time.Sleep(between(rng, 0, time.Second))
	}
}

// startTwin runs a second process with the name of a node, and then lets it crash.
func (s *simulation) startTwin(st Step) {
	number := s.firstNumber(st)
	defer s.history.beginFault(disturbance, number)()
	o := s.baseOptions(number)
	o.Endpoint = s.Net.Listen(s.newAddr())
	o.Keys = s.Keys()
	if profile := s.setup.profile(); profile != nil {
		o.Carrier = profile.NewCarrier(o.Endpoint)
		o.Defaults = profile.Settings()
	}
	o.Delegate = node.NoDelegate{}
	twin, err := s.versionOf(number).library().Start(o)
	if err != nil {
		panic(err)
	}
	seed := s.seedAddr(s.Process((number + 1) % s.setup.Nodes))
	s.Go(func() { twin.Join(seed) })
	time.Sleep(st.For)
	o.Endpoint.Close()
	twin.Shutdown()
}
