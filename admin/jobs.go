package admin

import (
	"context"
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	"codis/admin/internal/operation"
	"codis/admin/internal/warning"
	"codis/migrate/probe"
	"codis/raftstore/topology"
)

func jobOperations() []Operation {
	return []Operation{{
		Name: "CODIS.JOBS", HTTP: "jobs GET /jobs", Leader: true, Do: operation.Read((*Ops).jobs),
		Help: "List migration jobs",
		About: "Lists the newest first. --watch follows unfinished jobs until none is left, with progress bars on a\n" +
			"terminal. Otherwise, and with --json, it prints one line per change.",
		Examples: []string{"codis jobs", "codis jobs --watch", "codis jobs --json"},
	}, {
		Name: "CODIS.JOB", HTTP: "job GET /jobs/{id}", Leader: true, Do: operation.Read((*Ops).job),
		Help: "Show a job", Examples: []string{"codis job 42"},
	}, {
		Name: "CODIS.JOB", Sub: "PAUSE", SubAt: 2, HTTP: "pauseJob POST /jobs/{id}/pause", Do: operation.Change((*Ops).jobPause),
		Help: "Pause a job; slots in progress keep their state and stay available", Examples: []string{"codis job 42 pause"},
	}, {
		Name: "CODIS.JOB", Sub: "RESUME", SubAt: 2, HTTP: "resumeJob POST /jobs/{id}/resume", Do: operation.Change((*Ops).jobResume),
		Help: "Resume a paused job",
	}, {
		Name: "CODIS.JOB", Sub: "CANCEL", SubAt: 2, HTTP: "cancelJob POST /jobs/{id}/cancel", Do: operation.Change((*Ops).jobCancel),
		Help: "Cancel a job; slots that are being copied stay on the source",
	}, {
		Name: "CODIS.JOB", Sub: "FORCE", SubAt: 2, HTTP: "forceJob POST /jobs/{id}/force", Do: operation.Change((*Ops).jobForce),
		Help: "Finish a format 4 migration after a server lost its record of migrated keys; keys on the target win, and deleted keys may reappear",
	}, {
		Name: "CODIS.JOB", Sub: "SKIP-STANDBY", SubAt: 2, HTTP: "skipStandby POST /jobs/{id}/skip-standby", Do: operation.Change((*Ops).jobSkipStandby),
		Help: "Delete migrated keys without waiting for the standby site; a disaster before it catches up can lose them all",
	}, {
		Name: "CODIS.JOB", Sub: "LIMIT", SubAt: 2, HTTP: "limitJob PATCH /jobs/{id}", Do: operation.Change((*Ops).jobLimit),
		Help: "Change a job's rate limits", Examples: []string{"codis job 42 limit --keys 5000 --bytes 2mb"},
	}, {
		Name: "CODIS.JOB", Sub: "WAIT", SubAt: 2, Do: operation.Read((*Ops).jobWait),
		Help:     "Wait for the job to finish or time out",
		Examples: []string{"codis job 42 wait", "codis job 42 wait 60"},
	}}
}

// Job is a row of CODIS.JOBS.
type Job struct {
	operation.Named
	ID            uint64                  `json:"id"`
	Kind          string                  `json:"kind" enum:"migrate,rebalance,reverse,colocate,distribute"`
	State         string                  `json:"state" enum:"running,paused,cancelling,done,cancelled,failed"`
	SlotsTotal    int                     `json:"slots_total"`
	SlotsDone     int                     `json:"slots_done"`
	Keys          int64                   `json:"keys" doc:"Keys migrated so far"`
	Bytes         int64                   `json:"bytes"`
	KeysPerSecond int64                   `json:"keys_per_second" doc:"Recent throughput; 0 while paused"`
	ETASeconds    *int64                  `json:"eta_s" resp:"eta"`
	KeysLeft      *int64                  `json:"keys_left" doc:"Estimated number of remaining keys"`
	Progress      *float64                `json:"progress" resp:"-" doc:"Fraction completed, from 0 to 1, by slots and keys"`
	Blocked       bool                    `json:"blocked" resp:"-" doc:"Whether the job is running but making no progress; see reason"`
	Live          bool                    `json:"live" doc:"Whether the progress is current rather than the last recorded value"`
	Reason        Text                    `json:"reason" doc:"Why the job is making no progress"`
	Who           string                  `json:"who"`
	CreatedAt     int64                   `json:"created_at" doc:"Unix milliseconds"`
	EndedAt       *int64                  `json:"ended_at" doc:"Unix milliseconds"`
	Options       JobOptions              `json:"options"`
	Moves         List[topology.SlotMove] `json:"moves"`
	Batches       List[Batch]             `json:"batches" doc:"Batches in progress"`
	Rule          string                  `json:"rule,omitempty" resp:"-" doc:"The co-location rule that is added or deleted; only its keys move, and the slots keep their owners"`
	Automatic     bool                    `json:"automatic,omitempty" resp:"-" doc:"Whether the job is adding an automatic rule"`
}

