package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"codis/migrate/failover"
	"codis/migrate/redis"
	"codis/raftstore/topology"
)

// NewGroup is a group to be made.
type NewGroup struct {
	ID      GroupID `words:"gid" json:"id" doc:"Group ID; defaults to the next one"`
	Servers []Addr  `words:"master [replica ...]" json:"servers" doc:"host:port of each server, master first"`
	Force   bool    `words:"[FORCE]" json:"force" doc:"Overwrite the replicas' data, and detach them from their current masters"`
	Auth    *Auth   `words:"[AUTH [user] password]" json:"auth" doc:"Use these server credentials instead of the cluster's defaults"`
}

func (r NewGroup) check() error {
	for i, addr := range r.Servers {
		if slices.Contains(r.Servers[:i], addr) {
			return badArg("server %s is listed twice", addr)
		}
	}
	if len(r.Servers) > topology.MaxServers {
		return badArg("a group has at most %d servers", topology.MaxServers)
	}
	return nil
}

// groupAdd checks servers and makes a group of them. Servers that are to be replicas, but
// are still empty masters, are first made to follow the master. No slot is assigned.
func (o *Ops) groupAdd(ctx context.Context, who Caller, r NewGroup) (done Notes, err error) {
	state, group, own := o.cfg.Store.State(), int(r.ID), r.Auth.credentials()
	if _, ok := state.Groups[group]; ok {
		return done, refuse(topology.CodeExists, fmt.Sprintf("CODIS.GROUP ATTACH %d addr adds a server to it", group), "group %d already exists", group)
	}
	a := o.newAttacher(state, own, r.Force)
	for _, addr := range r.Servers {
		if err := a.add(ctx, string(addr)); err != nil {
			return done, err
		}
	}
	if err := a.follow(ctx); err != nil {
		return done, err
	}
	if err := o.propose(ctx, who, topology.GroupAdd{ID: group, Servers: a.servers(), Auth: own}); err != nil {
		return done, a.after(err)
	}
	a.adopt(ctx, &done, group)
	a.awaitCopies(ctx)
	a.record(ctx, who, group)
	done.Notes = append(a.notes, done.Notes...)
	o.noteFunctions(ctx, &done, group)
	o.noteForeign(ctx, &done, o.cfg.Store.State(), group)
	return done, nil
}

// Attach is a server that is to become a replica of a group.
type Attach struct {
	ID    GroupID `words:"gid" json:"id" doc:"Group"`
	Addr  Addr    `words:"addr" json:"addr" doc:"host:port"`
	Force bool    `words:"[FORCE]" json:"force" doc:"Overwrite the server's data, and detach it from its current master"`
}

// groupAttach checks a server and adds it to a group as a replica. An empty master is
// first made to follow the group's master.
func (o *Ops) groupAttach(ctx context.Context, who Caller, r Attach) (done Notes, err error) {
	state, addr := o.cfg.Store.State(), string(r.Addr)
	g, err := groupOf(state, int(r.ID))
	if err != nil {
		return done, err
	}
	if id, _, ok := state.FindServer(addr); ok && id == g.ID {
		return done, refuse(topology.CodeExists, "", "server %s is already in group %d", addr, g.ID)
	}
	a := o.newAttacher(state, g.Auth, r.Force)
	facts, err := o.cfg.Redis.Inspect(ctx, a.target(g.Master))
	if err != nil {
		return done, serverError(err, "cannot query the group's master")
	}
	a.lead = &facts
	if err := a.add(ctx, addr); err != nil {
		return done, err
	}
	if err := a.follow(ctx); err != nil {
		return done, err
	}
	if err := o.attach(ctx, who, g, a.servers()[0]); err != nil {
		return done, a.after(err)
	}
	a.awaitCopies(ctx)
	a.record(ctx, who, g.ID)
	return Notes{Notes: a.notes}, nil
}

// attach adds a server to a group. The server was checked against the master that the
// group had in before, so attach refuses if that has changed. A new replication ID alone
// does not mean another master: a master gets one with its first replica.
func (o *Ops) attach(ctx context.Context, who Caller, before topology.Group, server topology.Server) error {
	return o.changeGroup(ctx, who, before.ID, func(_ *topology.State, g topology.Group) (topology.Body, error) {
		if !sameMaster(before, g) {
			return nil, refuse(topology.CodeStale, "check the group and retry", "the master of group %d has changed", g.ID)
		}
		return topology.ServerAttach{Group: g.ID, Server: server}, nil
	})
}

// sameMaster says whether a group still has the same process as its master.
func sameMaster(before, now topology.Group) bool {
	runID := func(g topology.Group) string {
		for _, srv := range g.Servers {
			if srv.Addr == g.Master {
				return srv.RunID
			}
		}
		return ""
	}
	return now.Promotion == nil && now.Promoted == before.Promoted && now.Master == before.Master && runID(now) == runID(before)
}

// attacher checks servers before they join a group. All are looked at before
// the first is changed, so that a refusal leaves every server as it was.
type attacher struct {
	ops   *Ops
	state *topology.State
	own   *topology.Credentials
	force bool
	// lead is the master; nil until it is known.
	lead *redis.Facts
	// joining are the servers to record, in order.
	joining []joining
	notes   []string
}

