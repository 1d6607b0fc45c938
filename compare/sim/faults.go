package sim

// This file defines the failure detector experiments and the frontier.

import (
	"fmt"
	"slices"
	"time"

	"github.com/memberlist/memberlist/compare/internal/cluster"
	"github.com/memberlist/memberlist/compare/internal/report"
	"github.com/memberlist/memberlist/compare/internal/simnet"
)

// The durations in the Lifeguard paper are powers of two, in milliseconds.
const (
	stall16384 = 16384 * time.Millisecond
	stall32768 = 32768 * time.Millisecond
)

// Detector returns the failure detector experiments.
func Detector() []*Experiment {
	convergence := Row{Key: "whole", Label: "time to converge after the fault ends", Unit: " s"}
	return append([]*Experiment{
		{Name: "kill", Title: "One node crashes", Size: 128, Spare: 25, Run: killInTurn, Rows: []Row{
			{Key: "first", Label: "time to first detection, median", Quantile: 0.5, Unit: " s"},
			{Key: "first", Label: "time to first detection, 99th percentile", Quantile: 0.99, Unit: " s"},
			{Key: "all", Label: "time until all nodes know, median", Quantile: 0.5, Unit: " s"},
		}},
		{Name: "stall-32", Title: "The traffic of 32 nodes is repeatedly held for 32.8 s and released for 1 s; sends are queued", Size: 128, Mixed: true,
			Run:  stallScenario{32, stall32768, 1024 * time.Millisecond, simnet.StallQueues}.run,
			Rows: []Row{{Key: "fp", Label: "false positives about healthy nodes, at all nodes"}, {Key: "fp-healthy", Label: "false positives about healthy nodes, at healthy nodes"}}},
		{Name: "stall-mult2", Title: "The traffic of 32 nodes is repeatedly held for 16.4 s and released for 1 s; sends block; SuspicionMult 2", Size: 128, Settings: []string{"SuspicionMult=2"},
			Run:  stallScenario{32, stall16384, 1024 * time.Millisecond, simnet.StallBlocks}.run,
			Rows: []Row{{Key: "fp", Label: "false positives about healthy nodes, at all nodes"}}},
		{Name: "split", Title: "The cluster is split in half for 120 s", Size: 64, Mixed: true, Run: split, Rows: []Row{convergence}},
		{Name: "alone-short", Title: "One node is isolated for 20 s", Size: 64, Run: isolateOne(20 * time.Second), Rows: []Row{convergence}},
		{Name: "alone", Title: "One node is isolated for 120 s", Size: 64, Run: isolateOne(2 * time.Minute), Rows: []Row{
			convergence, {Key: "false-deaths", Label: "false positives among the other nodes after the network heals"},
		}},
		{Name: "alone-serf", Title: "Serf: a random node is isolated for 60 to 120 s, 5 times", Size: 64, Profile: cluster.Serf, Mixed: true,
			Run:  isolateUntilRemoved,
			Rows: []Row{{Key: "fp", Label: "false positives about healthy nodes, at healthy nodes"}}},
		{Name: "lossy", Title: "One node has 80% outbound packet loss for 180 s", Size: 100, Run: lossySender,
			Rows: []Row{{Key: "views-changed", Label: "membership events per healthy node"}}},
		{Name: "flip-flop", Title: "One node is isolated for 20 s and reconnected for 20 s, 5 times", Size: 128, Mixed: true, Run: flipFlop,
			Rows: []Row{{Key: "fp", Label: "false positives about healthy nodes, at all nodes"}}},
		{Name: "deaf", Title: "All traffic to one node is dropped for 60 s", Size: 128, Run: dropInbound, Rows: []Row{convergence}},
		{Name: "loss", Title: "25% packet loss on all links", Size: 128, Run: heavyLoss, Rows: []Row{
			{Key: "bytes", Label: "packet traffic per node, bytes/s"}, {Key: "fp", Label: "false positives"},
		}},
		{Name: "churn", Title: "Churn: nodes leave or crash, and most return with the same name at a new address", Size: 256, Run: churn, Rows: []Row{
			{Key: "wrong-30", Label: "wrong member list entries 30 s after the scenario ends"}, {Key: "wrong-60", Label: "wrong member list entries 60 s after the scenario ends"},
		}},
		{Name: "ghost", Title: "One node crashes while another is isolated for 90 s", Size: 32, Run: killDuringIsolation,
			Rows: []Row{{Key: "ghosts", Label: "reports that the dead node is alive again"}}},
		{Name: "healthy", Title: "Idle cluster", Size: 128, Run: measureIdleTraffic, Rows: []Row{
			{Key: "bytes", Label: "packet traffic per node, bytes/s"},
			{Key: "stream-bytes", Label: "stream traffic per node, bytes/s"},
		}},
	}, append(Small(), Mass()...)...)
}

