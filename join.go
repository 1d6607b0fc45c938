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

// maxConcurrentJoins is how many seeds are contacted at the same time.
const maxConcurrentJoins = 128

// joiner contacts the nodes of a list, to become a member of their cluster.
type joiner struct {
	nodeDeps
	events   *notifier
	resolver *resolver
	streams  *streamManager
	failures joinFailures
}

// joinFailures remembers why addresses could not be joined, for the status page.
type joinFailures struct {
	mu     sync.Mutex
	byAddr map[string]joinFailure // by address
}

type joinFailure struct {
	addr string
	at   time.Time
	err  error
}

// record replaces what is remembered of an address. There are few, since a list of seeds can be long.
func (f *joinFailures) record(addr string, err error) {
	const maxFailures = 64
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.byAddr == nil || len(f.byAddr) >= maxFailures && f.byAddr[addr].err == nil {
		f.byAddr = make(map[string]joinFailure)
	}
	f.byAddr[addr] = joinFailure{addr, time.Now(), err}
}

// sorted returns the failures in the order of their addresses.
func (f *joinFailures) sorted() []joinFailure {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.SortedFunc(maps.Values(f.byAddr), func(a, b joinFailure) int { return strings.Compare(a.addr, b.addr) })
}

// joinAll resolves the entries and makes the exchanges. What is in the list more than once counts as often, but is
// contacted once. cb may be nil.
func (j *joiner) joinAll(ctx context.Context, entries []string, cb *reentry) (int, error) {
	sem := make(chan struct{}, maxConcurrentJoins)
	resolve := func(entry string, isRetry bool) ([]Address, error) {
		if target, err := parseJoinTarget(entry, maxPort); err != nil || len(target.ips) > 0 { // nothing is looked up
			return j.resolver.resolve(ctx, entry, isRetry)
		}
		return withSemaphore(ctx, sem, func() ([]Address, error) { return j.resolver.resolve(ctx, entry, isRetry) })
	}
	pushPull := memoize(func(addr Address) (uint64, error) {
		eventSeq, err := withSemaphore(ctx, sem, func() (uint64, error) {
			return runDetached(&j.nodeDeps, ctx, func(ctx context.Context) (uint64, error) { return j.streams.join(ctx, addr, cb) })
		})
		if err != nil {
			err = j.recordFailure(ctx, addr, j.detectTLSMismatch(ctx, addr, err))
		}
		return eventSeq, err
	})
	joined, errs := mapConcurrently(entries, memoize(func(entry string) ([]uint64, error) { return j.joinEntry(entry, false, resolve, pushPull) }))
	if len(joined) == 0 {
		return 0, multierror.Append(nil, errs...).ErrorOrNil()
	}
	_ = j.events.wait(ctx, slices.Max(joined))
	return len(joined), nil
}

