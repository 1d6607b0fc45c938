package memberlist

import (
	"net"
	"net/netip"
	"time"
)

// sendKind is something that this node sends on its own account, besides its duties: not as an answer, and not from time to
// time.
type sendKind uint8

const (
	sendRetransmit          sendKind = iota // a repeated ping, or one that shows whether this node can hear
	sendIndirectProbe                       // ping requests to relays, and a ping on a stream
	sendAccusation                          // an accusation, which the others answer
	sendForwardedAccusation                 // an accusation of a node, for the node itself
	sendFinalProbe                          // a ping to a suspect
	sendAddressCheck                        // pings to an address that somebody claims
	sendIdentify                            // a full exchange, to find out which address a node has
	sendReconnectSync                       // a full exchange with a node that returned
	sendRecoverySync                        // a full exchange after a silence
	sendDirectLeave                         // a departure, for members that gossip may not reach
	numSendKinds
)

// rateLimit says how often an errand may be run. The zero value does not limit it.
type rateLimit struct {
	cost      int           // in packets, of the budget for times of overload
	burst     int           // how many may begin at the same time
	interval  time.Duration // after which there may be one more
	perSubnet bool          // atOnce and pause count for each network of nodes that never answered
}

// Prices are in packets. In times of overload a node has budgetPerInterval for each ProbeInterval, and may be in debt
// for maxDebtIntervals of them.
const (
	pingCost          = 1
	fanoutCost        = 10 // relays and a stream; an accusation, since others answer it
	budgetPerInterval = 64
	maxDebtIntervals  = 3
)

// massJoinCostFactor is the least factor of prices during a mass join, before the first ack is late.
const massJoinCostFactor = 16

// unverifiedBurst is how many nodes of one network that never answered may receive something at the same time.
const unverifiedBurst = 8

// limitFor returns the limit in a cluster of so many nodes.
func (lim *sendLimiter) limitFor(kind sendKind, clusterSize int) rateLimit {
	switch cfg := lim.cfg; kind {
	case sendRetransmit:
		return rateLimit{cost: pingCost}
	case sendIndirectProbe, sendAccusation, sendDirectLeave:
		return rateLimit{cost: fanoutCost}
	case sendForwardedAccusation:
		return rateLimit{cost: fanoutCost, burst: unverifiedBurst, interval: accusationForwardInterval(cfg), perSubnet: true}
	case sendFinalProbe: // each is some packets and a stream, so the pause is long
		return rateLimit{cost: pingCost, burst: unverifiedBurst, interval: mulDuration(cfg.ackTimeout(), 16), perSubnet: true}
	case sendAddressCheck:
		return rateLimit{burst: unverifiedBurst, interval: cfg.addressCheckTimeout(), perSubnet: true}
	case sendIdentify:
		return rateLimit{burst: 64, interval: accusationForwardInterval(cfg)}
	case sendReconnectSync:
		return rateLimit{burst: maxSizeAllSync, interval: accusationForwardInterval(cfg)}
	case sendRecoverySync:
		return rateLimit{burst: 2, interval: scalePushPullInterval(max(cfg.PushPullInterval, 30*time.Second), clusterSize)}
	}
	return rateLimit{}
}

func (cfg *Config) addressCheckTimeout() time.Duration { return 4 * cfg.ackTimeout() }

// sendLimiter decides when this node may run an errand. There are three reasons to wait:
//
//   - Messages can claim any address, and one packet can contain thousands of them. So an attacker could direct all the
//     traffic that they cause to a third party. A network in which nobody has answered yet gets little.
//   - One event can be a reason for many exchanges.
//   - A node that misses answers asks more. If answers are late because everybody has too much to do, this adds to the
//     load, and the overload stays when its cause has gone (Bronson et al., "Metastable failures in distributed systems",
//     2021). So all of this is paid from one budget, which does not grow with the need. Whoever sees that answers or its
//     own timers are late pays more for each packet, and gossips in longer intervals.
type sendLimiter struct {
	*coreContext
	cluster *clusterConditions
	health  *localHealth

	debtClearsAt instant                     // when everything bought so far will be paid
	refilledAt   [numSendKinds]instant       // when all that was used up is free again
	subnets      [numSendKinds]*subnetCounts // of strangers; nil until one is limited
}

// subnetCounts counts the strangers of each network that received something since a time.
type subnetCounts struct {
	startedAt instant
	counts    map[netip.Prefix]int
}

