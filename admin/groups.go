package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"codis/admin/internal/operation"
	"codis/admin/internal/warning"
	"codis/migrate/failover"
	"codis/migrate/probe"
	"codis/migrate/redis"
	"codis/raftstore"
	"codis/raftstore/topology"
)

func groupOperations() []Operation {
	return []Operation{{
		Name: "CODIS.GROUPS", HTTP: "groups GET /groups", Do: operation.Read((*Ops).groups),
		Help: "List groups and their Redis servers",
		About: "The columns after VERSION show the queried node's view of the servers. Below the table, each group\n" +
			"reports whether automatic failover is currently possible and, if not, why.",
		Examples: []string{"codis groups", "codis groups --json"},
	}, {
		Name: "CODIS.GROUP", Sub: "ADD", HTTP: "addGroup POST /groups", Takes: TakesServers, Do: operation.Change((*Ops).groupAdd),
		Help: "Create a group of Redis servers",
		About: "Checks the servers, then configures empty standalone servers as replicas of the master.\n" +
			"Use CODIS.ASSIGN to assign slots afterwards.",
		Examples: []string{"codis group add 1 10.0.0.1:6379 10.0.0.2:6379", "codis group add 2 10.0.0.3:6379 --auth-password - < password.txt"},
	}, {
		Name: "CODIS.GROUP", Sub: "DEL", HTTP: "deleteGroup DELETE /groups/{id}", Do: operation.Change((*Ops).groupDel),
		Help:     "Delete a group that has no slots",
		About:    "External servers keep running with their data. Managed servers are stopped, and their directories are kept.",
		Examples: []string{"codis group del 3"},
	}, {
		Name: "CODIS.GROUP", Sub: "ATTACH", HTTP: "attach POST /groups/{id}/servers", Takes: TakesServers, Do: operation.Change((*Ops).groupAttach),
		Help: "Add a replica to a group",
		About: "Checks the server and, if it is an empty master, configures it as a replica.\n" +
			"Waits up to a minute for the initial sync.",
		Examples: []string{"codis group attach 1 10.0.0.4:6379"},
	}, {
		Name: "CODIS.GROUP", Sub: "DETACH", HTTP: "detach DELETE /groups/{id}/servers/{addr}", Do: operation.Change((*Ops).groupDetach),
		Help:     "Remove a replica from a group",
		About:    "An external server keeps running with its data. A managed server is stopped and replaced, and its directory is kept.",
		Examples: []string{"codis group detach 1 10.0.0.4:6379"},
	}, {
		Name: "CODIS.GROUP", Sub: "PROMOTE", HTTP: "promote POST /groups/{id}/promote", Takes: TakesServers, Do: operation.Change((*Ops).groupPromote),
		Help: "Promote a replica to master",
		About: "A switchover pauses the group's requests for a fraction of a second, loses no writes, and turns the\n" +
			"old master into a replica. FORCE abandons the old master even if it is reachable: writes that the\n" +
			"replica has not received are lost. It first shows each server's key count and age.",
		Examples: []string{"codis group promote 1 10.0.0.4:6379", "codis group promote 1 10.0.0.4:6379 --force --dry-run", "codis group promote 1 10.0.0.4:6379 --force"},
	}, {
		Name: "CODIS.GROUP", Sub: "REPLACE", HTTP: "replace POST /groups/{id}/replace", Takes: TakesServers, Do: operation.Change((*Ops).groupReplace),
		Help: "Replace a failed master with an empty or restored server",
		About: "Use this when no replica can be promoted. The new server must be a master and may reuse the old\n" +
			"address. Data missing from it is lost. If the old master returns, its data becomes a kept copy.",
		Examples: []string{"codis group replace 1 10.0.0.5:6379 --force"},
	}, {
		Name: "CODIS.GROUP", Sub: "RESYNC", HTTP: "resync POST /groups/{id}/servers/{addr}/resync", Takes: TakesKeys, Do: operation.Change((*Ops).groupResync),
		Help:     "Overwrite a server that was held back, and make it a replica",
		About:    "Use this for the alerts foreign-data and resync-blocked. A copy of the server's data is kept first.",
		Examples: []string{"codis group resync 1 10.0.0.4:6379", "codis group resync 1 10.0.0.4:6379 --force"},
	}, {
		Name: "CODIS.GROUP", Sub: "ACK", HTTP: "acknowledge POST /groups/{id}/ack", Do: operation.Change((*Ops).groupAck),
		Help:     "Acknowledge a group's data-rollback alert",
		About:    "Clears the alert. No data is changed, and CODIS.HISTORY keeps the event.",
		Examples: []string{"codis group ack 1"},
	}, {
		Name: "CODIS.GROUP", Sub: "AUTH", Admin: true, HTTP: "setAuth PUT /groups/{id}/auth", Takes: TakesServers, Do: operation.Change((*Ops).groupAuth),
		Help: "Set the credentials for a group's servers",
		About: "Pass - to read the password from standard input and keep it out of the process list.\n" +
			`An empty password "" restores the cluster's default credentials.`,
		Examples: []string{"codis group auth 1 - < password.txt", "codis group auth 1 codis -", `codis group auth 1 ""`},
	}, {
		Name: "CODIS.GROUP", Sub: "ZONE", HTTP: "setZone PUT /groups/{id}/servers/{addr}/zone", Do: operation.Change((*Ops).groupZone),
		Help:     "Set a server's zone, for reads from the nearest server",
		About:    `An empty zone "" clears it.`,
		Examples: []string{"codis group zone 1 10.0.0.4:6379 eu-west-1a"},
	}, {
		Name: "CODIS.GROUP", Sub: "SITE", HTTP: "setSite PUT /groups/{id}/servers/{addr}/site", Do: operation.Change((*Ops).groupSite),
		Help:     "Assign an external replica to a site",
		About:    "A replica at another site than its master is never promoted automatically, and does not count for durability-replicas.",
		Examples: []string{"codis group site 1 10.1.0.4:6379 west"},
	}}
}

