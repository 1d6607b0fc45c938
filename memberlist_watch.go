package memberlist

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

// View is a list of members for programs that place data by it, as on a hash ring.
type View struct {
	// Members are the nodes that are alive or suspect, this node included, in the order of their names. They are
	// snapshots, as those of Memberlist.Members.
	Members []*Node

	// ID is equal on all nodes whose lists have the same names and addresses.
	ID uint64
}

// Changes returns the present members, this node first, and then each change: a node that joined, left or died, or an
// update (see [EventDelegate]). It is the simplest way to follow a cluster:
//
//	for change := range list.Changes(ctx) {
//		fmt.Println(change.Node.Name, "is", change.Node.State)
//	}
//
// A loop that is slow holds nobody up. It gets the newest state of each member, and nothing of a node that came and went
// in the meantime. A suspect is still a member, so only an [EventReasonDelegate] is told of suspicions. The loop ends with
// ctx and with Shutdown. Any number of loops can run. It begins when Create has
// introduced the node, so AttachMemberlist has to start it on a goroutine.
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

// currentMemberEvents returns the members as if they had just joined.
func (ms *membership) currentMemberEvents(now instant) (all []event) {
	for _, record := range ms.appendRecords(now, nil) {
		if n := record.node; isMember(n.State) {
			change := Change{Node: n.withState(StateAlive), From: StateDead, New: true, By: n.Name, Incarnation: record.incarnation}
			all = append(all, event{Change: change, kind: eventJoin})
		}
	}
	return all
}

// Views returns the present list of members, and then each time that it has changed the new one. It waits until nothing
// has changed for three quarters of an interval, but at most for four intervals, so many changes together are one view
// or two. No two views are less than an interval apart.
//
//	for view := range list.Views(ctx, time.Second) {
//		place(view.Members)
//	}
//
// A change is a member that joined, left, died or moved to another address. Metadata does not count; the EventDelegate
// is told of it. Nodes get the same view at slightly different times, so placement is a hint and not a lock. The loop
// ends with ctx and with Shutdown. Any number of loops can run. Like [Memberlist.Changes], the
// loop begins once Create has added the local node.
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
			changed := m.engine.viewChanged() // before the list is read, so that no change is missed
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

// debounceView waits until the next view may be shown.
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

func newView(members []*Node) View {
	v := View{Members: members}
	slices.SortFunc(members, func(a, b *Node) int { return strings.Compare(a.Name, b.Name) })
	for _, n := range members {
		v.ID ^= hashStep(hashAddress(hashBytes(0, n.Name), n), uint64(n.Port))
	}
	return v
}

// Snapshot returns everything that this node knows about every node: the members, and the nodes that died or left and
// are still in the member table. The result is consistent and sorted by name. Snapshot is meant for diagnosis; Members
// is cheaper.
func (m *Memberlist) Snapshot() []NodeStatus {
	all := m.preallocStatuses()
	m.engine.read(func(c *core, now instant) { all = c.appendStatuses(all, m.engine.wallEpoch(now)) })
	for i := range all {
		all[i].Node = *cloneNode(&all[i].Node)
	}
	slices.SortFunc(all, func(a, b NodeStatus) int { return strings.Compare(a.Node.Name, b.Node.Name) })
	return all
}

// preallocStatuses returns an empty list with room for all nodes, so that no memory is allocated under the lock of the node.
func (m *Memberlist) preallocStatuses() []NodeStatus {
	const headroom = 64 // that join in the meantime
	return make([]NodeStatus, 0, int(m.engine.view.clusterSize.Load())+headroom)
}

// Lost returns the members that died and for which this node still searches, in the order of their names, for as long
// as Config.ReconnectTimeout. In the result, Since is when a node died, LastAck when it last answered this node,
// Accusers names who declared it dead, and Deadline is when the search for it ends. [Memberlist.Forget] ends it at
// once.
func (m *Memberlist) Lost() []NodeStatus {
	var all []NodeStatus
	m.engine.read(func(c *core, now instant) { all = c.lostStatuses(now, m.engine.wallEpoch(now)) })
	return all
}

// SettleOptions say when a node has settled. The zero value stands for the defaults.
type SettleOptions struct {
	// MinMembers is how many members there must be, including this node. Less than 1: 1.
	MinMembers int

	// Quiet is the time for which this node must have known the cluster: it has known MinMembers members, no other node
	// has told it of members that it missed, and none has shown that its view differs, except by news. Members show
	// their views when they answer probes. If Quiet is below twice Config.ProbeInterval, it may pass without an answer.
	// Zero or less: twice Config.ProbeInterval, ten times Config.GossipInterval or one second, whichever is longest.
	Quiet time.Duration
}

