package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"codis/migrate/failover"
	"codis/migrate/probe"
	"codis/migrate/redis"
	"codis/raftstore"
	"codis/raftstore/topology"
)

func groupOperations() []Operation {
	return []Operation{{
		Name: "CODIS.GROUPS", HTTP: "groups GET /groups", Do: read((*Ops).groups),
		Help: "list the groups and their redis-servers",
		About: "What comes behind VERSION is what the node that answers sees of the servers. Below the table\n" +
			"stands, for each group, whether a replica would be promoted if its master died now, and why not.",
		Examples: []string{"codis groups", "codis groups --json"},
	}, {
		Name: "CODIS.GROUP", Sub: "ADD", HTTP: "addGroup POST /groups", Takes: TakesServers, Do: change((*Ops).groupAdd),
		Help: "make a group of redis-servers",
		About: "The servers are checked first. A replica that follows nobody yet and is empty is made to\n" +
			"follow the master. No slot is assigned: CODIS.ASSIGN does that.",
		Examples: []string{"codis group add 1 10.0.0.1:6379 10.0.0.2:6379", "codis group add 2 10.0.0.3:6379 --auth-password - < password.txt"},
	}, {
		Name: "CODIS.GROUP", Sub: "DEL", HTTP: "deleteGroup DELETE /groups/{id}", Do: change((*Ops).groupDel),
		Help:     "remove a group that has no slots",
		About:    "Its redis-servers are left as they are.",
		Examples: []string{"codis group del 3"},
	}, {
		Name: "CODIS.GROUP", Sub: "ATTACH", HTTP: "attach POST /groups/{id}/servers", Takes: TakesServers, Do: change((*Ops).groupAttach),
		Help: "add a replica to a group",
		About: "The server is checked first. One that is an empty master is made to follow the group's master.\n" +
			"It waits for the copy of the data for a minute at most.",
		Examples: []string{"codis group attach 1 10.0.0.4:6379"},
	}, {
		Name: "CODIS.GROUP", Sub: "DETACH", HTTP: "detach DELETE /groups/{id}/servers/{addr}", Do: change((*Ops).groupDetach),
		Help:     "take a replica out of a group",
		About:    "The redis-server is left as it is.",
		Examples: []string{"codis group detach 1 10.0.0.4:6379"},
	}, {
		Name: "CODIS.GROUP", Sub: "PROMOTE", HTTP: "promote POST /groups/{id}/promote", Takes: TakesServers, Do: change((*Ops).groupPromote),
		Help: "make a replica the master of its group",
		About: "Requests for the group wait for a fraction of a second, nothing is lost, and the old master\n" +
			"becomes a replica. With FORCE the old master is given up, whether it answers or not: what\n" +
			"the replica has not received is lost.",
		Examples: []string{"codis group promote 1 10.0.0.4:6379", "codis group promote 1 10.0.0.4:6379 --force"},
	}, {
		Name: "CODIS.GROUP", Sub: "REPLACE", HTTP: "replace POST /groups/{id}/replace", Takes: TakesServers, Do: change((*Ops).groupReplace),
		Help: "put an empty or restored server in the place of a dead master",
		About: "For a group without a replica that could be promoted. The server, which must be a master,\n" +
			"may be a new process under the old address. What it has not is lost, and is deleted at the\n" +
			"old master when that comes back.",
		Examples: []string{"codis group replace 1 10.0.0.5:6379 --force"},
	}, {
		Name: "CODIS.GROUP", Sub: "ACK", HTTP: "acknowledge POST /groups/{id}/ack", Do: change((*Ops).groupAck),
		Help:     "acknowledge a group's data-rollback alert",
		About:    "Clears the alert. No data is changed, and CODIS.HISTORY keeps the event.",
		Examples: []string{"codis group ack 1"},
	}, {
		Name: "CODIS.GROUP", Sub: "AUTH", Admin: true, HTTP: "setAuth PUT /groups/{id}/auth", Takes: TakesServers, Do: change((*Ops).groupAuth),
		Help: "set what AUTH takes at a group's servers",
		About: "The password - is read from the standard input, so that nobody sees it in ps.\n" +
			`An empty password "" goes back to the cluster's own credentials.`,
		Examples: []string{"codis group auth 1 - < password.txt", "codis group auth 1 codis -", `codis group auth 1 ""`},
	}, {
		Name: "CODIS.GROUP", Sub: "ZONE", HTTP: "setZone PUT /groups/{id}/servers/{addr}/zone", Do: change((*Ops).groupZone),
		Help:     "say where a server runs, for reads from the nearest",
		About:    `An empty zone "" forgets it.`,
		Examples: []string{"codis group zone 1 10.0.0.4:6379 eu-west-1a"},
	}}
}

