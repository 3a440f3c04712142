package topology

import (
	"fmt"
	"maps"
	"slices"
)

// FencingFormat is the first format that records a successor and the changes that a recovery has undone, and in which the state
// machine enforces all exclusions between activities.
const FencingFormat Format = 8

// Activity is a kind of long-running work.
type Activity int

const (
	// ActivityMigration is a job that migrates slots, and ActivityRule one that changes a co-location rule.
	ActivityMigration Activity = iota
	ActivityRule
	// ActivityTask is a fleet task other than a restore.
	ActivityTask
	ActivityRestore
	// ActivityRotation is a rotation of the server password, and ActivitySecretRotation one of the cluster secret.
	ActivityRotation
	ActivitySecretRotation
	// ActivityPromotion is a failover or switchover, which nothing excludes.
	ActivityPromotion
	// ActivitySitePromotion is a planned promotion of a site.
	ActivitySitePromotion
	// ActivityRewind is the part of a rewind that changes keys.
	ActivityRewind
	// ActivityPurge deletes the journal, which a running rewind needs for its undo.
	ActivityPurge
)

// exclusions lists, for each activity, those that keep it from starting. A restore may replace an interrupted one, and a scale
// starts its own migrations. checkRuleStart has the exceptions for rules.
var exclusions = [...]struct {
	refusal string
	while   []Activity
}{
	ActivityMigration:     {"slots cannot migrate", []Activity{ActivityRule}},
	ActivityRule:          {"rules cannot change", []Activity{ActivityMigration, ActivityRule}},
	ActivityTask:          {"another task cannot start", []Activity{ActivityTask, ActivityRestore}},
	ActivityRestore:       {"a restore cannot start", []Activity{ActivityTask, ActivityRotation}},
	ActivityRotation:      {"the server password cannot be rotated", []Activity{ActivityRestore}},
	ActivitySitePromotion: {"a site cannot be promoted", []Activity{ActivityMigration, ActivityRule, ActivityTask, ActivityRestore}},
	ActivityRewind:        {"a rewind cannot start", []Activity{ActivityRewind}},
	ActivityPurge:         {"the journal cannot be purged", []Activity{ActivityRewind}},
}

// CheckStart returns an error if other work keeps an activity from starting.
func (s *State) CheckStart(a Activity) error {
	if refusal := s.checkStart(a); refusal != nil {
		return refusal
	}
	return nil
}

func (s *State) checkStart(a Activity) *Error {
	for _, w := range s.Running() {
		if slices.Contains(exclusions[a].while, w.Activity) {
			return w.excludes(a)
		}
	}
	return nil
}

// excludes returns the refusal of an activity that must wait for w.
func (w Work) excludes(a Activity) *Error {
	return &Error{Code: CodeBusy, Message: exclusions[a].refusal + " while " + w.Name + " is in progress", Hint: w.hint}
}

// Work is an activity in progress.
type Work struct {
	Activity Activity
	// Name is a noun phrase, such as "job 12".
	Name string
	// Group is the group of a promotion.
	Group int
	// WaitingFor lists what the state shows to be in its way. The leader may know more.
	WaitingFor []string
	// Until is when a rewind's lease ends, in Unix milliseconds. A killed rewind stays listed afterwards.
	Until int64
	// hint says how to await or end it.
	hint string
	// job is the ID of a migration or rule job.
	job uint64
}

// Running returns the activities in progress.
func (s *State) Running() (list []Work) {
	for _, id := range slices.Sorted(maps.Keys(s.Jobs)) {
		if j := s.Jobs[id]; !j.State.Finished() {
			w := Work{Activity: ActivityMigration, Name: fmt.Sprint("job ", id), hint: new(Error).awaitJob(id).Hint, job: id}
			if j.Rule != "" {
				w.Activity, w.Name = ActivityRule, fmt.Sprintf("job %d for co-location rule %s", id, j.Rule)
			}
			if j.Reason != "" {
				w.WaitingFor = []string{j.Reason}
			} else if j.State == JobPaused {
				w.WaitingFor = []string{"an operator to resume it"}
			}
			list = append(list, w)
		}
	}
	if t := s.Fleet.Task; t.Running() {
		list = append(list, Work{Activity: t.Kind.Activity(), Name: "a " + string(t.Kind), hint: "CODIS.SERVERS shows its progress, and CODIS.SERVER CANCEL stops it"})
	}
	if s.Rotations.Cluster.Running() {
		list = append(list, Work{Activity: ActivitySecretRotation, Name: "a rotation of " + SecretCluster.Title()})
	}
	if s.Rotations.Servers.Running() {
		list = append(list, Work{Activity: ActivityRotation, Name: "a rotation of " + SecretServers.Title(), hint: "retry when CODIS.SECRETS shows that it has finished"})
	}
	if r := s.Journal.Rewind; r != nil {
		list = append(list, Work{Activity: ActivityRewind, Name: "a rewind by " + r.Who, Until: r.Until, hint: "CODIS.HISTORY shows what it does; retry when it has finished"})
	}
	var behind []string
	for _, id := range slices.Sorted(maps.Keys(s.Groups)) {
		g := s.Groups[id]
		if p := g.Promotion; p != nil {
			list = append(list, Work{Activity: ActivityPromotion, Name: fmt.Sprintf("the promotion of %s in group %d", p.To, id), Group: id})
		}
		if s.Sites.Standby != "" && g.Site() != s.Sites.Primary {
			behind = append(behind, fmt.Sprint("the switchover of group ", id))
		}
	}
	if behind != nil {
		list = append(list, Work{Activity: ActivitySitePromotion, Name: "the promotion of site " + s.Sites.Primary, WaitingFor: behind})
	}
	return list
}

// Activity returns the activity of a task of this kind.
func (k TaskKind) Activity() Activity {
	if k == TaskRestore {
		return ActivityRestore
	}
	return ActivityTask
}
