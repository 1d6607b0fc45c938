package memberlist

import (
	"bytes"
	"errors"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// noStreams is a transport that opens no stream to one address while it is set, or to any if that is empty.
type noStreams struct {
	*MockTransport
	to atomic.Pointer[string]
}

func (n *noStreams) DialAddressTimeout(to Address, timeout time.Duration) (net.Conn, error) {
	if cut := n.to.Load(); cut != nil && (*cut == to.Addr || *cut == "") {
		return nil, errors.New("i/o timeout")
	}
	return n.MockTransport.DialAddressTimeout(to, timeout)
}

func verdictOf(t *testing.T, h http.Handler) verdictReport { return statusJSON(t, h, "").Verdict }

// If no member is heard by packet, the fault is at this node, whichever of them was pinged last.
func TestPageNamesTheNodeWhoseUDPIsBlocked(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		nodes := c.grow(4, func(cfg *Config) { cfg.LogOutput = new(bytes.Buffer) })
		h := nodes[0].StatusHandler(StatusOptions{})
		c.network.SetLoss(1)
		time.Sleep(20 * time.Second)
		v := verdictOf(t, h)
		require.Equal(t, "UDP is blocked", v.Text)
		require.Contains(t, v.Reasons[0], "Open this node's port for UDP")
		require.Contains(t, v.Reasons[0], " ago).")
		c.network.SetLoss(0)
		time.Sleep(2 * time.Minute)
		require.Equal(t, "Healthy", verdictOf(t, h).Text)
	})
}

// TCP to one member is blocked, and UDP is not.
func TestPageNamesTheNodeWhoseTCPIsBlocked(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, way := newMesh(t), new(noStreams)
		m := c.node("n1", func(cfg *Config) {
			way.MockTransport = cfg.Transport.(*MockTransport)
			cfg.Transport, cfg.LogOutput = way, new(bytes.Buffer)
		})
		other := c.node("n2")
		joinNode(t, m, other)
		time.Sleep(time.Minute)
		h, addr := m.StatusHandler(StatusOptions{}), other.LocalNode().Address()
		require.Equal(t, "Healthy", verdictOf(t, h).Text)
		way.to.Store(&addr)
		within(t, 2*time.Minute, "a push/pull fails", func() bool { return verdictOf(t, h).Text == "TCP is blocked" })
		require.Contains(t, verdictOf(t, h).Reasons[0], "n2 responds over UDP")
		way.to.Store(nil)
		within(t, 2*time.Minute, "a push/pull succeeds", func() bool { return verdictOf(t, h).Text == "Healthy" })
	})
}

// A node that can open no stream at all names its own machine first, although the others reach it.
func TestPageNamesTheNodeThatCannotConnect(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, way := newMesh(t), new(noStreams)
		m := c.node("x", func(cfg *Config) {
			way.MockTransport = cfg.Transport.(*MockTransport)
			cfg.Transport, cfg.LogOutput = way, new(bytes.Buffer)
		})
		joinNode(t, c.node("a"), m)
		joinNode(t, c.node("b"), m)
		time.Sleep(time.Minute)
		h := m.StatusHandler(StatusOptions{})
		way.to.Store(new(string))
		within(t, time.Hour, "push/pulls with both fail", func() bool {
			reasons := strings.Join(verdictOf(t, h).Reasons, " ")
			require.NotContains(t, reasons, "Open its port")
			return strings.Contains(reasons, "a and b respond over UDP") && strings.Contains(reasons, "this host first")
		})
		require.Equal(t, "TCP is blocked", verdictOf(t, h).Text)
		way.to.Store(nil)
		time.Sleep(warningsShown)
		require.Equal(t, "Healthy", verdictOf(t, h).Text)
	})
}

// As long as the peers cannot be saved, the page says so, and the log once an hour.
func TestPageSaysThatPeersAreNotSaved(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, dir, lines := newMesh(t), filepath.Join(t.TempDir(), "dir"), new(logLines)
		m := c.node("n1", func(cfg *Config) { cfg.PeersFile, cfg.LogOutput = filepath.Join(dir, "peers"), lines })
		require.NoError(t, os.Remove(dir))
		require.NoError(t, os.WriteFile(dir, nil, 0o600))
		joinNode(t, c.node("n2"), m)
		h := m.StatusHandler(StatusOptions{})
		time.Sleep(150 * time.Minute)
		require.Equal(t, "Peers are not saved", verdictOf(t, h).Text)
		requireLen(t, lines.with("[ERR]", "Failed to write the peers file"), 3)
		require.NoError(t, os.Remove(dir))
		require.NoError(t, os.Mkdir(dir, 0o700))
		time.Sleep(2 * time.Minute)
		require.Equal(t, "Healthy", verdictOf(t, h).Text)
	})
}

// Load balancers end their health checks with a reset. That is no error, with and without TLS.
func TestResetBeforeTheFirstByteIsNoError(t *testing.T) {
	for wrong, transport := range map[string]func(*logLines) Transport{ // what is an error
		"\x00" + strings.Repeat("\xc1", 99): func(*logLines) Transport { return nil },
		"\x16\x03\x01\x00\x04\x02\x00\x00\x00": func(lines *logLines) Transport {
			return newTestCA(t).tlsTransport(func(c *TLSTransportConfig) { c.Logger = log.New(lines, "", 0) })
		},
	} {
		t.Run(fmt.Sprintf("%q", wrong[:1]), func(t *testing.T) {
			lines, cfg := new(logLines), loopback("n1")
			cfg.LogOutput, cfg.Transport = lines, transport(lines)
			m := createOnLoopback(t, cfg)
			for i := range 21 {
				conn, err := net.Dial("tcp", m.LocalNode().Address())
				require.NoError(t, err)
				if i == 20 { // the last one says something
					_, err = conn.Write([]byte(wrong))
					require.NoError(t, err)
					defer conn.Close()
					continue
				}
				time.Sleep(time.Millisecond) // until it is accepted: otherwise the system may drop it
				require.NoError(t, conn.(*net.TCPConn).SetLinger(0))
				require.NoError(t, conn.Close())
			}
			require.Eventually(t, func() bool { return len(lines.with("from=127.0.0.1")) > len(lines.with("[DEBUG]", "from=127.0.0.1")) }, waitLimit, time.Millisecond)
			require.Empty(t, lines.with("reset"))
		})
	}
}
