package memberlist

// This file tests how rejected certificates are recorded, and how the status page reports them.

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// revokingCluster is a cluster of the nodes a, b and x, in which x's certificate can be revoked.
type revokingCluster struct {
	a, x      *Memberlist
	isRevoked atomic.Bool
	configs   map[string]*atomic.Pointer[tls.Config] // what each node's GetTLS returns
}

func newRevokingCluster(n *tlsNet) *revokingCluster {
	r := &revokingCluster{configs: make(map[string]*atomic.Pointer[tls.Config])}
	nodes := n.startCluster([]string{"a", "b", "x"}, func(c *TLSTransportConfig) {
		r.configs[c.Name] = makeReplaceable(c)
		c.VerifyPeer = func(node string, state tls.ConnectionState) error {
			if r.isRevoked.Load() && state.PeerCertificates[0].Subject.CommonName == "x" {
				return errors.New("revoked")
			}
			return VerifyNodeName(node, state)
		}
	})
	r.a = nodes[0]
	r.x = nodes[2]
	return r
}

// requireCertificateVerdict requires that m's page blames a certificate, and not the network.
func requireCertificateVerdict(t *testing.T, m *Memberlist, reason string) {
	t.Helper()
	page := m.StatusHandler(StatusOptions{})
	verdict := verdictOf(t, page)
	require.Equal(t, "Certificate is rejected", verdict.Text, verdict.Reasons)
	require.Contains(t, verdict.Reasons[0], reason)
	require.NotRegexp(t, "UDP|firewall|It stopped responding", statusText(t, page, ""))
}

func TestTLSRejectionOfRevokedMemberIsReportedUntilItEnds(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		r := newRevokingCluster(newTLSNet(t))
		r.isRevoked.Store(true)
		time.Sleep(2 * time.Minute)
		require.Equal(t, 3, r.a.NumMembers(), "open connections are not verified again")
		requireCertificateVerdict(t, r.x, "This node's certificate was rejected by")

		for _, config := range r.configs {
			config.Store(config.Load().Clone())
		}
		time.Sleep(time.Minute)
		require.Equal(t, 2, r.a.NumMembers())
		requireCertificateVerdict(t, r.a, "This node rejected the certificate of x")
		requireCertificateVerdict(t, r.x, "This node's certificate was rejected by a and b")

		r.isRevoked.Store(false)
		time.Sleep(3 * time.Minute)
		for _, m := range []*Memberlist{r.a, r.x} {
			verdict := verdictOf(t, m.StatusHandler(StatusOptions{}))
			require.Equal(t, "Healthy", verdict.Text, verdict.Reasons)
		}
	})
}

// docs/tls.md tells a VerifyPeer how to reject the valid certificate of another member.
func TestTLSRejectionOfOtherMemberIsIgnoredWithHostnameError(t *testing.T) {
	for name, test := range map[string]struct {
		reject     func(x509.HostnameError) error
		isReported bool
	}{
		"own error": {reject: func(x509.HostnameError) error { return errors.New("other member") }, isReported: true},
		"pointer":   {reject: func(err x509.HostnameError) error { return &err }, isReported: true},
		"value":     {reject: func(err x509.HostnameError) error { return err }},
		"wrapped":   {reject: func(err x509.HostnameError) error { return fmt.Errorf("other member: %w", err) }},
	} {
		runBubble(t, func(t *testing.T) {
			nodes := newTLSNet(t).startCluster([]string{"a", "b", "c"}, func(c *TLSTransportConfig) {
				c.VerifyPeer = func(node string, state tls.ConnectionState) error {
					if cert := state.PeerCertificates[0]; node != "" && node != cert.Subject.CommonName {
						return test.reject(x509.HostnameError{Certificate: cert, Host: node})
					}
					return nil
				}
			})
			_, err := nodes[0].Join([]string{"b/" + nodes[2].LocalNode().Address()})
			require.Error(t, err, name)
			verdict := verdictOf(t, nodes[0].StatusHandler(StatusOptions{}))
			require.Equal(t, test.isReported, verdict.Text == "Certificate is rejected", "%s: %+v", name, verdict)
		})
	}
}

func TestTLSRejectionOfMemberWithOtherCAIsReported(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		r := newRevokingCluster(newTLSNet(t))
		r.configs["x"].Store(newTestCA(t).config("x"))
		time.Sleep(30 * time.Second)
		requireCertificateVerdict(t, r.a, "This node rejected the certificate of x")
		requireCertificateVerdict(t, r.x, "This node rejected the certificates of a and b")
	})
}

// The members' callbacks begin to reject x. GetConfigForClient sees only incoming connections, so
// it rejects every client, on every node.
func TestTLSRejectionOfMemberByAnyCallbackIsReported(t *testing.T) {
	for callback, install := range tlsCallbacks {
		t.Run(callback, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				var isRejecting atomic.Bool
				configs := make(map[string]*atomic.Pointer[tls.Config])
				nodes := newTLSNet(t).startCluster([]string{"a", "x"}, func(c *TLSTransportConfig) {
					if c.Name == "a" || callback == "GetConfigForClient" {
						install(c, func(callbackArgs) error {
							if isRejecting.Load() {
								return errors.New("revoked")
							}
							return nil
						})
					}
					configs[c.Name] = makeReplaceable(c)
				})
				isRejecting.Store(true)
				configs["a"].Store(configs["a"].Load().Clone()) // closes the open connections
				time.Sleep(time.Minute)
				requireCertificateVerdict(t, nodes[1], "This node's certificate was rejected by a")
				requireCertificateVerdict(t, nodes[0], " x. ")
			})
		})
	}
}

