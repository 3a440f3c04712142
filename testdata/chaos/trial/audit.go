package trial

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"codis/migrate/fence"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/testdata/chaos/driver"
)

// dbKey identifies a key in a database.
type dbKey struct {
	db  int
	key string
}

// layout says on which server each key belongs.
type layout struct {
	owners  map[int]int
	masters map[int]masterStatus
	rules   *topology.State
}

func (s *site) layout(ctx context.Context) (l layout, err error) {
	var errs [3]error
	l.owners, errs[0] = s.owners(ctx)
	l.masters, errs[1] = s.masters(ctx)
	l.rules, errs[2] = s.rules(ctx)
	return l, errors.Join(errs[:]...)
}

func (l layout) equal(o layout) bool {
	return maps.Equal(l.owners, o.owners) && maps.Equal(l.masters, o.masters) && reflect.DeepEqual(l.rules.Rules, o.rules.Rules)
}

// audit checks that the keys are where l says. It reads the masters directly, so a key that moves meanwhile looks lost. If the layout
// has changed or a server could not be read, audit therefore records nothing and returns an error.
func (t *trial) audit(ctx context.Context, l layout) error {
	t.rec.event("audit")
	findings, err := t.auditKeys(ctx, l)
	if err != nil {
		return err
	}
	if now, err := t.site.layout(ctx); err != nil {
		return err
	} else if !now.equal(l) {
		return errors.New("a cutover or failover happened during the audit")
	}
	for _, f := range findings {
		t.rec.found(f.Kind, f.History, "%s", f.Text)
	}
	return nil
}

// auditKeys checks every key on every master. Each key must be expected, exist only in the group that owns its slot, and have the
// right value and expiry.
func (t *trial) auditKeys(ctx context.Context, l layout) ([]driver.Finding, error) {
	defer func(rec *recorder) { t.rec = rec }(t.rec)
	t.rec = &recorder{begin: t.rec.begin, out: io.Discard, counts: t.rec.counts}
	t.placement = l.rules.Placement()
	found := map[dbKey]int{}
	for _, g := range t.site.groups {
		for _, db := range databases {
			if err := t.auditGroup(ctx, g, db, l.owners, found); err != nil {
				return nil, fmt.Errorf("scan group %d, database %d: %w", g.id, db, err)
			}
		}
	}
	for _, db := range databases {
		if err := t.auditValues(ctx, db, l.owners, found); err != nil {
			return nil, fmt.Errorf("read database %d: %w", db, err)
		}
	}
	return t.rec.findings, nil
}

func (t *trial) dialMaster(ctx context.Context, g *group, db int) (*resp.Client, error) {
	return resp.Dial(ctx, resp.ClientOptions{Addr: t.site.master(ctx, g.id).addr, DB: db, Timeout: 30 * time.Second})
}

// auditGroup checks the placement of one master's keys, and records them in found.
func (t *trial) auditGroup(ctx context.Context, g *group, db int, owners map[int]int, found map[dbKey]int) error {
	c, err := t.dialMaster(ctx, g, db)
	if err != nil {
		return err
	}
	defer c.Close()
	seen := map[string]bool{}
	for cursor := "0"; ; {
		reply, err := c.Do(ctx, "SCAN", cursor, "COUNT", "1000")
		if err != nil {
			return err
		}
		for _, key := range reply.Array[1].Strings() {
			if seen[key] { // SCAN may return a key twice
				continue
			}
			seen[key] = true
			if fence.IsReserved([]byte(key)) {
				t.auditReserved(ctx, c, g, db, key)
				continue
			}
			slot := t.placement.Slot(db, []byte(key))
			if other, twice := found[dbKey{db, key}]; twice {
				t.rec.found(Wrong, nil, "%q in database %d is at groups %d and %d, slot %d belongs to %d", key, db, other, g.id, slot, owners[slot])
			} else if owners[slot] != g.id {
				t.rec.found(Wrong, nil, "%q in database %d is at group %d, slot %d belongs to %d", key, db, g.id, slot, owners[slot])
			}
			found[dbKey{db, key}] = g.id
		}
		if cursor = reply.Array[0].Text(); cursor == "0" {
			return nil
		}
	}
}

