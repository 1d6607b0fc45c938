// Package agent is the common part of the programs that the test runs.
package agent

import (
	"bufio"
	"encoding/json"
	"fmt"
	"net/netip"
	"os"

	"github.com/go-kit/log"
	"github.com/go-kit/log/level"
)

// Node is a running node of an application.
type Node interface {
	// SetPeers passes the current result of service discovery. The first call joins the peers.
	SetPeers(addrs []string) error

	// Members returns the names of the members. A node's name is its address.
	Members() []string
}

// Request is a line of the standard input. The response is the result of Members.
type Request struct {
	Peers []string // if not empty, the argument for SetPeers
}

// Main starts a node at the address in the first argument, and serves requests until the standard
// input ends. The node logs to the standard error at the level info.
func Main(start func(netip.AddrPort, log.Logger) (Node, error)) {
	if err := run(start); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(start func(netip.AddrPort, log.Logger) (Node, error)) error {
	if len(os.Args) != 2 {
		return fmt.Errorf("usage: %s IP:PORT", os.Args[0])
	}
	addr, err := netip.ParseAddrPort(os.Args[1])
	if err != nil {
		return err
	}
	logger := log.With(log.NewLogfmtLogger(log.NewSyncWriter(os.Stderr)), "ts", log.DefaultTimestampUTC)
	node, err := start(addr, level.NewFilter(logger, level.AllowInfo()))
	if err != nil {
		return err
	}
	lines := bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		var request Request
		if err := json.Unmarshal(lines.Bytes(), &request); err != nil {
			return err
		}
		if len(request.Peers) > 0 {
			if err := node.SetPeers(request.Peers); err != nil {
				return err
			}
		}
		if err := json.NewEncoder(os.Stdout).Encode(node.Members()); err != nil {
			return err
		}
	}
	return lines.Err()
}
