package history

// This file tests the incidents about rejected certificates.

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/client"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/text"
)

// rejects records in the journal of observer that rejecter rejected the certificate of holder
// during a period. The rejection is resolved unless it lasts until the query.
func (s scenario) rejects(observer, rejecter, holder string, from, to float64) {
	e := journalEntry{
		about: holder, source: rejecter, firstAt: at(from), at: at(to), times: 5, reason: memberlist.ReasonCertificateRejected,
	}
	if to < queryTime {
		e.lasted = length(to - from + 1)
	}
	s.add(observer, e)
}

// excludes records that each rejecter rejected each holder's certificate during a period.
func (s scenario) excludes(rejecters, holders string, from, to float64) {
	for rejecter := range strings.FieldsSeq(rejecters) {
		for holder := range strings.FieldsSeq(holders) {
			if holder != rejecter {
				s.rejects(rejecter, rejecter, holder, from, to)
				s.rejects(holder, rejecter, holder, from, to)
			}
		}
	}
}

// failsHandshake makes the queries for the named members' journals fail because of a certificate.
func (s scenario) failsHandshake(names string, fault client.HandshakeFault) {
	for name := range strings.FieldsSeq(names) {
		s.fails(name, memberlist.StateDead, queryFailed)
		s[name].handshake = fault
	}
}

// A node whose seeds include itself can reject its own certificate.
func TestWhyReportsNodeThatRejectsItself(t *testing.T) {
	for _, rejecters := range [][]string{{"x"}, {"a", "x"}} {
		s := newScenario("a", "x")
		for _, rejecter := range rejecters {
			s.rejects("x", rejecter, "x", 0, 10)
		}
		found := s.explain()
		require.Len(t, found, 1)
		require.Contains(t, found[0].Text, "The certificate of x was rejected by "+text.JoinNames(rejecters))
	}
}

func TestWhyCountsSingleRejectionInWords(t *testing.T) {
	for times, want := range map[int]string{1: "at least once,", 2: "at least 2 times,"} {
		s := newScenario("a", "x")
		s.rejects("a", "a", "x", 0, 10)
		s["a"].entries[0].times = times
		found := s.explain()
		require.Len(t, found, 1)
		require.Contains(t, found[0].Text, want)
	}
}

func TestCertificateRejectionsExplainOutages(t *testing.T) {
	revoke := func(s scenario, until float64) {
		for _, peer := range []string{"a", "b"} {
			s.rejects(peer, peer, "x", -8, until)
			s.rejects("x", peer, "x", -8, until)
		}
	}
	isolate := func(s scenario) {
		s.dies("x", 0, 0, "a", "b")
		s.dies("a", 20, 0, "x")
		s.dies("b", 20, 0, "x")
		s["x"].state = memberlist.StateDead
	}
	const rejected = "The certificate of x was rejected by a and b"
	for name, c := range map[string]struct {
		setUp   func(s scenario)
		summary string
		isOpen  bool
	}{
		"revoked": {func(s scenario) {
			revoke(s, queryTime)
			isolate(s)
		}, rejected, true},
		"journal unreadable": {func(s scenario) {
			revoke(s, queryTime)
			isolate(s)
			s.fails("x", memberlist.StateDead, queryFailed)
		}, rejected, true},
		"connections still open": {func(s scenario) { revoke(s, queryTime) }, rejected, true},
		"restarted with a new certificate": {func(s scenario) {
			revoke(s, queryTime-20)
			s.dies("x", 0, queryTime-19, "a", "b")
			s["x"].startedAt = at(queryTime - 20)
		}, rejected, false},
		"lacks the new CA": {func(s scenario) {
			s.rejects("a", "x", "a", -8, queryTime)
			s.rejects("b", "x", "b", -8, queryTime)
			isolate(s)
		}, "x rejected the certificate of a and b", true},
	} {
		t.Run(name, func(t *testing.T) {
			s := newScenario("a", "b", "x")
			c.setUp(s)
			found := s.explain()
			require.Equal(t, []string{"certificate"}, kindsOf(found), "%+v", found)
			require.Equal(t, c.summary, found[0].summary)
			require.Equal(t, c.isOpen, found[0].Open)

			faults := (&History{evidence: s.survey().evidence()}).CertificateFaults()
			require.Len(t, faults, btoi(c.isOpen))
			for _, fault := range faults {
				require.Equal(t, c.summary, fault.Summary)
			}
		})
	}
}

