package memberlist

// This file records the peers that were rejected because of a key or a certificate, so that the
// journal and the status page can name the cause. The records are kept outside the journal, because
// unauthenticated senders must not be able to evict its entries.

import (
	"errors"
	"slices"
	"sync"
	"time"
)

// maxRejectedHosts is the length of a list of rejected peers whose names are unknown.
const maxRejectedHosts = 8

// rejection summarizes the consecutive rejections between the local node and one peer.
type rejection struct {
	peer            string // the peer's name or, if that is unknown, its host
	isByPeer        bool   // whether the peer rejected the local node, rather than the reverse
	firstAt, lastAt time.Time
	count           uint32
	resolvedAt      time.Time // when a connection with the peer next succeeded; zero if none has
}

// rejectionList holds the latest rejections. It is safe for concurrent use.
type rejectionList struct {
	mu      sync.Mutex
	entries []rejection // least recent first
}

// add counts one occurrence of entry, and keeps at most limit entries.
func (l *rejectionList) add(limit int, entry rejection) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	entry.firstAt = now
	i := slices.IndexFunc(l.entries, func(other rejection) bool {
		return other.peer == entry.peer && other.isByPeer == entry.isByPeer && other.resolvedAt.IsZero()
	})
	if i >= 0 {
		entry = l.entries[i]
		l.entries = slices.Delete(l.entries, i, i+1)
	} else if len(l.entries) == limit {
		l.entries = slices.Delete(l.entries, 0, 1)
	}
	entry.lastAt = now
	entry.count++
	l.entries = append(l.entries, entry)
}

// resolve records that a connection with peer has succeeded.
func (l *rejectionList) resolve(peer string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i := range l.entries {
		if entry := &l.entries[i]; entry.peer == peer && entry.resolvedAt.IsZero() {
			entry.resolvedAt = time.Now()
		}
	}
}

// unresolved returns the rejections of peers with which no connection has succeeded since.
func (l *rejectionList) unresolved() []rejection {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(l.entries), func(entry rejection) bool { return !entry.resolvedAt.IsZero() })
}

// appendTo appends the rejections to the journal of the node named self, as observations with the
// given reason.
func (l *rejectionList) appendTo(journal *journalSnapshot, reason ChangeReason, self string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, r := range l.entries {
		entry := journalEntry{
			At: journal.Now - time.Since(r.lastAt).Milliseconds(), Span: millis32(r.lastAt.Sub(r.firstAt)),
			Times: r.count, Reason: reason, Node: self, By: r.peer,
		}
		if reason == ReasonCertificateRejected && !r.isByPeer { // the entry is about the holder
			entry.Node, entry.By = entry.By, entry.Node
		}
		if !r.resolvedAt.IsZero() {
			entry.Lasted = max(millis32(r.resolvedAt.Sub(r.firstAt)), 1)
		}
		journal.Notes = append(journal.Notes, entry)
	}
}

// keyRejections lists the hosts that were most recently rejected for a key mismatch.
type keyRejections struct{ rejectionList }

// record notes that opening a stream from host failed with err, after size bytes of its message
// were received. It ignores errors that are unrelated to keys, and messages too short to hold a
// node's state: those come from [Peek] and [PeekJournal], whose callers get the error themselves.
func (r *keyRejections) record(host string, size int, err error) {
	if isKeyMismatch(err) && size > frameHeaderLen+boxOverhead+len(journalRequest()) {
		r.add(maxRejectedHosts, rejection{peer: truncateText(host)})
	}
}

// isKeyMismatch reports whether err means that the keys of two nodes do not match.
func isKeyMismatch(err error) bool {
	return errors.Is(err, ErrDecrypt) || errors.Is(err, ErrEncrypted) || errors.Is(err, ErrNotEncrypted)
}
