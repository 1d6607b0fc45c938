package memberlist

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	multierror "github.com/hashicorp/go-multierror"
)

// maxJoins is how many seeds are contacted at the same time.
const maxJoins = 128

// joining contacts the nodes of a list, to become a member of their cluster.
type joining struct {
	services
	events    *notifier
	resolver  *resolver
	exchanges *exchanges
	failures  joinFailures
}

// joinFailures remembers why addresses could not be joined, for the status page.
type joinFailures struct {
	mu   sync.Mutex
	last map[string]joinFailure // by address
}

type joinFailure struct {
	addr string
	at   time.Time
	err  error
}

// note replaces what is remembered of an address. There are few, since a list of seeds can be long.
func (f *joinFailures) note(addr string, err error) {
	const limit = 64
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.last == nil || len(f.last) >= limit && f.last[addr].err == nil {
		f.last = make(map[string]joinFailure)
	}
	f.last[addr] = joinFailure{addr, time.Now(), err}
}

// all returns the failures in the order of their addresses.
func (f *joinFailures) all() []joinFailure {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.SortedFunc(maps.Values(f.last), func(a, b joinFailure) int { return strings.Compare(a.addr, b.addr) })
}

// contactAll resolves the entries and makes the exchanges. What is in the list more than once counts as often, but is
// contacted once. cb may be nil.
func (j *joining) contactAll(ctx context.Context, entries []string, cb *comeback) (int, error) {
	slots := make(chan struct{}, maxJoins)
	resolve := func(entry string, again bool) ([]Address, error) {
		if target, err := parseJoinTarget(entry, maxPort); err != nil || len(target.ips) > 0 { // nothing is looked up
			return j.resolver.resolve(ctx, entry, again)
		}
		return inSlot(ctx, slots, func() ([]Address, error) { return j.resolver.resolve(ctx, entry, again) })
	}
	exchange := oncePerArgument(func(addr Address) (uint64, error) {
		eventSeq, err := inSlot(ctx, slots, func() (uint64, error) {
			return finish(&j.services, ctx, func(ctx context.Context) (uint64, error) { return j.exchanges.join(ctx, addr, cb) })
		})
		if err != nil {
			err = j.noteFailure(ctx, addr, j.explainSilence(ctx, addr, err))
		}
		return eventSeq, err
	})
	joined, errs := atOnce(entries, oncePerArgument(func(entry string) ([]uint64, error) { return j.contactEntry(entry, false, resolve, exchange) }))
	if len(joined) == 0 {
		return 0, multierror.Append(nil, errs...).ErrorOrNil()
	}
	_ = j.events.wait(ctx, slices.Max(joined))
	return len(joined), nil
}

// oncePerArgument returns a function that calls f once for each argument. Later callers wait on a
// channel, because waiting on the mutex of a sync.Once would stop the clock of a synctest bubble.
func oncePerArgument[T comparable, R any](f func(T) (R, error)) func(T) (R, error) {
	type call struct {
		done   chan struct{}
		result R
		err    error
	}
	var calls sync.Map
	return func(arg T) (R, error) {
		stored, started := calls.LoadOrStore(arg, &call{done: make(chan struct{})})
		c := stored.(*call)
		if !started {
			c.result, c.err = f(arg)
			close(c.done)
		}
		<-c.done
		return c.result, c.err
	}
}

// contactEntry resolves one entry and exchanges state with each of its addresses. It returns the number of the last
// event for each exchange that succeeded.
func (j *joining) contactEntry(
	entry string, again bool, resolve func(string, bool) ([]Address, error), exchange func(Address) (uint64, error),
) ([]uint64, error) {
	addrs, err := resolve(entry, again)
	if err != nil {
		j.failures.note(entry, err)
		j.log.write(seedUnresolved, entry, err)
		return nil, &JoinError{Seed: entry, Err: err}
	}
	joined, errs := atOnce(addrs, func(addr Address) ([]uint64, error) {
		eventSeq, err := exchange(addr)
		if fallback, ok := j.resolver.fallback(entry, addr); ok && isPeerAbsent(err) {
			if seq, fallbackErr := exchange(fallback); !isPeerAbsent(fallbackErr) {
				addr, eventSeq, err = fallback, seq, fallbackErr
			}
		}
		if err != nil {
			return nil, &JoinError{Seed: entry, Addr: addr.Addr, Err: err}
		}
		return []uint64{eventSeq}, nil
	})
	if target, _ := parseJoinTarget(entry, maxPort); len(joined) == 0 && !again && isServiceName(target.host) {
		joined, _ = j.contactEntry(entry, true, resolve, exchange)
	}
	return joined, multierror.Append(nil, errs...).ErrorOrNil()
}

