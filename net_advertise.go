package memberlist

// This file covers how the local node presents itself to the cluster: announcing its address and
// metadata (selfAnnouncer), becoming a member again after a leave (reentry), and choosing and
// revising its advertised address.
//
// The advertised address is Config.AdvertiseAddr with Config.AdvertisePort, unless no peer could
// reach a node there (selfAnnouncer.correctConfig). Otherwise it is the address that the node
// listens on. If the node listens on all interfaces, the library picks one of the host's addresses
// (findAdvertiseAddr).
//
// The address changes only when there is evidence for a better one, and only when the node is about
// to exchange membership state with a peer (selfAnnouncer.reviseAddr):
//
//   - If the host has lost the advertised address and a stream to a peer works, the node advertises
//     the stream's local address until the host has the initial address again.
//   - If the peer cannot reach the node at its advertised address but can reach it at a candidate
//     address, the node advertises the candidate, provided that no other member knows the node or
//     that the candidate is the initial address.
//   - If the peer can reach the node at the initial address, the node advertises that address
//     again, provided that the peer connected to it or that no other member knows the node.
//   - Without such evidence, the node keeps its address, as hashicorp/memberlist does.
//
// The candidate is the source address of packets to the peer. If AdvertiseAddr is set, the
// candidate is AdvertiseAddr with the listening port or, once the node has moved there, with
// AdvertisePort. This is because few applications change AdvertisePort when they change BindPort.
// An application-supplied transport chooses the address itself, and the library never revises it.

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"
)

// selfAnnouncer announces the local node's address and the application's metadata to the cluster.
// It orders concurrent announcements so that the newest metadata wins.
type selfAnnouncer struct {
	nodeDeps
	transport   nodeTransport
	engine      *engine
	events      *notifier
	outbound    *outbound
	initialAddr netip.AddrPort // the address advertised at startup

	lastSeq      atomic.Uint64 // sequence number of the latest announcement to fetch metadata
	publishedSeq uint64        // highest sequence number published; guarded by the engine's lock
	numTimedOut  atomic.Int64  // callers that timed out; see announceInBackground

	numLeavesBegun, numLeavesEnded atomic.Uint64 // calls of Leave; see reentry.isCanceled
	numReentries                   atomic.Int64  // reentries in progress
}

// bootstrap starts the core and makes the local node a member of its own cluster. If its
// AliveDelegate rejects it, the node starts in the left state.
func (a *selfAnnouncer) bootstrap(ip net.IP, port uint16, meta []byte) {
	rejection := a.admitSelf(a.lifecycle.ctx, ip, port, meta)
	if rejection != nil {
		a.log.write(selfRejected, rejection)
	}
	if a.config.Name == "" {
		a.log.write(nodeNameEmpty)
	}
	eventSeq := a.engine.step(func(c *core, now instant) {
		if rejection != nil {
			c.startAsLeft(now, ip, port, meta)
		} else {
			c.announceSelf(now, ip, port, meta, nil)
		}
		c.start(now)
		a.initialAddr = addrPortOf(ip, port)
		a.engine.self.Store(c.localNode()) // must be set before started is closed
		close(a.lifecycle.started)
	})
	_ = a.events.wait(a.lifecycle.ctx, eventSeq) // fails only after Shutdown
}

// announcement is the result of announce. It lets the caller wait for the announcement's effects.
type announcement struct {
	eventSeq uint64        // sequence number of the last event that it caused
	sent     chan struct{} // closed once it has been gossiped; nil if there is no need to wait
}

