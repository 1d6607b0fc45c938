package memberlist

// This file implements port sharing, which inspects the first bytes of each connection to route it
// to either the node or the application's own server.

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"time"
)

// maxPendingConns limits the connections that have not yet been routed to the node or the
// application and, separately, those that wait for the application to accept them. Up to half of
// them may come from one address, such as a load balancer's.
const maxPendingConns = 8192

// appListener is the net.Listener through which the application receives its share of the
// connections to the transport's port.
type appListener struct {
	ctx     context.Context // canceled by Close or when the transport shuts down
	cancel  context.CancelFunc
	addr    net.Addr
	conns   chan net.Conn // unbuffered
	backlog *streamBudget // limits connections that the application has not accepted yet
}

// Listener returns a listener for all connections that do not come from nodes, so that an
// application needs only one port for both its cluster and its own server. For example, pass the
// listener to [net/http.ServeTLS]. The application receives each connection from its first byte and
// is solely responsible for TLS on it. The client must send first, as it does in HTTP and TLS.
//
// A client that offers one of a TLSTransport's NextProtos, except HTTP and ACME protocols, is
// treated as a node. If the server uses other protocols, such as "mqtt", give the transport a
// tls.Config that does not list them.
//
// Call Listener before clients connect. Closing the listener leaves the transport open. Shutting
// the transport down closes the listener, but not the connections that the application has
// accepted. Calling Listener again closes the previous listener.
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

// offer blocks until the application accepts conn. It closes conn instead if the backlog is full or
// the listener is closed.
func (l *appListener) offer(conn *replayedConn) {
	if tcp, ok := conn.Conn.(*net.TCPConn); ok { // the transport's listener disables keep-alives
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

// route passes a new connection to handle, unless the application is listening and the connection
// does not come from a node, in which case the application gets it. protocols lists the ALPN
// protocols that nodes offer, and is empty if nodes do not use TLS.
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

// acquireSlot takes one of slots for a connection whose peer has not been identified yet. If
// unknown peers have used up all the slots, a connection from a member's address can still take one
// of memberSlots. If no slot is available, acquireSlot closes the connection.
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

// sniff reads from conn until it can determine whether the connection comes from a node. It returns
// a connection that replays the bytes it consumed. If a client sends a few bytes that are not TLS
// and then stops, the connection goes to the application, because a node would have sent more.
func (t *baseTransport) sniff(conn net.Conn, protocols []string) (replay *replayedConn, fromNode bool, err error) {
	defer context.AfterFunc(t.ctx, func() { _ = conn.Close() })()
	var prefix []byte
	for decided := false; !decided && err == nil && len(prefix) < 16<<10; fromNode, decided = sniffPrefix(prefix, protocols) {
		n := 0
		prefix = slices.Grow(prefix, 2<<10)
		n, err = conn.Read(prefix[len(prefix):cap(prefix)])
		prefix = prefix[:len(prefix)+n]
	}
	if len(prefix) > 0 && prefix[0] != 22 && !fromNode &&
		(errors.Is(err, io.EOF) || errors.Is(err, os.ErrDeadlineExceeded)) {
		err = nil
	}
	return &replayedConn{conn, io.MultiReader(bytes.NewReader(prefix), conn)}, fromNode, err
}

// sniffPrefix reports whether a connection that starts with prefix comes from a node. decided is
// false if more bytes are needed. protocols lists the ALPN protocols that nodes offer, and is empty
// if nodes do not use TLS.
//
// A TLS connection starts with the byte 22. Web protocols never identify a node, because the
// application may have copied its protocol list from a web server.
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
	config := &tls.Config{GetConfigForClient: func(client *tls.ClientHelloInfo) (*tls.Config, error) {
		fromNode = slices.ContainsFunc(client.SupportedProtos, func(offered string) bool {
			return !isWebProtocol(offered) && slices.Contains(protocols, offered)
		})
		return nil, errRead
	}}
	err := tls.Server(prefixConn{rest: bytes.NewReader(prefix)}, config).Handshake()
	return fromNode, !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF)
}

// sniffStreamHeader reports whether prefix is how a node starts a stream (W5). Protocols that start
// with a length or with protobuf share the same first byte, so it also checks the bytes that
// follow. After a label header, the connection is assumed to come from a node until more is known,
// because a node writes the label before its message is ready.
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
	case pingMsg, pushPullMsg, userMsg, compressMsg, deltaMsg, reconcileMsg:
		return sniffMessageMap(prefix[1:])
	case encryptMsg:
		return sniffEncryptedFrame(prefix[1:])
	}
	return false, true
}

// firstMapKeys are the encoded names of the fields that can come first in a stream's first message
// (W6).
var firstMapKeys = []string{
	"\xa4Node", "\xa5SeqNo", "\xa4Join", "\xa5Nodes", "\xaaUserMsgLen", "\xa4Algo", "\xa4Seed", "\xa4Sums",
	"\xa3Len", "\xaaIncomplete", handoverKey,
}

// shortMap32Prefix precedes the last byte of the number of fields in a msgpack map 32 (W121).
const shortMap32Prefix = "\xdf\x00\x00\x00"

// sniffMessageMap reports whether b starts with a msgpack map as a node or Peek would write it.
func sniffMessageMap(b []byte) (fromNode, decided bool) {
	if len(b) <= len(shortMap32Prefix) && string(b) == shortMap32Prefix[:len(b)] {
		return false, false
	}
	b, isMap32 := bytes.CutPrefix(b, []byte(shortMap32Prefix))
	numFields := b[0]
	if !isMap32 {
		numFields -= mpFixMap
	}
	if numFields == 0 || numFields > 15 {
		return false, true
	}
	for _, key := range firstMapKeys {
		if n := min(len(key), len(b)-1); string(b[1:1+n]) == key[:n] {
			return n == len(key), n == len(key)
		}
	}
	return false, true
}

// sniffEncryptedFrame reports whether b starts with the length, version and nonce of an encrypted
// frame (W36). It accepts a length of several times the limit, so that the sender of an oversized
// frame gets an error response. Because a nonce is random, fewer than half of its bytes are zero,
// unlike in another protocol's header.
func sniffEncryptedFrame(b []byte) (fromNode, decided bool) {
	const versionOffset, nonceOffset, nonceEnd, minLen = 4, 5, 17, 29
	switch {
	case len(b) > 0 && b[0] >= '\n',
		len(b) >= versionOffset && bigEndian(b[:versionOffset]) < minLen,
		len(b) > versionOffset && b[versionOffset] > 1:
		return false, true
	case len(b) < nonceEnd:
		return false, false
	}
	return bytes.Count(b[nonceOffset:nonceEnd], []byte{0}) < (nonceEnd-nonceOffset)/2, true
}

// prefixConn is a net.Conn that returns a fixed prefix followed by EOF, and discards writes. It
// lets crypto/tls parse a ClientHello without affecting the real connection.
type prefixConn struct {
	net.Conn
	rest *bytes.Reader
}

func (c prefixConn) Read(b []byte) (int, error) { return c.rest.Read(b) }

func (c prefixConn) Write(b []byte) (int, error) { return len(b), nil }
