package mover

import (
	"cmp"
	"errors"
	"fmt"

	"codis/migrate/parts"
)

const (
	// A key is tracked from coldBytes, or from hotBytes once it is written during the migration.
	coldBytes = 1 << 20
	hotBytes  = 16 << 10
	// maxTracked bounds the keys that are tracked by choice, since the cutover verifies each. A quarter may be cold.
	maxTracked = 8192
	// maxSnapshot is the size up to which a snapshot replaces chunks that cannot follow the writes. migrate-big-bytes raises it.
	maxSnapshot = 256 << 20
	// maxFailures is how often a key's copy may be rejected or fail its verification.
	maxFailures = 8
)

// history is what earlier copies of a key have shown.
type history struct {
	chunks   bool // a replay could not follow its writes
	snapshot bool // chunks could not
	group    int  // see parts.Replay.Add
	failures int
}

// track decides how a key is copied. It returns false if the caller is to copy it whole. big reports that the key exceeds the
// limits, and hot that it was written during the migration.
func (m *Mover) track(db int, k parts.Key, big, hot bool) bool {
	d, at := &m.dirty, place{db, k.Name}
	canChunk, canSnapshot := parts.Length(k.Kind) != "", m.canSnapshot(k)
	// A list is dumped in blocks, so only its bytes matter.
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
		if m.work.charge(at, k.Cost()); !m.overdrawn() {
			return false
		}
		d.keys.Add(db, []byte(k.Name)) // left for after this cutover
		return true
	}
	long := k.Kind == "string" && k.Size > coldBytes && !m.restores // DUMP would compress it
	d.forgetLocked(db, []byte(k.Name))
	d.keys.Delete(db, k.Name)
	if !canChunk || canSnapshot && (h.snapshot || !stalls && !long && !h.chunks) {
		m.replayLocked(db).Add(k, h.group)
		return true
	}
	if d.big == nil {
		d.big = map[place]*parts.Copy{}
	}
	d.big[at] = parts.New([]byte(k.Name), k.Kind)
	d.big[at].Size = k.Size
	return true
}

func (m *Mover) canSnapshot(k parts.Key) bool {
	if parts.Length(k.Kind) == "" && k.Kind != "none" { // there is no other way, whatever its size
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

// lost makes a tracked key dirty, and records what the reason means for its next copy.
func (m *Mover) lost(db int, k parts.Key, why error, partners []string) {
	d, at := &m.dirty, place{db, k.Name}
	canSnapshot, cheap := m.canSnapshot(k), k.Size <= min(coldBytes/4, m.cfg.Limits().Big.Bytes)
	d.mu.Lock()
	defer d.mu.Unlock()
	d.restartLocked(at)
	d.keys.Charge(k.Cost())
	if d.history == nil || len(d.history) > 4*maxTracked {
		d.history = map[place]history{}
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

// linkLocked restarts keys, and those linked to them before, from one shared snapshot.
func (d *dirty) linkLocked(db int, names []string) {
	d.groups++
	merged := map[int]bool{}
	link := func(at place) {
		h := d.history[at]
		merged[h.group] = h.group != 0
		h.group, h.snapshot = d.groups, true
		d.history[at] = h
		d.restartLocked(at)
	}
	for _, name := range names {
		if d.match(db, []byte(name)) {
			link(place{db, name})
		}
	}
	for at, h := range d.history {
		if merged[h.group] {
			link(at)
		}
	}
}

func (d *dirty) restartLocked(at place) {
	d.forgetLocked(at.db, []byte(at.key))
	d.keys.Add(at.db, []byte(at.key))
}

// historyOf returns what is known about a key.
func (d *dirty) historyOf(db int, key []byte) history {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.history[place{db, string(key)}]
}
