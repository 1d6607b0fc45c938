package cluster

// This file models the delegates and periodic tasks of the applications behind the host profiles.

import (
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/memberlist/memberlist/compare/internal/node"
	"github.com/memberlist/memberlist/compare/internal/simnet"
)

// host is a Process as the model of an application sees it.
type host interface {
	node.Node
	IsRunning() bool
	random(purpose string) *rand.Rand
	discoverPeers() []string
	hasLeft(name string) bool
}

// random returns a new random source for the process.
func (p *Process[A]) random(purpose string) *rand.Rand {
	return simnet.Random(p.cluster.options.Seed, p.Number, purpose)
}

// discoverPeers returns the addresses of the other running processes, like service discovery.
func (p *Process[A]) discoverPeers() []string {
	var addrs []string
	for _, peer := range p.cluster.Running() {
		if peer != p {
			addrs = append(addrs, peer.Addr.String())
		}
	}
	return addrs
}

// hasLeft reports whether the named node has begun to leave. It stands in for Serf's leave intents.
func (p *Process[A]) hasLeft(name string) bool {
	p.cluster.mu.Lock()
	defer p.cluster.mu.Unlock()
	return slices.ContainsFunc(p.cluster.processes, func(peer *Process[A]) bool {
		return peer != nil && peer.Name == name && peer.left
	})
}

const (
	serfReconnectInterval = 30 * time.Second
	coordinateSize        = 132 // approximate size of the network coordinate in Serf's acks

	// CkitRejoinInterval is the time between two calls to Join in ckit's rejoin loop.
	CkitRejoinInterval = time.Minute

	// MaxCkitRejoinPeers limits the number of addresses in each of those calls.
	MaxCkitRejoinPeers = 5

	heartbeatInterval = 5 * time.Second
)

// embedIdle installs a delegate that does nothing.
func embedIdle(_ host, o *node.Options) task {
	if o.Delegate == nil {
		o.Delegate = node.NoDelegate{}
	}
	return task{}
}

// serfAgent models Serf. Its metadata is a node ID, like one of Consul's tags.
type serfAgent struct {
	node.NoDelegate
	host host
	id   string
	rng  *rand.Rand

	mu     sync.Mutex
	failed map[string]string // the addresses of failed members, by name
}

func embedInSerf(h host, o *node.Options) task {
	s := &serfAgent{host: h, id: nodeIDPrefix + o.Name, rng: h.random("reconnect"), failed: map[string]string{}}
	o.NoReconnect = true
	changed := o.Changed
	o.Changed = func(kind string, m node.Member) {
		s.observe(kind, m)
		changed(kind, m)
	}
	if o.Delegate == nil {
		o.Delegate = s
	}
	if o.RejectMerge == nil {
		o.RejectMerge = rejectDuplicateIDs
	}
	if o.RejectAlive == nil {
		o.RejectAlive = func(m node.Member) error { return rejectDuplicateIDs([]node.Member{m}) }
	}
	if o.AckPayload == nil {
		o.AckPayload = make([]byte, coordinateSize)
		o.PingCompleted = func(string, time.Duration, []byte) {}
	}
	return task{serfReconnectInterval, s.reconnect}
}

func (s *serfAgent) NodeMeta(int) []byte { return []byte(s.id) }

func (s *serfAgent) observe(kind string, m node.Member) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if kind == "leave" && !s.host.hasLeft(m.Name) {
		s.failed[m.Name] = m.Addr
	} else {
		delete(s.failed, m.Name)
	}
}

// reconnect joins a random failed member, with a probability that makes the whole cluster try each
// failed member about once per interval. As in Serf, it also runs during a leave.
func (s *serfAgent) reconnect() {
	s.mu.Lock()
	failed := maps.Clone(s.failed)
	s.mu.Unlock()
	if s.rng.IntN(max(1, s.host.NumMembers())) >= len(failed) {
		return
	}
	names := slices.Sorted(maps.Keys(failed))
	name := names[s.rng.IntN(len(names))]
	s.host.Join(name + "/" + failed[name])
}

// nodeIDPrefix begins metadata that is a node ID.
const nodeIDPrefix = "id="

// rejectDuplicateIDs is Consul's merge rule: the nodes that have not left must have distinct IDs.
func rejectDuplicateIDs(members []node.Member) error {
	owners := make(map[string]string)
	for _, m := range members {
		if m.Left || !strings.HasPrefix(m.Meta, nodeIDPrefix) {
			continue
		}
		if owner, taken := owners[m.Meta]; taken {
			return fmt.Errorf("%s and %s both have %s", owner, m.Name, m.Meta)
		}
		owners[m.Meta] = m.Name
	}
	return nil
}

// embedInCkit installs a delegate without broadcasts, because ckit gossips only changes of state.
func embedInCkit(h host, o *node.Options) task {
	embedIdle(h, o)
	rng := h.random("rejoin")
	rejoin := func() {
		peers := h.discoverPeers()
		if len(peers) == 0 || !h.IsRunning() {
			return
		}
		rng.Shuffle(len(peers), func(i, j int) { peers[i], peers[j] = peers[j], peers[i] })
		h.Join(peers[:min(len(peers), MaxCkitRejoinPeers)]...)
	}
	return task{CkitRejoinInterval, rejoin}
}

// hashRing models a ring in dskit's key-value store. Each node broadcasts its own heartbeats, and
// rebroadcasts the heartbeats of its peers if they are new. This steady gossip goes to vanished
// hosts too, and so competes with the probes for the transport's writers.
type hashRing struct {
	node.NoDelegate
	name string

	mu         sync.Mutex
	node       node.Node        // nil until the first heartbeat is due
	heartbeats map[string]int64 // the Unix time of each node's latest heartbeat, by name
}

func embedInDskit(h host, o *node.Options) task {
	if o.Delegate != nil {
		return task{}
	}
	r := &hashRing{name: o.Name, heartbeats: make(map[string]int64)}
	o.Delegate = r
	beat := func() {
		r.mu.Lock()
		r.node = h
		r.mu.Unlock()
		if h.IsRunning() {
			r.merge(r.name, time.Now().Unix())
		}
	}
	return task{heartbeatInterval, beat}
}

// merge records and broadcasts a heartbeat, unless it is already known.
func (r *hashRing) merge(name string, at int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.node != nil && at > r.heartbeats[name] {
		r.heartbeats[name] = at
		r.node.QueueNamed(name, fmt.Appendf(nil, "%d %s", at, name), nil)
	}
}

func (r *hashRing) NotifyMsg(msg []byte) {
	digits, name, _ := strings.Cut(string(msg), " ")
	if at, err := strconv.ParseInt(digits, 10, 64); err == nil {
		r.merge(name, at)
	}
}

func (r *hashRing) LocalState(bool) []byte {
	r.mu.Lock()
	defer r.mu.Unlock()
	state, _ := json.Marshal(r.heartbeats) // a map of integers can always be encoded
	return state
}

func (r *hashRing) MergeRemoteState(state []byte, _ bool) {
	var heartbeats map[string]int64
	if json.Unmarshal(state, &heartbeats) != nil {
		return
	}
	for name, at := range heartbeats {
		r.merge(name, at)
	}
}
