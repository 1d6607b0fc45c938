package memberlist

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

// For which name must the certificate of a node be valid? For ServerName, if that is set. Otherwise VerifyPeer decides.
// Without both it is the name of the node or, while only an address is known, the IP address; see tlsSetup.expects.
//
// A node that connects verifies this before it sends anything (tlsSetup.dialing). The name that the other side states
// is verified when a node accepts a connection, and when it has connected to an address (tlsSetup.verifyClaimedName).

// tlsProtocol is the ALPN protocol of all connections. Both sides require that one is agreed on. So another server or
// client with a certificate of the same authority is not mistaken for a node.
const tlsProtocol = "memberlist-tls"

// helloV2Suffix is appended to the name of a protocol if the hello has version 2.
const helloV2Suffix = "/2"

var (
	errNoPeerCertificate = errors.New("the other side has shown no certificate")
	errNotANode          = errors.New("the other side is not a node of this library, since it does not agree on the protocol")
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
	source     *tls.Config
	server     *tls.Config                                        // for connections that others open
	verifyPeer func(node string, state tls.ConnectionState) error // nil if only the chain is verified
}

// loadSetup prepares the configuration of the program, unless it is still that of current.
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

// currentSetup returns the current configuration. GetTLS can read files on a disk that hangs. Then only one caller
// waits, and not for long, and the former configuration counts until there is an answer.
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

// validateTLSConfig refuses a configuration with which nodes could not connect, or with which strangers could.
func validateTLSConfig(c *tls.Config) error {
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

// baseTLSConfig returns the settings for both ends of a connection.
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
	c.DynamicRecordSizingDisabled = true // so that one write becomes one record
	return c
}

