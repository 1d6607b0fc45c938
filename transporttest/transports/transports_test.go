// Package transports_test runs the suite on the library's transports. It has its own directory
// because of go mod tidy: an application that imports the suite must be able to resolve every
// package that the suite's own tests import, even with a replace directive.
package transports_test

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"io"
	"log"
	"math/big"
	"net"
	"os"
	"testing"
	"time"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/transporttest"
)

func newNetPair(bind string) transporttest.NewPair[memberlist.Transport] {
	open := func(t *testing.T) memberlist.Transport {
		t.Helper()
		transport, err := memberlist.NewNetTransport(&memberlist.NetTransportConfig{
			BindAddrs: []string{bind},
			Logger:    log.New(io.Discard, "", 0),
		})
		if err != nil {
			t.Fatal(err)
		}
		return transport
	}
	return func(t *testing.T) (a, b memberlist.Transport) {
		return open(t), open(t)
	}
}

func TestNetTransportIPv4(t *testing.T) {
	transporttest.Run(t, newNetPair("127.0.0.1"))
}

func TestNetTransportIPv6(t *testing.T) {
	l, err := net.Listen("tcp", "[::1]:0")
	if err != nil {
		if os.Getenv("MEMBERLIST_TEST_NO_SKIP") == "1" {
			t.Fatal("the test needs IPv6 on loopback:", err)
		}
		t.Skip("the test needs IPv6 on loopback:", err)
	}
	l.Close()
	transporttest.Run(t, newNetPair("::1"))
}

// newTLSPair returns two transports with certificates for the loopback address.
func newTLSPair(t *testing.T) (a, b *memberlist.TLSTransport) {
	config := tlsConfig(t)
	open := func() *memberlist.TLSTransport {
		transport, err := memberlist.NewTLSTransport(&memberlist.TLSTransportConfig{
			BindAddr:         "127.0.0.1",
			TLS:              config,
			HandshakeTimeout: time.Minute, // allows for a busy machine
			Logger:           log.New(io.Discard, "", 0),
		})
		if err != nil {
			t.Fatal(err)
		}
		return transport
	}
	return open(), open()
}

// tlsConfig returns a configuration with a self-signed certificate, which is sufficient when all
// nodes share it.
func tlsConfig(t *testing.T) *tls.Config {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber:          big.NewInt(1),
		NotAfter:              time.Now().Add(time.Hour),
		IPAddresses:           []net.IP{net.IPv4(127, 0, 0, 1)},
		KeyUsage:              x509.KeyUsageDigitalSignature | x509.KeyUsageCertSign,
		ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
		IsCA:                  true,
		BasicConstraintsValid: true,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	cert := tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}
	cert.Leaf, err = x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AddCert(cert.Leaf)
	return &tls.Config{Certificates: []tls.Certificate{cert}, RootCAs: roots}
}

func TestTLSTransport(t *testing.T) {
	transporttest.Run(t, newTLSPair)
}

// The suite also accepts a concrete transport type.
func TestMockTransport(t *testing.T) {
	transporttest.Run(t, func(*testing.T) (a, b *memberlist.MockTransport) {
		var network memberlist.MockNetwork
		return network.NewTransport("a"), network.NewTransport("b")
	})
}

// The suite tolerates a network that drops and delays packets.
func TestMockTransportOnLossyNetwork(t *testing.T) {
	transporttest.Run(t, func(*testing.T) (a, b memberlist.Transport) {
		var network memberlist.MockNetwork
		network.SetLatency(100_000, 200_000)
		network.SetLoss(0.05)
		return network.NewTransport("a"), network.NewTransport("b")
	})
}
