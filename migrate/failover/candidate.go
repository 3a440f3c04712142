package failover

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"codis/migrate/probe"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/bytesize"
)

// member is a server of a group, with what matters for the choice of a master.
type member struct {
	addr string
	// err is why it can't be asked, or why it serves nothing; nil if neither is so.
	err     error
	loading bool
	runID   string
	// memory is what it uses, and limit its maxmemory, which replicas ignore.
	memory, limit int64
	redis.Replication
}

// memberOf makes a member from what the Prober knows.
func memberOf(h probe.Health) member {
	m := member{addr: h.Addr, loading: h.State == probe.StateLoading, runID: h.RunID, memory: h.Memory, limit: h.MaxMemory, Replication: h.Replication}
	switch {
	case h.State == probe.StateUnknown:
		m.err = fmt.Errorf("it has not been probed yet")
	case !h.State.Alive():
		m.err = fmt.Errorf("it is %s", h.State)
	case h.State == probe.StateDenied || h.State == probe.StateBusy:
		m.err = fmt.Errorf("it is %s: %w", h.State, h.Err)
	}
	return m
}

// rule is what a candidate has to meet.
type rule struct {
	// replID is the recorded history of the group's master.
	replID string
	// age is how long a replica may have heard nothing from its master: the time for
	// which the master has been silent, plus failover-max-link-down.
	age time.Duration
	// runs are the recorded run IDs of the group's servers. A recorded process has
	// been in step with the master. For a process that has come back from its disk,
	// nobody knows how old its data is. So it must have the history up to seen, the
	// offset in replID at which the master was last seen; -1 when that is not known.
	runs map[string]string
	seen int64
	// caps is what the group's servers can do, as far as it is known.
	caps map[string]redis.Capabilities
	// origin is the history that replID came from when the master was promoted. It is
	// nil when that was longer ago than age.
	origin *topology.Origin
	// durable is durability-replicas: this many replicas have each write that was
	// answered.
	durable int
	// diverged are the replicas that are recorded as diverged.
	diverged []string
	// migrated is the master's position when it last received slots, or nil.
	migrated *topology.Position
	// volatile says that the master is known to write nothing to its disk.
	volatile bool
	// force says that a person accepts a candidate that is behind, or of another
	// history.
	force bool
	// midSync accepts a replica that is about to copy another history, but has not
	// dropped its own data yet.
	midSync bool
}

// idleByNature is how long a replica may hear nothing from a master that is alive:
// repl-ping-replica-period, 10 s by default.
const idleByNature = 10 * time.Second

// fit returns why a server can't be promoted; nil when it can be (SAFETY F2).
func (m member) fit(r rule) error {
	switch {
	case m.err != nil:
		return m.err
	case m.loading:
		return fmt.Errorf("it is loading its data")
	case m.Syncing && !(r.midSync && (m.ReplID == r.replID || m.precedes(r))):
		return notYet("its data is incomplete because a full synchronization is in progress")
	case r.force:
		return nil
	case m.able(r) != nil:
		return m.able(r)
	case m.precedes(r) && m.restarted(r):
		return fmt.Errorf("it has restarted, and its data predates the last promotion")
	case !m.shares(r.replID) && !m.precedes(r) && r.runs[m.addr] != "" && m.restarted(r):
		return notYet("it has restarted and has not synchronized with its master since, so it may lack writes")
	case !m.shares(r.replID) && !m.precedes(r):
		return notYet(fmt.Sprintf("its replication ID (%s) does not match the master's (%s) yet; if this persists, check its log", short(m.ReplID), short(r.replID)))
	case m.restarted(r) && !m.LinkUp && (r.seen < 0 || m.common(r)+slack < r.seen):
		return fmt.Errorf("it has restarted and has not synchronized with its master since: %s", m.missing(r))
	case m.fromDisk(r) && !r.volatile:
		return notYet("it has restarted, and the master's disk may have newer data")
	case !m.LinkUp && r.migrated != nil && r.migrated.ReplID == r.replID && m.common(r) < r.migrated.Offset:
		return notYet("it was disconnected during a migration to this group, and lacks the migrated keys")
	case m.Role == redis.RoleReplica && !m.LinkUp && m.LinkDownFor > r.age:
		return fmt.Errorf("its replication link has been down for %v", m.LinkDownFor)
	case m.Role == redis.RoleReplica && m.LinkUp && m.IdleFor > r.age+idleByNature:
		return fmt.Errorf("it has received nothing from its master for %v", m.IdleFor)
	}
	return nil
}

