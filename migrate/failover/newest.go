package failover

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"codis/migrate/position"
	"codis/migrate/redis"
)

// verdict is the decision on how a group continues after its master has restarted.
type verdict struct {
	// winner is the next master. If it is empty, the group waits, and code is the alarm's code.
	winner, code string
	why          string
	// absent is the server that the group waits for, if any.
	absent string
	// rollback is the evidence that even the newest copy lacks writes; empty if there is none.
	rollback string
}

// judge picks the server with the newest data (SAFETY F4). It is pure.
func (e evidence) judge() verdict {
	master, automatic := e.master(), e.s.Settings.Bool("failover")
	survivor, survived := e.survivor()
	if !master.readable() {
		if master.loading && survived && automatic && e.rule.lastOffset >= 0 && survivor.commonOffset(e.rule) >= e.rule.lastOffset {
			return verdict{winner: survivor.addr, why: "the master has restarted and is loading its data"}
		}
		if master.foreign != nil && survived && automatic {
			return verdict{winner: survivor.addr, why: "the server at the master's address has " + master.foreign.Whose}
		}
		if master.foreign != nil {
			return verdict{code: "master-restarted", absent: master.addr, why: fmt.Sprintf("its master %s is missing, and another server is at that address", master.addr)}
		}
		return verdict{code: "master-restarted", absent: master.addr, why: fmt.Sprintf("its master %s has restarted and is not used until its data can be checked: %v", master.addr, master.unreadable())}
	}
	best, found := e.newest()
	if survived && automatic && !e.outranked(survivor) {
		best, found = survivor, true
	}
	switch absent := e.absent(best); {
	case e.strayed(master) && (!found || best.addr == master.addr):
		return e.wait("master-role", "it has synchronized with %s, which is not in this group", master.MasterAddr)
	case !survived && absent != nil && (master.at.Keys == 0 || master.at.ReplID == e.rule.replID && master.at.Offset < e.rule.lastOffset || e.rollback(master) != ""):
		return e.waitFor(*absent, "master-empty", "it has older data than before, and ")
	case !survived && absent != nil:
		return e.waitFor(*absent, "master-restarted", "")
	case !found:
		return e.wait("master-restarted", "it is unknown which server has the newest data, so nothing is overwritten")
	case best.at.Keys == 0 && best.at.Heartbeat == nil && e.damaged() != nil:
		return e.wait("master-empty", "the files of %s are damaged (%s) and were kept, and no other server has the data", e.damaged().addr, e.damaged().at.Tail.Damage)
	case best.addr == master.addr:
		return verdict{winner: master.addr, rollback: e.rollback(master), why: fmt.Sprintf(
			"its master %s has restarted%s, and no other server is known to have newer data; any writes that it had not saved are lost", master.addr, e.keysText(master))}
	case e.eligible(best) != nil:
		return e.wait("master-empty", "%s has newer data but cannot be promoted automatically (%v)", best.addr, e.eligible(best))
	case !automatic:
		return e.wait("master-empty", "%s may have newer data, but the failover setting is no", best.addr)
	}
	v := verdict{winner: best.addr, why: fmt.Sprintf("the master has restarted%s, and its data is older than that of %s", e.keysText(master), best.addr)}
	if order, _ := compareCopies(master, best); master.at.Damaged() {
		v.why = fmt.Sprintf("the master has restarted, and its files are damaged: %s", master.at.Tail.Damage)
	} else if order != position.Older {
		v.why = fmt.Sprintf("the master has restarted%s, while %s stayed up and in sync", e.keysText(master), best.addr)
	}
	if !survived { // if a replica stayed up, this is an ordinary failover, which reports its own loss
		v.rollback = e.rollback(best)
	}
	return v
}

// survivor returns the replica that an ordinary failover would promote, if it stayed up and replicated from the master.
func (e evidence) survivor() (dataCopy, bool) {
	members := make([]member, len(e.copies))
	for i, c := range e.copies {
		members[i] = c.member
	}
	best, found := choose(e.g, members, e.rule)
	if !found || best.fromDisk(e.rule) || best.atOrigin(e.rule) {
		return dataCopy{}, false
	}
	return e.copies[indexOf(e.g, best.addr)], true
}

// outranked reports whether there is proof that another server is a better master than the survivor.
func (e evidence) outranked(survivor dataCopy) bool {
	return slices.ContainsFunc(e.copies, func(c dataCopy) bool {
		order, proven := compareCopies(c, survivor)
		if c.addr == e.g.Master {
			return proven && order.Covers() && !e.strayed(c)
		}
		return proven && order == position.Newer && e.eligible(c) == nil
	})
}

