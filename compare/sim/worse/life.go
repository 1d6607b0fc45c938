package worse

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

// A Job is one run of a program.
type Job struct {
	Program Program `json:"program"`
	Theirs  bool    `json:"theirs"`
	Seed    uint64  `json:"seed"`
}

// Run lets a program live with a library: the nodes start, send broadcasts while the program makes its calls and has
// its faults, and then one joins, changes, leaves, and dies. Run must be called in a synctest bubble, and calls tell
// before that has ended. log may be nil.
func (j Job) Run(log io.Writer, tell func(Outcome)) {
	w := newWorld(j, log)
	began := report.ProcessTime()
	failed := 0.0
	if err := w.live(); err != nil {
		failed = 1
		w.Logf("%v", err)
	}
	w.note("could not be created", failed)
	nodeTime := time.Duration(w.program.number("nodes", 8)) * w.Net.Now()
	w.note("processor time per node, %", 100*float64(report.ProcessTime()-began)/float64(nodeTime))
	w.noteCalls()
	tell(w.outcome)
	w.Close()
}

func (w *world) live() error {
	n := int(w.program.number("nodes", 8))
	if err := w.form(n); err != nil {
		return err
	}
	w.note("start: until all see all, s", until(longestStart, w.Views.Converged))
	w.rest(15*time.Second, 30*time.Second)
	w.work(n)
	if err := w.change(n); err != nil {
		return err
	}
	if err := w.visit(n + 1); err != nil {
		return err
	}
	w.end(n)
	return nil
}

// rest waits for a time that differs between seeds, so that what follows falls into another moment of all periods.
func (w *world) rest(least, more time.Duration) {
	time.Sleep(least + time.Duration(w.random.Int64N(int64(more))))
}