type joining struct {
	facts  redis.Facts
	follow bool
	// copying: it is still copying its master's data, and is a full replica only at the end
	// of the copy.
	copying bool
}

func (o *Ops) newAttacher(s *topology.State, own *topology.Credentials, force bool) *attacher {
	return &attacher{ops: o, state: s, own: own, force: force}
}

func (a *attacher) target(addr string) redis.Target {
	return redis.NewTarget(a.state, addr, a.own)
}

// add inspects a server and judges it. The first one of a new group is to be its master,
// all others are to be replicas.
func (a *attacher) add(ctx context.Context, addr string) error {
	if id, _, ok := a.state.FindServer(addr); ok {
		return refuse(topology.CodeExists, fmt.Sprintf("CODIS.GROUP DETACH %d %s removes it", id, addr), "server %s is already in group %d", addr, id)
	}
	facts, err := a.ops.cfg.Redis.Inspect(ctx, a.target(addr))
	if err != nil {
		return serverError(err, "")
	}
	return a.take(facts)
}

// take judges a server by what it has said of itself.
func (a *attacher) take(facts redis.Facts) error {
	addr := facts.Addr
	if id, other, ok := sameServer(a.state, facts.RunID); ok {
		return refuse(topology.CodeExists, "CODIS.GROUPS lists them", "server %s is already in group %d as %s", addr, id, other)
	}
	for _, j := range a.joining {
		if facts.RunID != "" && j.facts.RunID == facts.RunID {
			return badArg("%s and %s are the same server", j.facts.Addr, addr)
		}
	}
	verdict, err := failover.CheckAttach(failover.Attach{Candidate: facts, Master: a.lead, Force: a.force, Databases: a.databases()})
	if err != nil {
		return serverError(err, "")
	}
	if a.lead == nil {
		a.lead = &facts
	}
	a.joining = append(a.joining, joining{facts: facts, follow: verdict.Action == failover.ActionFollow, copying: facts.Role == redis.RoleReplica && facts.Syncing})
	a.notes = slices.Concat(a.notes, verdict.Notes, verdict.Warnings)
	return nil
}

// A change must answer in time however slow the servers are. These are the parts of its
// remaining time that it may spend on making replicas, and on waiting for their copies.
const (
	followShare = 0.7
	copyShare   = 0.9
)

// share returns a context that ends after a part of the time that ctx has left.
func share(ctx context.Context, part float64) (context.Context, context.CancelFunc) {
	deadline, ok := ctx.Deadline()
	if !ok {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, time.Duration(part*float64(time.Until(deadline))))
}

// follow makes replicas of the servers that need it, all at the same time: a master waits
// a few seconds for further replicas, and then copies its data to them together. follow
// does not wait for the end of the copies, see awaitCopies.
func (a *attacher) follow(ctx context.Context) error {
	ctx, cancel := share(ctx, followShare)
	defer cancel()
	var wg sync.WaitGroup
	errs := make([]error, len(a.joining))
	for i := range a.joining {
		if a.joining[i].follow {
			wg.Go(func() { errs[i] = a.followOne(ctx, &a.joining[i]) })
		}
	}
	wg.Wait()
	return cmp.Or(errs...)
}

// followOne makes one server a replica. When the copy is complete it inspects the server
// again, since a replica takes over its master's replication ID at the end of the copy.
func (a *attacher) followOne(ctx context.Context, j *joining) error {
	progress, err := a.ops.cfg.Redis.BeginFollow(ctx, a.link(*j))
	if err != nil {
		return serverError(err, fmt.Sprintf("make %s a replica of %s", j.facts.Addr, a.lead.Addr))
	}
	if j.copying = !progress.Done(); j.copying {
		return nil
	}
	again, err := a.ops.cfg.Redis.Inspect(ctx, a.target(j.facts.Addr))
	if err != nil {
		return serverError(err, "")
	}
	j.facts = again
	return nil
}

// after adds to the error of a later step what follow has changed.
func (a *attacher) after(err error) error {
	var made []string
	for _, j := range a.joining {
		if j.follow {
			made = append(made, j.facts.Addr)
		}
	}
	if made == nil {
		return err
	}
	return fmt.Errorf("%w (%s has been made a replica of %s)", err, strings.Join(made, ", "), a.lead.Addr)
}

func (a *attacher) link(j joining) failover.FollowRequest {
	return failover.FollowRequest{Replica: a.target(j.facts.Addr), Master: a.target(a.lead.Addr)}
}

