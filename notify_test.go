package memberlist

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// eventLog is an EventDelegate that writes down what it is told.
type eventLog struct {
	mu     sync.Mutex
	lines  []string
	inside int
	during func(line string) // called inside each callback, if set
	t      *testing.T
}

func (l *eventLog) told(line string) {
	l.mu.Lock()
	l.inside++
	if l.inside > 1 {
		l.t.Error("two callbacks at the same time")
	}
	l.lines = append(l.lines, line)
	l.mu.Unlock()
	if l.during != nil {
		l.during(line)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.inside--
}

func (l *eventLog) NotifyJoin(n *Node)   { l.told("join " + n.Name) }
func (l *eventLog) NotifyLeave(n *Node)  { l.told("leave " + n.Name) }
func (l *eventLog) NotifyUpdate(n *Node) { l.told("update " + n.Name) }

func (l *eventLog) NotifyConflict(existing, other *Node) {
	l.told("conflict " + existing.Name + " " + other.Name)
}

func (l *eventLog) all() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return append([]string(nil), l.lines...)
}

// reasonLog wants the reasons as well.
type reasonLog struct{ eventLog }

func (l *reasonLog) NotifyChange(c Change) {
	l.told(fmt.Sprintf("%s: %s to %s", c.Node.Name, c.From, c.To))
}

func eventOf(kind eventKind, name string) event {
	n := &Node{Name: name}
	return event{kind: kind, other: &Node{Name: "other"}, Change: Change{Node: n, To: StateSuspect}}
}

func endNotifier(n *notifier) {
	n.tasks.close()
	waitForAll(n.tasks)
}

func TestEventsComeInOrderOneAtATime(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		log := &eventLog{t: t, during: func(string) { time.Sleep(time.Millisecond) }}
		n := newTestNotifier(&Config{Events: log, Conflict: log})
		var want []string
		for i := range 20 {
			name := fmt.Sprint(i)
			n.push([]event{eventOf(eventJoin, name), eventOf(eventUpdate, name), eventOf(eventNone, name)})
			n.push([]event{eventOf(eventConflict, name), eventOf(eventLeave, name)})
			want = append(want, "join "+name, "update "+name, "conflict "+name+" other", "leave "+name)
		}
		synctest.Wait()
		time.Sleep(time.Second)
		require.Equal(t, want, log.all())
		endNotifier(n)
	})
}

func TestReasonsComeBeforeTheEvent(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		log := &reasonLog{eventLog{t: t}}
		n := newTestNotifier(&Config{Events: log})
		n.push([]event{eventOf(eventNone, "a"), eventOf(eventJoin, "b")})
		synctest.Wait()
		require.Equal(t, []string{"a: alive to suspect", "b: alive to suspect", "join b"}, log.all())
		endNotifier(n)
	})
}

func TestNobodyToTellNothingIsQueued(t *testing.T) {
	n := newTestNotifier(new(Config))
	require.Zero(t, n.push([]event{eventOf(eventJoin, "a"), eventOf(eventConflict, "a"), eventOf(eventNone, "a")}))
	require.Empty(t, n.mu.queue)
	require.NoError(t, n.wait(context.Background(), 0))
}

// Waiting ends with the delivery of the event that is waited for.
func TestWaitForDelivery(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		log := &eventLog{t: t, during: func(string) { time.Sleep(patience / 2) }}
		n := newTestNotifier(&Config{Events: log})
		first := n.push([]event{eventOf(eventJoin, "a")})
		second := n.push([]event{eventOf(eventJoin, "b"), eventOf(eventJoin, "c")})
		n.push([]event{eventOf(eventJoin, "d")})
		require.Equal(t, patience/2, duration(func() { require.NoError(t, n.wait(context.Background(), first)) }))
		require.Equal(t, patience, duration(func() { require.NoError(t, n.wait(context.Background(), second)) }))
		require.Equal(t, []string{"join a", "join b", "join c"}, log.all()[:3])
		require.Zero(t, duration(func() { require.NoError(t, n.wait(context.Background(), second)) }), "done already")
		endNotifier(n)
	})
}

func TestWaitEndsWithItsContext(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		log := &eventLog{t: t, during: func(string) { time.Sleep(time.Minute) }}
		n := newTestNotifier(&Config{Events: log})
		eventSeq := n.push([]event{eventOf(eventJoin, "a")})
		ctx, cancel := context.WithTimeout(context.Background(), patience/2)
		defer cancel()
		require.ErrorIs(t, n.wait(ctx, eventSeq), context.DeadlineExceeded)
		endNotifier(n)
	})
}

