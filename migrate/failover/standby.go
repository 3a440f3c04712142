package failover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"codis/migrate/probe"
	"codis/migrate/redis"
	"codis/migrate/tasks"
	"codis/raftstore/period"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// A remote replica is one at another site than its master. It never keeps a valid password for the master: the leader issues one for
// each connection. So the leader decides when a synchronization crosses the link, and the restart guard needs no working link.

const (
	// linkPoll is how often a connecting remote replica is queried.
	linkPoll = 250 * time.Millisecond
	// stallTimeout is how long a remote replica may show no sign of a synchronization before it loses its turn.
	stallTimeout = 10 * time.Second
)

// lock identifies the credentials that stepLock has set on a remote replica.
type lock struct {
	runID   string
	guarded bool
}

// follow plans to make a server a replica of the master.
func (d *decision) follow(addr string, fork *topology.Fork, reason string) {
	a := action{step: stepFollow, addr: addr, fork: fork, reason: reason}
	if d.g.Remote(addr) {
		a.step = stepConnect
	}
	d.add(a)
}

// lock plans to replace the credentials of a connected remote replica.
func (d *decision) lock(h probe.Health) {
	if d.g.Remote(h.Addr) && d.o.servers[h.Addr].lock != (lock{h.RunID, d.s.Settings.Bool("restart-guard")}) {
		d.add(action{step: stepLock, addr: h.Addr})
	}
}

func (r *reconciler) lockReplica(ctx context.Context, a action) error {
	ctx, cancel := context.WithTimeout(ctx, 2*r.c.cfg.StepTimeout)
	defer cancel()
	s := r.c.store.State()
	g := s.Groups[r.group]
	if g.Epoch != a.epoch {
		return tasks.ErrStale
	}
	replica, guarded := redis.TargetFor(s, g.ID, a.addr), s.Settings.Bool("restart-guard")
	login, err := giveLogin(ctx, replica, r.newTicket(s, g).login(replica.Auth), replica.Auth) // the master never receives this password
	if err == nil {
		r.updateServer(a.addr, func(s *serverState) { s.lock = lock{login.runID, guarded} })
	}
	return err
}

// newTicket returns a guard with a password for one connection. Without a restart guard, it has no password.
func (r *reconciler) newTicket(s *topology.State, g topology.Group) guard {
	gd := r.guardOf(s, g)
	if gd.password == "" || gd.refused != nil {
		return guard{}
	}
	return guard{process: gd.process, password: newPassword(), installed: true}
}

// connectRemote is makeFollow for a remote replica. It returns once the link is up, so that full synchronizations take turns.
func (r *reconciler) connectRemote(ctx context.Context, a action) error {
	s := r.c.store.State()
	g := s.Groups[r.group]
	if g.Epoch != a.epoch {
		return tasks.ErrStale
	}
	v := &survey{s: s, g: g}
	v.inspect(ctx, g.Master, a.addr)
	switch c := v.copies[a.addr]; {
	case c.mirrors(v.copies[g.Master]) && c.MasterAddr == g.Master && a.fork == nil:
		return nil // the probe was out of date
	case c.readable() && !v.copyOf(g.Servers[indexOf(g, a.addr)]).Resumes:
		if !r.c.awaitTurn(ctx, a.addr) {
			return tasks.ErrStale
		}
		defer func() { <-r.c.turn }()
		if err := r.yield(ctx, a, c.member); err != nil {
			return err
		}
	}
	ticket := r.newTicket(s, g)
	issue := func() error {
		if ticket.password == "" {
			return nil
		}
		ctx, cancel := context.WithTimeout(ctx, r.c.cfg.StepTimeout)
		defer cancel()
		return r.allow(ctx, s, g, &ticket, keepOthers)
	}
	if err := issue(); err != nil {
		return err
	}
	defer r.revoke(context.WithoutCancel(ctx), s, g, ticket)
	a.login = new(ticket.login(redis.TargetFor(s, g.ID, g.Master).Auth))
	r.updateServer(a.addr, func(s *serverState) { s.lock = lock{} })
	if err := r.makeFollow(ctx, a); err != nil {
		return err
	}
	defer r.c.cfg.Watcher.Look(a.addr)
	return r.awaitLink(ctx, g, a, issue)
}

// awaitTurn waits until no other remote replica is in a full synchronization, including one that this leader has not started. If it
// returns true, the caller must receive from c.turn afterwards.
//
// With restart-guard off, replicas reconnect without the leader, so several can synchronize concurrently, as after a promotion.
func (c *Controller) awaitTurn(ctx context.Context, addr string) bool {
	ctx, cancel := context.WithTimeout(ctx, stallTimeout)
	defer cancel()
	select {
	case c.turn <- struct{}{}:
	case <-ctx.Done():
		return false
	}
	for !c.onlyOneCopying(addr) {
		if period.Sleep(ctx, linkPoll) != nil {
			<-c.turn
			return false
		}
	}
	return true
}

