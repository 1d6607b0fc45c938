//go:build linux

package kernel

// This file tests the why command against real faults, while they last and after they have ended.

import (
	"bytes"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"math/rand/v2"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

var (
	allFaults  = flag.Bool("why", false, "run the why command on 24 nodes with all faults; takes about 20 minutes")
	victimSeed = flag.Uint64("chance", 0, "seed for choosing the affected nodes; 0 means a random seed")
	onlyFault  = flag.String("fault", "", "inject only faults whose name matches this `regexp`")
)

// trials lists the faults, each with the incident kinds that are correct for it. A CPU-starved
// process is indistinguishable from one that is stopped repeatedly.
var trials = []struct {
	name    string
	fault   fault
	lasting time.Duration
	kinds   []string
}{
	{"3 nodes leave", leaveAndRestart(3), 15 * time.Second, []string{"left"}},
	{"3 nodes crash and restart later", restartNodes(3), 25 * time.Second, []string{"ended", "restarted"}},
	{"4 nodes restart at new addresses", restartAtNewAddress(4), time.Second, []string{"moved", "restarted"}},
	{"1 node stalls", stallNodes(1), 30 * time.Second, []string{"frozen"}},
	{"8 nodes stall", stallNodes(8), 20 * time.Second, []string{"frozen"}},
	{"8 nodes get 5% of a CPU", starveCPU(8), 40 * time.Second, []string{"slow", "frozen"}},
	{"4 nodes run for 0.5 s in every 7 s", stallPeriodically(4, 7*time.Second, time.Second/2), 50 * time.Second, []string{"slow", "frozen"}},
	{"1 node is isolated", partition(1), 40 * time.Second, []string{"cut-off"}},
	{"4 nodes lose their network interface", disableInterfaces(4), 40 * time.Second, []string{"cut-off"}},
	{"the cluster is split in half", partition(12), 60 * time.Second, []string{"split"}},
	{"5 nodes are partitioned from the rest", partition(5), 60 * time.Second, []string{"split"}},
	{"2 nodes lose all outbound traffic", dropOutbound(2, 100), 40 * time.Second, []string{"one-way"}},
	{"UDP is blocked at 2 nodes", blockUDP(2), 40 * time.Second, []string{"udp-blocked"}},
	{"TCP is blocked at 1 node", blockTCP(1), 90 * time.Second, []string{"tcp-blocked"}},
	{"1 node has 80% outbound loss", dropOutbound(1, 80), 60 * time.Second, []string{"loss", "one-way", "udp-blocked"}},
	{"3 nodes crash permanently", killNodes(3), 20 * time.Second, []string{"ended"}},
}

// sampleTimes are the times after the start of a fault at which the command runs, provided that the
// fault is still active.
var sampleTimes = []time.Duration{
	500 * time.Millisecond, 2 * time.Second, 3500 * time.Millisecond, 5 * time.Second, 8 * time.Second,
	13 * time.Second, 19 * time.Second, 35 * time.Second, 55 * time.Second, 85 * time.Second,
}

// incident is an entry in the command's JSON output.
type incident struct {
	Kind  string
	Nodes []string
	From  time.Time
	Text  string
}

// runWhy runs the why command in a node's namespace, and returns the incidents since the given
// time.
func (c *Cluster) runWhy(ctx context.Context, tool string, node int, since time.Time) ([]incident, error) {
	command := exec.CommandContext(ctx, "ip", "netns", "exec", c.namespaces[node],
		tool, "why", "-json", "-since", since.Format(time.RFC3339), c.addresses[node])
	var stderr bytes.Buffer
	command.Stderr = &stderr
	out, err := command.Output()
	if err != nil {
		return nil, fmt.Errorf("%w: %s", err, &stderr)
	}
	var report struct{ Incidents []incident }
	err = json.Unmarshal(out, &report)
	return report.Incidents, err
}

// healthyNode returns a node that is not a victim of the current fault.
func (c *Cluster) healthyNode() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.IndexFunc(c.all(), func(node int) bool { return !slices.Contains(c.victims, node) })
}

func buildTool(t *testing.T) string {
	tool := filepath.Join(t.TempDir(), "memberlist")
	out, err := exec.Command("go", "build", "-o", tool, "github.com/memberlist/memberlist/cmd/memberlist").CombinedOutput()
	require.NoError(t, err, string(out))
	return tool
}

// countExplained returns how many deaths have an incident of a correct kind, and the number of
// deaths. A victim counts as dead if a healthy node, or more than a third of all nodes, reported it
// gone.
func (c *Cluster) countExplained(t *testing.T, kinds []string, found []incident) (right, deaths int) {
	gone := c.takeDeathReports()
	for _, node := range c.victims {
		victim := nodeName(node)
		died := false
		for observer := range gone[victim] {
			died = died || !slices.Contains(c.victims, observer) || len(gone[victim]) > len(c.processes)/3
		}
		if !died {
			continue
		}
		deaths++
		if slices.ContainsFunc(found, func(e incident) bool { return slices.Contains(e.Nodes, victim) && slices.Contains(kinds, e.Kind) }) {
			right++
		} else {
			t.Logf("the death of %s is not explained by %+v", victim, found)
		}
	}
	return right, deaths
}

