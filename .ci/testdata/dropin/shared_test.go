package main

import (
	"io"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/memberlist/lwwmap"
)

// Two nodes replicate a map, both in the join's state exchange and by broadcast.
func TestMapReplicates(t *testing.T) {
	startWithMap := func(name string) (*memberlist.Memberlist, *lwwmap.Map[string]) {
		config := memberlist.DefaultLocalConfig()
		config.Name, config.BindAddr, config.BindPort, config.LogOutput = name, "127.0.0.1", 0, io.Discard
		b := new(memberlist.Broadcaster)
		m := lwwmap.New(lwwmap.Options[string]{Node: name, Spread: b.Broadcast})
		b.Receive, b.State, b.Merge = m.Receive, m.State, m.Merge
		config.Delegate = b
		list, err := memberlist.Create(config)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = list.Shutdown() })
		return list, m
	}
	first, firstMap := startWithMap("first")
	second, secondMap := startWithMap("second")
	if err := firstMap.Set("early", "1"); err != nil {
		t.Fatal(err)
	}
	if _, err := second.Join([]string{first.LocalNode().Address()}); err != nil {
		t.Fatal(err)
	}
	if value, _ := secondMap.Get("early"); value != "1" {
		t.Fatalf("early is %q after the join", value)
	}
	if err := firstMap.Set("late", "2"); err != nil {
		t.Fatal(err)
	}
	for deadline := time.Now().Add(20 * time.Second); secondMap.Len() != 2; time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("the change did not arrive")
		}
	}
}
