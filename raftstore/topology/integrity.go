package topology

import (
	"fmt"
	"slices"
)

// ReplicaDiverged records that a replica has rejected replicated commands, or that a full
// resynchronization has repaired it. The replica's own error counter is not enough: a restart
// resets the counter but keeps the incomplete data.
type ReplicaDiverged struct {
	Group    int    `json:"group"`
	Addr     string `json:"addr"`
	Repaired bool   `json:"repaired,omitempty"`
}

func (b ReplicaDiverged) typeName() string { return "replica-diverged" }

func (b ReplicaDiverged) since() Format { return 6 }

func (b ReplicaDiverged) describe(*State) string {
	if b.Repaired {
		return fmt.Sprintf("group %d: replica %s has been fully resynchronized and is usable again", b.Group, b.Addr)
	}
	return fmt.Sprintf("group %d: replica %s has diverged from its master: it rejected replicated commands or lacks keys", b.Group, b.Addr)
}

func (b ReplicaDiverged) apply(s *State, c Command, _ uint64) *Error {
	group, _, err := s.server(b.Group, b.Addr, c)
	if err != nil {
		return err
	}
	switch {
	case b.Addr == group.Master:
		return refuse(CodeStale, "%s is the master of group %d", b.Addr, b.Group)
	case group.HasDiverged(b.Addr) != b.Repaired:
		return refuse(CodeStale, "the state of replica %s is already recorded", b.Addr)
	case b.Repaired:
		group.Diverged = group.divergedWithout(b.Addr)
	default:
		group.Diverged = appendBounded(group.Diverged, b.Addr, 4*MaxServers)
	}
	s.Groups[group.ID] = group
	return nil
}

// HasDiverged reports whether a replica is recorded as diverged.
func (g Group) HasDiverged(addr string) bool { return slices.Contains(g.Diverged, addr) }

// divergedWithout returns g.Diverged without addr. An empty result is nil, as it is after decoding a snapshot.
func (g Group) divergedWithout(addr string) (rest []string) {
	for _, other := range g.Diverged {
		if other != addr {
			rest = append(rest, other)
		}
	}
	return rest
}

// Position is a point in a replication stream.
type Position struct {
	ReplID string `json:"replid"`
	Offset int64  `json:"offset"`
}

// Rollback is a loss of acknowledged writes that was detected after servers restarted.
type Rollback struct {
	// At is the time of the detection, in Unix milliseconds.
	At       int64  `json:"at"`
	Evidence string `json:"evidence"`
}

// GroupRollback records a Rollback. If Evidence is empty, it instead acknowledges and clears the recorded one.
type GroupRollback struct {
	Group    int    `json:"group"`
	Evidence string `json:"evidence,omitempty"`
}

func (b GroupRollback) typeName() string { return "group-rollback" }

func (b GroupRollback) since() Format { return 6 }

func (b GroupRollback) describe(*State) string {
	if b.Evidence == "" {
		return fmt.Sprintf("group %d: the rollback is acknowledged", b.Group)
	}
	return fmt.Sprintf("group %d: data was rolled back, an unknown number of writes may be lost: %s", b.Group, b.Evidence)
}

func (b GroupRollback) apply(s *State, c Command, _ uint64) *Error {
	group, err := s.group(b.Group, c)
	if err != nil {
		return err
	}
	switch {
	case b.Evidence != "":
		group.Rollback = &Rollback{At: c.At, Evidence: clip(b.Evidence)}
	case group.Rollback == nil:
		return refuse(CodeBadArg, "group %d has no rollback to acknowledge", b.Group)
	default:
		group.Rollback = nil
	}
	s.Groups[group.ID] = group
	return nil
}
