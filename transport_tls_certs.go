package memberlist

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"
)

// For which name must the certificate of a node be valid? For ServerName, if that is set. Otherwise VerifyPeer decides.
// Without both it is the name of the node or, while only an address is known, the IP address; see tlsSetup.expects.
//
// A node that connects verifies this before it sends anything (tlsSetup.dialing). The name that the other side states
// is verified when a node accepts a connection, and when it has connected to an address (tlsSetup.verifyStated).

// tlsProtocol is the ALPN protocol of all connections. Both sides require that one is agreed on. So another server or
// client with a certificate of the same authority is not mistaken for a node.
const tlsProtocol = "memberlist-tls"

// namedProtocol is appended to the name of a protocol if the hello has version 2.
const namedProtocol = "/2"

var (
	errNoPeerCertificate = errors.New("the other side has shown no certificate")
	errNoNode            = errors.New("the other side is not a node of this library, since it does not agree on the protocol")
)

// VerifyNodeName checks that the certificate of the other side is for node: one of its DNS names or IP addresses must
// be that name. It is meant for [TLSTransportConfig.VerifyPeer]. If node is empty, any verified certificate passes.
//
// As in DNS, capitals and a dot at the end make no difference, and a wildcard fits many names. So a node with the
// certificate for "b" can also be "B", which is another member.
func VerifyNodeName(node string, state tls.ConnectionState) error {
	if len(state.PeerCertificates) == 0 {
		return errNoPeerCertificate
	}
	if node == "" {
		return nil
	}
	return state.PeerCertificates[0].VerifyHostname(node)
}

// tlsSetup is a configuration of the program, with the rules for the certificates of other nodes.
type tlsSetup struct {
	source *tls.Config
	server *tls.Config                                        // for connections that others open
	verify func(node string, state tls.ConnectionState) error // nil if only the chain is verified
}

// setup prepares the configuration of the program, unless it is still that of current.
func (c *TLSTransportConfig) setup(current *tlsSetup) (*tlsSetup, error) {
	source, err := c.GetTLS()
	if err != nil {
		return nil, fmt.Errorf("no TLS configuration: %w", err)
	}
	if current != nil && current.source == source {
		return current, nil
	}
	if err := checkTLS(source); err != nil {
		return nil, fmt.Errorf("TLSTransportConfig: %w", err)
	}
	return &tlsSetup{source: source, server: serverTLS(source), verify: c.VerifyPeer}, nil
}

// currentSetup returns the current configuration. GetTLS can read files on a disk that hangs. Then only one caller
// waits, and not for long, and the former configuration counts until there is an answer.
func (t *TLSTransport) currentSetup() (*tlsSetup, error) {
	former := t.current.Load()
	if !t.asking.TryLock() {
		return former, nil
	}
	var current *tlsSetup
	var err error
	answered := make(chan struct{})
	go func() {
		defer t.asking.Unlock()
		defer close(answered)
		if current, err = t.config.setup(former); err == nil {
			t.current.Store(current)
		}
	}()
	select {
	case <-answered:
		return current, err
	case <-time.After(callbackGrace):
		return former, nil
	}
}

// checkTLS refuses a configuration with which nodes could not connect, or with which strangers could.
func checkTLS(c *tls.Config) error {
	if c == nil {
		return errors.New("TLS is missing: the configuration is nil")
	}
	accepts := len(c.Certificates) > 0 || c.GetCertificate != nil || c.GetConfigForClient != nil
	dials := len(c.Certificates) > 0 || c.GetClientCertificate != nil
	verifies := c.ClientAuth != tls.RequestClientCert && c.ClientAuth != tls.RequireAnyClientCert
	switch {
	case !accepts || !dials:
		return errors.New("the TLS configuration has no certificate for both directions: set Certificates, or GetCertificate and GetClientCertificate")
	case c.RootCAs == nil && !c.InsecureSkipVerify:
		return errors.New("the TLS configuration has no RootCAs: anybody with a certificate of a public authority would be trusted")
	case c.RootCAs == nil && c.ClientCAs == nil && verifies && c.GetConfigForClient == nil:
		return errors.New("the TLS configuration has no ClientCAs: anybody with a certificate of a public authority would be let in")
	}
	return nil
}

