// Package bench has the benchmarks that compare this library with hashicorp/memberlist. Each
// benchmark exists once and is built for both:
//
//	go test -bench GossipIn ./bench               measures the reference
//	go test -tags ours -bench GossipIn ./bench    measures this library
//
// The command cmd/report runs all of them, in turn for both libraries, and writes the results.
// It also compares this library with an earlier commit, and measures idle clusters.
//
// The benchmarks measure the processor time of the whole process, cpu-ns/op, since a node uses
// many goroutines. They leave out the time for preparation. They use only the interfaces that
// both libraries share. Packets and streams arrive through a transport in memory, and a counter
// gets those that the node sends. Some benchmarks use real sockets on loopback.
package bench
