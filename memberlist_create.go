package memberlist

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"time"
)

// Create starts a node and returns it. The node is alone until it joins others or others join it. Create copies conf; see
// [Config].
//
// Create calls AttachMemberlist if the Delegate is an [AttachableDelegate], then Delegate.NodeMeta and
// AliveDelegate.NotifyAlive for this node. It returns after EventDelegate.NotifyJoin has been called for this node.
//
// Create fails if the configuration is invalid, the sockets cannot be opened, the metadata is too long ([ErrTooLarge]),
// this node's address is in none of Config.CIDRsAllowed ([ErrRejected]), Config.Transport was shut down or serves
// another node, or an [AttachableDelegate] objects. After a failure nothing is left running, and Config.Transport is
// still open and can be passed to Create again. If this node's own AliveDelegate refuses it, Create succeeds, but the
// node starts as one that has left: it is not a member, and Join tries again.
func Create(conf *Config) (*Memberlist, error) { return create(conf, randomFor(conf)) }

// create is Create with the random numbers of the protocol.
func create(conf *Config, random *rand.Rand) (*Memberlist, error) {
	if err := conf.validate(); err != nil {
		return nil, err
	}
	given, own := conf, *conf
	own.given, conf = given, &own
	log := newLogger(conf)
	conf.warnOfLikelyMistakes(log)
	if err := conf.complete(); err != nil {
		return nil, err
	}
	conf.warnOfClearText(log)
	m, err := newMemberlist(conf, log, random)
	if err != nil {
		return nil, err
	}
	bindPort, advertisePort := given.BindPort, given.AdvertisePort
	conf.report()
	if err := m.begin(); err != nil {
		m.end(given.Transport == nil) // that of the caller stays open, since nothing has been read from it yet
		given.BindPort, given.AdvertisePort = bindPort, advertisePort
		return nil, err
	}
	return m, nil
}

// newMemberlist makes a node with an open transport, of which no goroutine runs yet.
func newMemberlist(conf *Config, log *logger, random *rand.Rand) (*Memberlist, error) {
	m := &Memberlist{services: newServices(conf, log)}
	transport, err := openTransport(conf, log)
	if err != nil {
		return nil, err
	}
	if _, aware := transport.(NodeAwareTransport); !aware {
		log.write(transportPlain)
	}
	m.transport = carrierOf(transport, m.services)
	m.makeParts(random)
	return m, nil
}

// makeParts makes the parts of the node, each after those that it uses.
func (m *Memberlist) makeParts(random *rand.Rand) {
	core := newCore(m.config, random)
	m.broadcasts = core.gossip.broadcasts()
	m.events = &notifier{tasks: m.tasks, program: m.program}
	m.engine = newEngine(core, m.events)
	users := newUserDelivery(m.services, m.events)
	m.outbound = newOutbound(m.services, m.engine, m.broadcasts, m.transport)
	m.announcing = &announcing{services: m.services, transport: m.transport, engine: m.engine, events: m.events, outbound: m.outbound}
	m.peers = &peersFile{services: m.services, engine: m.engine, journal: &journalFile{services: m.services, engine: m.engine}}
	m.exchanges = &exchanges{
		services: m.services, wire: m.outbound.wire, transport: m.transport, engine: m.engine,
		announcing: m.announcing,
		inbound:    newBudget(maxStreams, 0), answering: newBudget(maxPushPulls-1, 0), // one may be beyond that
		memory: newBudget(maxStreamMemory, freeStreamMemory), deliveries: newBudget(maxDeliveryMemory, 0),
	}
	m.inbound = &inbound{
		services: m.services, engine: m.engine, events: m.events,
		outbound: m.outbound, users: users, streams: m.exchanges.take,
	}
	m.inbound.acks = newLane(m.tasks, m.config, weightless, m.inbound.ackWithPayload)
	m.inbound.held = newLane(m.tasks, m.config, func(w heldWork) int { return w.size }, func(w heldWork) { w.do() })
	m.joining = &joining{m.services, m.events, newResolver(m.config, m.log), m.exchanges, joinFailures{}}
	m.settling = newSettling(m.services, m.engine)
	m.rejoining = &rejoining{
		services: m.services, engine: m.engine, joining: m.joining, peers: m.peers,
		warned: make(map[string]time.Time), led: make(map[string]lead), asking: make(chan struct{}, 1),
	}
	m.performer = &performer{
		services: m.services, engine: m.engine,
		outbound: m.outbound, exchanges: m.exchanges, rejoin: m.rejoining.rejoin, roundTrips: newRoundTrips(m.services),
	}
	m.performer.rounds = newLane(m.tasks, m.config, weightless, m.performer.askApplication)
	m.engine.perform, m.program.found = m.performer.perform, m.attachLate
}

