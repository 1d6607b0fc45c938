package main

// This file runs the commands against TLS nodes on loopback, with each way of verifying peers.

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"encoding/pem"
	"errors"
	"io"
	"log"
	"math/big"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/testcert"
)

// testCA issues certificates, which all have the CA's own key.
type testCA struct {
	t             *testing.T
	file, keyFile string
	issuer        tls.Certificate
}

func newTestCA(t *testing.T) *testCA {
	file, _, keyFile := testcert.Write(t)
	issuer, err := tls.LoadX509KeyPair(file, keyFile)
	require.NoError(t, err)
	return &testCA{t, file, keyFile, issuer}
}

// issue completes and signs a certificate, and returns the path of its file.
func (ca *testCA) issue(template *x509.Certificate) string {
	template.SerialNumber = big.NewInt(2)
	template.NotBefore, template.NotAfter = time.Now().Add(-time.Hour), time.Now().Add(time.Hour)
	der, err := x509.CreateCertificate(rand.Reader, template, ca.issuer.Leaf, ca.issuer.Leaf.PublicKey, ca.issuer.PrivateKey)
	require.NoError(ca.t, err)
	path := filepath.Join(ca.t.TempDir(), "cert.pem")
	require.NoError(ca.t, os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), 0o600))
	return path
}

// flags returns the flags for a command with a new certificate.
func (ca *testCA) flags(template *x509.Certificate) []string {
	return []string{"-tls-ca", ca.file, "-tls-cert", ca.issue(template), "-tls-key", ca.keyFile, "-timeout", generousTimeout.String()}
}

// config returns a configuration with a new certificate.
func (ca *testCA) config(template *x509.Certificate) *tls.Config {
	cert, err := tls.LoadX509KeyPair(ca.issue(template), ca.keyFile)
	require.NoError(ca.t, err)
	roots := x509.NewCertPool()
	roots.AddCert(ca.issuer.Leaf)
	return &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{cert}}
}

func certWithName(name string) *x509.Certificate { return &x509.Certificate{DNSNames: []string{name}} }

func certWithID(name string) *x509.Certificate {
	return &x509.Certificate{URIs: []*url.URL{{Scheme: "spiffe", Host: "example.org", Path: "/" + name}}}
}

// verifyID accepts the result of certWithID for the node's name.
func verifyID(node string, state tls.ConnectionState) error {
	if ids := state.PeerCertificates[0].URIs; len(ids) != 1 || (node != "" && ids[0].Path != "/"+node) {
		return errors.New("wrong SPIFFE ID")
	}
	return nil
}

// verification is a way of verifying peers.
type verification struct {
	cert       func(name string) *x509.Certificate
	serverName string
	verifyPeer func(string, tls.ConnectionState) error
	change     func(*memberlist.Config) // nil if the nodes need no other setting

	toolCert    *x509.Certificate // nil for a certificate like the nodes'
	flags       []string
	usesStreams bool // whether the pings are expected to travel on streams
}

var (
	byNodeName = verification{cert: certWithName, verifyPeer: memberlist.VerifyNodeName}
	bySPIFFEID = verification{cert: certWithID, verifyPeer: verifyID, flags: []string{"-tls-any-name"}, usesStreams: true}
)

// newTransport returns the transport of a node.
func (v verification) newTransport(ca *testCA, name string) *memberlist.TLSTransport {
	config := ca.config(v.cert(name))
	config.ServerName = v.serverName
	transport, err := memberlist.NewTLSTransport(&memberlist.TLSTransportConfig{
		BindAddr: "127.0.0.1", TLS: config, VerifyPeer: v.verifyPeer, HandshakeTimeout: generousTimeout, Logger: log.New(io.Discard, "", 0),
	})
	require.NoError(ca.t, err)
	return transport
}

func (v verification) startNode(ca *testCA, name string, probeInterval time.Duration) (*memberlist.Memberlist, *memberlist.TLSTransport) {
	transport := v.newTransport(ca, name)
	return startNode(ca.t, name, func(cfg *memberlist.Config) {
		cfg.Transport = transport
		cfg.ProbeInterval = probeInterval
		cfg.ProbeTimeout = 20 * time.Millisecond
		if v.change != nil {
			v.change(cfg)
		}
	}), transport
}

