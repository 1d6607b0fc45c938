package dropin

// This file has the helpers that the package's tests share.

import (
	"hash/crc32"
	"net"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist/compare/internal/node"
	"github.com/memberlist/memberlist/compare/internal/simnet"
)

// logBuffer collects log lines.
type logBuffer = node.Log

// simTransport is an application's custom transport on the simulated network, for tests in virtual
// time.
type simTransport = simnet.Transport[memberlist.Packet, memberlist.Address]

func newSimTransport(network *simnet.Network, addr string) *simTransport {
	return simnet.NewTransport[memberlist.Packet, memberlist.Address](network.Listen(netip.MustParseAddrPort(addr)), false, false)
}

// bufferTracker retains the buffers that pass between the library and a transport, to check that
// they are not modified afterwards.
type bufferTracker struct {
	mu   sync.Mutex
	bufs [][]byte
	sums []uint32
}

func (k *bufferTracker) track(buf []byte) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.bufs, k.sums = append(k.bufs, buf), append(k.sums, crc32.ChecksumIEEE(buf))
}

func (k *bufferTracker) requireUnchanged(t *testing.T) {
	t.Helper()
	k.mu.Lock()
	defer k.mu.Unlock()
	require.NotEmpty(t, k.bufs)
	for i, buf := range k.bufs {
		require.Equal(t, k.sums[i], crc32.ChecksumIEEE(buf), "buffer modified after it was handed over: %x", buf)
	}
}

// funcDelegate implements Delegate with optional functions. A callback whose function is nil does
// nothing.
type funcDelegate struct {
	notifyMsg     func([]byte)
	localState    func(join bool) []byte
	mergeState    func([]byte, bool)
	getBroadcasts func(overhead, limit int) [][]byte
	nodeMeta      func(limit int) []byte
}

func (h *funcDelegate) NodeMeta(limit int) []byte {
	if h.nodeMeta == nil {
		return nil
	}
	return h.nodeMeta(limit)
}

func (h *funcDelegate) NotifyMsg(b []byte) {
	if h.notifyMsg != nil {
		h.notifyMsg(b)
	}
}

func (h *funcDelegate) GetBroadcasts(overhead, limit int) [][]byte {
	if h.getBroadcasts == nil {
		return nil
	}
	return h.getBroadcasts(overhead, limit)
}

func (h *funcDelegate) LocalState(join bool) []byte {
	if h.localState == nil {
		return nil
	}
	return h.localState(join)
}

func (h *funcDelegate) MergeRemoteState(b []byte, join bool) {
	if h.mergeState != nil {
		h.mergeState(b, join)
	}
}

// eventFunc is an EventDelegate that is called with the kind "join", "leave" or "update".
type eventFunc func(kind string, n *memberlist.Node)

func (h eventFunc) NotifyJoin(n *memberlist.Node)   { h("join", n) }
func (h eventFunc) NotifyLeave(n *memberlist.Node)  { h("leave", n) }
func (h eventFunc) NotifyUpdate(n *memberlist.Node) { h("update", n) }

// waitFor polls a condition until it holds, and fails the test after limit.
func waitFor(t *testing.T, limit time.Duration, what string, holds func() bool) {
	t.Helper()
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for start := time.Now(); !holds(); <-tick.C {
		if time.Since(start) > limit {
			require.FailNow(t, "timed out after "+limit.String()+" waiting for: "+what)
		}
	}
}

func memberNames(m *memberlist.Memberlist) []string {
	var all []string
	for _, n := range m.Members() {
		all = append(all, n.Name)
	}
	slices.Sort(all)
	return all
}

// loopbackConfig returns a configuration for a node on real sockets: the local preset, with a port
// chosen by the operating system.
func loopbackConfig(name string, log *logBuffer) *memberlist.Config {
	cfg := memberlist.DefaultLocalConfig()
	cfg.Name, cfg.BindAddr, cfg.BindPort = name, "127.0.0.1", 0
	cfg.LogOutput = log
	return cfg
}

func create(t *testing.T, cfg *memberlist.Config) *memberlist.Memberlist {
	t.Helper()
	m, err := memberlist.Create(cfg)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, m.Shutdown()) })
	return m
}

// join makes the first node join the cluster of the second.
func join(t *testing.T, m, to *memberlist.Memberlist) {
	t.Helper()
	n, err := m.Join([]string{to.LocalNode().Address()})
	require.NoError(t, err)
	require.Equal(t, 1, n)
}

func udpAddr(n *memberlist.Node) net.Addr { return &net.UDPAddr{IP: n.Addr, Port: int(n.Port)} }

// newNetwork creates a simulated network in a synctest bubble. Tests call it first, so that its
// cleanup runs last, after the nodes have shut down. The cleanup lets their remaining timeouts
// expire, and then closes the network.
func newNetwork(t *testing.T) *simnet.Network {
	network := simnet.NewNetwork(simnet.Conditions{Latency: simnet.Fixed(time.Millisecond), SocketQueue: 4096}, 1)
	t.Cleanup(func() {
		time.Sleep(10 * time.Minute)
		network.Close()
	})
	return network
}
