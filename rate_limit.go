package memberlist

// This file implements rate limits and overload control for triggered sends, the traffic that a
// node initiates in reaction to an event (see sendKind). Neither SWIM nor Lifeguard has such
// limits. They keep forged messages from directing traffic at a third party, and keep retries from
// sustaining an overload; see sendLimiter.

import (
	"net"
	"net/netip"
	"time"
)

// sendLimiter decides when the local node may make a triggered send. There are three reasons to
// delay one:
//
//   - A message can claim any address, and one packet can contain thousands of messages, so an
//     attacker could direct all the resulting traffic at a third party. A subnet from which no node
//     has acked yet therefore receives little traffic.
//   - A single event can trigger many state exchanges.
//   - A node that misses acks sends more probes. If the acks are late because all nodes are
//     overloaded, the probes add to the load, and the overload outlasts its cause (Bronson et al.,
//     "Metastable failures in distributed systems", 2021). All such sends therefore draw on one
//     budget, which does not grow with demand. A node that observes late or missing acks pays
//     more for each packet, and gossips less often.
//
// Cheap sends can use up that budget forever, so it may postpone the steps of a detection only for
// a limited time; see starvationDeadline and suspicions.reserveAttempt.
type sendLimiter struct {
	*coreContext
	cluster *clusterConditions
	health  *localHealth

	debtClearsAt instant                     // when the budget will have paid for all sends so far
	refilledAt   [numSendKinds]instant       // when each kind's full burst is available again
	deniedSince  [numSendKinds]instant       // each kind's first denial since its last send, or 0
	subnets      [numSendKinds]*subnetCounts // sends to unverified nodes; nil until first needed
}

// allow reports whether the limits allow a send of the given kind now, and if so, counts the send.
// to is the recipient, or nil if there is no particular one.
func (lim *sendLimiter) allow(now instant, kind sendKind, to *member) bool {
	return lim.reserve(now, kind, to) <= now
}

// reserve calls reserveFor with the current cluster size and cost factor, for a send to a member
// or, if to is nil, to no particular recipient. Costs also rise with the health score, because
// under severe overload no ack arrives soon enough even to be counted as late.
func (lim *sendLimiter) reserve(now instant, kind sendKind, to *member) instant {
	factor := lim.health.costFactor(now)
	if lim.cluster.inMassJoin(now) {
		factor = max(factor, massJoinCostFactor)
	}
	return lim.reserveFor(now, kind, unverifiedIPOf(to), lim.table.clusterSize(), factor)
}

// reserveOutsideBudget is like reserve, but the send is free even during overload.
func (lim *sendLimiter) reserveOutsideBudget(now instant, kind sendKind, to *member) instant {
	return lim.reserveFor(now, kind, unverifiedIPOf(to), lim.table.clusterSize(), 1)
}

// unverifiedIPOf returns the address of m if m has never acked, and nil if it has or if m is nil.
func unverifiedIPOf(m *member) net.IP {
	if m == nil || m.isVerified() {
		return nil
	}
	return m.node.Addr
}

// reserveFor counts a send of the given kind and returns now if the limits allow it. Otherwise it
// counts nothing and returns when to try again. unverifiedIP is the recipient's address if the
// recipient has never acked, and nil otherwise. costFactor multiplies the cost of the send.
func (lim *sendLimiter) reserveFor(
	now instant, kind sendKind, unverifiedIP net.IP, clusterSize, costFactor int,
) instant {
	l := lim.limitFor(kind, clusterSize)
	at := now
	var subnet netip.Prefix
	if l.perSubnet && unverifiedIP != nil {
		subnet = subnetOfIP(unverifiedIP) // invalid for loopback addresses, which have no limit
	}
	if subnet.IsValid() {
		at = lim.subnetAvailableAt(now, kind, l, subnet)
	}
	refilledAt := max(lim.refilledAt[kind], now).add(l.interval)
	if l.burst > 0 && !l.perSubnet {
		at = max(at, refilledAt.add(-mulDuration(l.interval, l.burst)))
	}
	var cost time.Duration
	if costFactor > 1 {
		cost = mulDuration(lim.budgetInterval()/budgetPerInterval, costFactor*l.cost)
	}
	if affordableAt := lim.affordableAt(cost); affordableAt > now {
		at = max(at, min(affordableAt, lim.starvationDeadline(now, kind)))
		cost = 0 // a starved send is free, or the debt would grow without limit
	}
	if at > now {
		return at
	}
	lim.deniedSince[kind] = 0
	lim.refilledAt[kind] = refilledAt
	if cost > 0 {
		lim.addDebt(now, cost)
	}
	if subnet.IsValid() {
		lim.subnets[kind].counts[subnet]++
	}
	return now
}

// budgetInterval returns the time in which the budget grows by budgetPerInterval packets.
func (lim *sendLimiter) budgetInterval() time.Duration {
	return max(lim.cfg.ProbeInterval, 100*time.Millisecond)
}

// affordableAt returns when the budget allows a send of the given cost. A send that costs more than
// the maximum debt is allowed once there is no debt.
func (lim *sendLimiter) affordableAt(cost time.Duration) instant {
	if cost == 0 {
		return 0
	}
	maxDebt := mulDuration(lim.budgetInterval(), maxDebtIntervals)
	return lim.debtClearsAt.add(-max(maxDebt-cost, 0))
}

// addDebt charges the budget for a send.
func (lim *sendLimiter) addDebt(now instant, cost time.Duration) {
	if now.sub(lim.debtClearsAt) > lim.starvationTimeout() {
		clear(lim.deniedSince[:]) // the denials belong to an earlier overload
	}
	lim.debtClearsAt = max(lim.debtClearsAt, now).add(cost)
}

