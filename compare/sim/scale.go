package sim

// This file defines the experiments with large clusters, overload and user broadcasts.

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"runtime/debug"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/memberlist/memberlist"

	"github.com/memberlist/memberlist/compare/internal/cluster"
	"github.com/memberlist/memberlist/compare/internal/node"
	"github.com/memberlist/memberlist/compare/internal/node/ours"
	"github.com/memberlist/memberlist/compare/internal/report"
	"github.com/memberlist/memberlist/compare/internal/simnet"
	"github.com/memberlist/memberlist/compare/internal/wire"
)

// Scale returns the experiments with large clusters. v0.7.0 is too slow to simulate with more than
// 512 nodes: a cluster of 1024 needs 300 s of CPU time for its first minute.
func Scale() []*Experiment {
	list := []*Experiment{
		{Name: "repair-128", Title: "48 nodes each miss one membership update", Size: 128, Unformed: true, Run: repair, Rows: repairRows},
		{Name: "repair", Title: "48 nodes each miss one membership update", Size: 512, Unformed: true, Run: repair, Rows: repairRows},
		{Name: "exchange", Title: "Push/pull between two nodes that know the same 10,000 members", Size: 2, Unformed: true, Run: largePushPull,
			Rows: []Row{{Key: "bytes", Label: "traffic in both directions", Unit: " B"}}},
		{Name: "zones", Title: "ZoneSelection with three zones of 32 nodes and 20 user broadcasts/s", Size: 96, OnlyOurs: true, Unformed: true, Run: zones,
			Rows: []Row{
				{Key: "cross", Label: "cross-zone traffic, relative to no ZoneSelection"},
				{Key: "p99", Label: "time for a broadcast to reach all nodes, 99th percentile, relative to no ZoneSelection"},
				{Key: "missed", Label: "missed deliveries per million"},
				{Key: "missed-without", Label: "missed deliveries per million without ZoneSelection"},
			}},
		{Name: "redundancy", Title: "User broadcasts, one at a time", Size: 128, Unformed: true, Run: broadcasts(600, 250*time.Millisecond),
			Rows: []Row{{Key: "copies", Label: "copies of each broadcast received per node"}}},
		{Name: "join-256", Title: "All nodes join through one seed within 10 ms", Size: 256, Unformed: true, Run: joinStorm,
			Rows: []Row{{Key: "whole", Label: "time to converge", Unit: " s"}}},
	}
	for _, size := range []int{256, 1024} {
		list = append(list, &Experiment{
			Name: fmt.Sprintf("overload-%d", size), Title: "Two CPUs that are just fast enough: all nodes join simultaneously", Size: size, OnlyOurs: true, Unformed: true, Run: overload(1, nil),
			Rows: recoveryRows,
		})
	}
	list = append(list,
		&Experiment{Name: "overload-loss", Title: "Two CPUs that are just fast enough: 25% packet loss for 20 s", Size: 256, OnlyOurs: true, Unformed: true, Run: overload(1, burstOfLoss), Rows: recoveryRows},
		&Experiment{Name: "overload-stop", Title: "Two CPUs that are just fast enough: all traffic is held for 20 s", Size: 256, OnlyOurs: true, Unformed: true, Run: overload(1, stallEvery(1, 20*time.Second)), Rows: recoveryRows},
		&Experiment{Name: "overload-half", Title: "Two CPUs that are just fast enough: the traffic of half of the nodes is held for 1 min", Size: 256, OnlyOurs: true, Unformed: true, Run: overload(1, stallEvery(2, time.Minute)), Rows: recoveryRows},
		&Experiment{Name: "overload-half-1000", Title: "Two CPUs that are just fast enough: the traffic of half of the nodes is held for 1 min", Size: 1000, OnlyOurs: true, Unformed: true, Run: overload(1, stallEvery(2, time.Minute)), Rows: recoveryRows},
		&Experiment{Name: "overload-killed", Title: "Two CPUs at half the required speed: 10 nodes crash", Size: 256, OnlyOurs: true, Unformed: true, Run: overload(2, kill(10)), Rows: recoveryRows},
	)
	list = append(list, &Experiment{
		Name: "views", Title: "50 nodes crash simultaneously while 50 others join", Size: 1000, Spare: 50, OnlyOurs: true, Unformed: true, Run: countViews,
		Rows: []Row{
			{Key: "events", Label: "events per node"},
			{Key: "views", Label: "views per node, mean"},
			{Key: "most", Label: "views per node, maximum"},
			{Key: "same", Label: "nodes with the same view 1 s after the last event", Unit: " %"},
		},
	})
	for _, size := range []int{1250, 5000} { // the larger size takes ten minutes and 15 GB
		list = append(list, &Experiment{
			Name: fmt.Sprintf("large-%d", size), Title: "One CPU per 50 nodes: all nodes join simultaneously, one crashes, then 10 restart", Size: size, OnlyOurs: true, Unformed: true, Run: measureLarge,
			Rows: []Row{
				{Key: "joined", Label: "time to converge after the joins", Unit: " s"},
				{Key: "killed", Label: "time to converge after the crash", Unit: " s"},
				{Key: "restarted", Label: "time to converge after the restarts at new addresses", Unit: " s"},
				{Key: "deaths", Label: "false positives"},
				{Key: "bytes", Label: "idle packet traffic per node per second", Unit: " B"},
			},
		})
	}
	list = append(list, &Experiment{
		Name: "faults", Title: "20 hours of consecutive random faults: a node crashes, is isolated, has its traffic held or has 50% packet loss", Size: 128, OnlyOurs: true, Run: randomFaults(20 * time.Hour),
		Rows: []Row{{Key: "node-seconds", Label: "node-seconds simulated", Unit: " million"}, {Key: "deaths", Label: "false positives"}},
	})
	for _, rate := range []int{50, 200, 500} {
		list = append(list, &Experiment{
			Name: fmt.Sprintf("broadcast-%d", rate), Title: fmt.Sprintf("%d user broadcasts/s from one node for 20 s", rate),
			Size: 128, Unformed: true, Run: broadcasts(20*rate, time.Second/time.Duration(rate)),
			Rows: []Row{
				{Key: "within3", Label: "broadcasts that reach all nodes within 3 s", Unit: " %"},
				{Key: "delivered5", Label: "deliveries made by 5 s after the last broadcast", Unit: " %"},
			},
		})
	}
	list = append(list, &Experiment{
		Name: "broadcast-dead", Title: "20 user broadcasts/s for 8 s after a quarter of the nodes crash simultaneously", Size: 128, Unformed: true, Run: broadcastAfterCrash,
		Rows: []Row{{Key: "missed", Label: "missed deliveries to running nodes, per million"}},
	})
	for _, size := range []int{128, 500} {
		list = append(list, &Experiment{
			Name: fmt.Sprintf("heap-%d", size), Title: "Idle cluster", Size: size, Unformed: true, Run: measureHeap,
			Rows: []Row{{Key: "heap", Label: "heap per node for each member", Unit: " B"}},
		})
	}
	return list
}

