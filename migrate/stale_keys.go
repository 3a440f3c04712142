package migrate

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"codis/migrate/fence"
	"codis/migrate/mover"
	"codis/migrate/pipeline"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// staleKeys decides which orphans a rule job must not make reachable (SAFETY C5). An orphan is a key outside the group that serves
// it. Either a script has stranded it there, and a new rule should gather it, or it is an outdated copy of a migrated key, which a
// restart or a failover has restored.
type staleKeys struct {
	state     *topology.State
	placement *topology.Placement
	// unit selects the rule's keys.
	unit mover.Match
	// suspect selects the keys whose orphans may be outdated copies. It is nil if there are none.
	suspect mover.Match
	// scripted is set if scripts are known to strand keys of a new rule.
	scripted bool
}

func newStaleKeys(s *topology.State, j topology.Job) staleKeys {
	rule, _ := s.Rule(j.Rule)
	k := staleKeys{state: s, placement: s.Placement(), unit: s.Unit(rule)}
	switch {
	case j.Kind == topology.JobDistribute: // the rule has already gathered the keys of scripts
		k.suspect = mover.All
	case len(s.Stamps.Groups) > 0: // a master has restarted or been replaced
		before := s.PlacementWithout(rule)
		k.suspect = func(db int, key []byte) bool { return s.Stamps.Slots[before.Slot(db, key)] != 0 } // the key may have migrated
		k.scripted = rule.Auto != nil && rule.Auto.Undeclared || slices.ContainsFunc(s.Affinities, func(a topology.Affinity) bool { return strandsKeys(a, rule) })
	}
	return k
}

// strandsKeys reports whether a records a script with undeclared keys, some of which may match r.
func strandsKeys(a topology.Affinity, r topology.Rule) bool {
	return a.Kind == topology.AffinityScript && slices.ContainsFunc(a.Keys, func(k topology.KeyPrefix) bool {
		overlaps := func(p string) bool { return strings.HasPrefix(p, k.Prefix) || strings.HasPrefix(k.Prefix, p) }
		return (r.DB == nil || *r.DB == k.DB) && (len(r.Prefixes) == 0 || slices.ContainsFunc(r.Literals(), overlaps))
	})
}

// orphans selects the rule's keys that a group does not serve.
func (k staleKeys) orphans(group int) mover.Match {
	return func(db int, key []byte) bool {
		return k.unit(db, key) && k.state.Slots[k.placement.Slot(db, key)].Group != group
	}
}

// split divides orphans in the selected database of a group's master into those that may be outdated and the others.
func (k staleKeys) split(ctx context.Context, c *pipeline.Conn, group int, db pipeline.Database, names [][]byte) (stale, stranded [][]byte, err error) {
	var suspects [][]byte
	for _, name := range names {
		if k.suspect != nil && k.suspect(db.Number, pipeline.Text(name)) {
			suspects = append(suspects, name)
		} else {
			stranded = append(stranded, name)
		}
	}
	if !k.scripted || len(suspects) == 0 {
		return suspects, stranded, nil
	}
	// An orphan that was accessed since the server started is in use by a script.
	fields, err := c.Info(ctx)
	if err != nil {
		return nil, nil, err
	}
	info := resp.Info(fields)
	started := info.Int("uptime_in_seconds") - 1 // both times are rounded to seconds
	restored := info["rdb_last_load_keys_loaded"] != "0" && info.Int("total_net_repl_input_bytes") == 0
	if r := k.state.Groups[group].Rollback; r != nil { // the recovery may have read all keys to compare two servers
		started, restored = min(started, int64(time.Since(time.UnixMilli(r.At)).Seconds())-1), true
	}
	for _, name := range suspects {
		c.Add("OBJECT", "IDLETIME", string(pipeline.Text(name)))
		c.Add("OBJECT", "REFCOUNT", string(pipeline.Text(name)))
	}
	replies, err := c.Do(ctx)
	if err != nil {
		return nil, nil, err
	}
	for i, name := range suspects {
		idle, known := resp.Int(replies[2*i]) // unknown under an LFU policy
		if users, _ := resp.Int(replies[2*i+1]); users != 1 {
			known = false // keys with the same small integer share one idle time
		}
		if known && idle >= started || !known && restored {
			stale = append(stale, name)
		} else {
			stranded = append(stranded, name)
		}
	}
	return stale, stranded, nil
}

