package doctor

// This file finds, in the journals, the nodes that are rejected because of a key or a certificate.

import (
	"maps"
	"slices"
	"time"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/advice"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/history"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/text"
)

// findDirectAndRejections is like findDirect, but puts the ongoing rejections of certificates first,
// and omits the accusations that they explain.
func (d *diagnosis) findDirectAndRejections(h *history.History) (findings []finding) {
	// The rejections of a dead member stay open, and once it is dropped it cannot be forgotten.
	faults := slices.DeleteFunc(h.CertificateFaults(), func(f history.CertificateFault) bool {
		return f.Age >= lostWindow
	})
	if len(faults) == 0 {
		return d.findDirect()
	}
	isOutside := d.isOutsideNetwork(d.nodes)
	rest := *d
	rest.nodes = slices.Clone(d.nodes)
	rest.isAtFault = make(map[*checkedNode]bool)
	for _, fault := range faults {
		i := slices.IndexFunc(rest.nodes, func(p *checkedNode) bool { return p.node.Name == fault.Name })
		if i >= 0 && rest.nodes[i].err != nil && !isOutside { // its direct finding has the error
			rest.isAtFault[rest.nodes[i]] = fault.IsAtFault
			continue
		}
		if i >= 0 {
			rest.nodes = slices.Delete(rest.nodes, i, i+1)
		}
		findings = append(findings, finding{
			Kind:   findingCertificate,
			Nodes:  []string{fault.Name},
			Text:   fault.Summary + mostRecently(fault.Age),
			Advice: text.Sentences(fault.Advice, persistsFor(history.RejectionWindow)),
		})
	}
	for _, f := range rest.findDirect() {
		if f.Kind != findingAccused || !rejectionsExplain(h, f.Nodes, rest.nodes) {
			findings = append(findings, f)
		}
	}
	return findings
}

// findRejectedHosts reports the hosts that have recently failed to connect to members because of a
// key or a certificate, unless a node on that host has joined since, or a known fault is the cause.
func findRejectedHosts(h *history.History, nodes []*checkedNode, known knownFaults) (findings []finding) {
	persists := persistsFor(history.RejectionWindow)
	keyMismatches := h.Observations(memberlist.ReasonKeyMismatch)
	for _, r := range groupByHost(keyMismatches, findingKeys, nodes, known) {
		summary := text.JoinNames(r.by) + " rejected a node at " + r.host + " because their " +
			"encryption keys do not match"
		findings = append(findings, finding{
			Kind:  findingKeys,
			Nodes: []string{r.host},
			Text:  text.Sentences(summary+mostRecently(r.age), known.sameNodeHint(findingKeys)),
			Advice: "Give that node the same keys as the cluster, or stop it if it belongs to another cluster. " +
				persists,
		})
	}
	certificateMismatches := h.Observations(memberlist.ReasonCertificateMismatch)
	for _, r := range groupByHost(certificateMismatches, findingCertificate, nodes, known) {
		summary := "A node at " + r.host + " could not connect to " + text.JoinNames(r.by) +
			" because one side rejected the other's certificate"
		findings = append(findings, finding{
			Kind:   findingCertificate,
			Nodes:  []string{r.host},
			Text:   text.Sentences(summary+mostRecently(r.age), known.sameNodeHint(findingCertificate)),
			Advice: advice.UnknownSide + ". The logs of that node and of those members have the reason. " + persists,
		})
	}
	return findings
}

// rejectedHost is a host whose connections to some members have failed.
type rejectedHost struct {
	host string
	by   []string      // the members
	age  time.Duration // of the latest failure
}

// groupByHost returns the hosts in those of the rejections that are recent and unexplained. kind is
// the kind of finding for such a rejection.
func groupByHost(
	rejections []history.Observation, kind string, nodes []*checkedNode, known knownFaults,
) []rejectedHost {
	byHost := make(map[string]*rejectedHost)
	for _, o := range rejections {
		host := o.Detail
		if o.Age > history.RejectionWindow || isAnyOnHost(o.LaterJoins(), host, nodes) {
			continue
		}
		if known.explainRejection(kind, o.Member, host) || isInMinority(o.Member, nodes) {
			continue
		}
		if byHost[host] == nil {
			byHost[host] = &rejectedHost{host: host, age: o.Age}
		}
		r := byHost[host]
		r.age = min(r.age, o.Age)
		r.by = append(r.by, o.Member)
	}
	var hosts []rejectedHost
	for _, host := range slices.Sorted(maps.Keys(byHost)) {
		slices.Sort(byHost[host].by)
		hosts = append(hosts, *byHost[host])
	}
	return hosts
}

// isAnyOnHost reports whether one of the named members has an address on host.
func isAnyOnHost(names []string, host string, nodes []*checkedNode) bool {
	return slices.ContainsFunc(nodes, func(p *checkedNode) bool {
		return hostOf(p.addr) == host && slices.Contains(names, p.node.Name)
	})
}

// isInMinority reports whether fewer than half of the lists have the named node as alive. Its
// rejections then prove nothing, because a node with a wrong key or CA file rejects healthy peers.
func isInMinority(name string, nodes []*checkedNode) bool {
	var numLists, numAlive int
	for _, p := range nodes {
		if p.list != nil {
			numLists++
		}
		if state, _, isListed := p.list.get(name); isListed && state == memberlist.StateAlive {
			numAlive++
		}
	}
	return 2*numAlive < numLists
}

// rejectionsExplain reports whether each of the named members has an ongoing rejection with a
// member that accuses it.
func rejectionsExplain(h *history.History, accused []string, nodes []*checkedNode) bool {
	for _, name := range accused {
		peers := h.RejectionPeers(name)
		if !slices.ContainsFunc(accusers(name, nodes), func(by string) bool { return slices.Contains(peers, by) }) {
			return false
		}
	}
	return true
}
