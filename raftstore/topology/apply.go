package topology

import (
	"fmt"
	"maps"
)

// Bounds of what the state remembers.
const (
	// MaxHistory is how many changes are kept.
	MaxHistory = 500
	// MaxRequests is how many outcomes are kept. So it is also how many commands may
	// come between a command and its retry.
	MaxRequests = 512
)

// NewState returns the state before the first command. That command sets the
// cluster's format.
func NewState() *State {
	return &State{
		Format: oldestFormat, Groups: map[int]Group{}, Nodes: map[string]Node{}, Jobs: map[uint64]Job{}, Settings: Settings{},
	}
}

// Apply returns the state after a command, and the outcome of the command. index is
// that of the command's log entry. Apply is a pure function: the same arguments give
// the same results on every node. s is not modified. A refused command changes
// nothing but Requests. A command whose RequestID is already in Requests changes
// nothing at all, and gets the outcome that it got the first time.
func Apply(s *State, index uint64, c Command) (*State, Outcome) {
	if first, ok := s.outcomeOf(c.RequestID); ok {
		return s, first
	}
	next := s.clone()
	refusal := next.check(index, c)
	if refusal == nil {
		refusal = c.Body.apply(next, c, index)
	}
	outcome := Outcome{RequestID: c.RequestID, Epoch: index}
	if refusal != nil {
		outcome.Epoch, outcome.Code = s.Epoch, refusal.Code
		outcome.Message, outcome.Hint = refusal.Message, refusal.Hint
		next = s.clone()
	} else {
		next.Epoch = index
		next.restamp(s)
		next.settleFleet()
		if what := c.Body.describe(next); what != "" {
			next.History = appendBounded(next.History, Change{Epoch: index, At: c.At, Who: clip(c.Who), What: clip(what)}, MaxHistory)
		}
	}
	// Refusals are remembered, too: if a command was sent twice, the second copy must
	// not succeed after the first one was answered with an error.
	if c.RequestID != "" {
		next.Requests = appendBounded(next.Requests, outcome, MaxRequests)
	}
	return next, outcome
}

// check refuses what is wrong whatever the body is.
func (s *State) check(index uint64, c Command) *Error {
	switch {
	case c.Body == nil:
		return refuse(CodeBadArg, "the command has no body")
	case index <= s.Epoch:
		return refuse(CodeStale, "entry %d is not newer than epoch %d", index, s.Epoch)
	case c.ExpectEpoch != 0 && c.ExpectEpoch != s.Epoch:
		return refuse(CodeStale, "the cluster has changed: epoch %d, expected %d", s.Epoch, c.ExpectEpoch).hint("check the current state and retry")
	}
	if _, first := c.Body.(ClusterInit); s.ClusterID == "" && !first {
		return refuse(CodeBadArg, "the cluster has no ID yet")
	}
	if err := s.Admit(c); err != nil {
		return asRefusal(err)
	}
	return nil
}

func (s *State) outcomeOf(requestID string) (Outcome, bool) {
	if requestID == "" {
		return Outcome{}, false
	}
	// Search the newest first: a retry comes soon.
	for i := len(s.Requests) - 1; i >= 0; i-- {
		if s.Requests[i].RequestID == requestID {
			return s.Requests[i], true
		}
	}
	return Outcome{}, false
}

// clone copies what bodies may change in place: the slots and the maps. Slices
// inside groups and jobs, History and Requests are shared. They are replaced, never
// written to.
func (s *State) clone() *State {
	next := *s
	next.Groups, next.Nodes, next.Settings = maps.Clone(s.Groups), maps.Clone(s.Nodes), maps.Clone(s.Settings)
	if next.Groups == nil {
		next.Groups = map[int]Group{}
	}
	if next.Jobs = maps.Clone(s.Jobs); next.Jobs == nil {
		next.Jobs = map[uint64]Job{}
	}
	if next.Nodes == nil {
		next.Nodes = map[string]Node{}
	}
	if next.Settings == nil {
		next.Settings = Settings{}
	}
	return &next
}

// appendBounded returns a new slice with item at the end and at most limit items.
func appendBounded[T any](items []T, item T, limit int) []T {
	if over := len(items) + 1 - limit; over > 0 {
		items = items[over:]
	}
	return append(append(make([]T, 0, len(items)+1), items...), item)
}

// Code is the first word of a refusal. It is meant for programs.
type Code string

const (
	// CodeOK: the command was applied.
	CodeOK Code = ""
	// CodeBadArg: an argument is invalid, whatever the state is.
	CodeBadArg Code = "BADARG"
	// CodeNoGroup, CodeNoServer, CodeNoNode and CodeNoJob: what the command names is not there.
	CodeNoGroup  Code = "NOGROUP"
	CodeNoServer Code = "NOSERVER"
	CodeNoNode   Code = "NONODE"
	CodeNoJob    Code = "NOJOB"
	// CodeExists: what the command would make exists already.
	CodeExists Code = "EXISTS"
	// CodeBusy: what the command would change is in use.
	CodeBusy Code = "BUSY"
	// CodeStale: the command was made for a state that has changed since.
	CodeStale Code = "STALE"
	// CodeUpgrade: some nodes run a version that does not know the command.
	CodeUpgrade Code = "UPGRADE"
)

// Outcome is what became of a command. It is part of the replicated state, so
// that a command that arrives twice gets the first answer again.
type Outcome struct {
	RequestID string `json:"request_id"`
	// Epoch is the epoch of the state after the command.
	Epoch   uint64 `json:"epoch"`
	Code    Code   `json:"code,omitempty"`
	Message string `json:"message,omitempty"`
	Hint    string `json:"hint,omitempty"`
}

// Err returns nil when the command was applied, and the refusal as an *Error
// otherwise.
func (o Outcome) Err() error {
	if o.Code == CodeOK {
		return nil
	}
	return &Error{Code: o.Code, Message: o.Message, Hint: o.Hint}
}

// Error is a refusal: the state was not changed.
type Error struct {
	Code    Code
	Message string
	// Hint says what to do about it; may be empty.
	Hint string
}

// Error puts the code first, as replies on the wire do.
func (e *Error) Error() string {
	text := string(e.Code) + " " + e.Message
	if e.Hint != "" {
		text += ": " + e.Hint
	}
	return text
}

// Is makes errors.Is(err, &Error{Code: X}) compare codes only.
func (e *Error) Is(target error) bool {
	other, ok := target.(*Error)
	return ok && other.Code == e.Code
}

func refuse(code Code, format string, args ...any) *Error {
	return &Error{Code: code, Message: fmt.Sprintf(format, args...)}
}

// hint returns the refusal with advice added.
func (e *Error) hint(format string, args ...any) *Error {
	e.Hint = fmt.Sprintf(format, args...)
	return e
}
