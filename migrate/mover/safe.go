package mover

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"codis/migrate/internal/catchup"
	"codis/migrate/pipeline"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// offset is a place in the history of a group.
type offset struct {
	replID string
	at     int64
}

// position reads where a master, or a replica, is.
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

// onReplicas waits until the target's own replicas have everything that was copied. It asks
// them, since WAIT counts those of strangers, too.
func (m *Mover) onReplicas(ctx context.Context, until time.Time) error {
	if len(m.replicas)+len(m.cfg.Lagging) == 0 {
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
		for wait := 100 * time.Microsecond; ; wait = min(2*wait, 5*time.Millisecond) {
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
			if err := catchup.Sleep(ctx, wait); err != nil {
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

// Replicated returns the target's position after Finish; nil if it has no replicas.
func (m *Mover) Replicated() *topology.Position { return m.replicated }

// onDisk waits until the target's disk has what was copied, where it can tell. Else a crash
// right behind the end could lose all keys at once. The few that are copied last are as safe as
// any write.
func (m *Mover) onDisk(ctx context.Context) error {
	if !m.target.Syncs || !m.target.AtLeast(7, 2) {
		return nil
	}
	if err := m.to.Select(ctx, 0); err != nil {
		return err
	}
	for began := time.Now(); ; {
		// WAITAOF speaks for the writes of its own connection.
		m.to.Add("WAITAOF", "1", "0", "1000")
		replies, err := m.to.Do(ctx)
		if err != nil {
			return err
		}
		r, err := m.to.Parse("WAITAOF", replies[0])
		if se := (*resp.ServerError)(nil); errors.As(err, &se) {
			return nil // it has no append-only file
		}
		if err != nil || len(r.Array) == 2 && r.Array[0].Int >= 1 {
			return err
		}
		m.cfg.Explain(fmt.Sprintf("%s has not synced the copied keys to its append-only file for %s; check its log and whether its disk is slow or full",
			m.cfg.To.Addr, time.Since(began).Round(time.Second)))
	}
}
