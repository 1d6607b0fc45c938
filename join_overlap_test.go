package memberlist

// This file tests a leave or a metadata update that overlaps a slow push/pull with a seed.

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// slowJoin is a node that has one peer and joins a further node, the seed, over a slow link.
type slowJoin struct {
	joiner, peer, seed *Memberlist
	meta               atomic.Pointer[[]byte] // the joiner's metadata
}

func (j *slowJoin) setMeta(text string) {
	meta := []byte(text)
	j.meta.Store(&meta)
}

func (j *slowJoin) leave() error { return j.joiner.Leave(5 * time.Second) }

func (j *slowJoin) update() error {
	j.setMeta("new")
	return j.joiner.UpdateNode(5 * time.Second)
}

// overlapSlowJoin runs a Join in which each push/pull takes 8 s, and calls change a second into the
// last push/pull, which after a partition is the second. It waits for Join to return.
func overlapSlowJoin(
	t *testing.T, pushPullInterval time.Duration, afterPartition bool, change func(*slowJoin) error,
) *slowJoin {
	const keptFor = 2 * time.Minute // the tombstones neither expire nor are recent during the Join
	configure := func(cfg *Config) {
		cfg.EnableCompression = false
		cfg.GossipToTheDeadTime = keptFor
		cfg.ReconnectInterval = 0
		cfg.PushPullInterval = pushPullInterval
	}
	j := new(slowJoin)
	j.setMeta("old")
	state := make([]byte, 100e3)
	var numPushPulls atomic.Int32
	delegate := &hookDelegate{
		meta: func() []byte { return *j.meta.Load() },
		local: func(join bool) []byte {
			if !join {
				return nil
			}
			numPushPulls.Add(1)
			return state
		},
	}
	c := newTestCluster(t)
	j.peer = c.addNode("peer", configure)
	j.seed = c.addNode("seed", configure)
	j.joiner = c.addNode("joiner", configure, withLinkRate(100e3), func(cfg *Config) { cfg.Delegate = delegate })
	joinNode(t, j.joiner, j.peer)
	numExpected := int32(1)
	if afterPartition {
		joinNode(t, j.seed, j.peer)
		time.Sleep(5 * time.Second)
		c.network.Partition([]string{"seed"})
		time.Sleep(3 * keptFor / 2)
		c.network.Heal()
		numExpected = 2
	}

	numPushPulls.Store(0)
	var join sync.WaitGroup
	defer join.Wait()
	join.Go(func() {
		_, err := j.joiner.Join([]string{j.seed.LocalNode().Address()})
		assert.NoError(t, err)
	})
	waitUntil(t, time.Minute, "the last push/pull begins", func() bool { return numPushPulls.Load() == numExpected })
	time.Sleep(time.Second)
	require.NoError(t, change(j))
	return j
}

// joinerMetaOn returns the metadata with which m lists the joiner, or "" if m does not list it.
func joinerMetaOn(m *Memberlist) string {
	if n := m.Member("joiner"); n != nil {
		return string(n.Meta)
	}
	return ""
}

// This test reproduces a stated limit. A push/pull carries the member list from when it began, and
// the gossip of a later change can end before the seed becomes a member. Only a further state
// exchange then brings the change to the seed.
func TestJoinOverlappingChangeReachesSeedOnlyThroughAntiEntropy(t *testing.T) {
	t.Parallel()
	for name, run := range map[string]struct {
		change   func(*slowJoin) error
		wantMeta string
	}{
		"Leave":      {(*slowJoin).leave, ""},
		"UpdateNode": {(*slowJoin).update, "new"},
	} {
		for _, afterPartition := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s/afterPartition=%t", name, afterPartition), func(t *testing.T) {
				runBubble(t, func(t *testing.T) {
					j := overlapSlowJoin(t, DefaultLANConfig().PushPullInterval, afterPartition, run.change)
					waitUntil(t, 10*time.Second, "the seed has merged and sees the change", func() bool {
						return j.seed.Member("peer") != nil && joinerMetaOn(j.seed) == run.wantMeta
					})
				})
				runBubble(t, func(t *testing.T) {
					j := overlapSlowJoin(t, 0, afterPartition, run.change)
					time.Sleep(time.Minute)
					require.Equal(t, run.wantMeta, joinerMetaOn(j.peer))
					require.Equal(t, "old", joinerMetaOn(j.seed), "the limit no longer exists; remove it from guarantees.md")
					require.NoError(t, j.joiner.Shutdown())
					waitUntil(t, time.Minute, "the seed detects the shutdown", func() bool { return joinerMetaOn(j.seed) == "" })
				})
			})
		}
	}
}
