package history

// This file finds the outages that belong to a partition, and its two sides.

import "slices"

// extendPartitions attributes an isolation to a partition that coincides with it, because members
// on a small side may receive no acks at all. It does the same for an apparent restart of a member
// that had already declared the other side dead, and for a process that lost its name although it
// kept running.
func (ev *evidence) extendPartitions(outages []*outage) {
	splits := slices.DeleteFunc(slices.Clone(outages), func(o *outage) bool { return o.kind != kindSplit })
	for _, o := range outages {
		for _, split := range splits {
			c := cause{kind: kindSplit, from: o.suspectedAt, to: o.rejoinedAt}
			switch {
			case !ev.beganWith(o, split):
			case o.variant == variantTakeover && ev.member(o.name).formerProcessRanSince(o.formerAddr, o.onsetAt):
				c.peers = ev.reportersOf(o)
				c.to = split.to // the takeover ended the outage, but not the partition
				o.cause = c
			case !ev.lastedAsLongAs(o, split) && !ev.exitedDuring(o, split):
			case o.kind == kindCutOff, o.variant == variantRan:
				c.peers = ev.reportersOf(o)
				o.cause = c
			case o.kind == kindRestarted && slices.Contains(split.peers, o.name):
				o.cause = c
			}
		}
	}
}

// reportersOf returns the members that recorded the death in an outage or, if the member is still
// suspect, the suspicion. In a partition, they are on the other side. Members that recorded a leave
// do not count, because a leave reaches only the member's own side.
func (ev *evidence) reportersOf(o *outage) (names []string) {
	entries := o.entries
	if o.phase != phaseSuspect {
		entries = ev.reportNear(o.name, o.declaredAt).entries
	}
	for _, e := range entries {
		if e.isAccusation() {
			names = append(names, e.observer.name)
		}
	}
	return names
}

// beganWith reports whether an outage began with a partition. It may appear to begin later, because
// the other side does not probe all members immediately.
func (ev *evidence) beganWith(o, split *outage) bool {
	return split.onsetAt < o.onsetAt+ev.intervals(splitLeadIntervals) &&
		min(o.onsetAt, o.from) < split.onsetAt+ev.intervals(splitLagIntervals)
}

// lastedAsLongAs reports whether two outages are both still open, or are known to have ended
// together.
func (ev *evidence) lastedAsLongAs(a, b *outage) bool {
	if a.rejoinedAt == never || b.rejoinedAt == never {
		return a.phase != phaseRejoined && b.phase != phaseRejoined
	}
	return (a.rejoinedAt - b.rejoinedAt).Abs() <= ev.intervals(splitHealingIntervals)
}

// exitedDuring reports whether the member's process may have exited before a partition ended, so
// that the member's later return does not show when its own fault ended.
func (ev *evidence) exitedDuring(o, split *outage) bool {
	return ev.member(o.name).runUntil(o.declaredAt) < split.rejoinedAt && split.rejoinedAt < o.rejoinedAt
}

// sides returns the two sides of a partition. A member and those that declared it dead are on
// opposite sides. Such pairs can contradict each other, as when a cluster has split into three
// parts, so each member is placed opposite most of the members with which it lost contact.
func sides(group []*outage) (one, other []string) {
	first := group[0].name
	lost := make(map[string][]string) // the members with which each member lost contact
	for _, o := range group {
		for _, peer := range o.peers {
			// A node can reject its own certificate, but no move would separate it from itself.
			if peer != o.name && !slices.Contains(lost[o.name], peer) {
				lost[o.name] = append(lost[o.name], peer)
				lost[peer] = append(lost[peer], o.name)
			}
		}
	}
	side := map[string]int{first: 1} // 1 or -1
	for queue := []string{first}; len(queue) > 0; queue = queue[1:] {
		for _, peer := range lost[queue[0]] {
			if side[peer] == 0 {
				side[peer] = -side[queue[0]]
				queue = append(queue, peer)
			}
		}
	}
	names := sortedKeys(side)
	isMisplaced := func(name string) bool {
		balance := 0
		for _, peer := range lost[name] {
			balance += side[peer] * side[name]
		}
		return balance > 0
	}
	// Each move separates more pairs than it joins, so the loop ends.
	for i := slices.IndexFunc(names, isMisplaced); i >= 0; i = slices.IndexFunc(names, isMisplaced) {
		side[names[i]] *= -1
	}
	for _, name := range names {
		if side[name] == side[first] {
			one = append(one, name)
		} else {
			other = append(other, name)
		}
	}
	return one, other
}
