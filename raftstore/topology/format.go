package topology

import (
	"encoding/json"
	"fmt"
)

// Format is a version of the vocabulary of the replicated state: which commands,
// fields and settings there are, and what Apply makes of them. State.Format is the
// format that the cluster uses; it is the same on all nodes. An entry raises it once
// every member runs a version that knows the next format. It is never lowered. So a
// mixed cluster writes nothing that its older nodes can't read.
//
//	4  groups and their promotions, nodes, settings, jobs that move slots
//	5  slots are copied, and then switched
//	6  diverged replicas, rollbacks, and a heartbeat key at the servers; each node's Protection; co-location rules; managed servers; the last backup
//	7  the identity of a group's data; kept copies; managed servers that change their node or address; widening and uses of rules
//
// Everything newer than oldestFormat says so: a body by its method since, a setting
// by its field Since. A new field is left out of JSON while it is zero. What an
// older command does may change only where the state holds something that older
// formats can't hold.
type Format int

const (
	// StateFormat is the newest format that this version knows.
	StateFormat Format = 7
	// oldestFormat is the oldest format that this version supports.
	oldestFormat Format = 4
)

// UnmarshalJSON refuses a format that this version does not know: a node must not go
// on after the entry that raises the cluster to it.
func (f *Format) UnmarshalJSON(data []byte) error {
	var number int
	if err := json.Unmarshal(data, &number); err != nil {
		return err
	}
	if Format(number) < oldestFormat || Format(number) > StateFormat {
		return fmt.Errorf("format %d, this version supports %d to %d", number, oldestFormat, StateFormat)
	}
	*f = Format(number)
	return nil
}

// newer is a body that formats older than since do not know, or of which they do not
// know every field that is set.
type newer interface{ since() Format }

// Needs returns the oldest format with which every member can apply the command.
func (c Command) Needs() Format {
	if body, ok := c.Body.(newer); ok {
		return max(oldestFormat, body.since())
	}
	return oldestFormat
}

// Admit refuses a command that needs a newer format than the cluster's: some members
// would have to stop at its entry. A leader calls it before it writes an entry.
func (s *State) Admit(c Command) error {
	// The first command sets the format.
	if _, first := c.Body.(ClusterInit); first || c.Body == nil || c.Needs() <= s.Format {
		return nil
	}
	return refuse(CodeUpgrade, "%s needs format %d, but the cluster uses format %d until all nodes are upgraded", c.Body.word(), c.Needs(), s.Format).
		hint("upgrade every node (CODIS.NODES shows their versions); the storage format is then upgraded automatically")
}

// The first entry of a log sets the format: its writer is the only member.
func (b ClusterInit) since() Format { return b.Format }

// FormatRaise switches the cluster to a newer format. The leader proposes it when
// every member has said that it knows that format.
type FormatRaise struct {
	Format Format `json:"format"`
}

func (b FormatRaise) word() string { return "format-raise" }

// FormatRaise itself has no since, because older versions must stop at this entry.
// Its proposer must know that every member knows b.Format.

func (b FormatRaise) describe(*State) string {
	return fmt.Sprintf("all nodes know format %d: the cluster goes by it from now on", b.Format)
}

func (b FormatRaise) apply(s *State, _ Command, _ uint64) *Error {
	if b.Format <= s.Format {
		return refuse(CodeStale, "the cluster already uses format %d", s.Format)
	}
	if b.Format > StateFormat {
		return refuse(CodeBadArg, "format %d is not supported", b.Format)
	}
	s.Format = b.Format
	return nil
}
