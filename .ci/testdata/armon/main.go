// Command armon runs Serf 0.10 with the global sink and the labels of armon/go-metrics, as Consul
// does, and checks that the library's metrics reach that sink with their labels.
package main

import (
	"fmt"
	"io"
	"log"
	"time"

	metrics "github.com/armon/go-metrics"
	"github.com/hashicorp/serf/serf"
)

func main() {
	sink := metrics.NewInmemSink(time.Hour, 2*time.Hour)
	if _, err := metrics.NewGlobal(&metrics.Config{FilterDefault: true, TimerGranularity: time.Millisecond}, sink); err != nil {
		log.Fatal(err)
	}
	seed := start("a").Memberlist().LocalNode().Address()
	if _, err := start("b").Join([]string{seed}, false); err != nil {
		log.Fatal(err)
	}

	received := make(map[string]bool)
	for _, interval := range sink.Data() {
		for name := range interval.Counters {
			received[name] = true
		}
		for name := range interval.Gauges {
			received[name] = true
		}
		for name := range interval.Samples {
			received[name] = true
		}
	}
	// A counter, a gauge, a sample and a timer.
	for _, name := range []string{"msg.alive", "size.local", "size.remote", "pushPullNode"} {
		if !received["memberlist."+name+";network=lan"] {
			log.Fatalf("the sink did not receive %s, only %v", name, received)
		}
	}
	fmt.Println("the armon sink received memberlist's metrics")
}

func start(name string) *serf.Serf {
	config := serf.DefaultConfig()
	config.NodeName = name
	config.MetricLabels = []metrics.Label{{Name: "network", Value: "lan"}}
	config.LogOutput = io.Discard
	config.MemberlistConfig.BindAddr = "127.0.0.1"
	config.MemberlistConfig.BindPort = 0
	config.MemberlistConfig.SecretKey = make([]byte, 16) // size.remote covers only encrypted streams
	config.MemberlistConfig.LogOutput = io.Discard
	node, err := serf.Create(config)
	if err != nil {
		log.Fatal(err)
	}
	return node
}
