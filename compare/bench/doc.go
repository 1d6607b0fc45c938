// Package bench contains the benchmarks that compare this library with hashicorp/memberlist. Each
// benchmark is written once and can be built against either library:
//
//	go test -bench GossipIn ./bench               measures hashicorp/memberlist
//	go test -tags ours -bench GossipIn ./bench    measures this library
//
// The command cmd/report runs all of them, in turn with both libraries and with Grafana's fork of
// hashicorp/memberlist, and writes the results. It can also compare this library with an earlier
// commit, and measure idle clusters.
//
// Because a node uses many goroutines, the benchmarks report the CPU time of the whole process
// (cpu-ns/op), excluding setup. They use only the API that both libraries share. Packets and
// streams arrive through an in-memory transport, which counts what the node sends. Some benchmarks
// use real loopback sockets instead. Nodes log to a file.
package bench
