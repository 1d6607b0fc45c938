package interop_test

// This file tests the rejection of nodes by delegates and by CIDRsAllowed.

import (
	"errors"
	"fmt"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist/compare/internal/node"
)

const rejectionText = "rejected by the test delegate"

func rejectMerge(a *node.App) {
	a.RejectMerge = func([]node.Member) error { return errors.New(rejectionText) }
}

// rejectAlive returns a hook that installs an alive delegate, which rejects every node except self.
func rejectAlive(self string) func(*node.App) {
	return func(a *node.App) {
		a.RejectAlive = func(m node.Member) error {
			if m.Name == self {
				return nil
			}
			return errors.New(rejectionText)
		}
	}
}

// runEachPairing runs a test in every setting, with each library on either side and with this
// library on both sides. With -short it runs only enough settings to cover each value.
func runEachPairing(t *testing.T, f func(t *testing.T, s setting, first, second node.Library)) {
	for _, s := range minimalSettings() {
		for _, pair := range [][2]node.Library{{theirs, thisLibrary}, {thisLibrary, theirs}, {thisLibrary, thisLibrary}} {
			if pair[0] == thisLibrary && len(s.keys) > 0 && s.protocols[0] != 1 && s.protocols[1] == 1 {
				continue // the first node rejects the second node's encryption (W86)
			}
			t.Run(fmt.Sprintf("%v/%s-%s", s, pair[0].Name(), pair[1].Name()), func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) { f(t, s, pair[0], pair[1]) })
			})
		}
	}
}

// A node that an alive delegate rejects never becomes a member on that side and causes no events
// there, whichever library rejects it.
func TestAliveDelegateRejectsNode(t *testing.T) {
	runEachPairing(t, func(t *testing.T, s setting, first, second node.Library) {
		c := newCluster(t)
		defer c.stop()
		strict := c.add(first, s.options(0, "strict"), rejectAlive("strict"))
		other := c.add(second, s.options(1, "other"))
		third := c.add(first, s.options(0, "third"))
		c.join(third, other)
		_, _ = other.Join(strict.addr.String())
		_, _ = strict.Join(third.addr.String())
		time.Sleep(time.Minute)
		require.Equal(t, []string{"strict"}, memberNames(strict.Members()))
		require.Empty(t, eventKinds(strict, "other")+eventKinds(strict, "third"))
		require.Contains(t, memberNames(other.Members()), "third")
		require.Contains(t, memberNames(third.Members()), "other")
	})
}

// A join fails with a delegate's error, and the joining node does not merge anything, in two cases:
// its own merge delegate rejects the join, or a delegate rejects it on an accepting node that runs
// this library. That node sends an error response, which v0.7.0 understands. An accepting v0.7.0
// node responds before it calls its delegates (W57 in docs/reference/wire.md) and only logs their
// errors. The joining node only logs the errors of its own alive delegate.
func TestJoinReturnsDelegateRejection(t *testing.T) {
	runEachPairing(t, func(t *testing.T, s setting, acceptor, joiner node.Library) {
		for _, strict := range []string{"acceptor", "joiner"} {
			for delegate, hook := range map[string]func(*node.App){"merge": rejectMerge, "alive": rejectAlive(strict)} {
				c := newCluster(t)
				defer c.stop()
				hooks := map[string][]func(*node.App){strict: {hook}}
				a := c.add(acceptor, s.options(0, "acceptor"), hooks["acceptor"]...)
				j := c.add(joiner, s.options(1, "joiner"), hooks["joiner"]...)
				rejecter := a
				if strict == "joiner" {
					rejecter = j
				}
				n, err := j.Join(a.addr.String())
				if rejecter.lib == thisLibrary && rejecter == a || delegate == "merge" && rejecter == j {
					require.ErrorContains(t, err, rejectionText)
					require.Zero(t, n)
					require.Equal(t, []string{"joiner"}, memberNames(j.Members()))
				} else {
					require.NoError(t, err)
					require.Equal(t, 1, n)
				}
				time.Sleep(time.Millisecond) // the acceptor merges after it has responded
				if delegate == "merge" {     // members still arrive by gossip
					require.Empty(t, rejecter.App.States(), "user state was merged despite the rejection")
				} else {
					require.Equal(t, []string{strict}, memberNames(rejecter.Members()))
					require.Contains(t, rejecter.App.Log.String(), rejectionText)
				}
			}
		}
	})
}

