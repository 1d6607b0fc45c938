package memberlist

// This file contains the certificate handling of TLSTransport: deriving client and server
// configurations from the application's tls.Config, verifying peers, tracking expiry, and loading
// PEM files for TLSFiles.
//
// A peer's certificate must be valid for ServerName if that is set. Otherwise VerifyPeer checks the
// name. If neither is set, the certificate must be valid for the node's name or, while only an
// address is known, for its IP address (tlsSetup.expectedName).
//
// A dialing node verifies this before it sends anything (tlsSetup.clientConfig). The name that a
// peer claims in its hello is verified when a node accepts a connection, and when it has dialed an
// address without knowing the name (tlsSetup.verifyClaimedName).

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"encoding/asn1"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// tlsProtocol is the default ALPN protocol of all connections. Both sides require that a protocol
// is negotiated, so that another server or client with a certificate from the same CA is not
// mistaken for a node.
const tlsProtocol = "memberlist-tls"

// helloV2Suffix is appended to an ALPN protocol name to signal version 2 of the hello.
const helloV2Suffix = "/2"

var (
	errNoPeerCertificate = errors.New("the peer did not present a certificate")
	errNotANode          = errors.New("the peer is not a node of this library: no common ALPN protocol")
)

// VerifyNodeName checks that the peer's certificate is valid for node, which must match one of its
// DNS names or IP addresses. It is meant to be used as [TLSTransportConfig.VerifyPeer]. If node is
// empty, any verified certificate passes.
//
// As in DNS, the comparison ignores case and a trailing dot, and a wildcard matches many names. A
// node that holds a certificate for "b" can therefore also claim to be "B", which is a different
// member.
func VerifyNodeName(node string, state tls.ConnectionState) error {
	if len(state.PeerCertificates) == 0 {
		return errNoPeerCertificate
	}
	if node == "" {
		return nil
	}
	return state.PeerCertificates[0].VerifyHostname(node)
}

// tlsSetup is one version of the application's TLS configuration, together with the rules for
// verifying peers.
type tlsSetup struct {
	source     *tls.Config
	server     *tls.Config                                        // for incoming connections
	verifyPeer func(node string, state tls.ConnectionState) error // nil if VerifyPeer is not set
}

// loadSetup calls GetTLS and builds a tlsSetup from the result. It returns current if the
// configuration has not changed.
func (c *TLSTransportConfig) loadSetup(current *tlsSetup) (*tlsSetup, error) {
	source, err := c.GetTLS()
	if err != nil {
		return nil, fmt.Errorf("no TLS configuration: %w", err)
	}
	if current != nil && current.source == source {
		return current, nil
	}
	if err := validateTLSConfig(source); err != nil {
		return nil, fmt.Errorf("TLSTransportConfig: %w", err)
	}
	return &tlsSetup{source: source, server: serverTLSConfig(source), verifyPeer: c.VerifyPeer}, nil
}

// currentSetup reloads the TLS configuration and returns it. GetTLS may hang, for example while
// reading files from a stuck disk. In that case only one caller waits, for at most
// callbackGraceTimeout, and the previous configuration stays in use until GetTLS returns.
func (t *TLSTransport) currentSetup() (*tlsSetup, error) {
	prev := t.current.Load()
	if !t.reloadMu.TryLock() {
		return prev, nil
	}
	var current *tlsSetup
	var err error
	done := make(chan struct{})
	go func() {
		defer t.reloadMu.Unlock()
		defer close(done)
		if current, err = t.config.loadSetup(prev); err == nil {
			t.current.Store(current)
		}
	}()
	select {
	case <-done:
		return current, err
	case <-time.After(callbackGraceTimeout):
		return prev, nil
	}
}

// expectedName returns the name for which a peer's certificate must be valid, or "" if checking
// names is left to VerifyPeer.
func (s *tlsSetup) expectedName(node, host string) string {
	if s.source.ServerName == "" && s.verifyPeer != nil {
		return ""
	}
	return cmp.Or(s.source.ServerName, node, host)
}

