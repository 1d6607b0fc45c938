package memberlist

// This file tests the runtime rule: failure detection never waits for the application.

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// allCallbacks lists every callback of the application that a running node calls.
var allCallbacks = []string{
	"NodeMeta", "NotifyMsg", "GetBroadcasts", "LocalState", "MergeRemoteState", "NotifyEvent",
	"NotifyMerge", "NotifyAlive", "AckPayload", "NotifyPingComplete", "SelectNodes",
	"DisableTcpPingsForNode",
}

// forever is a callback duration that outlasts every test.
const forever = 24 * time.Hour

// slowApplication implements all delegates. Once armed, one of its callbacks becomes slow.
type slowApplication struct {
	callback string
	delay    time.Duration
	armed    atomic.Bool
	release  chan struct{} // closing it ends all calls
	version  atomic.Int64
}

func newSlowApplication(callback string, delay time.Duration) *slowApplication {
	return &slowApplication{callback: callback, delay: delay, release: make(chan struct{})}
}

func (a *slowApplication) install(cfg *Config) {
	cfg.Delegate, cfg.Events, cfg.Merge, cfg.Alive, cfg.Ping = a, a, a, a, a
	cfg.DisableTcpPingsForNode = func(string) bool { a.run("DisableTcpPingsForNode"); return false }
	if a.callback == "SelectNodes" {
		cfg.NodeSelection = a
	}
}

func (a *slowApplication) run(callback string) {
	if callback == a.callback && a.armed.Load() {
		select {
		case <-time.After(a.delay):
		case <-a.release:
		}
	}
}

func (a *slowApplication) NodeMeta(int) []byte {
	a.run("NodeMeta")
	return fmt.Append(nil, a.version.Add(1))
}

func (a *slowApplication) GetBroadcasts(int, int) [][]byte {
	a.run("GetBroadcasts")
	return [][]byte{[]byte("text")}
}

func (a *slowApplication) SelectNodes(all []*NodeState) ([]*NodeState, *NodeState) {
	a.run("SelectNodes")
	return all, nil
}

func (a *slowApplication) NotifyPingComplete(*Node, time.Duration, []byte) {
	a.run("NotifyPingComplete")
}

func (a *slowApplication) NotifyMsg([]byte)              { a.run("NotifyMsg") }
func (a *slowApplication) LocalState(bool) []byte        { a.run("LocalState"); return []byte("state") }
func (a *slowApplication) MergeRemoteState([]byte, bool) { a.run("MergeRemoteState") }
func (a *slowApplication) NotifyJoin(*Node)              { a.run("NotifyEvent") }
func (a *slowApplication) NotifyLeave(*Node)             { a.run("NotifyEvent") }
func (a *slowApplication) NotifyUpdate(*Node)            { a.run("NotifyEvent") }
func (a *slowApplication) NotifyMerge([]*Node) error     { a.run("NotifyMerge"); return nil }
func (a *slowApplication) NotifyAlive(*Node) error       { a.run("NotifyAlive"); return nil }
func (a *slowApplication) AckPayload() []byte            { a.run("AckPayload"); return []byte("payload") }

// exercise makes the nodes use the callbacks that an idle cluster does not call.
func exercise(nodes []*Memberlist) {
	for i, m := range nodes {
		go m.UpdateNode(time.Second)
		go m.Join([]string{nodes[(i+1)%len(nodes)].LocalNode().Address()})
	}
}

// awaitDetection shuts the last node down, and returns how long it takes until no survivor lists
// it. It fails the test if a survivor drops another survivor, before or after the crash.
func awaitDetection(t *testing.T, nodes []*Memberlist, crashAfter, poll time.Duration) time.Duration {
	t.Helper()
	survivors, victim := nodes[:len(nodes)-1], nodes[len(nodes)-1]
	watch := func(limit time.Duration) (detected bool) {
		for start := time.Now(); !detected && time.Since(start) < limit; time.Sleep(poll) {
			detected = true
			for _, m := range survivors {
				detected = detected && m.Member(victim.LocalNode().Name) == nil
				for _, peer := range survivors {
					if name := peer.LocalNode().Name; m.Member(name) == nil {
						t.Fatalf("%s declared the healthy node %s dead", m.LocalNode().Name, name)
					}
				}
			}
		}
		return detected
	}
	require.False(t, watch(crashAfter), "the victim was declared dead while it was running")
	go victim.Shutdown() // which waits briefly for a slow callback
	return duration(func() { require.True(t, watch(2*time.Minute), "the crash was not detected") })
}

