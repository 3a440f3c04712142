package router

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"codis/migrate/fence"
	"codis/raftstore/topology"
	"codis/router/affinity"
	"codis/router/command"
	"codis/router/internal/scripts"
)

var errNoDatabase = errors.New("ERR DB index is out of range")

var errWholeDatabase = errors.New("CROSSSLOT This command needs the whole database on one server: use a single group")

// locator finds the slots of a loop's requests, and records those that span slots.
type locator struct {
	l *loop
	// nextRuled holds, for each slot, the earliest time at which to record the use of a co-location rule again.
	nextRuled map[int]int64
}

// ruledInterval rate-limits the recording of co-location rule usage.
const ruledInterval = int64(10 * time.Millisecond)

// checksRuled reports whether a single-slot request is due to be passed to recordRuled.
func (lc *locator) checksRuled(slot int) bool {
	if lc.l.table.Placement == nil || lc.l.now < lc.nextRuled[slot] {
		return false
	}
	if lc.nextRuled == nil {
		lc.nextRuled = map[int]int64{}
	}
	lc.nextRuled[slot] = lc.l.now + ruledInterval
	return true
}

// recordRuled records keys that share a slot only because of co-location rules, so that attempts to delete those rules are refused. A
// batch is still recorded as a batch, because the setting transactions can let it run without the rules. Keys with a rule for exact keys
// are not recorded, because the leader adds such a rule again when it is needed.
func (lc *locator) recordRuled(use affinity.Use) {
	if use.Kind != topology.AffinityBatch {
		use.Kind = topology.AffinityRuled
	} else if lc.l.table.Limits.SplitBatches {
		return
	}
	if use.Slot(nil) == everySlot && !use.HasExactRule(lc.l.table.Placement) {
		lc.l.r.affinities.Observe(use)
	}
}

// locate returns a request's slot, which is noSlot without keys and everySlot for keys in several slots.
func (lc *locator) locate(r *affinity.Request) (int, error) {
	for _, at := range r.Keys {
		if fence.IsReserved(r.Args[at]) {
			return 0, errReserved
		}
	}
	return r.Slot(lc.l.table.Placement), nil
}

// admit is like locate for a request that must run on one server.
func (lc *locator) admit(s *session, r *affinity.Request) (int, error) {
	slot, err := lc.locate(r)
	if slot != everySlot {
		if err == nil && slot != noSlot {
			lc.admitRuled(r, slot)
		}
		return slot, err
	}
	p, db := lc.l.table.Placement, r.DB // the closure must not move r to the heap
	refusal := r.Cmd.Check(r.Args, func(key []byte) int { return p.Slot(db, key) })
	if len(r.Keys) == 0 {
		refusal = errWholeDatabase
	} else if to, at := r.Cmd.Destination(r.Args); at > 0 && to >= lc.l.table.Databases && !lc.l.table.OneGroup {
		return slot, errNoDatabase
	}
	err = lc.span(s, r.Cmd, affinity.Use{Kind: topology.AffinityCommand, Keys: r.AppendKeys(make([]affinity.Key, 0, 16))}, cmp.Or(refusal, errCrossSlot))
	if spans, ok := errors.AsType[*crossSlot](err); ok {
		spans.transfer = r.IsTransfer() && lc.l.table.Limits.SplitTransfers && !s.txn.active() && !s.hasDone(composeStep)
	}
	return slot, err
}

// admitRuled records whether a request depends on co-location rules. Scripts under a database rule are not sampled, so they are
// assumed to use any key.
func (lc *locator) admitRuled(r *affinity.Request, slot int) {
	switch _, whole := lc.l.table.Placement.DatabaseSlot(r.DB); {
	case whole && r.Cmd.RunsScript():
		lc.recordRuled(affinity.Use{Keys: []affinity.Key{{DB: r.DB}}})
	case r.Anchor != nil:
	case (len(r.Keys) != 1 || r.Cmd.Flags.Has(command.FlagCheck)) && lc.checksRuled(slot):
		lc.recordRuled(affinity.Use{Keys: r.AppendKeys(make([]affinity.Key, 0, 16))})
	}
}

// span handles a cross-slot use of keys. It returns nil if one group owns all slots, a *crossSlot if the leader can add a rule, and
// otherwise the refusal with a suggested fix.
func (lc *locator) span(s *session, cmd *command.Command, use affinity.Use, refusal error) error {
	switch {
	case lc.l.table.OneGroup:
		lc.l.r.affinities.ObserveWithin(use, s.login.account)
		return nil
	case lc.l.r.automatic():
		kind, isTransfer := topology.AffinityCommand, cmd.Name == "rename" || cmd.Name == "renamenx" || cmd.Name == "copy"
		splittable := isTransfer && use.Keys[0].DB == use.Keys[1].DB || cmd.RunsScript() && len(use.Keys) <= scripts.MaxOrderedKeys
		if splittable && s.txn.open == nil && !lc.l.table.Limits.SplitTransactions {
			kind = topology.AffinityTransaction // a RuleSplit would serve it
		}
		return &crossSlot{error: refusal, use: affinity.Use{Kind: kind, Keys: slices.Clone(use.Keys)}}
	}
	return lc.refuse(s, cmd, use, refusal)
}

// refuse records a cross-slot use of keys, and returns the refusal with a suggested fix.
func (lc *locator) refuse(s *session, cmd *command.Command, use affinity.Use, refusal error) error {
	lc.l.colocator.count(s, s.origin(cmd), use, refusal)
	lc.l.r.affinities.Observe(use)
	return lc.advise(use, refusal)
}

// advise extends the refusal of a recorded use with a suggested fix.
func (lc *locator) advise(use affinity.Use, refusal error) error {
	if advice := lc.l.r.affinities.Advice(use); advice != "" {
		return fmt.Errorf("%w, or run %s", refusal, advice)
	}
	return refusal
}

// Queries between nodes about their unsaved observations.
const (
	queryAffinities       = "AFFINITIES"
	queryForgetAffinities = "FORGET-AFFINITIES"
)

// Affinities returns what the reachable nodes have observed, but not yet saved in the replicated state.
func (r *Router) Affinities(ctx context.Context) affinity.Record {
	return r.collectAffinities(ctx, queryAffinities)
}

// ForgetAffinities discards the unsaved observations of all reachable nodes.
func (r *Router) ForgetAffinities(ctx context.Context) {
	r.affinities.Forget()
	r.collectAffinities(ctx, queryForgetAffinities)
}

func (r *Router) collectAffinities(ctx context.Context, query string) affinity.Record {
	all := r.localAffinities(true)
	for reply := range queryPeers(ctx, r.cfg.AskNodes, query, "UNCHECKED") {
		var one affinity.Record
		if json.Unmarshal(reply, &one) == nil {
			all = all.Merge(one)
		}
	}
	return all
}

// localAffinities returns this node's part of Affinities. It includes the scripts that were never checked only on request, since
// older nodes do not expect them.
func (r *Router) localAffinities(unchecked bool) affinity.Record {
	if unchecked {
		return r.affinities.Unchecked().Merge(r.affinities.Unsaved())
	}
	return r.affinities.Unsaved()
}