// countFalseClaims returns the number of incidents that have a wrong cause or blame a healthy node.
// The kind "unknown" is never a wrong cause, and a partition affects the nodes on both sides. If
// this machine's timers were late, a reported stall is real.
func (c *Cluster) countFalseClaims(t *testing.T, when string, kinds []string, late time.Duration, found []incident) (n int) {
	isHealthy := func(name string) bool { return !slices.Contains(c.victims, nodeIndex(name)) }
	for _, e := range found {
		switch {
		case late > 500*time.Millisecond && (e.Kind == "frozen" || e.Kind == "slow"):
		case e.Kind != "unknown" && !slices.Contains(kinds, e.Kind):
			n++
			t.Logf("%s: wrong cause %s: %s", when, e.Kind, e.Text)
		case e.Kind != "split" && slices.ContainsFunc(e.Nodes, isHealthy):
			n++
			t.Logf("%s: a healthy node is blamed: %s", when, e.Text)
		}
	}
	return n
}

// After a fault, the why command names the cause of each death. It never names a wrong cause or
// blames a healthy node, during the fault or after it. Each run chooses different victims.
func TestWhyExplainsEveryDeath(t *testing.T) {
	if !*allFaults {
		t.Skip("takes about 20 minutes: make why")
	}
	require.NoError(t, CheckRequirements())
	seed := *victimSeed
	if seed == 0 {
		seed = rand.Uint64()
	}
	t.Logf("to repeat this run: -chance %d", seed)
	tool := buildTool(t)
	c, err := newCluster(t.Context(), clusterSpec{library: "ours", size: 24, rand: rand.New(rand.NewPCG(seed, 0))})
	require.NoError(t, err)
	defer c.close()
	right, deaths, falseClaims, calls := 0, 0, 0, 0
	for _, trial := range trials {
		if !regexp.MustCompile(*onlyFault).MatchString(trial.name) {
			continue
		}
		c.wait(20 * time.Second)
		c.takeDeathReports()
		began, late := time.Now(), make(chan time.Duration)
		done, stop := context.WithCancel(t.Context())
		go func() { late <- measureTimerDelay(done) }()

		var mu sync.Mutex
		var running sync.WaitGroup
		results := make(map[string][]incident)
		examine := func(when string, delay time.Duration) {
			running.Go(func() {
				c.wait(delay)
				found, err := c.runWhy(t.Context(), tool, c.healthyNode(), began)
				if err != nil {
					c.fail(err)
				}
				mu.Lock()
				defer mu.Unlock()
				results[when] = found
			})
		}
		for _, moment := range sampleTimes {
			if moment < trial.lasting {
				examine(fmt.Sprintf("%v into the fault", moment), moment)
			}
		}
		trial.fault(c, trial.lasting)
		examine("at the end of the fault", 0)
		examine("2s after the fault", 2*time.Second)
		c.awaitConvergence(5*time.Second, time.Minute)
		const last = "after recovery"
		examine(last, 0)
		running.Wait()
		stop()
		waited := <-late
		require.NoError(t, c.err())

		r, d := c.countExplained(t, trial.kinds, results[last])
		wrong := 0
		for when, found := range results {
			wrong += c.countFalseClaims(t, when, trial.kinds, waited, found)
		}
		t.Logf("%-40s %d of %d deaths, %d false claims in %d calls; timers were up to %v late",
			trial.name, r, d, wrong, len(results), waited.Round(time.Millisecond))
		right, deaths, falseClaims, calls = right+r, deaths+d, falseClaims+wrong, calls+len(results)
	}
	fmt.Printf("The true cause was named for %d of %d deaths. In %d calls, %d incidents had a wrong cause or blamed a healthy node.\n",
		right, deaths, calls, falseClaims)
	require.GreaterOrEqual(t, 100*right, 95*deaths)
	require.Zero(t, falseClaims)
}

// Three members fail concurrently in different ways, in a cluster that includes a
// hashicorp/memberlist node.
func TestWhyDistinguishesConcurrentFailures(t *testing.T) {
	if err := CheckRequirements(); err != nil {
		t.Skip(err)
	}
	tool := buildTool(t)
	c, err := newCluster(t.Context(), clusterSpec{library: "ours", size: 9, numTheirs: 1, rand: rand.New(rand.NewPCG(1, 2))})
	require.NoError(t, err)
	defer c.close()
	c.wait(5 * time.Second)
	const killed, stopped, unplugged = 3, 4, 5
	others := []int{0, 1, 2, 3, 4, 6, 7, 8}
	c.kill(killed)
	c.signal(syscall.SIGSTOP, stopped)
	c.filterFor(30*time.Second, matchFrames([]int{unplugged}, others)+"drop", matchFrames(others, []int{unplugged})+"drop")
	c.signal(syscall.SIGCONT, stopped)
	c.awaitConvergence(3*time.Second, time.Minute)
	require.NoError(t, c.err())
	kinds := map[string]string{}
	found, err := c.runWhy(t.Context(), tool, 0, time.Time{})
	require.NoError(t, err)
	for _, e := range found {
		for _, name := range e.Nodes {
			kinds[name] = e.Kind
		}
	}
	require.Equal(t, map[string]string{nodeName(killed): "ended", nodeName(stopped): "frozen", nodeName(unplugged): "cut-off"}, kinds, "%+v", found)
	text, err := exec.Command("ip", "netns", "exec", c.namespaces[0], tool, "why", c.addresses[0]).Output()
	require.NoError(t, err)
	require.Contains(t, string(text), "n08 does not keep a journal")
}