// newest returns a readable copy that contains the writes of all other copies. Ties go to intact copies, then to the master, then to
// replicas that can be promoted. Among managed servers, an unknown order is a tie, and a replica that cannot be promoted does not
// compete with an intact master: the journal makes a wrong choice reversible.
func (e evidence) newest() (dataCopy, bool) {
	master := e.master()
	managed := master.at.Tail != nil
	readable := slices.DeleteFunc(slices.Clone(e.copies), func(c dataCopy) bool {
		return !c.readable() || e.strayed(c) || managed && c.addr != master.addr && e.eligible(c) != nil && master.at.Keys > 0 && !master.at.Damaged()
	})
	preference := func(c dataCopy) int {
		switch {
		case c.at.Damaged():
			return 2
		case c.addr == e.g.Master:
			return 0
		case e.eligible(c) == nil:
			return 1
		}
		return 3
	}
	slices.SortStableFunc(readable, func(a, b dataCopy) int { return cmp.Or(preference(a)-preference(b), a.Priority-b.Priority) })
	for _, c := range readable {
		mayBeNewer := func(other dataCopy) bool {
			order, proven := compareCopies(c, other)
			if managed && order == position.Unknown {
				return false
			}
			return !order.Covers() && (proven || !other.diverged(e.rule)) // ignore estimates based on a diverged copy's sizes and key counts
		}
		if !slices.ContainsFunc(readable, mayBeNewer) {
			return c, true
		}
	}
	return dataCopy{}, false
}

// damaged returns a server that has started with only a part of its files; nil if there is none.
func (e evidence) damaged() *dataCopy {
	if at := slices.IndexFunc(e.copies, func(c dataCopy) bool { return c.at.Damaged() }); at >= 0 {
		return &e.copies[at]
	}
	return nil
}

func compareCopies(a, b dataCopy) (order position.Order, proven bool) {
	if a.addr == b.addr || b.identicalTo == a.addr || a.mirrors(b) || b.mirrors(a) {
		return position.Same, true
	}
	return position.Compare(a.at, b.at)
}

// mirrors reports whether c is a connected replica of another server.
func (c dataCopy) mirrors(source dataCopy) bool {
	return c.LinkUp && source.Role == redis.RoleMaster && c.ReplID == source.ReplID
}

// strayed reports whether a server has synchronized with a master outside the group.
func (e evidence) strayed(c dataCopy) bool {
	if h := c.at.Heartbeat; !synced(c.Replication) || h != nil && h.Origin == e.s.Label(e.g.ID) {
		return false
	}
	return c.MasterAddr != nowhere && indexOf(e.g, c.MasterAddr) < 0 && !c.sharesStream(e.rule.replID) && !slices.ContainsFunc(e.copies, c.mirrors)
}

// eligible returns an error if a replica cannot be promoted automatically, regardless of its offset.
func (e evidence) eligible(c dataCopy) error {
	switch {
	case !c.readable():
		return c.unreadable()
	case e.rule.runIDs[c.addr] == "" && c.at.Heartbeat == nil && !c.sharesStream(e.rule.replID):
		return errors.New("it has never been in sync with the master")
	}
	return c.checkCapable(e.rule)
}

// absent returns a server that cannot be queried and may have newer data than best; nil if there is none.
func (e evidence) absent(best dataCopy) *dataCopy {
	// A replica that was down at the last heartbeat has older data, provided that the heartbeat is recent; one loaded from a
	// snapshot may not be. During a promotion the epochs may differ, because the promotion raised the epoch after this check first
	// passed.
	h := best.at.Heartbeat
	recent := h != nil && (h.Epoch == e.g.Epoch || e.g.Promotion != nil) && (best.at.AOF != nil || e.written.Epoch != 0) && e.rollback(best) == ""
	for _, c := range e.copies {
		if !c.readable() && !(recent && (slices.Contains(h.Down, c.addr) || slices.Contains(h.Down, nameOf(e.s, c.addr)))) {
			return &c
		}
	}
	return nil
}

// rollback returns the evidence that a copy lacks writes that the group once had; empty if there is none.
//
// The copy may be damaged, predate the last promotion or migration, or lack writes that the leader has seen, or another copy was
// overwritten before it could be compared. Without replicas and an AOF, the loss of more than half of the keys also counts.
func (e evidence) rollback(c dataCopy) string {
	had, evicted := e.hadKeys(), c.at.Promoted == 0 && c.at.Keys > 0 && e.seen[c.addr].Evicts()
	switch h := c.at.Heartbeat; {
	case c.at.Damaged():
		return fmt.Sprintf("the newest copy, at %s, has only the writes before the damage in its files: %s", c.addr, c.at.Tail.Damage)
	case c.at.Promoted < e.g.Promoted && (h == nil && !evicted && !(c.at.Tail != nil && c.at.Tail.Partial) || h != nil && h.Epoch < e.g.Promoted):
		return fmt.Sprintf("the newest copy, at %s, predates the promotion of %s", c.addr, e.g.Master)
	case e.predatesMigration(c):
		return fmt.Sprintf("the newest copy, at %s, predates the last migration to this group; CODIS.FSCK REPAIR RESCUE recovers keys that the source still has", c.addr)
	case e.written.ReplID == e.rule.replID && e.written.Epoch != 0 && c.at.Lacks(e.written):
		return fmt.Sprintf("the newest copy, at %s, ends before offset %d, which the master had reached", c.addr, e.written.Offset)
	case h == nil && c.at.AOF.Empty() && 2*c.loaded < had: // the last known key count is seconds old, so only a large difference is evidence
		return fmt.Sprintf("the newest copy, at %s, has %d keys where the master had %d", c.addr, c.at.Keys, had)
	}
	for _, other := range e.copies {
		if t := other.at.Tail; t != nil && (c.at.Before(t.Reached) || !t.Partial && t.Heartbeat != nil && c.at.Before(t.Progress())) {
			return fmt.Sprintf("the newest usable copy, at %s, ends before the files of %s; see CODIS.KEPT", c.addr, other.addr)
		}
		if source := slices.IndexFunc(e.copies, func(source dataCopy) bool { return e.overwrote(source, other) }); source >= 0 {
			return fmt.Sprintf("%s replaced its data with that of %s before the two could be compared", other.addr, e.copies[source].addr)
		}
	}
	return ""
}

