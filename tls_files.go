package memberlist

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/asn1"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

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
	if isContent(certFile) || isContent(keyFile) {
		return nil, errContentAsPath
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

// maxPEMFile is the maximum size of a file with certificates.
const maxPEMFile = 4 << 20

// tlsFiles are the files of TLSFiles: that of the authorities and, if there are any, those of the certificate and of
// its key.
type tlsFiles struct {
	watchedFiles
	mu      sync.Mutex
	looked  time.Time
	current atomic.Pointer[tls.Config]
	clean   [3]string // the blocks that current is from
	ends    time.Time // when the certificate in current does
	early   bool      // the files have one that is too new to be shown
}

func newTLSFiles(certFile, keyFile, caFile string) *tlsFiles {
	names := []string{caFile}
	if certFile+keyFile != "" {
		names = append(names, certFile, keyFile)
	}
	return &tlsFiles{watchedFiles: watchedFiles{names: names, limit: maxPEMFile}}
}

// get reads the files if it is time. While somebody else does so, which can take long, it does not wait.
func (f *tlsFiles) get() (*tls.Config, error) {
	if f.mu.TryLock() {
		defer f.mu.Unlock()
		if now := time.Now(); now.Sub(f.looked) >= time.Second {
			if err := f.refresh(now); err != nil {
				warnStandard(tlsFilesUnusable, err)
			}
		}
	}
	return f.current.Load(), nil
}

// refresh reads the files. If they have changed and cannot be used, it returns the reason once.
func (f *tlsFiles) refresh(now time.Time) error {
	f.looked = now
	early := f.early
	f.early = false
	if changed, err := f.poll(now); err != nil || !changed && !early {
		return err
	}
	return f.parse(now)
}

// clockTolerance is how long a certificate has to be valid before all nodes accept it, although their clocks differ.
const clockTolerance = time.Minute

// parse makes a configuration of the texts, unless their blocks are those of the current one: connections are replaced
// when it changes.
func (f *tlsFiles) parse(now time.Time) error {
	var clean [3]string
	for i, name := range f.names {
		if strings.TrimSpace(f.texts[i]) == "" {
			return fmt.Errorf("%s is empty", name)
		}
		blocks, err := cleanPEM(f.texts[i])
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		clean[i] = string(blocks)
	}
	if f.current.Load() != nil && clean == f.clean {
		return nil
	}
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	if !config.RootCAs.AppendCertsFromPEM([]byte(clean[0])) {
		return fmt.Errorf("%s has no certificate in PEM format", f.names[0])
	}
	if len(f.names) > 1 {
		if strings.Contains(clean[2], encryptedKey) {
			return fmt.Errorf("%s: the key is encrypted: store it without a password", f.names[2])
		}
		cert, err := keyPair([]byte(clean[1]), []byte(clean[2]))
		if err != nil {
			return fmt.Errorf("%s with the key %s: %w", f.names[1], f.names[2], err)
		}
		leaf, err := x509.ParseCertificate(cert.Certificate[0])
		if err != nil {
			return err
		}
		age, left := now.Sub(leaf.NotBefore), f.ends.Sub(now)
		tooNew := age < clockTolerance && left > clockTolerance || age < 0 && left > 0
		if f.early = tooNew && isTrusted(f.current.Load().Certificates[0], config.RootCAs, now); f.early {
			config.Certificates = f.current.Load().Certificates
			clean[1], clean[2] = f.clean[1], f.clean[2]
		} else {
			config.Certificates, f.ends = []tls.Certificate{cert}, leaf.NotAfter
		}
	}
	if clean != f.clean {
		f.current.Store(config)
		f.clean = clean
	}
	return nil
}

// isTrusted reports whether nodes with these authorities accept a certificate, whatever its names and uses.
func isTrusted(cert tls.Certificate, authorities *x509.CertPool, now time.Time) bool {
	chain, err := x509.ParseCertificates(bytes.Join(cert.Certificate, nil))
	if err != nil {
		return false
	}
	options := x509.VerifyOptions{
		Roots: authorities, Intermediates: x509.NewCertPool(), CurrentTime: now, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny},
	}
	for _, issuer := range chain[1:] {
		options.Intermediates.AddCert(issuer)
	}
	_, err = chain[0].Verify(options)
	return err == nil
}