// reserveFor returns now if this node may run an errand now, and counts it. Otherwise it returns when to ask again, and
// counts nothing. stranger is the address of the node if that never answered, or nil. factor raises the prices.
func (lim *sendLimiter) reserveFor(now instant, kind sendKind, unverifiedIP net.IP, clusterSize, costFactor int) instant {
	l, at := lim.limitFor(kind, clusterSize), now
	var subnet netip.Prefix
	if l.perSubnet && unverifiedIP != nil {
		subnet = subnetOfIP(unverifiedIP) // invalid for addresses of this machine, which have no limit
	}
	if subnet.IsValid() {
		at = lim.subnetAvailableAt(now, kind, l, subnet)
	}
	refilledAt := max(lim.refilledAt[kind], now).add(l.interval)
	if l.burst > 0 && !l.perSubnet {
		at = max(at, refilledAt.add(-mulDuration(l.interval, l.burst)))
	}
	interval := max(lim.cfg.ProbeInterval, 100*time.Millisecond)
	debtClearsAt := max(lim.debtClearsAt, now)
	if l.cost > 0 && costFactor > 1 {
		cost := mulDuration(interval/budgetPerInterval, costFactor*l.cost)
		at = max(at, debtClearsAt.add(-max(mulDuration(interval, maxDebtIntervals)-cost, 0))) // a high price can be paid without a debt
		debtClearsAt = debtClearsAt.add(cost)
	}
	if at > now {
		return at
	}
	lim.refilledAt[kind], lim.debtClearsAt = refilledAt, debtClearsAt
	if subnet.IsValid() {
		lim.subnets[kind].counts[subnet]++
	}
	return now
}

// subnetAvailableAt returns when one more stranger of a network may receive something.
func (lim *sendLimiter) subnetAvailableAt(now instant, kind sendKind, l rateLimit, subnet netip.Prefix) instant {
	n := lim.subnets[kind]
	if n == nil || now.sub(n.startedAt) >= l.interval {
		n = &subnetCounts{startedAt: now, counts: make(map[netip.Prefix]int)}
		lim.subnets[kind] = n
	}
	if n.counts[subnet] >= l.burst {
		return min(n.startedAt.add(l.interval), now.add(lim.cfg.ackTimeout())) // an answer makes room earlier
	}
	return now
}

// creditSubnet is called when a stranger has answered, so that its network does contain nodes. It allows unverifiedBurst
// more nodes there. So if many nodes start at once, none of them waits long.
func (lim *sendLimiter) creditSubnet(kind sendKind, ip net.IP) {
	if n, subnet := lim.subnets[kind], subnetOfIP(ip); n != nil {
		if _, counted := n.counts[subnet]; counted {
			n.counts[subnet] -= unverifiedBurst
		}
	}
}

// reserve is reserve for an errand to a member, or to nobody in particular. Prices rise with the health score
// too, since no answer is in time to be noticed as late if the overload is great.
func (lim *sendLimiter) reserve(now instant, kind sendKind, to *member) instant {
	var unverifiedIP net.IP
	if to != nil && !to.isVerified() {
		unverifiedIP = to.node.Addr
	}
	factor := lim.health.costFactor(now)
	if lim.cluster.inMassJoin(now) {
		factor = max(factor, massJoinCostFactor)
	}
	return lim.reserveFor(now, kind, unverifiedIP, lim.table.clusterSize(), factor)
}

// allow reports whether this node may run an errand now, and counts it.
func (lim *sendLimiter) allow(now instant, kind sendKind, to *member) bool {
	return lim.reserve(now, kind, to) <= now
}

// verifiedSubnets are the networks in which a member has answered. There can be thousands of lookups at a time, so
// the member table is searched only from time to time.
type verifiedSubnets struct {
	builtAt instant
	subnets map[netip.Prefix]bool
}

// inVerifiedSubnet reports whether a member of the network of an address has answered.
func (ms *membership) inVerifiedSubnet(now instant, ip net.IP) bool {
	cache := &ms.verifiedSubnets
	if cache.subnets == nil || now.sub(cache.builtAt) >= ms.cfg.ackTimeout()/2 {
		cache.builtAt, cache.subnets = now, make(map[netip.Prefix]bool)
		for _, m := range ms.table.order {
			if m == ms.self || m.isVerified() {
				cache.subnets[subnetOfIP(m.node.Addr)] = true
			}
		}
	}
	return cache.subnets[subnetOfIP(ip)]
}

// subnetOfIP returns the network of an address in the form in which nodes announce it.
func subnetOfIP(ip net.IP) netip.Prefix { return subnetOf(addrPortOf(ip, 0).Addr()) }
