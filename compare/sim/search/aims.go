package search

// This file aims plans at the situations in which a guarantee can fail. Independent settings and
// steps rarely combine to such a situation, and more rarely to one that also meets its assumptions.

import (
	"time"
)

// aim is a family of plans.
type aim struct {
	weight     int
	excluded   string      // the ordinary dimensions that are not drawn
	dimensions []dimension // drawn after the ordinary ones, whose values they replace
	steps      func(stepDrawer) []Step

	// hasLongestRoundTrip puts every plan at the limit of the ordinary round trip. Otherwise, only
	// some plans are; see drawLimits.
	hasLongestRoundTrip bool
}

// unsound lists the dimensions that take a plan outside the assumptions of most time bounds.
const unsound = "Mixed Loss Disorder RoundTrip Config.TCPTimeout "

// heavy lists the dimensions whose traffic alone can saturate a narrow link.
const heavy = "App Host Preset Compress Bandwidth Bufferbloat WriteInterval WriteSize MessageSize UpdateInterval " +
	"LastWrites NotifyMsgDelay "

// busy lists the dimensions whose traffic makes a long run of many nodes expensive.
const busy = "WriteInterval MessageInterval UpdateInterval PingInterval LastWrites "

var shortPaths = dimension{"RoundTrip", 0.3, "20ms 80ms"}

