package doctor

// This file tests the findings from the journals, which the other findings must neither hide nor
// repeat.

import (
	"crypto/x509"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/text"
)

// subjectsOf returns the kind and the nodes of each finding.
func subjectsOf(findings []finding) (subjects []string) {
	for _, f := range findings {
		subjects = append(subjects, f.Kind+" "+text.JoinNames(f.Nodes))
	}
	return subjects
}

// checksByName holds the results of doctor's direct checks.
type checksByName map[string]*checkedNode

// diagnoseScenario returns the findings for the journals and checks that setUp supplies, because
// the nodes of a testNetwork share one host and lack TLS. The members a, b, c and x are at 10.0.0.1
// to 10.0.0.4.
func diagnoseScenario(setUp func(scenario, checksByName)) []finding {
	s, m, pass := newScenario("a", "b", "c", "x"), make(checksByName), new(passResult)
	for i, name := range slices.Sorted(maps.Keys(s)) {
		m[name] = &checkedNode{
			name: name, addr: fmt.Sprintf("10.0.0.%d:7946", i+1),
			node: listed(name, 7946, memberlist.StateAlive),
		}
		pass.nodes = append(pass.nodes, m[name])
	}
	setUp(s, m)
	return newDiagnosis(pass, time.Now()).findWithJournals(s.history())
}

// rejectHost records that a member has just rejected a connection from host.
func rejectHost(s scenario, by string, reason memberlist.ChangeReason, host string) {
	s.observe(by, queryTime-5, 0, reason, by, host)
}

func TestDoctorReportsEachFaultInJournalsOnce(t *testing.T) {
	const key, certificate = memberlist.ReasonKeyMismatch, memberlist.ReasonCertificateMismatch
	blockUDP := func(s scenario) {
		for i := range 10 {
			s.observe("x", queryTime-float64(12-i), 0, memberlist.ReasonOnlyStreams, []string{"a", "b"}[i%2], "")
		}
	}
	for name, test := range map[string]struct {
		setUp func(s scenario, m checksByName)
		want  []string
	}{
		"two wrong keys": {func(s scenario, m checksByName) {
			m["x"].err = memberlist.ErrDecrypt
			rejectHost(s, "a", key, "10.0.0.4")
			rejectHost(s, "a", key, "10.0.0.9")
		}, []string{"keys x", "keys 10.0.0.9"}},
		"a wrong key that the command has too": {func(s scenario, m checksByName) {
			m["a"].list = newNodeIndex().addList([]memberlist.NodeState{
				m["a"].node, listed("x", 7946, memberlist.StateDead),
			})
			rejectHost(s, "a", key, "10.0.0.4")
			rejectHost(s, "x", key, "10.0.0.1")
			rejectHost(s, "x", key, "10.0.0.7") // a healthy member that is not in the sample
		}, []string{"accused x", "keys 10.0.0.4"}},
		"two wrong certificates": {func(s scenario, m checksByName) {
			m["x"].err = x509.UnknownAuthorityError{}
			rejectHost(s, "a", certificate, "10.0.0.4")
			rejectHost(s, "a", certificate, "10.0.0.9")
		}, []string{"certificate x", "certificate 10.0.0.9"}},
		"a revoked and a wrong certificate": {func(s scenario, _ checksByName) {
			for _, rejecter := range []string{"a", "b"} {
				s.rejects(rejecter, rejecter, "x", queryTime-30)
				s.rejects("x", rejecter, "x", queryTime-30)
			}
			rejectHost(s, "a", certificate, "10.0.0.4")
			rejectHost(s, "x", certificate, "10.0.0.3")
			rejectHost(s, "a", certificate, "10.0.0.9")
		}, []string{"certificate x", "certificate 10.0.0.9"}},
		"a rejected member that was dropped": {func(s scenario, _ checksByName) {
			s.rejects("a", "a", "y", queryTime-90)
			s.observe("a", queryTime-30, 0, memberlist.ReasonDropped, "y", "10.0.0.8:7946")
			rejectHost(s, "a", certificate, "10.0.0.8")
		}, []string{"certificate y"}},
		"a rejected member that died two days ago": {func(s scenario, _ checksByName) {
			const diedAt = queryTime - 48*3600
			s.observe("a", diedAt-5, 0, memberlist.ReasonCertificateRejected, "y", "a")
			s.dies("y", diedAt, 0, "a")
		}, nil},
		"an expiring and a wrong certificate": {func(s scenario, m checksByName) {
			m["a"].notAfter = time.Now().Add(time.Hour)
			rejectHost(s, "a", certificate, "10.0.0.9")
		}, []string{"certificate a", "certificate 10.0.0.9"}},
		"blocked UDP and a hung member": {func(s scenario, m checksByName) {
			blockUDP(s)
			m["c"].noAck = true
			m["c"].err = memberlist.ErrTimeout
		}, []string{"silent c", "udp x"}},
		"blocked UDP and an accusation": {func(s scenario, m checksByName) {
			blockUDP(s)
			m["a"].list = newNodeIndex().addList([]memberlist.NodeState{listed("x", 7946, memberlist.StateDead)})
		}, []string{"accused x", "udp x"}},
		"blocked UDP and an incomplete list": {func(s scenario, m checksByName) {
			blockUDP(s)
			index := newNodeIndex()
			m["a"].list = index.addList([]memberlist.NodeState{listed("y", 7946, memberlist.StateAlive)})
			m["x"].list = index.addList(nil)
		}, []string{"views x", "udp x"}},
		"blocked UDP and an unsupported version": {func(s scenario, m checksByName) {
			blockUDP(s)
			m["x"].node.DCur = 9
			m["x"].node.DMax = 9
		}, []string{"version x and a", "udp x"}},
		"UDP blocked for the command too": {func(s scenario, m checksByName) {
			blockUDP(s)
			m["x"].noAck = true
		}, []string{"udp x"}},
		"UDP blocked at both peers": {func(s scenario, m checksByName) {
			blockUDP(s)
			m["a"].noAck = true
			m["b"].noAck = true
		}, []string{"udp a", "udp b"}},
	} {
		t.Run(name, func(t *testing.T) {
			require.Equal(t, test.want, subjectsOf(diagnoseScenario(test.setUp)))
		})
	}
}

