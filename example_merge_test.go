package memberlist

import (
	"errors"
	"fmt"
	"io"
	"log"
)

// sameEnvironment is a MergeDelegate that rejects a join if any node on the other side has
// different metadata.
type sameEnvironment struct{ name string }

func (e sameEnvironment) NotifyMerge(peers []*Node) error {
	for _, peer := range peers {
		if string(peer.Meta) != e.name {
			return fmt.Errorf("%s belongs to %q, not %q", peer.Name, peer.Meta, e.name)
		}
	}
	return nil
}

// Reject a join as a whole. The joining node receives the reason.
func ExampleMergeDelegate() {
	start := func(name, environment string, merge MergeDelegate) *Memberlist {
		config := DefaultLANConfig()
		config.Name, config.BindAddr, config.BindPort = name, "127.0.0.1", 0
		config.LogOutput = io.Discard
		config.Delegate = &Broadcaster{Meta: func() []byte { return []byte(environment) }}
		config.Merge = merge
		list, err := Create(config)
		if err != nil {
			log.Fatal(err)
		}
		return list
	}
	a, b := start("a", "production", sameEnvironment{"production"}), start("b", "staging", nil)
	defer a.Shutdown()
	defer b.Shutdown()

	_, err := b.Join([]string{a.LocalNode().Address()})
	if rejected, ok := errors.AsType[*RejectedError](err); ok {
		fmt.Println(rejected.Reason)
	}
	// Output: b belongs to "staging", not "production"
}
