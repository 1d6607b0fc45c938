package client

// This file loads the keys and certificates, and verifies the certificates of nodes.

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"sync"

	"github.com/memberlist/memberlist"
)

// read returns a keyring with the configured keys, or nil if there are none.
func (o KeyOptions) read() (*memberlist.Keyring, error) {
	encoded := cmp.Or(o.Key, o.DefaultKey)
	switch {
	case o.Key != "" && o.File != "":
		return nil, errors.New("-key and -key-file are mutually exclusive")
	case o.File != "":
		return memberlist.KeyFile(o.File)
	case encoded == "" && o.ExpectsEncryption:
		return memberlist.NewKeyring(nil, []byte{}) // an empty key causes the warning
	case encoded == "":
		return nil, nil
	}
	key, err := memberlist.ParseKey(encoded)
	if err != nil {
		return nil, fmt.Errorf("%w; to read keys from a file, use -key-file", err)
	}
	return memberlist.NewKeyring(nil, key)
}

// ReloadKeys makes the next request read the keys again. It must not be called during a request.
func (c *Client) ReloadKeys() { c.loadKeys = sync.OnceValues(c.options.Keys.read) }

// HasSeveralKeys reports whether there is a choice of keys. Pings use only one of them, which is
// the key with which a member list was last fetched.
func (c *Client) HasSeveralKeys() bool {
	ring, err := c.loadKeys()
	return err == nil && len(ring.GetKeys()) > 1
}

// read returns the TLS configuration, or nil if TLS is not used.
func (o TLSOptions) read() (*tls.Config, error) {
	switch {
	case o == TLSOptions{}:
		return nil, nil
	case o.CAFile == "":
		return nil, errors.New("the other -tls flags require -tls-ca")
	case o.ServerName != "" && o.AcceptsAnyName:
		return nil, errors.New("-tls-name and -tls-any-name are mutually exclusive")
	}
	files, err := memberlist.TLSFiles(o.CertFile, o.KeyFile, o.CAFile)
	if err != nil {
		return nil, err
	}
	config, err := files()
	if err != nil {
		return nil, err
	}
	config = config.Clone()
	config.ServerName = o.ServerName
	return config, nil
}

// tlsConfig returns a copy of the TLS configuration, or nil if TLS is not used.
func (c *Client) tlsConfig() (*tls.Config, error) {
	config, err := c.loadTLS()
	return config.Clone(), err
}

// verifyByName makes config verify a node's certificate against the node's name, because node
// certificates are issued for names rather than addresses. If the name is unknown, it accepts any
// certificate from a trusted CA when the peer is a node, as Join does. Any other peer, such as a
// proxy, needs a certificate for the host. With AcceptsAnyName, only the chain is verified. If
// inspect is not nil, it receives the certificate before the verification.
func (c *Client) verifyByName(config *tls.Config, name string, inspect func(*x509.Certificate)) {
	config.ServerName = name
	config.InsecureSkipVerify = true // VerifyConnection does the verification
	config.VerifyConnection = func(state tls.ConnectionState) error {
		if inspect != nil {
			inspect(state.PeerCertificates[0]) // a server always presents a certificate
		}
		wanted := name
		isNode := state.NegotiatedProtocol != "" && state.NegotiatedProtocol != http2Protocol
		if wanted == "" && !isNode {
			wanted = state.ServerName
		}
		if c.options.TLS.AcceptsAnyName {
			wanted = ""
		}
		return verifyChain(state.PeerCertificates, config.RootCAs, wanted)
	}
}

// verifyChain verifies a certificate chain for server authentication, and for name unless that is
// empty.
func verifyChain(chain []*x509.Certificate, roots *x509.CertPool, name string) error {
	options := x509.VerifyOptions{Roots: roots, DNSName: name, Intermediates: x509.NewCertPool()}
	for _, cert := range chain[1:] {
		options.Intermediates.AddCert(cert)
	}
	_, err := chain[0].Verify(options)
	return err
}
