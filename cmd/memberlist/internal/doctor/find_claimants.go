package doctor

// This file reports the claimants: as a finding if they are running, and otherwise in a note.

import (
	"fmt"

	"github.com/memberlist/memberlist/cmd/memberlist/internal/text"
)

// findDuplicates returns a finding for each claimant that is running.
func findDuplicates(pass *passResult) (findings []finding) {
	for _, p := range pass.claimants {
		if p.isDuplicate() {
			findings = append(findings, reportClaimant(p, pass.nodes))
		}
	}
	return findings
}

// reportClaimant returns the finding for a claimant that is running.
func reportClaimant(p *checkedClaimant, nodes []*checkedNode) finding {
	f := reportDuplicate(p.name, p.member.addr, p.addr, nodes)
	f.Advice += " If one is meant to replace the other, stop the old one instead."
	if p.member.isAbsent() {
		f.Text = fmt.Sprintf("%s does not respond at %s, where it is listed. Another process has its name, at %s.",
			p.name, p.member.addr, p.addr)
		f.Advice = movedAdvice
	}
	if p.status == claimantRejecting {
		f.Text += fmt.Sprintf(" The node at %s did not confirm its name: %s.", p.addr, p.reason())
		f.Advice = "Check the name of the node at " + p.addr + " first. " + f.Advice
	}
	return f
}

// recordLifetime explains how the record of a claimant shows whether a duplicate is running.
const recordLifetime = "The members keep such a record for about a minute after the process has stopped, " +
	"or for several minutes in a " +
	"large cluster or with a long PushPullInterval. If this persists, a duplicate is still running."

// claimantsWith returns the names and addresses of the claimants that have the given status.
func (r *passResult) claimantsWith(status claimantStatus) (who []string) {
	for _, p := range r.claimants {
		if p.status == status {
			who = append(who, p.name+" at "+p.addr)
		}
	}
	return who
}

// stoppedClaimantsNote returns a note about the claimants that have stopped, or "" if there are
// none. It allows for a duplicate, because a firewall can refuse connections too, and because a
// list has only the latest claimant to a name.
func stoppedClaimantsNote(pass *passResult) string {
	who := pass.claimantsWith(claimantStopped)
	if len(who) == 0 {
		return ""
	}
	return text.Inflect("{A second process|Other processes} recently used {a member's name|members' names}, "+
		"but {seems|seem} to have stopped or been renamed: ", who) + text.JoinNames(who) + ". " + recordLifetime
}

// unknownClaimantsNote returns a note about the claimants that may be running, or "" if there are
// none. They are not a finding, because the address of a stopped container often vanishes.
func unknownClaimantsNote(pass *passResult) string {
	who := pass.claimantsWith(claimantUnknown)
	if len(who) == 0 {
		return ""
	}
	return text.Inflect("{A second process|Other processes} recently used {a member's name|members' names}, "+
		"and this command cannot tell whether {it is|they are} still running: ", who) + text.JoinNames(who) +
		text.Inflect(". To find out, look for a process at {that address|those addresses}, ", who) +
		"or run doctor again later. " + recordLifetime
}

// skippedClaimantsNote says that the limit was reached, or returns "" if it was not.
func skippedClaimantsNote(pass *passResult) string {
	if pass.numSkippedClaimants == 0 {
		return ""
	}
	return fmt.Sprintf("The lists name %d processes that recently used a member's name, but doctor checks at most %d. "+
		"The others may be running. To check another random selection, run doctor again.",
		len(pass.claimants)+pass.numSkippedClaimants, len(pass.claimants))
}