// quarantineStale quarantines the stale keys that a rule job's batch would make reachable. Such keys appear only with a new master
// process, so each is scanned once per job. The copies of earlier attempts must have been deleted.
func (b *batch) quarantineStale(ctx context.Context, s *topology.State, name string) error {
	j := s.Jobs[b.job]
	k := newStaleKeys(s, j)
	for _, group := range []int{b.from, b.to} {
		scan := foreignKey{job: b.job, to: group, runID: runIDOf(s, group, s.Groups[group].Master)}
		b.mu.Lock()
		since, scanned := b.clean[scan]
		b.mu.Unlock()
		if k.suspect == nil || scanned && since == s.Groups[group].Promoted || j.Kind == topology.JobDistribute && group == b.from {
			continue
		}
		if err := b.quarantineIn(ctx, k, group, name); err != nil {
			return err
		}
		b.mu.Lock()
		b.clean[scan] = s.Groups[group].Promoted
		b.mu.Unlock()
	}
	return nil
}

func (b *batch) quarantineIn(ctx context.Context, k staleKeys, group int, name string) error {
	c, err := b.connectAsOwner(ctx, k.state, group, name)
	if err != nil {
		return err
	}
	defer c.Close()
	if err := b.confirm(ctx); err != nil {
		return err
	}
	count := 0
	defer func() { b.noteQuarantined(ctx, group, count, "may be outdated copies of migrated keys") }()
	return b.ruleKeysIn(k.state, b.job, group, k.orphans(group))(ctx, c, func(db pipeline.Database, names [][]byte) error {
		stale, _, err := k.split(ctx, c, group, db, names)
		if err != nil {
			return err
		}
		n, err := quarantine(ctx, c, db.Number, stale)
		count += n
		return err
	})
}

// quarantine gives orphans reserved names, which no job moves and no client can reach. It returns how many existed.
func quarantine(ctx context.Context, c *pipeline.Conn, db int, names [][]byte) (count int, err error) {
	if err := c.Select(ctx, db); err != nil || len(names) == 0 {
		return 0, err
	}
	id := rand.Uint64() // a name can be quarantined several times
	for _, name := range names {
		key := pipeline.Text(name)
		c.Add("RENAME", string(key), fence.QuarantineKey(id, key))
	}
	replies, err := c.Do(ctx)
	for _, reply := range replies {
		if strings.HasPrefix(string(reply), "-ERR no such key") { // it has expired, or SCAN has repeated it
			continue
		}
		if _, err := c.Parse("RENAME", reply); err != nil {
			return count, fmt.Errorf("quarantine orphaned keys: %w", err)
		}
		count++
	}
	return count, err
}

const conflicting = "also existed in another group"

// noteQuarantined adds an entry to the history. why completes the phrase "keys that".
func (b *batch) noteQuarantined(ctx context.Context, group, count int, why string) {
	if count == 0 {
		return
	}
	ctx, cancel := withGrace(ctx)
	defer cancel()
	b.c.log.Warn("quarantined orphaned keys", "job", b.job, "group", group, "keys", count, "reason", why)
	note := topology.GroupNote{Group: group, Text: fmt.Sprintf("job %d quarantined %d orphaned keys that %s; see CODIS.FSCK", b.job, count, why)}
	if why == conflicting && b.c.store.State().Format >= topology.AutoRulesFormat {
		note.Conflicts = new(true)
	}
	_, _ = b.c.propose(ctx, note) // on an error, CODIS.FSCK still reports the keys
}