// joinStorm measures how long a cluster takes to form when all its nodes start simultaneously.
func joinStorm(r *Run) {
	c := NewCluster(r.options)
	defer c.Close()
	c.joinConcurrently(r.Rand)
	r.Values["whole"] = seconds(c.Views.Await(5 * time.Minute))
}

// joinConcurrently starts all nodes and makes them join the first node within 10 ms.
func (c *Cluster) joinConcurrently(random *rand.Rand) {
	for i := range c.options.Size {
		must(c.Start(i))
	}
	for i := 1; i < c.options.Size; i++ {
		at := time.Duration(random.Int64N(int64(10 * time.Millisecond)))
		go func() {
			n := c.Node(i)
			time.Sleep(at)
			for joined := 0; joined == 0; time.Sleep(time.Second) {
				if joined, _ = n.Join(c.Addr(0)); c.Node(i) == nil {
					return
				}
			}
		}()
	}
}

var recoveryRows = []Row{{Key: "whole", Label: "time to converge", Unit: " s"}, {Key: "rest", Label: "time until traffic is back to idle", Unit: " s"}}

// overload runs a join storm on two simulated CPUs, optionally followed by a disturbance a minute
// later. Acks are then late, and the nodes' reaction must not keep them late. The CPU costs are
// those of real sockets in a cluster of 1,000 nodes, multiplied by slow. They are scaled up for
// smaller clusters to produce the same load.
func overload(slow time.Duration, disturb func(*Cluster)) func(*Run) {
	return func(r *Run) {
		// idleTraffic is in packets and streams per node and second.
		const nodes, idleTraffic = 1000, 4
		unit := slow * nodes * time.Microsecond / time.Duration(r.Size)
		cost := simnet.Cost{Packet: 40 * unit, Stream: 200 * unit}
		r.options.Processors = []*simnet.Processor{simnet.NewProcessor(cost), simnet.NewProcessor(cost)}
		c := NewCluster(r.options)
		defer c.Close()
		c.joinConcurrently(r.Rand)
		if disturb != nil {
			time.Sleep(time.Minute)
			disturb(c)
		}
		begin, idleAfter := time.Now(), time.Duration(0)
		for sent := c.Net.Traffic(); time.Since(begin) < time.Minute; {
			time.Sleep(time.Second)
			now := c.Net.Traffic()
			if now.Packets+now.Streams-sent.Packets-sent.Streams > idleTraffic*r.Size {
				idleAfter = time.Since(begin)
			}
			sent = now
		}
		r.Values["rest"] = seconds(idleAfter, idleAfter < time.Minute)
		r.Values["whole"] = seconds(c.Views.ConvergedAfter(begin))
	}
}

