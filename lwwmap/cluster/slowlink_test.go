package cluster_test

// This file tests imports that take longer than TCPTimeout to send.

import (
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/memberlist/memberlist"
	"github.com/stretchr/testify/require"
)

// slowLinkTransport is a transport whose outbound streams may pass through a slow link.
type slowLinkTransport struct {
	memberlist.Transport
	linkTo func(addr string) slowLink // returns nil if the path is fast
}

// slowHostTransport is a transport whose inbound streams pass through its slow link too.
type slowHostTransport struct {
	slowLinkTransport
	streams chan net.Conn
}

func newSlowHostTransport(t *testing.T, inner memberlist.Transport) slowHostTransport {
	link := make(slowLink, 1)
	s := slowHostTransport{slowLinkTransport{inner, func(string) slowLink { return link }}, make(chan net.Conn, 64)}
	go func() {
		for {
			select {
			case conn := <-inner.StreamCh():
				s.streams <- slowLinkConn{conn, link}
			case <-t.Context().Done():
				return
			}
		}
	}()
	return s
}

func (s slowHostTransport) StreamCh() <-chan net.Conn { return s.streams }

// slowLink is shared by streams, each of which holds it while a segment passes.
type slowLink chan struct{}

func (s slowLinkTransport) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	conn, err := s.Transport.DialTimeout(addr, timeout)
	if link := s.linkTo(addr); err == nil && link != nil {
		return slowLinkConn{conn, link}, nil
	}
	return conn, err
}

type slowLinkConn struct {
	net.Conn
	link slowLink
}

const (
	slowLinkRate    = 20_000 // bytes per second
	slowLinkSegment = 4000
)

func (c slowLinkConn) transmit(size int) {
	c.link <- struct{}{}
	time.Sleep(time.Duration(size) * time.Second / slowLinkRate)
	<-c.link
}

func (c slowLinkConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b[:min(len(b), slowLinkSegment)])
	c.transmit(n)
	return n, err
}

func (c slowLinkConn) Write(b []byte) (written int, err error) {
	for segment := range slices.Chunk(b, slowLinkSegment) {
		c.transmit(len(segment))
		n, err := c.Conn.Write(segment)
		written += n
		if err != nil {
			return written, err
		}
	}
	return written, nil
}

// importValues sets the keys from first to last-1 to values of 10 KB, and adds them to want.
func (n *node) importValues(t *testing.T, want map[string]string, first, last int) {
	for i := first; i < last; i++ {
		key := fmt.Sprint(i)
		want[key] = strings.Repeat("x", 10_000)
		require.NoError(t, n.Set(key, want[key]))
	}
}

// Each node has a slow link, on which its three concurrent reconciliations get less than 64 kbit/s
// each. They need three times as long as one copy, and the last node then needs one copy more.
func TestReconcileSpreadsImportOnSlowLinks(t *testing.T) {
	for _, numValues := range []int{20, 60} {
		synctest.Test(t, func(t *testing.T) {
			t.Cleanup(func() { time.Sleep(time.Second) }) // the last segments pass
			c := startReconciling(t, 5, func(config *memberlist.Config) {
				config.EnableCompression = false
				config.PushPullInterval = 0 // a responder's writes would bypass its link
				link := make(slowLink, 1)
				config.Transport = slowLinkTransport{config.Transport, func(string) slowLink { return link }}
			})
			want := make(map[string]string)
			c.nodes[0].importValues(t, want, 0, numValues)
			copyTime := time.Duration(numValues) * 10_000 * time.Second / slowLinkRate
			c.await(5*copyTime, want)
		})
	}
}

// Only the writer has a slow link. The peers ask it for the import in their periodic exchanges
// faster than it can send copies, which must not keep the first three copies from finishing.
func TestReconcileFinishesFirstCopiesOfSlowWriter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Second) }) // the last segments pass
		c := startReconciling(t, 10, func(config *memberlist.Config) {
			config.EnableCompression = false
			if config.Name == "n1" {
				config.Transport = newSlowHostTransport(t, config.Transport)
			}
		})
		const numValues = 120
		want := make(map[string]string)
		c.nodes[0].importValues(t, want, 0, numValues)
		copyTime := numValues * 10_000 * time.Second / slowLinkRate
		time.Sleep(11 * copyTime / 2)
		require.True(t, c.hasContent(want))
	})
}

// Two of four members are behind slow links. The writer is still sending its first import to them
// when it makes the second.
func TestReconcileWithSlowMembersDoesNotDelayFastMember(t *testing.T) {
	for name, closes := range map[string]bool{"writer stays": false, "writer closes": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				t.Cleanup(func() { time.Sleep(time.Second) }) // the last segments pass
				links := map[string]slowLink{"127.0.0.1:2": make(slowLink, 1), "127.0.0.1:3": make(slowLink, 1)}
				c := startReconciling(t, 4, func(config *memberlist.Config) {
					config.EnableCompression = false
					config.Transport = slowLinkTransport{config.Transport, func(addr string) slowLink { return links[addr] }}
				})
				writer := c.nodes[0]
				fast := c.nodes[3]
				require.NotNil(t, links[c.nodes[1].list.LocalNode().Address()])
				want := make(map[string]string)
				writer.importValues(t, want, 0, 60)
				time.Sleep(2 * time.Second)
				writer.importValues(t, want, 60, 100)
				if closes {
					require.NoError(t, writer.list.Close())
				} else {
					time.Sleep(time.Second)
				}
				require.Equal(t, len(want), fast.Len())
			})
		})
	}
}
