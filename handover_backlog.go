package memberlist

// This file tracks the broadcasts that a node has taken over but has not delivered yet. Their
// sender may have exited, so the node must pass them on or deliver them if it leaves too.
//
// A node acks such broadcasts because its sender's Close would otherwise time out whenever
// NotifyMsg needs more than five seconds for them, as with 300 messages of 20 ms.

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"
)

var errBacklogUndelivered = errors.New("timeout while passing the broadcasts of a former member to NotifyMsg")

// handoverBacklog holds the handed-over messages for which NotifyMsg has not returned.
type handoverBacklog struct {
	mu           sync.Mutex
	requests     []*handedMessages // in the order of arrival
	current      []byte            // the message that NotifyMsg is handling, or nil
	numDelivered uint64            // messages for which NotifyMsg has returned
}

// add begins to track the messages of a request.
func (b *handoverBacklog) add(msgs *handedMessages) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.requests = append(b.requests, msgs)
}

// remove stops tracking a request that has been delivered, or could not be queued.
func (b *handoverBacklog) remove(msgs *handedMessages) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.requests = slices.DeleteFunc(b.requests, func(m *handedMessages) bool { return m == msgs })
}

// beginDelivery returns the next message of a request. The caller must pass it to NotifyMsg, and
// then call endDelivery.
func (b *handoverBacklog) beginDelivery(msgs *handedMessages) []byte {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.current, msgs.waiting, _ = msgs.waiting.cut()
	// The application may keep the message, which must not retain the whole list.
	return slices.Clone(b.current)
}

// endDelivery records that NotifyMsg has returned.
func (b *handoverBacklog) endDelivery() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.current = nil
	b.numDelivered++
}

// backlogProgress is a snapshot of the delivery of a handoverBacklog.
type backlogProgress struct {
	numDelivered uint64 // messages for which NotifyMsg has returned
	inCallback   bool   // NotifyMsg is handling a message
	hasWaiting   bool   // some messages have not been passed to NotifyMsg
}

func (b *handoverBacklog) progress() backlogProgress {
	b.mu.Lock()
	defer b.mu.Unlock()
	return backlogProgress{
		numDelivered: b.numDelivered,
		inCallback:   b.current != nil,
		hasWaiting:   slices.ContainsFunc(b.requests, func(m *handedMessages) bool { return len(m.waiting) > 0 }),
	}
}

// lists returns the messages for which NotifyMsg has not returned, oldest first.
func (b *handoverBacklog) lists() (lists []messageList) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.current != nil {
		lists = append(lists, messageList(nil).add(b.current))
	}
	for _, request := range b.requests {
		lists = append(lists, request.waiting)
	}
	return lists
}

// distinctMessages returns the backlog without duplicates, which would otherwise multiply as it
// passes from leaver to leaver.
func (b *handoverBacklog) distinctMessages() (msgs []string) {
	seen := make(map[string]bool)
	for _, list := range b.lists() {
		for msg, rest, ok := list.cut(); ok; msg, rest, ok = rest.cut() {
			if text := string(msg); !seen[text] {
				seen[text] = true
				msgs = append(msgs, text)
			}
		}
	}
	return msgs
}

// drain waits until the backlog has been delivered. It stops after callbackTimeout without
// progress, because NotifyMsg may be the caller, and fails if a message has not been passed to
// NotifyMsg.
func (b *handoverBacklog) drain(ctx context.Context) error {
	last := b.progress()
	progressAt := time.Now()
	for (last.hasWaiting || last.inCallback) && ctx.Err() == nil && time.Since(progressAt) < callbackTimeout {
		sleepContext(ctx, handoverPollInterval)
		if current := b.progress(); current != last {
			last = current
			progressAt = time.Now()
		}
	}
	switch {
	case !last.hasWaiting:
		return nil
	case ctx.Err() != nil:
		return waitError(ctx, errBacklogUndelivered)
	}
	return newKindError(ErrTimeout, "%w", errBacklogUndelivered)
}
