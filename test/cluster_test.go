package test

// This file tests the life cycle of a whole cluster.

import (
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

func TestClusterConvergesAndDetectsCrash(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		events := new(eventRecorder)
		c.start("n1", func(cfg *memberlist.Config) { cfg.Events = events })
		for i := 2; i <= 5; i++ {
			join(t, c.start("n"+strconv.Itoa(i)), c.nodes[0])
		}
		eventually(t, 5*time.Second, "every node knows every other", func() bool {
			return !slices.ContainsFunc(c.nodes, func(m *memberlist.Memberlist) bool { return m.NumMembers() != 5 })
		})
		require.ElementsMatch(t, []string{"join n1", "join n2", "join n3", "join n4", "join n5"}, events.take())

		require.NoError(t, c.nodes[4].Shutdown())
		eventually(t, 30*time.Second, "every node sees n5 as dead", func() bool {
			return !slices.ContainsFunc(c.nodes[:4], func(m *memberlist.Memberlist) bool {
				return !sees(m, "n5", memberlist.StateDead)
			})
		})
		require.Equal(t, []string{"leave n5"}, events.take())
		for _, m := range c.nodes[:4] {
			require.Equal(t, []string{"n1", "n2", "n3", "n4"}, memberNames(m))
		}
	})
}

func TestCreateInitializesLocalNode(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		m := c.start("n1", func(cfg *memberlist.Config) { cfg.ProtocolVersion = 3 })
		require.EqualValues(t, 3, m.ProtocolVersion())
		require.Zero(t, m.GetHealthScore())
		n := m.LocalNode()
		require.Equal(t, "n1", n.Name)
		require.Equal(t, []uint8{1, 5, 3}, []uint8{n.PMin, n.PMax, n.PCur})
		require.Same(t, n, m.Members()[0])
	})
}

// A callback that was blocked during Shutdown may return later. No other callback starts after
// that, so the application can release the resources that its callbacks use.
func TestShutdownPreventsNewCallbacks(t *testing.T) {
	for name, join := range map[string]func(m, other *memberlist.Memberlist) error{
		"on the joiner": func(m, other *memberlist.Memberlist) error {
			_, err := m.Join([]string{other.LocalNode().Address()})
			return err
		},
		"on the seed": func(m, other *memberlist.Memberlist) error {
			_, err := other.Join([]string{m.LocalNode().Address()})
			return err
		},
	} {
		for _, callback := range []string{
			"NotifyMerge", "NotifyAlive", "LocalState", "NotifyChange", "NotifyMsg", "GetBroadcasts",
		} {
			t.Run(callback+" "+name, func(t *testing.T) {
				runCluster(t, func(t *testing.T, c *cluster) {
					h := &blockingCallbacks{name: callback, entered: make(chan struct{}), release: make(chan struct{})}
					m := c.start("n1", h.configure)
					other := c.start("n2", func(cfg *memberlist.Config) {
						cfg.Delegate = &delegateFuncs{localState: func(bool) []byte { return []byte("state") }}
					})
					h.armed.Store(true)
					go func() { _ = join(m, other); _ = other.SendReliable(m.LocalNode(), []byte("x")) }()
					<-h.entered
					require.NoError(t, m.Shutdown())
					h.numCalls.Store(0)
					close(h.release)
					synctest.Wait()
					require.Zero(t, h.numCalls.Load(), "callbacks started after Shutdown")
				})
			})
		}
	}
}

// blockingCallbacks implements the delegates' callbacks. Once armed, it blocks in the first call of
// the named callback.
type blockingCallbacks struct {
	name             string
	armed            atomic.Bool
	entered, release chan struct{}
	numCalls         atomic.Int32 // callbacks that have started
}

func (h *blockingCallbacks) begin(name string) {
	h.numCalls.Add(1)
	if name == h.name && h.armed.Swap(false) {
		close(h.entered)
		<-h.release
	}
}

func (h *blockingCallbacks) configure(cfg *memberlist.Config) {
	cfg.GossipBurst = 1
	cfg.Merge = mergeFunc(func([]*memberlist.Node) error { h.begin("NotifyMerge"); return nil })
	cfg.Alive = aliveFunc(func(*memberlist.Node) error { h.begin("NotifyAlive"); return nil })
	cfg.Ping = &pingFuncs{
		payload:  func() []byte { h.begin("AckPayload"); return nil },
		complete: func(*memberlist.Node, time.Duration, []byte) { h.begin("NotifyPingComplete") },
	}
	cfg.Events = h
	cfg.Delegate = &delegateFuncs{
		notifyMsg:        func([]byte) { h.begin("NotifyMsg") },
		getBroadcasts:    func(int, int) [][]byte { h.begin("GetBroadcasts"); return nil },
		localState:       func(bool) []byte { h.begin("LocalState"); return nil },
		mergeRemoteState: func([]byte, bool) { h.begin("MergeRemoteState") },
	}
}

func (h *blockingCallbacks) NotifyJoin(*memberlist.Node)    { h.begin("NotifyJoin") }
func (h *blockingCallbacks) NotifyLeave(*memberlist.Node)   { h.begin("NotifyLeave") }
func (h *blockingCallbacks) NotifyUpdate(*memberlist.Node)  { h.begin("NotifyUpdate") }
func (h *blockingCallbacks) NotifyChange(memberlist.Change) { h.begin("NotifyChange") }