// Group is what is shown of a group.
type Group struct {
	named
	ID      GroupID `json:"id"`
	Epoch   uint64  `json:"epoch" doc:"of the last change of the group"`
	Master  string  `json:"master"`
	Slots   int     `json:"slots" doc:"how many it serves"`
	OwnAuth bool    `json:"own_auth" doc:"whether it has credentials of its own"`
	User    Text    `json:"user"`
	Keys    *int64  `json:"keys" resp:"-" doc:"of the master"`
	Memory  *int64  `json:"memory_bytes" resp:"-" doc:"of the master"`
	// RESP has the next two as texts.
	Failover     *Prospect    `json:"failover" resp:"-" doc:"whether the master would be replaced if it died now"`
	FailoverText string       `json:"-" resp:"failover"`
	Turn         *Promotion   `json:"turn" resp:"-" doc:"the change of the master that is under way"`
	TurnText     string       `json:"-" resp:"turn"`
	Lost         Text         `json:"lost" doc:"what the last change of the master lost that lost anything: how many writes, and of which keys, as far as that can be told"`
	Servers      List[Server] `json:"servers"`
}

// Prospect says whether a master would be replaced.
type Prospect struct {
	Possible bool   `json:"possible"`
	Why      string `json:"why"`
}

// String returns yes or no and the reason; empty when that is not known.
func (p *Prospect) String() string {
	switch {
	case p == nil:
		return ""
	case p.Possible:
		return "yes: " + oneLine(p.Why)
	}
	return "no: " + oneLine(p.Why)
}

// Promotion is a change of a group's master.
type Promotion struct {
	Kind   string `json:"kind" enum:"failover,switchover,replace"`
	From   string `json:"from"`
	To     string `json:"to"`
	At     int64  `json:"at" doc:"Unix milliseconds"`
	Reason string `json:"reason"`
}

// String describes it in one line; empty for none.
func (p *Promotion) String() string {
	if p == nil {
		return ""
	}
	return oneLine(fmt.Sprintf("%s from %s to %s: %s", p.Kind, p.From, p.To, p.Reason))
}

// Server is what is shown of a redis-server: what the table has, and what the local
// prober saw.
type Server struct {
	named
	Addr    string `json:"addr"`
	Role    string `json:"role" enum:"master,replica" doc:"by the table"`
	Zone    string `json:"zone"`
	Version string `json:"version"`
	RunID   string `json:"run_id"`
	ReplID  string `json:"replid"`
	// RESP has nil for a state that is not known, and the link as a number.
	State     string  `json:"state" resp:"-" enum:"unknown,up,loading,syncing,busy,denied,suspect,down,diverged" doc:"as the node that answers sees it"`
	Seen      *string `json:"-" resp:"state"`
	Link      Text    `json:"link" resp:"-" enum:"up,down" doc:"a replica's link to its master"`
	LinkUp    *bool   `json:"-" resp:"link"`
	LagBytes  *int64  `json:"lag_bytes" doc:"how far a replica is behind"`
	Offset    *int64  `json:"offset" doc:"of the replication stream"`
	Keys      *int64  `json:"keys"`
	Memory    *int64  `json:"memory_bytes"`
	Priority  *int64  `json:"priority" doc:"replica-priority; 0: never a master"`
	AgeMS     *int64  `json:"age_ms" doc:"of what is said of it"`
	SyncRead  *int64  `json:"sync_bytes" doc:"what a replica has copied of its master's data; null unless it is copying"`
	SyncTotal *int64  `json:"sync_total_bytes" doc:"of how much; null where the server does not know"`
	MaxMemory *int64  `json:"maxmemory_bytes" doc:"what it may use; 0 for no limit"`
	Policy    Text    `json:"maxmemory_policy" doc:"what it does at the limit"`
	Evicted   *int64  `json:"evicted_keys" doc:"since its start"`
	Error     Text    `json:"error" resp:"-" doc:"why the state is not up"`
}

// groups lists all groups by ID.
func (o *Ops) groups(context.Context, Caller, none) (List[Group], error) {
	state, health := o.cfg.Store.State(), o.cfg.Health()
	list, prospects := groupsOf(state, health), o.prospects(state, health)
	for i := range list {
		if p, ok := prospects[int(list[i].ID)]; ok {
			if !p.Possible && p.Candidate != "" {
				p.Why += "; next is " + p.Candidate
			}
			list[i].Failover = &Prospect{Possible: p.Possible, Why: p.Why}
			list[i].FailoverText = list[i].Failover.String()
		}
	}
	return list, nil
}

