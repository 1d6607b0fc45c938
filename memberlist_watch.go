package memberlist

// This file implements the methods that observe a node and its cluster: the Changes and Views
// iterators, diagnostic snapshots, readiness (whether the node has settled), and metrics.

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// Changes returns an iterator that yields the current members, starting with the local node, and
// then each change: a node that joined, left, died or was updated (see [EventDelegate]). It is the
// simplest way to follow a cluster:
//
//	for change := range list.Changes(ctx) {
//		fmt.Println(change.Node.Name, "is", change.Node.State)
//	}
//
// A slow loop does not delay anything else. It receives the latest state of each member, and skips
// nodes that joined and left in the meantime. Suspicions are not reported, because a suspect is
// still a member; use an [EventReasonDelegate] to see them.
//
// Any number of loops can run concurrently. A loop ends when ctx ends or the node shuts down. It
// does not begin until Create has added the local node, so a loop that AttachMemberlist starts must
// run on a separate goroutine.
func (m *Memberlist) Changes(ctx context.Context) iter.Seq[Change] {
	return func(yield func(Change) bool) {
		ctx, cancel := m.lifecycle.withShutdown(ctx)
		defer cancel()
		if m.waitFor(ctx, m.lifecycle.started, ErrTimeout) != nil {
			return
		}
		var sub *subscriber
		m.engine.read(func(c *core, now instant) { sub = m.events.subscribe(c.currentMemberEvents(now)) })
		defer sub.unsubscribe()
		for m.lifecycle.abortReason(ctx) == nil {
			if change, ok := sub.next(); !ok {
				select {
				case <-sub.wake:
				case <-ctx.Done():
				}
			} else if !yield(change) {
				return
			}
		}
	}
}

// currentMemberEvents returns a join event for each current member, as if it had just joined.
func (ms *membership) currentMemberEvents(now instant) (all []event) {
	for _, record := range ms.appendRecords(now, nil) {
		if n := record.node; isMember(n.State) {
			change := Change{
				Node: n.withState(StateAlive), From: StateDead, New: true, By: n.Name, Incarnation: record.incarnation,
			}
			all = append(all, event{Change: change, kind: eventJoin})
		}
	}
	return all
}

// View is a member list for applications that use the members to place data, for example on a hash
// ring. Only names and addresses distinguish one View from another, whereas the views that nodes
// compare in the protocol also include metadata and incarnations.
type View struct {
	// Members holds the nodes that are alive or suspect, including the local node, sorted by name.
	// As in Memberlist.Members, the nodes are shared snapshots.
	Members []*Node

	// ID identifies the list. It is the same on all nodes whose lists have the same names and
	// addresses.
	ID uint64
}

// Views returns an iterator that yields the current member list, and then a new list whenever a
// member has joined, left, died or moved to another address:
//
//	for view := range list.Views(ctx, time.Second) {
//		place(view.Members)
//	}
//
// Changes are debounced, so a burst of them produces only one or two views. Views waits until
// nothing has changed for three quarters of interval, but for no longer than four intervals.
// Consecutive views are at least one interval apart. Metadata updates do not produce a view; an
// [EventDelegate] reports those.
//
// Nodes receive the same view at slightly different times, so treat the placement as a hint, not as
// a lock.
//
// Any number of loops can run concurrently. They begin and end like those of [Memberlist.Changes].
func (m *Memberlist) Views(ctx context.Context, interval time.Duration) iter.Seq[View] {
	return func(yield func(View) bool) {
		interval := min(interval, maxPeriod)
		ctx, cancel := m.lifecycle.withShutdown(ctx)
		defer cancel()
		if m.waitFor(ctx, m.lifecycle.started, ErrTimeout) != nil {
			return
		}
		var lastID uint64
		var yieldedAt time.Time
		for m.lifecycle.abortReason(ctx) == nil {
			// Get the channel before reading the list, so that no change is missed.
			changed := m.engine.viewChanged()
			if view := newView(m.Members()); yieldedAt.IsZero() || view.ID != lastID {
				lastID, yieldedAt = view.ID, time.Now()
				if !yield(view) {
					return
				}
			}
			select {
			case <-changed:
				m.debounceView(ctx, interval, yieldedAt)
			case <-ctx.Done():
			}
		}
	}
}

