package topology

import (
	"encoding/json"
	"fmt"
)

// Format is a version of the replicated state's schema: its commands, fields and settings, and their effect in Apply. State.Format
// is the format in use. The leader raises it once every member supports the next one and never lowers it, so a mixed-version
// cluster writes nothing that its older nodes cannot read.
//
//	4  groups, promotions, nodes, settings, migration jobs
//	5  migration by copy and cutover
//	6  diverged replicas, rollbacks, heartbeat key, Protection, co-location rules, managed servers, backups
//	7  data identity, kept copies, relocation of managed servers, widening and usage tracking of rules, secret rotation, sites, restores
//	8  the journal, successors, credentials that a recovery has brought back, automatic co-location rules, reusable tokens
//	9  rules for objects, exact keys and split transactions, concurrent rule jobs, batch transactions, checked scripts,
//	   exclusive rewinds, holds in the journal, scheduled backups, limits by user, problems in the history
//	10 objects with several prefixes, events in the history, protected backups
//	11 rules for patterns, exact rules that include hash tags
//
// A command newer than oldestFormat has a since method, and a newer setting has a Since field. New fields are omitted from JSON
// while zero. The effect of an existing command may change only for states that older formats cannot represent.
type Format int

const (
	// StateFormat is the newest format that this version supports.
	StateFormat Format = 11
	// oldestFormat is the oldest format that this version supports.
	oldestFormat Format = 4
)

// UnmarshalJSON rejects unsupported formats, so that an outdated node stops at the log entry that upgrades the cluster to such a
// format.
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

// versioned is implemented by a Body whose type or fields may require a format newer than oldestFormat.
type versioned interface{ since() Format }

// Needs returns the oldest format that supports the command.
func (c Command) Needs() Format {
	if body, ok := c.Body.(versioned); ok {
		return max(oldestFormat, body.since())
	}
	return oldestFormat
}

// Admit returns an error if c needs a newer format than the cluster's, since older members would stop at its entry. The leader
// calls it before appending to the log.
func (s *State) Admit(c Command) error {
	// The first command sets the format.
	if _, first := c.Body.(ClusterInit); first || c.Body == nil || c.Needs() <= s.Format {
		return nil
	}
	return refuse(CodeUpgrade, "%s needs format %d, but the cluster uses format %d until all nodes are upgraded", c.Body.typeName(), c.Needs(), s.Format).
		hint("upgrade every node (CODIS.NODES shows their versions); the storage format is then upgraded automatically")
}

// since returns the cluster's initial format. Any format is acceptable, because the bootstrapping node is the only member.
func (b ClusterInit) since() Format { return b.Format }

// FormatRaise switches the cluster to a newer format. The leader proposes it once every member has reported support for that
// format. It has no since method, because Admit would otherwise refuse it.
type FormatRaise struct {
	Format Format `json:"format"`
}

func (b FormatRaise) typeName() string { return "format-raise" }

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
	if s.Format < AutoRulesFormat && b.Format >= AutoRulesFormat {
		s.Settings["colocate"] = "suggest" // an upgrade does not start to move keys
	}
	if s.Format < RuleKindsFormat && b.Format >= RuleKindsFormat {
		s.Settings = s.Settings.WithFormerDefaults()
	}
	s.Format = b.Format
	return nil
}
