package main

// This file words doctor's advice for a response that did not arrive. Silence has many causes, so
// the advice names those that fit what was observed, and makes each remedy conditional. Only a
// refused connection shows that a process is not listening.

import (
	"errors"
	"slices"
	"strings"
	"syscall"

	"github.com/memberlist/memberlist"
)

const (
	// retryAdvice tells the user how to distinguish packet loss and slowness from a lasting fault.
	retryAdvice = lossOrSlowness + " To find out, run this command again with a longer -timeout."
	// logAdvice is for a node that responds to some requests over TCP, but not to others.
	logAdvice = retryAdvice + " If the result is the same, check the node's log for the reason."
	// stalledStreamAdvice ends a sentence about a connection that is accepted, but not served.
	stalledStreamAdvice = "check the node's log for a lack of file descriptors, and the path for an MTU black hole, which drops only large packets."
)

// blockedPortAdvice returns the advice for a member that responds, but not over the given protocol.
func blockedPortAdvice(protocol string) string {
	return retryAdvice + " If the result is the same, check that its port is open for " + protocol +
		" in its host's firewall and along the path."
}

// adviceForFailedStream returns the advice for a node that acks pings, but did not return its
// member list.
func (p *checkedNode) adviceForFailedStream() string {
	switch {
	case errors.Is(p.err, syscall.EADDRNOTAVAIL):
		return "The error comes from this host, which may be out of local ports."
	case p.acceptsConnections() && errors.Is(p.err, memberlist.ErrTimeout):
		return "Its host accepts connections, so the port is open. " + retryAdvice + " If the result is the same, " + stalledStreamAdvice
	case p.acceptsConnections(), p.pingsUseTCP():
		return logAdvice
	case isRefused(p.err):
		return "A firewall may be rejecting TCP, or the port may be forwarded only for UDP."
	}
	return blockedPortAdvice("TCP")
}

// adviceForUnresponsive returns the advice for a node that responds to neither pings nor streams.
// It also returns the member if the advice is to consider removing it.
func (p *checkedNode) adviceForUnresponsive(nodes []*checkedNode) (advice string, remove *checkedNode) {
	const (
		exited = "Its host is up, but nothing is listening on that port, so the process has probably exited."
		silent = "Its host accepts connections, but no member list arrived. " + retryAdvice
		down   = "Its host or the network may be down, or packets may be getting lost."
		hung   = "check whether the process is hung or stopped, and " + stalledStreamAdvice
	)
	switch {
	case p.node.Name == "": // given on the command line, but not in any member list
		var cause, check string
		switch {
		case isRefused(p.err):
			cause, check = exited, "Restart it."
		case isReset(p.err):
			cause, check = "Its host accepts connections, but then resets them.", delayHint(p.err)+" "+tunnelHint
		case !p.acceptsConnections():
			cause = down
		default: // without a member list, nothing shows that the process should respond
			cause, check = silent, "If the flags are right and the result is the same, "+hung
		}
		advice = joinSentences(strings.TrimSuffix(cause, "."), p.transport.hint(p.err), check, p.transport.portHint(p.Addr))
		if !slices.ContainsFunc(nodes, func(other *checkedNode) bool { return other.node.Name != "" }) {
			advice += " To learn more, add the address of another member to this command."
		}
		return advice, nil
	case p.isLocal() && slices.ContainsFunc(nodes, func(other *checkedNode) bool { return other.err == nil && !other.isLocal() }):
		return "Other hosts cannot reach that address. Set Config.AdvertiseAddr on " + p.Name + ".", nil
	case isRefused(p.err):
		return exited + " Restart it.", p
	case p.acceptsConnections():
		return silent + " If the result is the same, " + hung, nil
	}
	return down + " If the node has moved, add its new address to this command.", p
}
