package memberlist

// standing is what this node thinks of a member. Those between the first and the last end by themselves, after the
// shortest time of a suspicion.
type standing uint8

const (
	trusted  standing = iota // it is in good standing: its accusations of others count
	newcomer                 // it has just joined
	returned                 // it has just refuted or returned: it may have been cut off, and wrong about the others
	cleared                  // it has just answered a last question: suspicions of this incarnation are out of date
	moved                    // it is another process than before: suspicions and deaths of the former one do not concern it
	accused                  // it is suspect
)

// timedStanding is a standing with its end.
type timedStanding struct {
	standing   // the last one counts: transition sets returned, and its callers say more
	until      instant
	ignoreUpTo uint32 // accusations up to this incarnation are out of date
}

// standing returns what this node thinks of m now.
func (r *roster) standing(now instant, m *member) standing {
	switch state := m.detectorView(); {
	case state.suspicion != nil:
		return accused
	case now < state.standing.until:
		return state.standing.standing
	case now.sub(m.knownSince()) < r.shortestSuspicion():
		return newcomer
	}
	return trusted
}

// setStanding changes what this node thinks of m. Accusations up to an incarnation are out of date.
func (r *roster) setStanding(now instant, m *member, is standing, ignoreUpTo uint32) {
	m.detectorState().standing = timedStanding{is, now.add(r.shortestSuspicion()), ignoreUpTo}
}

// isExcused reports whether an accusation of m is out of date, because m has been cleared or has moved.
func (m *member) isExcused(now instant, is standing, incarnation uint32) bool {
	s := m.detectorView().standing
	return !m.gone() && s.standing == is && now < s.until && incarnation <= s.ignoreUpTo
}

// untrusted reports whether an accusation does not count, and is only forwarded to the accused: the accuser is gone, or
// not in good standing. It may have been cut off, and after a partition the two sides exchange what they believed about
// each other. This must not kill nodes that are alive.
func (r *roster) untrusted(now instant, from borrowed, about *member) bool {
	accuser := r.record(now, from)
	switch {
	case r.without.accuserCheck, about.gone(), accuser == nil, accuser == about, accuser == r.self:
		return false
	case accuser.gone():
		return true
	}
	is := r.standing(now, accuser)
	return is != trusted && (is != newcomer || now.sub(r.met) >= r.shortestSuspicion()) // otherwise all are new here
}
