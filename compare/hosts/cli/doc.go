// Package cli tests the command-line tool against real dskit, ckit, Alertmanager and Serf. Each node
// is a process in its own network namespace. The tests need Linux, root, and the commands ip and
// serf, which Debian's packages iproute2 and serf provide. They take about six minutes:
//
//	go test -v -timeout 30m ./cli
package cli
