package memberlist

import "slices"

// What goes into the packets of a round of gossip, and to whom? The core names two lists of nodes: those on the rings for
// news about members, and those whose turn it is for broadcasts of the program. Messages are taken from their queues
// when the first packet for a node can leave, so that few grow old behind a transport that blocks.

// share is what a node gets of the broadcasts of the program.
type share struct {
	withNews bool    // news about members comes first in the packet
	heldBack bool    // news that was held back is sent before, if there are broadcasts: they may speak of a member that it brings
	others   []*Node // the rest of the round, for which the program is asked only if it has something for this node
}

// gossip makes a gossip round, in one batch if the transport can do that. While the program has broadcasts, a little news goes
// in their packets, as in hashicorp/memberlist. On the rings it would double the number of packets.
func (o *outbound) gossip(news, shares []*Node, heldBack bool) {
	s := o.takeBatching()
	defer o.giveScratch(s)
	together := len(news) > 0 && len(shares) > 0 && o.users.talks.Load() && o.broadcasts.fitsInto(o.wire.gossipSpace()/2) &&
		o.config.RetransmitMult > 1 // a single copy gets further on a ring
	if o.queues[urgentGossip] != nil { // behind the news, the order of the rings would decide who gets the first copy
		o.shareWith(s, shares, share{withNews: together, heldBack: heldBack})
		shares = nil
	}
	for _, n := range news {
		if together || o.broadcasts.NumQueued() == 0 {
			break
		}
		o.send(s, &outPacket{to: toNode(n), urgent: urgentGossip})
	}
	o.shareWith(s, shares, share{withNews: together, heldBack: heldBack})
}

// shareWith sends broadcasts of the program to some nodes. A program that has nothing is asked once a round. It is asked in the
// order of the nodes: the first ones have waited longest, and should get the last copies.
func (o *outbound) shareWith(s *packetScratch, nodes []*Node, each share) {
	q := o.queues[urgentGossip]
	for i, n := range nodes {
		to, sh := toNode(n), each
		if q == nil {
			if s.what = gossipPacket; !o.sendShare(s, to, &sh) {
				return
			}
			continue
		}
		p := outPacket{to: to, urgent: urgentGossip, share: &sh}
		if !sh.withNews && q.length(to) == 0 {
			p.share.others = slices.Clone(nodes[i+1:])
			o.send(s, &p)
			return
		}
		o.send(s, &p)
	}
}

// sendShare sends a share, and reports whether there was anything in it.
func (o *outbound) sendShare(s *packetScratch, to destination, sh *share) bool {
	s.clearMessages()
	space, used := o.wire.gossipSpace(), 0
	if sh.withNews {
		s.messages, used = o.broadcasts.drawInto(s.messages, compoundOverhead, space)
	}
	msgs := o.users.forNode(space, used, o.wire.longestMessage())
	if len(msgs) == 0 && used == 0 {
		return false
	}
	if sh.heldBack && !sh.withNews {
		o.sendNews(s, to)
		s.clearMessages()
	}
	rest := s.addUsers(msgs, space-used)
	o.shareWith(s, sh.others, share{heldBack: sh.heldBack})
	o.sendGossip(s, to)
	if len(rest) > 0 {
		o.sendBurst(s, to, rest)
	}
	return true
}

// sendBurst sends what did not fit into the first packet of a share. Each further packet goes to the next member. If all
// went to one, and nobody passes them on, some members would hear the whole burst and the others nothing.
func (o *outbound) sendBurst(s *packetScratch, first destination, msgs [][]byte) {
	var next []*Node
	burst, q := max(o.config.GossipBurst, 1), o.queues[urgentGossip]
	o.engine.read(func(c *core, now instant) {
		next = c.sharersAfter(now, first.name, min(burst, len(msgs)), int(o.users.copies.Load()))
	})
	for i := 0; len(msgs) > 0; i++ {
		to := first
		if len(next) > 0 {
			to = toNode(next[i%len(next)])
		}
		s.clearMessages()
		msgs = s.addUsers(msgs, o.wire.gossipSpace())
		switch {
		case q == nil:
			o.sendGossip(s, to)
		case to.name == first.name, q.length(to) >= min(burst, o.config.HandoffQueueDepth/2): // it would grow old there
			o.sendGossip(s, first)
		default:
			o.send(s, &outPacket{to: to, urgent: urgentGossip, parts: s.messages})
		}
	}
}

// addUsers adds those broadcasts of the program that fit into a packet, and returns the others. One that is too long
// for any packet is sent alone.
func (s *packetScratch) addUsers(msgs [][]byte, left int) (rest [][]byte) {
	s.user = s.user[:0]
	for len(msgs) > 0 && (left >= userOverhead+len(msgs[0]) || len(s.messages) == 0) {
		from := len(s.user)
		s.user = append(append(s.user, byte(userMsg)), msgs[0]...)
		s.messages = append(s.messages, s.user[from:len(s.user):len(s.user)])
		left -= userOverhead + len(msgs[0])
		msgs = msgs[1:]
	}
	return msgs
}

// sendNews sends a node the news about members, in as many packets as that needs, up to GossipBurst. News that is too
// long for a packet is sent in one of its own.
func (o *outbound) sendNews(s *packetScratch, to destination) {
	space := o.wire.gossipSpace()
	s.burst, s.begins = o.broadcasts.drawRound(s.burst[:0], s.begins[:0], compoundOverhead, space, max(o.config.GossipBurst, 1))
	for i, begin := range s.begins {
		end := len(s.burst)
		if i+1 < len(s.begins) {
			end = s.begins[i+1]
		}
		s.clearMessages()
		s.messages = append(s.messages, s.burst[begin:end]...)
		o.sendGossip(s, to)
	}
	o.sendAlone(s, to, space)
	clear(s.burst)
}
