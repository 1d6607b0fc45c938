package dropin

// This file tests a process that is a member of two clusters.

import (
	"bytes"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/stretchr/testify/require"
)

// server is a process in two pools: its site's LAN pool, and the WAN pool that connects the sites.
type server struct {
	lan, wan *memberlist.Memberlist

	mu   sync.Mutex
	left map[string]int // leave events, keyed by "lan NAME" or "wan NAME"
}

func (s *server) events(pool string) eventFunc {
	return func(kind string, n *memberlist.Node) {
		s.mu.Lock()
		defer s.mu.Unlock()
		if kind == "leave" {
			s.left[pool+" "+n.Name]++
		}
	}
}

// numLeaves returns the number of leave events for a member, given as a key of s.left.
func (s *server) numLeaves(member string) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.left[member]
}

func newServer(t *testing.T, site, name string, logged *logBuffer) *server {
	s := &server{left: make(map[string]int)}
	lan := memberlist.DefaultLANConfig()
	lan.Label = "lan-" + site
	lan.SecretKey = bytes.Repeat([]byte{1}, 16)
	lan.Events = s.events("lan")
	wan := memberlist.DefaultWANConfig()
	wan.Label = "wan"
	wan.SecretKey = bytes.Repeat([]byte{2}, 32)
	wan.Events = s.events("wan")
	for _, cfg := range []*memberlist.Config{lan, wan} {
		cfg.Name, cfg.BindAddr, cfg.BindPort, cfg.LogOutput = name, "127.0.0.1", 0, logged
	}
	s.lan, s.wan = create(t, lan), create(t, wan)
	return s
}

// TestPoolsInOneProcessStaySeparate checks that the pools do not merge, even if a node of one pool
// is given an address in the other.
func TestPoolsInOneProcessStaySeparate(t *testing.T) {
	var logged logBuffer
	var servers []*server
	for _, at := range [][2]string{{"east", "e1"}, {"east", "e2"}, {"west", "w1"}} {
		s := newServer(t, at[0], at[1], &logged)
		servers = append(servers, s)
		if len(servers) > 1 {
			join(t, s.wan, servers[0].wan)
		}
	}
	e1, e2, w1 := servers[0], servers[1], servers[2]
	join(t, e2.lan, e1.lan)

	for _, wrong := range []struct {
		from *memberlist.Memberlist
		to   *memberlist.Memberlist
	}{{e1.lan, e2.wan}, {e1.wan, e2.lan}, {w1.lan, e1.lan}} {
		n, err := wrong.from.Join([]string{wrong.to.LocalNode().Address()})
		require.Error(t, err)
		require.Zero(t, n)
		require.NoError(t, wrong.from.SendToAddress(memberlist.Address{Addr: wrong.to.LocalNode().Address()}, []byte("stray")))
	}
	// The node that accepts a push/pull responds before it merges.
	waitFor(t, 20*time.Second, "the east LAN pool has converged", func() bool { return e1.lan.NumMembers() == 2 })
	require.Equal(t, []string{"e1", "e2"}, memberNames(e1.lan))
	require.Equal(t, []string{"e1", "e2"}, memberNames(e2.lan))
	require.Equal(t, []string{"w1"}, memberNames(w1.lan))
	for _, s := range servers {
		waitFor(t, 20*time.Second, "the WAN pool has converged", func() bool { return s.wan.NumMembers() == 3 })
	}

	// A node that leaves one pool remains in the other.
	require.NoError(t, e2.lan.Leave(10*time.Second))
	waitFor(t, 20*time.Second, "e2 has left the LAN pool", func() bool { return e1.numLeaves("lan e2") == 1 })
	require.Equal(t, 1, e1.lan.NumMembers())
	require.Equal(t, []string{"e1", "e2", "w1"}, memberNames(e1.wan))
	e1.mu.Lock()
	defer e1.mu.Unlock()
	require.Equal(t, map[string]int{"lan e2": 1}, e1.left)
}
