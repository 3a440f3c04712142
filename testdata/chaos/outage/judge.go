package outage

import (
	"fmt"
	"slices"
	"time"

	"codis/testdata/chaos/driver"
)

const (
	// Lost means that an acknowledged write is missing although the cluster could have kept it.
	Lost driver.Kind = "lost"
	// NotKept means that the cluster was allowed to overwrite a server's data, but did not save a copy first.
	NotKept driver.Kind = "not-kept"
	// Foreign means that data of another group or cluster was served, or overwritten without being kept.
	Foreign driver.Kind = "foreign"
	// Underreported means that more writes were lost than CODIS.HISTORY reports.
	Underreported driver.Kind = "underreported"
	// Unreported means that the cluster does not mention a loss or a rollback at all.
	Unreported driver.Kind = "unreported"
	// Stuck means that a group did not recover.
	Stuck driver.Kind = "stuck"
	// OldSecret means that a secret still works after its rotation.
	OldSecret driver.Kind = "old-secret"
	// NoWarning means that a risk or a misplaced server was not reported.
	NoWarning driver.Kind = "no-warning"
	// BadPromotion means that a diverged replica became the master without FORCE.
	BadPromotion driver.Kind = "bad-promotion"
)

// survivor is a copy of a group's data as it was immediately after the crash.
type survivor struct {
	name     string
	has      writes
	live     bool // the server stayed up
	diverged bool // it rejected replicated commands
	// selfSyncing marks a server that restarts with --replicaof. Redis may overwrite its data
	// before any node can act.
	selfSyncing bool
}

// evidence holds the observations from which one group is judged.
type evidence struct {
	durable      bool
	crashedAt    time.Time
	survivors    []survivor
	acknowledged writes

	forced  bool   // the operator chose the master
	givenUp writes // the writes that this choice may discard
	kept    writes // the writes in the reported kept copies

	master        string
	final         writes // the writes on the final master
	reported      int    // see reportedLoss
	rollbackAlert bool
}

func (e *evidence) lost() writes { return e.acknowledged.without(e.final) }

// judge returns the violations of a group that has recovered.
func (e *evidence) judge() (findings []driver.Finding) {
	found := func(kind driver.Kind, format string, args ...any) {
		findings = append(findings, driver.Findingf(kind, format, args...))
	}
	lost := e.lost()
	unexcused := lost.without(e.givenUp.within(e.kept))
	if late := unexcused.sentAfter(e.crashedAt); len(late) > 0 {
		found(Lost, "master %s lacks %v acknowledged after the crash", e.master, late)
	}
	if e.durable && len(unexcused) > 0 && e.onlyMasterCrashed() {
		found(Lost, "master %s lacks %v despite durability-replicas", e.master, unexcused)
	}
	for _, s := range e.survivors {
		// In an ordinary failover, asynchronous replication loses what the healthy replicas lack.
		ordinary := (!s.live || s.diverged) && e.hasLiveReplica() && !e.durable
		switch discarded := lost.within(s.has).without(e.givenUp); {
		case len(discarded) == 0 || ordinary:
			if gone := lost.within(s.has).without(e.kept); len(gone) > 0 && !s.selfSyncing {
				found(NotKept, "%v survived on %s, but are neither on master %s nor in a kept copy", gone, s.name, e.master)
			}
		case !s.selfSyncing:
			found(Lost, "master %s lacks %v that survived on %s", e.master, discarded, s.name)
		case !e.rollbackAlert:
			found(Unreported, "%s restarted with --replicaof and dropped %v, but there is no data-rollback alert", s.name, discarded)
		}
		if s.diverged && s.live && s.name == e.master && !e.forced {
			found(BadPromotion, "diverged replica %s was promoted without FORCE", s.name)
		}
	}
	switch {
	case len(lost) == 0:
	case e.reported == notMentioned:
		found(Unreported, "%v were lost, but CODIS.HISTORY mentions no loss", lost)
	case e.reported < len(lost):
		found(Underreported, "%v were lost, but CODIS.HISTORY reports at most %d", lost, e.reported)
	}
	return findings
}

func (e *evidence) hasLiveReplica() bool {
	return slices.ContainsFunc(e.survivors, func(s survivor) bool { return s.live && !s.diverged })
}

func (e *evidence) onlyMasterCrashed() bool {
	return len(slices.DeleteFunc(slices.Clone(e.survivors), func(s survivor) bool { return s.live })) == 1
}

// resolution is the smallest age difference at which the cluster must be able to tell which of two copies is newer. The leader
// records a replication position about once per second.
const resolution = 2 * time.Second

// ambiguity returns why the cluster may leave the choice of the master to the operator, or ""
// if it must recover unattended.
func (e *evidence) ambiguity() string {
	if e.hasLiveReplica() {
		return ""
	}
	best := slices.MaxFunc(e.survivors, func(a, b survivor) int { return len(a.has) - len(b.has) })
	if best.diverged {
		return fmt.Sprintf("%s has the most writes but has diverged", best.name)
	}
	for _, s := range e.survivors {
		switch behind := best.has.without(s.has); {
		case len(s.has.without(best.has)) > 0:
			return fmt.Sprintf("%s and %s each have writes that the other lacks", best.name, s.name)
		case len(behind) == 0:
		case best.selfSyncing:
			return fmt.Sprintf("%s may have overwritten the newest copy at startup", best.name)
		case behind.span() < resolution:
			return fmt.Sprintf("%s and %s differ by less than %v of writes", best.name, s.name, resolution)
		}
	}
	return ""
}