var aims = []aim{
	{weight: 12, steps: drawAnySteps},
	{weight: 11, steps: drawAnySteps, dimensions: unusualDimensions},
	{
		weight: 24, steps: drawCrashAndOutages, excluded: unsound + "Preset Bandwidth",
		dimensions: []dimension{
			{"App", 0.8, "queue"},
			{"Nodes", 1, "2 3 3 4 4 5 6 8"},
			{"Host", 0.7, "udp serf custom"},
			{"MessageInterval", 1, "100ms 200ms"},
			{"WriteInterval", 0.8, "100ms"},
			shortPaths,
		},
	},
	{
		weight: 8, steps: drawLongFault, excluded: "RoundTrip Config.TCPTimeout Preset",
		dimensions: []dimension{
			{"App", 0.8, "map reconcile reconcile"},
			{"Host", 0.6, "udp custom dskit"},
			{"WriteInterval", 1, "500ms 2s"},
			{"SharedKeys", 0.6, "true"},
			{"Deletions", 0.6, "true"},
			shortPaths,
		},
	},
	{
		weight: 14, steps: drawLongFault, hasLongestRoundTrip: true, excluded: unsound + busy + "Host Bandwidth",
		dimensions: []dimension{
			{"Nodes", 1, "2 3 3 4 5 6 6 8 12"},
			{"Host", 0.5, "custom custom streams dskit ckit"},
			{"Mixed", 0.1, "v0.7.0"},
			{"WriteInterval", 0.3, "2s"},
		},
	},
	{
		weight: 8, steps: drawFaultWithLargestState, excluded: unsound + heavy + busy + "NoState",
		dimensions: []dimension{
			{"App", 1, "queue map reconcile"},
			{"Nodes", 1, "2 3 3 4 5 8"},
			{"Host", 0.4, "serf custom dskit ckit"},
			{"Bandwidth", 1, "128000 128000 512000 2000000"},
		},
	},
	{
		weight: 6, steps: drawOutageOfMessages, excluded: unsound + "Preset Bandwidth App",
		dimensions: []dimension{
			{"Nodes", 1, "2 3 3 4"},
			{"Config.TCPTimeout", 0.5, "1.5s 2s 3s 5s 7s 15s"},
			{"MessageInterval", 1, "100ms 200ms"},
		},
	},
	{
		weight: 21, steps: drawPartitionAndJoin,
		excluded: unsound + "Host Bandwidth WriteInterval MessageInterval UpdateInterval PingInterval",
		dimensions: []dimension{
			{"Nodes", 1, "2 2 3 3 4 5 6 8"},
			{"Host", 0.7, "serf serf serf custom dskit"},
			{"NoReconnect", 0.4, "true"},
			{"Mixed", 0.1, "v0.7.0"},
			{"Loss", 0.1, "0.01 0.05"},
			shortPaths,
		},
	},
	{
		weight: 14, steps: drawFaultDuringLeave, excluded: "Mixed",
		dimensions: []dimension{
			{"App", 0.9, "queue queue map reconcile"},
			{"Nodes", 1, "2 2 3 3 3 4 5"},
			{"LastWrites", 1, "1 3 20"},
			{"LeaveTimeout", 1, "1s 5s 10s 30s 30s"},
		},
	},
	{
		weight: 31, steps: drawTransfersToSlowPeers, excluded: unsound + heavy,
		dimensions: []dimension{
			{"App", 1, "reconcile"},
			{"Nodes", 1, "4 4 4 5 6"},
			{"Host", 0.3, "serf custom"},
			{"SlowBandwidth", 1, "128000 256000 512000 512000 1000000 1000000 2000000"},
			{"SlowNodes", 1, "1 2"},
			{"Bufferbloat", 0.1, "true"},
			{"MessageInterval", 1, "500ms"},
			{"LeaveTimeout", 1, "10s 30s"},
		},
	},
	{
		weight: 20, steps: drawImportOnNarrowLinks, excluded: unsound + heavy,
		dimensions: []dimension{
			{"App", 1, "reconcile"},
			{"Nodes", 1, "2 3 5 5 8"},
			{"Host", 0.3, "serf custom"},
			{"Bandwidth", 1, "128000 128000 256000 512000 1000000"},
			shortPaths,
		},
	},
	{
		weight: 36, steps: drawGroupRestart, excluded: unsound + "Bandwidth",
		dimensions: []dimension{
			{"Nodes", 1, "4 4 5 6 8 12"},
			{"LastWrites", 0.8, "1 3"},
			{"LeaveTimeout", 0.8, "10s"},
			shortPaths,
		},
	},
	{
		weight: 24, steps: drawPacketFilter, excluded: unsound + "Host Preset Bandwidth",
		dimensions: []dimension{
			{"Nodes", 1, "2 3 3 4 5 8"},
			{"Host", 0.5, "serf custom"},
			shortPaths,
		},
	},
	{
		weight: 3, steps: drawLongIsolation, excluded: unsound + busy + "Nodes Host Preset Bandwidth",
		dimensions: []dimension{
			{"Nodes", 1, "16 16 16 24 32"},
			{"Host", 0.75, "serf"},
			{"NoReconnect", 1, "true"},
			shortPaths,
		},
	},
	{
		weight: 6, steps: drawShortPartitions, excluded: unsound + busy + "Nodes Host Preset Bandwidth",
		dimensions: []dimension{
			{"Nodes", 1, "8 16 16 16 24"},
			{"Host", 0.7, "serf serf custom"},
			shortPaths,
		},
	},
}

// drawAnySteps returns a few independent steps.
func drawAnySteps(d stepDrawer) (steps []Step) {
	for range 1 + min(int(2*d.ExpFloat64()), 9) {
		steps = append(steps, d.anyStep())
	}
	return steps
}

// drawCrashAndOutages returns a crash, and then outages or stalls that are long enough to raise a
// suspicion, but so short that no member may be declared dead and no reliable message may be lost.
func drawCrashAndOutages(d stepDrawer) (steps []Step) {
	su := d.setup
	at := between(d.Rand, 0, time.Second)
	crashed := d.node()
	if su.Nodes > 2 {
		steps = append(steps, Step{Kind: stepStop, At: at, Node: crashed, Exit: pick(d.Rand, exitCrash, exitVanish)})
		at += 2 * su.minSuspicion()
	}
	longest := su.minSuspicion() / 2
	for _, kind := range []StepKind{stepOutage, pick(d.Rand, stepOutage, stepStall)} {
		survivor := (crashed + 1 + d.IntN(su.Nodes-1)) % su.Nodes
		steps = append(steps, Step{Kind: kind, At: at, For: justBelow(d.Rand, longest), Node: survivor})
		at += longest + min(su.maxSuspicion(), 30*time.Second)
	}
	return steps
}

