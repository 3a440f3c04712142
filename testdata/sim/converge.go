package sim

import (
	"errors"
	"fmt"
	"log/slog"
	"regexp"
	"strings"
	"time"

	"codis/raftstore"
)

// selfHealing is how long the cluster gets before the operator intervenes, and convergence how long it gets in all.
const selfHealing, convergence = 90 * time.Second, 6 * time.Minute

// settled returns an error unless the cluster is healthy and idle, and every node accepts writes.
func (w *world) settled() error {
	o, err := w.overview(nil)
	if err != nil {
		return err
	}
	for _, warning := range o.Warnings {
		if warning.Level != "notice" {
			return fmt.Errorf("%s: %s", warning.Code, warning.Text)
		}
	}
	s := w.current()
	for id, job := range s.Jobs {
		if !job.State.Finished() {
			return fmt.Errorf("job %d is %s: %s", id, job.State, job.Reason)
		}
	}
	if s.Fleet.Task.Running() || s.Rotations.Cluster.Running() || s.Rotations.Servers.Running() {
		return fmt.Errorf("a task or rotation is running: %+v", s.Fleet.Task)
	}
	for i, m := range w.originals {
		x, failure := locked(w, m.proxy), locked(w, func() error { return m.failure })
		if x == nil || x.cfg.State().ClusterID != s.ClusterID {
			return fmt.Errorf("node %s is not in the cluster: %v", m.name, failure)
		}
		for tag := i; tag < tags; tag += w.Machines + w.Standby {
			if _, err := x.do("SET", keyOf(tag, "probe"), "v"); err != nil {
				return fmt.Errorf("node %s cannot write %s: %w", m.name, keyOf(tag, "probe"), err)
			}
		}
	}
	return nil
}

// strayKeys matches the reason of a job whose remedy is part of its text.
var strayKeys = regexp.MustCompile(`^job (\d+) is running: .* CODIS.FSCK REPAIR RESCUE while no job runs`)

// converge waits for the cluster to settle. After selfHealing, the operator follows its advice.
func (w *world) converge() bool {
	stable := func() error {
		err := w.settled()
		if err == nil {
			time.Sleep(3 * time.Second)
			err = w.settled()
		}
		if err != nil {
			w.repair()
			time.Sleep(2 * time.Second)
		}
		return err
	}
	began, err := time.Now(), await(selfHealing, stable)
	for ; err != nil && time.Since(began) < convergence; err = await(recovery, stable) {
		w.note("not settled: %v", err)
		if suggested := w.suggestions(nil, true); suggested != nil {
			w.follow(nil, suggested[0])
		} else if job := strayKeys.FindStringSubmatch(err.Error()); job != nil {
			w.follow(nil, [][]string{{"CODIS.JOB", job[1], "CANCEL"}}) // the model cannot run the rescue itself
		} else if w.quorumLost() {
			w.recoverQuorum()
		} else {
			continue
		}
		w.logMu.Lock()
		w.result.Remedies++
		w.logMu.Unlock()
	}
	if err != nil {
		w.violate("no convergence", "%v", err)
	}
	return err == nil
}

// checkVoters makes each voter the leader in turn, and commits a change through it.
func (w *world) checkVoters() {
	for i, m := range w.originals {
		err := await(recovery, func() error {
			if !w.current().Nodes[m.id].Voter {
				return nil
			}
			if err := w.command(nil, "CODIS.NODE", "TRANSFER", m.id); err != nil {
				return err
			}
			if err := w.command(m, "CODIS.CONFIG", "SET", "hot-key-reads", fmt.Sprint(1000+i)); err != nil {
				return err
			}
			if o, err := w.overview(m); err != nil || string(o.LeaderID) == m.id {
				return err
			}
			return errors.New("it has lost the leadership")
		})
		if err != nil {
			w.violate("voter", "node %s cannot lead: %v", m.name, err)
		}
	}
}

// repair does what the errors of nodes, and the manual, ask of the operator besides running a remedy.
func (w *world) repair() {
	s := w.current()
	for _, m := range w.originals {
		failure, x := locked(w, func() error { return m.failure }), locked(w, m.proxy)
		switch {
		case errors.Is(failure, raftstore.ErrJoinRefused) && advice.MatchString(failure.Error()):
			w.follow(nil, [][]string{strings.Fields(advice.FindString(failure.Error()))})
		case errors.Is(failure, raftstore.ErrRemoved), errors.Is(failure, raftstore.ErrLeftBehind), errors.Is(failure, raftstore.ErrOtherCluster):
			w.do(m.reset)
		case x != nil && x.cfg.State().Epoch > 0 && x.cfg.State().Nodes[m.id].ID == "": // its log says that it was removed
			var release func()
			w.do(func() { m.killNode(); release = m.hold() })
			time.Sleep(5 * time.Second)
			w.do(func() { m.reset(); release() })
		}
		w.do(func() {
			if secret := s.Rotations.Cluster.New; secret != "" && m.secret != secret && (x == nil || !x.UsersConfirmed()) {
				w.note("operator: gives %s the new cluster secret, and restarts it", m.name)
				m.secret = secret
				m.killNode()
			}
		})
	}
	for addr, attach := range w.attachments {
		if _, _, attached := s.FindServer(addr); !attached {
			w.follow(nil, [][]string{strings.Fields(attach + " FORCE")})
		}
	}
}

// quorumLost reports whether too few voters still have their directory.
func (w *world) quorumLost() bool {
	s, left := w.current(), 0
	for _, m := range w.originals {
		if x, n := locked(w, m.proxy), s.Nodes[m.id]; x != nil && n.Voter && x.cfg.State().Nodes[m.id].Incarnation == n.Incarnation {
			left++
		}
	}
	return 2*left <= s.Voters()
}

// recoverQuorum follows recovery.md: it stops all nodes, recovers the one with the newest log, and resets the others.
func (w *world) recoverQuorum() {
	for _, m := range w.originals {
		release := locked(w, func() func() { m.killNode(); return m.hold() })
		defer w.do(release)
	}
	time.Sleep(10 * time.Second)
	var newest *raftstore.Recovery
	defer w.do(func() { // after the directories are closed
		for _, m := range w.originals {
			if newest != nil && m.id != newest.NodeID {
				m.reset()
			}
		}
	})
	for _, m := range w.originals {
		dir, s := locked(w, m.config).Dir, w.current()
		r, err := raftstore.OpenRecovery(raftstore.RecoveryConfig{Dir: dir, Who: operatorName, Logger: slog.New(slog.DiscardHandler), LockTimeout: time.Second})
		if err != nil {
			continue
		}
		defer r.Close()
		if r.Before.ClusterID == s.ClusterID && (newest == nil || r.LastIndex > newest.LastIndex) {
			newest = r
		}
	}
	if newest != nil {
		w.note("operator: codis recover on %s: %v", newest.NodeID, newest.Commit())
	}
}

// reset runs codis node reset, unless the node is just starting.
func (m *machine) reset() {
	if m.closing == nil {
		reset, err := raftstore.PlanReset(m.config().Dir)
		if m.failure = nil; err == nil {
			err = reset.Commit()
		}
		m.w.note("operator: codis node reset on %s: %v", m.name, err)
	}
}