// openTransport returns the configured transport, or opens one on the bind address.
func openTransport(conf *Config, log *logger) (Transport, error) {
	if conf.Transport != nil {
		return conf.Transport, nil
	}
	t, err := listen(conf, log)
	if conf.BindPort != 0 && conf.BindPort == int(conf.chosenPort) && errors.Is(err, syscall.EADDRINUSE) {
		conf.BindPort = 0 // another node has it, from the same Config
		t, err = listen(conf, log)
	}
	if err != nil {
		return nil, fmt.Errorf("could not set up network transport: failed to obtain an address: %w", err)
	}
	if conf.BindPort == 0 {
		port := t.GetAutoBindPort()
		conf.BindPort, conf.AdvertisePort, conf.chosenPort = port, port, uint16(port)
		log.write(portChosen, port)
	}
	if conf.TLS != nil {
		conf.Transport = t // in the copy of the node
	}
	return t, nil
}

// listeningTransport is a transport that Create can make.
type listeningTransport interface {
	Transport
	GetAutoBindPort() int
}

func listen(conf *Config, log *logger) (listeningTransport, error) {
	if conf.TLS == nil {
		return openNetTransport(&NetTransportConfig{
			BindAddrs: []string{conf.BindAddr}, BindPort: conf.BindPort, MetricLabels: conf.MetricLabels, MetricSink: conf.MetricSink,
		}, log, newDatagramIO)
	}
	c := *conf.TLS
	c.BindAddr, c.BindPort = cmp.Or(c.BindAddr, conf.BindAddr), cmp.Or(c.BindPort, conf.BindPort)
	if c.MetricSink == nil && c.MetricLabels == nil {
		c.MetricSink, c.MetricLabels = conf.MetricSink, conf.MetricLabels
	}
	return NewTLSTransport(&c)
}

// begin starts to receive, starts the timer, and adds the node to its own table. It fails only before anything is
// received, so that a transport of the caller's can be used again.
func (m *Memberlist) begin() error {
	if err := m.program.attach(m); err != nil {
		return err
	}
	if m.life.isDown() { // by the delegate
		return ErrShutdown
	}
	ip, port, err := m.announcing.address()
	if err != nil {
		return err
	}
	meta, err := m.program.metadata()
	if err != nil {
		return err
	}
	if err := m.config.IPAllowed(ip); err != nil {
		return &RejectedError{Reason: fmt.Errorf(
			"%w: this node's address is in none of Config.CIDRsAllowed: add its network, or set Config.AdvertiseAddr", err)}
	}
	if err := m.inbound.listen(); err != nil {
		return err
	}
	addr := addrPortOf(ip, 0).Addr()
	if clear, _ := m.config.clearText(); clear && addr.IsValid() && !isPrivate(addr) {
		m.log.write(publicClearText, ip.String())
	}
	m.peers.start()
	m.config.Keyring.followFile(&m.services)
	m.tasks.start(func() { m.engine.run(m.life.ctx, m.outbound.transport) })
	m.announcing.introduce(ip, port, meta)
	return nil
}

func newServices(cfg *Config, log *logger) services {
	meter := &meter{emitter: newEmitter(cfg.MetricLabels, cfg.MetricSink)}
	tasks := newTaskGroup()
	life := &lifetime{known: make(chan struct{}), ctx: tasks.ctx, ended: make(chan struct{})}
	return services{config: cfg, log: log, meter: meter, life: life, tasks: tasks, program: newProgram(cfg, life, log)}
}

