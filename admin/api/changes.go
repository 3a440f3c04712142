package api

import (
	"bytes"
	"encoding/json"
	"maps"
	"strconv"
)

// changedSuffix marks the names of delta events. A stream opened with ?changes=true gets each result once in full, and then only
// deltas. The delta of an object contains its changed members. The delta of a list is an object with the changed elements, keyed by
// index. Scalars, and lists whose length has changed, are sent in full.
const changedSuffix = "-changes"

// tolerance is how far the client's copy of a number may drift from the true value: by an absolute amount, and as a fraction.
type tolerance struct{ by, share float64 }

// volatileFields lists the numbers that change constantly even in an idle cluster. Each is sent only if it exceeds its tolerance or
// another member of its object changes. The overview's timestamp doubles as a liveness signal.
var volatileFields = map[string]tolerance{
	"at": {by: 3000}, "age_ms": {by: 2000}, "renewed_ms_ago": {by: 2000}, "lease_left_ms": {by: 2000}, "last_contact_ms": {by: 2000}, "commit_index": {by: 100}, "applied_index": {by: 100}, "uptime_s": {by: 60},
	"memory_bytes": {by: 1 << 20, share: 0.05}, "data_bytes": {by: 1 << 20, share: 0.05}, // memory usage fluctuates even without clients
	"offset": {by: 200}, "lag_bytes": {by: 200}, // masters send a 14-byte PING every 10 s
}

// parse decodes a JSON result produced by this node.
func parse(data []byte) (tree any) {
	decoder := json.NewDecoder(bytes.NewReader(data))
	decoder.UseNumber()
	_ = decoder.Decode(&tree) // invalid JSON yields nil, and so is sent in full
	return tree
}

// changesOf computes the delta between an old and a new JSON value. The second result is the value that the client holds after
// applying the delta, which may differ from the new value in volatile fields. The third reports whether the delta is non-empty. The
// fourth reports whether the new value must be sent in full, as when an object has lost members.
func changesOf(was, now any) (changes, has any, changed, whole bool) {
	switch now := now.(type) {
	case map[string]any:
		if _, list := was.([]any); list { // the client would mistake the members for list indexes
			return nil, now, true, true
		}
		was, same := was.(map[string]any)
		if !same {
			return now, now, true, false
		}
		found, has := map[string]any{}, maps.Clone(was)
		for name := range was {
			if _, there := now[name]; !there {
				return nil, now, true, true
			}
		}
		var left []string
		for name, value := range now {
			before, there := was[name]
			if there && volatileFields[name].allows(before, value) {
				left = append(left, name)
				continue
			}
			part, then, changed, whole := changesOf(before, value)
			if whole {
				return nil, now, true, true
			}
			if changed || !there {
				found[name], has[name] = part, then
			}
		}
		for _, name := range left {
			if len(found) > 0 && was[name] != now[name] {
				found[name], has[name] = now[name], now[name]
			}
		}
		return found, has, len(found) > 0, false
	case []any:
		was, same := was.([]any)
		if !same || len(was) != len(now) {
			return now, now, true, false
		}
		found, has := map[string]any{}, make([]any, len(now))
		for i := range now {
			part, then, changed, whole := changesOf(was[i], now[i])
			if whole {
				return nil, now, true, true
			}
			if has[i] = then; changed {
				found[strconv.Itoa(i)] = part
			}
		}
		return found, has, len(found) > 0, false
	}
	switch was.(type) {
	case map[string]any, []any: // not comparable with !=
		return now, now, true, false
	}
	return now, now, was != now, false
}

// allows reports whether two numbers are within the tolerance. The zero tolerance allows nothing.
func (t tolerance) allows(was, now any) bool {
	a, isNumber := was.(json.Number)
	b, isToo := now.(json.Number)
	if t == (tolerance{}) || !isNumber || !isToo {
		return false
	}
	x, errX := a.Float64()
	y, errY := b.Float64()
	return errX == nil && errY == nil && max(x-y, y-x) <= max(t.by, t.share*max(x, -x))
}
