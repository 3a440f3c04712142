package topology

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
)

// SiteFormat is the first format that records sites.
const SiteFormat Format = 7

const (
	// DefaultSite is the name of the site that unlabelled nodes form, until one of them is given a label.
	DefaultSite = "default"
	// NoSite is the argument with which an operator turns the standby off. No site can have this name.
	NoSite = "none"
)

// Sites holds the roles of the sites. It is zero until a node or server has a label. From then on, every node and server has one, so
// comparing two labels always tells whether a link between sites separates them.
type Sites struct {
	// Primary is the site of the voters and masters. After a change, the leader moves them there.
	Primary string `json:"primary"`
	// Standby is the site that keeps a replica of every group, or empty.
	Standby string `json:"standby,omitempty"`
	// Unlabelled is the site of the nodes that run without --site.
	Unlabelled string `json:"unlabelled"`
	// Forced is the epoch of the last promotion if it was forced; see State.Abandons.
	Forced uint64 `json:"forced,omitempty"`
	// ForcedAt is when the primary site was first promoted by force, in Unix milliseconds. The old site lacks all later writes.
	ForcedAt int64 `json:"forced_at,omitempty"`
	// Former lists the nodes that a takeover, or a recovery at another site than the primary, has removed, until they rejoin.
	// FormerQuorum is the number of their voters that could elect a leader.
	Former       []Node `json:"former,omitempty"`
	FormerQuorum int    `json:"former_quorum,omitempty"`
	// Successor is the evidence that another site has taken over, or nil. Promotions with epochs up to Dismissed are ignored as
	// evidence, because an operator has declared the site that made them lost.
	Successor *Supersede `json:"successor,omitempty"`
	Dismissed uint64     `json:"dismissed,omitempty"`
}

// SiteNames returns the primary site, followed by the other sites that have a role, a node or a server.
func (s *State) SiteNames() []string {
	if s.Sites.Primary == "" {
		return nil
	}
	others := map[string]bool{s.Sites.Standby: true}
	for _, n := range append(slices.Collect(maps.Values(s.Nodes)), s.Sites.Former...) {
		others[n.Site] = true
	}
	for _, g := range s.Groups {
		for _, server := range g.Servers {
			others[server.Site] = true
		}
	}
	delete(others, "")
	delete(others, s.Sites.Primary)
	return append([]string{s.Sites.Primary}, slices.Sorted(maps.Keys(others))...)
}

// NodesAt returns the sorted IDs of a site's members.
func (s *State) NodesAt(site string) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(s.Nodes)), func(id string) bool { return s.Nodes[id].Site != site })
}

// SiteOf returns the site of a member or former node, or "" if it is neither.
func (s *State) SiteOf(node string) string {
	if at := s.Sites.formerAt(node); at >= 0 {
		return s.Sites.Former[at].Site
	}
	return s.Nodes[node].Site
}

// Awaits reports whether a node is no longer a member, but is expected to rejoin.
func (s *State) Awaits(node string) bool { return s.Fleet.Awaits(node) || s.Sites.IsFormer(node) }

// IsFormer reports whether a node is in Former.
func (s Sites) IsFormer(node string) bool { return s.formerAt(node) >= 0 }

func (s Sites) formerAt(node string) int {
	return slices.IndexFunc(s.Former, func(n Node) bool { return n.ID == node })
}

// FormerServing returns the site at which the nodes in Former could still have a leader and serve clients, or "".
func (s Sites) FormerServing() string {
	voters := slices.DeleteFunc(slices.Clone(s.Former), func(n Node) bool { return !n.Voter })
	if len(voters) == 0 || len(voters) < s.FormerQuorum {
		return ""
	}
	if at := slices.IndexFunc(voters, func(n Node) bool { return n.Site != s.Primary }); at >= 0 {
		return voters[at].Site
	}
	return s.Primary
}

