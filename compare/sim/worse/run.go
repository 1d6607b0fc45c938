package worse

// This file runs the phases of a scenario and records their metrics.

import (
	"fmt"
	"io"
	"maps"
	"net/netip"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/memberlist/memberlist/compare/internal/cluster"
	"github.com/memberlist/memberlist/compare/internal/report"
)

// A Job is one run of a scenario.
type Job struct {
	Scenario Scenario `json:"program"`
	Theirs   bool     `json:"theirs"`
	Seed     uint64   `json:"seed"`
}

// Run runs a scenario with one library. The nodes start and send broadcasts while the scenario's
// calls and faults take place; then single nodes join, update, leave and crash. Run must be called
// in a synctest bubble, and calls deliver before the bubble ends. log may be nil.
func (j Job) Run(log io.Writer, deliver func(Outcome)) {
	w := newSimulation(j, log)
	began := report.ProcessTime()
	failed := 0.0
	if err := w.runPhases(); err != nil {
		failed = 1
		w.Logf("%v", err)
	}
	w.record("could not be created", failed)
	nodeTime := time.Duration(w.scenario.number("nodes", 8)) * w.Net.Now()
	w.record("processor time per node, %", 100*float64(report.ProcessTime()-began)/float64(nodeTime))
	w.recordCalls()
	deliver(w.outcome)
	w.Close()
}

func (w *simulation) runPhases() error {
	n := int(w.scenario.number("nodes", 8))
	if err := w.form(n); err != nil {
		return err
	}
	w.record("start: until all see all, s", until(startupTimeout, w.Views.Converged))
	w.sleepRandom(15*time.Second, 30*time.Second)
	w.runWorkload(n)
	if err := w.changeMembership(n); err != nil {
		return err
	}
	if err := w.runVisits(n + 1); err != nil {
		return err
	}
	w.crashAndLeave(n)
	return nil
}

// sleepRandom sleeps for least plus a seed-dependent time of up to more, so that the next step
// falls at a different phase of all periodic tasks.
func (w *simulation) sleepRandom(least, more time.Duration) {
	time.Sleep(least + time.Duration(w.random.Int64N(int64(more))))
}

// form starts the nodes and joins them as the "start" setting selects.
func (w *simulation) form(n int) error {
	how := w.scenario.Get("start")
	for i := range n {
		// Otherwise all v0.7.0 nodes would gossip and probe in the same nanosecond.
		w.sleepRandom(0, 500*time.Millisecond)
		if err := w.start(i, netip.AddrPort{}); err != nil {
			return err
		}
		if i > 0 && how == "" {
			w.join(i, 0)
		}
	}
	for i := range n {
		switch {
		case how == "together" && i > 0:
			w.Go(func() { w.join(i, 0) })
		case how == "ring":
			w.Go(func() { w.join(i, (i+1)%n) })
		}
	}
	return nil
}

const (
	startupTimeout    = 90 * time.Second // time allowed for the initial convergence
	broadcastDuration = 20 * time.Second // how long the nodes send broadcasts
	maxFaultDuration  = 40 * time.Second // how long a fault lasts at most
)

