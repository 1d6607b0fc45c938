// Package sim compares two memberlist libraries in virtual time.
//
// An [Experiment] applies the same faults, with the same seed, to clusters of each library and to
// mixed clusters, and the tables show the results side by side. The subpackages are further suites:
// search looks for violations of the guarantees in random plans, and hostile sends hostile input.
// All of them run the unmodified libraries on the harness in internal/cluster.
//
// The command in cmd/compare runs the experiments and writes the tables. In compare/:
//
//	go run ./sim/cmd/compare -run 'split|alone' -seeds 5
//	go run ./sim/cmd/compare -run deaf -only here -log /tmp/deaf.log
//	go run ./sim/cmd/compare -run stall -variant 'no healing:ReconnectInterval=0s'
//	go run ./sim/cmd/compare -scale -run '^join-256$' -only here
//	go run ./sim/cmd/compare -profiles -run ckit/aged/vanish -seeds 5
//
// # Methods
//
//   - All nodes of a cluster join through the first node. The cluster then idles for 10 s plus a
//     random time of up to 90 s. With v0.7.0, all nodes push/pull in the same third of every 90 s,
//     so the time that a cluster takes to heal depends on when the fault occurs.
//   - A view has converged if, according to its event delegate, the node lists exactly the running
//     nodes at their addresses. Wrong entries are the deviations from this, summed over the views
//     of all running nodes. At the end of a run, the events are compared with Members.
//   - A false positive is a NotifyLeave call on one node about another node that is running and has
//     no fault itself.
//   - Held traffic is the fault of the Lifeguard paper. A node's packets and streams wait in both
//     directions, but its timers keep running, so its probes fail and it accuses healthy peers. A
//     stopped process rarely does that; compare/kernel measures that fault with SIGSTOP. Incoming
//     packets wait in the socket (up to 256), and the kernel accepts connections on behalf of the
//     process. A send either blocks its caller (stall-mult2) or queues the packet and returns
//     (stall-32). The names of experiments and functions call this fault a stall.
//   - In the paper's schedule, the traffic of all faulty nodes is held for a time D, and then flows
//     for a time I. This cycle repeats for 120 s, and observation continues for another 30 s.
//   - A stream's handshake is retransmitted after 1, 2, 4 … s, and a lost segment after 0.2, 0.4,
//     0.8 … s. Streams have a window of 256 KiB, deadlines and resets. Partitions, cuts, loss and
//     held traffic affect segments in the same way as packets.
//   - Packets are counted when they are sent, without IP and UDP headers.
//   - Work takes no virtual time, unless an experiment assigns the nodes to simulated CPUs.
//   - The experiments do not report CPU time, because the simulator has no system calls or wake-ups.
//     The benchmarks in compare/bench measure it.
//
// # Host profiles
//
// The experiments of [Profiles] run small clusters under the profiles of internal/cluster, which
// model the applications that embed the library. So do those of [Mass], with 40 nodes. They differ
// from the other experiments as follows:
//
//   - A vanished host drops packets and dials silently. The host of a crashed process refuses dials.
//   - The detection time lasts until every healthy node has removed every failed node. A false
//     positive counts if both nodes are healthy. A fault that hits all nodes leaves all healthy.
//   - An aged cluster lost 300 workers a few minutes earlier. The workers are stubs that ack pings.
//   - Held traffic also delays this library's timers, because it reacts to late timers. The timers
//     of v0.7.0 keep running, so the fault resembles a stopped process for this library only.
//   - Unsent packets are packets that a transport dropped or failed to deliver.
//
// The experiment alone-serf of [Detector] runs under the Serf profile too. This library does not
// reconnect there, but leaves that to a model of Serf's reconnect loop. The tuned variant rejoins
// its seeds in addition to that loop.
//
// # Repeatability
//
// The seed determines the network and the faults. However, the libraries use their own random
// numbers and goroutine scheduling varies, so runs with the same seed are similar but not
// identical. The command starts at seed 1, which is also what the tests and everyday runs use, so
// the library may have been tuned on the first seeds. The make targets that record results
// therefore take their first seed from the clock.
package sim
