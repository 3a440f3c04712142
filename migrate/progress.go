package migrate

import (
	"cmp"
	"context"
	"maps"
	"sync"
	"time"

	"codis/raftstore/period"
	"codis/raftstore/topology"
)

// jobProgress is the leader's local, unreplicated view of a job's progress.
type jobProgress struct {
	mu sync.Mutex
	// keys and bytes are the totals migrated, including those reported by earlier leaders.
	keys, bytes int64
	// at is the time of the last sample, and was is the key count at that time. rate is in keys per second.
	at        time.Time
	was       int64
	rate      float64
	left      float64 // estimated keys remaining
	reason    map[taskKey]string
	limit     limiter
	postponed postponed
	total     *moved // shared by all jobs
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

// add records migrated keys and bytes.
func (t *jobProgress) add(keys int, bytes int64) {
	t.total.keys.Add(int64(keys))
	t.total.bytes.Add(bytes)
	t.mu.Lock()
	t.keys += int64(keys)
	t.bytes += bytes
	t.mu.Unlock()
}

// setReason records why a task is blocked. An empty reason clears the record.
func (t *jobProgress) setReason(key taskKey, reason string) {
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

// withdraw clears a task's reason, unless it has been replaced by a different one.
func (t *jobProgress) withdraw(key taskKey, reason string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.reason[key] == reason {
		delete(t.reason, key)
	}
}

// explain records the reasons in waits, which is keyed by job. It clears the reasons of tasks that are neither running nor planned,
// except for the last failure of a migration.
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
		c.progressOf(job).setReason(key, why)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, t := range c.progress {
		t.mu.Lock()
		maps.DeleteFunc(t.reason, func(key taskKey, _ string) bool { return !keep[key] })
		t.mu.Unlock()
	}
}

// why returns the most relevant reason why the job is blocked. It prefers the oldest started batch, and then batches that cannot
// start.
func (t *jobProgress) why() string { return t.whyExcept(taskKey{}) }

// whyExcept is like why, but ignores one task.
func (t *jobProgress) whyExcept(except taskKey) string {
	t.mu.Lock()
	defer t.mu.Unlock()
	best, text := uint64(0), ""
	for key, reason := range t.reason {
		// A batch that has not started has epoch 0, which wraps around and sorts last.
		if at := key.epoch - 1; key != except && (text == "" || at < best || at == best && reason < text) {
			best, text = at, reason
		}
	}
	return cmp.Or(text, t.postponed.reason())
}

// sample updates the rate, which is smoothed over a few seconds.
func (t *jobProgress) sample(now time.Time, left float64) {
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

// suspend excludes the time until the next sample from the rate.
func (t *jobProgress) suspend() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.at = time.Time{}
}

// Live returns the current progress of a job. ok is false if this node is not running it. SlotsTotal and SlotsDone come from the
// replicated state.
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
	if p.KeysPerSecond > 0 { // the smoothed rate of a stalled job approaches 0 but never reaches it
		p.ETA = int64(t.left/t.rate) + 1
	}
	return p, true
}

// reported summarizes one progress report.
type reported struct {
	at     time.Time
	keys   int64
	reason string
}

// reportDue reports whether a new progress report should be committed. Every node logs and applies each report, which delays
// clients by 5-10 ms under CPU load. A new blocking reason is reported immediately, but progress only once per interval.
func reportDue(was, now reported, every time.Duration) bool {
	return now.reason != was.reason || now.keys != was.keys && now.at.Sub(was.at) >= every
}

// report commits each job's progress and blocking reason whenever reportDue returns true.
func (r *run) report(ctx context.Context) {
	last := map[uint64]reported{}
	for period.Sleep(ctx, r.c.cfg.ReportEvery/4) == nil {
		s := r.c.store.State()
		for id, j := range s.Jobs {
			if j.State.Finished() {
				delete(last, id)
				continue
			}
			t := r.c.progressOf(id)
			if j.State == topology.JobPaused {
				t.suspend() // freeze the rate until the job resumes
			} else {
				t.sample(time.Now(), r.keysLeft(s, j))
			}
			p, ok := r.c.Live(id)
			was := last[id]
			was.reason = j.Reason // another proposer may have changed it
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

// reportNow commits a job's progress and the given reason immediately.
func (r *run) reportNow(ctx context.Context, job uint64, reason string) error {
	p, _ := r.c.Live(job) // if the job has finished, the report is rejected anyway
	_, err := r.c.propose(ctx, topology.JobReport{ID: job, Progress: p, Reason: reason})
	return stale(err)
}

// keysLeft estimates the number of keys that a job has yet to migrate.
func (r *run) keysLeft(s *topology.State, j topology.Job) float64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	perSlot := func(group int) float64 {
		if j.Rule != "" {
			return r.ruleKeysPerSlot[j.ID]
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
