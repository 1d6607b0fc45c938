package doctor

// This file reports the members that have dropped off the member lists, but are still running.

import "github.com/memberlist/memberlist/cmd/memberlist/internal/text"

// findLost reports the dropped members that still respond, which shows that the cluster has split.
// Members that the same members have dropped share a finding, and so do two groups that have
// dropped each other.
func findLost(dropped []droppedMember) (findings []finding) {
	all := make(groups)
	for _, m := range dropped {
		if m.responds {
			all.add(m.name, m.by)
		}
	}
	for _, g := range all.sorted() {
		if all.isMutual(g) && g.names[0] < g.by[0] {
			continue // the other side's group has the finding
		}
		findings = append(findings, finding{
			Kind:  findingLost,
			Nodes: g.names,
			Text: text.JoinNames(g.names) +
				text.Inflect(" {responds|respond} from here, but {was|were} declared dead and dropped by ", g.names) +
				text.JoinNames(g.by) + ", so the cluster is split.",
			Advice: text.Inflect("Unless {it was|they were} removed on purpose, ", g.names) +
				"check the firewalls and routes between the two sides. " + rejoinAdvice +
				" After a deliberate removal, no action is needed, and this finding ends " +
				text.Duration(lostWindow) + " after the death.",
		})
	}
	return findings
}
