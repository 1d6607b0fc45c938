package tls

// This file generates the certificates for the benchmark.

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"time"
)

// Files holds three file names: a certificate for 127.0.0.1 that all nodes share, its key, and the
// certificate of the CA that signed it.
type Files struct{ Cert, Key, CA string }

// WriteFiles generates the certificates and the key in dir.
func WriteFiles(dir string) (*Files, error) {
	authority := template(1)
	authority.IsCA, authority.BasicConstraintsValid, authority.KeyUsage = true, true, x509.KeyUsageCertSign
	node := template(2)
	node.IPAddresses = []net.IP{net.IPv4(127, 0, 0, 1)}
	node.KeyUsage = x509.KeyUsageDigitalSignature
	node.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}
	caKey, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	caDER, err := x509.CreateCertificate(rand.Reader, authority, authority, caKey.Public(), caKey)
	if err != nil {
		return nil, err
	}
	der, err := x509.CreateCertificate(rand.Reader, node, authority, key.Public(), caKey)
	if err != nil {
		return nil, err
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, err
	}
	f := &Files{filepath.Join(dir, "node.pem"), filepath.Join(dir, "node.key"), filepath.Join(dir, "ca.pem")}
	for _, file := range []struct {
		name, kind string
		der        []byte
	}{{f.Cert, "CERTIFICATE", der}, {f.Key, "PRIVATE KEY", keyDER}, {f.CA, "CERTIFICATE", caDER}} {
		text := pem.EncodeToMemory(&pem.Block{Type: file.kind, Bytes: file.der})
		if err := os.WriteFile(file.name, text, 0o600); err != nil {
			return nil, err
		}
	}
	return f, nil
}

// template returns a certificate template with the given serial number, valid for a day.
func template(serial int64) *x509.Certificate {
	return &x509.Certificate{
		SerialNumber: big.NewInt(serial),
		// The node's subject must differ from the CA's.
		Subject:   pkix.Name{SerialNumber: big.NewInt(serial).String()},
		NotBefore: time.Now().Add(-time.Hour),
		NotAfter:  time.Now().Add(24 * time.Hour),
	}
}
