package memberlist

import (
	"errors"
	"fmt"
	"io"
	"log"
	"strings"
)

// namePrefixFilter is an AliveDelegate that admits only nodes whose name has a prefix. It must
// admit the local node too.
type namePrefixFilter struct{ prefix string }

func (f namePrefixFilter) NotifyAlive(peer *Node) error {
	if !strings.HasPrefix(peer.Name, f.prefix) {
		return fmt.Errorf("name %q does not start with %q", peer.Name, f.prefix)
	}
	return nil
}

// Keep individual nodes out of the member list.
func ExampleAliveDelegate() {
	start := func(name string, alive AliveDelegate) *Memberlist {
		config := DefaultLANConfig()
		config.Name, config.BindAddr, config.BindPort = name, "127.0.0.1", 0
		config.LogOutput = io.Discard
		config.Alive = alive
		list, err := Create(config)
		if err != nil {
			log.Fatal(err)
		}
		return list
	}
	prod, test := start("prod-1", namePrefixFilter{"prod-"}), start("test-1", nil)
	defer prod.Shutdown()
	defer test.Shutdown()

	_, err := test.Join([]string{prod.LocalNode().Address()})
	fmt.Println("rejected:", errors.Is(err, ErrRejected))
	fmt.Println("members:", prod.Members())
	// Output:
	// rejected: true
	// members: [prod-1]
}
