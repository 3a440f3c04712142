package topology

import (
	"fmt"
	"maps"
)

const (
	// MaxHistory is the maximum length of State.History.
	MaxHistory = 500
	// MaxRequests is the maximum length of State.Requests. A retry is deduplicated only within this number of commands.
	MaxRequests = 512
)

// NewState returns the empty state to which the first command, ClusterInit, is applied.
func NewState() *State {
	return &State{
		Format: oldestFormat, Groups: map[int]Group{}, Nodes: map[string]Node{}, Jobs: map[uint64]Job{}, Settings: Settings{},
	}
}

// Apply returns the state after c, the log entry at index, and the command's outcome. It is deterministic and does not modify s. A
// refused command changes only Requests. A command whose RequestID is already in Requests changes nothing and gets its original
// outcome.
func Apply(s *State, index uint64, c Command) (*State, Outcome) {
	if first, ok := s.outcomeOf(c.RequestID); ok {
		return s, first
	}
	next := s.clone()
	refusal := next.check(index, c)
	if refusal == nil {
		refusal = c.Body.apply(next, c, index)
	}
	if refusal == nil {
		refusal = next.settleSites()
	}
	outcome := Outcome{RequestID: c.RequestID, Epoch: index}
	if refusal != nil {
		outcome.Epoch, outcome.Code = s.Epoch, refusal.Code
		outcome.Message, outcome.Hint = refusal.Message, refusal.Hint
		next = s.clone()
	} else {
		next.Epoch = index
		next.restamp(s)
		next.remember(s, c.At)
		next.settleFleet()
		next.settlePasswords()
		next.settleBackups(s)
		if what := c.Body.describe(next); what != "" {
			next.record(Change{Epoch: index, At: c.At, Who: c.Who, What: what}, eventOf(c.Body))
		}
	}
	// Record refusals too: a duplicate must not succeed after the original was refused.
	if c.RequestID != "" {
		next.Requests = appendBounded(next.Requests, outcome, MaxRequests)
	}
	return next, outcome
}

// check validates the preconditions common to all commands.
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
	// Search newest first, since retries follow the original closely.
	for i := len(s.Requests) - 1; i >= 0; i-- {
		if s.Requests[i].RequestID == requestID {
			return s.Requests[i], true
		}
	}
	return Outcome{}, false
}

// clone copies the slots and maps, which commands modify in place. Slices are shared with s, so commands must replace them instead
// of modifying them.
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

// Code is the machine-readable prefix of an error reply.
type Code string

const (
	// CodeOK means that the command was applied.
	CodeOK Code = ""
	// CodeBadArg means that an argument is invalid regardless of the state.
	CodeBadArg Code = "BADARG"
	// CodeNoGroup, CodeNoServer, CodeNoNode and CodeNoJob mean that the named object does not exist.
	CodeNoGroup  Code = "NOGROUP"
	CodeNoServer Code = "NOSERVER"
	CodeNoNode   Code = "NONODE"
	CodeNoJob    Code = "NOJOB"
	// CodeExists means that the object to create already exists.
	CodeExists Code = "EXISTS"
	// CodeBusy means that the object to change is in use.
	CodeBusy Code = "BUSY"
	// CodeStale means that the state has changed since the command was prepared.
	CodeStale Code = "STALE"
	// CodeUpgrade means that some nodes run a version that does not support the command.
	CodeUpgrade Code = "UPGRADE"
)

// Outcome is the result of a command. It is replicated, so that a duplicate command gets the original result.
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

// Error describes why a command was refused. The state is unchanged.
type Error struct {
	Code    Code
	Message string
	// Hint is an optional suggestion for fixing the problem.
	Hint string
}

// Error formats e like a RESP error reply, with the code first.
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

// hint sets e.Hint and returns e.
func (e *Error) hint(format string, args ...any) *Error {
	e.Hint = fmt.Sprintf(format, args...)
	return e
}
