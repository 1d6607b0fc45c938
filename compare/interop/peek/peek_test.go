// Package peek tests Peek and the CLI against hashicorp/memberlist v0.7.0 nodes.
package peek

import (
	"io"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	theirs "github.com/hashicorp/memberlist"
	"github.com/stretchr/testify/require"

	ours "github.com/memberlist/memberlist"

	"github.com/memberlist/memberlist/compare/interop/child"
)

const (
	label     = "lab"
	key       = "0123456789abcdef"
	keyBase64 = "MDEyMzQ1Njc4OWFiY2RlZg=="
)

// startNode starts a v0.7.0 node on loopback.
func startNode(t *testing.T, name string, encrypted bool, changes ...func(*theirs.Config)) *theirs.Memberlist {
	t.Helper()
	cfg := theirs.DefaultLocalConfig()
	cfg.Name, cfg.BindAddr, cfg.BindPort, cfg.LogOutput, cfg.Label = name, "127.0.0.1", 0, io.Discard, label
	if encrypted {
		cfg.SecretKey = []byte(key)
	}
	for _, change := range changes {
		change(cfg)
	}
	m, err := theirs.Create(cfg)
	require.NoError(t, err)
	t.Cleanup(func() { _ = m.Shutdown() })
	return m
}

// awaitMember waits until m lists a second member. With v0.7.0, Join can return before the remote
// node has merged the state.
func awaitMember(t *testing.T, m *theirs.Memberlist) {
	t.Helper()
	require.Eventually(t, func() bool { return m.NumMembers() == 2 }, 10*time.Second, time.Millisecond)
}

func TestPeekReadsHashicorpNode(t *testing.T) {
	ring := func(key string) *ours.Keyring {
		r, err := ours.NewKeyring(nil, []byte(key))
		require.NoError(t, err)
		return r
	}
	for _, encrypted := range []bool{false, true} {
		a, b := startNode(t, "a", encrypted), startNode(t, "b", encrypted)
		addr := a.LocalNode().Address()
		_, err := b.Join([]string{addr})
		require.NoError(t, err)
		awaitMember(t, a)
		o := ours.PeekOptions{Label: label}
		if encrypted {
			o.Keyring = ring(key)
		}
		got, err := ours.Peek(t.Context(), addr, o)
		require.NoError(t, err)
		require.Len(t, got.Nodes, 2)
		require.Equal(t, "a", got.Nodes[0].Name)
		require.Equal(t, ours.StateAlive, got.Nodes[1].State)

		_, err = ours.Peek(t.Context(), addr, ours.PeekOptions{Label: "other", Keyring: o.Keyring})
		require.ErrorIs(t, err, ours.ErrLabelMismatch)
		if !encrypted {
			_, err = ours.Peek(t.Context(), addr, ours.PeekOptions{Label: label, Keyring: ring(key)})
			require.ErrorIs(t, err, ours.ErrEncrypted)
			continue
		}
		_, err = ours.Peek(t.Context(), addr, ours.PeekOptions{Label: label, Keyring: ring("fedcba9876543210")})
		require.ErrorIs(t, err, ours.ErrDecrypt)
		_, err = ours.Peek(t.Context(), addr, ours.PeekOptions{Label: label})
		require.ErrorIs(t, err, ours.ErrEncrypted)
	}
}

// buildCLI builds the memberlist command, and returns a function that runs it.
func buildCLI(t *testing.T) func(command string, args ...string) (out string, status int) {
	program := filepath.Join(t.TempDir(), "memberlist")
	child.Go(t, "", "build", "-o", program, child.Ours+"/cmd/memberlist")
	return func(command string, args ...string) (string, int) {
		cmd := exec.Command(program, append([]string{command, "-label", label, "-key", keyBase64}, args...)...)
		out, _ := cmd.CombinedOutput()
		return string(out), cmd.ProcessState.ExitCode()
	}
}

func TestCLIWorksWithHashicorpNodes(t *testing.T) {
	run := buildCLI(t)
	a, b := startNode(t, "a", true), startNode(t, "b", true)
	one, two := a.LocalNode().Address(), b.LocalNode().Address()
	out, status := run("diff", one, two)
	require.Equal(t, 1, status, out)
	require.Contains(t, out, two+": not listed")
	out, status = run("ping", one)
	require.Zero(t, status, out)
	require.Contains(t, out, "ack from "+one)
	require.Equal(t, 1, a.NumMembers(), "a ping must not make the sender a member")
	_, err := b.Join([]string{one})
	require.NoError(t, err)
	awaitMember(t, a)
	out, status = run("peek", one)
	require.Zero(t, status, out)
	require.Contains(t, out, "b")
}

// In a mixed cluster, v0.7.0 nodes soon drop dead members. The doctor command finds those members
// even when it is given the address of a v0.7.0 node, and names a node at which they can be
// forgotten.
func TestDoctorFindsDeadMembersInMixedCluster(t *testing.T) {
	run := buildCLI(t)
	short := func(cfg *theirs.Config) {
		cfg.ProbeInterval, cfg.ProbeTimeout, cfg.GossipToTheDeadTime = 200*time.Millisecond, 100*time.Millisecond, time.Millisecond
	}
	a, b := startNode(t, "a", true, short), startNode(t, "b", true, short)
	seed := a.LocalNode().Address()
	_, err := b.Join([]string{seed})
	require.NoError(t, err)
	ring, err := ours.NewKeyring(nil, []byte(key))
	require.NoError(t, err)
	var ourNodes []*ours.Memberlist
	for _, name := range []string{"c", "d"} {
		cfg := ours.DefaultLocalConfig()
		cfg.Name, cfg.BindAddr, cfg.BindPort, cfg.LogOutput, cfg.Label, cfg.Keyring = name, "127.0.0.1", 0, io.Discard, label, ring
		m, err := ours.Create(cfg)
		require.NoError(t, err)
		t.Cleanup(func() { _ = m.Shutdown() })
		_, err = m.Join([]string{seed})
		require.NoError(t, err)
		ourNodes = append(ourNodes, m)
	}
	listed := func(n int) {
		t.Helper()
		require.Eventually(t, func() bool {
			found, err := ours.Peek(t.Context(), seed, ours.PeekOptions{Label: label, Keyring: ring})
			return err == nil && len(found.Nodes) == n && ourNodes[0].NumMembers() == n
		}, time.Minute, 10*time.Millisecond)
	}
	listed(4)
	require.Eventually(t, func() bool { _, status := run("doctor", seed); return status == 0 }, time.Minute, time.Millisecond)

	require.NoError(t, b.Shutdown())
	require.NoError(t, ourNodes[1].Shutdown())
	listed(2)
	require.Len(t, ourNodes[0].Lost(), 2)
	out, status := run("peek", seed)
	require.Zero(t, status, out)
	out, status = run("doctor", seed)
	require.Equal(t, 1, status, out)
	at := ourNodes[0].LocalNode().Address()
	for _, name := range []string{"b", "d"} {
		require.Contains(t, out, `forget -key "${MEMBERLIST_KEY:?}" -label `+label+" "+at+" "+name)
		out, status := run("forget", seed, name)
		require.Equal(t, 2, status, out)
		require.Contains(t, out, "try another node's address")
		out, status = run("forget", at, name)
		require.Zero(t, status, out)
	}
	out, status = run("doctor", seed)
	require.Zero(t, status, out)
}