// Behind NAT, the connections of x come from another address than the one that it advertises.
func TestDoctorWarnsThatRejectedHostMayBeReportedMember(t *testing.T) {
	const key, certificate = memberlist.ReasonKeyMismatch, memberlist.ReasonCertificateMismatch
	const withHint, withoutHint = `ago\. It may be .* \(x\)`, `ago\.$`
	for name, test := range map[string]struct {
		err    error // of the direct check of x
		reason memberlist.ChangeReason
		want   string
	}{
		"key":           {memberlist.ErrDecrypt, key, withHint},
		"certificate":   {x509.UnknownAuthorityError{}, certificate, withHint},
		"another fault": {memberlist.ErrTimeout, key, withoutHint},
	} {
		t.Run(name, func(t *testing.T) {
			findings := diagnoseScenario(func(s scenario, m checksByName) {
				m["x"].err = test.err
				rejectHost(s, "a", test.reason, "10.0.0.9")
			})
			require.Len(t, findings, 2)
			require.Equal(t, []string{"10.0.0.9"}, findings[1].Nodes)
			require.Regexp(t, test.want, findings[1].Text)
		})
	}
}

func TestDoctorReportsOngoingRejectionWithItsSummary(t *testing.T) {
	findings := diagnoseScenario(func(s scenario, _ checksByName) { s.rejects("a", "a", "x", queryTime-30) })
	require.Len(t, findings, 1)
	require.Equal(t, "The certificate of x was rejected by a, most recently 0s ago.", findings[0].Text)
}

func TestDoctorIgnoresOldRejections(t *testing.T) {
	for age, want := range map[time.Duration]int{time.Minute: 1, 3 * time.Minute: 0} {
		s := newScenario("a")
		s.observe("a", queryTime-age.Seconds(), 0, memberlist.ReasonKeyMismatch, "a", "10.0.0.9")
		require.Len(t, findRejectedHosts(s.history(), nil, nil), want)
	}
}

