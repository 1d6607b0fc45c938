// Package history explains, from the members' journals, why members died or had trouble.
//
// The why command takes three steps:
//
//  1. [Collect] fetches a member list and the journals, and returns a [Survey]. Only fetch.go and
//     the files named collect*.go use the network.
//  2. [Survey.Explain] derives a [Report] without I/O. It indexes the journals (evidence.go), finds
//     each member's outages (outages.go), gives each outage a cause (causes.go), and groups the
//     outages into incidents (incidents.go), whose sentences are in wordings.go.
//  3. [Report.WriteText] or [Report.WriteJSON] writes that report.
//
// The doctor command chooses the members itself. It passes the result of [Fetch] to [Index], and
// asks the resulting [History] the questions in questions.go.
//
// Inside the package, a time is a time.Duration relative to the start of the queries, so past times
// are negative.
package history

import (
	"maps"
	"slices"
	"time"

	"github.com/memberlist/memberlist"
)

// Survey holds the results of the queries for one report.
type Survey struct {
	now           time.Time   // when the queries began; journal times are relative to it
	listed        listing     // the member list from which the queried members were chosen
	numMembers    int         // nodes that are listed as alive or suspect
	observers     []*observer // the members that were queried, sorted by name
	witness       *observer   // the node at the given address if no other can be reached, or nil
	packetsUseTCP bool        // with TLS, or with an application's transport
}

// Time returns when the queries began.
func (s *Survey) Time() time.Time { return s.now }

// Explain returns the incidents that the journals show. It omits those that ended before since, and
// those that do not involve any of the names, unless names is empty.
func (s *Survey) Explain(names []string, since time.Time) *Report {
	ev := s.evidence()
	isNamed := func(name string) bool { return len(names) == 0 || slices.Contains(names, name) }
	outages := ev.diagnose()
	unexplained := s.unexplained(outages)
	maps.DeleteFunc(unexplained, func(name string, _ memberlist.NodeStateType) bool { return !isNamed(name) })
	incidents := slices.DeleteFunc(ev.incidents(outages, s.now), func(found incident) bool {
		return found.To.Before(since) || !slices.ContainsFunc(found.Nodes, isNamed)
	})
	return &Report{survey: s, names: names, since: since, incidents: incidents, unexplained: unexplained}
}

// unexplained returns the states of the nodes that are not listed as alive, were not queried, and
// have no outage that accounts for their state, as when a full journal has dropped their leaves.
func (s *Survey) unexplained(outages []*outage) map[string]memberlist.NodeStateType {
	states := make(map[string]memberlist.NodeStateType)
	if s.listed.List == nil {
		return states
	}
	for i := range s.listed.Nodes {
		if n := &s.listed.Nodes[i]; n.State != memberlist.StateAlive {
			states[n.Name] = n.State
		}
	}
	for _, o := range s.observers {
		delete(states, o.name)
	}
	for _, o := range outages {
		if o.phase == phaseSuspect || o.phase == phaseGone {
			delete(states, o.name)
		}
	}
	return states
}

// evidence returns the indexed content of the journals.
func (s *Survey) evidence() *evidence {
	ev := newEvidence(s.observers)
	ev.packetsUseTCP = s.packetsUseTCP
	ev.witness = s.witness
	ev.listed = s.listed
	return ev
}
