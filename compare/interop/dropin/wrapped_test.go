package dropin

// This file tests a transport that wraps NetTransport.

import (
	"log"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/stretchr/testify/require"
)

// scramblingTransport wraps a NetTransport. It scrambles outgoing packets and unscrambles incoming
// ones, like an application that adds its own encryption or tags. It retains the incoming packets,
// to check that they are not modified afterwards.
type scramblingTransport struct {
	*memberlist.NetTransport
	bufferTracker
	packets     chan *memberlist.Packet
	sent        atomic.Int64
	numUnmarked atomic.Int64 // packets received without scrambleMark
}

const scrambleMark = 0xa5

func newScramblingTransport(t *testing.T, cfg *memberlist.NetTransportConfig) *scramblingTransport {
	inner, err := memberlist.NewNetTransport(cfg)
	require.NoError(t, err)
	s := &scramblingTransport{NetTransport: inner, packets: make(chan *memberlist.Packet)}
	stop := make(chan struct{})
	t.Cleanup(func() { close(stop) })
	go func() {
		for {
			select {
			case p := <-inner.PacketCh():
				s.unscramble(p)
				select {
				case s.packets <- p:
				case <-stop:
					return
				}
			case <-stop:
				return
			}
		}
	}()
	return s
}

func (s *scramblingTransport) unscramble(p *memberlist.Packet) {
	if len(p.Buf) == 0 || p.Buf[0] != scrambleMark {
		s.numUnmarked.Add(1)
		return
	}
	p.Buf = flip(p.Buf[1:])
	s.track(p.Buf)
}

func flip(b []byte) []byte {
	out := slices.Clone(b)
	for i := range out {
		out[i] ^= 0x55
	}
	return out
}

func (s *scramblingTransport) PacketCh() <-chan *memberlist.Packet { return s.packets }

func (s *scramblingTransport) WriteTo(b []byte, addr string) (time.Time, error) {
	return s.WriteToAddress(b, memberlist.Address{Addr: addr})
}

func (s *scramblingTransport) WriteToAddress(b []byte, to memberlist.Address) (time.Time, error) {
	s.sent.Add(1)
	return s.NetTransport.WriteToAddress(append([]byte{scrambleMark}, flip(b)...), to)
}

// TestWrappedNetTransport checks that the library sends and receives only through the overridden
// methods, and that the wrapper may retain a packet's bytes.
func TestWrappedNetTransport(t *testing.T) {
	var wraps []*scramblingTransport
	var nodes []*memberlist.Memberlist
	var logged logBuffer
	for _, name := range []string{"one", "two", "three"} {
		wrap := newScramblingTransport(t, &memberlist.NetTransportConfig{
			BindAddrs: []string{"127.0.0.1"}, Logger: log.New(&logged, "", 0),
		})
		cfg := loopbackConfig(name, &logged)
		cfg.Transport = wrap
		cfg.AdvertiseAddr, cfg.AdvertisePort = "127.0.0.1", wrap.GetAutoBindPort()
		// Streams are not scrambled, so disable the TCP fallback ping: probes must succeed by
		// packets alone.
		cfg.DisableTcpPings = true
		cfg.GossipInterval = 20 * time.Millisecond
		m := create(t, cfg)
		wraps, nodes = append(wraps, wrap), append(nodes, m)
		if name != "one" {
			join(t, m, nodes[0])
		}
	}
	for i, m := range nodes {
		waitFor(t, 20*time.Second, "three members", func() bool { return m.NumMembers() == 3 })
		for _, other := range m.Members() {
			if other.Name != m.LocalNode().Name {
				waitFor(t, 20*time.Second, "an ack", func() bool {
					_, err := m.Ping(other.Name, udpAddr(other))
					return err == nil
				})
			}
		}
		require.Positive(t, wraps[i].sent.Load(), "packets sent through the wrapper")
	}
	for _, s := range wraps {
		require.Zero(t, s.numUnmarked.Load(), "packets that bypassed the wrapper")
		s.requireUnchanged(t)
	}
	for _, line := range logged.Lines(0) {
		require.NotContains(t, line, "[ERR]")
	}
}
