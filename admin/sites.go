package admin

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"codis/admin/fleet"
	"codis/admin/internal/operation"
	"codis/admin/internal/warning"
	"codis/migrate/probe"
	"codis/raftstore"
	"codis/raftstore/topology"
)

func siteOperations() []Operation {
	return []Operation{{
		Name: "CODIS.SITES", HTTP: "sites GET /sites", Leader: true, Do: operation.Read((*Ops).sites),
		Help: "List the sites, their lag, and whether they could take over",
		About: "LAG is the age of the newest write that a site is known to have. A disaster loses only newer writes.\n" +
			"A node that is cut off from the leader reports its own view.",
		Examples: []string{"codis sites", "codis sites --watch"},
	}, {
		Name: "CODIS.SITE", Sub: "STANDBY", HTTP: "setStandby POST /sites/{name}/standby", Admin: true, Do: operation.Change((*Ops).siteStandby),
		Help: "Keep a replica of every group at a site",
		About: "Managed replicas are created there, and synchronize one at a time. Attach external ones with a site.\n" +
			"The name none turns the standby off, and removes its managed replicas.",
		Examples: []string{"codis site standby west", "codis site standby none"},
	}, {
		Name: "CODIS.SITE", Sub: "PROMOTE", HTTP: "promoteSite POST /sites/{name}/promote", Admin: true, AwaitsRules: true, Do: operation.Change((*Ops).sitePromote),
		Help: "Make the standby site the primary site",
		About: "The voters and masters move there without losing a write, and the sites swap their roles.\n" +
			"FORCE is for a lost primary site: run it on a node of the standby site. It needs no quorum, and loses the\n" +
			"writes that have not arrived. A site that is only cut off keeps serving, so move its clients away.",
		Examples: []string{"codis site promote west", "codis site promote west --force --dry-run", "codis site promote west --force"},
	}}
}

// Sites is the result of CODIS.SITES.
type Sites struct {
	operation.Named
	Live    bool         `json:"live" doc:"Whether the leader replied; otherwise this is the queried node's view"`
	Epoch   uint64       `json:"epoch" doc:"Topology epoch"`
	Sites   List[Site]   `json:"sites" doc:"The primary site first; empty if no node or server has a site"`
	Moving  List[string] `json:"moving" doc:"What a promotion is still moving to the primary site"`
	Blocked List[string] `json:"blocked" doc:"Groups that cannot move there without an operator"`
}

// Site describes one site.
type Site struct {
	operation.Named
	Name        string          `json:"name"`
	Role        string          `json:"role" enum:"primary,standby,none"`
	Nodes       int             `json:"nodes"`
	NodesUp     *int            `json:"nodes_up" doc:"Null if the leader is unreachable"`
	Voters      int             `json:"voters"`
	Masters     int             `json:"masters"`
	LagSeconds  *float64        `json:"lag_seconds" doc:"Largest lag of its groups; null for the primary site, or if a group has no copy"`
	CanTakeOver bool            `json:"can_take_over"`
	Why         List[string]    `json:"why" doc:"Why it could not take over"`
	Former      List[string]    `json:"former" doc:"Nodes that a forced promotion or recovery has removed, and that have not returned"`
	Groups      List[SiteGroup] `json:"groups" doc:"Empty for the primary site"`
}

// SiteGroup describes the best copy of a group at a site.
type SiteGroup struct {
	operation.Named
	Group      int      `json:"group"`
	Managed    bool     `json:"managed"`
	Addr       Text     `json:"addr"`
	Connected  bool     `json:"connected" doc:"Whether it replicates from the master now"`
	LagSeconds *float64 `json:"lag_seconds" doc:"Age of the newest write that it is known to have; null if it has no usable data"`
	Why        Text     `json:"why" doc:"Why it could not take over"`
}

func (o *Ops) observeSites() warning.Observation {
	return warning.Observation{State: o.cfg.Store.State(), Status: o.cfg.Store.Status(), Servers: o.cfg.Health(), Now: time.Now()}
}