// killInTurn measures how quickly a healthy cluster detects single crashes. It kills one node at a
// time and replaces each with a node of a new name.
func killInTurn(r *Run) {
	victims, _ := r.Pick(r.Spare)
	for i, victim := range victims {
		time.Sleep(time.Duration(r.Rand.Int64N(int64(time.Second))))
		at := r.Net.Now()
		r.Kill(victim)
		r.Views.Await(time.Minute)
		r.recordDetection(at, victim)
		must(r.Start(r.Size + i))
		r.joinNextRunning(r.Size + i)
		r.Views.Await(20 * time.Second)
	}
	r.Values["slowest"] = slices.Max(r.Samples["first"])
	if slices.Contains(r.Samples["first"], notReached) {
		r.Values["slowest"] = notReached
	}
}

// recordDetection records when the first and the last running node removed the victim.
func (r *Run) recordDetection(killedAt time.Duration, victim int) {
	reports := r.Changes(func(c Change) bool { return !c.Present && c.At >= killedAt && c.Subject == victim })
	if len(reports) == 0 {
		r.Sample("first", notReached)
		r.Sample("all", notReached)
		return
	}
	r.Sample("first", (reports[0].At - killedAt).Seconds())
	r.Sample("all", seconds(reports[len(reports)-1].At-killedAt, r.Views.Converged()))
}

// stallScenario is one parameter combination of the experiments in the Lifeguard paper. The traffic
// of several nodes is repeatedly held for duration, and flows normally for interval in between.
type stallScenario struct {
	concurrent         int
	duration, interval time.Duration
	mode               simnet.StallMode
}

func (s stallScenario) run(r *Run) {
	const span = 120 * time.Second // as in the paper
	stalled, healthy := r.Pick(s.concurrent)
	start, at := r.Net.Now(), time.Duration(0)
	for ; at < span; at += s.duration + s.interval {
		r.Net.After(at, func() { r.Stall(s.duration, s.mode, stalled...) })
	}
	time.Sleep(at + 30*time.Second)
	r.Values["fp"] = r.Deaths(start, healthy, r.all())
	r.Values["fp-healthy"] = r.Deaths(start, healthy, healthy)
}

// split partitions the cluster into halves. In a mixed cluster, each half has nodes of both
// libraries.
func split(r *Run) {
	r.Partition(func(i int) int { return 1 + i/2%2 }).For(2 * time.Minute)
	r.recordConvergence()
}

// recordConvergence records the time until all views have converged.
func (r *Run) recordConvergence() { r.Values["whole"] = seconds(r.Views.Await(2 * time.Minute)) }

// isolateOne isolates one node from all others for d.
func isolateOne(d time.Duration) func(*Run) {
	return func(r *Run) {
		one, rest := r.Pick(1)
		r.Isolate(one[0]).For(d)
		healed := r.Net.Now()
		r.recordConvergence()
		time.Sleep(time.Minute)
		r.Values["false-deaths"] = r.Deaths(healed, rest, rest)
	}
}

// isolateUntilRemoved isolates one random node after another, each for so long that its peers
// remove it. An isolation ends at a random moment, at which the node may still be gossiping the
// deaths that it has declared. Only the reports of the other nodes about each other count, because
// an isolated node has to remove its peers eventually.
func isolateUntilRemoved(r *Run) {
	for range 5 {
		one, rest := r.Pick(1)
		start := r.Net.Now()
		r.Isolate(one[0]).For(time.Minute + r.randomDuration(time.Minute))
		if _, converged := r.Views.Await(10 * time.Minute); !converged {
			// The next isolation would count the lasting disagreement as false positives.
			r.Error = fmt.Sprintf("sim: the cluster did not converge: %d wrong entries", r.Views.Wrong())
			return
		}
		time.Sleep(time.Minute) // until the remaining suspicions have ended
		r.Values["fp"] += r.Deaths(start, rest, rest)
	}
}

// lossySender makes one node lose most of the packets that it sends.
func lossySender(r *Run) {
	one, rest := r.Pick(1)
	start := r.Net.Now()
	r.Loss(one[0], 0, 0.8).For(180 * time.Second)
	views := r.Changes(func(c Change) bool { return c.At >= start && c.Observer != one[0] })
	r.Values["views-changed"] = float64(len(views)) / float64(len(rest))
}

