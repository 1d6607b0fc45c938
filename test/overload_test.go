package test

// This file tests a node whose NotifyMsg cannot keep up with the broadcasts.

import (
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

// Each packet carries one new message and many old ones, like the packets of a busy retransmit
// queue. The application has time for only a few messages, and must get the new one.
func TestNotifyMsgOverloadFavorsNewestMessages(t *testing.T) {
	for _, depth := range []int{8, 1024} {
		t.Run(strconv.Itoa(depth), func(t *testing.T) {
			runCluster(t, func(t *testing.T, c *cluster) {
				var mu sync.Mutex
				var sentAt []time.Time
				var numPrompt int
				c.grow(1, func(cfg *memberlist.Config) {
					cfg.HandoffQueueDepth = depth
					cfg.Delegate = &delegateFuncs{notifyMsg: func(msg []byte) {
						mu.Lock()
						if i, err := strconv.Atoi(string(msg)); err == nil && time.Since(sentAt[i]) < time.Second {
							numPrompt++
						}
						mu.Unlock()
						time.Sleep(20 * time.Millisecond)
					}}
				})
				c.grow(1, func(cfg *memberlist.Config) {
					cfg.Delegate = &delegateFuncs{getBroadcasts: func(int, int) [][]byte {
						mu.Lock()
						defer mu.Unlock()
						sentAt = append(sentAt, time.Now())
						newest := [][]byte{[]byte(strconv.Itoa(len(sentAt) - 1))}
						return append(newest, slices.Repeat([][]byte{[]byte("old")}, 60)...)
					}}
				})
				time.Sleep(5 * time.Minute) // long enough to fill the queue
				mu.Lock()
				defer mu.Unlock()
				require.Greater(t, numPrompt, len(sentAt)*9/10)
			})
		})
	}
}