// debounceView waits until Views may yield the next view, given that it yielded the previous one at
// yieldedAt.
func (m *Memberlist) debounceView(ctx context.Context, interval time.Duration, yieldedAt time.Time) {
	deadline := time.After(4 * interval)
	for {
		select {
		case <-m.engine.viewChanged():
		case <-time.After(max(interval*3/4, interval-time.Since(yieldedAt))):
			return
		case <-deadline:
			return
		case <-ctx.Done():
			return
		}
	}
}

// newView sorts members by name, in place, and returns them as a View.
func newView(members []*Node) View {
	v := View{Members: members}
	slices.SortFunc(members, func(a, b *Node) int { return strings.Compare(a.Name, b.Name) })
	for _, n := range members {
		v.ID ^= hashStep(hashAddress(hashBytes(0, n.Name), n), uint64(n.Port))
	}
	return v
}

// Snapshot returns everything that the local node knows about each member, and about each node that
// died or left within about the last Config.GossipToTheDeadTime. The result is a consistent
// snapshot, sorted by name. It is intended for diagnostics; [Memberlist.Members] is cheaper.
func (m *Memberlist) Snapshot() []NodeStatus {
	all := m.preallocStatuses()
	m.engine.read(func(c *core, now instant) { all = c.appendStatuses(all, m.engine.wallEpoch(now)) })
	for i := range all {
		all[i].Node = *cloneNode(&all[i].Node)
	}
	slices.SortFunc(all, func(a, b NodeStatus) int { return strings.Compare(a.Node.Name, b.Node.Name) })
	return all
}

// preallocStatuses returns an empty slice with capacity for all nodes, so that filling it does not
// allocate while the node's lock is held.
func (m *Memberlist) preallocStatuses() []NodeStatus {
	const headroom = 64 // for nodes that join in the meantime
	return make([]NodeStatus, 0, int(m.engine.view.clusterSize.Load())+headroom)
}

// Lost returns the dead nodes that the local node is still trying to reconnect to, sorted by name.
// Reconnect attempts last for Config.ReconnectTimeout, unless [Memberlist.Forget] ends them sooner.
//
// In each result, Since is when the node died, LastAck is when it last responded to the local node,
// Accusers names the node that declared it dead, and Deadline is when the reconnect attempts end.
func (m *Memberlist) Lost() []NodeStatus {
	var all []NodeStatus
	m.engine.read(func(c *core, now instant) { all = c.lostStatuses(now, m.engine.wallEpoch(now)) })
	return all
}

// SettleOptions defines when a node counts as settled; see [Memberlist.WaitSettled]. The zero value
// selects the defaults.
type SettleOptions struct {
	// MinMembers is the required number of members, including the local node. A value below 1 means
	// 1.
	MinMembers int

	// Quiet is how long the local node must have known the cluster. All of the following must hold
	// throughout that time:
	//
	//   - The node knows at least MinMembers members.
	//   - It does not learn from a peer about members that it had missed.
	//   - It does not see a peer whose view differs from its own, other than by recent membership
	//     updates.
	//
	// The node compares views when a peer acks a probe, so a period shorter than twice
	// Config.ProbeInterval may pass without any ack.
	//
	// Zero or less means the longest of twice Config.ProbeInterval, ten times
	// Config.GossipInterval, and one second.
	Quiet time.Duration
}

// WaitSettled waits until the local node has settled, which means that it knows a cluster of at
// least o.MinMembers members and has known it for o.Quiet. The cluster does not have to stop
// changing: once the node knows its peers, metadata updates and later joins and leaves do not delay
// it.
//
// A node that has peers and a [Delegate] also waits until it has received the cluster's user state
// and MergeRemoteState has returned. A node that is alone cannot know that it is missing anything,
// so set o.MinMembers to at least 2 if a node may restart without seeds.
//
// A node that is alone and has Seeds, a SeedSource or a PeersFile does not settle until it has
// tried them once. A name that cannot be resolved delays this, for up to 30 seconds after Create.
//
// A settled node stays settled until it leaves, even if members disappear. WaitSettled then returns
// immediately, and [Memberlist.Settled] remains true. Use [Memberlist.NumMembers] for the current
// cluster size.
//
// The views of two nodes can differ permanently, for example if one of them rejects a member that
// the other accepts. WaitSettled ignores such a difference once a state exchange has failed to
// change anything, and at the latest after the time between two periodic push/pulls. It does not
// wait for hashicorp/memberlist nodes, because it cannot compare views with them.
//
// If ctx ends first, the error reports the number of members, and matches [ErrTimeout] if the
// deadline passed. WaitSettled returns [ErrLeft] after Leave, and [ErrShutdown] after Shutdown.
func (m *Memberlist) WaitSettled(ctx context.Context, o SettleOptions) error {
	if err := m.lifecycle.checkRunning(); err != nil {
		return err
	}
	m.log.warnSuspiciousDurations(&o)
	ctx, cancel := m.lifecycle.withShutdown(ctx)
	defer cancel()
	o = m.settle.withDefaults(o)
	m.settle.waitOptions.Store(&o)
	return m.settle.wait(ctx, o)
}

