package memberlist

import (
	"context"
	"fmt"
	"io"
	"log"
	"slices"
	"strings"
	"sync/atomic"
	"time"
)

// poolNode is a member of its data center's LAN pool. If it is a bridge, it is also a member of the
// WAN pool, which spans the data centers.
type poolNode struct {
	lan atomic.Pointer[Memberlist]
	wan *Memberlist // nil unless the node is a bridge
}

// meta returns the node's metadata in the LAN pool: for a bridge, its WAN address.
func (p *poolNode) meta() []byte {
	if p.wan == nil {
		return nil
	}
	return []byte(p.wan.LocalNode().Address())
}

// bridges returns the WAN addresses of the data center's bridges, as seeds for the WAN pool.
func (p *poolNode) bridges(context.Context) (addresses []string, err error) {
	if lan := p.lan.Load(); lan != nil {
		for _, node := range lan.Members() {
			if len(node.Meta) > 0 {
				addresses = append(addresses, string(node.Meta))
			}
		}
	}
	return addresses, nil
}

// startPoolNode starts a node in the LAN pool of data center dc and, if it is a bridge, in the WAN
// pool. Across real data centers, use DefaultWANConfig for the WAN pool.
func startPoolNode(name, dc string, isBridge bool) *poolNode {
	p := &poolNode{}
	if isBridge {
		p.wan = createPool("wan", name+"."+dc, func(config *Config) {
			config.SeedSource = p.bridges
		})
	}
	p.lan.Store(createPool("lan-"+dc, name, func(config *Config) {
		config.Delegate = &Broadcaster{Meta: p.meta}
	}))
	return p
}

// createPool creates the Memberlist for one pool. The label keeps the pools from merging if an
// address is used in the wrong pool.
func createPool(label, name string, change func(*Config)) *Memberlist {
	config := DefaultLocalConfig()
	config.Name, config.Label = name, label
	config.BindAddr, config.BindPort = "127.0.0.1", 0
	config.RejoinInterval = 100 * time.Millisecond // 30 s is enough outside of an example
	config.Logger = log.New(io.Discard, "", 0)
	change(config)
	list, err := Create(config)
	if err != nil {
		log.Fatal(err)
	}
	return list
}

// printPool waits until the pool has the given number of members, and prints their names.
func printPool(pool string, list *Memberlist, members int) {
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	settled := SettleOptions{MinMembers: members, Quiet: 50 * time.Millisecond}
	if err := list.WaitSettled(ctx, settled); err != nil {
		log.Fatal(err)
	}
	var names []string
	for _, node := range list.Members() {
		names = append(names, node.Name)
	}
	slices.Sort(names)
	fmt.Printf("%s: %s\n", pool, strings.Join(names, " "))
}

// Run one LAN pool per data center, and a WAN pool that connects a few bridges from each of them.
//
//   - Each pool has its own label, so the pools cannot merge by accident.
//   - A bridge publishes its WAN address as its metadata in the LAN pool.
//   - Those addresses are the SeedSource of the WAN pool. Every RejoinInterval, the library
//     contacts the bridges that are not WAN members, so new and recovered bridges join
//     automatically.
//
// Only one bridge has to join a bridge of another data center, and only once. For redundancy, give
// each bridge a few Seeds from the other data centers.
func Example_twoPools() {
	dc1 := []*poolNode{
		startPoolNode("bridge1", "dc1", true),
		startPoolNode("bridge2", "dc1", true),
		startPoolNode("worker", "dc1", false),
	}
	dc2 := []*poolNode{
		startPoolNode("bridge1", "dc2", true),
		startPoolNode("worker", "dc2", false),
	}
	join := func(from, to *Memberlist) {
		if _, err := from.Join([]string{to.LocalNode().Address()}); err != nil {
			log.Fatal(err)
		}
	}
	for _, dc := range [][]*poolNode{dc1, dc2} {
		for _, p := range dc[1:] {
			join(p.lan.Load(), dc[0].lan.Load())
		}
	}
	join(dc1[0].wan, dc2[0].wan) // bridge2 then joins automatically

	printPool("dc1", dc1[2].lan.Load(), 3)
	printPool("dc2", dc2[1].lan.Load(), 2)
	printPool("all", dc1[1].wan, 3)
	for _, p := range append(dc1, dc2...) {
		p.lan.Load().Shutdown()
		if p.wan != nil {
			p.wan.Shutdown()
		}
	}
	// Output:
	// dc1: bridge1 bridge2 worker
	// dc2: bridge1 worker
	// all: bridge1.dc1 bridge1.dc2 bridge2.dc1
}
