package history

// This file has the summary and the advice for each cause.

import "github.com/memberlist/memberlist/cmd/memberlist/internal/advice"

const (
	crashAdvice = "Check the application's log for a crash and the kernel log for an out-of-memory kill."
	endedAdvice = crashAdvice + " Then restart {it|them} if needed. " +
		"If {it is|they are} still running, a firewall rejects {its port|their ports}."
	removedAdvice = "No action is needed, because {it is no longer a member|they are no longer members}."

	movedSummary = "WHO moved to {a new address|new addresses}WHERE"
)

// The advice for what is inferred from missing responses. Several causes fit each observation, so
// the likeliest comes first.
const (
	networkAdvice = "Check the network interface, switch port, routes and firewall of {its host|their hosts}, " +
		"and {its log|their logs} for send errors."
	eitherSideAdvice = "One journal does not show whether the network failed, " +
		"or the other members were down or stalled. " +
		"Forward the port of another member, and run this command there."
	eitherEnd = "The fault may be at either end. "
)

// The sentences about rejected certificates.
const (
	rejectedSummary  = "The {certificate|certificates} of WHO {was|were} rejected by PEERS"
	rejectingSummary = "WHO rejected the certificate of PEERS"

	undecidedAdvice = advice.UnknownSide + ": a certificate may be revoked or invalid, " +
		"or a rejecting node may have a wrong CA file or clock. " +
		"Read the reason in the log of a rejecting node before you change anything."
	rejectionsEndedAdvice = "The rejections have ended, so no action is needed. " +
		"The logs of the rejecting nodes have the reason."
)

// wordingKey selects one of the wordings.
type wordingKey struct {
	kind    incidentKind
	variant causeVariant
}

// wording is the text for a cause. In both fields, {a|b} is a for one member and b for several, and
// these placeholders are replaced:
//
//	WHO                 the members of the incident
//	ADDRS               their addresses
//	STATE               "suspect" or "dead"
//	PEERS               the names in cause.peers
//	ONESIDE, OTHERSIDE  the two sides of a partition
//	LASTED              the duration in cause.lasted
//	WHERE               a clause with the former and the new address
type wording struct {
	summary string // the first sentence, without its period
	advice  string
}

// wordingOf returns the wording for a cause's kind and variant, or else the one for its kind.
func wordingOf(c cause) wording {
	if words, ok := wordings[wordingKey{kind: c.kind, variant: c.variant}]; ok {
		return words
	}
	return wordings[wordingKey{kind: c.kind}]
}

