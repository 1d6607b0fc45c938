package memberlist

// This file holds the helpers that run a test in its own namespaces or under a seccomp filter. Such
// a test re-executes the test binary and selects itself by name.

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
	"unsafe"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// neighborEnv is the environment variable through which startNeighbor passes its instructions to
// the neighbor process.
const neighborEnv = "MEMBERLIST_TEST_NEIGHBOUR"

// inNetworkNamespace runs test in a child process that has its own, initially empty, network
// namespace.
func inNetworkNamespace(t *testing.T, test func(t *testing.T)) {
	t.Parallel()
	if os.Getenv(ownNetworkEnv) == t.Name() {
		test(t)
		return
	}
	skipIfUnavailable(t, "a network namespace that it can configure", probeNamespaces())
	child := commandInNamespaces(os.Args[0], "-test.run=^"+t.Name()+"$", "-test.v")
	child.Env = append(os.Environ(), ownNetworkEnv+"="+t.Name())
	out, err := child.CombinedOutput()
	require.NoError(t, err, "%s", out)
	if strings.Contains(string(out), "--- SKIP") {
		t.Skipf("%s", out)
	}
}

// commandInNamespaces returns a command that runs as root of new user, network, mount and UTS
// namespaces.
func commandInNamespaces(name string, args ...string) *exec.Cmd {
	cmd := exec.Command(name, args...)
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:  syscall.CLONE_NEWUSER | syscall.CLONE_NEWNET | syscall.CLONE_NEWNS | syscall.CLONE_NEWUTS,
		UidMappings: []syscall.SysProcIDMap{{HostID: os.Getuid(), Size: 1}},
		GidMappings: []syscall.SysProcIDMap{{HostID: os.Getgid(), Size: 1}},
	}
	return cmd
}

// probeNamespaces checks that a new network namespace can be configured. On Ubuntu 24.04, an
// unprivileged user can create a namespace, but does not get any capabilities in it.
var probeNamespaces = sync.OnceValue(func() error {
	if out, err := commandInNamespaces("ip", "link", "set", "lo", "up").CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	return nil
})

// skipWithoutOpenFiles skips the test unless the process may open n files. Go has already raised
// the soft limit as far as possible.
func skipWithoutOpenFiles(t *testing.T, n uint64) {
	t.Helper()
	var limit unix.Rlimit
	require.NoError(t, unix.Getrlimit(unix.RLIMIT_NOFILE, &limit))
	if limit.Cur < n {
		skipIfUnavailable(t, fmt.Sprint(n, " open files"), fmt.Errorf("the limit is %d", limit.Cur))
	}
}

// missingKernelFeature matches the errors of ip(8) for a kernel without a device type or IPv6.
var missingKernelFeature = regexp.MustCompile("not supported|Unknown device type|IPv6 is disabled")

// runIPCommands runs each line of commands as the arguments of ip(8).
func runIPCommands(t *testing.T, commands string) {
	t.Helper()
	if commands == "" {
		return
	}
	batch := exec.Command("ip", "-batch", "-")
	batch.Stdin = strings.NewReader(commands + "\n")
	out, err := batch.CombinedOutput()
	if missingKernelFeature.Match(out) {
		skipIfUnavailable(t, "the ip commands "+commands, errors.New(string(out)))
	}
	require.NoError(t, err, "ip commands %s: %s", commands, out)
}

// startWildcardNode creates a node that binds to all interfaces, so that the library chooses its
// address.
func startWildcardNode(t *testing.T, name string, changes ...func(*Config)) (*Memberlist, *logBuffer) {
	t.Helper()
	lines := new(logBuffer)
	cfg := DefaultLocalConfig()
	cfg.Name, cfg.BindAddr, cfg.LogOutput = name, "0.0.0.0", lines
	cfg.TCPTimeout = waitLimit // a new interface may drop the first packets
	for _, change := range changes {
		change(cfg)
	}
	return createOnLoopback(t, cfg), lines
}

