package probe

import (
	"slices"
	"time"

	"codis/migrate/redis"
	"codis/raftstore/topology"
)

// State is a server's condition as observed by this node.
//
//	              reply                        reply
//	Unknown ───────────────► Up │ Loading │ ◄───────── Suspect ──────► Down
//	   │                     Syncing │ Busy │            ▲   DownFailures  │
//	   │                     Denied ─────────────────────┘   in a row      │
//	   └──────────► Suspect      ▲        no reply                         │
//	    no reply                 └─────────────────────────────────────────┘
//	                                            reply
//
// Error replies count too: -BUSY, -LOADING and -MASTERDOWN come from a live process.
type State uint8

const (
	// StateUnknown means that the server has not been probed yet.
	StateUnknown State = iota
	// StateUp means that the server responds and serves the commands that its role permits.
	StateUp
	// StateLoading means that the server is loading data from disk or from its master.
	StateLoading
	// StateSyncing means that a replica is in a full synchronization, so its data is stale.
	StateSyncing
	// StateBusy means that a script is blocking the server.
	StateBusy
	// StateDenied means that the server rejects this node, because of its password, ACL, protected mode or maxclients.
	StateDenied
	// StateSuspect means that fewer than DownFailures consecutive probes have failed.
	StateSuspect
	// StateDown means that DownFailures consecutive probes have failed.
	StateDown
	// StateHung is like StateDown, but the server accepts connections and Patience.Busy has not elapsed. It is displayed as "busy",
	// the most common cause.
	StateHung
)

var stateNames = [...]string{"unknown", "up", "loading", "syncing", "busy", "denied", "suspect", "down", "busy"}

func (s State) String() string {
	if int(s) < len(stateNames) {
		return stateNames[s]
	}
	return "unknown"
}

// Alive reports whether the last probe got a reply, even an error.
func (s State) Alive() bool {
	switch s {
	case StateUp, StateLoading, StateSyncing, StateBusy, StateDenied:
		return true
	default:
		return false
	}
}

// Measured reports whether the last probe has read the server's INFO. Otherwise the Load and Replication of its Health are out of date.
func (s State) Measured() bool { return s == StateUp || s == StateLoading || s == StateSyncing }

// LagUnknown is the value of LagBytes if the lag cannot be computed.
const LagUnknown int64 = -1

// Health is the result of probing one server. It is safe to copy.
type Health struct {
	Addr  string
	State State
	// Since is when the server entered State.
	Since time.Time
	// AliveAt is the time of the last reply. The At field is when the last successful INFO was sent, so Replication is at least
	// that recent. Both are zero before the first reply.
	AliveAt, At time.Time
	// RTT is the round-trip time of the last successful probe.
	RTT time.Duration
	// Failures is the number of consecutive probes without a reply.
	Failures int
	// Began is when this node started to probe the server.
	Began time.Time
	// RunID is read on each new connection. A restart closes all connections, so it identifies the current process.
	RunID string
	// Capabilities describe the current process, and are zero until they have been read.
	redis.Capabilities
	// Runs are the earlier processes seen at this address, oldest first. The slice must not be modified.
	Runs []Run
	// Copying reports that a full synchronization has started and not yet completed. Synced is when the last one was seen to
	// complete.
	Copying bool
	Synced  time.Time
	Load
	redis.Replication
	// IP is the server's IP address as this node sees it. Followers lists its replicas, see redis.Followers, and must not be
	// modified.
	IP        string
	Followers []string
	// Marks were recorded while the server was a master, oldest first. The slice must not be modified.
	Marks []Mark
	// asReplica is the Mark from the last probe that found the server in the replica role.
	asReplica Mark
	// suspended is how long this node itself was suspended since AliveAt. It does not count as downtime.
	suspended time.Duration
	// coveredFrom is the earliest time from which downtime is counted. A server that is probed rarely may have been alive long
	// after AliveAt.
	coveredFrom time.Time
	// Follows is the configured address of the master whose replication ID this replica has. It is empty unless exactly one probed
	// master has that ID. Unlike MasterAddr, it can be compared with a group's master.
	Follows string
	// LagBytes is a replica's lag in bytes of the replication stream, or LagUnknown. It is 0 for a master.
	LagBytes int64
	// Delay is how long a replica had at least been missing a write of its master, as of At. It is 0 if the lag is unknown.
	Delay time.Duration
	// CurrentAt is the latest time for which a replica is known to have all writes of its master, or zero.
	CurrentAt time.Time
	// Heartbeat is the last heartbeat that the server was seen to have. It is read until the server is up, while a replica's link is
	// down, and from all replicas with Prober.ReadHeartbeats.
	Heartbeat Heartbeat
	// Promotion is what a master's reserved keys say about its last promotion. It is zero unless Prober.ReadHeartbeats is on.
	Promotion Promotion
	// CertificateExpiry is when the certificate that the server last presented expires. It is zero without TLS.
	CertificateExpiry time.Time
	// CannotPersist reports that the server rejects writes with MISCONF.
	CannotPersist bool
	Symptoms
	// Reported is zero unless the server is managed and this node is the leader.
	Reported Reported
	// Skew is the server's clock minus CommonClock, and Clock is that clock minus this node's. An unknown clock counts as the common one.
	Skew, Clock time.Duration
	// Troubles is empty for a healthy server, and must not be modified. unfitAt is when Unfit last had a reason.
	Troubles []Trouble
	unfitAt  time.Time
	// Blocked is the last command known to have blocked the server.
	Blocked Blocked
	// Contact is the outcome of the connection attempt if the last probe failed.
	Contact Contact
	// Err explains a State other than StateUp.
	Err error
}

