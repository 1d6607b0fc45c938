package memberlist

import (
	"cmp"
	"context"
	"errors"
	"math/bits"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"
	"unsafe"
)

// Limits of the streams that others open to a node. A node needs few at a time. Many are open only in an attack, or if
// very many nodes join at once.
const (
	// maxStreams is how many incoming streams may be open at once, and maxPushPulls how many incoming exchanges
	// are answered at once.
	maxStreams   = 1024
	maxPushPulls = 127

	// maxTurnedAway is how many excess streams are answered with an error at the same time. The others are closed
	// without an answer.
	maxTurnedAway = 32

	// turnAwayTime is how long such an answer may take.
	turnAwayTime = time.Second
)

// Bounds of the memory that streams take, for all of them together.
const (
	// maxStreamMemory is how many bytes the streams of a node may hold together: received data, what was decoded from
	// it, and the answers.
	maxStreamMemory = 128 << 20

	// freeStreamMemory is how many bytes each stream may hold in addition. Pings and the exchanges of small clusters do
	// not need more, so they never wait.
	freeStreamMemory = 16 << 10

	// maxDeliveryMemory is how many bytes the user messages from streams may hold until NotifyMsg
	// returns. The upper half is reserved for legacy nodes, which cannot be told to retry. Each
	// message counts as its length plus deliveryCost.
	maxDeliveryMemory = 128 << 20
	deliveryCost      = 256
)

// errNoRoom is the error of a stream that has waited too long for other streams to release memory.
var errNoRoom = errors.New("too much memory is in use by streams")

// budget limits what all streams of a kind hold together: places, bytes or messages.
type budget struct {
	free int // what each account may hold without being counted

	mu struct {
		sync.Mutex
		quota
		beyond *account      // the one that may exceed the budget
		shrunk chan struct{} // closed when an account shrinks; nil if nobody waits
	}
}

func newBudget(limit, free int) *budget {
	b := &budget{free: free}
	b.mu.limit = limit
	return b
}

// inUse returns how much is counted.
func (b *budget) inUse() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.mu.held
}

// take takes a place for a source, if one is free. The caller gives it back with free.
func (b *budget) take(source netip.Prefix) (free func(), ok bool) { return b.reserve(source, 1, 0) }

// reserve takes size units for a source, if there is capacity for them and for headroom more. It
// does not wait. The caller returns the units with free.
func (b *budget) reserve(source netip.Prefix, size, headroom int) (free func(), ok bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.mu.fits(source, size+headroom) {
		return nil, false
	}
	b.mu.add(source, size)
	return (&account{budget: b, source: source, held: size}).close, true
}

// account is what one stream holds of a budget, until it is closed. One goroutine at a time uses it. Without a budget,
// nothing is counted.
//
// An account that needs more than is left waits until others release some. One account at a time may exceed the budget
// instead of waiting. So accounts that wait for each other cannot deadlock, and an account that needs most of the
// budget can continue.
type account struct {
	budget *budget
	ctx    context.Context // ends all waits
	source netip.Prefix    // not valid for streams that this node opened
	until  time.Time       // when waits give up
	held   int
}

// beside returns an account of the same stream with another budget.
func (a *account) beside(b *budget) *account {
	return &account{budget: b, ctx: a.ctx, source: a.source, until: a.until}
}

// counted returns how much of what the account holds counts for the budget.
func (a *account) counted() int {
	if a.budget == nil {
		return 0
	}
	return max(0, a.held-a.budget.free)
}

// charge adds size, before that is allocated. It waits until there is room.
func (a *account) charge(size int) error {
	shrunk := a.add(size)
	if shrunk == nil {
		return nil
	}
	ctx, cancel := context.WithDeadline(a.ctx, a.until)
	defer cancel()
	for ; shrunk != nil; shrunk = a.add(size) {
		select {
		case <-shrunk:
		case <-ctx.Done():
			return cmp.Or(cause(a.ctx), errNoRoom)
		}
	}
	return nil
}

// add adds size if there is room, or if the account may exceed the budget. Otherwise it returns a channel that is
// closed when another account shrinks. A negative size is released.
func (a *account) add(size int) (shrunk <-chan struct{}) {
	b, before := a.budget, a.counted()
	a.held += size
	more := a.counted() - before
	if more == 0 {
		return nil
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if more > 0 && !b.mu.fits(a.source, more) {
		if b.mu.beyond != nil && b.mu.beyond != a {
			a.held -= size
			if b.mu.shrunk == nil {
				b.mu.shrunk = make(chan struct{})
			}
			return b.mu.shrunk
		}
		b.mu.beyond = a
	}
	b.mu.add(a.source, more)
	if more < 0 {
		if b.mu.beyond == a && (a.held == 0 || b.mu.fits(a.source, 0)) {
			b.mu.beyond = nil
		}
		if b.mu.shrunk != nil {
			close(b.mu.shrunk)
			b.mu.shrunk = nil
		}
	}
	return nil
}

// close releases everything. The account may be used again.
func (a *account) close() { a.add(-a.held) }

// streamBuffers holds memory that streams have given back: buffers of 2^i bytes at i, by their first byte. Without it,
// an exchange takes an eighth more processor time with 100 members, and twice as much with 1000. Smaller buffers than
// those at leastPooled are not worth it.
var streamBuffers [23]sync.Pool

const leastPooled = 11

// grow copies b to new memory of at least size bytes, which is charged first. It is lent to the stream until that is
// closed.
func (s *stream) grow(b []byte, size int) ([]byte, error) {
	class := bits.Len(uint(max(size, 1) - 1))
	pooled := leastPooled <= class && class < len(streamBuffers)
	if pooled {
		size = 1 << class
	}
	if err := s.charge(size); err != nil {
		return b, err
	}
	if !pooled {
		return append(make([]byte, 0, size), b...), nil
	}
	first, ok := streamBuffers[class].Get().(*byte)
	if !ok {
		first = unsafe.SliceData(make([]byte, size))
	}
	s.lent = append(s.lent, unsafe.Slice(first, size))
	return append(unsafe.Slice(first, size)[:0], b...), nil
}

// giveBack gives back memory from grow, of which nobody has a view any more.
func (s *stream) giveBack(b []byte) {
	s.add(-cap(b))
	s.lent = slices.DeleteFunc(s.lent, func(lent []byte) bool {
		first := unsafe.SliceData(lent)
		if first != unsafe.SliceData(b) {
			return false
		}
		s.wire.reclaim(lent)
		streamBuffers[bits.Len(uint(len(lent)-1))].Put(first)
		return true
	})
}

// giveAllBack gives back all memory, and closes the account. Both may be used again.
func (s *stream) giveAllBack() {
	for len(s.lent) > 0 {
		s.giveBack(s.lent[0])
	}
	s.account.close()
}

// sourceOf returns the source of an incoming stream.
func sourceOf(conn net.Conn) netip.Prefix { return networkOf(remoteAddrPort(conn).Addr()) }

// remoteAddrPort returns the address of the other end.
func remoteAddrPort(conn net.Conn) netip.AddrPort {
	if addr := addrPortFrom(conn.RemoteAddr()); addr.IsValid() {
		return addr
	}
	addr, _ := netip.ParseAddrPort(addrText(conn))
	return unmapAddrPort(addr)
}

// addrText returns the address of the other end, or "" if it has none.
func addrText(conn net.Conn) string {
	if addr := conn.RemoteAddr(); addr != nil {
		return addr.String()
	}
	return ""
}
