package mover

import (
	"fmt"
	"sync"

	"codis/migrate/fence"
	"codis/migrate/internal/catchup"
	"codis/migrate/parts"
	"codis/migrate/stream"
)

const (
	// maxBacklog bounds the total memory of the writes recorded for tracked keys. It is checked every backlogStep bytes.
	maxBacklog  = 48 << 20
	backlogStep = 4 << 20
)

// dbKey identifies a key by database and name.
type dbKey struct {
	db  int
	key string
}

// dirty records the writes that the target lacks. A key is in at most one of the fields keys, big and replays. Those in big or
// replays are "tracked": their copies are updated incrementally instead of being rewritten.
type dirty struct {
	match Match

	mu      sync.Mutex
	keys    catchup.Set  // to be read again
	flushed map[int]bool // databases to be copied again

	big       map[dbKey]*parts.Copy
	replays   map[int]*parts.Replay // by database
	unchecked int64                 // bytes recorded since maxBacklog was checked
	history   map[dbKey]history
	groups    int   // the highest snapshot group ID assigned so far
	failed    error // a *KeyError
}

// written is the callback for every write in the source's replication stream.
func (d *dirty) written(w stream.Write) {
	if !d.match(w.DB, w.Key) || fence.IsReserved(w.Key) {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if b := d.big[dbKey{w.DB, string(w.Key)}]; b != nil {
		b.Written(w) // if this invalidates the copy, the next round reports it
	} else if r := d.replays[w.DB]; r == nil || !r.Written(w) {
		d.keys.Add(w.DB, w.Key)
		return
	}
	for _, arg := range w.Args {
		d.unchecked += int64(len(arg)) + 2*catchup.NameOverhead
	}
	if d.unchecked > backlogStep {
		d.unchecked = 0
		d.shedLocked()
	}
}

// shedLocked drops the largest backlogs until the others fit into maxBacklog. Their keys are copied again.
func (d *dirty) shedLocked() {
	for {
		var total, largest int64
		var shed func()
		count := func(bytes int64, f func()) {
			if total += bytes; bytes > largest {
				largest, shed = bytes, f
			}
		}
		for _, b := range d.big {
			count(b.Backlog(), b.Shed)
		}
		for _, r := range d.replays {
			count(r.Backlog(), r.Shed)
		}
		if total <= maxBacklog {
			return
		}
		shed()
	}
}

// err returns why the copy cannot be completed, or nil.
func (d *dirty) err() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if err := d.keys.Err(); err != nil {
		return fmt.Errorf("%w: %w", err, ErrBusy)
	}
	return d.failed
}

// pending returns the cost of the next round, which is 0 only if the target lacks nothing.
func (d *dirty) pending() int64 {
	var w work
	d.chargeTracked(&w)
	d.mu.Lock()
	defer d.mu.Unlock()
	return w.cost + d.keys.Cost() + catchup.KeyCost*int64(len(d.flushed))
}

// chargeTracked adds the cost of updating the tracked keys.
func (d *dirty) chargeTracked(w *work) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for at, b := range d.big {
		w.charge(at, b.Pending())
	}
	for db, r := range d.replays {
		for k, cost := range r.All {
			w.charge(dbKey{db, k.Name}, cost)
		}
	}
}