// prospects says of each group whether its master would be replaced if it died.
func (o *Ops) prospects(s *topology.State, health map[string]probe.Health) map[int]failover.Prospect {
	prospects := failover.Prospects(s, health, time.Now())
	if o.cfg.Store.Status().LeaderID == "" {
		for id := range prospects {
			prospects[id] = failover.Prospect{Why: "there is no leader, and a leader decides; CODIS.INFO says what is missing"}
		}
	}
	return prospects
}

// groupsOf joins the table and the health of its servers. It is pure.
func groupsOf(s *topology.State, health map[string]probe.Health) List[Group] {
	owned := slotsPerGroup(s)
	var list List[Group]
	for _, id := range sortedKeys(s.Groups) {
		g := s.Groups[id]
		row := Group{ID: GroupID(id), Epoch: g.Epoch, Master: g.Master, Slots: owned[id], OwnAuth: g.Auth != nil, Lost: Text(lossText(g.Losses))}
		if g.Auth != nil {
			row.User = Text(g.Auth.User)
		}
		if p := g.Promotion; p != nil {
			row.Turn = &Promotion{Kind: string(p.Kind), From: p.From, To: p.To, At: p.At, Reason: p.Reason}
			row.TurnText = row.Turn.String()
		}
		for _, srv := range g.Servers {
			h, seen := health[srv.Addr]
			shown := serverOf(srv, g, h, seen)
			if srv.Addr == g.Master {
				row.Keys, row.Memory = shown.Keys, shown.Memory
			}
			row.Servers = append(row.Servers, shown)
		}
		list = append(list, row)
	}
	return list
}

func serverOf(srv topology.Server, g topology.Group, h probe.Health, seen bool) Server {
	master := srv.Addr == g.Master
	s := Server{Addr: srv.Addr, Role: "replica", Zone: srv.Zone, Version: srv.Version, RunID: srv.RunID, ReplID: srv.ReplID, State: "unknown"}
	if master {
		s.Role = "master"
	}
	if !seen {
		return s
	}
	if h.ProductVersion != "" { // Valkey's redis_version is always 7.2.4
		s.Version = h.Product + "-" + h.ProductVersion
	}
	s.State, s.Seen = h.State.String(), new(string)
	if h.State == probe.StateUp && h.Diverged(g) {
		s.State, s.Error, h.LagBytes = "diverged", "it rejected replicated commands or lacks keys", probe.LagUnknown
	}
	*s.Seen = s.State
	if h.Err != nil {
		s.Error = Text(h.Err.Error())
	}
	if h.State == probe.StateDown { // the last known state of the link is out of date
		h.LinkUp, h.LagBytes = false, probe.LagUnknown
	}
	if !master {
		s.Link, s.LinkUp = "down", &h.LinkUp
		if h.LinkUp {
			s.Link = "up"
		}
	}
	s.LagBytes, s.Offset, s.Keys, s.Memory, s.Priority = known(h.LagBytes), known(h.Offset), known(h.Keys), known(h.Memory), known(h.Priority)
	if h.Memory >= 0 {
		s.MaxMemory, s.Policy, s.Evicted = &h.MaxMemory, Text(h.Policy), &h.Evicted
	}
	if !h.At.IsZero() {
		s.AgeMS = known(time.Since(h.At).Milliseconds())
	}
	if h.Syncing {
		s.SyncRead, s.SyncTotal = &h.SyncRead, orNull(h.SyncTotal)
	}
	return s
}

// lossText describes in one line the last change of the master that lost something; empty
// for none.
func lossText(losses []topology.Loss) string {
	for _, l := range slices.Backward(losses) {
		if l.Bytes != 0 {
			return oneLine(fmt.Sprintf("change of master %d from %s (%s): %s", l.Epoch, l.From, time.UnixMilli(l.At).UTC().Format(time.RFC3339), l))
		}
	}
	return ""
}

// groupOf returns a group, or the error that there is none.
func groupOf(s *topology.State, id int) (topology.Group, error) {
	g, ok := s.Groups[id]
	if !ok {
		return g, refuse(topology.CodeNoGroup, "CODIS.GROUPS lists them", "there is no group %d", id)
	}
	return g, nil
}

type groupDeletion struct {
	ID GroupID `words:"gid" json:"id" doc:"group"`
}

