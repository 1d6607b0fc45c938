package memberlist

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log"
	"maps"
	"net"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	metrics "github.com/hashicorp/go-metrics"
)

// TLSTransportConfig holds the settings of a TLSTransport. Either TLS or GetTLS must be set. The zero values of all
// other fields are useful.
type TLSTransportConfig struct {
	// BindAddr is the IP address to listen on. The empty string, "0.0.0.0" and "::" mean all interfaces. A host name
	// stands for its address. An address with a port is an error.
	BindAddr string

	// BindPort is the TCP port. Zero: the system chooses one, and GetAutoBindPort returns it.
	BindPort int

	// TLS is the configuration of both ends of each connection; it is copied. It needs Certificates and RootCAs. The
	// certificate must be valid for both servers and clients. These zero values differ from those of package
	// crypto/tls:
	//
	//   - ClientAuth: RequireAndVerifyClientCert. Nodes authenticate each other.
	//   - ClientCAs: RootCAs. There is no default of public authorities.
	//   - MinVersion: TLS 1.3, unless MaxVersion is lower.
	//   - NextProtos: the library's own protocol name, so that another server with a
	//     certificate of the same authority is not mistaken for a node.
	//   - ServerName: if it is set, the certificate of every node must be valid for this
	//     name. If it is empty and VerifyPeer is set, only the chain is verified, and
	//     VerifyPeer decides about the names. If neither is set, the certificate must be
	//     valid for the name of the node or, where only an address is known, as in Join,
	//     for the IP address. A host name is not enough: the others know only the node's name.
	//
	// GetCertificate, GetClientCertificate, GetConfigForClient, VerifyConnection and VerifyPeerCertificate work as in
	// package crypto/tls.
	TLS *tls.Config

	// GetTLS is called for each connection, and also every few seconds, and returns the configuration to use from now
	// on; see TLS. Connections for packets that were made with an older configuration are closed and opened again, so
	// certificates and authorities can be replaced while the transport runs. It must return the same pointer until
	// something has changed. If it fails, the connection fails. While it blocks, the former configuration is used.
	// [TLSFiles] makes one.
	GetTLS func() (*tls.Config, error)

	// VerifyPeer, if not nil, checks that a certificate belongs to the node with the given name. If it returns an
	// error, the connection is refused. It is called after the chain has been verified, and before anything is sent or
	// delivered.
	//
	// If this node connects, node is the name that it expects. If it knows only an address, as in Join, node is empty
	// at first, and then the name that the other side states. If another node connects, node is the name that the other
	// one states, or empty if it states none. A connection is used only for the name for which it was verified.
	// [VerifyNodeName] is such a function: it compares node with the names in the certificate.
	//
	// It can be called by several goroutines at once.
	VerifyPeer func(node string, state tls.ConnectionState) error

	// Name is the name that this node states when it connects. Default: Config.Name.
	Name string

	// HandshakeTimeout limits the time to open a connection for packets, and the time that another node may take from
	// connecting to its first message. Default: 5 s.
	HandshakeTimeout time.Duration

	// IdleTimeout closes a packet connection after this long without a packet in either direction. The next packet
	// opens a new one. Default: 5 minutes.
	IdleTimeout time.Duration

	// MaxQueueBytes and MaxQueuePackets limit what can wait to be sent to one node. Further packets are dropped.
	// Defaults: 1 MiB and 1024 packets.
	MaxQueueBytes   int
	MaxQueuePackets int

	// MaxPeers limits the number of nodes that packets are sent to, and the number of packet connections that are
	// accepted. Default: 16384.
	MaxPeers int

	// Logger receives errors that cannot be returned to a caller, such as a failed handshake. Nil: they go to the log
	// of the node or, before Create, to log.Default(). The same fault of the same node is logged once a minute.
	Logger *log.Logger

	// MetricLabels are attached to the metrics of the transport.
	MetricLabels []metrics.Label

	// MetricSink receives the metrics of the transport. Nil: they go to the global instance of
	// github.com/hashicorp/go-metrics.
	MetricSink MetricSink
}

