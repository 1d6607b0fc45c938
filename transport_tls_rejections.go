package memberlist

// This file records the connections of a TLSTransport that failed because one side rejected the
// other's certificate. To the failure detector such a peer looks like a network fault, so the
// status page and the journal need this record to name the cause.

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"slices"
	"strings"
	"sync"
	"time"
)

// These errors classify failed connections. Their texts are not shown.
var (
	errPeerCertRejected = errors.New("the peer's certificate was rejected")
	errOwnCertRejected  = errors.New("the local certificate was rejected")
)

// isOwnCertRejected reports whether err means that the peer rejected the local node's certificate.
// crypto/tls exposes the kind of an alert only as text.
func isOwnCertRejected(err error) bool {
	var alert *net.OpError
	for cause := err; errors.As(cause, &alert); cause = alert.Err {
		if isTLSAlert(alert) {
			return strings.Contains(alert.Err.Error(), "certificate")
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

// certRejection summarizes the consecutive rejections between the local node and one peer.
type certRejection struct {
	peer            string // the peer's name or, if that is unknown, its host
	isOwnCert       bool   // whether the peer rejected the local node's certificate, rather than the reverse
	firstAt, lastAt time.Time
	count           uint32
	resolvedAt      time.Time // when a connection with the peer next succeeded; zero if none has
}

// certRejections holds the latest rejections, least recent first. Hosts have a list of their own,
// so that unauthenticated clients cannot evict the entries about members.
type certRejections struct {
	mu    sync.Mutex
	named []certRejection
	hosts []certRejection
}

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
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case err == nil:
		for i := range r.named {
			if entry := &r.named[i]; entry.peer == peer && entry.resolvedAt.IsZero() {
				entry.resolvedAt = time.Now()
			}
		}
	case isCertificateRejection(err):
		r.named = addRejection(r.named, maxCertRejections, certRejection{peer: peer, isOwnCert: isOwnCertRejected(err)})
	}
}

// recordFailedHandshake records the host of a node that tried to join on the incoming connection c.
// It ignores Peek, whose caller gets the error, and nodes that asked for a member by name, which
// record the rejection themselves.
func (r *certRejections) recordFailedHandshake(c *tlsConn, err error) {
	state := c.ConnectionState()
	isNode := strings.HasSuffix(state.NegotiatedProtocol, helloV2Suffix)
	askedForMember := state.ServerName != "" && state.ServerName != c.setup.source.ServerName
	if !isNode || askedForMember || !isCertificateRejection(err) {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.hosts = addRejection(r.hosts, maxRejectedHosts, certRejection{peer: hostOf(remoteAddrString(c))})
}

// addRejection counts one occurrence of entry in list, which holds at most limit entries.
func addRejection(list []certRejection, limit int, entry certRejection) []certRejection {
	now := time.Now()
	entry.firstAt = now
	i := slices.IndexFunc(list, func(other certRejection) bool {
		return other.peer == entry.peer && other.isOwnCert == entry.isOwnCert && other.resolvedAt.IsZero()
	})
	if i >= 0 {
		entry = list[i]
		list = slices.Delete(list, i, i+1)
	} else if len(list) == limit {
		list = slices.Delete(list, 0, 1)
	}
	entry.lastAt = now
	entry.count++
	return append(list, entry)
}

// unresolved returns the rejections of named peers with which no connection has succeeded since.
func (r *certRejections) unresolved() []certRejection {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(r.named), func(entry certRejection) bool { return !entry.resolvedAt.IsZero() })
}

// appendJournalEntries appends the rejections as observations of the node named self. nowMillis is
// the current time on the journal's clock.
func (r *certRejections) appendJournalEntries(entries []journalEntry, self string, nowMillis int64) []journalEntry {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, rejection := range r.named {
		entry := rejection.asJournalEntry(ReasonCertificateRejected, self, nowMillis)
		if !rejection.isOwnCert {
			entry.Node, entry.By = entry.By, entry.Node
		}
		entries = append(entries, entry)
	}
	for _, rejection := range r.hosts {
		entries = append(entries, rejection.asJournalEntry(ReasonCertificateMismatch, self, nowMillis))
	}
	return entries
}

// asJournalEntry returns an observation about the node named self, with the peer in By.
func (r certRejection) asJournalEntry(reason ChangeReason, self string, nowMillis int64) journalEntry {
	entry := journalEntry{
		At: nowMillis - time.Since(r.lastAt).Milliseconds(), Span: millis32(r.lastAt.Sub(r.firstAt)),
		Times: r.count, Reason: reason, Node: self, By: r.peer,
	}
	if !r.resolvedAt.IsZero() {
		entry.Lasted = max(millis32(r.resolvedAt.Sub(r.firstAt)), 1)
	}
	return entry
}
