package memberlist

import (
	"cmp"
	"slices"
	"sync/atomic"
)

// ZoneSelection is a [NodeSelectionDelegate] that keeps most gossip and state exchanges inside a zone, such as a data
// center or an availability zone, for networks where traffic between zones is slow or costs money. Set it in
// Config.NodeSelection on all nodes.
//
// Some nodes of each zone are bridges: one in BridgeShare, chosen by a hash of the name, so that all nodes choose the
// same ones. In each round a bridge contacts one bridge of another zone. That is one of Config.GossipNodes, which
// therefore has to be 2 or more. All other nodes contact only their own zone. In a zone with fewer than two living bridges,
// every node is a bridge. Nodes without a zone contact all nodes, and all nodes contact them.
//
// Probes are not affected: failure detection covers all nodes. With three zones of 32 nodes and 20 broadcasts a second,
// a sixth of the bytes still cross zones, probes included, and a broadcast takes an eighth longer until the last node
// has it.
//
// Create copies the fields.
type ZoneSelection struct {
	// Name is the name of this node. Create sets it to Config.Name.
	Name string

	// Zone returns the zone of a node, for example from its metadata, or "" if the node has none. It is called for each
	// node in each gossip round, so it must be fast. It must return the same zone on all nodes.
	Zone func(node *Node) string

	// LocalZone is what Zone returns for this node. With "", or if no other node has that zone, it contacts all nodes.
	LocalZone string

	// BridgeShare is the number of nodes for each bridge. Default: 4.
	BridgeShare int

	turn atomic.Uint64
}

// SelectNodes implements [NodeSelectionDelegate].
func (z *ZoneSelection) SelectNodes(candidates []*NodeState) (selected []*NodeState, preferred *NodeState) {
	if z == nil || z.LocalZone == "" || z.Zone == nil {
		return candidates, nil
	}
	zones := make([]string, len(candidates))
	bridges := make(map[string]int) // how many living ones each zone has by the hash of their names
	if z.isChosen(z.Name) {
		bridges[z.LocalZone]++
	}
	for i, n := range candidates {
		zones[i] = z.Zone(&n.Node)
		if n.State == StateAlive && z.isChosen(n.Name) {
			bridges[zones[i]]++
		}
	}
	if !slices.Contains(zones, z.LocalZone) { // it may be misspelt
		return candidates, nil
	}
	isBridge := func(name, zone string) bool { return bridges[zone] < 2 || z.isChosen(name) }
	selected = make([]*NodeState, 0, len(candidates))
	var remote []*NodeState // bridges of other zones
	for i, n := range candidates {
		switch zone := zones[i]; {
		case zone == "" || zone == z.LocalZone:
			selected = append(selected, n)
		case n.State == StateAlive && isBridge(n.Name, zone):
			remote = append(remote, n)
		}
	}
	if len(remote) == 0 || z.Name != "" && !isBridge(z.Name, z.LocalZone) { // without a name, nobody relies on this node
		return selected, nil
	}
	turn := z.turn.Add(1) + hashName(z.Name)
	return selected, remote[turn%uint64(len(remote))]
}

// isChosen reports whether a hash chooses the node of that name as a bridge.
func (z *ZoneSelection) isChosen(name string) bool {
	share := cmp.Or(max(z.BridgeShare, 0), 4)
	return hashName(name)%uint64(share) == 0
}
