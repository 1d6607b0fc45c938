package memberlist

import (
	"net"
	"net/netip"
	"time"
)

// errand is something that this node sends on its own account, besides its duties: not as an answer, and not from time to
// time.
type errand uint8

const (
	pingAgain    errand = iota // a repeated ping, or one that shows whether this node can hear
	askOthers                  // ping requests to relays, and a ping on a stream
	accuseMember               // an accusation, which the others answer
	warnAccused                // an accusation of a node, for the node itself
	lastQuestion               // a ping to a suspect
	checkAddress               // pings to an address that somebody claims
	askAddress                 // a full exchange, to find out which address a node has
	visitLost                  // a full exchange with a node that returned
	visitAnybody               // a full exchange after a silence
	tellLeft                   // a departure, for members that gossip may not reach
	errands
)

// limit says how often an errand may be run. The zero value does not limit it.
type limit struct {
	price      int           // in packets, of the budget for times of overload
	atOnce     int           // how many may begin at the same time
	pause      time.Duration // after which there may be one more
	perNetwork bool          // atOnce and pause count for each network of nodes that never answered
}

// Prices are in packets. In times of overload a node has packetsInInterval for each ProbeInterval, and may be in debt
// for maxDebt of them.
const (
	pingPrice         = 1
	widePrice         = 10 // relays and a stream; an accusation, since others answer it
	packetsInInterval = 64
	maxDebt           = 3
)

// priceWhenManyJoin is the least factor of prices during a mass join, before the first ack is late.
const priceWhenManyJoin = 16

// strangersAtOnce is how many nodes of one network that never answered may receive something at the same time.
const strangersAtOnce = 8

// limitOf returns the limit in a cluster of so many nodes.
func (lim *limiter) limitOf(what errand, nodes int) limit {
	switch cfg := lim.cfg; what {
	case pingAgain:
		return limit{price: pingPrice}
	case askOthers, accuseMember, tellLeft:
		return limit{price: widePrice}
	case warnAccused:
		return limit{price: widePrice, atOnce: strangersAtOnce, pause: warningInterval(cfg), perNetwork: true}
	case lastQuestion: // each is some packets and a stream, so the pause is long
		return limit{price: pingPrice, atOnce: strangersAtOnce, pause: times(cfg.answerTime(), 16), perNetwork: true}
	case checkAddress:
		return limit{atOnce: strangersAtOnce, pause: cfg.longestCheck(), perNetwork: true}
	case askAddress:
		return limit{atOnce: 64, pause: warningInterval(cfg)}
	case visitLost:
		return limit{atOnce: reunionOfAll, pause: warningInterval(cfg)}
	case visitAnybody:
		return limit{atOnce: 2, pause: pushPullWait(max(cfg.PushPullInterval, 30*time.Second), nodes)}
	}
	return limit{}
}

func (cfg *Config) longestCheck() time.Duration { return 4 * cfg.answerTime() }

// limiter decides when this node may run an errand. There are three reasons to wait:
//
//   - Messages can claim any address, and one packet can contain thousands of them. So an attacker could direct all the
//     traffic that they cause to a third party. A network in which nobody has answered yet gets little.
//   - One event can be a reason for many exchanges.
//   - A node that misses answers asks more. If answers are late because everybody has too much to do, this adds to the
//     load, and the overload stays when its cause has gone (Bronson et al., "Metastable failures in distributed systems",
//     2021). So all of this is paid from one budget, which does not grow with the need. Whoever sees that answers or its
//     own timers are late pays more for each packet, and gossips in longer intervals.
type limiter struct {
	*coreContext
	cluster *clusterConditions
	health  *localHealth

	paid     instant            // when everything bought so far will be paid
	again    [errands]instant   // when all that was used up is free again
	networks [errands]*networks // of strangers; nil until one is limited
}

// networks counts the strangers of each network that received something since a time.
type networks struct {
	since instant
	taken map[netip.Prefix]int
}