// clientConfig returns the configuration for one outgoing connection to node at host. The
// configuration invokes the application's callbacks as crypto/tls would, but verifies the chain
// itself, so that it can do so with or without a name.
func (s *tlsSetup) clientConfig(node, host string) *tls.Config {
	c := baseTLSConfig(s.source)
	c.ServerName = cmp.Or(c.ServerName, node, host)
	if c.GetClientCertificate == nil {
		// If the peer supports none of the certificates, present the first one anyway, so that the
		// peer reports why it rejects it. crypto/tls would not send any, and the peer would report
		// only a missing certificate.
		c.GetClientCertificate = func(request *tls.CertificateRequestInfo) (*tls.Certificate, error) {
			accepted := slices.IndexFunc(c.Certificates, func(cert tls.Certificate) bool {
				return request.SupportsCertificate(&cert) == nil
			})
			return &c.Certificates[max(accepted, 0)], nil
		}
	}
	var rawCerts [][]byte // the peer's certificates; nil if a session is resumed
	c.InsecureSkipVerify = true
	c.VerifyPeerCertificate = func(certs [][]byte, _ [][]*x509.Certificate) error { rawCerts = certs; return nil }
	c.VerifyConnection = func(state tls.ConnectionState) (err error) {
		if state.NegotiatedProtocol == "" {
			return errNotANode
		}
		state.VerifiedChains, err = s.verifyServer(s.expectedName(node, host), state)
		if verify := s.source.VerifyPeerCertificate; err == nil && verify != nil && rawCerts != nil {
			err = verify(rawCerts, state.VerifiedChains)
		}
		if verify := s.source.VerifyConnection; err == nil && verify != nil {
			err = verify(state)
		}
		if err == nil {
			err = s.callVerifyPeer(node, state)
		}
		if err != nil {
			return newKindError(errPeerCertRejected, "%w", err)
		}
		return nil
	}
	return c
}

// verifyServer verifies the peer's certificate chain for server authentication, as on an outgoing
// connection. It also verifies name, unless that is empty.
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

// verifyClaimedName verifies that the peer's certificate is valid for the node name that the peer
// claims. Without this check, the local node could add the peer as a member but never be able to
// connect to it. A certificate that is valid only for client authentication does not need to
// contain the name.
func (s *tlsSetup) verifyClaimedName(node string, state tls.ConnectionState) error {
	if name := s.expectedName(node, ""); node != "" && name != "" && !s.source.InsecureSkipVerify {
		if _, err := s.verifyServer("", state); err == nil {
			if err := state.PeerCertificates[0].VerifyHostname(name); err != nil {
				return newWrongCertificateError(node, err)
			}
		}
	}
	return s.callVerifyPeer(node, state)
}

// callVerifyPeer calls the application's VerifyPeer, if it is set, to check that the certificate
// belongs to node.
func (s *tlsSetup) callVerifyPeer(node string, state tls.ConnectionState) error {
	if s.verifyPeer == nil {
		return nil
	}
	if err := s.verifyPeer(node, state); err != nil {
		return newWrongCertificateError(node, err)
	}
	return nil
}

// wrongCertificatePrefix starts the error for a certificate that does not pass as a node's. The
// peer receives that error in the reply to its hello, and recognizes it by this prefix.
const wrongCertificatePrefix = "not the certificate of node "

// newWrongCertificateError returns the error for a trusted certificate that does not pass as the
// certificate of node.
func newWrongCertificateError(node string, cause error) error {
	return newKindError(errPeerCertRejected, wrongCertificatePrefix+"%q: %w", node, cause)
}

// validateTLSConfig rejects a configuration that would prevent nodes from connecting, or would
// allow outsiders to connect.
func validateTLSConfig(c *tls.Config) error {
	if c == nil {
		return errors.New("TLS is missing: the configuration is nil")
	}
	accepts := len(c.Certificates) > 0 || c.GetCertificate != nil || c.GetConfigForClient != nil
	dials := len(c.Certificates) > 0 || c.GetClientCertificate != nil
	verifies := c.ClientAuth != tls.RequestClientCert && c.ClientAuth != tls.RequireAnyClientCert
	switch {
	case !accepts || !dials:
		return errors.New("the TLS configuration has no certificate for both client and server use: " +
			"set Certificates, or GetCertificate and GetClientCertificate")
	case c.RootCAs == nil && !c.InsecureSkipVerify:
		return errors.New("the TLS configuration has no RootCAs: any certificate from a public CA would be trusted")
	case c.RootCAs == nil && c.ClientCAs == nil && verifies && c.GetConfigForClient == nil:
		return errors.New("the TLS configuration has no ClientCAs: any certificate from a public CA would be accepted")
	}
	return nil
}