// announce fetches new metadata from the delegate and announces the local node with it.
func (a *selfAnnouncer) announce(ctx context.Context) (announcement, error) {
	return runDetached(&a.nodeDeps, ctx, func(ctx context.Context) (result announcement, err error) {
		seq := a.lastSeq.Add(1)
		meta, err := a.dispatcher.callNodeMeta()
		if err != nil {
			return result, err
		}
		self := a.engine.self.Load()
		if err := a.admitSelf(ctx, self.Addr, self.Port, meta); err != nil {
			if ctx.Err() != nil && !a.lifecycle.isShutdown() {
				a.announceInBackground()
				return result, waitError(ctx, errUpdateTimeout)
			}
			return result, err
		}
		result.eventSeq = a.engine.step(func(c *core, now instant) {
			if c.hasLeft() {
				err = ErrLeft
				return
			}
			result.sent = a.publish(c, now, seq, meta)
		})
		return result, err
	})
}

// publish announces the local node as alive with the metadata of announcement seq, unless the node
// is already a member with metadata at least as new. It returns the value for announcement.sent.
// The engine's lock is held.
func (a *selfAnnouncer) publish(c *core, now instant, seq uint64, meta []byte) chan struct{} {
	if !c.hasLeft() && seq <= a.publishedSeq {
		return nil
	}
	a.publishedSeq = max(a.publishedSeq, seq)
	self, sent := c.localNode(), make(chan struct{})
	c.announceSelf(now, self.Addr, self.Port, meta, func() { close(sent) })
	if c.numLive() <= 1 {
		return nil
	}
	return sent
}

// announceInBackground announces the local node as soon as its AliveDelegate returns. It is used
// when UpdateNode has timed out, because the application's change must still be disseminated. A
// single goroutine serves all such calls.
func (a *selfAnnouncer) announceInBackground() {
	if a.numTimedOut.Add(1) > 1 {
		return
	}
	a.tasks.start(func() {
		for callers := int64(0); !a.numTimedOut.CompareAndSwap(callers, 0); {
			callers = a.numTimedOut.Load()
			_, err := a.announce(a.lifecycle.ctx)
			if err != nil && !a.lifecycle.isShutdown() {
				a.log.write(metadataAnnounceFailed, err)
			}
		}
	})
}

// admitSelf runs the admission checks for alive messages on the local node itself.
func (a *selfAnnouncer) admitSelf(ctx context.Context, ip net.IP, port uint16, meta []byte) error {
	return a.admitNode(ctx, &alive{
		Node: borrow(a.config.Name), Addr: ip, Port: port, Meta: meta, Vsn: a.config.BuildVsnArray(),
	})
}

// isLeaving reports whether a call to Leave is in progress, or the node has left.
func (a *selfAnnouncer) isLeaving() bool {
	return a.numLeavesEnded.Load() != a.numLeavesBegun.Load() || a.engine.self.Load().isGone()
}

// reentry is one Join call's attempt to bring back a node that has left. The push/pulls of that
// Join offer the node as alive, but it becomes a member only when one of them has been accepted. A
// Join that fails therefore leaves the node as it was.
type reentry struct {
	announcer          *selfAnnouncer
	numLeavesEnded     uint64 // the announcer's count when the Join began
	seq                uint64 // sequence number of the announcement
	meta               []byte
	offeredIncarnation uint32 // highest incarnation offered, or 0; guarded by the engine's lock
}

// beginReentry calls the delegates on behalf of a Join, and returns a reentry on which the caller
// must call end. It returns nil if the Join does not change the local node's state, because the
// node is already a member, a Leave is in progress, or its own AliveDelegate rejects it.
func (a *selfAnnouncer) beginReentry(ctx context.Context) (*reentry, error) {
	r := &reentry{announcer: a, numLeavesEnded: a.numLeavesEnded.Load()}
	if !a.engine.self.Load().isGone() || r.isCanceled() {
		return nil, nil
	}
	r.seq = a.lastSeq.Add(1)
	self, err := runDetached(&a.nodeDeps, ctx, func(ctx context.Context) (n Node, err error) {
		if n.Addr, n.Port, err = a.resolveAddr(); err != nil {
			return n, err
		}
		if n.Meta, err = a.dispatcher.callNodeMeta(); err != nil {
			return n, err
		}
		n.Meta = bytes.Clone(n.Meta)
		return n, a.admitSelf(ctx, n.Addr, n.Port, n.Meta)
	})
	if errors.Is(err, ErrRejected) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	r.meta = self.Meta
	a.numReentries.Add(1)
	neverMember := false
	a.engine.step(func(c *core, now instant) {
		if neverMember = c.refuter.incarnation == 0; c.hasLeft() {
			c.moveSelf(now, self.Addr, self.Port)
		}
	})
	if neverMember { // its AliveDelegate rejected it in Create, so there is no leave to preserve
		r.commit()
	}
	return r, nil
}

