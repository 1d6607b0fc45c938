package sim

// This file runs the catalog of faults under each host profile.

import (
	"fmt"
	"slices"
	"time"

	"github.com/memberlist/memberlist/compare/internal/cluster"
)

// numLostWorkers is the number of workers that an aged cluster has lost.
const numLostWorkers = 300

// The phases of a scenario, in probe intervals.
const (
	leadInIntervals    = 4   // minimum time from the start of the background fault to the failure
	detectionIntervals = 120 // maximum time to detect the failure
	recoveryIntervals  = 12  // observation after the background fault has ended
)

// hostScenario measures how long the healthy nodes take to detect a failure, optionally during a
// background fault. A node is healthy if it is neither a victim nor faulty.
type hostScenario struct {
	name, title string
	size        int
	numVictims  int  // number of nodes that fail
	numFaulty   int  // number of nodes that the background fault singles out
	crash       bool // only the victims' processes fail, so their hosts refuse connections
	datagrams   bool // the scenario needs a profile that uses datagrams
	busy        bool // the scenario holds the traffic of all nodes, so detection may take longer
	background  func(r *Run, faulty []int) cluster.Fault
}

var hostScenarios = []hostScenario{
	{name: "crash", title: "1 of 6 processes crashes", size: 6, numVictims: 1, crash: true},
	{name: "vanish-1", title: "1 of 6 hosts vanishes", size: 6, numVictims: 1},
	{name: "vanish-3", title: "3 of 6 hosts vanish", size: 6, numVictims: 3},
	{name: "vanish-4", title: "4 of 12 hosts vanish", size: 12, numVictims: 4},
	{
		name: "leave", title: "1 of 6 hosts vanishes after another has left", size: 6, numVictims: 1, numFaulty: 1,
		background: func(r *Run, faulty []int) cluster.Fault {
			r.Leave(faulty[0], 5*time.Second)
			time.Sleep(time.Second)
			r.Vanish(faulty[0])
			return func() {}
		},
	},
	{
		name: "split", title: "1 of 8 hosts vanishes while 3 are partitioned off", size: 8, numVictims: 1, numFaulty: 3,
		background: func(r *Run, faulty []int) cluster.Fault { return r.Separate(1, faulty...) },
	},
	{
		name: "cut", title: "1 of 6 hosts vanishes while a link is cut", size: 6, numVictims: 1, numFaulty: 2,
		background: func(r *Run, faulty []int) cluster.Fault { return r.Cut(faulty[0], faulty[1:], true) },
	},
	{
		name: "deaf", title: "1 of 6 hosts vanishes while another receives nothing", size: 6, numVictims: 1, numFaulty: 1,
		background: func(r *Run, faulty []int) cluster.Fault { return r.Loss(faulty[0], 1, 0) },
	},
	{
		name: "no-streams", title: "1 of 6 hosts vanishes while another cannot connect", size: 6, numVictims: 1, numFaulty: 1,
		background: func(r *Run, faulty []int) cluster.Fault { return r.RejectStreams(faulty[0]) },
	},
	{
		name: "stall", title: "1 of 6 hosts vanishes while another's traffic is held for 16 s at a time", size: 6, numVictims: 1, numFaulty: 1,
		background: func(r *Run, faulty []int) cluster.Fault {
			return r.StallRepeatedly(stall16384, time.Second, faulty...)
		},
	},
	{
		name: "loss", title: "1 of 6 hosts vanishes during 25% packet loss", size: 6, numVictims: 1,
		background: func(r *Run, _ []int) cluster.Fault { return r.NetworkLoss(0.25) },
	},
	{
		name: "busy", title: "1 of 5 processes crashes while all traffic is held for half of each second", size: 5, numVictims: 1,
		crash: true, busy: true,
		background: func(r *Run, _ []int) cluster.Fault {
			stalls := r.StallRepeatedly(500*time.Millisecond, 530*time.Millisecond, r.all()...)
			time.Sleep(10 * time.Second)
			return stalls
		},
	},
	{
		name: "no-udp", title: "1 of 6 hosts vanishes after 25% loss, with UDP blocked and all traffic held briefly", size: 6, numVictims: 1,
		datagrams: true, busy: true, background: loseThenBlockDatagrams,
	},
}

// loseThenBlockDatagrams drops a quarter of all traffic for 30 s, and then every datagram. Each
// node's traffic is also held throughout, with its own period, to approximate a loaded host.
func loseThenBlockDatagrams(r *Run, _ []int) cluster.Fault {
	var faults []cluster.Fault
	for number := range r.Size {
		stall := 100*time.Millisecond + r.randomDuration(400*time.Millisecond)
		interval := 500*time.Millisecond + r.randomDuration(time.Second)
		faults = append(faults, r.StallRepeatedly(stall, interval, number))
	}
	r.NetworkLoss(0.25).For(30 * time.Second)
	faults = append(faults, r.BlockDatagrams())
	time.Sleep(30 * time.Second)
	return func() {
		for _, end := range faults {
			end()
		}
	}
}

