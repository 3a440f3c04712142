package migrate

import (
	"fmt"

	"codis/raftstore/topology"
)

// waits returns, by job ID, why each unfinished job without a task is waiting. It is a pure function of the inputs and the result
// of plan.
func waits(s *topology.State, o observation, tasks []task) map[uint64]string {
	works := map[uint64]bool{}
	for key := range o.active {
		works[key.job] = true
	}
	for _, t := range tasks {
		works[t.job] = true
	}
	reasons := map[uint64]string{}
	for id, j := range s.Jobs {
		if works[id] || j.State.Finished() || j.State == topology.JobPaused {
			continue
		}
		if why := waitOf(s, o, tasks, j); why != "" {
			reasons[id] = why
		}
	}
	return reasons
}

// waitOf returns what one job is waiting for: a node upgrade, a promotion, or another job.
func waitOf(s *topology.State, o observation, tasks []task, j topology.Job) string {
	var pairs [][2]int
	for _, b := range j.Batches {
		from, to := b.Pair()
		pairs = append(pairs, [2]int{from, to})
	}
	for _, m := range s.Pending(j) {
		pairs = append(pairs, [2]int{m.From, m.To})
	}
	if s.Format < minFormat {
		return "waiting: some nodes run an older version and must be upgraded, see CODIS.NODES"
	}
	for _, pair := range pairs {
		for _, group := range pair {
			if promoting(s, group) {
				return fmt.Sprintf("waiting: a failover or switchover of group %d is in progress", group)
			}
		}
	}
	for _, pair := range pairs {
		for _, group := range pair {
			if other, ok := occupant(s, o, tasks, group, j.ID); ok {
				return fmt.Sprintf("waiting: group %d is in use by job %d, which is %s; migrate-parallel limits concurrent migrations per group",
					group, other, s.Jobs[other].State)
			}
		}
	}
	return ""
}

// occupant returns the oldest job, other than except, that migrates slots from or to a group.
func occupant(s *topology.State, o observation, tasks []task, group int, except uint64) (job uint64, ok bool) {
	take := func(id uint64, from, to int) {
		if id != except && (from == group || to == group) && (!ok || id < job) {
			job, ok = id, true
		}
	}
	for _, j := range s.Jobs {
		for _, b := range j.Batches {
			if from, to := b.Pair(); b.Phase != topology.BatchCleaning {
				take(j.ID, from, to)
			}
		}
	}
	for key := range o.active {
		take(key.job, key.from, key.to)
	}
	for _, t := range tasks {
		take(t.job, t.from, t.to)
	}
	return job, ok
}
