package router

import (
	"bytes"
	"context"
	"errors"
	"hash/maphash"
	"sync"
	"time"

	"codis/router/affinity"
	"codis/router/internal/routing"
	"codis/router/resp"
)

// A sample is a MONITOR connection that is open for one script call (COMMANDS N5). The script is sent unchanged, so
// functions are covered too, and other calls cost the server nothing.
const (
	// A loop samples the first calls of each script, and then one per sampleInterval.
	firstSamples   = 16
	sampleInterval = int64(time.Second)
	// All its scripts share a budget of one sample per sampleCost, with bursts of sampleBurst.
	sampleCost  = int64(100 * time.Millisecond)
	sampleBurst = 500
	// sampleDelay limits how long a call waits for MONITOR to start, and sampleTimeout how long that runs.
	sampleDelay   = 250 * time.Millisecond
	sampleTimeout = time.Second
	// After a sample of maxSampleBytes, or a server's refusal, the script is left alone for sampleBackoff.
	maxSampleBytes    = 1 << 20
	sampleBackoff     = int64(time.Minute)
	maxSampleCalls    = 32
	maxSampledScripts = 4096
	sampleStep        = "sample"
)

var sampleSeed = maphash.MakeSeed()

// scriptSampler detects scripts that access keys outside their slots (script-keys warn).
type scriptSampler struct {
	l         *loop
	schedules map[uint64]*sampleSchedule
	// paidUntil is when the budget will be full again.
	paidUntil int64
}

type sampleSchedule struct {
	taken int
	next  int64
}

// ready reports whether a script call may be sent now. If not, the session waits for a sample to start.
func (sa *scriptSampler) ready(s *session, srv *server, r *affinity.Request) bool {
	l := sa.l
	if _, whole := l.table.Placement.DatabaseSlot(r.DB); whole || !l.table.Limits.SampleScripts || len(l.current) > maxSampleBytes || s.hasDone(sampleStep) {
		return true
	}
	schedule := sa.due(r)
	if schedule == nil {
		return true
	}
	resume, script := s.awaitStep(sampleStep), bytes.Clone(r.Args[1])
	l.r.spawn(func(ctx context.Context) {
		start := sync.OnceFunc(func() { l.post(resume) })
		defer start()
		defer time.AfterFunc(sampleDelay, start).Stop()
		size, err := sampleScript(ctx, l.r, srv.Target, script, start)
		var refusal *resp.ServerError
		refused := errors.As(err, &refusal) && (refusal.Code == "NOPERM" || refusal.Code == "ERR")
		l.post(func() {
			if refused {
				l.warn("cannot check which keys scripts access; allow MONITOR on the server, or set script-keys allow", "error", err)
			}
			if refused || size >= maxSampleBytes {
				schedule.next = l.now + sampleBackoff
			}
		})
	})
	return false
}

// due returns a call's schedule if it is to be sampled. The number of arguments often selects a script's branch.
func (sa *scriptSampler) due(r *affinity.Request) *sampleSchedule {
	now, id := sa.l.now, maphash.Bytes(sampleSeed, r.Args[1])+uint64(r.DB<<8+min(len(r.Args), 32))
	schedule, burst := sa.schedules[id], int64(sampleBurst)
	if schedule != nil && schedule.taken >= firstSamples {
		burst /= 2 // the rest is for new scripts
	}
	if schedule != nil && now < schedule.next || sa.paidUntil > now+burst*sampleCost {
		return nil
	}
	if schedule == nil {
		if sa.schedules == nil || len(sa.schedules) >= maxSampledScripts {
			sa.schedules = map[uint64]*sampleSchedule{}
		}
		schedule = new(sampleSchedule)
		sa.schedules[id] = schedule
	}
	sa.paidUntil = max(sa.paidUntil, now) + sampleCost
	if schedule.taken++; schedule.taken >= firstSamples {
		schedule.next = now + sampleInterval
	}
	return schedule
}

// sampleScript monitors a server until it has run a script, and records its undeclared keys. It returns the
// number of bytes read.
func sampleScript(ctx context.Context, r *Router, at routing.Target, script []byte, start func()) (size int, err error) {
	ctx, cancel := context.WithTimeout(ctx, sampleTimeout)
	defer cancel()
	client, err := r.dialTool(ctx, at, 0)
	if err != nil {
		return 0, err
	}
	defer client.Close()
	if _, err := client.Do(ctx, "MONITOR"); err != nil {
		return 0, err
	}
	start()
	var run *affinity.ScriptRun
	finish := func() {
		if use, strayed := run.Use(); strayed {
			r.affinities.Observe(use)
		}
		run = nil
	}
	defer finish()
	for pinged, calls := false, 0; size < maxSampleBytes && calls <= maxSampleCalls; {
		var reply resp.Reply
		if run != nil && !pinged { // PONG will follow the script's last command
			pinged = true
			reply, err = client.Do(ctx, "PING")
		} else {
			reply, err = client.Receive(ctx)
		}
		line, ok := affinity.ParseLine(reply.Text())
		if err != nil || !ok { // PONG
			return size, err
		}
		size += len(reply.Str)
		request := affinity.Parse(r.commands.Catalog(), line.DB, line.Args)
		if line.Client == affinity.ScriptClient {
			if run != nil && request != nil {
				run.Access(request)
			}
			continue
		}
		if finish(); request == nil || !request.Cmd.RunsScript() || !bytes.Equal(line.Args[1], script) {
			continue
		}
		run = affinity.NewScriptRun(r.table.Load().Placement, request)
		calls++
	}
	return size, nil
}
