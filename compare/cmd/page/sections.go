package main

const intro = `# Measurements

Each table is made by the command below it, which runs github.com/hashicorp/memberlist v0.7.0 and
this library with the same input, and in turn or side by side. The complete results are in
[compare/results](../compare/results). *Here* is this library. A number in brackets is that of the worst run; the one
before it is the median. Ratios hold on other machines; times do not.
` + "`make help`" + ` lists the commands, and ` + "`go run ./cmd/page`" + ` in ` + "`compare`" + ` writes this page. ` + "`go doc ./sim`" + ` there has the methods of the simulation.
`

var sections = []section{
	{
		title: "Failure detection",
		text: "LAN preset, simulated network in virtual time, medians of several random runs. A false death is the report of a " +
			"member's death while it runs and can be reached. *As people run it*: each node joins three seeds again every 30 s, with " +
			"`DeadNodeReclaimTime` 1 s and `SuspicionMult` 10. v0.7.0 can have few false deaths or quick detection, this library has both. " +
			"*Half and half*: every second node runs v0.7.0.",
		file: "detector.txt", header: []string{"v0.7.0", "here", "v0.7.0 as people run it", "half and half"}, cells: []int{2, 3, 5, 4},
		rows: []pick{
			{"one of 128 nodes killed: first report, median", `^one node killed, .*\| first report, p50 `},
			{"the same, 99 %", `^one node killed, .*\| first report, p99 `},
			{"32 of 128 nodes stall for 33 s at a time: false deaths of healthy nodes", `^32 nodes stall 32.8 s.*\| false deaths of healthy nodes `},
			{"one of 128 nodes is cut off and returns, again and again: false deaths", `^one node cut off and back.*\| false deaths `},
			{"64 nodes parted in halves for 2 minutes: all views right after", `^split in halves for 120 s`},
			{"one of 64 nodes cut off for 2 minutes: all views right after", `^one against the rest for 120 s.*\| until every `},
			{"256 nodes, churn with new addresses: wrong entries after 30 s", `^nodes leave, die.*\| wrong entries 30 s after `},
			{"4 of 5 processes killed at once: the last one has found all after", `^all processes but one killed, N=5 \| all are `},
			{"2 of 3 machines lost: the last one has found the first after", `^all machines but one lost, N=3 \| the first `},
			{"128 nodes, 25 % of packets lost: bytes for a node and second", `^25 % loss.*\| packet bytes `},
			{"128 nodes at rest: bytes in packets for a node and second", `^nothing happens.*\| packet bytes `},
			{"128 nodes at rest: bytes on streams", `^nothing happens.*\| stream bytes `},
			{"128 nodes at rest: processor time for a node and second, with the simulation", `^nothing happens.*\| CPU `},
		},
	},
	{
		title: "Faster detection",
		text: "128 nodes. Times until the first report of a death, in seconds. False deaths of healthy nodes while 16 or 32 others " +
			"stall for 2 to 33 s at a time, in six experiments, by who reports them. One that hears nobody for longer than a " +
			"suspicion lasts cannot tell that from being the last one, and takes others for dead.",
		file: "frontier.txt", header: []string{"median", "99 %", "false deaths: healthy nodes report", "stalled nodes report", "bytes at rest"}, cells: []int{1, 2, 3, 4, 5},
		rows: []pick{
			{"v0.7.0, LAN preset", `^theirs mult 4 1s `},
			{"here, LAN preset", `^ours mult 4 1s `},
			{"here, `SuspicionMult` 1", `^ours mult 1 1s `},
			{"here, `DefaultFastConfig`", `^ours mult 1 500ms `},
			{"v0.7.0 with the values of `DefaultFastConfig`", `^theirs mult 1 500ms `},
		},
	},
	{
		title: "Large clusters",
		text: "LAN preset, simulated network in virtual time. *Left out*: larger clusters of v0.7.0 take too long to simulate. " +
			"The random faults are 9.2 million node-seconds. The 5,000 nodes need 15 GB of memory.",
		file: "scale.txt", header: []string{"v0.7.0", "here"}, cells: []int{2, 3},
		rows: []pick{
			{"256 nodes join through one seed at once: all see all after", `^All join .*, N=256 \| everybody`},
			{"1,024 nodes", `^All join .*, N=1024 \| everybody`},
			{"the same on two processors that are just fast enough", `^On two processors .*, N=1024 \| everybody`},
			{"and the traffic is that of a quiet cluster after", `^On two processors .*, N=1024 \| the traffic`},
			{"256 nodes on such processors, all stopped for 20 s: the traffic is that of a quiet cluster after", `^On such processors, nobody .*the traffic`},
			{"half of them stopped for a minute: the same", `^On such processors, one is gone .*, N=256 .*the traffic`},
			{"half of 1,000 stopped for a minute: the same", `^On such processors, one is gone .*, N=1000 .*the traffic`},
			{"10 of 256 killed, on processors half as fast: the same", `^On processors half as fast.*the traffic`},
			{"1,250 nodes, one killed: all know after", `^A processor for 50 .*, N=1250 \| after the death`},
			{"5,000 nodes join at once: all see all after", `^A processor for 50 .*, N=5000 \| all views right after the join`},
			{"one of them killed: all know after", `^A processor for 50 .*, N=5000 \| after the death`},
			{"128 nodes with one random fault after the other for 20 hours: false deaths", `^One random fault .*false deaths`},
			{"1,000 nodes, of which 50 are killed at once while 50 others join: events on each node", `^50 nodes are killed.*events on each`},
			{"and views that a program gets from `Memberlist.Views`", `^50 nodes are killed.*views on each node, mean`},
			{"nodes with the same view a second after the last event", `^50 nodes are killed.*the same view`},
			{"128 nodes, 50 broadcasts a second from one: complete everywhere within 3 s", `^50 user broadcasts.*within 3 s`},
			{"500 broadcasts a second: delivered within 5 s", `^500 user broadcasts.*delivered within 5 s`},
			{"a quarter of 128 nodes die at once: broadcasts that the living miss in the next 8 s, of a million", `^20 user broadcasts .*after a quarter`},
			{"512 nodes, news lost on the way to one: right after, 99 %", `^News of 48 members.*, N=512 .*p99`},
			{"500 nodes at rest: bytes for a node and second", `^A cluster in which nothing happens, N=500 \| packets and streams`},
			{"500 nodes at rest: processor time for a node and second, with the simulation", `^A cluster in which nothing happens, N=500 \| CPU`},
			{"heap for each member that a node knows, of 500", `^A cluster in which nothing happens, N=500 \| heap`},
			{"state of 10,000 members exchanged: bytes both ways", `^A full push/pull`},
		},
	},
	{
		title: "Real faults",
		text: "24 processes of each library with the LAN preset, each in a network namespace of its own, under the same faults at " +
			"the same moments. *Right after*: the time from the end of the fault until each node lists exactly the running ones.",
		file: "kernel.txt", header: []string{"false deaths: v0.7.0", "here", "right after: v0.7.0", "here"}, cells: []int{2, 3, 4, 5},
		rows: []pick{
			{"2 minutes of random faults", `^faults at random \| 120 s \| \d+ \| \d+ \|`},
			{"halves parted for 90 s", `^halves parted \| 90 s \| \d+ \| \d+ \|`},
			{"one node parted for 90 s", `^1 node parted from the rest \| 90 s \| \d+ \| \d+ \|`},
			{"4 nodes restarted at new addresses", `^4 nodes restarted.* s \| \d+ \| \d+ \|`},
			{"16 nodes stopped for 40 s", `^16 nodes stopped \| 40 s \| \d+ \| \d+ \|`},
			{"4 network interfaces down for 30 s", `^4 network interfaces.* s \| \d+ \| \d+ \|`},
			{"half of all packets lost for 30 s", `^50 % of packets lost.* s \| \d+ \| \d+ \|`},
		},
	},
	{
		title: "Many real nodes",
		text: "All nodes in one process with real sockets and the LAN preset, on the same 2 processors. The restarts are at other " +
			"addresses, which v0.7.0 refuses with its defaults. 3,000 nodes are too many for these processors " +
			"(`go run ./size -rest 40m 3000/60ms`): all saw all after 11 s, and knew the deaths of 30 after 33 s, " +
			"but 300 restarts in a row did not end within twelve minutes.",
		file: "size.txt", header: []string{"all see all after", "1 % killed: all know after", "10 % restarted one by one: all know after", "false deaths", "processor time at rest, for a node and second", "bytes on the wire"}, cells: []int{1, 4, 5, 7, 2, 8},
		rows: []pick{
			{"1,000 nodes join at once", `^1000, all`},
			{"2,000 nodes, one joins each 40 ms", `^2000, one`},
			{"300 nodes of v0.7.0, one joins each 60 ms", `^300, one`},
		},
	},
	{
		title: "Processor time and memory",
		text:  "Processor time of the whole process for one message, packet, call or exchange.",
		file:  "performance.txt", header: []string{"v0.7.0", "here", "allocations"}, cells: []int{1, 2, 4},
		rows: []pick{
			{"gossip received, with news", `^gossip in, news: plain `},
			{"gossip received, old", `^gossip in, old: plain `},
			{"ping received and answered", `^ping in, ack out: default`},
			{"user message received", `^user message in: plain `},
			{"packet of 1.4 KB decrypted", `^open 1.4 KB of AES: one key`},
			{"state of 10,000 members received", `^push/pull in, 10,000 members: plain`},
			{"joining a cluster of 10,000", `^joining a cluster`},
			{"broadcast queued, behind 100,000", `^queue, 100,000 deep: put`},
			{"packet filled from that queue", `^queue, 100,000 deep: get`},
			{"`Members` of 10,000", `^.Members\(\)., 10,000`},
			{"`SendBestEffort` of 512 bytes, encrypted", `^.SendBestEffort., 512 B: AES`},
			{"`SendReliable` of 1 MiB", `^.SendReliable.: 1 MiB, default`},
			{"a broadcast delivered, 16 nodes on loopback", `^16 nodes on loopback`},
			{"64 nodes on loopback at rest, for a node and second", `^64 nodes on loopback: idle`},
			{"heap of a node alone, in bytes", `^one node: heap`},
			{"goroutines of a node", `^one node: goroutines`},
		},
	},
	{
		title: "Packets over TLS",
		text: "Processor time of sender and receiver for a packet of 200 bytes, over mutual TLS 1.3 on loopback. The other " +
			"transports are those of Alertmanager and of dskit.",
		file: "performance-tls.txt", header: []string{"here", "Alertmanager", "dskit", "a bare connection"}, cells: []int{1, 2, 3, 4},
		rows: []pick{
			{"one packet at a time", `^one packet at a time`},
			{"a packet to each of 3 nodes", `^a round of gossip`},
			{"64 packets to one node", `^64 packets`},
		},
	},
	{
		title: "Hostile input",
		text: "What input that anybody can send does to a node without keys. *Stopped*: the experiment ended before the effect did. " +
			"The last row is worse here, since nodes ask a suspect again before they declare it dead, and then search for it. " +
			"Tests run these cases and 30 more.",
		file: "hostile.txt", header: []string{"bytes in", "measured", "v0.7.0", "here"}, cells: []int{1, 2, 3, 4},
		rows: []pick{
			{"an accusation that cannot be refuted", `^An accusation that cannot be refuted \|`},
			{"forged metadata", `^Forged metadata`},
			{"a version that nobody speaks", `^An unsupported protocol version`},
			{"one packet full of pings", `^Pings in one packet`},
			{"a decompression bomb", `^A decompression bomb in a full exchange`},
			{"members with large metadata", `^Members with large metadata`},
			{"entries that are only announced", `^Announced entries`},
			{"members at the address of a third party", `^Members at the address of a third party`},
		},
	},
}