// joinByName joins a node that may require node names.
func joinByName(t *testing.T, m, to *memberlist.Memberlist) {
	t.Helper()
	_, err := m.Join([]string{to.LocalNode().Name + "/" + addrOf(to)})
	require.NoError(t, err)
	require.Eventually(t, func() bool { return to.NumMembers() > 1 }, generousTimeout, time.Millisecond)
}

// cancelingWriter cancels a context when it has received some output.
type cancelingWriter struct {
	strings.Builder
	cancel func()
}

func (w *cancelingWriter) Write(p []byte) (int, error) {
	w.cancel()
	return w.Builder.Write(p)
}

func verifications() map[string]verification {
	key, otherKey := []byte("0123456789abcdef"), []byte("fedcba9876543210")
	requireNames := func(cfg *memberlist.Config) { cfg.RequireNodeNames = true }
	sharedCert := func(string) *x509.Certificate { return certWithName("kv") }
	anyName := []string{"-tls-any-name"}
	return map[string]verification{
		"node names":       byNodeName,
		"RequireNodeNames": {cert: certWithName, verifyPeer: memberlist.VerifyNodeName, change: requireNames},
		"names and addresses": {cert: func(name string) *x509.Certificate {
			return &x509.Certificate{DNSNames: []string{name}, IPAddresses: []net.IP{{127, 0, 0, 1}}}
		}},
		"wildcard":    {cert: certWithName, verifyPeer: memberlist.VerifyNodeName, toolCert: certWithName("*.example.org")},
		"shared name": {cert: sharedCert, serverName: "kv", flags: []string{"-tls-name", "kv"}},
		"shared name that the tool lacks": {
			cert: sharedCert, serverName: "kv", flags: []string{"-tls-name", "kv"}, toolCert: certWithName("admin"), usesStreams: true,
		},
		"tool without a name": {cert: certWithName, verifyPeer: memberlist.VerifyNodeName, toolCert: new(x509.Certificate), usesStreams: true},
		"tool that is only a client": {
			cert: certWithName, verifyPeer: memberlist.VerifyNodeName, usesStreams: true,
			toolCert: &x509.Certificate{DNSNames: []string{"admin"}, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}},
		},
		"SPIFFE":                      bySPIFFEID,
		"SPIFFE and RequireNodeNames": {cert: certWithID, verifyPeer: verifyID, change: requireNames, flags: anyName, usesStreams: true},
		"SPIFFE, a label and keys": {
			cert: certWithID, verifyPeer: verifyID, usesStreams: true,
			flags: []string{"-tls-any-name", "-label", "prod", "-key", hex.EncodeToString(key)},
			change: func(cfg *memberlist.Config) {
				cfg.Label = "prod"
				cfg.Keyring, _ = memberlist.NewKeyring([][]byte{otherKey}, key)
			},
		},
	}
}

