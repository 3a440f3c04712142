package migrate

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"

	"codis/migrate/mover"
	"codis/migrate/tasks"
	"codis/raftstore/topology"
)

// run holds the controller's state for one term of leadership.
type run struct {
	c       *Controller
	tasks   *tasks.Runner[taskKey]
	indexes indexes

	mu        sync.Mutex
	names     map[string]bool       // names of the connections in use
	perSlot   map[int]float64       // average keys per slot, by group
	slotBytes map[int]float64       // average bytes per slot, by group
	copied    map[uint64]int        // keys copied so far, by batch epoch
	maxSlots  map[[2]int]int        // batch size limit, by source and target
	failed    map[taskKey]int       // sequence number of each migration's last failure
	reached   map[taskKey]int       // keys that the last failed attempt had copied
	fails     int                   // number of failures so far
	clean     map[foreignKey]uint64 // targets verified to have no stray keys, with their promotion epoch at the time

	// ruleKeysPerSlot replaces perSlot for the rule jobs, which move only the matching keys.
	ruleKeysPerSlot map[uint64]float64
}

func newRun(c *Controller) *run {
	return &run{
		c: c, tasks: tasks.New[taskKey](tasks.Config{Tick: time.Second, Backoff: c.cfg.Backoff, MaxBackoff: c.cfg.MaxBackoff}),
		indexes: indexes{open: map[indexKey]*sourceIndex{}}, slotBytes: map[int]float64{}, ruleKeysPerSlot: map[uint64]float64{},
		names: map[string]bool{}, copied: map[uint64]int{}, perSlot: map[int]float64{}, maxSlots: map[[2]int]int{}, failed: map[taskKey]int{}, reached: map[taskKey]int{}, clean: map[foreignKey]uint64{},
	}
}

// foreignKey identifies one job's scan of a target for stray keys.
type foreignKey struct {
	job      uint64
	from, to int
	runID    string // of the target
}

// start starts the planned tasks that are not yet running.
func (r *run) start(ctx context.Context) {
	state := r.c.store.State()
	r.indexes.prune(state)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.forget(state)
	seen := observation{active: r.tasks.Active(), failed: r.failed, perSlot: r.perSlot, maxSlots: r.maxSlots, yielding: r.c.yield.current().Err() != nil}
	seen.urgent = r.c.awaited.tasks(state)
	planned := plan(state, seen)
	r.c.explain(planned, seen, waits(state, seen, planned))
	for _, t := range planned {
		r.tasks.Start(ctx, tasks.Task[taskKey]{Key: t.taskKey, Do: func(ctx context.Context) error { return r.work(ctx, t) }})
	}
}

// forget drops the state of finished jobs.
func (r *run) forget(s *topology.State) {
	over := func(job uint64) bool {
		j, ok := s.Jobs[job]
		return !ok || j.State.Finished()
	}
	maps.DeleteFunc(r.clean, func(key foreignKey, _ uint64) bool { return over(key.job) })
	maps.DeleteFunc(r.ruleKeysPerSlot, func(job uint64, _ float64) bool { return over(job) })
	maps.DeleteFunc(r.copied, func(epoch uint64, _ int) bool {
		for _, j := range s.Jobs {
			if _, present := j.Batch(epoch); present {
				return false
			}
		}
		return true
	})
	for _, of := range []map[taskKey]int{r.failed, r.reached} {
		maps.DeleteFunc(of, func(key taskKey, _ int) bool { return over(key.job) })
	}
	r.c.mu.Lock()
	defer r.c.mu.Unlock()
	maps.DeleteFunc(r.c.progress, func(job uint64, _ *jobProgress) bool { return over(job) })
}

// work runs one task and records any failure as the job's reason.
func (r *run) work(ctx context.Context, t task) error {
	err := r.do(ctx, t)
	if err == nil || ctx.Err() != nil || errors.Is(err, tasks.ErrStale) {
		r.c.progressOf(t.job).setReason(t.taskKey, "")
		return err
	}
	progress, reason := r.c.progressOf(t.job), fmt.Sprintf("%s, group %d to %d: %v", t.step, t.from, t.to, err)
	r.c.log.Warn("migration step failed; retrying", "job", t.job, "step", t.step.String(),
		"from", t.from, "to", t.to, "epoch", t.epoch, "error", err)
	s := r.c.store.State()
	if key := (*mover.KeyError)(nil); t.step == stepMove && s.Jobs[t.job].Rule == "" && errors.As(err, &key) {
		if reason = ""; progress.postponed.add(s.Placement().Slot(key.DB, []byte(key.Key)), key) {
			err = tasks.ErrStale // skip the backoff, because the other slots can proceed
		}
	}
	progress.setReason(t.taskKey, reason)
	return err
}

func (r *run) do(ctx context.Context, t task) error {
	switch t.step {
	case stepMove:
		err := r.move(ctx, t)
		r.mu.Lock()
		defer r.mu.Unlock()
		if delete(r.failed, t.taskKey); err != nil {
			r.fails++
			r.failed[t.taskKey] = r.fails
		}
		return err
	case stepRelease:
		_, err := r.c.propose(ctx, topology.SlotsRelease{Job: t.job, Epoch: t.epoch})
		return stale(err)
	case stepFinish:
		return r.finish(ctx, t)
	}
	return r.untilPromoted(ctx, t, func(ctx context.Context) error { return r.cleanUp(ctx, t) })
}

// untilPromoted calls do, and interrupts it with tasks.ErrStale once one of the task's groups has a new master. The old one may be
// unreachable, and would otherwise block the job for CallTimeout.
func (r *run) untilPromoted(ctx context.Context, t task, do func(context.Context) error) error {
	masters := func(s *topology.State) [2]uint64 {
		return [2]uint64{s.Groups[t.from].Promoted, s.Groups[t.to].Promoted}
	}
	began := masters(r.c.store.State())
	ctx, stop := r.while(ctx, func(s *topology.State) bool { return masters(s) == began })
	defer stop()
	err := do(ctx)
	if err != nil && ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}

// adjustBatchSize adapts the batch size between two groups to the result of the last batch.
func (r *run) adjustBatchSize(t task, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	pair, n := [2]int{t.from, t.to}, countOf(t.moves)
	switch most := r.maxSlots[pair]; {
	case errors.Is(err, mover.ErrBusy), errors.As(err, new(*mover.KeyError)):
		r.maxSlots[pair] = max(1, n/4)
	case err == nil && most > 0:
		r.maxSlots[pair] = min(most+most/8+1, topology.SlotCount) // grow slowly, because an oversized batch is wasted work
	}
}

// stale wraps a CodeStale rejection in tasks.ErrStale, and returns other errors unchanged.
func stale(err error) error {
	if errors.Is(err, &topology.Error{Code: topology.CodeStale}) {
		return fmt.Errorf("%w: %w", tasks.ErrStale, err)
	}
	return err
}

// while returns a context that is cancelled with tasks.ErrStale once keep returns false for the current state. The caller must call
// the returned function to release it.
func (r *run) while(ctx context.Context, keep func(*topology.State) bool) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	changed, unsubscribe := r.c.store.Subscribe()
	var watch sync.WaitGroup
	watch.Go(func() {
		for keep(r.c.store.State()) {
			select {
			case <-ctx.Done():
				return
			case <-changed:
			}
		}
		cancel(tasks.ErrStale)
	})
	return ctx, func() {
		cancel(context.Canceled)
		watch.Wait()
		unsubscribe()
	}
}
