package topology

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
)

// JournalFormat is the first format in which nodes keep the former files of their managed servers.
const JournalFormat Format = 8

// maxPast bounds the total weight of Journal.Past.
const maxPast = 8192

// Journal is the replicated part of the journal. The files themselves are known only to their nodes.
type Journal struct {
	// Purged is the epoch of the last JournalPurge, or 0.
	Purged uint64 `json:"purged,omitempty"`
	// Past holds the values that each change of slots or rules has replaced, oldest first. With it, State.At can reconstruct any time
	// after Since, which is in Unix milliseconds.
	Past  []Former `json:"past,omitempty"`
	Since int64    `json:"since,omitempty"`
	// Holds is ordered by Hold.Since.
	Holds []Hold `json:"holds,omitempty"`
	// Rewind is the last rewind, unless it has ended. Rewound is the last epoch at which one was running.
	Rewind  *Rewind `json:"rewind,omitempty"`
	Rewound uint64  `json:"rewound,omitempty"`
}

// Former holds the owners of slots and the rules that one change has replaced.
type Former struct {
	// At is the time of the change, in Unix milliseconds.
	At    int64         `json:"at"`
	Slots []FormerSlots `json:"slots,omitempty"`
	// Rules holds the rules that were changed or deleted, and Added the names of the new ones.
	Rules []Rule   `json:"rules,omitempty"`
	Added []string `json:"added,omitempty"`
	// Toggled is stored instead of a whole rule in Rules if the change was one cutover of a rule job.
	Toggled *Toggled `json:"toggled,omitempty"`
}

// Toggled names a pair of groups for which a rule has come into effect, or has ceased to be.
type Toggled struct {
	Rule string    `json:"rule"`
	Pair GroupPair `json:"pair"`
}

// toggledPair returns the one pair by which two otherwise equal rules differ. A RulePin has none, because older formats store it whole.
func toggledPair(a, b Rule) (pair GroupPair, ok bool) {
	if len(a.Except)+len(a.ExceptPairs) < len(b.Except)+len(b.ExceptPairs) {
		a, b = b, a
	}
	pairs := slices.Clone(a.ExceptPairs)
	for _, group := range a.Except {
		pairs = append(pairs, GroupPair{group})
	}
	at := slices.IndexFunc(pairs, func(p GroupPair) bool { return !b.exceptsPair(p) })
	if at < 0 || a.Kind == RulePin {
		return pair, false
	}
	return pairs[at], a.toggled(pairs[at]).equal(b)
}

// FormerSlots is a range of slots and its former owner, with that group's Group.Created.
type FormerSlots struct {
	SlotRange
	Created uint64 `json:"created,omitempty"`
}

func (f Former) weight() int {
	n := 1 + len(f.Slots) + len(f.Added)
	for _, r := range f.Rules {
		n += 1 + len(r.Prefixes) + (len(r.Except)+len(r.ExceptPairs))/8 + len(r.Replaces)
	}
	return n
}

// LastChange returns the time of the last change of slots or rules, in Unix milliseconds.
func (j Journal) LastChange() int64 {
	if len(j.Past) == 0 {
		return j.Since
	}
	return j.Past[len(j.Past)-1].At
}

// remember adds the changes of slots and rules since before to s.Journal, and drops those that no journal can need.
func (s *State) remember(before *State, at int64) {
	if s.Format < JournalFormat {
		return
	}
	f := Former{At: max(at, s.Journal.LastChange())}
	for i, slot := range before.Slots {
		if last := len(f.Slots) - 1; slot.Group == s.Slots[i].Group {
			continue
		} else if last >= 0 && f.Slots[last].End == i-1 && f.Slots[last].Group == slot.Group {
			f.Slots[last].End = i
		} else {
			f.Slots = append(f.Slots, FormerSlots{SlotRange{i, i, slot.Group}, before.Groups[slot.Group].Created})
		}
	}
	if !s.SameRules(before) {
		for _, r := range before.Rules {
			now, exists := s.Rule(r.Name)
			if pair, ok := toggledPair(r, now); ok {
				f.Toggled = &Toggled{r.Name, pair}
			} else if !exists || !now.equal(r) {
				f.Rules = append(f.Rules, r)
			}
		}
		for _, r := range s.Rules {
			if _, existed := before.Rule(r.Name); !existed {
				f.Added = append(f.Added, r.Name)
			}
		}
	}
	switch changed := f.weight() > 1 || f.Toggled != nil; {
	case before.Format < JournalFormat, changed && before.Unassigned() == SlotCount:
		s.Journal.Since, s.Journal.Past = f.At, nil
	case changed:
		past, total := append(slices.Clip(s.Journal.Past), f), 0
		for _, f := range past {
			total += f.weight()
		}
		// A segment outlives journal-max-age by as long as it was in use, so keep more than that.
		oldest := f.At - max(2*s.Settings.Duration("journal-max-age"), time.Hour).Milliseconds()
		for len(past) > 1 && (total > maxPast || past[0].At < oldest) {
			s.Journal.Since, total, past = past[0].At, total-past[0].weight(), past[1:]
		}
		s.Journal.Past = past
	}
}

