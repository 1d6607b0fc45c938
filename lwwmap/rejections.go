package lwwmap

// This file tracks the values that the map has rejected, so that it does not mistake their keys for
// deleted ones.

// maxRejected is the number of keys for which a map tracks a rejected value.
const maxRejected = 1024

// rejections records the values from other nodes that the map did not accept. The absence of their
// keys from the map is not evidence of a deletion.
type rejections struct {
	times map[string]int64 // timestamp of the latest rejected value, by key
	upTo  int64            // latest timestamp of a rejected value that did not fit in times
}

// add records that an entry was rejected. It ignores tombstones and entries from later versions,
// which are never mistaken for deleted values.
func (r *rejections) add(e *entry) {
	if e.deleted || e.unknown {
		return
	}
	before, known := r.times[e.key]
	if !known && len(r.times) >= maxRejected {
		r.upTo = max(r.upTo, e.time)
		return
	}
	if r.times == nil {
		r.times = make(map[string]int64)
	}
	r.times[e.key] = max(before, e.time)
}

// resolve stops tracking the rejected value for e's key if e is that value or supersedes it.
func (r *rejections) resolve(e *entry) {
	if e.time >= r.times[e.key] {
		delete(r.times, e.key)
	}
}

// mayInclude reports whether e's key may be missing from the map because a value was rejected.
func (r *rejections) mayInclude(e *entry) bool {
	_, known := r.times[e.key]
	return known || r.upTo > 0 && e.time <= r.upTo
}
