package worse

// This file schedules the faults that a scenario's settings select.

import (
	"bytes"
	"net/netip"
	"slices"
	"time"

	"github.com/memberlist/memberlist/compare/internal/cluster"
	"github.com/memberlist/memberlist/compare/internal/node"
	"github.com/memberlist/memberlist/compare/internal/simnet"
)

// startFaults starts the faults of a scenario with n nodes. Most of them hit the last node.
func (w *simulation) startFaults(n int) {
	p := w.scenario
	if p.Get("rotate") != "" {
		key := bytes.Repeat([]byte{2}, len(w.Keys()[0]))
		w.Go(func() { w.RotateKey(key, cluster.Rotation{AfterNode: p.duration("rotate")}) })
	}
	if n < 3 {
		return
	}
	last, rate := n-1, p.number("lossy", 0)
	w.startFault(last, "cut", func() fault { return w.Isolate(last) })
	w.startFault(last, "stall", func() fault { return w.Stall(p.duration("stall"), simnet.StallQueues, last) })
	w.startFault(last, "deaf", func() fault { return w.Loss(last, 1, 0) })
	w.startFault(last, "mute", func() fault { return w.Loss(last, 0, 1) })
	w.startFault(last, "lossy", func() fault { return w.Loss(last, rate, rate) })
	w.startFault(last, "oneway", func() fault { return w.Cut(last, []int{0}, false) })
	w.startFault(last, "blocked", func() fault { return w.Block(last, blocked[p.Get("blocked")]) })
	for number := max(n/2, 2); number < n; number++ {
		w.startFault(number, "split", func() fault { return w.Separate(2, number) })
	}
	if p.Get("swap") != "" { // this node will take over the blocked address
		w.startFault(n-2, "blocked", func() fault { return func() {} })
	}
	if p.Get("twin") != "" {
		w.startDuplicate(last)
	}
	w.restarting.Go(func() {
		if p.Get("twin") == "early" {
			time.Sleep(3 * time.Second)
		}
		w.restarts(n)
	})
}

type fault = cluster.Fault

// blocked maps each value of the "blocked" setting to the traffic that it drops.
var blocked = map[string]func(packet []byte) bool{
	"packets": func(packet []byte) bool { return packet != nil },
	"streams": func(packet []byte) bool { return packet == nil },
	"long":    func(packet []byte) bool { return len(packet) > 1000 },
}

// startFault begins a network fault of a node if the scenario has the setting. The fault lasts for
// the setting's value if that is a duration, and otherwise for maxFaultDuration.
func (w *simulation) startFault(number int, setting string, begin func() fault) {
	value := w.scenario.Get(setting)
	if value == "" {
		return
	}
	lasts, err := time.ParseDuration(value)
	if err != nil {
		lasts = maxFaultDuration
	}
	w.setImpaired(number, true)
	w.mark(number, func(s *slot) { s.faulty = true })
	active := begin()
	w.Go(func() {
		active.For(lasts)
		time.Sleep(5 * time.Second)
		w.setImpaired(number, false)
	})
}

// setImpaired records whether a node currently has a fault.
func (w *simulation) setImpaired(number int, impaired bool) {
	w.mark(number, func(s *slot) { s.impaired, s.disrupted = impaired, true })
}

// restarts stops and restarts nodes in each of the ways that the scenario selects.
func (w *simulation) restarts(n int) {
	w.restartThrice(n-1, "returns", w.leave, true)
	w.restartThrice(n-1, "restarts", w.crash, true)
	w.restartThrice(n-1, "moves", w.crash, false)
	if w.scenario.Get("rolling") != "" {
		w.restartRolling(n)
	}
	addrs := make([]netip.AddrPort, n)
	for number := range n {
		addrs[number] = w.Process(number).Addr
	}
	if w.scenario.Get("swap") != "" {
		slices.Reverse(addrs[n-2:])
		w.restartTogether("swap", n-2, addrs)
	}
	if w.scenario.Get("blackout") != "" {
		w.restartTogether("blackout", 1, addrs)
	}
}

func (w *simulation) crash(number int) { w.kill(number, false) }

// restartThrice restarts a node three times if the scenario has the setting, whose value is the
// downtime.
func (w *simulation) restartThrice(number int, setting string, stop func(number int), sameAddr bool) {
	if w.scenario.Get(setting) == "" {
		return
	}
	w.setImpaired(number, true)
	for range 3 {
		stop(number)
		w.Sleep(w.scenario.duration(setting))
		addr := netip.AddrPort{}
		if sameAddr {
			addr = w.Process(number).Addr
		}
		w.rejoin(number, addr)
		w.Sleep(time.Second)
	}
	w.Sleep(5 * time.Second)
	w.setImpaired(number, false)
}

// rejoin starts a stopped node and joins it to the first node.
func (w *simulation) rejoin(number int, addr netip.AddrPort) {
	if err := w.start(number, addr); err != nil {
		w.Logf("%v", err)
		return
	}
	w.join(number, 0)
}

// restartTogether crashes the nodes numbered first and above. After the downtime given by a
// setting, it starts each node at its entry in addrs.
func (w *simulation) restartTogether(setting string, first int, addrs []netip.AddrPort) {
	for number := first; number < len(addrs); number++ {
		w.setImpaired(number, true)
		w.crash(number)
	}
	w.Sleep(w.scenario.duration(setting))
	for number := first; number < len(addrs); number++ {
		w.rejoin(number, addrs[number])
		w.setImpaired(number, false)
	}
}

// restartRolling performs a rolling restart: each node but the first leaves and returns at a new
// address.
func (w *simulation) restartRolling(n int) {
	deadline := w.Net.Now() + maxFaultDuration
	for number := 1; number < n && w.Net.Now() < deadline; number++ {
		w.setImpaired(number, true)
		w.leave(number)
		w.rejoin(number, netip.AddrPort{})
		w.setImpaired(number, false)
		w.Sleep(w.scenario.duration("rolling"))
	}
}

// startDuplicate runs a second node with the name of an existing one.
func (w *simulation) startDuplicate(number int) {
	e := w.Net.Listen(w.Net.NewAddr())
	n, err := w.libraries[number%2].Start(node.Options{
		Name: nameOf(number), Endpoint: e, EnableCompression: true,
		Preset: w.scenario.Get("preset"), Settings: w.scenario.fields(),
	})
	if err != nil {
		return
	}
	w.Go(func() {
		n.Join(w.Addr(0))
		time.Sleep(maxFaultDuration)
		e.Close()
		n.Shutdown()
	})
}
