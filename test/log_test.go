package test

// This file tests what a node records in its log and its journal about membership changes, seeds
// and rejected peers.

import (
	"context"
	"fmt"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

// The log names the nodes that joined, left or died, and combines several changes in one line.
func TestLogReportsMembershipChanges(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		lines := new(logBuffer)
		nodes := c.grow(5)
		first := c.addNode("n0", func(cfg *memberlist.Config) { cfg.LogOutput = lines })
		joinNode(t, first, nodes[0])
		time.Sleep(3 * time.Second)
		require.NoError(t, nodes[4].Leave(time.Second))
		time.Sleep(3 * time.Second)
		require.NoError(t, nodes[3].Shutdown())
		time.Sleep(time.Minute)
		for _, node := range nodes[:3] {
			require.NoError(t, node.Leave(time.Second))
		}
		time.Sleep(3 * time.Second)
		logged := append(lines.containing("[INFO] memberlist: ", " members; "),
			lines.containing("[INFO] memberlist: ", " member; ")...)
		require.Equal(t, []string{
			"[INFO] memberlist: 6 members; joined: n1, n2, n3, n4 and n5",
			"[INFO] memberlist: 5 members; left: n5",
			"[INFO] memberlist: 4 members; died: n4",
			"[INFO] memberlist: 1 member; left: n1, n2 and n3",
		}, logged)
	})
}

// When many members join or die at the same time, the log has only a few lines about them.
func TestLogSummarizesMassChanges(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		lines := new(logBuffer)
		nodes := c.grow(40)
		first := c.addNode("n0", func(cfg *memberlist.Config) { cfg.LogOutput = lines })
		joinNode(t, first, nodes[0])
		time.Sleep(time.Minute)
		require.Equal(t, []string{"[INFO] memberlist: 41 members; joined: n1, n10, n11, n12, n13 and 35 others"},
			lines.containing("[INFO]"))
		for _, m := range nodes[20:] {
			require.NoError(t, m.Shutdown())
		}
		waitUntil(t, 2*time.Minute, "n0 has removed the dead nodes", func() bool { return first.NumMembers() == 21 })
		time.Sleep(scenarioTime(2*time.Second, 5*time.Minute))
		require.Equal(t, 21, first.NumMembers())
		require.LessOrEqual(t, len(lines.containing("[INFO]")), 15)
	})
}

func TestLogReportsUnreachableSeedsOnce(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		lines := new(logBuffer)
		c.addNode("a", func(cfg *memberlist.Config) { cfg.LogOutput, cfg.Seeds = lines, []string{"127.0.0.1:99"} })
		time.Sleep(10 * time.Minute)
		require.Len(t, lines.containing("[INFO]", "Alone: no seed is reachable"), 1)
	})
}

// A seed that rejects the node has still responded, so it is not reported as unreachable.
func TestLogDistinguishesRejectingFromUnreachableSeeds(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		encrypted := c.addNode("locked", func(cfg *memberlist.Config) {
			cfg.SecretKey = []byte("0123456789abcdef")
		}).LocalNode().Address()
		duplicate := c.addNode("alone").LocalNode().Address()
		for seed, want := range map[string]string{
			"127.0.0.1:9999": "Alone: no seed is reachable",
			encrypted:        "Alone: no seed could be joined",
			duplicate:        "Alone: no seed could be joined",
		} {
			lines := new(logBuffer)
			m := c.addNode("alone", func(cfg *memberlist.Config) { cfg.Seeds, cfg.LogOutput = []string{seed}, lines })
			time.Sleep(10 * time.Second)
			require.Equal(t, []string{"[INFO] memberlist: " + want}, lines.containing("Alone"), seed)
			require.NoError(t, m.Shutdown())
		}
	})
}

// The journal.

// anySourceTransport is a transport whose inbound streams can appear to come from any host.
type anySourceTransport struct {
	*memberlist.MockTransport
	streams chan net.Conn
}

func (a *anySourceTransport) StreamCh() <-chan net.Conn { return a.streams }

// dial opens a stream to the transport's node from the given host.
func (a *anySourceTransport) dial(host string) net.Conn {
	client, server := net.Pipe()
	a.streams <- remoteConn{server, &net.TCPAddr{IP: net.ParseIP(host), Port: 40000}}
	return client
}

type remoteConn struct {
	net.Conn
	remote net.Addr
}

func (c remoteConn) RemoteAddr() net.Addr { return c.remote }

// customDialTransport is a transport that opens all of its streams with a function.
type customDialTransport struct {
	*memberlist.MockTransport
	dial func() net.Conn
}

func (d customDialTransport) DialAddressTimeout(memberlist.Address, time.Duration) (net.Conn, error) {
	return d.dial(), nil
}

func TestJournalKeepsLatestKeyRejections(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		ring, err := memberlist.NewKeyring(nil, []byte("0123456789abcdef"))
		require.NoError(t, err)
		target, host := &anySourceTransport{streams: make(chan net.Conn)}, ""
		addr := c.addNode("a", func(cfg *memberlist.Config) {
			target.MockTransport = cfg.Transport.(*memberlist.MockTransport)
			cfg.Transport, cfg.Keyring = target, ring
		}).LocalNode().Address()
		peer := c.addNode("b", func(cfg *memberlist.Config) {
			cfg.Transport = customDialTransport{cfg.Transport.(*memberlist.MockTransport), func() net.Conn {
				return target.dial(host)
			}}
			cfg.SecretKey = []byte("fedcba9876543210")
		})
		for _, last := range []int{1, 2, 3, 4, 5, 6, 7, 8, 1, 9, 10} {
			host = fmt.Sprint("10.0.0.", last)
			_, err := peer.Join([]string{addr})
			require.ErrorIs(t, err, memberlist.ErrDecrypt)
			time.Sleep(time.Second)
		}

		options := memberlist.PeekOptions{Dial: func(context.Context, string) (net.Conn, error) {
			return target.dial("10.0.0.99"), nil
		}}
		options.Keyring, err = memberlist.NewKeyring(nil, []byte("an operator typo"))
		require.NoError(t, err)
		_, err = memberlist.PeekJournal(t.Context(), addr, options)
		require.ErrorIs(t, err, memberlist.ErrDecrypt)

		options.Keyring = ring
		journal, err := memberlist.PeekJournal(t.Context(), addr, options)
		require.NoError(t, err)
		var got []string
		for _, n := range journal.Notes {
			if n.Reason == memberlist.ReasonKeyMismatch {
				got = append(got, fmt.Sprintf("%s x%d %v ago", n.By, n.Times, time.Since(n.Time).Round(time.Second)))
			}
		}
		require.Equal(t, []string{
			"10.0.0.4 x1 8s ago", "10.0.0.5 x1 7s ago", "10.0.0.6 x1 6s ago", "10.0.0.7 x1 5s ago",
			"10.0.0.8 x1 4s ago", "10.0.0.1 x2 3s ago", "10.0.0.9 x1 2s ago", "10.0.0.10 x1 1s ago",
		}, got)
	})
}
