package services

// This file builds the memberlist command, and runs it against a cluster.

import (
	"bufio"
	"context"
	"crypto/x509"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var toolPath string

func TestMain(m *testing.M) {
	dir := must(os.MkdirTemp("", "services"))
	defer os.RemoveAll(dir)
	toolPath = filepath.Join(dir, "memberlist")
	build := exec.Command("go", "build", "-C", "../..", "-buildvcs=false", "-o", toolPath, "./cmd/memberlist")
	if out, err := build.CombinedOutput(); err != nil {
		log.Panicf("building the command: %v\n%s", err, out)
	}
	m.Run()
}

// tool runs the memberlist command with a set of flags.
type tool struct {
	t     *testing.T
	flags []string
}

// newTool issues a certificate for the command.
func newTool(ca *authority, template x509.Certificate, flags ...string) tool {
	ca.issue("admin", template)
	files := []string{"-tls-ca", ca.path("ca.pem"), "-tls-cert", ca.path("admin.pem"), "-tls-key", ca.path("admin.key")}
	return tool{ca.t, slices.Concat(files, flags)}
}

// command returns a command that is killed after waitLimit, or when the test ends.
func (c tool) command(name string, args ...string) *exec.Cmd {
	ctx, cancel := context.WithTimeout(c.t.Context(), waitLimit)
	c.t.Cleanup(cancel)
	return exec.CommandContext(ctx, toolPath, slices.Concat([]string{name}, c.flags, args)...)
}

// run returns the output and the exit status of a command.
func (c tool) run(name string, args ...string) (out string, status int) {
	command := c.command(name, args...)
	text, _ := command.CombinedOutput()
	return string(text), command.ProcessState.ExitCode()
}

// requireStatus returns the output of a command that must exit with the given status.
func (c tool) requireStatus(want int, name string, args ...string) string {
	c.t.Helper()
	out, status := c.run(name, args...)
	require.Equal(c.t, want, status, "%s %q:\n%s", name, args, out)
	return out
}

// requireFinding waits until doctor exits with status 1 and its output matches a pattern.
func (c tool) requireFinding(addr, pattern string) {
	c.t.Helper()
	require.EventuallyWithT(c.t, func(t *assert.CollectT) {
		out, status := c.run("doctor", addr)
		assert.Equal(t, 1, status)
		assert.Regexp(t, pattern, out)
	}, waitLimit, pollInterval)
}

// watch starts the command of that name, and returns a function that waits for its next line with a
// given text.
func (c tool) watch(addr string) (awaitLine func(text string)) {
	command := c.command("watch", addr)
	lines := bufio.NewScanner(must(command.StdoutPipe()))
	require.NoError(c.t, command.Start())
	c.t.Cleanup(func() { _ = command.Wait() })
	return func(text string) {
		c.t.Helper()
		for lines.Scan() {
			if strings.Contains(lines.Text(), text) {
				return
			}
		}
		c.t.Fatalf("watch did not print %q", text)
	}
}

// tryAllCommands runs each command that examines a cluster: on the healthy result of startCluster,
// and after it has stopped the node c.
func (c tool) tryAllCommands(nodes []*node) {
	c.t.Helper()
	a, b, victim := nodes[0], nodes[1], nodes[2]
	require.Contains(c.t, c.requireStatus(0, "members", a.addr), victim.addr)
	c.requireStatus(0, "members", "a/"+a.addr)
	c.requireStatus(0, "diff", a.addr, b.addr)
	c.requireStatus(0, "ping", "b/"+b.addr)
	c.requireStatus(0, "ping", b.addr)
	c.requireStatus(0, "doctor", a.addr)
	awaitLine := c.watch(a.addr)
	awaitLine(victim.addr)

	require.NoError(c.t, victim.Shutdown())
	awaitLine("dead")
	require.Eventually(c.t, func() bool { return b.Member(victim.name) == nil }, waitLimit, pollInterval)
	require.Contains(c.t, c.requireStatus(1, "doctor", a.addr), victim.addr)
	why := c.requireStatus(0, "why", "-json", a.addr)
	require.Contains(c.t, why, `"c"`)
	require.NotContains(c.t, why, "certificate")

	c.requireStatus(0, "forget", a.addr, victim.name)
	c.requireStatus(0, "members", a.addr)
}
