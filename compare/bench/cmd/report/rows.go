package main

// This file lists the rows of the report. The labels are the keys of performance.json, and cmd/page
// selects rows by them.

// row is a line of the report: a label and the benchmark that measures it.
type row struct {
	label string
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
	{label: "gossip in, news: plain", bench: "GossipInNews/plain", unit: cpu},
	{label: "gossip in, news: LZW", bench: "GossipInNews/lzw", unit: cpu},
	{label: "gossip in, news: AES", bench: "GossipInNews/aes", unit: cpu},
	{label: "gossip in, new metadata", bench: "GossipInUpdate", unit: cpu},
	{label: "gossip in, old: plain", bench: "GossipInOld/plain", unit: cpu},
	{label: "gossip in, old: LZW", bench: "GossipInOld/lzw", unit: cpu},
	{label: "gossip in, old: label + AES + LZW", bench: "GossipInOld/label+aes+lzw", unit: cpu},
	{label: "user message in: plain", bench: "UserIn/plain", unit: cpu},
	{label: "user message in: LZW", bench: "UserIn/lzw", unit: cpu},
	{label: "open 1.4 KB of AES: one key", bench: "OpenAES/one-key", unit: cpu},
	{label: "open 1.4 KB of AES: third of three keys", bench: "OpenAES/third-of-three", unit: cpu},
	{label: "open 1.4 KB of AES and hand it over: one key", bench: "UserInAES/one-key", unit: cpu},
	{label: "open 1.4 KB of AES and hand it over: third of three keys", bench: "UserInAES/third-of-three", unit: cpu},
	{label: "ping in, ack out: default (LZW)", bench: "PingIn/lzw", unit: cpu},
	{label: "ping in, ack out: plain", bench: "PingIn/plain", unit: cpu},
	{label: "ping in, ack out: AES", bench: "PingIn/aes", unit: cpu},
	{label: "the same with a packet full of riders: plain", bench: "PingInRiders/plain", unit: cpu},
	{label: "the same with a packet full of riders: LZW", bench: "PingInRiders/lzw", unit: cpu},
	{label: "`Ping` round trip", bench: "Ping", unit: cpu},
	{label: "push/pull in, 10,000 members: plain", bench: "PushPullIn/plain", unit: cpu},
	{label: "push/pull in, 10,000 members: meta 100 B + AES", bench: "PushPullIn/meta+aes", unit: cpu},
	{label: "push/pull in, 10,000 members: meta 100 B + LZW", bench: "PushPullIn/meta+lzw", unit: cpu},
	{label: "joining a cluster of 10,000", bench: "Join10k", unit: cpu},
	{label: "queue, 100,000 deep: put", bench: "QueuePut", unit: cpu},
	{label: "queue, 100,000 deep: get a packet full", bench: "QueueGet", unit: cpu},
	{label: "queue, 8 writers and a reader", bench: "QueueContended", unit: cpu},
	{label: "`Members()`, 10,000", bench: "Members", unit: cpu},
	{label: "`NumMembers()`, 10,000", bench: "NumMembers", unit: cpu},
	{label: "`LocalNode()`", bench: "LocalNode", unit: cpu},
	{label: "heap per known member: no meta", bench: "HeapPerMember/meta-0", unit: heap, time: "1x"},
	{label: "heap per known member: meta 64 B", bench: "HeapPerMember/meta-64", unit: heap, time: "1x"},
	{label: "UDP on loopback, 512 B: default", bench: "UDP/default", unit: cpu},
	{label: "UDP on loopback, 512 B: plain", bench: "UDP/plain", unit: cpu},
	{label: "UDP flood, plain: arriving", bench: "UDPFlood", unit: "arrived/s", time: "100000x"},
	{label: "UDP flood, plain: lost", bench: "UDPFlood", unit: "lost-%", time: "100000x"},
	{label: "`SendReliable`: 1 KiB", bench: "SendReliable/1KiB-default", unit: cpu},
	{label: "`SendReliable`: 1 MiB, default", bench: "SendReliable/1MiB-default", unit: cpu},
	{label: "`SendReliable`: 1 MiB, AES", bench: "SendReliable/1MiB-aes", unit: cpu},
	{label: "`SendReliable`: 1 MiB, plain, custom transport", bench: "SendReliableCustom", unit: cpu},
	{label: "`SendBestEffort`, 512 B: plain", bench: "SendBestEffort/plain", unit: cpu},
	{label: "`SendBestEffort`, 512 B: LZW", bench: "SendBestEffort/lzw", unit: cpu},
	{label: "`SendBestEffort`, 512 B: AES", bench: "SendBestEffort/aes", unit: cpu},
	{label: "16 nodes on loopback: user broadcasts, per delivery", bench: "UserBroadcasts", unit: cpu, time: "10000x"},
	{label: "64 nodes on loopback: joining", bench: "Cluster64", unit: "joining-cpu-ns", time: "1x", slow: true},
	{label: "one node: create and shut down", bench: "Create", unit: cpu},
	{label: "one node: heap", bench: "OneNode", unit: "heap-B/node", time: "1x"},
	{label: "one node: goroutines", bench: "OneNode", unit: "goroutines/node", time: "1x"},
}