// Heartbeat holds the label, the epoch and the time of a position.Heartbeat. The server has every write that its master had at that time.
type Heartbeat struct {
	Origin string
	Epoch  uint64
	At     time.Time
	// Offset is the master's replication offset at that time.
	Offset int64
}

// Promotion holds the epoch of a master's last promotion or heartbeat, and the label of its data.
type Promotion struct {
	Epoch uint64
	Label string
}

// Load holds a server's size and activity. Evicted, Hits, Misses and CPU are totals since its start.
type Load struct {
	// Keys is the number of client keys in all databases, and Memory the used memory in bytes. Both are -1 until they are known.
	Keys, Memory int64
	// VolatileKeys is the number of keys with a TTL.
	VolatileKeys int64
	// Counted is the part of Memory that maxmemory limits, which excludes replication and AOF buffers.
	Counted int64
	// Resident is the size of the process in RAM.
	Resident int64
	// Dataset, ClientBuffers, Scripts and BacklogMemory are parts of Counted.
	Dataset, ClientBuffers, Scripts, BacklogMemory int64
	Evicted                                        int64
	// OpsPerSecond includes the cluster's own commands. Hits and Misses count keyspace lookups.
	OpsPerSecond, Clients, Hits, Misses int64
	CPU                                 time.Duration
	// FullSyncs counts the full synchronizations that the server has served.
	FullSyncs int64
	// Told is when these values were requested.
	Told time.Time
}

// Diverged reports whether a replica of a group lacks data although its offset may be current.
func (h Health) Diverged(g topology.Group) bool {
	return h.Addr != g.Master && h.Rejected > 0 || g.HasDiverged(h.Addr)
}

// Run is the last observed state of one server process.
type Run struct {
	RunID, ReplID string
	Offset, Keys  int64
	At            time.Time
}

// maxRuns is the number of earlier processes that are remembered per server.
const maxRuns = 8

// Run returns the last observed state of the current or an earlier process of this server.
func (h Health) Run(runID string) (Run, bool) {
	if h.RunID == runID && runID != "" {
		return Run{RunID: h.RunID, ReplID: h.ReplID, Offset: h.Offset, Keys: h.Keys, At: h.At}, true
	}
	for _, r := range h.Runs {
		if r.RunID == runID {
			return r, true
		}
	}
	return Run{}, false
}

// Silence returns how long the server has been unreachable. It is 0 unless the last probe failed, however old the last reply is,
// because a gap between probes is no evidence of downtime.
func (h Health) Silence(now time.Time) time.Duration {
	if h.Failures == 0 {
		return 0
	}
	since := h.AliveAt
	if since.IsZero() {
		since = h.Began
	}
	if h.coveredFrom.After(since) {
		since = h.coveredFrom
	}
	return max(0, now.Sub(since)-h.suspended)
}

// FreshReplica reports whether the server can serve reads for master: it is an in-sync replica of that master and lags by at most
// maxLag bytes.
func (h Health) FreshReplica(master string, maxLag int64) bool {
	return h.State == StateUp && h.Role == redis.RoleReplica && h.LinkUp && !h.Syncing && h.Rejected == 0 &&
		master != "" && h.Follows == master &&
		h.LagBytes != LagUnknown && h.LagBytes <= maxLag
}

