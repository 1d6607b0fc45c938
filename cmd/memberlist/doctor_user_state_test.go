package main

// This file tests how doctor compares the sizes of user states.

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

func TestDoctorComparesUserStates(t *testing.T) {
	for name, test := range map[string]struct {
		lenA, lenB int
		meta       string
		want       []string
	}{
		"diverged":          {lenA: 100_000, lenB: 8000, want: []string{"b"}},
		"similar":           {lenA: 100_000, lenB: 90_000},
		"small":             {lenA: 1000, lenB: 10},
		"observer":          {lenA: 100_000},
		"Serf":              {lenA: 100_000, lenB: 8000, meta: "\xff\x81\xa1k\xa1v"},
		"Serf without tags": {lenA: 100_000, lenB: 8000, meta: "\xff\x80"},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, n *testNetwork) {
				withState := func(length int) func(*memberlist.Config) {
					return func(cfg *memberlist.Config) {
						cfg.Delegate = &memberlist.Broadcaster{
							State: func() []byte { return make([]byte, length) },
							Meta:  func() []byte { return []byte(test.meta) },
						}
					}
				}
				a := n.startNode("a", withState(test.lenA))
				join(t, n.startNode("b", withState(test.lenB)), a)
				findings := n.runDoctor(a.LocalNode().Address())
				require.Len(t, findings, len(test.want))
				require.Equal(t, test.want, findings["state"].Nodes)
			})
		})
	}
}

// The states of two sides that cannot exchange them differ for that reason alone.
func TestDoctorComparesUserStatesWithinEachSide(t *testing.T) {
	for name, change := range map[string]func(*memberlist.Config){
		"listed as dead": func(*memberlist.Config) {},
		"dropped":        withoutReconnecting,
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, n *testNetwork) {
				lengths := map[string]int{"a": 100_000, "b": 100_000, "c": 50_000, "d": 50_000, "e": 8000}
				nodes := n.startCluster([]string{"a", "b", "c", "d", "e"}, change, withStateLengths(lengths))
				for _, one := range []string{"a", "b"} {
					for _, other := range []string{"c", "d", "e"} {
						n.Cut(one, other)
						n.Cut(other, one)
					}
				}
				time.Sleep(2 * time.Minute)
				state := n.runDoctor(addrOf(nodes[0]), addrOf(nodes[2]))["state"]
				require.Equal(t, []string{"e"}, state.Nodes)
				require.Contains(t, state.Text, "50000 bytes on c, but only 8000 on e")
			})
		})
	}
}

func TestDoctorAttributesSmallStateToBlockedTCP(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *testNetwork) {
		lengths := map[string]int{"a": 100_000, "b": 100_000, "c": 8000}
		nodes := n.startCluster([]string{"a", "b"}, withStateLengths(lengths))
		c := n.startNode("c", withStateLengths(lengths), func(cfg *memberlist.Config) {
			endpointOf(cfg).blocksOutboundTCP = true
		})
		join(t, nodes[0], c)
		time.Sleep(5 * time.Minute)
		findings := n.runDoctor(addrOf(nodes[0]))
		require.Equal(t, []string{"c"}, findings["tcp"].Nodes)
		require.Equal(t, []string{"c"}, findings["state"].Nodes)
		require.NotContains(t, findings["state"].Advice, "MaxBytes")
	})
}

// withStateLengths gives each node a user state whose length is looked up by the node's name.
func withStateLengths(lengths map[string]int) func(*memberlist.Config) {
	return func(cfg *memberlist.Config) {
		length := lengths[cfg.Name]
		cfg.Delegate = &memberlist.Broadcaster{State: func() []byte { return make([]byte, length) }}
	}
}