// isCanceled reports whether a call of Leave has overlapped the Join. The Leave then takes effect
// last, so that a reconnect loop that keeps running cannot undo it.
func (r *reentry) isCanceled() bool { return r.announcer.numLeavesBegun.Load() != r.numLeavesEnded }

// offer sets the record of the local node in a push/pull to what commit would announce.
func (r *reentry) offer(self *nodeRecord) {
	r.announcer.engine.read(func(c *core, _ instant) {
		switch n := c.self.node; {
		case !n.isGone(): // another exchange has committed
			*self = nodeRecord{node: n, incarnation: c.self.incarnation}
		case !r.isCanceled():
			r.offeredIncarnation = c.refuter.peekIncarnation()
			n = newNode(n.Name, n.Addr, n.Port, r.meta, n.vsn(), StateAlive)
			*self = nodeRecord{node: n, incarnation: r.offeredIncarnation}
		}
	})
}

// commit makes the node a member again.
func (r *reentry) commit() {
	r.announcer.engine.step(func(c *core, now instant) {
		if !r.isCanceled() {
			r.announcer.publish(c, now, r.seq, r.meta)
		}
	})
}

// end withdraws the offer unless the node is a member again, because a peer may have merged it
// although the exchange failed on this side.
func (r *reentry) end() {
	r.announcer.numReentries.Add(-1)
	r.announcer.engine.step(func(c *core, now instant) { c.rebroadcastLeave(now, r.offeredIncarnation) })
}

// resolveAddr returns the address to advertise. A node that already has an address keeps it, except
// that an application-supplied transport is queried again when the node returns after a leave.
func (a *selfAnnouncer) resolveAddr() (net.IP, uint16, error) {
	if self := a.engine.self.Load(); self != nil && (!self.isGone() || len(a.transport.streamAddrs()) > 0) {
		return self.Addr, self.Port, nil
	}
	query := func() (net.IP, int, error) {
		return a.transport.FinalAdvertiseAddr(a.config.AdvertiseAddr, a.config.AdvertisePort)
	}
	ip, port, err := query()
	if err != nil {
		return nil, 0, fmt.Errorf("failed to get final advertise address: %w", err)
	}
	if a.correctConfig(ip, port) {
		// If this fails, the host has no other address, but the node can still contact peers.
		if newIP, newPort, err := query(); err == nil {
			ip, port = newIP, newPort
		}
	}
	bound := a.transport.streamAddrs()
	// An address that is bound with a zone is reachable from within that zone's network.
	if !isAdvertisable(ip) && (len(bound) == 0 || bound[0].Addr().Zone() == "") {
		a.log.write(advertisedUnreachable, ip.String())
	}
	return ip, uint16(port), nil
}

// correctConfig replaces a configured advertise address or port at which no peer could reach the
// local node, and reports whether it did. Port 0 is replaced with the listening port. So is the
// presets' default port on a loopback address, where there is no port translation.
func (a *selfAnnouncer) correctConfig(ip net.IP, port int) bool {
	configured, bound := a.config.AdvertiseAddr, a.transport.streamAddrs()
	switch {
	case configured == "":
		return false
	case !isAdvertisable(ip):
		a.log.write(advertiseAddrIgnored, configured)
		a.config.AdvertiseAddr = ""
		return true
	case len(bound) == 0 || port == int(bound[0].Port()) || port != 0 && port != defaultPort:
		return false
	}
	boundPort := int(bound[0].Port())
	if port == 0 || ip.IsLoopback() {
		a.log.write(advertisePortReplaced, boundPort, configured, port)
		a.config.AdvertisePort = boundPort
		return true
	}
	a.log.write(advertisePortDiffers, port, configured, boundPort)
	return false
}

