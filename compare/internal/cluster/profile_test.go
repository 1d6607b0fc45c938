package cluster

import (
	"fmt"
	"net/netip"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist/compare/internal/node"
	"github.com/memberlist/memberlist/compare/internal/node/ours"
	"github.com/memberlist/memberlist/compare/internal/node/theirs"
	"github.com/memberlist/memberlist/compare/internal/simnet"
)

// startPair returns a cluster of two nodes, each of which counts its leave events.
func startPair(t *testing.T, profile *Profile, library node.Library) *Cluster[atomic.Int64] {
	c := New[atomic.Int64](Options{Conditions: simnet.LAN(), Profile: profile})
	for number := range 2 {
		_, err := c.Start(number, netip.AddrPort{}, func(p *Process[atomic.Int64], o *node.Options) {
			p.Library = library
			o.Name = fmt.Sprint("n", number)
			o.Changed = func(kind string, _ node.Member) {
				if kind == "leave" {
					p.App.Add(1)
				}
			}
		})
		require.NoError(t, err)
	}
	_, err := c.Node(1).Join(c.Addr(0))
	require.NoError(t, err)
	return c
}

func TestLostWorkersReachEveryNode(t *testing.T) {
	for _, profile := range Profiles() {
		for _, library := range []node.Library{ours.Library{}, theirs.Library{}} {
			synctest.Test(t, func(t *testing.T) {
				c := startPair(t, profile, library)
				defer c.Close()
				c.LoseWorkers(300)
				for _, p := range c.Running() {
					require.EqualValues(t, 300, p.App.Load(), "%s, %s", profile.Name, library.Name())
					require.Equal(t, 2, p.NumMembers())
				}
			})
		}
	}
}

// v0.7.0 does not reconnect, so only the application can heal a long partition.
func TestProfileHealsAPartitionIfItsApplicationRejoins(t *testing.T) {
	for profile, numMembers := range map[*Profile]int{UDP: 1, Serf: 2, Ckit: 2, Dskit: 1} {
		synctest.Test(t, func(t *testing.T) {
			c := startPair(t, profile, theirs.Library{})
			defer c.Close()
			time.Sleep(time.Minute)
			c.Isolate(1).For(10 * time.Minute)
			time.Sleep(5 * time.Minute)
			require.Equal(t, numMembers, c.Node(0).NumMembers(), profile.Name)
		})
	}
}

func TestMergeRuleIgnoresNodesThatLeft(t *testing.T) {
	members := []node.Member{{Name: "old", Meta: "id=1"}, {Name: "new", Meta: "id=1"}}
	require.Error(t, rejectDuplicateIDs(members))
	members[0].Left = true
	require.NoError(t, rejectDuplicateIDs(members))
}
