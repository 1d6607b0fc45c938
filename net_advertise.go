package memberlist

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

// selfAnnouncer sends the cluster the data of this node: its address and the program's metadata. It keeps the
// announcements in order, so that the newest metadata counts.
type selfAnnouncer struct {
	nodeDeps
	transport   nodeTransport
	engine      *engine
	events      *notifier
	outbound    *outbound
	initialAddr netip.AddrPort // where this node has started

	lastSeq      atomic.Uint64 // number of announcements that have asked for the metadata
	publishedSeq uint64        // number of the latest one that was sent; guarded by the engine's lock
	numTimedOut  atomic.Int64  // number of callers that reached their timeout

	numLeavesBegun, numLeavesEnded atomic.Uint64 // calls of Leave; see comeback.isCanceled
	numReentries                   atomic.Int64  // comebacks in progress
}

// admitSelf applies the admission of alive messages to this node.
func (a *selfAnnouncer) admitSelf(ctx context.Context, ip net.IP, port uint16, meta []byte) error {
	return a.admitNode(ctx, &alive{Node: borrow(a.config.Name), Addr: ip, Port: port, Meta: meta, Vsn: a.config.BuildVsnArray()})
}

// bootstrap makes the node a member of its own cluster, unless its AliveDelegate refuses.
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
		a.engine.self.Store(c.localNode()) // before others may ask for it
		close(a.lifecycle.started)
	})
	_ = a.events.wait(a.lifecycle.ctx, eventSeq) // fails only after Shutdown
}

// announcement is what a caller can wait for.
type announcement struct {
	eventSeq uint64        // number of the last event that it caused
	sent     chan struct{} // closed when it has been gossiped; nil if that is not needed
}

// announce announces this node with new metadata.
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

// publish announces the local node as alive, with the metadata of the announcement with the given
// number, unless it is a member with metadata at least as new. It returns announcement.sent. The
// engine's lock is held.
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

// announceInBackground announces this node when its AliveDelegate has answered. It is used after UpdateNode has reached its
// timeout, since the program's change must still spread. One goroutine does this for all such calls.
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

// reentry is the attempt of one Join to bring back a node that has left. The push/pulls of that
// Join offer the node as alive, but it becomes a member only when one of them has been accepted. A
// Join that fails therefore leaves the node as it was.
type reentry struct {
	announcer          *selfAnnouncer
	numLeavesEnded     uint64 // when the Join began
	seq                uint64 // of the announcement
	meta               []byte
	offeredIncarnation uint32 // highest incarnation offered, or 0; guarded by the engine's lock
}

// beginReentry calls the delegates for a Join, and returns a comeback that the caller must end. It
// returns nil if the Join does not change the state of the node: it is a member, a Leave is in
// progress, or its own AliveDelegate rejects it.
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

// canChangeAddr reports whether the address of the local node may change: it is a member, or a Join is
// about to offer it.
func (a *selfAnnouncer) canChangeAddr() bool {
	return !a.engine.self.Load().isGone() || a.numReentries.Load() > 0
}

// Which address do others use to reach this node? Config.AdvertiseAddr with Config.AdvertisePort, unless nobody can reach
// a node there (announcing.correctConfig), or else the one that the node listens on. If that means all interfaces, the
// library chooses an address of this machine (findAdvertiseAddr).
//
// What others know changes only on proof, when this node and another one are about to tell each other about the members
// (announcing.reviseAddr):
//
//	proof                                                     the node advertises
//	this machine has lost the address, and a stream to        the address of that stream, until the machine has the
//	another node works                                        first one again
//	the other node does not reach this one at its address,    the second address
//	but at a second one; and nobody else knows this node,
//	or the second one is that of the start
//	the other node reaches this one at the address of the     that address
//	start; and it came there, or nobody else knows this node
//	none                                                      the same as before, as hashicorp/memberlist does
//
// The second address is the one from which packets to the other node leave. If AdvertiseAddr is set, it is that with the
// port on which this node listens, and after that move with AdvertisePort: few programs change it together with BindPort.
// A transport of the program decides itself, and nothing changes then.