// At returns the slots' owners and the rules at a time, in Unix milliseconds, as a state that supports Placement and Label. A change
// made at exactly that time is not included. At returns nil if s.Journal does not reach back that far, or no slot was assigned.
func (s *State) At(at int64) *State {
	if s.Format < JournalFormat || at <= s.Journal.Since || s.Unassigned() == SlotCount && len(s.Journal.Past) == 0 {
		return nil
	}
	then := &State{ClusterID: s.ClusterID, Groups: map[int]Group{}, Rules: s.Rules}
	var created [SlotCount]uint64
	for i, slot := range s.Slots {
		then.Slots[i].Group, created[i] = slot.Group, s.Groups[slot.Group].Created
	}
	for _, f := range slices.Backward(s.Journal.Past) {
		if f.At < at {
			break
		}
		for _, r := range f.Slots {
			for i := r.Start; i <= r.End; i++ {
				then.Slots[i].Group, created[i] = r.Group, r.Created
			}
		}
		then.Rules = append(slices.DeleteFunc(slices.Clone(then.Rules), func(r Rule) bool {
			return slices.Contains(f.Added, r.Name) || slices.ContainsFunc(f.Rules, func(was Rule) bool { return was.Name == r.Name })
		}), f.Rules...)
		for i, r := range then.Rules {
			if f.Toggled != nil && f.Toggled.Rule == r.Name {
				then.Rules[i] = r.toggled(f.Toggled.Pair)
			}
		}
	}
	then.Rules = slices.SortedFunc(slices.Values(then.Rules), func(a, b Rule) int { return cmp.Compare(a.Name, b.Name) })
	for i, slot := range then.Slots {
		if slot.Group != 0 {
			then.Slots[i].Phase, then.Groups[slot.Group] = PhaseServing, Group{ID: slot.Group, Created: created[i]}
		}
	}
	return then
}

// Tenures returns the first and last time at which each group has owned slots, by label, as far as the journal reaches back. Times are in
// Unix milliseconds.
func (s *State) Tenures(now int64) map[string][2]int64 {
	tenures, until := map[string][2]int64{}, now
	var owners [SlotCount]FormerSlots
	counts := map[FormerSlots]int{}
	assign := func(slot, group int, created uint64) {
		counts[owners[slot]]--
		owners[slot] = FormerSlots{SlotRange{Group: group}, created}
		counts[owners[slot]]++
	}
	note := func(from int64) {
		for owner, slots := range counts {
			if then := (State{ClusterID: s.ClusterID, Groups: map[int]Group{owner.Group: {Created: owner.Created}}}); slots > 0 && owner.Group != 0 {
				label := then.Label(owner.Group)
				tenures[label] = [2]int64{from, max(until, tenures[label][1])}
			}
		}
		until = from
	}
	for i, slot := range s.Slots {
		assign(i, slot.Group, s.Groups[slot.Group].Created)
	}
	for _, f := range slices.Backward(s.Journal.Past) {
		if f.Slots != nil {
			note(f.At)
		}
		for _, r := range f.Slots {
			for i := r.Start; i <= r.End; i++ {
				assign(i, r.Group, r.Created)
			}
		}
	}
	note(s.Journal.Since)
	return tenures
}