// form starts the nodes.
func (w *world) form(n int) error {
	how := w.program.Get("start")
	for i := range n {
		w.rest(0, 500*time.Millisecond) // or all nodes of v0.7.0 would gossip and probe in the same nanosecond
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
	longestStart = 90 * time.Second // this long the nodes may take to find each other
	broadcasting = 20 * time.Second // this long the nodes send broadcasts
	faulty       = 40 * time.Second // and this long at most a fault lasts
)

// work lets the nodes send broadcasts, with the repeated calls and the faults of the program.
func (w *world) work(n int) {
	end := w.repeatCalls()
	before, states, began := w.Net.Traffic(), w.states.Load(), w.Net.Now()
	w.faults(n)
	w.rest(0, 2*time.Second)
	sent := w.broadcast(n)
	time.Sleep(began + max(faulty+20*time.Second, w.sendingTime(sent)) - w.Net.Now())
	heardBy := w.Net.Now() + time.Second // the same for both libraries, however long healing takes
	w.restarting.Wait()
	w.note("after the faults: until all see all, s", until(time.Minute, w.Views.Converged))
	end()
	after, span := w.Net.Traffic(), float64(n)*(w.Net.Now()-began).Seconds()
	if w.program.talks() {
		w.note("states of other programs, per node and minute", 60*float64(w.states.Load()-states)/span)
	}
	w.note("traffic: packets per node and second", float64(int(after.Packets+after.Streams-before.Packets-before.Streams)-w.flooded())/span)
	w.note("traffic: bytes per node and second", float64(after.PacketBytes+after.StreamBytes-before.PacketBytes-before.StreamBytes)/span)
	w.note("wrong entries after the faults, %", w.wrongShare())
	w.note("goroutines per node", float64(runtime.NumGoroutine())/float64(n))
	w.note("memory per node, KB", report.HeapInUse()/1024/float64(n))
	time.Sleep(time.Second) // what was sent last is still on its way
	w.noteHeard(sent, heardBy)
	w.noteArrived()
}

// sendingTime returns how long a node takes to send all broadcasts with one packet at a time and the WAN preset, up to a limit. If
// costs were counted for a shorter time, a library would seem cheap that has not finished.
func (w *world) sendingTime(sent []message) time.Duration {
	const packetsPerSecond, room, longest = 8, 1390, 5 * time.Minute
	packets, copies := 0.0, float64(4*len(fmt.Sprint(w.count())))
	for _, m := range sent {
		packets += copies / float64(max(room/(len(m.text)+5), 1))
	}
	return min(time.Duration(packets/packetsPerSecond*float64(time.Second)), longest)
}

// message is a broadcast that was sent.
type message struct {
	text string
	at   time.Duration
}

// broadcast sends messages, from one node after the other.
func (w *world) broadcast(n int) (sent []message) {
	if !w.program.talks() {
		return nil
	}
	senders := min(n, int(w.program.number("senders", float64(n))))
	rate := w.program.number("rate", 2)
	size := int(w.program.number("size", 30))
	if w.program.Get("app") == "long" {
		size = 3000
	}
	burst := int(w.program.number("burst", 1))
	for i := range max(2*burst, int(rate*broadcasting.Seconds())) {
		p := w.Process(i / burst % senders)
		text := fmt.Sprintf("%s %d ", p.Name, i)
		if w.program.Get("text") == "equal" {
			text = p.Name + " "
		}
		text += strings.Repeat(".", max(0, size-len(text)))
		if p.IsUp() {
			sent = append(sent, message{text, w.Net.Now()})
			p.App.send(text)
		}
		if (i+1)%burst == 0 {
			pause := time.Duration(float64(time.Second) * max(1/rate, float64(burst)/30))
			w.rest(pause*3/4, pause/2) // or the program may be in step with the rounds of v0.7.0, which have no jitter
		}
	}
	return sent
}

// noteHeard notes how many of the broadcasts the others have heard, and when. Nodes that had a fault do not count.
func (w *world) noteHeard(sent []message, by time.Duration) {
	sent = slices.DeleteFunc(sent, func(m message) bool {
		sender, _, _ := strings.Cut(m.text, " ")
		return w.slot(cluster.Number(sender)).touched
	})
	var shares, delays []float64
	for _, p := range w.Running() {
		if w.slot(p.Number).touched {
			continue
		}
		heard, of := 0, 0
		for _, m := range sent {
			if strings.HasPrefix(m.text, p.Name) {
				continue
			}
			of++
			if at, is := p.App.heardAfter(m.text, m.at); is && at <= by {
				heard++
				delays = append(delays, (at - m.at).Seconds())
			} else {
				w.Logf("%s MISSED what was sent at %.3f: %.20s", p.Name, m.at.Seconds(), m.text)
			}
		}
		if of > 0 {
			shares = append(shares, 100*float64(heard)/float64(of))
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
	w.note(heardShare.Name, mean)
	w.note("broadcasts: missed, %", 100-mean)
	w.note("broadcasts: heard by the worst-off member, %", slices.Min(shares))
	w.note("broadcasts: members that hear nothing, %", 100*float64(nothing)/float64(len(shares)))
	if len(delays) > 0 {
		w.outcome.noteDelays(delays)
	}
}

// change lets a node join, another one change its metadata, and a third one leave. Those that come and go say something
// just before and after.
func (w *world) change(n int) error {
	w.awaitSlowPrograms()
	if err := w.start(n, netip.AddrPort{}); err != nil {
		return err
	}
	w.say(n, "before")
	w.join(n, 0)
	w.say(n, "after")
	w.note("join: until all see it, s", until(time.Minute, func() bool { return w.Views.Agree(n) }))
	w.rest(5*time.Second, 2*time.Second)
	w.noteSaid(n, "before", "Join")
	w.noteSaid(n, "after", "Join")
	if w.program.talks() {
		p := w.Process(0)
		before := p.App.metadata()
		w.Go(func() { w.update(p, 5*time.Second) })
		w.note("update: until all see it, s", until(time.Minute, func() bool { return w.allSeeUpdate(p.Name, before) }))
	}
	if w.Node(1) == nil {
		return nil
	}
	w.say(1, "before")
	w.Go(func() { w.leave(1) })
	time.Sleep(time.Millisecond)
	w.note("leave: until all see it, s", until(time.Minute, func() bool { return w.Views.Agree(1) }))
	w.rest(5*time.Second, 2*time.Second)
	w.noteSaid(1, "before", "Leave")
	return nil
}

// say broadcasts a word of a node.
func (w *world) say(number int, word string) {
	if w.program.talks() {
		w.Process(number).App.send(nameOf(number) + " " + word)
	}
}

// heardBy returns how many of the others have heard a word of a node.
func (w *world) heardBy(number int, word string) (heard, others int) {
	for _, p := range w.Running() {
		if p.Number == number {
			continue
		}
		others++
		if _, is := p.App.heardAfter(nameOf(number)+" "+word, 0); is {
			heard++
		}
	}
	return heard, others
}

// noteSaid notes the share of the others that have heard it.
func (w *world) noteSaid(number int, word, call string) {
	if heard, others := w.heardBy(number, word); w.program.talks() {
		w.note("broadcast just "+word+" "+call+": heard by, %", 100*float64(heard)/float64(others))
	}
}

// visit lets many nodes come and go, one after the other, and says something just after Join and just before Leave. So it
// finds what goes wrong only now and then.
func (w *world) visit(first int) error {
	visits, short := w.program.numVisits(), w.program.Get("stay") != ""
	unheard, unseen := map[string]int{}, map[string]int{}
	look := func(number int, word string) {
		if heard, _ := w.heardBy(number, word); heard == 0 {
			unheard[word]++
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
			time.Sleep(w.program.duration("stay"))
		} else {
			w.say(number, "after")
			w.rest(2*time.Second, time.Second)
			look(number, "after")
		}
		w.say(number, "before")
		w.Node(number).SendBestEffort(nameOf(0), []byte(farewell))
		w.leave(number)
		time.Sleep(2 * time.Second)
		look(number, "before")
		if short {
			w.rest(0, time.Second) // or all visits fall into the same moment of a round
		}
	}
	if visits > 0 {
		for word, call := range map[string]string{"after": "Join", "before": "Leave"} {
			if w.program.talks() {
				w.note("visits: SendBestEffort just before Leave that was lost, %", 100-100*float64(w.farewells())/float64(visits))
				w.note("visits: broadcasts just "+word+" "+call+" that nobody heard, %", 100*float64(unheard[word])/float64(visits))
			}
			w.note("visits: not seen by all 2 s after "+call+", %", 100*float64(unseen[word])/float64(visits))
		}
	}
	return nil
}

// end lets one process and one machine die, and then many, if the program says so. The rest leaves.
func (w *world) end(n int) {
	w.awaitSlowPrograms()
	w.noteDeath("killed process: until all see it, s", n, false)
	if n > 2 {
		w.noteDeath("lost machine: until all see it, s", 2, true)
	}
	if all := w.Running(); w.program.Get("crash") != "" {
		rest := 1
		if w.program.Get("crash") == "half" {
			rest = (len(all) + 1) / 2
		}
		known := w.Views.Converged() // who has lost a member before need not notice its death
		for _, p := range all[rest:] {
			w.kill(p.Number, true)
		}
		if took := until(10*time.Minute, w.Views.Converged); known {
			w.note("crash of many: until all see it, s", took)
		}
	}
	time.Sleep(45 * time.Second)
	w.mu.Lock()
	w.note("false deaths", float64(w.falsely))
	w.note("events per node", float64(w.events)/float64(n))
	w.mu.Unlock()
	w.note("warnings and errors in the log, per node", float64(w.complaints.count.Load())/float64(n))
	w.note("wrong entries at the end, %", w.wrongShare())
	w.note("nodes whose events differ from Members, %", w.differ())

	began := w.Net.Now()
	var leaving sync.WaitGroup
	for _, p := range w.Running() {
		leaving.Go(func() { p.Leave(10 * time.Second) })
	}
	leaving.Wait()
	w.note("Leave of all at once: longest call, s", (w.Net.Now() - began).Seconds())
}

// awaitSlowPrograms waits until all events have been read, so that what is measured next does not wait behind them.
func (w *world) awaitSlowPrograms() {
	until(15*time.Minute, func() bool { return w.unread.Load() == 0 })
}

// noteDeath kills a node and notes how long the others take to see it, if they all had seen the node.
func (w *world) noteDeath(figure string, number int, machine bool) {
	known := w.Node(number) != nil && w.Views.Agree(number)
	w.kill(number, machine)
	if took := until(90*time.Second, func() bool { return w.Views.Agree(number) }); known {
		w.note(figure, took)
	}
}

// differ returns the share of nodes that list other members than those that they told of.
func (w *world) differ() float64 {
	all := w.Running()
	differ := 0
	for _, p := range all {
		var listed []string
		for _, m := range p.Members() {
			listed = append(listed, m.Name)
		}
		slices.Sort(listed)
		p.App.mu.Lock()
		told := slices.Sorted(maps.Keys(p.App.members))
		p.App.mu.Unlock()
		if !slices.Equal(listed, told) {
			differ++
		}
	}
	return 100 * float64(differ) / float64(len(all))
}