// explainNoAck returns another error if a node has closed the stream because it speaks TLS, and this one does not.
func (j *joining) explainSilence(ctx context.Context, addr Address, err error) error {
	_, plain := j.exchanges.transport.(*NetTransport)
	if !plain || !errors.Is(err, ErrLabelMismatch) && !errors.Is(err, errResetEarly) {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, j.config.TCPTimeout)
	defer cancel()
	if p := (peek{addr: addr.Addr}); p.speaksTLS(ctx) {
		return fmt.Errorf("%w: it speaks TLS, for which this node needs Config.TLS", errClosedSilently)
	}
	return err
}

// inSlot calls f when there is a slot, unless ctx ends before that.
func inSlot[R any](ctx context.Context, slots chan struct{}, f func() (R, error)) (result R, err error) {
	select {
	case slots <- struct{}{}:
		defer func() { <-slots }()
		return f()
	case <-ctx.Done():
		return result, fmt.Errorf("not tried in time: %w", cause(ctx))
	}
}

// noteFailure logs and returns why an address was not joined.
func (j *joining) noteFailure(ctx context.Context, addr Address, err error) error {
	err = j.life.explain(ctx, err)
	j.failures.note(addr.Addr, err)
	j.log.write(joinFailed, addr.Addr, err, addr.Name)
	return err
}

const (
	// maxSeeds is how many entries are resolved in one round. Each round chooses different ones.
	maxSeeds = 4096

	// seedWarnings is the time between two warnings of the same seed.
	seedWarnings = time.Hour

	// longestPause is the maximum number of rounds in which an address that leads to different members is left alone.
	longestPause = 128
)

// rejoining contacts the configured seeds that are not members.
type rejoining struct {
	services
	engine  *engine
	joining *joining
	peers   *peersFile
	alone   bool          // nobody was found in the last round
	asking  chan struct{} // has an entry during a call of the SeedSource

	mu     sync.Mutex
	warned map[string]time.Time // last warning by seed
	led    map[string]lead      // by an address that the node there does not advertise
}

// lead is where an address has led.
type lead struct {
	node        string // that answered
	pause, rest int    // rounds in which the address is left alone, and how many of them are left
}

// seedWork is one round of contacts. The seeds are worked on in turn, since one exchange mostly makes the others known.
// But a seed that is slow to answer does not hold up the next one: all seeds of a round have their turn within
// TCPTimeout.
type seedWork struct {
	*rejoining
	ctx          context.Context
	all          sync.WaitGroup
	seen         sync.Map    // addresses in this round
	asked        atomic.Bool // at an address that led to a member
	lookupFailed atomic.Bool
	answered     atomic.Bool // somebody has, although this node may be alone
	book         atomic.Pointer[addressBook]
}

// addressBook has the addresses of the members.
type addressBook struct {
	view *[]*Node                // the members
	own  map[netip.AddrPort]bool // whether an address is this node's own
}

// rejoin resolves the seeds and exchanges state with the addresses that no living member has. There is one call at a
// time. If a period is too short for all seeds, the next one continues, with the entries and the addresses in another
// order.
func (r *rejoining) rejoin() {
	period := r.config.seedInterval()
	ctx, cancel := context.WithTimeout(r.life.ctx, period)
	defer cancel()
	w := &seedWork{rejoining: r, ctx: ctx}
	if len(r.led) > maxSeeds { // a SeedSource can return new entries each time
		clear(r.led)
	}
	maps.DeleteFunc(r.warned, func(_ string, at time.Time) bool { return time.Since(at) >= seedWarnings })
	w.all.Go(func() { w.contact(r.peers.seeds(), true) })
	w.all.Go(func() { // beside the others, since it may take all of the time, or hang
		found, err := finish(&r.services, ctx, func(ctx context.Context) ([]string, error) {
			return inSlot(ctx, r.asking, func() ([]string, error) { return r.program.seeds(ctx) })
		})
		if w.noteLookup("", err); err == nil {
			w.contactEntries(found, period/2)
		}
	})
	w.contactEntries(r.config.Seeds, period/2)
	w.all.Wait()
	r.alone = r.isAlone()
	r.engine.step(func(c *core, now instant) {
		c.reconnector.seedsContacted(now, w.lookupFailed.Load(), len(r.asking) > 0, w.answered.Load())
	})
}

