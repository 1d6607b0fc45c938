package main

// This file words the advice for a response that did not arrive. Silence has many causes, so the
// advice begins with the step that checks the likeliest one, omits those that the observations rule
// out, and ends with packet loss and slowness, which fit any timeout.

import (
	"slices"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/advice"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/client"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/text"
)

// adviceForUnresponsive returns the advice for a node that responds to neither pings nor streams.
// It also returns the member if the advice is to consider removing it.
func (p *checkedNode) adviceForUnresponsive(nodes []*checkedNode) (remedy string, remove *checkedNode) {
	isMember := func(other *checkedNode) bool { return other.node.Name != "" }
	switch {
	case !isMember(p) && slices.ContainsFunc(nodes, isMember):
		return text.Sentences(advice.ForSilentAddress(p.failure()), advice.ForDelay(p.err)), nil
	case !isMember(p):
		return text.Sentences(advice.ForSilentAddress(p.failure()), "To learn more, add the address of another member to this command.", advice.ForDelay(p.err)), nil
	case client.IsRefused(p.err) && p.isAliveToOthers(nodes):
		return "Check the firewalls on the way to it for a rule that rejects its port, " +
			"unless the process has exited in the last few seconds. The members still list it as alive.", nil
	case client.IsRefused(p.err):
		return advice.Exited, p
	case p.acceptsConnections() && p.pingsUseTCP():
		return text.Sentences(advice.Hung, advice.StalledStream, advice.Retry), nil
	case p.acceptsConnections():
		return text.Sentences(advice.Hung, advice.Retry), nil
	}
	return text.Sentences(advice.Down, "If the node has moved, add its new address to this command.", advice.ForDelay(p.err)), p
}

// isAliveToOthers reports whether some member returned its list, and none of the lists has p as
// suspect or dead.
func (p *checkedNode) isAliveToOthers(nodes []*checkedNode) bool {
	hasList := slices.ContainsFunc(nodes, func(other *checkedNode) bool { return other.list != nil })
	return hasList && p.node.State == memberlist.StateAlive && len(accusers(p.Name, nodes)) == 0
}

// rejoinAdvice follows the advice to repair the network between two sides of a cluster.
const rejoinAdvice = "If they have not merged a few minutes after the repair, join them again."

// failure describes the node's failed request for its member list.
func (p *checkedNode) failure() advice.Failure {
	options := client.Options{Transport: p.transport}
	if p.usesTLS {
		options.TLS.CAFile = "set"
	}
	return advice.Failure{Err: p.err, Addr: p.Addr, Options: options, HasConnected: p.isSeed}
}
