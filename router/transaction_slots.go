package router

import "codis/router/affinity"

// place adds a command's keys to the transaction, and returns their slot.
func (t *txState) place(l *loop, r *affinity.Request) (int, error) {
	tx := t.open
	slot, err := l.locator.admit(r)
	if err != nil || slot == noSlot {
		return slot, err
	}
	if affinity.Join(tx.slot, slot) == everySlot {
		if !l.table.Limits.SplitTransactions {
			return 0, errCrossSlot
		}
		tx.split = true
	}
	tx.slot = slot
	return slot, nil
}

// relocate recomputes the slots if the layout has changed since the commands were queued.
func (t *txState) relocate(l *loop) {
	if t.open != nil && t.open.layout != l.table.Layout {
		t.placeAll(l)
	}
}

func (t *txState) placeAll(l *loop) {
	tx := t.open
	tx.layout, tx.slot, tx.split, tx.separated = l.table.Layout, t.watchedSlot(l), false, nil
	for i := 0; i < len(tx.commands) && tx.separated == nil; i++ {
		tx.commands[i].slot, tx.separated = t.place(l, tx.request(i))
	}
}

// request parses a queued command again. It has passed all checks before.
func (tx *transaction) request(i int) *affinity.Request {
	scanner := queueScanner()
	_, _ = scanner.Next(tx.frame(i))
	r := &affinity.Request{DB: tx.commands[i].db, Cmd: tx.commands[i].cmd, Args: scanner.Args()}
	r.Keys, _ = r.Cmd.AppendKeys(nil, r.Args)
	return r
}
