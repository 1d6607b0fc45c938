package memberlist

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// twoClusters are clusters without labels on one network. The names of their nodes begin with a
// and b, except x, which is in a.
type twoClusters struct {
	*mesh
	a, x, b *Memberlist
}

func newTwoClusters(t *testing.T, run int) *twoClusters {
	c := &twoClusters{mesh: newMesh(t)}
	c.network.Seed(uint64(run))
	c.network.SetLatency(time.Millisecond, time.Millisecond)
	c.a, c.x, c.b = c.node("a1"), c.node("x"), c.node("b1")
	joinNode(t, c.x, c.a)
	joinNode(t, c.node("a2"), c.a)
	joinNode(t, c.node("b2"), c.b)
	time.Sleep(10*time.Second + time.Duration(run)*137*time.Millisecond)
	return c
}

// reuse ends x and starts a node of b at its address after a time. Cluster a cannot reach it before it has
// joined b: nothing would tell it from the old node then.
func (c *twoClusters) reuse(name string, after time.Duration) {
	require.NoError(c.t, c.x.Shutdown())
	time.Sleep(after)
	cfg := c.config(name)
	cfg.Transport = c.endpointAt(c.x.LocalNode().Address(), name)
	c.network.Partition([]string{"a1", "a2"}, []string{name, "b1", "b2"})
	joinNode(c.t, c.start(cfg), c.b)
	c.network.Heal()
}

// stayApart checks for two minutes that no member of b is one of a.
func (c *twoClusters) stayApart(run ...any) {
	c.t.Helper()
	for range 120 {
		time.Sleep(time.Second)
		require.False(c.t, slices.ContainsFunc(memberNames(c.b), func(name string) bool { return strings.HasPrefix(name, "a") }), run...)
		require.False(c.t, slices.ContainsFunc(memberNames(c.a), func(name string) bool { return strings.HasPrefix(name, "b") }), run...)
	}
}

// The address of a node that died belongs to a node of another cluster now. News of the first
// cluster do not get there (W16, W18).
func TestAddressOfADeadNodeGoesToAnotherCluster(t *testing.T) {
	t.Parallel()
	for _, after := range []time.Duration{500 * time.Millisecond, 5 * time.Second, 20 * time.Second} {
		for run := range runs(5, 200) {
			bubble(t, func(t *testing.T) {
				c := newTwoClusters(t, run)
				c.reuse("b3", after)
				joinNode(t, c.node("a3"), c.a)
				c.stayApart("after %v, run %d", after, run)
				require.Equal(t, 3, c.a.NumMembers())
				require.Equal(t, 3, c.b.NumMembers())
			})
		}
	}
}

// The new node has the dead one's name as well, as in two namespaces with the same stateful set.
// The search finds it, but asks it for its members first.
func TestNameAndAddressOfADeadNodeGoToAnotherCluster(t *testing.T) {
	t.Parallel()
	for _, after := range []time.Duration{15 * time.Second, 5 * time.Minute} {
		for run := range runs(5, 200) {
			bubble(t, func(t *testing.T) {
				c := newTwoClusters(t, run)
				c.reuse("x", after)
				joinNode(t, c.node("a3"), c.a)
				c.stayApart("after %v, run %d", after, run)
			})
		}
	}
}

// The address of a remembered peer belongs to another cluster now. The peer itself is found when
// it is back.
func TestAddressOfAPeerGoesToAnotherCluster(t *testing.T) {
	for _, name := range []string{"x", "dc1/x"} {
		bubble(t, func(t *testing.T) {
			c := newMesh(t)
			remember := func(cfg *Config) { cfg.PeersFile = filepath.Join(t.TempDir(), "peers") }
			file := c.config("a")
			remember(file)
			a, x := c.start(file), c.node(name)
			joinNode(t, x, a)
			time.Sleep(20 * time.Second)
			require.NoError(t, a.Shutdown())
			require.NoError(t, x.Shutdown())

			start := func(name string, at *Memberlist) *Memberlist {
				cfg := c.config(name)
				cfg.Transport = c.endpointAt(at.LocalNode().Address(), name)
				return c.start(cfg)
			}
			b := start("b", x)
			joinNode(t, c.node("b2"), b)
			again := c.config("a")
			again.PeersFile = file.PeersFile
			a = c.start(again)
			time.Sleep(2 * time.Minute)
			require.Equal(t, []string{"a"}, memberNames(a), name)
			require.Equal(t, 2, b.NumMembers())

			require.NoError(t, b.Shutdown())
			time.Sleep(time.Minute) // b2 makes no exchange at that address any more
			x = start(name, b)
			within(t, time.Minute, fmt.Sprint(name, " is back"), func() bool { return a.NumMembers() == 2 && x.NumMembers() == 2 })
		})
	}
}

// A lost node that has only members that are new here belongs to this cluster, if that has a label: a partition has lasted
// long.
func TestLabelTellsThatALostNodeIsStillInTheCluster(t *testing.T) {
	for _, label := range []string{"", "mine"} {
		bubble(t, func(t *testing.T) {
			c := newMesh(t)
			labelled := func(cfg *Config) { cfg.Label = label }
			a, b := c.node("a", labelled), c.node("b", labelled)
			joinNode(t, c.node("a2", labelled), a)
			joinNode(t, c.node("b2", labelled), b)
			a.exchanges.welcomeBack(b.LocalNode())
			time.Sleep(10 * time.Second)
			require.Equal(t, label != "", whole(c.nodes))
		})
	}
}

// The steps of docs/security.md introduce a label, or change it, without parting the cluster, with and without keys.
func TestLabelIsIntroducedStepByStep(t *testing.T) {
	t.Parallel()
	for _, key := range [][]byte{nil, make([]byte, 16)} {
		var steps []func(*Config)
		for _, step := range []struct {
			label string
			skip  bool
		}{{"", true}, {"shop", true}, {"shop", false}, {"shop", true}, {"shop-2", true}, {"shop-2", false}} {
			steps = append(steps, func(cfg *Config) {
				cfg.SecretKey, cfg.Label, cfg.SkipInboundLabelCheck = key, step.label, step.skip
			})
		}
		restartStepByStep(t, func(cfg *Config) { cfg.SecretKey = key }, steps)
	}
}

// So do those that introduce encryption.
func TestEncryptionIsIntroducedStepByStep(t *testing.T) {
	t.Parallel()
	var steps []func(*Config)
	for _, step := range []struct{ outgoing, incoming bool }{{false, false}, {true, false}, {true, true}} {
		steps = append(steps, func(cfg *Config) {
			cfg.SecretKey, cfg.GossipVerifyOutgoing, cfg.GossipVerifyIncoming = make([]byte, 16), step.outgoing, step.incoming
		})
	}
	restartStepByStep(t, func(*Config) {}, steps)
}

// restartStepByStep restarts all nodes of a cluster for each step, one after the other. All have to list all.
func restartStepByStep(t *testing.T, first func(*Config), steps []func(*Config)) {
	bubble(t, func(t *testing.T) {
		c := newMesh(t)
		c.grow(4, first)
		for _, step := range steps {
			for i := range c.nodes {
				joinNode(t, c.restart(i, step), c.nodes[(i+1)%len(c.nodes)])
				for range 40 {
					time.Sleep(time.Second)
					for _, m := range c.nodes {
						require.Equal(t, len(c.nodes), m.NumMembers())
					}
				}
			}
		}
	})
}
