package failover

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"codis/migrate/probe"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// guardUser is the ACL user with which replicas authenticate to their master. It exists only in the master's running process, so a
// restarted master rejects its replicas, and they keep their data until the copies have been compared. This relies on two
// properties of Redis: a replica discards its data only when a snapshot arrives, and changing its credentials does not break an
// established link.
//
// The password is kept in the memory of the leader and the replicas. It is never replicated or logged, and masters receive only its
// hash. Each leader generates a new one.
const guardUser = "codis-replica"

const (
	// guardEvery is how often the user's password changes. It also changes after CONFIG REWRITE or ACL SAVE on the master,
	// because a new process would accept the saved password.
	guardEvery = time.Minute
	// guardLinkTimeout is how long a replica's link may be down before the password is set again on both sides, in case it was
	// removed.
	guardLinkTimeout = 3 * time.Second
)

// process identifies a server process during one promotion epoch. Each promotion needs a new guard password, because it rewrites
// config files and so may save the old password to disk.
type process struct {
	addr, runID string
	promoted    uint64
}

func masterProcess(g topology.Group) process {
	return process{addr: g.Master, runID: g.Servers[indexOf(g, g.Master)].RunID, promoted: g.Promoted}
}

// guard is the state of a group's restart guard, which binds replicas to the master's process instead of its address. It is copied
// by value, and its map is never modified.
type guard struct {
	process
	// password is the random password of guardUser.
	password string
	// installed reports whether the password has been set on the master.
	installed bool
	// closed reports whether the password has been removed from the master again; see closeGuard.
	closed bool
	// due is the time of the next password rotation.
	due time.Time
	// written counts how often the password may have been saved in the master's config file.
	written int
	// logins holds the credentials that were set on each replica, by address.
	logins map[string]replicaLogin
	// refused is the error with which the master rejected the ACL user, if any. Replicas then use the group's own credentials.
	refused error
}

// replicaLogin records the credentials that were set on a replica.
type replicaLogin struct {
	runID, password string
	at              time.Time
	// refused is the error with which the replica rejected them, if any.
	refused error
}

func newGuard(p process) guard {
	return guard{process: p, password: newPassword()}
}

// newPassword returns 128 random bits in hexadecimal.
//
// A password derived from the state could be saved in a master's file, and let replicas synchronize with a restarted process.
func newPassword() string {
	var bits [16]byte
	rand.Read(bits[:]) // never fails, see crypto/rand
	return hex.EncodeToString(bits[:])
}

// hashOf returns a password's hash in the syntax of ACL SETUSER, which keeps the password out of errors and logs.
func hashOf(password string) string {
	sum := sha256.Sum256([]byte(password))
	return "#" + hex.EncodeToString(sum[:])
}

// login returns the credentials for replicas. It falls back to plain, the group's own credentials.
func (gd guard) login(plain topology.Credentials) topology.Credentials {
	if gd.password == "" || gd.refused != nil {
		return plain
	}
	return topology.Credentials{User: guardUser, Password: gd.password}
}

// renew reports whether a rotation is due. A rotation also retries after a refusal.
func (gd guard) renew(now time.Time) bool { return !now.Before(gd.due) }

// outdated returns the reachable local replicas that need their credentials set. Servers that report the master role are left to
// maintainReplica.
func (gd guard) outdated(g topology.Group, o view) []probe.Health {
	want := gd.login(topology.Credentials{}).Password
	var list []probe.Health
	for _, server := range g.Local().Servers {
		h, t := o.seen[server.Addr], gd.logins[server.Addr]
		if server.Addr == g.Master || o.resting(h, o.now) || h.RunID == "" || h.Role != redis.RoleReplica || h.State != probe.StateUp && h.State != probe.StateSyncing {
			continue
		}
		lost := want != "" && !h.LinkUp && h.At.After(t.at) && (gd.closed || o.now.Sub(t.at) > guardLinkTimeout)
		if t.runID != h.RunID || t.password != want || lost {
			list = append(list, h)
		}
	}
	return list
}

