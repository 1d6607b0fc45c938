package worse

import (
	"errors"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/memberlist/memberlist/compare/node"
	"github.com/memberlist/memberlist/compare/simnet"
)

var (
	errEnded   = errors.New("worse: the world has ended")
	errNoRoute = errors.New("worse: no connection")
)

// start starts the node of a number, at a new address if addr is the zero value.
func (w *world) start(number int, addr netip.AddrPort) error {
	select {
	case <-w.stop:
		return errEnded
	default:
	}
	if !addr.IsValid() {
		addr = w.newAddr()
	}
	w.mu.Lock()
	for len(w.slots) <= number {
		w.slots = append(w.slots, &slot{number: len(w.slots)})
	}
	s := w.slots[number]
	w.mu.Unlock()
	e := w.net.Listen(addr)
	a := &app{
		w: w, number: number, meta: strings.Repeat("m", int(w.program.number("meta", 1))),
		heard: map[string][]time.Duration{}, offers: map[string]int{}, waits: map[string]map[string]bool{},
	}
	w.shape(e, a)
	o := w.options(s, e, a)
	w.mu.Lock()
	s.endpoint, s.app, s.view, s.addr, s.lost = e, a, map[string]seen{}, addr.String(), false
	w.mu.Unlock()
	n, err := w.libraries[number%2].Start(o)
	if err != nil {
		return err
	}
	w.logf("%s starts at %s", nameOf(number), addr)
	a.mu.Lock()
	a.queue = n.Queue
	a.mu.Unlock()
	w.mu.Lock()
	defer w.mu.Unlock()
	s.node = n
	return nil
}

func (w *world) newAddr() netip.AddrPort {
	addr := w.net.NewAddr()
	if w.program.Get("ip") == "same" {
		return netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 1, 1, 1}), 7000+uint16(addr.Addr().As4()[3]))
	}
	return addr
}

// options returns the configuration of a node.
func (w *world) options(s *slot, e *simnet.Endpoint, a *app) node.Options {
	p := w.program
	o := node.Options{
		Name: nameOf(s.number), Preset: p.Get("preset"), Endpoint: e, Streams: p.Get("streams") == "only", EnableCompression: true,
		Settings: p.fields(), Log: &w.complaints,
		Program: node.Program{
			Delegate: a.delegate(), Changed: w.watcher(s, e), Asked: func() { a.takes("ask") },
			Seen: func(name string) node.Member { return w.seenBy(s, name) },
		},
	}
	writesBlock := p.Get("write") != "" || p.Get("dial") != "" || p.Get("alone") == "write"
	o.DirectSend = p.Get("send") == "direct" && !writesBlock
	if s.number%3 == 2 && p.Get("third") != "" {
		o.Preset = strings.TrimPrefix(p.Get("third"), "lan")
	}
	if size := int(p.number("payload", 0)); size > 0 || p.Get("timing") != "" || p.Get("ack") != "" || p.Get("alone") == "ack" {
		o.Answering = func() { a.takes("ack") }
		o.AckPayload, o.Answered = make([]byte, size), func(string, time.Duration, []byte) { a.takes("timing") }
	}
	if p.Get("vet") != "" && s.number == 0 {
		o.RefuseMerge = func([]node.Member) error { a.takes("vet"); return nil }
	}
	if refusal := p.duration("allow"); refusal > 0 && s.number%2 == 1 {
		o.RefuseAlive = func(m node.Member) error {
			if m.Name == nameOf(0) && w.net.Now() < refusal {
				return errNoRoute
			}
			return nil
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	o.Keys = slices.Clone(w.keys)
	return o
}

// shape gives an endpoint the transport and the gateway of the program.
func (w *world) shape(e *simnet.Endpoint, a *app) {
	e.BeforeSend(func(to string) error {
		a.takes("write")
		return w.dial(to)
	})
	if w.program.Get("streams") == "short" {
		e.LoseLaterWrites()
	}
	w.net.Alias(e, second(e.Addr()))
	switch w.program.Get("from") {
	case "second":
		e.Disguise(second)
	case "port":
		e.Disguise(func(from netip.AddrPort) netip.AddrPort {
			return netip.AddrPortFrom(from.Addr(), 40000+uint16(from.Addr().As4()[3]))
		})
	case "gateway":
		gateway := netip.MustParseAddrPort("10.255.0.1:40000")
		e.Disguise(func(netip.AddrPort) netip.AddrPort { return gateway })
	}
}

// second returns the address of a node's second interface.
func second(addr netip.AddrPort) netip.AddrPort {
	ip := addr.Addr().As4()
	ip[0] = 172
	return netip.AddrPortFrom(netip.AddrFrom4(ip), addr.Port())
}

// dial is what a transport does that needs a connection for a packet. It keeps its connections.
func (w *world) dial(to string) error {
	dial := w.program.duration("dial")
	if dial == 0 {
		return nil
	}
	w.mu.Lock()
	up := slices.ContainsFunc(w.slots, func(s *slot) bool { return s.addr == to || s.node != nil && s.endpoint.Addr().String() == to }) // also while it leaves
	lost := slices.ContainsFunc(w.slots, func(s *slot) bool { return s.lost && s.endpoint.Addr().String() == to })
	w.mu.Unlock()
	switch {
	case up:
		return nil
	case lost:
		w.pause(dial)
		return &net.OpError{Op: "dial", Net: "tcp", Err: os.ErrDeadlineExceeded}
	}
	return errNoRoute
}

// join lets a node join through another one.
func (w *world) join(number, through int) {
	w.mu.Lock()
	s := w.slots[number]
	n, addr, restarted := s.node, w.slots[through].addr, s.touched
	w.mu.Unlock()
	if n == nil || addr == "" {
		return
	}
	if w.program.Get("contacts") == "second" {
		addr = second(netip.MustParseAddrPort(addr)).String()
	}
	if w.program.Get("RequireNodeNames") == "true" {
		addr = nameOf(through) + "/" + addr
	}
	addrs := []string{addr}
	if w.program.Get("contacts") == "dead" && !restarted { // or the clusters would differ in size for as long as the calls differ
		addrs = []string{"10.9.9.8:7946", "10.9.9.9:7946", addr}
	}
	w.call(s, "Join", func() error {
		if joined, err := n.Join(addrs...); joined == 0 {
			return err
		}
		return nil
	})
}

// kill ends a process, or a machine.
func (w *world) kill(number int, machine bool) {
	w.mu.Lock()
	s := w.slots[number]
	n := s.node
	s.node, s.addr, s.lost, s.touched = nil, "", machine, true
	w.mu.Unlock()
	if n == nil {
		return
	}
	w.logf("%s ends", nameOf(number))
	if machine {
		s.endpoint.SetSide(1)
	}
	s.endpoint.Close()
	w.background.Go(func() { n.Shutdown() })
}

// leave lets a node leave and end, as programs do.
func (w *world) leave(number int) {
	w.mu.Lock()
	s := w.slots[number]
	n := s.node
	s.addr, s.touched = "", true
	w.mu.Unlock()
	w.logf("%s leaves", nameOf(number))
	patience := 5 * time.Second
	if d := w.program.duration("patience"); d > 0 {
		patience = d
	}
	w.call(s, "Leave", func() error { return n.Leave(patience) })
	if patience < time.Second { // so impatient a program does not wait for Shutdown either
		s.endpoint.Close()
	}
	w.call(s, "Shutdown", n.Shutdown)
	w.mu.Lock()
	defer w.mu.Unlock()
	s.node = nil
}