// awaitCopies waits for the copies as long as there is time, and notes those that go on.
// The servers are in the table by now, so CODIS.GROUPS shows their progress.
func (a *attacher) awaitCopies(ctx context.Context) {
	ctx, cancel := share(ctx, copyShare)
	defer cancel()
	var wg sync.WaitGroup
	notes := make([]string, len(a.joining))
	for i, j := range a.joining {
		if !j.copying {
			continue
		}
		wg.Go(func() {
			if progress, err := a.ops.cfg.Redis.AwaitCopy(ctx, a.link(j)); err != nil {
				notes[i] = fmt.Sprintf("%s is still syncing from %s (%s): CODIS.GROUPS shows its progress, and CODIS.HISTORY records its completion",
					j.facts.Addr, a.lead.Addr, copied(progress.Replication))
			}
		})
	}
	wg.Wait()
	a.notes = append(a.notes, slices.DeleteFunc(notes, func(note string) bool { return note == "" })...)
}

// record brings the table up to date with the servers' histories: a master begins a new one
// with its first replica, and a replica has it at the end of its copy. The leader would
// notice within a second or so, but if the master died before that, no replica could be
// shown to have its data. An error is ignored for that reason.
func (a *attacher) record(ctx context.Context, who Caller, group int) {
	known := []topology.Server{{Addr: a.lead.Addr, RunID: a.lead.RunID, ReplID: a.lead.ReplID}}
	for i, srv := range a.servers() {
		if a.joining[i].follow || a.joining[i].copying {
			known = append(known, srv)
		}
	}
	if len(known) == 1 {
		return
	}
	for _, before := range known {
		facts, err := a.ops.cfg.Redis.Inspect(ctx, a.target(before.Addr))
		if err != nil || facts.Syncing || facts.Role == redis.RoleReplica && !facts.LinkUp || before.RunID != "" && before.RunID != facts.RunID {
			continue
		}
		_ = a.ops.changeGroup(ctx, who, group, func(_ *topology.State, g topology.Group) (topology.Body, error) {
			i := slices.IndexFunc(g.Servers, func(srv topology.Server) bool { return srv.Addr == before.Addr })
			if i < 0 || g.Promotion != nil || g.Master != a.lead.Addr || g.Servers[i].ReplID != before.ReplID || facts.ReplID == before.ReplID {
				return nil, errMovedOn
			}
			srv := g.Servers[i]
			srv.RunID, srv.ReplID = facts.RunID, facts.ReplID
			return topology.ServerUpdate{Group: g.ID, Server: srv}, nil
		})
	}
}

// errMovedOn is returned when there is nothing to record any more.
var errMovedOn = errors.New("already recorded, or the group has changed")

// copied says how much of its master's data a replica has copied.
func copied(r redis.Replication) string {
	if r.SyncTotal == 0 {
		return fmt.Sprintf("%d bytes so far", r.SyncRead)
	}
	return fmt.Sprintf("%d of %d bytes", r.SyncRead, r.SyncTotal)
}

// databases returns how many databases clients can use now; 0 while that is not known.
func (a *attacher) databases() int {
	if n, known := a.state.Databases(); known {
		return n
	}
	if a.lead != nil {
		return a.lead.Databases
	}
	return 0
}

// servers returns the servers as the table will record them.
func (a *attacher) servers() []topology.Server {
	list := make([]topology.Server, len(a.joining))
	for i, j := range a.joining {
		list[i] = topology.Server{Addr: j.facts.Addr, Version: j.facts.Version, RunID: j.facts.RunID, ReplID: j.facts.ReplID}
		if a.state.Format >= 5 {
			list[i].Databases = j.facts.Databases
		}
		if j.copying {
			// The IDs of a replica are recorded only when it is in sync with its master.
			list[i].RunID, list[i].ReplID = "", ""
		}
	}
	return list
}

// sameServer finds a process in the table by its run ID: one redis-server can be
// reached under several addresses.
func sameServer(s *topology.State, runID string) (group int, addr string, ok bool) {
	if runID == "" {
		return 0, "", false
	}
	for _, id := range sortedKeys(s.Groups) {
		for _, srv := range s.Groups[id].Servers {
			if srv.RunID == runID {
				return id, srv.Addr, true
			}
		}
	}
	return 0, "", false
}

// adopt makes sure that this cluster can replace the master of a group that was just
// added. a.lead.Promoted was read before the group was committed, so if it is higher than
// the group's epoch, it comes from another cluster. It would fence off every failover and
// switchover of this cluster until this cluster's epochs have passed it.
func (a *attacher) adopt(ctx context.Context, done *Notes, group int) {
	g, ok := a.ops.cfg.Store.State().Groups[group]
	if !ok || a.lead.Promoted <= g.Epoch {
		return
	}
	err := errPromoting
	if g.Promotion == nil {
		err = a.ops.cfg.Redis.ForgetPromotion(ctx, failover.Forget{Master: a.target(a.lead.Addr), Was: a.lead.Promoted, Epoch: g.Epoch})
	}
	if err != nil {
		done.notef("warning: group %d cannot fail over or switch over: %s still holds reserved keys of a previous cluster: %v; retry with CODIS.FSCK REPAIR",
			group, a.lead.Addr, err)
		return
	}
	done.notef("group %d: %s belonged to another cluster; make sure that cluster's nodes are stopped", group, a.lead.Addr)
}

// errPromoting is returned for a group that is getting another master: that change writes
// the epoch at the server itself.
var errPromoting = errors.New("a failover or switchover is in progress")
