package router

import (
	"errors"
	"slices"

	"codis/raftstore/topology"
	"codis/router/affinity"
	"codis/router/command"
	"codis/router/resp"
)

// place adds a command's keys to the transaction, and returns their slot.
func (t *txState) place(s *session, r *affinity.Request) (int, error) {
	l := s.l
	tx, splits := t.open, l.table.Limits.SplitTransactions || t.open.splits
	slot, err := l.locator.locate(r)
	if slot == noSlot && needsDatabase(r.Cmd) {
		if l.readsAllGroups(r) {
			return t.placeClusterRead(r)
		}
		slot, err = l.locator.locateDatabase(s, r)
	} else if slot == everySlot && tx.composes(r) {
		if !l.table.OneGroup {
			return t.placeComposed(r)
		}
	} else if slot == everySlot && r.Cmd.Policy != command.PolicySplit {
		if !l.table.OneGroup && !l.r.automatic() {
			t.recordRefused(l, r)
		}
		_, err = l.locator.admit(s, r)
	}
	if err != nil || slot == noSlot {
		return slot, err
	}
	switch joined := affinity.Join(tx.slot, slot); {
	case joined != everySlot || l.table.OneGroup:
		tx.slot = joined
	case !splits && (l.r.automatic() || l.table.Limits.SplitBatches || l.table.Placement.HasSplits()):
		return slot, &crossSlot{error: errCrossSlot} // EXEC splits the transaction, or calls awaitRule
	case !splits:
		observed := t.observe(refusalContext)
		observed.Add(r)
		return 0, l.locator.refuse(s, r.Cmd, observed.Use(), errCrossSlot)
	case slot == everySlot:
		tx.split, tx.slot = true, l.table.Placement.Slot(r.DB, r.Args[r.Keys[0]])
	default:
		tx.split, tx.slot = true, slot
	}
	return slot, nil
}

// maySplit reports whether the complete transaction may run separately on each group.
func (t *txState) maySplit(s *session) bool {
	table, use := s.l.table, t.observe(len(t.open.commands)).Use()
	if len(use.Keys) == 0 || table.Placement.HasExact() && s.l.r.automatic() && use.HasOneTag(table.Placement) {
		return false
	}
	return use.Kind == topology.AffinityBatch && table.Limits.SplitBatches || use.Splits(table.Placement)
}

// awaitsObjectRule pauses the session and returns true if a batch writes one object, and can get a rule that makes it atomic.
func (t *txState) awaitsObjectRule(s *session, cmd *command.Command) bool {
	l, tx := s.l, t.open
	if !tx.splits || !l.r.automatic() {
		return false
	}
	observed := t.observe(len(tx.commands))
	if observed.Use().Splits(l.table.Placement) {
		return false
	}
	d, ok := observed.BatchDemand(func() affinity.Origin { return s.origin(cmd) })
	if !ok {
		return false
	}
	call, refusal := l.colocator.request(d, observed.Use())
	return refusal == nil && l.colocator.wait(s, call) == nil
}

// awaitRule handles EXEC for a transaction whose keys are in several slots. It waits for one rule for all of them, or discards the
// transaction.
func (t *txState) awaitRule(s *session, cmd *command.Command) (taken bool) {
	err := t.open.separated
	if spans, ok := errors.AsType[*crossSlot](err); ok && !s.l.table.Limits.SplitTransactions && !t.open.splits {
		use := t.observe(len(t.open.commands)).Use()
		if use.Keys = append(use.Keys, spans.use.Keys...); t.hasCrossSlotCommand(s) {
			use.Kind = topology.AffinityCommand
		}
		err = &crossSlot{error: spans.error, use: use}
	}
	switch err = s.l.colocator.resolve(s, cmd, err); {
	case err == nil:
		return false
	case errors.Is(err, errRulePending):
		t.reset(s)
		s.fail(cmd, err)
	default:
		s.respond(cmd, resp.AppendError(nil, t.deny(s, cmd, s.login.redact(err))))
	}
	return true
}