// contactEntries resolves a list of seeds, for at most the given time, and contacts them.
func (w *seedWork) contactEntries(list []string, limit time.Duration) {
	entries := singleEntries(list)
	rand.Shuffle(len(entries), func(i, j int) { entries[i], entries[j] = entries[j], entries[i] })
	for _, seed := range entries[:min(len(entries), maxSeeds)] {
		w.start(func() {
			resolving, cancel := context.WithTimeout(w.ctx, limit)
			defer cancel()
			addrs, err := w.joining.resolver.resolve(resolving, seed, w.alone)
			w.noteLookup(seed, err)
			for _, addr := range addrs {
				if fallback, ok := w.joining.resolver.fallback(seed, addr); ok && w.isAlone() {
					addrs = append(addrs, fallback)
				}
			}
			w.contact(addrs, false)
		})
	}
}

// isAlone reports whether this node knows no other member.
func (r *rejoining) isAlone() bool { return r.engine.view.live.Load() <= 1 }

// hasMember reports whether there is a living member of that name.
func (r *rejoining) hasMember(name string) bool {
	n := r.engine.nodeNamed(name)
	return n != nil && isMember(n.State)
}

// start calls f, and returns when f has returned or has taken too long.
func (w *seedWork) start(f func()) {
	done := make(chan struct{})
	w.all.Go(func() {
		defer close(done)
		f()
	})
	select {
	case <-done:
	case <-time.After(w.config.TCPTimeout / maxSeeds):
	}
}

// noteLookup notes whether an entry could be resolved or, if it is empty, whether the SeedSource has answered. It warns
// of each failure once in seedWarnings, since they tend to last; in between the lines are for debugging.
func (w *seedWork) noteLookup(seed string, err error) {
	level := levelDebug
	if w.isFirstFailure(seed, err) {
		level = levelWarn
	}
	if err == nil || w.life.isDown() {
		return
	}
	w.joining.failures.note(cmp.Or(seed, "Config.SeedSource"), err)
	if seed == "" || isUnreachable(err) {
		w.lookupFailed.Store(true)
	}
	if seed == "" {
		w.log.writeAt(level, seedSourceFailed, err)
		return
	}
	w.log.writeAt(level, seedUnresolved, seed, err)
}

// contact exchanges state with those addresses that no member has, in a random order. They are those of a seed or of
// remembered peers.
func (w *seedWork) contact(list []Address, ofPeers bool) {
	list = slices.DeleteFunc(list, func(a Address) bool {
		_, seen := w.seen.LoadOrStore([2]any{a, ofPeers}, true) // several names can have the same addresses
		return seen || w.isKnown(a, ofPeers)
	})
	rand.Shuffle(len(list), func(i, j int) { list[i], list[j] = list[j], list[i] })
	for _, a := range list {
		if w.ctx.Err() != nil {
			return
		}
		w.start(func() {
			if err := w.exchange(a, ofPeers); err != nil {
				w.warnOfRefusal(a, w.joining.noteFailure(w.life.ctx, a, err))
			}
		})
	}
}

// isFirstFailure reports whether something failed for the first time in seedWarnings, or since it worked.
func (w *seedWork) isFirstFailure(what string, err error) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	_, warned := w.warned[what]
	if err == nil {
		delete(w.warned, what)
	} else if !warned {
		w.warned[what] = time.Now()
	}
	return !warned
}

// warnOfRefusal warns, once in seedWarnings, that a node is alone although a seed answers: a key or a label is wrong.
func (w *seedWork) warnOfRefusal(a Address, err error) {
	if !w.isAlone() || !hasAnswered(err) || w.life.isDown() {
		return
	}
	w.answered.Store(true)
	if w.isFirstFailure("joining "+a.Addr, err) {
		w.log.write(seedRefuses, a.Addr, err)
	}
}

// exchange makes the exchange, unless the address leads to a member or perhaps into another cluster.
func (w *seedWork) exchange(a Address, ofPeer bool) error {
	isKnown := func() bool { return w.isKnown(a, ofPeer) } // an earlier exchange may have made the node known
	if isKnown() || w.ledToMember(a) || ofPeer && !w.isOurs(&a) {
		return nil
	}
	conv, err := w.joining.exchanges.begin(w.life.ctx, a, w.config.TCPTimeout, pushPullMsg)
	if err != nil {
		return err
	}
	defer conv.close()
	if isKnown() {
		return nil
	}
	if _, err = conv.pushPull(true, nil); err == nil {
		w.answered.Store(true)
	}
	if len(conv.exchange.nodes) > 0 && !isKnown() { // nodes list themselves first
		w.mu.Lock()
		defer w.mu.Unlock()
		pause := 0
		if before, again := w.led[a.Addr]; again && !conv.exchange.learned {
			pause = min(32*before.pause+1, longestPause)
		}
		w.led[a.Addr] = lead{conv.exchange.nodes[0].Name.own(), pause, pause}
	}
	return err
}

