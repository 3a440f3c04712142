package mover

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"codis/migrate/pipeline"
	"codis/raftstore/period"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// offset is a position in a replication stream.
type offset struct {
	replID string
	at     int64
}

// position returns the replication position of a master or replica.
func position(ctx context.Context, c *pipeline.Conn) (offset, error) {
	info, err := c.Info(ctx, "replication")
	if err != nil {
		return offset{}, err
	}
	name := "master_repl_offset"
	if info["role"] != "master" {
		name = "slave_repl_offset"
	}
	o := offset{replID: info["master_replid"]}
	if o.at, err = strconv.ParseInt(info[name], 10, 64); err != nil || o.replID == "" {
		return o, fmt.Errorf("%s: INFO has no %s: %w", c.Addr(), name, resp.ErrProtocol)
	}
	return o, nil
}

// awaitReplicas waits until the target's replicas have all copied data. It polls their offsets, because WAIT also counts external
// replicas.
func (m *Mover) awaitReplicas(ctx context.Context, until time.Time) error {
	if len(m.replicas)+len(m.cfg.Lagging) == 0 && !m.cfg.Standby {
		return nil
	}
	if until.IsZero() {
		until = time.Now().Add(m.cfg.To.Timeout)
	}
	target, err := position(ctx, m.to)
	if err != nil {
		return err
	}
	for _, c := range m.replicas {
		backoff := period.Backoff{Min: 100 * time.Microsecond, Max: 5 * time.Millisecond}
		for {
			has, err := position(ctx, c)
			if err != nil {
				return err
			}
			if has.replID == target.replID && has.at >= target.at {
				break
			}
			if time.Now().After(until) {
				return fmt.Errorf("%w: replica %s of the target lacks %d bytes", ErrLater, c.Addr(), target.at-has.at)
			}
			if err := period.Sleep(ctx, backoff.Next()); err != nil {
				return err
			}
		}
		stats, err := c.Info(ctx, "stats")
		if err != nil {
			return err
		}
		if n := resp.Info(stats).Int("unexpected_error_replies"); n > 0 {
			return fmt.Errorf("replica %s of the target has diverged: it rejected %d replicated commands; see its log", c.Addr(), n)
		}
	}
	m.replicated = &topology.Position{ReplID: target.replID, Offset: target.at}
	return nil
}

// Replicated returns the target's position after Finish, or nil if it has no replicas.
func (m *Mover) Replicated() *topology.Position { return m.replicated }

// awaitFsync waits until the target has fsynced the copied keys, if it supports WAITAOF. Otherwise a crash just after the cutover
// could lose all of them. The few keys that are copied afterwards get the same durability as ordinary client writes.
func (m *Mover) awaitFsync(ctx context.Context) error {
	if !m.target.Syncs || !m.target.AtLeast(7, 2) {
		return nil
	}
	if err := m.to.Select(ctx, 0); err != nil {
		return err
	}
	for began := time.Now(); ; {
		// WAITAOF covers only the writes of its own connection.
		m.to.Add("WAITAOF", "1", "0", "1000")
		replies, err := m.to.Do(ctx)
		if err != nil {
			return err
		}
		r, err := m.to.Parse("WAITAOF", replies[0])
		if se := (*resp.ServerError)(nil); errors.As(err, &se) {
			return nil // the AOF is disabled
		}
		if err != nil || len(r.Array) == 2 && r.Array[0].Int >= 1 {
			return err
		}
		m.cfg.Explain(fmt.Sprintf("%s has not synced the copied keys to its append-only file for %s; check its log and whether its disk is slow or full",
			m.cfg.To.Addr, time.Since(began).Round(time.Second)))
	}
}
