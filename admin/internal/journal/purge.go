package journal

import (
	"context"
	"os"
	"path/filepath"
	"time"

	"codis/admin/fleet/supervisor"
	"codis/migrate/redis"
	"codis/raftstore/topology"
)

const purgeFile = "purged.json"

// purge records when this node learned of the last topology.JournalPurge. The node's own clock is the one that dates its files.
type purge struct {
	Epoch uint64 `json:"epoch"`
	At    int64  `json:"at"`
}

// covers reports whether a segment may hold data that was deleted before the purge.
func (p purge) covers(e *entry) bool { return p.At != 0 && e.From <= p.At }

// rewritePurged records a new purge, and makes each server rewrite an AOF that predates it, so that Prune can delete the old files.
func (s *Store) rewritePurged(ctx context.Context) {
	state, current := s.cfg.State()
	var stale []topology.ManagedServer
	s.mu.Lock()
	if next := (purge{state.Journal.Purged, time.Now().UnixMilli()}); current && next.Epoch > s.purge.Epoch {
		s.purge = next
		_ = writeRecord(filepath.Join(s.history, purgeFile), next) // otherwise the next start purges again
	}
	for id, e := range s.live {
		// A snapshot's time is in whole seconds, so one that is taken in the second of the purge would still count as older.
		if m, listed := state.Fleet.Server(id); listed && s.purge.covers(e) && time.Now().Unix() > s.purge.At/1000 {
			stale = append(stale, m)
		}
	}
	at := s.purge.At
	s.mu.Unlock()
	for _, m := range state.Fleet.Servers {
		if path := filepath.Join(s.serverDir(m.ID), receivedFile); at != 0 && m.Node == s.cfg.Node && modified(path) <= at {
			_ = os.Remove(path) // a server with an AOF never reads it again
		}
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	for _, m := range stale {
		if c, err := redis.Dial(ctx, supervisor.Target(state, m)); err == nil {
			_, _ = c.Do(ctx, "BGREWRITEAOF") // refused while one is in progress; the next call retries
			c.Close()
		}
	}
}