// Settled reports whether the local node has settled, using the options from the latest call to
// [Memberlist.WaitSettled], or the defaults if there was no such call. It never blocks.
//
// Once Settled is true for a set of options, it remains true for those options until Leave or
// Shutdown, whatever happens to other members, and WaitSettled returns immediately. In a readiness
// probe, the failure of one member therefore does not make the others unready.
//
// [Memberlist.SettledBy] takes explicit options, and [Memberlist.ReadyHandler] serves readiness
// probes.
func (m *Memberlist) Settled() bool { return m.settle.isSettled(*m.settle.waitOptions.Load()) }

// SettledBy is like [Memberlist.Settled], but uses o instead of the options from WaitSettled. Pass
// the same options in every call.
func (m *Memberlist) SettledBy(o SettleOptions) bool {
	return m.settle.isSettled(m.settle.withDefaults(o))
}

// ReadyHandler returns an HTTP handler for readiness probes, such as those of Kubernetes. It
// responds with status 200 if [Memberlist.SettledBy] is true for o, and with 503 otherwise.
func (m *Memberlist) ReadyHandler(o SettleOptions) http.Handler {
	m.log.warnSuspiciousDurations(&o)
	o = m.settle.withDefaults(o)
	m.settle.handlerOptions.Store(&o)
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Cache-Control", "no-store")
		if reason := m.settle.unsettledReason(o); reason != "" {
			http.Error(w, "the members have not settled: "+reason, http.StatusServiceUnavailable)
			return
		}
		fmt.Fprintln(w, "ready")
	})
}

// settleTracker decides whether the local node has settled, and remembers the options for which it
// has.
type settleTracker struct {
	nodeDeps
	engine         *engine
	initialState   *initialState
	defaultQuiet   time.Duration                 // default for SettleOptions.Quiet
	waitOptions    atomic.Pointer[SettleOptions] // from the latest WaitSettled
	handlerOptions atomic.Pointer[SettleOptions] // from the latest ReadyHandler, or nil

	mu struct {
		sync.Mutex
		// settled holds the options for which the node has settled. Each value is the time at which
		// the node became a member, so leaving and rejoining invalidates the entry.
		settled map[SettleOptions]instant
	}
}

// maxSettledOptions is the maximum number of distinct options for which a settleTracker remembers
// that the node has settled. Callers should use only a few.
const maxSettledOptions = 1000

func newSettleTracker(deps nodeDeps, e *engine, state *initialState) *settleTracker {
	st := &settleTracker{
		nodeDeps: deps, engine: e, initialState: state,
		defaultQuiet: max(10*deps.config.GossipInterval, 2*deps.config.ProbeInterval, time.Second),
	}
	defaults := st.withDefaults(SettleOptions{})
	st.waitOptions.Store(&defaults)
	st.mu.settled = make(map[SettleOptions]instant)
	return st
}

// wait polls until the node has settled for o. It fails if the node leaves or shuts down, or if ctx
// ends.
func (s *settleTracker) wait(ctx context.Context, o SettleOptions) error {
	for {
		v := s.view(o)
		switch {
		case s.lifecycle.isShutdown():
			return ErrShutdown
		case v.left:
			return ErrLeft
		case s.isSettled(o):
			return nil
		}
		// If only the user state is missing, look again soon.
		wait := cmp.Or(o.timeToSettle(v), min(s.config.gossipPeriod(), o.Quiet))
		if !sleepContext(ctx, wait) && !s.lifecycle.isShutdown() {
			return waitError(ctx, s.timeoutError(o))
		}
	}
}

// awaitingUserState is the reason why a node that knows the members has not settled.
const awaitingUserState = "the user state has not arrived yet"

