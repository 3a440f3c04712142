package trial

import (
	"context"
	"strconv"
	"strings"
	"syscall"
	"time"

	"codis/testdata/chaos/wire"
	"codis/testdata/lab"
)

// runFaults injects the faults of one track. Every fault is healed before it returns, even if ctx is canceled.
func (t *trial) runFaults(ctx context.Context, plan []planned) {
	for _, p := range plan {
		lab.Sleep(ctx, p.after)
		if ctx.Err() != nil {
			return
		}
		t.fault(ctx, p)
	}
}

func (t *trial) fault(ctx context.Context, p planned) {
	if verb, _, _ := strings.Cut(p.kind, "-"); verb != "pause" && verb != "cancel" {
		begin := t.rec.now()
		defer func() { t.load.waits.during("fault", begin, t.rec.now()+settled) }()
	}
	if p.kind == killPromoted {
		t.killPromoted(ctx, p)
		return
	}
	verb, what, _ := strings.Cut(p.kind, "-")
	switch verb {
	case "kill", "term", "stop":
		t.disruptRole(ctx, p, verb, what)
	case "lag":
		t.lag(ctx, p, what)
	case "pause", "cancel":
		t.interruptJob(ctx, p, verb)
	default:
		t.cut(ctx, p, verb, what)
	}
}

func (t *trial) disruptRole(ctx context.Context, p planned, verb, role string) {
	m := t.choose(ctx, role, p.pick)
	if m == nil || !m.busy.TryLock() {
		return // there is no leader, or the other track is already faulting this process
	}
	defer m.busy.Unlock()
	if p := t.taps[m]; p != nil {
		defer p.begin(ctx)()
	}
	t.disrupt(ctx, m, p, verb)
}

// lag briefly stalls a master's replication and then fails the master, so that it has acknowledged writes that no replica has.
func (t *trial) lag(ctx context.Context, p planned, verb string) {
	master := t.choose(ctx, "source", p.pick)
	defer t.taps[master].begin(ctx)()
	for _, g := range t.site.groups {
		for _, m := range g.servers {
			if m != master {
				defer t.site.net.Apply(wire.Fault{Kind: wire.Freeze, From: m.name, To: master.name})()
			}
		}
	}
	lab.Sleep(ctx, 4*p.delay)
	if verb == "cut" {
		t.apply(ctx, p, []wire.Fault{{Kind: wire.Freeze, To: master.name}})
		return
	}
	t.disruptRole(ctx, p, verb, "source")
}

// choose returns the process that currently has the given role.
func (t *trial) choose(ctx context.Context, role string, pick uint64) *member {
	move := t.moves.any(pick)
	switch role {
	case "leader":
		return t.site.leader(ctx)
	case "node":
		return t.site.nodes[pick%uint64(len(t.site.nodes))]
	case "source":
		return t.site.master(ctx, move.from)
	case "target":
		return t.site.master(ctx, move.to)
	default:
		return t.site.replica(ctx, 1+int(pick%uint64(len(t.site.groups))), pick>>8)
	}
}

// disrupt kills, terminates or suspends a process, and restores it after the fault's duration.
func (t *trial) disrupt(ctx context.Context, m *member, p planned, verb string) {
	t.rec.event("%s: %s for %v", p.kind, m.name, p.last.Round(time.Millisecond))
	t.rec.count("fault " + p.kind)
	if verb == "stop" {
		pid := m.PID()
		_ = syscall.Kill(pid, syscall.SIGSTOP) // cannot fail for a running child
		lab.Sleep(ctx, p.last)
		_ = syscall.Kill(pid, syscall.SIGCONT)
		t.rec.event("%s: %s resumed", p.kind, m.name)
		return
	}
	if verb == "term" {
		ending, cancel := context.WithTimeout(context.Background(), adminTimeout)
		m.Stop(ending)
		cancel()
	} else {
		m.Kill()
	}
	t.restart(ctx, m, p)
}