// runWorkload sends broadcasts while the scenario's periodic calls and faults take place.
func (w *simulation) runWorkload(n int) {
	end := w.repeatCalls()
	before, states, began := w.Net.Traffic(), w.states.Load(), w.Net.Now()
	w.startFaults(n)
	w.sleepRandom(0, 2*time.Second)
	sent := w.broadcast(n)
	time.Sleep(began + max(maxFaultDuration+20*time.Second, w.sendingTime(sent)) - w.Net.Now())
	// The deadline is the same for both libraries, however long recovery takes.
	deadline := w.Net.Now() + time.Second
	w.restarting.Wait()
	w.record("after the faults: until all see all, s", until(time.Minute, w.Views.Converged))
	end()
	after, span := w.Net.Traffic(), float64(n)*(w.Net.Now()-began).Seconds()
	if w.scenario.hasDelegate() {
		w.record("states of other programs, per node and minute", 60*float64(w.states.Load()-states)/span)
	}
	w.record("traffic: packets per node and second", float64(int(after.Packets+after.Streams-before.Packets-before.Streams)-w.numAppSends())/span)
	w.record("traffic: bytes per node and second", float64(after.PacketBytes+after.StreamBytes-before.PacketBytes-before.StreamBytes)/span)
	w.record("wrong entries after the faults, %", w.wrongShare())
	w.record("goroutines per node", float64(runtime.NumGoroutine())/float64(n))
	w.record("memory per node, KB", report.HeapInUse()/1024/float64(n))
	time.Sleep(time.Second) // the last messages are still in flight
	w.recordDeliveries(sent, deadline)
	w.recordArrivals()
}

// sendingTime returns how long a node needs to send all broadcasts, one packet at a time with the
// WAN preset, up to a limit. If costs were measured over a shorter time, a library that has not
// finished would appear cheap.
func (w *simulation) sendingTime(sent []message) time.Duration {
	const packetsPerSecond, payloadSize, longest = 8, 1390, 5 * time.Minute
	packets, copies := 0.0, float64(4*len(fmt.Sprint(w.count())))
	for _, m := range sent {
		packets += copies / float64(max(payloadSize/(len(m.text)+5), 1))
	}
	return min(time.Duration(packets/packetsPerSecond*float64(time.Second)), longest)
}

// message is a broadcast that was sent.
type message struct {
	text string
	at   time.Duration
}

// broadcast sends the scenario's broadcasts from the senders in turn.
func (w *simulation) broadcast(n int) (sent []message) {
	if !w.scenario.hasDelegate() {
		return nil
	}
	senders := min(n, int(w.scenario.number("senders", float64(n))))
	rate := w.scenario.number("rate", 2)
	size := int(w.scenario.number("size", 30))
	if w.scenario.Get("app") == "long" {
		size = 3000
	}
	burst := int(w.scenario.number("burst", 1))
	for i := range max(2*burst, int(rate*broadcastDuration.Seconds())) {
		p := w.Process(i / burst % senders)
		text := fmt.Sprintf("%s %d ", p.Name, i)
		if w.scenario.Get("text") == "equal" {
			text = p.Name + " "
		}
		text += strings.Repeat(".", max(0, size-len(text)))
		if p.IsUp() {
			sent = append(sent, message{text, w.Net.Now()})
			p.App.send(text)
		}
		if (i+1)%burst == 0 {
			pause := time.Duration(float64(time.Second) * max(1/rate, float64(burst)/30))
			// The jitter keeps the application out of step with v0.7.0's gossip rounds, which have
			// none.
			w.sleepRandom(pause*3/4, pause/2)
		}
	}
	return sent
}

// recordDeliveries records how many broadcasts the other nodes received, and how quickly. Nodes
// that had a fault do not count.
func (w *simulation) recordDeliveries(sent []message, by time.Duration) {
	sent = slices.DeleteFunc(sent, func(m message) bool {
		sender, _, _ := strings.Cut(m.text, " ")
		return w.slot(cluster.Number(sender)).disrupted
	})
	var shares, delays []float64
	for _, p := range w.Running() {
		if w.slot(p.Number).disrupted {
			continue
		}
		received, of := 0, 0
		for _, m := range sent {
			if strings.HasPrefix(m.text, p.Name) {
				continue
			}
			of++
			if at, is := p.App.receivedAfter(m.text, m.at); is && at <= by {
				received++
				delays = append(delays, (at - m.at).Seconds())
			} else {
				w.Logf("%s MISSED what was sent at %.3f: %.20s", p.Name, m.at.Seconds(), m.text)
			}
		}
		if of > 0 {
			shares = append(shares, 100*float64(received)/float64(of))
		}
	}
	if len(shares) == 0 {
		return
	}
	sum, nothing := 0.0, 0
	for _, share := range shares {
		sum += share
		if share == 0 {
			nothing++
		}
	}
	mean := sum / float64(len(shares))
	w.record(deliveryRate.Name, mean)
	w.record("broadcasts: missed, %", 100-mean)
	w.record("broadcasts: heard by the worst-off member, %", slices.Min(shares))
	w.record("broadcasts: members that hear nothing, %", 100*float64(nothing)/float64(len(shares)))
	if len(delays) > 0 {
		w.outcome.recordDelays(delays)
	}
}

