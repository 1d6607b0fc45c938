package services

// This file starts the nodes of the tests.

import (
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

const (
	waitLimit    = time.Minute // much longer than any step needs
	pollInterval = 100 * time.Millisecond
)

// node is a running node. It is its own log output and event delegate.
type node struct {
	*memberlist.Memberlist
	name, addr string
	numLeaves  atomic.Int32

	mu  sync.Mutex
	log strings.Builder
}

// startNode starts a node with the LAN preset on loopback.
func startNode(t *testing.T, name string, configure func(*memberlist.Config)) *node {
	t.Helper()
	n := &node{name: name}
	config := memberlist.DefaultLANConfig()
	config.Name = name
	config.BindAddr = "127.0.0.1"
	config.BindPort = 0
	config.LogOutput = n
	config.Events = n
	configure(config)
	var err error
	n.Memberlist, err = memberlist.Create(config)
	require.NoError(t, err)
	n.addr = n.LocalNode().Address()
	t.Cleanup(func() {
		require.NoError(t, n.Shutdown())
		if t.Failed() {
			t.Logf("the log of %s:\n%s", name, n.logText())
		}
	})
	return n
}

// startCluster starts the nodes a, b and c. Each joins the previous nodes by their addresses.
func startCluster(t *testing.T, configure func(*memberlist.Config)) (nodes []*node) {
	t.Helper()
	for _, name := range []string{"a", "b", "c"} {
		n := startNode(t, name, configure)
		for _, seed := range nodes {
			_, err := n.Join([]string{seed.addr})
			require.NoError(t, err)
		}
		nodes = append(nodes, n)
	}
	return nodes
}

// requireStaysWhole requires that no node has lost a member by the end of the given time.
func requireStaysWhole(t *testing.T, nodes []*node, d time.Duration) {
	t.Helper()
	time.Sleep(d)
	for _, n := range nodes {
		require.Zero(t, n.numLeaves.Load(), n.name)
		require.Equal(t, len(nodes), n.NumMembers(), n.name)
	}
}

func (n *node) Write(line []byte) (int, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.log.Write(line)
}

func (n *node) logText() string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.log.String()
}

func (n *node) NotifyJoin(*memberlist.Node) {}

func (n *node) NotifyUpdate(*memberlist.Node) {}

func (n *node) NotifyLeave(*memberlist.Node) { n.numLeaves.Add(1) }
