package main

// This file tests operations on a running cluster: restarts, and the rotation of keys and CAs.

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"encoding/pem"
	"math/big"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

// testCA is a certificate authority for tests.
type testCA struct {
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
	pem  []byte
}

func newTestCA(t *testing.T, name string) *testCA {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: name},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	require.NoError(t, err)
	cert, err := x509.ParseCertificate(der)
	require.NoError(t, err)
	return &testCA{cert, key, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})}
}

// issue writes a node's certificate and key, and the certificates of the CAs that the node trusts.
func (ca *testCA) issue(t *testing.T, directory, node string, serial int64, trusted ...*testCA) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	der, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{
		SerialNumber: big.NewInt(serial), Subject: pkix.Name{CommonName: node}, DNSNames: []string{node},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}, ca.cert, key.Public(), ca.key)
	require.NoError(t, err)
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	require.NoError(t, err)
	var roots []byte
	for _, authority := range trusted {
		roots = append(roots, authority.pem...)
	}
	for name, content := range map[string][]byte{
		"ca.crt":  roots,
		"tls.key": pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER}),
		"tls.crt": pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}),
	} {
		require.NoError(t, os.WriteFile(filepath.Join(directory, name), content, 0o600))
	}
}

// deployment has a directory for each node, with its keys, certificates and peers file.
type deployment struct {
	t      *testing.T
	root   string
	serial int64
}

func (d *deployment) path(node, file string) string { return filepath.Join(d.root, node, file) }

// issueCerts issues new certificates to nodes, all with the same serial number.
func (d *deployment) issueCerts(ca *testCA, trusted []*testCA, nodes ...string) {
	d.t.Helper()
	d.serial++
	for _, node := range nodes {
		require.NoError(d.t, os.MkdirAll(d.path(node, ""), 0o700))
		ca.issue(d.t, d.path(node, ""), node, d.serial, trusted...)
	}
}

func (d *deployment) setKeys(keys string, nodes ...string) {
	d.t.Helper()
	for _, node := range nodes {
		require.NoError(d.t, os.WriteFile(d.path(node, "keys"), []byte(keys), 0o600))
	}
}

func (d *deployment) args(node string, more ...string) []string {
	return append([]string{"-name", node, "-members", "3", "-tls", d.path(node, ""),
		"-keys", d.path(node, "keys"), "-peers", d.path(node, "peers")}, more...)
}

func (d *deployment) start(node string, more ...string) *process {
	d.t.Helper()
	return startProcess(d.t, d.args(node, more...)...)
}

// restart starts a stopped node again. Its old address is occupied and it is not given any peer's
// address, so it has to find its peers through its peers file.
func (d *deployment) restart(ended *process) *process {
	d.t.Helper()
	// An error means that the address is already occupied.
	if occupant, err := net.Listen("tcp", ended.Gossip); err == nil {
		d.t.Cleanup(func() { occupant.Close() })
	}
	p := d.start(ended.Name)
	require.NotEqual(d.t, ended.Gossip, p.Gossip)
	return p
}

// terminate sends SIGTERM to the process and returns its exit status.
func (p *process) terminate() int {
	p.t.Helper()
	if runtime.GOOS == "windows" {
		p.t.Skip("the rest of the test needs SIGTERM, which Windows does not have")
	}
	require.NoError(p.t, p.cmd.Process.Signal(syscall.SIGTERM))
	_ = p.cmd.Wait()
	return p.cmd.ProcessState.ExitCode()
}

// await polls path until wanted accepts the response.
func (p *process) await(path string, wanted func(status int, body string) bool) {
	p.t.Helper()
	var status int
	var body string
	p.awaitThat(func() bool {
		status, body = p.do(http.MethodGet, path, "")
		return wanted(status, body)
	}, func() string { return path + " returns " + http.StatusText(status) + " " + body })
}

// awaitThat waits until holds returns true. On timeout, it fails the test with the text that
// otherwise returns.
func (p *process) awaitThat(holds func() bool, otherwise func() string) {
	p.t.Helper()
	deadline := time.Now().Add(waitTimeout)
	for backoff := 25 * time.Millisecond; !holds(); backoff = min(2*backoff, 400*time.Millisecond) {
		if time.Now().After(deadline) {
			p.kill() // the process must exit before its log is read
			p.t.Fatalf("%s: %s\n%s", p.Name, otherwise(), p.logs)
		}
		time.Sleep(backoff)
	}
}

func (p *process) isReady() bool {
	p.t.Helper()
	status, _ := p.do(http.MethodGet, "/ready", "")
	return status == http.StatusOK
}