// keyPair returns the certificate that belongs to a key, followed by the others of the file. Package tls wants it to be
// the first one.
func keyPair(certs, key []byte) (pair tls.Certificate, err error) {
	_, err = tls.X509KeyPair(certs, key)
	var others [][]byte
	for block, rest := pem.Decode(certs); block != nil; block, rest = pem.Decode(rest) {
		if found, wrong := tls.X509KeyPair(pem.EncodeToMemory(block), key); wrong == nil {
			pair, err = found, nil
		} else if block.Type == "CERTIFICATE" {
			others = append(others, block.Bytes)
		}
	}
	pair.Certificate = append(pair.Certificate, others...)
	return pair, err
}

const encryptedKey = "ENCRYPTED PRIVATE KEY"

var (
	backslashes = regexp.MustCompile(`\\+`)
	pemComment  = regexp.MustCompile(`(?m)^\s*#.*$`)
	pemBlock    = regexp.MustCompile(`(?s)-----BEGIN ([^-\n]+)-----(.*?)-----END ([^-\n]+)-----`)
	pemHeader   = regexp.MustCompile(`(?m)^.*:.*$`)

	// pemRemains matches what is left of a certificate that pemBlock does not match: a line at its begin or end, or the
	// first bytes in base64.
	pemRemains = regexp.MustCompile(`-\s*(BEGIN|END)[A-Z0-9 ]* CERTIFICATE|(BEGIN|END)[A-Z0-9 ]* CERTIFICATE\s*-|\bMI[GHI][A-Za-z0-9+/]{20}`)

	// pemOther matches the kinds of blocks that contain no certificate.
	pemOther = regexp.MustCompile(`(KEY|PARAMETERS|REQUEST|CRL)$`)
)

// cleanPEM returns all blocks of a text in PEM format, in the form that package tls expects. Package pem skips a block
// that it cannot read, such as one after a byte order mark; here that is an error.
func cleanPEM(text string) ([]byte, error) {
	text = pemComment.ReplaceAllString(plainPEM(text), "")
	var clean []byte
	for i, found := range pemBlock.FindAllStringSubmatch(text, -1) {
		kind, body := found[1], found[2]
		if kind != found[3] {
			return nil, fmt.Errorf("after BEGIN %s there is END %s", kind, found[3])
		}
		block, err := parseBlock(kind, body)
		if err != nil {
			return nil, fmt.Errorf("%s number %d: %w", strings.ToLower(kind), i+1, err)
		}
		clean = append(clean, pem.EncodeToMemory(block)...)
	}
	if rest := pemRemains.FindString(pemBlock.ReplaceAllString(text, "\n")); rest != "" {
		return nil, fmt.Errorf("a certificate is incomplete at %q", rest)
	}
	return clean, nil
}

// pemEscapes is how JSON, YAML and settings files write what stands in a text in PEM format.
var pemEscapes = strings.NewReplacer(`\n`, "\n", `\r`, "\n", `\t`, " ", `\/`, "/", `\u002b`, "+", `\u002B`, "+",
	`\u002f`, "/", `\u002F`, "/", `\u003d`, "=", `\u003D`, "=", `\`, "")

// plainPEM returns a text without a byte order mark, and without the base64 and the escapes in which secret stores and
// settings files wrap it.
func plainPEM(text string) string {
	text = strings.ReplaceAll(unmarked(text), "\r", "\n")
	if inner, err := base64.StdEncoding.DecodeString(strings.Join(strings.Fields(text), "")); err == nil && bytes.Contains(inner, []byte("-----BEGIN ")) {
		return plainPEM(string(inner))
	}
	return pemEscapes.Replace(backslashes.ReplaceAllString(text, `\`))
}

// parseBlock returns a block in the form that package tls expects.
func parseBlock(kind, body string) (*pem.Block, error) {
	if strings.Contains(body, "Proc-Type: 4,ENCRYPTED") {
		kind = encryptedKey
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
		if !pemOther.MatchString(kind) {
			return nil, errors.New("only certificates and keys can be read")
		}
		return &pem.Block{Type: kind, Bytes: der}, nil
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, err
	}
	return &pem.Block{Type: "CERTIFICATE", Bytes: der}, checkRoot(cert)
}

// checkRoot returns an error if an authority has signed its own certificate, but the signature is wrong. It can be
// damaged in a way that leaves it readable, but good for nothing. The certificate of a node can have the same name as
// the authority that signed it, so it is not checked.
func checkRoot(cert *x509.Certificate) error {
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
