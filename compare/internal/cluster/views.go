package cluster

// This file compares each node's view of the membership with the actual state of the cluster.

import (
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/memberlist/memberlist/compare/internal/node"
)

// Views tracks the member list of each node according to its events, and counts the wrong entries.
// An entry is wrong if a member is missing or has another address, or if a node is listed that is
// not a member. Only the views of members count. All methods are safe for concurrent use.
type Views struct {
	mu          sync.Mutex
	ids         map[string]addrID
	truth       []addrID   // actual address of each node, by number
	views       [][]addrID // indexed by observer, then by subject
	numWrong    int
	convergedAt time.Time // when numWrong last became 0
}

// addrID is an interned address, which lets the views of thousands of nodes fit in memory. 0 means
// that the node is not a member.
type addrID int32

// NewViews returns the views of the nodes with numbers below size, none of which is a member yet.
func NewViews(size int) *Views {
	v := &Views{ids: map[string]addrID{"": 0}, truth: make([]addrID, size)}
	for range size {
		v.views = append(v.views, make([]addrID, size))
	}
	return v
}

// Number returns the number in a node's name, which is that number with an optional prefix "n".
func Number(name string) int {
	number, err := strconv.Atoi(strings.TrimPrefix(name, "n"))
	if err != nil {
		panic(err)
	}
	return number
}

// id interns an address. The caller holds v.mu.
func (v *Views) id(addr string) addrID {
	id, known := v.ids[addr]
	if !known {
		id = addrID(len(v.ids))
		v.ids[addr] = id
	}
	return id
}

// SetAddr records that a node has started at addr with an empty view or, if addr is empty, that it
// is no longer a member. It ignores nodes that are not tracked.
func (v *Views) SetAddr(number int, addr string) {
	if number >= len(v.truth) {
		return
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	before := v.wrongWith(number)
	if v.truth[number] = v.id(addr); addr != "" {
		clear(v.views[number])
	}
	v.addWrong(v.wrongWith(number) - before)
}

// Observe applies an event of a node to its view, and reports whether the subject is tracked.
func (v *Views) Observe(observer int, kind string, m node.Member) bool {
	subject := Number(m.Name)
	if subject >= len(v.truth) {
		return false
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	before := v.wrong(observer, subject)
	v.views[observer][subject] = when(kind != "leave", v.id(m.Addr))
	v.addWrong(v.wrong(observer, subject) - before)
	return true
}

// wrong returns 1 if an entry is wrong, and otherwise 0.
func (v *Views) wrong(observer, subject int) int {
	return when(v.truth[observer] != 0 && v.views[observer][subject] != v.truth[subject], 1)
}

// wrongWith counts the wrong entries of which a node is the observer or the subject.
func (v *Views) wrongWith(number int) int {
	count := -v.wrong(number, number) // the loop counts this entry twice
	for other := range v.truth {
		count += v.wrong(number, other) + v.wrong(other, number)
	}
	return count
}

// addWrong adjusts the number of wrong entries and records when it reaches zero.
func (v *Views) addWrong(change int) {
	if v.numWrong += change; v.numWrong == 0 && change != 0 {
		v.convergedAt = time.Now()
	}
}

// Wrong returns the number of wrong entries in all views.
func (v *Views) Wrong() int {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.numWrong
}

// Converged reports whether no entry is wrong.
func (v *Views) Converged() bool { return v.Wrong() == 0 }

// Agree reports whether every view has the right entry for a node.
func (v *Views) Agree(subject int) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	for observer := range v.truth {
		if v.wrong(observer, subject) > 0 {
			return false
		}
	}
	return true
}

// ConvergedAfter returns how long after start the views last converged, and whether they are still
// converged.
func (v *Views) ConvergedAfter(start time.Time) (time.Duration, bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	return max(0, v.convergedAt.Sub(start)), v.numWrong == 0
}

// Await waits up to limit for the views to converge, and returns how long that took.
func (v *Views) Await(limit time.Duration) (took time.Duration, converged bool) {
	start := time.Now()
	Until(limit, 100*time.Millisecond, v.Converged)
	return v.ConvergedAfter(start)
}

// Matches reports whether a node's view of its peers equals the given member list.
func (v *Views) Matches(observer int, members []node.Member) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	view := make([]addrID, len(v.truth))
	for _, m := range members {
		view[Number(m.Name)] = v.id(m.Addr)
	}
	view[observer] = v.views[observer][observer]
	return slices.Equal(view, v.views[observer])
}