// TLSTransport carries packets and streams over TLS on TCP, for networks where UDP is blocked or everything must be
// encrypted and authenticated. Config.TLS makes one. All nodes of a cluster must use one. Its methods are safe
// for concurrent use. A TLSTransport must not be copied.
//
// Two nodes share one connection for packets in both directions, which the first packet opens. If both nodes open one
// at the same time, they have two. Sending never waits: for each node there is a queue, and a goroutine that writes
// everything in the queue at once. Packets are dropped when the queue is full and when no connection can be made. After
// a failed attempt they are also dropped for a while: for 50 ms at first, and for up to 5 s after more failures. So a
// node that accepts connections but never reads does not delay packets to other nodes.
//
// Each stream has its own connection.
//
// It listens from NewTLSTransport until Shutdown. While nobody receives from PacketCh, the connections for packets are
// not read.
type TLSTransport struct {
	baseTransport
	config      *TLSTransportConfig
	current     atomic.Pointer[tlsSetup]
	reloadMu    sync.Mutex // held while GetTLS is called
	errorFilter tlsErrorFilter
	emit        emitter
	dialRaw     func(ctx context.Context, network, addr string) (net.Conn, error)

	handshakeSlots *streamBudget // connections on which the other side has not identified itself yet
	inboundSlots   *streamBudget // connections for packets that others have opened

	numConns                                                                atomic.Int64 // connections for packets
	numDials, numFailedDials, numSent, numReceived, numDropped, numRejected atomic.Uint64

	mu struct {
		sync.Mutex
		peers map[peerKey]*tlsPeer // that packets are sent to
	}
}

// TLSTransportStats holds the statistics of a TLSTransport since NewTLSTransport.
type TLSTransportStats struct {
	Peers       int // nodes that packets are sent to
	Connections int // open connections for packets, of either side

	Dials       uint64 // connections for packets that were tried
	DialsFailed uint64 // those of them that failed
	Refused     uint64 // connections of others that were refused or failed before the first message

	PacketsSent     uint64 // given to a connection
	PacketsReceived uint64
	PacketsDropped  uint64 // not sent: the queue was full, or the node could not be reached
}

// NewTLSTransport opens a TCP socket and starts to listen. The caller ends the transport with Shutdown, unless a
// Memberlist does.
func NewTLSTransport(config *TLSTransportConfig) (*TLSTransport, error) {
	c := *config
	logger := newLogger(&Config{Logger: cmp.Or(c.Logger, log.Default())})
	logger.warnSuspiciousDurations(&c)
	if c.TLS != nil && c.GetTLS != nil {
		return nil, errors.New("TLSTransportConfig has both TLS and GetTLS: give one of them")
	}
	if c.MaxQueueBytes > 0 && c.MaxQueueBytes < 1400 {
		return nil, fmt.Errorf("TLSTransportConfig.MaxQueueBytes is %d, and a packet can have 1400 bytes", c.MaxQueueBytes)
	}
	c.setDefaults()
	setup, err := c.loadSetup(nil)
	if err != nil {
		return nil, err
	}
	ip, err := resolveBindIP(c.BindAddr, logger)
	if err != nil {
		return nil, err
	}
	l, err := listenTCP(ip, c.BindPort)
	if err != nil {
		return nil, fmt.Errorf("failed to start TLS listener on %q port %d: %w", c.BindAddr, c.BindPort, err)
	}
	// Streams are too short for keep-alives, and connections for packets have their own.
	dialer := &net.Dialer{KeepAlive: -1}
	return openTLSTransport(&c, setup, logger, l, dialer.DialContext), nil
}

func (c *TLSTransportConfig) setDefaults() {
	if c.GetTLS == nil {
		source := c.TLS.Clone()
		c.GetTLS = func() (*tls.Config, error) { return source, nil }
	}
	c.HandshakeTimeout = cmp.Or(clamp(c.HandshakeTimeout, 0, maxPeriod), 5*time.Second)
	c.IdleTimeout = cmp.Or(clamp(c.IdleTimeout, 0, maxPeriod), 5*time.Minute)
	c.MaxQueueBytes = cmp.Or(max(c.MaxQueueBytes, 0), 1<<20)
	c.MaxQueuePackets = cmp.Or(max(c.MaxQueuePackets, 0), 1024)
	c.MaxPeers = cmp.Or(max(c.MaxPeers, 0), 16384)
}

