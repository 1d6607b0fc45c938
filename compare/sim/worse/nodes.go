package worse

// This file configures, starts, joins and stops the nodes of a scenario.

import (
	"cmp"
	"errors"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/memberlist/memberlist/compare/internal/node"
	"github.com/memberlist/memberlist/compare/internal/simnet"
)

var errNoRoute = errors.New("worse: no connection")

// start starts a node, at a new address if addr is the zero value.
func (w *simulation) start(number int, addr netip.AddrPort) error {
	if !addr.IsValid() {
		addr = w.newAddr()
	}
	w.mark(number, func(s *slot) { s.lost = false })
	_, err := w.Start(number, addr, w.configure)
	return err
}

func (w *simulation) newAddr() netip.AddrPort {
	addr := w.Net.NewAddr()
	if w.scenario.Get("ip") == "same" {
		return netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 1, 1, 1}), 7000+uint16(addr.Addr().As4()[3]))
	}
	return addr
}

// configure gives a process the scenario's application, transport and configuration.
func (w *simulation) configure(proc *process, o *node.Options) {
	p := w.scenario
	a := &app{
		w: w, number: proc.Number, meta: strings.Repeat("m", int(p.number("meta", 1))),
		members: map[string]node.Member{}, received: map[string][]time.Duration{},
		offers: map[string]int{}, confirmations: map[string]map[string]bool{},
	}
	proc.App, proc.Library = a, w.libraries[a.number%2]
	w.configureEndpoint(proc.Endpoint, a)
	o.Name, o.Preset, o.Settings = nameOf(a.number), p.Get("preset"), p.fields()
	o.Streams, o.EnableCompression, o.Log = p.Get("streams") == "only", true, &w.warnings
	o.Callbacks = node.Callbacks{
		Delegate: a.delegate(), Changed: w.eventHandler(proc), Seen: a.member,
		BeforeGetBroadcasts: func() { a.delay("ask") },
		Started: func(n node.Node) {
			a.mu.Lock()
			defer a.mu.Unlock()
			a.queue = n.Queue
		},
	}
	writesBlock := p.Get("write") != "" || p.Get("dial") != "" || p.Get("alone") == "write"
	o.DirectSend = p.Get("send") == "direct" && !writesBlock
	if a.number%3 == 2 && p.Get("third") != "" {
		o.Preset = strings.TrimPrefix(p.Get("third"), "lan")
	}
	if size := int(p.number("payload", 0)); size > 0 || p.Get("timing") != "" || p.Get("ack") != "" || p.Get("alone") == "ack" {
		o.BeforeAck = func() { a.delay("ack") }
		o.AckPayload, o.PingCompleted = make([]byte, size), func(string, time.Duration, []byte) { a.delay("timing") }
	}
	if p.Get("vet") != "" && a.number == 0 {
		o.RejectMerge = func([]node.Member) error { a.delay("vet"); return nil }
	}
	if refusal := p.duration("allow"); refusal > 0 && a.number%2 == 1 {
		o.RejectAlive = func(m node.Member) error {
			if m.Name == nameOf(0) && w.Net.Now() < refusal {
				return errNoRoute
			}
			return nil
		}
	}
}

// configureEndpoint applies the scenario's transport behavior and address translation to an
// endpoint.
func (w *simulation) configureEndpoint(e *simnet.Endpoint, a *app) {
	e.BeforeSend(func(to string) error {
		a.delay("write")
		return w.dial(to)
	})
	if w.scenario.Get("streams") == "short" {
		e.LoseLaterWrites()
	}
	w.Net.Alias(e, secondAddr(e.Addr()))
	switch w.scenario.Get("from") {
	case "second":
		e.RewriteSource(secondAddr)
	case "port":
		e.RewriteSource(func(from netip.AddrPort) netip.AddrPort {
			return netip.AddrPortFrom(from.Addr(), 40000+uint16(from.Addr().As4()[3]))
		})
	case "gateway":
		gateway := netip.MustParseAddrPort("10.255.0.1:40000")
		e.RewriteSource(func(netip.AddrPort) netip.AddrPort { return gateway })
	}
}

// secondAddr returns the address of a node's second interface.
func secondAddr(addr netip.AddrPort) netip.AddrPort {
	ip := addr.Addr().As4()
	ip[0] = 172
	return netip.AddrPortFrom(netip.AddrFrom4(ip), addr.Port())
}

// dial simulates a transport that needs a connection to send a packet, and keeps its connections
// open.
func (w *simulation) dial(to string) error {
	dial := w.scenario.duration("dial")
	if dial == 0 {
		return nil
	}
	there := w.Select(func(p *process) bool { return p.Addr.String() == to })
	up := slices.ContainsFunc(there, func(p *process) bool { return p.IsMember() || p.IsUp() })
	lost := slices.ContainsFunc(there, func(p *process) bool { return w.slot(p.Number).lost })
	switch {
	case up:
		return nil
	case lost:
		w.Sleep(dial)
		return &net.OpError{Op: "dial", Net: "tcp", Err: os.ErrDeadlineExceeded}
	}
	return errNoRoute
}

// join joins a node through another node.
func (w *simulation) join(number, through int) {
	n, restarted := w.Node(number), w.slot(number).disrupted
	if n == nil || !w.Process(through).IsMember() {
		return
	}
	addr := w.Addr(through)
	if w.scenario.Get("contacts") == "second" {
		addr = secondAddr(netip.MustParseAddrPort(addr)).String()
	}
	if w.scenario.Get("RequireNodeNames") == "true" {
		addr = nameOf(through) + "/" + addr
	}
	addrs := []string{addr}
	// Restarted nodes skip the dead addresses. Otherwise the two libraries' clusters would differ
	// in size for as long as their Join calls differ in duration.
	if w.scenario.Get("contacts") == "dead" && !restarted {
		addrs = []string{"10.9.9.8:7946", "10.9.9.9:7946", addr}
	}
	w.call(number, "Join", func() error {
		if joined, err := n.Join(addrs...); joined == 0 {
			return err
		}
		return nil
	})
}

// kill stops a node without a leave. If its machine fails, peers get no connection resets either.
func (w *simulation) kill(number int, machine bool) {
	w.mark(number, func(s *slot) { s.lost, s.disrupted = machine, true })
	p := w.Node(number)
	if p == nil {
		return
	}
	if machine {
		w.Isolate(number)
	}
	p.Crash()
	w.Go(func() { p.Shutdown() })
}

// leave makes a node leave and shut down.
func (w *simulation) leave(number int) {
	w.mark(number, func(s *slot) { s.disrupted = true })
	p, timeout := w.Process(number), cmp.Or(w.scenario.duration("patience"), 5*time.Second)
	w.call(number, "Leave", func() error { return w.Leave(number, timeout) })
	// An application with such a short timeout does not wait for Shutdown either.
	if timeout < time.Second {
		p.Endpoint.Close()
	}
	w.call(number, "Shutdown", p.Shutdown)
	p.Crash()
}
