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

// guardUser is the ACL user with which replicas log in to their master. It exists in
// the running process of the master and nowhere else. A master that has restarted
// does not know it and refuses its replicas. So they keep what they have, until it
// is known what the new process has. A replica drops its data when a copy arrives,
// not when it is refused. And changing its credentials with CONFIG SET does not
// break a link that is up.
//
// The password is in the memory of the leader and of the replicas. It is never
// replicated or logged, and masters get a hash. A new leader makes another one.
const guardUser = "codis-replica"

const (
	// guardEvery is how often the user's password changes. It also changes after CONFIG REWRITE or ACL SAVE on the master,
	// because a new process would accept the saved password.
	guardEvery = time.Minute
	// guardLinkTimeout is how long a replica may have no link before both sides are given
	// the password again: someone may have removed it.
	guardLinkTimeout = 3 * time.Second
)

// process is a master's process since its last promotion. An earlier password may be
// in its file, since care and promotions have that file rewritten.
type process struct {
	addr, runID string
	promoted    uint64
}

func masterProcess(g topology.Group) process {
	return process{addr: g.Master, runID: g.Servers[indexOf(g, g.Master)].RunID, promoted: g.Promoted}
}

// guard is what this leader has done to make a group's replicas follow a process,
// not an address. It is a value; its maps are never modified.
type guard struct {
	process
	// password is that of guardUser. It is random, and besides this leader only the
	// replicas know it.
	password string
	// known says that the process has the password.
	known bool
	// closed means that the password was removed from the process again; see closeGuard.
	closed bool
	// due is when the password has to change.
	due time.Time
	// written counts how often the password may have been written into the master's
	// file.
	written int
	// given has the credentials of each replica, by address.
	given map[string]given
	// refused is why the process does not accept the user; nil when there is no known
	// reason. If it is set, the replicas get the credentials of the group.
	refused error
}

// given is the credentials that a replica has got.
type given struct {
	runID, password string
	at              time.Time
	// refused is why it could not get them.
	refused error
}

func newGuard(p process) guard {
	return guard{process: p, password: newPassword()}
}

// newPassword returns 128 random bits in hexadecimal.
func newPassword() string {
	var bits [16]byte
	rand.Read(bits[:]) // never fails, see crypto/rand
	return hex.EncodeToString(bits[:])
}

// hashOf returns the hash of a password as ACL SETUSER takes it. So the password
// appears in no error and no log.
func hashOf(password string) string {
	sum := sha256.Sum256([]byte(password))
	return "#" + hex.EncodeToString(sum[:])
}

// login returns the credentials for replicas. plain are the group's own.
func (gd guard) login(plain topology.Credentials) topology.Credentials {
	if gd.password == "" || gd.refused != nil {
		return plain
	}
	return topology.Credentials{User: guardUser, Password: gd.password}
}

// renew says whether a new password is due. A refusal is tried again then, too.
func (gd guard) renew(now time.Time) bool { return !now.Before(gd.due) }

// outdated returns the replicas that still have to get their credentials, as far
// as they answer. Servers that say that they are masters are left to care.
func (gd guard) outdated(g topology.Group, o view) []probe.Health {
	want := gd.login(topology.Credentials{}).Password
	var list []probe.Health
	for _, server := range g.Servers {
		h, t := o.seen[server.Addr], gd.given[server.Addr]
		if server.Addr == g.Master || h.RunID == "" || h.Role != redis.RoleReplica || h.State != probe.StateUp && h.State != probe.StateSyncing {
			continue
		}
		lost := want != "" && !h.LinkUp && h.At.After(t.at) && (gd.closed || o.now.Sub(t.at) > guardLinkTimeout)
		if t.runID != h.RunID || t.password != want || lost {
			list = append(list, h)
		}
	}
	return list
}

// whyNot returns why replicas of a group follow an address; empty when there is no
// known reason.
func (gd guard) whyNot(g topology.Group) string {
	if gd.refused != nil {
		return gd.refused.Error()
	}
	for _, server := range g.Servers {
		if t := gd.given[server.Addr]; t.refused != nil {
			return t.refused.Error()
		}
	}
	return ""
}

