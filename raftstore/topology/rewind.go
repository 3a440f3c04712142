package topology

import (
	"slices"
	"time"
)

// RewindFormat is the first format in which only one rewind runs at a time, and in which the journal has holds.
const RewindFormat Format = 9

const (
	// RewindLease is how long a rewind excludes others after its last renewal.
	RewindLease = 10 * time.Second
	// maxHoldAge is how long a Hold lasts, unless journal-max-age is shorter.
	maxHoldAge = 6 * time.Hour
	maxHolds   = 64
)

// Rewind is a rewind that is changing keys.
type Rewind struct {
	ID  string `json:"id"`
	Who string `json:"who"`
	// Until is the end of its lease, in Unix milliseconds.
	Until int64 `json:"until"`
}

// Hold protects the journal's files that have the state of one time. Both times are in Unix milliseconds.
type Hold struct {
	At    int64 `json:"at"`
	Since int64 `json:"since"`
}

// HoldAge returns how long a Hold lasts.
func (s *State) HoldAge() time.Duration {
	return min(maxHoldAge, s.Settings.Duration("journal-max-age"))
}

// HeldTimes returns the times whose files nodes must keep at the time now, in Unix milliseconds.
func (s *State) HeldTimes(now int64) (times []int64) {
	for _, h := range s.Journal.Holds {
		if now-h.Since < s.HoldAge().Milliseconds() {
			times = append(times, h.At)
		}
	}
	return times
}

// holdJournal adds or renews a Hold. If there are too many, it keeps the latest ones and the first, since the first flush of a series is the
// one that deleted the data.
func (s *State) holdJournal(at, now int64) {
	if s.Format < RewindFormat || at == 0 {
		return
	}
	holds := slices.DeleteFunc(slices.Clone(s.Journal.Holds), func(h Hold) bool { return h.At == at || now-h.Since >= maxHoldAge.Milliseconds() })
	if len(holds) >= maxHolds {
		holds = slices.Delete(holds, maxHolds/2, maxHolds/2+1)
	}
	s.Journal.Holds = append(holds, Hold{at, now})
}

// CheckRewindStart returns an error if a rewind is changing keys at the time now, in Unix milliseconds.
func (s *State) CheckRewindStart(now int64) error {
	if refusal := s.checkRewindStart(now); refusal != nil {
		return refusal
	}
	return nil
}

func (s *State) checkRewindStart(now int64) *Error {
	if r := s.Journal.Rewind; r == nil || r.Until <= now {
		return nil
	}
	return s.checkStart(ActivityRewind)
}

// JournalHold protects the state of a time, which a rewind is about to read.
type JournalHold struct {
	At int64 `json:"at"`
}

func (JournalHold) typeName() string       { return "journal-hold" }
func (JournalHold) since() Format          { return RewindFormat }
func (JournalHold) describe(*State) string { return "" }

func (b JournalHold) apply(s *State, c Command, _ uint64) *Error {
	s.holdJournal(b.At, c.At)
	return nil
}

// RewindNote records the start of a rewind in the history, unless another one is running.
type RewindNote struct {
	Text string `json:"text"`
	// ID identifies the rewind in RewindRenew. It is empty for the command of an earlier version, which excludes no other.
	ID string `json:"id,omitempty"`
	// Previewed is the epoch at which the rewind began to compare keys.
	Previewed uint64 `json:"previewed,omitempty"`
	// Undo is the time of the state before the rewind, in Unix milliseconds, or 0.
	Undo int64 `json:"undo,omitempty"`
}

func (RewindNote) typeName() string         { return "rewind-note" }
func (b RewindNote) describe(*State) string { return "rewind " + b.Text }

func (b RewindNote) since() Format {
	if b != (RewindNote{Text: b.Text}) {
		return RewindFormat
	}
	return JournalFormat
}

func (b RewindNote) apply(s *State, c Command, index uint64) *Error {
	if r := s.Journal.Rewind; r == nil || r.ID != b.ID { // otherwise the command is a retry
		if refusal := s.checkRewindStart(c.At); refusal != nil {
			return refusal
		}
		if b.ID != "" && s.Journal.Rewound > b.Previewed {
			return refuse(CodeStale, "another rewind has changed keys since the preview").hint("see CODIS.HISTORY, and run the command again if it is still needed")
		}
	}
	if s.holdJournal(b.Undo, c.At); b.ID != "" {
		s.Journal.Rewind, s.Journal.Rewound = &Rewind{b.ID, clip(c.Who), c.At + RewindLease.Milliseconds()}, index
	}
	return nil
}

// RewindRenew renews the lease of a rewind, or ends it.
type RewindRenew struct {
	ID   string `json:"id"`
	Done bool   `json:"done,omitempty"`
}

func (RewindRenew) typeName() string       { return "rewind-renew" }
func (RewindRenew) since() Format          { return RewindFormat }
func (RewindRenew) describe(*State) string { return "" }

func (b RewindRenew) apply(s *State, c Command, index uint64) *Error {
	r := s.Journal.Rewind
	if r == nil || r.ID != b.ID {
		return refuse(CodeStale, "another rewind has started, because this one made no progress for %v", RewindLease)
	}
	if s.Journal.Rewind, s.Journal.Rewound = nil, index; !b.Done {
		s.Journal.Rewind = &Rewind{r.ID, r.Who, c.At + RewindLease.Milliseconds()}
	}
	return nil
}
