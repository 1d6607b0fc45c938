// Package durability checks that a write to an lwwmap reaches all surviving nodes if Set and Close
// returned nil, under every host profile and with random faults.
//
//	go test ./sim/durability -seeds 200
package durability

import (
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/compare/internal/cluster"
	"github.com/memberlist/memberlist/compare/internal/node"
	"github.com/memberlist/memberlist/compare/internal/node/ours"
	"github.com/memberlist/memberlist/compare/internal/simnet"
	"github.com/memberlist/memberlist/lwwmap"
)

var numSeeds = flag.Uint64("seeds", 3, "number of seeds for each profile, with and without reconciliation")

type process = cluster.Process[*lwwmap.Map[string]]

// writes holds values by key. Each key is written only once.
type writes map[string]string

// scenario is one run of the property test.
type scenario struct {
	*cluster.Cluster[*lwwmap.Map[string]]
	t         *testing.T
	rng       *rand.Rand
	reconcile bool
	loss      float64
	numWrites int
	promised  writes // the writes that must reach all survivors
}

func TestClosedWritesReachAllSurvivors(t *testing.T) {
	for _, profile := range cluster.Profiles() {
		for _, reconcile := range []bool{false, true} {
			for seed := range *numSeeds {
				t.Run(fmt.Sprintf("%s/reconcile=%v/seed=%d", profile.Name, reconcile, seed), func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) {
						options := cluster.Options{Conditions: simnet.LAN(), Seed: seed, Profile: profile, Log: t.Output()}
						s := &scenario{
							Cluster: cluster.New[*lwwmap.Map[string]](options),
							t:       t, rng: rand.New(rand.NewPCG(seed, 0)), reconcile: reconcile, promised: writes{},
						}
						defer s.Close()
						s.run()
					})
				})
			}
		}
	}
}

// run forms a cluster, crashes some nodes, and restarts the others in waves.
func (s *scenario) run() {
	for number := range 4 + s.rng.IntN(5) {
		s.start(number, netip.AddrPort{})
	}
	time.Sleep(15 * time.Second)
	s.loss = pick(s.rng, 0, 0, 0.05, 0.15)
	s.Net.SetLoss(s.loss)
	for number := range s.rng.IntN(3) {
		require.NoError(s.t, pick(s.rng, s.Kill, s.Vanish)(number))
	}
	for waiting := s.Running(); len(waiting) > 0; {
		time.Sleep(pick(s.rng, 0, 100*time.Millisecond, 3*time.Second))
		size := min(1+s.rng.IntN(3), len(waiting), len(s.Running())-1)
		s.restart(waiting[:size])
		waiting = waiting[size:]
	}

	s.Net.SetLoss(0)
	_, converged := cluster.Until(15*time.Minute, time.Second, func() bool {
		for key, value := range s.promised {
			if s.numHolders(key, value) < len(s.Running()) {
				return false
			}
		}
		return true
	})
	require.True(s.t, converged, "a write has not reached all survivors")
}

// start starts a node with an empty map, whose application may be slow, and joins the other nodes.
func (s *scenario) start(number int, addr netip.AddrPort) {
	var seeds []string
	for _, peer := range s.Running() {
		seeds = append(seeds, peer.Addr.String())
	}
	delay := pick(s.rng, 0, 0, 2*time.Millisecond, 20*time.Millisecond)
	p, err := s.Start(number, addr, func(p *process, o *node.Options) {
		o.Name = fmt.Sprint("n", number)
		b := new(memberlist.Broadcaster)
		data := lwwmap.New(lwwmap.Options[string]{
			Node:   o.Name,
			Spread: b.Broadcast,
			Encode: func(value string) ([]byte, error) { return []byte(value), nil },
			Decode: func(encoded []byte) (string, error) { return string(encoded), nil },
		})
		b.Meta = func() []byte { return fmt.Append(nil, "id-", number) }
		b.State = data.State
		b.Receive = func(msg []byte) (string, bool) {
			s.Sleep(delay)
			return data.Receive(msg)
		}
		b.Merge = func(state []byte) {
			s.Sleep(10 * delay)
			data.Merge(state)
		}
		if s.reconcile {
			b.Reconcile = data.Reconcile
		}
		o.Delegate = b
		p.Library = ours.Library{}
		p.App = data
	})
	require.NoError(s.t, err)
	_, joined := cluster.Until(5*time.Minute, time.Second, func() bool {
		numJoined, _ := p.Join(seeds...)
		return numJoined == len(seeds)
	})
	require.True(s.t, joined)
}

