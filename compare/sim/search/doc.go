// Package search looks for violations of docs/reference/guarantees.md in random clusters, which run
// in virtual time. bounds.md has the formulas that it checks, and the command in sim/cmd/search
// drives it.
//
// # Plans
//
// A seed determines a [Plan]: a [Setup], which describes the cluster, its network and its
// application, and a few [Step]s, such as outages, restarts and imports. Most plans are aimed at a
// situation in which some guarantees can fail, such as a fault during Leave. [Job.Run] takes every
// plan through the same phases:
//
//  1. The nodes start and join.
//  2. The steps run, while the applications keep writing and sending.
//  3. The cluster heals, its replicas converge, and it becomes idle.
//  4. A new node joins, and an old one leaves.
//  5. The whole cluster stops.
//
// # Checks
//
// A run records its faults, calls, events and writes. Each [Check] evaluates one claim of a
// guarantee wherever that record meets the claim's assumptions. A search reports in how many plans
// each check could have failed, which should be at least a tenth, and fails if that share is far
// lower.
//
// Probes and gossip are random, so the time bounds and accuracy hold only with high probability. A
// search can ignore such a violation unless it recurs in replays. Any other violation, such as lost
// data, counts the first time.
//
// # Comparisons
//
// The same plan also runs with v0.7.0 and with a baseline commit of this library. A [Metric] counts
// as worse if it is more than three times as high, by more than a margin, unless accepted.md lists
// that as a cost compared with v0.7.0. It has to be worse in most of a series of further runs,
// which rules out chance, and a percentage has to rest on at least 20 cases. A few of every hundred
// random plans are still worse in some respect, so they are only reported.
//
// # The corpus
//
// The plans in corpus.txt exercise one mechanism each, often outside the assumptions of the
// guarantees. Each expects no deaths of running members, no failed calls and no lost writes, unless
// it has an [Exemption] that gives the reason. It must not be worse than with another version.
//
// # What the search does not reach
//
// Only other tests cover the following:
//
//   - DNS, because all seeds are addresses.
//   - Config.Changes, because the applications use only the event delegate.
//   - Wall clocks, because all nodes share one clock that never steps.
//   - A process that stops completely. A stall holds its traffic, and in some runs delays the
//     protocol's timers, but the timeouts of calls and streams still expire on time.
//   - Send errors. A simulated socket accepts every packet, and only a transport that dials for a
//     packet can fail.
//
// # Replays
//
// [Shrink] removes steps, settings and nodes for as long as a plan still fails. A replay needs the
// text of the remaining plan, and the seed of its network and its timing.
//
// A run also depends on the libraries' random sources, which cannot be seeded from outside, and on
// the order of goroutines that become runnable at the same virtual instant. A replay therefore has
// the same faults at the same times but different packets, and some violations occur in only some
// replays.
package search
