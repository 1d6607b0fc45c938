package services

// This file holds the CA of the tests.

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

// authority is a CA whose certificate is in the file ca.pem of its directory.
type authority struct {
	t    *testing.T
	dir  string
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func newAuthority(t *testing.T) *authority {
	ca := &authority{t: t, dir: t.TempDir(), key: must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))}
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: "authority"}, IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().AddDate(1, 0, 0),
	}
	der := must(x509.CreateCertificate(rand.Reader, template, template, ca.key.Public(), ca.key))
	ca.cert = must(x509.ParseCertificate(der))
	ca.writePEM("ca.pem", "CERTIFICATE", der)
	return ca
}

// sign returns a new certificate for servers and clients with the names in template, and its key.
// Both are in DER.
func (ca *authority) sign(template x509.Certificate, lifetime time.Duration) (cert, key []byte) {
	private := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	template.NotBefore = time.Now().Add(-lifetime / 10) // TLSFiles would delay a brand-new certificate
	template.NotAfter = time.Now().Add(lifetime)
	template.KeyUsage = x509.KeyUsageDigitalSignature
	template.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}
	cert = must(x509.CreateCertificate(rand.Reader, &template, ca.cert, private.Public(), ca.key))
	return cert, must(x509.MarshalPKCS8PrivateKey(private))
}

// issue writes the files NAME.pem and NAME.key, and returns the certificate in DER.
func (ca *authority) issue(name string, template x509.Certificate) []byte {
	cert, key := ca.sign(template, 24*time.Hour)
	ca.writePEM(name+".key", "PRIVATE KEY", key)
	ca.writePEM(name+".pem", "CERTIFICATE", cert)
	return cert
}

// transportConfig issues a certificate, and returns the recommended settings with it.
func (ca *authority) transportConfig(name string, template x509.Certificate) *memberlist.TLSTransportConfig {
	ca.issue(name, template)
	files, err := memberlist.TLSFiles(ca.path(name+".pem"), ca.path(name+".key"), ca.path("ca.pem"))
	require.NoError(ca.t, err)
	return &memberlist.TLSTransportConfig{GetTLS: files, VerifyPeer: memberlist.VerifyNodeName}
}

func (ca *authority) path(file string) string { return filepath.Join(ca.dir, file) }

func (ca *authority) writePEM(file, kind string, der []byte) {
	require.NoError(ca.t, os.WriteFile(ca.path(file), pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), 0o600))
}

// forName returns the template of a certificate for one DNS name.
func forName(name string) x509.Certificate { return x509.Certificate{DNSNames: []string{name}} }