// bothTLS returns the settings for both ends of a connection.
func bothTLS(c *tls.Config) *tls.Config {
	c = c.Clone()
	if c.MinVersion == 0 && (c.MaxVersion == 0 || c.MaxVersion >= tls.VersionTLS13) {
		c.MinVersion = tls.VersionTLS13
	}
	if len(c.NextProtos) == 0 {
		c.NextProtos = []string{tlsProtocol}
	}
	named := make([]string, len(c.NextProtos))
	for i, protocol := range c.NextProtos {
		named[i] = protocol + namedProtocol
	}
	c.NextProtos = append(named, c.NextProtos...)
	c.DynamicRecordSizingDisabled = true // so that one write becomes one record
	return c
}

// serverTLS returns the configuration for connections of other nodes, which have to show a certificate.
func serverTLS(c *tls.Config) *tls.Config {
	server := bothTLS(c)
	if server.ClientAuth == tls.NoClientCert {
		server.ClientAuth = tls.RequireAndVerifyClientCert
	}
	server.ClientCAs = cmp.Or(server.ClientCAs, server.RootCAs)
	if server.ClientSessionCache == nil {
		server.SessionTicketsDisabled = true // nodes do not use them
	}
	choose := server.GetConfigForClient
	if choose == nil {
		return server
	}
	server.GetConfigForClient = func(client *tls.ClientHelloInfo) (*tls.Config, error) {
		chosen, err := choose(client)
		if chosen == nil || err != nil {
			return nil, err
		}
		chosen = chosen.Clone()
		chosen.GetConfigForClient = nil
		if chosen.ClientCAs == nil && chosen.RootCAs == nil {
			chosen.ClientCAs = server.ClientCAs
		}
		return serverTLS(chosen), nil
	}
	return server
}

// expects returns the name for which the certificate of a node has to be valid. It is empty if VerifyPeer decides about
// the names.
func (s *tlsSetup) expects(node, host string) string {
	if s.source.ServerName == "" && s.verify != nil {
		return ""
	}
	return cmp.Or(s.source.ServerName, node, host)
}

// dialing returns the configuration for one connection to a node at a host. It calls the callbacks of the program as
// package tls does, but verifies the chain itself, with or without a name.
func (s *tlsSetup) dialing(node, host string) *tls.Config {
	c := bothTLS(s.source)
	c.ServerName = cmp.Or(c.ServerName, node, host)
	if c.GetClientCertificate == nil {
		// If the other side accepts none of the certificates, it gets the first one, so that it says why it refuses it.
		// Package tls would send none, and the other side would only say that one is missing.
		c.GetClientCertificate = func(request *tls.CertificateRequestInfo) (*tls.Certificate, error) {
			accepted := slices.IndexFunc(c.Certificates, func(cert tls.Certificate) bool {
				return request.SupportsCertificate(&cert) == nil
			})
			return &c.Certificates[max(accepted, 0)], nil
		}
	}
	var shown [][]byte // the certificates of the other side, unless a session is resumed
	c.InsecureSkipVerify = true
	c.VerifyPeerCertificate = func(certs [][]byte, _ [][]*x509.Certificate) error { shown = certs; return nil }
	c.VerifyConnection = func(state tls.ConnectionState) (err error) {
		if state.NegotiatedProtocol == "" {
			return errNoNode
		}
		state.VerifiedChains, err = s.verifyServer(s.expects(node, host), state)
		if ask := s.source.VerifyPeerCertificate; err == nil && ask != nil && shown != nil {
			err = ask(shown, state.VerifiedChains)
		}
		if ask := s.source.VerifyConnection; err == nil && ask != nil {
			err = ask(state)
		}
		if err == nil {
			err = s.verifyNode(node, state)
		}
		return err
	}
	return c
}

// explainHandshake adds to the error of a handshake that the other side is no node, if it shares no protocol with this
// one. Package tls has no type for that.
func explainHandshake(err error) error {
	if strings.Contains(err.Error(), "application protocol") {
		return fmt.Errorf("%w: %w", errNoNode, err)
	}
	return err
}

