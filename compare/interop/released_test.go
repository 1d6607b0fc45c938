//go:build released

package interop_test

// This file is built only by package versions, which replaces hashicorp/memberlist with a released
// version of this library.

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist/compare/internal/node"
)

// A cluster that mixes the released and the current version needs about as many streams and stream
// bytes to repair differences as a cluster of either version. It would need more if one version saw
// differences that do not exist, or did not understand the other's request for part of the state.
func TestAntiEntropyCostMixedWithReleased(t *testing.T) {
	spent := make(map[string][2]int)
	for name, libraries := range map[string][2]node.Library{
		"released": {theirs, theirs}, "new": {thisLibrary, thisLibrary}, "half": {theirs, thisLibrary},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const nodes = 16
				c := newClusterOf(t, libraries, nodes, func(_ int, name string) node.Options { return node.Options{Name: name} })
				defer c.stop()
				time.Sleep(time.Minute)
				start := c.Net.Traffic()
				for i := range 4 * nodes { // one node misses another's update
					lagging, changed := c.peers[i%nodes], c.peers[(i+1+i/nodes)%nodes]
					loss := c.Loss(lagging.number, 1, 0)
					changed.App.SetMeta(fmt.Sprint("change ", i))
					require.NoError(t, changed.Update(time.Second))
					loss.For(2 * time.Second)
					c.waitFor(20*time.Second, "the missed update is repaired", func() bool {
						for _, m := range lagging.Members() {
							if m.Name == changed.Name {
								return m.Meta == fmt.Sprint("change ", i)
							}
						}
						return false
					})
				}
				time.Sleep(5 * time.Minute)
				end := c.Net.Traffic()
				spent[name] = [2]int{end.Streams - start.Streams, end.StreamBytes - start.StreamBytes}
			})
		})
	}
	t.Log("streams and bytes:", spent)
	for i := range 2 {
		require.LessOrEqual(t, 10*spent["half"][i], 12*max(spent["released"][i], spent["new"][i]), "%v", spent)
	}
}
