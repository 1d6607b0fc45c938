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

// slowLinkTransport is a transport whose outbound streams share one link.
type slowLinkTransport struct {
	memberlist.Transport
	link chan struct{} // held while a segment passes
}

func (s slowLinkTransport) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	conn, err := s.Transport.DialTimeout(addr, timeout)
	if err != nil {
		return nil, err
	}
	return slowLinkConn{conn, s.link}, nil
}

type slowLinkConn struct {
	net.Conn
	link chan struct{}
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

// One copy takes 30 s, so three concurrent copies would take 90 s.
func TestReconcileSpreadsImportOnSlowLinks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Second) }) // the last segments pass
		c := startReconciling(t, 5, func(config *memberlist.Config) {
			config.EnableCompression = false
			config.PushPullInterval = 0 // a responder's writes would bypass its link
			config.Transport = slowLinkTransport{config.Transport, make(chan struct{}, 1)}
		})
		want := make(map[string]string)
		for i := range 60 {
			want[fmt.Sprint(i)] = strings.Repeat("x", 10_000)
			require.NoError(t, c.nodes[0].Set(fmt.Sprint(i), want[fmt.Sprint(i)]))
		}
		// Two peers get the data first, and can then pass it on.
		time.Sleep(82 * time.Second)
		numComplete := 0
		for _, n := range c.nodes[1:] {
			if n.Len() == len(want) {
				numComplete++
			}
		}
		require.Equal(t, 2, numComplete)
		time.Sleep(70 * time.Second)
		require.True(t, c.hasContent(want))
	})
}