// reviseAddr changes the advertised address if the open stream conn provides evidence for a better
// one; the comment at the top of this file lists the rules. It is called before the local node
// sends its address to the peer. peer is the address at which the peer receives packets.
func (a *selfAnnouncer) reviseAddr(ctx context.Context, conn net.Conn, peer Address) {
	current, to := a.currentAddr(), a.candidateAddr(conn)
	if !to.IsValid() || to == current || !a.canChangeAddr() {
		return
	}
	own, err := interfaceAddrs()
	addrRemoved := err == nil && a.isAddrAutoDetected() && !hasUsableAddr(own, current.Addr())
	to = netip.AddrPortFrom(stableAddr(own, to.Addr()), to.Port())
	isAlone := func() bool {
		live := a.engine.view.numLive.Load()
		return live == 0 || live == 1 && !a.engine.self.Load().isGone()
	}
	safeToMove := func() bool { return isAlone() || to == a.initialAddr }
	switch {
	case to == current:
	case addrRemoved:
		if a.changeAddr(to) && current == a.initialAddr {
			a.tasks.start(a.restoreInitialAddr)
		}
	case to == a.initialAddr && (isAlone() || addrPortFrom(conn.LocalAddr()) == to):
		if a.isReachableOnlyAt(ctx, to, netip.AddrPort{}, peer) {
			a.changeAddr(to)
		}
	case safeToMove() && a.isReachableOnlyAt(ctx, to, current, peer) && safeToMove():
		a.changeAddr(to)
	}
}

// restoreInitialAddr waits until the host has the initial address again, and then moves the local
// node back to it.
func (a *selfAnnouncer) restoreInitialAddr() {
	for sleepContext(a.lifecycle.ctx, time.Second) {
		if own, _ := interfaceAddrs(); hasUsableAddr(own, a.initialAddr.Addr()) {
			a.changeAddr(a.initialAddr)
			return
		}
	}
}

// candidateAddr returns an alternative address at which the local node may be reachable, or the
// zero value if there is none.
func (a *selfAnnouncer) candidateAddr(conn net.Conn) netip.AddrPort {
	bound := a.transport.streamAddrs()
	if len(bound) == 0 { // an application-supplied transport
		return netip.AddrPort{}
	}
	current, local := a.currentAddr(), addrPortFrom(conn.LocalAddr()).Addr().WithZone("")
	switch {
	// If both ends have the same address, the peer is on the same host.
	case a.isAddrAutoDetected() && local.IsGlobalUnicast() && local != addrPortFrom(conn.RemoteAddr()).Addr():
		return netip.AddrPortFrom(local, current.Port())
	case a.config.AdvertiseAddr != "" && current.Port() == defaultPort:
		return netip.AddrPortFrom(current.Addr(), bound[0].Port())
	case a.config.AdvertiseAddr != "":
		return a.initialAddr
	}
	return netip.AddrPort{}
}

