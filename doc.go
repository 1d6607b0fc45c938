// Package memberlist provides cluster membership and failure detection. Each process runs a node
// that discovers the other members of its cluster, detects when they fail, and shares data with
// them, all without a central server.
//
// The package implements the SWIM protocol with the Lifeguard extensions. Nodes probe each other to
// detect failures, spread updates by gossip, and repair missed updates by exchanging their state
// (push/pull). They communicate over UDP and TCP, over mutual TLS, or over a custom [Transport].
//
// # Getting started
//
// Start from a preset such as [DefaultLANConfig], call [Create], and join the cluster through any
// of its members:
//
//	list, err := memberlist.Create(memberlist.DefaultLANConfig())
//	if err != nil {
//		return err
//	}
//	defer list.Close() // announces the leave, then stops the node
//
//	if _, err := list.Join([]string{"10.0.0.1:7946"}); err != nil {
//		return err
//	}
//	for _, member := range list.Members() {
//		fmt.Println(member.Name, member.Address())
//	}
//
// The examples in this documentation are self-contained. To copy one into an application, prefix
// the names from this package with "memberlist.".
//
// # Core API
//
// Where an entry lists several ways to do something, start with the first.
//
//   - Start and stop a node: [Create] and [Memberlist.Close], which combines [Memberlist.Leave] and
//     [Memberlist.Shutdown].
//   - Join a cluster: [Memberlist.Join] tries once and returns the error; [Config.Seeds] retries in
//     the background, so that nodes can start in any order.
//   - List the members: [Memberlist.Members].
//   - Follow membership changes: an [EventDelegate] gets a callback for every event, and
//     [Memberlist.Changes] is an iterator.
//   - Publish metadata about the local node: [Delegate.NodeMeta] and [Memberlist.UpdateNode].
//   - Send a message to one node: [Memberlist.SendReliable] uses a stream, and
//     [Memberlist.SendBestEffort] a packet.
//   - Share data with all nodes: package lwwmap is a replicated map, a [Broadcaster] carries
//     messages and state of any kind, and a [Delegate] with a [TransmitLimitedQueue] gives the
//     application full control.
//   - Encrypt traffic: [KeyFile], whose keys can be rotated without writing code, or
//     [Config.SecretKey] for a single key.
//
// # Additional features
//
//   - Discover peers through an API, or remember them across restarts: [Config.SeedSource] and
//     [Config.PeersFile].
//   - Report readiness once the node knows its cluster: [Memberlist.ReadyHandler], or
//     [Memberlist.WaitSettled] in code.
//   - Distribute data or work over the members: [Memberlist.Views].
//   - See suspicions, and the reason for each change: [EventReasonDelegate].
//   - Control which nodes may join: [Config.Label], [Config.CIDRsAllowed], [AliveDelegate] and
//     [MergeDelegate]. None of them replaces a key; see docs/security.md.
//   - Authenticate nodes with certificates: [Config.TLS].
//   - Reduce traffic between zones: [ZoneSelection].
//   - Monitor a node: [Memberlist.Metrics] and [Memberlist.StatusHandler].
//   - Test an application without sockets: [MockNetwork].
//
// # Concurrency and consistency
//
// Every method of [Memberlist] may be called from any goroutine at any time, including after Leave
// or Shutdown. Such a call may return an error, but it does not panic. A callback may call the
// methods too, but must avoid a few calls, which docs/reference/callbacks.md in the repository
// lists. [Delegate] has the rules for callbacks.
//
// A [Node] is an immutable snapshot: the library never changes one after handing it out.
//
// Membership is eventually consistent, so nodes can briefly have different member lists. A member
// that is reported dead may only be paused or isolated, and return, so do not build a lock or a
// leader election on the list. User messages can arrive in any order.
//
// # Compatibility
//
// The package is API- and wire-compatible with github.com/hashicorp/memberlist v0.7.0. An
// application switches to it with a replace directive, and a running cluster can switch one node at
// a time.
//
// # Further reading
//
// The repository has the manual:
//
//   - docs/getting-started.md builds an application step by step.
//   - docs/migrating.md lists the differences from hashicorp/memberlist that an application can
//     observe.
//   - docs/reference/guarantees.md states what an application can rely on, and under which
//     conditions.
//   - docs/reference/protocol.md explains the protocol.
//   - docs/reference/wire.md specifies the wire format in numbered rules, which comments in the
//     source cite by codes such as W64.
//
// These papers describe SWIM and Lifeguard:
//
//   - Das, Gupta and Motivala, "SWIM: Scalable Weakly-consistent Infection-style Process Group
//     Membership Protocol", 2002.
//   - Dadgar, Phillips and Currey, "Lifeguard: Local Health Awareness for More Accurate Failure
//     Detection", 2018.
package memberlist
