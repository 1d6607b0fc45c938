package memberlist

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-multierror"
)

// Join joins a cluster by exchanging state with the given nodes. It is like [Memberlist.JoinContext] with a context
// that never ends: each address can take Config.TCPTimeout to connect, and as long again to answer.
func (m *Memberlist) Join(existing []string) (int, error) {
	return m.JoinContext(context.Background(), existing)
}

// JoinContext exchanges state with the given nodes, with up to 128 at a time. Each entry of existing is a host name or
// an IP address, with an optional port (default Config.BindPort) and an optional node name in front: "name/host:port".
// An entry can also be a list of these, separated by commas. White space and empty entries do not count, but a list with
// nothing else is an error. A host name is
// looked up as the system does it, see also Config.DNSConfigPath, and each of its addresses is contacted.
// "_service._proto.name" stands for the hosts of DNS SRV records.
//
// It returns the number of addresses with which the exchange succeeded. This node's own address counts as one. If at
// least one succeeded, the error is nil. Otherwise it is a *multierror.Error of [JoinError], in which errors.Is and
// errors.As find the causes: [UnreachableError], [RemoteError], [RejectedError], [ErrVersion], [ErrDecrypt] and others.
// When ctx ends, exchanges that have not finished fail.
//
// JoinContext may be called at any time and more than once. It returns after the events of the new members have been
// delivered; see [EventDelegate].
//
// A node that has left becomes a member again, with a higher incarnation, as soon as both sides have
// accepted one exchange. It stays left if no exchange gets that far, or if a call of Leave overlaps
// the Join.
func (m *Memberlist) JoinContext(ctx context.Context, existing []string) (int, error) {
	if err := m.life.usable(); err != nil {
		return 0, err
	}
	if len(existing) == 0 {
		return 0, nil
	}
	if entries := singleEntries(existing); len(entries) > 0 {
		existing = entries
	} // else they are empty, as that of a variable that is not set, and fail as in v0.7.0
	cb, err := m.announcing.beginComeback(ctx)
	if err != nil {
		return 0, err
	}
	if cb != nil {
		defer cb.end()
	}
	ctx, cancel := m.life.limit(ctx)
	defer cancel()
	return m.joining.contactAll(ctx, existing, cb)
}

// Sync makes a push/pull with a node now, like the one that the library makes every Config.PushPullInterval: each side
// learns what the other one knows about the nodes, and receives the state of the other's [Delegate]. node need not be
// a member. If this node knows its name, it is contacted at the address that it has now, otherwise at that in node.
//
// Sync returns when MergeRemoteState has returned on this node and the events that the exchange caused have been
// delivered; see [EventDelegate]. The other node may still be merging. Connecting, sending and receiving each take at
// most Config.TCPTimeout. Errors are [UnreachableError], [RemoteError], [RejectedError], [ErrTooLarge], [ErrDecrypt] and
// others as of Join, [ErrShutdown], [ErrTimeout], and the error of ctx.
func (m *Memberlist) Sync(ctx context.Context, node *Node) error {
	if err := m.life.usable(); err != nil {
		return err
	}
	if node != nil {
		node = cmp.Or(m.engine.nodeNamed(node.Name), node)
	}
	node, err := m.located(node)
	if err != nil {
		return err
	}
	_, err = finish(&m.services, ctx, func(ctx context.Context) (struct{}, error) {
		eventSeq, err := m.exchanges.syncNow(ctx, node)
		if err == nil {
			_ = m.events.wait(ctx, eventSeq) // the exchange was made, whether or not there is time for that
		}
		return struct{}{}, m.life.explain(ctx, err)
	})
	return err
}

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
