package trial

import (
	"slices"

	"codis/testdata/lab/ledger"
)

// ledgerPrefix is the prefix of all ledger keys.
const ledgerPrefix = "ledger:"

// entry is a ledger key. Each is written exactly once, so the audit can determine whether that individual write was lost.
type entry struct {
	key        string
	db         int
	begin, end int64
	outcome    ledger.Outcome
	// found is set if the audit found the key.
	found bool
}

// write adds a key to the ledger.
func (w *worker) write() {
	e := &entry{key: w.freshName(ledgerPrefix), db: w.db}
	r := w.send([]string{"SET", e.key, "of " + e.key})
	e.begin, e.end, e.outcome = r.begin, r.end, r.outcome
	if r.outcome == ledger.Done && flat(r.reply) != "OK" {
		w.rec.found(Wrong, nil, "SET %s in database %d returned %s", e.key, e.db, flat(r.reply))
	}
	w.mu.Lock()
	w.ledger = append(w.ledger, e)
	w.mu.Unlock()
}

// checkLedger compares the ledger with the parts of the replication streams that promotions discarded. A key in a discarded part
// must be missing. Any other missing key is a lost write, unless judgeMissing can explain it.
func (t *trial) checkLedger(parts map[uint64]lostPart) {
	of := map[string]promotion{}
	for _, promotion := range t.promotions {
		for _, key := range parts[promotion.epoch].keys {
			of[key] = promotion
		}
	}
	for _, e := range t.load.ledger {
		u, lost := of[e.key]
		switch {
		case lost && e.found && !slices.ContainsFunc(t.watch.slotsOf(e.key, u.end), func(slot int) bool { return t.watch.owned(slot, u.group, u.begin, u.end) }):
			t.rec.count("ledger: unreplicated writes migrated") // copied to another group before the failover
		case lost && e.found:
			t.rec.found(Resurrected, nil, "%s in database %d exists although %v discarded it", e.key, e.db, u)
		case lost && e.outcome == ledger.Failed:
			t.rec.found(Wrong, nil, "%s in database %d: a rejected write was applied; see %v", e.key, e.db, u)
		case lost && e.outcome == ledger.Done:
			t.loseEntry([]promotion{u})
		case lost:
			t.rec.count("ledger: unacknowledged writes lost")
		case e.outcome == ledger.Done && !e.found:
			t.judgeMissing(e, parts)
		}
	}
}

// judgeMissing judges a missing acknowledged write that is in no known discarded part. It can be explained only by a promotion
// whose discarded part was not fully observed, for example because the master was killed.
func (t *trial) judgeMissing(e *entry, parts map[uint64]lostPart) {
	promotions := slices.DeleteFunc(t.reverts(e.key, e.end, endOfTime), func(u promotion) bool {
		return u.since > e.end || parts[u.epoch].whole
	})
	if len(promotions) == 0 {
		t.rec.found(Lost, nil, "%s in database %d, written between %s and %s, is gone", e.key, e.db, stamp(e.begin), stamp(e.end))
		return
	}
	t.loseEntry(promotions)
}

func (t *trial) loseEntry(promotions []promotion) {
	t.rec.count("ledger: acknowledged writes lost")
	t.lose("the ledger", 1, promotions)
	if len(promotions) == 1 {
		t.losses.ledger[promotions[0].epoch]++
	}
}
