package memberlist

import (
	"encoding/json"
	"fmt"
	"io"
	"log"
	"sync"
)

// tagSet is a Delegate that replicates a set of strings. Broadcasts spread new tags quickly, and
// push/pull repairs whatever a node has missed.
type tagSet struct {
	role  string
	queue TransmitLimitedQueue
	added chan string
	tags  sync.Map
}

// insert reports whether the tag is new.
func (s *tagSet) insert(tag string) bool {
	_, known := s.tags.LoadOrStore(tag, true)
	if !known {
		s.added <- tag
	}
	return !known
}

// Add inserts a tag, and broadcasts it if it is new.
func (s *tagSet) Add(tag string) {
	if s.insert(tag) {
		s.queue.QueueBroadcast(tagBroadcast(tag))
	}
}

func (s *tagSet) AttachMemberlist(list *Memberlist) error {
	s.queue.NumNodes, s.queue.RetransmitMult = list.NumMembers, 4
	return nil
}

func (s *tagSet) NodeMeta(limit int) []byte { return []byte(s.role) }

// NotifyMsg rebroadcasts a new tag, because the library does not forward user messages.
func (s *tagSet) NotifyMsg(msg []byte) { s.Add(string(msg)) }

func (s *tagSet) GetBroadcasts(overhead, limit int) [][]byte {
	return s.queue.GetBroadcasts(overhead, limit)
}

func (s *tagSet) LocalState(join bool) []byte {
	var tags []string
	for tag := range s.tags.Range {
		tags = append(tags, tag.(string))
	}
	state, _ := json.Marshal(tags) // cannot fail for strings
	return state
}

func (s *tagSet) MergeRemoteState(state []byte, join bool) {
	var tags []string
	if err := json.Unmarshal(state, &tags); err != nil {
		log.Print("ignoring remote state: ", err)
		return
	}
	for _, tag := range tags {
		s.insert(tag)
	}
}

// tagBroadcast is a Broadcast that does not replace any other.
type tagBroadcast string

func (b tagBroadcast) Invalidates(Broadcast) bool { return false }
func (b tagBroadcast) Message() []byte            { return []byte(b) }
func (b tagBroadcast) Finished()                  {}

// Publish metadata, gossip messages, and exchange user state.
func ExampleDelegate() {
	start := func(name string, delegate Delegate) *Memberlist {
		config := DefaultLANConfig()
		config.Name, config.BindAddr, config.BindPort = name, "127.0.0.1", 0
		config.LogOutput = io.Discard
		config.Delegate = delegate
		list, err := Create(config)
		if err != nil {
			log.Fatal(err)
		}
		return list
	}
	tagsOfA := &tagSet{role: "db", added: make(chan string, 8)}
	tagsOfB := &tagSet{role: "web", added: make(chan string, 8)}
	a, b := start("a", tagsOfA), start("b", tagsOfB)
	defer a.Shutdown()
	defer b.Shutdown()

	tagsOfA.Add("red")
	if _, err := b.Join([]string{a.LocalNode().Address()}); err != nil {
		log.Fatal(err)
	}
	fmt.Printf("metadata of a: %s\n", b.Member("a").Meta)
	fmt.Println("added before the join:", <-tagsOfB.added)

	tagsOfA.Add("blue")
	fmt.Println("added after the join:", <-tagsOfB.added)
	// Output:
	// metadata of a: db
	// added before the join: red
	// added after the join: blue
}
