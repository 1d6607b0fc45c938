package memberlist

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// lifetime is the time from Create to Shutdown. Its phases begin in this order, each once:
//
//	opening  Create is at work. Streams of others wait, and only an AttachableDelegate, and code to which it passes the
//	         Memberlist, can call methods.
//	known    The node is a member of its own cluster, and calls its delegates. If it leaves, it stays in this phase, since
//	         it can come back: whether it has left is a question to the core.
//	down     Shutdown was called. Whatever waits or works for the node ends.
//	ended    The transport has stopped.
type lifetime struct {
	known chan struct{}   // closed when that phase begins
	ctx   context.Context // ends when the phase down begins; the cause is ErrShutdown
	ended chan struct{}
}

// isDown reports whether Shutdown was called.
func (l *lifetime) isDown() bool { return l.ctx.Err() != nil }

var errNotRunning = errors.New("memberlist: the node is not running yet: Create is at work")

// usable returns an error if the node cannot do anything for its program, because it was shut down or is not running
// yet.
func (l *lifetime) usable() error {
	if l.isDown() {
		return ErrShutdown
	}
	select {
	case <-l.known:
		return nil
	default:
		return errNotRunning
	}
}

// limit returns a copy of ctx that also ends with Shutdown.
func (l *lifetime) limit(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(l.ctx, func() { cancel(ErrShutdown) })
	return ctx, func() { stop(); cancel(nil) }
}

// explain returns the error of an exchange. If Shutdown, the end of ctx or a timeout caused it, the result says so.
func (l *lifetime) explain(ctx context.Context, err error) error {
	if err != nil && l.isDown() && !errors.Is(err, ErrShutdown) {
		return fmt.Errorf("%w: %w", ErrShutdown, err)
	}
	return withContext(ctx, err)
}

// withContext is explain for work that Shutdown does not end. When ctx ends, its connection is closed, and err may be
// only a failed read.
func withContext(ctx context.Context, err error) error {
	switch {
	case err != nil && ctx.Err() != nil && !errors.Is(err, context.Cause(ctx)):
		return fmt.Errorf("%w: %w", cause(ctx), err)
	case isTimeout(err) && !errors.Is(err, ErrTimeout):
		return newKindError(ErrTimeout, "%w", err)
	}
	return err
}

// cause returns why ctx ended, or nil if it has not: ErrShutdown, or the error of ctx with the cause that its owner gave.
// If its deadline has passed, the result is an ErrTimeout as well.
func cause(ctx context.Context) error {
	err, why := ctx.Err(), context.Cause(ctx)
	switch {
	case err == nil:
		return nil
	case why == ErrShutdown:
		return why
	case why != err:
		why = fmt.Errorf("%w: %w", err, why)
	}
	if err == context.DeadlineExceeded {
		return fmt.Errorf("%w: %w", ErrTimeout, why)
	}
	return why
}

// over returns why work for ctx is no longer needed, or nil if it is.
func (l *lifetime) over(ctx context.Context) error {
	if l.isDown() {
		return ErrShutdown
	}
	return cause(ctx)
}

// waitError returns the error of a call that ended with its context. timeout says what took too long.
func waitError(ctx context.Context, timeout error) error {
	err := cause(ctx)
	if errors.Is(err, ErrTimeout) {
		return newKindError(err, "%w", timeout)
	}
	return err
}

// taskGroup owns the goroutines of one node, and waits for them at Shutdown.
type taskGroup struct {
	running sync.WaitGroup
	mu      sync.Mutex
	ctx     context.Context // ends with close, under mu
	end     context.CancelCauseFunc
}

func newTaskGroup() *taskGroup {
	g := new(taskGroup)
	g.ctx, g.end = context.WithCancelCause(context.Background())
	return g
}

func (g *taskGroup) isClosed() bool { return g.ctx.Err() != nil }

// start runs f on a new goroutine, unless the group is closed.
func (g *taskGroup) start(f func()) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.isClosed() {
		return false
	}
	g.running.Go(f)
	return true
}

// close ends the context and the work queues, and starts the last goroutines, which clean up. Only the first call does
// that.
func (g *taskGroup) close(last ...func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.isClosed() {
		return
	}
	g.end(ErrShutdown)
	for _, f := range last {
		g.running.Go(f)
	}
}

// callbackGrace is how long Shutdown waits for running user code.
const callbackGrace = 250 * time.Millisecond

// join waits for all goroutines to end, but only for a limited time: a goroutine that is inside user code ends only
// when that returns.
func (g *taskGroup) join() {
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		g.running.Wait()
	}()
	select {
	case <-ended:
	case <-time.After(callbackGrace):
	}
}