func burstOfLoss(c *Cluster) { c.NetworkLoss(0.25).For(20 * time.Second) }

// kill returns a disturbance that kills the given number of nodes simultaneously.
func kill(number int) func(*Cluster) {
	return func(c *Cluster) {
		for i := range number {
			c.Kill(c.options.Size/2 + i)
		}
	}
}

// stallEvery holds the traffic of every nth node for d. The even-numbered nodes share one CPU, and
// the odd-numbered nodes the other.
func stallEvery(nth int, d time.Duration) func(*Cluster) {
	return func(c *Cluster) {
		for i := 0; i < c.options.Size; i += nth {
			c.Stall(d, simnet.StallBlocks, i)
		}
		time.Sleep(d)
	}
}

// countViews counts the views that an application receives from Memberlist.Views when many members
// change.
func countViews(r *Run) {
	c := NewCluster(r.options)
	defer c.Close()
	c.joinConcurrently(r.Rand)
	time.Sleep(2 * time.Minute)
	type seen struct {
		at time.Duration
		id uint64
	}
	var mu sync.Mutex
	all := make([][]seen, r.Size+r.Spare)
	watch := func(i int) {
		for v := range ours.Unwrap(c.Node(i).Node).Views(context.Background(), time.Second) {
			mu.Lock()
			all[i] = append(all[i], seen{c.Net.Now(), v.ID})
			mu.Unlock()
		}
	}
	killed, others := r.Pick(r.Spare)
	for _, i := range others {
		go watch(i)
	}
	time.Sleep(time.Second)
	changed := c.Net.Now()
	for k, i := range killed {
		c.Kill(i)
		must(c.Start(r.Size + k))
		go c.Node(r.Size + k).Join(c.Addr(others[k]))
		go watch(r.Size + k)
	}
	time.Sleep(time.Minute)
	events := c.Changes(func(change Change) bool { return change.At >= changed && change.Observer < r.Size })
	last := events[len(events)-1].At
	mu.Lock()
	defer mu.Unlock()
	final, count, most, same := all[others[0]][len(all[others[0]])-1].id, 0, 0, 0
	for _, i := range others {
		count, most = count+len(all[i])-1, max(most, len(all[i])-1) // exclude the initial view
	}
	for _, views := range all {
		at := slices.IndexFunc(views, func(v seen) bool { return v.at > last+time.Second })
		if at < 0 {
			at = len(views)
		}
		if at > 0 && views[at-1].id == final {
			same++
		}
	}
	r.Values["events"] = float64(len(events)) / float64(len(others))
	r.Values["views"], r.Values["most"] = float64(count)/float64(len(others)), float64(most)
	r.Values["same"] = 100 * float64(same) / float64(r.Size)
}