// clearText reports whether this node sends clear text, and whether it accepts it. The answer can change while the node
// runs, with the keys.
func (c *Config) clearText() (sent, accepted bool) {
	if _, secure := c.Transport.(*TLSTransport); secure || c.TLS != nil {
		return false, false
	}
	keys := c.EncryptionEnabled()
	return !keys || !c.GossipVerifyOutgoing, !keys || !c.GossipVerifyIncoming
}

// validate returns the first mistake that is known before anything is started, and changes nothing.
func (c *Config) validate() error {
	const (
		badVersion = "protocol version '%d' too %s. Must be in range: [%d, %d]"
		badPort    = "port %d is not in the range [0, %d]: change Config.%s"
	)
	leastBuffer := minBufferSize + len(newWire(c).header)
	switch {
	case c.ProtocolVersion < ProtocolVersionMin:
		return newKindError(ErrVersion, badVersion+": start from a preset, such as DefaultLANConfig()",
			c.ProtocolVersion, "low", ProtocolVersionMin, ProtocolVersionMax)
	case c.ProtocolVersion > ProtocolVersionMax:
		return newKindError(ErrVersion, badVersion, c.ProtocolVersion, "high", ProtocolVersionMin, ProtocolVersionMax)
	case len(c.SecretKey) > 0 && ValidateKey(c.SecretKey) != nil:
		return ValidateKey(c.SecretKey)
	case c.Transport == (*TLSTransport)(nil), c.Transport == (*NetTransport)(nil):
		return fmt.Errorf("Config.Transport is a nil %T, which is not the same as none: set the field only if there is a transport", c.Transport)
	case c.Transport != nil && c.TLS != nil:
		return errors.New("Config.TLS is for a transport that Create makes, and Config.Transport is another one: set one of them")
	case c.LogOutput != nil && c.Logger != nil:
		return errTwoLogOutputs
	case c.MinEncryptionVersion > boxPlain:
		return fmt.Errorf("encryption version %d is not known: Config.MinEncryptionVersion can be 0 or 1", c.MinEncryptionVersion)
	case c.MinEncryptionVersion > boxVersion(c.ProtocolVersion): // this node would refuse its own packets (W86)
		return newKindError(ErrVersion, "protocol version %d goes with encryption version %d, and Config.MinEncryptionVersion is %d",
			c.ProtocolVersion, boxVersion(c.ProtocolVersion), c.MinEncryptionVersion)
	case c.DelegateProtocolVersion < c.DelegateProtocolMin || c.DelegateProtocolVersion > c.DelegateProtocolMax:
		return newKindError(ErrVersion, "no node could join: Config.DelegateProtocolVersion is %d, which is not from DelegateProtocolMin to DelegateProtocolMax (%d to %d)",
			c.DelegateProtocolVersion, c.DelegateProtocolMin, c.DelegateProtocolMax)
	case len(c.Label) > LabelMaxSize:
		return newKindError(ErrTooLarge, "could not use %q as a label: too long", c.Label)
	case len(c.Name) > maxNameLen:
		return newKindError(ErrTooLarge, "node name of %d bytes is over the limit of %d: change Config.Name", len(c.Name), maxNameLen)
	case !slices.Contains([]CompressionAlgorithm{"", CompressionAlgorithmLZW, CompressionAlgorithmSnappy}, c.CompressionAlgorithm):
		return fmt.Errorf("compression algorithm %q is not known: Config.CompressionAlgorithm can be %q or %q",
			c.CompressionAlgorithm, CompressionAlgorithmLZW, CompressionAlgorithmSnappy)
	case c.UDPBufferSize > 0 && c.UDPBufferSize < leastBuffer:
		return fmt.Errorf("packets of %d bytes have no room for broadcasts, %d are needed: change Config.UDPBufferSize",
			c.UDPBufferSize, leastBuffer)
	case c.BindPort < 0 || c.BindPort > maxPort:
		return fmt.Errorf(badPort, c.BindPort, maxPort, "BindPort")
	case c.AdvertiseAddr != "" && (c.AdvertisePort < 0 || c.AdvertisePort > maxPort):
		return fmt.Errorf(badPort, c.AdvertisePort, maxPort, "AdvertisePort")
	}
	return nil
}

