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

// Account is what a node reports about the writes that a replaced master has
// answered to it.
type Account struct {
	Addr string `json:"addr"`
	// Acknowledged is how many writes that were in all.
	Acknowledged uint64       `json:"acknowledged"`
	Marks        []probe.Mark `json:"marks"`
}

// Accounts are the accounts of one node. The node had drained up to Epoch before it
// made them. So it gets no more answers to writes from masters that were replaced
// before that epoch.
type Accounts struct {
	Epoch   uint64    `json:"epoch"`
	Masters []Account `json:"masters"`
}

// AccountsOf returns what a node has to report about the replaced masters of a
// state. epoch is how far the node has drained; it must be read before the rest.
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

// of returns the node's account of the master that a fork replaced; false when there
// is none yet.
func (a Accounts) of(f topology.Fork) (Account, bool) {
	at := slices.IndexFunc(a.Masters, func(m Account) bool { return m.Addr == f.Addr })
	if at < 0 || a.Epoch < f.Epoch {
		return Account{}, false
	}
	return a.Masters[at], true
}

// lost returns how many of the writes that the node was answered the fork has lost
// at most; false when the node can't tell.
func (a Accounts) lost(f topology.Fork) (int64, bool) {
	master, said := a.of(f)
	if !said {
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

// boundOf adds up what the nodes have reported, and counts the nodes that can't
// tell.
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

// bound records how many answered writes a failover has lost at most. It waits until
// all nodes have reported what they know, or have had enough time for it.
func (d *decision) bound() {
	if d.g.Promotion != nil {
		return
	}
	for _, f := range d.g.Forks {
		if f.AtMost != nil {
			continue
		}
		said := true
		for id := range d.s.Nodes {
			_, ok := d.o.accounts[id].of(f)
			said = said && ok
		}
		if late := d.o.now.Sub(time.UnixMilli(f.At)) > 2*d.s.Settings.Duration("lease"); said || late {
			d.add(action{step: stepBound, fork: &f, bound: boundOf(d.s.Nodes, d.o.accounts, f)})
		}
	}
}

// boundFirst says whether the bound of a fork has to be recorded before the server
// is cared for. That is so when what the replaced master had can't be counted any
// more. The bound takes a moment, and could not be found out later.
func (d *decision) boundFirst(f *topology.Fork, h probe.Health) bool {
	return f != nil && f.AtMost == nil && h.ReplID != f.ReplID
}

func (r *run) commitBound(ctx context.Context, a action) error {
	_, err := r.c.propose(ctx, topology.Command{Body: topology.ForkBounded{Group: a.group, Epoch: a.fork.Epoch, AtMost: a.bound}})
	return stale(err)
}

// fork returns where the histories part, and what that means in words.
func (t *promoting) fork(ctx context.Context, now redis.Facts) (*topology.Fork, string) {
	common, known := t.parted(now)
	f := &topology.Fork{Addr: t.From, RunID: t.FromRunID, ReplID: t.from.ReplID, Offset: max(0, common), Epoch: t.Epoch, At: time.Now().UnixMilli()}
	f.Forced = t.Force && t.s.Format >= topology.IdentityFormat
	switch t.Kind {
	case topology.PromotionReplace:
		if t.To == t.From && t.s.Fleet.Manages(t.g.ID) { // how every managed master returns from a restart
			return nil, fmt.Sprintf("it has restarted with %d keys", t.keys)
		}
		if t.To == t.From {
			return nil, fmt.Sprintf("it has %d keys; any earlier writes that it lacks are lost", t.keys)
		}
		return nil, fmt.Sprintf("it has %d keys; any data that only %s had is lost", t.keys, t.From)
	case topology.PromotionSwitchover:
		if t.old == nil {
			return nil, "" // another leader had begun it, and waited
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

// parted returns up to which offset the promoted candidate has the old master's
// history. That is not known for a candidate of another history, one that was restored
// from an AOF, or one that has diverged.
func (t *promoting) parted(now redis.Facts) (offset int64, known bool) {
	o := t.g.Origin
	switch {
	case t.before.diverged(rule{diverged: t.g.Diverged}), t.before.Emptied:
		return 0, false
	case now.ReplID2 == t.from.ReplID:
		return now.Offset2, true
	case o != nil && now.ReplID2 == o.ReplID:
		return min(now.Offset2, o.Offset), true
	case o != nil && now.ReplID == o.ReplID: // the master before the old one is the master again
		return min(now.Offset, o.Offset), true
	}
	if t.before.ReplID2 == t.from.ReplID { // it followed a server that had been promoted
		return min(t.before.Offset, t.before.Offset2), true
	}
	return 0, false
}

// lost returns Result.LostBytes, as far as the fork tells it.
func (t *promoting) lost(f *topology.Fork) int64 {
	switch {
	case f == nil && t.Kind == topology.PromotionSwitchover:
		return 0
	case f == nil || f.Seen == 0:
		return -1
	}
	return max(0, f.Seen-f.Offset)
}