// JobOptions holds a job's consent flag and rate limits.
type JobOptions struct {
	Consent        bool  `json:"consent"`
	KeysPerSecond  int64 `json:"keys_per_second" resp:"keys-limit" doc:"Limit in keys per second; 0 uses the cluster setting"`
	BytesPerSecond int64 `json:"bytes_per_second" resp:"bytes-limit" doc:"Limit in bytes per second; 0 uses the cluster setting"`
}

// Batch is a set of slots that migrate together.
type Batch struct {
	Epoch  uint64                  `json:"epoch"`
	Phase  string                  `json:"phase" enum:"holding,migrating,cleaning"`
	Ranges List[topology.SlotMove] `json:"ranges"`
}

// jobs lists the unfinished and recently finished jobs, newest first. Progress is live on the node that runs the migrations; other
// nodes show its last committed report.
func (o *Ops) jobs(context.Context, Caller, none) (List[Job], error) {
	state := o.cfg.Store.State()
	var list List[Job]
	for _, id := range slices.Backward(sortedKeys(state.Jobs)) {
		list = append(list, o.jobView(state.Jobs[id]))
	}
	return list, nil
}

type jobRequest struct {
	ID JobID `syntax:"id" json:"id" doc:"Job"`
}

func (o *Ops) job(_ context.Context, _ Caller, r jobRequest) (Job, error) {
	j, err := jobOf(o.cfg.Store.State(), r.ID)
	if err != nil {
		return Job{}, err
	}
	return o.jobView(j), nil
}

func jobOf(s *topology.State, id JobID) (topology.Job, error) {
	j, ok := s.Jobs[uint64(id)]
	if !ok {
		return j, operation.Refuse(topology.CodeNoJob, "CODIS.JOBS lists them", "job %d does not exist", id)
	}
	return j, nil
}

// jobView converts a job for display, using live progress if this node runs it. It omits obsolete values: the rate of a paused job,
// and the reason why a completed job was once blocked.
func (o *Ops) jobView(j topology.Job) Job {
	p, finished := j.Progress, j.State.Finished()
	live, known := topology.JobProgress{}, false
	if !finished {
		live, known = o.cfg.Mover.Live(j.ID)
	}
	if known { // the mover's slot counts may lag behind the replicated state
		live.SlotsTotal, live.SlotsDone = p.SlotsTotal, p.SlotsDone
		p = live
	}
	v := Job{ID: j.ID, Rule: j.Rule, Kind: string(j.Kind), State: string(j.State), SlotsTotal: p.SlotsTotal, SlotsDone: p.SlotsDone, Keys: p.Keys, Bytes: p.Bytes,
		KeysPerSecond: int64(math.Round(p.KeysPerSecond)), Live: known, Reason: Text(j.Reason), Who: j.Who, CreatedAt: j.CreatedAt, EndedAt: orNull(j.EndedAt),
		Options: JobOptions{Consent: j.Options.Consent, KeysPerSecond: j.Options.KeysPerSecond, BytesPerSecond: j.Options.BytesPerSecond}, Moves: j.Moves}
	if j.Rule != "" {
		v.Automatic = !j.State.Finished() && o.cfg.Store.State().IsAutomatic(j)
	}
	if p.ETA >= 0 {
		left := int64(p.KeysPerSecond * float64(p.ETA))
		v.ETASeconds, v.KeysLeft = &p.ETA, &left
	}
	if p.ETA > maxETA {
		v.ETASeconds = nil
	}
	if finished {
		v.KeysLeft = new(int64)
	}
	if len(j.Batches) > 0 {
		if why := stallReason(o.cfg.Store.State(), j, o.cfg.Health()); why != "" { // the measured rate predates the stall
			v.Reason, v.KeysPerSecond, v.ETASeconds = Text(why), 0, nil
		}
	}
	v.Blocked = j.State == topology.JobRunning && v.Reason != "" && v.KeysPerSecond == 0
	v.Progress = o.progress.of(v, finished)
	if j.State == topology.JobPaused {
		v.KeysPerSecond, v.ETASeconds = 0, nil
	}
	if j.State == topology.JobDone && j.Kind != topology.JobReverse { // a reverse job's reason explains why it was created
		v.Reason = ""
	}
	for _, b := range j.Batches {
		phase := b.Phase
		if phase == topology.BatchCopying { // report this phase under the name that earlier releases used
			phase = topology.BatchMigrating
		}
		v.Batches = append(v.Batches, Batch{Epoch: b.Epoch, Phase: string(phase), Ranges: b.Ranges})
	}
	return v
}