// auditReserved checks a reserved key that remains after the run. Allowed are the group's epoch and heartbeat, expiring keys left
// by a killed leader, and migration markers whose deletion a failover lost.
func (t *trial) auditReserved(ctx context.Context, c *resp.Client, g *group, db int, key string) {
	r, ok := fence.ParseKey([]byte(key))
	ttl, err := c.Do(ctx, "PTTL", key)
	if ok && err == nil && r.Kind.Expires() && ttl.Int != -1 {
		return
	}
	if ok && (r.Kind == fence.KindGroup || r.Kind == fence.KindHeartbeat) && db == 0 {
		return // the group's epoch and heartbeat are permanent
	}
	if ok && (r.Kind == fence.KindFence || r.Kind == fence.KindClaims) && slices.ContainsFunc(t.promotions, func(p promotion) bool {
		return p.group == g.id && p.epoch > r.Epoch && p.lossy()
	}) {
		t.rec.count("migration markers restored by failovers")
		return
	}
	t.rec.found(Wrong, nil, "reserved key %q is left at group %d, database %d", key, g.id, db)
}

// auditValues reads every key from its owner and compares it with the recorded writes.
func (t *trial) auditValues(ctx context.Context, db int, owners map[int]int, found map[dbKey]int) error {
	at := map[int]*resp.Client{}
	for _, g := range t.site.groups {
		c, err := t.dialMaster(ctx, g, db)
		if err != nil {
			return err
		}
		defer c.Close()
		at[g.id] = c
	}
	read := func(key string, cmd ...string) (resp.Reply, error) {
		return at[owners[t.placement.Slot(db, []byte(key))]].Do(ctx, cmd...)
	}
	expected := map[string]bool{}
	for key, s := range t.load.statics[db] {
		expected[key] = true
		v, err := read(key, "GET", key)
		if err != nil {
			return err
		}
		e, err := read(key, "PEXPIRETIME", key)
		if err != nil {
			return err
		}
		if flat(v) != s.value {
			t.rec.found(Lost, nil, "%s in database %d is %q, want %q", key, db, flat(v), s.value)
		} else if max(e.Int, 0) != s.at {
			t.rec.found(Wrong, nil, "%s in database %d expires at %d, want %d", key, db, e.Int, s.at)
		}
	}
	for _, o := range t.load.objects[db] {
		for _, key := range o.keys() {
			expected[key] = true
		}
		r, err := read(o.keys()[0], models[o.kind].read(o.keys())...)
		if err != nil {
			return err
		}
		now := t.rec.now()
		if got := flat(r); !o.see(observation{got, now, now}) || !slices.Contains(o.last(), got) {
			o.suspect(o.judge(got), "%s {%s} in database %d is at the end %s, want %s", o.kind, o.tag, db, got, strings.Join(o.last(), " or "))
		}
	}
	for _, g := range t.load.allRegisters(db) {
		expected[g.key] = true
		call := t.rec.now()
		r, err := read(g.key, "GET", g.key)
		if err != nil {
			return err
		}
		g.add(0, input{op: "get"}, output{null: r.IsNil(), text: r.Text()}, call, t.rec.now())
	}
	for _, f := range t.load.expiring {
		expected[f.key] = true
		if f.db != db {
			continue
		}
		r, err := read(f.key, "GET", f.key)
		if err != nil {
			return err
		}
		if !r.IsNil() && t.rec.now() > f.gone {
			t.rec.found(Resurrected, nil, "%s in database %d is there at the end, it expired at %s", f.key, db, stamp(f.gone))
		}
	}
	for _, p := range t.load.popular {
		expected[p.key] = true
	}
	for _, e := range t.load.ledger {
		expected[e.key] = true
		if _, there := found[dbKey{db, e.key}]; there && e.db == db {
			e.found = true
		}
	}
	for p, g := range found {
		if p.db == db && !expected[p.key] {
			t.rec.found(Wrong, nil, "%q in database %d at group %d was never written", p.key, db, g)
		}
	}
	return nil
}

func (l *load) allRegisters(db int) []*register {
	l.mu.Lock()
	defer l.mu.Unlock()
	all := slices.Clone(l.registers[db])
	for _, g := range l.retired {
		if g.db == db {
			all = append(all, g)
		}
	}
	return all
}