// flipFlop repeatedly isolates and reconnects one node.
func flipFlop(r *Run) {
	one, rest := r.Pick(1)
	start := r.Net.Now()
	for range 5 {
		r.Isolate(one[0]).For(20 * time.Second)
		time.Sleep(20 * time.Second)
	}
	r.Values["fp"] = r.Deaths(start, rest, r.all())
}

// dropInbound drops all traffic to one node for a minute, while its own packets still arrive.
func dropInbound(r *Run) {
	one, _ := r.Pick(1)
	r.Loss(one[0], 1, 0).For(time.Minute)
	r.recordConvergence()
}

// heavyLoss drops a quarter of all packets in the network. It runs long enough for all suspicions
// that start with the loss to time out, including those without confirmations.
func heavyLoss(r *Run) {
	start := r.Net.Now()
	r.NetworkLoss(0.25)
	r.recordTraffic(90 * time.Second)
	r.Values["fp"] = r.Deaths(start, r.all(), r.all())
}

// recordTraffic waits for span and records the traffic per node and second during that time.
func (r *Run) recordTraffic(span time.Duration) {
	before := r.Net.Traffic()
	time.Sleep(span)
	after := r.Net.Traffic()
	nodeSeconds := float64(r.Size) * span.Seconds()
	r.Values["bytes"] = float64(after.PacketBytes-before.PacketBytes) / nodeSeconds
	r.Values["stream-bytes"] = float64(after.StreamBytes-before.StreamBytes) / nodeSeconds
}

// measureIdleTraffic measures the traffic of an idle cluster.
func measureIdleTraffic(r *Run) { r.recordTraffic(3 * time.Minute) }

// churn makes a node leave or crash every six seconds. Two of every three nodes return later with
// the same name at a new address; the third does not return.
func churn(r *Run) {
	const span, pause, longest = 120 * time.Second, 6 * time.Second, 30 * time.Second
	numbers, _ := r.Pick(int(span / pause))
	for i, number := range numbers {
		away := 5*time.Second + time.Duration(r.Rand.Int64N(int64(longest-5*time.Second)))
		go func() {
			if i%2 == 0 {
				r.Leave(number, 5*time.Second)
			}
			r.Kill(number)
			if i%3 != 0 {
				time.Sleep(away)
				must(r.Start(number))
				r.joinNextRunning(number)
			}
		}()
		time.Sleep(pause)
	}
	time.Sleep(longest)
	for _, after := range []int{30, 60} {
		time.Sleep(30 * time.Second)
		r.Values[fmt.Sprintf("wrong-%d", after)] = float64(r.Views.Wrong())
	}
}

// joinNextRunning joins a node through the next running node, retrying once per second until it
// succeeds or the node is killed, which may happen before the first attempt.
func (r *Run) joinNextRunning(number int) {
	for n := r.Node(number); n != nil && n == r.Node(number); time.Sleep(time.Second) {
		seed := (number + 1) % r.Size
		for r.Node(seed) == nil {
			seed = (seed + 1) % r.Size
		}
		if joined, _ := n.Join(r.Addr(seed)); joined > 0 {
			return
		}
	}
}

// randomFaults injects one random fault after another. It counts the failure reports in which
// neither node had a fault at the time or in the preceding minute.
func randomFaults(span time.Duration) func(*Run) {
	return func(r *Run) {
		faultyUntil, deaths, size := make([]time.Duration, r.Size), 0, time.Duration(r.Size)
		for start := r.Net.Now(); r.Net.Now() < start+span; {
			i, lasts := r.Rand.IntN(r.Size), time.Duration(1+r.Rand.IntN(60))*time.Second
			faultyUntil[i] = r.Net.Now() + lasts + time.Minute
			switch r.Rand.IntN(4) {
			case 0:
				r.Kill(i)
				time.Sleep(lasts)
				must(r.Start(i))
				go r.joinNextRunning(i)
			case 1:
				r.Stall(lasts, simnet.StallBlocks, i).For(lasts)
			case 2:
				r.Isolate(i).For(lasts)
			case 3:
				r.Loss(i, 0.5, 0.5).For(lasts)
			}
			time.Sleep(time.Duration(r.Rand.IntN(20)) * time.Second)
			deaths += len(r.Changes(func(c Change) bool {
				return !c.Present && c.At > max(faultyUntil[c.Subject], faultyUntil[c.Observer])
			}))
			r.clearChanges()
		}
		r.Values["node-seconds"], r.Values["deaths"] = (size*span).Seconds()/1e6, float64(deaths)
	}
}