// WaitSettled waits until this node has settled: it knows the cluster, which has at least MinMembers members, and has
// known it for the time Quiet. If the node is alone and has Seeds, a SeedSource or a PeersFile, it has not settled
// until the library has tried these once. A name that cannot be looked up delays that, until half a minute after
// Create. A node that has settled stays so until it leaves: WaitSettled then returns at once, like
// [Memberlist.Settled], even if members have gone since. NumMembers says how many there are.
//
// The cluster may change all the time: metadata, and nodes that come or go later, do not hold up a node that knows the
// others.
//
// The views of two nodes can differ permanently, for example when one refuses a member that the other has. WaitSettled
// ignores such a difference once an exchange has changed nothing, and after the time between two periodic exchanges at
// the latest. Members that run hashicorp/memberlist do not show their views, so WaitSettled does not wait for them.
//
// If ctx ends first, the error says how many members there are; after a deadline errors.Is finds [ErrTimeout]. After
// Leave the error is [ErrLeft], after Shutdown [ErrShutdown].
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

// Settled reports whether this node has settled, according to the options of the latest call of
// [Memberlist.WaitSettled], or by the defaults if there was none. Once it is true for some options, it remains true for
// these until Leave or Shutdown, whatever happens to other members, and WaitSettled returns at once. So in a readiness
// probe, the death of one member does not make the others unready. It never blocks.
//
// [Memberlist.SettledBy] has options of its own, and [Memberlist.ReadyHandler] answers readiness probes.
func (m *Memberlist) Settled() bool { return m.settle.isSettled(*m.settle.waitOptions.Load()) }

// SettledBy is like [Memberlist.Settled] with options of its own, whatever WaitSettled was called with. Use the same
// ones at each call.
func (m *Memberlist) SettledBy(o SettleOptions) bool {
	return m.settle.isSettled(m.settle.withDefaults(o))
}

// ReadyHandler answers readiness probes, such as those of Kubernetes: with status 200 if [Memberlist.SettledBy] is true
// for the options, and with 503 if not.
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

type settleTracker struct {
	nodeDeps
	engine         *engine
	defaultQuiet   time.Duration                 // unless another time is asked for
	waitOptions    atomic.Pointer[SettleOptions] // of the latest WaitSettled
	handlerOptions atomic.Pointer[SettleOptions] // of the latest ReadyHandler; nil if there is none

	mu struct {
		sync.Mutex
		settled map[SettleOptions]instant // since when the node was a member when it settled by these
	}
}

func newSettleTracker(deps nodeDeps, e *engine) *settleTracker {
	st := &settleTracker{nodeDeps: deps, engine: e, defaultQuiet: max(10*deps.config.GossipInterval, 2*deps.config.ProbeInterval, time.Second)}
	defaults := st.withDefaults(SettleOptions{})
	st.waitOptions.Store(&defaults)
	st.mu.settled = make(map[SettleOptions]instant)
	return st
}

// withDefaults sets the defaults. Who waits looks again after the time of quiet, so it has a minimum.
func (s *settleTracker) withDefaults(o SettleOptions) SettleOptions {
	o.MinMembers = max(o.MinMembers, 1)
	if o.Quiet <= 0 {
		o.Quiet = s.defaultQuiet
	}
	o.Quiet = max(o.Quiet, minPeriod)
	return o
}

// timeToSettle returns the minimum time until the node has settled, or 0 if it has. A caller that checks again after that time
// misses nothing: if there are too few members, the quiet time begins when there are enough.
func (o SettleOptions) timeToSettle(v viewAge) time.Duration {
	if v.numMembers < o.MinMembers || v.awaitingSeeds {
		return o.Quiet
	}
	quietLeft := o.Quiet - v.sinceDiscovery
	return max(quietLeft, min(o.Quiet-v.sinceMismatch, quietLeft+v.pushPullInterval), 0)
}

func (s *settleTracker) view(o SettleOptions) (v viewAge) {
	s.engine.read(func(c *core, now instant) { v = c.viewAge(now, o.MinMembers) })
	return v
}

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
		if !sleepContext(ctx, o.timeToSettle(v)) && !s.lifecycle.isShutdown() {
			return waitError(ctx, o.timeoutError(s.view(o)))
		}
	}
}