// hostCase is a scenario under one profile, in a fresh or an aged cluster.
type hostCase struct {
	hostScenario
	profile *cluster.Profile
	aged    bool
}

// hostCases returns all cases, grouped by profile and history.
func hostCases() []hostCase {
	var cases []hostCase
	for _, profile := range cluster.Profiles() {
		for _, aged := range []bool{false, true} {
			for _, s := range hostScenarios {
				if !s.datagrams || profile.UsesDatagrams() {
					cases = append(cases, hostCase{s, profile, aged})
				}
			}
		}
	}
	return cases
}

// Profiles returns the experiments under the host profiles. Their names consist of the profile, the
// history and the scenario, as in "ckit/aged/vanish-1".
func Profiles() []*Experiment {
	var list []*Experiment
	for _, c := range hostCases() {
		list = append(list, c.experiment())
	}
	return list
}

func (c hostCase) history() string {
	if c.aged {
		return "aged"
	}
	return "fresh"
}

func (c hostCase) fullName() string { return c.profile.Name + "/" + c.history() + "/" + c.name }

func (c hostCase) experiment() *Experiment {
	return &Experiment{Name: c.fullName(), Title: c.title, Size: c.size, Profile: c.profile, Mixed: true, Unformed: true, Run: c.run}
}

func (c hostCase) run(r *Run) {
	r.Cluster = NewCluster(r.options)
	defer r.Close()
	if err := c.form(r); err != nil {
		r.Error = err.Error()
		return
	}
	order := r.Rand.Perm(r.Size)
	victims := order[:c.numVictims]
	faulty := order[c.numVictims:][:c.numFaulty]
	healthy := order[c.numVictims+c.numFaulty:]
	interval := c.profile.ProbeInterval

	startedAt := r.Net.Now()
	before := r.Net.Traffic()
	endFault := func() {}
	if c.background != nil {
		endFault = c.background(r, faulty)
		time.Sleep(leadInIntervals * interval)
	}
	time.Sleep(interval + r.randomDuration(interval))

	failedAt := r.Net.Now()
	for _, victim := range victims {
		r.fail(victim, c.crash)
	}
	cluster.Until(detectionIntervals*interval, interval, func() bool {
		_, removed := r.removedAt(victims, healthy)
		return removed
	})
	removedAt, removed := r.removedAt(victims, healthy)
	endFault()
	time.Sleep(recoveryIntervals * interval)

	after := r.Net.Traffic()
	r.Values["detection"] = seconds(max(0, removedAt-failedAt), removed)
	r.Values["fp"] = r.Deaths(startedAt, healthy, healthy)
	r.Values["unsent"] = float64(after.Dropped + after.Failed - before.Dropped - before.Failed)
}

// form starts the nodes at random times. In an aged cluster, the last node joins after the workers
// have been lost.
func (c hostCase) form(r *Run) error {
	resume := r.PauseTasks()
	defer resume()
	for number := range r.Size {
		if c.aged && number == r.Size-1 {
			r.Views.Await(5 * time.Minute)
			r.LoseWorkers(numLostWorkers)
			time.Sleep(time.Minute)
		}
		time.Sleep(r.randomDuration(time.Second))
		if err := r.startAndJoinFirst(number); err != nil {
			return err
		}
	}
	if _, converged := r.Views.Await(5 * time.Minute); !converged {
		return fmt.Errorf("sim: the cluster did not converge: %d wrong entries", r.Views.Wrong())
	}
	// Every node probes every peer. The failure then falls at a random point of the next cycle.
	cycle := time.Duration(r.Size) * c.profile.ProbeInterval
	time.Sleep(2*cycle + r.randomDuration(cycle))
	return nil
}

// startAndJoinFirst starts a node, and joins it through node 0 unless it is that node.
func (r *Run) startAndJoinFirst(number int) error {
	if err := r.Start(number); err != nil || number == 0 {
		return err
	}
	_, err := r.Node(number).Join(r.Addr(0))
	return err
}

// fail makes a node's process crash, or its host vanish. It does not wait for Shutdown, which may
// take virtual time, so that several nodes can fail simultaneously.
func (r *Run) fail(number int, crash bool) {
	r.Go(func() {
		if crash {
			r.Kill(number)
		} else {
			r.Vanish(number)
		}
	})
}

// removedAt reports whether every observer has removed every victim, and since when.
func (r *Run) removedAt(victims, observers []int) (at time.Duration, removed bool) {
	changes := r.Changes(func(c Change) bool {
		return slices.Contains(victims, c.Subject) && slices.Contains(observers, c.Observer)
	})
	listed := make(map[[2]int]bool)
	for _, c := range changes {
		at = c.At
		entry := [2]int{c.Observer, c.Subject}
		if c.Present {
			listed[entry] = true
		} else {
			delete(listed, entry)
		}
	}
	return at, len(listed) == 0
}

// randomDuration returns a duration below limit.
func (r *Run) randomDuration(limit time.Duration) time.Duration {
	return time.Duration(r.Rand.Int64N(int64(limit)))
}