var wordings = map[wordingKey]wording{
	{kind: kindLeft}: {
		summary: "WHO left the cluster gracefully",
		advice:  "No action is needed: the application called Leave.",
	},
	{kind: kindMoved}: {
		summary: "WHO restarted at {a new address|new addresses}WHERE",
		advice: "This is normal when hosts or containers are replaced. " +
			"If it was not planned, find out why the old {process|processes} exited.",
	},
	{kind: kindMoved, variant: variantRan}: {
		summary: movedSummary,
		advice:  "This is normal when hosts or containers are replaced, or when a host's address changes.",
	},
	{kind: kindMoved, variant: variantTakeover}: {
		summary: movedSummary,
		advice: "This is normal when a process is replaced, as in a start-first update. " +
			"If it was not planned, find out why the old " +
			"{process|processes} stopped responding, and run doctor to check for a duplicate name.",
	},
	{kind: kindMoved, variant: variantHandover}: {
		summary: movedSummary,
		advice:  "No action is needed: the old {process|processes} called Leave after the new {one|ones} had started.",
	},
	{kind: kindMoved, variant: variantPendingTakeover}: {
		summary: "WHO {is|are} probably moving to {a new address|new addresses}WHERE: " +
			"{a second process has its name|other processes have their names}, " +
			"and the old {one does|ones do} not respond",
		advice: "This is normal in a start-first update. Run this command again in a few seconds.",
	},
	{kind: kindCertificate}: {
		summary: rejectedSummary,
		advice:  undecidedAdvice,
	},
	{kind: kindCertificate, variant: variantRejecting}: {
		summary: rejectingSummary,
		advice:  undecidedAdvice,
	},
	{kind: kindCertificate, variant: variantBadCertificate}: {
		summary: rejectedSummary,
		advice:  advice.BadCertificate,
	},
	{kind: kindCertificate, variant: variantBadVerifier}: {
		summary: rejectingSummary,
		advice:  advice.BadVerifier,
	},
	{kind: kindCertificate, variant: variantWasRejected}: {
		summary: rejectedSummary,
		advice:  rejectionsEndedAdvice,
	},
	{kind: kindCertificate, variant: variantWasRejecting}: {
		summary: rejectingSummary,
		advice:  rejectionsEndedAdvice,
	},
	{kind: kindRestarted}: {
		summary: "WHO restarted",
		advice: "If this was not planned, " +
			"check the application's log for a crash and the kernel log for an out-of-memory kill.",
	},
	{kind: kindRestarted, variant: variantRefusing}: {
		summary: "WHO refused connections and then rejoined, so {it has|they have} probably restarted",
		advice:  crashAdvice + " If the {process|processes} kept running, a firewall rejects {its port|their ports}.",
	},
	{kind: kindRestarted, variant: variantReplaced}: {
		summary: "WHO {was|were} replaced: " +
			"{its address now belongs to another member|their addresses now belong to other members}",
		advice: "If this restart under a new name was not planned, " +
			"check the application's log for a crash and the kernel log for " +
			"an out-of-memory kill. If the old process is still running, it advertises a wrong address.",
	},
	{kind: kindEnded}: {
		summary: "WHO {is|are} STATE; {its host refuses|their hosts refuse} connections, " +
			"so the {process has|processes have} probably exited",
		advice: endedAdvice,
	},
	{kind: kindEnded, variant: variantEarlier}: {
		summary: "WHO {is|are} STATE; {its host|their hosts} refused connections at the time, " +
			"so the {process|processes} had probably exited",
		advice: endedAdvice,
	},
	{kind: kindFrozen}: {
		summary: "WHO stalled for LASTED: {its process|their processes} did not run",
		advice: "Check whether the host was suspended, migrated or out of memory or CPU at that time, " +
			"or whether the process was stopped.",
	},
	{kind: kindFrozen, variant: variantHung}: {
		summary: "WHO {is|are} STATE; {its host accepts|their hosts accept} connections, " +
			"but the {process does|processes do} not respond",
		advice: "Check whether the {process is|processes are} hung or stopped, " +
			"and read {its log|their logs} before you restart {it|them}. " + advice.Loss,
	},
	{kind: kindFrozen, variant: variantTakeover}: {
		summary: movedSummary + "; the old {address accepts|addresses accept} connections, " +
			"but the {process does|processes do} not respond",
		advice: "Check whether the old {process is|processes are} hung or stopped, and stop {it|them}, " +
			"or two nodes may have one name.",
	},
	{kind: kindSlow}: {
		summary: "WHO stalled repeatedly, for LASTED in total",
		advice: "The process probably gets too little CPU time. " +
			"Raise the container's CPU limit, or move other work off the host.",
	},
	{kind: kindCutOff}: {
		summary: "WHO {was|were} isolated for LASTED: {its process was|their processes were} running, " +
			"but no member responded to {it|them}",
		advice: networkAdvice + " If they work, check whether the other members were down.",
	},
	{kind: kindOneWay}: {
		summary: "WHO received packets from other members, but {its|their} own packets got no response for LASTED",
		advice: "Check the firewall and routes from {its host|their hosts} to the other members, " +
			"and {its log|their logs} for send errors. " + advice.Loss,
	},
	{kind: kindSplit}: {
		summary: "The cluster was partitioned, with ONESIDE on one side and OTHERSIDE on the other",
		advice:  "Check the switches, routes and firewalls between the two sides.",
	},
	{kind: kindUDPBlocked}: {
		summary: "Probes to or from WHO succeeded over TCP but not over UDP",
		advice:  advice.UDPBetweenMembers,
	},
	{kind: kindUDPBlocked, variant: variantLink}: {
		summary: "Probes between WHO succeeded over TCP but not over UDP",
		advice:  advice.UDPBetweenMembers,
	},
	{kind: kindTCPBlocked}: {
		summary: "TCP connections to WHO failed, although {it|they} kept responding to probes",
		advice:  advice.TCPBetweenMembers,
	},
	{kind: kindTCPBlocked, variant: variantLink}: {
		summary: "TCP connections between WHO failed, although they kept responding to probes",
		advice:  advice.TCPBetweenMembers,
	},
	{kind: kindTCPBlocked, variant: variantOutgoing}: {
		summary: "TCP connections from WHO to other members failed, although probes kept succeeding",
		advice:  advice.TCPBetweenMembers,
	},
	{kind: kindLoss}: {
		summary: "Packets between WHO and other members were lost or delayed",
		advice:  "Check {its host|their hosts} for packet loss, a saturated network and a high load.",
	},
	{kind: kindLoss, variant: variantLink}: {
		summary: "Packets between WHO were lost or delayed",
		advice:  "Check their hosts for a high load, and the path between them for packet loss.",
	},
	{kind: kindUnknown, variant: variantUnreachable}: {
		summary: "WHO {is|are} STATE and unreachable from this host",
		advice: "Check whether {its host is|their hosts are} running, " +
			"and then the firewalls and routes on the path to {it|them}.",
	},
	{kind: kindUnknown, variant: variantSharedAddress}: {
		summary: "WHO stopped responding to probes at {an address|addresses} that another " +
			"running member advertises too",
		advice: "Set Config.AdvertiseAddr and AdvertisePort on WHO to {an address of its own|addresses of their own}.",
	},
	{kind: kindUnknown, variant: variantLocalAddress}: {
		summary: "WHO {advertises|advertise} ADDRS, which other hosts cannot reach",
		advice: advice.LocalAddress("WHO") + " If all members are meant to run on one host, " +
			"check whether {it is|they are} running.",
	},
	{kind: kindUnknown, variant: variantNoJournal}: {
		summary: "WHO stopped responding to probes, and {does|do} not have a journal for that time",
		advice: "The cause is unknown; check the host's logs. A journal survives a restart only with " +
			"Config.PeersFile, and hashicorp/memberlist does not keep one.",
	},
	{kind: kindUnknown, variant: variantUnsaved}: {
		summary: "WHO stopped responding to probes, and {has|have} restarted since",
		advice: "The cause is unknown; check the host's logs. " +
			"The saved journal does not show it, but a process that is killed loses its latest entries.",
	},
	{kind: kindUnknown, variant: variantJournalUnavailable}: {
		summary: "WHO stopped responding to probes, and {its journal was|their journals were} not available",
		advice: "The cause is unknown. Check the host's logs, " +
			"or run this command again with {its name|their names} when {it responds|they respond}.",
	},
	{kind: kindUnknown, variant: variantTooEarly}: {
		summary: "Other members list WHO as STATE, but {it|they} responded to this query",
		advice:  "It is too early to name a cause. Run this command again in a few seconds.",
	},
	{kind: kindUnknown, variant: variantNoAcks}: {
		summary: "WHO received no acks for LASTED",
		advice: "The journals do not show why. Check the network of {its host|their hosts}; " +
			"if the incident is open, run this command again in a few seconds.",
	},
	{kind: kindUnknown, variant: variantIntermittent}: {
		summary: "WHO responded to probes only intermittently",
		advice: "Without {its journal|their journals}, packet loss and a lack of CPU time look the same. " +
			"Check {its host|their hosts} for both.",
	},
	{kind: kindUnknown, variant: variantRan}: {
		summary: "WHO stopped responding to probes, but {its own journal does|their own journals do} not show why",
		advice: "Check the host's logs and network. " +
			"A host that is suspended together with its clock does not record a stall.",
	},
	{kind: kindUnknown, variant: variantFalsePositive}: {
		summary: "WHO declared PEERS dead, but the rest of the cluster did not",
		advice:  networkAdvice,
	},
	{kind: kindUnknown, variant: variantOutOfReach}: {
		summary: "As seen from PEERS, WHO stopped responding",
		advice: "In one journal, a crash, a stall and a network fault on either side can look the same. " +
			"If {it is|one of them is} running, forward its port and run this command there. " +
			"Otherwise check {its log|their logs}.",
	},
	{kind: kindUnknown, variant: variantWitnessNoAcks}: {
		summary: "WHO received no acks for LASTED",
		advice:  eitherSideAdvice,
	},
	{kind: kindUnknown, variant: variantWitnessAccused}: {
		summary: "WHO lost contact with other members",
		advice:  eitherSideAdvice,
	},
	{kind: kindUDPBlocked, variant: variantWitnessLinks}: {
		summary: "Probes from WHO to PEERS succeeded over TCP but not over UDP",
		advice:  eitherEnd + advice.UDPBetweenMembers,
	},
	{kind: kindTCPBlocked, variant: variantWitnessLinks}: {
		summary: "TCP connections from WHO to PEERS failed, although probes kept succeeding",
		advice:  eitherEnd + advice.TCPBetweenMembers,
	},
	{kind: kindLoss, variant: variantWitnessLinks}: {
		summary: "Packets that WHO exchanged with PEERS were lost or delayed",
		advice:  eitherEnd + "Check the hosts for a high load, and the paths between them for packet loss.",
	},
}