// stallReason names an unusable master if every batch of a job depends on one, and otherwise returns "". The mover may still be
// waiting for that master's reply, and so has not reported the problem yet.
func stallReason(s *topology.State, j topology.Job, health map[string]probe.Health) (why string) {
	for _, b := range j.Batches {
		why = ""
		from, to := b.Pair()
		for _, id := range []int{from, to} {
			if master := s.Groups[id].Master; warning.Unusable(health[master].State) {
				why = fmt.Sprintf("the master of group %d, %s, is %s", id, master, health[master].State)
			}
		}
		if why == "" {
			break
		}
	}
	return why
}

// maxETA is the longest reported estimate of the remaining time, in seconds. A job that would take longer is stalled, so its
// estimate is meaningless.
const maxETA = 7 * 24 * 3600

// progress remembers the completed fraction last reported for each unfinished job, by ID. The number of remaining keys is only an
// estimate, so the fraction could otherwise decrease.
type progress struct {
	mu       sync.Mutex
	reported map[uint64]float64
}

// of returns the completed fraction of a job. Slots finish in large batches, so it also uses the key counts when the number of
// remaining keys is known.
func (p *progress) of(j Job, finished bool) *float64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	part := float64(j.SlotsDone) / float64(max(1, j.SlotsTotal))
	if j.State == string(topology.JobDone) {
		part = 1
	}
	if finished {
		delete(p.reported, j.ID)
		return &part
	}
	if j.KeysLeft != nil && *j.KeysLeft > 0 {
		part = max(part, float64(j.Keys)/float64(j.Keys+*j.KeysLeft))
	}
	part = max(math.Floor(part*1000)/1000, p.reported[j.ID])
	if p.reported == nil {
		p.reported = map[uint64]float64{}
	}
	p.reported[j.ID] = part
	return &part
}

type jobWait struct {
	ID     JobID   `syntax:"id" json:"id"`
	AtMost Seconds `syntax:"seconds" json:"seconds" doc:"How long to wait"`
}

// jobCatchUp is how long jobWait waits for this node to apply a job that was created through another node.
const jobCatchUp = time.Second

// jobWait waits until a job finishes or the timeout expires, and returns the job's state.
func (o *Ops) jobWait(ctx context.Context, _ Caller, r jobWait) (Job, error) {
	wait, cancel := context.WithTimeout(ctx, time.Duration(float64(r.AtMost)*float64(time.Second)))
	defer cancel()
	if uint64(r.ID) > o.cfg.Store.State().Epoch {
		// A job's ID is the epoch that created it, so this node may not have applied the job yet.
		catchUp, done := context.WithTimeout(wait, jobCatchUp)
		_ = o.cfg.Store.WaitEpoch(catchUp, uint64(r.ID)) // jobOf reports the error if the job is still missing
		done()
	}
	changed, end := o.cfg.Store.Subscribe()
	defer end()
	for {
		j, err := jobOf(o.cfg.Store.State(), r.ID)
		if err != nil {
			return Job{}, err
		}
		if j.State.Finished() {
			return o.jobView(j), nil
		}
		select {
		case <-changed:
		case <-wait.Done():
			return o.jobView(j), ctx.Err()
		}
	}
}

