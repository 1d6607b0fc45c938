package main

// This file words the advice for a response that did not arrive. Silence has many causes, so the
// advice begins with the step that checks the likeliest one, omits those that the observations rule
// out, and ends with packet loss and slowness, which fit any timeout.

import (
	"errors"
	"net"
	"slices"
	"syscall"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/text"
)

const (
	// retryAdvice ends the advice for a timeout.
	retryAdvice = "Otherwise suspect packet loss or a slow host, and retry with a longer -timeout."
	// logAdvice is for a node that responds to some requests over TCP, but not to others.
	logAdvice = "Check the node's log for the reason. " + retryAdvice
	// tlsPacketAdvice is for a TLS node that responds on streams, while its acks to packets are missing.
	tlsPacketAdvice = "If the application wraps its TLSTransport, the node may connect back to send an ack, " +
		"which this host's firewall or a NAT can block. To rule that out, run this command on the node's host. " +
		"If the node's log shows that -tls-cert does not pass as a node's certificate, " +
		"set -tls-name for a name that the nodes share, or else -tls-any-name. " + retryAdvice
	// stalledStreamAdvice names the faults that stall a connection, but do not affect UDP pings.
	stalledStreamAdvice = "Check the node's log for a lack of file descriptors, and the path for an MTU black hole, which drops only large packets."
	// exitedAdvice is for a refused connection, which a firewall can cause as well as a closed port.
	exitedAdvice = "Check whether it is running, because its host refuses connections and the process has probably exited. " +
		"If it has, restart it. Otherwise a firewall rejects its port."
	// hungAdvice is for a connection that is accepted, but not served.
	hungAdvice = "Check whether the process is hung or stopped, because its host still accepts connections."
	// downAdvice is for a connection that is neither accepted nor refused.
	downAdvice = "Check whether its host is running, and then the firewalls and routes on the way to it."
	// rejoinAdvice follows the advice to repair the network between two sides of a cluster.
	rejoinAdvice = "If they have not merged a few minutes after the repair, join them again."
)

// blockedPortAdvice returns the advice for a member that responds, but not over the given protocol.
func blockedPortAdvice(protocol string) string {
	return "Check that its port is open for " + protocol + " in its host's firewall and along the path."
}

// localAddressAdvice returns the advice for members that advertise a local address, although other
// members advertise routable ones. It begins with BindAddr, because a node that listens only on a
// local address stays unreachable whatever it advertises.
func localAddressAdvice(who string) string {
	return "Set Config.BindAddr on " + who + " to an address that the other members can reach. " +
		"If Config.AdvertiseAddr is set, correct it too."
}

// adviceForFailedStream returns the advice for a node that acks pings, but did not return its
// member list.
func (p *checkedNode) adviceForFailedStream() string {
	switch {
	case errors.Is(p.err, syscall.EADDRNOTAVAIL):
		return "The error comes from this host, which may be out of local ports."
	case p.acceptsConnections() && errors.Is(p.err, memberlist.ErrTimeout):
		return stalledStreamAdvice + " " + retryAdvice
	case p.acceptsConnections(), p.pingsUseTCP():
		return logAdvice
	case isRefused(p.err):
		return "Check its host's firewall for a rule that rejects TCP. If its port is forwarded, forward TCP as well as UDP."
	}
	return text.Sentences(blockedPortAdvice("TCP"), delayHint(p.err))
}

// adviceForUnresponsive returns the advice for a node that responds to neither pings nor streams.
// It also returns the member if the advice is to consider removing it.
func (p *checkedNode) adviceForUnresponsive(nodes []*checkedNode) (advice string, remove *checkedNode) {
	isMember := func(other *checkedNode) bool { return other.node.Name != "" }
	switch {
	case !isMember(p) && slices.ContainsFunc(nodes, isMember):
		return text.Sentences(p.adviceForAddress(), delayHint(p.err)), nil
	case !isMember(p):
		return text.Sentences(p.adviceForAddress(), "To learn more, add the address of another member to this command.", delayHint(p.err)), nil
	case isRefused(p.err) && p.isAliveToOthers(nodes):
		return "Check the firewalls on the way to it for a rule that rejects its port, " +
			"unless the process has exited in the last few seconds. The members still list it as alive.", nil
	case isRefused(p.err):
		return exitedAdvice, p
	case p.acceptsConnections() && p.pingsUseTCP():
		return text.Sentences(hungAdvice, stalledStreamAdvice, retryAdvice), nil
	case p.acceptsConnections():
		return text.Sentences(hungAdvice, retryAdvice), nil
	}
	return text.Sentences(downAdvice, "If the node has moved, add its new address to this command.", delayHint(p.err)), p
}

// isAliveToOthers reports whether some member returned its list, and none of the lists has p as
// suspect or dead.
func (p *checkedNode) isAliveToOthers(nodes []*checkedNode) bool {
	hasList := slices.ContainsFunc(nodes, func(other *checkedNode) bool { return other.list != nil })
	return hasList && p.node.State == memberlist.StateAlive && len(accusers(p.Name, nodes)) == 0
}

// adviceForAddress returns the advice, without delayHint, for an unresponsive address from the
// command line. No member list confirms that address, so the port or a flag may be wrong too.
func (p *checkedNode) adviceForAddress() string {
	advice := downAdvice
	switch {
	case errors.As(p.err, new(*net.DNSError)):
		return "Check the spelling of the name, and this host's DNS resolver."
	case isRefused(p.err):
		advice = exitedAdvice
	case isReset(p.err):
		advice = "Its host accepts connections, but then resets them. " + tunnelHint
	case p.acceptsConnections() && p.pingsUseTCP():
		advice = text.Sentences(hungAdvice, stalledStreamAdvice)
	case p.acceptsConnections():
		advice = hungAdvice
	}
	return text.Sentences(advice, p.transport.hint(p.err), p.transport.portHint(p.Addr))
}