// measureLarge measures a large cluster on simulated CPUs with the same costs as in overload.
func measureLarge(r *Run) {
	const onEach, restarts = 50, 10
	debug.SetMemoryLimit(14 << 30) // 5,000 nodes fit, provided that the heap cannot double
	for range r.Size / onEach {
		r.options.Processors = append(r.options.Processors, simnet.NewProcessor(simnet.Cost{Packet: 40 * time.Microsecond, Stream: 200 * time.Microsecond}))
	}
	c := NewCluster(r.options)
	defer c.Close()
	c.joinConcurrently(r.Rand)
	r.Values["joined"] = seconds(c.Views.Await(5 * time.Minute))
	c.clearChanges()
	time.Sleep(time.Minute)
	sent := c.Net.Traffic()
	time.Sleep(10 * time.Second)
	r.Values["bytes"] = float64(c.Net.Traffic().PacketBytes-sent.PacketBytes) / float64(10*r.Size)
	sent = c.Net.Traffic()
	c.Kill(r.Size / 2)
	r.Values["killed"] = seconds(c.Views.Await(2 * time.Minute))
	r.Values["kill-packets"] = float64(c.Net.Traffic().Packets-sent.Packets) / float64(r.Size)
	r.Values["deaths"] = float64(len(c.Changes(func(change Change) bool { return !change.Present && change.Subject != r.Size/2 })))
	for i := 1; i <= restarts; i++ {
		c.Kill(i)
		must(c.Start(i))
		go c.Node(i).Join(c.Addr(0))
	}
	r.Values["restarted"] = seconds(c.Views.Await(2 * time.Minute))
}

// measureHeap forms a cluster and measures its heap while it is idle. The result includes the fixed
// cost of each node and of its simulated sockets, so it falls as the cluster grows.
func measureHeap(r *Run) {
	r.Cluster = NewCluster(r.options)
	defer r.Close()
	before := report.HeapInUse()
	must(r.Form())
	// Wait until all nodes have probed and exchanged state, and the initial gossip has ended.
	time.Sleep(6 * time.Minute)
	r.clearChanges() // so that only the library's heap remains
	r.Values["heap"] = (report.HeapInUse() - before) / float64(r.Size*r.Size)
}

// broadcasts measures the delivery of user broadcasts. They come from one node, or from random
// nodes if they are more than 100 ms apart.
func broadcasts(count int, pause time.Duration) func(*Run) {
	return func(r *Run) {
		b := newBroadcastCluster(r.options)
		defer b.Close()
		from := func() int { return 1 }
		if pause > 100*time.Millisecond { // one broadcast at a time
			from = func() int { return r.Rand.IntN(r.Size) }
		}
		b.sendBroadcasts(count, pause, from)
		time.Sleep(5 * time.Second)
		within3, delivered5, copies := 0, 0, 0
		for _, m := range b.sent {
			if m.received == r.Size-1 && m.complete-m.at <= 3*time.Second {
				within3++
			}
			delivered5 += m.received
			copies += m.copies
		}
		all := float64(count * (r.Size - 1))
		r.Values["within3"] = 100 * float64(within3) / float64(count)
		r.Values["delivered5"] = 100 * float64(delivered5) / all
		r.Values["copies"] = float64(copies) / all
	}
}

// metaDelegate is an application whose metadata can be changed.
type metaDelegate struct {
	node.NoDelegate
	version atomic.Int64
}

func (a *metaDelegate) NodeMeta(int) []byte { return strconv.AppendInt(nil, a.version.Load(), 10) }

var repairRows = []Row{
	{Key: "p50", Label: "time until the update is repaired, median", Unit: " s"},
	{Key: "p99", Label: "time until the update is repaired, 99th percentile", Unit: " s"},
}

// repair measures anti-entropy. Members change their metadata, and until the gossip about the
// change has ended, packets that name such a member are dropped on the way to one other node. The
// result is the time from the change until that node learns of it.
func repair(r *Run) {
	const count = 48
	delegates := make([]metaDelegate, r.Size)
	r.options.Delegate = func(number int) node.Delegate { return &delegates[number] }
	// The filter looks for the name in the packets, so they must not be compressed.
	r.options.Settings = append(r.options.Settings, "EnableCompression=false")
	c := NewCluster(r.options)
	defer c.Close()
	must(c.Form())
	time.Sleep(3 * time.Minute)
	order := r.Rand.Perm(r.Size)
	subjects, observers := order[:count], order[count:2*count]
	names := map[netip.AddrPort][]byte{}
	for i, observer := range observers {
		names[c.Process(observer).Addr] = []byte(nodeName(subjects[i]))
	}
	c.clearChanges()
	c.Net.SetFilter(func(_, to netip.AddrPort, packet []byte) bool {
		name := names[to]
		return name == nil || !bytes.Contains(packet, name)
	})
	changed := c.Net.Now()
	for _, subject := range subjects {
		delegates[subject].version.Add(1)
		go c.Node(subject).Update(time.Minute) // without a timeout, v0.7.0 can block forever
	}
	time.Sleep(8 * time.Second) // until gossip has ended
	c.Net.SetFilter(nil)
	time.Sleep(5 * time.Minute)
	var took []float64
	for i, observer := range observers {
		learned := c.Changes(func(c Change) bool { return c.Observer == observer && c.Subject == subjects[i] })
		took = append(took, 300)
		if len(learned) > 0 {
			took[i] = (learned[0].At - changed).Seconds()
		}
	}
	r.Values["p50"], r.Values["p99"] = report.Quantile(took, 0.5), report.Quantile(took, 0.99)
}