// An event cannot wait for those behind it, so nobody waits for it longer than a second. As long as there are events,
// later ones do not wait at all.
func TestEventsThatWaitForEventsTakeASecondInAll(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		log := &eventLog{t: t}
		n := newTestNotifier(&Config{Events: log})
		log.during = func(line string) {
			if err := n.wait(context.Background(), n.last()); err != nil {
				t.Error(err)
			}
		}
		var all []event
		for i := range 1000 {
			all = append(all, eventOf(eventJoin, fmt.Sprint(i)))
		}
		for range 2 {
			eventSeq := n.push(all)
			require.Equal(t, patience, duration(func() { require.NoError(t, n.wait(context.Background(), eventSeq)) }))
			require.Zero(t, duration(synctest.Wait))
		}
		requireLen(t, log.all(), 2000)
		endNotifier(n)
	})
}

// After Shutdown nothing is delivered any more, and nobody waits.
func TestClosedNotifierReleasesThoseWhoWait(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		release := make(chan struct{})
		log := &eventLog{t: t, during: func(string) { <-release }}
		n := newTestNotifier(&Config{Events: log})
		eventSeq := n.push([]event{eventOf(eventJoin, "a"), eventOf(eventJoin, "b")})
		waited := make(chan error, 1)
		go func() { waited <- n.wait(context.Background(), eventSeq) }()
		synctest.Wait()
		n.tasks.close()
		require.NoError(t, <-waited)
		require.NoError(t, n.wait(context.Background(), n.push([]event{eventOf(eventJoin, "c")})))
		close(release)
		synctest.Wait()
		require.Equal(t, []string{"join a"}, log.all())
		endNotifier(n)
	})
}

// world makes up what happens to some nodes: joins, updates and leaves in an order
// that can be.
type world struct {
	rng     *rand.Rand
	names   []string
	present map[string]string // name → meta
	version int
}

func newWorld(nodes int, seed uint64) *world {
	return &world{rng: rand.New(rand.NewPCG(seed, 1)), names: nodeNames("n", nodes), present: map[string]string{}}
}

// next is one thing that happens, about a random node.
func (w *world) next() event {
	w.version++
	name := w.names[w.rng.IntN(len(w.names))]
	meta := strconv.Itoa(w.version)
	n := &Node{Name: name, Meta: []byte(meta)}
	_, here := w.present[name]
	switch {
	case !here:
		w.present[name] = meta
		return w.event(eventJoin, n, StateDead, StateAlive)
	case w.rng.IntN(3) == 0:
		delete(w.present, name)
		return w.event(eventLeave, n, StateAlive, StateDead)
	}
	w.present[name] = meta
	return w.event(eventUpdate, n, StateAlive, StateAlive)
}

func (w *world) event(kind eventKind, n *Node, from, to NodeStateType) event {
	return event{kind: kind, Change: Change{Node: n, From: from, To: to}}
}

// believer is a program that believes what it is told, and checks that it makes sense.
type believer struct {
	t    *testing.T
	gate chan struct{} // one for each event

	mu    sync.Mutex
	holds map[string]string
	calls int
}

func (b *believer) told(n *Node, was, is bool) {
	<-b.gate
	b.mu.Lock()
	defer b.mu.Unlock()
	b.calls++
	before, here := b.holds[n.Name]
	if here != was && !b.t.Failed() { // all further ones follow from the first
		b.t.Errorf("the event is for a node that is a member (%v), and the events before say %v of %s", was, here, n.Name)
	}
	if newer, _ := strconv.Atoi(string(n.Meta)); here && newer <= atoi(before) {
		b.t.Errorf("%s: %d after %s", n.Name, newer, before)
	}
	if is {
		b.holds[n.Name] = string(n.Meta)
	} else {
		delete(b.holds, n.Name)
	}
}

func atoi(text string) int {
	n, _ := strconv.Atoi(text)
	return n
}

func (b *believer) NotifyJoin(n *Node)   { b.told(n, false, true) }
func (b *believer) NotifyUpdate(n *Node) { b.told(n, true, true) }
func (b *believer) NotifyLeave(n *Node)  { b.told(n, true, false) }

