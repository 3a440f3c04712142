package failover

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"codis/migrate/probe"
	"codis/migrate/redis"
	"codis/raftstore/period"
	"codis/raftstore/topology"
	"codis/router/bytesize"
)

// failingAfter is how long a step may keep failing before that is a problem.
const failingAfter = time.Minute

// failing describes a step that has failed every time since it was first tried.
type failing struct {
	step        step
	since, last time.Time
	err         string
}

// noteOutcome records a step's error, or its success if err is empty.
func (st *groupState) noteOutcome(a action, err string, now time.Time) {
	was, known := st.failing[a.key()]
	if err == "" && !known {
		return
	}
	next := map[key]failing{}
	maps.Copy(next, st.failing)
	if !known || now.Sub(was.last) > failingAfter {
		was.since = now
	}
	if next[a.key()], st.failing = (failing{a.step, was.since, now, err}), next; err == "" {
		delete(next, a.key())
	}
}

// reportFailing raises an alarm for each planned step that keeps failing on a running server. Promotions have their own alarm.
func (d *decision) reportFailing() {
	for _, a := range d.actions {
		if f := d.o.failing[a.key()]; f.last.Sub(f.since) >= failingAfter && d.o.now.Sub(f.last) < failingAfter && a.key() != promotionKey && d.o.seen[a.addr].State == probe.StateUp {
			d.raise(Alarm{Code: "step-failing", Server: a.addr, Text: fmt.Sprintf("the leader keeps failing to %s at %s: %s", steps[f.step].name, a.addr, f.err),
				Advice: "fix that cause, and the leader retries"})
		}
	}
}

// Redis repeats a failed full synchronization immediately, and each costs the master a fork and a snapshot. After maxSyncs, the replica
// gets a wrong password for a while. That lets a transfer that is in progress finish.
const (
	maxSyncs = 3
	// The pause doubles from minSyncPause to maxSyncPause.
	minSyncPause, maxSyncPause = 30 * time.Second, 10 * time.Minute
	// syncedAfter is how long a replication link must stay up for a synchronization to count as successful. If the master's output
	// buffer has overflowed, the link breaks just after the replica has loaded the snapshot.
	syncedAfter = 5 * time.Second
)

// syncSeries is a series of attempts to synchronize one replica.
type syncSeries struct {
	// master is the process that the series concerns, and counted its count of full synchronizations at the last observation.
	master  process
	counted int64
	// attempts is the number so far, and paused the number at the last pause.
	attempts, paused int
	// given holds the conditions at the start of the last pause. If they change, the cause may be fixed, so the pause ends.
	given         syncConditions
	until, linked time.Time
	pause         time.Duration
}

type syncConditions struct {
	limit                     int64  // the master's output buffer limit
	runID                     string // the replica's
	masterUnfit, replicaUnfit bool
}

func conditionsOf(master, replica probe.Health) syncConditions {
	return syncConditions{master.ReplicaOutputLimit, replica.RunID, master.Unfit() != "", replica.Unfit() != ""}
}

func (c syncConditions) mayBeBetter(was syncConditions) bool {
	return was.limit != 0 && (c.limit > was.limit || c.limit == 0) || c.runID != was.runID ||
		was.masterUnfit && !c.masterUnfit || was.replicaUnfit && !c.replicaUnfit
}

// countSyncs attributes the master's full synchronizations to a replica that is the only one to need any.
func (st *groupState) countSyncs(s *topology.State, g topology.Group, seen map[string]probe.Health, now time.Time) {
	master, unlinked := seen[g.Master], 0
	for _, server := range g.Servers {
		if h := seen[server.Addr]; server.Addr != g.Master && h.State.Alive() && !h.LinkUp && !now.Before(st.servers[server.Addr].syncs.until) {
			unlinked++
		}
	}
	for _, server := range g.Servers {
		h, was := seen[server.Addr], st.servers[server.Addr].syncs
		next := was
		switch {
		case server.Addr == g.Master || master.RunID != masterProcess(g).runID || master.Told.IsZero():
			next = syncSeries{}
		case was.master != masterProcess(g) && h.LinkUp, h.LinkUp && !was.linked.IsZero() && now.Sub(was.linked) > syncedAfter:
			next = syncSeries{}
		case was.master != masterProcess(g):
			next = syncSeries{master: masterProcess(g), counted: master.FullSyncs}
		default:
			if fresh := int(master.FullSyncs - was.counted); fresh > 0 && !migrating(s) && (h.Copying || h.Synced.After(now.Add(-2*syncedAfter))) {
				next.attempts, next.linked = next.attempts+max(1, fresh/max(1, unlinked)), time.Time{}
			}
			if next.counted = master.FullSyncs; !h.LinkUp {
				next.linked = time.Time{}
			} else if next.linked.IsZero() {
				next.linked = now
			}
			if conditionsOf(master, h).mayBeBetter(next.given) {
				next.until, next.pause = time.Time{}, 0
			} else {
				next.given.limit = master.ReplicaOutputLimit // it may have been lowered, and raising it again must end the pause
			}
		}
		if next != was {
			st.setServer(server.Addr, func(s *serverState) { s.syncs = next })
		}
	}
}

