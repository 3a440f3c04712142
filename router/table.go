package router

import (
	"cmp"
	"fmt"
	"maps"
	"net"
	"reflect"
	"slices"
	"time"

	"codis/raftstore/topology"
	"codis/router/secure"
)

// Health is what the router needs to know of a server to read from it.
type Health struct {
	// Usable says that the server answers, is not loading and, when it is a
	// replica, that it is in step with its master, no more than replica-max-lag behind.
	Usable bool
	// Diverged says that a replica has rejected replicated commands. It is not read from, and WAIT does not count it.
	Diverged bool
	// Announced is the host:port under which its master lists a replica, or ":port" if the host is unknown. Empty means
	// its address in the table.
	Announced string
	// Strangers is ignored.
	//
	// Deprecated: the router checks after each WAIT which replicas it has counted.
	Strangers int
	// OutputLimit is how many bytes of replies may wait for a connection before the server
	// closes it; 0 for no limit.
	OutputLimit int64
}

// readFrom says which servers of a group answer read-only commands.
type readFrom uint8

const (
	readDefault readFrom = iota // a session that follows the cluster's setting
	readMaster
	readReplica
	readNearest
)

// target is one server: its group, its address, and the credentials for it.
type target struct {
	group          int
	addr           string
	user, password string
	tls            secure.Client
}

// route says where the requests of one group go. All servers are indexes into
// table.targets.
type route struct {
	group  int
	master int
	// replicas are those that may be read from now; nearest are the best of all
	// members: on this host, else in this zone, else any.
	replicas, nearest []int
}

// table is the immutable routing table that every loop adopts: the topology and
// the health of the servers, folded into what one request needs to look up.
type table struct {
	epoch uint64
	// number is the same for tables that differ only in their epoch.
	number uint64
	// slots has the routes of the slots that are not on hold, holds has those that are. A
	// slot in neither is unassigned.
	slots [topology.SlotCount]*route
	holds map[int]holding
	// mixed are the masters that may have keys of slots that they do not serve: copies of a
	// move, or what it has not deleted yet.
	mixed []int
	// promoting are the groups that are getting another master.
	promoting []int
	// successors has the switchovers among these.
	successors map[int]successor
	// targets are all servers. The next three are parallel to it.
	targets []target
	roles   []role
	runIDs  []string // empty where none is recorded
	health  []Health
	// counted has the replicas that count for WAIT, by group.
	counted map[int]ownReplicas
	// masters are the masters of all groups, owners those of the groups that own slots.
	masters, owners []int
	readFrom        readFrom
	limits          limits
	// databases is how many databases clients can select.
	databases int
	// version is the oldest redis_version among the servers.
	version string
	// resp3 says that all servers speak RESP3, as those from version 6 on do.
	resp3 bool
	// stamps are for scans.
	stamps topology.Stamps
	users  *users
}

// successor is the server that a switchover makes the master, and the one that it replaces, as indexes into
// table.targets.
type successor struct {
	epoch    uint64 // of the promotion
	from, to int
}

// limits are the settings that the data plane reads, parsed once per table.
type limits struct {
	flush, dumpRestore bool
	splitTransactions  bool
	// closeOnLoss ends the connections of clients whose server has died.
	closeOnLoss        bool
	privates           int
	trackedKeys        int
	hotKeyCache        int
	hotKeyReads        int
	blockedKeys        int
	queuedCommands     int
	channels, patterns int
	subscriberOutput   int64
	backendTimeout     time.Duration
	dialTimeout        time.Duration
	drainDelay         time.Duration
	durableReplicas    int
	durableTimeout     time.Duration
	holdDeadline       time.Duration
	holdRequests       int
	holdBytes          int64
	quorumLoss         quorumLoss
	maxClients         int
	idleTimeout        time.Duration
	keepAlive          time.Duration
	maxBulk, maxInline int
	maxArgs            int
	queryBuffer        int64
	outputBuffer       int64
	nodeMemory         int64
	// slowerThan is in ns; noSlowLog when it is off.
	slowerThan int64
	slowLogLen int
	// events are those of notify-keyspace-events.
	events string
}

