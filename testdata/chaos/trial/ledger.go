package trial

import (
	"slices"
)

// ledgerPrefix begins the keys of the ledger.
const ledgerPrefix = "ledger:"

// entry is a key of the ledger. It is written once, by one command, and never again. So
// at the end it is known for each of these writes whether it was lost.
type entry struct {
	key        string
	db         int
	begin, end int64
	outcome    outcome
	// there: the audit found the key.
	there bool
}

// write adds a key to the ledger.
func (w *worker) write() {
	e := &entry{key: w.freshName(ledgerPrefix), db: w.db}
	r := w.send([]string{"SET", e.key, "of " + e.key})
	e.begin, e.end, e.outcome = r.begin, r.end, r.outcome
	if r.outcome == done && flat(r.reply) != "OK" {
		w.rec.found(Wrong, nil, "SET %s in database %d was answered %s", e.key, e.db, flat(r.reply))
	}
	w.mu.Lock()
	w.ledger = append(w.ledger, e)
	w.mu.Unlock()
}

// checkLedger compares the ledger with the parts of the replication streams that each
// change of a master has taken back. A key in such a part must be gone. A key that is
// gone without being in one is a lost write, unless missing can explain it.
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
		case lost && e.there && !slices.ContainsFunc(t.watch.slotsOf(e.key, u.end), func(slot int) bool { return t.watch.owned(slot, u.group, u.begin, u.end) }):
			t.rec.count("ledger: unreplicated writes migrated") // before the failover
		case lost && e.there:
			t.rec.found(Resurrected, nil, "%s in database %d is there, which %v has taken back", e.key, e.db, u)
		case lost && e.outcome == failed:
			t.rec.found(Wrong, nil, "%s in database %d: an error said that nothing was done, and it was done, see %v", e.key, e.db, u)
		case lost && e.outcome == done:
			t.loseEntry([]promotion{u})
		case lost:
			t.rec.count("ledger: unacknowledged writes lost")
		case e.outcome == done && !e.there:
			t.missing(e, parts)
		}
	}
}

// missing judges an acknowledged write that is gone although no known lost part has it.
// Only a change of a master whose lost part was not seen as a whole can explain it, such
// as one after a master was killed.
func (t *trial) missing(e *entry, parts map[uint64]lostPart) {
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
