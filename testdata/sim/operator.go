package sim

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"time"

	"codis/admin"
	"codis/raftstore"
	"codis/raftstore/topology"
	"codis/router/resp"
)

const (
	operatorName = "operator"
	// selfHealing is how long the cluster gets before the operator intervenes, and convergence how long it gets in all.
	selfHealing, convergence = 90 * time.Second, 6 * time.Minute
)

// operations are the operator's actions. A refusal is not a violation.
var operations = map[string]func(w *world, r *rand.Rand){
	"switchover": func(w *world, r *rand.Rand) {
		g := locked(w, func() topology.Group { return w.pickGroup(r) })
		w.run(nil, "CODIS.GROUP PROMOTE %d %s", g.ID, pickReplica(r, g.Local()))
	},
	"migrate": func(w *world, r *rand.Rand) {
		first := r.IntN(4) * 256
		w.run(nil, "CODIS.MIGRATE %d %d %d", first, first+255, w.current().Slots[first].Group%len(w.current().Groups)+1)
	},
	"cancel": func(w *world, _ *rand.Rand) {
		for id, job := range w.current().Jobs {
			if !job.State.Finished() {
				w.run(nil, "CODIS.JOB %d CANCEL", id)
			}
		}
	},
	"scale": func(w *world, r *rand.Rand) {
		w.run(nil, "CODIS.SCALE GROUPS %d REPLICAS %d", 1+r.IntN(3), max(w.Durability, r.IntN(3)))
	},
	"restart":  func(w *world, _ *rand.Rand) { w.run(nil, "CODIS.SERVER RESTART") },
	"transfer": func(w *world, r *rand.Rand) { w.run(nil, "CODIS.NODE TRANSFER n%d", 1+r.IntN(w.Machines+w.Standby)) },
	"rotate":   func(w *world, r *rand.Rand) { w.run(nil, "CODIS.SECRET ROTATE %s", pick(r, "cluster", "servers")) },
	"remove": func(w *world, r *rand.Rand) { // a node that is down, or a healthy one
		if s := w.current(); s.Voters() > 2 && len(s.Nodes) == w.Machines+w.Standby {
			w.follow(nil, [][]string{{"CODIS.NODE", "REMOVE", fmt.Sprint("n", 1+r.IntN(w.Machines+w.Standby)), "FORCE"}})
		}
	},
	"drain": func(w *world, r *rand.Rand) {
		id := 1 + r.IntN(w.Machines)
		w.run(nil, "CODIS.NODE DRAIN n%d", id)
		time.Sleep(10 * time.Second)
		w.run(nil, "CODIS.NODE UNDRAIN n%d", id)
	},
	"promote-site": func(w *world, _ *rand.Rand) { w.run(nil, "CODIS.SITE PROMOTE %s", w.current().Sites.Standby) },
	"take-over": func(w *world, _ *rand.Rand) {
		site := w.current().Sites.Standby
		if at := slices.IndexFunc(w.machines[:w.Machines+w.Standby], func(m *machine) bool { return m.site == site }); at >= 0 {
			w.run(w.machines[at], "CODIS.SITE PROMOTE %s FORCE", site)
		}
	},
	"remedy": func(w *world, r *rand.Rand) {
		m := pick(r, w.machines[:w.Machines+w.Standby]...)
		if suggested := w.suggestions(m, false); suggested != nil {
			w.follow(m, pick(r, suggested...))
		}
	},
}

func (w *world) pickGroup(r *rand.Rand) topology.Group {
	return w.state.Groups[pick(r, slices.Sorted(maps.Keys(w.state.Groups))...)]
}

// pickReplica returns the master if there is no replica.
func pickReplica(r *rand.Rand, g topology.Group) string {
	replicas := slices.DeleteFunc(slices.Clone(g.Servers), func(v topology.Server) bool { return v.Addr == g.Master })
	if len(replicas) == 0 {
		return g.Master
	}
	return pick(r, replicas...).Addr
}

func (w *world) run(at *machine, format string, args ...any) {
	_ = w.command(at, strings.Fields(fmt.Sprintf(format, args...))...) // it is in the timeline
}

// command runs an admin command on a machine, or on any ready one if at is nil, and adds it to the timeline.
func (w *world) command(at *machine, args ...string) error {
	w.note("operator: %s", strings.Join(args, " "))
	_, err := w.call(at, args...)
	if err != nil {
		w.note("operator: %s: %v", strings.Join(args, " "), err)
	}
	return err
}

