package trial

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"

	"codis/raftstore/topology"
)

// promotion is a change of a group's master, as CODIS.HISTORY reports it.
type promotion struct {
	group    int
	epoch    uint64
	kind     topology.PromotionKind
	from, to *member
	// begin precedes the pause of the group's slots, and end follows their release. end is 0 while the promotion is in progress.
	begin, end int64
	abandoned  bool
	// measured is set if the history reports the loss. lost is the loss in bytes, or -1 if it could not be determined.
	measured bool
	lost     int64
	// counted is set if the history also reports the number of lost writes and deletions.
	counted           bool
	writes, deletions int64
	// bound is the nodes' upper bound on the number of lost acknowledged writes, or -1 if it is unknown.
	bound int64
	// history is the old master's replication ID, and fork is the offset at which the new master diverged from it. history is empty
	// if the new master was not sampled. survived is set if the old master's process kept running.
	history  string
	fork     int64
	survived bool
	// since is the time after which acknowledged writes may be missing from the new master.
	since int64
}

// lossy reports whether the promotion may have lost acknowledged writes. Switchovers may not, nor may failovers whose reported loss
// is zero.
func (t promotion) lossy() bool {
	return t.kind != topology.PromotionSwitchover && t.end != 0 && !t.abandoned && !(t.measured && t.lost == 0)
}

func (t promotion) String() string {
	text := fmt.Sprintf("%s of group %d, epoch %d, from %s to %s, %s - %s", t.kind, t.group, t.epoch, t.from.name, t.to.name, stamp(t.begin), stamp(t.end))
	switch {
	case t.abandoned:
		return text + ": aborted"
	case t.measured && t.lost >= 0:
		text += fmt.Sprintf(": %d bytes lost", t.lost)
		if t.counted {
			text += fmt.Sprintf(", %d writes and %d deletions", t.writes, t.deletions)
		}
	case t.measured:
		text += ": lost bytes not known"
	}
	if t.bound >= 0 {
		text += fmt.Sprintf(", at most %d acknowledged writes", t.bound)
	}
	if t.lossy() {
		text += ", writes since " + stamp(t.since) + " may be missing"
	}
	return text
}

var (
	promotionBegins   = regexp.MustCompile(`^group (\d+): (failover|switchover|replace) from (\S+) to (\S+) begins`)
	promotionEnds     = regexp.MustCompile(`^group (\d+): promotion (\d+) (?:is|was) (done|aborted)`)
	promotionLost     = regexp.MustCompile(`^group (\d+): promotion (\d+) lost (\d+) bytes of writes(?:: (\d+) writes?(?:, (\d+) deletions?)?)?`)
	promotionBound    = regexp.MustCompile(`^group (\d+): promotion (\d+): (?:at most (\d+) acknowledged writes were|no acknowledged write was) lost`)
	promotionLostWhat = regexp.MustCompile(`^group (\d+): the data loss of promotion (\d+) is unknown`)
	clockFuzz         = int64(2e6) // the history has millisecond timestamps
	unknownWindow     = int64(60e9)
)

