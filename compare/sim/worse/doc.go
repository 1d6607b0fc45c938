// Package worse searches for scenarios in which v0.7.0 does better than this library.
//
// The other comparisons run scenarios that were designed in advance. Here a seed chooses the
// [Scenario]: the number of nodes, the configuration, the behavior of the Delegate and the
// transport, the API calls, and a few faults. [Job.Run] runs it with one library on a simulated
// network in virtual time, and measures the [Metrics] that a user would notice. If a metric is
// worse with this library in three consecutive runs, [Shrink] looks for the fewest settings that
// reproduce the difference.
package worse