// timeoutError returns the error for a wait that timed out, whatever the node was waiting for.
func (s *settleTracker) timeoutError(o SettleOptions) error {
	err := o.timeoutError(s.view(o))
	if !s.initialState.request() {
		return fmt.Errorf("%w, %s", err, awaitingUserState)
	}
	return err
}

// isSettled reports whether the node has settled for o, and remembers a positive result for as long
// as the node remains a member.
func (s *settleTracker) isSettled(o SettleOptions) bool {
	var since instant
	var inCluster bool
	s.engine.read(func(c *core, _ instant) { since, inCluster = c.memberSince() })
	if !inCluster || s.lifecycle.isShutdown() {
		return false
	}
	s.mu.Lock()
	settledSince, known := s.mu.settled[o]
	s.mu.Unlock()
	if known && settledSince == since { // the common case, which avoids scanning all members
		return true
	}
	if v := s.view(o); v.left || v.joinedAt != since || o.timeToSettle(v) > 0 {
		return false
	}
	if !s.initialState.request() {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.mu.settled) >= maxSettledOptions {
		clear(s.mu.settled)
	}
	s.mu.settled[o] = since
	return true
}

// unreadyReason returns the reason why a readiness probe would fail, or "" if it would succeed. If
// there is no ReadyHandler, it uses the options from WaitSettled.
func (s *settleTracker) unreadyReason() string {
	return s.unsettledReason(*cmp.Or(s.handlerOptions.Load(), s.waitOptions.Load()))
}

// unsettledReason returns the reason why the node has not settled for o, or "" if it has.
func (s *settleTracker) unsettledReason(o SettleOptions) string {
	if s.isSettled(o) {
		return ""
	}
	switch v := s.view(o); {
	case s.lifecycle.checkRunning() != nil:
		return "this node is not running"
	case v.left:
		return "this node has left"
	case v.numMembers < o.MinMembers:
		return fmt.Sprintf("%s of %d", plural(v.numMembers, "member"), o.MinMembers)
	case v.awaitingSeeds:
		return "no seed has responded yet"
	case o.timeToSettle(v) == 0:
		return awaitingUserState
	}
	return "the members changed a moment ago"
}

// withDefaults returns o with the defaults filled in. It enforces a minimum for Quiet, because
// waiters poll at that interval.
func (s *settleTracker) withDefaults(o SettleOptions) SettleOptions {
	o.MinMembers = max(o.MinMembers, 1)
	if o.Quiet <= 0 {
		o.Quiet = s.defaultQuiet
	}
	o.Quiet = max(o.Quiet, minPeriod)
	return o
}

// view returns the core's report on how long the local node has known the cluster.
func (s *settleTracker) view(o SettleOptions) (v viewAge) {
	s.engine.read(func(c *core, now instant) { v = c.viewAge(now, o.MinMembers) })
	return v
}

// timeToSettle returns the minimum time until the node can settle, or 0 if it has settled. A caller
// can sleep that long without missing anything: if there are too few members, the quiet period
// starts only when there are enough.
func (o SettleOptions) timeToSettle(v viewAge) time.Duration {
	if v.numMembers < o.MinMembers || v.awaitingSeeds {
		return o.Quiet
	}
	quietLeft := o.Quiet - v.sinceDiscovery
	return max(quietLeft, min(o.Quiet-v.sinceMismatch, quietLeft+v.pushPullInterval), 0)
}

// timeoutError returns the error for a wait that timed out before the node settled.
func (o SettleOptions) timeoutError(v viewAge) error {
	differed := ""
	if v.sinceMismatch < v.sinceChange {
		differed = fmt.Sprintf(", a member had a different view %v ago", v.sinceMismatch.Round(time.Millisecond))
	}
	return newKindError(ErrTimeout,
		"timeout waiting for the members to settle: found %d, need %d, the last change was %v ago%s",
		v.numMembers, o.MinMembers, v.sinceChange.Round(time.Millisecond), differed)
}

// Metrics returns the node's counters, accumulated since Create, and the current values of its
// gauges. Metrics with the same name are adjacent. It works with or without Config.MetricSink, and
// may be called after Shutdown. It waits only for locks that are held for microseconds.
func (m *Memberlist) Metrics() []Metric {
	all := make([]Metric, 0, 64)
	m.EachMetric(func(name, help, kind, unit string, value float64, labels []string) {
		all = append(all, Metric{name, help, kind, unit, value, labels})
	})
	return all
}