// able returns why a server is no safe master, however new its data is.
func (m member) able(r rule) error {
	switch {
	case m.diverged(r):
		return errDiverged
	case m.Emptied:
		return notYet("it discarded its data for a full resynchronization that has not completed")
	case r.caps[m.addr].Lacks(redis.UseFailover) != "":
		return fmt.Errorf("its ACL user lacks the permissions %s, which promotion requires", r.caps[m.addr].Lacks(redis.UseFailover))
	case m.refusesOrders(r):
		return fmt.Errorf("it rejects commands while its master is down (replica-serve-stale-data no), and its ACL user lacks the permissions %s to change that", r.caps[m.addr].Lacks(redis.UseConfig))
	case m.full() && r.caps[m.addr].Evicts() && r.caps[m.addr].Lacks(redis.UseConfig) != "":
		return fmt.Errorf("it would evict keys once promoted: it uses %s, and its maxmemory is %s (%s)", bytesize.Format(m.memory), bytesize.Format(m.limit), r.caps[m.addr].Policy)
	case m.Role == redis.RoleReplica && m.Priority == 0:
		return fmt.Errorf("its replica-priority is 0, which excludes it from promotion")
	}
	return nil
}

// errDiverged is returned for a replica whose offset says nothing about its data (SAFETY F8).
var errDiverged = errors.New("it has diverged: it rejected replicated commands or lacks keys")

func (m member) diverged(r rule) bool { return m.Rejected > 0 || slices.Contains(r.diverged, m.addr) }

// fromDisk reports whether a server has restarted and has not been connected to a master since.
func (m member) fromDisk(r rule) bool {
	return m.restarted(r) && r.runs[m.addr] != "" && !synced(m.Replication)
}

// full says whether a server uses more than its maxmemory. A replica does if its master may hold more. Once it is the
// master itself, it deletes keys or refuses writes, see promoting.makeRoom.
func (m member) full() bool { return m.limit > 0 && m.memory > m.limit }

// refusesOrders says whether a replica that has lost its master can't be ordered anything, see answerStale.
func (m member) refusesOrders(r rule) bool {
	c := r.caps[m.addr]
	return m.Role == redis.RoleReplica && c.HidesStale && c.Lacks(redis.UseConfig) != ""
}

// restarted says whether a server is another process than the recorded one, or
// whether none is recorded yet.
func (m member) restarted(r rule) bool {
	run, known := r.runs[m.addr]
	return known && m.runID != run
}

// missing says how old a server's data is, for people.
func (m member) missing(r rule) string {
	if r.seen < 0 {
		return "the age of its data is unknown"
	}
	return fmt.Sprintf("its replication offset is %d, and the master had reached %d", m.common(r), r.seen)
}

// shares says whether all of a server's data belongs to a history. Either the
// server's replication ID names that history, or its second one does and it has
// written nothing of its own since. A server that was promoted and has written is
// another history, however high its offset is.
func (m member) shares(replID string) bool {
	if replID == "" {
		return false
	}
	if m.ReplID == replID {
		return true
	}
	return m.ReplID2 == replID && m.Offset <= m.Offset2+slack
}

// precedes says whether a server has everything that the master had when it was
// promoted, but has not followed it since. Such a server has nothing of what the
// master took in since then. It must not have more than the master had, either, if
// clients were answered for that: those writes are lost already, and must stay lost.
func (m member) precedes(r rule) bool {
	o := r.origin
	if o == nil || m.shares(r.replID) || !m.shares(o.ReplID) {
		return false
	}
	at := m.upTo(o.ReplID)
	return at >= o.Offset && (o.Quiet || at <= o.Offset+slack)
}