func TestCertificateAdviceNeedsEvidence(t *testing.T) {
	const (
		now       = queryTime
		replace   = " → Members reject its certificate"
		compare   = " → Most members accept this command's certificate"
		undecided = " → The evidence does not show which side is wrong"
		ended     = " → The rejections have ended"
	)
	for name, test := range map[string]struct {
		setUp func(s scenario)
		want  []string // the summary of each incident, and the start of its advice
	}{
		"a hasty CA replacement, then a wrong certificate": {func(s scenario) {
			s.excludes("b c", "a d", now-90, now-88)
			s.excludes("a b c", "d", now-30, now)
			s.failsHandshake("d", client.HandshakeUntrusted)
		}, []string{
			"The certificates of a and d were rejected by b and c" + ended,
			"The certificate of d was rejected by a, b and c" + replace,
		}},
		"a wrong certificate, then a wrong CA file": {func(s scenario) {
			s.excludes("a b c", "d", now-90, now-60)
			s.excludes("a", "b c d", now-30, now)
			s.failsHandshake("a", client.HandshakeRejected)
		}, []string{
			"The certificate of d was rejected by a, b and c" + ended,
			"a rejected the certificate of b, c and d" + compare,
		}},
		"a revoked and a wrong certificate": {func(s scenario) {
			s.excludes("a d", "c", now-90, now)
			s.excludes("a d", "b", now-30, now)
			s.dies("b", now-20, 0, "a", "c", "d")
			s.failsHandshake("b", client.HandshakeUntrusted)
		}, []string{
			"The certificate of c was rejected by a and d" + undecided,
			"The certificate of b was rejected by a and d" + replace,
		}},
		"only one node has met the two wrong certificates": {func(s scenario) {
			s.excludes("a", "c d", now-2, now)
			s.failsHandshake("d", client.HandshakeUntrusted)
		}, []string{"The certificates of c and d were rejected by a" + undecided}},
		"an expired certificate and a wrong clock": {func(s scenario) {
			s.excludes("a b", "c", now-90, now)
			s.excludes("d", "a b", now-30, now)
			s.failsHandshake("c", client.HandshakeUntrusted)
			s.failsHandshake("d", client.HandshakeRejected)
		}, []string{
			"The certificate of c was rejected by a and b" + replace,
			"d rejected the certificate of a and b" + compare,
		}},
		"a node dies that others reject": {func(s scenario) {
			s.excludes("a b", "c", now-90, now)
			s.excludes("a b", "d", now-90, now)
			s.excludes("a", "b", now-90, now)
			s.excludes("b", "a", now-90, now)
			s.observe("d", now, 88, memberlist.ReasonHeardNobody, "d", "")
			s.dies("d", now-80, 0, "a", "b")
		}, []string{
			"b rejected the certificate of a, c and d" + undecided,
			"a rejected the certificate of b, c and d" + undecided,
			"The certificate of d was rejected by a and b" + undecided,
		}},
		"a clock is behind, and so is this host's": {func(s scenario) {
			s.excludes("a", "b", now-30, now)
			s.failsHandshake("b", client.HandshakeUntrusted)
		}, []string{"The certificate of b was rejected by a" + undecided}},
		"one node and this command lack the new CA": {func(s scenario) {
			s.excludes("a", "b c d", now-30, now)
			s.failsHandshake("b c d", client.HandshakeUntrusted)
		}, []string{"The certificates of b, c and d were rejected by a" + undecided}},
		"one node and this command still have old certificates": {func(s scenario) {
			s.excludes("b c d", "a", now-30, now)
			s.failsHandshake("b c d", client.HandshakeRejected)
		}, []string{"b, c and d rejected the certificate of a" + undecided}},
		"all peers of a healthy node are faulty": {func(s scenario) {
			s.excludes("a", "b c", now-60, now)
			s.excludes("d", "a", now-60, now)
			s.observe("a", now, 58, memberlist.ReasonHeardNobody, "a", "")
			s.failsHandshake("b c", client.HandshakeUntrusted)
			s.failsHandshake("d", client.HandshakeRejected)
		}, []string{
			"The certificates of b and c were rejected by a" + undecided,
			"d rejected the certificate of a" + undecided,
		}},
	} {
		t.Run(name, func(t *testing.T) {
			s := newScenario("a", "b", "c", "d")
			test.setUp(s)
			found := s.explain()
			require.Len(t, found, len(test.want), "%+v", found)
			for i, want := range test.want {
				require.Contains(t, found[i].summary+" → "+found[i].Advice, want)
				require.Equal(t, !strings.HasSuffix(want, ended), found[i].Open, want)
			}
		})
	}
}

func TestCertificateRejectionDoesNotExplainOtherFaults(t *testing.T) {
	s := newScenario("a", "b", "c", "x")
	for _, peer := range []string{"a", "b", "c"} {
		s.rejects(peer, peer, "x", -8, queryTime)
	}
	s.dies("x", 0, 0, "a", "b", "c")
	s.fails("x", memberlist.StateDead, queryFailed)
	s.dies("c", 600, 620, "a", "b")
	s.observe("c", 620, 28, memberlist.ReasonHeardNobody, "c", "")
	require.Equal(t, []string{"certificate", "cut-off"}, kindsOf(s.explain()))
}
