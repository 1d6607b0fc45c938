package client

import (
	"cmp"
	"context"
	"net"
	"net/netip"
	"sync"
	"time"
)

// This file opens TCP connections. A host name can have several addresses, as that of a headless
// Service does, and a name server may rotate them between the requests of one command.

// sameNodeDialer makes the connections to a host name go to the IP address that the name has led to
// before.
type sameNodeDialer struct {
	dialAny      dialFunc
	reachedAddrs sync.Map // the IP address and port, by host name and port

	// isStrict forbids trying the name's other addresses once that address has become unreachable.
	isStrict bool
	// onlyAddr is the destination of every connection, unless it is "".
	onlyAddr string
}

// reached returns the address that addr has led to, or addr itself if it has not led to any.
func (d *sameNodeDialer) reached(addr string) string {
	if at, ok := d.reachedAddrs.Load(addr); ok {
		return at.(string)
	}
	return addr
}

func (d *sameNodeDialer) dial(ctx context.Context, addr string) (net.Conn, error) {
	addr = cmp.Or(d.onlyAddr, addr)
	if _, err := netip.ParseAddrPort(addr); err == nil {
		return d.dialAny(ctx, addr)
	}
	switch at := d.reached(addr); {
	case at == addr:
	case d.isStrict:
		return d.dialAny(ctx, at)
	default:
		deadline, _ := ctx.Deadline() // every request has one
		firstHalf, cancel := context.WithTimeout(ctx, time.Until(deadline)/2)
		defer cancel()
		if conn, err := d.dialAny(firstHalf, at); err == nil {
			return conn, nil
		}
	}
	conn, err := d.dialAny(ctx, addr)
	if err == nil {
		d.reachedAddrs.Store(addr, conn.RemoteAddr().String())
	}
	return conn, err
}

// ReachedAddr returns the IP address and port that "host:port" has led to, or addr itself if no
// connection to it has succeeded.
func (c *Client) ReachedAddr(addr string) string { return c.dialer.reached(addr) }

// DisableFailover keeps each host name at the address that it has led to, even if that address
// becomes unreachable. It must not be called during a request.
func (c *Client) DisableFailover() { c.dialer.isStrict = true }

// ConnectOnlyTo makes all further connections go to one address, whatever their target. It must not
// be called during a request.
func (c *Client) ConnectOnlyTo(at netip.AddrPort) { c.dialer.onlyAddr = udpAddr(at).String() }

// MoveOnIfLeft makes a host name stand for another node, if the node that returned list has left and
// the name now leads to one that has not. A target with a node's name stays with that node.
func (c *Client) MoveOnIfLeft(ctx context.Context, target string, list *List) {
	at := c.dialer.reached(list.Addr)
	if name, _ := SplitName(target); name != "" || at == list.Addr || !list.HasLeftAt(at) {
		return
	}
	c.dialer.reachedAddrs.Delete(list.Addr)
	if next, err := c.List(ctx, target); err != nil || next.HasLeftAt(c.dialer.reached(list.Addr)) {
		c.dialer.reachedAddrs.Store(list.Addr, at)
	}
}

// Conn is an attempt to connect to a node ahead of a request.
type Conn struct {
	unused net.Conn // nil if the attempt failed, and once the request has taken the connection
	err    error
	redial dialFunc
}

// Connect connects to addr. The result must be passed to RequestList, which closes the connection,
// or reports why there is none.
func (c *Client) Connect(ctx context.Context, addr string) *Conn {
	conn, err := c.dialer.dial(ctx, addr)
	return &Conn{unused: conn, err: err, redial: c.dialer.dial}
}

// HasFailed reports whether the attempt has failed.
func (c *Conn) HasFailed() bool { return c.err != nil }

// dial returns the result of the attempt. Once the connection is used up, as in a retry with
// another key, dial opens a new one.
func (c *Conn) dial(ctx context.Context, addr string) (net.Conn, error) {
	if first := c.unused; first != nil || c.err != nil {
		c.unused = nil
		return first, c.err
	}
	return c.redial(ctx, addr)
}

// closeUnused closes the connection if the request was never sent.
func (c *Conn) closeUnused() {
	if c.unused != nil {
		_ = c.unused.Close()
	}
}

// AcceptsConnections reports whether several connections in a row succeed before TCP would first
// retransmit a SYN. That distinguishes a hung process from a lossy path on which one got through.
func (c *Client) AcceptsConnections(ctx context.Context, addr string) bool {
	const numAttempts, timeout = 4, 900 * time.Millisecond
	for range numAttempts {
		attempt, cancel := context.WithTimeout(ctx, timeout)
		conn, err := c.dialer.dial(attempt, addr)
		cancel()
		if err != nil {
			return false
		}
		_ = conn.Close()
	}
	return true
}