// changeMembership makes one node join, another change its metadata, and a third leave. The joining
// node broadcasts just before and after Join, and the leaving node just before Leave.
func (w *simulation) changeMembership(n int) error {
	w.awaitEvents()
	if err := w.start(n, netip.AddrPort{}); err != nil {
		return err
	}
	w.broadcastWord(n, "before")
	w.join(n, 0)
	w.broadcastWord(n, "after")
	w.record("join: until all see it, s", until(time.Minute, func() bool { return w.Views.Agree(n) }))
	w.sleepRandom(5*time.Second, 2*time.Second)
	w.recordWord(n, "before", "Join")
	w.recordWord(n, "after", "Join")
	if w.scenario.hasDelegate() {
		p := w.Process(0)
		before := p.App.metadata()
		w.Go(func() { w.update(p, 5*time.Second) })
		w.record("update: until all see it, s", until(time.Minute, func() bool { return w.allSeeUpdate(p.Name, before) }))
	}
	if w.Node(1) == nil {
		return nil
	}
	w.broadcastWord(1, "before")
	w.Go(func() { w.leave(1) })
	time.Sleep(time.Millisecond)
	w.record("leave: until all see it, s", until(time.Minute, func() bool { return w.Views.Agree(1) }))
	w.sleepRandom(5*time.Second, 2*time.Second)
	w.recordWord(1, "before", "Leave")
	return nil
}

// broadcastWord makes a node broadcast its name and a word, "before" or "after", which indicates
// whether it was sent just before or just after a call of Join or Leave.
func (w *simulation) broadcastWord(number int, word string) {
	if w.scenario.hasDelegate() {
		w.Process(number).App.send(nameOf(number) + " " + word)
	}
}

// countReceivers returns how many other running nodes have received a node's word, and how many
// there are.
func (w *simulation) countReceivers(number int, word string) (received, others int) {
	for _, p := range w.Running() {
		if p.Number == number {
			continue
		}
		others++
		if _, is := p.App.receivedAfter(nameOf(number)+" "+word, 0); is {
			received++
		}
	}
	return received, others
}

// recordWord records the percentage of other nodes that have received a node's word.
func (w *simulation) recordWord(number int, word, call string) {
	if received, others := w.countReceivers(number, word); w.scenario.hasDelegate() {
		w.record("broadcast just "+word+" "+call+": heard by, %", 100*float64(received)/float64(others))
	}
}

