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

// baseTransport is what NetTransport and TLSTransport have in common: it runs until Shutdown, and delivers the packets and
// streams that it receives, to a program through two channels or directly to a node.
type baseTransport struct {
	ctx        context.Context // ends when the transport is shut down
	closeOnce  func() error    // ends ctx and closes the sockets; only the first call has an effect
	wg         sync.WaitGroup  // the goroutines of the transport
	log        atomic.Pointer[logger]
	dialStream func(ctx context.Context, addr Address, timeout time.Duration) (net.Conn, error) // dial of the transport

	listeners     []net.Listener // for streams
	advertisePort atomic.Uint32  // the port for other nodes

	packets chan *Packet // unbuffered, as streams is
	streams chan net.Conn

	handler  atomic.Pointer[transportHandler] // takes packets and streams without the channels; nil if there is none
	attached chan struct{}                    // closed when there is one

	appListener   atomic.Pointer[appListener] // for connections that are not from nodes; nil if there is none
	unroutedSlots *streamBudget               // connections that can be from nodes or for the program
	memberSlots   *streamBudget               // more of them, for addresses of members
}

// init makes the ingress ready.
func (t *baseTransport) init(log *logger, dial func(context.Context, Address, time.Duration) (net.Conn, error), closeSockets func() error) {
	ctx, cancel := context.WithCancel(context.Background())
	t.ctx, t.closeOnce = ctx, sync.OnceValue(func() error {
		cancel()
		return closeSockets()
	})
	t.log.Store(log)
	t.dialStream = dial
	t.unroutedSlots, t.memberSlots = newStreamBudget(maxPendingConns, 0), newStreamBudget(maxTLSHandshakes/8, 0)
	t.packets, t.streams, t.attached = make(chan *Packet), make(chan net.Conn), make(chan struct{})
}

func (t *baseTransport) stop() error { return t.closeOnce() }

// Shutdown closes all sockets and connections for packets, and waits until nothing is read, accepted or delivered any
// more. It drops packets and streams that have not been received; streams that have been received stay open. It may be
// called more than once, and does not need a reader of the channels.
func (t *baseTransport) Shutdown() error {
	err := t.stop()
	t.wg.Wait()
	return err
}

// stopped reports whether the transport has been shut down.
func (t *baseTransport) stopped() bool { return t.ctx.Err() != nil }

// GetAutoBindPort returns the port that the transport listens on, whether it was configured or chosen by the system.
func (t *baseTransport) GetAutoBindPort() int { return t.boundAddr().Port }

func (t *baseTransport) boundAddr() *net.TCPAddr { return t.listeners[0].Addr().(*net.TCPAddr) }

// withLocalZone adds the zone of this node to a link-local address that has none: members do not know the names of each other's
// interfaces.
func (t *baseTransport) withLocalZone(hostPort string) string {
	to, err := netip.ParseAddrPort(hostPort)
	if err != nil || !to.Addr().IsLinkLocalUnicast() || to.Addr().Zone() != "" {
		return hostPort
	}
	return netip.AddrPortFrom(to.Addr().WithZone(t.boundAddr().Zone), to.Port()).String()
}

func (t *baseTransport) streamAddrs() []netip.AddrPort {
	addrs := make([]netip.AddrPort, len(t.listeners))
	for i, l := range t.listeners {
		addrs[i] = l.Addr().(*net.TCPAddr).AddrPort()
	}
	return addrs
}

// socketErrorBackoff is the time after an error that may persist: long enough that it costs nothing to try again, and short
// enough that no burst of packets is lost.
const socketErrorBackoff = 10 * time.Millisecond

// runUntilShutdown calls f until the transport is shut down. After an error it logs the event and waits.
func (t *baseTransport) runUntilShutdown(failure *logEvent, f func() error) {
	for {
		err := f()
		if t.stopped() {
			return
		}
		if err != nil {
			t.log.Load().write(failure, err)
			sleepContext(t.ctx, socketErrorBackoff)
		}
	}
}

