package node

// This file implements a test application that replicates broadcasts and records callbacks.

import (
	"bytes"
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"
)

// The ways in which a broadcast can reach a node.
const (
	ByGossip = "gossip" // as a user message
	ByState  = "state"  // in the user state of a push/pull
	Own      = "own"    // sent by this node
)

// The first byte of a user message is its type.
const (
	broadcastTag = "B"
	directTag    = "D"
)

// App is a node's application. It replicates broadcasts in the usual way: each node rebroadcasts
// those that are new to it, and push/pull transfers all known broadcasts. It also records the
// library's callbacks. All methods are safe for concurrent use.
type App struct {
	// The exported settings must be assigned before Start.
	RejectMerge func(others []Member) error
	RejectAlive func(Member) error
	AckPayload  []byte // if not nil, the node has a ping delegate
	Before      func() // called at the start of each callback that may block; may be nil
	Log         Log

	mu         sync.Mutex
	meta       string
	state      []byte // the first part of the user state
	queue      func(msg []byte)
	ended      bool
	broadcasts map[string]string // how each broadcast was received, by text
	direct     map[string]int
	queued     map[string]int // number of Finished calls for each queued message
	events     []Event
	conflicts  []string
	acks       []Ack
	states     []State
	view       map[string]Member // each member as of its latest event
}

// Event is one call of the event delegate.
type Event struct {
	Kind string // "join", "leave" or "update"
	Node Member
	At   time.Time
}

// Ack records one call of the ping delegate.
type Ack struct {
	From    string
	RTT     time.Duration
	Payload string
}

// State is a received user state.
type State struct {
	Prefix string // the value that the sender passed to SetState
	Join   bool
}

// SetMeta sets the metadata that NodeMeta returns from now on.
func (a *App) SetMeta(meta string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.meta = meta
}

// SetState sets the prefix of the user state that is sent from now on.
func (a *App) SetState(prefix string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.state = []byte(prefix)
}

// Configure installs a as the application in a node's options. An App serves only one node.
func (a *App) Configure(o *Options) {
	a.broadcasts, a.view = map[string]string{}, map[string]Member{}
	a.direct, a.queued = map[string]int{}, map[string]int{}
	o.Log = &a.Log
	o.Callbacks = Callbacks{
		Delegate: a, Changed: a.Changed, Conflicted: a.Conflicted, Seen: a.Seen, Finished: a.Finished,
		RejectMerge: a.RejectMerge, RejectAlive: a.RejectAlive,
		AckPayload: a.AckPayload, PingCompleted: a.PingCompleted,
		Started: func(n Node) {
			a.mu.Lock()
			defer a.mu.Unlock()
			a.queue = n.Queue
		},
	}
}

// Start starts a node with a as its application.
func (a *App) Start(lib Library, o Options) (Node, error) {
	a.Configure(&o)
	return lib.Start(o)
}

// Direct encodes a direct message, which is addressed to a single node.
func Direct(text string) []byte { return []byte(directTag + text) }

// Broadcast sends text to all nodes through the queue.
func (a *App) Broadcast(text string) { a.recordBroadcast(text, Own) }

// recordBroadcast records a broadcast and queues it for gossip if it is new and did not arrive by
// push/pull. It calls the queue without holding the lock, because the queue may call back.
func (a *App) recordBroadcast(text, how string) {
	msg := broadcastTag + text
	a.mu.Lock()
	_, known := a.broadcasts[text]
	if !known {
		a.broadcasts[text] = how
	}
	send := !known && how != ByState && a.queue != nil
	if send {
		a.queued[msg] = 0
	}
	a.mu.Unlock()
	if send {
		a.queue([]byte(msg))
	}
}

// Finished records that the queue is done with a message.
func (a *App) Finished(msg []byte) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.queued[string(msg)]++
}

// Queued returns all messages that were queued, with the number of calls of Finished for each.
func (a *App) Queued() map[string]int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return maps.Clone(a.queued)
}

// before calls Before, if it is set.
func (a *App) before() {
	if a.Before != nil {
		a.Before()
	}
}

// NodeMeta returns the metadata. Like NotifyMsg, LocalState and MergeRemoteState, it has the
// signature that the Delegate interfaces of both libraries require.
func (a *App) NodeMeta(limit int) []byte {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.meta == "" {
		return nil
	}
	return []byte(a.meta[:min(limit, len(a.meta))])
}