// isReachableOnlyAt reports whether peer can reach the local node at the address at but not at
// notAt. If notAt is the zero value, only at is tested. It sends the peer pings that name each
// address as their source, which is where the peer sends the ack (W69).
func (a *selfAnnouncer) isReachableOnlyAt(ctx context.Context, at, notAt netip.AddrPort, peer Address) bool {
	var packets [2]outPacket
	waiters := [2]*pingWaiter{{done: make(chan struct{}, 1)}, {done: make(chan struct{}, 1)}}
	to, _ := netip.ParseAddrPort(peer.Addr)
	a.engine.read(func(c *core, now instant) {
		for i, source := range [2]netip.AddrPort{at, notAt} {
			c.pinger.register(now, &waiters[i].pendingPing, waiters[i])
			p := ping{
				SeqNo: waiters[i].seq, Node: borrow(peer.Name),
				SourceAddr: source.Addr().AsSlice(), SourcePort: source.Port(), SourceNode: borrow(a.config.Name),
			}
			packets[i] = outPacket{to: destination{addr: to, name: peer.Name}, msg: p.appendTo(nil)}
		}
	})
	defer a.engine.read(func(c *core, _ instant) {
		c.pinger.cancelWaiter(waiters[0])
		c.pinger.cancelWaiter(waiters[1])
	})
	pings, decisive := packets[:], waiters[1]
	if !notAt.IsValid() {
		pings, decisive = packets[:1], waiters[0]
	}
	const attempts = 5 // packets can be lost
	reached := false
	for remaining := attempts; remaining > 0; remaining-- {
		a.outbound.sendAll(pings)
		select {
		case <-decisive.done:
			return !notAt.IsValid()
		// Keep the wait short, because it holds up the stream.
		case <-time.After(min(a.config.ackTimeout(), a.config.TCPTimeout/4) / attempts):
		case <-ctx.Done():
			return false
		}
		// Restart the attempts after the first ack. A missing ack is meaningful only from now on,
		// because with TLS each ack may need a new connection.
		if !reached && len(waiters[0].done) > 0 {
			reached, remaining = true, attempts+1
		}
	}
	return reached
}

// isAddrAutoDetected reports whether the library picked the advertised address itself.
func (a *selfAnnouncer) isAddrAutoDetected() bool {
	bound := a.transport.streamAddrs()
	return len(bound) > 0 && bound[0].Addr().IsUnspecified() && a.config.AdvertiseAddr == ""
}

// currentAddr returns the address that the local node currently advertises.
func (a *selfAnnouncer) currentAddr() netip.AddrPort {
	self := a.engine.self.Load()
	return addrPortOf(self.Addr, self.Port)
}

// changeAddr announces the local node at a new address, if that is allowed, and reports whether it
// did.
func (a *selfAnnouncer) changeAddr(to netip.AddrPort) (moved bool) {
	from, ip := a.currentAddr(), to.Addr().As16()
	if a.config.IPAllowed(ip[:]) != nil {
		return false
	}
	a.engine.step(func(c *core, now instant) {
		if moved = a.canChangeAddr() && !c.localNode().hasAddress(ip[:], to.Port()); moved {
			c.moveSelf(now, ip[:], to.Port())
		}
	})
	if !moved { // the node has left, or another stream has already caused the same change
		return false
	}
	newText, oldText := to.Addr().String(), from.Addr().String()
	if to.Port() != from.Port() {
		newText, oldText = to.String(), from.String()
		// Inform the transport of the new port.
		_, _, _ = a.transport.FinalAdvertiseAddr(a.config.AdvertiseAddr, int(to.Port()))
	}
	a.log.write(addressChanged, newText, oldText)
	return true
}

// canChangeAddr reports whether the local node's address may change, which is the case if it is a
// member or a Join is about to offer it as one.
func (a *selfAnnouncer) canChangeAddr() bool {
	return !a.engine.self.Load().isGone() || a.numReentries.Load() > 0
}

// FinalAdvertiseAddr returns ip and port if ip is not empty. Otherwise it returns the address of
// the first listener. If that listener is bound to all interfaces, it returns the host's address
// that peers are most likely to reach: a private address if there is one, preferably on the
// interface with the default route, or else a usable global unicast address. It fails after
// Shutdown.
//
// An IPv4 address is returned in 4-byte form if it was configured, and in 16-byte form if it was
// detected.
func (t *baseTransport) FinalAdvertiseAddr(ip string, port int) (net.IP, int, error) {
	if t.stopped() {
		return nil, 0, errTransportClosed
	}
	addr, err := t.boundAddr().IP, error(nil)
	if ip = trimSpace(ip); ip != "" {
		addr, err = resolveAdvertiseIP(ip)
	} else if port = t.boundAddr().Port; addr.IsUnspecified() {
		addr, err = findAdvertiseAddr()
	}
	if err != nil {
		return nil, 0, err
	}
	if port > 0 {
		t.advertisePort.Store(uint32(port))
	}
	return addr, port, nil
}

