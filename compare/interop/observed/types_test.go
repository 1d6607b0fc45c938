package observed

// This file compares the exported types and functions that work without a node.

import (
	"fmt"
	"io"
	"net"
	"reflect"
	"testing"

	"github.com/hashicorp/memberlist"
	"github.com/stretchr/testify/require"
)

// namedBroadcast replaces an earlier broadcast with the same name.
type namedBroadcast struct {
	*broadcast
	name string
}

func (b namedBroadcast) Name() string { return b.name }

// uniqueBroadcast neither invalidates other broadcasts nor is invalidated.
type uniqueBroadcast struct{ *broadcast }

func (uniqueBroadcast) UniqueBroadcast() {}

func TestQueueMethods(t *testing.T) {
	compare(t, func(w *world) {
		q := &memberlist.TransmitLimitedQueue{RetransmitMult: 1, NumNodes: func() int { return 10 }}
		w.observeOrPanic("Prune of a new queue", func() string {
			new(memberlist.TransmitLimitedQueue).Prune(0)
			return "returns"
		})
		var finished []string
		message := func(text, replaces string) *broadcast {
			return &broadcast{text: text, replaces: replaces, finished: func() { finished = append(finished, text) }}
		}
		q.QueueBroadcast(message("a", ""))
		q.QueueBroadcast(message("bb", "a"))
		q.QueueBroadcast(namedBroadcast{message("old", ""), "name"})
		q.QueueBroadcast(namedBroadcast{message("new", ""), "name"})
		q.QueueBroadcast(uniqueBroadcast{message("u", "bb")})
		q.QueueBroadcast(message("c", "u"))
		w.observe("QueueBroadcast", finished)
		w.observe("NumQueued", q.NumQueued())
		for i := range 3 {
			w.observe(fmt.Sprint("GetBroadcasts ", i), fmt.Sprintf("%s", q.GetBroadcasts(1, 7)), finished)
		}
		q.QueueBroadcast(message("d", ""))
		q.QueueBroadcast(message("e", ""))
		q.Prune(1)
		w.observe("Prune", q.NumQueued(), finished)
		q.Reset()
		w.observe("Reset", q.NumQueued(), finished)
		w.requireAllMethods(reflect.TypeOf(q))
	}, difference{
		what:  "A queue can be pruned before its first broadcast.",
		guide: noPanic,
		shows: []expected{{of: "Prune of a new queue", theirs: "panic", ours: "returns"}},
	})
}

func TestKeyringMethods(t *testing.T) {
	compare(t, func(w *world) {
		first := []byte("first key 16 B..")
		second := []byte("second key 16 B.")
		ring, err := memberlist.NewKeyring(nil, nil)
		require.NoError(w.t, err)
		w.observeOrPanic("RemoveKey from an empty ring", func() string {
			empty, _ := memberlist.NewKeyring(nil, nil)
			return format(empty.RemoveKey(first))
		})
		w.observe("ValidateKey", memberlist.ValidateKey(first), memberlist.ValidateKey(first[1:]))
		w.observe("UseKey that is missing", ring.UseKey(first))
		w.observe("AddKey", ring.AddKey(first), ring.AddKey(second), ring.AddKey(second), ring.AddKey(nil))
		w.observe("GetPrimaryKey", string(ring.GetPrimaryKey()))
		w.observe("UseKey", ring.UseKey(second))
		w.observe("GetKeys", fmt.Sprintf("%s", ring.GetKeys()))
		w.observe("RemoveKey", ring.RemoveKey(second), ring.RemoveKey(first), ring.RemoveKey(first), len(ring.GetKeys()))
		w.requireAllMethods(reflect.TypeOf(ring))
	}, difference{
		what:  "Removing a key from an empty ring does nothing.",
		guide: noPanic,
		shows: []expected{{of: "RemoveKey from an empty ring", theirs: "panic", ours: "<nil>"}},
	})
}

func TestChannelEventDelegateMethods(t *testing.T) {
	compare(t, func(w *world) {
		events := make(chan memberlist.NodeEvent, 1)
		delegate := &memberlist.ChannelEventDelegate{Ch: events}
		for name, notify := range map[string]func(*memberlist.Node){
			"NotifyJoin":   delegate.NotifyJoin,
			"NotifyUpdate": delegate.NotifyUpdate,
			"NotifyLeave":  delegate.NotifyLeave,
		} {
			n := &memberlist.Node{Name: "a"}
			notify(n)
			event := <-events
			w.observe(name, event.Event, event.Node.Name, event.Node == n)
		}
		w.requireAllMethods(reflect.TypeOf(delegate))
	})
}

func TestLabelHeaders(t *testing.T) {
	compare(t, func(w *world) {
		packet, err := memberlist.AddLabelHeaderToPacket(hello, "label")
		w.observe("AddLabelHeaderToPacket", packet, err)
		w.observe("RemoveLabelHeaderFromPacket", format(memberlist.RemoveLabelHeaderFromPacket(packet)))
		w.observe("without a header", format(memberlist.RemoveLabelHeaderFromPacket(hello)))
		w.observe("truncated header", format(memberlist.RemoveLabelHeaderFromPacket(packet[:3])))

		client, server := net.Pipe()
		go func() {
			defer client.Close()
			if memberlist.AddLabelHeaderToStream(client, "label") == nil {
				_, _ = client.Write(hello)
			}
		}()
		conn, label, err := memberlist.RemoveLabelHeaderFromStream(server)
		require.NoError(w.t, err)
		received, err := io.ReadAll(conn)
		w.observe("stream", label, string(received), err)
	})
}

func TestLogHelpers(t *testing.T) {
	compare(t, func(w *world) {
		conn, _ := net.Pipe()
		w.observe("LogAddress", memberlist.LogAddress(conn.RemoteAddr()), memberlist.LogAddress(nil))
		w.observe("LogConn", memberlist.LogConn(conn), memberlist.LogConn(nil))
		w.observe("LogStringAddress", memberlist.LogStringAddress("host:1"), memberlist.LogStringAddress(""))
	})
}
