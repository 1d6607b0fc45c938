package interop_test

// This file tests nodes that crash and restart at a new address in a mixed cluster.

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist/compare/internal/node"
)

// A v0.7.0 node accepts a new address only after it has declared the former process dead, and a
// restarted v0.7.0 node does not raise its incarnation by itself. This library's nodes still accept
// the new address, and the dead message does not remove the new process. The restarts cover every
// combination of the libraries of the former process, the new process and the seed.
func TestRestartAtNewAddressOutlivesDeathOfFormerProcess(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		libraries := [2]node.Library{theirs, thisLibrary}
		c := newClusterOf(t, libraries, 10, func(_ int, name string) node.Options { return node.Options{Name: name} })
		defer c.stop()
		time.Sleep(time.Minute)
		for i, p := range c.peers[2:] {
			require.NoError(t, p.Update(5*time.Second))
			c.kill(p)
			p.lib = libraries[i/2%2]
			p.addr = c.Net.NewAddr()
			c.start(p)
			seed := c.peers[i/4]
			c.join(p, seed)

			limit := 2 * time.Minute // v0.7.0 nodes do not pass the claim on, so it can take a push/pull
			if p.lib == thisLibrary && seed.lib == thisLibrary {
				limit = 5 * time.Second
			}
			observers := slices.DeleteFunc(c.others(p), func(other *peer) bool { return other.lib != thisLibrary })
			c.waitFor(limit, "this library's nodes have the new address of "+p.Name, func() bool {
				return every(observers, func(other *peer) bool { return other.App.Seen(p.Name).Addr == p.addr.String() })
			})
			before := make(map[*peer]string)
			for _, other := range observers {
				before[other] = eventKinds(other, p.Name)
			}
			time.Sleep(2 * time.Minute)
			for _, other := range observers {
				require.Equal(t, before[other], eventKinds(other, p.Name), "%s about %s", other.Name, p.Name)
			}
			c.awaitConvergence(time.Minute)
		}
	})
}