// acceptLoop passes the connections of a listener to handle until the transport is shut down.
func (t *baseTransport) acceptLoop(l net.Listener, handle func(net.Conn)) {
	t.runUntilShutdown(acceptFailed, func() error {
		conn, err := l.Accept()
		if err == nil {
			handle(conn)
		}
		return err
	})
}

func (t *baseTransport) attach(node *transportHandler) error {
	if !t.handler.CompareAndSwap(nil, node) {
		return errTransportInUse
	}
	close(t.attached) // also for what waits at the channels
	return nil
}

// PacketCh returns the channel of received packets. It is unbuffered.
func (t *baseTransport) PacketCh() <-chan *Packet { return t.packets }

// StreamCh returns the channel of accepted streams. It is unbuffered.
func (t *baseTransport) StreamCh() <-chan net.Conn { return t.streams }

// DialTimeout opens a stream, which has its own connection. With a timeout of 0 the system decides when to give up.
// Shutdown cancels the attempt.
func (t *baseTransport) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	return t.dialStream(t.ctx, Address{Addr: addr}, timeout)
}

// DialAddressTimeout is DialTimeout to the node of that name, which matters only to a TLSTransport; see
// TLSTransportConfig.VerifyPeer.
func (t *baseTransport) DialAddressTimeout(addr Address, timeout time.Duration) (net.Conn, error) {
	return t.dialStream(t.ctx, addr, timeout)
}

// deliverStream passes a connection to the handler, or waits until it is received from the channel. If the transport is
// shut down, it closes the connection.
func (t *baseTransport) deliverStream(conn net.Conn) error {
	if !t.stopped() {
		select {
		case t.streams <- conn:
			return nil
		case <-t.attached:
			t.handler.Load().handleStream(conn)
			return nil
		case <-t.ctx.Done():
		}
	}
	_ = conn.Close()
	return net.ErrClosed
}

// deliverPackets passes datagrams to the channel, or to the handler. It reports false if the transport was shut down
// before that.
func (t *baseTransport) deliverPackets(batch []datagram) bool {
	for len(batch) > 0 {
		if node := t.handler.Load(); node != nil {
			node.handlePackets(batch)
			return true
		}
		select {
		case t.packets <- packetOf(batch[0]):
			batch = batch[1:]
		case <-t.attached:
		case <-t.ctx.Done():
			return false
		}
	}
	return true
}

// packetOf returns a Packet with a copy of a datagram. The copy belongs to the receiver.
func packetOf(d datagram) *Packet {
	from := d.fromAddr
	if from == nil {
		from = net.UDPAddrFromAddrPort(d.from)
	}
	return &Packet{Buf: bytes.Clone(d.buf), From: from, Timestamp: d.receivedAt}
}

// maxPendingConns is the maximum number of connections that can be for the program or from nodes, and of those that the
// program has not accepted yet. Half of them can come from one address, such as that of a load balancer.
const maxPendingConns = 8192

// appListener is the part of a transport's port that belongs to the program.
type appListener struct {
	ctx     context.Context // ends with Close or with the transport
	cancel  context.CancelFunc
	addr    net.Addr
	conns   chan net.Conn // unbuffered
	backlog *streamBudget // for connections that the program has not accepted yet
}

// Listener returns a listener for all connections that are not from nodes. So a program needs only one port for its
// cluster and its own server: give the listener to [net/http.ServeTLS], for example. The program gets the connections
// with all their bytes, and alone decides about their TLS. The client has to speak first, as in HTTP and TLS.
// A client that offers one of the NextProtos of a TLSTransport counts as a node, except for those of HTTP and ACME. So
// if the server has others, such as "mqtt", give the transport a tls.Config without them.
//
// Call it before others connect. Close leaves the transport open. Shutdown of the transport closes the listener, but no
// connection that the program has accepted. A further call closes the former listener.
func (t *baseTransport) Listener() net.Listener {
	ctx, cancel := context.WithCancel(t.ctx)
	l := &appListener{ctx, cancel, t.listeners[0].Addr(), make(chan net.Conn), newStreamBudget(maxPendingConns, 0)}
	if prev := t.appListener.Swap(l); prev != nil {
		prev.cancel()
	}
	return l
}