// restart restarts a killed process after the fault's duration.
func (t *trial) restart(ctx context.Context, m *member, p planned) {
	lab.Sleep(ctx, p.last)
	err := m.Start(context.Background())
	if t.site.register(m); err != nil {
		t.rec.found(Wrong, nil, "%s failed to restart after %s: %v", m.name, p.kind, err)
	}
	t.rec.event("%s: %s is back", p.kind, m.name)
}

// cut injects a network fault.
func (t *trial) cut(ctx context.Context, p planned, verb, what string) {
	node := t.site.nodes[p.pick%uint64(len(t.site.nodes))]
	group := 1 + int(p.pick>>8%uint64(len(t.site.groups)))
	if move := t.moves.any(p.pick >> 16); p.pick>>16%2 == 0 {
		group = move.from
	}
	master := t.site.master(ctx, group)
	kind := map[string]wire.Kind{"cut": wire.Freeze, "reset": wire.Reset, "delay": wire.Delay}[verb]
	if what == "replies" {
		kind = wire.FreezeReplies
	}
	var faults []wire.Fault
	switch what {
	case "peers": // both directions between one node and all others
		if p.pick>>24%2 == 0 {
			if leader := t.site.leader(ctx); leader != nil {
				node = leader
			}
		}
		for _, other := range t.site.nodes {
			if other != node {
				faults = append(faults, wire.Fault{From: node.name, To: other.name}, wire.Fault{From: other.name, To: node.name})
			}
		}
	case "replication":
		faults = append(faults, wire.Fault{From: t.site.replica(ctx, group, p.pick>>24).name, To: master.name})
	default: // from one or all nodes to one or all masters
		f := wire.Fault{From: node.name, To: master.name}
		switch p.pick >> 24 % 4 {
		case 0:
			f.From = ""
		case 1:
			for _, g := range t.site.groups {
				faults = append(faults, wire.Fault{From: node.name, To: t.site.master(ctx, g.id).name})
			}
		}
		if len(faults) == 0 {
			faults = append(faults, f)
		}
	}
	for i := range faults {
		faults[i].Kind, faults[i].Delay = kind, p.delay
	}
	t.apply(ctx, p, faults)
}

// apply keeps network faults active for the planned duration.
func (t *trial) apply(ctx context.Context, p planned, faults []wire.Fault) {
	text := make([]string, len(faults))
	for i, f := range faults {
		text[i] = orAll(f.From) + "->" + orAll(f.To)
		t.watch.noteCut(t.site.server(f.To), endOfTime/2)
	}
	t.rec.event("%s: %s %s for %v", p.kind, faults[0].Kind, strings.Join(text, " "), p.last.Round(time.Millisecond))
	t.rec.count("fault " + p.kind)
	for _, f := range faults {
		defer t.watch.noteHealed(t.site.server(f.To), t.rec)
		defer t.site.net.Apply(f)()
	}
	lab.Sleep(ctx, p.last)
	t.rec.event("%s: healed", p.kind)
}

func orAll(name string) string {
	if name == "" {
		return "all"
	}
	return name
}

// interruptJob pauses or cancels a job, as an operator might.
func (t *trial) interruptJob(ctx context.Context, p planned, verb string) {
	job := strconv.FormatUint(t.moves.any(p.pick).job, 10)
	if _, err := t.site.sendAny(ctx, "CODIS.JOB", job, strings.ToUpper(verb)); err != nil {
		return // the job has finished
	}
	t.rec.event("%s: job %s", p.kind, job)
	t.rec.count("fault " + p.kind)
	if verb == "cancel" {
		return
	}
	lab.Sleep(ctx, p.last)
	t.resume(job)
}

// resume resumes a job. It retries through elections, because a job that stayed paused would never finish.
func (t *trial) resume(job string) {
	for range 100 {
		_, err := t.site.sendAny(context.Background(), "CODIS.JOB", job, "RESUME")
		if err == nil || refused(err) {
			t.rec.event("pause-job: job %s resumed", job)
			return
		}
		time.Sleep(200 * time.Millisecond) // no leader yet
	}
	t.stuck("job %s can't be resumed", job)
}