// neighbor describes a simulated machine, whose interface eth0 is connected to a local interface.
type neighbor struct {
	link      string // name of the local interface; "eth0" by default
	name      string // name of the neighbor's node; "b" by default
	setup     string // ip commands that run before the node is created
	seed      string // address that the node joins; if empty, the node stays alone
	afterJoin string // ip commands that run after the node has joined
}

// startNeighbor starts a process that simulates n. The process waits until join is called, and then
// sets up its network and starts its node.
func startNeighbor(t *testing.T, n neighbor) (join func()) {
	t.Helper()
	link := cmp.Or(n.link, "eth0")
	plan := []string{cmp.Or(n.name, "b"), n.setup, n.seed, n.afterJoin}
	child := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$", "-test.v")
	child.Env = append(os.Environ(), neighborEnv+"="+strings.Join(plan, ";"))
	child.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}
	child.Stdout, child.Stderr = os.Stdout, os.Stderr
	in, err := child.StdinPipe()
	require.NoError(t, err)
	require.NoError(t, child.Start())
	t.Cleanup(func() {
		in.Close()
		require.NoError(t, child.Wait())
	})
	runIPCommands(t, fmt.Sprintf("link add %s type veth peer name eth0 netns %d", link, child.Process.Pid))
	return func() {
		_, err := io.WriteString(in, "join\n")
		require.NoError(t, err)
	}
}

// runAsNeighbor reports whether this process was started as a neighbor. If so, it first carries out
// the neighbor's instructions and waits for the test to end.
func runAsNeighbor(t *testing.T) bool {
	plan := strings.Split(os.Getenv(neighborEnv), ";")
	if len(plan) < 4 {
		return false
	}
	n := neighbor{name: plan[0], setup: plan[1], seed: plan[2], afterJoin: plan[3]}
	in := bufio.NewReader(os.Stdin)
	_, err := in.ReadString('\n')
	require.NoError(t, err)
	runIPCommands(t, n.setup)
	m, _ := startWildcardNode(t, n.name)
	if n.seed != "" {
		_, err = m.Join([]string{n.seed})
		require.NoError(t, err)
	}
	runIPCommands(t, n.afterJoin)
	_, _ = io.Copy(io.Discard, in) // blocks until the test ends
	return true
}

func memberIP(m *Memberlist, name string) string {
	for _, n := range m.Members() {
		if n.Name == name {
			return n.Addr.String()
		}
	}
	return ""
}

func waitForMemberIP(t *testing.T, m *Memberlist, name, want string) {
	t.Helper()
	require.Eventually(t, func() bool { return memberIP(m, name) == want }, waitLimit, 20*time.Millisecond, "%s at %s", name, want)
}

// inResolverNamespace reruns the test in a child process that has its own network, /etc/resolv.conf
// and /etc/hosts. It reports whether the caller is that child process.
func inResolverNamespace(t *testing.T, resolvConf, hosts string) bool {
	t.Helper()
	const variable = "MEMBERLIST_OWN_SYSTEM"
	if os.Getenv(variable) != "" {
		return true
	}
	skipIfUnavailable(t, "a network namespace that it can configure", probeNamespaces())
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, "resolv.conf"), []byte(resolvConf), 0o644))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "hosts"), []byte(hosts), 0o644))
	const setUp = `ip link set lo up && mount --bind "$1/resolv.conf" /etc/resolv.conf && ` +
		`mount --bind "$1/hosts" /etc/hosts && exec "$2" "$3"`
	cmd := commandInNamespaces("sh", "-c", setUp, "sh", dir, os.Args[0], "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), variable+"=1")
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, string(out))
	return false
}

// installSeccompFilter permanently applies filter to all threads of this process. System calls that
// it does not match are allowed.
func installSeccompFilter(t *testing.T, filter []unix.SockFilter) {
	t.Helper()
	filter = append(filter, unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW})
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	require.NoError(t, unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0))
	_, _, err := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER,
		unix.SECCOMP_FILTER_FLAG_TSYNC, uintptr(unsafe.Pointer(&program)))
	if err != 0 {
		skipIfUnavailable(t, "a seccomp filter", err)
	}
}
