package dropin

// This file tests that the library does not recover from panics in callbacks.

import (
	"errors"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/stretchr/testify/require"
)

// panicEnv is an environment variable that names a callback. If it is set, the test binary runs a
// node that panics in that callback.
const panicEnv = "INTEROP_PANIC_IN"

// callbacks lists the callbacks that one node can trigger in another.
var callbacks = []string{
	"NotifyMsg", "NotifyMsg stream", "GetBroadcasts", "LocalState", "MergeRemoteState",
	"NotifyJoin", "NotifyUpdate", "NotifyLeave", "NotifyConflict", "NotifyAlive", "NotifyMerge",
	"AckPayload", "NotifyPingComplete",
}

// TestCallbackPanicCrashesProcess checks that a panic in a callback terminates the process like any
// other panic: immediately, with the message and the callback's stack frame on standard error. If
// the library recovered, the application would continue in an unexpected state.
func TestCallbackPanicCrashesProcess(t *testing.T) {
	if where := os.Getenv(panicEnv); where != "" {
		runPanickingNode(t, where)
		return
	}
	for _, where := range callbacks {
		t.Run(where, func(t *testing.T) {
			t.Parallel()
			cmd := exec.Command(os.Args[0], "-test.run=^TestCallbackPanicCrashesProcess$", "-test.timeout=60s")
			cmd.Env = append(os.Environ(), panicEnv+"="+where)
			out, err := cmd.CombinedOutput()
			var exit *exec.ExitError
			require.ErrorAs(t, err, &exit, "%s", out)
			require.Equal(t, 2, exit.ExitCode(), "%s", out)
			require.Contains(t, string(out), "panic: callback failed")
			require.Contains(t, string(out), "dropin.panicInCallback")
			require.NotContains(t, string(out), "test timed out")
		})
	}
}

func panicInCallback() { panic("callback failed") }

// runPanickingNode runs a node that panics in the named callback, and a second node that triggers
// the callback.
func runPanickingNode(t *testing.T, where string) {
	var joined bool // the node's own join comes first and does not panic
	victim := loopbackConfig("victim", new(logBuffer))
	victim.Delegate = &funcDelegate{
		notifyMsg:     func([]byte) { panicIf(where == "NotifyMsg" || where == "NotifyMsg stream") },
		getBroadcasts: func(int, int) [][]byte { panicIf(where == "GetBroadcasts"); return nil },
		localState:    func(bool) []byte { panicIf(where == "LocalState"); return []byte("x") },
		mergeState:    func([]byte, bool) { panicIf(where == "MergeRemoteState") },
	}
	victim.Events = eventFunc(func(kind string, _ *memberlist.Node) {
		panicIf(where == "NotifyJoin" && joined)
		panicIf(where == "NotifyUpdate" && kind == "update" || where == "NotifyLeave" && kind == "leave")
		joined = true
	})
	victim.Conflict = conflictFunc(func() { panicIf(where == "NotifyConflict") })
	victim.Alive = aliveFunc(func(n *memberlist.Node) error { panicIf(where == "NotifyAlive" && n.Name != "victim"); return nil })
	victim.Merge = mergeFunc(func([]*memberlist.Node) error { panicIf(where == "NotifyMerge"); return nil })
	victim.Ping = pingFuncs{
		payload:  func() []byte { panicIf(where == "AckPayload"); return nil },
		complete: func() { panicIf(where == "NotifyPingComplete") },
	}
	victim.ProbeInterval, victim.ProbeTimeout = 200*time.Millisecond, 100*time.Millisecond
	m := create(t, victim)

	other := loopbackConfig("other", new(logBuffer))
	other.Delegate = &funcDelegate{
		localState: func(bool) []byte { return []byte("y") },
		nodeMeta:   func(int) []byte { return []byte(time.Now().String()) },
	}
	o := create(t, other)
	if _, err := o.Join([]string{m.LocalNode().Address()}); err != nil {
		t.Log(err)
	}
	// Join can return before its peer has merged, and an update that arrives sooner is a join.
	waitFor(t, 10*time.Second, "the victim lists its peer", func() bool { return m.NumMembers() == 2 })
	switch where {
	case "NotifyMsg":
		require.NoError(t, o.SendBestEffort(m.LocalNode(), []byte("go")))
	case "NotifyMsg stream":
		require.NoError(t, o.SendReliable(m.LocalNode(), []byte("go")))
	case "NotifyUpdate":
		o.UpdateNode(10 * time.Second)
	case "NotifyLeave":
		o.Leave(10 * time.Second)
	case "NotifyConflict":
		third := create(t, loopbackConfig("other", new(logBuffer)))
		third.Join([]string{m.LocalNode().Address()})
	case "AckPayload":
		o.Ping("victim", udpAddr(m.LocalNode()))
	}
	<-time.After(30 * time.Second)
	require.Fail(t, "still running")
}

func panicIf(now bool) {
	if now {
		panicInCallback()
	}
}

type aliveFunc func(*memberlist.Node) error

func (f aliveFunc) NotifyAlive(n *memberlist.Node) error { return f(n) }

type mergeFunc func([]*memberlist.Node) error

func (f mergeFunc) NotifyMerge(all []*memberlist.Node) error { return f(all) }

type conflictFunc func()

func (f conflictFunc) NotifyConflict(_, _ *memberlist.Node) { f() }

type pingFuncs struct {
	payload  func() []byte
	complete func()
}

func (f pingFuncs) AckPayload() []byte                                         { return f.payload() }
func (f pingFuncs) NotifyPingComplete(*memberlist.Node, time.Duration, []byte) { f.complete() }

// TestCallbackPanicDuringCreateCrashesProcess checks that a panic in a callback also terminates the
// process while the caller is waiting in Create.
func TestCallbackPanicDuringCreateCrashesProcess(t *testing.T) {
	if os.Getenv(panicEnv) == "NodeMeta" {
		cfg := loopbackConfig("victim", new(logBuffer))
		cfg.Delegate = &funcDelegate{nodeMeta: func(int) []byte { panicInCallback(); return nil }}
		_, err := memberlist.Create(cfg)
		require.NoError(t, errors.Join(err, errors.New("still running")))
	}
	cmd := exec.Command(os.Args[0], "-test.run=^TestCallbackPanicDuringCreateCrashesProcess$")
	cmd.Env = append(os.Environ(), panicEnv+"=NodeMeta")
	out, err := cmd.CombinedOutput()
	require.Error(t, err)
	require.Contains(t, string(out), "panic: callback failed")
	require.NotContains(t, string(out), "still running")
}