func (o *Ops) sites(context.Context, Caller, none) (Sites, error) {
	obs := o.observeSites()
	s := obs.State
	all := Sites{Live: obs.Status.Nodes != nil, Epoch: s.Epoch}
	for _, name := range s.SiteNames() {
		all.Sites = append(all.Sites, siteOf(obs, name))
	}
	for _, id := range sortedKeys(s.Nodes) {
		if n := s.Nodes[id]; n.Voter && n.Site != s.Sites.Primary {
			all.Moving = append(all.Moving, fmt.Sprintf("node %s at site %s still votes", id, n.Site))
		}
	}
	for _, c := range warning.CopiesAt(obs, s.Sites.Primary) {
		state := obs.Servers[c.Addr].State
		switch {
		case c.Addr == s.Groups[c.Group].Master, c.Addr == "" && warning.SlotsPerGroup(s)[c.Group] == 0:
		case c.Addr == "" || c.Why != "" && s.Groups[c.Group].Promotion == nil && (state == probe.StateDown || state == probe.StateUp):
			all.Blocked = append(all.Blocked, fmt.Sprintf("group %d: %s", c.Group, c.Why))
		default:
			all.Moving = append(all.Moving, fmt.Sprintf("the master of group %d is still at site %s", c.Group, s.Groups[c.Group].Site()))
		}
	}
	return all, nil
}

func siteOf(obs warning.Observation, name string) Site {
	s, up := obs.State, 0
	site := Site{Name: name, Role: "none", Nodes: len(s.NodesAt(name))}
	for _, id := range s.NodesAt(name) {
		if s.Nodes[id].Voter {
			site.Voters++
		}
		if lease, known := obs.Status.Nodes[id]; known && lease.Age <= s.Settings.Duration("lease") {
			up++
		}
	}
	if obs.Status.Nodes != nil {
		site.NodesUp = &up
	}
	for _, n := range s.Sites.Former {
		if n.Site == name {
			site.Former = append(site.Former, n.ID)
		}
	}
	for _, g := range s.Groups {
		if g.Site() == name {
			site.Masters++
		}
	}
	switch name {
	case s.Sites.Primary:
		site.Role = "primary"
		return site
	case s.Sites.Standby:
		site.Role = "standby"
	default:
		site.Why = append(site.Why, notStandby)
	}
	if site.Nodes == 0 {
		site.Why = append(site.Why, "it has no nodes")
	} else if site.NodesUp != nil && 2*up <= site.Nodes {
		site.Why = append(site.Why, fmt.Sprintf("only %d of its %d nodes are reachable", up, site.Nodes))
	}
	site.LagSeconds = new(0.0)
	for _, c := range warning.CopiesAt(obs, name) {
		g := SiteGroup{Group: c.Group, Managed: s.Fleet.Manages(c.Group), Addr: Text(c.Addr), Connected: c.InSync > 0, Why: Text(c.Why)}
		if c.Lag < 0 {
			site.LagSeconds = nil
		} else if g.LagSeconds = new(roundLag(c.Lag).Seconds()); site.LagSeconds != nil {
			*site.LagSeconds = max(*site.LagSeconds, *g.LagSeconds)
		}
		if site.Groups = append(site.Groups, g); c.Why != "" {
			site.Why = append(site.Why, fmt.Sprintf("group %d: %s", c.Group, c.Why))
		}
	}
	site.CanTakeOver = len(site.Why) == 0
	return site
}

const notStandby = "it is not the standby site, so migrations do not wait for it"

// roundLag rounds up, because the lag is a bound on the loss.
func roundLag(lag time.Duration) time.Duration {
	const unit = 100 * time.Millisecond
	return (lag + unit - 1).Truncate(unit)
}

// SiteName is the name of a site. Letter case is ignored.
type SiteName string

// ParseArg implements the parsing of a command argument.
func (n *SiteName) ParseArg(arg string) error {
	if *n = SiteName(strings.ToLower(arg)); *n == topology.NoSite {
		return nil
	}
	return topology.CheckSiteName(string(*n))
}

