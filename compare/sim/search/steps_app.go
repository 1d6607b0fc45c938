package search

// This file implements the steps of applications and operators.

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/memberlist/memberlist/compare/internal/cluster"
)

// writeBurst makes a node write Step.Items keys at once, which replace those of its last burst.
func (s *simulation) writeBurst(st Step) {
	if p := s.target(st); p != nil {
		for i := range st.Items {
			s.write(p, fmt.Sprint(i), st.Size)
		}
	}
}

// importData makes a node write Step.Items new keys at once.
func (s *simulation) importData(st Step) {
	if p := s.target(st); p != nil {
		for i := range st.Items {
			s.write(p, fmt.Sprint("import/", st.At, "/", i), st.Size)
		}
	}
}

// flood makes each affected node send Step.Items messages of both kinds to one node, concurrently.
func (s *simulation) flood(st Step) {
	to := s.Process((st.Node + s.setup.Nodes - 1) % s.setup.Nodes)
	var sending sync.WaitGroup
	for _, number := range s.numbers(st) {
		from := s.Process(number)
		if from == to || !from.IsRunning() || !to.IsRunning() {
			continue
		}
		for range st.Items {
			sending.Go(func() { s.sendMessage(callReliable, from, to) })
			sending.Go(func() { s.sendMessage(callBestEffort, from, to) })
		}
	}
	sending.Wait()
}

// updateRepeatedly changes the metadata of a node four times.
func (s *simulation) updateRepeatedly(st Step) {
	const numUpdates = 4
	for range numUpdates {
		if p := s.target(st); p != nil && s.canCall(p) {
			s.Go(func() { s.update(p) })
		}
		time.Sleep(st.For / numUpdates)
	}
}

// syncWithNext waits for Step.For, and then makes a node call Sync with the next node. v0.7.0 lacks
// that method, so its application starts the push/pull with Join, provided that it lists the next
// node as a member. Unlike Sync, that call fails if a MergeDelegate rejects it.
func (s *simulation) syncWithNext(st Step) {
	time.Sleep(st.For)
	p := s.target(st)
	if p == nil {
		return
	}
	peer := s.Process((st.Node + 1) % s.setup.Nodes)
	s.call(&call{kind: callSync, caller: p, peers: []*process{peer}}, func() error {
		if p.App.extensions != nil {
			return p.App.extensions.Sync(context.Background(), peer.Name)
		}
		var isMember bool
		s.locked(func() { isMember = p.App.listsAt(peer, s.Net.Now()) })
		if !isMember {
			return fmt.Errorf("%s is not a member", peer.Name)
		}
		_, err := p.Join(s.seedAddr(peer))
		return err
	})
}

// joinPrevious makes a node call Join once with the node before it. If a partition affects a group
// that begins with one of the two, they are on different sides.
func (s *simulation) joinPrevious(st Step) {
	seed := s.Process((st.Node + s.setup.Nodes - 1) % s.setup.Nodes)
	if p := s.target(st); p != nil && s.canCall(p) {
		s.joinThrough(p, seed)
	}
}

// forgetLost makes a node call Forget for each running process that it has reported as gone, like an
// operator who takes the other side of a partition for failed.
func (s *simulation) forgetLost(st Step) {
	p := s.target(st)
	if p == nil {
		return
	}
	var forgetting sync.WaitGroup
	for _, peer := range s.joinedPeers(p) {
		var isLost bool
		s.locked(func() { isLost = p.App.removedAt(peer, 0) != never && !p.App.listsAt(peer, s.Net.Now()) })
		if isLost {
			forgetting.Go(func() { s.forget(p, peer) })
		}
	}
	forgetting.Wait()
}

// wait only extends the workload.
func (s *simulation) wait(st Step) { time.Sleep(st.For) }

// rotateKey replaces the cluster's key. It leaves enough time between the phases for the messages
// that are in flight.
func (s *simulation) rotateKey(st Step) {
	defer s.rotation.acquire()()
	rng := s.randomFor(st)
	key := make([]byte, s.setup.KeySize)
	for i := range key {
		key[i] = byte(rng.Uint32())
	}
	pace := cluster.Rotation{AfterAdd: st.For / 2, AfterUse: max(st.For/2, s.setup.config.TCPTimeout)}
	if err := s.RotateKey(key, pace); err != nil {
		s.Logf("key rotation: %v", err)
	}
}

// slowDown makes all callbacks of a node take Step.Delay.
func (s *simulation) slowDown(st Step) {
	s.misbehave(st, func(m *misbehavior) { m.delay = st.Delay })
}

// rejectAlives makes a node's AliveDelegate, if it has one, reject Step.Share of the names.
func (s *simulation) rejectAlives(st Step) {
	s.misbehave(st, func(m *misbehavior) { m.rejectedShare = st.Share })
}

// rejectMerges makes a node's MergeDelegate reject all joins.
func (s *simulation) rejectMerges(st Step) {
	s.misbehave(st, func(m *misbehavior) { m.rejectsMerges = true })
}

// misbehave changes the behavior of a node's application for Step.For.
func (s *simulation) misbehave(st Step, change func(*misbehavior)) {
	p := s.target(st)
	if p == nil {
		return
	}
	defer s.history.beginFault(disturbance, p.Number)()
	m := p.App.misbehavior()
	change(&m)
	p.App.setMisbehavior(m)
	time.Sleep(st.For)
	p.App.setMisbehavior(misbehavior{})
}
