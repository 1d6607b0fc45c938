// This file holds the examples that fit into one function. The documentation shows only the body
// of such an example, so it must not use anything else in this file. An example that declares types
// needs a file to itself, which the documentation then shows in full.

package memberlist

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"sync"
	"sync/atomic"
	"time"
)

// Start from a preset, adjust the settings that you need, and create the node. It forms a cluster
// of one until it joins other nodes or they join it.
func ExampleCreate() {
	config := DefaultLANConfig()
	config.Name = "web-1"         // must be unique in the cluster; the default is the host name
	config.BindAddr = "127.0.0.1" // the default is all interfaces
	config.BindPort = 0           // any free port; the default is 7946
	config.LogOutput = io.Discard // the default is standard error

	list, err := Create(config)
	if err != nil {
		log.Fatal(err)
	}
	defer list.Close() // leaves the cluster, then shuts down

	fmt.Println(list.LocalNode().Name, "is", list.LocalNode().State)
	// Output: web-1 is alive
}

// Join a cluster through any of its members, and list the members.
func ExampleMemberlist_Join() {
	start := func(name string) *Memberlist {
		config := DefaultLANConfig()
		config.Name, config.BindAddr, config.BindPort = name, "127.0.0.1", 0
		config.LogOutput = io.Discard
		list, err := Create(config)
		if err != nil {
			log.Fatal(err)
		}
		return list
	}
	a, b := start("a"), start("b")
	defer a.Shutdown()
	defer b.Shutdown()

	contacted, err := b.Join([]string{a.LocalNode().Address()})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("contacted:", contacted)
	for _, member := range b.Members() {
		fmt.Println("member:", member.Name, member.Addr)
	}
	// Unordered output:
	// contacted: 1
	// member: a 127.0.0.1
	// member: b 127.0.0.1
}

// Leave before shutting down, so that the other nodes do not have to detect a failure.
func ExampleMemberlist_Leave() {
	start := func(name string) *Memberlist {
		config := DefaultLANConfig()
		config.Name, config.BindAddr, config.BindPort = name, "127.0.0.1", 0
		config.LogOutput = io.Discard
		list, err := Create(config)
		if err != nil {
			log.Fatal(err)
		}
		return list
	}
	a, b := start("a"), start("b")
	defer a.Shutdown()

	// Join can return before the other side has merged the state. The example leaves immediately,
	// so it joins from both sides.
	if _, err := a.Join([]string{b.LocalNode().Address()}); err != nil {
		log.Fatal(err)
	}
	if _, err := b.Join([]string{a.LocalNode().Address()}); err != nil {
		log.Fatal(err)
	}

	if err := b.Leave(5 * time.Second); err != nil {
		log.Print(err) // b has left anyway, but a may not know it
	}
	b.Shutdown()

	for _, status := range a.Snapshot() {
		fmt.Println(status.Node.Name, status.Node.State)
	}
	// Output:
	// a alive
	// b left
}

// Let the library join the cluster through Config.Seeds, and follow the membership in a loop.
func ExampleMemberlist_Changes() {
	start := func(name string, seeds ...string) *Memberlist {
		config := DefaultLANConfig()
		config.Name, config.BindAddr, config.BindPort = name, "127.0.0.1", 0
		config.LogOutput = io.Discard
		config.Seeds = seeds
		list, err := Create(config)
		if err != nil {
			log.Fatal(err)
		}
		return list
	}
	a := start("a")
	defer a.Shutdown()
	b := start("b", a.LocalNode().Address())
	defer b.Shutdown()

	for change := range b.Changes(context.Background()) {
		fmt.Println(change.Node.Name, change.Node.State)
		if change.Node.Name == "a" {
			break // otherwise the loop runs until the context ends or b shuts down
		}
	}
	// Output:
	// b alive
	// a alive
}

// Encrypt all traffic with a shared key, and name the cluster with a label. A node with a
// different key cannot join.
func ExampleConfig_encryption() {
	start := func(name string, key []byte) *Memberlist {
		config := DefaultLANConfig()
		config.Name, config.BindAddr, config.BindPort = name, "127.0.0.1", 0
		config.LogOutput = io.Discard
		config.Label = "shop"
		config.SecretKey = key
		list, err := Create(config)
		if err != nil {
			log.Fatal(err)
		}
		return list
	}
	// A real application would read its key with ParseKey or KeyFile.
	key, wrongKey := make([]byte, 32), make([]byte, 32)
	rand.Read(key) // crypto/rand
	rand.Read(wrongKey)

	a, b, c := start("a", key), start("b", key), start("c", wrongKey)
	defer a.Shutdown()
	defer b.Shutdown()
	defer c.Shutdown()

	_, err := b.Join([]string{a.LocalNode().Address()})
	fmt.Println("b joined:", err == nil)
	_, err = c.Join([]string{a.LocalNode().Address()})
	fmt.Println("c has the wrong key:", errors.Is(err, ErrDecrypt))
	// Output:
	// b joined: true
	// c has the wrong key: true
}

