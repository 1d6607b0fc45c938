package memberlist

// This file tests that a leave follows the member's last update.

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// announcementPaths deliver a fake peer's update or leave with incarnation 2.
var announcementPaths = map[string]func(p *fakePeer, to *Memberlist, state NodeStateType){
	"packet": func(p *fakePeer, to *Memberlist, state NodeStateType) {
		update := p.alive(2)
		update.Meta = []byte("drained")
		if state == StateAlive {
			p.send(to, update.appendTo(nil))
		} else {
			p.send(to, (&dead{Incarnation: 2, Node: update.Node, From: update.Node}).appendTo(nil))
		}
		synctest.Wait()
	},
	"stream": func(p *fakePeer, to *Memberlist, state NodeStateType) {
		entry := p.selfEntry()
		entry.Incarnation = 2
		entry.State = state
		entry.Meta = []byte("drained")
		conn := p.dial(to)
		_, err := conn.Write(p.encodePushPull(false, nil, entry))
		require.NoError(p.t, err)
		go p.readReply(conn)
		synctest.Wait()
	},
}

// startWithUpdateFilter starts a node that has a fake peer as a member, and whose AliveDelegate
// calls decide for that peer's update.
func startWithUpdateFilter(t *testing.T, decide func() error) (*Memberlist, *fakePeer, *eventRecorder) {
	c := newTestCluster(t)
	events := new(eventRecorder)
	m := c.addNode("n1", noPeriodicTasks, func(cfg *Config) {
		cfg.Events = events
		cfg.Alive = aliveFunc(func(n *Node) error {
			if len(n.Meta) == 0 {
				return nil
			}
			return decide()
		})
	})
	p := c.addFakePeer("p", nil)
	p.announceTo(m)
	synctest.Wait()
	events.take()
	return m, p, events
}

func TestHeldLeaveFollowsUpdate(t *testing.T) {
	for updatePath, sendUpdate := range announcementPaths {
		for leavePath, sendLeave := range announcementPaths {
			t.Run(updatePath+" then "+leavePath, func(t *testing.T) {
				inBubble(t, func(t *testing.T) {
					m, p, events := startWithUpdateFilter(t, func() error { time.Sleep(900 * time.Millisecond); return nil })
					sendUpdate(p, m, StateAlive)
					sendLeave(p, m, StateLeft)
					time.Sleep(time.Second)
					require.Equal(t, []string{"update p drained", "leave p"}, events.take())
				})
			})
		}
	}
}

func TestHeldLeaveOutlastsBlockedDelegate(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		m, p, _ := startWithUpdateFilter(t, func() error { <-t.Context().Done(); return nil })
		send := announcementPaths["packet"]
		send(p, m, StateAlive)
		send(p, m, StateLeft)
		time.Sleep(2*time.Second + time.Millisecond)
		require.True(t, seesState(m, "p", StateLeft))
	})
}

func TestHeldLeaveIgnoresOldRejectedUpdate(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		m, p, events := startWithUpdateFilter(t, func() error { return errors.New("rejected") })
		send := announcementPaths["packet"]
		send(p, m, StateAlive)
		time.Sleep(time.Minute)
		send(p, m, StateLeft)
		require.Equal(t, []string{"leave p"}, events.take())
	})
}
