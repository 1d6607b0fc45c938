package test

// This file sends many short-lived visitors through one resident on loopback sockets. It covers
// what virtual time cannot: NetTransport, TLSTransport and file descriptors. It needs Linux, where
// all of 127.0.0.0/8 is loopback and /proc lists the descriptors.

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

const (
	numSocketRounds    = 3
	visitsPerRound     = 500
	maxExtraGoroutines = 4 // goroutines that the resident starts on first use

	// maxHeapPerVisit is the number of bytes by which a visit after the first round may grow the
	// heap. It allows for what grows in steps with the peak load and never shrinks: the runtime's
	// records of goroutines, and the capacity of maps and queues.
	maxHeapPerVisit = 200
)

// The test is not parallel, because it measures the whole process.
func TestUptimeOnSockets(t *testing.T) {
	skipUnlessUptime(t)
	t.Logf("replay with: go test ./test -v -cpu 1 -timeout 2h -run '^%s$' -uptime", t.Name())
	t.Run("UDP", func(t *testing.T) {
		withKey := func(number int) option {
			return func(cfg *memberlist.Config) { cfg.SecretKey = numberedSecretKey(number) }
		}
		checkSocketChurn(t, withKey(1), withKey(2))
	})
	t.Run("TLS", func(t *testing.T) {
		withNewCA := func() option {
			certs := selfSignedTLS(t)
			return func(cfg *memberlist.Config) { cfg.TLS = &memberlist.TLSTransportConfig{TLS: certs} }
		}
		checkSocketChurn(t, withNewCA(), withNewCA())
	})
}

// checkSocketChurn checks that descriptors and goroutines return to their idle numbers after each
// round, and that the heap levels off after the first round.
func checkSocketChurn(t *testing.T, credentials, wrongCredentials option) {
	c := &socketChurn{t: t, credentials: credentials, wrongCredentials: wrongCredentials}
	c.resident = createNode(t, socketChurnConfig("resident", 0), credentials, withAliveRule(rejectUnwanted))
	idleDescriptors := countDescriptors(t)
	idleGoroutines := runtime.NumGoroutine()
	t.Logf("before any visit: %d descriptors, %d goroutines", idleDescriptors, idleGoroutines)

	var heapBytes []int
	for range numSocketRounds {
		c.runRound()
		waitUntil(t, waitLimit, "the descriptors are closed", func() bool {
			return countDescriptors(t) <= idleDescriptors
		})
		waitUntil(t, waitLimit, "the goroutines have ended", func() bool {
			return runtime.NumGoroutine() <= idleGoroutines+maxExtraGoroutines
		})
		heapBytes = append(heapBytes, liveHeap())
		t.Logf("after %d visits, of which %d joined: %d descriptors, %d goroutines, heap %d kB",
			c.numVisits, c.numJoined.Load(), countDescriptors(t), runtime.NumGoroutine(), liveHeap()/1000)
	}

	// A fifth of the visitors are rejected, and on a busy machine the Join of others can time out.
	require.Greater(t, int(c.numJoined.Load()), c.numVisits/2, "too few visitors have joined")
	growth := heapBytes[numSocketRounds-1] - heapBytes[0]
	require.Less(t, growth/(c.numVisits-visitsPerRound), maxHeapPerVisit, "bytes of heap per visit")
}

// countDescriptors returns the number of open file descriptors of the process.
func countDescriptors(t *testing.T) int {
	open, err := os.ReadDir("/proc/self/fd")
	require.NoError(t, err)
	return len(open)
}

// socketChurnConfig returns a configuration for a numbered loopback host. Its timers are short, so
// that the resident forgets a visitor within seconds.
func socketChurnConfig(name string, number int) *memberlist.Config {
	cfg := loopbackConfig(name)
	cfg.BindAddr = netip.AddrFrom4([4]byte{127, 1, byte(number >> 8), byte(number)}).String()
	cfg.Label = "uptime"
	cfg.Delegate = new(hookDelegate)
	cfg.TCPTimeout = 2 * time.Second
	cfg.ProbeInterval = 40 * time.Millisecond
	cfg.ProbeTimeout = 20 * time.Millisecond
	cfg.GossipInterval = 10 * time.Millisecond
	cfg.GossipToTheDeadTime = 300 * time.Millisecond
	cfg.PushPullInterval = time.Second
	cfg.ReconnectInterval = 200 * time.Millisecond
	cfg.ReconnectTimeout = 2 * time.Second
	return cfg
}

