package interop_test

// This file tests mixed clusters on real sockets.

import (
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/compare/internal/node"
)

// TestSockets runs two nodes of each library on loopback with UDP and TCP. The nodes of this
// library share their ports with an HTTP server. The test covers every security mode, and the
// protocol versions whose encodings differ (1 and any other). With -short it covers only a few
// settings.
func TestSockets(t *testing.T) {
	all := []setting{
		{securityModes[0], [2]uint8{2, 2}, [2]bool{true, true}},
		{securityModes[5], [2]uint8{5, 1}, [2]bool{true, false}},
	}
	if !testing.Short() {
		all = nil
		for _, d := range securityModes {
			for _, protocols := range [][2]uint8{{1, 1}, {2, 2}, {5, 5}, {5, 1}} {
				all = append(all, setting{d, protocols, [2]bool{true, true}}, setting{d, protocols, [2]bool{false, true}})
			}
		}
	}
	for i, s := range all {
		t.Run(s.String(), func(t *testing.T) {
			t.Parallel()
			runSocketLifecycle(t, s, i)
		})
	}
}

// sharePortWithHTTP makes a node of this library share its port with an HTTP server that always
// responds with 404.
func sharePortWithHTTP(t *testing.T, config *memberlist.Config) {
	transport, err := memberlist.NewNetTransport(&memberlist.NetTransportConfig{
		BindAddrs: []string{config.BindAddr}, BindPort: config.BindPort, Logger: log.New(io.Discard, "", 0),
	})
	require.NoError(t, err)
	config.Transport = transport
	go http.Serve(transport.Listener(), http.NotFoundHandler())
}

// freePort returns a port that is currently free. All nodes of a test use the same port on
// different loopback addresses, because protocol version 1 assumes that every node uses the local
// node's port.
func freePort(t *testing.T, ip string) int {
	l, err := net.Listen("tcp", net.JoinHostPort(ip, "0"))
	require.NoError(t, err)
	defer l.Close()
	return l.Addr().(*net.TCPAddr).Port
}

func runSocketLifecycle(t *testing.T, s setting, index int) {
	c := newCluster(t)
	defer func() {
		for _, p := range c.running() {
			c.kill(p)
		}
		c.Stop()
	}()
	ip := func(i int) string { return fmt.Sprintf("127.%d.%d.1", 10+index, i) }
	bind := freePort(t, ip(0))
	for i, name := range []string{"a1", "b1", "a2", "b2"} {
		side := i % 2
		opts := s.options(side, name)
		opts.Preset, opts.BindAddr, opts.BindPort = "local", ip(i), bind
		opts.ProbeInterval, opts.ProbeTimeout = time.Second, 500*time.Millisecond
		opts.TCPTimeout = 10 * time.Second // the machine may be busy
		if side == 1 {
			opts.Adjust = func(config any) { sharePortWithHTTP(t, config.(*memberlist.Config)) }
		}
		c.add([]node.Library{theirs, thisLibrary}[side], opts)
		if i > 0 {
			c.join(c.peers[i], c.peers[i-1])
		}
	}
	const timeout = 30 * time.Second
	c.awaitConvergence(timeout)
	for _, i := range []int{1, 3} {
		response, err := http.Get("http://" + net.JoinHostPort(ip(i), strconv.Itoa(bind)))
		require.NoError(t, err)
		require.Equal(t, http.StatusNotFound, response.StatusCode)
		require.NoError(t, response.Body.Close())
	}
	c.socketMessages(timeout)
	c.socketUpdate(timeout)
	for _, p := range c.running() {
		p.App.Broadcast("broadcast of " + p.Name)
	}
	c.waitFor(timeout, "broadcasts everywhere", func() bool {
		return every(c.running(), func(p *peer) bool { return p.App.Broadcasts() == len(c.peers) })
	})
	c.requireNoLeaves(nil)
	c.requireNoWarnings()
	c.socketCrashAndLeave(timeout)
}

// socketMessages checks that packets, streams and pings pass between all pairs of nodes.
func (c *cluster) socketMessages(timeout time.Duration) {
	c.t.Helper()
	for _, from := range c.running() {
		for _, to := range c.others(from) {
			small := fmt.Sprintf("small %s %s", from.Name, to.Name)
			packet := fmt.Sprintf("packet %s %s ", from.Name, to.Name) + strings.Repeat("x", 60000)
			stream := fmt.Sprintf("stream %s %s ", from.Name, to.Name) + strings.Repeat("y", 1<<20)
			require.NoError(c.t, from.SendBestEffort(to.Name, node.Direct(small)))
			require.NoError(c.t, from.SendBestEffort(to.Name, node.Direct(packet)))
			require.NoError(c.t, from.SendReliable(to.Name, node.Direct(stream)))
			c.waitFor(timeout, "messages from "+from.Name+" to "+to.Name, func() bool {
				return to.App.DirectCount(small) == 1 && to.App.DirectCount(packet) == 1 && to.App.DirectCount(stream) == 1
			})
			_, err := from.Ping(to.Name)
			require.NoError(c.t, err)
		}
	}
}

// socketUpdate changes the metadata of one node of each library, and waits until all peers have
// received it.
func (c *cluster) socketUpdate(timeout time.Duration) {
	c.t.Helper()
	for _, p := range c.peers[:2] {
		meta := strings.Repeat(p.Name, 256)
		p.App.SetMeta(meta)
		require.NoError(c.t, p.Update(timeout))
		c.waitFor(timeout, "new meta of "+p.Name, func() bool {
			return every(c.others(p), func(o *peer) bool {
				events := o.App.Events(p.Name)
				return events[len(events)-1].Node.Meta == meta
			})
		})
	}
}

// socketCrashAndLeave kills and restarts one node of each library, and then makes those two nodes
// leave.
func (c *cluster) socketCrashAndLeave(timeout time.Duration) {
	c.t.Helper()
	victims := c.peers[2:]
	for _, p := range victims {
		c.kill(p)
	}
	c.awaitConvergence(timeout)
	for i, p := range victims {
		c.start(p)
		c.join(p, c.peers[1-i])
	}
	c.awaitConvergence(timeout)
	for _, p := range victims {
		require.Equal(c.t, len(c.peers), p.App.Broadcasts(), "broadcasts sent before the restart")
		require.NoError(c.t, p.Leave(timeout))
		c.kill(p)
		c.awaitConvergence(timeout)
	}
}
