package memberlist

import (
	"fmt"
	"io"
	"log"
	"time"
)

// loadReporter is a PingDelegate that piggybacks the local load on acks, and collects the load and
// the round-trip time of each peer that the local node probes.
type loadReporter struct {
	load    string
	samples chan loadSample
}

type loadSample struct {
	peer, load string
	rtt        time.Duration
}

func (r loadReporter) AckPayload() []byte { return []byte(r.load) }

func (r loadReporter) NotifyPingComplete(peer *Node, rtt time.Duration, payload []byte) {
	select {
	case r.samples <- loadSample{peer.Name, string(payload), rtt}:
	default: // drop the sample rather than block
	}
}

// Measure round-trip times, and attach data to acks.
func ExamplePingDelegate() {
	start := func(name string, ping PingDelegate) *Memberlist {
		config := DefaultLANConfig()
		config.Name, config.BindAddr, config.BindPort = name, "127.0.0.1", 0
		config.LogOutput = io.Discard
		config.Ping = ping
		// The example finishes sooner with frequent probes. Applications can keep the defaults.
		config.ProbeInterval, config.ProbeTimeout = 200*time.Millisecond, 100*time.Millisecond
		list, err := Create(config)
		if err != nil {
			log.Fatal(err)
		}
		return list
	}
	samples := make(chan loadSample, 1)
	a, b := start("a", loadReporter{"0.25", samples}), start("b", loadReporter{load: "0.75"})
	defer a.Shutdown()
	defer b.Shutdown()
	if _, err := a.Join([]string{b.LocalNode().Address()}); err != nil {
		log.Fatal(err)
	}

	sample := <-samples // arrives after the first probe
	fmt.Println(sample.peer, "has load", sample.load)
	// Output: b has load 0.75
}
