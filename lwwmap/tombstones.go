package lwwmap

// This file decides when tombstones expire.

import "time"

// tombstones holds the map's tombstones, and what is still known about the dropped ones. A
// tombstone is never dropped early, because a deleted value can be resurrected once its tombstone
// is gone.
type tombstones struct {
	keys map[string]*entry

	// horizon is the latest timestamp of any expired tombstone. An older value whose key is unknown
	// must have been deleted. The tombstone with this timestamp is kept, so that nodes that start
	// later also learn the horizon.
	horizon int64

	scannedAt time.Time     // when expire last scanned the tombstones
	elapsed   time.Duration // time elapsed up to scannedAt, excluding clock jumps
}

// minRetention is the minimum time for which a node holds a tombstone, unless TombstoneAge is
// shorter.
const minRetention = time.Hour

// add adds a tombstone, which expires once this node has held it for age. If the tombstone already
// had some age on arrival, holding it for the remainder is enough, provided that the wall clock
// still confirms its age at that point. A clock that is temporarily wrong therefore does not expire
// any tombstone.
func (t *tombstones) add(e *entry, wall int64, age time.Duration) {
	if t.keys == nil {
		t.keys = make(map[string]*entry)
	}
	old := time.Duration(min(max(wall-e.time, 0), age.Microseconds())) * time.Microsecond
	e.expiresAt = t.elapsed + max(age-old, min(age, minRetention))
	e.expiryDeadline = t.elapsed + age
	t.keys[e.key] = e
}

// expire advances the horizon and returns the keys of the tombstones to drop. It scans the
// tombstones at most once per sixteenth of age.
func (t *tombstones) expire(now time.Time, wall int64, age time.Duration) (keys []string) {
	since := now.Sub(t.scannedAt)
	if since.Abs() < age/16 {
		return nil
	}
	t.scannedAt = now
	// Limit the step, because a clock without a monotonic reading may have jumped.
	t.elapsed += min(max(since, 0), age/8)
	var newest *entry
	for _, e := range t.keys {
		if t.elapsed < e.expiresAt || t.elapsed < e.expiryDeadline && wall-e.time < age.Microseconds() {
			continue
		}
		if newest == nil || newest.compare(e) < 0 {
			newest, e = e, newest
		}
		if e != nil {
			keys = append(keys, e.key)
		}
	}
	if newest != nil {
		t.horizon = max(t.horizon, newest.time)
	}
	return keys
}