// baseTLSConfig returns a copy of c with the settings that the client and server sides share.
func baseTLSConfig(c *tls.Config) *tls.Config {
	c = c.Clone()
	if c.MinVersion == 0 && (c.MaxVersion == 0 || c.MaxVersion >= tls.VersionTLS13) {
		c.MinVersion = tls.VersionTLS13
	}
	if len(c.NextProtos) == 0 {
		c.NextProtos = []string{tlsProtocol}
	}
	named := make([]string, len(c.NextProtos))
	for i, protocol := range c.NextProtos {
		named[i] = protocol + helloV2Suffix
	}
	c.NextProtos = append(named, c.NextProtos...)
	c.DynamicRecordSizingDisabled = true // so that one write produces one TLS record
	return c
}

// serverTLSConfig returns the configuration for incoming connections, on which the peer must
// present a certificate.
func serverTLSConfig(c *tls.Config) *tls.Config {
	server := baseTLSConfig(c)
	if server.ClientAuth == tls.NoClientCert {
		server.ClientAuth = tls.RequireAndVerifyClientCert
	}
	server.ClientCAs = cmp.Or(server.ClientCAs, server.RootCAs)
	if server.ClientSessionCache == nil {
		server.SessionTicketsDisabled = true // nodes do not resume sessions
	}
	getConfig := server.GetConfigForClient
	if getConfig == nil {
		return server
	}
	server.GetConfigForClient = func(client *tls.ClientHelloInfo) (*tls.Config, error) {
		chosen, err := getConfig(client)
		if chosen == nil || err != nil {
			return nil, err
		}
		chosen = chosen.Clone()
		chosen.GetConfigForClient = nil
		if chosen.ClientCAs == nil && chosen.RootCAs == nil {
			chosen.ClientCAs = server.ClientCAs
		}
		return serverTLSConfig(chosen), nil
	}
	return server
}

// wrapHandshakeError wraps err in errNotANode if the handshake failed because the two sides have no
// ALPN protocol in common. It matches on the text, because crypto/tls has no error type for this
// case.
func wrapHandshakeError(err error) error {
	if strings.Contains(err.Error(), "application protocol") {
		return fmt.Errorf("%w: %w", errNotANode, err)
	}
	return err
}

// isTLSAlert reports whether err is a TLS alert sent by the peer.
func isTLSAlert(err error) bool {
	var opErr *net.OpError
	return errors.As(err, &opErr) && opErr.Op == "remote error"
}

// peerResponded reports whether the error of a failed join shows that a node was present at the
// address, which means that one side rejected the other, possibly because of its certificate.
func peerResponded(err error) bool {
	return !isUnreachable(err) || isTLSAlert(err) || isCertificateRejection(err) ||
		errors.As(err, new(x509.UnknownAuthorityError)) ||
		errors.As(err, new(x509.CertificateInvalidError)) || errors.As(err, new(x509.HostnameError))
}