// memoize returns a function that calls f once for each argument. Later callers wait on a
// channel, because waiting on the mutex of a sync.Once would stop the clock of a synctest bubble.
func memoize[T comparable, R any](f func(T) (R, error)) func(T) (R, error) {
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

// joinEntry resolves one entry and exchanges state with each of its addresses. It returns the number of the last
// event for each exchange that succeeded.
func (j *joiner) joinEntry(
	entry string, isRetry bool, resolve func(string, bool) ([]Address, error), pushPull func(Address) (uint64, error),
) ([]uint64, error) {
	addrs, err := resolve(entry, isRetry)
	if err != nil {
		j.failures.record(entry, err)
		j.log.write(seedUnresolved, entry, err)
		return nil, &JoinError{Seed: entry, Err: err}
	}
	joined, errs := mapConcurrently(addrs, func(addr Address) ([]uint64, error) {
		eventSeq, err := pushPull(addr)
		if fallback, ok := j.resolver.fallback(entry, addr); ok && isPeerAbsent(err) {
			if seq, fallbackErr := pushPull(fallback); !isPeerAbsent(fallbackErr) {
				addr, eventSeq, err = fallback, seq, fallbackErr
			}
		}
		if err != nil {
			return nil, &JoinError{Seed: entry, Addr: addr.Addr, Err: err}
		}
		return []uint64{eventSeq}, nil
	})
	if target, _ := parseJoinTarget(entry, maxPort); len(joined) == 0 && !isRetry && isSRVName(target.host) {
		joined, _ = j.joinEntry(entry, true, resolve, pushPull)
	}
	return joined, multierror.Append(nil, errs...).ErrorOrNil()
}

// explainNoAck returns another error if a node has closed the stream because it speaks TLS, and this one does not.
func (j *joiner) detectTLSMismatch(ctx context.Context, addr Address, err error) error {
	_, isPlainTCP := j.streams.transport.(*NetTransport)
	if !isPlainTCP || !errors.Is(err, ErrLabelMismatch) && !errors.Is(err, errResetEarly) {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, j.config.TCPTimeout)
	defer cancel()
	if p := (peekRequest{addr: addr.Addr}); p.usesTLS(ctx) {
		return fmt.Errorf("%w: it speaks TLS, for which this node needs Config.TLS", errClosedSilently)
	}
	return err
}

// withSemaphore calls f when there is a slot, unless ctx ends before that.
func withSemaphore[R any](ctx context.Context, sem chan struct{}, f func() (R, error)) (result R, err error) {
	select {
	case sem <- struct{}{}:
		defer func() { <-sem }()
		return f()
	case <-ctx.Done():
		return result, fmt.Errorf("not tried in time: %w", contextError(ctx))
	}
}

// recordFailure logs and returns why an address was not joined.
func (j *joiner) recordFailure(ctx context.Context, addr Address, err error) error {
	err = j.lifecycle.wrapError(ctx, err)
	j.failures.record(addr.Addr, err)
	j.log.write(joinFailed, addr.Addr, err, addr.Name)
	return err
}

const (
	// maxSeedsPerRound is how many entries are resolved in one round. Each round chooses different ones.
	maxSeedsPerRound = 4096

	// seedWarningInterval is the time between two warnings of the same seed.
	seedWarningInterval = time.Hour

	// maxSeedBackoffRounds is the maximum number of rounds in which an address that leads to different members is left alone.
	maxSeedBackoffRounds = 128
)

// rejoiner contacts the configured seeds that are not members.
type rejoiner struct {
	nodeDeps
	engine        *engine
	joiner        *joiner
	peers         *peersFile
	wasAlone      bool          // nobody was found in the last round
	seedSourceSem chan struct{} // has an entry during a call of the SeedSource

	mu       sync.Mutex
	warnedAt map[string]time.Time  // last warning by seed
	results  map[string]seedResult // by an address that the node there does not advertise
}

// seedResult is where an address has led.
type seedResult struct {
	node                         string // that answered
	backoffRounds, numRoundsLeft int    // rounds in which the address is left alone, and how many of them are left
}

// seedRound is one round of contacts. The seeds are worked on in turn, since one exchange mostly makes the others known.
// But a seed that is slow to answer does not hold up the next one: all seeds of a round have their turn within
// TCPTimeout.
type seedRound struct {
	*rejoiner
	ctx           context.Context
	wg            sync.WaitGroup
	seen          sync.Map    // addresses in this round
	pingedAlias   atomic.Bool // at an address that led to a member
	lookupFailed  atomic.Bool
	seedResponded atomic.Bool // somebody has, although this node may be alone
	memberAddrs   atomic.Pointer[memberAddrSet]
}

// memberAddrSet has the addresses of the members.
type memberAddrSet struct {
	view    *[]*Node                // the members
	isLocal map[netip.AddrPort]bool // whether an address is this node's own
}

// rejoin resolves the seeds and exchanges state with the addresses that no living member has. There is one call at a
// time. If a period is too short for all seeds, the next one continues, with the entries and the addresses in another
// order.
func (r *rejoiner) rejoin() {
	interval := r.config.seedInterval()
	ctx, cancel := context.WithTimeout(r.lifecycle.ctx, interval)
	defer cancel()
	round := &seedRound{rejoiner: r, ctx: ctx}
	if len(r.results) > maxSeedsPerRound { // a SeedSource can return new entries each time
		clear(r.results)
	}
	maps.DeleteFunc(r.warnedAt, func(_ string, at time.Time) bool { return time.Since(at) >= seedWarningInterval })
	round.wg.Go(func() { round.contactAddrs(r.peers.seeds(), true) })
	round.wg.Go(func() { // beside the others, since it may take all of the time, or hang
		found, err := runDetached(&r.nodeDeps, ctx, func(ctx context.Context) ([]string, error) {
			return withSemaphore(ctx, r.seedSourceSem, func() ([]string, error) { return r.dispatcher.callSeedSource(ctx) })
		})
		if round.recordLookup("", err); err == nil {
			round.contactEntries(found, interval/2)
		}
	})
	round.contactEntries(r.config.Seeds, interval/2)
	round.wg.Wait()
	r.wasAlone = r.isAlone()
	r.engine.step(func(c *core, now instant) {
		c.reconnector.endSeedRound(now, round.lookupFailed.Load(), len(r.seedSourceSem) > 0, round.seedResponded.Load())
	})
}

// contactEntries resolves a list of seeds, for at most the given time, and contacts them.
func (r *seedRound) contactEntries(list []string, lookupTimeout time.Duration) {
	entries := splitEntries(list)
	rand.Shuffle(len(entries), func(i, j int) { entries[i], entries[j] = entries[j], entries[i] })
	for _, seed := range entries[:min(len(entries), maxSeedsPerRound)] {
		r.startStaggered(func() {
			ctx, cancel := context.WithTimeout(r.ctx, lookupTimeout)
			defer cancel()
			addrs, err := r.joiner.resolver.resolve(ctx, seed, r.wasAlone)
			r.recordLookup(seed, err)
			for _, addr := range addrs {
				if fallback, ok := r.joiner.resolver.fallback(seed, addr); ok && r.isAlone() {
					addrs = append(addrs, fallback)
				}
			}
			r.contactAddrs(addrs, false)
		})
	}
}

// isAlone reports whether this node knows no other member.
func (r *rejoiner) isAlone() bool { return r.engine.view.numLive.Load() <= 1 }

// hasMember reports whether there is a living member of that name.
func (r *rejoiner) hasMember(name string) bool {
	n := r.engine.nodeNamed(name)
	return n != nil && isMember(n.State)
}

// startStaggered calls f, and returns when f has returned or has taken too long.
func (r *seedRound) startStaggered(f func()) {
	done := make(chan struct{})
	r.wg.Go(func() {
		defer close(done)
		f()
	})
	select {
	case <-done:
	case <-time.After(r.config.TCPTimeout / maxSeedsPerRound):
	}
}

// recordLookup notes whether an entry could be resolved or, if it is empty, whether the SeedSource has answered. It warns
// of each failure once in seedWarningInterval, since they tend to last; in between the lines are for debugging.
func (r *seedRound) recordLookup(seed string, err error) {
	level := levelDebug
	if r.shouldWarn(seed, err) {
		level = levelWarn
	}
	if err == nil || r.lifecycle.isShutdown() {
		return
	}
	r.joiner.failures.record(cmp.Or(seed, "Config.SeedSource"), err)
	if seed == "" || isUnreachable(err) {
		r.lookupFailed.Store(true)
	}
	if seed == "" {
		r.log.writeAt(level, seedSourceFailed, err)
		return
	}
	r.log.writeAt(level, seedUnresolved, seed, err)
}

// contactAddrs exchanges state with those addresses that no member has, in a random order. They are those of a seed or of
// remembered peers.
func (r *seedRound) contactAddrs(list []Address, fromPeersFile bool) {
	list = slices.DeleteFunc(list, func(a Address) bool {
		_, seen := r.seen.LoadOrStore([2]any{a, fromPeersFile}, true) // several names can have the same addresses
		return seen || r.isKnown(a, fromPeersFile)
	})
	rand.Shuffle(len(list), func(i, j int) { list[i], list[j] = list[j], list[i] })
	for _, a := range list {
		if r.ctx.Err() != nil {
			return
		}
		r.startStaggered(func() {
			if err := r.pushPullIfUnknown(a, fromPeersFile); err != nil {
				r.warnIfRejected(a, r.joiner.recordFailure(r.lifecycle.ctx, a, err))
			}
		})
	}
}

// shouldWarn reports whether something failed for the first time in seedWarningInterval, or since it worked.
func (r *seedRound) shouldWarn(key string, err error) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	_, warned := r.warnedAt[key]
	if err == nil {
		delete(r.warnedAt, key)
	} else if !warned {
		r.warnedAt[key] = time.Now()
	}
	return !warned
}