// leaveBehind records the members of before that a recovery has removed. If an earlier recovery has left a possible quorum behind,
// that one remains the quorum to watch.
func (s *Sites) leaveBehind(before *State, ids []string) {
	earlier := s.FormerServing() != ""
	if s.Former = slices.Clone(s.Former); !earlier {
		s.Former, s.FormerQuorum = nil, before.Voters()/2+1
	}
	for _, id := range ids {
		n := before.Nodes[id]
		n.Voter = n.Voter && !earlier
		s.Former = append(s.Former, n)
	}
}

// Abandons reports whether a forced promotion has given up a group's master, which is at another site.
func (s *State) Abandons(g Group) bool {
	return g.Site() != s.Sites.Primary && max(g.Promoted, g.Adopted) < s.Sites.Forced
}

// Site returns the site of the group's master.
func (g Group) Site() string { return g.siteOf(g.Master) }

func (g Group) siteOf(addr string) string {
	if at := g.serverAt(addr); at >= 0 {
		return g.Servers[at].Site
	}
	return ""
}

// Remote reports whether a server of the group is at another site than its master.
func (g Group) Remote(addr string) bool {
	site := g.siteOf(addr)
	return site != "" && site != g.Site()
}

// At returns the group's servers at a site.
func (g Group) At(site string) []Server {
	return slices.DeleteFunc(slices.Clone(g.Servers), func(server Server) bool { return server.Site != site })
}

// Local returns the group without its remote servers, other than those in keep. Failover, durability and cutovers use it, so that
// they never depend on the link between sites.
func (g Group) Local(keep ...string) Group {
	if site := g.Site(); site != "" {
		g.Servers = slices.DeleteFunc(slices.Clone(g.Servers), func(server Server) bool { return server.Site != site && !slices.Contains(keep, server.Addr) })
	}
	return g
}

// HasRemote reports whether the group has a remote server.
func (g Group) HasRemote() bool {
	return slices.ContainsFunc(g.Servers, func(server Server) bool { return server.Site != g.Servers[0].Site })
}

var siteName = regexp.MustCompile(`^[a-z0-9][a-z0-9_.-]{0,63}$`)

// CheckSiteName returns an error unless name can be the name of a site.
func CheckSiteName(name string) error {
	if !siteName.MatchString(name) || name == NoSite {
		return refuse(CodeBadArg, "%q is not a site name", clip(name)).hint("use up to 64 lowercase letters, digits, '.', '_' and '-', other than %q", NoSite)
	}
	return nil
}

func checkLabel(site string) *Error {
	if site == "" {
		return nil
	}
	if err := CheckSiteName(site); err != nil {
		return asRefusal(err)
	}
	return nil
}

func labelFormat(site string) Format {
	if site == "" {
		return oldestFormat
	}
	return SiteFormat
}

// CheckRelabel returns an error unless a member may run with a label. The first label of an unlabelled node names its whole site,
// but no node can change sites, because its servers and its vote would change sites with it.
func (s *State) CheckRelabel(node, site string) error {
	old := s.Nodes[node].Site
	if site == "" || site == old || (old == "" || old == DefaultSite) && !slices.Contains(s.SiteNames(), site) {
		return nil
	}
	return refuse(CodeBadArg, "node %s belongs to site %s, not %s", node, old, site).hint("correct --site; to move a node to another site, remove and reset it first")
}

// renameSite gives the site of the unlabelled nodes its name.
func (s *State) renameSite(name string) {
	rename := func(site *string) {
		if *site == "" || *site == DefaultSite {
			*site = name
		}
	}
	rename(&s.Sites.Primary)
	rename(&s.Sites.Unlabelled)
	if s.Sites.Standby != "" {
		rename(&s.Sites.Standby)
	}
	s.Sites.Former = slices.Clone(s.Sites.Former)
	for i := range s.Sites.Former {
		rename(&s.Sites.Former[i].Site)
	}
	for id, n := range s.Nodes {
		rename(&n.Site)
		s.Nodes[id] = n
	}
	for id, g := range s.Groups {
		g.Servers = slices.Clone(g.Servers)
		for i := range g.Servers {
			rename(&g.Servers[i].Site)
		}
		s.Groups[id] = g
	}
}

