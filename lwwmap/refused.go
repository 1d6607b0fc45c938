package lwwmap

// maxRefused is how many keys of refused values a map remembers.
const maxRefused = 1024

// refusals are the values of other nodes that the map did not take. That it lacks their keys is no sign of a deletion.
type refusals struct {
	times map[string]int64 // of the latest refused value of each key
	upTo  int64            // the latest time of a refused value whose key had no room in times
}

// add records that an entry was refused. Deletions and entries of later versions are never taken for old values.
func (r *refusals) add(e *entry) {
	if e.deleted || e.unknown {
		return
	}
	before, known := r.times[e.key]
	if !known && len(r.times) >= maxRefused {
		r.upTo = max(r.upTo, e.time)
		return
	}
	if r.times == nil {
		r.times = make(map[string]int64)
	}
	r.times[e.key] = max(before, e.time)
}

// settle forgets the refused value of a key, if the entry is that value or replaces it.
func (r *refusals) settle(e *entry) {
	if e.time >= r.times[e.key] {
		delete(r.times, e.key)
	}
}

// mayHave reports whether the map may lack the key of an entry because it refused a value.
func (r *refusals) mayHave(e *entry) bool {
	_, known := r.times[e.key]
	return known || r.upTo > 0 && e.time <= r.upTo
}