// runVisits makes many short-lived nodes join and leave, one at a time. Each broadcasts just after
// Join and just before Leave. The repetition exposes failures that occur only occasionally.
func (w *simulation) runVisits(first int) error {
	visits, short := w.scenario.numVisits(), w.scenario.Get("stay") != ""
	undelivered, unseen := map[string]int{}, map[string]int{}
	look := func(number int, word string) {
		if received, _ := w.countReceivers(number, word); received == 0 {
			undelivered[word]++
		}
		if !w.Views.Agree(number) {
			unseen[word]++
		}
	}
	for number := first; number < first+visits; number++ {
		if err := w.start(number, netip.AddrPort{}); err != nil {
			return err
		}
		w.join(number, 0)
		if short {
			time.Sleep(w.scenario.duration("stay"))
		} else {
			w.broadcastWord(number, "after")
			w.sleepRandom(2*time.Second, time.Second)
			look(number, "after")
		}
		w.broadcastWord(number, "before")
		w.Node(number).SendBestEffort(nameOf(0), []byte(kindBeforeLeave))
		w.leave(number)
		time.Sleep(2 * time.Second)
		look(number, "before")
		if short {
			w.sleepRandom(0, time.Second) // otherwise all visits fall at the same phase of a round
		}
	}
	if visits > 0 {
		for word, call := range map[string]string{"after": "Join", "before": "Leave"} {
			if w.scenario.hasDelegate() {
				w.record("visits: SendBestEffort just before Leave that was lost, %", 100-100*float64(w.numBeforeLeave())/float64(visits))
				w.record("visits: broadcasts just "+word+" "+call+" that nobody heard, %", 100*float64(undelivered[word])/float64(visits))
			}
			w.record("visits: not seen by all 2 s after "+call+", %", 100*float64(unseen[word])/float64(visits))
		}
	}
	return nil
}

// crashAndLeave kills one process and one machine, and then many machines if the scenario has the
// "crash" setting. The remaining nodes leave.
func (w *simulation) crashAndLeave(n int) {
	w.awaitEvents()
	w.recordDetection("killed process: until all see it, s", n, false)
	if n > 2 {
		w.recordDetection("lost machine: until all see it, s", 2, true)
	}
	if all := w.Running(); w.scenario.Get("crash") != "" {
		rest := 1
		if w.scenario.Get("crash") == "half" {
			rest = (len(all) + 1) / 2
		}
		// The time counts only if the views are correct beforehand, because a node that has already
		// dropped a member does not have to detect its failure.
		known := w.Views.Converged()
		for _, p := range all[rest:] {
			w.kill(p.Number, true)
		}
		if took := until(10*time.Minute, w.Views.Converged); known {
			w.record("crash of many: until all see it, s", took)
		}
	}
	time.Sleep(45 * time.Second)
	w.mu.Lock()
	w.record("false deaths", float64(w.falsePositives))
	w.record("events per node", float64(w.events)/float64(n))
	w.mu.Unlock()
	w.record("warnings and errors in the log, per node", float64(w.warnings.count.Load())/float64(n))
	w.record("wrong entries at the end, %", w.wrongShare())
	w.record("nodes whose events differ from Members, %", w.mismatchShare())

	began := w.Net.Now()
	var leaving sync.WaitGroup
	for _, p := range w.Running() {
		leaving.Go(func() { p.Leave(10 * time.Second) })
	}
	leaving.Wait()
	w.record("Leave of all at once: longest call, s", (w.Net.Now() - began).Seconds())
}

// awaitEvents waits until the applications have handled all events, so that the next measurement
// does not queue behind them.
func (w *simulation) awaitEvents() {
	until(15*time.Minute, func() bool { return w.unread.Load() == 0 })
}

// recordDetection kills a node and records how long its peers take to detect the failure, provided
// that all of them listed the node.
func (w *simulation) recordDetection(metric string, number int, machine bool) {
	known := w.Node(number) != nil && w.Views.Agree(number)
	w.kill(number, machine)
	if took := until(90*time.Second, func() bool { return w.Views.Agree(number) }); known {
		w.record(metric, took)
	}
}

// mismatchShare returns the percentage of nodes whose member list differs from their events.
func (w *simulation) mismatchShare() float64 {
	all := w.Running()
	differ := 0
	for _, p := range all {
		var listed []string
		for _, m := range p.Members() {
			listed = append(listed, m.Name)
		}
		slices.Sort(listed)
		p.App.mu.Lock()
		fromEvents := slices.Sorted(maps.Keys(p.App.members))
		p.App.mu.Unlock()
		if !slices.Equal(listed, fromEvents) {
			differ++
		}
	}
	return 100 * float64(differ) / float64(len(all))
}