// resting reports whether a replica must not begin another full synchronization yet.
func (st groupState) resting(h probe.Health, now time.Time) bool {
	return now.Before(st.servers[h.Addr].syncs.until)
}

// paceSyncs reports the replicas whose full synchronizations keep failing, and plans their pauses.
func (d *decision) paceSyncs() {
	for _, server := range d.g.Servers {
		series := d.o.servers[server.Addr].syncs
		if series.attempts <= maxSyncs {
			continue
		}
		if series.attempts > series.paused {
			d.add(action{step: stepPace, addr: server.Addr, input: stepPace})
		}
		d.raise(d.syncAlarm(server.Addr, series))
	}
}

func (d *decision) syncAlarm(addr string, series syncSeries) Alarm {
	a := Alarm{Code: "sync-failing", Server: addr,
		Text: fmt.Sprintf("%d full synchronizations of %s have failed, so they are now %v apart", series.attempts-1, addr, max(series.pause, minSyncPause))}
	limit, managed := d.master.ReplicaOutputLimit, d.s.Fleet.Manages(d.g.ID)
	larger := fmt.Sprintf("%dmb", max(4*limit, 256<<20)>>20)
	overflow := fmt.Sprintf("the writes during a synchronization exceed the master's output buffer limit for replicas, %s", bytesize.Format(limit))
	switch troubles := cmp.Or(d.o.seen[addr].Unfit(), d.master.Unfit()); {
	case managed && d.master.Reported.Overflow:
		a.Advice = "lower the write load, or raise the limit"
		return a.WithEvidence(overflow).WithChoice("if each machine has "+larger+" of memory to spare for each master",
			[]string{"CODIS.SERVER.CONFIG", "SET", "replica-output-buffer-limit", larger})
	case managed || troubles != "" || limit == 0:
		a.Advice = "see the logs of both servers; a restart of the replica ends the delay"
		return a.WithEvidence(troubles)
	}
	a.Advice = fmt.Sprintf(`if the master's log says so, run CONFIG SET client-output-buffer-limit "replica %s 0 0" on the group's servers`, larger)
	return a.WithEvidence("the usual cause is that " + overflow)
}

// pauseSyncs keeps a replica from connecting again. Afterwards keepGuard or connectRemote restores its credentials.
func (r *reconciler) pauseSyncs(ctx context.Context, a action) error {
	ctx, cancel := context.WithTimeout(ctx, r.c.cfg.StepTimeout)
	defer cancel()
	s := r.c.store.State()
	g := s.Groups[r.group]
	if !slices.ContainsFunc(g.Servers, func(v topology.Server) bool { return v.Addr == a.addr }) {
		return nil
	}
	replica, gd := redis.TargetFor(s, g.ID, a.addr), r.guardOf(s, g)
	login, err := giveLogin(ctx, replica, topology.Credentials{User: guardUser, Password: newPassword()}, replica.Auth)
	if err != nil {
		return err
	}
	logins := map[string]replicaLogin{}
	maps.Copy(logins, gd.logins)
	logins[a.addr], gd.logins = login, logins
	r.putGuard(gd)
	seen := r.c.cfg.Watcher.Snapshot()
	r.updateServer(a.addr, func(s *serverState) {
		s.syncs.pause = period.Backoff{Min: minSyncPause, Max: maxSyncPause}.After(s.syncs.pause)
		s.syncs.paused, s.syncs.given, s.syncs.until = s.syncs.attempts, conditionsOf(seen[g.Master], seen[a.addr]), time.Now().Add(s.syncs.pause)
	})
	return nil
}
