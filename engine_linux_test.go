package memberlist

// This file tests the kernel alarm, which cannot run in virtual time.

import (
	"context"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

func TestKernelAlarmExpiresAtItsLatestDeadline(t *testing.T) {
	a := newKernelAlarm().(*kernelAlarm)
	defer a.close()
	expired, ended := make(chan time.Time), make(chan bool)
	ctx, cancel := context.WithCancel(t.Context())
	go func() {
		a.run(ctx, func() { expired <- time.Now() })
		ended <- true
	}()
	for _, d := range []time.Duration{-time.Second, 0, time.Nanosecond, 20 * time.Millisecond} {
		for _, replaced := range []instant{never, never - 1, instant(time.Hour)} {
			a.set(0, replaced)
			start := time.Now()
			a.set(0, instant(d))
			require.GreaterOrEqual(t, receive(t, expired).Sub(start), d)
		}
	}
	cancel()
	receive(t, ended)
}

// Otherwise every deadline in a process that is short of CPU would look like a stall, and the node
// would never accuse a member.
func TestKernelAlarmIsReplacedWhenLate(t *testing.T) {
	t.Parallel()
	cfg := DefaultLocalConfig()
	cfg.BindAddr, cfg.BindPort, cfg.LogOutput = "127.0.0.1", 0, io.Discard
	m, err := Create(cfg)
	require.NoError(t, err)
	defer m.Shutdown()
	require.Eventually(t, func() (replaced bool) {
		m.engine.read(func(_ *core, now instant) {
			switch a := m.engine.locked.alarm.(type) {
			case *runtimeAlarm:
				replaced = true
			case *kernelAlarm:
				m.engine.locked.armed = now.add(-2 * maxAlarmDelay)
				a.set(now, m.engine.locked.armed)
			}
		})
		return replaced
	}, waitLimit, 10*time.Millisecond)
}

// The test runs in a process of its own, because it counts descriptors and filters system calls.
func TestKernelAlarmIsReleasedAndOptional(t *testing.T) {
	t.Parallel()
	if os.Getenv(refusedCall) == "" {
		child := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
		child.Env = append(os.Environ(), refusedCall+"=1")
		out, err := child.CombinedOutput()
		require.NoError(t, err, "%s", out)
		return
	}
	requireTimersRun := func(timerfds int) {
		var nodes []*Memberlist
		for _, name := range []string{"a", "b"} {
			cfg := DefaultLocalConfig()
			cfg.Name, cfg.BindAddr, cfg.BindPort, cfg.LogOutput = name, "127.0.0.1", 0, t.Output()
			m, err := Create(cfg)
			require.NoError(t, err)
			nodes = append(nodes, m)
			_, err = m.Join([]string{nodes[0].LocalNode().Address()})
			require.NoError(t, err)
		}
		for _, m := range nodes {
			require.NoError(t, m.UpdateNode(waitLimit), "waits for gossip rounds")
		}
		require.LessOrEqual(t, countTimerfds(t), timerfds)
		for _, m := range nodes {
			require.NoError(t, m.Shutdown())
		}
		require.Zero(t, countTimerfds(t))
	}
	requireTimersRun(2)
	refuseCalls(t, unix.EPERM, unix.SYS_TIMERFD_SETTIME)
	requireTimersRun(0)
	refuseCalls(t, unix.EMFILE, unix.SYS_TIMERFD_CREATE)
	requireTimersRun(0)
}

func countTimerfds(t *testing.T) (count int) {
	links, err := filepath.Glob("/proc/self/fd/*")
	require.NoError(t, err)
	for _, link := range links {
		if target, _ := os.Readlink(link); target == "anon_inode:[timerfd]" {
			count++
		}
	}
	return count
}
