package seeds

// This file implements the faults of networks, processes and applications.

import (
	"bytes"
	"fmt"
	"time"

	"github.com/memberlist/memberlist/compare/internal/cluster"
	"github.com/memberlist/memberlist/compare/internal/simnet"
)

// kinds lists the types of faults. A type that is listed twice is drawn twice as often.
var kinds = []struct {
	name string
	run  func(*simulation, Fault)
}{
	{"loss", func(w *simulation, f Fault) { w.NetworkLoss(f.Size * 0.5).For(f.For) }},
	{"loss of one", func(w *simulation, f Fault) { w.lossOfOne(f, f.Size*0.8, f.Size*0.8) }},
	{"one-way cut", func(w *simulation, f Fault) { w.cut(f, false) }},
	{"cut both ways", func(w *simulation, f Fault) { w.cut(f, true) }},
	{"deaf", func(w *simulation, f Fault) { w.lossOfOne(f, 1, 0) }},
	{"mute", func(w *simulation, f Fault) { w.lossOfOne(f, 0, 1) }},
	{"partition", (*simulation).partition},
	{"partition", (*simulation).partition},
	{"stall", (*simulation).stall},
	{"stall", (*simulation).stall},
	{"stall of many", (*simulation).stallMany},
	{"restart", func(w *simulation, f Fault) { w.restart(f, w.number(f.A), w.kill, f.For, false) }},
	{"restart", func(w *simulation, f Fault) { w.restart(f, w.number(f.A), w.kill, f.For, false) }},
	{"restart at a new address", func(w *simulation, f Fault) { w.restart(f, w.number(f.A), w.kill, f.For, true) }},
	{"restart at a new address", func(w *simulation, f Fault) { w.restart(f, w.number(f.A), w.kill, f.For, true) }},
	{"restart of all", (*simulation).restartAll},
	{"death", func(w *simulation, f Fault) { w.remove(w.number(f.A), w.kill) }},
	{"leave", func(w *simulation, f Fault) { w.remove(w.number(f.A), w.leave) }},
	{"leave and rejoin", func(w *simulation, f Fault) { w.restart(f, w.number(f.A), w.leave, f.For, f.Seed%2 == 1) }},
	{"update", (*simulation).update},
	{"broadcasts", (*simulation).sendBroadcasts},
	{"key rotation", (*simulation).rotate},
	{"slow delegate", (*simulation).slowDelegate},
	{"messages", (*simulation).sendMessages},
	{"refusals", (*simulation).rejectAlives},
	{"refused exchanges", (*simulation).rejectMerges},
	{"forged accusations", (*simulation).forgeAccusations},
	{"forged accusations", (*simulation).forgeAccusations},
	{"forged identities", (*simulation).forgeIdentities},
	{"nodes that do not exist", (*simulation).forgeNodes},
	{"replayed packets", (*simulation).replayPackets},
	{"mutated packets", (*simulation).mutatePackets},
	{"forged states", (*simulation).forgeStates},
}

// execute waits for a fault's start time and runs it.
func (w *simulation) execute(f Fault) {
	time.Sleep(f.At)
	w.Logf("begin %s", f)
	for _, k := range kinds {
		if k.name == f.Kind {
			k.run(w, f)
			break
		}
	}
	w.Logf("end #%d", f.Number)
}

// lossOfOne makes a node lose fractions of its inbound and outbound traffic.
func (w *simulation) lossOfOne(f Fault, in, out float64) {
	if p := w.target(f.A); p != nil {
		w.Loss(p.Number, in, out).For(f.For)
	}
}

// cut blocks traffic from node A to node B and, depending on the fault's size, to further nodes.
func (w *simulation) cut(f Fault, both bool) {
	a, rng := w.target(f.A), simnet.Random(f.Seed, "cut", 0)
	if a == nil {
		return
	}
	var others []int
	for _, p := range w.Running() {
		if p != a && (p == w.target(f.B) || rng.Float64() < f.Size/2) {
			others = append(others, p.Number)
		}
	}
	w.Cut(a.Number, others, both).For(f.For)
}

// partition divides the nodes into two or three sides, including nodes that start during the fault.
func (w *simulation) partition(f Fault) {
	side := func(number int) int { return simnet.Random(f.Seed, number).IntN(2 + int(f.Seed%2)) }
	for end := time.Now().Add(f.For); time.Now().Before(end); time.Sleep(min(time.Until(end), time.Second)) {
		w.Partition(side)
	}
	w.Heal()
}

func (f Fault) stallMode() simnet.StallMode { return simnet.StallMode(f.Seed % 2) }

