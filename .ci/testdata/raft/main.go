// Command raft runs a cluster of two members and a Raft node in one process. It prints the number
// of members, and the libraries whose counters reached the sink of go-metrics/compat.
package main

import (
	"fmt"
	"io"
	"log"
	"maps"
	"slices"
	"strings"
	"time"

	metrics "github.com/hashicorp/go-metrics/compat"
	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/raft"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	sink := metrics.NewInmemSink(time.Minute, time.Hour)
	metricsConfig := metrics.DefaultConfig("")
	metricsConfig.EnableRuntimeMetrics = false
	_, err := metrics.NewGlobal(metricsConfig, sink)
	check(err)
	var lists []*memberlist.Memberlist
	for _, name := range []string{"a", "b"} {
		config := memberlist.DefaultLocalConfig()
		config.Name, config.BindAddr, config.BindPort, config.LogOutput = name, "127.0.0.1", 0, io.Discard
		list, err := memberlist.Create(config)
		check(err)
		defer list.Shutdown()
		lists = append(lists, list)
	}
	_, err = lists[1].Join([]string{lists[0].LocalNode().Address()})
	check(err)
	raftConfig := raft.DefaultConfig()
	raftConfig.LocalID, raftConfig.LogOutput = "a", io.Discard
	store := raft.NewInmemStore()
	addr, transport := raft.NewInmemTransport("")
	node, err := raft.NewRaft(raftConfig, &raft.MockFSM{}, store, store, raft.NewInmemSnapshotStore(), transport)
	check(err)
	check(node.BootstrapCluster(raft.Configuration{Servers: []raft.Server{{ID: "a", Address: addr}}}).Error())
	<-node.LeaderCh()
	check(node.Apply([]byte("x"), time.Second).Error())
	libraries := make(map[string]bool)
	for _, interval := range sink.Data() {
		for name := range interval.Counters {
			library, _, _ := strings.Cut(name, ".")
			libraries[library] = true
		}
	}
	fmt.Println(lists[1].NumMembers(), slices.Sorted(maps.Keys(libraries)))
}
