package mover

import (
	"cmp"
	"errors"
	"fmt"

	"codis/migrate/parts"
)

const (
	// A key's copy is updated incrementally ("tracked") if its size exceeds coldBytes, or exceeds hotBytes and the key is written
	// during the migration.
	coldBytes = 1 << 20
	hotBytes  = 16 << 10
	// maxTracked bounds the number of keys that are tracked only as an optimization, because the cutover verifies each one. Keys
	// that clients have not written may use at most a quarter of this limit.
	maxTracked = 8192
	// maxSnapshot is the size limit for falling back to a snapshot when a chunked copy cannot keep up with the writes. A higher
	// migrate-big-bytes overrides it.
	maxSnapshot = 256 << 20
	// maxFailures is the number of times that a key's copy may be rejected or fail verification.
	maxFailures = 8
)

// history records how earlier attempts to copy a key have failed.
type history struct {
	chunks   bool // replay failed, so use chunks
	snapshot bool // chunks failed, so use a snapshot
	group    int  // see parts.Replay.Add
	failures int
}

// track chooses the copy method for a key. It returns false if the caller should copy the key in one piece. big means that the key
// exceeds the limits, and hot that it was written during the migration.
func (m *Mover) track(db int, k parts.Key, big, hot bool) bool {
	d, at := &m.dirty, dbKey{db, k.Name}
	canChunk, canSnapshot := parts.Length(k.Kind) != "", m.canSnapshot(k)
	// DUMP serializes a list in blocks, so its cost depends on bytes rather than on the element count.
	stalls := big && (k.Kind != "list" || k.Size > m.cfg.Limits().Big.Bytes/4) || !m.headroom.fits(k.Size)
	d.mu.Lock()
	defer d.mu.Unlock()
	h, tracked := d.history[at], len(d.big)
	for _, r := range d.replays {
		tracked += r.Len()
	}
	useful := hot && k.Size > hotBytes && tracked < maxTracked || k.Size > coldBytes && tracked < maxTracked/4
	if !m.headroom.fits(k.Size) && canChunk && (k.Size > coldBytes || tracked < maxTracked/4) {
		big = true
	}
	if !canChunk && k.Size > coldBytes && !m.headroom.permits(k.Size) {
		d.failed = cmp.Or[error](d.failed, &KeyError{db, k.Name, m.headroom.refusal(k)})
		return true
	}
	if !canChunk && !canSnapshot || !big && h.group == 0 && (!useful || m.follower == nil && m.held) {
		if !hot {
			return false
		}
		if m.work.charge(at, k.Cost()); !m.overBudget() {
			return false
		}
		d.keys.Add(db, []byte(k.Name)) // deferred until after this cutover
		return true
	}
	long := k.Kind == "string" && k.Size > coldBytes && !m.restores // DUMP would spend time compressing a long string
	d.forgetLocked(db, []byte(k.Name))
	d.keys.Delete(db, k.Name)
	if !canChunk || canSnapshot && (h.snapshot || !stalls && !long && !h.chunks) {
		m.replayLocked(db).Add(k, h.group)
		return true
	}
	if d.big == nil {
		d.big = map[dbKey]*parts.Copy{}
	}
	d.big[at] = parts.New([]byte(k.Name), k.Kind)
	d.big[at].Size = k.Size
	return true
}

func (m *Mover) canSnapshot(k parts.Key) bool {
	if parts.Length(k.Kind) == "" && k.Kind != "none" { // module types cannot be chunked, regardless of size
		return !m.noDump && m.format.noModule == ""
	}
	return !m.noDump && k.Size <= max(maxSnapshot, m.cfg.Limits().Big.Bytes) && (k.Size <= coldBytes || m.headroom.permits(k.Size))
}

func (m *Mover) replayLocked(db int) *parts.Replay {
	d := &m.dirty
	if d.replays == nil {
		d.replays = map[int]*parts.Replay{}
	}
	if d.replays[db] == nil {
		d.replays[db] = &parts.Replay{Lost: func(k parts.Key, why error, partners []string) { m.lost(db, k, why, partners) }}
	}
	return d.replays[db]
}

// errUnverified marks a copy that differed from its source at the cutover.
var errUnverified = errors.New("its copy failed verification; check whether the target evicts keys")

// lost marks a tracked key as dirty, and uses the cause to choose the method for its next copy.
func (m *Mover) lost(db int, k parts.Key, why error, partners []string) {
	d, at := &m.dirty, dbKey{db, k.Name}
	canSnapshot, cheap := m.canSnapshot(k), k.Size <= min(coldBytes/4, m.cfg.Limits().Big.Bytes)
	d.mu.Lock()
	defer d.mu.Unlock()
	d.restartLocked(at)
	d.keys.Charge(k.Cost())
	if d.history == nil || len(d.history) > 4*maxTracked {
		d.history = map[dbKey]history{}
	}
	h := d.history[at]
	switch {
	case errors.Is(why, parts.ErrRejected): // try the other method
		h.chunks, h.snapshot = !k.Chunked, k.Chunked
		h.failures += maxFailures / 4
		if long, ok := errors.AsType[tooLongError](why); ok {
			why = long
		} else {
			why = fmt.Errorf("%w; give the target the source's version, modules and limits, or delete the key", why)
		}
	case errors.Is(why, parts.ErrState) && !canSnapshot && !m.headroom.permits(k.Size):
		h.failures, why = maxFailures, m.headroom.refusal(k)
	case errors.Is(why, parts.ErrState) && !canSnapshot:
		h.failures = maxFailures
		why = fmt.Errorf("%w; that needs a target that reads the source's DUMP payloads, and migrate-big-bytes above %d", why, k.Size)
	case errors.Is(why, parts.ErrReplay):
		h.snapshot = true
	case errors.Is(why, parts.ErrChunks), partners != nil && k.Kind == "list" && !h.snapshot:
		h.chunks, h.snapshot = true, false
	case partners != nil && (!cheap || h.group != 0):
		d.linkLocked(db, partners)
		return
	}
	if errors.Is(why, errUnverified) {
		h.failures++
	}
	if d.history[at] = h; h.failures >= maxFailures && d.failed == nil {
		d.failed = &KeyError{db, k.Name, why}
	}
}

// linkLocked restarts the copies of the given keys, and of any keys previously linked to them, from one shared snapshot.
func (d *dirty) linkLocked(db int, names []string) {
	d.groups++
	merged := map[int]bool{}
	link := func(at dbKey) {
		h := d.history[at]
		merged[h.group] = h.group != 0
		h.group, h.snapshot = d.groups, true
		d.history[at] = h
		d.restartLocked(at)
	}
	for _, name := range names {
		if d.match(db, []byte(name)) {
			link(dbKey{db, name})
		}
	}
	for at, h := range d.history {
		if merged[h.group] {
			link(at)
		}
	}
}

func (d *dirty) restartLocked(at dbKey) {
	d.forgetLocked(at.db, []byte(at.key))
	d.keys.Add(at.db, []byte(at.key))
}

func (d *dirty) historyOf(db int, key []byte) history {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.history[dbKey{db, string(key)}]
}
