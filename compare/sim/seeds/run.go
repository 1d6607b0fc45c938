package seeds

// This file executes a plan and waits for the cluster to converge.

import (
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"testing/synctest"
	"time"
)

// Outcome is the result of a run.
type Outcome struct {
	// Failure describes the first violated invariant.
	Failure string `json:"failure,omitempty"`
	// Convergence is the time from the last fault until all views were correct.
	Convergence time.Duration `json:"whole,omitempty"`
	// NodeTime is the virtual duration of the run multiplied by the number of nodes.
	NodeTime time.Duration `json:"lived,omitempty"`
}

// Run executes a plan and logs its events to log, which may be nil. It must be called in a synctest
// bubble, which may end once Run has returned.
func Run(p *Plan, log io.Writer) Outcome {
	w := newSimulation(p, log)
	var o Outcome
	if err := w.run(&o); err != nil {
		o.Failure = fmt.Sprintf("at %.1f s: %v", w.Net.Now().Seconds(), err)
		w.Logf("FAILED %s", o.Failure)
		for _, up := range w.Up() {
			w.dump(up)
		}
	}
	o.NodeTime = w.Net.Now() * time.Duration(p.Nodes)
	w.clearFaults()
	w.faults.Wait()
	w.close()
	return o
}

func (w *simulation) run(o *Outcome) error {
	w.startAll()
	if err := w.await(time.Now(), 5*time.Minute); err != nil {
		return err
	}
	w.Logf("converged")
	for _, f := range w.plan.Faults {
		w.faults.Go(func() { w.execute(f) })
	}
	for range w.plan.Span / time.Second {
		if err := w.step(); err != nil {
			return err
		}
	}
	w.clearFaults()
	w.faults.Wait()
	w.Logf("the last fault is over")
	w.rejoinAfterRestart()
	return w.settle(o)
}

func (w *simulation) startAll() {
	for number := range w.slots {
		w.start(number, netip.AddrPort{}, w.plan.Case.Seed)
	}
}

// rejoinAfterRestart joins all nodes to the first node again if the plan restarts all nodes. If
// that happened during a partition, neither side knows the other.
func (w *simulation) rejoinAfterRestart() {
	if !slices.ContainsFunc(w.plan.Faults, func(f Fault) bool { return f.Kind == "restart of all" }) {
		return
	}
	running := w.Running()
	for _, p := range running[1:] {
		w.Go(func() { p.Join(running[0].Addr.String()) })
	}
}

// settle waits until all views have converged and stay converged. If messages were forged, some may
// still be in flight, so the views may diverge again until the timeout.
func (w *simulation) settle(o *Outcome) error {
	start, limit := time.Now(), w.convergenceTimeout()
	for {
		if err := w.await(start, limit); err != nil {
			return err
		}
		o.Convergence = time.Since(start)
		err := w.checkStable()
		if !errors.Is(err, errDiverged) || !w.wasForged() || time.Since(start) > limit {
			return err
		}
	}
}

var errDiverged = errors.New("the views diverged after converging")

func (w *simulation) wasForged() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.forged
}

// convergenceTimeout returns how soon after the last fault all views must have converged. Forged
// nodes have to be declared dead one by one. While they are the majority, each failed probe delays
// the next by a factor of up to eight (Lifeguard's local health multiplier).
func (w *simulation) convergenceTimeout() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	p := w.plan
	limit := time.Minute + time.Duration(w.numForgedNames)*9*time.Second
	if p.Options.Preset == "wan" {
		limit *= 5
	}
	if p.Mixed() {
		limit *= 5
	}
	return limit
}

// step advances time by one second and checks the invariants.
func (w *simulation) step() error {
	time.Sleep(time.Second)
	synctest.Wait()
	return w.check()
}

// await waits until all views have converged. It fails once limit has passed since start.
func (w *simulation) await(start time.Time, limit time.Duration) error {
	for {
		if err := w.step(); err != nil {
			return err
		}
		err := w.checkViews()
		if err == nil {
			return nil
		}
		if took := time.Since(start); took >= limit {
			return fmt.Errorf("after %s the views are still wrong: %w", took, err)
		}
	}
}

// checkStable checks that all views stay converged for 30 s, and that the nodes are then idle.
func (w *simulation) checkStable() error {
	for range 30 {
		if err := w.step(); err != nil {
			return err
		}
		if err := w.checkViews(); err != nil {
			return fmt.Errorf("%w: %w", errDiverged, err)
		}
	}
	err := w.checkIdle()
	// A periodic state exchange may be in progress.
	for waited := 0; err != nil && waited < 10; waited++ {
		if err := w.step(); err != nil {
			return err
		}
		err = w.checkIdle()
	}
	return err
}

// clearFaults ends all remaining effects of faults, which restores the initial network conditions.
func (w *simulation) clearFaults() {
	w.Net.SetLoss(w.plan.Conditions.Loss)
	for _, p := range w.Up() {
		p.App.delay.Store(0)
	}
}
