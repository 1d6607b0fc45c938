package memberlist

import (
	"bytes"
	"context"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"
)

// ingress is what NetTransport and TLSTransport have in common: it runs until Shutdown, and delivers the packets and
// streams that it receives, to a program through two channels or directly to a node.
type ingress struct {
	ctx     context.Context // ends when the transport is shut down
	end     func() error    // ends ctx and closes the sockets; only the first call has an effect
	group   sync.WaitGroup  // the goroutines of the transport
	log     atomic.Pointer[logger]
	connect func(ctx context.Context, addr Address, timeout time.Duration) (net.Conn, error) // dial of the transport

	listeners  []net.Listener // for streams
	advertised atomic.Uint32  // the port for other nodes

	packets chan *Packet // unbuffered, as streams is
	streams chan net.Conn

	node   atomic.Pointer[receiver] // takes packets and streams without the channels; nil if there is none
	direct chan struct{}            // closed when there is one

	program  atomic.Pointer[programListener] // for connections that are not from nodes; nil if there is none
	unrouted *budget                         // connections that can be from nodes or for the program
	reserved *budget                         // more of them, for addresses of members
}

// prepare makes the ingress ready.
func (g *ingress) prepare(log *logger, dial func(context.Context, Address, time.Duration) (net.Conn, error), closeSockets func() error) {
	ctx, cancel := context.WithCancel(context.Background())
	g.ctx, g.end = ctx, sync.OnceValue(func() error {
		cancel()
		return closeSockets()
	})
	g.log.Store(log)
	g.connect = dial
	g.unrouted, g.reserved = newBudget(maxVisitors, 0), newBudget(maxStrangers/8, 0)
	g.packets, g.streams, g.direct = make(chan *Packet), make(chan net.Conn), make(chan struct{})
}

func (g *ingress) stop() error { return g.end() }

// Shutdown closes all sockets and connections for packets, and waits until nothing is read, accepted or delivered any
// more. It drops packets and streams that have not been received; streams that have been received stay open. It may be
// called more than once, and does not need a reader of the channels.
func (g *ingress) Shutdown() error {
	err := g.stop()
	g.group.Wait()
	return err
}

// stopped reports whether the transport has been shut down.
func (g *ingress) stopped() bool { return g.ctx.Err() != nil }

// GetAutoBindPort returns the port that the transport listens on, whether it was configured or chosen by the system.
func (g *ingress) GetAutoBindPort() int { return g.boundAddr().Port }

func (g *ingress) boundAddr() *net.TCPAddr { return g.listeners[0].Addr().(*net.TCPAddr) }

// zoned adds the zone of this node to a link-local address that has none: members do not know the names of each other's
// interfaces.
func (g *ingress) zoned(hostPort string) string {
	to, err := netip.ParseAddrPort(hostPort)
	if err != nil || !to.Addr().IsLinkLocalUnicast() || to.Addr().Zone() != "" {
		return hostPort
	}
	return netip.AddrPortFrom(to.Addr().WithZone(g.boundAddr().Zone), to.Port()).String()
}

func (g *ingress) streamAddrs() []netip.AddrPort {
	addrs := make([]netip.AddrPort, len(g.listeners))
	for i, l := range g.listeners {
		addrs[i] = l.Addr().(*net.TCPAddr).AddrPort()
	}
	return addrs
}

// retryPause is the time after an error that may persist: long enough that it costs nothing to try again, and short
// enough that no burst of packets is lost.
const retryPause = 10 * time.Millisecond

// repeat calls f until the transport is shut down. After an error it logs the event and waits.
func (g *ingress) repeat(failure *logEvent, f func() error) {
	for {
		err := f()
		if g.stopped() {
			return
		}
		if err != nil {
			g.log.Load().write(failure, err)
			pause(g.ctx, retryPause)
		}
	}
}

// accept passes the connections of a listener to handle until the transport is shut down.
func (g *ingress) accept(l net.Listener, handle func(net.Conn)) {
	g.repeat(acceptFailed, func() error {
		conn, err := l.Accept()
		if err == nil {
			handle(conn)
		}
		return err
	})
}

func (g *ingress) deliverTo(node *receiver) error {
	if !g.node.CompareAndSwap(nil, node) {
		return errTransportInUse
	}
	close(g.direct) // also for what waits at the channels
	return nil
}

// PacketCh returns the channel of received packets. It is unbuffered.
func (g *ingress) PacketCh() <-chan *Packet { return g.packets }

// StreamCh returns the channel of accepted streams. It is unbuffered.
func (g *ingress) StreamCh() <-chan net.Conn { return g.streams }

// DialTimeout opens a stream, which has its own connection. With a timeout of 0 the system decides when to give up.
// Shutdown cancels the attempt.
func (g *ingress) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	return g.connect(g.ctx, Address{Addr: addr}, timeout)
}

// DialAddressTimeout is DialTimeout to the node of that name, which matters only to a TLSTransport; see
// TLSTransportConfig.VerifyPeer.
func (g *ingress) DialAddressTimeout(addr Address, timeout time.Duration) (net.Conn, error) {
	return g.connect(g.ctx, addr, timeout)
}

// deliverStream passes a connection to the handler, or waits until it is received from the channel. If the transport is
// shut down, it closes the connection.
func (g *ingress) deliverStream(conn net.Conn) error {
	if !g.stopped() {
		select {
		case g.streams <- conn:
			return nil
		case <-g.direct:
			g.node.Load().streams(conn)
			return nil
		case <-g.ctx.Done():
		}
	}
	_ = conn.Close()
	return net.ErrClosed
}

// deliverPackets passes datagrams to the channel, or to the handler. It reports false if the transport was shut down
// before that.
func (g *ingress) deliverPackets(batch []datagram) bool {
	for len(batch) > 0 {
		if node := g.node.Load(); node != nil {
			node.packets(batch)
			return true
		}
		select {
		case g.packets <- packetOf(batch[0]):
			batch = batch[1:]
		case <-g.direct:
		case <-g.ctx.Done():
			return false
		}
	}
	return true
}

// packetOf returns a Packet with a copy of a datagram. The copy belongs to the receiver.
func packetOf(d datagram) *Packet {
	from := d.other
	if from == nil {
		from = net.UDPAddrFromAddrPort(d.from)
	}
	return &Packet{Buf: bytes.Clone(d.buf), From: from, Timestamp: d.at}
}