// NotifyMsg handles a user message.
func (a *App) NotifyMsg(msg []byte) {
	a.before()
	if text, is := strings.CutPrefix(string(msg), broadcastTag); is {
		a.recordBroadcast(text, ByGossip)
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.direct[strings.TrimPrefix(string(msg), directTag)]++
}

// LocalState returns the prefix, a zero byte, and all known broadcasts.
func (a *App) LocalState(bool) []byte {
	a.before()
	a.mu.Lock()
	defer a.mu.Unlock()
	texts := make([]string, 0, len(a.broadcasts))
	for text := range a.broadcasts {
		texts = append(texts, text)
	}
	list, err := json.Marshal(texts)
	if err != nil {
		panic(err) // marshaling strings cannot fail
	}
	return bytes.Join([][]byte{a.state, list}, []byte{0})
}

// MergeRemoteState handles the result of another node's LocalState.
func (a *App) MergeRemoteState(buf []byte, join bool) {
	a.before()
	prefix, list, _ := bytes.Cut(buf, []byte{0})
	var texts []string
	if err := json.Unmarshal(list, &texts); err != nil {
		a.Log.Write([]byte("[ERR] test: user state: " + err.Error() + "\n"))
	}
	for _, text := range texts {
		a.recordBroadcast(text, ByState)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.states = append(a.states, State{Prefix: string(prefix), Join: join})
}

// End marks the node as killed. Later events, such as those from suspicion timers that are still
// running, are not recorded.
func (a *App) End() {
	a.Log.end()
	a.mu.Lock()
	defer a.mu.Unlock()
	a.ended = true
}

// Changed records an event.
func (a *App) Changed(kind string, m Member) {
	a.before()
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.ended {
		return
	}
	a.view[m.Name] = m
	a.events = append(a.events, Event{Kind: kind, Node: m, At: time.Now()})
}

// Seen returns a member as of its latest event. If there was no event, only the name is set.
func (a *App) Seen(name string) Member {
	a.mu.Lock()
	defer a.mu.Unlock()
	if m, ok := a.view[name]; ok {
		return m
	}
	return Member{Name: name}
}

// Conflicted records a name conflict.
func (a *App) Conflicted(existing, other Member) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.conflicts = append(a.conflicts, existing.Name+" "+existing.Addr+" "+other.Addr)
}

// PingCompleted records a completed ping.
func (a *App) PingCompleted(from string, rtt time.Duration, payload []byte) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.acks = append(a.acks, Ack{From: from, RTT: rtt, Payload: string(payload)})
}

// Received returns how a broadcast was received, or "" if it was not.
func (a *App) Received(text string) string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.broadcasts[text]
}

// ByGossip returns the number of broadcasts that were received by gossip.
func (a *App) ByGossip() int {
	a.mu.Lock()
	defer a.mu.Unlock()
	count := 0
	for _, how := range a.broadcasts {
		if how == ByGossip {
			count++
		}
	}
	return count
}

// Broadcasts returns the number of known broadcasts.
func (a *App) Broadcasts() int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return len(a.broadcasts)
}

// DirectCount returns how often a direct message was received.
func (a *App) DirectCount(text string) int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.direct[text]
}

// Events returns the events about the named node, or all events if name is empty.
func (a *App) Events(name string) []Event {
	a.mu.Lock()
	defer a.mu.Unlock()
	var events []Event
	for _, e := range a.events {
		if name == "" || e.Node.Name == name {
			events = append(events, e)
		}
	}
	return events
}

// Conflicts returns each name conflict as the name, the existing address and the other address,
// separated by spaces.
func (a *App) Conflicts() []string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Clone(a.conflicts)
}

// Acks returns the completed pings.
func (a *App) Acks() []Ack {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Clone(a.acks)
}

// States returns the received user states.
func (a *App) States() []State {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Clone(a.states)
}

// Log collects the lines of a node's log. The zero value is ready to use.
type Log struct {
	mu    sync.Mutex
	lines []string
	ended bool
}

func (l *Log) end() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.ended = true
}

// Write adds one line, as log.Logger writes it.
func (l *Log) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.ended {
		return len(p), nil
	}
	l.lines = append(l.lines, strings.TrimRight(string(p), "\n"))
	return len(p), nil
}

// Lines returns the lines from the given index on.
func (l *Log) Lines(from int) []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.lines[min(from, len(l.lines)):])
}

// String returns all lines.
func (l *Log) String() string { return strings.Join(l.Lines(0), "\n") }

// Len returns the number of lines.
func (l *Log) Len() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.lines)
}
