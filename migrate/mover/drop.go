package mover

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"codis/migrate/pipeline"
	"codis/router/resp"
)

// unlinkKeys is the number of keys per UNLINK. Valkey prefetches the keys of short pipelined commands, which halves their cost.
const unlinkKeys = 8

// Drop deletes the listed keys from a server whose group does not serve them, and returns the number deleted.
func Drop(ctx context.Context, c *pipeline.Conn, list Lister) (dropped int64, err error) {
	err = list(ctx, c, func(_ pipeline.Database, names [][]byte) error {
		n, err := unlink(ctx, c, names)
		dropped += n
		return err
	})
	return dropped, err
}

func unlink(ctx context.Context, c *pipeline.Conn, names [][]byte) (n int64, err error) {
	for some := range slices.Chunk(names, unlinkKeys) {
		c.Begin("UNLINK", 1+len(some))
		for _, name := range some {
			c.Raw(name)
		}
	}
	replies, err := c.Do(ctx)
	for _, reply := range replies {
		r, err := c.Parse("UNLINK", reply)
		if err != nil {
			return n, fmt.Errorf("delete copies: %w", err)
		}
		n += r.Int
	}
	return n, err
}

// Followers returns the number of source replicas that Unlink waits for.
func (m *Mover) Followers() int { return m.cfg.Followers }

// SetFollowers sets the number of source replicas that Unlink waits for.
func (m *Mover) SetFollowers(n int) { m.cfg.Followers = n }

// Unlink deletes the copied keys from the source and its replicas. The slots must already have switched to the target.
func (m *Mover) Unlink(ctx context.Context) error {
	if m.follower != nil {
		m.follower.Close() // otherwise it would record every deletion below
	}
	m.held = false
	if err := m.unmark(ctx); err != nil {
		return err
	}
	if err := m.cfg.List(ctx, m.read, func(_ pipeline.Database, names [][]byte) error {
		if err := m.backOff(ctx); err != nil {
			return err
		}
		_, err := unlink(ctx, m.read, names)
		return err
	}); err != nil {
		return err
	}
	return Replicated(ctx, m.read, m.cfg.Followers)
}

// deletionWaits is the number of one-second WAITs after which a migration continues without the replicas.
const deletionWaits = 5

// Replicated waits until the given number of replicas have acknowledged the connection's deletions. Otherwise a failover would
// restore the keys, which are invisible to clients but would block the next migration of their slots.
func Replicated(ctx context.Context, c *pipeline.Conn, replicas int) error {
	for range deletionWaits {
		if replicas == 0 {
			return nil
		}
		r, err := c.One(ctx, "WAIT", strconv.Itoa(replicas), "1000")
		if se := (*resp.ServerError)(nil); errors.As(err, &se) {
			return nil // the ACL denies WAIT
		}
		if err != nil || r.Int >= int64(replicas) {
			return err
		}
	}
	return nil
}