// resolveAdvertiseIP returns the IP address to advertise for a value of Config.AdvertiseAddr.
func resolveAdvertiseIP(addr string) (net.IP, error) {
	ip, routable, err := resolveHostIP(addr, "AdvertisePort")
	if err == nil && ip.Zone() != "" {
		err = errors.New("has a zone, which is meaningless to other hosts")
	}
	switch {
	case err != nil:
		return nil, fmt.Errorf("failed to parse advertise address %q: it %w", addr, err)
	case routable != nil:
		return routable, nil
	}
	return ip.AsSlice(), nil
}

// resolveBindIP parses the bind address addr, which may be enclosed in brackets. The zero Addr
// means all interfaces. A host name is resolved, unlike in hashicorp/memberlist v0.7.0, where a
// host name means all interfaces and a node bound to "localhost" is therefore open to all networks.
func resolveBindIP(addr string, log *logger) (netip.Addr, error) {
	if addr = trimSpace(addr); addr == "" {
		return netip.Addr{}, nil
	}
	ip, routable, err := resolveHostIP(addr, "BindPort")
	if err != nil {
		return netip.Addr{}, fmt.Errorf(
			"bind address %q %w: use an IP address, or leave it empty for all interfaces", addr, err)
	}
	if routable != nil {
		log.write(bindAddrIgnored, addr, ip.String(), routable.String())
		return netip.Addr{}, nil
	}
	return ip, nil
}

// resolveHostIP parses an address setting, which is either an IP address, optionally in brackets,
// or a host name. portField names the setting for the port, for use in an error message. If peers
// could not reach the resolved address but could reach another address of this host, routable is
// that address.
func resolveHostIP(addr, portField string) (ip netip.Addr, routable net.IP, err error) {
	literal := addr
	if strings.HasPrefix(addr, "[") && strings.HasSuffix(addr, "]") {
		literal = addr[1 : len(addr)-1]
	}
	if ip, err := netip.ParseAddr(literal); err == nil {
		return ip.Unmap(), nil, nil
	}
	if char := suspiciousChar(addr); char != "" {
		return ip, nil, fmt.Errorf("has %s", char)
	}
	if _, _, err := net.SplitHostPort(addr); err == nil {
		return ip, nil, fmt.Errorf("has a port, which belongs in %s", portField)
	}
	resolved, err := net.ResolveIPAddr("ip", addr) // prefers an IPv4 address
	if err != nil {
		return ip, nil, fmt.Errorf("is not an IP address or a known host name (%w)", err)
	}
	ip, _ = netip.AddrFromSlice(resolved.IP)
	ip = ip.Unmap().WithZone(resolved.Zone)
	if isLoopbackHostname(addr, ip) {
		routable, _ = findAdvertiseAddr()
	}
	return ip, routable, nil
}

// isLoopbackHostname reports whether host, which resolved to ip, is the local host's own name and
// is mapped only to a loopback address in the hosts file. Debian uses 127.0.1.1 for this.
func isLoopbackHostname(host string, ip netip.Addr) bool {
	if ip == netip.AddrFrom4([4]byte{127, 0, 1, 1}) {
		return true
	}
	hostname, _ := os.Hostname()
	hostname, _, _ = strings.Cut(hostname, ".")
	host, _, _ = strings.Cut(host, ".")
	return ip.IsLoopback() && strings.EqualFold(host, hostname) && !strings.EqualFold(host, "localhost")
}

