// Package kernel compares this library with hashicorp/memberlist under real faults. Each node is a
// process in its own network namespace, and a bridge connects the namespaces of a cluster.
// Processes are killed and stopped, and packets are dropped, blocked, duplicated and reordered. One
// cluster of each library is subjected to the same faults, and so is a cluster of
// hashicorp/memberlist whose nodes rejoin their seeds periodically, as many applications do.
//
// The package requires Linux, root, and the ip and nft commands; see [CheckRequirements]. The fault
// schedules are in schedule.go. [RunBusy] is a separate experiment, which overloads the CPUs of all
// nodes and also requires taskset.
package kernel
