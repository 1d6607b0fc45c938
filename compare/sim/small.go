package sim

// This file defines the experiments with small clusters and mass failures.

import (
	"fmt"
	"time"
)

// Small returns the experiments with few nodes, in which most nodes fail simultaneously or one is
// isolated. In such clusters, few peers are available to respond to a node's self-check.
func Small() (list []*Experiment) {
	found := []Row{{Key: "first", Label: "time to first detection", Unit: " s"}, {Key: "last", Label: "time until the survivor has detected all failures", Unit: " s"}}
	accuracy := []Row{
		{Key: "fp", Label: "false positives about healthy nodes, at healthy nodes"},
		{Key: "fp-one", Label: "false positives at the isolated node after it reconnects"},
		{Key: "wrong", Label: "wrong member list entries 30 s after the scenario ends"},
	}
	add := func(name, title, preset string, size int, mixed bool, run func(*Run), rows []Row) {
		e := &Experiment{Name: fmt.Sprintf("%s-%d", name, size), Title: title, Preset: preset, Size: size, Mixed: mixed, Run: run, Rows: rows}
		if preset != "" {
			e.Name, e.Title = e.Name+"-"+preset, title+", "+preset+" preset"
		}
		list = append(list, e)
	}
	for _, preset := range []string{"", "local"} {
		for _, size := range []int{3, 5, 10} {
			add("survivor", "All processes but one crash", preset, size, false, killAllButOne(false), found)
			add("survivor-machines", "All machines but one fail", preset, size, false, killAllButOne(true), found)
		}
	}
	for _, size := range []int{3, 5, 10} {
		add("cut", "A random node is isolated for 5 to 60 s, 20 times", "", size, true, isolateInTurn(false), accuracy)
		add("cut-refused", "A firewall that refuses connections isolates a random node for 5 to 60 s, 20 times", "", size, true, isolateInTurn(true), accuracy)
	}
	return list
}

// killAllButOne makes all nodes but one fail simultaneously. If machines is true, their hosts fail
// too, so connections to them are not even refused.
func killAllButOne(machines bool) func(*Run) {
	return func(r *Run) {
		one, others := r.Pick(1)
		at := r.Net.Now()
		for _, i := range others {
			if machines {
				r.Isolate(i)
			}
			r.Kill(i)
		}
		_, converged := r.Views.Await(5 * time.Minute)
		found := r.Changes(func(c Change) bool { return !c.Present && c.At >= at && c.Observer == one[0] })
		r.Values["first"], r.Values["last"] = notReached, notReached
		if len(found) > 0 {
			r.Values["first"] = (found[0].At - at).Seconds()
			r.Values["last"] = seconds(found[len(found)-1].At-at, converged)
		}
	}
}

// isolateInTurn isolates one random node after another, and lets the cluster recover for 10 to 40 s
// each time. If refused is true, the isolated node's connection attempts are refused instead of
// timing out.
func isolateInTurn(refused bool) func(*Run) {
	return func(r *Run) {
		healthy, returned := 0.0, 0.0
		for range 20 {
			one, rest := r.Pick(1)
			begun, stopRejecting := r.Net.Now(), func() {}
			if refused {
				stopRejecting = r.RejectStreams(one[0])
			}
			r.Isolate(one[0]).For(5*time.Second + time.Duration(r.Rand.Int64N(int64(55*time.Second))))
			stopRejecting()
			back := r.Net.Now()
			time.Sleep(10*time.Second + time.Duration(r.Rand.Int64N(int64(30*time.Second))))
			healthy += r.Deaths(begun, rest, rest)
			returned += r.Deaths(back, rest, one)
		}
		time.Sleep(30 * time.Second)
		r.Values["fp"], r.Values["fp-one"], r.Values["wrong"] = healthy, returned, float64(r.Views.Wrong())
	}
}

// broadcastAfterCrash kills a quarter of the nodes simultaneously. The survivors then send 20 user
// broadcasts per second for 8 s, during which they still gossip to the dead nodes. Missed
// deliveries are rare, so the experiment uses several clusters.
func broadcastAfterCrash(r *Run) {
	const clusters = 8
	missed, sent := 0, 0
	for range clusters {
		b := newBroadcastCluster(r.options)
		order := r.Rand.Perm(r.Size)
		living := order[r.Size/4:]
		for _, i := range order[:r.Size/4] {
			b.Kill(i)
		}
		b.sendBroadcasts(160, 50*time.Millisecond, func() int { return living[r.Rand.IntN(len(living))] })
		time.Sleep(10 * time.Second)
		for _, i := range living {
			missed += len(b.sent) - len(b.seen[i])
		}
		sent += len(b.sent) * (len(living) - 1)
		b.Close()
		r.options.Seed += 1000
	}
	r.Values["missed"] = 1e6 * float64(missed) / float64(sent)
}
