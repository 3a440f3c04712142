package mover

import (
	"context"
	"fmt"

	"codis/migrate/pipeline"
)

// names are those of all keys that were copied, so that they can be deleted at the source
// without looking for them again.
type names struct {
	runs  []run
	bytes int
	lost  bool // there were too many to be kept
}

// run is some names of one database, as words.
type run struct {
	db, keys int
	words    []byte
}

const (
	// runKeys is how many keys are deleted by one command: other clients wait meanwhile.
	runKeys = 250
	// namesBytes is how much memory the names of a batch may take.
	namesBytes = 128 << 20
)

func (n *names) add(p page) {
	for _, word := range p.words {
		if n.lost {
			return
		}
		last := len(n.runs) - 1
		if last < 0 || n.runs[last].db != p.db || n.runs[last].keys == runKeys {
			n.runs = append(n.runs, run{db: p.db, words: make([]byte, 0, runKeys*len(word)*9/8)})
			last++
		}
		r := &n.runs[last]
		r.keys++
		r.words = append(r.words, word...)
		if n.bytes += len(word); n.bytes > namesBytes {
			*n = names{lost: true}
		}
	}
}

// runsAtOnce is how many commands to delete keys go together.
const runsAtOnce = 8

// Followers returns how many replicas of the source Unlink waits for.
func (m *Mover) Followers() int { return m.cfg.Followers }

// SetFollowers changes that number.
func (m *Mover) SetFollowers(n int) { m.cfg.Followers = n }

// Unlink deletes at the source, and at its replicas, what has been copied. The target must serve the slots.
func (m *Mover) Unlink(ctx context.Context) error {
	if err := m.unlink(ctx); err != nil {
		return err
	}
	return Replicated(ctx, m.read, m.cfg.Followers)
}

func (m *Mover) unlink(ctx context.Context) error {
	if m.follower != nil {
		m.follower.Close() // it would tell of every deletion
	}
	m.held = false
	if err := m.unmark(ctx); err != nil {
		return err
	}
	if m.names.lost {
		_, err := Drop(ctx, m.read, m.cfg.Slots)
		return err
	}
	for runs := m.names.runs; len(runs) > 0; {
		if err := m.giveWay(ctx); err != nil {
			return err
		}
		n := 1
		for n < min(runsAtOnce, len(runs)) && runs[n].db == runs[0].db {
			n++
		}
		if err := m.read.Select(ctx, runs[0].db); err != nil {
			return err
		}
		for _, r := range runs[:n] {
			m.read.Begin("UNLINK", 1+r.keys)
			m.read.Raw(r.words)
		}
		if err := unlinked(ctx, m.read); err != nil {
			return err
		}
		runs = runs[n:]
	}
	return nil
}

func unlinked(ctx context.Context, c *pipeline.Conn) error {
	replies, err := c.Do(ctx)
	for _, reply := range replies {
		if _, err := c.Parse("UNLINK", reply); err != nil {
			return fmt.Errorf("delete copies: %w", err)
		}
	}
	return err
}
