// Package memberlist provides cluster membership and failure detection. It implements SWIM failure detection with the
// Lifeguard extensions, gossip, and push/pull, over UDP and TCP or over a custom transport.
//
// # Use
//
// A program starts from a preset, such as [DefaultLANConfig], sets Config.Seeds to the addresses of some nodes, and
// creates a node with [Create]. The library contacts the seeds until they are members. From then on
// [Memberlist.Members] returns the nodes of the cluster, and [Memberlist.Changes] each change. [Memberlist.Close]
// announces the departure of the node, and stops it. docs/getting-started.md has a complete program,
// and docs/protocol.md explains the protocol.
//
// # Which one?
//
// Several tasks can be done in more than one way. Begin with the first:
//
//   - Find the others: Config.Seeds. SeedSource asks an API, PeersFile remembers the members, and
//     [Memberlist.Join] tries once and returns the error.
//   - Be ready when the cluster is known: [Memberlist.ReadyHandler]; in code, [Memberlist.WaitSettled].
//   - Follow the members: [Memberlist.Changes]. [Memberlist.Views] is for data or work that is distributed
//     over the members. An [EventDelegate] is told of each event, and an [EventReasonDelegate] of suspicions too.
//   - Share data with all nodes: package lwwmap, a map. A [Broadcaster] carries messages and state of
//     any kind, and a [Delegate] with a [TransmitLimitedQueue] leaves everything to the program.
//   - Tell one node: [Memberlist.SendReliable]; [Memberlist.SendBestEffort] for a packet.
//   - Say something about this node: metadata, with Delegate.NodeMeta and [Memberlist.UpdateNode].
//   - Encrypt: [KeyFile], since its keys can be replaced without code. SecretKey is a single key.
//
// # Examples
//
// Each example is self-contained. To copy one into an application, put the prefix "memberlist."
// before the names of this package.
//
// # What callers may rely on
//
// All methods may be called from any goroutine at any time, including from a callback, and after Leave and Shutdown.
// They do not deadlock or panic, but some return an error there. No lock is held during a callback.
// docs/delegates.md lists which callbacks run concurrently and what happens when one is slow. A
// [Node] that was handed out is a snapshot and never changes.
//
// Membership is eventually consistent: for a short time, nodes can have different lists of members.
//
// # Compatibility
//
// The exported names and the wire format are those of github.com/hashicorp/memberlist v0.7.0. A replace line switches a
// program over, and a running cluster can be switched one node at a time. The file docs/migrating.md lists what a
// program can notice.
//
// # Papers
//
// SWIM: Das, Gupta, Motivala, "SWIM: Scalable Weakly-consistent Infection-style Process Group Membership Protocol",
// 2002. Lifeguard: Dadgar, Phillips, Currey, "Lifeguard: Local Health Awareness for More Accurate Failure Detection",
// 2018.
package memberlist
