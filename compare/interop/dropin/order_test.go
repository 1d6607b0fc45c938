package dropin

// This file tests the order of callbacks during a join.

import (
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/stretchr/testify/require"
)

// TestNotifyJoinPrecedesMergeRemoteState models an application that sets up per-member data in
// NotifyJoin. That data must exist when the member's user state is merged, on both sides of the
// push/pull, even if NotifyJoin is slow.
func TestNotifyJoinPrecedesMergeRemoteState(t *testing.T) {
	var mu sync.Mutex
	order := map[string][]string{}
	note := func(at, what string) {
		mu.Lock()
		defer mu.Unlock()
		order[at] = append(order[at], what)
	}
	start := func(name string) *memberlist.Memberlist {
		cfg := loopbackConfig(name, new(logBuffer))
		cfg.Events = eventFunc(func(kind string, n *memberlist.Node) {
			<-time.After(100 * time.Millisecond)
			note(name, kind+" "+n.Name)
		})
		cfg.Delegate = &funcDelegate{
			localState: func(bool) []byte { return []byte("state of " + name) },
			mergeState: func(b []byte, _ bool) { note(name, string(b)) },
		}
		return create(t, cfg)
	}
	one, two := start("one"), start("two")
	join(t, two, one)
	for name, other := range map[string]string{"one": "two", "two": "one"} {
		waitFor(t, 10*time.Second, "the state is merged", func() bool {
			mu.Lock()
			defer mu.Unlock()
			return slices.Contains(order[name], "state of "+other)
		})
		mu.Lock()
		got := strings.Join(order[name], ", ")
		mu.Unlock()
		require.Equal(t, "join "+name+", join "+other+", state of "+other, got, name)
	}
}
