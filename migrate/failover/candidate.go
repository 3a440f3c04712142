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

// member holds the facts about a server that decide whether it can be promoted.
type member struct {
	addr string
	// err is non-nil if the server is unreachable or cannot serve commands.
	err     error
	loading bool
	runID   string
	// memory is the server's used memory, and limit its maxmemory, which replicas do not enforce.
	memory, limit int64
	// clock is the server's clock minus this node's. It is nil if the server has not told the time.
	clock *time.Duration
	redis.Replication
}

// memberOf converts a probe result to a member.
func memberOf(h probe.Health) member {
	m := member{addr: h.Addr, loading: h.State == probe.StateLoading, runID: h.RunID, memory: h.Memory, limit: h.MaxMemory, clock: new(h.Clock), Replication: h.Replication}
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

// criteria are the requirements for a promotion candidate.
type criteria struct {
	// replID is the recorded replication ID of the group's master.
	replID string
	// maxLinkDown is how long a replica may have been disconnected: the master's downtime plus failover-max-link-down.
	maxLinkDown time.Duration
	// runIDs are the recorded run IDs, by address. A recorded process has been in sync with the master. A restarted one has data of
	// unknown age, so it must have reached lastOffset, the master's last observed offset, which is -1 if unknown.
	runIDs     map[string]string
	lastOffset int64
	// caps are the known capabilities of the servers, by address.
	caps map[string]redis.Capabilities
	// unfit lists the servers that are not fit to be a master, and clock is the master's probe.Health.Clock.
	unfit []string
	clock time.Duration
	// origin is the stream that the master replicated before its promotion. It is nil if that promotion was more than maxLinkDown
	// ago.
	origin *topology.Origin
	// durability is the durability-replicas setting: the number of replicas that have each acknowledged write.
	durability int
	// diverged are the replicas that are recorded as diverged.
	diverged []string
	// migrated is the master's position at the last cutover to the group, or nil.
	migrated *topology.Position
	// volatile reports that the master is known to have persistence disabled.
	volatile bool
	// force accepts a candidate that lags or has a different replication ID.
	force bool
	// midSync accepts a replica that has started a full synchronization but has not discarded its data yet.
	midSync bool
}

// pingPeriod is the default repl-ping-replica-period. The link to a healthy master may be idle for this long.
const pingPeriod = 10 * time.Second

// checkEligible returns an error if the server must not be promoted (SAFETY F2).
func (m member) checkEligible(r criteria) error {
	switch {
	case m.err != nil:
		return m.err
	case m.loading:
		return fmt.Errorf("it is loading its data")
	case m.Syncing && !(r.midSync && (m.ReplID == r.replID || m.atOrigin(r))):
		return transientError("its data is incomplete because a full synchronization is in progress")
	case r.force:
		return nil
	case m.checkCapable(r) != nil:
		return m.checkCapable(r)
	case m.atOrigin(r) && m.restarted(r):
		return fmt.Errorf("it has restarted, and its data predates the last promotion")
	case !m.sharesStream(r.replID) && !m.atOrigin(r) && r.runIDs[m.addr] != "" && m.restarted(r):
		return transientError("it has restarted and has not synchronized with its master since, so it may lack writes")
	case !m.sharesStream(r.replID) && !m.atOrigin(r):
		return transientError(fmt.Sprintf("its replication ID (%s) does not match the master's (%s) yet; if this persists, check its log", shortID(m.ReplID), shortID(r.replID)))
	case m.restarted(r) && !m.LinkUp && (r.lastOffset < 0 || m.commonOffset(r)+slack < r.lastOffset):
		return fmt.Errorf("it has restarted and has not synchronized with its master since: %s", m.describeLag(r))
	case m.fromDisk(r) && !r.volatile:
		return transientError("it has restarted, and the master's disk may have newer data")
	case !m.LinkUp && r.migrated != nil && r.migrated.ReplID == r.replID && m.commonOffset(r) < r.migrated.Offset:
		return transientError("it was disconnected during a migration to this group, and lacks the migrated keys")
	case m.Role == redis.RoleReplica && !m.LinkUp && m.LinkDownFor > r.maxLinkDown:
		return fmt.Errorf("its replication link has been down for %v", m.LinkDownFor)
	case m.Role == redis.RoleReplica && m.LinkUp && m.IdleFor > r.maxLinkDown+pingPeriod:
		return fmt.Errorf("it has received nothing from its master for %v", m.IdleFor)
	}
	return nil
}

// checkCapable returns an error if the server would be an unsafe master, regardless of its offset.
func (m member) checkCapable(r criteria) error {
	switch {
	case m.diverged(r):
		return errDiverged
	case m.Emptied:
		return transientError("it discarded its data for a full resynchronization that has not completed")
	case r.caps[m.addr].Lacks(redis.UseFailover) != "":
		return fmt.Errorf("its ACL user lacks the permissions %s, which promotion requires", r.caps[m.addr].Lacks(redis.UseFailover))
	case m.rejectsRoleChange(r):
		return fmt.Errorf("it rejects commands while its master is down (replica-serve-stale-data no), and its ACL user lacks the permissions %s to change that", r.caps[m.addr].Lacks(redis.UseConfig))
	case m.overLimit() && r.caps[m.addr].Evicts() && r.caps[m.addr].Lacks(redis.UseConfig) != "":
		return fmt.Errorf("it would evict keys once promoted: it uses %s, and its maxmemory is %s (%s)", bytesize.Format(m.memory), bytesize.Format(m.limit), r.caps[m.addr].Policy)
	case m.Role == redis.RoleReplica && m.Priority == 0:
		return fmt.Errorf("its replica-priority is 0, which excludes it from promotion")
	}
	return nil
}

// errDiverged is returned for a replica whose offset does not reflect its data (SAFETY F8).
var errDiverged = errors.New("it has diverged: it rejected replicated commands or lacks keys")

func (m member) diverged(r criteria) bool {
	return m.Rejected > 0 || slices.Contains(r.diverged, m.addr)
}

// fromDisk reports whether a server has restarted and has not been connected to a master since.
func (m member) fromDisk(r criteria) bool {
	return m.restarted(r) && r.runIDs[m.addr] != "" && !synced(m.Replication)
}

// overLimit reports whether the server exceeds its maxmemory. A replica can, because it does not enforce the limit. Once promoted,
// it would evict keys or reject writes; see promoting.raisedLimit.
func (m member) overLimit() bool { return m.limit > 0 && m.memory > m.limit }

// rejectsRoleChange reports whether a replica would reject the promotion commands while its master is down. See withoutMaster.
func (m member) rejectsRoleChange(r criteria) bool {
	c := r.caps[m.addr]
	return m.Role == redis.RoleReplica && c.HidesStale && c.Lacks(redis.UseConfig) != ""
}

// restarted reports whether the server's run ID differs from the recorded one, which may be empty.
func (m member) restarted(r criteria) bool {
	run, known := r.runIDs[m.addr]
	return known && m.runID != run
}

// describeLag describes how much data the server lacks, for error messages.
func (m member) describeLag(r criteria) string {
	if r.lastOffset < 0 {
		return "the age of its data is unknown"
	}
	return fmt.Sprintf("its replication offset is %d, and the master had reached %d", m.commonOffset(r), r.lastOffset)
}

// sharesStream reports whether all of the server's data belongs to the replication stream replID. That holds if replID is the
// server's current ID, or its previous ID with no writes accepted since. A server that was promoted and then written to has
// diverged, however high its offset.
func (m member) sharesStream(replID string) bool {
	if replID == "" {
		return false
	}
	if m.ReplID == replID {
		return true
	}
	return m.ReplID2 == replID && m.Offset <= m.Offset2+slack
}

// atOrigin reports whether the server has exactly the data that the master had when it was promoted, and has not replicated from
// the master since. A server with more data does not qualify, because writes that the failover lost must not reappear.
func (m member) atOrigin(r criteria) bool {
	o := r.origin
	if o == nil || m.sharesStream(r.replID) || !m.sharesStream(o.ReplID) {
		return false
	}
	at := m.offsetIn(o.ReplID)
	return at >= o.Offset && (o.Quiet || at <= o.Offset+slack)
}

// transientError is a temporary obstacle to a promotion, such as replicas that are reconnecting after a switchover.
type transientError string

func (why transientError) Error() string { return string(why) }

// slack is the number of bytes that a promotion may add to a replication stream without any client write: the group key and the
// commands sent to replicas.
const slack = 512

// commonOffset returns the offset up to which the server has the master's stream. Offsets continue across a promotion, so those of
// the previous master's stream are comparable.
func (m member) commonOffset(r criteria) int64 {
	if m.atOrigin(r) {
		return r.origin.Offset
	}
	return m.offsetIn(r.replID)
}

// offsetIn returns the server's offset in a stream that it shares.
func (m member) offsetIn(replID string) int64 {
	if m.ReplID2 == replID && m.ReplID != replID {
		return min(m.Offset, m.Offset2)
	}
	return m.Offset
}

// choice is the selected candidate, and the reasons why other servers were rejected.
type choice struct {
	member
	refused []string
}

// choose selects the best promotion candidate among a group's replicas. It is pure.
func choose(g topology.Group, members []member, r criteria) (choice, bool) {
	var best choice
	found := false
	var refused []string
	for _, m := range members {
		if m.addr == g.Master {
			continue
		}
		if err := m.checkEligible(r); err != nil {
			refused = append(refused, fmt.Sprintf("%s: %v", m.addr, err))
			continue
		}
		if !found || m.rank(r).compare(best.rank(r)) > 0 {
			best.member, found = m, true
		}
	}
	if why := best.durabilityRisk(g, members, r); found && why != "" {
		found, refused = false, append(refused, why)
	}
	best.refused = refused
	return best, found
}

// durabilityRisk returns why the candidate may lack a write that durability-replicas guarantees, or "" if it cannot. Either an
// ineligible server has a higher offset, or enough servers are unreachable to hold all copies of such a write.
//
// This also covers a candidate that is still at the origin. A write to the new master was acknowledged only after
// durability-replicas replicas had it. If no reachable server has such a write and fewer than that many are unreachable, none was
// acknowledged.
func (c choice) durabilityRisk(g topology.Group, members []member, r criteria) string {
	if r.durability == 0 || r.force {
		return ""
	}
	unreachable := 0
	for _, m := range members {
		switch {
		case m.addr == g.Master:
		case m.err != nil || m.loading || m.fromDisk(r) && !m.sharesStream(r.replID):
			unreachable++
		case m.diverged(r): // a diverged replica's acknowledgements do not count
		case m.sharesStream(r.replID) && m.commonOffset(r) > c.commonOffset(r):
			return fmt.Sprintf("%s has writes that %s lacks, and durability-replicas guarantees them", m.addr, c.addr)
		case c.atOrigin(r) && !m.sharesStream(r.replID) && (!m.atOrigin(r) || m.restarted(r)):
			unreachable++ // it may have received writes from the new master before it restarted
		}
	}
	if unreachable >= r.durability {
		return fmt.Sprintf("%d replicas are unreachable: with durability-replicas %d they may have writes that %s lacks", unreachable, r.durability, c.addr)
	}
	return ""
}

// String returns the reasons why there is no candidate.
func (c choice) String() string {
	if len(c.refused) == 0 {
		return "it has no replica"
	}
	return strings.Join(c.refused, "; ")
}

// shortID abbreviates a replication ID for messages.
func shortID(id string) string {
	if id == "" {
		return "none"
	}
	return id[:min(len(id), 8)]
}

// memberFrom converts the result of a direct query to a member.
func memberFrom(f redis.Facts, err error) member {
	m := member{addr: f.Addr, err: err, loading: f.Loading, runID: f.RunID, memory: f.Memory, limit: f.MaxMemory, Replication: f.Replication}
	if f.ClockKnown {
		m.clock = &f.ClockSkew
	}
	return m
}