// guarded makes the group's replicas follow the process that is its master.
func (d *decision) guarded() {
	if len(d.g.Servers) < 2 || d.recorded.RunID == "" {
		return
	}
	d.add(action{step: stepGuard, addr: d.g.Master})
	if d.o.unguarded != "" {
		d.raise(Alarm{Code: "restart-unguarded", Notice: true, Advice: "see the restart-guard setting for the requirements",
			Text: "its replicas are not protected from synchronizing with a master that restarts empty: " + d.o.unguarded})
	}
}

// keepGuard makes sure that a group's replicas log in with credentials that only the
// recorded process of their master knows. With the setting restart-guard off, they
// get the group's credentials. As long as there is nothing to change, it contacts no
// server.
func (r *run) keepGuard(ctx context.Context, a action) error {
	s := r.c.store.State()
	g, ok := s.Groups[a.group]
	if !ok || g.Epoch != a.epoch || g.Promotion != nil {
		return nil
	}
	gd := r.guardOf(s, g)
	o := view{seen: r.c.cfg.Watcher.Snapshot(), now: time.Now()}
	on := s.Settings.Bool("restart-guard")
	renew := on && gd.renew(o.now)
	// The first round keeps the new password and only drops older ones. Replicas are logging in with it right after a
	// promotion, and writes under durability-replicas wait for them.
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
		// This is needed even if a replica has only lost its link: someone may have
		// removed the user.
		if err := r.allow(ctx, s, g, &gd, keepOthers); err != nil {
			return err
		}
	}
	r.giveLogins(ctx, s, g, &gd, list)
	if renew {
		gd.due = o.now.Add(guardEvery)
		if gd.refused == nil {
			if err := r.allow(ctx, s, g, &gd, dropOthers); err != nil {
				return err // it stays due
			}
		}
	}
	r.putGuard(g, gd)
	return nil
}

// closeGuard removes the password from the master while no replica needs it, if a reconnection without the leader's check
// could wipe a replica: when the master has no persistence and could restart from a rewritten config file, or when a
// replica may be unable to load the master's data. Established links stay up.
func (r *run) closeGuard(ctx context.Context, s *topology.State, g topology.Group, gd guard) error {
	seen := r.c.cfg.Watcher.Snapshot()
	master := seen[g.Master]
	risky := master.Durable == redis.DurableNo && !master.NoConfigFile
	for _, server := range g.Servers {
		h := seen[server.Addr]
		if server.Addr == g.Master || !h.State.Alive() {
			continue
		}
		r.mu.Lock()
		held := r.rejoins[h.Addr].held(g, h.RunID)
		r.mu.Unlock()
		if !held && !(h.LinkUp && h.Follows == g.Master && h.At.After(gd.given[h.Addr].at)) {
			return nil
		}
		risky = risky || h.Product != master.Product || h.OlderThan(master.Capabilities)
	}
	if !risky || !gd.known || gd.closed || gd.refused != nil {
		return nil
	}
	c, err := redis.Dial(ctx, redis.TargetFor(s, g.ID, g.Master))
	if err != nil {
		return err
	}
	defer c.Close()
	if _, err := c.Do(ctx, "ACL", "SETUSER", guardUser, "resetpass"); err != nil {
		return redis.Explain(g.Master, err)
	}
	gd.closed = true
	r.putGuard(g, gd)
	return nil
}

// commandStats is the query for countSaves.
var commandStats = []string{"INFO", "commandstats"}

// saveCount is how often a process has run the commands that write its users to a file.
type saveCount struct {
	runID string
	calls int64
}

// countSaves records the count in a master's reply to commandStats, and reports whether it has changed.
func (r *run) countSaves(g topology.Group, stats resp.Reply) (changed bool) {
	now, info := saveCount{runID: masterProcess(g).runID}, resp.ParseInfo(stats.Text())
	for _, name := range []string{"config|rewrite", "acl|save", "config"} { // Redis 6 does not count subcommands
		var calls int64
		_, _ = fmt.Sscanf(info["cmdstat_"+name], "calls=%d", &calls) // a command that never ran is absent
		now.calls += calls
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	before := r.saves[g.ID]
	r.saves[g.ID] = now
	return before.runID == now.runID && before.calls != now.calls
}

// guardOf returns what has been done for a group's present master.
func (r *run) guardOf(s *topology.State, g topology.Group) guard {
	r.mu.Lock()
	defer r.mu.Unlock()
	gd, ok := r.guards[g.ID]
	switch on := s.Settings.Bool("restart-guard"); {
	case on && (!ok || gd.process != masterProcess(g) || gd.password == ""):
		gd = newGuard(masterProcess(g))
	case !on && (!ok || gd.password != ""):
		gd = guard{}
	default:
		return gd
	}
	r.guards[g.ID] = gd
	return gd
}

// putGuard stores what was done, unless the group has another master by now.
func (r *run) putGuard(g topology.Group, gd guard) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch now := r.guards[g.ID]; {
	case now.process != gd.process:
		return
	case now.written != gd.written:
		gd.due, gd.written = time.Time{}, now.written
	}
	r.guards[g.ID] = gd
}

