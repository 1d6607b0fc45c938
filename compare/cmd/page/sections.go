package main

// This file holds the text of docs/measurements.md and selects the results that it shows.

const intro = `# Measurements

The command named below each table produced it, by running github.com/hashicorp/memberlist v0.7.0 and this library on
the same input. A figure is the median of its runs, followed by the worst run in parentheses if that differs. CPU times
depend on the machine. The complete results are in [compare/results](../compare/results).

` + "In the directory `compare`, `make help` lists the commands, `go run ./cmd/page` writes this page, and `go doc ./sim`" + `
describes the simulation.
`

var sections = []section{
	{
		title: "Failure detection",
		text: "LAN preset on a simulated network in virtual time, two runs per scenario. A false " +
			"positive is a report that a member is dead although it is running and reachable. " +
			"*Tuned*: every node rejoins three seeds every 30 s, with `DeadNodeReclaimTime` 1 s and " +
			"`SuspicionMult` 10. v0.7.0 can be tuned for few false positives or for fast detection, " +
			"but not for both. *Mixed*: every second node runs v0.7.0.",
		file:   "detector.txt",
		header: []string{"hashicorp v0.7.0", "This library", "v0.7.0, tuned", "Mixed"},
		cells:  []int{2, 3, 5, 4},
		rows: []rowSelector{
			{"1 of 128 nodes crashes: time to first detection, median", `^one node killed, .*\| first report, p50 `},
			{"1 of 128 nodes crashes: time to first detection, 99th percentile", `^one node killed, .*\| first report, p99 `},
			{"32 of 128 nodes stall for 33 s at a time: `NotifyLeave` calls about healthy nodes", `^32 nodes stall 32.8 s.*\| false deaths of healthy nodes `},
			{"1 of 128 nodes is repeatedly isolated: false positives", `^one node cut off and back.*\| false deaths `},
			{"64 nodes split in half for 2 min: time to converge once the network heals", `^split in halves for 120 s`},
			{"1 of 64 nodes isolated for 2 min: time to converge once the network heals", `^one against the rest for 120 s.*\| until every `},
			{"256 nodes, churn with new addresses: wrong member list entries 30 s later", `^nodes leave, die.*\| wrong entries 30 s after `},
			{"4 of 5 processes crash at once: time until the survivor has detected all", `^all processes but one killed, N=5 \| all are `},
			{"2 of 3 machines fail: time to first detection", `^all machines but one lost, N=3 \| the first `},
			{"128 nodes, 25% packet loss: packet traffic per node, bytes/s", `^25 % loss.*\| packet bytes `},
			{"128 idle nodes: packet traffic per node, bytes/s", `^nothing happens.*\| packet bytes `},
			{"128 idle nodes: stream traffic per node, bytes/s", `^nothing happens.*\| stream bytes `},
			{"128 idle nodes: CPU time per node per second, including the simulator", `^nothing happens.*\| CPU `},
		},
	},
	{
		title: "Faster detection",
		text: "128 nodes. The times are from a crash to its first detection. The false positives are " +
			"about healthy nodes, summed over six scenarios in which 16 or 32 other nodes stall for 2" +
			" to 33 s at a time, and split by the kind of node that reports them. A node that " +
			"receives nothing for longer than the suspicion timeout cannot tell a stall from the " +
			"failure of all its peers, so it reports them dead.",
		file:   "frontier.txt",
		header: []string{"Detection, median, s", "99th percentile, s", "False positives at healthy nodes", "At stalled nodes", "Idle traffic per node, bytes/s"},
		cells:  []int{1, 2, 3, 4, 5},
		rows: []rowSelector{
			{"v0.7.0, LAN preset", `^theirs mult 4 1s `},
			{"This library, LAN preset", `^ours mult 4 1s `},
			{"This library, `SuspicionMult` 1", `^ours mult 1 1s `},
			{"This library, `DefaultFastConfig`", `^ours mult 1 500ms `},
			{"v0.7.0 with the values of `DefaultFastConfig`", `^theirs mult 1 500ms `},
		},
	},
	{
		title: "Large clusters",
		text: "LAN preset on a simulated network in virtual time. *CPU-limited* nodes share two " +
			"simulated CPUs that are just fast enough. *Left out*: v0.7.0 takes too long to simulate " +
			"at that size. The random faults cover 9.2 million node-seconds. Simulating 5,000 nodes " +
			"takes 15 GB of memory.",
		file:   "scale.txt",
		header: []string{"hashicorp v0.7.0", "This library"},
		cells:  []int{2, 3},
		rows: []rowSelector{
			{"256 nodes join through one seed at once: time to converge", `^All join .*, N=256 \| everybody`},
			{"1,024 nodes join through one seed at once: time to converge", `^All join .*, N=1024 \| everybody`},
			{"1,024 CPU-limited nodes join at once: time to converge", `^On two processors .*, N=1024 \| everybody`},
			{"1,024 CPU-limited nodes join at once: time until traffic is back to idle", `^On two processors .*, N=1024 \| the traffic`},
			{"256 CPU-limited nodes all stall for 20 s: time until traffic is back to idle", `^On such processors, nobody .*the traffic`},
			{"Half of 256 CPU-limited nodes stall for 1 min: time until traffic is back to idle", `^On such processors, one is gone .*, N=256 .*the traffic`},
			{"Half of 1,000 CPU-limited nodes stall for 1 min: time until traffic is back to idle", `^On such processors, one is gone .*, N=1000 .*the traffic`},
			{"10 of 256 nodes crash, with half the CPU that they need: time until traffic is back to idle", `^On processors half as fast.*the traffic`},
			{"1 of 1,250 nodes crashes: time until all nodes know", `^A processor for 50 .*, N=1250 \| after the death`},
			{"5,000 nodes join at once: time to converge", `^A processor for 50 .*, N=5000 \| all views right after the join`},
			{"1 of 5,000 nodes crashes: time until all nodes know", `^A processor for 50 .*, N=5000 \| after the death`},
			{"128 nodes, 20 hours of random faults: false positives", `^One random fault .*false deaths`},
			{"50 of 1,000 nodes crash while 50 join: events per node", `^50 nodes are killed.*events on each`},
			{"50 of 1,000 nodes crash while 50 join: views per node from `Memberlist.Views`, mean", `^50 nodes are killed.*views on each node, mean`},
			{"50 of 1,000 nodes crash while 50 join: nodes with the same view 1 s after the last event", `^50 nodes are killed.*the same view`},
			{"128 nodes, 50 broadcasts/s from one node: broadcasts that reach all nodes within 3 s", `^50 user broadcasts.*within 3 s`},
			{"128 nodes, 500 broadcasts/s from one node: deliveries made within 5 s", `^500 user broadcasts.*delivered within 5 s`},
			{"32 of 128 nodes crash at once: broadcast deliveries missed in the next 8 s, per million", `^20 user broadcasts .*after a quarter`},
			{"1 of 512 nodes misses a membership update: time until it is repaired, 99th percentile", `^News of 48 members.*, N=512 .*p99`},
			{"500 idle nodes: traffic per node per second", `^A cluster in which nothing happens, N=500 \| packets and streams`},
			{"500 idle nodes: CPU time per node per second, including the simulator", `^A cluster in which nothing happens, N=500 \| CPU`},
			{"500 idle nodes: heap per node for each member", `^A cluster in which nothing happens, N=500 \| heap`},
			{"Push/pull of 10,000 members: traffic in both directions", `^A full push/pull`},
		},
	},
	{
		title: "Real faults",
		text: "24 processes of each library with the LAN preset, each in its own network namespace, " +
			"under the same faults at the same moments. *Recovery* is the time from the end of the " +
			"fault until every node lists exactly the running nodes.",
		file:   "kernel.txt",
		header: []string{"False positives, v0.7.0", "False positives, this library", "Recovery, v0.7.0", "Recovery, this library"},
		cells:  []int{2, 3, 4, 5},
		rows: []rowSelector{
			{"Random faults for 2 min", `^faults at random \| 120 s \| \d+ \| \d+ \|`},
			{"Split in half for 90 s", `^halves parted \| 90 s \| \d+ \| \d+ \|`},
			{"1 node isolated for 90 s", `^1 node parted from the rest \| 90 s \| \d+ \| \d+ \|`},
			{"4 nodes restart at new addresses", `^4 nodes restarted.* s \| \d+ \| \d+ \|`},
			{"16 nodes stall for 40 s", `^16 nodes stopped \| 40 s \| \d+ \| \d+ \|`},
			{"4 network interfaces down for 30 s", `^4 network interfaces.* s \| \d+ \| \d+ \|`},
			{"50% packet loss for 30 s", `^50 % of packets lost.* s \| \d+ \| \d+ \|`},
		},
	},
	{
		title: "Many real nodes",
		text: "All nodes run in one process on two CPUs, with real sockets and the LAN preset. " +
			"Restarted nodes get new addresses, which v0.7.0 rejects by default. Two CPUs are not " +
			"enough for this test with 3,000 nodes.",
		file:   "size.txt",
		header: []string{"Time to converge", "1% crash: time until all know", "10% restart in turn: time until all know", "False positives", "Idle CPU time per node per second", "Idle traffic per node per second"},
		cells:  []int{1, 4, 5, 7, 2, 8},
		rows: []rowSelector{
			{"1,000 nodes join at once", `^1000, all`},
			{"2,000 nodes, one joining every 40 ms", `^2000, one`},
			{"300 nodes of v0.7.0, one joining every 60 ms", `^300, one`},
		},
	},
	{
		title: "CPU time and memory",
		text: "Unless labeled otherwise, the CPU time of the whole process per operation. Allocations " +
			"are per operation, for v0.7.0 and then this library.",
		file:   "performance.txt",
		header: []string{"hashicorp v0.7.0", "This library", "Allocations"},
		cells:  []int{1, 2, 4},
		rows: []rowSelector{
			{"Receive gossip with new updates", `^gossip in, news: plain `},
			{"Receive gossip with known updates", `^gossip in, old: plain `},
			{"Receive a ping and send the ack", `^ping in, ack out: default`},
			{"Receive a user message", `^user message in: plain `},
			{"Decrypt a packet of 1.4 KB", `^open 1.4 KB of AES: one key`},
			{"Receive a push/pull of 10,000 members", `^push/pull in, 10,000 members: plain`},
			{"Join a cluster of 10,000 members", `^joining a cluster`},
			{"Add a broadcast to a queue of 100,000", `^queue, 100,000 deep: put`},
			{"Fill a packet from a queue of 100,000", `^queue, 100,000 deep: get`},
			{"`Members` with 10,000 members", `^.Members\(\)., 10,000`},
			{"`SendBestEffort` of 512 bytes, encrypted", `^.SendBestEffort., 512 B: AES`},
			{"`SendReliable` of 1 MiB", `^.SendReliable.: 1 MiB, default`},
			{"Deliver a broadcast, 16 nodes on loopback", `^16 nodes on loopback`},
			{"Single node: heap", `^one node: heap`},
			{"Single node: goroutines", `^one node: goroutines`},
		},
	},
	{
		title: "Idle clusters",
		text: "Cost per node and second of 64 idle nodes on loopback sockets, with the LAN preset. *Bare sockets* is a Go program\n" +
			"that only exchanges one ping and one ack per node and second. A `Delegate` is polled for broadcasts five times per\n" +
			"second, on a goroutine of its own. The ratio is this library's CPU time divided by that of the row, with the lowest\n" +
			"and the highest of four rounds in brackets. The system calls, counted by strace, are an upper bound.",
		file: "idle.txt", header: []string{"CPU time", "wake-ups", "system calls", "ratio"}, cells: []int{2, 3, 4, 5},
		rows: []rowSelector{
			{"a process per node: bare sockets", `^a process per node \| bare`},
			{"a process per node: v0.7.0", `^a process per node \| v0.7.0`},
			{"a process per node: here", `^a process per node \| working tree`},
			{"a process per node, with a Delegate: v0.7.0", `^a process per node, with a Delegate \| v0.7.0`},
			{"a process per node, with a Delegate: here", `^a process per node, with a Delegate \| working tree`},
			{"one process: bare sockets", `^one process \| bare`},
			{"one process: v0.7.0", `^one process \| v0.7.0`},
			{"one process: here", `^one process \| working tree`},
			{"one process, with a Delegate: v0.7.0", `^one process, with a Delegate \| v0.7.0`},
			{"one process, with a Delegate: here", `^one process, with a Delegate \| working tree`},
		},
	},
	{
		title: "Packets over TLS",
		text: "CPU time of sender and receiver per 200-byte packet, over mutual TLS 1.3 on loopback, " +
			"compared with the transports of Alertmanager and dskit.",
		file:   "performance-tls.txt",
		header: []string{"This library", "Alertmanager", "dskit", "Bare connection"},
		cells:  []int{1, 2, 3, 4},
		rows: []rowSelector{
			{"One packet at a time", `^one packet at a time`},
			{"One packet to each of 3 nodes", `^a round of gossip`},
			{"64 packets to one node", `^64 packets`},
		},
	},
	{
		title: "Hostile input",
		text: "The effect of input that anyone can send to a node without keys. *Stopped*: the " +
			"experiment ended before the effect did. This library does worse in the last row, because" +
			" it probes a suspect again before declaring it dead, and then tries to reconnect. The " +
			"tests run these cases and 30 more.",
		file:   "hostile.txt",
		header: []string{"Input size", "Metric", "hashicorp v0.7.0", "This library"},
		cells:  []int{1, 2, 3, 4},
		rows: []rowSelector{
			{"An accusation that cannot be refuted", `^An accusation that cannot be refuted \|`},
			{"Forged metadata", `^Forged metadata`},
			{"An unsupported protocol version", `^An unsupported protocol version`},
			{"One packet full of pings", `^Pings in one packet`},
			{"A decompression bomb", `^A decompression bomb in a full exchange`},
			{"Members with large metadata", `^Members with large metadata`},
			{"Entries that are announced but never sent", `^Announced entries`},
			{"Members at the address of a third party", `^Members at the address of a third party`},
		},
	},
}