// drawLongFault returns a fault that outlasts the suspicions, so that lists and replicas diverge.
func drawLongFault(d stepDrawer) []Step {
	st := Step{Kind: pick(d.Rand, stepPartition, stepPartition, stepOutage, stepStall), For: d.longDuration(25 * time.Second)}
	st.Node, st.Count = d.side(0, d.setup.Nodes/2)
	return []Step{st}
}

// drawFaultWithLargestState returns an import of as much data as the bounds of healing, settling
// and convergence allow on the plan's links. A long fault or a restart follows once the data has
// spread.
func drawFaultWithLargestState(d stepDrawer) []Step {
	const (
		size       = 1500
		spreadTime = time.Minute
	)
	su := d.setup
	limit := justBelow(d.Rand, su.maxStreamTransfer())
	numItems := 0
	for su.timeToTransfer(su.Bandwidth, (numItems+1)*(size+writeOverhead), numItems+1) <= limit {
		numItems++
	}
	fault := drawLongFault(d)[0]
	if d.IntN(3) == 0 {
		fault = drawRestart(d)
		fault.Kind = stepRestart
		fault.Node = d.node()
	}
	fault.At = spreadTime
	return []Step{{Kind: stepImport, Node: d.node(), Items: numItems, Size: size}, fault}
}

// drawOutageOfMessages returns the longest outage that reliable messages have to outlast.
func drawOutageOfMessages(d stepDrawer) []Step {
	return []Step{{Kind: stepOutage, At: time.Second, For: justBelow(d.Rand, d.setup.survivableOutage()), Node: d.node()}}
}

// drawLongIsolation returns an outage that can outlast the node's tombstone, if its peers do not
// reconnect. The node is then still declaring them dead, and they do not know it when it returns.
func drawLongIsolation(d stepDrawer) []Step {
	return []Step{{Kind: stepOutage, For: between(d.Rand, time.Minute, 2*time.Minute), Node: d.node()}}
}

// drawShortPartitions returns partitions that end at about the time of the first deaths, when each
// side suspects only some nodes of the other. A random end rarely falls right after a death, so
// half of the partitions wait for one.
func drawShortPartitions(d stepDrawer) (steps []Step) {
	const (
		numPartitions = 3
		period        = 30 * time.Second
	)
	// The same nodes are affected each time, so that guarantee 3 applies to the others throughout.
	var st Step
	st.Node, st.Count = d.side(d.setup.Nodes/2, d.setup.Nodes/2, d.setup.Nodes/4)
	for range numPartitions {
		st.Kind = pick(d.Rand, stepPartition, stepPartitionUntilDeath)
		st.For = 3 * time.Second
		if st.Kind == stepPartition {
			st.For = between(d.Rand, st.For, 15*time.Second)
		}
		steps = append(steps, st)
		st.At += period
	}
	return steps
}

// drawPartitionAndJoin returns a partition that outlasts GossipToTheDeadTime, and then one Join across
// it. A node that does not reconnect keeps its tombstones for only twice that time, so the partition
// then ends sooner. Otherwise it lasts until reconnect pings are rare, or each side has forgotten the
// other.
func drawPartitionAndJoin(d stepDrawer) []Step {
	su := d.setup
	keptFor := su.config.GossipToTheDeadTime
	partition := Step{Kind: stepPartition}
	partition.Node, partition.Count = d.side(1, su.Nodes/2)
	partition.For = 3*su.minSuspicion() + between(d.Rand, 3*keptFor/2, 2*keptFor)
	if su.reconnects() {
		partition.For += between(d.Rand, 0, 8*time.Minute)
	}
	sides := []int{partition.Node, (partition.Node + partition.Count) % su.Nodes} // the first node of each
	steps := []Step{partition}
	if su.reconnects() && d.IntN(2) == 0 {
		for _, first := range sides {
			steps = append(steps, Step{Kind: stepForgetLost, At: between(d.Rand, partition.For/2, partition.For), Node: first})
		}
	}
	joinAt := partition.For + between(d.Rand, time.Millisecond, time.Second)
	return append(steps, Step{Kind: stepJoin, At: joinAt, Node: pick(d.Rand, sides...)})
}

