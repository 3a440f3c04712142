package migrate

import (
	"context"
	"fmt"
	"slices"
	"time"

	"codis/migrate/redis"
	"codis/migrate/tasks"
	"codis/raftstore/period"
	"codis/raftstore/topology"
)

const (
	standbyPoll = 100 * time.Millisecond
	// standbyQuiet is how long a batch waits for the standby site before its job reports that.
	standbyQuiet = 2 * time.Second
)

// awaitStandby returns once a switched batch's keys may be deleted at their source: the standby site has their copies and the table
// that points to them (SAFETY M9). It returns tasks.ErrStale if the switch is reverted meanwhile.
func (r *run) awaitStandby(ctx context.Context, t task, epoch uint64) error {
	if b, _ := r.c.store.State().Jobs[t.job].Batch(epoch); b.Unconfirmed == nil && b.Confirmed == 0 {
		return nil
	}
	progress, reason := r.c.progressOf(t.job), ""
	defer func() { progress.withdraw(t.taskKey, reason) }()
	var goal redis.Facts
	for began := time.Now(); ; {
		s := r.c.store.State()
		j, site := s.Jobs[t.job], s.Sites.Standby
		b, _ := j.Batch(epoch)
		skip := j.SkipStandby || site == "" || len(s.NodesAt(site)) == 0
		missing := "the new slot table"
		switch {
		case b.Unconfirmed == nil && b.Confirmed == 0:
			return tasks.ErrStale
		case b.Unconfirmed == nil:
			if skip || r.c.cfg.StoredAt(ctx, site, b.Confirmed) {
				return nil
			}
		case s.Groups[t.to].Site() != s.Sites.Primary && !j.SkipStandby:
			site, missing = s.Sites.Primary, fmt.Sprint("a master for group ", t.to) // if that takes a forced promotion, the switch may not stand
		case skip || replicatedTo(ctx, s, t.to, site, &goal):
			if _, err := r.c.propose(ctx, topology.SlotsConfirm{Job: t.job, Epoch: epoch}); err != nil {
				return stale(err)
			}
			continue
		default:
			missing = fmt.Sprint("the keys that moved to group ", t.to)
		}
		if time.Since(began) > standbyQuiet {
			reason = fmt.Sprintf("waiting: site %s does not have %s yet, so group %d keeps its copies; CODIS.JOB %d SKIP-STANDBY deletes them anyway", site, missing, t.from, t.job)
			progress.setReason(t.taskKey, reason)
		}
		if err := period.Sleep(ctx, min(max(standbyPoll, time.Since(began)/10), time.Second)); err != nil {
			return err
		}
	}
}

// replicatedTo reports whether a server at a site has reached goal, a position of the group's master. It samples the master if goal
// is not from its current process and replication ID, which changes when its first replica connects.
func replicatedTo(ctx context.Context, s *topology.State, group int, site string, goal *redis.Facts) bool {
	g := s.Groups[group]
	ask := func(addr string) (redis.Facts, error) {
		c, err := redis.Dial(ctx, redis.TargetFor(s, group, addr))
		if err != nil {
			return redis.Facts{}, err
		}
		defer c.Close()
		return redis.Ask(ctx, c)
	}
	if !slices.ContainsFunc(g.Servers, func(v topology.Server) bool {
		return v.Addr == g.Master && goal.RunID != "" && v.RunID == goal.RunID && v.ReplID == goal.ReplID
	}) {
		master, err := ask(g.Master)
		if err != nil || master.Role != redis.RoleMaster || master.RunID != runIDOf(s, group, g.Master) {
			return false
		}
		*goal = master
	}
	for _, server := range g.At(site) {
		f, err := ask(server.Addr)
		if err == nil && !f.Loading && !f.Emptied && f.Rejected == 0 && !g.HasDiverged(server.Addr) && f.ReplID == goal.ReplID && f.Offset >= goal.Offset {
			return true
		}
	}
	return false
}
