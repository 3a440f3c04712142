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

// Drop deletes the listed keys on a server whose group does not serve them, and returns how many existed.
func Drop(ctx context.Context, c *pipeline.Conn, list Lister) (dropped int64, err error) {
	err = list(ctx, c, func(_ pipeline.Database, words [][]byte) error {
		n, err := unlink(ctx, c, words)
		dropped += n
		return err
	})
	return dropped, err
}

func unlink(ctx context.Context, c *pipeline.Conn, words [][]byte) (n int64, err error) {
	for some := range slices.Chunk(words, unlinkKeys) {
		c.Begin("UNLINK", 1+len(some))
		for _, word := range some {
			c.Raw(word)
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

// Followers returns how many replicas of the source Unlink waits for.
func (m *Mover) Followers() int { return m.cfg.Followers }

// SetFollowers changes that number.
func (m *Mover) SetFollowers(n int) { m.cfg.Followers = n }

// Unlink deletes the copied keys on the source and its replicas. The target must serve them.
func (m *Mover) Unlink(ctx context.Context) error {
	if m.follower != nil {
		m.follower.Close() // it would report every deletion
	}
	m.held = false
	if err := m.unmark(ctx); err != nil {
		return err
	}
	if err := m.cfg.List(ctx, m.read, func(_ pipeline.Database, words [][]byte) error {
		if err := m.giveWay(ctx); err != nil {
			return err
		}
		_, err := unlink(ctx, m.read, words)
		return err
	}); err != nil {
		return err
	}
	return Replicated(ctx, m.read, m.cfg.Followers)
}

// deletionsWait is how often replicas are waited for, a second each, before a move goes on without them.
const deletionsWait = 5

// Replicated waits until so many replicas have what was deleted over the connection. A failover would bring the copies back
// otherwise: nobody would see them, but the next move of their slots would find them there.
func Replicated(ctx context.Context, c *pipeline.Conn, replicas int) error {
	for range deletionsWait {
		if replicas == 0 {
			return nil
		}
		r, err := c.One(ctx, "WAIT", strconv.Itoa(replicas), "1000")
		if se := (*resp.ServerError)(nil); errors.As(err, &se) {
			return nil // the user may not ask
		}
		if err != nil || r.Int >= int64(replicas) {
			return err
		}
	}
	return nil
}