// groupDel removes a group. Its servers are left as they are, see release.
func (o *Ops) groupDel(ctx context.Context, who Caller, r groupDeletion) (done Notes, err error) {
	before := o.cfg.Store.State()
	if err := o.propose(ctx, who, topology.GroupDel{ID: int(r.ID)}); err != nil {
		return done, err
	}
	g := before.Groups[int(r.ID)]
	for _, srv := range g.Servers {
		if srv.Addr != g.Master {
			o.release(ctx, &done, redis.TargetFor(before, g.ID, srv.Addr))
		}
	}
	return done, nil
}

// release lets a replica that has left its group go on following its master.
func (o *Ops) release(ctx context.Context, done *Notes, t redis.Target) {
	if err := o.cfg.Redis.Release(ctx, t); err != nil {
		done.notef("warning: CONFIG SET masteruser and masterauth at %s, before it can follow a master again: what the cluster has set there could not be taken back (%v)", t.Addr, err)
	}
}

type detachment struct {
	ID    GroupID `words:"gid" json:"id" doc:"group"`
	Addr  Addr    `words:"addr" json:"addr" doc:"host:port"`
	Force bool    `words:"[FORCE]" json:"force" doc:"take out also the last replica of a group with slots"`
}

// groupDetach takes a replica out of its group. The server is left as it is, see release.
func (o *Ops) groupDetach(ctx context.Context, who Caller, r detachment) (done Notes, err error) {
	before, group, addr := o.cfg.Store.State(), int(r.ID), string(r.Addr)
	err = o.changeGroup(ctx, who, group, func(state *topology.State, g topology.Group) (topology.Body, error) {
		holder, _, known := state.FindServer(addr)
		last := known && holder == group && addr != g.Master && len(g.Servers) == 2
		if last && !r.Force && slotsPerGroup(state)[group] > 0 {
			return nil, refuse(topology.CodeBusy, "attach another one first, or say FORCE",
				"server %s is the only replica of group %d, whose data would have no copy", addr, group)
		}
		return topology.ServerDetach{Group: group, Addr: addr, Force: r.Force}, nil
	})
	if err != nil {
		return done, err
	}
	if state := o.cfg.Store.State(); state.Settings.Int("durability-replicas") > 0 {
		if _, err := o.cfg.Store.Barrier(ctx, state.Epoch); err != nil {
			done.notef("warning: a node that has not applied this change may still count %s for durability-replicas (%v)", addr, err)
		}
	}
	done.notef("server %s was left as it is, a replica that goes on following its master", addr)
	o.release(ctx, &done, redis.TargetFor(before, group, addr))
	return done, nil
}

type promotion struct {
	ID    GroupID `words:"gid" json:"id" doc:"group"`
	Addr  Addr    `words:"addr" json:"addr" doc:"host:port"`
	Force bool    `words:"[FORCE]" json:"force" doc:"although a check says no: what only the old master has is lost"`
}

// Turned is the result of a change of a group's master.
type Turned struct {
	PauseMS   int64        `json:"pause_ms" doc:"how long requests for the group waited"`
	LostBytes *int64       `json:"lost_bytes" doc:"of acknowledged writes, at least; null when it is not known"`
	Notes     List[string] `json:"notes" doc:"what to mind"`
}

func (t Turned) reply() any { return Notes{Notes: t.Notes} }

func (o *Ops) groupPromote(ctx context.Context, who Caller, r promotion) (Turned, error) {
	readOnly := ""
	if g, err := groupOf(o.cfg.Store.State(), int(r.ID)); err == nil && !r.Force { // which is for dead masters, and urgent
		readOnly = o.readOnlyFor(ctx, g, string(r.Addr))
	}
	t, err := o.turned(int(r.ID), func() (failover.Result, error) {
		return o.cfg.Promoter.Promote(ctx, failover.Promote{Group: int(r.ID), Addr: string(r.Addr), Force: r.Force, Who: who.Name})
	})
	if err == nil && readOnly != "" {
		t.Notes = append(t.Notes, readOnly)
	}
	return t, err
}

type replacement struct {
	ID    GroupID `words:"gid" json:"id" doc:"group"`
	Addr  Addr    `words:"addr" json:"addr" doc:"host:port"`
	Force bool    `words:"FORCE" json:"force" doc:"yes, what the server has not is lost"`
}

func (o *Ops) groupReplace(ctx context.Context, who Caller, r replacement) (Turned, error) {
	if !r.Force {
		return Turned{}, refuse(topology.CodeBadArg, fmt.Sprintf("CODIS.GROUP REPLACE %d %s FORCE does it", r.ID, r.Addr),
			"all that %s lacks of what the master of group %d had would be lost", r.Addr, r.ID)
	}
	return o.turned(int(r.ID), func() (failover.Result, error) {
		return o.cfg.Promoter.Replace(ctx, failover.Replace{Group: int(r.ID), Addr: string(r.Addr), Who: who.Name})
	})
}

