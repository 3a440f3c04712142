package failover

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"codis/migrate/probe"
	"codis/migrate/tasks"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// reliefEvery is the minimum interval between two attempts to replace a group's unfit master, each of which pauses its clients.
// urgentReliefEvery replaces it for a master that rejects all writes.
const (
	reliefEvery       = 30 * time.Second
	urgentReliefEvery = 3 * time.Second
)

// Relief describes how a group can replace an unfit master.
type Relief struct {
	// Candidate is a replica that can take over without loss. If it is empty, Why is the reason.
	Candidate string
	// Automatic reports that the leader switches over without an operator. If it does not, Why is the reason.
	Automatic bool
	Why       string
}

// ReliefOf returns the switchover that would help a group whose master is unfit. It is pure.
func ReliefOf(s *topology.State, g topology.Group, seen map[string]probe.Health, now time.Time) Relief {
	master, rule := seen[g.Master], criteriaFor(s, g, seen, outage{now: now})
	rule.origin = nil // a switchover must be lossless
	members := membersOf(g.Local(), seen)
	for i, m := range members {
		if m.err == nil && m.addr != g.Master {
			members[i].err = checkRelief(master, seen[m.addr], now)
		}
	}
	rule.durability = 0 // the candidate receives all of the master's writes first
	best, found := choose(g, members, rule)
	switch mode := s.Settings.Text("auto-switchover"); {
	case !found:
		return Relief{Why: "no replica can take over: " + best.String()}
	case !s.Settings.Bool("failover"):
		return Relief{Candidate: best.addr, Why: "the failover setting is no"}
	case mode == "no" || mode == "managed" && !s.Fleet.Manages(g.ID):
		return Relief{Candidate: best.addr, Why: "the auto-switchover setting is " + mode}
	}
	return Relief{Candidate: best.addr, Automatic: true}
}

// checkRelief returns an error unless a replica would be a better master than an unfit one.
//
// A replica on probation takes over only from a master that rejects all writes.
func checkRelief(master, replica probe.Health, now time.Time) error {
	if master.CannotPersist { // a slow master is better than one that rejects all writes
		replica.Troubles = slices.DeleteFunc(slices.Clone(replica.Troubles), func(t probe.Trouble) bool {
			return t.Code == probe.TroubleDiskSlow || t.Code == probe.TroubleStalls || t.Code == probe.TroubleCrashes || t.Code == probe.TroubleSave
		})
	}
	switch why := replica.Unfit(); {
	case why != "":
		return errors.New(why)
	case replica.OnProbation(now) && !master.CannotPersist:
		return errors.New("it was unfit itself a short time ago")
	case !replica.LinkUp || replica.LagBytes > maxSwitchoverLag:
		return errors.New("it is not in sync")
	}
	return checkClocks(master.Skew, replica.Skew)
}

// checkClocks returns an error if a candidate would expire keys at another time than clients expect. Both arguments are relative to the
// cluster's common clock. Expiry times are absolute, so a candidate that is ahead of its master deletes keys early even if its clock is right.
func checkClocks(master, candidate time.Duration) error {
	const effect = "so keys would expire at the wrong time; synchronize the clocks"
	switch ahead := candidate - master; {
	case ahead.Abs() > probe.MaxSkew && candidate.Abs() > probe.MaxSkew:
		return fmt.Errorf("its clock is %s compared to its master's, %s", probe.SkewText(ahead), effect)
	case ahead > probe.MaxSkew:
		return fmt.Errorf("its master's clock is %s, %s", probe.SkewText(-ahead), effect)
	}
	return nil
}

// checkClocksOf is checkClocks for servers that have just been queried, since a clock may have jumped after the last probe.
func checkClocksOf(master, candidate member, probed probe.Health) error {
	if master.clock == nil || candidate.clock == nil {
		return nil
	}
	return checkClocks(probed.Skew, probed.Skew+*candidate.clock-*master.clock)
}

// onlyStalled reports whether a master that the voters consider down still works between long stalls. Such a master is worth waiting
// for: a probe can be delayed by two slow calls of fsync, but its reply then identifies the disk as the cause, and the leader can
// replace the master with a lossless switchover instead of a failover.
func (d *decision) onlyStalled() bool {
	m, patience := d.master, probe.PatienceOf(d.s.Settings)
	if m.Failures > 0 && m.Contact != probe.ContactAccepted {
		return false
	}
	silence := d.o.now.Sub(m.AliveAt)
	return m.RTT > patience.Down && silence < patience.Down || // the votes predate its reply
		m.Failures > 0 && silence < 2*patience.Busy && fedSince(d.g, d.o.seen, m.AliveAt.Add(patience.Down)) != ""
}

// relieve plans a switchover away from an unfit master.
func (d *decision) relieve() {
	why, every := d.master.Unfit(), reliefEvery
	if d.master.CannotPersist {
		every = urgentReliefEvery
	}
	if why == "" || d.master.RunID != d.recorded.RunID || !d.master.State.Alive() && d.master.Contact != probe.ContactAccepted ||
		d.master.State == probe.StateBusy || d.o.now.Sub(d.o.relievedAt) < every {
		return
	}
	if r := ReliefOf(d.s, d.g, d.o.seen, d.o.now); r.Automatic {
		d.add(action{step: stepRelieve, input: stepRelieve, kind: topology.PromotionSwitchover, addr: r.Candidate, reason: "the master is unfit: " + why})
	}
}

// relieveMaster is switchOver without a query of the master, which may be stalled until its clients are paused.
func (r *reconciler) relieveMaster(ctx context.Context, a action) error {
	s := r.c.store.State()
	g := s.Groups[r.group]
	if g.Epoch != a.epoch {
		return tasks.ErrStale
	}
	limit, cancel := context.WithTimeout(ctx, barrierLimit(s))
	defer cancel()
	err := r.awaitNodes(limit, s)
	if err == nil {
		err = r.checkPromotion(limit, s, g, Step{Addr: a.addr})
	}
	if err == nil {
		err = r.begin(ctx, a)
	}
	if !errors.Is(err, tasks.ErrStale) {
		r.update(func(st *groupState) { st.relievedAt = time.Now() })
	}
	return err
}

// patience returns how long a switchover waits for its old master to reply. One with a slow disk may have two writes to finish.
//
// With fsyncs of 8 seconds, a switchover takes about 15 seconds, or 25 to 40 with appendfsync always.
func (t *promoting) patience() time.Duration {
	if t.Kind != topology.PromotionSwitchover || t.run.c.cfg.Watcher.Snapshot()[t.From].Unfit() == "" {
		return 0
	}
	return 2 * t.s.Settings.Duration("busy-after")
}

// awaitOldMaster waits while the old master accepts connections but does not reply.
func (t *promoting) awaitOldMaster(ctx context.Context, patience time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	for ctx.Err() == nil {
		began := time.Now()
		err := queryMember(ctx, t.target(t.From)).err
		if time.Since(began) < t.run.c.cfg.StepTimeout/8 || errors.As(err, new(*resp.DialError)) {
			return
		}
		t.closeEarly()
	}
}
