// Package serf recognizes the applications that use Serf, such as Consul and Nomad.
//
// It decodes the tags in a node's metadata, tells from them which [Pool] the node belongs to, and
// words the commands that manage that pool. Those commands matter because Serf keeps a member list
// of its own on top of memberlist's, so it still lists a member as failed after memberlist has
// dropped or forgotten that member.
package serf

import (
	"strings"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/text"
)

// Pool holds the commands that manage one kind of Serf cluster.
type Pool struct {
	listFailed string // tells the user how to list the failed members
	howToRun   string // introduces forceLeave, after the words "remove it"
	forceLeave string // the command that removes a failed member, without that member's name
}

var (
	consulLANPool = &Pool{
		listFailed: `List the failed members with "consul members -status failed"`,
		howToRun:   "by running this on the host of an agent:",
		forceLeave: "consul force-leave",
	}
	consulWANPool = &Pool{
		listFailed: `List the failed members with "consul members -wan -status failed" on the host of a server`,
		howToRun:   "by running this on the host of a server with Consul 1.11 or later:",
		forceLeave: "consul force-leave -wan",
	}
	nomadPool = &Pool{
		listFailed: `Look for failed members with "nomad server members" on the host of a server`,
		howToRun:   "by running this on the host of a server:",
		forceLeave: "nomad server force-leave",
	}
	// The tags do not tell the serf program from another application that embeds Serf.
	otherPool = &Pool{
		listFailed: `Look for failed members in the application's own member list ` +
			`(for the serf program, "serf members -status failed")`,
		howToRun: "from the application's own member list. " +
			"If the application is the serf program, run this on the host of an agent:",
		forceLeave: "serf force-leave",
	}
)

// PoolOf returns the pool of a node, or nil if its metadata does not hold Serf's tags.
func PoolOf(node *memberlist.Node) *Pool {
	tags, isSerf := parseTags(node.Meta)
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
	return otherPool
}

// PoolIn returns the pool of the first node with Serf's tags in a member list, or nil.
func PoolIn(nodes []memberlist.NodeState) *Pool {
	for i := range nodes {
		if pool := PoolOf(&nodes[i].Node); pool != nil {
			return pool
		}
	}
	return nil
}

// HowToListFailed tells the user how to list the failed members, in a sentence without its period.
func (p *Pool) HowToListFailed() string { return p.listFailed }

// HowToRemove tells the user how to remove the named member from Serf's list. It begins in the
// middle of a sentence, and ends with the separator and a command.
func (p *Pool) HowToRemove(name, separator string) string {
	return "remove it " + p.howToRun + separator + p.forceLeave + " " + text.QuoteArguments(name)
}
