package main

// This file tests that doctor's other findings neither hide nor repeat those from the journals.

import (
	"crypto/x509"
	"encoding/json"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

// subjectsOf returns the kind and the nodes of each finding.
func subjectsOf(findings []finding) (subjects []string) {
	for _, f := range findings {
		subjects = append(subjects, f.Kind+" "+joinNames(f.Nodes))
	}
	return subjects
}

func TestDoctorReadsJournalsDespiteDeadMember(t *testing.T) {
	for _, reconnects := range []bool{true, false} {
		inVirtualTime(t, func(t *testing.T, n *testNetwork) {
			configure := func(cfg *memberlist.Config) {
				cfg.PushPullNodes = 3
				endpointOf(cfg).blocksOutboundTCP = cfg.Name == "x"
				if !reconnects {
					withoutReconnecting(cfg)
				}
			}
			nodes := n.startCluster([]string{"x", "a", "b", "c"}, configure)
			addr, dead := nodes[1].LocalNode().Address(), nodes[3].LocalNode().Address()
			require.NoError(t, nodes[3].Shutdown())
			time.Sleep(3 * time.Minute)
			stranger := n.startNode("stranger", func(cfg *memberlist.Config) { cfg.SecretKey = []byte("0123456789abcdef") })
			_, err := stranger.Join([]string{addr})
			require.Error(t, err)
			require.Equal(t, []string{"keys", "silent", "tcp"}, sortedKeys(n.runDoctor(addr, dead)))

			var report struct{ Findings []finding }
			out, _, _ := n.runCLI("doctor", "-json", addr, dead, stranger.LocalNode().Address())
			require.NoError(t, json.Unmarshal([]byte(out), &report))
			require.Len(t, report.Findings, 3, out)
		})
	}
}

// The nodes of a testNetwork share one host and lack TLS, so this test supplies the results of the
// checks. The members a, b, c and x are at 10.0.0.1 to 10.0.0.4.
func TestDoctorReportsEachFaultInJournalsOnce(t *testing.T) {
	type members = map[string]*checkedNode
	const key, certificate = memberlist.ReasonKeyMismatch, memberlist.ReasonCertificateMismatch
	rejectHost := func(s scenario, by string, reason memberlist.ChangeReason, host string) {
		s.observe(by, queryTime-5, 0, reason, by, host)
	}
	blockUDP := func(s scenario) {
		for i := range 10 {
			s.observe("x", queryTime-float64(12-i), 0, memberlist.ReasonOnlyStreams, []string{"a", "b"}[i%2], "")
		}
	}
	for name, test := range map[string]struct {
		setUp func(s scenario, m members)
		want  []string
	}{
		"two wrong keys": {func(s scenario, m members) {
			m["x"].err = memberlist.ErrDecrypt
			rejectHost(s, "a", key, "10.0.0.4")
			rejectHost(s, "a", key, "10.0.0.9")
		}, []string{"keys x", "keys 10.0.0.9"}},
		"a wrong key that the command has too": {func(s scenario, m members) {
			m["a"].list = newNodeIndex().addList([]memberlist.NodeState{
				m["a"].node, listed("x", 7946, memberlist.StateDead),
			})
			rejectHost(s, "a", key, "10.0.0.4")
			rejectHost(s, "x", key, "10.0.0.1")
			rejectHost(s, "x", key, "10.0.0.7") // a healthy member that is not in the sample
		}, []string{"accused x", "keys 10.0.0.4"}},
		"two wrong certificates": {func(s scenario, m members) {
			m["x"].err = x509.UnknownAuthorityError{}
			rejectHost(s, "a", certificate, "10.0.0.4")
			rejectHost(s, "a", certificate, "10.0.0.9")
		}, []string{"certificate x", "certificate 10.0.0.9"}},
		"a revoked and a wrong certificate": {func(s scenario, _ members) {
			s.excludes("a b", "x", queryTime-30, queryTime)
			rejectHost(s, "a", certificate, "10.0.0.4")
			rejectHost(s, "x", certificate, "10.0.0.3")
			rejectHost(s, "a", certificate, "10.0.0.9")
		}, []string{"certificate x", "certificate 10.0.0.9"}},
		"a rejected member that was dropped": {func(s scenario, _ members) {
			s.rejects("a", "a", "y", queryTime-90, queryTime)
			s.observe("a", queryTime-30, 0, memberlist.ReasonDropped, "y", "10.0.0.8:7946")
			rejectHost(s, "a", certificate, "10.0.0.8")
		}, []string{"certificate y"}},
		"a rejected member that died two days ago": {func(s scenario, _ members) {
			const diedAt = queryTime - 48*3600
			s.observe("a", diedAt-5, 0, memberlist.ReasonCertificateRejected, "y", "a")
			s.dies("y", diedAt, 0, "a")
		}, nil},
		"an expiring and a wrong certificate": {func(s scenario, m members) {
			m["a"].notAfter = time.Now().Add(time.Hour)
			rejectHost(s, "a", certificate, "10.0.0.9")
		}, []string{"certificate a", "certificate 10.0.0.9"}},
		"blocked UDP and a hung member": {func(s scenario, m members) {
			blockUDP(s)
			m["c"].noAck = true
			m["c"].err = memberlist.ErrTimeout
		}, []string{"silent c", "udp x"}},
		"UDP blocked for the command too": {func(s scenario, m members) {
			blockUDP(s)
			m["x"].noAck = true
		}, []string{"udp x"}},
		"UDP blocked at both peers": {func(s scenario, m members) {
			blockUDP(s)
			m["a"].noAck = true
			m["b"].noAck = true
		}, []string{"udp a", "udp b"}},
	} {
		t.Run(name, func(t *testing.T) {
			s, m, pass := newScenario("a", "b", "c", "x"), make(members), new(passResult)
			for i, name := range sortedKeys(s) {
				m[name] = &checkedNode{
					nodeInfo: nodeInfo{Name: name, Addr: fmt.Sprintf("10.0.0.%d:7946", i+1)},
					node:     listed(name, 7946, memberlist.StateAlive),
				}
				pass.nodes = append(pass.nodes, m[name])
			}
			test.setUp(s, m)
			journals := s.survey()
			require.Equal(t, test.want, subjectsOf(checkJournals(journals, journals.evidence(), diagnose(pass.nodes), pass)))
		})
	}
}
