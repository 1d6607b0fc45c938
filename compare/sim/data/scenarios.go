package main

// This file defines the scenarios, and the cluster in which they run.

import (
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"time"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/lwwmap"

	"github.com/memberlist/memberlist/compare/internal/report"
	"github.com/memberlist/memberlist/compare/internal/simnet"
)

// scenario is one row of the results.
type scenario struct {
	name    string
	numRuns uint64 // runs with Reconcile
	measure func(*cluster) float64
	format  func(float64) string
}

var scenarios = []scenario{
	{"A value of 2 KB reaches all nodes", 3, spread(1, 2000), formatSeconds},
	{"A value of 64 KB reaches all nodes", 3, spread(1, 64_000), formatSeconds},
	{"An import of 10,000 keys (2.5 MB) reaches all nodes", 1, spread(10_000, 220), formatSeconds},
	{"Repair after a 5 s partition with 600 writes", 3, repairPartition, formatSeconds},
	{"Repair after a node missed a write in a 2 s outage", 3, repairOutage, formatSeconds},
	{"Idle traffic per node with a 10 MB map", 1, idleTraffic, formatRate},
}

// convergenceTimeout ends a run that has not converged, because such runs take most of the CPU
// time.
const convergenceTimeout = 30 * time.Second

func formatSeconds(seconds float64) string {
	if seconds >= convergenceTimeout.Seconds() {
		return "over " + report.Number(convergenceTimeout.Seconds()) + " s"
	}
	return report.Number(seconds) + " s"
}

func formatRate(bytesPerSecond float64) string { return report.Bytes(bytesPerSecond) + "/s" }

// spread returns a scenario in which one node writes numKeys values of the given length.
func spread(numKeys, length int) func(*cluster) float64 {
	return func(c *cluster) float64 {
		writer := c.replicas[c.random.IntN(len(c.replicas))]
		for range numKeys {
			c.write(writer.values, length)
		}
		return c.secondsToConverge()
	}
}

// repairPartition splits the cluster in half, while all nodes write.
func repairPartition(c *cluster) float64 {
	half := c.replicas[:len(c.replicas)/2]
	setSide(half, 1)
	for i := range 600 {
		c.write(c.replicas[i%len(c.replicas)].values, 20)
	}
	c.sleepAbout(5 * time.Second)
	setSide(half, 0)
	return c.secondsToConverge()
}

// repairOutage isolates one node while another node writes.
func repairOutage(c *cluster) float64 {
	i := 1 + c.random.IntN(len(c.replicas)-1)
	setSide(c.replicas[i:i+1], 1)
	c.write(c.replicas[0].values, 100)
	c.sleepAbout(2 * time.Second)
	setSide(c.replicas, 0)
	return c.secondsToConverge()
}

// idleTraffic returns the bytes per second that a node sends if all nodes have the same large map.
func idleTraffic(c *cluster) float64 {
	source := newMap("source", nil)
	for range 2500 {
		c.write(source, 4000)
	}
	state := source.State()
	for _, r := range c.replicas {
		r.values.Merge(state)
	}
	const duration = 90 * time.Second // the push/pull interval of 100 nodes
	before := c.network.Traffic()
	time.Sleep(duration)
	after := c.network.Traffic()
	sent := (after.PacketBytes - before.PacketBytes) + (after.StreamBytes - before.StreamBytes)
	return float64(sent) / duration.Seconds() / float64(len(c.replicas))
}

// cluster is a cluster with the LAN preset and encryption, in which each node has a map.
type cluster struct {
	network  *simnet.Network
	random   *rand.Rand
	replicas []replica
	numKeys  int // keys that have been written
}

// replica is a node and its map.
type replica struct {
	endpoint *simnet.Endpoint
	list     *memberlist.Memberlist
	values   *lwwmap.Map[string]
}

// startCluster starts the nodes of a job, and waits until they are idle.
func startCluster(j job) *cluster {
	conditions := simnet.LAN()
	conditions.Bandwidth = 100_000_000
	c := &cluster{network: simnet.NewNetwork(conditions, j.Seed), random: simnet.Random(j.Seed, "data")}
	for i := range j.NumNodes {
		endpoint := c.network.Listen(c.network.NewAddr())
		config := memberlist.DefaultLANConfig()
		config.Name = fmt.Sprint("node-", i)
		config.SecretKey = []byte("0123456789abcdef")
		config.LogOutput = io.Discard
		config.Transport = simnet.NewTransport[memberlist.Packet, memberlist.Address](endpoint, false, false)
		b := new(memberlist.Broadcaster)
		values := newMap(config.Name, b.Broadcast)
		b.Receive, b.State, b.Merge = values.Receive, values.State, values.Merge
		if j.Reconcile {
			b.Reconcile = values.Reconcile
		}
		config.Delegate = b
		list, err := memberlist.Create(config)
		check(err)
		c.replicas = append(c.replicas, replica{endpoint, list, values})
		_, err = list.Join([]string{c.replicas[0].endpoint.Addr().String()})
		check(err)
	}
	time.Sleep(time.Minute)
	return c
}

func (c *cluster) stop() {
	for _, r := range c.replicas {
		check(r.list.Shutdown())
	}
	c.network.Close()
	time.Sleep(time.Minute) // for pending dials to time out
}

// newMap returns a map whose values are not encoded, which saves CPU time.
func newMap(node string, spread func(string, []byte) error) *lwwmap.Map[string] {
	return lwwmap.New(lwwmap.Options[string]{
		Node:   node,
		Spread: spread,
		Encode: func(value string) ([]byte, error) { return []byte(value), nil },
		Decode: func(encoded []byte) (string, error) { return string(encoded), nil },
	})
}

// write sets a new key to a value that compresses like the records of a service registry.
func (c *cluster) write(m *lwwmap.Map[string], length int) {
	var value []byte
	for len(value) < length {
		value = fmt.Appendf(value, `{"id":"%016x","host":"10.1.%d.%d","port":443,"up":true}`,
			c.random.Uint64(), c.random.IntN(256), c.random.IntN(256))
	}
	check(m.Set(fmt.Sprint("key/", c.numKeys), string(value[:length])))
	c.numKeys++
}

// secondsToConverge waits until every node has every key, or for convergenceTimeout.
func (c *cluster) secondsToConverge() float64 {
	start := time.Now()
	for _, r := range c.replicas {
		for r.values.Len() < c.numKeys && time.Since(start) < convergenceTimeout {
			time.Sleep(10 * time.Millisecond)
		}
	}
	return time.Since(start).Seconds()
}

// sleepAbout sleeps for up to a tenth longer than d, so that an outage does not end at the very
// moment of a retry.
func (c *cluster) sleepAbout(d time.Duration) {
	time.Sleep(d + time.Duration(c.random.Int64N(int64(d/10))))
}

// setSide moves nodes to one side of a partition.
func setSide(replicas []replica, side int) {
	for _, r := range replicas {
		r.endpoint.SetSide(side)
	}
}

// check ends the worker process if err is not nil.
func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