// notYet is why a server can't be promoted now, but perhaps in a moment: after a
// switchover the other replicas first have to follow the new master.
type notYet string

func (why notYet) Error() string { return string(why) }

// slack is how many bytes a server may write into its own history that are nobody's
// data: the group's key, and what it tells its replicas when it is promoted.
const slack = 512

// better says whether m should be promoted rather than n, if both are fit. First
// comes the higher offset in the common history, since every byte belongs to a write
// that a client was answered. Then come those that are not full, and the operator's priority.
func (m member) better(n member, r rule) bool {
	if a, b := m.common(r), n.common(r); a != b {
		return a > b
	}
	if a, b := m.full(), n.full(); a != b {
		return b
	}
	if m.Priority != n.Priority {
		return m.Priority < n.Priority
	}
	return m.addr < n.addr
}

// common returns how much of the common history a server has. A history that comes
// from another one goes on with its offsets.
func (m member) common(r rule) int64 {
	if m.precedes(r) {
		return r.origin.Offset
	}
	return m.upTo(r.replID)
}

// upTo returns how much a server has of a history that it shares.
func (m member) upTo(replID string) int64 {
	if m.ReplID2 == replID && m.ReplID != replID {
		return min(m.Offset, m.Offset2)
	}
	return m.Offset
}

// choice is the server to be promoted, or the reasons why there is none.
type choice struct {
	member
	refused []string
}

// choose picks the candidate among a group's servers other than its master. It is
// pure.
func choose(g topology.Group, members []member, r rule) (choice, bool) {
	var best choice
	found := false
	var refused []string
	for _, m := range members {
		if m.addr == g.Master {
			continue
		}
		if err := m.fit(r); err != nil {
			refused = append(refused, fmt.Sprintf("%s: %v", m.addr, err))
			continue
		}
		if !found || m.better(best.member, r) {
			best.member, found = m, true
		}
	}
	if why := best.undurable(g, members, r); found && why != "" {
		found, refused = false, append(refused, why)
	}
	best.refused = refused
	return best, found
}

// undurable says why the best candidate may lack a write that durability-replicas
// promises. Either a server that is not fit has more, or so many servers can't be
// asked that they may be those that have the write.
//
// The rule also holds for a candidate that precedes, which has nothing of what the
// master took in since its promotion. A write of that time was answered only once it
// was at durability-replicas replicas of the new master. The servers that can be asked
// have no such write, and the others are fewer than durability-replicas. So none was
// answered.
func (c choice) undurable(g topology.Group, members []member, r rule) string {
	if r.durable == 0 || r.force {
		return ""
	}
	away := 0
	for _, m := range members {
		switch {
		case m.addr == g.Master:
		case m.err != nil || m.loading || m.fromDisk(r) && !m.shares(r.replID):
			away++
		case m.diverged(r): // its acknowledgements do not count
		case m.shares(r.replID) && m.common(r) > c.common(r):
			return fmt.Sprintf("%s has writes that %s lacks, and durability-replicas guarantees them", m.addr, c.addr)
		case c.precedes(r) && !m.shares(r.replID) && (!m.precedes(r) || m.restarted(r)):
			away++ // it may have had what the master took since its promotion, and not know it
		}
	}
	if away >= r.durable {
		return fmt.Sprintf("%d replicas are unreachable: with durability-replicas %d they may have writes that %s lacks", away, r.durable, c.addr)
	}
	return ""
}

// String says why there is no candidate.
func (c choice) String() string {
	if len(c.refused) == 0 {
		return "it has no replica"
	}
	return strings.Join(c.refused, "; ")
}

// short is enough of a replication ID to tell it from others.
func short(id string) string {
	if id == "" {
		return "none"
	}
	return id[:min(len(id), 8)]
}

// memberFrom makes a member from what the server has said itself.
func memberFrom(f redis.Facts, err error) member {
	return member{addr: f.Addr, err: err, loading: f.Loading, runID: f.RunID, memory: f.Memory, limit: f.MaxMemory, Replication: f.Replication}
}
