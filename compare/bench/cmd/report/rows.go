package main

// This file lists the rows of the report.

// row is a line of the report: a title and the benchmark that measures it.
type row struct {
	name  string // the row's key in performance.json, which -run also matches
	title string // the label in the table, by which cmd/page selects the row
	bench string // the benchmark's name without the prefix "Benchmark"
	unit  string // the unit of the metric to compare
	time  string // -benchtime, if the default is not suitable
	slow  bool   // the benchmark takes long, so a quick run measures it only once
}

const (
	cpu        = "cpu-ns/op"
	allocsUnit = "heap-allocs/op"
	heap       = "heap-B/member"
)

var rows = []row{
	{name: "gossip in, news: plain", title: "Receive gossip with new updates, per update: plain", bench: "GossipInNews/plain", unit: cpu},
	{name: "gossip in, news: LZW", title: "Receive gossip with new updates, per update: LZW", bench: "GossipInNews/lzw", unit: cpu},
	{name: "gossip in, news: AES", title: "Receive gossip with new updates, per update: AES", bench: "GossipInNews/aes", unit: cpu},
	{name: "gossip in, new metadata", title: "Receive gossip with new metadata, per update", bench: "GossipInUpdate", unit: cpu},
	{name: "gossip in, old: plain", title: "Receive gossip with known updates, per update: plain", bench: "GossipInOld/plain", unit: cpu},
	{name: "gossip in, old: LZW", title: "Receive gossip with known updates, per update: LZW", bench: "GossipInOld/lzw", unit: cpu},
	{name: "gossip in, old: label + AES + LZW", title: "Receive gossip with known updates, per update: label + AES + LZW", bench: "GossipInOld/label+aes+lzw", unit: cpu},
	{name: "user message in: plain", title: "Receive a user message: plain", bench: "UserIn/plain", unit: cpu},
	{name: "user message in: LZW", title: "Receive a user message: LZW", bench: "UserIn/lzw", unit: cpu},
	{name: "open 1.4 KB of AES: one key", title: "Decrypt a 1.4 KB packet: one key", bench: "OpenAES/one-key", unit: cpu},
	{name: "open 1.4 KB of AES: third of three keys", title: "Decrypt a 1.4 KB packet: third of three keys", bench: "OpenAES/third-of-three", unit: cpu},
	{name: "open 1.4 KB of AES and hand it over: one key", title: "Decrypt a 1.4 KB packet and deliver its user message: one key", bench: "UserInAES/one-key", unit: cpu},
	{name: "open 1.4 KB of AES and hand it over: third of three keys", title: "Decrypt a 1.4 KB packet and deliver its user message: third of three keys", bench: "UserInAES/third-of-three", unit: cpu},
	{name: "ping in, ack out: default (LZW)", title: "Receive a ping and send the ack: default (LZW)", bench: "PingIn/lzw", unit: cpu},
	{name: "ping in, ack out: plain", title: "Receive a ping and send the ack: plain", bench: "PingIn/plain", unit: cpu},
	{name: "ping in, ack out: AES", title: "Receive a ping and send the ack: AES", bench: "PingIn/aes", unit: cpu},
	{name: "the same with a packet full of riders: plain", title: "Receive a ping and send an ack full of piggybacked broadcasts: plain", bench: "PingInRiders/plain", unit: cpu},
	{name: "the same with a packet full of riders: LZW", title: "Receive a ping and send an ack full of piggybacked broadcasts: LZW", bench: "PingInRiders/lzw", unit: cpu},
	{name: "`Ping` round trip", title: "`Ping` round trip", bench: "Ping", unit: cpu},
	{name: "push/pull in, 10,000 members: plain", title: "Receive a push/pull of 10,000 members: plain", bench: "PushPullIn/plain", unit: cpu},
	{name: "push/pull in, 10,000 members: meta 100 B + AES", title: "Receive a push/pull of 10,000 members: 100 bytes of metadata + AES", bench: "PushPullIn/meta+aes", unit: cpu},
	{name: "push/pull in, 10,000 members: meta 100 B + LZW", title: "Receive a push/pull of 10,000 members: 100 bytes of metadata + LZW", bench: "PushPullIn/meta+lzw", unit: cpu},
	{name: "push/pull in, 16 members: meta 100 B + LZW", title: "Receive a push/pull of 16 members: 100 bytes of metadata + LZW", bench: "PushPullIn/small", unit: cpu},
	{name: "joining a cluster of 10,000", title: "Join a cluster of 10,000 members", bench: "Join10k", unit: cpu},
	{name: "queue, 100,000 deep: put", title: "Add a broadcast to a queue of 100,000", bench: "QueuePut", unit: cpu},
	{name: "queue, 100,000 deep: get a packet full", title: "Fill a packet from a queue of 100,000 broadcasts", bench: "QueueGet", unit: cpu},
	{name: "queue, 8 writers and a reader", title: "Broadcast queue with 8 concurrent writers and one reader", bench: "QueueContended", unit: cpu},
	{name: "queue, overload of 15,000", title: "Overload a queue with 15,000 broadcasts and drain it", bench: "QueueOverload/15000", unit: cpu, time: "10x"},
	{name: "queue, overload of 150,000", title: "Overload a queue with 150,000 broadcasts and drain it", bench: "QueueOverload/150000", unit: cpu, time: "1x"},
	{name: "`Members()`, 10,000", title: "`Members` with 10,000 members", bench: "Members", unit: cpu, time: "1s"},
	{name: "`NumMembers()`, 10,000", title: "`NumMembers` with 10,000 members", bench: "NumMembers", unit: cpu},
	{name: "`LocalNode()`", title: "`LocalNode`", bench: "LocalNode", unit: cpu},
	{name: "heap per known member: no meta", title: "Heap per member: no metadata", bench: "HeapPerMember/meta-0", unit: heap, time: "1x"},
	{name: "heap per known member: meta 64 B", title: "Heap per member: 64 bytes of metadata", bench: "HeapPerMember/meta-64", unit: heap, time: "1x"},
	{name: "UDP on loopback, 512 B: default", title: "Send and receive 512 bytes over UDP on loopback: default", bench: "UDP/default", unit: cpu},
	{name: "UDP on loopback, 512 B: plain", title: "Send and receive 512 bytes over UDP on loopback: plain", bench: "UDP/plain", unit: cpu},
	{name: "UDP flood, plain: arriving", title: "UDP flood, plain: messages received per second", bench: "UDPFlood", unit: "arrived/s", time: "100000x"},
	{name: "UDP flood, plain: lost", title: "UDP flood, plain: messages lost", bench: "UDPFlood", unit: "lost-%", time: "100000x"},
	{name: "`SendReliable`: 1 KiB", title: "`SendReliable` of 1 KiB: default", bench: "SendReliable/1KiB-default", unit: cpu},
	{name: "`SendReliable`: 1 MiB, default", title: "`SendReliable` of 1 MiB: default", bench: "SendReliable/1MiB-default", unit: cpu},
	{name: "`SendReliable`: 1 MiB, AES", title: "`SendReliable` of 1 MiB: AES", bench: "SendReliable/1MiB-aes", unit: cpu},
	{name: "`SendReliable`: 1 MiB, plain, custom transport", title: "`SendReliable` of 1 MiB: plain, custom transport", bench: "SendReliableCustom", unit: cpu},
	{name: "`SendBestEffort`, 512 B: plain", title: "`SendBestEffort` of 512 bytes: plain", bench: "SendBestEffort/plain", unit: cpu},
	{name: "`SendBestEffort`, 512 B: LZW", title: "`SendBestEffort` of 512 bytes: LZW", bench: "SendBestEffort/lzw", unit: cpu},
	{name: "`SendBestEffort`, 512 B: AES", title: "`SendBestEffort` of 512 bytes: AES", bench: "SendBestEffort/aes", unit: cpu},
	{name: "16 nodes on loopback: user broadcasts, per delivery", title: "User broadcasts among 16 nodes on loopback, per delivery", bench: "UserBroadcasts", unit: cpu, time: "10000x"},
	{name: "64 nodes on loopback: joining", title: "Form a cluster of 64 nodes on loopback", bench: "Cluster64", unit: "joining-cpu-ns", time: "1x", slow: true},
	{name: "`Join`: 1 seed", title: "`Join` with 1 seed on loopback", bench: "JoinSeeds/1", unit: cpu, time: "10x"},
	{name: "`Join`: 10 seeds", title: "`Join` with 10 seeds on loopback", bench: "JoinSeeds/10", unit: cpu, time: "10x"},
	{name: "`Join`: 100 seeds", title: "`Join` with 100 seeds on loopback", bench: "JoinSeeds/100", unit: cpu, time: "3x"},
	{name: "`Leave`: 3 nodes", title: "`Leave` among 3 nodes on loopback, with its gossip", bench: "Leave/3", unit: cpu, time: "2x"},
	{name: "`Leave`: 32 nodes", title: "`Leave` among 32 nodes on loopback, with its gossip", bench: "Leave/32", unit: cpu, time: "2x"},
	{name: "`Shutdown`", title: "`Shutdown` after `Leave`", bench: "Shutdown", unit: cpu, time: "5x"},
	{name: "one node: create and shut down", title: "Single node: create and shut down", bench: "Create", unit: cpu},
	{name: "one node: heap", title: "Single node: heap size", bench: "OneNode", unit: "heap-B/node", time: "1x"},
	{name: "one node: goroutines", title: "Single node: number of goroutines", bench: "OneNode", unit: "goroutines/node", time: "1x"},
}
