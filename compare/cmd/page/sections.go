package main

// This file holds the text of docs/reference/measurements.md and selects the results that it shows.

// intro holds the paragraphs that precede the first table.
var intro = []string{
	"Each table compares this library with github.com/hashicorp/memberlist v0.7.0, or " +
		"with the alternatives that it names. The line below a table gives the command, " +
		"commit and machine that produced it. CPU times depend on the machine. The complete " +
		"results are in [compare/results](../../compare/results).",
	"In the simulations, a figure is the median of its runs, followed by the worst run in" +
		" parentheses if that differs; percentiles are taken over the samples of all runs. A " +
		"*false positive* is a report that a member is dead although it is running and " +
		"reachable. A cluster has *converged* when every node lists exactly the running " +
		"nodes. *Never* means not within the experiment's time limit. Simulated results of v0.7.0 " +
		"may be kept from an earlier run of the same experiment.",
	"In the `compare` directory, `make help` lists the commands, `go run ./cmd/page` " +
		"generates this page, and `go doc ./sim` describes the simulation.",
}

// sections lists the tables in page order. The text must not state results, because it is not
// updated when the measurements are rerun. README.md repeats some rows of the first table.
var sections = []section{
	{
		title: "Failure detection",
		text: "The LAN preset on a simulated network in virtual time. *Tuned*: every node rejoins " +
			"three seeds every 30 s, with `DeadNodeReclaimTime` 1 s and `SuspicionMult` 10. " +
			"*Mixed*: every second node runs v0.7.0.",
		file:   "detector.txt",
		runs:   "detector.json",
		header: []string{"hashicorp v0.7.0", "This library", "v0.7.0, tuned", "Mixed"},
		cells:  []int{2, 3, 5, 4},
		rows: []rowSelector{
			{"1 of 128 nodes crashes: time to first detection, median", `^One node crashes, .*first detection, median`},
			{"1 of 128 nodes crashes: time to first detection, 99th percentile", `^One node crashes, .*first detection, 99th`},
			{"32 of 128 nodes stall for 33 s at a time: `NotifyLeave` calls about healthy nodes", `^32 nodes repeatedly stall for 32.8 s.*at all nodes`},
			{"1 of 128 nodes is repeatedly isolated: false positives", `^One node is repeatedly isolated.*\| false positives`},
			{"64 nodes split in half for 2 min: time to converge once the network heals", `^The cluster is split in half for 120 s`},
			{"1 of 64 nodes isolated for 2 min: time to converge once the network heals", `^One node is isolated for 120 s.*\| time to converge`},
			{"256 nodes, churn with new addresses: wrong member list entries 30 s later", `^Churn.*\| wrong member list entries 30 s`},
			{"4 of 5 processes crash simultaneously: time until the survivor has detected all", `^All processes but one crash, N=5 \| time until the survivor`},
			{"2 of 3 machines fail: time to first detection", `^All machines but one fail, N=3 \| time to first`},
			{"128 nodes, 25% packet loss: packet traffic per node, bytes/s", `^25% packet loss.*\| packet traffic`},
			{"128 idle nodes: packet traffic per node, bytes/s", `^Idle cluster.*\| packet traffic`},
			{"128 idle nodes: stream traffic per node, bytes/s", `^Idle cluster.*\| stream traffic`},
			{"128 idle nodes: CPU time per node per second, including the simulator", `^Idle cluster.*\| CPU`},
		},
	},
	{
		title: "Mass failures",
		text: "In a simulated cluster of 40 nodes, 20 hosts vanish at once. The time runs until all healthy " +
			"nodes have removed all of them. The nodes use plain UDP and the LAN preset, except in the rows " +
			"that name a [host profile](#inside-applications).",
		file:   "detector.txt",
		runs:   "detector.json",
		header: []string{"hashicorp v0.7.0", "This library"},
		cells:  []int{2, 3},
		rows: []rowSelector{
			{"Healthy network: time", `^Plain UDP: half of the hosts vanish, .*\| time`},
			{"10% packet loss: time", `^Plain UDP: half .* packet loss.*\| time`},
			{"Round trips of 1.2 s: time", `^Plain UDP: half .* round trip.*\| time`},
			{"Round trips of 1.2 s: false positives", `^Plain UDP: half .* round trip.*\| false positives`},
			{"All survivors stall for up to 1.2 s at a time: time", `^Plain UDP: half .* the others stall.*\| time`},
			{"5 survivors stall for 16 s at a time: time", `^Plain UDP: half .* 5 others stall.*\| time`},
			{"5 survivors stall for 16 s at a time: traffic per survivor, bytes/s", `^Plain UDP: half .* 5 others stall.*\| packet and stream`},
			{"ckit: time", `^ckit: half .*\| time`},
			{"dskit: time", `^dskit: half .*\| time`},
			{"dskit: false positives", `^dskit: half .*\| false positives`},
		},
	},
	{
		title: "Guarantees",
		text: "[The search](../../CONTRIBUTING.md#the-search) checks [the guarantees](guarantees.md) in random " +
			"plans, each of which combines a cluster of 2 to 64 nodes, a network, an application and a few " +
			"faults. It also runs each plan with v0.7.0 and with commit c86596fa of this library, and reports " +
			"a result that is several times worse, unless it is a " +
			"[known cost](../../compare/sim/search/costs.md). The complete results show for each check in how " +
			"many plans it could have failed. The seeds of this record had not been run before. Both violations " +
			"come from checks that applied outside their assumptions, and do not occur with the present checks. Six " +
			"plans were worse than with c86596fa: five show listed costs of `Leave`, and one a longer `Join` over a " +
			"saturated link. Nine were worse only than with v0.7.0, and have not been analyzed.",
		file:   "search.txt",
		header: []string{"This library"},
		cells:  []int{1},
		rows: []rowSelector{
			{"Plans", `^Plans \|`},
			{"Runs, including repetitions", `^Runs of this library`},
			{"Simulated node-hours", `^Simulated node-hours`},
			{"Violations of a guarantee", `^Violations of a guarantee`},
			{"Worse results in a comparison", `^Worse results`},
		},
		optionalRows: []rowSelector{
			{"Plans that were cut short because of their cost", `^Plans that were cut short`},
			{"Lowest share of the plans in which a check could fail", `^Lowest share`},
		},
	},
	{
		title: "Inside applications",
		text: "Simulated clusters under *host profiles*, which model the transport, timing and " +
			"delegates of an application. Serf runs with Consul's merge rule. A vanished host " +
			"drops packets and dials silently. Each ratio is this library's median time until all" +
			" healthy nodes have removed the failed nodes, divided by the median of v0.7.0. A " +
			"cell gives a fresh cluster, and then a cluster that has lost 300 workers. The goal " +
			"is at most 1.1, or 2 if all nodes stall, without false positives among healthy " +
			"nodes. Each library has 15 runs per figure, or 101 where the times vary the most: " +
			"for packet loss under ckit and dskit, and for the host that cannot connect under " +
			"dskit.",
		file:   "profiles.txt",
		header: []string{"Plain UDP", "Serf", "ckit", "dskit"},
		cells:  []int{1, 2, 3, 4},
		rows: []rowSelector{
			{"1 of 6 processes crashes", `^Ratio for crash:`},
			{"1 of 6 hosts vanishes", `^Ratio for vanish-1:`},
			{"3 of 6 hosts vanish", `^Ratio for vanish-3:`},
			{"4 of 12 hosts vanish", `^Ratio for vanish-4:`},
			{"1 of 6 hosts vanishes after another has left", `^Ratio for leave:`},
			{"1 of 8 hosts vanishes while 3 are partitioned off", `^Ratio for split:`},
			{"1 of 6 hosts vanishes while a link is cut", `^Ratio for cut:`},
			{"1 of 6 hosts vanishes while another receives nothing", `^Ratio for deaf:`},
			{"1 of 6 hosts vanishes while another cannot connect", `^Ratio for no-streams:`},
			{"1 of 6 hosts vanishes while another stalls for 16 s at a time", `^Ratio for stall:`},
			{"1 of 6 hosts vanishes during 25% packet loss", `^Ratio for loss:`},
			{"1 of 5 processes crashes while all stall for half of each second", `^Ratio for busy:`},
			{"1 of 6 hosts vanishes after 25% loss, with all UDP blocked and stalls", `^Ratio for no-udp:`},
			{"False positives in all runs, v0.7.0", `^v0.7.0: false positives`},
			{"False positives in all runs, this library", `^This library: false positives`},
		},
	},
	{
		title: "Real ckit and dskit",
		text: "Processes that import ckit or dskit, each in its own network namespace. The " +
			"*reference* is v0.7.0 for ckit, and Grafana's fork for dskit. The ckit nodes rejoin " +
			"their peers every minute, and the dskit nodes write a heartbeat every 5 s. Detection" +
			" lasts until no survivor lists a vanished host; member lists are polled twice per " +
			"second. Log lines at the level info or above are counted until 90 s after the " +
			"detection. False positives are summed over a few runs, and the other figures give " +
			"the median and the worst run.",
		file: "hosts.txt",
		header: []string{
			"Detection, reference, s",
			"Detection, this library, s",
			"False positives, reference",
			"False positives, this library",
			"Log lines per node, reference",
			"Log lines per node, this library",
		},
		cells: []int{1, 2, 4, 5, 6, 7},
		rows: []rowSelector{
			{"ckit, 1 of 6 hosts vanishes", `^ckit, 1 of 6`},
			{"ckit, 3 of 6 hosts vanish", `^ckit, 3 of 6`},
			{"dskit, 4 of 12 hosts vanish", `^dskit, 4 of 12`},
		},
		optionalRows: []rowSelector{
			{"ckit, 4 of 40 hosts vanish (one run)", `^ckit, 4 of 40`},
			{"dskit, 4 of 40 hosts vanish (one run)", `^dskit, 4 of 40`},
		},
	},
	{
		title: "Rolling restart of real ckit and dskit",
		text: "After 4 of 40 hosts have vanished, the survivors restart in batches of four, with 5 s " +
			"between batches. Each node leaves, its address vanishes, and it starts again at a new " +
			"address. A ckit node keeps its name, and a dskit node gets a new one. The time to " +
			"converge runs from the last restart, and its limit is 2 min. Each library has one run.",
		file: "hosts.txt",
		header: []string{
			"Time to converge, reference, s",
			"Time to converge, this library, s",
			"False positives, reference",
			"False positives, this library",
		},
		cells: []int{3, 4, 5, 6},
		optionalRows: []rowSelector{
			{"ckit", `^ckit, rolling restart`},
			{"dskit", `^dskit, rolling restart`},
		},
	},
	{
		title: "Faster detection",
		text: "A simulated cluster of 128 nodes with different failure detector settings. Detection" +
			" times run from a crash to its first report. The false positives are about healthy " +
			"nodes, summed over six scenarios in which 16 or 32 other nodes stall for 2 to 33 s " +
			"at a time, and split by the kind of node that reports them. A node that receives " +
			"nothing for longer than the suspicion timeout cannot distinguish its own stall from " +
			"the failure of all its peers, so it may report them dead.",
		file: "frontier.txt",
		runs: "frontier.json",
		header: []string{
			"Time to first detection, median, s",
			"Time to first detection, 99th percentile, s",
			"False positives at healthy nodes",
			"False positives at stalled nodes",
			"Idle traffic per node, bytes/s",
		},
		cells: []int{1, 2, 3, 4, 5},
		rows: []rowSelector{
			{"v0.7.0, LAN preset", `^v0.7.0, SuspicionMult 4, ProbeInterval 1s`},
			{"This library, LAN preset", `^This library, SuspicionMult 4, ProbeInterval 1s`},
			{"This library, `SuspicionMult` 1", `^This library, SuspicionMult 1, ProbeInterval 1s`},
			{"This library, `DefaultFastConfig`", `^This library, SuspicionMult 1, ProbeInterval 500ms`},
			{"v0.7.0 with the values of `DefaultFastConfig`", `^v0.7.0, SuspicionMult 1, ProbeInterval 500ms`},
		},
	},
	{
		title: "Large clusters",
		text: "The LAN preset on a simulated network in virtual time. *CPU-limited* nodes share two" +
			" simulated CPUs that are just fast enough. *Left out*: not run with v0.7.0, which " +
			"takes too long to simulate at that size. The command needs 16 GB of memory. Each scenario " +
			"has one run, except for the one with half the CPU, which varies the most and has 20 with this library.",
		file:   "scale.txt",
		header: []string{"hashicorp v0.7.0", "This library"},
		cells:  []int{2, 3},
		rows: []rowSelector{
			{"256 nodes join through one seed simultaneously: time to converge", `^All nodes join .*, N=256 \| time to converge`},
			{"1,024 nodes join through one seed simultaneously: time to converge", `^All nodes join .*, N=1024 \| time to converge`},
			{"1,024 CPU-limited nodes join simultaneously: time to converge", `^Two CPUs .*, N=1024 \| time to converge`},
			{"1,024 CPU-limited nodes join simultaneously: time until traffic is back to idle", `^Two CPUs .*, N=1024 \| time until traffic`},
			{"256 CPU-limited nodes all stall for 20 s: time until traffic is back to idle", `^Two CPUs .*all nodes stall.*\| time until traffic`},
			{"Half of 256 CPU-limited nodes stall for 1 min: time until traffic is back to idle", `^Two CPUs .*half of the nodes.*, N=256 \| time until traffic`},
			{"Half of 1,000 CPU-limited nodes stall for 1 min: time until traffic is back to idle", `^Two CPUs .*half of the nodes.*, N=1000 \| time until traffic`},
			{"10 of 256 nodes crash, with half the CPU that they need: time until traffic is back to idle", `^Two CPUs at half .*\| time until traffic`},
			{"1 of 1,250 nodes crashes: time until all nodes know", `^One CPU per 50 .*, N=1250 .*after the crash`},
			{"5,000 nodes join simultaneously: time to converge", `^One CPU per 50 .*, N=5000 .*after the joins`},
			{"1 of 5,000 nodes crashes: time until all nodes know", `^One CPU per 50 .*, N=5000 .*after the crash`},
			{"128 nodes, 20 hours of random faults: false positives", `^20 hours .*false positives`},
			{"50 of 1,000 nodes crash while 50 join: events per node", `^50 nodes crash.*events per node`},
			{"50 of 1,000 nodes crash while 50 join: views per node from `Memberlist.Views`, mean", `^50 nodes crash.*views per node, mean`},
			{"50 of 1,000 nodes crash while 50 join: nodes with the same view 1 s after the last event", `^50 nodes crash.*the same view`},
			{"128 nodes, 50 broadcasts/s from one node: broadcasts that reach all nodes within 3 s", `^50 user broadcasts.*within 3 s`},
			{"128 nodes, 500 broadcasts/s from one node: deliveries made by 5 s after the last broadcast", `^500 user broadcasts.*5 s after the last`},
			{"32 of 128 nodes crash simultaneously: broadcast deliveries missed in the next 8 s, per million", `^20 user broadcasts.*after a quarter`},
			{"1 of 512 nodes misses a membership update: time until it is repaired, 99th percentile", `^48 nodes each miss .*, N=512 .*99th`},
			{"500 idle nodes: traffic per node per second", `^Idle cluster, N=500 \| packet and stream`},
			{"500 idle nodes: CPU time per node per second, including the simulator", `^Idle cluster, N=500 \| CPU`},
			{"500 idle nodes: heap per node for each member", `^Idle cluster, N=500 \| heap`},
			{"Push/pull of 10,000 members: traffic in both directions", `^Push/pull between`},
		},
	},
	{
		title: "Shared data",
		text: "A [replicated map](../data.md#a-replicated-map) on 100 nodes of this library, with the LAN preset and " +
			"encryption. Each node has a simulated link of 100 Mbit/s with a delay of about 0.25 ms. The times " +
			"do not include CPU time or TCP slow start, so real clusters are slower. A repair is timed from the " +
			"end of the outage, and traffic is what a node sends, without TCP and IP overhead. The first column " +
			"is a single run, which is stopped after 30 s; the second is the median.",
		file:   "data.txt",
		header: []string{"Without `Reconcile`", "With `Reconcile`", "Worst run", "Runs"},
		cells:  []int{1, 2, 3, 4},
		rows: []rowSelector{
			{"A value of 2 KB reaches all nodes", `^A value of 2 KB`},
			{"A value of 64 KB reaches all nodes", `^A value of 64 KB`},
			{"An import of 10,000 keys (2.5 MB) reaches all nodes", `^An import`},
			{"Repair after a 5 s partition with 600 writes", `^Repair after a 5 s`},
			{"Repair after a node missed a write in a 2 s outage", `^Repair after a node`},
			{"Idle traffic per node with a 10 MB map", `^Idle traffic`},
		},
	},
	{
		title: "Real faults",
		text: "24 processes of each library with the LAN preset, each in its own network namespace." +
			" Both clusters are subjected to the same faults at the same time. The time to " +
			"converge is measured from the end of the fault.",
		file: "kernel.txt",
		header: []string{
			"False positives, v0.7.0",
			"False positives, this library",
			"Time to converge, v0.7.0",
			"Time to converge, this library",
		},
		cells: []int{2, 3, 4, 5},
		rows: []rowSelector{
			{"24 nodes, random faults for 2 min", `^Random faults \| 120 s \| \d+ \| \d+ \|`},
			{"24 nodes split in half for 90 s", `^Cluster split in half \| 90 s \| \d+ \| \d+ \|`},
			{"1 of 24 nodes isolated for 90 s", `^1 node isolated \| 90 s \| \d+ \| \d+ \|`},
			{"4 of 24 nodes restart at new addresses", `^4 nodes restarted.* s \| \d+ \| \d+ \|`},
			{"16 of 24 nodes stall for 40 s", `^16 nodes stalled \| 40 s \| \d+ \| \d+ \|`},
			{"4 of 24 nodes lose their network interface for 30 s", `^4 network interfaces.* s \| \d+ \| \d+ \|`},
			{"24 nodes, 50% packet loss for 30 s", `^50% packet loss.* s \| \d+ \| \d+ \|`},
		},
	},
	{
		title: "Many real nodes",
		text: "All nodes run in one process, with real sockets, the LAN preset and a `Delegate`. They " +
			"compete for the CPUs, which limits how fast the largest cluster converges. Restarted nodes " +
			"get new addresses, which v0.7.0 rejects by default.",
		file: "size.txt",
		header: []string{
			"Time to converge after the last join",
			"Time to converge after 1% crash",
			"Time to converge after a rolling restart of 10%",
			"False positives",
			"Idle CPU time per node per second",
			"Idle traffic per node per second",
		},
		cells: []int{1, 4, 5, 7, 2, 8},
		rows: []rowSelector{
			{"This library, 1,000 nodes join simultaneously", `^This library, 1000 nodes`},
			{"This library, 2,000 nodes join 40 ms apart", `^This library, 2000 nodes`},
			{"v0.7.0, 300 nodes join 60 ms apart", `^v0.7.0, 300 nodes`},
		},
	},
	{
		title: "CPU time and memory",
		text: "Benchmarks of single operations. CPU time and allocations are measured for the whole" +
			" process, and each figure is the median of several rounds.",
		file:   "performance.txt",
		header: []string{"hashicorp v0.7.0", "Grafana's fork", "This library", "Allocations, v0.7.0 → this library"},
		cells:  []int{1, 5, 2, 4},
		rows: []rowSelector{
			{"Receive gossip with new updates: CPU time per update", `^Receive gossip with new updates, per update: plain`},
			{"Receive gossip with known updates: CPU time per update", `^Receive gossip with known updates, per update: plain`},
			{"Receive a ping and send the ack: CPU time per ping", `^Receive a ping and send the ack: default`},
			{"Receive user messages: CPU time per message", `^Receive a user message: plain`},
			{"Decrypt a 1.4 KB packet: CPU time per packet", `^Decrypt a 1.4 KB packet: one key`},
			{"Receive a push/pull of 10,000 members: CPU time per push/pull", `^Receive a push/pull of 10,000 members: plain`},
			{"Join a cluster of 10,000 members: CPU time per join", `^Join a cluster`},
			{"Add a broadcast to a queue of 100,000: CPU time per broadcast", `^Add a broadcast to a queue`},
			{"Fill a packet from a queue of 100,000 broadcasts: CPU time per packet", `^Fill a packet from a queue`},
			{"`Members` with 10,000 members: CPU time per call", `^.Members. with 10,000`},
			{"`SendBestEffort` of 512 bytes, encrypted: CPU time per call", `^.SendBestEffort. of 512 bytes: AES`},
			{"`SendReliable` of 1 MiB on loopback: CPU time per message", `^.SendReliable. of 1 MiB: default`},
			{"User broadcasts among 16 nodes on loopback: CPU time per delivery", `^User broadcasts among 16 nodes`},
			{"Single node: heap size", `^Single node: heap`},
			{"Single node: number of goroutines", `^Single node: number of goroutines`},
		},
	},
	{
		title: "Idle clusters",
		text: "64 idle nodes on loopback sockets, with the LAN preset. They start over about a second, " +
			"because v0.7.0 nodes that start together in one process share their wake-ups. *Bare sockets* " +
			"is a Go program that only exchanges one ping and one ack per node per second. A `Delegate` " +
			"is polled for broadcasts five times per second. A `Broadcaster` is not polled; v0.7.0 lacks " +
			"it, and runs with a `Delegate` in that row. The last column is this library's CPU time " +
			"divided by the row's, with the range over the rounds in parentheses. System calls are " +
			"counted by strace, and are an upper bound.",
		file: "idle.txt",
		header: []string{
			"CPU time per node per second",
			"Wake-ups per node per second",
			"System calls per node per second",
			"Relative CPU time of this library",
		},
		cells: []int{2, 3, 4, 5},
		rows: []rowSelector{
			{"One process per node: bare sockets", `^a process per node \| bare`},
			{"One process per node: v0.7.0", `^a process per node \| v0.7.0`},
			{"One process per node: this library", `^a process per node \| this library`},
			{"One process per node, with a `Delegate`: v0.7.0", `^a process per node, with a Delegate \| v0.7.0`},
			{"One process per node, with a `Delegate`: Grafana's fork", `^a process per node, with a Delegate \| Grafana`},
			{"One process per node, with a `Delegate`: this library", `^a process per node, with a Delegate \| this library`},
			{"One process per node, with a `Broadcaster`: v0.7.0", `^a process per node, with a Broadcaster \| v0.7.0`},
			{"One process per node, with a `Broadcaster`: this library", `^a process per node, with a Broadcaster \| this library`},
			{"64 nodes in one process: bare sockets", `^one process \| bare`},
			{"64 nodes in one process: v0.7.0", `^one process \| v0.7.0`},
			{"64 nodes in one process: this library", `^one process \| this library`},
			{"64 nodes in one process, with a `Delegate`: v0.7.0", `^one process, with a Delegate \| v0.7.0`},
			{"64 nodes in one process, with a `Delegate`: this library", `^one process, with a Delegate \| this library`},
		},
	},
	{
		title: "Hostile input",
		text: "The effect of input that anyone can send to a node without encryption keys; the " +
			"complete results have more cases. *Stopped*: the experiment ended before the effect " +
			"did. The packets to a third party's address include two kinds that v0.7.0 does not " +
			"send: this library probes a suspect again before declaring it dead, and then tries " +
			"to reconnect.",
		file:   "hostile.txt",
		header: []string{"Input size", "hashicorp v0.7.0", "This library"},
		cells:  []int{1, 3, 4},
		rows: []rowSelector{
			{"Dead message with the highest incarnation: time until all nodes list the member again", `^Dead message with the highest incarnation \|`},
			{"Forged metadata with the highest incarnation: time until no node lists that metadata", `^Forged metadata`},
			{"Member with an unsupported protocol version: time until a new node can join", `^Member with an unsupported protocol version`},
			{"Packets full of pings with a forged source: traffic to that address, and amplification", `^Packets full of pings`},
			{"Decompression bomb in a push/pull: peak heap size", `^Decompression bomb in a push/pull`},
			{"Members with large metadata: heap retained 1 min later", `^Members with large metadata`},
			{"Push/pulls that announce entries but never send them: heap held while the streams are open", `^Push/pulls that announce entries`},
			{"20 forged members at a third party's address: packets sent there in 3 hours", `^Members at the address of a third party`},
		},
	},
}
