package parts

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"

	"codis/migrate/pipeline"
	"codis/migrate/stream"
	"codis/router/resp"
)

// Replay keeps copies of keys of one database up to date. Each starts from a snapshot at a known replication offset, and
// then receives the commands after that offset. All keys share one backlog, so the number of round trips does not depend on
// the number of keys.
//
// Written, Backlog and Shed may be called concurrently with the other methods.
type Replay struct {
	// Lost is called for each key that the Replay abandons. If a multi-key command could not be replayed, partners lists that
	// command's keys.
	Lost func(k Key, why error, partners []string)

	mu      sync.Mutex
	keys    map[string]*replayed
	backlog []write
	bytes   int64
	last    int64       // offset of the last write in the backlog
	shed    []*replayed // keys whose writes were dropped
}

// replayed is a key of a Replay.
type replayed struct {
	Key
	group   int
	copied  bool
	offset  int64 // replication offset of the snapshot
	exists  bool  // whether the key existed on the target after the last command
	pending int64 // cost of its commands in the backlog; guarded by the lock
	shed    bool  // guarded by the lock
}

// Add adds a key, which the next Round copies from a snapshot. Keys with the same nonzero group share one snapshot, so that
// multi-key commands can be replayed.
func (r *Replay) Add(k Key, group int) { r.add(&replayed{Key: k, group: group}) }

// Adopt adds a key whose copy is exact at an offset, and has not been written since.
func (r *Replay) Adopt(k Key, offset int64) {
	r.add(&replayed{Key: k, copied: true, offset: offset, exists: true})
}

func (r *Replay) add(k *replayed) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.keys == nil {
		r.keys = map[string]*replayed{}
	}
	r.keys[k.Name] = k
}

// Remove forgets a key, and returns it if it was present.
func (r *Replay) Remove(name []byte) (Key, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	k := r.keys[string(name)]
	if k == nil {
		return Key{}, false
	}
	delete(r.keys, k.Name)
	return k.Key, true
}

func (r *Replay) lose(name string, why error, partners []string) {
	if k, ok := r.Remove([]byte(name)); ok {
		r.Lost(k, why, partners)
	}
}

// loseShed calls the Lost callback for keys whose writes were dropped by Shed.
func (r *Replay) loseShed(keys []*replayed) {
	for _, k := range keys {
		if r.keys[k.Name] == k {
			r.lose(k.Name, ErrAgain, nil)
		}
	}
}

// Len returns the number of keys.
func (r *Replay) Len() int { return len(r.keys) }

// All yields every key with its cost in the next Round. The loop must not call the Replay.
func (r *Replay) All(yield func(Key, int64) bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, k := range r.keys {
		cost := k.pending
		if !k.copied || k.shed {
			cost = k.Cost()
		}
		if !yield(k.Key, cost) {
			return
		}
	}
}

// Written records a write, and reports whether its key belongs to the Replay.
func (r *Replay) Written(w stream.Write) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	k := r.keys[string(w.Key)]
	if k == nil || k.shed || keepsValue(w) {
		return k != nil
	}
	next := translate(w, k)
	if next.joint && w.Offset == r.last { // a command is reported once per key
		return true
	}
	r.backlog, r.bytes, r.last = append(r.backlog, next), r.bytes+next.cost(), w.Offset
	for _, name := range next.keys {
		if k := r.keys[name]; k != nil {
			k.pending += next.cost()
		}
	}
	if next.lost != nil {
		k.pending = k.Cost()
	}
	return true
}

// Backlog returns the approximate memory that recorded writes occupy.
func (r *Replay) Backlog() int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.bytes
}

// Shed frees the backlog. The next Round abandons the keys whose writes were dropped.
func (r *Replay) Shed() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.backlog, r.bytes = nil, 0
	for _, k := range r.keys {
		if k.pending > 0 && !k.shed {
			k.shed, r.shed = true, append(r.shed, k)
		}
	}
}

