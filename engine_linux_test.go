package memberlist

// This file tests that a node cooperates with the Go runtime and with system call filters. Both are
// properties of a whole process, so the tests re-execute the test binary.

import (
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// ownProcessEnv is set in the process that ownProcessCommand starts.
const ownProcessEnv = "MEMBERLIST_TEST_OWN_PROCESS"

// ownProcessCommand returns a command that runs only the current test, on one processor.
func ownProcessCommand(t *testing.T) *exec.Cmd {
	child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
	child.Env = append(os.Environ(), ownProcessEnv+"=1", "GOMAXPROCS=1")
	return child
}

// In an idle process, the runtime's monitor thread sleeps until a system call or a timer wakes it.
// If reading a packet did not wake it, nothing would preempt the callback that the packet starts.
func TestEngineAcksWhileCallbackComputes(t *testing.T) {
	t.Parallel()
	if os.Getenv(ownProcessEnv) != "" {
		runComputingNode(t)
		return
	}
	child := ownProcessCommand(t)
	out, err := child.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, child.Start())
	t.Cleanup(func() { _ = child.Wait() })
	worker := &Node{Name: "worker", Addr: net.IPv4(127, 0, 0, 1)}
	_, err = fmt.Fscan(out, &worker.Port)
	require.NoError(t, err)

	m := createOnLoopback(t, loopbackConfig("prober"))
	time.Sleep(300 * time.Millisecond) // lets the child become idle
	require.NoError(t, m.SendBestEffort(worker, []byte("compute")))
	time.Sleep(100 * time.Millisecond) // lets the callback start
	require.Eventually(t, func() bool {
		_, err := m.Ping(worker.Name, udpAddr(worker))
		return err == nil
	}, 30*time.Second, time.Millisecond, "the monitor thread wakes by itself only after a minute")
}

// runComputingNode prints the port of a node whose NotifyMsg computes without allocating, and runs
// that node until the process is killed. The node does not run any periodic tasks.
func runComputingNode(t *testing.T) {
	var done atomic.Bool
	defer done.Store(true)
	cfg := loopbackConfig("worker")
	noBackgroundWork(cfg)
	cfg.LogOutput = io.Discard
	cfg.Delegate = &hookDelegate{msg: func([]byte) {
		for !done.Load() {
		}
	}}
	fmt.Println(createOnLoopback(t, cfg).LocalNode().Port)
	time.Sleep(2 * waitLimit)
}

// A filter such as systemd's SystemCallFilter=~@timer kills a process that creates a timerfd.
func TestEngineRunsUnderTimerSyscallFilter(t *testing.T) {
	t.Parallel()
	if os.Getenv(ownProcessEnv) == "" {
		out, err := ownProcessCommand(t).CombinedOutput()
		require.NoError(t, err, "%s", out)
		return
	}
	installSeccompFilter(t, []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}, // loads the system call number
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.SYS_TIMERFD_CREATE, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_KILL_PROCESS},
	})
	m := createOnLoopback(t, loopbackConfig("a"))
	_, err := createOnLoopback(t, loopbackConfig("b")).Join([]string{m.LocalNode().Address()})
	require.NoError(t, err)
	require.NoError(t, m.UpdateNode(waitLimit), "UpdateNode waits for gossip rounds")
}
