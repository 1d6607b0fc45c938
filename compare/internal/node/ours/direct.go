package ours

// This file makes a simulated node behave like a real process in ways for which the library has no
// option, hence the reflection.

import (
	"fmt"
	"reflect"
	"strings"

	"github.com/memberlist/memberlist"

	"github.com/memberlist/memberlist/compare/internal/node"
	"github.com/memberlist/memberlist/compare/internal/simnet"
)

// patcher is an EventDelegate that modifies its node before the node starts.
type patcher struct {
	memberlist.EventDelegate
	options *node.Options
}

func (p patcher) AttachMemberlist(m *memberlist.Memberlist) error {
	if p.options.DirectSend {
		if err := removeSendQueues(m); err != nil {
			return err
		}
	}
	if p.options.StallTimers {
		return stallTimers(m, p.options.Endpoint)
	}
	return nil
}

// removeSendQueues makes a node write packets on the goroutine that produced them, as it does with
// UDP, TLS and MockNetwork.
func removeSendQueues(m *memberlist.Memberlist) error {
	queues, err := privateField(m, "outbound.queues")
	if err != nil {
		return err
	}
	queues.SetZero()
	return nil
}

// stallTimers blocks a goroutine that is about to carry out effects while the endpoint is stalled.
// The timer goroutine thus stops at its first tick that has an effect, and later timers are late.
func stallTimers(m *memberlist.Memberlist, e *simnet.Endpoint) error {
	field, err := privateField(m, "engine.runEffects")
	if err != nil {
		return err
	}
	runEffects := reflect.ValueOf(field.Interface())
	field.Set(reflect.MakeFunc(field.Type(), func(args []reflect.Value) []reflect.Value {
		e.WaitWhileStalled()
		return runEffects.Call(args)
	}))
	return nil
}

// privateField returns a settable field of a node. All but the last field of the path are pointers.
func privateField(m *memberlist.Memberlist, path string) (reflect.Value, error) {
	field := reflect.ValueOf(m)
	for name := range strings.SplitSeq(path, ".") {
		field = field.Elem().FieldByName(name)
		if !field.IsValid() {
			return field, fmt.Errorf("ours: the library no longer has the field %s", path)
		}
	}
	return reflect.NewAt(field.Type(), field.Addr().UnsafePointer()).Elem(), nil
}
