package ours

// This file lets a simulated node use the send path of the built-in transports.

import (
	"errors"
	"reflect"

	"github.com/memberlist/memberlist"
)

// directSender is an EventDelegate that removes its node's send queues before the node starts. The
// node then writes packets on the goroutine that produced them, as it does with UDP, TLS and
// MockNetwork. The library offers no such option for a custom transport, hence the reflection.
type directSender struct{ memberlist.EventDelegate }

func (directSender) AttachMemberlist(m *memberlist.Memberlist) error {
	field := reflect.ValueOf(m)
	for _, name := range []string{"outbound", "queues"} {
		if field = field.Elem().FieldByName(name); !field.IsValid() {
			return errors.New("ours: the library no longer has the field outbound.queues")
		}
	}
	reflect.NewAt(field.Type(), field.Addr().UnsafePointer()).Elem().SetZero()
	return nil
}