// killDuringIsolation kills a node while another node is isolated and cannot learn of the failure.
// The isolated node returns after the rest have forgotten the dead node. The experiment counts how
// often the dead node is then resurrected.
func killDuringIsolation(r *Run) {
	picked, rest := r.Pick(2)
	away, victim := picked[0], picked[1]
	isolation := r.Isolate(away)
	r.Kill(victim)
	isolation.For(90 * time.Second)
	back := r.Net.Now()
	time.Sleep(60 * time.Second)
	r.Values["ghosts"] = float64(len(r.Changes(func(c Change) bool {
		return c.Present && c.At >= back && c.Subject == victim && slices.Contains(rest, c.Observer)
	})))
}

// The frontier shows a failure detector's trade-off between fast detection and few false positives.
// Both libraries run with the settings of the LAN preset and of the Fast preset.

// Frontier returns the experiments of the frontier for clusters of the given size.
func Frontier(size int) []*Experiment {
	list := []*Experiment{
		{Name: fmt.Sprintf("frontier-%d/kill", size), Size: size, Spare: 12, Run: killInTurn},
		{Name: fmt.Sprintf("frontier-%d/healthy", size), Size: size, Run: measureIdleTraffic},
	}
	for i, s := range []stallScenario{
		{size / 8, 2048 * time.Millisecond, 64 * time.Millisecond, simnet.StallBlocks},
		{size / 8, stall16384, 64 * time.Millisecond, simnet.StallBlocks},
		{size / 8, stall16384, 64 * time.Millisecond, simnet.StallQueues},
		{size / 4, stall16384, 1024 * time.Millisecond, simnet.StallBlocks},
		{size / 4, stall32768, 1024 * time.Millisecond, simnet.StallBlocks},
		{size / 4, stall32768, 1024 * time.Millisecond, simnet.StallQueues},
	} {
		list = append(list, &Experiment{Name: fmt.Sprintf("frontier-%d/stall-%d", size, i+1), Size: size, Run: s.run})
	}
	return list
}

// FrontierVariants returns both libraries with the SuspicionMult and ProbeInterval of the Fast
// preset and of the LAN preset. ProbeTimeout is half of ProbeInterval.
func FrontierVariants() []Variant {
	presets := []struct {
		mult     int
		interval time.Duration
	}{{1, 500 * time.Millisecond}, {4, time.Second}}
	var variants []Variant
	for _, library := range []struct{ name, title string }{{"theirs", "v0.7.0"}, {"ours", "This library"}} {
		for _, p := range presets {
			variants = append(variants, Variant{
				Name:   fmt.Sprintf("%s mult %d %s", library.name, p.mult, p.interval),
				Title:  fmt.Sprintf("%s, SuspicionMult %d, ProbeInterval %s", library.title, p.mult, p.interval),
				Theirs: library.name == "theirs",
				Settings: []string{
					fmt.Sprintf("SuspicionMult=%d", p.mult),
					fmt.Sprintf("ProbeInterval=%s", p.interval),
					fmt.Sprintf("ProbeTimeout=%s", p.interval/2),
				},
			})
		}
	}
	return variants
}

// FrontierTable returns a table with a row for each library and setting.
func FrontierTable(size int, outcomes []Outcome) string {
	rows := [][]string{{
		"Configuration", "Time to first detection, median, s", "Time to first detection, 99th percentile, s",
		"False positives at healthy nodes", "False positives at nodes with held traffic", "Idle packet traffic per node, bytes/s",
	}}
	for _, v := range FrontierVariants() {
		figure := func(what, key string, q float64) Summary {
			return Row{Key: key, Quantile: q}.summarize(fmt.Sprintf("frontier-%d/%s", size, what), v.Name, outcomes)
		}
		all, healthy := figure("stall-*", "fp", 0), figure("stall-*", "fp-healthy", 0)
		cells := []string{
			figure("kill", "first", 0.5).String(), figure("kill", "first", 0.99).String(), healthy.String(),
			report.Number(all.Median - healthy.Median), figure("healthy", "bytes", 0).String(),
		}
		if slices.ContainsFunc(cells, func(cell string) bool { return cell != "" }) {
			rows = append(rows, append([]string{v.Title}, cells...))
		}
	}
	return report.Table(1, rows...)
}