func (o *Ops) turned(group int, do func() (failover.Result, error)) (Turned, error) {
	if _, err := groupOf(o.cfg.Store.State(), group); err != nil {
		return Turned{}, err
	}
	done, err := do()
	t := Turned{PauseMS: done.Pause.Milliseconds(), LostBytes: known(done.LostBytes)}
	t.Notes = append(t.Notes, fmt.Sprintf("requests waited %d ms", t.PauseMS))
	if done.Note != "" {
		t.Notes = append(t.Notes, done.Note)
	}
	refusal := (*topology.Error)(nil)
	switch {
	case errors.Is(err, failover.ErrNotLeading), errors.Is(err, raftstore.ErrNotLeader):
		return t, refuse(CodeNoLeader, "try again", "%v", err)
	case err == nil, errors.As(err, &refusal), errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled):
		return t, err
	}
	return t, serverError(err, "")
}

type acknowledgement struct {
	ID GroupID `words:"gid" json:"id" doc:"group"`
}

func (o *Ops) groupAck(ctx context.Context, who Caller, r acknowledgement) (Notes, error) {
	return Notes{}, o.propose(ctx, who, topology.GroupRollback{Group: int(r.ID)})
}

type groupAuth struct {
	ID   GroupID `words:"gid" json:"id" doc:"group"`
	Auth `words:"[user] password"`
}

// Auth is credentials for redis-servers. An empty password stands for the cluster's own.
type Auth struct {
	User     string `json:"user,omitempty" doc:"may be empty"`
	Password string `json:"password,omitempty" doc:"empty: the cluster's own credentials"`
}

func (a *Auth) take(words []string) (int, error) {
	if len(words) > 2 {
		return 0, badArg("AUTH takes [user] password, %d words were given", len(words))
	}
	*a = Auth{Password: words[len(words)-1]}
	if len(words) == 2 {
		a.User = words[0]
	}
	if a.User != "" && a.Password == "" {
		return 0, badArg("AUTH has a user and an empty password")
	}
	return len(words), nil
}

func (a *Auth) words() []string {
	if a.User == "" {
		return []string{a.Password}
	}
	return []string{a.User, a.Password}
}

// credentials returns nil for the cluster's own.
func (a *Auth) credentials() *topology.Credentials {
	if a == nil || a.Password == "" {
		return nil
	}
	return &topology.Credentials{User: a.User, Password: a.Password}
}

// groupAuth sets what AUTH takes at a group's servers. It refuses credentials
// that none of them takes, since they would stop the whole group at once.
func (o *Ops) groupAuth(ctx context.Context, who Caller, r groupAuth) (done Notes, err error) {
	own := r.credentials()
	err = o.changeGroup(ctx, who, int(r.ID), func(state *topology.State, g topology.Group) (topology.Body, error) {
		done = Notes{}
		var failed []string
		for _, srv := range g.Servers {
			if _, err := o.cfg.Redis.Inspect(ctx, redis.NewTarget(state, srv.Addr, own)); err != nil {
				failed = append(failed, err.Error())
				done.notef("warning: not usable with these credentials: %v", err)
			}
		}
		if len(failed) == len(g.Servers) {
			return nil, refuse(CodeServer, "", "no server of group %d can be used with these credentials: %s", r.ID, strings.Join(failed, "; "))
		}
		return topology.GroupAuth{Group: int(r.ID), Auth: own}, nil
	})
	return done, err
}

// Zone says where a server runs.
type Zone struct {
	ID   GroupID `words:"gid" json:"id" doc:"group"`
	Addr Addr    `words:"addr" json:"addr" doc:"host:port"`
	Zone string  `words:"zone" json:"zone" doc:"empty forgets it"`
}

// groupZone records where a server runs, for reads from the nearest replica.
func (o *Ops) groupZone(ctx context.Context, who Caller, r Zone) (Notes, error) {
	return Notes{}, o.changeGroup(ctx, who, int(r.ID), func(_ *topology.State, g topology.Group) (topology.Body, error) {
		for _, srv := range g.Servers {
			if srv.Addr == string(r.Addr) {
				srv.Zone = r.Zone // the rest as it is recorded now
				return topology.ServerUpdate{Group: g.ID, Server: srv}, nil
			}
		}
		return nil, refuse(topology.CodeNoServer, "CODIS.GROUPS lists them", "group %d has no server %s", r.ID, r.Addr)
	})
}