// DropReplaced abandons the keys whose backlog was dropped or cannot be replayed, without waiting for the next Round.
func (r *Replay) DropReplaced() {
	r.mu.Lock()
	backlog, shed := r.backlog, r.shed
	r.mu.Unlock()
	r.loseShed(shed)
	for _, w := range backlog {
		if w.lost != nil {
			r.due(w)
		}
	}
}

// snapshotBytes bounds the total size of unrelated keys that share one snapshot transaction.
const snapshotBytes = 512 << 10

// Round takes the missing snapshots and replays the backlog.
func (r *Replay) Round(ctx context.Context, s Servers) error {
	var missing []*replayed
	for _, k := range r.keys {
		if !k.copied {
			missing = append(missing, k)
		}
	}
	slices.SortFunc(missing, func(a, b *replayed) int { return cmp.Compare(a.group, b.group) })
	for {
		err := r.Drain(ctx, s)
		for len(missing) > 0 && r.keys[missing[0].Name] == nil {
			missing = missing[1:]
		}
		if err != nil || len(missing) == 0 {
			return err
		}
		n, size := 1, missing[0].Size
		for ; n < len(missing); n++ {
			linked := missing[n].group != 0 && missing[n].group == missing[n-1].group
			if size += missing[n].Size; size > s.limit(snapshotBytes) && !linked {
				break
			}
		}
		if err := r.snapshot(ctx, s, missing[:n]); err != nil {
			return err
		}
		missing = missing[n:]
	}
}

// plainHashes are the RDB types of hashes without field TTLs.
var plainHashes = []byte{4, 13, 16}

// snapshot copies keys at a single replication offset, without their TTLs (SAFETY K5).
func (r *Replay) snapshot(ctx context.Context, s Servers, keys []*replayed) error {
	offset, replies, err := s.atOffset(ctx, func() {
		for _, k := range keys {
			s.From.Add("TYPE", k.Name)
			if s.Age != "" {
				s.From.Add("OBJECT", s.Age, k.Name)
			}
			s.From.Add("DUMP", k.Name)
		}
	})
	if err != nil {
		return err
	}
	var sent []*replayed
	total, each := 0, len(replies)/len(keys)
	s.beginLarge()
	for i, k := range keys {
		kind, age, payload := replies[i*each], replies[i*each+1], replies[(i+1)*each-1]
		k.copied, k.offset, k.exists = true, offset, !pipeline.IsNull(payload)
		if why := s.restorable(k, string(bytes.Trim(kind, "+\r\n")), payload); why != nil {
			r.lose(k.Name, why, nil)
			continue
		}
		s.To.Add("UNLINK", k.Name) // REPLACE would free the old copy synchronously
		if sent = append(sent, k); !k.exists {
			continue
		}
		var options []string
		if age[0] == ':' {
			options = []string{s.Age, decimal(integer(age))}
		}
		s.To.Begin("RESTORE", 4+len(options))
		s.To.Word([]byte(k.Name))
		s.To.Word([]byte("0"))
		for part := range slices.Chunk(payload, textBytes) {
			if s.To.Raw(part); len(part) < textBytes || s.Mark == "" { // requests to an external target are validated whole, so they are not streamed
				continue
			}
			if err := s.To.Send(ctx); err != nil {
				return err
			}
		}
		for _, option := range options {
			s.To.Word([]byte(option))
		}
		sent, total = append(sent, k), total+len(payload)
	}
	if replies, err = s.endLarge(ctx); err != nil {
		return err
	}
	for i, reply := range replies {
		if _, err := s.To.Parse("RESTORE", reply); aboutKey(err) {
			r.lose(sent[i].Name, fmt.Errorf("%w: %w", ErrRejected, err), nil)
		} else if err != nil {
			return err
		}
	}
	return s.Pace(ctx, int64(total))
}