func (c *Controller) onlyOneCopying(addr string) bool {
	seen := c.cfg.Watcher.Snapshot()
	copying := func(addr string) bool { h := seen[addr]; return h.State.Alive() && h.Syncing && h.SyncRead > 0 }
	for _, g := range c.store.State().Groups {
		if slices.ContainsFunc(g.Servers, func(v topology.Server) bool { return g.Remote(v.Addr) && copying(v.Addr) }) {
			return copying(addr)
		}
	}
	return true
}

// awaitLink waits until a replica is connected, or its attempt has failed. It calls issue repeatedly, because a rotation of the
// guard's password also removes the replica's.
func (r *reconciler) awaitLink(ctx context.Context, g topology.Group, a action, issue func() error) error {
	var read int64
	for active := time.Now(); time.Since(active) < stallTimeout; {
		if period.Sleep(ctx, linkPoll) != nil {
			return context.Cause(ctx)
		}
		s := r.c.store.State()
		if now := s.Groups[g.ID]; indexOf(now, a.addr) < 0 || masterProcess(now) != masterProcess(g) {
			return tasks.ErrStale
		}
		query, cancel := context.WithTimeout(ctx, r.c.cfg.StepTimeout)
		m := queryMember(query, redis.TargetFor(s, g.ID, a.addr))
		cancel()
		switch {
		case m.LinkUp:
			return nil
		case m.err == nil && !m.loading && m.SyncRead < read:
			return errors.New("its full synchronization was interrupted")
		case m.Syncing || m.loading:
			if err := r.yield(ctx, a, m); err != nil {
				return err
			}
			active, read = time.Now(), max(read, m.SyncRead)
		}
		if read == 0 {
			if err := issue(); err != nil {
				return err
			}
		}
	}
	return fmt.Errorf("it has not connected to %s within %v; check that its host can reach that address", g.Master, stallTimeout)
}

// yield returns tasks.ErrStale, and ends a remote replica's transfer, if another replica needs a full synchronization. A master has
// one child process, so a local replica would otherwise wait until the snapshot has crossed the link, and durable writes with it.
func (r *reconciler) yield(ctx context.Context, a action, remote member) error {
	if remote.loading {
		return nil
	}
	s := r.c.store.State()
	g := s.Groups[r.group]
	ctx, cancel := context.WithTimeout(ctx, 2*r.c.cfg.StepTimeout)
	defer cancel()
	c, err := redis.Dial(ctx, redis.TargetFor(s, g.ID, g.Master))
	if err != nil {
		return err
	}
	defer c.Close()
	info, err := c.Do(ctx, "INFO", "replication")
	switch waiting := len(redis.Unsynchronized(resp.ParseInfo(info.Text()))); {
	case err != nil:
		return err
	case waiting > 0 && !remote.Syncing:
		return tasks.ErrStale
	case waiting > 1:
		r.c.log.Info("interrupting a remote replica's full synchronization for another replica", "group", g.ID, "server", a.addr)
		a.epoch = g.Epoch // attaching the other replica may have raised it
		return cmp.Or(r.stopTransfer(ctx, a), tasks.ErrStale)
	}
	return nil
}

// revoke removes a ticket from the master. If that fails, the next rotation of the guard's password removes it.
func (r *reconciler) revoke(ctx context.Context, s *topology.State, g topology.Group, ticket guard) {
	if ticket.password == "" {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, r.c.cfg.StepTimeout/4)
	defer cancel()
	if c, err := redis.Dial(ctx, redis.TargetFor(s, g.ID, g.Master)); err == nil {
		_, _ = c.Do(ctx, "ACL", "SETUSER", guardUser, "!"+hashOf(ticket.password)[1:])
		c.Close()
	}
}

// rolledBackAlarm explains why a remote replica is not overwritten by a master that has lost data.
func rolledBackAlarm(g topology.Group, verdict Assessment, addr string) *Alarm {
	return new(Alarm{Code: "resync-blocked", Server: addr,
		Text: fmt.Sprintf("%s at site %s does not rejoin as a replica, because it may have the data that its master %s has lost", addr, g.Servers[indexOf(g, addr)].Site, g.Master)}.
		WithEvidence(copyLines(verdict, g.Master, addr)...).
		WithChoice("if the group should continue with its data", forceCommand("PROMOTE", g.ID, addr)).
		WithChoice("if it should be overwritten, after a copy of its data is kept", groupCommand("RESYNC", g.ID, addr)))
}
