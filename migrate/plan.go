package migrate

import (
	"cmp"
	"maps"
	"slices"

	"codis/raftstore/topology"
)

// step is the kind of a task.
type step uint8

const (
	// stepMove starts a batch and runs it to completion.
	stepMove step = iota + 1
	// stepRelease returns the slots of an abandoned batch to the source.
	stepRelease
	// stepClean deletes a batch's keys from the group that does not serve its slots.
	stepClean
	// stepFinish completes a format 4 batch, see format4.go.
	stepFinish
	// stepWait is never run. It is the key under which a job reports why it is waiting; see waits.
	stepWait
)

func (s step) String() string {
	return [...]string{stepMove: "move", stepRelease: "release", stepClean: "clean up", stepFinish: "finish", stepWait: "wait"}[s]
}

// taskKey identifies a task. At most one task per key runs at a time.
type taskKey struct {
	step     step
	job      uint64
	epoch    uint64 // 0 for stepMove
	from, to int
}

// task is a step and the slots that it applies to.
type task struct {
	taskKey
	moves []topology.SlotMove
}

// observation holds the inputs of plan that are not in the replicated state.
type observation struct {
	// active holds the running tasks.
	active map[taskKey]bool
	// failed ranks the migrations whose last attempt failed, oldest failure first.
	failed map[taskKey]int
	// perSlot and slotBytes are the average keys and bytes per slot, for each group that has been measured.
	perSlot, slotBytes map[int]float64
	// maxSlots limits the batch size for a pair of groups, if it has an entry.
	maxSlots map[[2]int]int
	// yielding is set while migrations of slots must start no batch.
	yielding bool
	// urgent holds the moves that clients are waiting for.
	urgent map[taskKey]bool
}

// givesWay reports whether a move must leave its groups to an urgent one of its job. Until the job's first cutover, all moves give way.
func (o observation) givesWay(s *topology.State, t taskKey) bool {
	for u := range o.urgent {
		competes := u.from == t.from || u.from == t.to || u.to == t.from || u.to == t.to || s.Jobs[t.job].Progress.SlotsDone == 0
		if u.job == t.job && competes && o.failed[u] == 0 && !promoting(s, u.from, u.to) {
			return !o.urgent[t]
		}
	}
	return false
}

// These constants limit the size of a batch, and thus the work lost to a failure or leader change. Under a rate limit, a batch is
// sized to take at most batchSeconds.
const (
	batchKeys    = 1_000_000
	batchBytes   = 1 << 30
	batchSeconds = 20
)

// minFormat is the oldest state format that supports this migration protocol.
var minFormat = topology.Command{Body: topology.SlotsCopy{}}.Needs()

// plan returns all tasks that should run, including those that are already running. It is a pure function.
func plan(s *topology.State, o observation) []task {
	var tasks []task
	busy := occupancy{s, map[[2]uint64]map[[2]int]bool{}}
	for key := range o.active {
		busy.add(key)
	}
	var moves []task
	_, ruleJob := s.RuleJob()
	for _, j := range slices.SortedFunc(maps.Values(s.Jobs), func(a, b topology.Job) int { return cmp.Compare(a.ID, b.ID) }) {
		for _, b := range j.Batches {
			from, to := b.Pair()
			busy.add(taskKey{job: j.ID, from: from, to: to})
			if key, ok := batchStep(s, j, b, o); ok {
				tasks = append(tasks, task{taskKey: key, moves: b.Ranges})
			}
		}
		if j.State != topology.JobRunning || s.Format < minFormat || j.Rule == "" && (ruleJob || o.yielding) {
			continue
		}
		pending, listed := s.Pending(j), map[taskKey]bool{}
		for _, m := range pending {
			if key := (taskKey{step: stepMove, job: j.ID, from: m.From, to: m.To}); !promoting(s, m.From, m.To) && !listed[key] {
				moves, listed[key] = append(moves, task{key, pending}), true
			}
		}
	}
	// A migration that keeps failing yields to the others.
	slices.SortStableFunc(moves, func(a, b task) int { return cmp.Compare(o.failed[a.taskKey], o.failed[b.taskKey]) })
	limit := s.Settings.Int("migrate-parallel")
	if ruleJob {
		limit = 1 // SAFETY C1
	}
	for _, t := range moves {
		if busy.admits(t.taskKey, limit) && !o.givesWay(s, t.taskKey) {
			busy.add(t.taskKey)
			t.moves = firstSlots(t.moves, topology.SlotMove{From: t.from, To: t.to}, batchSlots(s, o, t.taskKey))
			tasks = append(tasks, t)
		}
	}
	return tasks
}

