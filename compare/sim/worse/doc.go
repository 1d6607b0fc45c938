// Package worse searches for programs that are better off with v0.7.0.
//
// The other comparisons run programs that somebody thought of. Here a seed chooses the [Program]: the number of nodes,
// the configuration, how the Delegate behaves, what the transport does, the calls, and a few faults. [Run] lets it live
// with one of the libraries, on a simulated network in virtual time, and measures what a user would notice, the
// [Figures]. If one is worse with this library in three runs in a row, [Shrink] looks for the fewest settings with which
// it still is.
package worse