// restorable returns why a reply to DUMP cannot start a replay, or nil.
func (s Servers) restorable(k *replayed, kind string, payload []byte) error {
	switch {
	case !k.exists:
		return nil
	case resp.IsError(payload):
		return fmt.Errorf("%w: %s: DUMP: %s", ErrRejected, s.From.Addr(), bytes.TrimSpace(payload[1:]))
	case kind != k.Kind && (k.Kind != "none" || kind == "stream"):
		return ErrAgain
	case kind == "hash" && !slices.Contains(plainHashes, pipeline.Text(payload)[0]):
		return ErrChunks
	}
	return s.fits(int64(len(pipeline.Text(payload))))
}

// Drain replays the backlog.
func (r *Replay) Drain(ctx context.Context, s Servers) error {
	r.mu.Lock()
	backlog, shed := r.backlog, r.shed
	r.backlog, r.bytes, r.shed = nil, 0, nil
	for _, w := range backlog {
		for _, name := range w.keys {
			if k := r.keys[name]; k != nil {
				k.pending = 0
			}
		}
	}
	r.mu.Unlock()
	r.loseShed(shed)
	for len(backlog) > 0 {
		var batch []write
		for cost := int64(0); len(backlog) > 0 && cost < chunkBytes; backlog = backlog[1:] {
			if w, ok := r.due(backlog[0]); ok {
				batch, cost = append(batch, w), cost+w.cost()
			}
		}
		if err := r.apply(ctx, s, batch); err != nil {
			return err
		}
	}
	return nil
}

// due returns the command that the target must run for a write. It abandons the keys for which the write cannot be replayed (SAFETY
// K6).
func (r *Replay) due(w write) (_ write, ok bool) {
	behind := slices.DeleteFunc(slices.Clone(w.keys), func(name string) bool {
		k := r.keys[name]
		return k == nil || !k.copied || k.offset >= w.offset
	})
	switch {
	case len(behind) == 0:
	case w.lost != nil:
		r.lose(w.keys[0], w.lost, nil)
	case len(behind) == len(w.keys):
		return w, true
	case w.pop != "" && behind[0] == w.keys[0]:
		return write{keys: behind, args: []string{w.pop, behind[0]}}, true
	default:
		for _, name := range behind {
			r.lose(name, ErrAgain, w.keys)
		}
	}
	return w, false
}

// apply runs writes in one transaction, which also verifies that the target has not evicted their keys (SAFETY K1).
func (r *Replay) apply(ctx context.Context, s Servers, batch []write) error {
	if len(batch) == 0 {
		return nil
	}
	var names []string
	for _, w := range batch {
		names = append(names, w.keys...)
	}
	slices.Sort(names)
	names = slices.Compact(names)
	var replies [][]byte
	size := 0
	batch, err := recordIdempotent(ctx, s, batch)
	if err == nil {
		for _, name := range names {
			s.To.Add("PERSIST", name) // an abandoned cutover may have set the TTL
			s.To.Add("EXISTS", name)
		}
		for _, w := range batch {
			s.To.Add(w.args...)
			size += w.size()
		}
		for _, name := range names {
			s.To.Add("EXISTS", name)
		}
		replies, err = s.To.DoMarked(ctx, s.Mark)
	}
	if err != nil && !aboutKey(err) && !denied(err) {
		return err
	}
	invalid := map[string]bool{}
	for i, name := range names {
		k := r.keys[name]
		if invalid[name] = err != nil || k == nil || k.exists != (integer(replies[2*i+1]) == 1); !invalid[name] {
			k.exists = integer(replies[2*len(names)+len(batch)+i]) == 1
		}
	}
	for i, w := range batch {
		if slices.ContainsFunc(w.keys, func(name string) bool { return invalid[name] }) || resp.IsError(replies[2*len(names)+i]) {
			for _, name := range w.keys {
				invalid[name] = true
				r.lose(name, ErrAgain, nil)
			}
		}
	}
	return s.Pace(ctx, int64(size))
}
