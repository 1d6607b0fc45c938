package memberlist

// This file tests the messages of a reconciliation. The behavior of whole nodes is tested in
// test/reconcile_test.go and lwwmap/cluster.

import (
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Earlier versions reject a reconciliation while they are sending large messages to other nodes.
func TestReconcileSparesBusyPeerTheWholeState(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newTestCluster(t)
		m := c.addNode("m", func(cfg *Config) {
			cfg.Delegate = &Broadcaster{
				State:     func() []byte { return []byte("state") },
				Reconcile: func([]byte) ([]byte, bool, error) { return []byte("digest"), false, nil },
			}
		})
		busy := c.addFakePeer("busy", nil)
		var numPushPulls, numStateBytes atomic.Int64
		busy.serveStreams(func(conn net.Conn) {
			rejection := errorReply{Error: borrow("other large reconciliation messages are being sent")}
			response := rejection.appendTo(nil)
			if r, kind, _ := busy.framer.openInbound(conn); kind == pushPullMsg {
				_, _, userState, _ := readPushPull(r)
				numPushPulls.Add(1)
				numStateBytes.Add(int64(len(userState)))
				response = busy.encodePushPull(false, nil, busy.selfEntry())
			}
			_, _ = busy.framer.writeStream(conn, response, false)
		})
		busy.ackPings(m)
		busy.announceTo(m)
		time.Sleep(2 * time.Minute)
		require.Positive(t, numPushPulls.Load(), "the member lists are still exchanged")
		require.Zero(t, numStateBytes.Load())
		require.Zero(t, metricValues(m)["warnings_total Reconciliation failed"])
	})
}

func FuzzReconcileMessage(f *testing.F) {
	f.Add(encodeReconcileMessage([]byte("payload"))[1:])
	for _, length := range []int{-1, 0, 1, maxUserState, maxUserState + 1} {
		f.Add(appendValue(nil, &reconcileHeader{Len: length}))
	}
	read := func(body []byte) ([]byte, error) {
		return readReconcileMessage(&streamCodec{framer: new(framer), src: &memoryConn{unread: body, maxRead: 50}})
	}
	f.Fuzz(func(t *testing.T, body []byte) {
		payload, err := read(body)
		if err != nil {
			return
		}
		require.Less(t, len(payload), len(body))
		again, err := read(encodeReconcileMessage(payload)[1:])
		require.NoError(t, err)
		require.Equal(t, payload, again)
	})
}
