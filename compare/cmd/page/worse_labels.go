package main

// This file words the worse results for a reader who has only the page.

// worseLabels maps the label of a worse result, as the results file gives it, to its label on the
// page. A result that is missing here appears with its recorded label, and fails a test.
var worseLabels = map[string]string{
	// kernel.txt
	"Cluster split in half, 90 s: time to converge":                                   "The cluster is split in half for 90 s: time to converge",
	"1 node isolated, 90 s: time to converge":                                         "The same with 1 node isolated",
	"Packets reordered, with delays of up to 100 ms, 30 s: open files before → after": "Reordered packets: most open files of a process, before → after",
	"50% of packets duplicated, 30 s: heap before → after, KiB":                       "Duplicated packets: largest heap, before → after, KiB",
	"4 network interfaces down, 30 s: heap before → after, KiB":                       "The same with 4 network interfaces down",

	// detector.txt
	"Idle cluster, N=128: packet traffic per node, bytes/s": "128 idle nodes: packet traffic per node, bytes/s",

	"All machines but one fail, N=3: time to first detection":                                          "2 of 3 machines fail: time to first detection",
	"All machines but one fail, N=3: time until the survivor has detected all failures":                "The same: time until the survivor has detected all",
	"All machines but one fail, N=5: time until the survivor has detected all failures":                "The same with 4 of 5 machines",
	"All machines but one fail, local preset, N=5: time until the survivor has detected all failures":  "The same with the Local preset",
	"All machines but one fail, local preset, N=10: time until the survivor has detected all failures": "The same with the Local preset and 9 of 10 machines",

	"Plain UDP: half of the hosts vanish while a round trip takes 1.2 probe intervals, N=40: time until the healthy nodes have removed them all":                      "20 of 40 hosts vanish, round trips of 1.2 s: time to remove all",
	"Plain UDP: half of the hosts vanish while the traffic of the others is held for up to 1.2 s at a time, N=40: time until the healthy nodes have removed them all": "The same with traffic held for up to 1.2 s instead",
	"Plain UDP: half of the hosts vanish while the traffic of 5 others is held for 16 s at a time, N=40: packet and stream traffic per survivor afterward, bytes/s":   "20 of 40 hosts have vanished, and the traffic of 5 others is held for 16 s at a time: bytes/s per survivor",

	// profiles.txt
	"serf/aged/busy: detection, s":     "Aged Serf cluster with briefly held traffic: seconds to detect a crash",
	"dskit/aged/busy: detection, s":    "Aged dskit cluster with briefly held traffic: seconds to detect a crash",
	"ckit/fresh/crash: unsent packets": "1 of 6 ckit processes crashes: *unsent packets* per run, which the transport drops or cannot deliver",
	"ckit/fresh/busy: unsent packets":  "1 of 5 ckit processes crashes while all traffic is held half of the time: unsent packets",
	"ckit/aged/crash: unsent packets":  "1 of 6 ckit processes crashes in an aged cluster: unsent packets",
	"ckit/aged/busy: unsent packets":   "The same with 5 processes, whose traffic is held half of the time",

	// hosts.txt
	"dskit, 4 of 12 hosts lost: dials per node per second in the last minute":  "The same in the run's last minute",
	"dskit, 4 of 12 hosts lost: dials per node per second until the detection": "4 of 12 dskit hosts vanish: connection attempts per node per second until all are removed",
	"dskit, 4 of 40 hosts lost: dials per node per second until the detection": "4 of 40 dskit hosts vanish: connection attempts per node per second until all are removed",

	// scale.txt
	"Idle cluster, N=128: heap per node for each member": "128 idle nodes: heap per node for each member",

	// data.txt
	"Repair after a node missed a write in a 2 s outage: median": "`Reconcile` against one run without it: repair of a missed write",

	// performance.txt
	"`SendReliable` of 1 MiB: plain, custom transport":              "`SendReliable` of 1 MiB without compression, on a transport that discards it: CPU time",
	"`SendReliable` of 1 MiB: plain, custom transport: allocations": "The same: allocations",

	// hostile.txt
	"Forged move of a member to another address: time until all nodes list the member at its real address again": "Forged move of a member: time until all nodes list its real address again",
	"Packets with a downgraded encryption version: CPU time":                                                     "Packets with a downgraded encryption version: CPU time",
	"Idle connections: CPU time": "4,000 idle connections: CPU time",
	"Accusations against nodes with long names: heap retained 1 min later":                                      "Accusations with names of up to 16 MiB: heap retained 1 min later",
	"Members at the address of a third party: packets sent to that address in 3 hours":                          "20 forged members at a third party's address: packets to it in 3 hours",
	"Repeated suspicions: CPU time":                                                                             "100,000 forged suspicions and refutations: CPU time",
	"Forged moves of members to the address of a third party: packets and connections to that address in 1 min": "500 forged members move to a third party's address: packets and connections to it in 1 min",
	"Suspects at the address of a third party: packets and connections to that address in 1 min":                "500 forged suspects at a third party's address: packets and connections to it in 1 min",
	"Push/pull with 20,000 members that have left: CPU time in 1 min, relative to 2,500 members":                "Push/pulls in which 20,000 forged members join and leave: CPU time, relative to 2,500 members",
	"Push/pull with 20,000 suspects: CPU time in 1 min, relative to 2,500 members":                              "Push/pull with 20,000 forged suspects: CPU time, relative to 2,500 suspects",
	"Push/pull with 20,000 suspects: CPU time":                                                                  "The same: absolute CPU time",
	"Packets with thousands of messages: heap retained after 1 min of small packets":                            "Packets with thousands of messages: heap retained after 1 min of small packets",
	"Membership events for a slow application: heap retained, and whether the node acks a ping":                 "200,000 forged updates while `NotifyUpdate` blocks: heap retained, and whether a ping is acked",
	"Membership events for a slow application: CPU time":                                                        "The same: CPU time",
	"One large push/pull: heap retained 1 min later":                                                            "Push/pull with 15 MiB of user state: heap retained 1 min later",
	"One large push/pull: CPU time":                                                                             "The same: CPU time",
	"Forged digests: state exchanges that the node starts":                                                      "Acks with forged digests: state exchanges that the node starts in 10 min",
	"Delta syncs with many bucket digests: bytes sent in response":                                              "1,000 delta syncs of 4,096 digests, which v0.7.0 rejects: bytes sent in response",
	"Delta syncs with many bucket digests: CPU time":                                                            "The same: CPU time",
}

// repeatedResults maps the recorded label of a result to the label of an earlier result of the same
// experiment. If both are worse, the page shows only the earlier one.
var repeatedResults = map[string]string{
	"Repair after a node missed a write in a 2 s outage: worst run":                          "Repair after a node missed a write in a 2 s outage: median",
	"This library, SuspicionMult 4, ProbeInterval 1s: idle packet traffic per node, bytes/s": "Idle cluster, N=128: packet traffic per node, bytes/s",
}