// verifyServer verifies the certificate chain of a node as for a connection to it, and the name unless it is empty.
func (s *tlsSetup) verifyServer(name string, state tls.ConnectionState) ([][]*x509.Certificate, error) {
	c := s.source
	if c.InsecureSkipVerify {
		return nil, nil
	}
	if len(state.PeerCertificates) == 0 {
		return nil, errNoPeerCertificate
	}
	options := x509.VerifyOptions{
		DNSName:       name,
		Roots:         c.RootCAs,
		Intermediates: x509.NewCertPool(),
		KeyUsages:     []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	if c.Time != nil {
		options.CurrentTime = c.Time()
	}
	for _, cert := range state.PeerCertificates[1:] {
		options.Intermediates.AddCert(cert)
	}
	chains, err := state.PeerCertificates[0].Verify(options)
	if err != nil {
		return nil, &tls.CertificateVerificationError{UnverifiedCertificates: state.PeerCertificates, Err: err}
	}
	return chains, nil
}

// verifyStated verifies that a certificate is for the node that the other side says it is. If it were not, this node
// could add the other one as a member, but never connect to it. A certificate that is only for clients need not have
// the name.
func (s *tlsSetup) verifyStated(node string, state tls.ConnectionState) error {
	if name := s.expects(node, ""); node != "" && name != "" && !s.source.InsecureSkipVerify {
		if _, err := s.verifyServer("", state); err == nil {
			if err := state.PeerCertificates[0].VerifyHostname(name); err != nil {
				return fmt.Errorf("not the certificate of node %q: %w", node, err)
			}
		}
	}
	return s.verifyNode(node, state)
}

// verifyNode asks the program whether the certificate belongs to a node.
func (s *tlsSetup) verifyNode(node string, state tls.ConnectionState) error {
	if s.verify == nil {
		return nil
	}
	if err := s.verify(node, state); err != nil {
		return fmt.Errorf("not the certificate of node %q: %w", node, err)
	}
	return nil
}

// validity returns when all certificates that this node needs are valid, when the first one should
// be replaced, and when the first one expires. All are zero if the certificates are not known.
func (t *TLSTransport) validity() (begin, due, end time.Time) {
	config := t.current.Load().source
	for _, chain := range config.Certificates {
		for _, cert := range neededCertificates(chain, cmp.Or(config.RootCAs, config.ClientCAs)) {
			if cert.NotBefore.After(begin) {
				begin = cert.NotBefore
			}
			if end.IsZero() || cert.NotAfter.Before(end) {
				end = cert.NotAfter
			}
			if replace := replaceBy(cert); due.IsZero() || replace.Before(due) {
				due = replace
			}
		}
	}
	return begin, due, end
}

// neededCertificates returns the certificates of a chain file that lie on the longest-lived path
// from its leaf to one of the roots. Peers ignore the rest, such as an expired cross-signature. If
// there is no valid path, any certificate may be the reason, so it returns all of them.
func neededCertificates(chain tls.Certificate, roots *x509.CertPool) []*x509.Certificate {
	var certs []*x509.Certificate
	intermediates := x509.NewCertPool()
	for _, der := range chain.Certificate {
		if cert, err := x509.ParseCertificate(der); err == nil {
			certs = append(certs, cert)
			intermediates.AddCert(cert)
		}
	}
	if len(certs) < 2 || roots == nil {
		return certs
	}
	leaf, at := certs[0], time.Now()
	if at.Before(leaf.NotBefore) {
		at = leaf.NotBefore
	} else if at.After(leaf.NotAfter) {
		at = leaf.NotAfter
	}
	paths, err := leaf.Verify(x509.VerifyOptions{
		Roots: roots, Intermediates: intermediates, CurrentTime: at,
		KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny},
	})
	if err != nil {
		return certs
	}
	byExpiry := func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) }
	best := slices.MaxFunc(paths, func(a, b []*x509.Certificate) int {
		return byExpiry(slices.MinFunc(a, byExpiry), slices.MinFunc(b, byExpiry))
	})
	return slices.DeleteFunc(certs, func(cert *x509.Certificate) bool {
		return !slices.ContainsFunc(best, cert.Equal)
	})
}

// replaceBy returns the time from which a certificate ends soon: when a fifth of its life is left, but not earlier than
// a week before its end. Many live for only an hour or a day.
func replaceBy(cert *x509.Certificate) time.Time {
	return cert.NotAfter.Add(-min(cert.NotAfter.Sub(cert.NotBefore)/5, 7*24*time.Hour))
}

// isAlert reports whether err is an alert from the other side of a TLS connection.
func isAlert(err error) bool {
	var fault *net.OpError
	return errors.As(err, &fault) && fault.Op == "remote error"
}

// hasAnswered reports whether a node was there, although joining it failed: one side refused the other, perhaps because
// of its certificate.
func hasAnswered(err error) bool {
	return !isUnreachable(err) || isAlert(err) || errors.As(err, new(x509.UnknownAuthorityError)) ||
		errors.As(err, new(x509.CertificateInvalidError)) || errors.As(err, new(x509.HostnameError))
}