// whyNot returns the reason why the restart guard does not protect a group, or "" if no problem is known.
func (gd guard) whyNot(g topology.Group) string {
	if gd.refused != nil {
		return gd.refused.Error()
	}
	for _, server := range g.Servers {
		if t := gd.logins[server.Addr]; t.refused != nil {
			return t.refused.Error()
		}
	}
	return ""
}

// guarded plans the maintenance of the restart guard, and raises a notice if the guard is unavailable.
func (d *decision) guarded() {
	if d.master.At.After(d.o.since) && d.reportUnknownReplicas() {
		d.add(action{step: stepEvict, addr: d.g.Master})
	} else if len(d.g.Servers) > 1 && d.recorded.RunID != "" {
		d.add(action{step: stepGuard, addr: d.g.Master})
	} else {
		return
	}
	if why := d.o.guard.whyNot(d.g); why != "" {
		d.raise(Alarm{Code: "restart-unguarded", Notice: true, Advice: "see the restart-guard setting for the requirements",
			Text: "its replicas are not protected from synchronizing with a master that restarts empty: " + why})
	}
}

// keepGuard ensures that a group's replicas authenticate with credentials that only the recorded master process accepts. If
// restart-guard is off, they get the group's own credentials. It contacts no server unless something must change.
func (r *reconciler) keepGuard(ctx context.Context, a action) error {
	s := r.c.store.State()
	g, ok := s.Groups[r.group]
	if !ok || g.Epoch != a.epoch || g.Promotion != nil {
		return nil
	}
	gd := r.guardOf(s, g)
	o := view{seen: r.c.cfg.Watcher.Snapshot(), now: time.Now(), groupState: r.state()}
	on := s.Settings.Bool("restart-guard")
	renew := on && gd.renew(o.now)
	// The first round keeps the just-generated password and only drops older ones. Right after a promotion, replicas are still
	// logging in with it, and writes wait for those replicas if durability-replicas is set.
	if first := gd.due.IsZero() && gd.written == 0; renew && !first {
		gd.password, gd.refused = newPassword(), nil
	}
	list := slices.DeleteFunc(gd.outdated(g, o), func(h probe.Health) bool { return !h.LinkUp && !r.mayConnect(ctx, s, g, h) })
	ctx, cancel := context.WithTimeout(ctx, 2*r.c.cfg.StepTimeout)
	defer cancel()
	if len(list) == 0 && !renew {
		return r.closeGuard(ctx, s, g, gd)
	}
	if on && gd.refused == nil {
		// Repeat this even if a replica has only lost its link, because the user may have been deleted.
		if err := r.allow(ctx, s, g, &gd, keepOthers); err != nil {
			return err
		}
	}
	r.giveLogins(ctx, s, g, &gd, list)
	if renew {
		gd.due = o.now.Add(guardEvery)
		if gd.refused == nil {
			if err := r.allow(ctx, s, g, &gd, dropOthers); err != nil {
				return err // the rotation remains due
			}
		}
	}
	r.putGuard(gd)
	return nil
}

// closeGuard removes the guard password from the master while no replica needs it, so that none can reconnect without the leader's
// check. It does so only if a reconnection could wipe a replica: the master has no persistence and could restart from a rewritten
// config file, or the replica may be unable to load the master's data. Established links stay up.
//
// The leader's check delays a reconnection by up to guardLinkTimeout, which is why other masters keep the password. The price is that
// one of them restarts with a valid password if it crashes within about two seconds of an external CONFIG REWRITE or ACL SAVE.
func (r *reconciler) closeGuard(ctx context.Context, s *topology.State, g topology.Group, gd guard) error {
	seen := r.c.cfg.Watcher.Snapshot()
	master := seen[g.Master]
	risky := master.Durable == redis.DurableNo && !master.NoConfigFile
	for _, server := range g.Local().Servers {
		h := seen[server.Addr]
		if server.Addr == g.Master || !h.State.Alive() {
			continue
		}
		held := r.server(h.Addr).rejoin.held(g, h.RunID)
		if !held && !(h.LinkUp && h.Follows == g.Master && h.At.After(gd.logins[h.Addr].at)) {
			return nil
		}
		risky = risky || h.Product != master.Product || h.OlderThan(master.Capabilities)
	}
	if !risky || !gd.installed || gd.closed || gd.refused != nil {
		return nil
	}
	c, err := redis.Dial(ctx, redis.TargetFor(s, g.ID, g.Master))
	if err != nil {
		return err
	}
	defer c.Close()
	return r.withdraw(ctx, c, gd)
}

