//go:build linux

package cli

// This file checks what the tool says about each application: healthy, with a node killed, and split.

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist/compare/interop/child"
	"github.com/memberlist/memberlist/compare/kernel"
)

func TestToolDiagnosesApplications(t *testing.T) {
	tool, reference, ours := buildTool(t), t.TempDir(), t.TempDir()
	library := child.Go(t, "", "list", "-m", "-f", "{{.Dir}}", child.Ours)
	dropIn := child.Modfile(t,
		"-droprequire="+child.Ours+"/compare", "-droprequire="+child.Ours, "-dropreplace="+child.Ours, "-replace="+child.Theirs+"="+library)
	child.Go(t, "..", "build", "-mod=mod", "-modfile="+dropIn, "-o", ours, "./cmd/...")
	child.Go(t, "..", "build", "-o", reference, "./cmd/...")

	var apps []application
	for _, name := range []string{"dskit", "ckit", "alertmanager"} {
		plain := application{name: name, program: filepath.Join(reference, name), transport: name}
		if name == "alertmanager" { // it has a transport of its own only with TLS
			plain.transport = ""
		}
		secure := application{name: name + " with TLS and a label", program: plain.program, transport: name, usesTLS: true, label: "prod"}
		migrated := application{name: name + " migrated, with TLS", program: filepath.Join(ours, name), transport: name, usesTLS: true, isMigrated: true}
		apps = append(apps, plain, secure, migrated)
	}
	runScenarios(t, tool, apps)
}

func TestToolDiagnosesSerf(t *testing.T) {
	_, err := exec.LookPath("serf")
	require.NoError(t, err, "on Debian, install the package serf")
	runScenarios(t, buildTool(t), []application{{name: "serf", program: "serf"}})
}

// buildTool returns the path of the tool.
func buildTool(t *testing.T) string {
	tool := filepath.Join(t.TempDir(), "memberlist")
	child.Go(t, "../../..", "build", "-o", tool, "./cmd/memberlist")
	return tool
}

// runScenarios runs each scenario on a new cluster of each application. The clusters mostly wait,
// so all applications run concurrently, whatever the number of processors.
func runScenarios(t *testing.T, tool string, apps []application) {
	require.Zero(t, os.Geteuid(), "creating network namespaces requires root")
	require.NoError(t, kernel.RemoveLeftovers())
	var running sync.WaitGroup
	for _, app := range apps {
		running.Go(func() {
			t.Run(app.name+"/healthy", func(t *testing.T) { checkHealthy(t, startCluster(t, tool, app)) })
			t.Run(app.name+"/killed", func(t *testing.T) { checkKilled(t, startCluster(t, tool, app)) })
		})
		running.Go(func() {
			t.Run(app.name+"/split", func(t *testing.T) { checkSplit(t, startCluster(t, tool, app)) })
		})
	}
	running.Wait()
}

// checkHealthy also runs the tool with every wrong choice of transport, TLS and label.
func checkHealthy(t *testing.T, c *cluster) {
	r := c.awaitReport("no problem", func(r report) bool { return len(r.Findings) == 0 })
	require.Equal(t, clusterSize, r.Members)
	require.Equal(t, c.transport != "", r.hasNote("packets was not checked"))
	require.Equal(t, !c.isMigrated, r.hasNote("forget a dead member after 30 s"))
	if c.transport == "" {
		return
	}

	sizeBefore := c.peakVirtualBytes(0)
	var running sync.WaitGroup
	for _, transport := range []string{"", "dskit", "ckit", "alertmanager"} {
		running.Go(func() {
			for _, wrong := range []application{{}, {usesTLS: true}, {label: "prod"}, {usesTLS: true, label: "prod"}} {
				wrong.transport = transport
				if slices.Equal(c.flags(wrong), c.flags(c.application)) {
					continue
				}
				out, status := c.runOn(operatorHost, slices.Concat([]string{c.tool, "doctor", c.addr(0)}, c.flags(wrong))...)
				assert.NotZero(t, status, "%+v: %s", wrong, out)
				assert.Contains(t, out, "-transport", "%+v", wrong)
				assert.NotRegexp(t, "(?i)restart|whether its host is running", out, "%+v", wrong)
			}
		})
	}
	running.Wait()
	// The limit leaves room for new threads, and is below the smallest length that does harm.
	require.Less(t, c.peakVirtualBytes(0)-sizeBefore, int64(1<<30))
	c.awaitReport("no problem after wrong flags", func(r report) bool { return r.Members == clusterSize && len(r.Findings) == 0 })
}

func checkKilled(t *testing.T, c *cluster) {
	const victim = clusterSize - 1
	c.nodes[victim].Kill()
	r := c.awaitReport("the killed node", func(r report) bool { return len(r.Findings) == 1 && strings.Contains(r.Findings[0].Text, " list") })
	killed := r.Findings[0]
	require.Contains(t, killed.Text, c.addr(victim))
	require.Contains(t, killed.Advice, "the process has probably exited")
	require.Equal(t, c.isMigrated, strings.Contains(killed.Advice, "memberlist forget"))
	if c.program == "serf" {
		checkForceLeave(t, c, killed)
	}

	c.start(victim) // dskit and Alertmanager generate a new name
	c.awaitReport("the restarted node", func(r report) bool { return r.Members == clusterSize && len(r.Findings) == 0 })
}

// checkForceLeave follows the advice of doctor and forget.
func checkForceLeave(t *testing.T, c *cluster, killed finding) {
	name := killed.Nodes[0]
	isFailed := func() bool {
		out, _ := c.runOn(0, "serf", "members", "-status", "failed")
		return strings.Contains(out, name)
	}
	c.awaitReport("a member that Serf lists as failed", func(report) bool { return isFailed() })
	_, advised, _ := strings.Cut(killed.Advice, "\n")
	require.Equal(t, "serf force-leave "+name, advised)
	out, _ := c.run("forget", c.addr(0), name)
	require.Contains(t, out, advised)
	out, status := c.runOn(0, strings.Fields(advised)...)
	require.Zero(t, status, out)
	require.False(t, isFailed())
}

func checkSplit(t *testing.T, c *cluster) {
	require.NoError(t, c.hosts.Split(2, 3))
	namesBoth := func(r report) bool {
		var texts string
		for _, f := range r.Findings {
			texts += f.Text
		}
		return strings.Contains(texts, c.addr(2)) && strings.Contains(texts, c.addr(3))
	}
	c.awaitReport("the other side", namesBoth)
	if c.isMigrated {
		c.awaitReport("the other side as dead", func(r report) bool {
			out, _ := c.run("members", "-state", "dead", c.addr(0))
			return strings.Count(out, " dead ") == 2 && namesBoth(r)
		})
		return
	}

	r := c.awaitReport("half of the cluster", func(r report) bool {
		// Dials to the other side block dskit's writers, so node 0 can declare its neighbor dead too.
		hasLostNeighbor := c.transport == "dskit" && r.Members == 1
		return (r.Members == 2 || hasLostNeighbor) && len(r.Findings) == 0
	})
	require.True(t, r.hasNote("may omit members that crashed or were partitioned"))
	out, status := c.run("doctor", c.addr(0), c.addr(2)) // as the note advises
	require.Equal(t, 1, status, out)
	require.Contains(t, out, c.addr(2)+" does not respond")
}
