package doctor

// This file recognizes a fault of this host, which makes all members on other hosts fail alike.

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/memberlist/memberlist/cmd/memberlist/internal/advice"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/client"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/text"
)

// blameLocalHost puts a finding about this host first if all members on other hosts fail in the
// same way. It keeps the findings about the individual members only if those members may be down.
func (d *diagnosis) blameLocalHost(findings []finding) []finding {
	kind, failed := d.commonRemoteFault()
	if len(failed) < 2 {
		return findings
	}
	var names []string
	for _, p := range failed {
		names = append(names, p.name)
	}
	f := finding{Kind: kind, Nodes: names}
	if kind == findingSilent {
		f.Text = "None of the members on other hosts responds to this host: " + text.JoinNames(names) + "."
		f.Advice = "Check the firewall and routes of this host first, or run doctor on another host. " +
			"Do not remove any member before that check. " + advice.Retry
		return slices.Insert(findings, 0, f)
	}

	blocked := "UDP"
	working := "TCP"
	if kind == findingTCP {
		blocked, working = working, blocked
	}
	f.Text = fmt.Sprintf("None of the members on other hosts responds to this host over %s, "+
		"although %s respond over %s.",
		blocked, text.JoinNames(names), working)
	if kind == findingTCP {
		i := slices.IndexFunc(d.nodes, func(p *checkedNode) bool { return p.node.Name == names[0] && p.err != nil })
		f.Text += fmt.Sprintf(" For %s, the error is: %s.", names[0], d.nodes[i].reason())
	}
	f.Advice = "Check this host first: it must allow outbound " + blocked + " to their ports. " +
		"If doctor reports the same on other hosts, open those ports. " + advice.Retry
	findings = slices.DeleteFunc(findings, func(other finding) bool {
		return other.Kind == kind && slices.Contains(names, other.Nodes[0])
	})
	return slices.Insert(findings, 0, f)
}

// commonRemoteFault returns the kind of finding that all members on other hosts share, and those
// members. It returns no members unless a firewall of this host can cause that finding.
func (d *diagnosis) commonRemoteFault() (kind string, failed []*checkedNode) {
	hasReachedOtherHost := slices.ContainsFunc(d.nodes, (*checkedNode).respondedRemotely)
	for _, p := range d.nodes {
		if !p.isMember() || !p.isRemote() {
			continue
		}
		f, _ := d.findUnreachable(p)
		if f.Kind == findingSilent && hasReachedOtherHost {
			continue // this member is down, which proves nothing about the path to the others
		}
		kind = cmp.Or(kind, f.Kind)
		if f.Kind != kind || !d.mayBeFiltered(p, kind) {
			return "", nil
		}
		failed = append(failed, p)
	}
	return kind, failed
}

// mayBeFiltered reports whether a firewall can cause a member's finding of the given kind.
func (d *diagnosis) mayBeFiltered(p *checkedNode, kind string) bool {
	switch {
	case p.hasInvalidCert(d.now):
		return false
	case kind == findingSilent:
		return true
	case d.options.PacketsUseTCP(): // no rule blocks only one of pings and streams
		return false
	case kind == findingTCP:
		return !d.failureOf(p).AcceptsConnections()
	}
	return kind == findingUDP
}

// respondedRemotely reports whether the node is on another host and that host responded, even if
// only by refusing a connection.
func (p *checkedNode) respondedRemotely() bool {
	return p.isRemote() && (!p.noAck || client.IsRefused(p.err) || !client.IsUnreachable(p.err))
}