// openTLSTransport is NewTLSTransport with an open listener and a function for dialling.
func openTLSTransport(c *TLSTransportConfig, setup *tlsSetup, log *logger, l net.Listener, dial func(ctx context.Context, network, addr string) (net.Conn, error)) *TLSTransport {
	t := &TLSTransport{
		config: c, emit: newEmitter(c.MetricLabels, c.MetricSink),
		dialRaw: dial, handshakeSlots: newStreamBudget(maxTLSHandshakes, 0), inboundSlots: newStreamBudget(c.MaxPeers, 0),
	}
	t.current.Store(setup)
	t.listeners = []net.Listener{l}
	t.errorFilter.loggedAt = make(map[string]time.Time)
	t.advertisePort.Store(uint32(t.GetAutoBindPort()))
	t.init(log, t.dial, func() error {
		t.mu.Lock() // so that peers start no goroutines that Shutdown would miss
		defer t.mu.Unlock()
		return l.Close()
	})
	t.mu.peers = make(map[peerKey]*tlsPeer)
	t.wg.Go(func() {
		t.acceptLoop(l, func(conn net.Conn) {
			t.route(conn, c.HandshakeTimeout, t.current.Load().server.NextProtos, t.serveAccepted)
		})
	})
	return t
}

// Stats returns the statistics of the transport.
func (t *TLSTransport) Stats() TLSTransportStats {
	t.mu.Lock()
	defer t.mu.Unlock()
	return TLSTransportStats{
		Peers:           len(t.mu.peers),
		Connections:     int(t.numConns.Load()),
		Dials:           t.numDials.Load(),
		DialsFailed:     t.numFailedDials.Load(),
		Refused:         t.numRejected.Load(),
		PacketsSent:     t.numSent.Load(),
		PacketsReceived: t.numReceived.Load(),
		PacketsDropped:  t.numDropped.Load(),
	}
}

// EachMetric calls yield for each value that the transport counts. [Memberlist.EachMetric] includes these values. The
// times of certificates cover only those in the field Certificates of the TLS configuration.
func (t *TLSTransport) EachMetric(yield func(name, help, kind, unit string, value float64, labels []string)) {
	put := func(name, help, kind, unit string, value float64) {
		yield("memberlist_tls_"+name, help, kind, unit, value, t.emit.labels)
	}
	stats := t.Stats()
	put("connections", "Connections for packets.", "gauge", "", float64(stats.Connections))
	put("dials_total", "Attempts to open a packet connection.", "counter", "", float64(stats.Dials))
	put("dials_failed_total", "Failed attempts to open a packet connection.", "counter", "", float64(stats.DialsFailed))
	put("refused_total", "Inbound connections that were rejected.", "counter", "", float64(stats.Refused))
	put("packets_dropped_total", "Packets dropped because the queue was full or there was no connection.", "counter", "", float64(stats.PacketsDropped))
	if _, renewAt, expiresAt := t.validity(); !expiresAt.IsZero() {
		put("certificate_expiry_seconds", "Unix time at which the first of this node's certificates expires.", "gauge", "seconds", unixSeconds(expiresAt))
		put("certificate_due_seconds", "When the first of this node's certificates should be replaced, in seconds since 1970.", "gauge", "seconds", unixSeconds(renewAt))
	}
}

// localName returns the name that this node states.
func (t *TLSTransport) localName() string {
	if node := t.handler.Load(); node != nil {
		return cmp.Or(node.name, t.config.Name)
	}
	return t.config.Name
}

// attach also takes the log of the node, if the configuration has none.
func (t *TLSTransport) attach(node *transportHandler) error {
	if err := t.baseTransport.attach(node); err != nil {
		return err
	}
	if t.config.Logger == nil {
		t.log.Store(node.log)
	}
	return nil
}

// WriteTo queues b for the node at addr. It never waits, and returns an error only if b is longer than 65535 bytes, if
// addr has no port, or after Shutdown. It does not keep b. A host name is looked up when a connection is made.
func (t *TLSTransport) WriteTo(b []byte, addr string) (time.Time, error) {
	return t.WriteToAddress(b, Address{Addr: addr})
}

// WriteToAddress is WriteTo for the node of that name; see TLSTransportConfig.VerifyPeer.
func (t *TLSTransport) WriteToAddress(b []byte, addr Address) (time.Time, error) {
	key := peerKey{hostPort: addr.Addr, node: addr.Name}
	if parsed, err := netip.ParseAddrPort(addr.Addr); err == nil {
		key.addr, key.hostPort = parsed, ""
	} else if _, _, err := net.SplitHostPort(addr.Addr); err != nil {
		return time.Time{}, err
	}
	return t.send(b, key)
}

func (t *TLSTransport) sendPacket(packet []byte, to netip.AddrPort, node string) (time.Time, error) {
	return t.send(packet, peerKey{addr: to, node: node})
}

