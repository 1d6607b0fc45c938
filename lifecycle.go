package memberlist

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"
)

// lifecycle is the time from Create to Shutdown. Its phases begin in this order, each once:
//
//	opening  Create is at work. Streams of others wait, and only an AttachableDelegate, and code to which it passes the
//	         Memberlist, can call methods.
//	known    The node is a member of its own cluster, and calls its delegates. If it leaves, it stays in this phase, since
//	         it can come back: whether it has left is a question to the core.
//	down     Shutdown was called. Whatever waits or works for the node ends.
//	ended    The transport has stopped.
type lifecycle struct {
	started chan struct{}   // closed when that phase begins
	ctx     context.Context // ends when the phase down begins; the cause is ErrShutdown
	stopped chan struct{}
}

// isShutdown reports whether Shutdown was called.
func (l *lifecycle) isShutdown() bool { return l.ctx.Err() != nil }

var errNotRunning = errors.New("memberlist: the node is not running yet: Create is at work")

// checkRunning returns an error if the node cannot do anything for its program, because it was shut down or is not running
// yet.
func (l *lifecycle) checkRunning() error {
	if l.isShutdown() {
		return ErrShutdown
	}
	select {
	case <-l.started:
		return nil
	default:
		return errNotRunning
	}
}

// withShutdown returns a copy of ctx that also ends with Shutdown.
func (l *lifecycle) withShutdown(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(l.ctx, func() { cancel(ErrShutdown) })
	return ctx, func() { stop(); cancel(nil) }
}

// wrapError returns the error of an exchange. If Shutdown, the end of ctx or a timeout caused it, the result says so.
func (l *lifecycle) wrapError(ctx context.Context, err error) error {
	if err != nil && l.isShutdown() && !errors.Is(err, ErrShutdown) {
		return fmt.Errorf("%w: %w", ErrShutdown, err)
	}
	return wrapContextError(ctx, err)
}

// wrapContextError is explain for work that Shutdown does not end. When ctx ends, its connection is closed, and err may be
// only a failed read.
func wrapContextError(ctx context.Context, err error) error {
	switch {
	case err != nil && ctx.Err() != nil && !errors.Is(err, context.Cause(ctx)):
		return fmt.Errorf("%w: %w", contextError(ctx), err)
	case isTimeout(err) && !errors.Is(err, ErrTimeout):
		return newKindError(ErrTimeout, "%w", err)
	}
	return err
}

// abortReason returns why work for ctx is no longer needed, or nil if it is.
func (l *lifecycle) abortReason(ctx context.Context) error {
	if l.isShutdown() {
		return ErrShutdown
	}
	return contextError(ctx)
}

// waitError returns the error of a call that ended with its context. timeout says what took too long.
func waitError(ctx context.Context, timeoutErr error) error {
	err := contextError(ctx)
	if errors.Is(err, ErrTimeout) {
		return newKindError(err, "%w", timeoutErr)
	}
	return err
}

// taskGroup owns the goroutines of one node, and waits for them at Shutdown.
type taskGroup struct {
	running sync.WaitGroup
	mu      sync.Mutex
	ctx     context.Context // ends with close, under mu
	cancel  context.CancelCauseFunc
}

func newTaskGroup() *taskGroup {
	g := new(taskGroup)
	g.ctx, g.cancel = context.WithCancelCause(context.Background())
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
func (g *taskGroup) close(cleanups ...func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.isClosed() {
		return
	}
	g.cancel(ErrShutdown)
	for _, f := range cleanups {
		g.running.Go(f)
	}
}

// callbackGraceTimeout is how long Shutdown waits for running user code.
const callbackGraceTimeout = 250 * time.Millisecond

// wait waits for all goroutines to end, but only for a limited time: a goroutine that is inside user code ends only
// when that returns.
func (g *taskGroup) wait() {
	done := make(chan struct{})
	go func() {
		defer close(done)
		g.running.Wait()
	}()
	select {
	case <-done:
	case <-time.After(callbackGraceTimeout):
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

// mapConcurrently calls f for all items at the same time. It returns the results of all calls in one list, and the error of
// each.
func mapConcurrently[T, R any](items []T, f func(T) ([]R, error)) ([]R, []error) {
	results, errs := make([][]R, len(items)), make([]error, len(items))
	var wg sync.WaitGroup
	for i, item := range items {
		wg.Go(func() { results[i], errs[i] = f(item) })
	}
	wg.Wait()
	return slices.Concat(results...), errs
}

// nodeDeps are used by every part of a node.
type nodeDeps struct {
	config     *Config
	log        *logger
	meter      *meter
	lifecycle  *lifecycle
	tasks      *taskGroup
	dispatcher *dispatcher
}

// waitFor waits until done is closed. Nil counts as closed.
func (s *nodeDeps) waitFor(ctx context.Context, done <-chan struct{}, timeoutErr error) error {
	if done == nil {
		return nil
	}
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return waitError(ctx, timeoutErr)
	case <-s.lifecycle.ctx.Done():
		return ErrShutdown
	}
}

// runDetached calls f with a context that ends with ctx and with Shutdown, and returns its results. f may be inside a
// callback that hangs. So when its context has ended, finish gives it only a moment to return.
func runDetached[R any](s *nodeDeps, ctx context.Context, f func(context.Context) (R, error)) (result R, err error) {
	callCtx, cancel := s.lifecycle.withShutdown(ctx)
	returned := make(chan struct{})
	var r R
	var callErr error
	go func() {
		defer cancel()
		defer close(returned)
		r, callErr = f(callCtx)
	}()
	select {
	case <-returned:
		return r, callErr
	case <-callCtx.Done():
	}
	select {
	case <-returned:
		return r, callErr
	case <-time.After(callbackGraceTimeout):
		return result, contextError(callCtx)
	}
}
