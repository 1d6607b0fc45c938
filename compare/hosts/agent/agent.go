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

	// Members returns the addresses of the members.
	Members() []string

	// Stop leaves the cluster and shuts the node down.
	Stop() error
}

// Store is a Node that replicates a set of keys.
type Store interface {
	// Write adds a key.
	Write(key string) error

	// Keys returns the keys that the local replica has.
	Keys() ([]string, error)
}

// Request is a line of the standard input. The response is the result of Members, unless the
// request sets ListKeys or Stop.
type Request struct {
	Peers    []string // if not empty, the argument for SetPeers
	Write    string   // if not empty, the argument for Store.Write, which precedes a stop
	ListKeys bool     // respond with the result of Store.Keys
	Stop     bool     // stop the node and exit, without a response
}

// The environment variables that configure a node.
const (
	// LabelVariable holds the label of the cluster.
	LabelVariable = "NODE_LABEL"

	// PEMVariable, if set, enables TLS. It names a file with a self-signed certificate for TLSName,
	// and the private key.
	PEMVariable = "NODE_PEM_FILE"

	// ZoneVariable, if set, enables dskit's zone-aware routing, and holds the node's zone.
	ZoneVariable = "NODE_ZONE"

	// RoleVariable holds the node's role in its zone: "bridge" or "member".
	RoleVariable = "NODE_ROLE"
)

// TLSName is the name in the certificate that all nodes share.
const TLSName = "cluster.test"

// StartFunc starts a node of an application.
type StartFunc func(name string, addr netip.AddrPort, logger log.Logger) (Node, error)

// Main starts a node with the name and address in the arguments, and serves requests until the
// standard input ends or a request stops the node. The node logs to the standard error at the level
// info.
func Main(start StartFunc) {
	if err := run(start); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(start StartFunc) error {
	if len(os.Args) != 3 {
		return fmt.Errorf("usage: %s NAME IP:PORT", os.Args[0])
	}
	addr, err := netip.ParseAddrPort(os.Args[2])
	if err != nil {
		return err
	}
	logger := log.With(log.NewLogfmtLogger(log.NewSyncWriter(os.Stderr)), "ts", log.DefaultTimestampUTC)
	node, err := start(os.Args[1], addr, level.NewFilter(logger, level.AllowInfo()))
	if err != nil {
		return err
	}
	lines := bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		var request Request
		if err := json.Unmarshal(lines.Bytes(), &request); err != nil {
			return err
		}
		if request.Write != "" {
			if err := node.(Store).Write(request.Write); err != nil {
				return err
			}
		}
		if request.Stop {
			return node.Stop()
		}
		response, err := respond(node, request)
		if err != nil {
			return err
		}
		if err := json.NewEncoder(os.Stdout).Encode(response); err != nil {
			return err
		}
	}
	return lines.Err()
}

// respond returns the response to a request that does not stop the node.
func respond(node Node, request Request) ([]string, error) {
	if len(request.Peers) > 0 {
		if err := node.SetPeers(request.Peers); err != nil {
			return nil, err
		}
	}
	if request.ListKeys {
		return node.(Store).Keys()
	}
	return node.Members(), nil
}