// largePushPull measures a periodic push/pull between two nodes that know the same members. All
// other members are artificial and have the second node's address, so the second node responds
// whichever member the first node chooses. Probing is off, because the artificial members would not
// ack. Without acks the nodes cannot tell which members support delta sync, so the result is the
// cost of an exchange with a node that does not support it.
func largePushPull(r *Run) {
	// With gossip turned off entirely, v0.7.0 leaks a goroutine.
	r.options.Settings = append(r.options.Settings, "ProbeInterval=0s", "GossipInterval=24h", "PushPullInterval=5s")
	c := NewCluster(r.options)
	defer c.Close()
	must(c.Start(0))
	must(c.Start(1))
	seed := c.Net.Listen(netip.MustParseAddrPort("10.9.9.9:7946"))
	defer seed.Close()
	members := make([]wire.Member, 10_000-2)
	for i := range members {
		addr := c.Process(1).Addr
		members[i] = wire.Member{Name: nodeName(i + 2), Addr: addr.Addr().AsSlice(), Port: addr.Port(), Incarnation: 1}
	}
	state := wire.PushPull(members, false, nil)
	go seed.Serve(func(conn net.Conn) {
		go func() {
			defer conn.Close()
			conn.Write(state)
			io.Copy(io.Discard, conn)
		}()
	})
	for i := range 2 {
		_, err := c.Node(i).Join(seed.Addr().String())
		must(err)
	}
	_, err := c.Node(0).Join(c.Addr(1))
	must(err)
	time.Sleep(5 * time.Minute)
	sent := c.Net.Traffic()
	time.Sleep(20 * time.Minute)
	now := c.Net.Traffic()
	r.Values["bytes"] = float64(now.StreamBytes-sent.StreamBytes) / float64(max(now.Streams-sent.Streams, 1))
}

const zoneCount = 3

// zones compares zone-aware gossip with gossip across the whole cluster.
func zones(r *Run) {
	crossed, p99, missed := zonedBroadcasts(r)
	zone := func(n *memberlist.Node) string { return strconv.Itoa(cluster.Number(n.Name) % zoneCount) }
	r.options.Adjust = func(number int, config any) {
		config.(*memberlist.Config).NodeSelection = &memberlist.ZoneSelection{
			Name: nodeName(number), LocalZone: strconv.Itoa(number % zoneCount), Zone: zone,
		}
	}
	zonedCrossed, zonedP99, zonedMissed := zonedBroadcasts(r)
	r.Values["cross"], r.Values["p99"] = zonedCrossed/crossed, zonedP99/p99
	r.Values["missed"], r.Values["missed-without"] = zonedMissed, missed
}

// zonedBroadcasts sends 20 broadcasts per second from random nodes for 30 s. It returns the packet
// bytes sent between zones, the 99th percentile of the time until a broadcast has reached all
// nodes, and the missed deliveries per million.
func zonedBroadcasts(r *Run) (crossed, p99, missed float64) {
	b := newBroadcastCluster(r.options)
	defer b.Close()
	var bytes atomic.Int64
	zoneOf := func(addr netip.AddrPort) int { return int(addr.Addr().As4()[3]) % zoneCount }
	b.Net.Watch(func(from, to netip.AddrPort, packet []byte) {
		if zoneOf(from) != zoneOf(to) {
			bytes.Add(int64(len(packet)))
		}
	})
	b.sendBroadcasts(600, 50*time.Millisecond, func() int { return r.Rand.IntN(r.Size) })
	time.Sleep(10 * time.Second)
	var took []float64
	for _, m := range b.sent {
		took = append(took, (m.complete - m.at).Seconds())
		missed += float64(r.Size - 1 - m.received)
	}
	return float64(bytes.Load()), report.Quantile(took, 0.99), 1e6 * missed / float64(len(took)*(r.Size-1))
}