// occupancy records, for each group, the pairs of source and target that it is part of. Each rule job is counted separately, so that a
// slow or blocked rule job delays no other job.
type occupancy struct {
	state *topology.State
	// pairs is indexed by the ID of the rule job, or 0 for all migrations, and by the group.
	pairs map[[2]uint64]map[[2]int]bool
}

func (o occupancy) scope(job uint64) uint64 {
	if o.state.Jobs[job].Rule == "" {
		return 0
	}
	return job
}

func (o occupancy) add(t taskKey) {
	for _, group := range []int{t.from, t.to} {
		at := [2]uint64{o.scope(t.job), uint64(group)}
		if o.pairs[at] == nil {
			o.pairs[at] = map[[2]int]bool{}
		}
		o.pairs[at][[2]int{t.from, t.to}] = true
	}
}

// admits reports whether a task's pair is new, and both groups are part of fewer pairs than the limit.
func (o occupancy) admits(t taskKey, limit int) bool {
	for _, scope := range []uint64{0, o.scope(t.job)} {
		from, to := o.pairs[[2]uint64{scope, uint64(t.from)}], o.pairs[[2]uint64{scope, uint64(t.to)}]
		if from[[2]int{t.from, t.to}] || len(from) >= limit || len(to) >= limit {
			return false
		}
	}
	return true
}

// batchStep returns the next task of a batch in progress, and whether it should run now.
func batchStep(s *topology.State, j topology.Job, b topology.Batch, o observation) (taskKey, bool) {
	from, to := b.Pair()
	if own := (taskKey{step: stepMove, job: j.ID, from: from, to: to}); o.active[own] {
		return own, false // the running stepMove handles it
	}
	key := taskKey{step: stepRelease, job: j.ID, epoch: b.Epoch, from: from, to: to}
	switch {
	case b.Phase == topology.BatchCleaning:
		key.step = stepClean
	case b.Phase == topology.BatchMigrating || b.Was != 0:
		key.step = stepFinish
	}
	return key, key.step == stepRelease || !promoting(s, from, to) && s.Format >= minFormat
}

// batchSlots returns the number of slots in the next batch between two groups.
func batchSlots(s *topology.State, o observation, t taskKey) int {
	n := s.Settings.Int("migrate-batch-slots")
	if perSlot := o.perSlot[t.from]; perSlot > 0 {
		limit := func(most, rate int64) float64 { return float64(min(most, cmp.Or(rate*batchSeconds, most))) }
		keys, bytes := rates(s, t.job)
		n = max(n, int(min(limit(batchKeys, keys)/perSlot, limit(batchBytes, bytes)/max(o.slotBytes[t.from], 1), topology.SlotCount)))
	}
	if most := o.maxSlots[[2]int{t.from, t.to}]; most > 0 {
		n = min(n, most)
	}
	return n
}

// firstSlots returns the first n slots among those in moves that have the same source and target as m.
func firstSlots(moves []topology.SlotMove, m topology.SlotMove, n int) []topology.SlotMove {
	var first []topology.SlotMove
	for _, next := range moves {
		if next.From != m.From || next.To != m.To || n == 0 {
			continue
		}
		next.End = min(next.End, next.Start+n-1)
		n -= next.Len()
		first = append(first, next)
	}
	return first
}
