package search

// This file runs a second cluster that shares a pool of names and addresses with the plan's
// cluster.

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/memberlist/memberlist/compare/internal/node"
	"github.com/memberlist/memberlist/compare/internal/simnet"
)

// otherClusterMeta is the metadata of the other cluster's processes. Nothing else distinguishes
// them from the members whose names and addresses they have taken.
const otherClusterMeta = "other cluster"

// otherCluster is the application of all processes of the second cluster. They have the version
// under test, and the configuration and the keys of the plan's cluster. If that cluster has a
// label, they have a different one. They do not send user messages, and their user state is empty.
type otherCluster struct {
	node.NoDelegate
	sim *simulation

	// simulation.mu protects the following fields.
	numDeaths    int    // the number of times that a process has reported a member as gone
	hasNamesakes bool   // processes have taken the names and addresses of dead members
	leak         string // describes the first thing that has arrived from the plan's cluster
}

// swapNames lets members of both clusters crash, and gives the names and addresses of the plan's
// members to new processes of the other cluster. It returns the address of the other cluster's
// member, which had the name of the node with the given number.
//
// The names are reused as early as guarantee 5 allows. swapNames returns the zero address if the
// clusters do not remove the members in time.
func (s *simulation) swapNames(number int) netip.AddrPort {
	const numMeetingIntervals = 3 // probe intervals in which two nodes ack each other
	s.awaitRunningJoins()
	s.Logf("TWO CLUSTERS SWAP NAMES AND ADDRESSES")
	su := s.setup
	other := &otherCluster{sim: s}
	s.other = other
	founderAddr := s.newAddr()
	founder := "founder/" + founderAddr.String()
	other.start("founder", founderAddr)
	freedAddr := s.newAddr()
	donor, crashDonor := other.start(s.nameOf(number), freedAddr)
	s.Go(func() { donor.Join(founder) })
	s.advance(numMeetingIntervals * su.config.ProbeInterval)

	crashDonor()
	members := s.Running()
	simnet.Random(s.seed, "swap").Shuffle(len(members), func(i, j int) { members[i], members[j] = members[j], members[i] })
	crashed := members[:min(su.Namesakes, len(members)-1)]
	for _, p := range crashed {
		s.stop(p, exitCrash)
	}
	if _, isHealed := s.awaitHealing(0); !isHealed || !other.awaitDeath() {
		return netip.AddrPort{}
	}
	s.advance(su.config.GossipToTheDeadTime)

	s.locked(func() { other.hasNamesakes = len(crashed) > 0 })
	for _, p := range crashed {
		namesake, _ := other.start(p.Name, p.Addr)
		s.Go(func() {
			s.Sleep(su.NamesakeDelay)
			namesake.Join(founder)
		})
	}
	s.advance(numReconnectIntervals * su.config.ProbeInterval)
	return freedAddr
}

// awaitRunningJoins waits for the calls to Join that have begun. On slow links, such a call can
// reach one of its addresses minutes later, and would then join the other cluster.
func (s *simulation) awaitRunningJoins() {
	var joins []*call
	s.locked(func() { joins = s.callsOf(callJoin) })
	for began := s.Net.Now(); s.mayWait(began); s.advance(time.Second) {
		s.locked(func() { joins = slices.DeleteFunc(joins, func(c *call) bool { return c.to != never }) })
		if len(joins) == 0 {
			return
		}
	}
}

// start starts a process of the other cluster, which runs until crash is called or the run ends.
func (c *otherCluster) start(name string, addr netip.AddrPort) (n node.Node, crash func()) {
	s := c.sim
	o := s.baseOptions(0)
	o.Name = name
	o.Keys = s.Keys()
	if s.setup.config.Label != "" {
		o.Settings = append(slices.Clone(o.Settings), "Label=other")
	}
	if s.log != nil {
		o.Log = nodeLog{s, name + " of the other cluster"}
	}
	o.Delegate = c
	o.Changed = c.notifyEvent
	s.Logf("%s of the other cluster starts at %s", name, addr)
	n, crash = s.startOutsider(s.subject, o, addr)
	s.Go(func() {
		<-s.Closing()
		crash()
	})
	return n, crash
}

// awaitDeath waits until the other cluster has reported a member as gone, and reports whether it
// has.
func (c *otherCluster) awaitDeath() (hasDeath bool) {
	s := c.sim
	for began := s.Net.Now(); s.mayWait(began); s.advance(time.Second) {
		s.locked(func() { hasDeath = c.numDeaths > 0 })
		if hasDeath {
			break
		}
	}
	return hasDeath
}

func (c *otherCluster) notifyEvent(kind string, m node.Member) {
	switch {
	case m.Meta != otherClusterMeta:
		c.recordLeak("a " + kind + " event for " + m.Name)
	case kind == "leave":
		c.sim.locked(func() { c.numDeaths++ })
	}
}

// NodeMeta implements Delegate, as do the following methods.
func (c *otherCluster) NodeMeta(int) []byte { return []byte(otherClusterMeta) }

func (c *otherCluster) NotifyMsg([]byte) { c.recordLeak("a user message") }

func (c *otherCluster) MergeRemoteState(state []byte, _ bool) {
	if len(state) > 0 {
		c.recordLeak("a user state")
	}
}

// recordLeak records that something has arrived from the plan's cluster.
func (c *otherCluster) recordLeak(what string) {
	s := c.sim
	s.mu.Lock()
	defer s.mu.Unlock()
	if c.leak == "" {
		c.leak = fmt.Sprintf("at %s, the other cluster gets %s", s.Net.Now(), what)
	}
}
