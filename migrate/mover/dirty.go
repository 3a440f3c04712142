package mover

import (
	"sync"

	"codis/migrate/fence"
	"codis/migrate/parts"
	"codis/migrate/stream"
)

// place is a key in a database.
type place struct {
	db  int
	key string
}

// dirty are the keys that have been written since they were last taken.
type dirty struct {
	match Match

	mu   sync.Mutex
	keys map[int]map[string]struct{} // by database
	// big are the keys that are copied in parts, and know themselves which parts are dirty.
	big map[place]*parts.Copy
	// restarts counts how often in a row a replay would have saved the copy of a big key.
	restarts map[place]int
}

// written is called by the follower for every write.
func (d *dirty) written(w stream.Write) {
	if !d.match(w.DB, w.Key) || fence.IsReserved(w.Key) {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.big) > 0 {
		at := place{w.DB, string(w.Key)}
		if b := d.big[at]; b != nil {
			if b.Written(w) {
				return
			}
			delete(d.big, at) // it begins again
			if d.restarts[at]++; !b.Replayable(w) || b.Size > parts.MaxSnapshot {
				delete(d.restarts, at)
			}
		}
	}
	d.addLocked(w.DB, w.Key)
}

func (d *dirty) addLocked(db int, key []byte) {
	if d.keys == nil {
		d.keys = map[int]map[string]struct{}{}
	}
	if d.keys[db] == nil {
		d.keys[db] = map[string]struct{}{}
	}
	d.keys[db][string(key)] = struct{}{}
}

func (d *dirty) any() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return len(d.keys) > 0
}

// take returns the dirty keys, which are clean from now on.
func (d *dirty) take() map[int]map[string]struct{} {
	d.mu.Lock()
	defer d.mu.Unlock()
	keys := d.keys
	d.keys = nil
	return keys
}
