package doctor

// This file finds problems that only the members' journals show: blocked ports between two members,
// and files that no longer load. It also decides which other findings already explain such entries.

import (
	"fmt"
	"maps"
	"net"
	"slices"
	"time"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/advice"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/history"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/text"
)

// knownFault is a reported fault of one node that can make its probes or connections fail.
type knownFault struct {
	kind string // the kind of the finding
	name string
	host string // the node's IP address; "" if it is unknown
}

type knownFaults []knownFault

// connectionFaultKinds lists the kinds of findings that are known faults. Such a finding hides its
// node's failures in the journals, so a kind that can name a healthy node must not be listed.
var connectionFaultKinds = []string{
	findingAddress, findingCertificate, findingKeys, findingLabel, findingName,
	findingPackets, findingReplaced, findingSilent, findingTCP, findingUDP,
}

// newKnownFaults returns the faults in the findings.
func newKnownFaults(findings []finding, h *history.History, nodes []*checkedNode) (known knownFaults) {
	isRejected := make(map[string]bool) // by name
	for _, fault := range h.CertificateFaults() {
		isRejected[fault.Name] = true
	}
	for _, f := range findings {
		if !slices.Contains(connectionFaultKinds, f.Kind) {
			continue
		}
		for _, name := range f.Nodes {
			addr := h.DroppedAddr(name)
			hasFailed := isRejected[name]
			if i := slices.IndexFunc(nodes, func(p *checkedNode) bool { return p.name == name }); i >= 0 {
				addr = nodes[i].addr
				hasFailed = hasFailed || nodes[i].err != nil
			}
			if f.Kind != findingCertificate || hasFailed { // a certificate that expires soon still works
				known = append(known, knownFault{kind: f.Kind, name: name, host: hostOf(addr)})
			}
		}
	}
	return known
}

// explainRejection reports whether either side of a rejection has a fault of the given kind.
func (known knownFaults) explainRejection(kind, member, host string) bool {
	return slices.ContainsFunc(known, func(f knownFault) bool {
		return f.kind == kind && (f.name == member || f.host == host)
	})
}

// sameNodeHint returns a sentence that names the nodes with a fault of the given kind, or "" if
// there are none. A journal has only the source address of a rejected connection, which behind NAT
// or on a host with several addresses need not be the address that the node advertises.
func (known knownFaults) sameNodeHint(kind string) string {
	names := make(map[string]bool)
	for _, f := range known {
		if f.kind == kind {
			names[f.name] = true
		}
	}
	if len(names) == 0 {
		return ""
	}
	reported := text.JoinNames(slices.Sorted(maps.Keys(names)))
	return "It may be a node that is already reported (" + reported + "), connecting from another address."
}

// explainFailures reports whether the named node has a fault that can cause failures of the given
// kind, which is findingUDP or findingTCP.
func (known knownFaults) explainFailures(kind, name string) bool {
	return slices.ContainsFunc(known, func(f knownFault) bool {
		affectsBoth := f.kind != findingUDP && f.kind != findingTCP
		return f.name == name && (f.kind == kind || affectsBoth)
	})
}

// hostOf returns addr without its port, or "" if it is invalid.
func hostOf(addr string) string {
	host, _, _ := net.SplitHostPort(addr)
	return host
}

// persistsFor returns a sentence that warns that a finding can outlast its cause by d.
func persistsFor(d time.Duration) string {
	return fmt.Sprintf("This finding can persist for up to %.0f s after the fix.", d.Seconds())
}

// findUnusableFiles reports the members that can no longer load their key file or their TLS files.
func findUnusableFiles(h *history.History) (findings []finding) {
	for _, o := range h.Observations(memberlist.ReasonKeyFileUnusable, memberlist.ReasonTLSFilesUnusable) {
		if o.Reason == memberlist.ReasonKeyFileUnusable {
			findings = append(findings, finding{
				Kind: findingKeyFile, Nodes: []string{o.Member},
				Text:   fmt.Sprintf("%s can no longer load its key file: %s.", o.Member, o.Detail),
				Advice: "Correct the file. The node keeps its current keys, but its next start would fail or use a wrong key.",
			})
		} else {
			findings = append(findings, finding{
				Kind: findingTLSFiles, Nodes: []string{o.Member},
				Text:   fmt.Sprintf("%s can no longer load its TLS files: %s.", o.Member, o.Detail),
				Advice: "Correct the files. The node keeps its current certificates, but its next start would fail.",
			})
		}
	}
	slices.SortStableFunc(findings, func(a, b finding) int { return slices.Compare(a.Nodes, b.Nodes) })
	return findings
}

// findBlockedPorts reports members whose UDP or TCP traffic with several peers has recently failed,
// unless known faults of the member or of those peers explain that.
func findBlockedPorts(h *history.History, known knownFaults) (findings []finding) {
	for _, b := range h.BlockedPorts() {
		f := finding{Kind: findingTCP, Nodes: []string{b.Name}, Advice: advice.TCPBetweenMembers}
		format := "%[2]s could not reach %[1]s over TCP"
		switch {
		case b.IsUDP:
			f.Kind = findingUDP
			f.Advice = advice.UDPBetweenMembers
			format = "probes between %s and %s succeeded over TCP but not over UDP"
		case b.IsOutgoing:
			format = "%s could not reach %s over TCP"
		}
		isExplained := func(name string) bool { return known.explainFailures(f.Kind, name) }
		peers := slices.DeleteFunc(slices.Clone(b.Peers), isExplained)
		if len(peers) < 2 || isExplained(b.Name) {
			continue
		}
		f.Text = b.Name + " is reachable from this host, but the journals show that " +
			fmt.Sprintf(format, b.Name, text.JoinNames(peers)) + mostRecently(b.Age)
		f.Advice += " " + persistsFor(b.MaxAge)
		findings = append(findings, f)
	}
	return findings
}

// mostRecently returns the end of a sentence about a repeated event, whose latest occurrence has the
// given age.
func mostRecently(age time.Duration) string {
	return fmt.Sprintf(", most recently %v ago.", roundAge(age))
}

// roundAge returns the age of a journal entry in whole seconds.
func roundAge(age time.Duration) time.Duration { return max(age, 0).Round(time.Second) }