// standby starts the functions that there are for single packets. It keeps one goroutine for them: to start a new one and let
// its stack grow takes as long as to answer a ping.
type standby struct {
	tasks *taskGroup
	next  chan func()
	kept  *atomic.Bool
}

func newStandby(tasks *taskGroup) standby { return standby{tasks, make(chan func()), new(atomic.Bool)} }

// start runs f on another goroutine, without waiting for earlier ones, unless the group is closed.
func (s standby) start(f func()) bool {
	select {
	case s.next <- f:
		return true
	default:
	}
	return s.tasks.start(func() {
		f()
		for stays := !s.kept.Swap(true); stays; {
			select {
			case f := <-s.next:
				f()
			case <-s.tasks.ctx.Done():
				return
			}
		}
	})
}

// workQueue is a bounded queue. A goroutine, which exists from the first item on, handles them in order, one at a time.
// Their number and their bytes are limited. The queue refuses items that do not fit, but an empty queue accepts one
// item of any size. When the task group is closed, it drops those that wait, and later ones.
type workQueue[T any] struct {
	tasks     *taskGroup
	limit     int
	byteLimit int64
	size      func(T) int // bytes that an item holds
	serve     func(T)
	waiting   atomic.Int64  // items that are not served yet
	bytes     atomic.Int64  // what these hold
	more      chan struct{} // there is work

	mu struct {
		sync.Mutex
		queue []T
		begun bool
	}
}

// newWorkQueue returns a queue with the limits of the configuration. The item that is being served counts, so there is room for at least two.
func newWorkQueue[T any](tasks *taskGroup, cfg *Config, size func(T) int, serve func(T)) *workQueue[T] {
	return &workQueue[T]{
		tasks: tasks, limit: max(cfg.HandoffQueueDepth, 2), byteLimit: int64(cfg.queueBytes()), size: size, serve: serve, more: make(chan struct{}, 1),
	}
}

// hasRoom reports whether one more item of size bytes would fit now.
func (q *workQueue[T]) hasRoom(size int) bool {
	waits, bytes := int(q.waiting.Load()), q.bytes.Load()
	return waits < q.limit && (bytes == 0 || bytes+int64(size) <= q.byteLimit)
}

// halfEmpty reports whether at least half of the queue is free.
func (q *workQueue[T]) halfEmpty() bool {
	return int(q.waiting.Load()) < q.limit/2 && q.bytes.Load() <= q.byteLimit/2
}

// put queues an item and reports whether there was room. After the end there is room for all items, and they are
// dropped.
func (q *workQueue[T]) put(item T) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.tasks.isClosed() {
		return true
	}
	size := q.size(item)
	if !q.hasRoom(size) {
		return false
	}
	q.mu.queue = append(q.mu.queue, item)
	q.waiting.Add(1)
	q.bytes.Add(int64(size))
	if !q.mu.begun {
		q.mu.begun = q.tasks.start(q.work)
	}
	select {
	case q.more <- struct{}{}:
	default:
	}
	return true
}

func (q *workQueue[T]) work() {
	defer q.nextBatch(nil) // drops what waits
	var batch []T
	for {
		select {
		case <-q.more:
		case <-q.tasks.ctx.Done():
			return
		}
		batch = q.nextBatch(batch)
		for i := range batch {
			q.serveOne(batch[i])
			batch[i] = *new(T) // the bytes that it holds count no more
		}
		if cap(batch) > keepBatch {
			batch = nil
		}
	}
}

func (q *workQueue[T]) serveOne(item T) {
	size := q.size(item)
	if !q.tasks.isClosed() {
		q.serve(item)
	}
	q.waiting.Add(-1)
	q.bytes.Add(-int64(size))
}

// keepBatch is the capacity up to which the memory of a queue is reused.
const keepBatch = 1024

// nextBatch takes out all items. Later ones go into the memory of those that have been served.
func (q *workQueue[T]) nextBatch(served []T) []T {
	q.mu.Lock()
	defer q.mu.Unlock()
	batch := q.mu.queue
	q.mu.queue = served[:0]
	return batch
}

// pause waits for d. It reports false if ctx ends before that.
func pause(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}

// atOnce calls f for all items at the same time. It returns the results of all calls in one list, and the error of
// each.
func atOnce[T, R any](items []T, f func(T) ([]R, error)) ([]R, []error) {
	results, errs := make([][]R, len(items)), make([]error, len(items))
	var all sync.WaitGroup
	for i, item := range items {
		all.Go(func() { results[i], errs[i] = f(item) })
	}
	all.Wait()
	return slices.Concat(results...), errs
}
