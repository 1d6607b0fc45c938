package memberlist

// This file records the connections of a TLSTransport that failed because one side rejected the
// other's certificate. To the failure detector such a peer looks like a network fault, so the
// status page and the journal need this record to name the cause.

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"strings"
)

// These errors classify failed connections. Their texts are not shown.
var (
	errPeerCertRejected = errors.New("the peer's certificate was rejected")
	errOwnCertRejected  = errors.New("the local certificate was rejected")
)

// asPeerCertRejection marks err, unless it is nil, as a rejection of the peer's certificate.
func asPeerCertRejection(err error) error {
	if err == nil {
		return nil
	}
	return newKindError(errPeerCertRejected, "%w", err)
}

// deniedHelloError is a rejection by the application's GetConfigForClient. At that point, the state
// of the connection does not describe the client yet, so the error does.
type deniedHelloError struct {
	error
	protocol   string // the client's first ALPN protocol
	serverName string
}

func (e *deniedHelloError) Unwrap() error { return e.error }

// denyAccess notifies a client that GetConfigForClient has rejected it with err, and returns the
// error for the handshake. crypto/tls would send only internal_error, which also stands for faults
// of the server, so the client could not record a rejection.
func denyAccess(client *tls.ClientHelloInfo, err error) error {
	// This is a plaintext record with the fatal alert access_denied (RFC 8446, sections 5.1 and 6).
	_, _ = client.Conn.Write([]byte{21, 3, 3, 0, 2, 2, 49})
	return &deniedHelloError{asPeerCertRejection(err), cmp.Or(client.SupportedProtos...), client.ServerName}
}

// isOwnCertRejected reports whether err means that the peer rejected the local node's certificate,
// or denied it access before that. crypto/tls exposes the kind of an alert only as text.
func isOwnCertRejected(err error) bool {
	var alert *net.OpError
	for cause := err; errors.As(cause, &alert); cause = alert.Err {
		if isTLSAlert(alert) {
			text := alert.Err.Error()
			return strings.Contains(text, "certificate") || strings.Contains(text, "access denied")
		}
	}
	return errors.Is(err, errOwnCertRejected)
}

// isCertificateRejection reports whether err means that either side rejected the other's
// certificate.
func isCertificateRejection(err error) bool {
	return isOwnCertRejected(err) || errors.Is(err, errPeerCertRejected) ||
		errors.As(err, new(*tls.CertificateVerificationError))
}

// maxCertRejections is the number of rejections of named peers that certRejections remembers.
const maxCertRejections = 32

// certRejections holds the latest rejections of certificates. Hosts have a list of their own, so
// that unauthenticated clients cannot evict the entries about members.
type certRejections struct{ named, hosts rejectionList }

// certRejectionsOf returns the rejections that a transport has recorded. There are none unless it
// is a TLSTransport or embeds one.
func certRejectionsOf(transport Transport) *certRejections {
	if t, ok := transport.(interface{ certRejections() *certRejections }); ok {
		return t.certRejections()
	}
	return new(certRejections)
}

func (t *TLSTransport) certRejections() *certRejections { return &t.rejections }

// recordDial records the result of an outgoing connection. It ignores a certificate for another
// name, which usually means that another node has taken over the address. If the peer really has
// such a certificate, its own connections are rejected and recorded.
func (r *certRejections) recordDial(peer string, err error) {
	if !errors.As(err, new(x509.HostnameError)) {
		r.recordNamed(peer, err)
	}
}

// recordNamed records the result of a connection with a peer, unless the peer's name is unknown.
func (r *certRejections) recordNamed(peer string, err error) {
	if peer == "" || len(peer) > maxNameLen {
		return
	}
	switch {
	case err == nil:
		r.named.resolve(peer)
	case isCertificateRejection(err):
		r.named.add(maxCertRejections, rejection{peer: peer, isByPeer: isOwnCertRejected(err)})
	}
}

// recordFailedHandshake records the host of a node that tried to join on the incoming connection c.
// It ignores Peek, whose caller gets the error, and nodes that asked for a member by name, which
// record the rejection themselves.
func (r *certRejections) recordFailedHandshake(c *tlsConn, err error) {
	state := c.ConnectionState()
	if denied, ok := errors.AsType[*deniedHelloError](err); ok {
		state = tls.ConnectionState{NegotiatedProtocol: denied.protocol, ServerName: denied.serverName}
	}
	isNode := strings.HasSuffix(state.NegotiatedProtocol, helloV2Suffix)
	askedForMember := state.ServerName != "" && state.ServerName != c.setup.source.ServerName
	if isNode && !askedForMember && isCertificateRejection(err) {
		r.hosts.add(maxRejectedHosts, rejection{peer: hostOf(remoteAddrString(c))})
	}
}

// appendTo appends the rejections to the journal of the node named self.
func (r *certRejections) appendTo(journal *journalSnapshot, self string) {
	r.named.appendTo(journal, ReasonCertificateRejected, self)
	r.hosts.appendTo(journal, ReasonCertificateMismatch, self)
}