// renewGuard makes a group's password change soon, because it was written into a
// file.
func (r *run) renewGuard(group int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if gd, ok := r.guards[group]; ok {
		gd.due = time.Time{}
		gd.written++
		r.guards[group] = gd
	}
}

// login returns the credentials for a server that is to follow a group's master. If
// the master does not answer, it gets the password later, and refuses its
// replicas until then.
func (r *run) login(ctx context.Context, s *topology.State, g topology.Group) topology.Credentials {
	plain := redis.TargetFor(s, g.ID, g.Master).Auth
	if !s.Settings.Bool("restart-guard") || masterProcess(g).runID == "" {
		return plain
	}
	gd := r.guardOf(s, g)
	if (!gd.known || gd.closed) && gd.refused == nil {
		if err := r.allow(ctx, s, g, &gd, keepOthers); err != nil {
			r.c.log.Warn("cannot create the restart-guard user on the master", "group", g.ID, "server", g.Master, "error", err)
		}
		r.putGuard(g, gd)
	}
	return gd.login(plain)
}

// passwords says what happens to the earlier passwords of the user.
type passwords string

const (
	keepOthers passwords = "on" // which changes nothing
	dropOthers passwords = "resetpass"
)

// allow makes the user in the process that is recorded as the master, and in no
// other. It is no error if the process does not permit that.
func (r *run) allow(ctx context.Context, s *topology.State, g topology.Group, gd *guard, others passwords) error {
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
	if !gd.known {
		if stats, err := c.Do(ctx, commandStats...); err == nil {
			r.countSaves(g, stats) // earlier files cannot have this password
		}
	}
	// SYNC is how Valkey asks for the copy on a second connection (dual-channel-replication-enabled).
	_, err = c.Do(ctx, "ACL", "SETUSER", guardUser, "on", string(others), hashOf(gd.password), "+psync", "+sync", "+replconf", "+ping")
	if err != nil {
		err = redis.Explain(g.Master, err)
		if errors.Is(err, redis.ErrPermission) || errors.Is(err, redis.ErrCommand) {
			gd.refused, err = err, nil
		}
		return err
	}
	gd.known, gd.closed = true, false
	return nil
}

// giveLogins gives replicas their credentials, all at the same time. A replica that
// does not answer gets them when it does.
func (r *run) giveLogins(ctx context.Context, s *topology.State, g topology.Group, gd *guard, list []probe.Health) {
	plain := redis.TargetFor(s, g.ID, g.Master).Auth
	login := gd.login(plain)
	var mu sync.Mutex // guards all
	all := maps.Clone(gd.given)
	if all == nil {
		all = map[string]given{}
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
	gd.given = all
}

// giveLogin gives one replica its credentials. If the replica has a link, the link stays
// up. The credentials are written into the replica's file only when the user
// changes. The password in the file is soon out of date, but it still does its job:
// a master that has restarted refuses that user.
func giveLogin(ctx context.Context, t redis.Target, login, plain topology.Credentials) (given, error) {
	c, err := redis.Dial(ctx, t)
	if err != nil {
		return given{}, err
	}
	defer c.Close()
	runID, err := redis.AskRunID(ctx, c)
	if err != nil {
		return given{}, err
	}
	now := given{runID: runID, password: login.Password, at: time.Now()}
	user, err := c.Do(ctx, "CONFIG", "GET", "masteruser")
	if se := (*resp.ServerError)(nil); errors.As(err, &se) {
		now.refused = redis.Explain(t.Addr, err)
		return now, nil
	}
	if err != nil {
		return given{}, redis.Explain(t.Addr, err)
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

// Release gives a server that has left its group the group's own credentials, if it
// had followed a process. With them it can follow its master at any time.
func Release(ctx context.Context, server redis.Target) error {
	t, err := giveLogin(ctx, server, server.Auth, server.Auth)
	if err != nil {
		return err
	}
	return t.refused
}
