package mover

import (
	"context"
	"slices"

	"codis/migrate/redis"
)

// noteLapsed records the keys that had already expired when they were written. The target drops such keys without a notification.
func (m *Mover) noteLapsed(ctx context.Context, v values) error {
	if m.cfg.Events == nil || !m.cfg.Events() || !slices.ContainsFunc(v.items, func(it item) bool { return it.expiry >= 0 }) {
		return nil
	}
	reply, err := m.to.One(ctx, "TIME")
	lapsed, now := page{db: v.db}, redis.UnixMilli(reply)
	for _, it := range v.items {
		if it.expiry >= 0 && it.expiry <= now {
			lapsed.names = append(lapsed.names, slices.Clone(it.name))
		}
	}
	if lapsed.names != nil {
		m.lapsed = append(m.lapsed, lapsed)
	}
	return err
}

// expireLapsed reads the keys recorded by noteLapsed on the source, so that it publishes their expiry before the cutover (COMMANDS
// E4).
func (m *Mover) expireLapsed(ctx context.Context) error {
	for ; len(m.lapsed) > 0; m.lapsed = m.lapsed[1:] {
		if err := m.read.Select(ctx, m.lapsed[0].db); err != nil {
			return err
		}
		for _, name := range m.lapsed[0].names {
			m.read.Begin("PTTL", 2)
			m.read.Raw(name)
		}
		if _, err := m.read.Do(ctx); err != nil {
			return err
		}
	}
	return nil
}
