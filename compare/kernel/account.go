//go:build linux

package kernel

import (
	"fmt"
	"maps"
	"sync"
	"time"
)

// gracePeriod is the minimum time for which a node must have been running and reachable before its
// death counts as false. Before that, the report may come from an earlier, real death.
const gracePeriod = 2 * time.Second

// groundTruth compares the reports of a cluster's nodes with the truth.
type groundTruth struct {
	mu    sync.Mutex
	nodes []nodeState
	// reachableSince has the time since which two nodes can reach each other, in any way.
	reachableSince [][]time.Time

	deathReports   map[string]map[int]bool // who reported that a node is gone, since takeDeathReports
	falsePositives int
	detectionTimes []time.Duration // of a death, after each kill
	convergedAt    time.Time       // when all views became right; zero if one is not right
}

// nodeState is the real state of a node, with the node's view of the others.
type nodeState struct {
	address      string            // empty if there is no process
	runningSince time.Time         // zero if it is not running, or is stopped
	killedAt     time.Time         // zero if it was not killed, or its death has been reported
	view         map[string]string // addresses by name, according to the events
}

func newGroundTruth(size int) *groundTruth {
	a := &groundTruth{nodes: make([]nodeState, size), deathReports: map[string]map[int]bool{}, reachableSince: make([][]time.Time, size)}
	for i := range a.reachableSince {
		a.reachableSince[i] = make([]time.Time, size)
	}
	a.setReachable(func(int, int) bool { return true })
	return a
}

// setReachable sets which nodes can reach each other from now on.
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

// recordStart records that a node has a new process.
func (a *groundTruth) recordStart(node int, address string) {
	a.setState(node, nodeState{address: address, runningSince: time.Now()})
}

// recordKill records that a node no longer has a process.
func (a *groundTruth) recordKill(node int) { a.setState(node, nodeState{killedAt: time.Now()}) }

func (a *groundTruth) setState(node int, to nodeState) {
	a.mu.Lock()
	defer a.mu.Unlock()
	to.view = map[string]string{}
	a.nodes[node] = to
	a.updateConvergence()
}

// recordStopped records that the process of a node was stopped, or continues.
func (a *groundTruth) recordStopped(node int, stopped bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.nodes[node].runningSince = time.Time{}
	if !stopped {
		a.nodes[node].runningSince = time.Now()
	}
}

// recordEvent records an event that a node has reported: a member is at an address, or has gone.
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
	}
	a.updateConvergence()
}

// countDeath counts the report of a death at an address. The caller holds a.mu.
func (a *groundTruth) countDeath(observer, subject int, address string) {
	s := &a.nodes[subject]
	if !s.killedAt.IsZero() {
		a.detectionTimes = append(a.detectionTimes, time.Since(s.killedAt))
		s.killedAt = time.Time{}
	}
	// At a former address it has really died.
	if address == s.address && isPastGracePeriod(s.runningSince) && isPastGracePeriod(a.reachableSince[observer][subject]) {
		a.falsePositives++
	}
}

func isPastGracePeriod(since time.Time) bool {
	return !since.IsZero() && time.Since(since) > gracePeriod
}

// updateConvergence records whether all views are right. The caller holds a.mu.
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

// takeDeathReports returns who reported that a node is gone since the last call, by the name of that node.
func (a *groundTruth) takeDeathReports() map[string]map[int]bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	gone := a.deathReports
	a.deathReports = map[string]map[int]bool{}
	return gone
}

// convergedSince returns the time since which all views have been right, or zero if one is not.
func (a *groundTruth) convergedSince() time.Time {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.convergedAt
}

// detectionStats returns the number of false deaths, and the times of the first reports after each
// kill.
func (a *groundTruth) detectionStats() (falsePositives int, detectionTimes []time.Duration) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.falsePositives, a.detectionTimes
}

// checkMembers compares the member list of a node with its events.
func (a *groundTruth) checkMembers(observer int, members map[string]string) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if view := a.nodes[observer].view; !maps.Equal(view, members) {
		return fmt.Errorf("%s lists %v, but told its program of %v", nodeName(observer), members, view)
	}
	return nil
}
