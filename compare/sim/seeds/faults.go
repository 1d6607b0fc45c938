package seeds

import (
	"bytes"
	"fmt"
	"time"

	"github.com/memberlist/memberlist/compare/internal/cluster"
	"github.com/memberlist/memberlist/compare/internal/simnet"
)

// kinds are the types of faults.
var kinds = []struct {
	name string
	run  func(*world, Fault)
}{
	{"loss", func(w *world, f Fault) { w.NetworkLoss(f.Size * 0.5).For(f.For) }},
	{"loss of one", func(w *world, f Fault) { w.lossOfOne(f, f.Size*0.8, f.Size*0.8) }},
	{"one-way cut", func(w *world, f Fault) { w.cut(f, false) }},
	{"cut both ways", func(w *world, f Fault) { w.cut(f, true) }},
	{"deaf", func(w *world, f Fault) { w.lossOfOne(f, 1, 0) }},
	{"mute", func(w *world, f Fault) { w.lossOfOne(f, 0, 1) }},
	{"partition", (*world).partition},
	{"partition", (*world).partition},
	{"stall", (*world).stall},
	{"stall", (*world).stall},
	{"stall of many", (*world).stallMany},
	{"restart", func(w *world, f Fault) { w.restart(f, w.number(f.A), w.kill, f.For, false) }},
	{"restart", func(w *world, f Fault) { w.restart(f, w.number(f.A), w.kill, f.For, false) }},
	{"restart at a new address", func(w *world, f Fault) { w.restart(f, w.number(f.A), w.kill, f.For, true) }},
	{"restart at a new address", func(w *world, f Fault) { w.restart(f, w.number(f.A), w.kill, f.For, true) }},
	{"restart of all", (*world).restartAll},
	{"death", func(w *world, f Fault) { w.remove(w.number(f.A), w.kill) }},
	{"leave", func(w *world, f Fault) { w.remove(w.number(f.A), w.leave) }},
	{"leave and rejoin", func(w *world, f Fault) { w.restart(f, w.number(f.A), w.leave, f.For, f.Seed%2 == 1) }},
	{"update", (*world).update},
	{"broadcasts", (*world).broadcasts},
	{"key rotation", (*world).rotate},
	{"slow delegate", (*world).slowDelegate},
	{"messages", (*world).messages},
	{"refusals", (*world).refusals},
	{"refused exchanges", (*world).refusedExchanges},
	{"forged accusations", (*world).accusations},
	{"forged accusations", (*world).accusations},
	{"forged identities", (*world).identities},
	{"nodes that do not exist", (*world).ghostNodes},
	{"replayed packets", (*world).replays},
	{"mutated packets", (*world).mutations},
	{"forged states", (*world).states},
}

// execute waits for the time of a fault and runs it.
func (w *world) execute(f Fault) {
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

// lossOfOne lets a node lose a part of what it receives and sends.
func (w *world) lossOfOne(f Fault, in, out float64) {
	if p := w.target(f.A); p != nil {
		w.Loss(p.Number, in, out).For(f.For)
	}
}

// cut blocks packets from A to B and, depending on the size, to more nodes.
func (w *world) cut(f Fault, both bool) {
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

// partition divides the nodes into two or three sides, including nodes that start in the
// meantime.
func (w *world) partition(f Fault) {
	side := func(number int) int { return simnet.Random(f.Seed, number).IntN(2 + int(f.Seed%2)) }
	for end := time.Now().Add(f.For); time.Now().Before(end); time.Sleep(min(time.Until(end), time.Second)) {
		w.Partition(side)
	}
	w.Reunite()
}

func (f Fault) stallMode() simnet.StallMode { return simnet.StallMode(f.Seed % 2) }

func (w *world) stall(f Fault) {
	if p := w.target(f.A); p != nil {
		w.Stall(f.For, f.stallMode(), p.Number).For(f.For)
	}
}

func (w *world) stallMany(f Fault) {
	rng := simnet.Random(f.Seed, "stall", 0)
	for _, p := range w.Running() {
		if rng.Float64() < f.Size {
			w.Stall(f.For, f.stallMode(), p.Number)
		}
	}
	time.Sleep(f.For)
}

// restart stops a node and starts it again after the downtime, at its old address or a new one.
func (w *world) restart(f Fault, number int, stop func(int), downtime time.Duration, move bool) {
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

// restartAll restarts all nodes one after the other, as a deployment does.
func (w *world) restartAll(f Fault) {
	end := w.kill
	if f.Seed%4 < 2 {
		end = w.leave
	}
	for number := range w.slots {
		w.restart(f, number, end, f.For/time.Duration(len(w.slots)), f.Seed%2 == 1)
	}
}

// remove stops a node permanently, unless fewer than two would remain.
func (w *world) remove(number int, stop func(int)) {
	defer w.slots[number].lock.acquire()()
	if len(w.Running()) > 2 {
		stop(number)
	}
}

// update changes the metadata of a node several times.
func (w *world) update(f Fault) {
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

func (w *world) broadcasts(f Fault) {
	rng := simnet.Random(f.Seed, "broadcasts", 0)
	for i := range 1 + int(f.Size*40) {
		if p := w.target(f.A); p != nil {
			text := fmt.Sprintf("#%d %d %s", f.Number, i, bytes.Repeat([]byte{'x'}, rng.IntN(600)))
			p.App.Broadcast(text)
		}
		time.Sleep(time.Duration(rng.Int64N(int64(time.Second / 4))))
	}
}

// rotate replaces the key of the whole cluster, if it has one.
func (w *world) rotate(f Fault) {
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
func (w *world) slowDelegate(f Fault) {
	if p := w.target(f.A); p != nil && inside(p) != nil {
		p.App.delay.Store(int64(f.Size * float64(3*time.Second)))
		time.Sleep(f.For)
		p.App.delay.Store(0)
	}
}

// messages sends messages and pings to members.
func (w *world) messages(f Fault) {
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

// refusals lets the AliveDelegate of a node refuse others.
func (w *world) refusals(f Fault) {
	if p := w.target(f.A); p != nil {
		p.App.rejectedShare.Store(f.Size + 0.01)
		time.Sleep(f.For)
		p.App.rejectedShare.Store(0.0)
	}
}

// refusedExchanges lets the MergeDelegate of a node refuse exchanges.
func (w *world) refusedExchanges(f Fault) {
	if p := w.target(f.A); p != nil {
		p.App.rejectsMerges.Store(true)
		time.Sleep(f.For)
		p.App.rejectsMerges.Store(false)
	}
}
