// Package hosts tests failure detection and rolling restarts in real ckit and dskit, and so checks
// the models behind the simulation's host profiles. It also tests dskit's zone-aware routing. Each
// node is a process in its own network namespace, built with either this library or the library that
// it replaces. The tests need Linux, root and the commands ip and setsid, and take about 15 minutes
// on two otherwise idle cores:
//
//	go test -v -timeout 30m .
//	go test -v -run Vanished/dskit.*/ours -runs 1 -logs ../../bin/logs .
//	go test -v -run Zone .
//
// Package cli tests the command-line tool against the same programs.
//
// It is a separate module because of its dependencies.
package hosts