func TestCommandsWorkWithEachVerification(t *testing.T) {
	t.Parallel()
	for name, v := range verifications() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ca := newTestCA(t)
			if v.toolCert == nil {
				v.toolCert = v.cert("admin")
			}
			flags := append(ca.flags(v.toolCert), v.flags...)
			succeed := func(args ...string) string {
				t.Helper()
				out, status := runIn(t, hostEnvironment(), append(args, flags...)...)
				require.Equal(t, exitOK, status, out)
				return out
			}

			a, transport := v.startNode(ca, "a", 0)
			for _, addr := range []string{addrOf(a), "a/" + addrOf(a)} {
				succeed("ping", addr)
				require.Equal(t, v.usesStreams, strings.Contains(succeed("doctor", addr), "the delivery of packets was not checked"))
			}
			// The ack to a retransmitted ping can cause a dial after the tool has exited, which fails.
			require.Eventually(t, func() bool {
				stats := transport.Stats()
				return stats.Dials == stats.DialsFailed
			}, generousTimeout, time.Millisecond, "the node has connected to the tool")
			require.Equal(t, v.usesStreams, transport.Stats().PacketsReceived == 0)

			b, _ := v.startNode(ca, "b", 0)
			joinByName(t, b, a)
			require.Contains(t, succeed("members", "a/"+addrOf(a)), addrOf(b))
			succeed("diff", "a/"+addrOf(a), addrOf(b))
			require.Contains(t, succeed("doctor", addrOf(a)), "these 2 nodes agree")
			require.Contains(t, succeed("why", addrOf(a)), " UTC.\nThe journals show no incident")

			ctx, cancel := context.WithCancel(t.Context())
			out := &cancelingWriter{cancel: cancel}
			require.Equal(t, exitOK, run(ctx, hostEnvironment(), append([]string{"watch", "b/" + addrOf(b)}, flags...), &errWriter{Writer: out}, out))
			require.Contains(t, out.String(), "a: alive")

			// The pinger must not have left a trace, in the member list or in the journal.
			require.Equal(t, 2, a.NumMembers())
			require.Contains(t, succeed("why", addrOf(a), "admin"), "No journal mentions admin")

			succeed("forget", "prober/"+addrOf(v.startNodeWithDeadPeer(ca, "prober", "x")), "x")
		})
	}
}

// startNodeWithDeadPeer starts a node that lists another node as dead.
func (v verification) startNodeWithDeadPeer(ca *testCA, name, peerName string) *memberlist.Memberlist {
	m, _ := v.startNode(ca, name, 50*time.Millisecond)
	peer, _ := v.startNode(ca, peerName, 0)
	_, err := m.Join([]string{peerName + "/" + addrOf(peer)})
	require.NoError(ca.t, err)
	require.NoError(ca.t, peer.Shutdown())
	await(ca.t, func() bool { return m.NumMembers() == 1 })
	return m
}

func TestAgentJoinsWithAnyName(t *testing.T) {
	t.Parallel()
	ca := newTestCA(t)
	a, _ := bySPIFFEID.startNode(ca, "a", 0)
	args := append([]string{"agent", "-name", "b", "-bind", "127.0.0.1:0", "-join", addrOf(a)}, ca.flags(certWithID("b"))...)
	out, status := runIn(t, hostEnvironment(), args...)
	require.Equal(t, exitError, status, out)

	agent := cliCommand(t.Context(), append(args, "-tls-any-name")...)
	printed := startLines(t, agent)
	nextLine(t, printed)
	require.Equal(t, "joined, 2 members", nextLine(t, printed))
	interrupt(t, agent)
}

func TestCommandsSuggestAnyName(t *testing.T) {
	t.Parallel()
	ca := newTestCA(t)
	a, _ := bySPIFFEID.startNode(ca, "a", 0)
	for _, args := range [][]string{{"members", "a/" + addrOf(a)}, {"ping", addrOf(a)}, {"ping", "a/" + addrOf(a)}, {"doctor", addrOf(a)}, {"why", addrOf(a)}} {
		t.Run(args[0], func(t *testing.T) {
			t.Parallel()
			out, status := runIn(t, hostEnvironment(), append(args, ca.flags(certWithID("admin"))...)...)
			require.Contains(t, out, "-tls-any-name")
			require.Equal(t, args[0] == "why", status == exitOK, out)
		})
	}
}

// The first command lacks the flag for the nodes' way of verifying peers, and the second follows
// its advice.
func TestMissingTLSFlagLeavesNoRejectionInJournals(t *testing.T) {
	t.Parallel()
	withDNSName := bySPIFFEID
	withDNSName.cert = func(name string) *x509.Certificate {
		cert := certWithID(name)
		cert.DNSNames = []string{"kv.example.org"}
		return cert
	}
	withDNSName.toolCert = withDNSName.cert("admin")
	for command, v := range map[string]verification{"ping": verifications()["shared name that the tool lacks"], "doctor": withDNSName} {
		t.Run(command, func(t *testing.T) {
			t.Parallel()
			ca := newTestCA(t)
			a, _ := v.startNode(ca, "a", 0)
			args := append([]string{addrOf(a)}, ca.flags(v.toolCert)...)
			out, status := runIn(t, hostEnvironment(), append([]string{command}, args...)...)
			require.Equal(t, exitProblem, status, out)
			require.Contains(t, out, v.flags[0])

			out, status = runIn(t, hostEnvironment(), slices.Concat([]string{"doctor"}, args, v.flags)...)
			require.Equal(t, exitOK, status, out)
		})
	}
}