// labelled reports whether any node or server has a label.
func (s *State) labelled() bool {
	for _, n := range s.Nodes {
		if n.Site != "" {
			return true
		}
	}
	for _, g := range s.Groups {
		if slices.ContainsFunc(g.Servers, func(server Server) bool { return server.Site != "" }) {
			return true
		}
	}
	return false
}

// settleSites runs after every command, and labels whatever the command has added. A managed server is at its node's site, and an
// external one at the primary site.
func (s *State) settleSites() *Error {
	if s.Sites.Primary == "" {
		if !s.labelled() {
			return nil
		}
		s.renameSite(DefaultSite)
	}
	remote := false
	for id, n := range s.Nodes {
		n.Site = cmp.Or(n.Site, s.Sites.Unlabelled)
		s.Nodes[id], remote = n, remote || n.Site != s.Sites.Primary
		s.Sites.forget(func(former Node) bool { return former.ID == id || former.PeerAddr == n.PeerAddr })
	}
	managed := map[string]string{}
	for _, m := range s.Fleet.Servers {
		if m.Active() {
			managed[m.Addr] = s.Nodes[m.Node].Site
		}
	}
	for id, g := range s.Groups {
		for i, server := range g.Servers {
			if site := cmp.Or(managed[server.Addr], server.Site, s.Sites.Primary); site != server.Site {
				g.Servers = slices.Clone(g.Servers)
				g.Servers[i].Site = site
				s.Groups[id] = g
			}
		}
	}
	if remote && s.Settings.Text("on-quorum-loss") == "serve" {
		return refuse(CodeBadArg, "on-quorum-loss serve cannot be used with several sites, because a broken link would block every failover").hint("use stop or reads")
	}
	return nil
}

// forget removes the matching nodes from Former.
func (s *Sites) forget(match func(Node) bool) {
	if slices.ContainsFunc(s.Former, match) {
		if s.Former = slices.DeleteFunc(slices.Clone(s.Former), match); len(s.Former) == 0 {
			s.Former, s.FormerQuorum = nil, 0
		}
	}
}

// SiteStandby makes a site the standby. An empty Site turns the standby off.
type SiteStandby struct {
	Site string `json:"site"`
}

func (SiteStandby) typeName() string { return "site-standby" }
func (SiteStandby) since() Format    { return SiteFormat }

func (b SiteStandby) describe(*State) string {
	if b.Site == "" {
		return "the cluster has no standby site"
	}
	return fmt.Sprintf("site %s is the standby", b.Site)
}

func (b SiteStandby) apply(s *State, _ Command, _ uint64) *Error {
	switch {
	case b.Site == "":
	case b.Site == s.Sites.Primary:
		return refuse(CodeBadArg, "site %s is the primary site", b.Site).hint("promoting the other site swaps their roles")
	case len(s.NodesAt(b.Site)) == 0:
		return noSite(b.Site)
	}
	s.Sites.Standby = b.Site
	return nil
}

func noSite(site string) *Error {
	return refuse(CodeNoNode, "no node is at site %s", clip(site)).hint("start its nodes with --site; CODIS.SITES lists the sites")
}

// SitePromote makes a site the primary, and the previous primary the standby. The leader then moves the voters and masters.
type SitePromote struct {
	Site string `json:"site"`
	// Force abandons the masters at other sites instead of switching over.
	Force bool `json:"force,omitempty"`
}

func (SitePromote) typeName() string { return "site-promote" }
func (SitePromote) since() Format    { return SiteFormat }

func (b SitePromote) describe(*State) string {
	if b.Force {
		return fmt.Sprintf("site %s is promoted by force", b.Site)
	}
	return fmt.Sprintf("site %s is promoted", b.Site)
}