// resolveAddr returns the address to advertise. A node keeps the one that it has. A transport of the program is asked again
// when a node returns.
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
		if newIP, newPort, err := query(); err == nil { // else this machine has no other address, and the node can still ask others
			ip, port = newIP, newPort
		}
	}
	bound := a.transport.streamAddrs()
	if !isAdvertisable(ip) && (len(bound) == 0 || bound[0].Addr().Zone() == "") { // those in the network of its zone can
		a.log.write(advertisedUnreachable, ip.String())
	}
	return ip, uint16(port), nil
}

// correctConfig changes a configured address if nobody can reach this node there, and reports whether it did. Port 0
// stands for the port that the node listens on. So does the port of the presets on a loopback address: nothing
// translates it.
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

// reviseAddr is called with an open stream, before this node tells the other one its address. other is where that
// receives packets.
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

// restoreInitialAddr moves this node back once its machine has the first address again.
func (a *selfAnnouncer) restoreInitialAddr() {
	for sleepContext(a.lifecycle.ctx, time.Second) {
		if own, _ := interfaceAddrs(); hasUsableAddr(own, a.initialAddr.Addr()) {
			a.changeAddr(a.initialAddr)
			return
		}
	}
}

// candidateAddr returns another address at which this node may be reached, or none.
func (a *selfAnnouncer) candidateAddr(conn net.Conn) netip.AddrPort {
	bound := a.transport.streamAddrs()
	if len(bound) == 0 { // a transport of the program
		return netip.AddrPort{}
	}
	current, local := a.currentAddr(), addrPortFrom(conn.LocalAddr()).Addr().WithZone("")
	switch {
	case a.isAddrAutoDetected() && local.IsGlobalUnicast() && local != addrPortFrom(conn.RemoteAddr()).Addr(): // it is no other machine
		return netip.AddrPortFrom(local, current.Port())
	case a.config.AdvertiseAddr != "" && current.Port() == defaultPort:
		return netip.AddrPortFrom(current.Addr(), bound[0].Port())
	case a.config.AdvertiseAddr != "":
		return a.initialAddr
	}
	return netip.AddrPort{}
}

// isReachableOnlyAt reports whether another node reaches this one at one address, and not at another one, if that is
// given. It pings the node with each of them as the source, to which the ack goes (W69).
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
	const attempts = 5 // a packet can be lost
	reached := false
	for remaining := attempts; remaining > 0; remaining-- {
		a.outbound.sendAll(pings)
		select {
		case <-decisive.done:
			return !notAt.IsValid()
		case <-time.After(min(a.config.ackTimeout(), a.config.TCPTimeout/4) / attempts): // the stream waits
		case <-ctx.Done():
			return false
		}
		if !reached && len(waiters[0].done) > 0 { // only now does silence count: with TLS, each ack may need a connection
			reached, remaining = true, attempts+1
		}
	}
	return reached
}

// isAddrAutoDetected reports whether the library has chosen the address that this node advertises.
func (a *selfAnnouncer) isAddrAutoDetected() bool {
	bound := a.transport.streamAddrs()
	return len(bound) > 0 && bound[0].Addr().IsUnspecified() && a.config.AdvertiseAddr == ""
}

// currentAddr returns the address that this node advertises.
func (a *selfAnnouncer) currentAddr() netip.AddrPort {
	self := a.engine.self.Load()
	return addrPortOf(self.Addr, self.Port)
}

// changeAddr announces this node at another address, if that is allowed, and reports whether it did.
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
	if !moved { // it has left, or another stream has led to the same result
		return false
	}
	newText, oldText := to.Addr().String(), from.Addr().String()
	if to.Port() != from.Port() {
		newText, oldText = to.String(), from.String()
		_, _, _ = a.transport.FinalAdvertiseAddr(a.config.AdvertiseAddr, int(to.Port())) // so that it knows the port
	}
	a.log.write(addressChanged, newText, oldText)
	return true
}

