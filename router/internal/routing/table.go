// Package routing builds the table that maps slots to servers. The router publishes it to its event loops.
package routing

import (
	"cmp"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"reflect"
	"slices"
	"strconv"

	"codis/migrate/fence"
	"codis/migrate/position"
	"codis/raftstore/topology"
	"codis/router/acl"
	"codis/router/resp"
	"codis/router/secure"
)

// Health is the probed state of a server.
type Health struct {
	// Usable is set if the server responds, is not loading and, as a replica, is within replica-max-lag and replica-max-delay.
	Usable bool
	// Diverged is set when a replica has rejected replicated commands. It is not read from, and WAIT does not count it.
	Diverged bool
	// Announced is the host:port under which the master lists this replica, or ":port" if the host is unknown. If it is empty, the
	// address in the topology is used.
	Announced string
	// Strangers is ignored.
	//
	// Deprecated: the router checks after each WAIT which replicas it has counted.
	Strangers int
	// OutputLimit is the number of buffered reply bytes at which the server closes a connection, or 0 for no limit.
	OutputLimit int64
	// MaxMemory is the maxmemory of a master, against which its buffered replies count, or 0.
	MaxMemory int64
}

// Target identifies a server and holds its connection parameters.
type Target struct {
	Group          int
	Addr           string
	User, Password string
	TLS            secure.Client
}

// Key returns the target without its password. A server keeps authenticated connections when its password changes, so the router
// does too.
func (t Target) Key() Target {
	t.Password = ""
	return t
}

// Password returns the current password for a target from an older table, or its own if the server has left.
func (t *Table) Password(at Target) string {
	if password, ok := t.passwords[at.Key()]; ok {
		return password
	}
	return at.Password
}

// Route lists the servers of one group, as indexes into Table.Targets.
type Route struct {
	Group  int
	Master int
	// Replicas lists the readable replicas at this site. Nearest lists the usable servers on this host, or else in this zone,
	// or else all of them.
	Replicas, Nearest []int
}

// Table is the routing table, built from the topology and the servers' health. It is immutable once published.
type Table struct {
	Epoch uint64
	// Generation is the same for tables that differ only in their epoch.
	Generation uint64
	// Slots holds the routes of the active slots, and Holds describes the paused ones. A slot in neither is unassigned. The extra
	// last entry of Slots is for requests that span slots.
	Slots [topology.SlotCount + 1]*Route
	Holds map[int]Hold
	Layout
	// Mixed lists the masters that, during a migration, may store keys of slots that they do not serve.
	Mixed []int
	// Promoting lists the groups with a failover or switchover in progress. Switchovers holds the switchovers, by group.
	Promoting   []int
	Switchovers map[int]Switchover
	// Targets lists all servers. Roles, RunIDs and Health are parallel to it.
	Targets []Target
	Roles   []Role
	RunIDs  []string // "" if none is recorded
	Health  []Health
	// Distant lists the replicas at another site than this node, to which it sends no requests.
	Distant []int
	// Relabel holds, by group, the command that restores the group's label and last promotion epoch after a flush.
	Relabel map[int][]byte
	// Journaled reports whether a group has a journal. It is not for the hot path.
	Journaled func(group int) bool
	// Members holds the replicas that count for WAIT, by group.
	Members map[int]Members
	// Masters lists the masters of all groups, and Owners the masters of groups that own slots.
	Masters, Owners []int
	ReadFrom        ReadFrom
	Limits          Limits
	// Databases is the number of databases that clients can select.
	Databases int
	// Version is the oldest redis_version among the servers. RESP3 is set if that is at least 6.0.
	Version string
	RESP3   bool
	Stamps  topology.Stamps
	Users   *Users
	// passwords is indexed by Target.Key.
	passwords map[Target]string
}

// Layout determines which keys can be used together. Slots that were computed under another layout are invalid.
type Layout struct {
	// Placement is shared by tables while the rules are unchanged.
	Placement *topology.Placement
	// OneGroup is set while one group owns all slots, so that requests may span them.
	OneGroup bool
}

// ForDatabase returns the table for a command on a whole database. If a rule pins the database to one slot, the result lists only
// that slot's master as an owner.
func (t *Table) ForDatabase(db int) *Table {
	slot, ok := t.Placement.DatabaseSlot(db)
	if !ok || t.Slots[slot] == nil || slices.Contains(t.Mixed, t.Slots[slot].Master) {
		return t
	}
	narrow := *t
	narrow.Owners = []int{t.Slots[slot].Master}
	return &narrow
}

// Hold describes a slot that is paused for a cutover, or for a promotion, in which case From and To are equal.
type Hold struct {
	Since    uint64 // the epoch at which the pause began
	From, To *Route
	Slot     *topology.Slot // nil unless the slot is migrating
}

// Switchover holds a group's current and next master, as indexes into Table.Targets.
type Switchover struct {
	Epoch    uint64 // epoch of the promotion
	From, To int
}

// Location is where this node runs, for read-from nearest.
type Location struct {
	Host, Zone, Site string
}

