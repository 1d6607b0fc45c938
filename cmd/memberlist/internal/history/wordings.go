package history

// This file has the summary and the advice for each cause.

import "github.com/memberlist/memberlist/cmd/memberlist/internal/advice"

const (
	crashAdvice   = "Check the application's log for a crash and the kernel log for an out-of-memory kill."
	endedAdvice   = crashAdvice + " Then restart {it|them} if needed. If {it is|they are} still running, a firewall rejects {its port|their ports}."
	removedAdvice = "No action is needed, because {it is no longer a member|they are no longer members}."

	movedSummary = "WHO moved to {a new address|new addresses}WHERE"
)

// The advice for what is inferred from missing responses. Several causes fit each observation, so
// the likeliest comes first.
const (
	networkAdvice = "Check the network interface, switch port, routes and firewall of {its host|their hosts}, " +
		"and {its log|their logs} for errors in sending."
	eitherSideAdvice = "One journal does not show whether the network failed, or the other members were down or stalled. " +
		"Forward the port of another member, and run this command there."
	eitherEnd = "The fault may be at either end. "
)

// The sentences about rejected certificates.
const (
	rejectedSummary  = "The {certificate|certificates} of WHO {was|were} rejected by PEERS"
	rejectingSummary = "WHO rejected the certificate of PEERS"

	undecidedAdvice = advice.UnknownSide + ": a certificate may be revoked or invalid, or a rejecting node may have a wrong CA file or clock. " +
		"Read the reason in the log of a rejecting node before you change anything."
	rejectionsEndedAdvice = "The rejections have ended, so no action is needed. The logs of the rejecting nodes have the reason."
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
	{kindLeft, variantNone}: {
		"WHO left the cluster gracefully",
		"No action is needed: the application called Leave."},
	{kindMoved, variantNone}: {
		"WHO restarted at {a new address|new addresses}WHERE",
		"This is normal when hosts or containers are replaced. If it was not planned, find out why the old {process|processes} exited."},
	{kindMoved, variantRan}: {
		movedSummary,
		"This is normal when hosts or containers are replaced, or when a host's address changes."},
	{kindMoved, variantTakeover}: {
		movedSummary,
		"This is normal when a process is replaced, as in a start-first update. If it was not planned, find out why the old " +
			"{process|processes} stopped responding, and run doctor to check for a duplicate name."},
	{kindMoved, variantHandover}: {
		movedSummary,
		"No action is needed: the old {process|processes} called Leave after the new {one|ones} had started."},
	{kindMoved, variantPendingTakeover}: {
		"WHO {is|are} probably moving to {a new address|new addresses}WHERE: {a second process has its name|other processes have their names}, " +
			"and the old {one does|ones do} not respond",
		"This is normal in a start-first update. Run this command again in a few seconds."},
	{kindCertificate, variantNone}:           {rejectedSummary, undecidedAdvice},
	{kindCertificate, variantRejecting}:      {rejectingSummary, undecidedAdvice},
	{kindCertificate, variantBadCertificate}: {rejectedSummary, advice.BadCertificate},
	{kindCertificate, variantBadVerifier}:    {rejectingSummary, advice.BadVerifier},
	{kindCertificate, variantWasRejected}:    {rejectedSummary, rejectionsEndedAdvice},
	{kindCertificate, variantWasRejecting}:   {rejectingSummary, rejectionsEndedAdvice},
	{kindRestarted, variantNone}: {
		"WHO restarted",
		"If this was not planned, check the application's log for a crash and the kernel log for an out-of-memory kill."},
	{kindRestarted, variantRefusing}: {
		"WHO refused connections and then rejoined, so {it has|they have} probably restarted",
		crashAdvice + " If the {process|processes} kept running, a firewall rejects {its port|their ports}."},
	{kindRestarted, variantReplaced}: {
		"WHO {was|were} replaced: {its address now belongs to another member|their addresses now belong to other members}",
		"If this restart under a new name was not planned, check the application's log for a crash and the kernel log for " +
			"an out-of-memory kill. If the old process is still running, it advertises a wrong address."},
	{kindEnded, variantNone}: {
		"WHO {is|are} STATE; {its host refuses|their hosts refuse} connections, so the {process has|processes have} probably exited",
		endedAdvice},
	{kindEnded, variantEarlier}: {
		"WHO {is|are} STATE; {its host|their hosts} refused connections at the time, so the {process|processes} had probably exited",
		endedAdvice},
	{kindFrozen, variantNone}: {
		"WHO stalled for LASTED: {its process|their processes} did not run",
		"Check whether the host was suspended, migrated or out of memory or CPU at that time, or whether the process was stopped."},
	{kindFrozen, variantHung}: {
		"WHO {is|are} STATE; {its host accepts|their hosts accept} connections, but the {process does|processes do} not respond",
		"Check whether the {process is|processes are} hung or stopped, and read {its log|their logs} before you restart {it|them}. " + advice.Loss},
	{kindFrozen, variantTakeover}: {
		movedSummary + "; the old {address accepts|addresses accept} connections, but the {process does|processes do} not respond",
		"Check whether the old {process is|processes are} hung or stopped, and end {it|them}, or two nodes may have one name."},
	{kindSlow, variantNone}: {
		"WHO stalled repeatedly, for LASTED in total",
		"The process probably gets too little CPU time. Raise the container's CPU limit, or move other work off the host."},
	{kindCutOff, variantNone}: {
		"WHO {was|were} isolated for LASTED: {its process was|their processes were} running, but no member responded to {it|them}",
		networkAdvice + " If they work, check whether the other members were down."},
	{kindOneWay, variantNone}: {
		"WHO received packets from other members, but got no response to {its|their} own for LASTED",
		"Check the firewall and routes from {its host|their hosts} to the other members, " +
			"and {its log|their logs} for errors in sending. " + advice.Loss},
	{kindSplit, variantNone}: {
		"The cluster was partitioned, with ONESIDE on one side and OTHERSIDE on the other",
		"Check the switches, routes and firewalls between the two sides."},
	{kindUDPBlocked, variantNone}: {
		"Probes to or from WHO succeeded over TCP but not over UDP", advice.UDPBetweenMembers},
	{kindUDPBlocked, variantLink}: {
		"Probes between WHO succeeded over TCP but not over UDP", advice.UDPBetweenMembers},
	{kindTCPBlocked, variantNone}: {
		"TCP connections to WHO failed, although {it|they} kept responding to probes", advice.TCPBetweenMembers},
	{kindTCPBlocked, variantLink}: {
		"TCP connections between WHO failed, although they kept responding to probes", advice.TCPBetweenMembers},
	{kindTCPBlocked, variantOutgoing}: {
		"TCP connections from WHO to other members failed, although probes kept succeeding", advice.TCPBetweenMembers},
	{kindLoss, variantNone}: {
		"Packets between WHO and other members were lost or delayed",
		"Check {its host|their hosts} for packet loss, a saturated network and a high load."},
	{kindLoss, variantLink}: {
		"Packets between WHO were lost or delayed",
		"Check their hosts for a high load, and the path between them for packet loss."},
	{kindUnknown, variantUnreachable}: {
		"WHO {is|are} STATE and unreachable from this host",
		"Check whether {its host is|their hosts are} running, and then the firewalls and routes on the way to {it|them}."},
	{kindUnknown, variantSharedAddress}: {
		"WHO stopped responding to probes at {an address|addresses} that another running member advertises too",
		"Set Config.AdvertiseAddr and AdvertisePort on WHO to {an address of its own|addresses of their own}."},
	{kindUnknown, variantLocalAddress}: {
		"WHO {advertises|advertise} ADDRS, which other hosts cannot reach",
		advice.LocalAddress("WHO") + " If all members are meant to run on one host, check whether {it is|they are} running."},
	{kindUnknown, variantNoJournal}: {
		"WHO stopped responding to probes, and {has|have} no journal for that time",
		"The cause is unknown; check the host's logs. A journal survives a restart only with Config.PeersFile, and hashicorp/memberlist does not keep one."},
	{kindUnknown, variantUnsaved}: {
		"WHO stopped responding to probes, and {has|have} restarted since",
		"The cause is unknown; check the host's logs. The saved journal does not show it, but a process that is killed loses its latest entries."},
	{kindUnknown, variantJournalUnavailable}: {
		"WHO stopped responding to probes, and {its journal was|their journals were} not available",
		"The cause is unknown. Check the host's logs, or run this command again with {its name|their names} when {it responds|they respond}."},
	{kindUnknown, variantTooEarly}: {
		"WHO {is|are} STATE to other members, but responded to this query",
		"It is too early to name a cause. Run this command again in a few seconds."},
	{kindUnknown, variantNoAcks}: {
		"WHO received no acks for LASTED",
		"The journals do not show why. Check the network of {its host|their hosts}; if the incident is open, run this command again in a few seconds."},
	{kindUnknown, variantIntermittent}: {
		"WHO responded to probes only intermittently",
		"Without {its journal|their journals}, packet loss and a lack of CPU time look the same. Check {its host|their hosts} for both."},
	{kindUnknown, variantRan}: {
		"WHO stopped responding to probes, but {its own journal shows|their own journals show} no cause",
		"Check the host's logs and network. A host that is suspended together with its clock does not record a stall."},
	{kindUnknown, variantFalsePositive}: {
		"WHO declared PEERS dead, but the rest of the cluster did not",
		networkAdvice},
	{kindUnknown, variantOutOfReach}: {
		"As seen from PEERS, WHO stopped responding",
		"In one journal, a crash, a stall and a network fault on either side can look the same. " +
			"If {it is|one of them is} running, forward its port and run this command there. Otherwise check {its log|their logs}."},
	{kindUnknown, variantWitnessNoAcks}:  {"WHO received no acks for LASTED", eitherSideAdvice},
	{kindUnknown, variantWitnessAccused}: {"WHO lost contact with other members", eitherSideAdvice},

	{kindUDPBlocked, variantWitnessLinks}: {"Probes from WHO to PEERS succeeded over TCP but not over UDP", eitherEnd + advice.UDPBetweenMembers},
	{kindTCPBlocked, variantWitnessLinks}: {"TCP connections from WHO to PEERS failed, although probes kept succeeding", eitherEnd + advice.TCPBetweenMembers},
	{kindLoss, variantWitnessLinks}: {
		"Packets that WHO exchanged with PEERS were lost or delayed",
		eitherEnd + "Check the hosts for a high load, and the paths between them for packet loss."},
}
