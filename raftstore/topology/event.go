package topology

// EventFormat is the first format with Change.Event and PromotionDone.Estimate.
const EventFormat Format = 10

// The kinds of events that the code tells apart.
const (
	kindServerUpdate  = "server-update"
	kindPromotionDone = "turn-done"
	kindForkBounded   = "fork-bounded"
	kindForkMeasured  = "fork-measured"
	kindSiteNote      = "site-note"
	kindFlushNote     = "flush-note"
	kindProblemNote   = "problem-note"
	kindJobCreate     = "job-create"
	kindRuleAdd       = "rule-add"
	kindRuleDel       = "rule-del"
	kindRecovery      = "recovery"
)

// Event holds the kind and fields of a history entry. Code that needs a fact about an entry reads it here, and never from the text.
// See eventOf for the fields of each kind.
type Event struct {
	// Kind is the type name of the command, or "recovery".
	Kind   string `json:"kind"`
	Group  int    `json:"group,omitempty"`
	Server string `json:"server,omitempty"`
	Zone   string `json:"zone,omitempty"`
	// Site is the subject of a SiteNote.
	Site SiteNote `json:"site,omitzero"`
	// Exact marks an automatic rule for exact keys.
	Exact bool `json:"exact,omitempty"`
	// Promotion is the epoch of a promotion, which the remaining fields describe.
	Promotion uint64 `json:"promotion,omitempty"`
	PauseMS   int64  `json:"pause_ms,omitempty"`
	// AtLeast is PromotionDone.Estimate if that is a lower bound on the loss.
	AtLeast string `json:"at_least,omitempty"`
	AtMost  Bound  `json:"at_most,omitzero"`
	// LostBytes is -1 if the loss is unknown.
	LostBytes int64 `json:"lost_bytes,omitempty"`
	// Lost has no keys. It is nil if the lost commands were not counted.
	Lost *LostWrites `json:"lost,omitempty"`
	Note string      `json:"note,omitempty"`
}

// eventOf returns the event for a command. The result is replicated, so it may change only with a new Format.
func eventOf(body Body) Event {
	var e Event
	switch b := body.(type) {
	case ServerUpdate:
		e = Event{Group: b.Group, Server: b.Server.Addr, Zone: b.Server.Zone}
	case SiteNote:
		e = Event{Site: b}
	case RuleAdd:
		e = Event{Exact: b.Rule.Auto != nil && b.Rule.Kind == RuleExact}
	case PromotionDone:
		e = Event{Group: b.Group, Promotion: b.Epoch, Server: b.Server.Addr, PauseMS: b.PauseMS, Note: clip(b.Note)}
		if b.Fork != nil && b.Fork.Seen > b.Fork.Offset {
			e.AtLeast = clip(b.Estimate)
		}
	case ForkBounded:
		e = Event{Group: b.Group, Promotion: b.Epoch, AtMost: b.AtMost}
	case ForkMeasured:
		e = Event{Group: b.Group, Promotion: b.Epoch, LostBytes: b.LostBytes, Note: clip(b.Note)}
		if b.Lost != nil {
			e.Lost = &LostWrites{Writes: b.Lost.Writes, Deletions: b.Lost.Deletions}
		}
	}
	e.Kind = body.typeName()
	return e
}

// record appends an entry to the history.
func (s *State) record(c Change, e Event) {
	if c.Who, c.What = clip(c.Who), clip(c.What); s.Format >= EventFormat {
		c.Event = &e
	}
	s.History = appendBounded(s.History, c, MaxHistory)
}

// event returns the kind and fields of an entry of any format.
func (c Change) event() Event {
	if c.Event != nil {
		return *c.Event
	}
	return parseFormat9(c.What)
}