// Rotate the key of a running cluster in three steps. Finish each step on every node before you
// start the next one. Memberlist.RotateKey performs the same steps on a schedule.
func ExampleKeyring() {
	oldKey, newKey := make([]byte, 32), make([]byte, 32)
	rand.Read(oldKey) // crypto/rand
	rand.Read(newKey)

	keyring, err := NewKeyring(nil, oldKey) // for Config.Keyring
	if err != nil {
		log.Fatal(err)
	}
	if err := keyring.AddKey(newKey); err != nil { // 1. Accept the new key.
		log.Fatal(err)
	}
	if err := keyring.UseKey(newKey); err != nil { // 2. Encrypt with it.
		log.Fatal(err)
	}
	if err := keyring.RemoveKey(oldKey); err != nil { // 3. Stop accepting the old key.
		log.Fatal(err)
	}
	fmt.Println("keys:", len(keyring.GetKeys()))
	fmt.Println("the new key is primary:", bytes.Equal(keyring.GetPrimaryKey(), newKey))
	// Output:
	// keys: 1
	// the new key is primary: true
}

// Send all traffic over mutual TLS. Each node has a certificate for its name, which is reloaded
// when the files change.
func ExampleTLSFiles() {
	files, err := TLSFiles("web-1.pem", "web-1.key", "ca.pem")
	if err != nil {
		log.Fatal(err)
	}
	config := DefaultLANConfig()
	config.Name = "web-1"
	config.TLS = &TLSTransportConfig{GetTLS: files, VerifyPeer: VerifyNodeName}

	list, err := Create(config)
	if err != nil {
		log.Fatal(err)
	}
	defer list.Close()
}

// Receive membership events from a channel instead of implementing EventDelegate.
func ExampleChannelEventDelegate() {
	events := make(chan NodeEvent, 64) // buffered, because Create reports the local node
	config := DefaultLANConfig()
	config.Name, config.BindAddr, config.BindPort = "a", "127.0.0.1", 0
	config.LogOutput = io.Discard
	config.Events = &ChannelEventDelegate{Ch: events}
	list, err := Create(config)
	if err != nil {
		log.Fatal(err)
	}
	defer list.Shutdown()

	switch event := <-events; event.Event {
	case NodeJoin:
		fmt.Println("joined:", event.Node.Name)
	case NodeLeave:
		fmt.Println("left or failed:", event.Node.Name)
	case NodeUpdate:
		fmt.Println("new metadata:", event.Node.Name)
	}
	// Output: joined: a
}

// Keep most gossip inside an availability zone, which each node publishes as its metadata.
func ExampleNodeSelectionDelegate() {
	const zone = "eu-west-1a"
	config := DefaultLANConfig()
	config.Delegate = &Broadcaster{Meta: func() []byte { return []byte(zone) }}
	config.NodeSelection = &ZoneSelection{
		LocalZone: zone,
		Zone:      func(node *Node) string { return string(node.Meta) },
	}

	list, err := Create(config)
	if err != nil {
		log.Fatal(err)
	}
	defer list.Close()
}

// Change the metadata of the local node, and announce it to the cluster.
func ExampleMemberlist_UpdateNode() {
	var weight atomic.Int32
	weight.Store(1)

	config := DefaultLANConfig()
	config.Name, config.BindAddr, config.BindPort = "a", "127.0.0.1", 0
	config.LogOutput = io.Discard
	config.Delegate = &Broadcaster{
		Meta: func() []byte { return fmt.Appendf(nil, "weight=%d", weight.Load()) },
	}
	list, err := Create(config)
	if err != nil {
		log.Fatal(err)
	}
	defer list.Shutdown()
	fmt.Printf("%s\n", list.LocalNode().Meta)

	weight.Store(2)
	if err := list.UpdateNode(5 * time.Second); err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%s\n", list.LocalNode().Meta)
	// Output:
	// weight=1
	// weight=2
}