func (b SitePromote) apply(s *State, c Command, index uint64) *Error {
	if b.Site == "" || len(s.NodesAt(b.Site)) == 0 {
		return noSite(b.Site)
	}
	if refusal := s.checkStart(ActivitySitePromotion); refusal != nil && !b.Force && b.Site != s.Sites.Primary && s.Format >= FencingFormat {
		return refusal
	}
	if b.Site != s.Sites.Primary {
		s.Sites.Primary, s.Sites.Standby, s.Sites.Forced, s.Sites.ForcedAt = b.Site, s.Sites.Primary, 0, 0
	}
	if b.Force {
		s.Sites.Forced, s.Sites.ForcedAt = index, cmp.Or(s.Sites.ForcedAt, c.At)
		s.Sites.dismissSuccessor()
		s.abandonOtherSites(c, index)
	}
	return nil
}

// MasterAdopt keeps an abandoned master that has returned before any copy could replace it. It acknowledges this cluster's writes
// from now on, so only a switchover moves it to the primary site.
type MasterAdopt struct {
	Group int `json:"group"`
}

func (MasterAdopt) typeName() string { return "master-adopt" }
func (MasterAdopt) since() Format    { return SiteFormat }

func (b MasterAdopt) describe(s *State) string {
	return fmt.Sprintf("group %d keeps its master %s, which is reachable again", b.Group, s.Groups[b.Group].Master)
}

func (b MasterAdopt) apply(s *State, _ Command, index uint64) *Error {
	g, exists := s.Groups[b.Group]
	if !exists || g.Promotion != nil || !s.Abandons(g) {
		return refuse(CodeStale, "group %d has no abandoned master", b.Group)
	}
	g.Adopted = index
	s.Groups[g.ID] = g
	return nil
}

// abandonOtherSites ends the work that could only continue at a lost site. Package failover promotes the remaining groups.
func (s *State) abandonOtherSites(c Command, index uint64) {
	if t := s.Fleet.Task; t.Running() && t.Kind != TaskScale {
		s.Fleet.Task, s.Fleet.Revision = t.Ended(JobCancelled, "a site was promoted"), index
	}
	for _, m := range s.Fleet.Servers { // the old site's leader may promote a server that is still empty as far as this state knows
		g := s.Groups[m.Group]
		if at := g.serverAt(m.Addr); m.Phase == ServerMember && g.Servers[at].Site != s.Sites.Primary && g.Servers[at].ReplID == "" {
			m.Keep = true
			s.Fleet.put(m)
		}
	}
	for _, id := range slices.Sorted(maps.Keys(s.Groups)) {
		g := s.Groups[id]
		if p := g.Promotion; p != nil && g.siteOf(p.To) != s.Sites.Primary {
			_ = PromotionAbandon{Group: id, Epoch: p.Epoch}.apply(s, Command{}, index) // cannot fail for the promotion in progress
		}
		if len(g.At(s.Sites.Primary)) == 0 {
			s.abandonGroup(id, c, index)
		}
	}
}

// abandonGroup handles a group without a server at the new primary site, such as one that a scale has just added. Its unconfirmed
// slots return to their sources. If that leaves it empty, it is deleted and its jobs are cancelled.
func (s *State) abandonGroup(group int, c Command, index uint64) {
	for _, revert := range s.Unconfirmed(group) {
		_ = revert.apply(s, c, index) // cannot fail for an unconfirmed batch
	}
	if slices.ContainsFunc(s.Slots[:], func(slot Slot) bool { return slot.Group == group }) {
		return
	}
	for _, id := range slices.Sorted(maps.Keys(s.Jobs)) {
		j := s.Jobs[id]
		if j.State.Finished() || !j.involves(group) {
			continue
		}
		var others []Batch
		for _, b := range j.Batches {
			if from, to := b.Pair(); from != group && to != group {
				others = append(others, b)
			} else if b.Phase == BatchHolding {
				s.serve(j, b, from)
			}
		}
		j.Batches, j.State, j.Reason = others, JobCancelling, fmt.Sprintf("group %d was lost with its site", group)
		s.settle(j, c, index)
	}
	_ = GroupDel{ID: group}.apply(s, Command{}, index) // fails while a job cleans up other batches; the operator then deletes the group
}
