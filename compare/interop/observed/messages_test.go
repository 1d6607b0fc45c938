package observed

// This file compares user messages, broadcasts and pings.

import (
	"errors"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/stretchr/testify/require"
)

func TestSendToUnusualTargets(t *testing.T) {
	compare(t, func(w *world) {
		a, b := w.pair()
		send := func(label string, to *memberlist.Node, message []byte) {
			w.observeOrPanic(label+": packet succeeds", func() string { return format(a.SendBestEffort(to, message) == nil) })
			w.observeOrPanic(label+": stream succeeds", func() string { return format(a.SendReliable(to, message) == nil) })
			time.Sleep(time.Second)
			w.observe(label+": received", a.take().only("NotifyMsg"), b.take().only("NotifyMsg"))
		}
		send("local node", a.LocalNode(), hello)
		send("no name", &memberlist.Node{Addr: b.node().Addr, Port: b.node().Port}, hello)
		send("other name", &memberlist.Node{Name: "other", Addr: b.node().Addr, Port: b.node().Port}, hello)
		send("nil", nil, hello)
		w.empty.supply(anyMessage)
		send("empty message", b.node(), nil)
	}, difference{
		what:  "A nil Node is an error.",
		guide: noPanic,
		shows: []expected{
			{of: "nil: packet succeeds", theirs: "panic", ours: "false"},
			{of: "nil: stream succeeds", theirs: "panic", ours: "false"},
		},
	})
}

func TestSendReliableIsNotAccepted(t *testing.T) {
	compare(t, func(w *world) {
		a := w.start("a")
		labeled := w.start("b", func(b *app) { b.config.Label = "other" })
		w.observe("succeeds with another label", a.SendReliable(labeled.node(), hello) == nil)
		deaf := w.start("c", func(c *app) { c.config.Delegate = nil })
		w.observe("succeeds without a Delegate", a.SendReliable(deaf.node(), hello) == nil)
	}, difference{
		what:  "The call fails if the receiver discards the stream.",
		guide: "`SendReliable` [waits for an ack]",
		shows: []expected{{of: "succeeds with another label", theirs: "true", ours: "false"}},
	})
}

func TestSendReliableErrorType(t *testing.T) {
	compare(t, func(w *world) {
		a, b := w.pair()
		b.endpoint.Vanish()
		err := a.SendReliable(b.node(), hello)
		_, isNetError := err.(net.Error)
		w.observe("type assertion", isNetError)
		w.observe("errors.As", errors.As(err, new(net.Error)))
	}, difference{
		what:  "The transport's error is wrapped.",
		guide: "use `errors.As` instead of a type assertion for `net.Error`",
		shows: []expected{{of: "type assertion", theirs: "true", ours: "false"}},
	})
}

func TestSendKeepsOrder(t *testing.T) {
	compare(t, func(w *world) {
		a, b := w.pair()
		for _, text := range []string{"1", "2", "3"} {
			require.NoError(w.t, a.SendBestEffort(b.node(), []byte(text)))
			time.Sleep(10 * time.Millisecond)
			require.NoError(w.t, a.SendReliable(b.node(), []byte(text+" reliable")))
			time.Sleep(10 * time.Millisecond)
		}
		w.observe("received", b.take().only("NotifyMsg"))
	})
}

func TestBroadcastCopies(t *testing.T) {
	compare(t, func(w *world) {
		a, b := w.pair()
		var numFinished atomic.Int32
		a.queue.QueueBroadcast(&broadcast{text: "to all", finished: func() { numFinished.Add(1) }})
		time.Sleep(gossipTime)
		w.observe("receiver", b.take().only("NotifyMsg"))
		w.observe("sender", a.take().only("NotifyMsg"))
		w.observe("calls of Finished", numFinished.Load())
	})
}

func TestBroadcastQueuedWhileAlone(t *testing.T) {
	compare(t, func(w *world) {
		a := w.start("a")
		a.queue.QueueBroadcast(&broadcast{text: "early"})
		time.Sleep(5 * time.Minute)
		b := w.start("b")
		w.join(b, a)
		w.observe("received", b.take().only("NotifyMsg").distinct())
	})
}

func TestBroadcastLargerThanPacket(t *testing.T) {
	compare(t, func(w *world) {
		a, b := w.pair()
		a.queue.QueueBroadcast(&broadcast{text: strings.Repeat("x", 3000)})
		time.Sleep(gossipTime)
		w.observe("received", b.take().only("NotifyMsg").distinct())
		time.Sleep(5 * time.Minute)
		w.observe("still queued", a.queue.NumQueued())
	}, difference{
		what:  "A broadcast that never fits is sent, and does not stay in the queue.",
		guide: "A broadcast that exceeds a packet is sent in an oversized one or dropped",
		shows: []expected{
			{of: "received", theirs: "[]", ours: "[NotifyMsg(xxxxxxxxxxxxxxxxxxxx)]"},
			{of: "still queued", theirs: "1", ours: "0"},
		},
	})
}

func TestBroadcastLargerThanPacketAfterSmallOne(t *testing.T) {
	compare(t, func(w *world) {
		a, b := w.pair()
		a.queue.QueueBroadcast(&broadcast{text: "small"})
		a.queue.QueueBroadcast(&broadcast{text: strings.Repeat("x", 3000)})
		time.Sleep(gossipTime)
		w.observe("received", b.take().only("NotifyMsg").distinct())
		largest := 0
		for _, c := range a.take().only("GetBroadcasts") {
			var overhead, limit int
			_, err := fmt.Sscanf(c.args, "%d, %d", &overhead, &limit)
			require.NoError(w.t, err)
			largest = max(largest, limit)
		}
		w.observe("limit exceeds UDPBufferSize", largest > a.config.UDPBufferSize)
	}, difference{
		what:  "The large broadcast is sent.",
		guide: "A broadcast that exceeds a packet is sent in an oversized one",
		shows: []expected{{
			of:     "received",
			theirs: "[NotifyMsg(small)]",
			ours:   "[NotifyMsg(small) NotifyMsg(xxxxxxxxxxxxxxxxxxxx)]",
		}},
	}, difference{
		what:  "A delegate whose queue has only an oversized broadcast is offered more than one packet.",
		guide: "`GetBroadcasts` is called again with a limit of about 65,000 bytes",
		shows: []expected{{of: "limit exceeds UDPBufferSize", theirs: "false", ours: "true"}},
	})
}

func TestBroadcastChangedInQueue(t *testing.T) {
	compare(t, func(w *world) {
		q := newApp("a").queue
		queued := &broadcast{text: "old"}
		q.QueueBroadcast(queued)
		queued.text = "new"
		w.observe("sent", fmt.Sprintf("%s", q.GetBroadcasts(0, 100)))
	}, difference{
		what:  "The queue keeps the message that the broadcast had at first.",
		guide: "`Message` is called only once",
		shows: []expected{{of: "sent", theirs: "[new]", ours: "[old]"}},
	})
}

func TestPingTargets(t *testing.T) {
	compare(t, func(w *world) {
		a, b := w.pair()
		w.observe("no name", format(a.Ping("", b.udpAddr())))
		w.observe("local node", format(a.Ping("a", a.udpAddr())))
		_, err := a.Ping("other", b.udpAddr())
		w.observe("other name", fmt.Sprintf("%T", err), err)
	})
}
