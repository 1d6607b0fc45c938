//go:build linux

package kernel

// This file tracks the true state of a cluster, to count false positives and to detect convergence.

import (
	"fmt"
	"maps"
	"sync"
	"time"
)

// gracePeriod is how long a node must have been running and reachable before a report of its death
// counts as a false positive. An earlier report may stem from a previous, real failure.
const gracePeriod = 2 * time.Second

// A FalsePositive is a node's report that a running and reachable peer has died.
type FalsePositive struct {
	At                time.Time
	Observer, Subject int
}

// groundTruth records the true state of a cluster and compares the nodes' events with it.
type groundTruth struct {
	mu    sync.Mutex
	nodes []nodeState
	// reachableSince holds, for each pair of nodes, the time since which they have been able to
	// reach each other by any path.
	reachableSince [][]time.Time

	// deathReports maps a node's name to the observers that have reported it gone since the last
	// call of takeDeathReports.
	deathReports   map[string]map[int]bool
	falsePositives []FalsePositive
	detectionTimes []time.Duration // time from each kill to the first report of the death
	convergedAt    time.Time       // when all views became correct; zero while any is wrong
}

// nodeState is the true state of a node, together with its view of the cluster.
type nodeState struct {
	address      string               // empty if the node has no process
	runningSince time.Time            // zero if the process is not running or is stopped
	killedAt     time.Time            // zero if not killed, or once the death has been reported
	view         map[string]string    // member addresses by name, according to the node's events
	removedAt    map[string]time.Time // when the node last removed each member, by name
}

func newGroundTruth(size int) *groundTruth {
	a := &groundTruth{nodes: make([]nodeState, size), deathReports: map[string]map[int]bool{}, reachableSince: make([][]time.Time, size)}
	for i := range a.reachableSince {
		a.reachableSince[i] = make([]time.Time, size)
	}
	a.setReachable(func(int, int) bool { return true })
	return a
}

// setReachable records which pairs of nodes can reach each other from now on.
func (a *groundTruth) setReachable(can func(i, j int) bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for i, row := range a.reachableSince {
		for j := range row {
			if !can(i, j) {
				row[j] = time.Time{}
			} else if row[j].IsZero() {
				row[j] = time.Now()
			}
		}
	}
}

// recordStart records that a new process has started for a node.
func (a *groundTruth) recordStart(node int, address string) {
	a.setState(node, nodeState{address: address, runningSince: time.Now()})
}

// recordKill records that a node's process is gone.
func (a *groundTruth) recordKill(node int) { a.setState(node, nodeState{killedAt: time.Now()}) }

func (a *groundTruth) setState(node int, to nodeState) {
	a.mu.Lock()
	defer a.mu.Unlock()
	to.view = map[string]string{}
	to.removedAt = map[string]time.Time{}
	a.nodes[node] = to
	a.updateConvergence()
}

// recordStopped records that a node's process was stopped or resumed.
func (a *groundTruth) recordStopped(node int, stopped bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.nodes[node].runningSince = time.Time{}
	if !stopped {
		a.nodes[node].runningSince = time.Now()
	}
}

// recordEvent applies an event to the observer's view: member is at address, or is gone if address
// is empty.
func (a *groundTruth) recordEvent(observer int, member, address string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	view := a.nodes[observer].view
	if address != "" {
		view[member] = address
	} else {
		a.countDeath(observer, nodeIndex(member), view[member])
		if a.deathReports[member] == nil {
			a.deathReports[member] = map[int]bool{}
		}
		a.deathReports[member][observer] = true
		delete(view, member)
		a.nodes[observer].removedAt[member] = time.Now()
	}
	a.updateConvergence()
}

// countDeath accounts for the observer's report that subject has died at address. The caller holds
// a.mu.
func (a *groundTruth) countDeath(observer, subject int, address string) {
	s := &a.nodes[subject]
	if !s.killedAt.IsZero() {
		a.detectionTimes = append(a.detectionTimes, time.Since(s.killedAt))
		s.killedAt = time.Time{}
	}
	// A report about a former address is correct, because the process there did die.
	if address == s.address && isPastGracePeriod(s.runningSince) && isPastGracePeriod(a.reachableSince[observer][subject]) {
		a.falsePositives = append(a.falsePositives, FalsePositive{At: time.Now(), Observer: observer, Subject: subject})
	}
}

func isPastGracePeriod(since time.Time) bool {
	return !since.IsZero() && time.Since(since) > gracePeriod
}

// updateConvergence records whether every view lists exactly the nodes that have a process. The
// caller holds a.mu.
func (a *groundTruth) updateConvergence() {
	want := map[string]string{}
	for i := range a.nodes {
		if a.nodes[i].address != "" {
			want[nodeName(i)] = a.nodes[i].address
		}
	}
	for i := range a.nodes {
		if a.nodes[i].address != "" && !maps.Equal(a.nodes[i].view, want) {
			a.convergedAt = time.Time{}
			return
		}
	}
	if a.convergedAt.IsZero() {
		a.convergedAt = time.Now()
	}
}

// takeDeathReports returns and resets the observers that have reported each node gone, keyed by
// that node's name.
func (a *groundTruth) takeDeathReports() map[string]map[int]bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	gone := a.deathReports
	a.deathReports = map[string]map[int]bool{}
	return gone
}

// convergedSince returns the time since which all views have been correct, or zero if any is wrong.
func (a *groundTruth) convergedSince() time.Time {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.convergedAt
}

// detectionStats returns the false positives, and the time from each kill to its first report.
func (a *groundTruth) detectionStats() (falsePositives []FalsePositive, detectionTimes []time.Duration) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.falsePositives, a.detectionTimes
}

// removalStats returns how many nodes list the subject, and the last time that a node removed it.
// Killed nodes do not count, because their state is empty.
func (a *groundTruth) removalStats(subject int) (numListing int, lastRemovedAt time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	name := nodeName(subject)
	for _, observer := range a.nodes {
		if observer.view[name] != "" {
			numListing++
		}
		if at := observer.removedAt[name]; at.After(lastRemovedAt) {
			lastRemovedAt = at
		}
	}
	return numListing, lastRemovedAt
}

// checkMembers returns an error if the observer's member list disagrees with its events.
func (a *groundTruth) checkMembers(observer int, members map[string]string) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if view := a.nodes[observer].view; !maps.Equal(view, members) {
		return fmt.Errorf("%s lists %v, but its events describe %v", nodeName(observer), members, view)
	}
	return nil
}