// ledToMember reports whether a member answered at an address which it does not advertise, and still does. Without this
// memory, a second address of each member, or that of a load balancer, would cause an exchange in each round. One such
// address is asked in each round. Behind a load balancer, another member answers. That can join parts of a cluster that
// never met, so then an exchange follows, but less and less often while this node learns nothing. Each time that the
// same member answers again, the pause after the next change becomes shorter: the address of a machine that is replaced
// from time to time is no load balancer.
func (w *seedWork) ledToMember(a Address) bool {
	w.mu.Lock()
	l := w.led[a.Addr]
	w.mu.Unlock()
	switch {
	case !w.hasMember(l.node) || w.isAlone():
		return false
	case l.rest > 0:
		l.rest--
	case w.asked.Swap(true):
		return true
	case w.pingByName(a, l.node) != nil:
		return false
	default:
		l.pause /= 2
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.led[a.Addr] = l
	return true
}

// pingByName asks the node at an address whether it has a name.
func (w *seedWork) pingByName(a Address, name string) error {
	ctx, cancel := context.WithTimeout(w.life.ctx, 2*w.config.TCPTimeout)
	defer cancel()
	return w.joining.exchanges.streamPing(ctx, Address{Addr: a.Addr, Name: name}, 0, w.config.TCPTimeout)
}

// isOurs reports whether a node of this cluster has the address of a remembered peer. The address may belong to another
// cluster by now, and an exchange would merge the two. A label prevents that. Without it, one of the peers has to be
// there: after a restart, they may have changed places.
func (w *seedWork) isOurs(a *Address) bool {
	if a.Name == "" { // somebody wrote that into the file
		return true
	}
	if a.Name != w.config.Name {
		err := w.pingByName(*a, a.Name)
		_, checksNames := w.config.Transport.(*TLSTransport) // so it may have failed because of the name
		if err == nil || isRefused(err) || isTimeout(err) || !checksNames && isUnreachable(err) {
			return err == nil
		}
	}
	a.Name = ""
	if w.config.keepsApart() {
		return true
	}
	at := comparableAddr(*a)
	_ = w.joining.exchanges.show(w.life.ctx, *a, w.config.TCPTimeout, nil, func(theirs []pushNodeState) {
		for i := range theirs {
			if n := &theirs[i]; i == 0 || addrPortOf(n.Addr, n.Port) == at {
				a.Name = n.Name.own()
			}
		}
	})
	return w.peers.remembers(a.Name)
}

// isKnown reports whether an address belongs to a living member or to this node. An entry with a node name refers to
// the node with that name, whatever its address. A peer with the name of this node is where it was before.
func (w *seedWork) isKnown(a Address, ofPeer bool) bool {
	own, taken := w.ownerOf(comparableAddr(a))
	if own || a.Name == "" || ofPeer && a.Name == w.config.Name {
		return taken
	}
	return w.hasMember(a.Name)
}

// ownerOf reports whether an address belongs to this node, and whether it belongs to any member. It lists the addresses
// again only for one that is not in the list. A list of seeds that is the same on all nodes may contain this node with
// an address other than the advertised one, so all addresses of this machine count at which it accepts streams.
func (w *seedWork) ownerOf(at netip.AddrPort) (own, taken bool) {
	view := w.engine.view.list.Load()
	if book := w.book.Load(); book != nil {
		if own, taken = book.own[at]; taken || view != nil && view == book.view {
			return own, taken
		}
	}
	book := &addressBook{view: view, own: make(map[netip.AddrPort]bool)}
	for _, n := range w.engine.members() {
		book.own[addrPortOf(n.Addr, n.Port)] = false
	}
	self := w.engine.self.Load()
	for _, bound := range append(w.joining.exchanges.transport.streamAddrs(), addrPortOf(self.Addr, self.Port)) {
		local := []ownAddr{{Prefix: netip.PrefixFrom(bound.Addr().WithZone("").Unmap(), 0)}}
		if bound.Addr().IsUnspecified() {
			local, _ = ownAddrs()
		}
		for _, a := range local {
			book.own[netip.AddrPortFrom(a.Addr(), bound.Port())] = true
		}
	}
	w.book.Store(book)
	own, taken = book.own[at]
	return own, taken
}
