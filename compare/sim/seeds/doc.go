// Package seeds runs clusters with random faults in virtual time. After each second, and at the
// end, it checks rules that must always hold.
//
// A [Plan] follows from a seed. It has the cluster, its network, and the faults with their
// times. [Run] executes it in a synctest bubble and returns the first broken rule. [Shrink]
// removes faults and nodes as long as the case still fails.
//
// Only the plan follows from the seed. The run also depends on the order of goroutines that
// become ready at the same instant of virtual time, and on the random sources of the libraries,
// which cannot be seeded from outside. So a replay has the same faults at the same times, but
// not the same packets. A failure that depends on the packets occurs in only some of the
// replays.
package seeds
