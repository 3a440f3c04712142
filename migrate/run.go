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

// run is the work of one term of leadership.
type run struct {
	c       *Controller
	tasks   *tasks.Runner[taskKey]
	indexes indexes

	mu        sync.Mutex
	names     map[string]bool       // of the connections that are in use
	perSlot   map[int]float64       // by group, about how many keys one of its slots has
	slotBytes map[int]float64       // and how many bytes
	copied    map[uint64]int        // by the epoch of a batch, how many of its keys were copied
	most      map[[2]int]int        // by pair of groups, how many slots may go at a time
	failed    map[taskKey]int       // moves that have failed, in that order
	reached   map[taskKey]int       // how many keys they had copied
	fails     int                   // how many there were
	clean     map[foreignKey]uint64 // targets without left-over keys of a job's slots, and the promotion since which they were masters

	// ruleKeysPerSlot replaces perSlot for a rule job, which moves only the matching keys.
	ruleKeysPerSlot float64
}

func newRun(c *Controller) *run {
	return &run{
		c: c, tasks: tasks.New[taskKey](tasks.Config{Tick: time.Second, Backoff: c.cfg.Backoff, MaxBackoff: c.cfg.MaxBackoff}),
		indexes: indexes{open: map[indexKey]*sourceIndex{}}, slotBytes: map[int]float64{},
		names: map[string]bool{}, copied: map[uint64]int{}, perSlot: map[int]float64{}, most: map[[2]int]int{}, failed: map[taskKey]int{}, reached: map[taskKey]int{}, clean: map[foreignKey]uint64{},
	}
}

// foreignKey identifies the search of a target for left-over keys of the slots that a job will move there.
type foreignKey struct {
	job      uint64
	from, to int
	runID    string // of the target
}

// start starts the tasks that should run and do not run yet.
func (r *run) start(ctx context.Context) {
	state := r.c.store.State()
	r.indexes.prune(state)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.forget(state)
	seen := observation{active: r.tasks.Active(), failed: r.failed, perSlot: r.perSlot, most: r.most}
	planned := plan(state, seen)
	r.c.explain(planned, seen, waits(state, seen, planned))
	for _, t := range planned {
		r.tasks.Start(ctx, tasks.Task[taskKey]{Key: t.taskKey, Do: func(ctx context.Context) error { return r.work(ctx, t) }})
	}
}

// forget drops what belongs to jobs that are over.
func (r *run) forget(s *topology.State) {
	over := func(job uint64) bool {
		j, ok := s.Jobs[job]
		return !ok || j.State.Finished()
	}
	maps.DeleteFunc(r.clean, func(key foreignKey, _ uint64) bool { return over(key.job) })
	maps.DeleteFunc(r.copied, func(epoch uint64, _ int) bool {
		for _, j := range s.Jobs {
			if _, there := j.Batch(epoch); there {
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

// work runs one task, and says in the job's progress why it failed.
func (r *run) work(ctx context.Context, t task) error {
	err := r.do(ctx, t)
	if err == nil || ctx.Err() != nil || errors.Is(err, tasks.ErrStale) {
		r.c.progressOf(t.job).say(t.taskKey, "")
		return err
	}
	progress, reason := r.c.progressOf(t.job), fmt.Sprintf("%s, group %d to %d: %v", t.step, t.from, t.to, err)
	r.c.log.Warn("migration step failed; retrying", "job", t.job, "step", t.step.String(),
		"from", t.from, "to", t.to, "epoch", t.epoch, "error", err)
	s := r.c.store.State()
	if key := (*mover.KeyError)(nil); t.step == stepMove && s.Jobs[t.job].Rule == "" && errors.As(err, &key) {
		if reason = ""; progress.postponed.add(s.Placement().Slot(key.DB, []byte(key.Key)), key) {
			err = tasks.ErrStale // the other slots need no backoff
		}
	}
	progress.say(t.taskKey, reason)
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
	return r.cleanUp(ctx, t)
}

// learn sets how many slots go at a time between two groups, by how the last ones did.
func (r *run) learn(t task, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	pair, n := [2]int{t.from, t.to}, countOf(t.moves)
	switch most := r.most[pair]; {
	case errors.Is(err, mover.ErrBusy), errors.As(err, new(*mover.KeyError)):
		r.most[pair] = max(1, n/4)
	case err == nil && most > 0:
		r.most[pair] = min(most+most/8+1, topology.SlotCount) // slowly, because a batch that is too large is wasted
	}
}

// stale adds tasks.ErrStale to a refusal that means the same, and returns other errors
// unchanged.
func stale(err error) error {
	if errors.Is(err, &topology.Error{Code: topology.CodeStale}) {
		return fmt.Errorf("%w: %w", tasks.ErrStale, err)
	}
	return err
}

// while returns a context that ends with tasks.ErrStale once keep returns false for the current
// state. The returned function must be called at the end.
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

func sleep(ctx context.Context, d time.Duration) error {
	if d <= 0 {
		return ctx.Err()
	}
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-timer.C:
		return nil
	}
}