// socketChurn is a resident and its visitors.
type socketChurn struct {
	t                *testing.T
	resident         *memberlist.Memberlist
	credentials      option // gives a node the cluster's key or certificate
	wrongCredentials option // gives a node the key or certificate of another cluster
	numVisits        int
	numJoined        atomic.Int64
}

// socketVisitKind is what a visitor on sockets does.
type socketVisitKind int

const (
	visitorLeaves socketVisitKind = iota
	visitorCrashes
	visitorHangs // its port accepts connections, but nothing responds
	visitorIsUnwanted
	visitorHasWrongCredentials
)

// socketVisitBatch lists the visits that run concurrently.
var socketVisitBatch = []socketVisitKind{
	visitorLeaves, visitorLeaves, visitorLeaves, visitorLeaves, visitorLeaves,
	visitorCrashes, visitorCrashes, visitorHangs, visitorIsUnwanted, visitorHasWrongCredentials,
}

// runRound runs visitsPerRound visits, and waits until the resident has forgotten them.
func (c *socketChurn) runRound() {
	for range visitsPerRound / len(socketVisitBatch) {
		var visits sync.WaitGroup
		for _, kind := range socketVisitBatch {
			c.numVisits++
			number := c.numVisits
			visits.Go(func() { c.runVisit(number, kind) })
		}
		visits.Wait()
		waitUntil(c.t, waitLimit, "the resident lists few visitors", func() bool {
			return c.resident.NumMembers() <= 2*len(socketVisitBatch)
		})
	}
	waitUntil(c.t, waitLimit, "the resident has forgotten the visitors", func() bool {
		return len(c.resident.Snapshot()) == 1 && len(c.resident.Lost()) == 0
	})

	// A TLSTransport remembers a failed dial for up to 15 s, which would add to the measured heap.
	time.Sleep(16 * time.Second)
}

// runVisit runs one visitor from its start to its end. It ignores the errors of calls that can time
// out on a busy machine, because a failed call must not leak anything either.
func (c *socketChurn) runVisit(number int, kind socketVisitKind) {
	visitor, err := memberlist.Create(c.visitorConfig(number, kind))
	if !assert.NoError(c.t, err) {
		return
	}
	defer func() { _ = visitor.Shutdown() }()
	_, err = visitor.Join(addresses(c.resident))
	if err != nil || kind == visitorIsUnwanted {
		return
	}
	c.numJoined.Add(1)

	node := visitor.LocalNode()
	_ = c.resident.SendReliable(node, []byte("hello"))
	_, _ = c.resident.Ping(node.Name, udpAddr(node))
	if kind == visitorLeaves {
		_ = visitor.Leave(time.Second)
	}
	assert.NoError(c.t, visitor.Shutdown())
	if kind == visitorHangs {
		c.listenWithoutAccepting(node.Address())
	}
	_ = c.resident.SendBestEffort(node, []byte("too late"))
}

// visitorConfig gives a visitor a new IP address with the resident's port. No other process can
// then bind that port on all addresses, so what the resident sends to former visitors stays within
// the test.
func (c *socketChurn) visitorConfig(number int, kind socketVisitKind) *memberlist.Config {
	cfg := socketChurnConfig(fmt.Sprint("visitor-", number), number)
	cfg.BindPort = int(c.resident.LocalNode().Port)
	cfg.AdvertisePort = cfg.BindPort
	if kind == visitorIsUnwanted {
		cfg.Name = unwantedPrefix + cfg.Name
	}
	if kind == visitorHasWrongCredentials {
		c.wrongCredentials(cfg)
	} else {
		c.credentials(cfg)
	}
	return cfg
}

// listenWithoutAccepting holds a TCP port for longer than TCPTimeout.
func (c *socketChurn) listenWithoutAccepting(addr string) {
	listener, err := net.Listen("tcp", addr)
	if assert.NoError(c.t, err) {
		time.AfterFunc(3*time.Second, func() { _ = listener.Close() })
	}
}
