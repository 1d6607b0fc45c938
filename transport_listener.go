package memberlist

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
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

// maxVisitors is the maximum number of connections that can be for the program or from nodes, and of those that the
// program has not accepted yet. Half of them can come from one address, such as that of a load balancer.
const maxVisitors = 8192

// programListener is the part of a transport's port that belongs to the program.
type programListener struct {
	ctx     context.Context // ends with Close or with the transport
	end     context.CancelFunc
	addr    net.Addr
	conns   chan net.Conn // unbuffered
	waiting *budget       // for connections that the program has not accepted yet
}

// Listener returns a listener for all connections that are not from nodes. So a program needs only one port for its
// cluster and its own server: give the listener to [net/http.ServeTLS], for example. The program gets the connections
// with all their bytes, and alone decides about their TLS. The client has to speak first, as in HTTP and TLS.
// A client that offers one of the NextProtos of a TLSTransport counts as a node, except for those of HTTP and ACME. So
// if the server has others, such as "mqtt", give the transport a tls.Config without them.
//
// Call it before others connect. Close leaves the transport open. Shutdown of the transport closes the listener, but no
// connection that the program has accepted. A further call closes the former listener.
func (g *ingress) Listener() net.Listener {
	ctx, end := context.WithCancel(g.ctx)
	l := &programListener{ctx, end, g.listeners[0].Addr(), make(chan net.Conn), newBudget(maxVisitors, 0)}
	if former := g.program.Swap(l); former != nil {
		former.end()
	}
	return l
}

func (l *programListener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.conns:
		return conn, nil
	case <-l.ctx.Done():
		return nil, &net.OpError{Op: "accept", Net: "tcp", Addr: l.addr, Err: net.ErrClosed}
	}
}

func (l *programListener) Close() error { l.end(); return nil }

func (l *programListener) Addr() net.Addr { return l.addr }

// offer gives a connection to the program, unless very many wait for that.
func (l *programListener) offer(conn *replayedConn) {
	if tcp, ok := conn.Conn.(*net.TCPConn); ok { // connections of nodes have no keep-alives
		_ = tcp.SetKeepAliveConfig(net.KeepAliveConfig{Enable: true})
	}
	if free, ok := l.waiting.take(sourceOf(conn)); ok {
		defer free()
		select {
		case l.conns <- conn:
			return
		case <-l.ctx.Done():
		}
	}
	_ = conn.Close()
}

// route passes a new connection to handle, or to the program if that listens and the connection is not from a node.
// Nodes offer one of the protocols, or use no TLS if there are none.
func (g *ingress) route(conn net.Conn, timeout time.Duration, protocols []string, handle func(net.Conn)) {
	l := g.program.Load()
	if l == nil || l.ctx.Err() != nil {
		handle(conn)
		return
	}
	free, ok := g.takePlace(g.unrouted, conn)
	if !ok {
		return
	}
	g.group.Go(func() {
		_ = conn.SetReadDeadline(time.Now().Add(timeout))
		again, node, err := g.sniff(conn, protocols)
		free()
		_ = conn.SetReadDeadline(time.Time{})
		switch {
		case err != nil:
			_ = conn.Close()
		case node:
			handle(again)
		default:
			l.offer(again)
		}
	})
}

// sniff reads a connection until it is clear whether it is from a node. A few bytes without TLS after which
// nothing follows are for the program, since a node does not stop there.
func (g *ingress) sniff(conn net.Conn, protocols []string) (again *replayedConn, node bool, err error) {
	defer context.AfterFunc(g.ctx, func() { _ = conn.Close() })()
	var first []byte
	for sure := false; !sure && err == nil && len(first) < 16<<10; node, sure = isFromNode(first, protocols) {
		n := 0
		first = slices.Grow(first, 2<<10)
		n, err = conn.Read(first[len(first):cap(first)])
		first = first[:len(first)+n]
	}
	if len(first) > 0 && first[0] != 22 && !node && (errors.Is(err, io.EOF) || errors.Is(err, os.ErrDeadlineExceeded)) {
		err = nil
	}
	return &replayedConn{conn, io.MultiReader(bytes.NewReader(first), conn)}, node, err
}

