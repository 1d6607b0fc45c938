package memberlist

import (
	"fmt"
	"io"
	"log"
)

// duplicateNames is a ConflictDelegate that reports duplicate names on a channel.
type duplicateNames chan string

func (d duplicateNames) NotifyConflict(existing, other *Node) {
	select {
	case d <- existing.Name:
	default: // safe to drop, because the call is repeated for as long as both nodes run
	}
}

// Detect that two running nodes use the same name.
func ExampleConflictDelegate() {
	start := func(name string, conflict ConflictDelegate) *Memberlist {
		config := DefaultLANConfig()
		config.Name, config.BindAddr, config.BindPort = name, "127.0.0.1", 0
		config.LogOutput = io.Discard
		config.Conflict = conflict
		list, err := Create(config)
		if err != nil {
			log.Fatal(err)
		}
		return list
	}
	duplicates := make(duplicateNames, 1)
	original, duplicate := start("web-1", duplicates), start("web-1", nil)
	defer original.Shutdown()
	defer duplicate.Shutdown()

	if _, err := duplicate.Join([]string{original.LocalNode().Address()}); err != nil {
		log.Fatal(err)
	}
	fmt.Println("two nodes are named", <-duplicates)
	// Output: two nodes are named web-1
}
