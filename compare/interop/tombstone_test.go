package interop_test

// This file tests that old tombstones do not disturb joins in a mixed cluster.

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist/compare/internal/node"
)

// A merge delegate does not see nodes that died or left minutes ago, whichever libraries the
// joining node and its seed run. Those nodes can return under their names, although a v0.7.0 node
// does not receive its own tombstone in the join.
func TestOldTombstonesReachNoMergeDelegate(t *testing.T) {
	for _, lib := range []node.Library{theirs, thisLibrary} {
		t.Run(lib.Name(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t)
				defer c.stop()
				seeds := []*peer{c.add(thisLibrary, node.Options{Name: "ours"}), c.add(theirs, node.Options{Name: "theirs"})}
				crashed := c.add(lib, node.Options{Name: "crashed"})
				left := c.add(lib, node.Options{Name: "left"})
				c.join(crashed, seeds...)
				c.join(left, seeds...)
				c.awaitConvergence(time.Minute)
				require.NoError(t, left.Leave(10*time.Second))
				c.kill(left)
				c.kill(crashed)
				time.Sleep(3 * time.Minute)

				rejectNames := func(gone ...string) func(*node.App) {
					return func(a *node.App) {
						a.RejectMerge = func(others []node.Member) error {
							for _, m := range others {
								if slices.Contains(gone, m.Name) {
									return fmt.Errorf("the merge delegate received %s", m.Name)
								}
							}
							return nil
						}
					}
				}
				c.join(c.add(lib, node.Options{Name: "newcomer"}, rejectNames("crashed", "left")), seeds...)
				c.awaitConvergence(10 * time.Second)
				c.requireLost("crashed")

				crashed.addr = c.Net.NewAddr()
				for _, p := range []*peer{left, crashed} {
					c.start(p, rejectNames(p.Name))
					c.join(p, seeds[0])
					c.awaitConvergence(5 * time.Second)
				}
			})
		})
	}
}