// NewTable builds the table for a state. The caller sets Generation and Users.
func NewTable(s *topology.State, health map[string]Health, here Location) *Table {
	t := &Table{
		Epoch:    s.Epoch,
		ReadFrom: parseReadFrom(s.Settings.Text("read-from")),
		Users:    new(Users),
		Members:  map[int]Members{},
		Relabel:  map[int][]byte{},
		Limits:   newLimits(s),
	}
	t.Stamps, t.Placement, t.Journaled = s.Stamps, s.Placement(), s.Journaled
	t.Version, t.RESP3 = oldestVersion(s)
	t.Databases, _ = s.Databases()
	auth := topology.Credentials{
		User:     s.Settings.Text("backend-user"),
		Password: s.Settings.Text("backend-password"),
	}
	tls := secure.ToServers(s.Settings.Text)
	routes := make(map[int]*Route, len(s.Groups))
	for _, id := range slices.Sorted(maps.Keys(s.Groups)) {
		group := s.Groups[id]
		own := auth
		if group.Auth != nil {
			own = *group.Auth
		}
		routes[id] = t.addGroup(group, Target{Group: id, User: own.User, Password: own.Password, TLS: tls}, health, here)
		if group.Promotion != nil {
			t.Promoting = append(t.Promoting, id)
			t.addSwitchover(group)
		}
		if group.Identity != nil {
			t.Relabel[id] = resp.AppendCommandStrings(nil, "EVAL", relabel, "2", fence.HeartbeatKey, fence.GroupKey,
				position.Label(s.Label(id), group.Received), strconv.FormatUint(group.Promoted, 10))
		}
	}
	t.passwords = make(map[Target]string, len(t.Targets))
	for _, at := range t.Targets {
		t.passwords[at.Key()] = at.Password
	}
	owning := make(map[int]bool, len(routes))
	own := func(group int) {
		if !owning[group] {
			owning[group] = true
			t.Owners = append(t.Owners, routes[group].Master)
		}
	}
	for i, slot := range s.Slots {
		r := routes[slot.Group]
		if r == nil {
			continue
		}
		own(slot.Group)
		held := s.HeldBy(i)
		if held == 0 {
			t.Slots[i] = r
			continue
		}
		if t.Holds == nil {
			t.Holds = make(map[int]Hold)
		}
		h := Hold{Since: held, From: r, To: r}
		if slot.Target != 0 {
			h.To, h.Slot = routes[slot.Target], &s.Slots[i]
			own(slot.Target)
		}
		t.Holds[i] = h
	}
	if t.OneGroup = s.SoleGroup() != 0; t.OneGroup && len(t.Holds) == 0 {
		t.Slots[topology.SlotCount] = t.Slots[0]
	}
	slices.Sort(t.Owners)
	for _, group := range migratingGroups(s) {
		t.Mixed = append(t.Mixed, routes[group].Master)
	}
	return t
}

// relabel restores the reserved keys. It is a script because the connection may have selected another database.
const relabel = "redis.pcall('SELECT',0) for i=1,2 do if ARGV[i]~='0' then redis.pcall('SET',KEYS[i],ARGV[i],'NX') end end"

// addSwitchover records a group's promotion if it is a switchover.
func (t *Table) addSwitchover(g topology.Group) {
	at := func(addr string) int {
		return slices.IndexFunc(t.Targets, func(s Target) bool { return s.Group == g.ID && s.Addr == addr })
	}
	if p := g.Promotion; p.Kind == topology.PromotionSwitchover {
		if t.Switchovers == nil {
			t.Switchovers = make(map[int]Switchover)
		}
		t.Switchovers[g.ID] = Switchover{Epoch: p.Epoch, From: at(p.From), To: at(p.To)}
	}
}

// SameRoutes reports whether the tables of two states differ only in their epoch, as after a job's progress report.
// The loops can then skip rebuilding their state.
func SameRoutes(a, b *topology.State) bool {
	return a.Slots == b.Slots && maps.Equal(a.Settings, b.Settings) && maps.Equal(a.Users, b.Users) && slices.Equal(migratingGroups(a), migratingGroups(b)) &&
		a.Format == b.Format && a.Stamps.Now == b.Stamps.Now && reflect.DeepEqual(a.Rules, b.Rules) &&
		maps.EqualFunc(a.Groups, b.Groups, func(x, y topology.Group) bool { return reflect.DeepEqual(x, y) })
}

// migratingGroups returns the sorted source and target groups of running migrations.
func migratingGroups(s *topology.State) []int {
	var groups []int
	for _, job := range s.Jobs {
		for _, b := range job.Batches {
			from, to := b.Pair()
			groups = append(groups, from, to)
		}
	}
	slices.Sort(groups)
	return slices.Compact(groups)
}

// WithEpoch returns a copy of the table with a different epoch.
func (t *Table) WithEpoch(epoch uint64) *Table {
	next := *t
	next.Epoch = epoch
	return &next
}

// unknownVersion is reported to clients while no server is attached.
const unknownVersion = "0.0.0"