// EachMetric calls yield with the fields of each [Metric], on the calling goroutine. Its signature
// uses only built-in types, so that a package can accept a Memberlist through an interface without
// importing this package. The Prometheus and OpenTelemetry collectors do this.
//
// If Config.Transport also has an EachMetric method, its metrics are included.
func (m *Memberlist) EachMetric(yield func(name, help, kind, unit string, value float64, labels []string)) {
	put := func(name, help, kind, unit string, value float64, label ...string) {
		yield("memberlist_"+name, help, kind, unit, value, m.meter.labelsWith(label))
	}
	for c, facts := range counterDescs {
		value := float64(m.meter.counts[c].Load())
		if facts.unit == "seconds" {
			value /= 1e9
		}
		put(facts.name, facts.help, "counter", facts.unit, value)
	}
	const dropHelp = "Messages and other items dropped because they were invalid or a queue was full."
	for i, kind := range dropKinds {
		put("dropped_total", dropHelp, "counter", "", float64(m.meter.dropped[i].Load()), "kind", kind)
	}
	// Add an empty entry, because collectors need the metric to exist before the first warning.
	for _, w := range append(m.log.lastWarnings(), logWindow{event: new(logEvent)}) {
		put("warnings_total", "Warnings and errors in the log.",
			"counter", "", float64(w.numWarnings), "kind", w.event.kind)
	}
	m.eachGauge(func(name, help, unit string, value float64, label ...string) {
		put(name, help, "gauge", unit, value, label...)
	})
	type source interface {
		EachMetric(func(name, help, kind, unit string, value float64, labels []string))
	}
	if t, ok := m.config.Transport.(source); ok {
		t.EachMetric(yield)
	}
}

// eachGauge calls put with the current value of each gauge.
func (m *Memberlist) eachGauge(put func(name, help, unit string, value float64, label ...string)) {
	up := 1.0
	if m.lifecycle.isShutdown() {
		up = 0
	}
	var members [4]int
	m.engine.read(func(c *core, _ instant) { members = c.countByState() })
	for state, n := range members {
		put("members", "Members and recently gone nodes, by state, this node included.",
			"", float64(n), "state", NodeStateType(state).String())
	}
	put("lost", "Dead members that this node is still trying to reconnect to.", "", float64(len(m.Lost())))
	put("view", "Identifier of the member list; equal on nodes that see the same members.",
		"", float64(newView(m.Members()).ID>>12))
	put("health_score", "Local health score (Lifeguard); 0 is healthy.", "", float64(m.GetHealthScore()))
	put("health_score_max", "The highest value of the health score.", "", float64(m.config.AwarenessMaxMultiplier-1))
	put("up", "1 from Create to Shutdown, 0 after that.", "", up)
	put("start_time_seconds", "When the node was created, in seconds since 1970.",
		"seconds", unixSeconds(m.engine.epoch))
	put("broadcast_queue", "Membership updates that this node is still retransmitting.",
		"", float64(m.broadcasts.NumQueued()))
	put("events_waiting", "Events queued for the EventDelegate.", "", float64(m.events.numQueued()))
	put("user_messages_waiting", "Packets with user messages queued for the Delegate.",
		"", float64(m.inbound.users.queue.numPending.Load()))
	put("packets_waiting", "Packets queued for a transport whose writes block.",
		"", float64(m.outbound.numQueuedPackets()))
	put("streams_open", "Open streams.", "", float64(m.streams.numOpen.Load()))
	put("streams_memory_bytes", "Memory that streams hold beyond their base allowance.",
		"bytes", float64(m.streams.memory.inUse()))
	put("push_pull_sent_size_bytes", "Approximate size of this node's state in a push/pull.",
		"bytes", float64(m.meter.localStateSize.Load()))
	put("push_pull_last_success_seconds", "Unix time of the last successful push/pull or delta sync, or 0.",
		"seconds", unixSeconds(m.streams.lastExchangeAt()))
	// Report when each key was last used, so that a single query across all nodes shows whether a
	// key can be removed.
	keys := m.KeyringStatus()
	if len(keys) == 0 {
		// Collectors need the same metrics before and after the first key is added.
		keys = []KeyStatus{{}}
	}
	for _, key := range keys {
		put("key_last_used_seconds", "Unix time at which a key last decrypted a message, or 0.",
			"seconds", unixSeconds(key.LastUsed()), "key", key.Fingerprint)
	}
}
