package observed

// This file detects empty arguments of callbacks that no node has supplied, in every scenario.
// Applications decode these arguments, often without checking their length.

import (
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/hashicorp/memberlist"
)

// emptyArgumentsLabel is the label of the observation that lists the empty arguments. With this
// library, the list must be empty unless the scenario states a difference that the guide covers.
const emptyArgumentsLabel = "empty arguments that no node supplied"

// An argument identifies data that the library passes from a node to a callback.
type argument string

// NotifyMsg and MergeRemoteState do not learn which node their data is from.
const (
	anyMessage argument = "message"
	anyState   argument = "state"
)

func addressOf(name string) argument  { return argument("address of " + name) }
func metadataOf(name string) argument { return argument("metadata of " + name) }
func payloadOf(name string) argument  { return argument("payload of " + name) }

// emptyArguments tracks the empty arguments in one run of a scenario.
type emptyArguments struct {
	mu         sync.Mutex
	supplied   map[argument]bool // the arguments for which a node has supplied an empty value
	unsupplied map[string]bool   // descriptions of the other empty arguments that callbacks got
}

func newEmptyArguments() *emptyArguments {
	return &emptyArguments{supplied: map[argument]bool{}, unsupplied: map[string]bool{}}
}

// supply records that a node supplies an empty value, which callbacks may get from now on.
func (e *emptyArguments) supply(arg argument) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.supplied[arg] = true
}

// check records a callback's argument if it is empty although no node has supplied an empty value.
func (e *emptyArguments) check(callback string, arg argument, value []byte) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if len(value) == 0 && !e.supplied[arg] {
		e.unsupplied[fmt.Sprintf("%s(%s)", callback, arg)] = true
	}
}

// checkNodes is like check for the address and the metadata of each node.
func (e *emptyArguments) checkNodes(callback string, nodes ...*memberlist.Node) {
	for _, n := range nodes {
		address := n.Addr
		if address.IsUnspecified() || n.Port == 0 {
			address = nil
		}
		e.check(callback, addressOf(n.Name), address)
		e.check(callback, metadataOf(n.Name), n.Meta)
	}
}

// list returns what check has recorded, in sorted order.
func (e *emptyArguments) list() []string {
	e.mu.Lock()
	defer e.mu.Unlock()
	return slices.Sorted(maps.Keys(e.unsupplied))
}