// reserve returns now if this node may run an errand now, and counts it. Otherwise it returns when to ask again, and
// counts nothing. stranger is the address of the node if that never answered, or nil. factor raises the prices.
func (lim *limiter) reserve(now instant, what errand, stranger net.IP, nodes, factor int) instant {
	l, at := lim.limitOf(what, nodes), now
	var network netip.Prefix
	if l.perNetwork && stranger != nil {
		network = networkOfIP(stranger) // invalid for addresses of this machine, which have no limit
	}
	if network.IsValid() {
		at = lim.networkFree(now, what, l, network)
	}
	free := max(lim.again[what], now).add(l.pause)
	if l.atOnce > 0 && !l.perNetwork {
		at = max(at, free.add(-times(l.pause, l.atOnce)))
	}
	interval := max(lim.cfg.ProbeInterval, 100*time.Millisecond)
	paid := max(lim.paid, now)
	if l.price > 0 && factor > 1 {
		cost := times(interval/packetsInInterval, factor*l.price)
		at = max(at, paid.add(-max(times(interval, maxDebt)-cost, 0))) // a high price can be paid without a debt
		paid = paid.add(cost)
	}
	if at > now {
		return at
	}
	lim.again[what], lim.paid = free, paid
	if network.IsValid() {
		lim.networks[what].taken[network]++
	}
	return now
}

// networkFree returns when one more stranger of a network may receive something.
func (lim *limiter) networkFree(now instant, what errand, l limit, network netip.Prefix) instant {
	n := lim.networks[what]
	if n == nil || now.sub(n.since) >= l.pause {
		n = &networks{since: now, taken: make(map[netip.Prefix]int)}
		lim.networks[what] = n
	}
	if n.taken[network] >= l.atOnce {
		return min(n.since.add(l.pause), now.add(lim.cfg.answerTime())) // an answer makes room earlier
	}
	return now
}

// answered is called when a stranger has answered, so that its network does contain nodes. It allows strangersAtOnce
// more nodes there. So if many nodes start at once, none of them waits long.
func (lim *limiter) answered(what errand, ip net.IP) {
	if n, network := lim.networks[what], networkOfIP(ip); n != nil {
		if _, counted := n.taken[network]; counted {
			n.taken[network] -= strangersAtOnce
		}
	}
}

// freeAt is reserve for an errand to a member, or to nobody in particular. Prices rise with the health score
// too, since no answer is in time to be noticed as late if the overload is great.
func (lim *limiter) freeAt(now instant, what errand, to *member) instant {
	var stranger net.IP
	if to != nil && !to.hasAnswered() {
		stranger = to.node.Addr
	}
	factor := lim.health.costFactor(now)
	if lim.cluster.manyJoin(now) {
		factor = max(factor, priceWhenManyJoin)
	}
	return lim.reserve(now, what, stranger, lim.table.clusterSize(), factor)
}

// may reports whether this node may run an errand now, and counts it.
func (lim *limiter) may(now instant, what errand, to *member) bool {
	return lim.freeAt(now, what, to) <= now
}

// inhabitedNetworks are the networks in which a member has answered. There can be thousands of lookups at a time, so
// the member table is searched only from time to time.
type inhabitedNetworks struct {
	since    instant
	networks map[netip.Prefix]bool
}

// isInhabited reports whether a member of the network of an address has answered.
func (r *roster) isInhabited(now instant, ip net.IP) bool {
	i := &r.inhabited
	if i.networks == nil || now.sub(i.since) >= r.cfg.answerTime()/2 {
		i.since, i.networks = now, make(map[netip.Prefix]bool)
		for _, m := range r.table.order {
			if m == r.self || m.hasAnswered() {
				i.networks[networkOfIP(m.node.Addr)] = true
			}
		}
	}
	return i.networks[networkOfIP(ip)]
}

// networkOfIP returns the network of an address in the form in which nodes announce it.
func networkOfIP(ip net.IP) netip.Prefix { return networkOf(addrPortOf(ip, 0).Addr()) }