// restart makes some nodes write, close at about the same time, and start again. They may write
// during an outage, which ends before, during or after Close.
func (s *scenario) restart(wave []*process) {
	outage := pick(s.rng, 0, 0, 0, 2*time.Second, 3*time.Second, 8*time.Second)
	written := make([]writes, len(wave))
	errs := make([]error, len(wave))
	mustSucceed := make([]bool, len(wave))
	var closing sync.WaitGroup
	for i, p := range wave {
		if outage > 0 {
			fault := s.Separate(1+i, p.Number)
			closing.Go(func() { fault.For(outage) })
		}
		mustSucceed[i] = outage == 0 && s.loss == 0 && s.knowsSurvivor(p, wave)
		written[i] = s.write(p)
		delay := min(outage, 2*time.Second) + pick(s.rng, 0, time.Millisecond, 30*time.Millisecond, 300*time.Millisecond)
		closing.Go(func() {
			time.Sleep(delay)
			p.BeginLeave()
			errs[i] = ours.Unwrap(p.Node).Close()
			s.Logf("%s has closed after an outage of %v, at a loss of %v: %v", p.Name, outage, s.loss, errs[i])
			p.Crash()
		})
	}
	closing.Wait()

	for i, err := range errs {
		if err == nil {
			maps.Copy(s.promised, written[i])
		} else if mustSucceed[i] {
			s.t.Errorf("%s failed to close on a working network: %v", wave[i].Name, err)
		}
	}
	s.checkPromises(slices.ContainsFunc(errs, func(err error) bool { return err != nil }))
	for _, p := range wave {
		s.start(p.Number, p.Addr)
	}
}

// knowsSurvivor reports whether p has a member that is running and is not part of the wave. Without
// one, its leave cannot be confirmed.
func (s *scenario) knowsSurvivor(p *process, wave []*process) bool {
	return slices.ContainsFunc(s.Running(), func(peer *process) bool {
		return !slices.Contains(wave, peer) && ours.Unwrap(p.Node).Member(peer.Name) != nil
	})
}

// checkPromises checks that a running node has each promised write. If a call to Close has just
// failed, that node may have been the only one to ack a write, which ends the promise.
func (s *scenario) checkPromises(closeFailed bool) {
	for key, value := range s.promised {
		if s.numHolders(key, value) == 0 {
			require.True(s.t, closeFailed, "%s (%d bytes) is lost, although every Close returned nil", key, len(value))
			delete(s.promised, key)
		}
	}
}

// write sets a few values of any size, and perhaps many small ones.
func (s *scenario) write(p *process) writes {
	written := writes{}
	for i := range pick(s.rng, 0, 1, 3, 100) {
		maxSize := 100
		if i < 3 {
			maxSize = pick(s.rng, 100, 1500, 4000, 60_000)
		}
		s.numWrites++
		key := fmt.Sprint(p.Name, "/", s.numWrites)
		written[key] = strings.Repeat("v", 1+s.rng.IntN(maxSize))
		require.NoError(s.t, p.App.Set(key, written[key]))
	}
	return written
}

// numHolders returns the number of running nodes that have a write.
func (s *scenario) numHolders(key, value string) (n int) {
	for _, p := range s.Running() {
		if got, _ := p.App.Get(key); got == value {
			n++
		}
	}
	return n
}

func pick[T any](rng *rand.Rand, values ...T) T { return values[rng.IntN(len(values))] }