// Group is a row of CODIS.GROUPS.
type Group struct {
	operation.Named
	ID      GroupID `json:"id"`
	Epoch   uint64  `json:"epoch" doc:"Epoch of the group's last change"`
	Master  string  `json:"master"`
	Slots   int     `json:"slots" doc:"Number of slots owned"`
	OwnAuth bool    `json:"own_auth" doc:"Whether the group overrides the default credentials"`
	User    Text    `json:"user"`
	Keys    *int64  `json:"keys" resp:"-" doc:"Key count of the master"`
	Memory  *int64  `json:"memory_bytes" resp:"-" doc:"Memory used by the master"`
	// RESP replies carry Failover and Turn as strings, in FailoverText and TurnText.
	Failover     *Prospect    `json:"failover" resp:"-" doc:"Whether automatic failover is currently possible"`
	FailoverText string       `json:"-" resp:"failover"`
	Turn         *Promotion   `json:"turn" resp:"-" doc:"Failover, switchover or replacement in progress"`
	TurnText     string       `json:"-" resp:"turn"`
	Lost         Text         `json:"lost" doc:"Most recent data loss from a promotion: the number of writes and their keys, if known"`
	Servers      List[Server] `json:"servers"`
	Unverified   Text         `json:"unverified,omitempty" resp:"-" doc:"Most recent promotion for which a loss is neither proven nor ruled out"`
	Managed      bool         `json:"managed,omitempty" resp:"-" doc:"Whether nodes run the group's servers"`
}

// Prospect is a group's failover readiness: whether its master could be replaced automatically, and why.
type Prospect struct {
	Possible bool   `json:"possible"`
	Why      string `json:"why"`
}

// String returns "yes" or "no" followed by the reason, or "" if p is nil.
func (p *Prospect) String() string {
	switch {
	case p == nil:
		return ""
	case p.Possible:
		return "yes: " + operation.OneLine(p.Why)
	}
	return "no: " + operation.OneLine(p.Why)
}

// Promotion describes a failover, switchover or replacement in progress.
type Promotion struct {
	Kind   string `json:"kind" enum:"failover,switchover,replace"`
	From   string `json:"from"`
	To     string `json:"to"`
	At     int64  `json:"at" doc:"Unix milliseconds"`
	Reason string `json:"reason"`
}

// String returns a one-line description, or "" if p is nil.
func (p *Promotion) String() string {
	if p == nil {
		return ""
	}
	return operation.OneLine(fmt.Sprintf("%s from %s to %s: %s", p.Kind, p.From, p.To, p.Reason))
}