// minMaxDelay is the lowest limit on a replica's delay that one probe per second can check.
const minMaxDelay = 3 * time.Second

// delayLimit returns the age of Health.CurrentAt from which a replica would exceed maxDelay at about the time of the next probe.
func delayLimit(maxDelay time.Duration) time.Duration {
	return max(maxDelay, minMaxDelay) - time.Second/2
}

// Stale reports whether a replica is known to be about maxDelay behind its master, or more. A maxDelay of 0 means no limit.
func (h Health) Stale(maxDelay time.Duration) bool {
	return maxDelay > 0 && h.Delay+time.Second >= delayLimit(maxDelay) // the missing write may be one probe older than Delay
}

// Current reports whether a replica is known to be less than maxDelay behind its master. That requires frequent probes of both. A maxDelay
// of 0 means no limit.
func (h Health) Current(maxDelay time.Duration, now time.Time) bool {
	return maxDelay == 0 || now.Sub(h.CurrentAt) < delayLimit(maxDelay)
}

// observation is the outcome of one probe.
type observation struct {
	at  time.Time
	rtt time.Duration
	// coveredFrom is one probe interval before this probe; see Health.coveredFrom.
	coveredFrom time.Time
	// suspended is how long this node was suspended while it waited for a reply.
	suspended time.Duration
	// blocked is the command that is blocking the server or has just finished doing so.
	blocked Blocked
	// contact is the outcome of the connection attempt if there was no reply.
	contact Contact
	// err is the reason why there was no reply, or the error reply that determines state.
	err error
	// state is derived from the reply. It is StateUnknown if there was none.
	state State
	// ip is the server's IP address, and followers are the replicas that it lists.
	ip        string
	followers []string
	// certificateExpiry is zero without TLS.
	certificateExpiry time.Time
	// replication is nil if INFO failed.
	replication *redis.Replication
	// acknowledged is the result of Config.Acknowledged before the probe was sent.
	acknowledged uint64
	// backlog is the value of repl-backlog-size.
	backlog int64
	// diskWait is the end of the last slow operation on the AOF, by the server's clock. It is zero if unknown.
	diskWait time.Time
	// load, vitals, maxMemory and policy are set only by a full probe.
	load      *Load
	vitals    vitals
	maxMemory int64
	policy    string
	sentinels *int
	// heartbeat is nil unless this probe has read it.
	heartbeat *Heartbeat
	promotion Promotion
	// cannotPersist is nil unless this probe sent a PING.
	cannotPersist *bool
	// runID and capabilities are set only if this probe queried them.
	runID        string
	capabilities *redis.Capabilities
}

// counted reports whether the probe has a final key count. The count is incomplete while a server is loading.
func (o observation) counted() bool { return o.load != nil && o.state == StateUp }

// sent returns when the probe was sent.
func (o observation) sent() time.Time { return o.at.Add(-o.rtt) }

// restarted returns the health with the previous process added to Runs.
func (h Health) restarted(before Health) Health {
	run, _ := before.Run(before.RunID)
	h.Runs = append(slices.Clone(h.Runs[max(0, len(h.Runs)+1-maxRuns):]), run)
	h.Load, h.Capabilities, h.Symptoms = Load{Keys: -1, Memory: -1}, redis.Capabilities{}, Symptoms{}
	return h
}

// differs reports whether a change must be published promptly. It ignores offsets and metrics, which change with every probe.
func (h Health) differs(before Health) bool {
	a, b := h.Replication, before.Replication
	return h.State != before.State || h.RunID != before.RunID || h.Contact != before.Contact || h.Version != before.Version || (a.Rejected > 0) != (b.Rejected > 0) ||
		h.Keys < 0 != (before.Keys < 0) || h.Copying != before.Copying || h.Heartbeat.Origin != before.Heartbeat.Origin || !slices.Equal(h.Followers, before.Followers) ||
		a.Role != b.Role || a.ReplID != b.ReplID || a.ReplID2 != b.ReplID2 || a.LinkUp != b.LinkUp || a.Syncing != b.Syncing || a.MasterAddr != b.MasterAddr
}

// copied updates Copying and Synced.
func (h Health) copied() Health {
	switch {
	case h.Role == redis.RoleMaster:
		h.Copying = false
	case h.Syncing:
		h.Copying = true
	case h.Copying && h.LinkUp:
		h.Copying, h.Synced = false, h.At
	}
	return h
}

