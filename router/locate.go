package router

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"codis/migrate/fence"
	"codis/raftstore/topology"
	"codis/router/affinity"
)

var errWholeDatabase = errors.New("CROSSSLOT This command needs the whole database on one server: use a single group")

// locator finds the slots of a loop's requests, and records those that span slots.
type locator struct {
	l *loop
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

// admit is locate for a request that must run on one server.
func (lc *locator) admit(r *affinity.Request) (int, error) {
	slot, err := lc.locate(r)
	if slot != everySlot {
		return slot, err
	}
	p, db := lc.l.table.Placement, r.DB // the closure must not move r to the heap
	refusal := r.Cmd.Check(r.Args, func(key []byte) int { return p.Slot(db, key) })
	if len(r.Keys) == 0 {
		refusal = errWholeDatabase
	}
	return slot, lc.span(affinity.Use{Kind: topology.AffinityCommand, Keys: r.AppendKeys(make([]affinity.Key, 0, 16))}, cmp.Or(refusal, errCrossSlot))
}

// span records a use of several slots. Unless one group owns all slots, it returns the refusal with a remedy.
func (lc *locator) span(use affinity.Use, refusal error) error {
	recorder := lc.l.r.affinities
	if recorder.Observe(use); lc.l.table.OneGroup {
		return nil
	}
	if advice := recorder.Advice(use); advice != "" {
		return fmt.Errorf("%w, or run %s", refusal, advice)
	}
	return refusal
}

// Queries between nodes about their unsaved observations.
const (
	questionAffinities       = "AFFINITIES"
	questionForgetAffinities = "FORGET-AFFINITIES"
)

// Affinities returns what the reachable nodes have observed, but not yet saved in the replicated state.
func (r *Router) Affinities(ctx context.Context) affinity.Record {
	return r.askAffinities(ctx, questionAffinities)
}

// ForgetAffinities makes them drop it.
func (r *Router) ForgetAffinities(ctx context.Context) {
	r.affinities.Forget()
	r.askAffinities(ctx, questionForgetAffinities)
}

func (r *Router) askAffinities(ctx context.Context, question string) affinity.Record {
	all := r.localAffinities(true)
	if r.cfg.AskNodes == nil {
		return all
	}
	ctx, cancel := context.WithTimeout(ctx, questionTimeout)
	defer cancel()
	for answer := range r.cfg.AskNodes(ctx, question, "UNCHECKED") {
		var one affinity.Record
		if json.Unmarshal(answer, &one) == nil {
			all = all.Merge(one)
		}
	}
	return all
}

// localAffinities returns this node's part of Affinities. Older nodes do not ask for the unchecked scripts.
func (r *Router) localAffinities(unchecked bool) affinity.Record {
	if unchecked {
		return r.affinities.Unchecked().Merge(r.affinities.Unsaved())
	}
	return r.affinities.Unsaved()
}