// Any callback may take from 50 ms to forever, on one node or on all. A crash is still detected
// within twice the usual time, and no healthy node is declared dead.
func TestDetectionDoesNotDependOnCallbacks(t *testing.T) {
	// With instant callbacks, the LAN preset needs up to two probe intervals to suspect a member
	// of so small a cluster, and then the minimum suspicion timeout of 4 s.
	const usual = 6 * time.Second
	delays := []time.Duration{50 * time.Millisecond, 150 * time.Millisecond, 450 * time.Millisecond, 2 * time.Second, 15 * time.Second, forever}
	transports := map[string]func(*testing.T) func(*Config){
		"mock":   func(*testing.T) func(*Config) { return func(*Config) {} },
		"custom": func(*testing.T) func(*Config) { return ownTransport },
		"TLS": func(t *testing.T) func(*Config) {
			network := newTLSNet(t)
			return func(cfg *Config) { cfg.Transport = network.open(cfg.Name) }
		},
	}
	for _, transport := range slices.Sorted(maps.Keys(transports)) {
		for _, callback := range allCallbacks {
			for run := range runs(1, 2*len(delays)) {
				t.Run(fmt.Sprint(transport, "/", callback, "/", run), func(t *testing.T) {
					inBubble(t, func(t *testing.T) {
						c := newMesh(t)
						rng := rand.New(rand.NewPCG(c.seed, 0))
						size, delay := 2+rng.IntN(5), delays[rng.IntN(len(delays))]
						onlyFirst, noTCPPings := rng.IntN(4) == 0, rng.IntN(3) == 0
						t.Logf("%d nodes, delay %v, only the first slow: %v, no TCP pings: %v", size, delay, onlyFirst, noTCPPings)
						app := newSlowApplication(callback, delay)
						defer close(app.release)
						nodes := c.grow(size, transports[transport](t), func(cfg *Config) {
							cfg.DisableTcpPings = noTCPPings
							if onlyFirst && cfg.Name != "n1" {
								newSlowApplication("", 0).install(cfg)
							} else {
								app.install(cfg)
							}
						})
						app.armed.Store(true)
						exercise(nodes)
						crashAfter := time.Duration(rng.Int64N(int64(35 * time.Second)))
						if callback == "AckPayload" || callback == "GetBroadcasts" {
							// Until each peer has acked again, a node allows for hashicorp/memberlist
							// peers, which these two callbacks slow down.
							crashAfter += time.Minute
						}
						require.LessOrEqual(t, awaitDetection(t, nodes, crashAfter, 100*time.Millisecond), 2*usual)
					})
				})
			}
		}
	}
}

// A cluster without hashicorp/memberlist nodes keeps retransmitting pings and probing indirectly
// while AckPayload is slow, so it suspects a crashed member as soon as it usually does.
func TestDetectionIsNotDelayedByASlowAckPayload(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		app := newSlowApplication("AckPayload", 2*time.Second)
		defer close(app.release)
		nodes := newMesh(t).grow(5, app.install, func(cfg *Config) { cfg.DisableTcpPings = true })
		app.armed.Store(true)
		time.Sleep(2 * time.Minute)
		go nodes[4].Shutdown()
		within(t, 3*time.Second, "n5 is suspected", func() bool { return knowing(nodes[:4], "n5", StateSuspect) > 0 })
	})
}

// Real sockets cannot run in virtual time, so this test checks only that the crash is detected.
func TestDetectionOverUDPWithBlockedCallbacks(t *testing.T) {
	t.Parallel()
	var clusters [][]*Memberlist
	for _, callback := range allCallbacks {
		app := newSlowApplication(callback, forever)
		defer close(app.release)
		var nodes []*Memberlist
		for i := range 3 {
			cfg := loopback(fmt.Sprint(callback, i))
			cfg.Label, cfg.ProbeInterval, cfg.ProbeTimeout = callback, 300*time.Millisecond, 150*time.Millisecond
			app.install(cfg)
			m := createOnLoopback(t, cfg)
			for _, peer := range nodes {
				_, err := m.Join([]string{peer.LocalNode().Address()})
				require.NoError(t, err)
			}
			nodes = append(nodes, m)
		}
		within(t, waitLimit, "all have joined", func() bool { return whole(nodes) })
		app.armed.Store(true)
		exercise(nodes)
		clusters = append(clusters, nodes)
	}
	done := make(chan struct{})
	for i, nodes := range clusters {
		go func() {
			t.Run(allCallbacks[i], func(t *testing.T) { awaitDetection(t, nodes, 500*time.Millisecond, 20*time.Millisecond) })
			done <- struct{}{}
		}()
	}
	for range clusters {
		<-done
	}
}

// A callback that blocks its lane is reported once per node, and membership updates still spread.
func TestBlockedCallbackIsLogged(t *testing.T) {
	for _, callback := range []string{"AckPayload", "GetBroadcasts", "SelectNodes"} {
		t.Run(callback, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				app, lines := newSlowApplication(callback, forever), new(logLines)
				defer close(app.release)
				nodes := newMesh(t).grow(5, app.install, func(cfg *Config) { cfg.LogOutput = lines })
				app.armed.Store(true)
				time.Sleep(time.Minute)
				requireLen(t, lines.with("has not returned for 10s"), 5)
				require.NoError(t, nodes[0].UpdateNode(time.Second))
			})
		})
	}
}