// withdraw removes all of guardUser's passwords from a master, and then sends any other commands.
func (r *reconciler) withdraw(ctx context.Context, master *resp.Client, gd guard, then ...[]string) error {
	replies, err := master.Pipeline(ctx, append([][]string{{"ACL", "SETUSER", guardUser, "resetpass"}}, then...)...)
	if err == nil {
		err = replies[0].Err()
	}
	if err != nil {
		return redis.Explain(master.Addr(), err)
	}
	gd.closed = true
	r.putGuard(gd)
	return nil
}

// commandStats is the query for countSaves.
var commandStats = []string{"INFO", "commandstats"}

// saveCount is the number of times that a process has run a command that writes its ACL users to a file.
type saveCount struct {
	runID string
	calls int64
}

// countSaves records the count in a master's reply to commandStats, and reports whether it has changed.
func (r *reconciler) countSaves(g topology.Group, stats resp.Reply) (changed bool) {
	now, info := saveCount{runID: masterProcess(g).runID}, resp.ParseInfo(stats.Text())
	for _, name := range []string{"config|rewrite", "acl|save", "config"} { // Redis 6 does not count subcommands
		var calls int64
		_, _ = fmt.Sscanf(info["cmdstat_"+name], "calls=%d", &calls) // a command that never ran is absent
		now.calls += calls
	}
	r.update(func(st *groupState) {
		changed, st.saves = st.saves.runID == now.runID && st.saves.calls != now.calls, now
	})
	return changed
}

// guardOf returns the guard for a group's current master process, creating it if necessary.
func (r *reconciler) guardOf(s *topology.State, g topology.Group) guard {
	on := s.Settings.Bool("restart-guard")
	return r.update(func(st *groupState) {
		if on && (st.guard.process != masterProcess(g) || st.guard.password == "") {
			st.guard = newGuard(masterProcess(g))
		} else if !on && st.guard.password != "" {
			st.guard = guard{}
		}
	}).guard
}

// putGuard stores a guard, unless the group's master process has changed in the meantime.
func (r *reconciler) putGuard(gd guard) {
	r.update(func(st *groupState) {
		if st.guard.written != gd.written {
			gd.due, gd.written = time.Time{}, st.guard.written
		}
		if st.guard.process == gd.process {
			st.guard = gd
		}
	})
}

// renewGuard schedules a password rotation because the password may have been written to a file.
func (r *reconciler) renewGuard() {
	r.update(func(st *groupState) { st.guard.due, st.guard.written = time.Time{}, st.guard.written+1 })
}

// login returns the credentials for a new replica of a group's master. If the master is unreachable, it receives the password later
// and rejects its replicas until then.
func (r *reconciler) login(ctx context.Context, s *topology.State, g topology.Group) topology.Credentials {
	plain := redis.TargetFor(s, g.ID, g.Master).Auth
	if !s.Settings.Bool("restart-guard") || masterProcess(g).runID == "" {
		return plain
	}
	gd := r.guardOf(s, g)
	if (!gd.installed || gd.closed) && gd.refused == nil {
		if err := r.allow(ctx, s, g, &gd, keepOthers); err != nil {
			r.c.log.Warn("cannot create the restart-guard user on the master", "group", g.ID, "server", g.Master, "error", err)
		}
		r.putGuard(gd)
	}
	return gd.login(plain)
}

// passwords is the ACL SETUSER rule that keeps or drops the user's earlier passwords.
type passwords string

const (
	keepOthers passwords = "on" // a no-op rule
	dropOthers passwords = "resetpass"
)

