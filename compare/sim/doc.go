// Package sim compares two memberlist libraries in virtual time.
//
// An [Experiment] applies the same faults, with the same seed, to clusters of each library and to
// mixed clusters, and the tables show the figures side by side. The subpackages are further suites:
// seeds checks invariants under random faults, worse searches for applications that are better off
// with v0.7.0, and hostile sends hostile input. All of them run the unmodified libraries on the
// harness in internal/cluster.
//
// The command in cmd/compare runs the experiments and writes the tables. In compare/:
//
//	go run ./sim/cmd/compare -run 'split|alone' -seeds 5
//	go run ./sim/cmd/compare -run deaf -only here -log /tmp/deaf.log
//	go run ./sim/cmd/compare -run stall -variant 'no healing:ReconnectInterval=0s'
//	go run ./sim/cmd/compare -scale -run '^join-256$' -only here
//
// # Methods
//
//   - All nodes of a cluster join through the first one. Then the cluster is idle for 10 s, and for a random part of
//     90 s. With v0.7.0, all nodes exchange state in the same third of every 90 s, so the time until a cluster heals
//     depends on the moment.
//   - A view is whole if a node lists exactly the running nodes at their addresses, according to its event delegate.
//     At the end of a run, the events are compared with Members. Wrong entries are all differences from this, in the
//     views of all running nodes together.
//   - A false death is a call of NotifyLeave on one node about another that is running and has no fault itself.
//   - Stalls are those of the Lifeguard paper. All faulty nodes are blocked for a time D, just before each send and just
//     after each receive. Then they run for a time I. This is repeated for 120 s, and the observation continues for
//     another 30 s. Timers continue during a stall. Incoming packets wait in the socket (256 packets), and the system
//     accepts streams for the process. Either a send blocks its caller (stall-mult2), or the packet is queued and the
//     caller continues (stall-32).
//   - Streams have a handshake, which is repeated after 1, 2, 4 … s. Lost segments are repeated after 0.2, 0.4, 0.8 … s.
//     There are a window of 256 KiB, deadlines and resets. Partitions, cuts, losses and stalls affect segments in the
//     same way as packets.
//   - Packets are counted when they are sent, without IP and UDP headers.
//   - Work takes no virtual time, unless an experiment gives the nodes processors.
//   - The processor time is that of the whole process, including the simulation (about 5 %), with GOGC=400.
//
// The network and the faults follow from the seed. But the libraries use their own random numbers, and the order of
// goroutines varies. So two runs with the same seed are similar, but not identical.
package sim