// minBufferSize is the least UDPBufferSize beside the label. Sealed as version 0, it leaves 80 bytes for broadcasts.
const minBufferSize = 128

// warnOfLikelyMistakes logs settings that work, but hardly as they are meant. It is called before complete, which changes them.
func (c *Config) warnOfLikelyMistakes(log *logger) {
	log.checkDurations(c)
	for field, text := range map[string]string{"Name": c.Name, "Label": c.Label, "PeersFile": c.PeersFile, "DNSConfigPath": c.DNSConfigPath} {
		if sign := oddSign(text); text != trimSpace(text) {
			log.write(spaceInSetting, field, fmt.Sprintf("%q", text))
		} else if sign != "" {
			log.write(oddSetting, field, fmt.Sprintf("%q", text), sign)
		}
	}
	if len(c.Seeds) > 0 && len(singleEntries(c.Seeds)) == 0 {
		log.write(seedsUnset)
	}
	if c.hasSeeds() && c.seedInterval() == 0 {
		log.write(seedsUnused)
	}
	if max(c.ProbeInterval, c.GossipInterval, c.PushPullInterval) <= 0 {
		log.write(noPreset)
	}
	if t, ok := c.Transport.(interface{ streamAddrs() []netip.AddrPort }); ok && len(t.streamAddrs()) > 0 {
		c.warnOfUnusedBind(log, t.streamAddrs())
	}
}

// warnOfUnusedBind logs if BindAddr or BindPort name another place than those at which the Transport listens. It looks up no name,
// since Create would wait for the resolver.
func (c *Config) warnOfUnusedBind(log *logger, at []netip.AddrPort) {
	host := strings.Trim(trimSpace(c.BindAddr), "[]")
	var meant []netip.Addr
	if ip, err := netip.ParseAddr(host); err == nil && !ip.IsUnspecified() {
		meant = append(meant, ip.Unmap().WithZone(""))
	}
	switch c.Transport.(type) {
	case *NetTransport, *TLSTransport: // a type of the program that embeds one may have its own use for a name or a port
		if strings.EqualFold(host, "localhost") {
			meant = append(meant, netip.AddrFrom4([4]byte{127, 0, 0, 1}), netip.IPv6Loopback())
		}
		isSet := !slices.Contains([]int{0, defaultPort, int(c.chosenPort)}, c.BindPort)
		if isSet && !slices.ContainsFunc(at, func(a netip.AddrPort) bool { return int(a.Port()) == c.BindPort }) {
			log.write(bindPortUnused, c.BindPort, fmt.Sprint(at))
		}
	}
	isMeant := func(a netip.AddrPort) bool { return slices.Contains(meant, a.Addr().Unmap().WithZone("")) }
	if len(meant) > 0 && !slices.ContainsFunc(at, isMeant) {
		log.write(bindAddrUnused, host, fmt.Sprint(at))
	}
}