// validity returns the time from which all certificates that the local node needs are valid, the
// earliest time at which one of them should be renewed, and the earliest expiry. All three are zero
// if the certificates are unknown.
func (t *TLSTransport) validity() (validAt, renewAt, expiresAt time.Time) {
	config := t.current.Load().source
	for _, chain := range config.Certificates {
		for _, cert := range neededCertificates(chain, cmp.Or(config.RootCAs, config.ClientCAs)) {
			if cert.NotBefore.After(validAt) {
				validAt = cert.NotBefore
			}
			if expiresAt.IsZero() || cert.NotAfter.Before(expiresAt) {
				expiresAt = cert.NotAfter
			}
			if replace := renewalDeadline(cert); renewAt.IsZero() || replace.Before(renewAt) {
				renewAt = replace
			}
		}
	}
	return validAt, renewAt, expiresAt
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

// renewalDeadline returns the time by which cert should be replaced: when a fifth of its lifetime
// remains, but no earlier than a week before it expires. The margin is proportional because many
// certificates live for only an hour or a day.
func renewalDeadline(cert *x509.Certificate) time.Time {
	return cert.NotAfter.Add(-min(cert.NotAfter.Sub(cert.NotBefore)/5, 7*24*time.Hour))
}

// TLSFiles loads a TLS configuration from PEM files and returns a function for
// [TLSTransportConfig.GetTLS]. certFile and keyFile hold the node's certificate and key, and caFile
// holds the certificates of the CAs that sign all nodes' certificates. An application that only
// queries nodes, for example with [Peek], may leave both certFile and keyFile empty. TLSFiles
// returns an error if the files cannot be loaded the first time.
//
// The returned function rereads the files when it is called, at most once a second, and applies a
// change once the files are no longer being written. While the files cannot be read or do not match
// each other, it returns the previous configuration and logs the reason once to log.Default(). A
// pipe is read only once.
//
// Because the clocks of other nodes may be behind, a new certificate is presented only after it has
// been valid for a minute, or sooner if the previous certificate expires or its CA is removed from
// caFile. The delay is logged. A certificate from another CA in caFile is presented as soon as it
// is valid, because peers may stop trusting the previous CA at any moment.
//
// PEM blocks may be indented and surrounded by other text, and lines that begin with "#" are
// comments. A damaged or incomplete block makes the whole file an error, so that no certificate is
// silently omitted.
func TLSFiles(certFile, keyFile, caFile string) (func() (*tls.Config, error), error) {
	if looksLikeKeyMaterial(certFile) || looksLikeKeyMaterial(keyFile) {
		return nil, errKeyMaterialAsPath
	}
	if caFile == "" || (certFile == "") != (keyFile == "") {
		return nil, fmt.Errorf("%w: certFile is %q, keyFile %q, caFile %q (certificate and key can be in one file)",
			errNoPath, certFile, keyFile, caFile)
	}
	f := newTLSFiles(certFile, keyFile, caFile)
	if err := f.refresh(time.Now()); err != nil {
		return nil, err
	}
	return f.get, nil
}

// maxPEMFileSize is the maximum size of a certificate or key file, in bytes.
const maxPEMFileSize = 4 << 20

// tlsFiles holds the state behind TLSFiles. It watches the CA file and, if they were given, the
// certificate file and the key file, in that order.
type tlsFiles struct {
	watchedFiles
	mu           sync.Mutex
	checkedAt    time.Time
	current      atomic.Pointer[tls.Config]
	blocks       [3]string // normalized PEM of each file that current was built from
	expiresAt    time.Time // expiry of the certificate in current
	certDeferred bool      // whether the files hold a certificate too new to present
}

func newTLSFiles(certFile, keyFile, caFile string) *tlsFiles {
	names := []string{caFile}
	if certFile+keyFile != "" {
		names = append(names, certFile, keyFile)
	}
	return &tlsFiles{watchedFiles: watchedFiles{paths: names, maxSize: maxPEMFileSize}}
}

// get returns the current configuration, after rereading the files if a second has passed since the
// last check. Reading can take a long time, so get does not wait while another caller is doing it.
func (f *tlsFiles) get() (*tls.Config, error) {
	if f.mu.TryLock() {
		defer f.mu.Unlock()
		if now := time.Now(); now.Sub(f.checkedAt) >= time.Second {
			if err := f.refresh(now); err != nil {
				logWithoutNode(tlsFilesUnusable, err)
			}
		}
	}
	return f.current.Load(), nil
}

// refresh rereads the files and applies any change. If they have changed but cannot be used, it
// returns the error only once.
func (f *tlsFiles) refresh(now time.Time) error {
	f.checkedAt = now
	deferred := f.certDeferred
	f.certDeferred = false
	changed, err := f.poll(now)
	if err != nil || (!changed && !deferred) {
		return err
	}
	err = f.parse(now)
	if f.certDeferred && !deferred {
		logWithoutNode(certificateDeferred, f.paths[1])
	}
	return err
}

// maxClockSkew is how long a certificate must have been valid before all nodes can be expected to
// accept it, despite differences between their clocks.
const maxClockSkew = time.Minute

// parse builds a new configuration from the files' contents. It keeps the current one if the PEM
// blocks are unchanged, because a new configuration causes all packet connections to be reopened.
func (f *tlsFiles) parse(now time.Time) error {
	var clean [3]string
	for i, name := range f.paths {
		if strings.TrimSpace(f.contents[i]) == "" {
			return fmt.Errorf("%s is empty", name)
		}
		blocks, err := normalizePEM(f.contents[i])
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		clean[i] = string(blocks)
	}
	if f.current.Load() != nil && clean == f.blocks {
		return nil
	}
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	if !config.RootCAs.AppendCertsFromPEM([]byte(clean[0])) {
		return fmt.Errorf("%s has no certificate in PEM format", f.paths[0])
	}
	if len(f.paths) > 1 {
		if strings.Contains(clean[2], encryptedKeyType) {
			return fmt.Errorf("%s: the key is encrypted: store it without a password", f.paths[2])
		}
		cert, err := parseKeyPair([]byte(clean[1]), []byte(clean[2]))
		if err != nil {
			return fmt.Errorf("%s with the key %s: %w", f.paths[1], f.paths[2], err)
		}
		leaf, err := x509.ParseCertificate(cert.Certificate[0])
		if err != nil {
			return err
		}
		f.certDeferred = f.shouldDefer(cert, leaf.NotBefore, config.RootCAs, now)
		if f.certDeferred {
			config.Certificates = f.current.Load().Certificates
			clean[1], clean[2] = f.blocks[1], f.blocks[2]
		} else {
			config.Certificates, f.expiresAt = []tls.Certificate{cert}, leaf.NotAfter
		}
	}
	if clean != f.blocks {
		f.current.Store(config)
		f.blocks = clean
	}
	return nil
}

// shouldDefer reports whether the current certificate is a safer choice than next, which is valid
// from validAt.
func (f *tlsFiles) shouldDefer(next tls.Certificate, validAt time.Time, roots *x509.CertPool, now time.Time) bool {
	age := now.Sub(validAt)
	remaining := f.expiresAt.Sub(now)
	isNotValidYet := age < 0 && remaining > 0
	isWithinSkew := age < maxClockSkew && remaining > maxClockSkew
	if !isNotValidYet && !isWithinSkew {
		return false
	}
	currentCAs := rootsOf(f.current.Load().Certificates[0], roots, now)
	for _, ca := range rootsOf(next, roots, now) {
		if !slices.ContainsFunc(currentCAs, ca.Equal) {
			return false // the CA is being replaced, so peers may soon trust only the new CA
		}
	}
	return len(currentCAs) > 0
}

// rootsOf returns the certificates in roots to which cert chains at the time now, regardless of its
// names and key usages.
func rootsOf(cert tls.Certificate, roots *x509.CertPool, now time.Time) (found []*x509.Certificate) {
	chain, err := x509.ParseCertificates(bytes.Join(cert.Certificate, nil))
	if err != nil {
		return nil
	}
	options := x509.VerifyOptions{
		Roots: roots, Intermediates: x509.NewCertPool(), CurrentTime: now,
		KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny},
	}
	for _, issuer := range chain[1:] {
		options.Intermediates.AddCert(issuer)
	}
	paths, _ := chain[0].Verify(options) // an untrusted certificate has no paths
	for _, path := range paths {
		found = append(found, path[len(path)-1])
	}
	return found
}