func (w *world) call(at *machine, args ...string) (resp.Reply, error) {
	x := locked(w, func() *proxy {
		if at != nil {
			return at.proxy()
		}
		for _, m := range append([]*machine{w.leader}, w.machines...) {
			if m != nil && m.proxy() != nil && m.proxy().UsersConfirmed() && m.proxy().cfg.State().ClusterID == w.state.ClusterID {
				return m.proxy()
			}
		}
		return nil
	})
	if x == nil || !x.process.Running() {
		return resp.Reply{}, errors.New("no node is reachable")
	}
	ctx, cancel := context.WithTimeout(x.ctx, time.Minute)
	defer cancel()
	request := make([][]byte, len(args))
	for i, arg := range args {
		request[i] = []byte(arg)
	}
	reply, _, err := resp.ParseReply(x.admin.ServeRESP(ctx, operatorName, request))
	return reply, errors.Join(err, reply.Err())
}

func (w *world) overview(at *machine) (o admin.Overview, err error) {
	reply, err := w.call(at, "CODIS.JSON", "CODIS.INFO")
	return o, errors.Join(err, json.Unmarshal(reply.Str, &o))
}

// advice matches a command in the text of a history entry.
var advice = regexp.MustCompile(`CODIS\.(GROUP|FSCK|JOB|NODE|SERVER|SITE)( [A-Z]+\b| \d+\b| \S+:\d+\b| n\d+\b| east| west)+`)

// suggestions returns the remedies of a node's problems, and the commands in its recent history. Each is a list of commands. With
// first, it returns only the preferred remedy of each problem.
func (w *world) suggestions(at *machine, first bool) (list [][][]string) {
	o, _ := w.overview(at)
	for _, warning := range o.Warnings {
		if warning.Remedy == nil || first && warning.Level == "notice" {
			continue
		}
		options := [][][]string{warning.Remedy.Commands}
		for _, alternative := range warning.Remedy.Alternatives {
			options = append(options, alternative.Commands)
		}
		if options = slices.DeleteFunc(options, func(commands [][]string) bool { return commands == nil }); first {
			options = options[:min(1, len(options))]
		}
		list = append(list, options...)
	}
	for _, change := range o.Recent {
		if command := advice.FindString(change.What); command != "" && !first && time.Since(time.UnixMilli(change.At)) < recovery {
			list = append(list, [][]string{strings.Fields(command)})
		}
	}
	return list
}

// follow runs a remedy. Some declare a machine or a group lost, which the operator then cannot blame on the cluster.
func (w *world) follow(at *machine, commands [][]string) {
	for _, args := range commands {
		if err := w.command(at, args...); err == nil && len(args) > 1 && slices.Contains([]string{"RECREATE", "REMOVE", "SKIP-STANDBY"}, args[1]) {
			w.do(func() {
				for _, v := range w.ledger.writes {
					v.durable, v.excused = false, v.excused || args[1] == "RECREATE"
				}
			})
		}
	}
}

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
	for i, m := range w.machines[:w.Machines+w.Standby] {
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

// repair does what the errors of nodes, and the manual, ask of the operator besides running a remedy.
func (w *world) repair() {
	s := w.current()
	for _, m := range w.machines[:w.Machines+w.Standby] {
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
			if secret := s.Rotations.Cluster; secret.Step == topology.RotationDone && m.secret != secret.New && (x == nil || !x.UsersConfirmed()) {
				w.note("operator: gives %s the new cluster secret, and restarts it", m.name)
				m.secret = secret.New
				m.killNode()
			}
		})
	}
	for addr, attach := range w.attachments {
		if _, _, attached := s.FindServer(addr); !attached {
			w.run(nil, "%s FORCE", attach)
		}
	}
}

// quorumLost reports whether too few voters still have their directory.
func (w *world) quorumLost() bool {
	s, left := w.current(), 0
	for _, m := range w.machines[:w.Machines+w.Standby] {
		if x, n := locked(w, m.proxy), s.Nodes[m.id]; x != nil && n.Voter && x.cfg.State().Nodes[m.id].Incarnation == n.Incarnation {
			left++
		}
	}
	return 2*left <= s.Voters()
}

// recoverQuorum follows recovery.md: it stops all nodes, recovers the one with the newest log, and resets the others.
func (w *world) recoverQuorum() {
	for _, m := range w.machines[:w.Machines+w.Standby] {
		release := locked(w, func() func() { m.killNode(); return m.hold() })
		defer w.do(release)
	}
	time.Sleep(10 * time.Second)
	var newest *raftstore.Recovery
	defer w.do(func() { // after the directories are closed
		for _, m := range w.machines[:w.Machines+w.Standby] {
			if newest != nil && m.id != newest.NodeID {
				m.reset()
			}
		}
	})
	for _, m := range w.machines[:w.Machines+w.Standby] {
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
