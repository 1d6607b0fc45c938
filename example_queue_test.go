package memberlist

import (
	"fmt"
)

// priceUpdate is a NamedBroadcast: it replaces a queued update for the same product.
type priceUpdate struct {
	product string
	cents   int
}

func (p priceUpdate) Name() string               { return p.product }
func (p priceUpdate) Message() []byte            { return fmt.Appendf(nil, "%s=%d", p.product, p.cents) }
func (p priceUpdate) Invalidates(Broadcast) bool { return false } // not called for named broadcasts
func (p priceUpdate) Finished()                  { fmt.Printf("finished: %s\n", p.Message()) }

// Queue broadcasts, and retrieve them as Delegate.GetBroadcasts would.
func ExampleTransmitLimitedQueue() {
	queue := &TransmitLimitedQueue{
		NumNodes:       func() int { return 5 }, // usually Memberlist.NumMembers
		RetransmitMult: 2,                       // 2 × ⌈log₁₀(5 + 1)⌉ = 2 transmissions
	}
	queue.QueueBroadcast(priceUpdate{"tea", 250})
	queue.QueueBroadcast(priceUpdate{"tea", 260})

	for queue.NumQueued() > 0 {
		fmt.Printf("packet: %s\n", queue.GetBroadcasts(3, 1400))
	}
	// Output:
	// finished: tea=250
	// packet: [tea=260]
	// finished: tea=260
	// packet: [tea=260]
}