// takePlace takes a place for a connection on which the other side is not known yet. If strangers have taken all of
// them, there are some for the addresses of members. Without a place it closes the connection.
func (g *ingress) takePlace(from *budget, conn net.Conn) (free func(), ok bool) {
	free, ok = from.take(sourceOf(conn))
	if node := g.node.Load(); !ok && node != nil && node.isMember(remoteAddrPort(conn).Addr()) {
		free, ok = g.reserved.take(sourceOf(conn))
	}
	if !ok {
		_ = conn.Close()
		g.log.Load().write(tooManyStrangers, addrText(conn))
	}
	return free, ok
}

// webProtocols are the names in TLS of HTTP, and of the challenge by which a web server gets its certificate.
var webProtocols = []string{"h2", "http/1.1", "http/1.0", "acme-tls/1"}

// isFromNode reports whether a connection that begins with these bytes is from a node, if that is sure already.
// protocols are those that nodes offer in TLS, or none if they do not use it.
//
// TLS begins with 22. A program can have copied its protocols from a web server, so webProtocols prove nothing.
func isFromNode(first []byte, protocols []string) (node, sure bool) {
	switch {
	case len(first) == 0:
		return false, false
	case first[0] != 22:
		return opensStream(first)
	case len(protocols) == 0:
		return false, true
	}
	errRead := errors.New("the first message was read")
	err := tls.Server(firstBytes{rest: bytes.NewReader(first)}, &tls.Config{GetConfigForClient: func(client *tls.ClientHelloInfo) (*tls.Config, error) {
		node = slices.ContainsFunc(client.SupportedProtos, func(offered string) bool {
			return !slices.Contains(webProtocols, offered) && slices.Contains(protocols, offered)
		})
		return nil, errRead
	}}).Handshake()
	return node, !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF)
}

// opensStream reports whether a node begins a stream like this (W5). Protocols that begin with a length or with
// protobuf have the same first bytes, so what follows counts too. Behind a label it is a node until more is known: a
// node writes that before it has its message.
func opensStream(first []byte) (node, sure bool) {
	switch messageType(first[0]) {
	case labelMsg:
		if len(first) > 1 && first[1] == 0 {
			return false, true
		}
		if len(first) < 2 || len(first) < 2+int(first[1]) {
			return false, false
		}
		if rest := first[2+int(first[1]):]; len(rest) > 0 && messageType(rest[0]) == labelMsg {
			return false, true
		} else if len(rest) > 0 {
			node, sure = opensStream(rest)
		}
		return node || !sure, sure
	case pingMsg, pushPullMsg, userMsg, compressMsg, deltaMsg:
		return opensMap(first[1:])
	case encryptMsg:
		return opensFrame(first[1:])
	}
	return false, true
}

// openingKeys are the fields that can be first in a message that opens a stream, as they are written (W6).
var openingKeys = []string{
	"\xa4Node", "\xa5SeqNo", "\xa4Join", "\xa5Nodes", "\xaaUserMsgLen", "\xa4Algo", "\xa4Seed", "\xa4Sums",
}

// opensMap reports whether a map begins here as a node writes it.
func opensMap(b []byte) (node, sure bool) {
	if len(b) == 0 {
		return false, false
	}
	if b[0] <= 0x80 || b[0] > 0x8f {
		return false, true
	}
	for _, key := range openingKeys {
		if n := min(len(key), len(b)-1); string(b[1:1+n]) == key[:n] {
			return n == len(key), n == len(key)
		}
	}
	return false, true
}

// opensFrame reports whether the length, the version and the nonce of an encrypted frame begin here (W36). The length
// can be some times the limit, so that the sender is told. A nonce is random: half of it is not zeros, as in a header.
func opensFrame(b []byte) (node, sure bool) {
	const version, nonce, end, shortest = 4, 5, 17, 29
	switch {
	case len(b) > 0 && b[0] >= '\n', len(b) >= version && bigEndian(b[:version]) < shortest, len(b) > version && b[version] > 1:
		return false, true
	case len(b) < end:
		return false, false
	}
	return bytes.Count(b[nonce:end], []byte{0}) < (end-nonce)/2, true
}

// firstBytes is a connection on which nothing follows, and to which nothing is written.
type firstBytes struct {
	net.Conn
	rest *bytes.Reader
}

func (c firstBytes) Read(b []byte) (int, error) { return c.rest.Read(b) }

func (c firstBytes) Write(b []byte) (int, error) { return len(b), nil }