// promotions returns the promotions in the history, oldest first.
func (w *watch) promotions(s *site) []promotion {
	w.mu.Lock()
	defer w.mu.Unlock()
	all := map[uint64]*promotion{}
	for _, epoch := range slices.Sorted(maps.Keys(w.changes)) {
		c := w.changes[epoch]
		if m := promotionBegins.FindStringSubmatch(c.what); m != nil {
			group, _ := strconv.Atoi(m[1])
			g := s.groups[group-1]
			all[epoch] = &promotion{group: group, epoch: epoch, kind: topology.PromotionKind(m[2]), from: g.at(m[3]), to: g.at(m[4]), begin: c.at - clockFuzz, bound: -1}
		}
		if m := promotionEnds.FindStringSubmatch(c.what); m != nil && all[number64(m[2])] != nil {
			t := all[number64(m[2])]
			t.end, t.abandoned = c.at+clockFuzz, m[3] == "aborted"
		}
		if m := promotionLost.FindStringSubmatch(c.what); m != nil && all[number64(m[2])] != nil {
			t := all[number64(m[2])]
			t.measured, t.lost = true, int64(number64(m[3]))
			t.counted, t.writes, t.deletions = m[4] != "", int64(number64(m[4])), int64(number64(m[5]))
		}
		if m := promotionBound.FindStringSubmatch(c.what); m != nil && all[number64(m[2])] != nil {
			all[number64(m[2])].bound = int64(number64(m[3]))
		}
		if m := promotionLostWhat.FindStringSubmatch(c.what); m != nil && all[number64(m[2])] != nil {
			t := all[number64(m[2])]
			t.measured, t.lost = true, -1
		}
	}
	list := make([]promotion, 0, len(all))
	for _, epoch := range slices.Sorted(maps.Keys(all)) {
		t := all[epoch]
		t.history, t.fork = w.forkLocked(*t)
		t.survived = w.survivedLocked(*t)
		t.since = max(w.missingSinceLocked(*t), w.keptLocked(list, *t))
		list = append(list, *t)
	}
	return list
}

func number64(text string) uint64 {
	n, _ := strconv.ParseUint(text, 10, 64)
	return n
}

// forkLocked returns the new master's previous replication ID and its divergence offset.
func (w *watch) forkLocked(t promotion) (history string, fork int64) {
	for _, s := range w.samples[t.to] {
		if s.at > t.begin && !s.replica && s.fork > 0 && t.end != 0 {
			return s.replID2, s.fork
		}
	}
	return "", 0
}

// survivedLocked reports whether the old master was the same process before and after the promotion.
func (w *watch) survivedLocked(t promotion) bool {
	before, after := "", ""
	for _, s := range w.samples[t.from] {
		switch {
		case s.at < t.begin:
			before = s.runID
		case s.at > t.end && after == "":
			after = s.runID
		}
	}
	return before != "" && before == after
}

// missingSinceLocked returns the last time at which the old master's offset did not exceed the divergence offset. Writes
// acknowledged before then cannot be missing.
func (w *watch) missingSinceLocked(t promotion) int64 {
	since := t.begin - unknownWindow
	if t.end == 0 || t.abandoned {
		return since
	}
	for _, s := range w.samples[t.from] {
		if s.at < t.end && !s.replica && s.replID == t.history && s.offset <= t.fork {
			since = s.at
		}
	}
	return since
}

// keptLocked narrows the loss window of a promotion that fails back to the group's previous master. If that server continues its
// old replication ID, it still has the writes that it acknowledged as master, and keptLocked returns the last time at which this
// was observed. Without this, an intermediate master that died before being sampled would put a whole minute of writes in doubt,
// and checking time grows exponentially with that window.
func (w *watch) keptLocked(before []promotion, t promotion) int64 {
	since := t.begin - unknownWindow
	for _, b := range slices.Backward(before) {
		if b.group != t.group || b.end == 0 || b.abandoned {
			continue
		}
		if b.from != t.to || b.to != t.from {
			return since
		}
		for _, s := range w.samples[t.to] {
			if s.at < b.begin && !s.replica && s.replID == t.history && s.offset <= t.fork {
				since = max(since, s.at)
			}
		}
		return since
	}
	return since
}

// reverts returns the promotions that may have undone writes to a key between two times.
func (t *trial) reverts(key string, from, to int64) []promotion {
	var list []promotion
	for _, promotion := range t.promotions {
		if promotion.lossy() && promotion.end >= from && promotion.since <= to && slices.ContainsFunc(t.watch.slotsOf(key, promotion.end), func(slot int) bool {
			return t.watch.owned(slot, promotion.group, promotion.since, promotion.end)
		}) {
			list = append(list, promotion)
		}
	}
	return list
}