// Server combines a Redis server's topology entry with the local probe result.
type Server struct {
	operation.Named
	Addr    string `json:"addr"`
	Role    string `json:"role" enum:"master,replica" doc:"Role in the topology"`
	Zone    string `json:"zone"`
	Version string `json:"version"`
	RunID   string `json:"run_id"`
	ReplID  string `json:"replid"`
	// RESP replies carry the state in the Seen field, which is nil if the state is unknown, and the link status in LinkUp, which is
	// encoded as an integer.
	State     string  `json:"state" resp:"-" enum:"unknown,up,loading,syncing,busy,denied,suspect,down,diverged" doc:"State as seen by the queried node"`
	Seen      *string `json:"-" resp:"state"`
	Link      Text    `json:"link" resp:"-" enum:"up,down" doc:"Replication link status"`
	LinkUp    *bool   `json:"-" resp:"link"`
	LagBytes  *int64  `json:"lag_bytes" doc:"Replication lag"`
	Offset    *int64  `json:"offset" doc:"Replication offset"`
	Keys      *int64  `json:"keys"`
	Memory    *int64  `json:"memory_bytes"`
	Priority  *int64  `json:"priority" doc:"Value of replica-priority; 0 prevents promotion"`
	AgeMS     *int64  `json:"age_ms" doc:"Age of this information"`
	SyncRead  *int64  `json:"sync_bytes" doc:"Bytes received in a full sync; null unless syncing"`
	SyncTotal *int64  `json:"sync_total_bytes" doc:"Size of the full sync; null if unknown"`
	MaxMemory *int64  `json:"maxmemory_bytes" doc:"Memory limit; 0 for no limit"`
	Policy    Text    `json:"maxmemory_policy" doc:"Eviction policy"`
	Evicted   *int64  `json:"evicted_keys" doc:"Keys evicted since the server started"`
	Error     Text    `json:"error" resp:"-" doc:"Why the state is not up"`
	Node      string  `json:"node,omitempty" resp:"-" doc:"The node that runs a managed server"`
	Site      string  `json:"site,omitempty" resp:"-"`

	CertificateExpiresAt *int64 `json:"certificate_expires_at" resp:"-" doc:"Expiry of the TLS certificate that it last presented, in Unix milliseconds; null without TLS"`
}

// groups lists all groups in ID order.
func (o *Ops) groups(context.Context, Caller, none) (List[Group], error) {
	state, health := o.cfg.Store.State(), o.cfg.Health()
	list, readiness := groupsOf(state, health), o.failoverReadiness(state, health)
	for i := range list {
		if p, ok := readiness[int(list[i].ID)]; ok {
			if !p.Possible && p.Candidate != "" {
				p.Why += "; the candidate is " + p.Candidate
			}
			list[i].Failover = &Prospect{Possible: p.Possible, Why: p.Why}
			list[i].FailoverText = list[i].Failover.String()
		}
	}
	return list, nil
}

// failoverReadiness reports, by group ID, whether a failover would be possible if the master failed now.
func (o *Ops) failoverReadiness(s *topology.State, health map[string]probe.Health) map[int]failover.Prospect {
	readiness := failover.Prospects(s, health, time.Now())
	if o.cfg.Store.Status().LeaderID == "" {
		for id := range readiness {
			readiness[id] = failover.Prospect{Why: "there is no leader to start one; see CODIS.INFO"}
		}
	}
	return readiness
}