// place is where this node runs, for reads from the nearest.
type place struct {
	host, zone string
}

func newTable(s *topology.State, health map[string]Health, here place) *table {
	t := &table{
		epoch:    s.Epoch,
		readFrom: parseReadFrom(s.Settings.Text("read-from")),
		users:    new(users),
		counted:  map[int]ownReplicas{},
		limits:   newLimits(s.Settings),
	}
	t.stamps = s.Stamps
	t.version, t.resp3 = oldestVersion(s)
	t.databases, _ = s.Databases()
	auth := topology.Credentials{
		User:     s.Settings.Text("backend-user"),
		Password: s.Settings.Text("backend-password"),
	}
	tls := secure.ToServers(s.Settings.Text)
	routes := make(map[int]*route, len(s.Groups))
	for _, id := range sortedGroups(s) {
		group := s.Groups[id]
		own := auth
		if group.Auth != nil {
			own = *group.Auth
		}
		routes[id] = t.addGroup(group, target{group: id, user: own.User, password: own.Password, tls: tls}, health, here)
		if group.Promotion != nil {
			t.promoting = append(t.promoting, id)
			t.addSuccessor(group)
		}
	}
	owning := make(map[int]bool, len(routes))
	own := func(group int) {
		if !owning[group] {
			owning[group] = true
			t.owners = append(t.owners, routes[group].master)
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
			t.slots[i] = r
			continue
		}
		if t.holds == nil {
			t.holds = make(map[int]holding)
		}
		h := holding{since: held, from: r, to: r}
		if slot.Target != 0 {
			h.to, h.split = routes[slot.Target], slot.Phase == topology.PhaseMigrating || slot.Reverse
			h.migrating = slot.Phase == topology.PhaseMigrating
			own(slot.Target)
		}
		t.holds[i] = h
	}
	slices.Sort(t.owners)
	for _, group := range inBatches(s) {
		t.mixed = append(t.mixed, routes[group].master)
	}
	return t
}

// addSuccessor notes the candidate of a group's switchover.
func (t *table) addSuccessor(g topology.Group) {
	at := func(addr string) int {
		return slices.IndexFunc(t.targets, func(s target) bool { return s.group == g.ID && s.addr == addr })
	}
	if p := g.Promotion; p.Kind == topology.PromotionSwitchover {
		if t.successors == nil {
			t.successors = make(map[int]successor)
		}
		t.successors[g.ID] = successor{epoch: p.Epoch, from: at(p.From), to: at(p.To)}
	}
}

// sameRoutes says whether the tables of two states differ only in their epoch. That is so
// after each report of a job. The loops then need not look at each of many slots on hold again.
func sameRoutes(a, b *topology.State) bool {
	return a.Slots == b.Slots && maps.Equal(a.Settings, b.Settings) && maps.Equal(a.Users, b.Users) && slices.Equal(inBatches(a), inBatches(b)) &&
		maps.EqualFunc(a.Groups, b.Groups, func(x, y topology.Group) bool { return reflect.DeepEqual(x, y) })
}

