package memberlist

// This file implements ZoneSelection, a NodeSelectionDelegate that keeps most gossip within a zone.

import (
	"cmp"
	"slices"
	"sync/atomic"
)

// ZoneSelection is a [NodeSelectionDelegate] that keeps most gossip and state exchanges within a
// zone, such as a data center or an availability zone. Use it where traffic between zones is slow
// or costs money. Set it as Config.NodeSelection on all nodes; [Create] copies its fields.
//
// In each zone, one node in BridgeShare acts as a bridge. Bridges are chosen by a hash of the node
// name, so all nodes agree on them. In a zone with fewer than two live bridges, every node is a
// bridge. In each round, a bridge contacts one bridge in another zone. That target counts toward
// Config.GossipNodes, which must therefore be at least 2. All other nodes contact only their own
// zone. Nodes without a zone contact all nodes, and all nodes contact them.
//
// Probes are not affected, so failure detection still covers all nodes.
type ZoneSelection struct {
	// Name is the name of the local node. Create sets it to Config.Name.
	Name string

	// Zone returns the zone of a node, for example from its metadata, or "" if the node does not
	// have a zone. It must return the same result on all nodes. It must also be fast, because it is
	// called for every node in every gossip round.
	Zone func(node *Node) string

	// LocalZone is the zone that Zone returns for the local node. If it is empty, or if no other
	// node is in that zone, the local node contacts all nodes.
	LocalZone string

	// BridgeShare is the number of nodes per bridge. Default: 4.
	BridgeShare int

	// round counts the selections that chose a remote bridge, so that the remote bridges are
	// contacted in round-robin order.
	round atomic.Uint64
}

// SelectNodes implements [NodeSelectionDelegate].
func (z *ZoneSelection) SelectNodes(candidates []*NodeState) (selected []*NodeState, preferred *NodeState) {
	if z == nil || z.LocalZone == "" || z.Zone == nil {
		return candidates, nil
	}
	zones := make([]string, len(candidates))
	// Count the live nodes in each zone whose names hash to a bridge.
	numBridges := make(map[string]int)
	if z.hashesToBridge(z.Name) {
		numBridges[z.LocalZone]++
	}
	for i, n := range candidates {
		zones[i] = z.Zone(&n.Node)
		if n.State == StateAlive && z.hashesToBridge(n.Name) {
			numBridges[zones[i]]++
		}
	}
	if !slices.Contains(zones, z.LocalZone) { // LocalZone may be misspelled
		return candidates, nil
	}
	isBridge := func(name, zone string) bool { return numBridges[zone] < 2 || z.hashesToBridge(name) }
	selected = make([]*NodeState, 0, len(candidates))
	var remoteBridges []*NodeState // bridges in other zones
	for i, n := range candidates {
		switch zone := zones[i]; {
		case zone == "" || zone == z.LocalZone:
			selected = append(selected, n)
		case n.State == StateAlive && isBridge(n.Name, zone):
			remoteBridges = append(remoteBridges, n)
		}
	}
	// Without a name, the local node acts as a bridge, although no peer relies on it to be one.
	if len(remoteBridges) == 0 || (z.Name != "" && !isBridge(z.Name, z.LocalZone)) {
		return selected, nil
	}
	round := z.round.Add(1) + hashName(z.Name)
	return selected, remoteBridges[round%uint64(len(remoteBridges))]
}

// hashesToBridge reports whether the hash of name makes that node a bridge.
func (z *ZoneSelection) hashesToBridge(name string) bool {
	share := cmp.Or(max(z.BridgeShare, 0), 4)
	return hashName(name)%uint64(share) == 0
}
