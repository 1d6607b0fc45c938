// Package seeds runs clusters with random faults in virtual time, and checks invariants after every
// second and at the end.
//
// A seed determines a [Plan]: the cluster, its network, and the faults with their times. [Run]
// executes a plan in a synctest bubble and returns the first violated invariant. [Shrink] removes
// faults and nodes for as long as the case still fails.
//
// The seed determines only the plan. A run also depends on the order of goroutines that become
// runnable at the same virtual instant, and on the libraries' random sources, which cannot be
// seeded from outside. A replay therefore has the same faults at the same times but different
// packets, and a failure that depends on the packets occurs in only some replays.
package seeds
