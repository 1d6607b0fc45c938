package main

// This file tests how doctor and why report rejected certificates.

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"math/big"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/client"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/testcert"
)

// revoker adds a list of revoked certificates to the function that TLSFiles returns.
type revoker struct {
	files func() (*tls.Config, error)

	mu      sync.Mutex
	serials []*big.Int
	source  *tls.Config // the latest result of files
	current *tls.Config // a clone of source; nil after a revocation
}

func (r *revoker) Revoke(serial *big.Int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.serials = append(r.serials, serial)
	r.current = nil // a new configuration makes the node reconnect
}

func (r *revoker) GetTLS() (*tls.Config, error) {
	source, err := r.files()
	if err != nil {
		return nil, err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.current == nil || source != r.source {
		r.source = source
		r.current = source.Clone()
	}
	return r.current, nil
}

func (r *revoker) VerifyPeer(node string, state tls.ConnectionState) error {
	if err := memberlist.VerifyNodeName(node, state); err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, serial := range r.serials {
		if serial.Cmp(state.PeerCertificates[0].SerialNumber) == 0 {
			return fmt.Errorf("certificate %X is revoked", serial)
		}
	}
	return nil
}

func TestRevokerMatchesGuide(t *testing.T) {
	guide, err := os.ReadFile("../../docs/tls.md")
	require.NoError(t, err)
	source, err := os.ReadFile("certificates_test.go")
	require.NoError(t, err)
	_, example, found := strings.Cut(string(guide), "// revoker adds")
	require.True(t, found)
	example, _, _ = strings.Cut(example, "```")
	require.Contains(t, string(source), example)
}

// The node x is revoked as docs/tls.md describes.
func TestCertificateRevocationIsNamed(t *testing.T) {
	t.Parallel()
	ca, cert, key := testcert.Write(t)
	issuer, err := tls.LoadX509KeyPair(cert, key)
	require.NoError(t, err)
	roots := x509.NewCertPool()
	roots.AddCert(issuer.Leaf)
	start := func(name string, serial int64) (*memberlist.Memberlist, *revoker) {
		template := &x509.Certificate{
			SerialNumber: big.NewInt(serial), DNSNames: []string{name},
			NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		}
		der, err := x509.CreateCertificate(rand.Reader, template, issuer.Leaf, issuer.Leaf.PublicKey, issuer.PrivateKey)
		require.NoError(t, err)
		config := &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: issuer.PrivateKey}}}
		r := &revoker{files: func() (*tls.Config, error) { return config, nil }}
		return startNode(t, name, func(cfg *memberlist.Config) {
			cfg.ProbeInterval = time.Second
			cfg.TLS = &memberlist.TLSTransportConfig{GetTLS: r.GetTLS, VerifyPeer: r.VerifyPeer, HandshakeTimeout: generousTimeout}
		}), r
	}
	a, atA := start("a", 2)
	b, atB := start("b", 3)
	x, _ := start("x", 4)
	join(t, b, a)
	join(t, x, a)
	await(t, func() bool { return b.NumMembers() == 3 })
	atA.Revoke(big.NewInt(4))
	atB.Revoke(big.NewInt(4))
	await(t, func() bool { return a.Member("x") == nil && b.Member("x") == nil })

	args := []string{"-tls-ca", ca, "-tls-cert", cert, "-tls-key", key, a.LocalNode().Address()}
	await(t, func() bool { // a busy host can cause other findings for a while
		findings := runDoctor(t, args...)
		t.Log(findings)
		return len(findings) == 1 && strings.HasPrefix(findings["certificate"].Text, "The certificate of x was rejected by a and b")
	})
	out, _, _ := runCLI(t, append([]string{"why"}, args...)...)
	require.Contains(t, out, "The certificate of x was rejected by ")
}

// A node with other NextProtos ends the handshake before it has seen the command's certificate.
func TestCommandsDoNotBlameCertificateForProtocolAlert(t *testing.T) {
	t.Parallel()
	ca, cert, key := testcert.Write(t)
	files, err := memberlist.TLSFiles(cert, key, ca)
	require.NoError(t, err)
	config, err := files()
	require.NoError(t, err)
	config.NextProtos = []string{"blue"}
	other := startNode(t, "blue", func(c *memberlist.Config) { c.TLS = &memberlist.TLSTransportConfig{TLS: config} })
	addr := other.LocalNode().Address()
	flags := []string{"-tls-ca", ca, "-tls-cert", cert, "-tls-key", key}
	for _, args := range [][]string{
		slices.Concat([]string{"members"}, flags, []string{addr}),
		slices.Concat([]string{"doctor"}, flags, []string{startTLSNode(t, ca, cert, key).LocalNode().Address(), addr}),
	} {
		out, stderr, _ := runCLI(t, args...)
		require.Contains(t, out+stderr, "NextProtos")
		require.NotRegexp(t, "client certificate|program's certificate", out+stderr)
	}
	_, err = memberlist.Peek(t.Context(), addr, memberlist.PeekOptions{TLS: &tls.Config{RootCAs: config.RootCAs}})
	require.Equal(t, client.HandshakeNoFault, client.HandshakeFaultOf(err), err)
}