// Send a message to one member over a stream.
func ExampleMemberlist_SendReliable() {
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
	inbox := make(chan []byte, 1)
	a := start("a", &Broadcaster{Receive: func(msg []byte) (key string, isNew bool) {
		inbox <- msg
		return "", false // do not rebroadcast it
	}})
	defer a.Shutdown()
	b := start("b", nil)
	defer b.Shutdown()
	if _, err := b.Join([]string{a.LocalNode().Address()}); err != nil {
		log.Fatal(err)
	}

	if err := b.SendReliable(b.Member("a"), []byte("hello")); err != nil {
		log.Fatal(err)
	}
	fmt.Printf("a received %q\n", <-inbox)
	// Output: a received "hello"
}

// Gossip a message to the whole cluster. Every node rebroadcasts a message the first time that it
// receives it.
func ExampleBroadcaster() {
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
	received := make(chan string, 1)
	newBroadcaster := func(seen *sync.Map) *Broadcaster {
		return &Broadcaster{Receive: func(msg []byte) (key string, isNew bool) {
			if _, duplicate := seen.LoadOrStore(string(msg), true); duplicate {
				return "", false
			}
			received <- string(msg)
			return string(msg), true
		}}
	}
	var seenByA, seenByB sync.Map
	sender := newBroadcaster(&seenByB)
	a, b := start("a", newBroadcaster(&seenByA)), start("b", sender)
	defer a.Shutdown()
	defer b.Shutdown()
	if _, err := b.Join([]string{a.LocalNode().Address()}); err != nil {
		log.Fatal(err)
	}

	seenByB.Store("hello", true) // because the message will be gossiped back to b
	if err := sender.Broadcast("hello", []byte("hello")); err != nil {
		log.Fatal(err)
	}
	fmt.Printf("a received %q\n", <-received)
	// Output: a received "hello"
}

// Assign keys to members by rendezvous hashing: a key belongs to the member with the highest hash
// of key and name. When a member joins or leaves, only its own keys move.
func ExampleMemberlist_Views() {
	owner := func(key string, members []*Node) (name string) {
		var highest []byte
		for _, member := range members {
			// A weak hash such as FNV would spread the keys unevenly over similar names.
			hash := sha256.Sum256([]byte(key + "\x00" + member.Name))
			if bytes.Compare(hash[:], highest) > 0 {
				name, highest = member.Name, hash[:]
			}
		}
		return name
	}

	config := DefaultLANConfig()
	config.Name, config.BindAddr, config.BindPort = "a", "127.0.0.1", 0
	config.LogOutput = io.Discard
	list, err := Create(config)
	if err != nil {
		log.Fatal(err)
	}
	defer list.Shutdown()

	for view := range list.Views(context.Background(), time.Second) {
		fmt.Println("apple belongs to", owner("apple", view.Members))
		break // otherwise the loop runs until the context ends or the node shuts down
	}
	// Output: apple belongs to a
}

// Serve the status page and a readiness probe. The page has no access control, so serve it only to
// operators.
func ExampleMemberlist_StatusHandler() {
	list, err := Create(DefaultLANConfig())
	if err != nil {
		log.Fatal(err)
	}
	defer list.Close()

	mux := http.NewServeMux()
	mux.Handle("/cluster", list.StatusHandler(StatusOptions{Title: "shop"}))
	mux.Handle("/ready", list.ReadyHandler(SettleOptions{MinMembers: 3}))
	log.Print(http.ListenAndServe("127.0.0.1:8080", mux))
}

// Test an application on an in-memory network with faults. Inside a testing/synctest bubble, the
// timeouts pass in virtual time.
func ExampleMockNetwork() {
	var network MockNetwork
	network.SetLatency(time.Millisecond, 0)
	start := func(name string) *Memberlist {
		config := DefaultLANConfig()
		config.Name, config.Transport = name, network.NewTransport(name)
		config.LogOutput = io.Discard
		list, err := Create(config)
		if err != nil {
			log.Fatal(err)
		}
		return list
	}
	a, b := start("a"), start("b")
	defer a.Shutdown()
	defer b.Shutdown()
	seeds := []string{a.LocalNode().Address()}

	network.Partition([]string{"a"}, []string{"b"})
	ctx, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
	defer cancel()
	_, err := b.JoinContext(ctx, seeds)
	fmt.Println("timed out during the partition:", errors.Is(err, ErrTimeout))

	network.Heal()
	if _, err := b.Join(seeds); err != nil {
		log.Fatal(err)
	}
	fmt.Println("members afterward:", b.NumMembers())
	// Output:
	// timed out during the partition: true
	// members afterward: 2
}
