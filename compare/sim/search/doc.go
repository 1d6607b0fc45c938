// Package search looks for violations of docs/reference/guarantees.md in random clusters, which run in
// virtual time. The command in sim/cmd/search drives it.
//
// # Plans
//
// A seed determines a [Plan]: a [Setup], which describes the cluster, its network and its application,
// and a few [Step]s, such as outages, restarts and imports. [Job.Run] takes every plan through the same
// phases:
//
//  1. The nodes start and join.
//  2. The steps run, while the applications keep writing and sending.
//  3. The cluster heals, its replicas converge, and it becomes idle.
//  4. A new node joins, and an old one leaves.
//  5. The whole cluster stops.
//
// # Checks
//
// A run records its faults, calls, events and writes. Each [Check] evaluates one claim of a guarantee
// wherever that record meets the claim's assumptions. A search fails if one of them never applies.
//
// The same plan also runs with v0.7.0 and with the latest release. A [Metric] counts as worse if it is
// more than three times as high, by more than a margin, unless docs/reference/costs.md lists the
// situation. It has to be worse in most of a series of further runs, which rules out chance.
//
// # Replays
//
// [Shrink] removes steps, settings and nodes for as long as a plan still fails. The text of the
// remaining plan is all that a replay needs.
//
// A run also depends on the libraries' random sources, which cannot be seeded from outside, and on the
// order of goroutines that become runnable at the same virtual instant. A replay therefore has the same
// faults at the same times but different packets, and some violations occur in only some replays.
package search