// Journal entries count only if they are recent, involve several peers, and concern the current
// process.
func TestDoctorReadsJournals(t *testing.T) {
	const now = 3600
	blocked := func(reason memberlist.ChangeReason, last float64, started time.Duration, by ...string) []finding {
		s := newScenario("a", "b", "c", "x")
		s["x"].Started = at(now).Add(started)
		for i := range 10 {
			s.observe(by[i%len(by)], last-float64(9-i), 0, reason, "x", "")
		}
		return findBlockedPorts(s.history(), nil)
	}
	for kind, reason := range map[string]memberlist.ChangeReason{"udp": memberlist.ReasonOnlyStreams, "tcp": memberlist.ReasonNoStream} {
		got := blocked(reason, now-3, -time.Hour, "a", "b")
		require.Len(t, got, 1)
		require.Equal(t, kind, got[0].Kind)
		require.Equal(t, []string{"x"}, got[0].Nodes)
		require.Contains(t, got[0].Text, "most recently 3s ago")
		require.Regexp(t, namesLoss, got[0].Advice)
		require.Empty(t, blocked(reason, now-130, -time.Hour, "a", "b"), "the fault is over")
		require.Empty(t, blocked(reason, now-3, -time.Second, "a", "b"), "the process has restarted since")
		require.Empty(t, blocked(reason, now-3, -time.Hour, "a"), "with one peer, either end may be at fault")
	}
}

// A journal merges repeated failures into one entry, of which a stall explains only a part.
func TestDoctorFindsLastingTCPBlockDespiteStall(t *testing.T) {
	for _, ago := range []float64{290, 150, 5} {
		for _, lasted := range []float64{2.5, 15} {
			s := newScenario("a", "b", "x")
			for _, peer := range []string{"a", "b"} {
				s.add("x", peer, memberlist.Note{
					Change: memberlist.Change{Reason: memberlist.ReasonNoStream},
					Since:  at(queryTime - 300), Time: at(queryTime - 10), Times: 10,
				})
			}
			end := queryTime - ago
			s.observe("x", end, lasted, memberlist.ReasonPaused, "x", "")
			if lasted > 7 {
				s.dies("x", end-lasted+7, end, "a", "b")
			}
			got := findBlockedPorts(s.history(), nil)
			require.Len(t, got, 1, "a stall of %v s, %v s ago", lasted, ago)
			require.Contains(t, got[0].Text, "x could not reach a and b over TCP, most recently 10s ago")
		}
	}
}

func TestCertificateOfJoiningNodeIsReportedByHost(t *testing.T) {
	s := newScenario("a")
	s.observe("a", queryTime-5, 0, memberlist.ReasonCertificateMismatch, "a", "10.0.0.9")
	got := findRejectedHosts(s.history(), nil, nil)
	require.Len(t, got, 1)
	require.Equal(t, "certificate", got[0].Kind)
	require.Equal(t, []string{"10.0.0.9"}, got[0].Nodes)
}

func TestDoctorStopsReportingLostMemberAfterOneDay(t *testing.T) {
	for age, want := range map[time.Duration]int{23 * time.Hour: 1, 25 * time.Hour: 0} {
		s := newScenario("a")
		s["a"].Started = at(queryTime - 48*3600)
		s.dies("b", queryTime-age.Seconds(), 0, "a")
		require.Len(t, droppedMembers(s.history(), new(passResult)), want)
	}
}

func TestDoctorWarnsThatFullJournalOmitsDroppedMembers(t *testing.T) {
	for numDeaths, want := range map[int]bool{3: false, 300: true} {
		s := newScenario("a")
		for i := range numDeaths {
			s.dies(fmt.Sprint("x", i), 100, 0, "a")
		}
		o := &Observations{pass: new(passResult), history: s.history()}
		o.dropped = droppedMembers(o.history, o.pass)
		require.Equal(t, want, strings.Contains(strings.Join(o.notes(), " "), "may omit other members"))
	}
}
