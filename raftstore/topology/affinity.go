package topology

import "slices"

// Affinity records that an application uses keys of several slots together. Package router/affinity derives and
// interprets it, so its heuristics are not part of the state machine.
type Affinity struct {
	Kind AffinityKind `json:"kind"`
	Keys []KeyPrefix  `json:"keys"`
	// Scripts is a sample of the SHA1 digests or function names of the scripts involved.
	Scripts []string `json:"scripts,omitempty"`
	// Reach lists the prefixes that the users' key patterns permit for an automatic rule. Nil permits all. It requires state format 8.
	Reach []string `json:"reach,omitzero"`
	// Separator is set if the keys of each use belonged to one object, as in a RuleObject. It requires RuleKindsFormat.
	Separator string `json:"separator,omitempty"`
}

// AffinityKind classifies how keys were used together.
type AffinityKind string

const (
	// AffinityCommand is one command, or WATCH, with keys in several slots.
	AffinityCommand AffinityKind = "command"
	// AffinityTransaction is a transaction that the setting "transactions split" could run, though not atomically.
	AffinityTransaction AffinityKind = "transaction"
	// AffinityBatch is a multi-slot transaction that only reads or writes cache entries, and so needs no atomicity.
	AffinityBatch AffinityKind = "batch"
	// AffinityScript is a script that accessed a key outside the slots of its declared keys.
	AffinityScript AffinityKind = "script"
	// AffinityRuled is a multi-key operation whose keys share a slot only because of a co-location rule. It requires state format
	// 7.
	AffinityRuled AffinityKind = "ruled"
)

// KeyPrefix selects keys like a Rule. The empty prefix selects the whole database.
type KeyPrefix struct {
	DB     int    `json:"db"`
	Prefix string `json:"prefix"`
}

// AffinitiesSet replaces State.Affinities. A read-modify-write must set Command.ExpectEpoch.
type AffinitiesSet struct {
	Affinities []Affinity `json:"affinities,omitempty"`
	// Pause lists the migration jobs to pause because they would separate these keys.
	Pause []JobSetState `json:"pause,omitempty"`
}

func (AffinitiesSet) typeName() string { return "affinities-set" }

func (b AffinitiesSet) since() Format {
	if slices.ContainsFunc(b.Affinities, func(a Affinity) bool { return a.Separator != "" }) {
		return RuleKindsFormat
	}
	if slices.ContainsFunc(b.Affinities, func(a Affinity) bool { return a.Reach != nil }) {
		return AutoRulesFormat
	}
	if slices.ContainsFunc(b.Affinities, func(a Affinity) bool { return a.Kind == AffinityRuled }) {
		return 7
	}
	return 6
}

func (b AffinitiesSet) describe(s *State) string {
	if len(b.Pause) > 0 {
		return b.Pause[0].describe(s)
	}
	if len(b.Affinities) > 0 {
		return ""
	}
	return "record of keys used together cleared"
}

func (b AffinitiesSet) apply(s *State, c Command, index uint64) *Error {
	for _, pause := range b.Pause {
		if err := pause.apply(s, c, index); err != nil {
			return err
		}
	}
	s.Affinities = b.Affinities
	return nil
}

// SoleGroup returns the group that would own all slots after applying moves, or 0 if no single group would.
func (s *State) SoleGroup(moves ...SlotMove) int {
	slots := s.Slots
	for _, m := range moves {
		for i := m.Start; i <= m.End; i++ {
			slots[i].Group = m.To
		}
	}
	for i := range slots {
		if slots[i].Group != slots[0].Group {
			return 0
		}
	}
	return slots[0].Group
}