// starvationDeadline records that the budget has denied a send, and returns when one send of that
// kind is allowed regardless of the budget. Only the steps that lead to a suspicion have such a
// deadline.
func (lim *sendLimiter) starvationDeadline(now instant, kind sendKind) instant {
	if kind != sendIndirectProbe && kind != sendAccusation {
		return never
	}
	if lim.deniedSince[kind] == 0 {
		lim.deniedSince[kind] = now
	}
	return lim.deniedSince[kind].add(lim.starvationTimeout())
}

// starvationTimeout returns how long the budget may deny a step of a detection: the time in which
// it pays for one accusation at the highest overload level, which is 20 probe intervals. In a larger
// cluster it is one interval per member, because these sends would sustain an overload if their
// total rate grew with the cluster.
func (lim *sendLimiter) starvationTimeout() time.Duration {
	const minIntervals = (fanoutCost << maxOverloadLevel) / budgetPerInterval
	return mulDuration(lim.budgetInterval(), max(minIntervals, lim.table.clusterSize()))
}

// subnetAvailableAt returns when the limit l allows the next send to an unverified node in subnet.
func (lim *sendLimiter) subnetAvailableAt(now instant, kind sendKind, l rateLimit, subnet netip.Prefix) instant {
	n := lim.subnets[kind]
	if n == nil || now.sub(n.startedAt) >= l.interval {
		n = &subnetCounts{startedAt: now, counts: make(map[netip.Prefix]int)}
		lim.subnets[kind] = n
	}
	if n.counts[subnet] >= l.burst {
		// Check again before the interval ends, because an ack frees capacity earlier.
		return min(n.startedAt.add(l.interval), now.add(lim.cfg.ackTimeout()))
	}
	return now
}

// creditSubnet allows unverifiedBurst more sends to the subnet of ip. It is called when an
// unverified node has acked, which proves that its subnet does contain nodes. As a result, no node
// waits long even if many start at the same time.
func (lim *sendLimiter) creditSubnet(kind sendKind, ip net.IP) {
	if n := lim.subnets[kind]; n != nil {
		subnet := subnetOfIP(ip)
		if _, counted := n.counts[subnet]; counted {
			n.counts[subnet] -= unverifiedBurst
		}
	}
}

// limitFor returns the rate limit for a kind of send in a cluster of the given size.
func (lim *sendLimiter) limitFor(kind sendKind, clusterSize int) rateLimit {
	switch cfg := lim.cfg; kind {
	case sendRetransmit:
		return rateLimit{cost: pingCost}
	case sendIndirectProbe, sendAccusation, sendDirectLeave:
		return rateLimit{cost: fanoutCost}
	case sendForwardedAccusation:
		return rateLimit{
			cost: fanoutCost, burst: unverifiedBurst, interval: accusationForwardInterval(cfg), perSubnet: true,
		}
	case sendProbeAttempt: // each takes several packets and a stream, hence the long interval
		return rateLimit{
			cost: attemptCost, burst: unverifiedBurst, interval: mulDuration(cfg.ackTimeout(), 16), perSubnet: true,
		}
	case sendAddressCheck:
		return rateLimit{burst: unverifiedBurst, interval: cfg.addressCheckTimeout(), perSubnet: true}
	case sendIdentify:
		return rateLimit{burst: 64, interval: accusationForwardInterval(cfg)}
	case sendReconnectSync:
		return rateLimit{burst: maxCarryBurst, interval: accusationForwardInterval(cfg)}
	case sendRecoverySync:
		return rateLimit{
			burst: 2, interval: scalePushPullInterval(max(cfg.PushPullInterval, 30*time.Second), clusterSize),
		}
	}
	return rateLimit{}
}

// sendKind identifies a kind of triggered send: traffic that the local node initiates in reaction
// to an event, as opposed to a reply or a periodic task.
type sendKind uint8

const (
	sendRetransmit          sendKind = iota // a retransmitted ping
	sendIndirectProbe                       // ping-reqs to relays, and the TCP fallback ping
	sendAccusation                          // an accusation, to which other nodes react
	sendForwardedAccusation                 // an accusation sent to the accused node itself
	sendProbeAttempt                        // an attempt of a final probe, or the retry of a round
	sendAddressCheck                        // pings to an address that a message claims
	sendIdentify                            // a push/pull to find out a node's own address
	sendReconnectSync                       // a carrier's exchanges with a returned node
	sendRecoverySync                        // a push/pull after a period without acks
	sendDirectLeave                         // a leave message for members that gossip may miss
	numSendKinds
)

// rateLimit limits how often a kind of send may occur. The zero value imposes no limit.
type rateLimit struct {
	cost      int           // packets charged to the budget during overload
	burst     int           // number of sends that may start at the same time
	interval  time.Duration // time after which another send is allowed
	perSubnet bool          // burst and interval apply to each subnet of unverified nodes
}

// Costs are measured in packets. During overload, a node has a budget of budgetPerInterval packets
// per ProbeInterval, and may run up a debt of maxDebtIntervals such budgets.
const (
	pingCost          = 1
	attemptCost       = 1 + numSelfChecks // the pings of prober.retryProbe
	fanoutCost        = 10                // ping-reqs plus a stream, or an accusation that other nodes react to
	budgetPerInterval = 64
	maxDebtIntervals  = 3
)

// massJoinCostFactor is the minimum cost factor during a mass join. It applies even before the
// first ack is late.
const massJoinCostFactor = 16

// unverifiedBurst is the number of unverified nodes in one subnet that may receive a triggered send
// at the same time.
const unverifiedBurst = 8
