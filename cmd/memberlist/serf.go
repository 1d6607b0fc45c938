package main

// This file recognizes the applications that use Serf. Serf keeps a member list of its own on top
// of memberlist's, so it still lists a member as failed after memberlist has dropped or forgotten
// that member.

import (
	"strings"

	"github.com/memberlist/memberlist"
)

// serfPool holds the commands that manage one kind of Serf cluster.
type serfPool struct {
	listFailed string // tells the user how to list the failed members
	howToRun   string // introduces forceLeave, after the words "remove it"
	forceLeave string // the command that removes a failed member, without that member's name
}

var (
	consulLANPool = &serfPool{
		listFailed: `List the failed members with "consul members -status failed"`,
		howToRun:   "by running this on the host of an agent:",
		forceLeave: "consul force-leave",
	}
	consulWANPool = &serfPool{
		listFailed: `List the failed members with "consul members -wan -status failed" on the host of a server`,
		howToRun:   "by running this on the host of a server with Consul 1.11 or later:",
		forceLeave: "consul force-leave -wan",
	}
	nomadPool = &serfPool{
		listFailed: `Look for failed members with "nomad server members" on the host of a server`,
		howToRun:   "by running this on the host of a server:",
		forceLeave: "nomad server force-leave",
	}
	// The tags do not tell the serf program from another application that embeds Serf.
	otherSerfPool = &serfPool{
		listFailed: `Look for failed members in the application's own member list (for the serf program, "serf members -status failed")`,
		howToRun:   "from the application's own member list. If the application is the serf program, run this on the host of an agent:",
		forceLeave: "serf force-leave",
	}
)

// serfPoolOf returns the pool of a node, or nil if its metadata does not hold Serf's tags.
func serfPoolOf(node *memberlist.Node) *serfPool {
	tags, isSerf := parseSerfTags(node.Meta)
	isConsul := tags["dc"] != "" && tags["vsn"] != ""
	// Consul appends the data center to a server's name in the WAN pool, and announces the port of
	// that pool only in the LAN pool.
	isInWAN := strings.HasSuffix(node.Name, "."+tags["dc"]) && tags["wan_join_port"] == ""
	switch role := tags["role"]; {
	case !isSerf:
		return nil
	case role == "nomad" && tags["region"] != "":
		return nomadPool
	case role == "consul" && isConsul && isInWAN:
		return consulWANPool
	case (role == "consul" || role == "node") && isConsul:
		return consulLANPool
	}
	return otherSerfPool
}

// serfPoolIn returns the pool of the first node with Serf's tags in a member list, or nil.
func serfPoolIn(nodes []memberlist.NodeState) *serfPool {
	for i := range nodes {
		if pool := serfPoolOf(&nodes[i].Node); pool != nil {
			return pool
		}
	}
	return nil
}

// removal tells the user how to remove the named member from Serf's list. It begins in the middle
// of a sentence, and ends with the separator and a command.
func (p *serfPool) removal(name, separator string) string {
	return "remove it " + p.howToRun + separator + p.forceLeave + " " + asArguments(name)
}