// allow creates guardUser on the recorded master process, and never on another process at that address. A missing permission is
// stored in gd.refused instead of being returned.
func (r *reconciler) allow(ctx context.Context, s *topology.State, g topology.Group, gd *guard, others passwords) error {
	c, err := redis.Dial(ctx, redis.TargetFor(s, g.ID, g.Master))
	if err != nil {
		return err
	}
	defer c.Close()
	runID, err := redis.AskRunID(ctx, c)
	if err != nil {
		return err
	}
	if runID != gd.runID {
		return fmt.Errorf("server %s: its run ID differs from that of the recorded master", g.Master)
	}
	if !gd.installed {
		if stats, err := c.Do(ctx, commandStats...); err == nil {
			r.countSaves(g, stats) // files saved before now cannot contain this password
		}
	}
	// Valkey's dual-channel replication sends SYNC on a second connection.
	_, err = c.Do(ctx, "ACL", "SETUSER", guardUser, "on", string(others), hashOf(gd.password), "+psync", "+sync", "+replconf", "+ping")
	if err != nil {
		err = redis.Explain(g.Master, err)
		if errors.Is(err, redis.ErrPermission) || errors.Is(err, redis.ErrCommand) {
			gd.refused, err = err, nil
		}
		return err
	}
	gd.installed, gd.closed = true, false
	return nil
}

// giveLogins sets the credentials on the listed replicas concurrently. An unreachable replica is retried in a later round.
func (r *reconciler) giveLogins(ctx context.Context, s *topology.State, g topology.Group, gd *guard, list []probe.Health) {
	plain := redis.TargetFor(s, g.ID, g.Master).Auth
	login := gd.login(plain)
	var mu sync.Mutex // guards the all map
	all := maps.Clone(gd.logins)
	if all == nil {
		all = map[string]replicaLogin{}
	}
	var wg sync.WaitGroup
	for _, h := range list {
		wg.Go(func() {
			t, err := giveLogin(ctx, redis.TargetFor(s, g.ID, h.Addr), login, plain)
			if err != nil {
				r.c.log.Warn("cannot set the restart-guard credentials on a replica", "group", g.ID, "server", h.Addr, "error", err)
				return
			}
			if login == plain {
				t.password = ""
			}
			mu.Lock()
			defer mu.Unlock()
			all[h.Addr] = t
		})
	}
	wg.Wait()
	gd.logins = all
}

// giveLogin sets the credentials on one replica without breaking its link. It rewrites the config file only when the user name
// changes. An outdated password in the file is harmless, because a restarted master rejects that user regardless of the password.
func giveLogin(ctx context.Context, t redis.Target, login, plain topology.Credentials) (replicaLogin, error) {
	c, err := redis.Dial(ctx, t)
	if err != nil {
		return replicaLogin{}, err
	}
	defer c.Close()
	runID, err := redis.AskRunID(ctx, c)
	if err != nil {
		return replicaLogin{}, err
	}
	now := replicaLogin{runID: runID, password: login.Password, at: time.Now()}
	user, err := c.Do(ctx, "CONFIG", "GET", "masteruser")
	if se := (*resp.ServerError)(nil); errors.As(err, &se) {
		now.refused = redis.Explain(t.Addr, err)
		return now, nil
	}
	if err != nil {
		return replicaLogin{}, redis.Explain(t.Addr, err)
	}
	if len(user.Array) != 2 {
		now.refused = &redis.Error{Addr: t.Addr, Kind: redis.ErrVersion, Text: "it does not support masteruser, which requires Redis 6"}
		return now, nil
	}
	was := user.Array[1].Text()
	if login.User != guardUser && was != guardUser {
		return now, nil
	}
	if err := setMasterAuth(ctx, c, login); err != nil {
		now.refused = &redis.Error{Addr: t.Addr, Kind: redis.ErrCommand, Text: err.Error()}
		return now, nil
	}
	if was != login.User {
		_, _ = c.Do(ctx, "CONFIG", "REWRITE") // see BeginFollow
	}
	return now, nil
}

// Release restores the group's own credentials on a server that has left its group, so that it can reconnect to its master without
// the restart guard.
func Release(ctx context.Context, server redis.Target) error {
	t, err := giveLogin(ctx, server, server.Auth, server.Auth)
	if err != nil {
		return err
	}
	return t.refused
}
