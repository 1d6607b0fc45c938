package memberlist

// This file tests the task group that owns a node's goroutines, and the errors of canceled calls.

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestTaskGroupWaitsForGoroutines(t *testing.T) {
	c := newTaskGroup()
	release := make(chan struct{})
	ended := make(chan struct{})
	require.True(t, c.start(func() {
		<-release
		close(ended)
	}))
	close(release)
	c.close()
	c.wait(callbackGraceTimeout)
	select {
	case <-ended:
	default:
		t.Fatal("wait returned before the goroutine had exited")
	}
	require.False(t, c.start(func() { t.Error("started after close") }))
}

// Application code that never returns must not block Shutdown forever.
func TestTaskGroupWaitIsBounded(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTaskGroup()
		release := make(chan struct{})
		c.start(func() { <-release })
		c.close()
		require.Equal(t, callbackGraceTimeout, measureDuration(func() { c.wait(callbackGraceTimeout) }))
		close(release)
		c.running.Wait()
	})
}

// If a context is canceled or times out with a cause, a method's error wraps both the context's
// error and the cause.
func TestContextCauseIsWrappedInErrors(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		m := c.addNode("n1", func(cfg *Config) {
			// so that an update is never gossiped
			cfg.ProbeInterval, cfg.GossipInterval, cfg.TCPTimeout = 0, 0, time.Hour
		})
		m.joiner.resolver.systemIPs = func(ctx context.Context, _, _ string) ([]netip.Addr, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		}
		member, unresponsive, notAccepting := c.addFakePeer("member", nil), c.addFakePeer("silent", nil),
			c.addFakePeer("deaf", nil)
		member.announceTo(m)
		unresponsive.serveStreams(func(net.Conn) { <-t.Context().Done() })
		join := func(entry string) func(context.Context) error {
			return func(ctx context.Context) error { _, err := m.JoinContext(ctx, []string{entry}); return err }
		}
		errCause := errors.New("application-defined cause")
		for name, call := range map[string]func(context.Context) error{
			"connecting":  join(notAccepting.transport.addr.String()),
			"exchanging":  join(unresponsive.transport.addr.String()),
			"resolving":   join("seed.test"),
			"UpdateNode":  m.UpdateNodeContext,
			"WaitSettled": func(ctx context.Context) error { return m.WaitSettled(ctx, SettleOptions{MinMembers: 9}) },
			"Peek": func(ctx context.Context) error {
				_, err := Peek(ctx, "192.0.2.1:1", PeekOptions{Dial: func(ctx context.Context, _ string) (net.Conn, error) {
					<-ctx.Done()
					return nil, ctx.Err()
				}})
				return err
			},
		} {
			limited, end := context.WithTimeoutCause(t.Context(), time.Second, errCause)
			err := call(limited)
			end()
			for _, part := range []error{ErrTimeout, context.DeadlineExceeded, errCause} {
				require.ErrorIs(t, err, part, name)
			}
			canceled, cancel := context.WithCancelCause(t.Context())
			time.AfterFunc(time.Second, func() { cancel(errCause) })
			err = call(canceled)
			require.ErrorIs(t, err, context.Canceled, name)
			require.ErrorIs(t, err, errCause, name)
			require.NotErrorIs(t, err, ErrTimeout, name)
		}
	})
}

// The cause of a context can be any error of the application, such as the end of one of its own
// streams. A call must not report that as the behavior of its peer.
func TestContextCauseIsNotTakenForEndOfStream(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		m := c.addNode("n1", noPeriodicTasks)
		silent, slow := c.addFakePeer("silent", nil), c.addFakePeer("slow", nil)
		silent.serveStreams(func(net.Conn) { <-t.Context().Done() })
		slow.serveStreams(func(conn net.Conn) {
			response := slow.encodePushPull(false, nil, slow.selfEntry())
			_, _ = conn.Write(response[:len(response)/2])
			<-t.Context().Done()
		})
		silent.announceTo(m)
		join := func(peer *fakePeer) func(context.Context) error {
			return func(ctx context.Context) error {
				_, err := m.JoinContext(ctx, []string{peer.transport.addr.String()})
				return err
			}
		}
		for name, call := range map[string]func(context.Context) error{
			"before the response": join(silent),
			"within the response": join(slow),
			"SendReliable": func(ctx context.Context) error {
				return m.SendReliableContext(ctx, &Node{Name: "silent"}, []byte("message"))
			},
		} {
			for _, end := range []error{io.EOF, io.ErrUnexpectedEOF, io.ErrClosedPipe, syscall.ECONNRESET} {
				cause := fmt.Errorf("reading the settings: %w", end)
				check := func(ctx context.Context) {
					err := call(ctx)
					require.ErrorIs(t, err, ctx.Err(), name)
					require.ErrorIs(t, err, cause, name)
					require.NotErrorIs(t, err, ErrLabelMismatch, name)
					require.NotErrorIs(t, err, ErrMalformed, name)
					require.False(t, isUnreachable(err), "%s: %v", name, err)
					require.NotContains(t, err.Error(), "the peer closed", name)
				}
				canceled, cancel := context.WithCancelCause(t.Context())
				time.AfterFunc(time.Second, func() { cancel(cause) })
				check(canceled)
				limited, release := context.WithTimeoutCause(t.Context(), time.Second, cause)
				check(limited)
				release()
			}
		}
	})
}