// after is the state transition function: it returns the health after one more observation. It is pure.
func (h Health) after(o observation, downFailures int, timeouts Patience) Health {
	next := h
	next.Err = o.err
	if o.state == StateUnknown {
		if h.Failures == 0 {
			next.coveredFrom = o.coveredFrom
		}
		next.Failures++
		next.CannotPersist = false
		next.suspended += o.suspended
		next.Contact = o.contact
		next.State = StateSuspect
		switch {
		case next.Failures < downFailures:
		case o.contact == ContactAccepted && next.Silence(o.at) < timeouts.Busy:
			next.State = StateHung
		default:
			next.State = StateDown
		}
	} else {
		next.Failures, next.suspended, next.Contact = 0, 0, ContactNone
		next.State = o.state
		next.AliveAt, next.RTT = o.at, o.rtt
	}
	if o.replication != nil {
		next.At, next.Replication, next.IP, next.Followers = o.sent(), *o.replication, o.ip, o.followers
		next.CertificateExpiry, next.Promotion = o.certificateExpiry, o.promotion
		if next.State == StateUp && next.Syncing {
			next.State = StateSyncing
		}
		next.Symptoms = h.symptomsAfter(o)
		next = next.copied().withMark(o)
	}
	if o.runID != "" {
		if was := h.RunID; was != "" && was != o.runID {
			next = next.restarted(h)
			next.vitals = o.vitals
		}
		next.RunID = o.runID
	}
	if o.capabilities != nil {
		next.Capabilities = *o.capabilities
	}
	if o.backlog > 0 { // the capabilities are read too rarely to compare two servers right after a change
		next.Backlog = o.backlog
	}
	if o.cannotPersist != nil {
		next.CannotPersist = *o.cannotPersist
	}
	// A flush leaves only the label until the next heartbeat. A process that has not restarted still has the earlier writes.
	if b := o.heartbeat; b != nil && !(b.At.IsZero() && b.Origin == h.Heartbeat.Origin && next.RunID == h.RunID) {
		next.Heartbeat = *o.heartbeat
	}
	if o.sentinels != nil {
		next.Sentinels = *o.sentinels
	}
	if !o.blocked.Seen.IsZero() {
		next.Blocked = o.blocked
	}
	if o.load != nil {
		keys := next.Keys
		next.Load, next.MaxMemory, next.Policy = *o.load, o.maxMemory, o.policy
		if !o.counted() {
			next.Keys = keys
		}
	}
	if next.State != h.State {
		next.Since = o.at
	}
	return next
}

// Mark relates a master's replication offset to the writes that it has acknowledged to this node. The first Acknowledged writes all
// precede Offset, so a replica that has reached Offset has them. Writes after the last such mark count as lost, so a loss bound can
// be too high by the writes between two probes.
type Mark struct {
	ReplID       string `json:"replid"`
	Offset       int64  `json:"offset"`
	Acknowledged uint64 `json:"acknowledged"`
}

// maxMarks is the number of marks kept per replication ID. If a replica lags by more probes than this, the write loss cannot be
// bounded.
const maxMarks = 16

// withMark records a Mark. If possible, the marks for a new replication ID start with one taken before the promotion, which is
// valid because a replica acknowledges no writes. Marks for the previous ID are kept, because a restart changes the ID before the
// loss is computed.
func (h Health) withMark(o observation) Health {
	if h.ReplID == "" {
		return h
	}
	if h.Role != redis.RoleMaster {
		h.asReplica = Mark{ReplID: h.ReplID, Offset: h.Offset, Acknowledged: o.acknowledged}
		return h
	}
	before, present := h.Marks, []Mark(nil)
	if at := slices.IndexFunc(h.Marks, func(m Mark) bool { return m.ReplID == h.ReplID }); at >= 0 {
		before, present = h.Marks[:at], h.Marks[at:]
	} else if h.asReplica.ReplID == h.ReplID2 && h.ReplID2 != "" && h.asReplica.Offset <= h.Offset2 {
		present = []Mark{{ReplID: h.ReplID, Offset: h.Offset2, Acknowledged: h.asReplica.Acknowledged}}
	}
	present = append(slices.Clone(present), Mark{ReplID: h.ReplID, Offset: h.Offset, Acknowledged: o.acknowledged})
	h.Marks = slices.Concat(newest(before), newest(present))
	return h
}

func newest(marks []Mark) []Mark { return marks[max(0, len(marks)-maxMarks):] }