// groupsOf combines the topology with the probe results.
func groupsOf(s *topology.State, health map[string]probe.Health) List[Group] {
	owned := warning.SlotsPerGroup(s)
	var list List[Group]
	for _, id := range sortedKeys(s.Groups) {
		g := s.Groups[id]
		row := Group{ID: GroupID(id), Epoch: g.Epoch, Master: g.Master, Slots: owned[id], OwnAuth: g.Auth != nil, Managed: s.Fleet.Manages(id),
			Lost: lossText(g.Losses, lossProven), Unverified: lossText(g.Losses, lossUnknown)}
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
			if shown.Node = warning.ManagerOf(s, srv.Addr); shown.Node != "" && h.Err != nil {
				shown.Error = Text(warning.Reason(h.Err))
			}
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
	s := Server{Addr: srv.Addr, Role: "replica", Zone: srv.Zone, Site: srv.Site, Version: srv.Version, RunID: srv.RunID, ReplID: srv.ReplID, State: "unknown"}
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
	if !h.CertificateExpiry.IsZero() {
		s.CertificateExpiresAt = known(h.CertificateExpiry.UnixMilli())
	}
	if h.Syncing {
		s.SyncRead, s.SyncTotal = &h.SyncRead, orNull(h.SyncTotal)
	}
	return s
}

// groupOf returns a group, or a NOGROUP error.
func groupOf(s *topology.State, id int) (topology.Group, error) {
	g, ok := s.Groups[id]
	if !ok {
		return g, operation.Refuse(topology.CodeNoGroup, "CODIS.GROUPS lists them", "group %d does not exist", id)
	}
	return g, nil
}

type groupDeletion struct {
	ID GroupID `syntax:"gid" json:"id" doc:"Group"`
}

// groupDel removes a group. Its servers keep their data and roles; see release.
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

// release restores the replication credentials of a replica that has left its group, so that it keeps replicating from its master.
func (o *Ops) release(ctx context.Context, done *Notes, t redis.Target) {
	if err := o.cfg.Redis.Release(ctx, t); err != nil {
		done.Addf("warning: run CONFIG SET masteruser and masterauth on %s before reusing it as a replica: the cluster could not restore these settings (%v)", t.Addr, err)
	}
}

type detachment struct {
	ID    GroupID `syntax:"gid" json:"id" doc:"Group"`
	Addr  Addr    `syntax:"addr" json:"addr" doc:"host:port"`
	Force bool    `syntax:"[FORCE]" json:"force" doc:"Detach even the last replica of a group with slots, or one that may have newer data than its master"`
}

// groupDetach removes a replica from its group. The server keeps its data and role; see release.
func (o *Ops) groupDetach(ctx context.Context, who Caller, r detachment) (done Notes, err error) {
	before, group, addr := o.cfg.Store.State(), int(r.ID), string(r.Addr)
	var verdict failover.Assessment
	err = o.changeGroup(ctx, who, group, func(state *topology.State, g topology.Group) (topology.Body, error) {
		holder, _, known := state.FindServer(addr)
		last := known && holder == group && addr != g.Master && !g.Remote(addr) && len(g.Local().Servers) == 2
		if last && !r.Force && warning.SlotsPerGroup(state)[group] > 0 {
			return nil, operation.Refuse(topology.CodeBusy, "attach another replica first, or use FORCE",
				"server %s is the only replica of group %d, which would lose its redundancy", addr, group)
		}
		if known && holder == group && addr != g.Master {
			if verdict = o.assess(ctx, group, failover.Step{Action: failover.StepDetach, Addr: addr, Force: r.Force}); verdict.Refusal != nil {
				return nil, operation.Refuse(topology.CodeBusy, "wait until the group has a master, or use FORCE", "server %s may have the newest data of group %d: %v", addr, group, verdict.Refusal)
			}
		}
		return topology.ServerDetach{Group: group, Addr: addr, Force: r.Force}, nil
	})
	if err != nil {
		return done, err
	}
	if state := o.cfg.Store.State(); state.Settings.Int("durability-replicas") > 0 {
		if _, err := o.cfg.Store.Barrier(ctx, state.Epoch); err != nil {
			done.Addf("warning: a node that has not applied this change may still count %s for durability-replicas (%v)", addr, err)
		}
	}
	if slices.ContainsFunc(before.Fleet.Servers, func(m topology.ManagedServer) bool { return m.Addr == addr && m.Active() }) {
		done.Addf("server %s is managed: it will be stopped and replaced, and its directory is kept", addr)
		return done, nil
	}
	if verdict.Keep && verdict.Lost[0].Err == nil { // restoring the replica's replication credentials would let a sync overwrite its data
		done.Addf("server %s was not reconfigured, because it may have data that the master lacks", addr)
		return done, nil
	}
	done.Addf("server %s was not reconfigured: while it runs, it keeps replicating from its master", addr)
	o.release(ctx, &done, redis.TargetFor(before, group, addr))
	return done, nil
}

type promotion struct {
	ID    GroupID `syntax:"gid" json:"id" doc:"Group"`
	Addr  Addr    `syntax:"addr" json:"addr" doc:"host:port"`
	Force bool    `syntax:"[FORCE]" json:"force" doc:"Promote even if a check fails; writes that only the old master has are lost"`
	lossPreview
}

type lossPreview struct {
	DryRun bool `syntax:"[DRYRUN]" json:"dry_run" doc:"Show each server's key count and age, and what would be lost, without changing anything"`
}

// Turned is the result of a promotion or a master replacement.
type Turned struct {
	PauseMS   int64        `json:"pause_ms" doc:"How long the group's requests were paused"`
	LostBytes *int64       `json:"lost_bytes" doc:"Lower bound on lost acknowledged writes; null if unknown"`
	Notes     List[string] `json:"notes" doc:"Notes and warnings"`
}

func (t Turned) Reply() any { return Notes{Notes: t.Notes} }

func (o *Ops) groupPromote(ctx context.Context, who Caller, r promotion) (Turned, error) {
	if r.DryRun {
		return o.previewPromotion(ctx, int(r.ID), failover.Step{Addr: string(r.Addr), Force: r.Force})
	}
	readOnly := ""
	if g, err := groupOf(o.cfg.Store.State(), int(r.ID)); err == nil && !r.Force { // FORCE is meant for dead masters, so skip querying the master's clients
		readOnly = o.directClientsNote(ctx, g, string(r.Addr))
	}
	t, err := o.runPromotion(int(r.ID), func() (failover.Result, error) {
		return o.cfg.Promoter.Promote(ctx, failover.Promote{Group: int(r.ID), Addr: string(r.Addr), Force: r.Force, Who: who.Name})
	})
	if err == nil && readOnly != "" {
		t.Notes = append(t.Notes, readOnly)
	}
	return t, err
}

type replacement struct {
	ID    GroupID `syntax:"gid" json:"id" doc:"Group"`
	Addr  Addr    `syntax:"addr" json:"addr" doc:"host:port"`
	Force bool    `syntax:"FORCE" json:"force" doc:"Confirm that data missing from this server will be lost"`
	lossPreview
}

func (o *Ops) groupReplace(ctx context.Context, who Caller, r replacement) (Turned, error) {
	if r.DryRun {
		return o.previewPromotion(ctx, int(r.ID), failover.Step{Addr: string(r.Addr), Force: true})
	}
	if !r.Force {
		return Turned{}, operation.Refuse(topology.CodeBadArg, fmt.Sprintf("confirm with CODIS.GROUP REPLACE %d %s FORCE", r.ID, r.Addr),
			"any data missing from %s would be permanently lost to group %d", r.Addr, r.ID)
	}
	return o.runPromotion(int(r.ID), func() (failover.Result, error) {
		return o.cfg.Promoter.Replace(ctx, failover.Replace{Group: int(r.ID), Addr: string(r.Addr), Who: who.Name})
	})
}

func (o *Ops) runPromotion(group int, do func() (failover.Result, error)) (Turned, error) {
	if _, err := groupOf(o.cfg.Store.State(), group); err != nil {
		return Turned{}, err
	}
	done, err := do()
	t := Turned{PauseMS: done.Pause.Milliseconds(), LostBytes: known(done.LostBytes)}
	t.Notes = append(t.Notes, fmt.Sprintf("requests were paused for %d ms", t.PauseMS))
	if done.Note != "" {
		t.Notes = append(t.Notes, done.Note)
	}
	return t, promoterError(err)
}

// promoterError attaches an error code to an error from the failover controller. It returns nil if err is nil.
func promoterError(err error) error {
	switch {
	case errors.Is(err, failover.ErrNotLeading), errors.Is(err, raftstore.ErrNotLeader):
		return operation.Refuse(CodeNoLeader, "try again", "%v", err)
	case err == nil, errors.As(err, new(*topology.Error)), errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled):
		return err
	}
	return operation.ServerError(err, "")
}