// timeoutError returns the error for a view that has not settled.
func (o SettleOptions) timeoutError(v viewAge) error {
	differed := ""
	if v.sinceMismatch < v.sinceChange {
		differed = fmt.Sprintf(", a member had a different view %v ago", v.sinceMismatch.Round(time.Millisecond))
	}
	return newKindError(ErrTimeout, "timeout waiting for the members to settle: %d of %d are there, the last change was %v ago%s",
		v.numMembers, o.MinMembers, v.sinceChange.Round(time.Millisecond), differed)
}

// maxSettledOptions is for how many options it is remembered that the node has settled. Callers should use few.
const maxSettledOptions = 1000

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
	if known && settledSince == since { // the usual case, in which nobody looks at all members
		return true
	}
	if v := s.view(o); v.left || v.joinedAt != since || o.timeToSettle(v) > 0 {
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

// unreadyReason says why a readiness probe fails, or nothing if it succeeds. Without a ReadyHandler, the options of
// WaitSettled count.
func (s *settleTracker) unreadyReason() string {
	return s.unsettledReason(*cmp.Or(s.handlerOptions.Load(), s.waitOptions.Load()))
}

// unsettledReason says what is missing until the node has settled, or nothing if it has.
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
		return "no seed has answered yet"
	}
	return "the members changed a moment ago"
}

// Metrics returns everything that this node has counted since Create, and the current values of what it measures.
// Metrics with the same name are adjacent. The method works with and without Config.MetricSink, blocks for microseconds
// at most, and may be called after Shutdown.
func (m *Memberlist) Metrics() []Metric {
	all := make([]Metric, 0, 64)
	m.EachMetric(func(name, help, kind, unit string, value float64, labels []string) {
		all = append(all, Metric{name, help, kind, unit, value, labels})
	})
	return all
}

// EachMetric calls yield with the fields of each [Metric], on the calling goroutine. The method has only built-in
// types, so that a package which does not import this one can accept a Memberlist as an interface. The collectors for
// Prometheus and OpenTelemetry do that.
//
// A Config.Transport that has this method adds its values to those of the node.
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
	for _, w := range append(m.log.lastWarnings(), logWindow{event: new(logEvent)}) { // collectors want the metric before the first warning
		put("warnings_total", "Warnings and errors in the log.", "counter", "", float64(w.numWarnings), "kind", w.event.kind)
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
		put("members", "Nodes in the member table, by state, this node included.", "", float64(n), "state", NodeStateType(state).String())
	}
	put("lost", "Dead members that this node is still trying to reconnect to.", "", float64(len(m.Lost())))
	put("view", "Identifier of the member list; equal on nodes that see the same members.", "", float64(newView(m.Members()).ID>>12))
	put("health_score", "Local health score (Lifeguard); 0 is healthy.", "", float64(m.GetHealthScore()))
	put("health_score_max", "The highest value of the health score.", "", float64(m.config.AwarenessMaxMultiplier-1))
	put("up", "1 from Create to Shutdown, 0 after that.", "", up)
	put("start_time_seconds", "When the node was created, in seconds since 1970.", "seconds", unixSeconds(m.engine.epoch))
	put("broadcast_queue", "Membership updates that this node is still retransmitting.", "", float64(m.broadcasts.NumQueued()))
	put("events_waiting", "Events queued for the EventDelegate.", "", float64(m.events.numQueued()))
	put("user_messages_waiting", "Packets with user messages queued for the Delegate.", "", float64(m.inbound.users.queue.numPending.Load()))
	put("packets_waiting", "Packets queued for a transport whose writes block.", "", float64(m.outbound.numQueuedPackets()))
	put("streams_open", "Open streams.", "", float64(m.streams.numOpen.Load()))
	put("streams_memory_bytes", "Memory that streams hold beyond their base allowance.", "bytes", float64(m.streams.memory.inUse()))
	put("push_pull_sent_size_bytes", "Approximate size of this node's state in a push/pull.", "bytes", float64(m.meter.localStateSize.Load()))
	put("push_pull_last_success_seconds", "Unix time of the last successful push/pull or delta sync, or 0.", "seconds", unixSeconds(m.streams.lastExchangeAt()))
	// The time of the last use of each key: one query of all nodes shows whether a key can be removed.
	keys := m.KeyringStatus()
	if len(keys) == 0 {
		keys = []KeyStatus{{}} // collectors want the same metrics before and after the first key
	}
	for _, key := range keys {
		put("key_last_used_seconds", "Unix time at which a key last decrypted a message, or 0.",
			"seconds", unixSeconds(key.LastUsed()), "key", key.Fingerprint)
	}
}
