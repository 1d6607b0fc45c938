package doctor

// This file stores the member lists of many nodes compactly.

import (
	"iter"
	"sync"

	"github.com/memberlist/memberlist"
)

// nodeIndex numbers the nodes that appear in any member list. A list then takes one byte per node,
// so thousands of lists of thousands of nodes fit in memory.
type nodeIndex struct {
	mu      sync.Mutex
	numbers map[string]int
	names   []string
	addrs   []string // each node's address in the first list that had it
}

func newNodeIndex() *nodeIndex { return &nodeIndex{numbers: make(map[string]int)} }

// nodeList is one node's member list.
type nodeList struct {
	*nodeIndex
	states []byte         // by node number: 0 if not listed, otherwise the state plus 1
	moved  map[int]string // by node number: addresses that differ from the index
}

// addList indexes the nodes of a client.List, and returns them as a list.
func (r *nodeIndex) addList(nodes []memberlist.NodeState) *nodeList {
	r.mu.Lock()
	defer r.mu.Unlock()
	l := &nodeList{
		nodeIndex: r, states: make([]byte, len(r.names), len(r.names)+len(nodes)), moved: make(map[int]string),
	}
	for i := range nodes {
		n := &nodes[i]
		number, known := r.numbers[n.Name]
		if !known {
			number = len(r.names)
			r.numbers[n.Name] = number
			r.names = append(r.names, n.Name)
			r.addrs = append(r.addrs, n.Address())
		}
		for number >= len(l.states) {
			l.states = append(l.states, 0)
		}
		l.states[number] = byte(n.State) + 1
		if addr := n.Address(); addr != r.addrs[number] {
			l.moved[number] = addr
		}
	}
	return l
}

// get returns a node's state and address in the list. A nil list has no nodes.
func (l *nodeList) get(name string) (state memberlist.NodeStateType, addr string, listed bool) {
	if l == nil {
		return 0, "", false
	}
	number, known := l.numbers[name]
	if !known || number >= len(l.states) || l.states[number] == 0 {
		return 0, "", false
	}
	addr, moved := l.moved[number]
	if !moved {
		addr = l.addrs[number]
	}
	return memberlist.NodeStateType(l.states[number] - 1), addr, true
}

// hasAlive reports whether the list has the named node as alive.
func (l *nodeList) hasAlive(name string) bool {
	state, _, listed := l.get(name)
	return listed && state == memberlist.StateAlive
}

// accuses reports whether the list has the named node as suspect or dead.
func (l *nodeList) accuses(name string) bool {
	state, _, listed := l.get(name)
	return listed && (state == memberlist.StateSuspect || state == memberlist.StateDead)
}

// all iterates over the names and states in the list.
func (l *nodeList) all() iter.Seq2[string, memberlist.NodeStateType] {
	return func(yield func(string, memberlist.NodeStateType) bool) {
		if l == nil {
			return
		}
		for number, state := range l.states {
			if state != 0 && !yield(l.names[number], memberlist.NodeStateType(state-1)) {
				return
			}
		}
	}
}
