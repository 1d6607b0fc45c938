package test

// This file gives each node of TestUptimeInVirtualTime a host of its own, and counts its traffic.

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

// goneBehavior is what a host does with a dial once its node has shut down. It is the last byte of
// the host's IP address, so the network does not have to remember the hosts that have gone.
type goneBehavior byte

const (
	refusesWhenGone goneBehavior = 1
	silentWhenGone  goneBehavior = 2
)

// hostAddr returns the address of a numbered host, in a subnet of its own. The address exists only
// within a hostNetwork.
func hostAddr(number int, whenGone goneBehavior) netip.AddrPort {
	ip := netip.AddrFrom4([4]byte{10, byte(number >> 8), byte(number), byte(whenGone)})
	return netip.AddrPortFrom(ip, 7946)
}

// hostNetwork translates between the addresses of hosts and the addresses of a MockNetwork. A
// MockNetwork alone puts all nodes on 127.0.0.1, which would hide state that is kept per host. It
// also keeps an endpoint for every address, so the hosts take turns at a few addresses, the slots.
type hostNetwork struct {
	memberlist.MockNetwork
	t            *testing.T
	goneMockAddr string // address of a stopped endpoint, which stands for all hosts that have gone

	mu       sync.Mutex
	slots    []*hostTransport // the latest host in each slot, or nil
	numHosts int
}

func newHostNetwork(t *testing.T, numSlots int) *hostNetwork {
	n := &hostNetwork{t: t, goneMockAddr: slotMockAddr(numSlots), slots: make([]*hostTransport, numSlots)}
	for range numSlots + 1 {
		require.NoError(t, n.NewTransport("").Shutdown())
	}
	return n
}

func slotMockAddr(slot int) string { return fmt.Sprintf(hostPortName, slot+1) }

// newHost returns a transport with a new address. The slot's previous host must have shut down.
func (n *hostNetwork) newHost(slot int, whenGone goneBehavior) *hostTransport {
	endpointName := fmt.Sprint("slot-", slot)
	endpoint, err := n.NewTransportAt(endpointName, slotMockAddr(slot))
	require.NoError(n.t, err)

	n.mu.Lock()
	defer n.mu.Unlock()
	h := &hostTransport{
		MockTransport:   endpoint,
		network:         n,
		endpointName:    endpointName,
		addr:            hostAddr(n.numHosts, whenGone),
		mockAddr:        slotMockAddr(slot),
		reportsTCPAddrs: n.numHosts%2 == 0,
		packets:         make(chan *memberlist.Packet),
		streams:         make(chan net.Conn),
		done:            make(chan struct{}),
	}
	n.slots[slot] = h
	n.numHosts++
	go h.receive()
	return h
}

// route returns the mock address of the host at addr, which is goneMockAddr unless it is running.
func (n *hostNetwork) route(addr netip.AddrPort) string {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, h := range n.slots {
		if h != nil && h.addr == addr && !h.isGone.Load() {
			return h.mockAddr
		}
	}
	return n.goneMockAddr
}

// source returns the address of the latest host at a mock address.
func (n *hostNetwork) source(mockAddr net.Addr) netip.AddrPort {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, h := range n.slots {
		if h != nil && h.mockAddr == mockAddr.String() {
			return h.addr
		}
	}
	panic(fmt.Sprintf("no host has ever had the mock address %v", mockAddr))
}

// hostTransport is a host's endpoint on a hostNetwork. It counts what its node sends.
type hostTransport struct {
	*memberlist.MockTransport
	network      *hostNetwork
	endpointName string // name by which the MockNetwork can isolate the host
	addr         netip.AddrPort
	mockAddr     string

	// reportsTCPAddrs makes the packets appear to arrive on streams, so the node uses dial checks.
	reportsTCPAddrs bool

	packets chan *memberlist.Packet
	streams chan net.Conn
	done    chan struct{} // closed by Shutdown
	isGone  atomic.Bool   // set by Shutdown

	numPackets atomic.Int64
	numDials   atomic.Int64
	numBytes   atomic.Int64 // bytes in packets and on streams
}

// receive forwards the endpoint's packets and streams, with the addresses of their hosts.
func (h *hostTransport) receive() {
	for {
		select {
		case packet := <-h.MockTransport.PacketCh():
			h.forwardPacket(packet)
		case conn := <-h.MockTransport.StreamCh():
			h.forwardStream(conn)
		case <-h.done:
			return
		}
	}
}

func (h *hostTransport) forwardPacket(packet *memberlist.Packet) {
	from := h.network.source(packet.From)
	if h.reportsTCPAddrs {
		packet.From = net.TCPAddrFromAddrPort(from)
	} else {
		packet.From = net.UDPAddrFromAddrPort(from)
	}
	select {
	case h.packets <- packet:
	case <-h.done:
	}
}

func (h *hostTransport) forwardStream(conn net.Conn) {
	select {
	case h.streams <- &hostConn{Conn: conn, local: h, remote: h.network.source(conn.RemoteAddr())}:
	case <-h.done:
		_ = conn.Close()
	}
}

func (h *hostTransport) PacketCh() <-chan *memberlist.Packet { return h.packets }

func (h *hostTransport) StreamCh() <-chan net.Conn { return h.streams }

func (h *hostTransport) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return h.addr.Addr().AsSlice(), int(h.addr.Port()), nil
}

func (h *hostTransport) WriteToAddress(b []byte, to memberlist.Address) (time.Time, error) {
	return h.WriteTo(b, to.Addr)
}

func (h *hostTransport) WriteTo(b []byte, addr string) (time.Time, error) {
	h.numPackets.Add(1)
	h.numBytes.Add(int64(len(b)))
	return h.MockTransport.WriteTo(b, h.network.route(netip.MustParseAddrPort(addr)))
}

func (h *hostTransport) DialAddressTimeout(to memberlist.Address, timeout time.Duration) (net.Conn, error) {
	return h.DialTimeout(to.Addr, timeout)
}

func (h *hostTransport) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	h.numDials.Add(1)
	remote := netip.MustParseAddrPort(addr)
	mockAddr := h.network.route(remote)
	whenGone := goneBehavior(remote.Addr().As4()[3])
	if mockAddr == h.network.goneMockAddr && whenGone == silentWhenGone {
		select {
		case <-time.After(timeout):
		case <-h.done:
		}
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: os.ErrDeadlineExceeded}
	}
	conn, err := h.MockTransport.DialTimeout(mockAddr, timeout)
	if err != nil {
		return nil, err
	}
	return &hostConn{Conn: conn, local: h, remote: remote}, nil
}

func (h *hostTransport) Shutdown() error {
	wasGone := h.isGone.Swap(true)
	if !wasGone {
		close(h.done)
	}
	return h.MockTransport.Shutdown()
}

// hostConn is one end of a stream between two hosts.
type hostConn struct {
	net.Conn
	local  *hostTransport
	remote netip.AddrPort
}

func (c *hostConn) LocalAddr() net.Addr { return net.TCPAddrFromAddrPort(c.local.addr) }

func (c *hostConn) RemoteAddr() net.Addr { return net.TCPAddrFromAddrPort(c.remote) }

func (c *hostConn) Write(b []byte) (int, error) {
	c.local.numBytes.Add(int64(len(b)))
	return c.Conn.Write(b)
}