// resolveBindIP returns the address to bind to. addr may have brackets. The zero Addr means all interfaces. A host name is
// resolved. In v0.7.0 a host name means all interfaces, so a node with "localhost" is open to all networks.
func resolveBindIP(addr string, log *logger) (netip.Addr, error) {
	if addr = trimSpace(addr); addr == "" {
		return netip.Addr{}, nil
	}
	ip, routable, err := resolveHostIP(addr, "BindPort")
	if err != nil {
		return netip.Addr{}, fmt.Errorf("bind address %q %w: give an IP address, or nothing for all interfaces", addr, err)
	}
	if routable != nil {
		log.write(bindAddrIgnored, addr, ip.String(), routable.String())
		return netip.Addr{}, nil
	}
	return ip, nil
}

// resolveHostIP returns the IP address in a setting, which may have brackets or be a host name. portField is where a port
// belongs. If others cannot reach the address, but another one of this machine, found is that one.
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
		return ip, nil, fmt.Errorf("has a port, which belongs into %s", portField)
	}
	resolved, err := net.ResolveIPAddr("ip", addr) // an IPv4 address, if there is one
	if err != nil {
		return ip, nil, fmt.Errorf("is no IP address, and no known host (%w)", err)
	}
	ip, _ = netip.AddrFromSlice(resolved.IP)
	ip = ip.Unmap().WithZone(resolved.Zone)
	if isLoopbackHostname(addr, ip) {
		routable, _ = findAdvertiseAddr()
	}
	return ip, routable, nil
}

// isLoopbackHostname reports whether host, which has the address ip, is the name of this machine and the hosts file has only a
// loopback address for it. On Debian that is 127.0.1.1.
func isLoopbackHostname(host string, ip netip.Addr) bool {
	if ip == netip.AddrFrom4([4]byte{127, 0, 1, 1}) {
		return true
	}
	hostname, _ := os.Hostname()
	hostname, _, _ = strings.Cut(hostname, ".")
	host, _, _ = strings.Cut(host, ".")
	return ip.IsLoopback() && strings.EqualFold(host, hostname) && !strings.EqualFold(host, "localhost")
}

// FinalAdvertiseAddr returns ip and port if ip is not empty. Otherwise it returns the address of the first listener. If
// that means all interfaces, it returns the address of this machine that others can most likely reach: a private
// address if there is one, preferably on the interface with the default route, else a usable global unicast address. It
// fails after Shutdown.
//
// An IPv4 address has 4 bytes if it was configured, and 16 if it was found.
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

// resolveAdvertiseIP returns the IP address for a Config.AdvertiseAddr.
func resolveAdvertiseIP(addr string) (net.IP, error) {
	ip, routable, err := resolveHostIP(addr, "AdvertisePort")
	if err == nil && ip.Zone() != "" {
		err = errors.New("has a zone, which other machines do not know")
	}
	switch {
	case err != nil:
		return nil, fmt.Errorf("failed to parse advertise address %q: it %w", addr, err)
	case routable != nil:
		return routable, nil
	}
	return ip.AsSlice(), nil
}

// errNoAdvertiseAddr has the text of v0.7.0. It says "private" because programs match on it, although any usable
// address would do.
var errNoAdvertiseAddr = errors.New("no private IP address found, and explicit IP not provided")

// specialBlocks are the special-purpose address blocks in the tables of RFC 6890, sections 2.2.2 and
// 2.2.3, which netip.Addr does not know.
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
	netip.MustParsePrefix("2001::/23"),       // IETF protocol assignments, among them TEREDO
	netip.MustParsePrefix("2001:db8::/32"),   // documentation
	netip.MustParsePrefix("2002::/16"),       // 6to4
}

// isPrivate reports whether addr is in one of the special-purpose blocks of RFC 6890. All other addresses count as
// public.
func isPrivate(addr netip.Addr) bool {
	addr = addr.Unmap().WithZone("")
	return addr.IsPrivate() || addr.IsLoopback() || addr.IsLinkLocalUnicast() || addr.IsUnspecified() ||
		slices.ContainsFunc(specialBlocks[:], func(block netip.Prefix) bool { return block.Contains(addr) })
}

