package memberlist

import (
	"fmt"
	"io"
	"log"
	"time"
)

// eventPrinter is an EventDelegate that prints each event.
type eventPrinter struct{}

func (eventPrinter) NotifyJoin(node *Node)   { fmt.Println("joined:", node.Name) }
func (eventPrinter) NotifyUpdate(node *Node) { fmt.Println("new metadata:", node.Name) }

func (eventPrinter) NotifyLeave(node *Node) {
	if node.State == StateLeft {
		fmt.Println("left:", node.Name)
	} else {
		fmt.Println("failed:", node.Name)
	}
}

// Get notified when nodes join and leave. The events include the local node.
func ExampleEventDelegate() {
	start := func(name string, events EventDelegate) *Memberlist {
		config := DefaultLANConfig()
		config.Name, config.BindAddr, config.BindPort = name, "127.0.0.1", 0
		config.LogOutput = io.Discard
		config.Events = events
		list, err := Create(config)
		if err != nil {
			log.Fatal(err)
		}
		return list
	}
	a, b := start("a", eventPrinter{}), start("b", nil)
	defer a.Shutdown()
	defer b.Shutdown()

	// Join and Leave return after the local events that they cause have been delivered.
	if _, err := a.Join([]string{b.LocalNode().Address()}); err != nil {
		log.Fatal(err)
	}
	if err := a.Leave(5 * time.Second); err != nil {
		log.Fatal(err)
	}
	// Output:
	// joined: a
	// joined: b
	// left: a
}