func TestPingReachesNodeThatRejectsAnonymousPeers(t *testing.T) {
	t.Parallel()
	ca := newTestCA(t)
	v := verification{cert: certWithName, verifyPeer: func(node string, state tls.ConnectionState) error {
		return state.PeerCertificates[0].VerifyHostname(node)
	}}
	a, _ := v.startNode(ca, "a", 0)
	out, status := runIn(t, hostEnvironment(), append([]string{"ping", addrOf(a)}, ca.flags(certWithName("admin"))...)...)
	require.Equal(t, exitOK, status, out)
}

func TestAnyNameKeepsOtherChecks(t *testing.T) {
	t.Parallel()
	ca := newTestCA(t)
	a := addrOf(bySPIFFEID.startNodeWithDeadPeer(ca, "a", "x"))
	flags := append(ca.flags(certWithID("admin")), "-tls-any-name")
	fail := func(args ...string) string {
		t.Helper()
		out, status := runIn(t, hostEnvironment(), slices.Concat(args[:1], flags, args[1:])...)
		require.NotEqual(t, exitOK, status, out)
		return out
	}
	require.Contains(t, fail("forget", "b/"+a, "x"), `this is node "a", not "b"`)
	require.Contains(t, fail("members", a), "dead", "x must still be listed")
	require.Contains(t, fail("ping", "b/"+a), "probably not named b")
	require.Contains(t, fail("ping", "-label", "other", a), "wrong label")
	require.Contains(t, fail("ping", "-key", strings.Repeat("00", 16), a), "does not use encryption")
	require.Contains(t, fail("members", "-tls-name", "kv", a), "mutually exclusive")

	encrypted, _ := verifications()["SPIFFE, a label and keys"].startNode(ca, "c", 0)
	require.Contains(t, fail("ping", "-label", "prod", addrOf(encrypted)), "requires a key")
	require.Contains(t, fail("ping", "-label", "prod", "-key", strings.Repeat("00", 16), addrOf(encrypted)), "does not match")

	for _, command := range []string{"members", "ping", "doctor"} {
		require.Contains(t, fail(command, "-tls-ca", newTestCA(t).file, a), "unknown authority")
		for _, protocols := range [][]string{{}, {"h2", "http/1.1"}} {
			server := httptest.NewUnstartedServer(http.NotFoundHandler())
			server.Config.ErrorLog = log.New(io.Discard, "", 0)
			server.TLS = ca.config(certWithID("web"))
			server.TLS.NextProtos = protocols
			server.StartTLS()
			t.Cleanup(server.Close)
			fail(command, "-timeout", "200ms", server.Listener.Addr().String())
		}
	}
}

// muteTransport drops the packets that a node sends, like a firewall in front of the tool if the
// node has to connect back.
type muteTransport struct{ memberlist.Transport }

func (muteTransport) WriteTo([]byte, string) (time.Time, error) { return time.Now(), nil }

func TestAdviceForMissingTLSAckNamesFirewall(t *testing.T) {
	t.Parallel()
	ca := newTestCA(t)
	addr := addrOf(startNode(t, "a", func(cfg *memberlist.Config) { cfg.Transport = muteTransport{byNodeName.newTransport(ca, "a")} }))
	for _, command := range []string{"ping", "doctor"} {
		t.Run(command, func(t *testing.T) {
			t.Parallel()
			await(t, func() bool { // on a busy host, the streams can time out too
				out, status := runIn(t, hostEnvironment(), slices.Concat([]string{command, addr}, ca.flags(certWithName("admin")), []string{"-timeout", "500ms"})...)
				require.Equal(t, exitProblem, status, out)
				return strings.Contains(out, "this host's firewall or a NAT")
			})
		})
	}
}
