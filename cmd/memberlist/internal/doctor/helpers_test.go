package doctor

// This file builds the member lists and journals that the tests pass to the diagnosis.

import (
	"fmt"
	"maps"
	"net"
	"slices"
	"time"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/client"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/history"
)

// scenario is the members' journals, by name. The queries begin at second queryTime.
type scenario map[string]*memberlist.Journal

const queryTime = 3600

// at converts a second of a scenario to a time.
func at(second float64) time.Time {
	return time.Date(2026, 12, 22, 12, 0, 0, 0, time.UTC).Add(length(second))
}

// length converts seconds to a duration.
func length(seconds float64) time.Duration { return time.Duration(seconds * 1e9) }

// newScenario returns a cluster that has run for a day.
func newScenario(names ...string) scenario {
	s := make(scenario)
	for _, name := range names {
		s[name] = &memberlist.Journal{Started: at(queryTime - 24*3600), ProbeInterval: time.Second}
	}
	return s
}

// add appends an entry about a node to the journal of the member named by.
func (s scenario) add(by, about string, note memberlist.Note) {
	note.Node = &memberlist.Node{Name: about}
	s[by].Notes = append(s[by].Notes, note)
}

// observe adds an observation that lasted until the given second.
func (s scenario) observe(by string, second, lasted float64, reason memberlist.ChangeReason, about, source string) {
	s.add(by, about, memberlist.Note{
		Change: memberlist.Change{Reason: reason, By: source, SuspectFor: length(lasted)},
		Since:  at(second - lasted), Time: at(second), Times: 1,
	})
}

// dies records in the journals of others that a member was declared dead at the given second, after
// six seconds of suspicion. Unless back is 0, they also record that it rejoined at that second.
func (s scenario) dies(name string, second, back float64, others ...string) {
	for i, by := range others {
		death := memberlist.Change{
			Reason: memberlist.ReasonDeclared, By: others[(i+1)%len(others)], SuspectFor: length(6),
			From: memberlist.StateSuspect, To: memberlist.StateDead,
		}
		s.add(by, name, memberlist.Note{Change: death, Since: at(second), Time: at(second)})
		if back > 0 {
			rejoin := memberlist.Change{By: name, From: memberlist.StateDead}
			s.add(by, name, memberlist.Note{Change: rejoin, Since: at(back), Time: at(back)})
		}
	}
}

// rejects records in the journal of by that rejecter has been rejecting the certificate of holder
// since the given second.
func (s scenario) rejects(by, rejecter, holder string, from float64) {
	rejection := memberlist.Change{Reason: memberlist.ReasonCertificateRejected, By: rejecter}
	s.add(by, holder, memberlist.Note{Change: rejection, Since: at(from), Time: at(queryTime), Times: 5})
}

// history indexes the journals. The members are at 10.0.0.1 and onward, in the order of their names.
func (s scenario) history() *history.History {
	journals := history.Journals{Time: at(queryTime)}
	for i, name := range slices.Sorted(maps.Keys(s)) {
		slices.SortStableFunc(s[name].Notes, func(a, b memberlist.Note) int { return a.Time.Compare(b.Time) })
		member := history.Member{Name: name, Addr: fmt.Sprintf("10.0.0.%d:7946", i+1)}
		journals.Responses = append(journals.Responses, history.Response{Member: member, Journal: s[name]})
	}
	return history.Index(journals)
}

// listed returns a member list entry for a node at a port of 10.0.0.1.
func listed(name string, port uint16, state memberlist.NodeStateType) memberlist.NodeState {
	return memberlist.NodeState{Node: memberlist.Node{Name: name, Addr: net.IPv4(10, 0, 0, 1), Port: port}, State: state}
}

// namesLoss matches a text that names packet loss as a cause.
const namesLoss = `(?i)packet loss`

// blamesOtherCause matches a text that takes one cause of a missing response for granted.
const blamesOtherCause = `(?i)restart it|open its port|different name|not named|Two nodes`

// The ways in which the nodes of a test are reached.
var (
	plain   = access{}
	overTLS = access{options: client.Options{TLS: client.TLSOptions{CAFile: "ca.pem"}}}
)

// diagnosisOf returns the diagnosis for a pass that has just checked the nodes.
func diagnosisOf(nodes []*checkedNode, how access) *diagnosis {
	return newDiagnosis(&passResult{access: how, nodes: nodes}, time.Now())
}