// errNoAdvertiseAddr has the same text as in hashicorp/memberlist v0.7.0. It keeps the word
// "private", although any usable address would do, because applications match on the text.
var errNoAdvertiseAddr = errors.New("no private IP address found, and explicit IP not provided")

// findAdvertiseAddr returns the host's address that peers are most likely to reach. The result is
// in 16-byte form even for IPv4 (W72).
func findAdvertiseAddr() (net.IP, error) {
	// These targets are reserved for documentation, so no host has them, and they are routed
	// through the default route if there is one.
	var routed []netip.Addr
	for _, target := range []string{"203.0.113.1:9", "[2001:db8::1]:9"} {
		if source := sourceAddr(netip.MustParseAddrPort(target)); source.IsValid() {
			routed = append(routed, source)
		}
	}
	own, err := interfaceAddrs()
	if err != nil { // a sandbox may forbid listing the interfaces
		err = fmt.Errorf("failed to list the addresses of this machine: %w", err)
		for _, source := range routed {
			own = append(own, interfaceAddr{Prefix: netip.PrefixFrom(source, source.BitLen())})
		}
	}
	chosen := bestAdvertiseAddr(own, routed)
	if !chosen.IsValid() {
		return nil, cmp.Or(err, errNoAdvertiseAddr)
	}
	b := chosen.As16()
	return b[:], nil
}

// dockerBlock contains the networks that Docker creates. The host takes the first address of each
// network, so all Docker hosts have the same addresses there.
var dockerBlock = netip.MustParsePrefix("172.16.0.0/12")

// bestAdvertiseAddr returns the address in own that is best for peers to use, or the zero Addr if
// there is none. routed lists the source addresses of the default routes.
//
// As in hashicorp/memberlist v0.7.0, private addresses are preferred: first those on the interface
// with the IPv4 default route, then IPv4 over IPv6. A Docker bridge does not count among them if
// there is a default route. Failing that, any usable address is chosen, preferably one on an
// interface with a default route, and preferably IPv4. A tentative address is the last resort, for
// a host that is still booting.
//
// Ties go to the address with the largest subnet, and then to the first in the list. An address
// that is alone in its subnet (/32) is often a virtual IP that can move to another host.
func bestAdvertiseAddr(own []interfaceAddr, routed []netip.Addr) (best netip.Addr) {
	routedIfs, routedIfs4 := make(map[int]bool), make(map[int]bool)
	for _, a := range own {
		if slices.Contains(routed, a.Addr()) {
			routedIfs[a.ifIndex], routedIfs4[a.ifIndex] = true, routedIfs4[a.ifIndex] || a.Addr().Is4()
		}
	}
	bestRank := math.MaxInt
	for _, a := range own {
		rank, is6, private := a.Bits(), a.Addr().Is6(), isPrivate(a.Addr())
		isBridge := len(routed) > 0 && !routedIfs[a.ifIndex] &&
			dockerBlock.Contains(a.Addr()) && a.Addr().Prev() == a.Masked().Addr()
		preferred := private && !a.temporary && !isBridge
		for i, worse := range []bool{
			is6, !private, a.temporary, !routedIfs[a.ifIndex],
			preferred && is6, preferred && !routedIfs4[a.ifIndex], !preferred, a.tentative,
		} {
			if worse {
				rank += 256 << i
			}
		}
		// Peers cannot use loopback, link-local or multicast addresses.
		if a.Addr().IsGlobalUnicast() && rank < bestRank {
			best, bestRank = a.Addr(), rank
		}
	}
	return best
}

// sourceAddr returns the local address from which packets to target would be sent, or the zero Addr
// if there is no route. It does not send anything: on every platform, connecting a UDP socket only
// looks up the route.
func sourceAddr(target netip.AddrPort) netip.Addr {
	conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(target))
	if err != nil {
		return netip.Addr{}
	}
	defer conn.Close()
	return addrPortFrom(conn.LocalAddr()).Addr().WithZone("")
}

