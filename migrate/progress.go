package migrate

import (
	"cmp"
	"context"
	"maps"
	"sync"
	"time"

	"codis/raftstore/topology"
)

// jobProgress is what the leader knows of a job's progress beyond what is replicated.
type jobProgress struct {
	mu sync.Mutex
	// keys and bytes are what has moved, including what earlier leaders have reported.
	keys, bytes int64
	// at is the time of the last look, was how many keys had moved then, and rate the keys
	// a second that followed.
	at        time.Time
	was       int64
	rate      float64
	left      float64 // about how many keys are to be moved
	reason    map[taskKey]string
	limit     limiter
	postponed postponed
	total     *moved // of all jobs
}

func (c *Controller) progressOf(job uint64) *jobProgress {
	c.mu.Lock()
	defer c.mu.Unlock()
	t := c.progress[job]
	if t == nil {
		t = &jobProgress{reason: map[taskKey]string{}, total: &c.moved}
		if j, ok := c.store.State().Jobs[job]; ok {
			t.keys, t.bytes, t.was = j.Progress.Keys, j.Progress.Bytes, j.Progress.Keys
		}
		c.progress[job] = t
	}
	return t
}

// add counts keys that have moved.
func (t *jobProgress) add(keys int, bytes int64) {
	t.total.keys.Add(int64(keys))
	t.total.bytes.Add(bytes)
	t.mu.Lock()
	t.keys += int64(keys)
	t.bytes += bytes
	t.mu.Unlock()
}

// say records why a task makes no progress. An empty reason says that it does.
func (t *jobProgress) say(key taskKey, reason string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if reason == "" {
		delete(t.reason, key)
		return
	}
	t.reason[key] = reason
}

func (t *jobProgress) reasonOf(key taskKey) string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.reason[key]
}

// withdraw drops a reason that no longer holds, unless there is a new one.
func (t *jobProgress) withdraw(key taskKey, reason string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.reason[key] == reason {
		delete(t.reason, key)
	}
}

// explain records what jobs wait for, which waits has by job. It drops the reasons of tasks
// that neither run nor are planned, but not why a move has failed last.
func (c *Controller) explain(planned []task, o observation, waits map[uint64]string) {
	keep := maps.Clone(o.active)
	for key := range o.failed {
		keep[key] = true
	}
	for _, t := range planned {
		keep[t.taskKey] = true
	}
	for job, why := range waits {
		key := taskKey{step: stepWait, job: job}
		keep[key] = true
		c.progressOf(job).say(key, why)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, t := range c.progress {
		t.mu.Lock()
		maps.DeleteFunc(t.reason, func(key taskKey, _ string) bool { return !keep[key] })
		t.mu.Unlock()
	}
}

// why returns one of the reasons: what holds up a batch that has begun, that of the lowest epoch first, or else what keeps one
// from beginning.
func (t *jobProgress) why() string { return t.whyBut(taskKey{}) }

// whyBut is why without the reason of one task.
func (t *jobProgress) whyBut(but taskKey) string {
	t.mu.Lock()
	defer t.mu.Unlock()
	best, text := uint64(0), ""
	for key, reason := range t.reason {
		// 0-1 is the greatest number: a batch that has not begun has epoch 0.
		if at := key.epoch - 1; key != but && (text == "" || at < best || at == best && reason < text) {
			best, text = at, reason
		}
	}
	return cmp.Or(text, t.postponed.reason())
}

// look updates the rate, which is smoothed over some seconds.
func (t *jobProgress) look(now time.Time, left float64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.left = left
	if t.at.IsZero() {
		t.at, t.was = now, t.keys
		return
	}
	passed := now.Sub(t.at).Seconds()
	if passed < 0.2 {
		return
	}
	rate := float64(t.keys-t.was) / passed
	if t.rate == 0 {
		t.rate = rate
	} else {
		weight := min(passed/5, 1)
		t.rate += weight * (rate - t.rate)
	}
	t.at, t.was = now, t.keys
}

// rest keeps the time until the next look out of the rate.
func (t *jobProgress) rest() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.at = time.Time{}
}

// Live returns the current progress of a job; ok is false if this node does not work on it.
// SlotsTotal and SlotsDone are those of the replicated state.
func (c *Controller) Live(job uint64) (topology.JobProgress, bool) {
	j, ok := c.store.State().Jobs[job]
	c.mu.Lock()
	t := c.progress[job]
	c.mu.Unlock()
	if !ok || t == nil || j.State.Finished() {
		return topology.JobProgress{}, false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	p := j.Progress
	p.Keys, p.Bytes, p.At = max(t.keys, p.Keys), max(t.bytes, p.Bytes), time.Now().UnixMilli()
	p.KeysPerSecond, p.ETA = float64(int64(t.rate*10))/10, -1
	if p.KeysPerSecond > 0 { // the rate of a job that stands still only comes near 0
		p.ETA = int64(t.left/t.rate) + 1
	}
	return p, true
}

// reported is what a report says about a job.
type reported struct {
	at     time.Time
	keys   int64
	reason string
}

// reportDue says whether a new report should go into the replicated state. Every node
// writes and adopts each report, which makes clients wait for 5-10 ms where cores are busy.
// So a new reason is reported at once, and progress only after the interval every. It is a
// pure function.
func reportDue(was, now reported, every time.Duration) bool {
	return now.reason != was.reason || now.keys != was.keys && now.at.Sub(was.at) >= every
}

// report puts progress and reasons into the replicated state, whenever reportDue says so.
func (r *run) report(ctx context.Context) {
	last := map[uint64]reported{}
	for sleep(ctx, r.c.cfg.ReportEvery/4) == nil {
		s := r.c.store.State()
		for id, j := range s.Jobs {
			if j.State.Finished() {
				delete(last, id)
				continue
			}
			t := r.c.progressOf(id)
			if j.State == topology.JobPaused {
				t.rest() // the rate stays as it is until the job goes on
			} else {
				t.look(time.Now(), r.keysLeft(s, j))
			}
			p, ok := r.c.Live(id)
			was := last[id]
			was.reason = j.Reason // others may have changed it
			now := reported{at: time.Now(), keys: p.Keys, reason: t.why()}
			if !ok || !reportDue(was, now, r.c.cfg.ReportEvery) {
				continue
			}
			if _, err := r.c.propose(ctx, topology.JobReport{ID: id, Progress: p, Reason: now.reason}); err == nil {
				last[id] = now
			}
		}
	}
}

// tell puts a job's progress into the replicated state at once, with a reason.
func (r *run) tell(ctx context.Context, job uint64, reason string) error {
	p, _ := r.c.Live(job) // a job that is over takes no report
	_, err := r.c.propose(ctx, topology.JobReport{ID: job, Progress: p, Reason: reason})
	return stale(err)
}

// keysLeft returns about how many keys a job has still to move.
func (r *run) keysLeft(s *topology.State, j topology.Job) float64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	perSlot := func(group int) float64 {
		if j.Rule != "" {
			return r.ruleKeysPerSlot
		}
		return r.perSlot[group]
	}
	left := 0.0
	for _, m := range s.Pending(j) {
		left += float64(m.Len()) * perSlot(m.From)
	}
	for _, b := range j.Batches {
		if from, _ := b.Pair(); b.Phase != topology.BatchCleaning {
			left += max(0, float64(countOf(b.Ranges))*perSlot(from)-float64(r.copied[b.Epoch]))
		}
	}
	return left
}