// overwrote reports whether c has replaced its data with that of source.
func (e evidence) overwrote(source, c dataCopy) bool {
	if c.mirrors(source) {
		return c.ReplID2 == "" // a partial resynchronization sets ReplID2, and overwrites nothing
	}
	// A replica that synchronized with the restarted master just before its own promotion has that master's new ID as its previous one.
	// The kind of synchronization is no longer known, so assume a full one.
	newStream := source.addr == e.g.Master && source.Role == redis.RoleMaster && source.ReplID != e.rule.replID
	return newStream && c.Role == redis.RoleMaster && c.ReplID2 == source.ReplID
}

// predatesMigration reports whether a snapshot was saved before the last cutover to the group.
func (e evidence) predatesMigration(c dataCopy) bool {
	switch at := e.g.Migrated; {
	case c.at.AOF != nil:
		return false
	case c.label != "" && c.at.Heartbeat == nil:
		return c.received < e.g.Received
	default:
		return at != nil && at.ReplID == e.rule.replID && c.at.Lacks(position.Heartbeat{Epoch: e.g.Epoch, ReplID: at.ReplID, Offset: at.Offset})
	}
}

// hadKeys returns the last observed key count of the recorded master process, or -1 if this node never probed it.
func (e evidence) hadKeys() int64 {
	if run, ok := e.seen[e.g.Master].Run(e.rule.runIDs[e.g.Master]); ok {
		return run.Keys
	}
	return -1
}

func (e evidence) keysText(master dataCopy) string {
	if had := e.hadKeys(); had > master.at.Keys {
		return fmt.Sprintf(" with %d keys where it had %d", master.at.Keys, had)
	}
	return ""
}

func (e evidence) wait(code, format string, args ...any) verdict {
	return verdict{code: code, why: fmt.Sprintf("its master %s has restarted and is not used: %s", e.g.Master, fmt.Sprintf(format, args...))}
}

func (e evidence) waitFor(absent dataCopy, code, prefix string) verdict {
	state := "is down or loading"
	if absent.foreign != nil {
		state = "another server is at its address"
	}
	v := e.wait(code, "%s%s may have newer data but %s", prefix, absent.addr, state)
	v.absent = absent.addr
	return v
}

// alarm returns the alarm for a verdict without a winner. It offers each copy to the operator, starting with the one that appears
// newest.
func (e evidence) alarm(v verdict) Alarm {
	a, condition := Alarm{Code: v.code, Server: e.g.Master, Text: v.why}, ""
	for _, c := range e.survey().group().Copies {
		a = a.WithEvidence(c.String())
	}
	if v.absent != "" {
		a.Advice, condition = fmt.Sprintf("recovery continues when %s is up with its data", v.absent), v.absent+" is permanently lost and "
	}
	if e.master().loading {
		return a
	}
	copies := slices.DeleteFunc(slices.Clone(e.copies), func(c dataCopy) bool { return !c.readable() })
	slices.SortStableFunc(copies, func(a, b dataCopy) int { return b.rank(e.rule).compare(a.rank(e.rule)) })
	if newest, found := e.newest(); found {
		copies = append([]dataCopy{newest}, slices.DeleteFunc(copies, func(c dataCopy) bool { return c.addr == newest.addr })...)
	}
	for i, c := range copies {
		sub, data := "PROMOTE", fmt.Sprintf("the %d keys of %s", c.at.Keys, c.addr)
		if c.addr == e.g.Master {
			sub = "REPLACE"
		}
		if c.at.Keys == 0 {
			data = "the empty server " + c.addr
		}
		if i == 0 || c.at.Keys > 0 {
			a = a.WithChoice(fmt.Sprintf("if %sthe group should continue with %s", condition, data), forceCommand(sub, e.g.ID, c.addr))
		}
	}
	return a
}

// unreadable returns why a server's data cannot be inspected.
func (m member) unreadable() error {
	if m.err == nil {
		return errors.New("it is loading its data")
	}
	return m.err
}
