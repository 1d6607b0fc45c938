// Package interop tests clusters in which half of the nodes run github.com/hashicorp/memberlist
// v0.7.0 and half run this library. It also tests applications that were written for v0.7.0.
// Package observed compares what an application sees with each library.
//
// The main test takes a mixed cluster through these steps in virtual time: joins in both
// directions, messages of every kind, user state, ping delegate payloads, a partition that leaves
// one node of each library reachable by the other library only through relays, the crash and
// restart of one node of each library, a leave, and a name conflict on each side. At the end, each
// node must have delivered exactly the events of these steps, and must not have logged anything
// that does not also occur in a single-library cluster. An independent decoder checks every packet.
// The test runs with each protocol version and key length, with and without a label, and with and
// without compression.
package interop