// jobPause stops a job from starting further slots. Slots in progress keep their state and remain available.
func (o *Ops) jobPause(ctx context.Context, who Caller, r jobRequest) (Notes, error) {
	return Notes{}, o.propose(ctx, who, topology.JobSetState{ID: uint64(r.ID), State: topology.JobPaused})
}

func (o *Ops) jobResume(ctx context.Context, who Caller, r jobRequest) (Notes, error) {
	return Notes{}, o.propose(ctx, who, topology.JobSetState{ID: uint64(r.ID), State: topology.JobRunning})
}

// jobCancel cancels a job. Migrated slots stay on the target, and slots in progress are rolled back.
func (o *Ops) jobCancel(ctx context.Context, who Caller, r jobRequest) (done Notes, err error) {
	if err := o.propose(ctx, who, topology.JobSetState{ID: uint64(r.ID), State: topology.JobCancelling}); err != nil {
		return done, err
	}
	j := o.cfg.Store.State().Jobs[uint64(r.ID)]
	if back := slotsOf(j.Back); back > 0 {
		done.Addf("%d slots in progress are being rolled back", back)
	}
	if j.Rule != "" && j.Progress.SlotsDone > 0 {
		done.Addf("a new job moves the keys of rule %s back; see CODIS.JOBS", j.Rule)
	} else if j.Progress.SlotsDone > 0 {
		done.Addf("%d slots were already migrated and stay on the target", j.Progress.SlotsDone)
	}
	return done, nil
}

func slotsOf(moves []topology.SlotMove) (n int) {
	for _, m := range moves {
		n += m.Len()
	}
	return n
}

// jobForce lets the mover rebuild the record of migrated keys after a server has lost it. Every key on the target then counts as
// migrated.
func (o *Ops) jobForce(ctx context.Context, who Caller, r jobRequest) (done Notes, err error) {
	if err := o.propose(ctx, who, topology.JobForce{ID: uint64(r.ID)}); err != nil {
		return done, err
	}
	done.Addf("keys on the target count as migrated, and the rest continue: keys deleted on the target may reappear with older values")
	return done, nil
}

func (o *Ops) jobSkipStandby(ctx context.Context, who Caller, r jobRequest) (Notes, error) {
	return Notes{}, o.propose(ctx, who, topology.JobSkipStandby{ID: uint64(r.ID)})
}

// Limits is the request of CODIS.JOB LIMIT. Omitted limits are unchanged.
type Limits struct {
	ID             JobID  `syntax:"id" json:"id" doc:"Job"`
	KeysPerSecond  *Keys  `syntax:"[KEYS n]" json:"keys_per_second" doc:"Migrate at most N keys per second; 0 uses the cluster setting"`
	BytesPerSecond *Bytes `syntax:"[BYTES n]" json:"bytes_per_second" doc:"Migrate at most N bytes per second, such as 2mb; 0 uses the cluster setting"`
}

func (r Limits) Validate() error {
	if r.KeysPerSecond == nil && r.BytesPerSecond == nil {
		return operation.BadArg("expected KEYS n, BYTES n or both")
	}
	return nil
}

// jobLimit changes a job's rate limits. They apply immediately, including to slots in progress.
func (o *Ops) jobLimit(ctx context.Context, who Caller, r Limits) (Notes, error) {
	j, err := jobOf(o.cfg.Store.State(), r.ID)
	if err != nil {
		return Notes{}, err
	}
	limit := topology.JobLimit{ID: j.ID, KeysPerSecond: j.Options.KeysPerSecond, BytesPerSecond: j.Options.BytesPerSecond}
	if r.KeysPerSecond != nil {
		limit.KeysPerSecond = int64(*r.KeysPerSecond)
	}
	if r.BytesPerSecond != nil {
		limit.BytesPerSecond = int64(*r.BytesPerSecond)
	}
	return Notes{}, o.propose(ctx, who, limit)
}