// isAdvertisable reports whether ip can be the address of a node for others. It cannot if it stands for no machine or for
// several, or if others would have to add a zone. An ip that is none belongs to a transport that has addresses of its
// own.
func isAdvertisable(ip net.IP) bool {
	addr := addrPortOf(ip, 0).Addr()
	switch {
	case !addr.IsValid():
		return true
	case addr.IsUnspecified(), addr.IsMulticast(), addr.Is6() && addr.IsLinkLocalUnicast():
		return false
	}
	if addr.Is6() || addr.As4()[3]&3 != 3 { // the last bits of a broadcast address are ones
		return true
	}
	own, _ := interfaceAddrs()
	return !slices.ContainsFunc(append(own, interfaceAddr{Prefix: netip.PrefixFrom(addr, 0)}), func(own interfaceAddr) bool {
		return own.Bits() < 31 && own.Contains(addr) && !own.Contains(addr.Next())
	})
}

// interfaceAddr is an address of an interface that is up, with its network.
type interfaceAddr struct {
	netip.Prefix
	ifIndex   int  // number of the interface
	temporary bool // the address will end, as the temporary ones of IPv6 do (RFC 8981)
	tentative bool // duplicate address detection is in progress, so it cannot be used yet (RFC 4862)
}

// hasUsableAddr reports whether this machine can use addr now.
func hasUsableAddr(own []interfaceAddr, addr netip.Addr) bool {
	return slices.ContainsFunc(own, func(a interfaceAddr) bool { return a.Addr() == addr && !a.tentative })
}

// stableAddr returns the address that stays when addr ends: another one in its network, if there is one.
func stableAddr(own []interfaceAddr, addr netip.Addr) netip.Addr {
	i := slices.IndexFunc(own, func(a interfaceAddr) bool { return a.Addr() == addr && a.temporary })
	for _, a := range own {
		if i >= 0 && !a.temporary && !a.tentative && a.Masked() == own[i].Masked() {
			return a.Addr()
		}
	}
	return addr
}

// findAdvertiseAddr returns the address of this machine that other nodes can most likely reach, in the 16-byte form,
// also for IPv4 (W72).
func findAdvertiseAddr() (net.IP, error) {
	// These addresses are reserved for documentation. So no machine has them, and the default route leads there, if
	// there is one.
	var routed []netip.Addr
	for _, target := range []string{"203.0.113.1:9", "[2001:db8::1]:9"} {
		if source := sourceAddr(netip.MustParseAddrPort(target)); source.IsValid() {
			routed = append(routed, source)
		}
	}
	own, err := interfaceAddrs()
	if err != nil { // a sandbox may forbid that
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

// dockerBlock has the networks that Docker makes. The host has the first address of each, as have all other hosts.
var dockerBlock = netip.MustParsePrefix("172.16.0.0/12")

// bestAdvertiseAddr returns the best address that others can use, or none. routed has the addresses from which packets leave by a
// default route. As in v0.7.0, the best ones are private: first those of the interface with the default route of IPv4, then
// IPv4 before IPv6. A bridge of Docker is none of them if there is a default route. Without such an address, any usable one
// is chosen, preferably at a default route, and IPv4. A tentative address is the last resort, for a
// machine that is still booting.
//
// Among equals, the address of the largest network is chosen, and the first of these. An address with its own network
// (/32) is often a virtual one that can move to another machine.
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
		isBridge := len(routed) > 0 && !routedIfs[a.ifIndex] && dockerBlock.Contains(a.Addr()) && a.Addr().Prev() == a.Masked().Addr()
		preferred := private && !a.temporary && !isBridge
		for i, worse := range []bool{is6, !private, a.temporary, !routedIfs[a.ifIndex], preferred && is6, preferred && !routedIfs4[a.ifIndex], !preferred, a.tentative} {
			if worse {
				rank += 256 << i
			}
		}
		if a.Addr().IsGlobalUnicast() && rank < bestRank { // others cannot use loopback, link-local and multicast addresses
			best, bestRank = a.Addr(), rank
		}
	}
	return best
}

// sourceAddr returns the local address from which packets to target would be sent. If there is no route, it returns the
// zero Addr. Nothing is sent: on every platform, connecting a UDP socket only asks the system for the route.
func sourceAddr(target netip.AddrPort) netip.Addr {
	conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(target))
	if err != nil {
		return netip.Addr{}
	}
	defer conn.Close()
	return addrPortFrom(conn.LocalAddr()).Addr().WithZone("")
}