func (w *simulation) stall(f Fault) {
	if p := w.target(f.A); p != nil {
		w.Stall(f.For, f.stallMode(), p.Number).For(f.For)
	}
}

func (w *simulation) stallMany(f Fault) {
	rng := simnet.Random(f.Seed, "stall", 0)
	for _, p := range w.Running() {
		if rng.Float64() < f.Size {
			w.Stall(f.For, f.stallMode(), p.Number)
		}
	}
	time.Sleep(f.For)
}

// restart stops a node and starts it again after the downtime, at its old address or a new one.
func (w *simulation) restart(f Fault, number int, stop func(int), downtime time.Duration, move bool) {
	defer w.slots[number].lock.acquire()()
	p := w.Node(number)
	if p == nil {
		return
	}
	stop(number)
	time.Sleep(downtime)
	addr := p.Addr
	if move {
		addr = w.Net.NewAddr()
	}
	w.start(number, addr, f.Seed)
}

// restartAll performs a rolling restart of all nodes, as a deployment does.
func (w *simulation) restartAll(f Fault) {
	end := w.kill
	if f.Seed%4 < 2 {
		end = w.leave
	}
	for number := range w.slots {
		w.restart(f, number, end, f.For/time.Duration(len(w.slots)), f.Seed%2 == 1)
	}
}

// remove stops a node permanently, unless fewer than two would remain.
func (w *simulation) remove(number int, stop func(int)) {
	defer w.slots[number].lock.acquire()()
	if len(w.Running()) > 2 {
		stop(number)
	}
}

// update changes the metadata of a node several times.
func (w *simulation) update(f Fault) {
	for i := range 1 + int(f.Size*5) {
		p := w.target(f.A)
		if p == nil {
			return
		}
		w.mu.Lock()
		s := w.slots[p.Number]
		s.meta = fmt.Sprintf("life %d, update %d of #%d", s.numStarts, i, f.Number)
		p.App.SetMeta(s.meta)
		w.mu.Unlock()
		_ = p.Update(time.Second)
		time.Sleep(f.For / 8)
	}
}

func (w *simulation) sendBroadcasts(f Fault) {
	rng := simnet.Random(f.Seed, "broadcasts", 0)
	for i := range 1 + int(f.Size*40) {
		if p := w.target(f.A); p != nil {
			text := fmt.Sprintf("#%d %d %s", f.Number, i, bytes.Repeat([]byte{'x'}, rng.IntN(600)))
			p.App.Broadcast(text)
		}
		time.Sleep(time.Duration(rng.Int64N(int64(time.Second / 4))))
	}
}

// rotate rotates the cluster's encryption key, if it has one.
func (w *simulation) rotate(f Fault) {
	defer w.rotation.acquire()()
	keys := w.Keys()
	if len(keys) == 0 {
		return
	}
	key := bytes.Clone(keys[0])
	key[0], key[1] = byte(f.Number), byte(f.Seed)
	pace := cluster.Rotation{AfterAdd: f.For / 2, AfterUse: max(f.For/2, 3*time.Second)}
	if err := w.RotateKey(key, pace); err != nil {
		w.Logf("key rotation: %v", err)
	}
}

// slowDelegate delays all callbacks of a node.
func (w *simulation) slowDelegate(f Fault) {
	if p := w.target(f.A); p != nil && unwrap(p) != nil {
		p.App.delay.Store(int64(f.Size * float64(3*time.Second)))
		time.Sleep(f.For)
		p.App.delay.Store(0)
	}
}

// sendMessages sends user messages and pings from node A to node B.
func (w *simulation) sendMessages(f Fault) {
	for range 1 + int(f.Size*10) {
		from, to := w.target(f.A), nameOf(int(f.B)%len(w.slots))
		if from != nil && from.App.Seen(to).Addr != "" {
			_ = from.SendBestEffort(to, []byte("D best effort"))
			_ = from.SendReliable(to, []byte("D reliable"))
			_, _ = from.Ping(to)
		}
		time.Sleep(time.Second)
	}
}

// rejectAlives makes a node's AliveDelegate reject some of its peers.
func (w *simulation) rejectAlives(f Fault) {
	if p := w.target(f.A); p != nil {
		p.App.rejectedShare.Store(f.Size + 0.01)
		time.Sleep(f.For)
		p.App.rejectedShare.Store(0.0)
	}
}

// rejectMerges makes a node's MergeDelegate reject state exchanges.
func (w *simulation) rejectMerges(f Fault) {
	if p := w.target(f.A); p != nil {
		p.App.rejectsMerges.Store(true)
		time.Sleep(f.For)
		p.App.rejectsMerges.Store(false)
	}
}