// However slow a program is, what waits for it is bounded, joins and leaves of a node
// alternate, news of it come in order, and in the end it knows what is true.
func TestSlowProgramHearsWhatItHasToHear(t *testing.T) {
	t.Parallel()
	for _, nodes := range []int{3, 500, 2500} {
		bubble(t, func(t *testing.T) {
			w := newWorld(nodes, uint64(nodes))
			b := &believer{t: t, gate: make(chan struct{}), holds: map[string]string{}}
			n := newTestNotifier(&Config{Events: b})
			most := 0
			for i := range 20_000 {
				n.push([]event{w.next()})
				if i%300 == 0 {
					b.gate <- struct{}{}
				}
				n.mu.Lock()
				most = max(most, len(n.mu.queue))
				n.mu.Unlock()
			}
			require.LessOrEqual(t, most, max(manyEvents, 4*nodes)+1)
			close(b.gate)
			require.NoError(t, n.wait(context.Background(), n.last()))
			require.Equal(t, w.present, b.holds)
			require.Less(t, b.calls, max(manyEvents, 4*nodes)+400)
			endNotifier(n)
		})
	}
}

// Who waits for an event that was merged goes on when the program has heard of it, or
// of what came of it.
func TestWaitingForAMergedEvent(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		w := newWorld(100, 7)
		b := &believer{t: t, gate: make(chan struct{}), holds: map[string]string{}}
		n := newTestNotifier(&Config{Events: b})
		last := map[string]event{}
		for i := range 20_000 {
			e := w.next()
			eventSeq := n.push([]event{e})
			last[e.Node.Name] = e
			if i%500 != 0 {
				continue
			}
			go func() {
				_ = n.wait(context.Background(), eventSeq)
				b.mu.Lock()
				defer b.mu.Unlock()
				if held, here := b.holds[e.Node.Name]; here && atoi(held) < atoi(string(e.Node.Meta)) {
					t.Errorf("%s: %s is not %s yet", e.Node.Name, held, e.Node.Meta)
				}
			}()
		}
		close(b.gate)
		synctest.Wait()
		require.True(t, n.reached(n.last()))
		endNotifier(n)
	})
}

func TestMergedEvents(t *testing.T) {
	for _, row := range []struct{ happened, told string }{
		{"join a, update a, update a", "join a: dead to alive 3"},
		{"join a, leave a", ""},
		{"join a, update a, leave a, join a", "join a: dead to alive 4"},
		{"update a, update b, update a", "update a: alive to alive 3, update b: alive to alive 2"},
		{"update a, leave a", "leave a: alive to dead 2"},
		{"leave a, join b, join a", "leave a: alive to dead 1, join b: dead to alive 2, join a: dead to alive 3"},
		{"leave a, join a, leave a, join a, update a", "leave a: alive to dead 3, join a: dead to alive 5"},
		{"leave a, join a, leave a", "leave a: alive to dead 3"},
		{"suspect a, acquit a", ""},
		{"suspect a, leave a", "leave a: alive to dead 2"},
		{"update a, suspect a", "update a: alive to suspect 2"},
		{"suspect a, acquit a, update a", "update a: alive to alive 3"},
		{"conflict a, join b, conflict a, leave a", "conflict a 3, join b: dead to alive 2, leave a: alive to dead 4"},
	} {
		require.Equal(t, row.told, inOneLine(mergeEvents(eventsOf(row.happened))), row.happened)
	}
}

// eventsOf makes events of words; the meta of their nodes counts them.
func eventsOf(text string) []event {
	kinds := map[string]event{
		"join":     {kind: eventJoin, Change: Change{From: StateDead, To: StateAlive}},
		"update":   {kind: eventUpdate, Change: Change{From: StateAlive, To: StateAlive}},
		"leave":    {kind: eventLeave, Change: Change{From: StateAlive, To: StateDead}},
		"suspect":  {kind: eventNone, Change: Change{From: StateAlive, To: StateSuspect}},
		"acquit":   {kind: eventNone, Change: Change{From: StateSuspect, To: StateAlive}},
		"conflict": {kind: eventConflict},
	}
	var events []event
	for i, words := range strings.Split(text, ", ") {
		kind, name, _ := strings.Cut(words, " ")
		e := kinds[kind]
		e.Node, e.number = &Node{Name: name, Meta: fmt.Append(nil, i+1)}, uint64(i+1)
		events = append(events, e)
	}
	return events
}

func inOneLine(events []event) string {
	kinds := []string{"none", "join", "leave", "update", "conflict"}
	var list []string
	for _, e := range events {
		line := kinds[e.kind] + " " + e.Node.Name
		if e.kind != eventConflict {
			line += fmt.Sprintf(": %s to %s", e.From, e.To)
		}
		list = append(list, line+" "+string(e.Node.Meta))
	}
	return strings.Join(list, ", ")
}

// newTestNotifier returns a notifier for the delegates of a configuration, without a node.
func newTestNotifier(cfg *Config) *notifier {
	s := servicesAlone(cfg)
	return &notifier{tasks: s.tasks, program: s.program}
}
