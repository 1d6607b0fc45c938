package tls

// This file measures the cost of sending packets over a transport.

import (
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/memberlist/memberlist"

	"github.com/memberlist/memberlist/compare/internal/report"
)

// Cost is the cost of one packet. It is measured for the whole process, so it includes both sender
// and receiver.
type Cost struct{ Nanoseconds, Allocs float64 }

// group is a sender and its receivers, which count the packets.
type group struct {
	from     memberlist.Transport
	to       []memberlist.Transport
	addrs    []string
	received atomic.Uint64
	arrived  chan struct{}
	patience *time.Timer
	readers  sync.WaitGroup
	stop     chan struct{}
}

func newGroup(k Kind, f *Files, receivers int) (*group, error) {
	g := &group{arrived: make(chan struct{}, 1), patience: time.NewTimer(longestWait), stop: make(chan struct{})}
	for i := range receivers + 1 {
		t, err := k.Open(f)
		if err != nil {
			return nil, err
		}
		addr, err := Address(t)
		if err != nil {
			return nil, err
		}
		if i == 0 {
			g.from = t
		} else {
			g.to, g.addrs = append(g.to, t), append(g.addrs, addr)
		}
		g.readers.Go(func() { g.read(t) })
	}
	return g, nil
}

func (g *group) read(t memberlist.Transport) {
	for {
		select {
		case <-t.PacketCh():
			g.received.Add(1)
			select {
			case g.arrived <- struct{}{}:
			default:
			}
		case <-t.StreamCh():
		case <-g.stop:
			return
		}
	}
}

// shutdownTime limits the wait for the transports to shut down, which can take very long for a
// transport that holds a lock while it dials.
const shutdownTime = 3 * time.Second

func (g *group) close() {
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for _, t := range append([]memberlist.Transport{g.from}, g.to...) {
			_ = t.Shutdown()
		}
	}()
	select {
	case <-ended:
	case <-time.After(shutdownTime):
	}
	close(g.stop)
	g.readers.Wait()
}

// longestWait is the maximum time to wait for packets.
const longestWait = 5 * time.Second

// await waits until n packets have arrived in total. It returns an error after longestWait.
func (g *group) await(n uint64) error {
	g.patience.Reset(longestWait)
	for g.received.Load() < n {
		select {
		case <-g.arrived:
		case <-g.patience.C:
			return fmt.Errorf("%d of %d packets arrived", g.received.Load(), n)
		}
	}
	return nil
}

// Sending measures the cost of a 200-byte packet. In each round, a node sends burst packets to each
// receiver and waits until all have arrived.
func Sending(k Kind, f *Files, receivers, burst, rounds int) (Cost, error) {
	g, err := newGroup(k, f, receivers)
	if err != nil {
		return Cost{}, err
	}
	defer g.close()
	packet := make([]byte, 200)
	round := func() error {
		due := g.received.Load()
		for range burst {
			for _, addr := range g.addrs {
				if _, err := g.from.WriteTo(packet, addr); err != nil {
					return err
				}
				due++
			}
		}
		return g.await(due)
	}
	if err := round(); err != nil { // opens the connections
		return Cost{}, err
	}
	runtime.GC()
	earlier, before := g.received.Load(), report.CurrentUsage()
	for i := 0; i < rounds && err == nil; i++ {
		err = round()
	}
	after := report.CurrentUsage()
	n := float64(max(g.received.Load()-earlier, 1))
	return Cost{float64(after.CPU-before.CPU) / n, float64(after.Objects-before.Objects) / n}, err
}
