package sim

// This file measures how fast a backlog of user broadcasts spreads, and how much of it a short
// outage of the sender loses.

import (
	"time"

	"github.com/memberlist/memberlist/compare/internal/cluster"
)

// withoutBursts is the name of the variant that sends a backlog at the pace of v0.7.0.
const withoutBursts = "GossipBurst 1"

// BacklogVariants returns the variants that the experiments of [Backlog] compare.
func BacklogVariants() []Variant {
	return []Variant{
		{Name: Theirs, Theirs: true},
		{Name: Ours},
		{Name: withoutBursts, Settings: []string{"GossipBurst=1"}},
	}
}

// Backlog returns the experiments in which one node queues many broadcasts at the same moment. The
// nodes rebroadcast each new message, and do not have a user state that would repair a loss. A
// delivery is the first arrival of one broadcast at one peer.
func Backlog() []*Experiment {
	experiment := func(name, condition string, outage time.Duration, rows ...Row) *Experiment {
		return &Experiment{
			Name: name, Title: "A node queues 200 broadcasts of 100 bytes " + condition,
			Size: 5, Unformed: true, Run: sendBacklog(200, 100, outage), Rows: rows,
			// The LAN preset has compression, which a profile would turn off.
			Profile: cluster.UDP, Settings: []string{"EnableCompression=true"},
		}
	}
	missed := Row{Key: "missed", Label: "missed deliveries", Unit: " %"}
	took := Row{Key: "took", Label: "time until 95% of the deliveries are made", Unit: " s"}
	return []*Experiment{
		experiment("backlog-outage", "as its outage of 1.5 s begins", 1500*time.Millisecond, missed),
		experiment("backlog", "without an outage", 0, missed, took),
	}
}

// BacklogTable returns the table of the experiments of [Backlog].
func BacklogTable(outcomes []Outcome) string {
	return tabulate(Backlog(), outcomes, Theirs, Ours, withoutBursts)
}

// sendBacklog returns a run in which a random node queues count broadcasts of size bytes. Everything
// that the node sends is then dropped for the length of the outage.
func sendBacklog(count, size int, outage time.Duration) func(*Run) {
	const observation = time.Minute // long enough for all queues to drain
	return func(r *Run) {
		b := newBroadcastCluster(r.options)
		defer b.Close()
		// Begin at a random phase of the gossip rounds and the probes.
		time.Sleep(time.Duration(r.Rand.Int64N(int64(time.Second))))
		sender := r.Rand.IntN(r.Size)
		if outage > 0 {
			time.AfterFunc(outage, b.Loss(sender, 0, 1))
		}
		for range count {
			b.sendBroadcast(sender, size)
		}

		numExpected := count * (r.Size - 1)
		// Gossip can miss a few deliveries even without an outage, so the time until all of them
		// are made is not always defined.
		took, reached := cluster.Until(observation, 10*time.Millisecond, func() bool {
			return 100*b.numDeliveries() >= 95*numExpected
		})
		time.Sleep(observation - took)
		r.Values["took"] = seconds(took, reached)
		r.Values["missed"] = 100 * float64(numExpected-b.numDeliveries()) / float64(numExpected)
	}
}