// Nodes present a renewed certificate even if their peers reject it. They cannot know the reason,
// so the status page refers to the peers' logs, which have it.
func TestTLSRejectionAfterUnsuitableRenewalLeadsToCause(t *testing.T) {
	for cause, test := range map[string]struct {
		renewed []string
		change  func(*x509.Certificate)
		logged  string
	}{
		"clientAuth": {
			[]string{"a", "b"},
			func(c *x509.Certificate) { c.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth} },
			"incompatible key usage",
		},
		"wrong name": {
			[]string{"a"},
			func(c *x509.Certificate) { c.DNSNames = []string{"other"} },
			"valid for other, not a",
		},
	} {
		t.Run(cause, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				n := newTLSNet(t)
				lines := new(logBuffer)
				configs := make(map[string]*atomic.Pointer[tls.Config])
				nodes := n.startCluster([]string{"a", "b"}, func(c *TLSTransportConfig) {
					configs[c.Name] = makeReplaceable(c)
					if c.Name == "b" {
						c.Logger = log.New(lines, "", 0)
					}
				})
				for _, name := range test.renewed {
					template := n.template(name)
					test.change(template)
					configs[name].Store(&tls.Config{Certificates: []tls.Certificate{n.issue(template)}, RootCAs: n.pool()})
				}
				time.Sleep(time.Minute)
				requireCertificateVerdict(t, nodes[0], "")
				require.Regexp(t, "rejected by b. Their logs have the reason, such as .*"+cause,
					verdictOf(t, nodes[0].StatusHandler(StatusOptions{})).Reasons[0])
				require.NotEmpty(t, lines.containing(test.logged))
			})
		})
	}
}

func TestTLSRejectionBySeedCountsAsResponse(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n := newTLSNet(t)
		seed := n.open("seed", func(c *TLSTransportConfig) {
			c.VerifyPeer = func(string, tls.ConnectionState) error { return errors.New("revoked") }
		})
		x := n.startCluster([]string{"x"}, verifyingNodeNames)[0]
		_, err := x.Join([]string{seed.addr()})
		require.ErrorContains(t, err, "revoked")
		time.Sleep(time.Minute)
		require.Equal(t, "No seed can be joined", verdictOf(t, x.StatusHandler(StatusOptions{})).Text)
	})
}

// rejectionEntries returns the journal entries for a transport's rejections.
func rejectionEntries(t *TLSTransport) []journalEntry {
	var journal journalSnapshot
	t.rejections.appendTo(&journal, t.localName())
	return journal.Notes
}

// A node that tries to join is recorded by its host. A member that looks for the previous owner of
// an address is not recorded by either side.
func TestTLSRejectionsRecordOnlyCertificateFaults(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n := newTLSNet(t)
		a, b := n.open("a", verifyingNodeNames), n.open("b", verifyingNodeNames)
		sendTLSPackets(t, b, Address{Addr: a.addr(), Name: "previous"}, "ping")
		require.Empty(t, rejectionEntries(a))
		require.Empty(t, rejectionEntries(b))

		foreign := n.open("x", verifyingNodeNames, func(c *TLSTransportConfig) {
			c.TLS.Certificates = newTestCA(t).config("x").Certificates
		})
		for _, name := range []string{"", "a"} {
			_, err := foreign.DialAddressTimeout(Address{Addr: a.addr(), Name: name}, time.Second)
			require.True(t, isCertificateRejection(err), err)
		}
		synctest.Wait()
		require.Equal(t, []journalEntry{{Times: 1, Reason: ReasonCertificateMismatch, Node: "a", By: loopbackHost}},
			rejectionEntries(a))
		require.Equal(t, []journalEntry{{Times: 1, Reason: ReasonCertificateRejected, Node: "x", By: "a"}},
			rejectionEntries(foreign))
	})
}

// Peek rejects a journal that is larger than maxJournalBytes.
func TestTLSRejectionsFitIntoFullJournal(t *testing.T) {
	var r certRejections
	longName := func(i int) string { return fmt.Sprintf("%0*d", maxNameLen, i) }
	for i := range 1000 {
		r.recordNamed(longName(i), errPeerCertRejected)
		r.hosts.add(maxRejectedHosts, rejection{peer: fmt.Sprint(i)})
	}
	var snapshot journalSnapshot
	r.appendTo(&snapshot, longName(0))
	const keyFaultBytes = (maxRejectedHosts + 1) * 2 * maxNameLen // rejected hosts and the key file
	require.Less(t, len(snapshot.appendTo(nil)), maxJournalBytes-maxFailureBytes-maxRoutineBytes-keyFaultBytes)
}