func (p *process) awaitReady() {
	p.t.Helper()
	p.await("/ready", func(status int, _ string) bool { return status == http.StatusOK })
}

func (p *process) awaitMembers(n int) {
	p.t.Helper()
	p.await("/members", func(_ int, body string) bool {
		var members []member
		return json.Unmarshal([]byte(body), &members) == nil && len(members) == n
	})
}

// awaitKeys waits until the node has exactly these keys, with the primary key first.
func (p *process) awaitKeys(want ...string) {
	p.t.Helper()
	p.await("/keys", func(_ int, body string) bool {
		var keys []keyState
		if json.Unmarshal([]byte(body), &keys) != nil || len(keys) != len(want) {
			return false
		}
		for i, text := range want {
			key, err := memberlist.ParseKey(text)
			if err != nil || keys[i].Fingerprint != memberlist.KeyFingerprint(key) {
				return false
			}
		}
		return true
	})
}

// presentsCertificate reports whether the node presents the certificate with this serial number.
func (p *process) presentsCertificate(serial int64) bool {
	conn, err := tls.Dial("tcp", p.Gossip, &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"memberlist-tls"}})
	if err != nil {
		return false
	}
	defer conn.Close()
	return conn.ConnectionState().PeerCertificates[0].SerialNumber.Int64() == serial
}

// deaths returns the number of deaths that the node has seen.
func (p *process) deaths() string {
	p.t.Helper()
	_, body := p.do(http.MethodGet, "/metrics", "")
	_, rest, found := strings.Cut(body, "\nmemberlist_deaths_total ")
	require.True(p.t, found, body)
	line, _, _ := strings.Cut(rest, "\n")
	return line
}

// requireRejected starts a node that must fail to join, and checks its exit status and error.
func (d *deployment) requireRejected(node string, join *process, reason string) {
	d.t.Helper()
	var out, errOut strings.Builder
	code := command(d.t.Context(), d.args(node, "-join", join.Gossip), &out, &errOut)
	require.Equal(d.t, 1, code)
	require.Empty(d.t, out.String())
	require.Contains(d.t, errOut.String(), reason)
}

const (
	firstKey  = "000102030405060708090a0b0c0d0e0f"
	secondKey = "101112131415161718191a1b1c1d1e1f"
)

// trio is a running deployment of the nodes a, b and c, with TLS and a key file.
type trio struct {
	*deployment
	ca      *testCA
	a, b, c *process
	content map[string]string // what every node should hold
}

// startTrio starts three nodes, stores a value on each, and waits until they agree and are ready.
// It also prepares the files of a fourth node, "late".
func startTrio(t *testing.T) *trio {
	t.Helper()
	s := &trio{deployment: &deployment{t: t, root: t.TempDir()}, ca: newTestCA(t, "first"), content: map[string]string{}}
	s.issueCerts(s.ca, []*testCA{s.ca}, "a", "b", "c", "late")
	s.setKeys(firstKey, "a", "b", "c", "late")
	s.a = s.start("a")
	require.False(t, s.a.isReady(), "two members are missing")
	s.b = s.start("b", "-join", s.a.Gossip)
	s.c = s.start("c", "-seeds", s.a.Gossip)
	s.set(s.a, "color", `"blue"`)
	s.set(s.b, "number", `7`)
	s.set(s.c, "list", `[1,2]`)
	s.awaitAgreement()
	for _, p := range s.all() {
		p.awaitReady()
	}
	return s
}

func (s *trio) all() []*process { return []*process{s.a, s.b, s.c} }

// set stores a value on one node, and adds it to the content that every node should hold.
func (s *trio) set(on *process, key, value string) {
	s.t.Helper()
	on.put(key, value)
	s.content[key] = value
}

func (s *trio) awaitAgreement() {
	s.t.Helper()
	for _, p := range s.all() {
		p.awaitMembers(3)
		p.awaitContent(s.content)
	}
}

// awaitCertificates waits until every node presents its latest certificate. Each round contacts all
// remaining nodes, because a node reloads its files only when it needs them for a handshake.
func (s *trio) awaitCertificates() {
	s.t.Helper()
	stale := s.all()
	s.a.awaitThat(func() bool {
		stale = slices.DeleteFunc(stale, func(p *process) bool { return p.presentsCertificate(s.serial) })
		return len(stale) == 0
	}, func() string { return "no new certificate on " + stale[0].Name })
}

// finish checks that the nodes are ready, have seen these numbers of deaths, and exit cleanly.
func (s *trio) finish(deaths ...string) {
	s.t.Helper()
	for i, p := range s.all() {
		require.Equal(s.t, deaths[i], p.deaths(), p.Name)
		require.True(s.t, p.isReady(), p.Name)
	}
	for _, p := range s.all() {
		require.Equal(s.t, 0, p.terminate())
	}
}