// In a mixed cluster, a node of this library rejects an outsider that tries to join through it. The
// outsider gets an error, and neither it nor any member ever learns of the other.
func TestRejectedNodeStaysOutOfCluster(t *testing.T) {
	checkNames := func(others ...node.Member) error {
		if slices.ContainsFunc(others, func(m node.Member) bool { return m.Name == "outsider" }) {
			return errors.New(rejectionText)
		}
		return nil
	}
	for row, hook := range map[string]func(*node.App){
		"merge delegate": func(a *node.App) { a.RejectMerge = func(others []node.Member) error { return checkNames(others...) } },
		"alive delegate": func(a *node.App) { a.RejectAlive = func(m node.Member) error { return checkNames(m) } },
	} {
		for _, d := range securityModes {
			for _, lib := range []node.Library{theirs, thisLibrary} {
				t.Run(fmt.Sprintf("%s/%s/%s", row, d.name, lib.Name()), func(t *testing.T) {
					t.Parallel()
					synctest.Test(t, func(t *testing.T) {
						s := setting{d, [2]uint8{2, 2}, [2]bool{true, true}}
						rejectOutsider(t, newMixedCluster(t, 6, s.options), lib, hook, s)
					})
				})
			}
		}
	}
}

// rejectOutsider adds a node whose delegates, installed by hook, reject the node "outsider". It
// checks that the outsider, which runs lib, cannot join through that node.
func rejectOutsider(t *testing.T, c *cluster, lib node.Library, hook func(*node.App), s setting) {
	defer c.stop()
	gate := c.add(thisLibrary, s.options(1, "gate"), hook)
	c.join(gate, c.peers[0])
	c.awaitConvergence(time.Minute)
	members := names(c.running())
	outsider := c.add(lib, s.options(0, "outsider"))
	n, err := outsider.Join(gate.addr.String())
	require.ErrorContains(t, err, rejectionText)
	require.Zero(t, n)
	time.Sleep(time.Minute)
	require.Equal(t, []string{"outsider"}, memberNames(outsider.Members()))
	for _, p := range c.others(outsider) {
		require.Equal(t, members, memberNames(p.Members()), p.Name)
		require.Empty(t, eventKinds(p, "outsider"), p.Name)
		require.Empty(t, eventKinds(outsider, p.Name))
	}
}

// A node outside another node's CIDRsAllowed lists that node but is not listed by it, regardless of
// which one joins. This holds for every combination of libraries.
func TestJoinAcrossAllowedNetworks(t *testing.T) {
	for _, pair := range [][2]node.Library{{theirs, theirs}, {theirs, thisLibrary}, {thisLibrary, theirs}, {thisLibrary, thisLibrary}} {
		for _, strictJoins := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s-%s/strict joins %v", pair[0].Name(), pair[1].Name(), strictJoins), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c := newCluster(t)
					defer c.stop()
					outsider := c.add(pair[0], node.Options{Name: "outsider"})
					strict := c.add(pair[1], node.Options{Name: "strict", CIDRsAllowed: []net.IPNet{{IP: net.IPv4(10, 0, 0, 2).To4(), Mask: net.CIDRMask(32, 32)}}})
					joiner, seed := outsider, strict
					if strictJoins {
						joiner, seed = strict, outsider
					}
					c.join(joiner, seed)
					time.Sleep(5 * time.Minute)
					require.Equal(t, []string{"strict"}, memberNames(strict.Members()))
					require.Equal(t, []string{"outsider", "strict"}, memberNames(outsider.Members()))
				})
			})
		}
	}
}