// parseKeyPair returns a chain that starts with the certificate matching key, followed by the other
// certificates in certs. crypto/tls requires the matching certificate to come first.
func parseKeyPair(certs, key []byte) (pair tls.Certificate, err error) {
	_, err = tls.X509KeyPair(certs, key)
	var others [][]byte
	for block, rest := pem.Decode(certs); block != nil; block, rest = pem.Decode(rest) {
		if found, mismatch := tls.X509KeyPair(pem.EncodeToMemory(block), key); mismatch == nil {
			pair, err = found, nil
		} else if block.Type == "CERTIFICATE" {
			others = append(others, block.Bytes)
		}
	}
	pair.Certificate = append(pair.Certificate, others...)
	return pair, err
}

// encryptedKeyType is the PEM block type of a password-protected key.
const encryptedKeyType = "ENCRYPTED PRIVATE KEY"

var (
	backslashes = regexp.MustCompile(`\\+`)
	pemComment  = regexp.MustCompile(`(?m)^\s*#.*$`)
	pemBlock    = regexp.MustCompile(`(?s)-----BEGIN ([^-\n]+)-----(.*?)-----END ([^-\n]+)-----`)
	pemHeader   = regexp.MustCompile(`(?m)^.*:.*$`)

	// pemFragment matches the remains of a certificate that pemBlock did not match: its BEGIN or
	// END line, or its first bytes in base64.
	pemFragment = regexp.MustCompile(`-\s*(BEGIN|END)[A-Z0-9 ]* CERTIFICATE|(BEGIN|END)[A-Z0-9 ]* CERTIFICATE\s*-|\bMI[GHI][A-Za-z0-9+/]{20}`)

	// pemNonCertType matches the types of PEM blocks that do not contain a certificate.
	pemNonCertType = regexp.MustCompile(`(KEY|PARAMETERS|REQUEST|CRL)$`)
)

