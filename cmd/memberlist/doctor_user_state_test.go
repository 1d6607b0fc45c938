package main

// This file tests how doctor compares the sizes of user states.

import (
	"testing"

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
