package lwwmap

import "fmt"

// Two maps replicate their content. This example delivers the messages itself. In a cluster, a
// Broadcaster from package memberlist does that:
//
//	b := new(memberlist.Broadcaster)
//	colors := lwwmap.New(lwwmap.Options[string]{Node: config.Name, Spread: b.Broadcast})
//	b.Receive, b.State, b.Merge = colors.Receive, colors.State, colors.Merge
//	b.Reconcile = colors.Reconcile
//	config.Delegate = b
func ExampleMap() {
	var here, there *Map[string]
	here = New(Options[string]{
		Node:   "here",
		Spread: func(_ string, msg []byte) error { there.Receive(msg); return nil },
	})
	there = New(Options[string]{
		Node:    "there",
		Changed: func(key string) { fmt.Println("there received a change to", key) },
	})

	if err := here.Set("sky", "blue"); err != nil {
		fmt.Println(err)
	}
	if err := there.Set("sky", "gray"); err != nil { // the later change wins
		fmt.Println(err)
	}
	if err := there.Set("grass", "green"); err != nil {
		fmt.Println(err)
	}
	here.Merge(there.State()) // there has no Spread, so its changes travel in its state
	for key, color := range here.All() {
		fmt.Println(key, "is", color)
	}
	// Output:
	// there received a change to sky
	// grass is green
	// sky is gray
}

// Struct values are encoded as JSON. Each Get returns a new value.
func ExampleMap_Set() {
	type service struct {
		Address string
		Weight  int
	}
	services := New(Options[service]{Node: "a"})
	if err := services.Set("api", service{"10.0.0.5:80", 3}); err != nil {
		fmt.Println(err)
	}
	api, found := services.Get("api")
	fmt.Println(api, found)
	if err := services.Delete("api"); err != nil {
		fmt.Println(err)
	}
	_, found = services.Get("api")
	fmt.Println(found, services.Len())
	// Output:
	// {10.0.0.5:80 3} true
	// false 0
}