// SiteChange is the result of a command that changes the roles of sites.
type SiteChange struct {
	operation.Named
	Site  string       `json:"site"`
	Epoch uint64       `json:"epoch" doc:"The change is in effect once CODIS.SITES shows this epoch or a later one, with the site in its new role"`
	Notes List[string] `json:"notes" doc:"What will be lost, and warnings"`
}

// Reply returns the RESP form of the result.
func (c SiteChange) Reply() any { return Notes{Notes: c.Notes} }

func (c *SiteChange) addf(format string, args ...any) {
	c.Notes = append(c.Notes, fmt.Sprintf(format, args...))
}

type standbyRequest struct {
	Name SiteName `syntax:"name|none" json:"name" doc:"Site, or none"`
}

func (o *Ops) siteStandby(ctx context.Context, who Caller, r standbyRequest) (SiteChange, error) {
	s, done, site := o.cfg.Store.State(), SiteChange{Site: string(r.Name)}, string(r.Name)
	if site == topology.NoSite {
		site = ""
	} else if site != s.Sites.Primary && len(s.NodesAt(site)) > 0 { // the state machine refuses other sites
		if err := o.checkRoom(ctx, s.Sites.Primary, site); err != nil {
			return done, err
		}
	}
	if err := o.propose(ctx, who, topology.SiteStandby{Site: site}); err != nil {
		return done, err
	}
	for _, id := range sortedKeys(s.Groups) {
		if site != "" && !s.Fleet.Manages(id) && len(s.Groups[id].At(site)) == 0 {
			done.addf("group %d has external servers: add its replica with CODIS.GROUP ATTACH %d host:port SITE %s", id, id, site)
		}
	}
	done.Epoch = o.cfg.Store.State().Epoch
	return done, nil
}

// checkRoom returns an error unless the managed servers would fit if the sites had the given roles.
func (o *Ops) checkRoom(ctx context.Context, primary, standby string) error {
	if o.cfg.Fleet == nil || len(o.cfg.Store.State().Fleet.Servers) == 0 {
		return nil
	}
	_, err := o.cfg.Fleet.Preview(ctx, fleet.WithSites(primary, standby))
	return err
}

type sitePromotion struct {
	Name   SiteName `syntax:"name" json:"name" doc:"Site"`
	Force  bool     `syntax:"[FORCE]" json:"force" doc:"Take over from a lost primary site, without a quorum; writes that have not arrived are lost"`
	DryRun bool     `syntax:"[DRYRUN]" json:"dry_run" doc:"Check, and show what would be lost, without changing anything"`
}

func (r sitePromotion) dry() bool        { return r.DryRun }
func (r sitePromotion) leaderless() bool { return r.Force }

// settleTimeout is how long a promotion waits for the probes of a node that has just started, or for replicas that are reconnecting
// after the previous promotion.
const settleTimeout = 10 * time.Second

func (o *Ops) sitePromote(ctx context.Context, who Caller, r sitePromotion) (SiteChange, error) {
	obs, name := o.observeSites(), string(r.Name)
	unsettled := func(c warning.SiteCopy) bool {
		state := obs.Servers[c.Addr].State
		return c.Addr != "" && (state == probe.StateUnknown || !r.Force && name == obs.State.Sites.Standby && state.Alive() && c.InSync == 0 && obs.State.Groups[c.Group].Site() != name)
	}
	for end := obs.Now.Add(settleTimeout); obs.Now.Before(end) && slices.ContainsFunc(warning.CopiesAt(obs, name), unsettled); obs = o.observeSites() {
		time.Sleep(50 * time.Millisecond) // Config.Health sends no notification
	}
	s, done := obs.State, SiteChange{Site: name, Epoch: obs.State.Epoch}
	if len(s.NodesAt(name)) == 0 {
		return done, operation.Refuse(topology.CodeNoNode, "CODIS.SITES lists the sites", "no node is at site %s", name)
	}
	if r.Force {
		return o.takeOver(ctx, who, obs, r)
	}
	if name == s.Sites.Primary {
		done.addf("site %s is already the primary site", name)
		return done, nil
	}
	if err := checkSwap(obs, name); err != nil {
		return done, err
	}
	if err := o.checkRoom(ctx, name, s.Sites.Primary); err != nil {
		return done, err
	}
	if nodes := len(s.NodesAt(name)); nodes < 3 {
		done.addf("warning: site %s has fewer than three nodes, so the failure of one loses the quorum", name)
	}
	if r.DryRun {
		done.addf("site %s can be promoted without losing a write", name)
		return done, nil
	}
	err := o.propose(ctx, who, topology.SitePromote{Site: name})
	done.Epoch = o.cfg.Store.State().Epoch
	return done, err
}

