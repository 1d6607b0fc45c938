package memberlist

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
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

// trySignal sends on a buffered channel unless it is full, and reports whether it did.
func trySignal(ch chan<- struct{}) bool {
	select {
	case ch <- struct{}{}:
		return true
	default:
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

// services are used by every part of a node.
type services struct {
	config  *Config
	log     *logger
	meter   *meter
	life    *lifetime
	tasks   *taskGroup
	program *program
}

// waitFor waits until done is closed. Nil counts as closed.
func (s *services) waitFor(ctx context.Context, done <-chan struct{}, timeout error) error {
	if done == nil {
		return nil
	}
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return waitError(ctx, timeout)
	case <-s.life.ctx.Done():
		return ErrShutdown
	}
}

// finish calls f with a context that ends with ctx and with Shutdown, and returns its results. f may be inside a
// callback that hangs. So when its context has ended, finish gives it only a moment to return.
func finish[R any](s *services, ctx context.Context, f func(context.Context) (R, error)) (result R, err error) {
	limited, cancel := s.life.limit(ctx)
	returned := make(chan struct{})
	var r R
	var failed error
	go func() {
		defer cancel()
		defer close(returned)
		r, failed = f(limited)
	}()
	select {
	case <-returned:
		return r, failed
	case <-limited.Done():
	}
	select {
	case <-returned:
		return r, failed
	case <-time.After(callbackGrace):
		return result, cause(limited)
	}
}
