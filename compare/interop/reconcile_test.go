package interop_test

// This file tests Broadcaster.Reconcile in a cluster with a node that does not know the feature.

import (
	"context"
	"crypto/rand"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	older "github.com/hashicorp/memberlist"
	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/lwwmap"

	"github.com/memberlist/memberlist/compare/internal/simnet"
)

// complaintLog fails a test if a node logs a warning or an error.
type complaintLog struct {
	t        *testing.T
	stopping atomic.Bool // the nodes are being shut down, which may interrupt a probe
}

func (l *complaintLog) Write(line []byte) (int, error) {
	if l.stopping.Load() {
		return len(line), nil
	}
	if text := string(line); strings.Contains(text, "[WARN]") || strings.Contains(text, "[ERR]") {
		l.t.Error(text)
	}
	return len(line), nil
}

// wholeStateDelegate shares a map by push/pull alone, and counts the user messages that arrive.
type wholeStateDelegate struct {
	*lwwmap.Map[string]
	numMessages atomic.Int32
}

func (d *wholeStateDelegate) NodeMeta(int) []byte                   { return nil }
func (d *wholeStateDelegate) NotifyMsg([]byte)                      { d.numMessages.Add(1) }
func (d *wholeStateDelegate) GetBroadcasts(int, int) [][]byte       { return nil }
func (d *wholeStateDelegate) LocalState(bool) []byte                { return d.State() }
func (d *wholeStateDelegate) MergeRemoteState(state []byte, _ bool) { d.Merge(state) }

func TestReconcileDuringRollingUpgrade(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := simnet.NewNetwork(simnet.LAN(), 1)
		defer network.Close()
		key := make([]byte, 32)
		rand.Read(key)
		log := &complaintLog{t: t}

		oldMap := &wholeStateDelegate{Map: lwwmap.New(lwwmap.Options[string]{Node: "old"})}
		oldConfig := older.DefaultLANConfig()
		oldConfig.Name = "old"
		oldConfig.Keyring, _ = older.NewKeyring(nil, key)
		oldConfig.LogOutput = log
		oldConfig.Delegate = oldMap
		oldConfig.Transport = simnet.NewTransport[older.Packet, older.Address](network.Listen(network.NewAddr()), false, false)
		old, err := older.Create(oldConfig)
		require.NoError(t, err)
		defer time.Sleep(time.Minute) // its goroutines outlive Shutdown
		defer old.Shutdown()

		keyring, err := memberlist.NewKeyring(nil, key)
		require.NoError(t, err)
		var maps []*lwwmap.Map[string]
		for _, name := range []string{"a", "b"} {
			b := new(memberlist.Broadcaster)
			m := lwwmap.New(lwwmap.Options[string]{Node: name, Spread: b.Broadcast})
			b.Receive, b.State, b.Merge = m.Receive, m.State, m.Merge
			b.Reconcile = m.Reconcile
			config := memberlist.DefaultLANConfig()
			config.Name = name
			config.Keyring = keyring
			config.LogOutput = log
			config.Delegate = b
			config.Seeds = []string{old.LocalNode().Address()}
			config.Transport = simnet.NewTransport[memberlist.Packet, memberlist.Address](network.Listen(network.NewAddr()), false, false)
			list, err := memberlist.Create(config)
			require.NoError(t, err)
			defer list.Shutdown()
			require.NoError(t, list.WaitSettled(t.Context(), memberlist.SettleOptions{MinMembers: 2}))
			maps = append(maps, m)
		}

		defer log.stopping.Store(true)

		large := strings.Repeat("x", 5000)
		require.NoError(t, maps[0].Set("from a", large))
		time.Sleep(time.Second)
		require.Equal(t, 1, maps[1].Len())
		require.NoError(t, oldMap.Set("from old", large))
		time.Sleep(2 * time.Minute)
		for _, m := range maps {
			require.Equal(t, oldMap.State(), m.State())
		}
		require.Zero(t, oldMap.numMessages.Load(), "reconciliation must not reach an older Delegate")

		client := network.Listen(network.NewAddr())
		found, err := memberlist.Peek(t.Context(), old.LocalNode().Address(), memberlist.PeekOptions{
			Keyring: keyring,
			Dial:    func(_ context.Context, addr string) (net.Conn, error) { return client.Dial(addr, time.Second) },
		})
		require.NoError(t, err)
		require.Equal(t, len(oldMap.State()), found.UserStateLen)
	})
}