// checkSwap returns an error unless a planned promotion could finish now.
func checkSwap(obs warning.Observation, name string) error {
	s := obs.State
	refuse := func(hint, format string, args ...any) error {
		return operation.Refuse(topology.CodeBusy, hint, "site %s cannot take over: %s", name, fmt.Sprintf(format, args...))
	}
	if name != s.Sites.Standby {
		return refuse("run CODIS.SITE STANDBY "+name+" first", "it is not the standby site")
	}
	if site := siteOf(obs, name); !site.CanTakeOver {
		return refuse("see CODIS.SITES", "%s", site.Why[0])
	}
	if err := s.CheckStart(topology.ActivitySitePromotion); err != nil {
		return err
	}
	durability := s.Settings.Int("durability-replicas")
	for _, c := range warning.CopiesAt(obs, name) {
		switch {
		case s.Groups[c.Group].Site() == name:
		case c.InSync == 0 || c.Lag > s.Settings.Duration("standby-max-lag"):
			return refuse("see CODIS.SITES", "the replica of group %d, %s, is disconnected or lags", c.Group, c.Addr)
		case c.InSync <= durability && !(s.Fleet.Manages(c.Group) && s.Settings.Bool("server-automation")):
			return refuse("attach more replicas there", "group %d needs %d servers there for durability-replicas", c.Group, durability+1)
		}
	}
	return nil
}

// takeOver is a forced promotion. It runs on the node that the operator is connected to.
func (o *Ops) takeOver(ctx context.Context, who Caller, obs warning.Observation, r sitePromotion) (SiteChange, error) {
	s, name := obs.State, string(r.Name)
	done := SiteChange{Site: name, Epoch: s.Epoch, Notes: lossOfTakeover(obs, name)}
	if name != s.Sites.Primary && name != s.Sites.Standby {
		done.addf("warning: %s, and the keys of a recent one may be lost regardless of their age", notStandby)
	}
	const moveClients = "warning: if site %s is only cut off, it keeps serving until the link returns, and those writes are lost too: move its clients now"
	// After an earlier promotion or codis recover, the site has the leader, and only the masters are missing.
	if s.Nodes[obs.Status.LeaderID].Site == name && (s.Sites.Primary == name || len(s.NodesAt(s.Sites.Primary)) == 0) {
		if successor := s.Sites.Successor; successor != nil {
			done.addf("warning: the site that promoted %s has taken over, and all writes since then are missing here; if its nodes return, they replace this site again", successor.Server)
		}
		if s.Sites.Primary == name && len(done.Notes) == 0 {
			done.addf("site %s is already the primary site", name)
			return done, nil
		}
		if s.Sites.Primary != name && len(s.NodesAt(s.Sites.Primary)) == 0 {
			done.addf("warning: the recovered slot table may predate migrations; run CODIS.FSCK before any new job, and rescue the keys that it finds")
		}
		if site := s.Sites.FormerServing(); site != "" {
			done.addf(moveClients, site)
		}
		if r.DryRun {
			return done, nil
		}
		return done, o.propose(ctx, who, topology.SitePromote{Site: name, Force: true})
	}
	if self := s.Nodes[obs.Status.ID]; self.Site != name {
		return done, operation.Refuse(topology.CodeBadArg, "connect to a node of site "+name+", such as "+s.Nodes[s.NodesAt(name)[0]].Addr, "node %s is at site %s", self.ID, self.Site)
	}
	copies := warning.CopiesAt(obs, name)
	if len(copies) > 0 && !slices.ContainsFunc(copies, func(c warning.SiteCopy) bool { return c.Lag >= 0 }) {
		return done, operation.Refuse(topology.CodeBusy, "start its servers, or restore a backup", "site %s has no data of any group (group %d: %s)", name, copies[0].Group, copies[0].Why)
	}
	takeover, err := o.cfg.TakeOver(ctx, who.Name, r.DryRun)
	done.Epoch = takeover.Epoch
	done.addf("the slot table, users, rules and settings continue from epoch %d, which node %s has", takeover.Epoch, takeover.Node)
	if s.Settings.Int("durability-replicas") > 0 {
		until := "each group has enough replicas at this site"
		if len(s.Fleet.Servers) > 0 && !s.Settings.Bool("server-automation") {
			until += "; none is added while server-automation is no"
		}
		done.addf("warning: with durability-replicas, writes fail until %s", until)
	}
	done.addf(moveClients, otherSite(s, name))
	return done, err
}