// warnIfRejected warns, once in seedWarningInterval, that a node is alone although a seed answers: a key or a label is wrong.
func (r *seedRound) warnIfRejected(a Address, err error) {
	if !r.isAlone() || !peerResponded(err) || r.lifecycle.isShutdown() {
		return
	}
	r.seedResponded.Store(true)
	if r.shouldWarn("joining "+a.Addr, err) {
		r.log.write(seedNotJoinable, a.Addr, err)
	}
}

// pushPullIfUnknown makes the exchange, unless the address leads to a member or perhaps into another cluster.
func (r *seedRound) pushPullIfUnknown(a Address, fromPeersFile bool) error {
	isKnown := func() bool { return r.isKnown(a, fromPeersFile) } // an earlier exchange may have made the node known
	if isKnown() || r.isMemberAlias(a) || fromPeersFile && !r.verifyPeerCluster(&a) {
		return nil
	}
	ps, err := r.joiner.streams.dialExchange(r.lifecycle.ctx, a, r.config.TCPTimeout, pushPullMsg)
	if err != nil {
		return err
	}
	defer ps.close()
	if isKnown() {
		return nil
	}
	if _, err = ps.pushPull(true, nil); err == nil {
		r.seedResponded.Store(true)
	}
	if len(ps.exchange.remote) > 0 && !isKnown() { // nodes list themselves first
		r.mu.Lock()
		defer r.mu.Unlock()
		backoff := 0
		if before, isRetry := r.results[a.Addr]; isRetry && !ps.exchange.viewChanged {
			backoff = min(32*before.backoffRounds+1, maxSeedBackoffRounds)
		}
		r.results[a.Addr] = seedResult{ps.exchange.remote[0].Name.clone(), backoff, backoff}
	}
	return err
}

