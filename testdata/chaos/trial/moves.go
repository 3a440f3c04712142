package trial

import (
	"context"
	"errors"
	"math/rand/v2"
	"strconv"
	"sync"
	"time"

	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/testdata/lab"
)

// move is a migration job that the trial has created.
type move struct {
	job      uint64
	from, to int // group IDs; from owns the first slot
}

// moves holds the latest job of each mover.
type moves struct {
	mu      sync.Mutex
	current []move
	// turn is read-locked by migrations and write-locked by a rule change.
	turn sync.RWMutex
}

func (m *moves) set(mover int, to move) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.current[mover] = to
}

func (m *moves) any(pick uint64) move {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.current[pick%uint64(len(m.current))]
}

// movers is the number of concurrent migration jobs. Each mover has its own slot range.
const movers = 2

// refused reports whether an error is a definitive rejection, as opposed to the transient effect of a fault.
func refused(err error) bool {
	var e *resp.ServerError
	if !errors.As(err, &e) {
		return false
	}
	switch topology.Code(e.Code) {
	case topology.CodeBadArg, topology.CodeBusy, topology.CodeExists, topology.CodeStale, topology.CodeNoGroup:
		return true
	}
	return e.Code == "NOJOB" || e.Code == "DONE"
}

// runMoves migrates random slot ranges until ctx is canceled, and then waits for the last job. FORCE creates the job even if a
// server is unreachable; its slots then wait for the server.
func (t *trial) runMoves(ctx context.Context, mover int) {
	r := rand.New(rand.NewPCG(t.opt.Seed, uint64(2000+mover)))
	width := topology.SlotCount / movers
	for ctx.Err() == nil {
		within := width
		if r.IntN(4) > 0 {
			within = arena
		}
		length := 1 + r.IntN(min(t.opt.Slots, within-1))
		start := mover*width + r.IntN(within-length+1)
		to := 1 + r.IntN(t.opt.Groups)
		owners, err := t.site.owners(ctx)
		if err != nil || owners[start] == to {
			lab.Sleep(ctx, 20*time.Millisecond)
			continue
		}
		t.moves.turn.RLock()
		// The leader would complete an abandoned request, and its job could then run during the audit.
		reply, err := t.site.sendAny(context.WithoutCancel(ctx), "CODIS.MIGRATE", strconv.Itoa(start), strconv.Itoa(start+length-1), strconv.Itoa(to), "FORCE")
		if err != nil || reply.Kind != resp.KindInteger {
			t.moves.turn.RUnlock()
			t.rec.count("moves refused: " + codeOf(err))
			lab.Sleep(ctx, 100*time.Millisecond)
			continue
		}
		m := move{job: uint64(reply.Int), from: owners[start], to: to}
		t.moves.set(mover, m)
		t.rec.event("job %d: slots %d-%d to group %d", m.job, start, start+length-1, to)
		begin := t.rec.now()
		t.awaitJob(m.job)
		t.moves.turn.RUnlock()
		t.load.waits.during("move", begin, t.rec.now())
	}
}

func codeOf(err error) string {
	var e *resp.ServerError
	if errors.As(err, &e) {
		return e.Text
	}
	return "no reply"
}

// awaitJob waits up to JobTimeout for a job to finish.
func (t *trial) awaitJob(job uint64) {
	id := strconv.FormatUint(job, 10)
	last := "unknown"
	begin := time.Now()
	for time.Since(begin) < t.opt.JobTimeout {
		reply, err := t.site.sendAny(context.Background(), "CODIS.JOB", id, "WAIT", "2")
		if err != nil {
			time.Sleep(100 * time.Millisecond) // no node replied
			continue
		}
		fields := lab.Fields(reply)
		state := topology.JobState(fields["state"])
		if last = fields["state"] + ": " + fields["reason"]; state.Finished() {
			t.rec.event("job %s: %s %s", id, last, time.Since(begin).Round(time.Millisecond))
			t.rec.count("job " + fields["state"])
			if state == topology.JobFailed {
				t.stuck("job %s failed: %s", id, last)
			}
			return
		}
	}
	t.stuck("job %s has not ended in %v: %s", id, t.opt.JobTimeout, last)
}
