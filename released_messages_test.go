package memberlist

// This file replays the handover and reconciliation messages that two nodes of 00e29814, named
// "initiator" and "responder", exchanged without compression or encryption. Later releases
// exchange the same messages.

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// releasedExchange is a recorded request with its response.
type releasedExchange struct {
	Packet            bool // the messages were packets rather than the two directions of a stream
	Request, Response hexBytes
}

func readReleasedExchanges(t *testing.T) (byName map[string]releasedExchange) {
	t.Helper()
	text, err := os.ReadFile("testdata/released/00e29814/messages.json")
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(text, &byName))
	return byName
}

// recordedApp returns the application of the recording, which writes what it receives to inbox.
func recordedApp(inbox *inboxDelegate, state []byte) *Broadcaster {
	replies := map[string]string{"": "opening", "opening": "differences", "differences": "entries"}
	return &Broadcaster{
		Receive: func(msg []byte) (string, bool) {
			inbox.NotifyMsg(msg)
			return "", false
		},
		State: func() []byte { return state },
		Merge: inbox.NotifyMsg,
		Reconcile: func(msg []byte) ([]byte, bool, error) {
			if len(msg) > 0 {
				inbox.NotifyMsg(msg)
			}
			return []byte(replies[string(msg)]), false, nil
		},
	}
}

// A node acts on each request of the released version, and responds with the same bytes.
func TestReleasedRequestsAreServed(t *testing.T) {
	type responder struct {
		state     []byte
		configure func(*Config, *Broadcaster)
		leaves    bool
		receives  []string
	}
	large := bytes.Repeat([]byte("x"), 70_000)
	noDelegate := func(cfg *Config, _ *Broadcaster) { cfg.Delegate = nil }
	responders := map[string]responder{
		"handover offer":               {},
		"handover messages":            {receives: []string{"first", "second"}},
		"handover state":               {receives: []string{"user state"}},
		"handover equal digest":        {state: large},
		"handover other digest":        {},
		"handover unwanted":            {configure: noDelegate},
		"handover declined":            {leaves: true},
		"handover packet messages":     {receives: []string{"first", "second"}},
		"handover packet equal digest": {state: large},
		"handover packet other digest": {},
		"handover packet unwanted":     {configure: noDelegate},
		"reconcile opening":            {receives: []string{"opening"}},
		"reconcile push/pull":          {state: []byte("user state")},
		"reconcile request":            {receives: []string{"entries"}},
		"reconcile unsupported":        {configure: func(_ *Config, b *Broadcaster) { b.Reconcile = nil }},
		"reconcile error": {configure: func(_ *Config, b *Broadcaster) {
			b.Reconcile = func([]byte) ([]byte, bool, error) { return nil, false, errors.New("unknown format") }
		}},
	}
	exchanges := readReleasedExchanges(t)
	require.Len(t, exchanges, len(responders))
	for name, r := range responders {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newTestCluster(t)
				inbox := new(inboxDelegate)
				m := c.addNode("responder", noPeriodicTasks, func(cfg *Config) {
					app := recordedApp(inbox, r.state)
					cfg.Delegate = app
					cfg.EnableCompression = false
					if r.configure != nil {
						r.configure(cfg, app)
					}
				})
				if r.leaves {
					require.NoError(t, m.Leave(time.Second))
				}
				initiator := c.addFakePeer("initiator", nil)
				if !r.leaves {
					initiator.announceTo(m)
				}
				exchanges[name].replayTo(t, initiator, m)
				require.Equal(t, r.receives, inbox.all())
			})
		})
	}
}

// replayTo sends the request from p to m, and checks the response.
func (e releasedExchange) replayTo(t *testing.T, p *fakePeer, m *Memberlist) {
	if e.Packet {
		p.sendRaw(m, e.Request)
		time.Sleep(time.Second)
		acks := p.received(ackMsg)
		require.Len(t, acks, 1)
		require.Equal(t, message(e.Response).body(), acks[0].body)
		return
	}
	conn := p.dial(m)
	_, err := conn.Write(e.Request)
	require.NoError(t, err)
	response := make([]byte, len(e.Response))
	_, err = io.ReadFull(conn, response)
	require.NoError(t, err)
	require.Equal(t, string(e.Response), string(response))
}

// startReleasedInitiator starts a node whose only peer responds to each stream with the result of
// respond.
func startReleasedInitiator(t *testing.T, app *Broadcaster, respond func(request []byte) []byte) *Memberlist {
	c := newTestCluster(t)
	responder := c.addFakePeer("responder", nil)
	m := c.addNode("initiator", noPushPull, func(cfg *Config) {
		cfg.Delegate = app
		cfg.EnableCompression = false
	})
	responder.ackPings(m)
	responder.serveStreams(func(conn net.Conn) {
		request := make([]byte, 4096)
		n, _ := conn.Read(request)
		_, _ = conn.Write(respond(request[:n]))
	})
	responder.announceTo(m)
	return m
}

// A node reconciles with the same requests as the released version, and understands its responses.
func TestReleasedResponderReconciles(t *testing.T) {
	exchanges := readReleasedExchanges(t)
	inBubble(t, func(t *testing.T) {
		served := new(inboxDelegate)
		app := recordedApp(new(inboxDelegate), nil)
		m := startReleasedInitiator(t, app, func(request []byte) []byte {
			for _, name := range []string{"reconcile opening", "reconcile request"} {
				if bytes.Equal(request, exchanges[name].Request) {
					served.NotifyMsg([]byte(name))
					return exchanges[name].Response
				}
			}
			return nil
		})
		require.ErrorIs(t, app.Broadcast("", make([]byte, m.BroadcastLimit()+1)), ErrTooLarge)
		time.Sleep(time.Second)
		require.Equal(t, []string{"reconcile opening", "reconcile request"}, served.all())
	})
}

// A leaving node hands over its data in the released format, and understands the released receipt.
func TestReleasedResponderTakesHandover(t *testing.T) {
	exchanges := readReleasedExchanges(t)
	inBubble(t, func(t *testing.T) {
		requests := new(inboxDelegate)
		app := &Broadcaster{State: func() []byte { return []byte("user state") }}
		m := startReleasedInitiator(t, app, func(request []byte) []byte {
			requests.NotifyMsg(request)
			return exchanges["handover offer"].Response // an ack with the receipt "accepted"
		})
		require.NoError(t, app.Broadcast("", []byte("first")))
		require.NoError(t, app.Broadcast("", []byte("second")))
		require.NoError(t, m.Leave(10*time.Second))
		for _, name := range []string{"handover messages", "handover state"} {
			// The ack delay, which precedes the two lengths, depends on the timeout.
			recorded := exchanges[name].Request
			afterDelay := recorded[bytes.Index(recorded, []byte("\xa4Node"))-2:]
			require.True(t, slices.ContainsFunc(requests.all(), func(request string) bool {
				return message(request).handoverField() != nil && bytes.HasSuffix([]byte(request), afterDelay)
			}), "%s is missing in %q", name, requests.all())
		}
	})
}
