// Command serfqueries is the worker of the experiment backlog-serf of package sim. It runs real Serf
// agents on the simulated network, in virtual time. One agent sends many queries as a short outage
// begins, and the outcome is the share of the deliveries that its peers miss. Serf's push/pull does
// not carry queries, so only gossip can deliver them.
//
// Serf imports github.com/hashicorp/memberlist, so the command is built once with each library.
package main

import (
	"errors"
	"fmt"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/serf/serf"

	"github.com/memberlist/memberlist/compare/internal/node"
	"github.com/memberlist/memberlist/compare/internal/simnet"
	"github.com/memberlist/memberlist/compare/internal/worker"
)

// The parameters of the experiment, whose title in package sim repeats some of them.
const (
	numAgents   = 5
	numQueries  = 100
	payloadSize = 100 // bytes
	outage      = 1500 * time.Millisecond
	observation = time.Minute
)

// job and outcome have the fields of sim.Job and sim.Outcome that this command needs. It cannot
// import package sim, which imports this library under its own path.
type (
	job struct {
		Variant struct{ Settings []string }
		Seed    uint64
	}
	outcome struct {
		Values map[string]float64
		Error  string
	}
)

func main() {
	worker.Serve(func(t *testing.T, j job, deliver func(outcome)) {
		synctest.Test(t, func(*testing.T) {
			missed, err := run(j)
			if err != nil {
				deliver(outcome{Error: err.Error()})
				return
			}
			deliver(outcome{Values: map[string]float64{"missed": missed}})
		})
	})
}

// run runs the experiment, and returns the missed deliveries in percent.
func run(j job) (float64, error) {
	c := &cluster{network: simnet.NewNetwork(simnet.LAN(), j.Seed)}
	defer c.close()
	random := simnet.Random(j.Seed, "phase")
	for range numAgents {
		if err := c.add(j.Variant.Settings); err != nil {
			return 0, err
		}
		// Real agents do not start at the same moment, so their gossip rounds are out of phase.
		time.Sleep(time.Duration(random.Int64N(int64(time.Second))))
	}
	time.Sleep(time.Minute) // let the gossip about the joins end

	sender, peers := c.agents[0], c.agents[1:]
	sender.endpoint.SetLoss(0, 1)
	for range numQueries {
		if _, err := sender.Query("query", make([]byte, payloadSize), nil); err != nil {
			return 0, err
		}
	}
	time.Sleep(outage)
	sender.endpoint.SetLoss(0, 0)
	time.Sleep(observation - outage)

	for _, a := range c.agents {
		if a.Stats()["query_queue"] != "0" {
			return 0, errors.New("a queue is not empty yet, so deliveries that count as missed could still be made")
		}
	}
	numExpected := numQueries * len(peers)
	numMissed := numExpected
	for _, peer := range peers {
		numMissed -= peer.takeQueries()
	}
	return 100 * float64(numMissed) / float64(numExpected), nil
}

// cluster is a set of agents on one network.
type cluster struct {
	network *simnet.Network
	agents  []*agent
}

// agent is a Serf agent with the default configuration.
type agent struct {
	*serf.Serf
	endpoint *simnet.Endpoint
	events   chan serf.Event // large enough for all events of a run
}

// add starts an agent whose memberlist.Config has the given settings, and joins it to the first.
func (c *cluster) add(settings []string) error {
	a := &agent{endpoint: c.network.Listen(c.network.NewAddr()), events: make(chan serf.Event, 10*numQueries)}
	config := serf.DefaultConfig()
	config.NodeName = fmt.Sprint("agent-", len(c.agents))
	config.EventCh = a.events
	config.LogOutput = io.Discard
	config.MemberlistConfig.LogOutput = io.Discard
	config.MemberlistConfig.Transport = simnet.NewTransport[memberlist.Packet, memberlist.Address](a.endpoint, false, false)
	if err := node.Apply(config.MemberlistConfig, settings); err != nil {
		return err
	}
	var err error
	if a.Serf, err = serf.Create(config); err != nil {
		return err
	}
	c.agents = append(c.agents, a)
	if len(c.agents) > 1 {
		_, err = a.Join([]string{c.agents[0].endpoint.Addr().String()}, true)
	}
	return err
}

// close stops the agents, and waits until the goroutines and timers that they leave behind have
// ended, because none may remain at the end of a synctest bubble.
func (c *cluster) close() {
	for _, a := range c.agents {
		a.Shutdown()
	}
	c.network.Close()
	time.Sleep(10 * time.Minute)
}

// takeQueries removes the events that the agent has delivered, and returns the number of queries
// among them. Serf delivers each query at most once.
func (a *agent) takeQueries() int {
	count := 0
	for range len(a.events) {
		if event := <-a.events; event.EventType() == serf.EventQuery {
			count++
		}
	}
	return count
}
