package doctor

// This file tests the memory that member lists take.

import (
	"fmt"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

// Doctor holds the member lists of thousands of nodes at the same time.
func TestNodeListsAreCompact(t *testing.T) {
	nodes := make([]memberlist.NodeState, 2000)
	for i := range nodes {
		nodes[i] = listed(fmt.Sprint("node-", i), uint16(i), memberlist.StateAlive)
	}
	var before, after runtime.MemStats
	names, lists := newNodeIndex(), make([]*nodeList, len(nodes))
	runtime.GC()
	runtime.ReadMemStats(&before)
	for i := range lists {
		lists[i] = names.addList(nodes)
	}
	runtime.GC()
	runtime.ReadMemStats(&after)
	require.Less(t, int(after.HeapAlloc)-int(before.HeapAlloc), len(nodes)*len(nodes)*5/2)
	state, addr, known := lists[7].get("node-999")
	require.True(t, known)
	require.Equal(t, "alive 10.0.0.1:999", state.String()+" "+addr)
}