func otherSite(s *topology.State, name string) string {
	if s.Sites.Primary == name {
		return s.Sites.Standby
	}
	return s.Sites.Primary
}

// lossOfTakeover describes what each group loses if a site takes over now.
func lossOfTakeover(obs warning.Observation, name string) (lines List[string]) {
	for _, c := range warning.CopiesAt(obs, name) {
		switch g := obs.State.Groups[c.Group]; {
		case g.Site() == name:
		case c.Lag < 0 && obs.State.Unconfirmed(c.Group) != nil && (c.Addr == "" || obs.Servers[c.Addr].State.Alive()):
			lines = append(lines, fmt.Sprintf("group %d has no data here (%s): the slots that have just moved to it return to their source and lose any later writes, and any others stay unavailable", c.Group, c.Why))
		case c.Lag < 0 || !obs.Servers[c.Addr].State.Alive():
			lines = append(lines, fmt.Sprintf("group %d stays unavailable (%d slots): %s", c.Group, warning.SlotsPerGroup(obs.State)[c.Group], c.Why))
		default:
			lines = append(lines, strings.TrimSuffix(fmt.Sprintf("group %d loses any writes after %s (%v ago), and continues with the %d keys of %s; %s", c.Group,
				obs.Now.Add(-c.Lag).UTC().Format(time.RFC3339), roundLag(c.Lag), obs.Servers[c.Addr].Keys, c.Addr, c.Why), "; "))
		}
	}
	return lines
}

// TakeOver is raftstore.Store.TakeOver.
type TakeOver func(ctx context.Context, who string, dryRun bool) (raftstore.Takeover, error)

type serverSite struct {
	ID   GroupID  `syntax:"gid" json:"id" doc:"Group"`
	Addr Addr     `syntax:"addr" json:"addr" doc:"host:port"`
	Site SiteName `syntax:"site" json:"site" doc:"Site"`
}

func (o *Ops) groupSite(ctx context.Context, who Caller, r serverSite) (Notes, error) {
	return Notes{}, o.changeGroup(ctx, who, int(r.ID), func(s *topology.State, g topology.Group) (topology.Body, error) {
		at := slices.IndexFunc(g.Servers, func(v topology.Server) bool { return v.Addr == string(r.Addr) })
		if at < 0 {
			return nil, operation.Refuse(topology.CodeNoServer, "CODIS.GROUPS lists them", "group %d has no server %s", r.ID, r.Addr)
		}
		if node := warning.ManagerOf(s, string(r.Addr)); node != "" {
			return nil, operation.BadArg("server %s is managed, so it is at the site of node %s", r.Addr, node)
		}
		server := g.Servers[at]
		server.Site = string(r.Site)
		return topology.ServerUpdate{Group: g.ID, Server: server}, checkSite(s, r.Site)
	})
}

// checkSite returns an error for a site without nodes, which is usually a typing mistake.
func checkSite(s *topology.State, site SiteName) error {
	if site != "" && len(s.NodesAt(string(site))) == 0 {
		return operation.Refuse(topology.CodeNoNode, "start its nodes with --site first", "no node is at site %s", site)
	}
	return nil
}