func (s *State) checkJournal(bad func(string, ...any)) {
	for _, f := range s.Journal.Past {
		if slices.ContainsFunc(f.Slots, func(r FormerSlots) bool { return r.Start < 0 || r.End >= SlotCount }) {
			bad("the change at %d has invalid slots", f.At)
		}
	}
}

// Journaled reports whether the nodes keep a journal of a group.
func (s *State) Journaled(group int) bool { return s.Format >= JournalFormat && s.Fleet.Manages(group) }

// Rewindable reports whether every group that owns slots has a journal, and so whether a change can be undone.
func (s *State) Rewindable() bool {
	checked := map[int]bool{0: true}
	for _, slot := range s.Slots {
		// Redis 6.2, the oldest version that nodes run, records no times.
		if !checked[slot.Group] && (!s.Journaled(slot.Group) || slices.ContainsFunc(s.Groups[slot.Group].Servers, func(v Server) bool { return strings.HasPrefix(v.Version, "6.") })) {
			return false
		}
		checked[slot.Group] = true
	}
	return s.Settings.Duration("journal-max-age") > 0
}

// FormatTime returns a time in Unix milliseconds as an argument of `codis rewind`.
func FormatTime(at int64) string { return time.UnixMilli(at).UTC().Format("2006-01-02T15:04:05.999Z") }

// JournalPurge makes every node delete its journal, even a node that is down now. Kept copies stay.
type JournalPurge struct{}

func (JournalPurge) typeName() string       { return "journal-purge" }
func (JournalPurge) since() Format          { return JournalFormat }
func (JournalPurge) describe(*State) string { return "the journal is purged" }

func (JournalPurge) apply(s *State, _ Command, index uint64) *Error {
	s.Journal.Purged, s.Journal.Holds = index, nil
	return nil
}

// Limits on the flushes in the history.
const (
	maxFlushes = 50
	// maxHourlyFlushes applies to each user and host. A further flush replaces the latest, because the first of a series is the one
	// that deleted the data.
	maxHourlyFlushes = 5
)

// FlushNote records FLUSHALL or FLUSHDB in the history. Command.Who names the client.
type FlushNote struct {
	// At is the time in the flush's marker, in Unix milliseconds.
	At int64 `json:"at"`
	// DB is nil for FLUSHALL.
	DB *int `json:"db,omitempty"`
	// Repeats counts the same client's flushes that followed before the note was sent.
	Repeats int `json:"repeats,omitempty"`
}

func (FlushNote) typeName() string { return kindFlushNote }
func (FlushNote) since() Format    { return JournalFormat }

func (b FlushNote) describe(s *State) string {
	text, option := "FLUSHALL", ""
	if b.DB != nil {
		text, option = fmt.Sprint("FLUSHDB of database ", *b.DB), fmt.Sprint(" --db ", *b.DB)
	}
	if b.Repeats > 0 {
		text += fmt.Sprintf(", and %d more since", b.Repeats)
	}
	if !s.Rewindable() {
		return text + "; the cluster has no complete journal, so restore the keys from a backup unless codis journal still lists an earlier time"
	}
	return fmt.Sprintf("%s; to restore the keys, run: codis rewind --to %s%s --missing", text, FormatTime(b.At), option)
}

func (b FlushNote) apply(s *State, c Command, _ uint64) *Error {
	s.holdJournal(b.At, c.At)
	var all, own []int
	for i, change := range s.History {
		if change.event().Kind != kindFlushNote {
			continue
		}
		if all = append(all, i); WithoutPort(change.Who) == WithoutPort(c.Who) && c.At-change.At < time.Hour.Milliseconds() {
			own = append(own, i)
		}
	}
	drop := -1
	if len(own) >= maxHourlyFlushes {
		drop = own[len(own)-1]
	} else if len(all) >= maxFlushes {
		drop = all[0]
	}
	if drop >= 0 {
		s.History = slices.Concat(s.History[:drop], s.History[drop+1:])
	}
	return nil
}

// WithoutPort returns the user and host in a client's name, such as "shop@10.0.0.5:41234 via n1".
func WithoutPort(who string) string {
	who, _, _ = strings.Cut(who, " ")
	if at := strings.LastIndexByte(who, ':'); at >= 0 {
		return who[:at]
	}
	return who
}