func TestStoppedNodeKeepsItsLastWriteAndRejoins(t *testing.T) {
	t.Parallel()
	s := startTrio(t)
	s.set(s.c, "last", `"word"`)
	require.Equal(t, 0, s.c.terminate())
	s.a.awaitMembers(2)
	s.set(s.a, "meanwhile", `1`)
	s.c = s.restart(s.c)
	s.awaitAgreement()
	s.c.awaitReady()
	s.finish("0", "0", "0")
}

func TestKilledNodeRejoinsAtAnotherAddress(t *testing.T) {
	t.Parallel()
	s := startTrio(t)
	s.c.awaitThat(func() bool {
		peers, _ := os.ReadFile(s.path("c", "peers"))
		return strings.Contains(string(peers), s.a.Gossip)
	}, func() string { return "the peers file does not list a" })
	s.c.kill()
	if runtime.GOOS != "windows" { // there, a killed process has an ordinary exit status
		require.Equal(t, -1, s.c.cmd.ProcessState.ExitCode())
	}
	s.set(s.b, "meanwhile", `2`)
	for _, p := range []*process{s.a, s.b} {
		p.awaitMembers(2)
		require.Equal(t, "1", p.deaths())
		require.True(t, p.isReady(), "a peer's death must not take this node out of service")
	}
	s.c = s.restart(s.c)
	s.awaitAgreement()
	s.c.awaitReady()
	s.finish("1", "1", "0")
}

func TestKeyRotationLosesNoMember(t *testing.T) {
	t.Parallel()
	s := startTrio(t)
	for _, keys := range [][]string{{firstKey, secondKey}, {secondKey, firstKey}, {secondKey}} {
		s.setKeys(strings.Join(keys, "\n")+"\n", "a", "b", "c")
		for _, p := range s.all() {
			p.awaitKeys(keys...)
		}
		s.set(s.c, "key", `"`+keys[0]+`"`)
		s.awaitAgreement()
	}
	s.requireRejected("late", s.a, "decrypt")
	s.finish("0", "0", "0")
}

func TestCARotationLosesNoMember(t *testing.T) {
	t.Parallel()
	s := startTrio(t)
	first, second := s.ca, newTestCA(t, "second")
	for _, step := range []struct {
		by      *testCA
		trusted []*testCA
	}{
		{first, []*testCA{first, second}},
		{second, []*testCA{first, second}},
		{second, []*testCA{second}},
	} {
		s.issueCerts(step.by, step.trusted, "a", "b", "c")
		s.awaitCertificates()
		s.set(s.b, "authority", `"`+step.by.cert.Subject.CommonName+`"`)
		s.awaitAgreement()
	}
	s.requireRejected("late", s.a, "certificate")
	s.finish("0", "0", "0")
}

// While cert-manager renews the CA, the nodes' certificate secrets contain different CAs. The nodes
// still trust each other if both CAs are in a bundle.
func TestCABundleLetsNodesTrustEachOther(t *testing.T) {
	t.Parallel()
	first, second := newTestCA(t, "first"), newTestCA(t, "second")
	d := &deployment{t: t, root: t.TempDir()}
	d.issueCerts(first, []*testCA{first}, "a")
	d.issueCerts(second, []*testCA{second}, "b", "late")
	d.setKeys(firstKey, "a", "b", "late")
	bundle := d.path("a", "bundle")
	require.NoError(t, os.WriteFile(bundle, slices.Concat(first.pem, second.pem), 0o600))
	a := d.start("a", "-ca", bundle)
	b := d.start("b", "-ca", bundle, "-join", a.Gossip)
	a.awaitMembers(2)
	b.awaitMembers(2)
	d.requireRejected("late", a, "certificate")
}

func TestMetricsUsePrometheusTextFormat(t *testing.T) {
	var text strings.Builder
	writeMetrics(&text, func(yield func(name, help, kind, unit string, value float64, labels []string)) {
		yield("m_total", "Line\nand \\.", "counter", "", 3, nil)
		yield("n", "N.", "gauge", "seconds", 0.25, []string{"state", "alive", "zone", "a\"b\\c\nd"})
		yield("n", "N.", "gauge", "seconds", 1e21, []string{"state", "dead"})
	})
	require.Equal(t, `# HELP m_total Line\nand \\.
# TYPE m_total counter
m_total 3
# HELP n N.
# TYPE n gauge
n{state="alive",zone="a\"b\\c\nd"} 0.25
n{state="dead"} 1e+21
`, text.String())
}
