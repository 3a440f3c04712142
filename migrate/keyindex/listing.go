package keyindex

import (
	"context"

	"codis/migrate/mover"
	"codis/migrate/pipeline"
	"codis/router/resp"
)

const (
	// pageKeys is the SCAN COUNT, and the number of keys passed to each visit call. It is small enough that the keys are still in
	// the server's CPU cache when they are read.
	pageKeys = 1000
	// recordedKeys is the number of recorded names per visit. It is larger, to save round trips.
	recordedKeys = 4000
)

// listing holds the state of one call to a lister.
type listing struct {
	x         *Index
	slots     *Slots
	conn      *pipeline.Conn
	visit     mover.Visit
	databases map[int]pipeline.Database

	page map[int][][]byte // by database
	size int
}

// all lists the recorded keys, and then continues the scan. Keys are copied while the scan has them in the server's CPU cache.
func (l *listing) all(ctx context.Context) error {
	select {
	case l.x.scanning <- struct{}{}:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	if len(l.x.databases) == 0 {
		<-l.x.scanning
		return l.recorded(ctx)
	}
	defer func() { <-l.x.scanning }()
	err := l.recorded(ctx)
	for err == nil && len(l.x.databases) > 0 {
		if err = l.scanPage(ctx); err == nil {
			err = l.flush(ctx, pageKeys)
		}
	}
	if err != nil {
		return err
	}
	return l.flush(ctx, 1)
}

func (l *listing) scanPage(ctx context.Context) error {
	x, db := l.x, l.x.databases[0].Number
	if err := l.conn.Select(ctx, db); err != nil {
		return err
	}
	keys, err := x.cursor.Next(ctx, l.conn.One, pageKeys)
	if err != nil {
		return err
	}
	if x.cursor == "" {
		x.databases = x.databases[1:]
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, key := range keys {
		if slot, ok := x.slotOf(db, key); ok {
			name := resp.AppendBulk(make([]byte, 0, len(key)+10), key)
			x.file.add(&x.scanned[slot], db, name)
			x.credit += creditFactor * int64(len(name))
			if l.slots[slot] {
				l.add(db, name)
			}
		}
	}
	return x.file.err
}

func (l *listing) recorded(ctx context.Context) error {
	for slot, wanted := range l.slots {
		if wanted {
			if err := l.slot(ctx, slot); err != nil {
				return err
			}
		}
	}
	return l.flush(ctx, 1)
}

// slot lists the recorded keys of one slot. Keys are repeated only if the written names do not fit in one nameSet.
func (l *listing) slot(ctx context.Context, slot int) error {
	var written nameSet
	err := l.x.read(&l.x.written[slot], func(db int, name []byte) (err error) {
		if written.full() {
			err = l.existing(ctx, written)
			written = nameSet{}
		}
		written.add(db, pipeline.Text(name))
		return err
	})
	if err == nil {
		err = l.existing(ctx, written)
	}
	if err != nil {
		return err
	}
	return l.x.read(&l.x.scanned[slot], func(db int, name []byte) error {
		if !written.has(db, pipeline.Text(name)) {
			l.add(db, name)
		}
		return l.flush(ctx, recordedKeys)
	})
}

// existing lists the keys that still exist. Short-lived keys could otherwise use up a job's rate limit.
func (l *listing) existing(ctx context.Context, set nameSet) error {
	for db, keys := range set.names {
		var names [][]byte
		left := len(keys)
		for key := range keys {
			names = append(names, resp.AppendBulkString(nil, key))
			if left--; left == 0 || len(names) == pageKeys {
				if err := l.addExisting(ctx, db, names); err != nil {
					return err
				}
				names = names[:0]
			}
		}
	}
	return nil
}

func (l *listing) addExisting(ctx context.Context, db int, names [][]byte) error {
	if err := l.conn.Select(ctx, db); err != nil {
		return err
	}
	for _, name := range names {
		l.conn.Begin("EXISTS", 2)
		l.conn.Raw(name)
	}
	replies, err := l.conn.Do(ctx)
	if err != nil {
		return err
	}
	for i, reply := range replies {
		if string(reply) != ":0\r\n" {
			l.add(db, names[i])
		}
	}
	return l.flush(ctx, pageKeys)
}

func (l *listing) add(db int, name []byte) {
	l.page[db] = append(l.page[db], name)
	l.size++
}

// flush passes the collected names to the visitor once their number reaches the given minimum.
func (l *listing) flush(ctx context.Context, least int) error {
	if l.size < least {
		return nil
	}
	for number, names := range l.page {
		db, known := l.databases[number]
		if !known {
			db = pipeline.Database{Number: number, Volatile: true}
		}
		if err := l.conn.Select(ctx, number); err != nil {
			return err
		}
		if err := l.visit(db, names); err != nil {
			return err
		}
	}
	clear(l.page)
	l.size = 0
	return nil
}

// nameSet is a set of keys that tracks its memory use.
type nameSet struct {
	names map[int]map[string]struct{} // by database
	bytes int
}

func (s *nameSet) full() bool { return s.bytes >= 4<<20 }

func (s *nameSet) has(db int, key []byte) bool {
	_, ok := s.names[db][string(key)]
	return ok
}

// add reports whether the key is new.
func (s *nameSet) add(db int, key []byte) bool {
	if s.has(db, key) {
		return false
	}
	if s.names == nil {
		s.names = map[int]map[string]struct{}{}
	}
	if s.names[db] == nil {
		s.names[db] = map[string]struct{}{}
	}
	const entryBytes = 40
	s.names[db][string(key)] = struct{}{}
	s.bytes += len(key) + entryBytes
	return true
}