// complete puts SecretKey into the keyring, fills in the fields whose zero value stands for a default, and replaces
// values that the protocol cannot reckon with by the next ones that it can: the largest durations stand for never, and
// would overflow. It is called once, after validate.
func (c *Config) complete() error {
	if len(c.SecretKey) > 0 {
		switch ring := c.Keyring; {
		case ring == nil:
			c.Keyring = &Keyring{madeOf: string(c.SecretKey)}
		case ring.madeOf != "" && ring.madeOf != string(c.SecretKey): // it is that of another node, which keeps its keys
			c.Keyring, _ = NewKeyring(ring.GetKeys(), c.SecretKey)
			c.Keyring.madeOf = string(c.SecretKey)
		}
		if err := cmp.Or(c.Keyring.AddKey(c.SecretKey), c.Keyring.UseKey(c.SecretKey)); err != nil {
			return err
		}
	}
	for _, period := range []*time.Duration{
		&c.ProbeInterval, &c.GossipInterval, &c.PushPullInterval,
		&c.ReconnectInterval, &c.RejoinInterval, &c.QueueCheckInterval,
	} {
		if *period > 0 { // else it is off
			*period = max(*period, shortestPeriod)
		}
		*period = bounded(*period, 0, longestPeriod)
	}
	for _, limit := range []*time.Duration{
		&c.TCPTimeout, &c.ProbeTimeout, &c.DeadNodeReclaimTime,
		&c.GossipToTheDeadTime, &c.ReconnectTimeout,
	} {
		*limit = bounded(*limit, 0, longestPeriod)
	}
	for _, factor := range []*int{
		&c.IndirectChecks, &c.SuspicionMult, &c.SuspicionMaxTimeoutMult,
		&c.GossipNodes, &c.GossipBurst, &c.RetransmitMult,
	} {
		*factor = bounded(*factor, 0, maxFactor)
	}
	c.AwarenessMaxMultiplier = bounded(c.AwarenessMaxMultiplier, 1, maxFactor)
	c.PushPullNodes = bounded(c.PushPullNodes, 1, maxFactor)
	if zones, ok := c.NodeSelection.(*ZoneSelection); ok && zones != nil {
		zones.Name = c.Name // with another one, the other zones would rely on this node in vain
		c.NodeSelection = &ZoneSelection{Name: c.Name, Zone: zones.Zone, LocalZone: zones.LocalZone, BridgeShare: zones.BridgeShare}
	}
	c.AdvertiseAddr, c.Seeds = trimSpace(c.AdvertiseAddr), singleEntries(c.Seeds)
	c.TCPTimeout = cmp.Or(c.TCPTimeout, 10*time.Second)
	c.UDPBufferSize = cmp.Or(bounded(c.UDPBufferSize, 0, maxFrame), 1400)
	c.HandoffQueueDepth = cmp.Or(max(c.HandoffQueueDepth, 0), 1024)
	return nil
}

// warnOfClearText logs what others can read or forge although it is hardly meant. It is called after complete.
func (c *Config) warnOfClearText(log *logger) {
	sent, accepted := c.clearText()
	if unset := c.SecretKey != nil || c.Keyring != nil && c.Keyring.unset; unset && sent && !c.EncryptionEnabled() {
		log.write(keyUnset)
	}
	if len(c.SecretKey) > 0 && c.Keyring.file != nil {
		log.write(keyBesideFile)
	}
	if sent && c.EncryptionEnabled() {
		log.write(clearTextSent)
	}
	if accepted && c.EncryptionEnabled() {
		log.write(clearTextAccepted)
	}
	c.Keyring.warnOfFlaws(log)
}

// maxFactor limits numbers of nodes and factors. No cluster is that large.
const maxFactor = 1 << 20

// warnOfFlaws logs the keys of the ring that are probably mistakes.
func (k *Keyring) warnOfFlaws(log *logger) {
	for _, key := range k.load() {
		warnOfKeyFlaw(log, key.key)
	}
}

func warnOfKeyFlaw(log *logger, key []byte) {
	if why := keyFlaw(key); why != "" {
		log.write(doubtfulKey, KeyFingerprint(key), why)
	}
}

// followFile keeps the ring in step with its file, if it has one, until Shutdown.
func (k *Keyring) followFile(s *services) {
	if k == nil || k.file == nil {
		return
	}
	s.tasks.start(func() {
		for pause(s.life.ctx, time.Second) {
			changed, err := k.reloadFile()
			if err != nil {
				s.log.write(keyFileUnusable, err)
			} else if changed {
				var keys []string
				for _, key := range k.load() {
					keys = append(keys, KeyFingerprint(key.key))
				}
				s.log.write(keysChanged, k.file.names[0], keys)
				k.warnOfFlaws(s.log)
			}
		}
	})
}

// randomFor returns the random source for a new node. It is unpredictable unless the node runs on a
// seeded MockNetwork.
func randomFor(conf *Config) *rand.Rand {
	if conf != nil {
		if mock, ok := conf.Transport.(interface{ nodeRandom() *rand.Rand }); ok {
			return cmp.Or(mock.nodeRandom(), newRandom())
		}
	}
	return newRandom()
}
