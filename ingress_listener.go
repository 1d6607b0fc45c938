package memberlist

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"time"
)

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

func (l *programListener) Close() error   { l.end(); return nil }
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

// replayedConn is a connection whose first bytes were read already. They are read again.
type replayedConn struct {
	net.Conn
	all io.Reader
}

func (c *replayedConn) Read(b []byte) (int, error) { return c.all.Read(b) }

// CloseWrite ends one direction, as servers of HTTP do after an error.
func (c *replayedConn) CloseWrite() error {
	if half, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return errors.ErrUnsupported
}