// previewPromotion describes the data on each of a group's servers, and what the promotion would lose.
func (o *Ops) previewPromotion(ctx context.Context, group int, step failover.Step) (Turned, error) {
	if _, err := groupOf(o.cfg.Store.State(), group); err != nil {
		return Turned{}, err
	}
	step.Action = failover.StepPromote
	verdict := o.assess(ctx, group, step)
	if verdict.Refusal == nil && len(verdict.Remain) > 0 {
		verdict.Refusal = verdict.Remain[0].Err
	}
	return Turned{Notes: failover.Describe(verdict, step)}, promoterError(verdict.Refusal)
}

type acknowledgement struct {
	ID GroupID `syntax:"gid" json:"id" doc:"Group"`
}

func (o *Ops) groupAck(ctx context.Context, who Caller, r acknowledgement) (Notes, error) {
	return Notes{}, o.propose(ctx, who, topology.GroupRollback{Group: int(r.ID)})
}

type groupAuth struct {
	ID   GroupID `syntax:"gid" json:"id" doc:"Group"`
	Auth `syntax:"[user] password"`
}

// Auth holds credentials for Redis servers. An empty password selects the cluster's default credentials.
type Auth struct {
	User     string `json:"user,omitempty" doc:"Optional user name"`
	Password string `json:"password,omitempty" doc:"If empty, the cluster's default credentials apply"`
}