// hasCrossSlotCommand reports whether one of the queued commands needs a rule even if the transaction is split.
func (t *txState) hasCrossSlotCommand(s *session) bool {
	for i, c := range t.open.commands {
		if needsDatabase(c.cmd) || c.cmd.Policy != command.PolicySplit && t.open.request(i).Slot(s.l.table.Placement) == everySlot {
			return true
		}
	}
	return false
}

// refusalContext is the maximum number of rejected cross-slot commands that are recorded per transaction.
const refusalContext = 16

// recordRefused records a rejected cross-slot command together with those rejected earlier in the transaction. Rejected commands
// are not queued, so without this the suggested co-location rule would not cover the whole transaction.
func (t *txState) recordRefused(l *loop, r *affinity.Request) {
	tx := t.open
	if len(r.Keys) == 0 || len(tx.refused) >= refusalContext {
		return
	}
	if tx.refused = append(tx.refused, affinity.Keep(r.DB, r.Args[r.Keys[0]])); len(tx.refused) > 1 {
		l.r.affinities.Observe(affinity.Use{Kind: topology.AffinityTransaction, Keys: r.AppendKeys(slices.Clone(tx.refused))})
	}
}

// observe collects the watched keys and those of the first n commands.
func (t *txState) observe(n int) *affinity.Transaction {
	observed := new(affinity.Transaction)
	if t.watch != nil {
		observed.Watch(t.watch.watched()...)
	}
	for i := range min(n, len(t.open.commands)) {
		observed.Add(t.open.request(i))
	}
	return observed
}

// record notes the keys of a transaction that is being sent, if they span slots or depend on a co-location rule.
func (t *txState) record(s *session) {
	l := s.l
	switch tx := t.open; {
	case tx.splits:
	case tx.split || tx.slot == everySlot:
		if use := t.recordedUse(l); use.Slot(l.table.Placement) == everySlot {
			l.r.affinities.ObserveWithin(use, s.login.account)
		}
	case tx.slot != noSlot && l.locator.checksRuled(tx.slot):
		l.locator.recordRuled(t.recordedUse(l))
	}
}

func (t *txState) recordedUse(l *loop) affinity.Use {
	if l.table.Limits.SplitTransactions {
		return t.observe(len(t.open.commands)).UseIfSplit()
	}
	return t.observe(len(t.open.commands)).Use()
}

// updateAnchors adopts what the rehearsals have found out about the scripts without keys.
func (t *txState) updateAnchors(s *session) {
	for i := range t.open.commands {
		if c := &t.open.commands[i]; c.cmd.RunsScript() {
			if r := t.open.request(i); len(r.Keys) == 0 {
				c.anchor = s.l.scriptGuard.anchorOf(s, r)
			}
		}
	}
}

// relocate recomputes the slots if the layout has changed since the commands were queued.
func (t *txState) relocate(s *session) {
	if t.open != nil && t.open.layout != s.l.table.Layout {
		t.placeAll(s)
	}
}

func (t *txState) placeAll(s *session) {
	l, tx := s.l, t.open
	tx.layout, tx.slot, tx.split, tx.separated, tx.composed = l.table.Layout, t.watchedSlot(l), false, nil, 0
	for i := 0; i < len(tx.commands) && tx.separated == nil; i++ {
		tx.commands[i].slot, tx.separated = t.place(s, tx.request(i))
	}
}

// request parses a queued command again. It has passed all checks before.
func (tx *transaction) request(i int) *affinity.Request {
	scanner := queueScanner()
	_, _ = scanner.Next(tx.frame(i))
	r := &affinity.Request{DB: tx.commands[i].db, Cmd: tx.commands[i].cmd, Args: scanner.Args(), Anchor: tx.commands[i].anchor}
	if r.Keys, _ = r.Cmd.AppendKeys(nil, r.Args); r.Cmd.RunsScript() {
		tx.owner.l.scriptGuard.narrow(r)
	}
	return r
}
