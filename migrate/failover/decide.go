package failover

import (
	"fmt"
	"slices"
	"time"

	"codis/migrate/probe"
	"codis/raftstore/topology"
)

// phase is a group's position in its life cycle. It is derived from the replicated state and the probes, never stored, so a new
// leader continues where the last one stopped.
//
//	               ┌──── the master replies again ────┐
//	               ▼                                  │
//	┌────────► serving ── a majority reports it ──► down ── no eligible replica: alarm
//	│          │  │  ▲                                │
//	│          │  │  └── it has the newest data ─┐    │ stepBegin
//	│          │  └── it has a new run ID ──► restarted ── order unknown: alarm
//	│          │                                 │    │
//	│          │ switchover          stepRecover ▼    ▼
//	│          └───────────────────────────────► promoting
//	└──────────── stepPromote: done or aborted ──────┘
//
// While the group is serving, each other server passes through these states (see maintainReplica and rejoin.go):
//
//	wrong role or master ── stepFollow: count lost writes, keep a copy ──► syncing ── stepRecord ──► in sync
//	         │                                                                ▲                        │
//	         └── foreign data, too old, or no room for the copy: alarm        └ stepRepair ─ diverged ◄┘
type phase uint8

const (
	phaseServing phase = iota
	phaseDown
	phaseRestarted
	phasePromoting
	// phaseAbandoned follows a forced promotion of another site, and leads to promoting; see sites.go.
	phaseAbandoned
)

func (d *decision) phase(j probe.Judgment) phase {
	switch {
	case d.g.Promotion != nil:
		return phasePromoting
	case d.abandoned():
		return phaseAbandoned
	case hasRestarted(d.master, d.recorded):
		return phaseRestarted
	case j.Down && !d.onlyStalled():
		return phaseDown
	}
	return phaseServing
}

// view holds the inputs of decide besides the replicated state.
type view struct {
	seen map[string]probe.Health
	now  time.Time
	reports
	groupState
}

// decide returns the actions and alarms for a group. It is pure.
func decide(s *topology.State, g topology.Group, o view) ([]action, []Alarm) {
	if s.Sites.Successor != nil || successorIn(s, g, o.seen) != nil {
		return nil, nil
	}
	d := &decision{s: s, g: g, o: o, master: o.seen[g.Master], recorded: g.Servers[indexOf(g, g.Master)]}
	// These checks apply in every phase.
	d.bound()
	d.identify()
	d.reportHeld()
	d.diverged()
	d.protect()
	d.unpersisted()
	switch j := o.poll.Judge(g.Master, o.masters, probe.PatienceOf(s.Settings)); d.phase(j) {
	case phasePromoting:
		d.promote(action{step: stepPromote, addr: g.Promotion.To})
	case phaseAbandoned:
		d.promote(action{step: stepTakeOver})
	case phaseRestarted: // nodes do not use the new process until it is recorded (SAFETY F4)
		d.add(action{step: stepRecover, addr: g.Master})
		if o.waiting.runID == d.master.RunID {
			d.raise(o.waiting.alarm)
		}
	case phaseDown:
		d.down(j)
	case phaseServing:
		if len(j.Suspect) > 0 {
			d.raise(Alarm{Code: "observer-suspect", Server: g.Master, Text: fmt.Sprintf("its master %s is unreachable, but failover has not started: %s", g.Master, j),
				Advice: "check the network of these nodes"})
		}
		d.relieve()
		d.paceSyncs()
		d.maintainRoles()
	}
	d.reportFailing()
	if slices.ContainsFunc(d.alarms, func(a Alarm) bool { return a.Code == "replica-differs" || a.Code == "sync-failing" }) {
		d.add(action{step: stepReread}) // probes rarely read settings, so these may have been changed long ago
	}
	return d.actions, d.alarms
}

// decision is the working state of decide.
type decision struct {
	s        *topology.State
	g        topology.Group
	o        view
	master   probe.Health
	recorded topology.Server
	actions  []action
	alarms   []Alarm
}

// add plans an action. A role change is tied to the server's run ID and promotion epoch, so that a restart or promotion resets its
// retry delay.
func (d *decision) add(a action) {
	if a.epoch = d.g.Epoch; a.key().step == stepFollow {
		a.input = process{runID: d.o.seen[a.addr].RunID, promoted: d.g.Promoted}
	}
	d.actions = append(d.actions, a)
}

// promote plans a step of a promotion, and reports why the previous attempt failed.
func (d *decision) promote(a action) {
	d.add(a)
	if d.o.failure != "" {
		d.raise(Alarm{Code: "failover-failed", Text: d.o.failure})
	}
}

// down handles a master that a majority of the voters cannot reach.
func (d *decision) down(j probe.Judgment) {
	p := readiness(d.s, d.g, d.o)
	if !p.Possible {
		d.raise(d.offerPromotion("if it is permanently lost", Alarm{Code: "failover-blocked", Server: d.g.Master, Advice: "restore the master",
			Text: fmt.Sprintf("its master %s is down, but automatic failover is blocked: %s", d.g.Master, p.Why)}))
		return
	}
	d.promote(action{step: stepBegin, kind: topology.PromotionFailover, addr: p.Candidate,
		reason: fmt.Sprintf("%d of %d voters cannot reach the master", j.Say, d.o.poll.Voters)})
}