func oldestVersion(s *topology.State) (oldest string, resp3 bool) {
	oldest, least := unknownVersion, [3]int{}
	for _, g := range s.Groups {
		for _, server := range g.Servers {
			var v [3]int
			if n, _ := fmt.Sscanf(server.Version, "%d.%d.%d", &v[0], &v[1], &v[2]); n == 0 {
				continue
			}
			if oldest == unknownVersion || slices.Compare(v[:], least[:]) < 0 {
				oldest, least = server.Version, v
			}
		}
	}
	return oldest, oldest == unknownVersion || least[0] >= 6
}

// addGroup adds a group's servers. at supplies their credentials.
func (t *Table) addGroup(g topology.Group, at Target, health map[string]Health, here Location) *Route {
	r := &Route{Group: g.ID, Master: -1}
	best := 0
	for _, server := range g.Servers {
		index := len(t.Targets)
		at.Addr = server.Addr
		t.Targets = append(t.Targets, at)
		t.Roles = append(t.Roles, roleOf(g, server.Addr))
		t.RunIDs = append(t.RunIDs, server.RunID)
		seen := health[server.Addr]
		t.Health = append(t.Health, seen)
		if server.Addr == g.Master {
			r.Master = index
			t.Masters = append(t.Masters, index)
		} else {
			if server.Site != here.Site {
				t.Distant = append(t.Distant, index)
			}
			if seen.Diverged || g.HasDiverged(server.Addr) {
				continue
			}
			if !g.Remote(server.Addr) {
				t.Members[g.ID] = append(t.Members[g.ID], cmp.Or(seen.Announced, server.Addr))
			}
			if !seen.Usable || server.Site != here.Site {
				continue
			}
			r.Replicas = append(r.Replicas, index)
		}
		switch score := here.score(server); {
		case score > best:
			best = score
			r.Nearest = []int{index}
		case score == best:
			r.Nearest = append(r.Nearest, index)
		}
	}
	return r
}

// score ranks a server by proximity: 3 on this host, 2 in this zone, 1 at this site, and otherwise 0.
func (p Location) score(server topology.Server) int {
	switch host, _, err := net.SplitHostPort(server.Addr); {
	case server.Site != p.Site:
		return 0
	case err == nil && host == p.Host:
		return 3
	case p.Zone != "" && server.Zone == p.Zone:
		return 2
	}
	return 1
}

// Role is the role of a server in the table.
type Role uint8

const (
	// RoleReplica may serve reads while it is healthy.
	RoleReplica Role = iota
	// RoleMaster serves reads and writes.
	RoleMaster
	// RoleAbandoned is a master that a failover or replacement is removing. It gets no requests (SAFETY F3).
	RoleAbandoned
)

// roleOf returns the role of a group's server.
func roleOf(g topology.Group, addr string) Role {
	switch {
	case g.Promotion != nil && g.Promotion.Kind.Abandons() && g.Promotion.From == addr:
		return RoleAbandoned
	case g.Master == addr:
		return RoleMaster
	}
	return RoleReplica
}

// Users are the cluster's ACL users. Tables share them while their rules are unchanged.
type Users struct {
	Texts  map[string]string
	ByName map[string]*acl.User
}

// ParseUsers omits users whose rules this version cannot parse, so they cannot authenticate. It reuses the unchanged users of before.
func ParseUsers(texts map[string]string, before *Users, log *slog.Logger) *Users {
	u := &Users{Texts: texts, ByName: make(map[string]*acl.User, len(texts))}
	for name, text := range texts {
		if same := before.ByName[name]; same != nil && before.Texts[name] == text {
			u.ByName[name] = same
			continue
		}
		one, err := acl.Parse(name, text)
		if err != nil {
			log.Error("cannot parse ACL rules, the user cannot authenticate on this node", "user", name, "error", err)
			continue
		}
		u.ByName[name] = one
	}
	return u
}

// Owner returns the route of the group that owns a slot, paused or not, or nil.
func (t *Table) Owner(slot int) *Route {
	if r := t.Slots[slot]; r != nil {
		return r
	}
	return t.Holds[slot].From
}

// MasterOf returns the master of a group, or the zero Target if the group owns no slots.
func (t *Table) MasterOf(group int) Target {
	for _, i := range t.Owners {
		if t.Targets[i].Group == group {
			return t.Targets[i]
		}
	}
	return Target{}
}

// AnyMaster is the master index that selects all masters.
const AnyMaster = -1

// MasterAt returns the index of the slot-owning master at addr, or AnyMaster if there is none.
func (t *Table) MasterAt(addr string) int {
	at := slices.IndexFunc(t.Owners, func(index int) bool { return t.Targets[index].Addr == addr })
	if at < 0 {
		return AnyMaster
	}
	return t.Owners[at]
}

// GroupOf returns the ID of the group that owns a slot, or 0.
func (t *Table) GroupOf(slot int) int {
	if r := t.Owner(slot); r != nil {
		return r.Group
	}
	return 0
}