// send queues a copy of a packet.
func (t *TLSTransport) send(packet []byte, key peerKey) (time.Time, error) {
	now := time.Now()
	switch {
	case len(packet) > maxTLSFrameLen:
		return now, newKindError(ErrTooLarge, "packet of %d bytes is over the limit of %d", len(packet), maxTLSFrameLen)
	case t.stopped():
		return now, &net.OpError{Op: "write", Net: "tls", Err: net.ErrClosed}
	case len(packet) == 0:
		return now, nil // no other node would accept it
	}
	key.addr = unmapAddrPort(key.addr)
	if !t.enqueue(key, packet) {
		t.countDropped(1)
	}
	return now, nil
}

func (t *TLSTransport) countDropped(packets int) {
	if packets > 0 {
		t.numDropped.Add(uint64(packets))
		t.emit.count(metricDropped, packets, "kind", dropKindOutgoingPacket)
	}
}

// dialNode connects to a node, for the packets of a peer or, without one, for a stream. It returns when both sides have
// accepted each other.
func (t *TLSTransport) dialNode(ctx context.Context, c *tlsConn, p *tlsPeer, to Address, timeout time.Duration) error {
	setup, err := t.currentSetup()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(timeout, maxPeriod))
	defer cancel()
	defer context.AfterFunc(t.ctx, cancel)()
	raw, err := t.dialRaw(ctx, "tcp", t.withLocalZone(to.Addr))
	if err != nil {
		return err
	}
	stop := context.AfterFunc(ctx, func() { _ = raw.Close() })
	c.init(tls.Client(raw, setup.clientConfig(to.Name, hostWithoutZone(to.Addr))), setup)
	err = c.Handshake()
	if err == nil {
		err = t.exchangeHello(c, p, to.Name)
	} else if errors.As(err, new(tls.RecordHeaderError)) || errors.Is(err, io.EOF) {
		err = fmt.Errorf("the other side may not speak TLS: %w", err)
	}
	if !stop() {
		err = ctx.Err()
	}
	if err != nil {
		_ = raw.Close()
		return &net.OpError{Op: "dial", Net: "tls", Addr: raw.RemoteAddr(), Err: wrapHandshakeError(err)}
	}
	return nil
}

// exchangeHello sends a hello to the node with the given name, which can be empty, and reads the answer. If the name was
// not known, it then checks the certificate for it.
func (t *TLSTransport) exchangeHello(c *tlsConn, p *tlsPeer, to string) error {
	v2 := strings.HasSuffix(c.ConnectionState().NegotiatedProtocol, helloV2Suffix)
	h := tlsHello{v2: v2, kind: helloStream, port: uint16(t.advertisePort.Load()), node: cmp.Or(t.config.Name, t.localName()), to: to}
	if p != nil {
		h.kind = helloPackets
	}
	if p != nil && to != "" {
		p.queueHello(c, h.appendTo(nil))
	} else { // packets have to wait until the name is verified
		_, _ = c.Write(h.appendTo(nil)) // if it fails, the answer has the reason
	}
	switch {
	case !v2 && p == nil:
		return nil
	case !v2:
		_, err := io.ReadFull(c, make([]byte, len(emptyFrame)))
		return err
	}
	reply, err := readHello(c)
	switch {
	case isTLSAlert(err):
		return fmt.Errorf("the other side refuses the certificate of this node: %w", err)
	case err != nil:
		return err
	case reply.kind == helloRejected:
		return fmt.Errorf("the other side refuses this node: %s", reply.node)
	case to == "":
		return c.setup.verifyClaimedName(reply.node, c.ConnectionState())
	}
	return nil
}

func (t *TLSTransport) dial(ctx context.Context, addr Address, timeout time.Duration) (net.Conn, error) {
	c := new(tlsConn)
	if err := t.dialNode(ctx, c, nil, addr, timeout); err != nil {
		return nil, err
	}
	return tlsStream{c.Conn}, nil
}

// tlsErrorFilter remembers which faults of other nodes have been logged, since a node that is down causes the same one for
// each packet.
type tlsErrorFilter struct {
	mu       sync.Mutex
	loggedAt map[string]time.Time
}

const (
	// tlsErrorLogInterval is the time after which the same fault of the same node is logged again.
	tlsErrorLogInterval = time.Minute
	maxLoggedTLSErrors  = 1024 // that are remembered
)