// interfaceAddr is an address of a network interface that is up, with its prefix length.
type interfaceAddr struct {
	netip.Prefix
	ifIndex   int  // index of the interface
	temporary bool // the address will expire, like an IPv6 temporary address (RFC 8981)
	tentative bool // not usable until duplicate address detection completes (RFC 4862)
}

// hasUsableAddr reports whether own contains addr and the address is ready for use.
func hasUsableAddr(own []interfaceAddr, addr netip.Addr) bool {
	return slices.ContainsFunc(own, func(a interfaceAddr) bool { return a.Addr() == addr && !a.tentative })
}

// stableAddr returns a permanent address in the same subnet if addr is temporary and own contains
// one. Otherwise it returns addr.
func stableAddr(own []interfaceAddr, addr netip.Addr) netip.Addr {
	i := slices.IndexFunc(own, func(a interfaceAddr) bool { return a.Addr() == addr && a.temporary })
	for _, a := range own {
		if i >= 0 && !a.temporary && !a.tentative && a.Masked() == own[i].Masked() {
			return a.Addr()
		}
	}
	return addr
}

// isAdvertisable reports whether peers could use ip as a node's address. They cannot if it denotes
// no host or several hosts, or if they would have to add a zone. A value that is not a valid IP
// address is accepted, because it belongs to a transport with its own kind of addresses.
func isAdvertisable(ip net.IP) bool {
	addr := addrPortOf(ip, 0).Addr()
	switch {
	case !addr.IsValid():
		return true
	case addr.IsUnspecified(), addr.IsMulticast(), addr.Is6() && addr.IsLinkLocalUnicast():
		return false
	}
	if addr.Is6() || addr.As4()[3]&3 != 3 { // a broadcast address has its low bits set
		return true
	}
	own, _ := interfaceAddrs()
	own = append(own, interfaceAddr{Prefix: netip.PrefixFrom(addr, 0)})
	return !slices.ContainsFunc(own, func(own interfaceAddr) bool {
		return own.Bits() < 31 && own.Contains(addr) && !own.Contains(addr.Next())
	})
}

// specialBlocks lists the special-purpose address blocks of RFC 6890, sections 2.2.2 and 2.2.3, for
// which netip.Addr has no predicate.
var specialBlocks = [...]netip.Prefix{
	netip.MustParsePrefix("0.0.0.0/8"),       // "this host on this network"
	netip.MustParsePrefix("100.64.0.0/10"),   // shared address space
	netip.MustParsePrefix("192.0.0.0/24"),    // IETF protocol assignments, DS-Lite
	netip.MustParsePrefix("192.0.2.0/24"),    // TEST-NET-1
	netip.MustParsePrefix("192.88.99.0/24"),  // 6to4 relay anycast
	netip.MustParsePrefix("198.18.0.0/15"),   // benchmarking
	netip.MustParsePrefix("198.51.100.0/24"), // TEST-NET-2
	netip.MustParsePrefix("203.0.113.0/24"),  // TEST-NET-3
	netip.MustParsePrefix("240.0.0.0/4"),     // reserved, limited broadcast
	netip.MustParsePrefix("64:ff9b::/96"),    // IPv4-IPv6 translation
	netip.MustParsePrefix("100::/64"),        // discard only
	netip.MustParsePrefix("2001::/23"),       // IETF protocol assignments, including Teredo
	netip.MustParsePrefix("2001:db8::/32"),   // documentation
	netip.MustParsePrefix("2002::/16"),       // 6to4
}

// isPrivate reports whether addr is in one of the special-purpose blocks of RFC 6890. All other
// addresses count as public.
func isPrivate(addr netip.Addr) bool {
	addr = addr.Unmap().WithZone("")
	return addr.IsPrivate() || addr.IsLoopback() || addr.IsLinkLocalUnicast() || addr.IsUnspecified() ||
		slices.ContainsFunc(specialBlocks[:], func(block netip.Prefix) bool { return block.Contains(addr) })
}