// inBatches returns the groups between which slots move now, in order.
func inBatches(s *topology.State) []int {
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

// at returns the same table with another epoch.
func (t *table) at(epoch uint64) *table {
	next := *t
	next.epoch = epoch
	return &next
}

// unknownVersion is what clients are told while no server is attached.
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

func sortedGroups(s *topology.State) []int {
	ids := make([]int, 0, len(s.Groups))
	for id := range s.Groups {
		ids = append(ids, id)
	}
	slices.Sort(ids)
	return ids
}

// addGroup adds a group's servers. They are reached as at says, but for the address.
func (t *table) addGroup(g topology.Group, at target, health map[string]Health, here place) *route {
	r := &route{group: g.ID, master: -1}
	best := 0
	for _, server := range g.Servers {
		index := len(t.targets)
		at.addr = server.Addr
		t.targets = append(t.targets, at)
		t.roles = append(t.roles, roleOf(g, server.Addr))
		t.runIDs = append(t.runIDs, server.RunID)
		seen := health[server.Addr]
		t.health = append(t.health, seen)
		if server.Addr == g.Master {
			r.master = index
			t.masters = append(t.masters, index)
		} else {
			if seen.Diverged || g.HasDiverged(server.Addr) {
				continue
			}
			t.counted[g.ID] = append(t.counted[g.ID], cmp.Or(seen.Announced, server.Addr))
			if !seen.Usable {
				continue
			}
			r.replicas = append(r.replicas, index)
		}
		switch score := here.score(server); {
		case score > best:
			best = score
			r.nearest = []int{index}
		case score == best:
			r.nearest = append(r.nearest, index)
		}
	}
	return r
}

// score ranks a server by how near it is: 2 on this host, 1 in this zone, 0 else.
func (p place) score(server topology.Server) int {
	if host, _, err := net.SplitHostPort(server.Addr); err == nil && host == p.host {
		return 2
	}
	if p.zone != "" && server.Zone == p.zone {
		return 1
	}
	return 0
}

func parseReadFrom(text string) readFrom {
	switch text {
	case "replica":
		return readReplica
	case "nearest":
		return readNearest
	default:
		return readMaster
	}
}

// slowerThan converts the setting slowlog-log-slower-than, where 0 means off.
func slowerThan(d time.Duration) int64 {
	if d == 0 {
		return noSlowLog
	}
	return int64(d)
}

func newLimits(s topology.Settings) limits {
	return limits{
		flush:             s.Bool("flush-commands"),
		dumpRestore:       s.Bool("dump-restore"),
		splitTransactions: s.Text("transactions") == "split",
		closeOnLoss:       s.Text("server-loss") == "close",
		privates:          s.Int("private-connections"),
		trackedKeys:       s.Int("tracking-max-keys"),
		hotKeyCache:       int(s.Bytes("hot-key-cache")),
		hotKeyReads:       s.Int("hot-key-reads"),
		blockedKeys:       s.Int("blocked-max-keys"),
		queuedCommands:    s.Int("transaction-max-commands"),
		channels:          s.Int("pubsub-max-channels"),
		patterns:          s.Int("pubsub-max-patterns"),
		subscriberOutput:  s.Bytes("pubsub-output-limit"),
		backendTimeout:    s.Duration("backend-timeout"),
		dialTimeout:       s.Duration("backend-dial-timeout"),
		drainDelay:        s.Duration("drain-delay"),

		durableReplicas: s.Int("durability-replicas"),
		durableTimeout:  s.Duration("durability-timeout"),

		holdDeadline: s.Duration("hold-deadline"),
		holdRequests: s.Int("hold-max-requests"),
		holdBytes:    s.Bytes("hold-max-bytes"),
		quorumLoss:   parseQuorumLoss(s.Text("on-quorum-loss")),
		maxClients:   s.Int("maxclients"),
		idleTimeout:  s.Duration("timeout"),
		keepAlive:    s.Duration("tcp-keepalive"),
		maxBulk:      int(s.Bytes("proto-max-bulk-len")),
		maxInline:    int(s.Bytes("proto-inline-max-size")),
		maxArgs:      s.Int("max-args"),
		queryBuffer:  s.Bytes("client-query-buffer-limit"),
		outputBuffer: s.Bytes("client-output-buffer-limit"),
		nodeMemory:   nodeBudget(s.Bytes("node-memory-limit")),
		slowerThan:   slowerThan(s.Duration("slowlog-log-slower-than")),
		slowLogLen:   s.Int("slowlog-max-len"),
		events:       s.Text(eventsParameter),
	}
}