// pemEscapes undoes the escaping that JSON, YAML and other configuration formats apply to PEM text.
var pemEscapes = strings.NewReplacer(`\n`, "\n", `\r`, "\n", `\t`, " ", `\/`, "/", `\u002b`, "+", `\u002B`, "+",
	`\u002f`, "/", `\u002F`, "/", `\u003d`, "=", `\u003D`, "=", `\`, "")

// normalizePEM returns all PEM blocks in text, in the form that crypto/tls expects. A block that
// cannot be parsed is an error. In contrast, encoding/pem silently skips such blocks, and even a
// valid block that follows a byte order mark.
func normalizePEM(text string) ([]byte, error) {
	text = pemComment.ReplaceAllString(unwrapPEM(text), "")
	var clean []byte
	for i, found := range pemBlock.FindAllStringSubmatch(text, -1) {
		kind, body := found[1], found[2]
		if kind != found[3] {
			return nil, fmt.Errorf("BEGIN %s is closed by END %s", kind, found[3])
		}
		block, err := parsePEMBlock(kind, body)
		if err != nil {
			return nil, fmt.Errorf("%s number %d: %w", strings.ToLower(kind), i+1, err)
		}
		clean = append(clean, pem.EncodeToMemory(block)...)
	}
	if rest := pemFragment.FindString(pemBlock.ReplaceAllString(text, "\n")); rest != "" {
		return nil, fmt.Errorf("a certificate is incomplete at %q", rest)
	}
	return clean, nil
}

// unwrapPEM strips a byte order mark from text, and removes the base64 encoding and the escapes in
// which secret stores and configuration files wrap PEM data.
func unwrapPEM(text string) string {
	text = strings.ReplaceAll(stripEncodingMarks(text), "\r", "\n")
	inner, err := base64.StdEncoding.DecodeString(strings.Join(strings.Fields(text), ""))
	if err == nil && bytes.Contains(inner, []byte("-----BEGIN ")) {
		return unwrapPEM(string(inner))
	}
	return pemEscapes.Replace(backslashes.ReplaceAllString(text, `\`))
}

// parsePEMBlock decodes the body of a block of the given type, and returns the block in the form
// that crypto/tls expects.
func parsePEMBlock(kind, body string) (*pem.Block, error) {
	if strings.Contains(body, "Proc-Type: 4,ENCRYPTED") {
		kind = encryptedKeyType
	}
	body = strings.Join(strings.Fields(pemHeader.ReplaceAllString(body, "")), "")
	der, err := base64.StdEncoding.DecodeString(body)
	if err != nil {
		return nil, err
	}
	switch kind {
	case "TRUSTED CERTIFICATE": // OpenSSL appends trust settings to the certificate
		var cert asn1.RawValue
		if _, err := asn1.Unmarshal(der, &cert); err != nil {
			return nil, err
		}
		der = cert.FullBytes
	case "CERTIFICATE", "X509 CERTIFICATE":
	default:
		if !pemNonCertType.MatchString(kind) {
			return nil, errors.New("only certificates and keys can be read")
		}
		return &pem.Block{Type: kind, Bytes: der}, nil
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, err
	}
	return &pem.Block{Type: "CERTIFICATE", Bytes: der}, checkSelfSignature(cert)
}

// checkSelfSignature returns an error if cert is a self-signed CA certificate with an invalid
// signature. This catches damage that leaves a certificate parsable but useless. A node's
// certificate is not checked, because it may have the same name as the CA that signed it.
func checkSelfSignature(cert *x509.Certificate) error {
	signer := cert.AuthorityKeyId
	if !cert.IsCA || !bytes.Equal(cert.RawIssuer, cert.RawSubject) ||
		len(signer) > 0 && !bytes.Equal(signer, cert.SubjectKeyId) {
		return nil
	}
	err := cert.CheckSignature(cert.SignatureAlgorithm, cert.RawTBSCertificate, cert.Signature)
	// Other errors are ignored, because the algorithm may be too old to be verified.
	if err == nil || !strings.Contains(err.Error(), "verification") {
		return nil
	}
	return fmt.Errorf("the certificate is damaged: %w", err)
}
