package topology

// JournalFormat is the first format in which nodes keep the former files of their managed servers.
const JournalFormat Format = 8

// Journal is the replicated part of the journal. The files themselves are known only to their nodes.
type Journal struct {
	// Purged is the epoch of the last JournalPurge, or 0.
	Purged uint64 `json:"purged,omitempty"`
}

// JournalPurge makes every node delete its journal, even a node that is down now. Kept copies stay.
type JournalPurge struct{}

func (JournalPurge) typeName() string       { return "journal-purge" }
func (JournalPurge) since() Format          { return JournalFormat }
func (JournalPurge) describe(*State) string { return "the journal is purged" }

func (JournalPurge) apply(s *State, _ Command, index uint64) *Error {
	s.Journal.Purged = index
	return nil
}