// drawFaultDuringLeave returns a leave, and a fault of that node or of its peers that begins
// shortly before the call or during it. Sometimes the fault ends before a second call.
func drawFaultDuringLeave(d stepDrawer) []Step {
	if d.setup.hasDelegate() && d.IntN(4) == 0 {
		st := drawLeaveAndClose(d)
		st.Kind = stepLeaveAndClose
		st.Node = d.node()
		return []Step{st}
	}
	leave := Step{Kind: stepStop, At: 5 * time.Second, Node: d.node(), Exit: exitLeave}
	lead := pick(d.Rand, between(d.Rand, 0, 4*time.Second), between(d.Rand, -20*time.Millisecond, 50*time.Millisecond))
	fault := Step{
		Kind: pick(d.Rand, stepOutage, stepOutage, stepOutage, stepStall, stepDeaf, stepMute),
		At:   leave.At - lead, For: max(lead, 0) + d.duration(), Node: leave.Node,
	}
	if d.setup.usesDatagrams() && d.IntN(5) == 0 {
		fault.Kind = pick(d.Rand, stepBlockPackets, stepBlockStreams)
	}
	if d.IntN(3) == 0 {
		fault.Node = (leave.Node + 1) % d.setup.Nodes
		fault.Count = d.IntN(d.setup.Nodes)
	}
	return []Step{fault, leave}
}

// drawTransfersToSlowPeers returns an import that occupies the slow links. In the meantime, a fast
// node writes more, leaves, and joins again with the state that it had.
func drawTransfersToSlowPeers(d stepDrawer) []Step {
	const size = 20_000
	writer := d.IntN(d.setup.Nodes - d.setup.SlowNodes)
	leaveAt := between(d.Rand, 6*time.Second, 10*time.Second)
	return []Step{
		{Kind: stepImport, Node: writer, Items: pick(d.Rand, 75, 75, 110), Size: size},
		{Kind: stepImport, At: between(d.Rand, 500*time.Millisecond, time.Second), Node: writer, Items: 15, Size: size},
		{Kind: stepImport, At: leaveAt - time.Millisecond, Node: writer, Items: pick(d.Rand, 1, 15), Size: size},
		{Kind: stepRestart, At: leaveAt, For: time.Second, Node: writer, Exit: exitLeave, Return: returnRestored},
	}
}

// drawImportOnNarrowLinks returns an import that a link needs 3 to 25 s for.
func drawImportOnNarrowLinks(d stepDrawer) []Step {
	const size = 4000
	numBytes := min(d.setup.Bandwidth/8*pick(d.Rand, 3, 6, 12, 25), 1_000_000)
	return []Step{{Kind: stepImport, Node: d.node(), Items: numBytes / size, Size: size}}
}

// drawGroupRestart returns the restart of a group whose new processes meet each other first.
func drawGroupRestart(d stepDrawer) []Step {
	return []Step{{
		Kind: stepRestart, For: pick(d.Rand, time.Second, 3*time.Second, 3*time.Second, 10*time.Second),
		Node: d.node(), Count: 2 + d.IntN(max(1, d.setup.Nodes/2-1)), Exit: d.exit(), Return: returnTogether,
	}}
}

// drawPacketFilter returns a filter that drops the datagrams of a node for longer than a suspicion
// lasts.
func drawPacketFilter(d stepDrawer) []Step {
	return []Step{{Kind: stepBlockPackets, For: d.setup.maxSuspicion() + d.outage(), Node: d.node()}}
}