// serverTLSConfig returns the configuration for connections of other nodes, which have to show a certificate.
func serverTLSConfig(c *tls.Config) *tls.Config {
	server := baseTLSConfig(c)
	if server.ClientAuth == tls.NoClientCert {
		server.ClientAuth = tls.RequireAndVerifyClientCert
	}
	server.ClientCAs = cmp.Or(server.ClientCAs, server.RootCAs)
	if server.ClientSessionCache == nil {
		server.SessionTicketsDisabled = true // nodes do not use them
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

// expectedName returns the name for which the certificate of a node has to be valid. It is empty if VerifyPeer decides about
// the names.
func (s *tlsSetup) expectedName(node, host string) string {
	if s.source.ServerName == "" && s.verifyPeer != nil {
		return ""
	}
	return cmp.Or(s.source.ServerName, node, host)
}

// clientConfig returns the configuration for one connection to a node at a host. It calls the callbacks of the program as
// package tls does, but verifies the chain itself, with or without a name.
func (s *tlsSetup) clientConfig(node, host string) *tls.Config {
	c := baseTLSConfig(s.source)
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
	var rawCerts [][]byte // the certificates of the other side, unless a session is resumed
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
		return err
	}
	return c
}

// wrapHandshakeError adds to the error of a handshake that the other side is no node, if it shares no protocol with this
// one. Package tls has no type for that.
func wrapHandshakeError(err error) error {
	if strings.Contains(err.Error(), "application protocol") {
		return fmt.Errorf("%w: %w", errNotANode, err)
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

// verifyClaimedName verifies that a certificate is for the node that the other side says it is. If it were not, this node
// could add the other one as a member, but never connect to it. A certificate that is only for clients need not have
// the name.
func (s *tlsSetup) verifyClaimedName(node string, state tls.ConnectionState) error {
	if name := s.expectedName(node, ""); node != "" && name != "" && !s.source.InsecureSkipVerify {
		if _, err := s.verifyServer("", state); err == nil {
			if err := state.PeerCertificates[0].VerifyHostname(name); err != nil {
				return fmt.Errorf("not the certificate of node %q: %w", node, err)
			}
		}
	}
	return s.callVerifyPeer(node, state)
}

// callVerifyPeer asks the program whether the certificate belongs to a node.
func (s *tlsSetup) callVerifyPeer(node string, state tls.ConnectionState) error {
	if s.verifyPeer == nil {
		return nil
	}
	if err := s.verifyPeer(node, state); err != nil {
		return fmt.Errorf("not the certificate of node %q: %w", node, err)
	}
	return nil
}

// validity returns when all certificates that this node needs are valid, when the first one should
// be replaced, and when the first one expires. All are zero if the certificates are not known.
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

// renewalDeadline returns the time from which a certificate ends soon: when a fifth of its life is left, but not earlier than
// a week before its end. Many live for only an hour or a day.
func renewalDeadline(cert *x509.Certificate) time.Time {
	return cert.NotAfter.Add(-min(cert.NotAfter.Sub(cert.NotBefore)/5, 7*24*time.Hour))
}

// isTLSAlert reports whether err is an alert from the other side of a TLS connection.
func isTLSAlert(err error) bool {
	var opErr *net.OpError
	return errors.As(err, &opErr) && opErr.Op == "remote error"
}

// peerResponded reports whether a node was there, although joining it failed: one side refused the other, perhaps because
// of its certificate.
func peerResponded(err error) bool {
	return !isUnreachable(err) || isTLSAlert(err) || errors.As(err, new(x509.UnknownAuthorityError)) ||
		errors.As(err, new(x509.CertificateInvalidError)) || errors.As(err, new(x509.HostnameError))
}

// TLSFiles reads a certificate with its key, and the certificates of the authorities that sign those of all nodes, from
// files in PEM format, and returns a function for [TLSTransportConfig.GetTLS]. That function reads the files again when
// it is called, at most once a second, and takes over what nobody is writing any more. While they cannot be read, or do
// not belong together, it returns what it read before, and logs the reason once to log.Default(). A pipe is read only
// once. A new certificate is shown when it has been valid for a minute, since the clocks of other nodes can be behind, or
// when the former one ends or its authority leaves caFile.
//
// Blocks may be indented and surrounded by other text, and lines that begin with "#" are comments. A file with a block
// that is damaged or incomplete is an error, so that no certificate is left out. For a program that only asks nodes, as
// with [Peek], certFile and keyFile can both be empty.
//
// TLSFiles returns an error if the files cannot be read the first time.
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

// maxPEMFileSize is the maximum size of a file with certificates.
const maxPEMFileSize = 4 << 20

// tlsFiles are the files of TLSFiles: that of the authorities and, if there are any, those of the certificate and of
// its key.
type tlsFiles struct {
	watchedFiles
	mu           sync.Mutex
	checkedAt    time.Time
	current      atomic.Pointer[tls.Config]
	blocks       [3]string // the blocks that current is from
	expiresAt    time.Time // when the certificate in current does
	certDeferred bool      // the files have one that is too new to be shown
}

func newTLSFiles(certFile, keyFile, caFile string) *tlsFiles {
	names := []string{caFile}
	if certFile+keyFile != "" {
		names = append(names, certFile, keyFile)
	}
	return &tlsFiles{watchedFiles: watchedFiles{paths: names, maxSize: maxPEMFileSize}}
}

// get reads the files if it is time. While somebody else does so, which can take long, it does not wait.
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

// refresh reads the files. If they have changed and cannot be used, it returns the reason once.
func (f *tlsFiles) refresh(now time.Time) error {
	f.checkedAt = now
	deferred := f.certDeferred
	f.certDeferred = false
	if changed, err := f.poll(now); err != nil || !changed && !deferred {
		return err
	}
	return f.parse(now)
}

// maxClockSkew is how long a certificate has to be valid before all nodes accept it, although their clocks differ.
const maxClockSkew = time.Minute

// parse makes a configuration of the texts, unless their blocks are those of the current one: connections are replaced
// when it changes.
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
		age, remaining := now.Sub(leaf.NotBefore), f.expiresAt.Sub(now)
		tooNew := age < maxClockSkew && remaining > maxClockSkew || age < 0 && remaining > 0
		if f.certDeferred = tooNew && isTrusted(f.current.Load().Certificates[0], config.RootCAs, now); f.certDeferred {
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

// isTrusted reports whether nodes with these authorities accept a certificate, whatever its names and uses.
func isTrusted(cert tls.Certificate, roots *x509.CertPool, now time.Time) bool {
	chain, err := x509.ParseCertificates(bytes.Join(cert.Certificate, nil))
	if err != nil {
		return false
	}
	options := x509.VerifyOptions{
		Roots: roots, Intermediates: x509.NewCertPool(), CurrentTime: now, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny},
	}
	for _, issuer := range chain[1:] {
		options.Intermediates.AddCert(issuer)
	}
	_, err = chain[0].Verify(options)
	return err == nil
}

// parseKeyPair returns the certificate that belongs to a key, followed by the others of the file. Package tls wants it to be
// the first one.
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

const encryptedKeyType = "ENCRYPTED PRIVATE KEY"

var (
	backslashes = regexp.MustCompile(`\\+`)
	pemComment  = regexp.MustCompile(`(?m)^\s*#.*$`)
	pemBlock    = regexp.MustCompile(`(?s)-----BEGIN ([^-\n]+)-----(.*?)-----END ([^-\n]+)-----`)
	pemHeader   = regexp.MustCompile(`(?m)^.*:.*$`)

	// pemFragment matches what is left of a certificate that pemBlock does not match: a line at its begin or end, or the
	// first bytes in base64.
	pemFragment = regexp.MustCompile(`-\s*(BEGIN|END)[A-Z0-9 ]* CERTIFICATE|(BEGIN|END)[A-Z0-9 ]* CERTIFICATE\s*-|\bMI[GHI][A-Za-z0-9+/]{20}`)

	// pemNonCertType matches the kinds of blocks that contain no certificate.
	pemNonCertType = regexp.MustCompile(`(KEY|PARAMETERS|REQUEST|CRL)$`)
)

// normalizePEM returns all blocks of a text in PEM format, in the form that package tls expects. Package pem skips a block
// that it cannot read, such as one after a byte order mark; here that is an error.
func normalizePEM(text string) ([]byte, error) {
	text = pemComment.ReplaceAllString(unwrapPEM(text), "")
	var clean []byte
	for i, found := range pemBlock.FindAllStringSubmatch(text, -1) {
		kind, body := found[1], found[2]
		if kind != found[3] {
			return nil, fmt.Errorf("after BEGIN %s there is END %s", kind, found[3])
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

// pemEscapes is how JSON, YAML and settings files write what stands in a text in PEM format.
var pemEscapes = strings.NewReplacer(`\n`, "\n", `\r`, "\n", `\t`, " ", `\/`, "/", `\u002b`, "+", `\u002B`, "+",
	`\u002f`, "/", `\u002F`, "/", `\u003d`, "=", `\u003D`, "=", `\`, "")

// unwrapPEM returns a text without a byte order mark, and without the base64 and the escapes in which secret stores and
// settings files wrap it.
func unwrapPEM(text string) string {
	text = strings.ReplaceAll(stripEncodingMarks(text), "\r", "\n")
	if inner, err := base64.StdEncoding.DecodeString(strings.Join(strings.Fields(text), "")); err == nil && bytes.Contains(inner, []byte("-----BEGIN ")) {
		return unwrapPEM(string(inner))
	}
	return pemEscapes.Replace(backslashes.ReplaceAllString(text, `\`))
}

// parsePEMBlock returns a block in the form that package tls expects.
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
	case "TRUSTED CERTIFICATE": // OpenSSL appends what it is trusted for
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

// checkSelfSignature returns an error if an authority has signed its own certificate, but the signature is wrong. It can be
// damaged in a way that leaves it readable, but good for nothing. The certificate of a node can have the same name as
// the authority that signed it, so it is not checked.
func checkSelfSignature(cert *x509.Certificate) error {
	signer := cert.AuthorityKeyId
	if !cert.IsCA || !bytes.Equal(cert.RawIssuer, cert.RawSubject) || len(signer) > 0 && !bytes.Equal(signer, cert.SubjectKeyId) {
		return nil
	}
	err := cert.CheckSignature(cert.SignatureAlgorithm, cert.RawTBSCertificate, cert.Signature)
	if err == nil || !strings.Contains(err.Error(), "verification") { // the algorithm may be too old to be checked
		return nil
	}
	return fmt.Errorf("the certificate is damaged: %w", err)
}