func (a *Auth) ParseArgs(args []string) (int, error) {
	if len(args) > 2 {
		return 0, operation.BadArg("AUTH takes [user] password, got %d arguments", len(args))
	}
	*a = Auth{Password: args[len(args)-1]}
	if len(args) == 2 {
		a.User = args[0]
	}
	if a.User != "" && a.Password == "" {
		return 0, operation.BadArg("AUTH has a user and an empty password")
	}
	return len(args), nil
}

func (a *Auth) FormatArgs() []string {
	if a.User == "" {
		return []string{a.Password}
	}
	return []string{a.User, a.Password}
}

// credentials returns the group-specific credentials, or nil for the cluster's defaults.
func (a *Auth) credentials() *topology.Credentials {
	if a == nil || a.Password == "" {
		return nil
	}
	return &topology.Credentials{User: a.User, Password: a.Password}
}

// groupAuth sets the credentials for a group's servers. It rejects credentials that no server accepts, because they would make the
// whole group unavailable.
func (o *Ops) groupAuth(ctx context.Context, who Caller, r groupAuth) (done Notes, err error) {
	own := r.credentials()
	err = o.changeGroup(ctx, who, int(r.ID), func(state *topology.State, g topology.Group) (topology.Body, error) {
		done = Notes{}
		if state.Fleet.Manages(g.ID) {
			return nil, operation.Refuse(topology.CodeBusy, "", "group %d has managed servers, which use a generated password", g.ID)
		}
		var failed []string
		for _, srv := range g.Servers {
			if _, err := o.cfg.Redis.Inspect(ctx, redis.NewTarget(state, srv.Addr, own)); err != nil {
				failed = append(failed, err.Error())
				done.Addf("warning: not usable with these credentials: %v", err)
			}
		}
		if len(failed) == len(g.Servers) {
			return nil, operation.Refuse(CodeServer, "", "no server of group %d is usable with these credentials: %s", r.ID, strings.Join(failed, "; "))
		}
		return topology.GroupAuth{Group: int(r.ID), Auth: own}, nil
	})
	return done, err
}

// Zone is the request of CODIS.GROUP ZONE.
type Zone struct {
	ID   GroupID `syntax:"gid" json:"id" doc:"Group"`
	Addr Addr    `syntax:"addr" json:"addr" doc:"host:port"`
	Zone string  `syntax:"zone" json:"zone" doc:"Zone name; empty clears it"`
}

// groupZone records a server's zone, which is used to route reads to the nearest replica.
func (o *Ops) groupZone(ctx context.Context, who Caller, r Zone) (Notes, error) {
	return Notes{}, o.changeGroup(ctx, who, int(r.ID), func(_ *topology.State, g topology.Group) (topology.Body, error) {
		for _, srv := range g.Servers {
			if srv.Addr == string(r.Addr) {
				srv.Zone = r.Zone // keep the other fields as currently recorded
				return topology.ServerUpdate{Group: g.ID, Server: srv}, nil
			}
		}
		return nil, operation.Refuse(topology.CodeNoServer, "CODIS.GROUPS lists them", "group %d has no server %s", r.ID, r.Addr)
	})
}

// directClientsNote returns a warning about clients that are connected directly to a group's master and will get READONLY errors
// after a switchover. It returns "" if there are none.
func (o *Ops) directClientsNote(ctx context.Context, g topology.Group, next string) string {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	users, _ := o.cfg.Redis.Users(ctx, redis.NewTarget(o.cfg.Store.State(), g.Master, g.Auth)) // an unreachable master has no clients to warn about
	if len(users) == 0 || g.Master == next {
		return ""
	}
	return fmt.Sprintf("%d clients were connected directly to %s, such as %s, and now get -READONLY; to update Codis 3 proxies, run: codis-admin --dashboard=HOST:18080 --promote-server --gid=%d --addr=%s",
		len(users), g.Master, users[0], g.ID, next)
}
