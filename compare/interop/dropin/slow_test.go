package dropin

// This file tests delegates that are slow or that call back into the library.

import (
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/stretchr/testify/require"
)

// TestSlowDelegateStaysMember checks that a node with slow Delegate callbacks remains a member and
// receives every reliable message.
func TestSlowDelegateStaysMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := newNetwork(t)
		var reliable, flood, left atomic.Int64
		slow := &funcDelegate{
			notifyMsg: func(b []byte) {
				time.Sleep(100 * time.Millisecond)
				if string(b) == "reliable" {
					reliable.Add(1)
				} else {
					flood.Add(1)
				}
			},
			localState: func(bool) []byte { time.Sleep(time.Second); return []byte("slow") },
			mergeState: func([]byte, bool) { time.Sleep(time.Second) },
		}
		var nodes []*memberlist.Memberlist
		for i := range 4 {
			cfg := memberlist.DefaultLANConfig()
			cfg.Name = fmt.Sprint("node", i)
			cfg.Transport = newSimTransport(network, fmt.Sprintf("10.0.0.%d:7946", i+1))
			cfg.LogOutput = new(logBuffer)
			cfg.Delegate = &funcDelegate{}
			if i == 0 {
				cfg.Delegate = slow
			}
			cfg.Events = eventFunc(func(kind string, n *memberlist.Node) {
				if kind == "leave" {
					left.Add(1)
				}
			})
			m := create(t, cfg)
			nodes = append(nodes, m)
			if i > 0 {
				_, err := m.Join([]string{"10.0.0.1:7946"})
				require.NoError(t, err)
			}
		}
		target := nodes[0].LocalNode()
		const rounds = 100
		for i := range rounds {
			require.NoError(t, nodes[1].SendReliable(target, []byte("reliable")))
			for range 20 { // ten times as many messages as the delegate can handle
				require.NoError(t, nodes[2+i%2].SendBestEffort(target, []byte("flood")))
			}
			time.Sleep(200 * time.Millisecond)
		}
		time.Sleep(5 * time.Minute)
		require.Equal(t, int64(rounds), reliable.Load())
		require.Positive(t, flood.Load())
		require.Zero(t, left.Load(), "a running node was declared dead")
		for _, m := range nodes {
			require.Equal(t, 4, m.NumMembers())
		}
		require.NoError(t, nodes[3].Leave(10*time.Second))
		time.Sleep(10 * time.Second)
		require.Equal(t, 3, nodes[0].NumMembers())
	})
}

// TestNotifyMsgMayCallMemberlist checks that NotifyMsg may send messages, join, and read the member
// list.
func TestNotifyMsgMayCallMemberlist(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := newNetwork(t)
		var nodes [3]*memberlist.Memberlist
		var replies atomic.Int64
		for i := range nodes {
			cfg := memberlist.DefaultLANConfig()
			cfg.Name = fmt.Sprint("node", i)
			cfg.Transport = newSimTransport(network, fmt.Sprintf("10.0.0.%d:7946", i+1))
			cfg.LogOutput = new(logBuffer)
			cfg.Delegate = &funcDelegate{notifyMsg: func(b []byte) {
				m := nodes[i]
				if string(b) == "reply" {
					replies.Add(1)
					return
				}
				if _, err := m.Join([]string{"10.0.0.3:7946"}); err != nil {
					return
				}
				for _, n := range m.Members() {
					if n.Name == string(b) {
						m.SendReliable(n, []byte("reply"))
						m.SendBestEffort(n, []byte("reply"))
					}
				}
			}}
			nodes[i] = create(t, cfg)
		}
		_, err := nodes[0].Join([]string{"10.0.0.2:7946"})
		require.NoError(t, err)
		require.NoError(t, nodes[0].SendReliable(nodes[1].LocalNode(), []byte("node0")))
		require.NoError(t, nodes[0].SendBestEffort(nodes[1].LocalNode(), []byte("node0")))
		time.Sleep(10 * time.Second)
		require.Equal(t, int64(4), replies.Load())
		require.Equal(t, 3, nodes[0].NumMembers(), "members after the join made in NotifyMsg")
	})
}