func (l *appListener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.conns:
		return conn, nil
	case <-l.ctx.Done():
		return nil, &net.OpError{Op: "accept", Net: "tcp", Addr: l.addr, Err: net.ErrClosed}
	}
}

func (l *appListener) Close() error { l.cancel(); return nil }

func (l *appListener) Addr() net.Addr { return l.addr }

// offer gives a connection to the program, unless very many wait for that.
func (l *appListener) offer(conn *replayedConn) {
	if tcp, ok := conn.Conn.(*net.TCPConn); ok { // connections of nodes have no keep-alives
		_ = tcp.SetKeepAliveConfig(net.KeepAliveConfig{Enable: true})
	}
	if release, ok := l.backlog.reserveSlot(remoteSubnet(conn)); ok {
		defer release()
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
func (t *baseTransport) route(conn net.Conn, timeout time.Duration, protocols []string, handle func(net.Conn)) {
	l := t.appListener.Load()
	if l == nil || l.ctx.Err() != nil {
		handle(conn)
		return
	}
	release, ok := t.acquireSlot(t.unroutedSlots, conn)
	if !ok {
		return
	}
	t.wg.Go(func() {
		_ = conn.SetReadDeadline(time.Now().Add(timeout))
		replay, fromNode, err := t.sniff(conn, protocols)
		release()
		_ = conn.SetReadDeadline(time.Time{})
		switch {
		case err != nil:
			_ = conn.Close()
		case fromNode:
			handle(replay)
		default:
			l.offer(replay)
		}
	})
}

// sniff reads a connection until it is clear whether it is from a node. A few bytes without TLS after which
// nothing follows are for the program, since a node does not stop there.
func (t *baseTransport) sniff(conn net.Conn, protocols []string) (replay *replayedConn, fromNode bool, err error) {
	defer context.AfterFunc(t.ctx, func() { _ = conn.Close() })()
	var prefix []byte
	for decided := false; !decided && err == nil && len(prefix) < 16<<10; fromNode, decided = sniffPrefix(prefix, protocols) {
		n := 0
		prefix = slices.Grow(prefix, 2<<10)
		n, err = conn.Read(prefix[len(prefix):cap(prefix)])
		prefix = prefix[:len(prefix)+n]
	}
	if len(prefix) > 0 && prefix[0] != 22 && !fromNode && (errors.Is(err, io.EOF) || errors.Is(err, os.ErrDeadlineExceeded)) {
		err = nil
	}
	return &replayedConn{conn, io.MultiReader(bytes.NewReader(prefix), conn)}, fromNode, err
}

// acquireSlot takes a place for a connection on which the other side is not known yet. If strangers have taken all of
// them, there are some for the addresses of members. Without a place it closes the connection.
func (t *baseTransport) acquireSlot(slots *streamBudget, conn net.Conn) (release func(), ok bool) {
	release, ok = slots.reserveSlot(remoteSubnet(conn))
	if node := t.handler.Load(); !ok && node != nil && node.isMember(remoteAddrPort(conn).Addr()) {
		release, ok = t.memberSlots.reserveSlot(remoteSubnet(conn))
	}
	if !ok {
		_ = conn.Close()
		t.log.Load().write(tooManyUnverifiedConns, remoteAddrString(conn))
	}
	return release, ok
}

// webProtocols are the names in TLS of HTTP, and of the challenge by which a web server gets its certificate.
var webProtocols = []string{"h2", "http/1.1", "http/1.0", "acme-tls/1"}

// sniffPrefix reports whether a connection that begins with these bytes is from a node, if that is sure already.
// protocols are those that nodes offer in TLS, or none if they do not use it.
//
// TLS begins with 22. A program can have copied its protocols from a web server, so webProtocols prove nothing.
func sniffPrefix(prefix []byte, protocols []string) (fromNode, decided bool) {
	switch {
	case len(prefix) == 0:
		return false, false
	case prefix[0] != 22:
		return sniffStreamHeader(prefix)
	case len(protocols) == 0:
		return false, true
	}
	errRead := errors.New("the first message was read")
	err := tls.Server(prefixConn{rest: bytes.NewReader(prefix)}, &tls.Config{GetConfigForClient: func(client *tls.ClientHelloInfo) (*tls.Config, error) {
		fromNode = slices.ContainsFunc(client.SupportedProtos, func(offered string) bool {
			return !slices.Contains(webProtocols, offered) && slices.Contains(protocols, offered)
		})
		return nil, errRead
	}}).Handshake()
	return fromNode, !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF)
}

// sniffStreamHeader reports whether a node begins a stream like this (W5). Protocols that begin with a length or with
// protobuf have the same first bytes, so what follows counts too. Behind a label it is a node until more is known: a
// node writes that before it has its message.
func sniffStreamHeader(prefix []byte) (fromNode, decided bool) {
	switch messageType(prefix[0]) {
	case labelMsg:
		if len(prefix) > 1 && prefix[1] == 0 {
			return false, true
		}
		if len(prefix) < 2 || len(prefix) < 2+int(prefix[1]) {
			return false, false
		}
		if rest := prefix[2+int(prefix[1]):]; len(rest) > 0 && messageType(rest[0]) == labelMsg {
			return false, true
		} else if len(rest) > 0 {
			fromNode, decided = sniffStreamHeader(rest)
		}
		return fromNode || !decided, decided
	case pingMsg, pushPullMsg, userMsg, compressMsg, deltaMsg:
		return sniffMessageMap(prefix[1:])
	case encryptMsg:
		return sniffEncryptedFrame(prefix[1:])
	}
	return false, true
}

// firstMapKeys are the fields that can be first in a message that opens a stream, as they are written (W6).
var firstMapKeys = []string{
	"\xa4Node", "\xa5SeqNo", "\xa4Join", "\xa5Nodes", "\xaaUserMsgLen", "\xa4Algo", "\xa4Seed", "\xa4Sums",
}

// sniffMessageMap reports whether a map begins here as a node writes it.
func sniffMessageMap(b []byte) (fromNode, decided bool) {
	if len(b) == 0 {
		return false, false
	}
	if b[0] <= 0x80 || b[0] > 0x8f {
		return false, true
	}
	for _, key := range firstMapKeys {
		if n := min(len(key), len(b)-1); string(b[1:1+n]) == key[:n] {
			return n == len(key), n == len(key)
		}
	}
	return false, true
}

// sniffEncryptedFrame reports whether the length, the version and the nonce of an encrypted frame begin here (W36). The length
// can be some times the limit, so that the sender is told. A nonce is random: half of it is not zeros, as in a header.
func sniffEncryptedFrame(b []byte) (fromNode, decided bool) {
	const versionOffset, nonceOffset, nonceEnd, minLen = 4, 5, 17, 29
	switch {
	case len(b) > 0 && b[0] >= '\n', len(b) >= versionOffset && bigEndian(b[:versionOffset]) < minLen, len(b) > versionOffset && b[versionOffset] > 1:
		return false, true
	case len(b) < nonceEnd:
		return false, false
	}
	return bytes.Count(b[nonceOffset:nonceEnd], []byte{0}) < (nonceEnd-nonceOffset)/2, true
}

// prefixConn is a connection on which nothing follows, and to which nothing is written.
type prefixConn struct {
	net.Conn
	rest *bytes.Reader
}

func (c prefixConn) Read(b []byte) (int, error) { return c.rest.Read(b) }

func (c prefixConn) Write(b []byte) (int, error) { return len(b), nil }