// shouldLog reports whether a fault should be logged. Of an error only the innermost cause counts: the rest contains
// numbers that change, such as ports.
func (f *tlsErrorFilter) shouldLog(node string, err error) bool {
	for inner := err; inner != nil; inner = errors.Unwrap(inner) {
		err = inner
	}
	text, _, _ := strings.Cut(err.Error(), "current time") // package x509 says which certificate has expired, and when it is now
	now, key := time.Now(), node+" "+text
	f.mu.Lock()
	defer f.mu.Unlock()
	if now.Sub(f.loggedAt[key]) < tlsErrorLogInterval {
		return false
	}
	maps.DeleteFunc(f.loggedAt, func(_ string, at time.Time) bool { return now.Sub(at) >= tlsErrorLogInterval })
	if len(f.loggedAt) < maxLoggedTLSErrors {
		f.loggedAt[key] = now
	}
	return true
}

// serveAccepted handles a new connection from another node.
func (t *TLSTransport) serveAccepted(conn net.Conn) {
	release, ok := t.acquireSlot(t.handshakeSlots, conn)
	if !ok {
		t.numRejected.Add(1)
		return
	}
	t.wg.Go(func() {
		c := new(tlsConn)
		h, err := t.acceptNode(c, conn)
		release()
		switch {
		case err != nil:
		case h.kind == helloStream:
			_ = t.deliverStream(tlsStream{c.Conn}) // fails only when the transport is shut down
		default:
			err = t.servePacketConn(c, h)
		}
		if err == nil {
			return
		}
		_ = conn.Close()
		if t.stopped() || closedByPeer(err) {
			return // the other side did not need the connection any more
		}
		t.numRejected.Add(1)
		if t.errorFilter.shouldLog(hostWithoutZone(remoteAddrString(conn)), err) {
			t.log.Load().write(connectionRejected, err, remoteAddrString(conn))
		}
	})
}

// acceptNode finds out which node has connected, and for what.
func (t *TLSTransport) acceptNode(c *tlsConn, raw net.Conn) (h tlsHello, err error) {
	setup, err := t.currentSetup()
	if err != nil {
		return h, err
	}
	defer context.AfterFunc(t.ctx, func() { _ = raw.Close() })()
	_ = raw.SetDeadline(time.Now().Add(t.config.HandshakeTimeout))
	c.init(tls.Server(raw, setup.server), setup)
	if err := c.Handshake(); isConnReset(err) && c.ConnectionState().Version == 0 {
		return h, io.EOF // it was silent, as a load balancer that has seen that the port is open
	} else if err != nil {
		return h, wrapHandshakeError(err)
	}
	if c.ConnectionState().NegotiatedProtocol == "" {
		return h, errNotANode
	}
	h, err = readHello(c)
	if err == nil {
		err = t.replyToHello(c, h)
	}
	_ = raw.SetDeadline(time.Time{})
	return h, err
}

// replyToHello answers a hello. It returns why this node refuses the other one, if it does.
func (t *TLSTransport) replyToHello(c *tlsConn, h tlsHello) error {
	reply := tlsHello{v2: true, kind: h.kind, node: t.localName()}
	rejection := c.setup.verifyClaimedName(h.node, c.ConnectionState())
	if h.kind == helloRejected {
		rejection = ErrMalformed
	}
	if h.to != "" && reply.node != "" && h.to != reply.node && h.to != t.config.Name {
		rejection = fmt.Errorf("this is node %q, not %q", reply.node, h.to)
	}
	if rejection != nil {
		reply.kind, reply.node = helloRejected, rejection.Error()
		reply.node = reply.node[:min(len(reply.node), maxNameLen)]
	}
	if h.v2 {
		_, err := c.Write(reply.appendTo(nil))
		return cmp.Or(rejection, err)
	}
	return rejection
}

// servePacketConn reads a connection for packets that another node has opened. If the certificate of that node is also
// valid for connections to it, packets to it use the same connection.
func (t *TLSTransport) servePacketConn(c *tlsConn, h tlsHello) error {
	release, ok := t.inboundSlots.reserveSlot(remoteSubnet(c))
	if !ok {
		return errors.New("too many connections")
	}
	defer release()
	if !h.v2 {
		c.sendKeepAlive()
	}
	if h.port != 0 {
		// Only the port comes from the hello, so that no node can direct answers to another machine.
		c.from = netip.AddrPortFrom(c.from.Addr(), h.port)
		// The name is verified already. Without one it could be any of several nodes behind one address.
		if _, err := c.setup.verifyServer("", c.ConnectionState()); err == nil && h.node != "" {
			if p := t.adoptConn(peerKey{addr: c.from, node: h.node}, c); p != nil {
				defer p.connEnded(c, true)
			}
		}
	}
	t.readPackets(c)
	return nil
}
