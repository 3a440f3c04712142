package failover

import (
	"context"
	"fmt"
	"slices"
	"time"

	"codis/migrate/probe"
	"codis/migrate/redis"
	"codis/raftstore/topology"
)

// Account is the number of writes that a former master acknowledged to one node.
//
// Each probe records how many of them are certainly below the master's offset, which bounds the loss if the master restarts. Unlike
// countLost, the bound omits the writes of external clients.
type Account struct {
	Addr string `json:"addr"`
	// Acknowledged is the total number of acknowledged writes.
	Acknowledged uint64       `json:"acknowledged"`
	Marks        []probe.Mark `json:"marks"`
}

// Accounts is one node's report on former masters. The node had finished all requests from before Epoch, so its counts are final
// for masters replaced before that epoch.
type Accounts struct {
	Epoch   uint64    `json:"epoch"`
	Masters []Account `json:"masters"`
}

// AccountsOf returns this node's report on the former masters in s, or nil if there are none. epoch is the epoch up to which the
// node has drained, and must be read before the other arguments.
func AccountsOf(s *topology.State, epoch uint64, seen map[string]probe.Health, acknowledged func(addr string) uint64) *Accounts {
	all := &Accounts{Epoch: epoch}
	for _, g := range s.Groups {
		for _, f := range g.Forks {
			if f.AtMost == nil {
				all.Masters = append(all.Masters, Account{Addr: f.Addr, Acknowledged: acknowledged(f.Addr), Marks: seen[f.Addr].Marks})
			}
		}
	}
	if all.Masters == nil {
		return nil
	}
	return all
}

// of returns the node's final account for the former master of f, and whether there is one yet.
func (a Accounts) of(f topology.Fork) (Account, bool) {
	at := slices.IndexFunc(a.Masters, func(m Account) bool { return m.Addr == f.Addr })
	if at < 0 || a.Epoch < f.Epoch {
		return Account{}, false
	}
	return a.Masters[at], true
}

// lost returns an upper bound on the node's acknowledged writes that were lost after the divergence point f, and whether the bound
// is known.
func (a Accounts) lost(f topology.Fork) (int64, bool) {
	master, reported := a.of(f)
	if !reported {
		return 0, false
	}
	known, safe := false, uint64(0)
	for _, m := range master.Marks {
		if m.ReplID == f.ReplID && m.Offset <= f.Offset {
			known, safe = true, max(safe, m.Acknowledged)
		}
	}
	if !known || safe > master.Acknowledged {
		return 0, false
	}
	return int64(master.Acknowledged - safe), true
}

// boundOf sums all nodes' upper bounds on lost writes, and counts the nodes whose bound is unknown.
func boundOf(nodes map[string]topology.Node, accounts map[string]Accounts, f topology.Fork) topology.Bound {
	var b topology.Bound
	for id := range nodes {
		if n, ok := accounts[id].lost(f); ok {
			b.Writes += n
			b.Nodes++
		} else {
			b.Silent++
		}
	}
	return b
}

// bound plans recording an upper bound on the writes lost in a failover, once all nodes have reported or two leases have passed.
// It does not wait for a site that is cut off, because durable writes may be waiting for the former master.
func (d *decision) bound() {
	if d.g.Promotion != nil {
		return
	}
	for _, f := range d.g.Forks {
		if f.AtMost != nil {
			continue
		}
		reported := true
		for id, node := range d.s.Nodes {
			_, ok := d.o.accounts[id].of(f)
			reported = reported && (ok || d.cutOff(node.Site))
		}
		if late := d.o.now.Sub(time.UnixMilli(f.At)) > 2*d.s.Settings.Duration("lease"); reported || late {
			d.add(action{step: stepBound, fork: &f, bound: boundOf(d.s.Nodes, d.o.accounts, f)})
		}
	}
}

// awaitsBound reports whether reconfiguring a former master must wait until an upper bound on its lost writes is recorded. It must
// wait if those writes can no longer be counted exactly, because reconfiguration discards the divergence point.
func (d *decision) awaitsBound(f *topology.Fork, h probe.Health) bool {
	return f != nil && f.AtMost == nil && h.ReplID != f.ReplID
}

// fork returns the divergence point between the old and the new master, and a description of the loss.
func (t *promoting) fork(ctx context.Context, now redis.Facts) (*topology.Fork, string) {
	common, known := t.divergencePoint(now)
	f := &topology.Fork{Addr: t.From, RunID: t.FromRunID, ReplID: t.from.ReplID, Offset: max(0, common), Epoch: t.Epoch, At: time.Now().UnixMilli()}
	f.Forced = t.Force && t.s.Format >= topology.IdentityFormat
	switch t.Kind {
	case topology.PromotionReplace:
		if t.To == t.From && t.s.Fleet.Manages(t.g.ID) { // the normal path after a managed master restarts
			return nil, fmt.Sprintf("it has restarted with %d keys", t.keys)
		}
		if t.To == t.From {
			return nil, fmt.Sprintf("it has %d keys; any earlier writes that it lacks are lost", t.keys)
		}
		return nil, fmt.Sprintf("it has %d keys; any data that only %s had is lost", t.keys, t.From)
	case topology.PromotionSwitchover:
		if t.old == nil {
			return nil, "" // a previous leader has already waited for the candidate
		}
		if master, err := redis.AskReplication(ctx, t.old); err == nil && master.ReplID == t.from.ReplID && master.Offset <= f.Offset {
			return nil, ""
		}
		return f, ""
	}
	last := t.run.c.cfg.Watcher.Snapshot()[t.From]
	run, ok := last.Run(t.FromRunID)
	switch {
	case !known:
		return f, "its offset is not comparable with the old master's, so the data loss is unknown"
	case !ok || run.ReplID != t.from.ReplID:
		return f, "the old master's last offset is unknown"
	}
	f.Seen = max(0, run.Offset)
	if f.Seen <= f.Offset {
		return f, "it has all writes up to the old master's last known offset"
	}
	return f, fmt.Sprintf("at least %d bytes of acknowledged writes were lost", f.Seen-f.Offset)
}

// divergencePoint returns the offset up to which the promoted candidate has the old master's stream. It is unknown if the candidate
// has a different replication ID, was restored from an AOF, or has diverged.
func (t *promoting) divergencePoint(now redis.Facts) (offset int64, known bool) {
	o := t.g.Origin
	switch {
	case t.before.diverged(criteria{diverged: t.g.Diverged}), t.before.Emptied:
		return 0, false
	case now.ReplID2 == t.from.ReplID:
		return now.Offset2, true
	case o != nil && now.ReplID2 == o.ReplID:
		return min(now.Offset2, o.Offset), true
	case o != nil && now.ReplID == o.ReplID: // the previous master is promoted again
		return min(now.Offset, o.Offset), true
	}
	if t.before.ReplID2 == t.from.ReplID { // the candidate replicated from another promoted server
		return min(t.before.Offset, t.before.Offset2), true
	}
	return 0, false
}

// lost returns Result.LostBytes for a divergence point, which may be nil.
func (t *promoting) lost(f *topology.Fork) int64 {
	switch {
	case f == nil && t.Kind == topology.PromotionSwitchover:
		return 0
	case f == nil || f.Seen == 0:
		return -1
	}
	return max(0, f.Seen-f.Offset)
}
