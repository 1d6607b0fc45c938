package memberlist

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"sync"
	"sync/atomic"
	"time"
)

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
	if err := m.life.usable(); err != nil {
		return err
	}
	m.log.checkDurations(&o)
	ctx, cancel := m.life.limit(ctx)
	defer cancel()
	o = m.settling.complete(o)
	m.settling.options.Store(&o)
	return m.settling.wait(ctx, o)
}

// Settled reports whether this node has settled, according to the options of the latest call of
// [Memberlist.WaitSettled], or by the defaults if there was none. Once it is true for some options, it remains true for
// these until Leave or Shutdown, whatever happens to other members, and WaitSettled returns at once. So in a readiness
// probe, the death of one member does not make the others unready. It never blocks.
//
// [Memberlist.SettledBy] has options of its own, and [Memberlist.ReadyHandler] answers readiness probes.
func (m *Memberlist) Settled() bool { return m.settling.settled(*m.settling.options.Load()) }

// SettledBy is like [Memberlist.Settled] with options of its own, whatever WaitSettled was called with. Use the same
// ones at each call.
func (m *Memberlist) SettledBy(o SettleOptions) bool {
	return m.settling.settled(m.settling.complete(o))
}

// ReadyHandler answers readiness probes, such as those of Kubernetes: with status 200 if [Memberlist.SettledBy] is true
// for the options, and with 503 if not.
func (m *Memberlist) ReadyHandler(o SettleOptions) http.Handler {
	m.log.checkDurations(&o)
	o = m.settling.complete(o)
	m.settling.probe.Store(&o)
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Cache-Control", "no-store")
		if missing := m.settling.missing(o); missing != "" {
			http.Error(w, "the members have not settled: "+missing, http.StatusServiceUnavailable)
			return
		}
		fmt.Fprintln(w, "ready")
	})
}

type settling struct {
	services
	engine  *engine
	quiet   time.Duration                 // unless another time is asked for
	options atomic.Pointer[SettleOptions] // of the latest WaitSettled
	probe   atomic.Pointer[SettleOptions] // of the latest ReadyHandler; nil if there is none

	mu struct {
		sync.Mutex
		settled map[SettleOptions]instant // since when the node was a member when it settled by these
	}
}

func newSettling(s services, e *engine) *settling {
	st := &settling{services: s, engine: e, quiet: max(10*s.config.GossipInterval, 2*s.config.ProbeInterval, time.Second)}
	defaults := st.complete(SettleOptions{})
	st.options.Store(&defaults)
	st.mu.settled = make(map[SettleOptions]instant)
	return st
}

// complete sets the defaults. Who waits looks again after the time of quiet, so it has a minimum.
func (s *settling) complete(o SettleOptions) SettleOptions {
	o.MinMembers = max(o.MinMembers, 1)
	if o.Quiet <= 0 {
		o.Quiet = s.quiet
	}
	o.Quiet = max(o.Quiet, shortestPeriod)
	return o
}

// viewAge is what the core knows about the view of this node.
type viewAge struct {
	members int
	changed time.Duration // since something changed
	quiet   time.Duration // since this node learned of members that it should have known
	agreed  time.Duration // since the view of a member differed
	sync    time.Duration // between periodic exchanges: no difference counts for longer
	waiting bool          // it is alone, and seeds have not been tried
	since   instant       // when this node became a member
	left    bool          // it has left
}

// rest returns the minimum time until the node has settled, or 0 if it has. A caller that checks again after that time
// misses nothing: if there are too few members, the quiet time begins when there are enough.
func (o SettleOptions) rest(v viewAge) time.Duration {
	if v.members < o.MinMembers || v.waiting {
		return o.Quiet
	}
	own := o.Quiet - v.quiet
	return max(own, min(o.Quiet-v.agreed, own+v.sync), 0)
}

func (s *settling) view(o SettleOptions) (v viewAge) {
	s.engine.read(func(c *core, now instant) { v = c.viewAge(now, o.MinMembers) })
	return v
}

func (s *settling) wait(ctx context.Context, o SettleOptions) error {
	for {
		v := s.view(o)
		switch {
		case s.life.isDown():
			return ErrShutdown
		case v.left:
			return ErrLeft
		case s.settled(o):
			return nil
		}
		if !pause(ctx, o.rest(v)) && !s.life.isDown() {
			return waitError(ctx, o.unsettled(s.view(o)))
		}
	}
}

// unsettled returns the error for a view that has not settled.
func (o SettleOptions) unsettled(v viewAge) error {
	differed := ""
	if v.agreed < v.changed {
		differed = fmt.Sprintf(", a member had a different view %v ago", v.agreed.Round(time.Millisecond))
	}
	return newKindError(ErrTimeout, "timeout waiting for the members to settle: %d of %d are there, the last change was %v ago%s",
		v.members, o.MinMembers, v.changed.Round(time.Millisecond), differed)
}

// maxSettled is for how many options it is remembered that the node has settled. Callers should use few.
const maxSettled = 1000

func (s *settling) settled(o SettleOptions) bool {
	var since instant
	var member bool
	s.engine.read(func(c *core, _ instant) { since, member = c.memberSince() })
	if !member || s.life.isDown() {
		return false
	}
	s.mu.Lock()
	at, known := s.mu.settled[o]
	s.mu.Unlock()
	if known && at == since { // the usual case, in which nobody looks at all members
		return true
	}
	if v := s.view(o); v.left || v.since != since || o.rest(v) > 0 {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.mu.settled) >= maxSettled {
		clear(s.mu.settled)
	}
	s.mu.settled[o] = since
	return true
}

// unready says why a readiness probe fails, or nothing if it succeeds. Without a ReadyHandler, the options of
// WaitSettled count.
func (s *settling) unready() string { return s.missing(*cmp.Or(s.probe.Load(), s.options.Load())) }

// missing says what is missing until the node has settled, or nothing if it has.
func (s *settling) missing(o SettleOptions) string {
	if s.settled(o) {
		return ""
	}
	switch v := s.view(o); {
	case s.life.usable() != nil:
		return "this node is not running"
	case v.left:
		return "this node has left"
	case v.members < o.MinMembers:
		return fmt.Sprintf("%s of %d", plural(v.members, "member"), o.MinMembers)
	case v.waiting:
		return "no seed has answered yet"
	}
	return "the members changed a moment ago"
}