// isMemberAlias reports whether a member answered at an address which it does not advertise, and still does. Without this
// memory, a second address of each member, or that of a load balancer, would cause an exchange in each round. One such
// address is asked in each round. Behind a load balancer, another member answers. That can join parts of a cluster that
// never met, so then an exchange follows, but less and less often while this node learns nothing. Each time that the
// same member answers again, the pause after the next change becomes shorter: the address of a machine that is replaced
// from time to time is no load balancer.
func (r *seedRound) isMemberAlias(a Address) bool {
	r.mu.Lock()
	result := r.results[a.Addr]
	r.mu.Unlock()
	switch {
	case !r.hasMember(result.node) || r.isAlone():
		return false
	case result.numRoundsLeft > 0:
		result.numRoundsLeft--
	case r.pingedAlias.Swap(true):
		return true
	case r.pingByName(a, result.node) != nil:
		return false
	default:
		result.backoffRounds /= 2
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.results[a.Addr] = result
	return true
}

// pingByName asks the node at an address whether it has a name.
func (r *seedRound) pingByName(a Address, name string) error {
	ctx, cancel := context.WithTimeout(r.lifecycle.ctx, 2*r.config.TCPTimeout)
	defer cancel()
	return r.joiner.streams.ping(ctx, Address{Addr: a.Addr, Name: name}, 0, r.config.TCPTimeout)
}

// verifyPeerCluster reports whether a node of this cluster has the address of a remembered peer. The address may belong to another
// cluster by now, and an exchange would merge the two. A label prevents that. Without it, one of the peers has to be
// there: after a restart, they may have changed places.
func (r *seedRound) verifyPeerCluster(a *Address) bool {
	if a.Name == "" { // somebody wrote that into the file
		return true
	}
	if a.Name != r.config.Name {
		err := r.pingByName(*a, a.Name)
		_, checksNames := r.config.Transport.(*TLSTransport) // so it may have failed because of the name
		if err == nil || isConnRefused(err) || isTimeout(err) || !checksNames && isUnreachable(err) {
			return err == nil
		}
	}
	a.Name = ""
	if r.config.enforcesLabel() {
		return true
	}
	at := comparableAddr(*a)
	_ = r.joiner.streams.fetchRemoteState(r.lifecycle.ctx, *a, r.config.TCPTimeout, nil, func(remote []pushNodeState) {
		for i := range remote {
			if n := &remote[i]; i == 0 || addrPortOf(n.Addr, n.Port) == at {
				a.Name = n.Name.clone()
			}
		}
	})
	return r.peers.hasPeer(a.Name)
}

// isKnown reports whether an address belongs to a living member or to this node. An entry with a node name refers to
// the node with that name, whatever its address. A peer with the name of this node is where it was before.
func (r *seedRound) isKnown(a Address, fromPeersFile bool) bool {
	isLocal, isTaken := r.lookupAddr(comparableAddr(a))
	if isLocal || a.Name == "" || fromPeersFile && a.Name == r.config.Name {
		return isTaken
	}
	return r.hasMember(a.Name)
}

// lookupAddr reports whether an address belongs to this node, and whether it belongs to any member. It lists the addresses
// again only for one that is not in the list. A list of seeds that is the same on all nodes may contain this node with
// an address other than the advertised one, so all addresses of this machine count at which it accepts streams.
func (r *seedRound) lookupAddr(at netip.AddrPort) (isLocal, isTaken bool) {
	view := r.engine.view.list.Load()
	if set := r.memberAddrs.Load(); set != nil {
		if isLocal, isTaken = set.isLocal[at]; isTaken || view != nil && view == set.view {
			return isLocal, isTaken
		}
	}
	set := &memberAddrSet{view: view, isLocal: make(map[netip.AddrPort]bool)}
	for _, n := range r.engine.members() {
		set.isLocal[addrPortOf(n.Addr, n.Port)] = false
	}
	self := r.engine.self.Load()
	for _, bound := range append(r.joiner.streams.transport.streamAddrs(), addrPortOf(self.Addr, self.Port)) {
		local := []interfaceAddr{{Prefix: netip.PrefixFrom(bound.Addr().WithZone("").Unmap(), 0)}}
		if bound.Addr().IsUnspecified() {
			local, _ = interfaceAddrs()
		}
		for _, a := range local {
			set.isLocal[netip.AddrPortFrom(a.Addr(), bound.Port())] = true
		}
	}
	r.memberAddrs.Store(set)
	isLocal, isTaken = set.isLocal[at]
	return isLocal, isTaken
}
