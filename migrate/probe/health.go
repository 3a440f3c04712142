package probe

import (
	"slices"
	"time"

	"codis/migrate/redis"
	"codis/raftstore/topology"
)

// State is how a server looks from this node.
//
//	             answer                       answer
//	Unknown ───────────────► Up │ Loading │ ◄───────── Suspect ──────► Down
//	   │                     Syncing │ Busy │            ▲   DownFailures  │
//	   │                     Denied ─────────────────────┘   in a row      │
//	   └──────────► Suspect      ▲        no answer                        │
//	    no answer                └─────────────────────────────────────────┘
//	                                            answer
//
// Any reply is an answer, errors too: -BUSY, -LOADING and -MASTERDOWN come from
// a process that is alive.
type State uint8

const (
	// StateUnknown: not asked yet.
	StateUnknown State = iota
	// StateUp: it answers and serves what its role lets it serve.
	StateUp
	// StateLoading: it reads its data from disk, or what its master sent.
	StateLoading
	// StateSyncing: a replica that copies its master's data; what it has is old.
	StateSyncing
	// StateBusy: a script blocks it.
	StateBusy
	// StateDenied: it answers, but not to us: wrong password, ACL, protected mode, maxclients.
	StateDenied
	// StateSuspect: it gave no answer, but not often enough to be called down.
	StateSuspect
	// StateDown: it gave no answer DownFailures times in a row.
	StateDown
	// StateHung: the same, but it accepts connections, and Patience.Busy is not over. People are
	// told that it is busy, since it most often is.
	StateHung
)

var stateNames = [...]string{"unknown", "up", "loading", "syncing", "busy", "denied", "suspect", "down", "busy"}

func (s State) String() string {
	if int(s) < len(stateNames) {
		return stateNames[s]
	}
	return "unknown"
}

// Alive says that the server's last probe was answered, whatever the answer.
func (s State) Alive() bool {
	switch s {
	case StateUp, StateLoading, StateSyncing, StateBusy, StateDenied:
		return true
	default:
		return false
	}
}

// LagUnknown is the LagBytes of a server whose lag is not known.
const LagUnknown int64 = -1

// Health is what the Prober knows of one server. It is a value: copy it freely.
type Health struct {
	Addr  string
	State State
	// Since is when State began.
	Since time.Time
	// AliveAt is when it last answered anything. At is when the INFO was sent that it
	// last answered, so Replication is not older. The answer may come late, when the
	// server has another role by then. Both are zero when there was no answer.
	AliveAt, At time.Time
	// RTT is how long the last answered probe took.
	RTT time.Duration
	// Failures is the number of probes without an answer in a row.
	Failures int
	// Began is when this node began to watch it.
	Began time.Time
	// RunID is as of the last connection; a process that restarts loses its connections,
	// so it is not older than the process.
	RunID string
	// Capabilities are not older than the process, either, and zero until they are known.
	redis.Capabilities
	// Runs are the processes that were seen there before the present one, oldest
	// first. It is never modified.
	Runs []Run
	// Copying says that it has begun to copy its master's data and has not been seen
	// in sync since. Synced is when it was first seen in sync after its last copy.
	Copying bool
	Synced  time.Time
	Load
	redis.Replication
	// IP is its address as this node sees it. Followers are the replicas that follow it, see
	// redis.Followers. They are never modified.
	IP        string
	Followers []string
	// Marks are from its time as a master, oldest first. It is never modified.
	Marks []Mark
	// asReplica is a mark from when it was last seen as a replica.
	asReplica Mark
	// still is for how long this node has stood still since AliveAt. It is no silence of
	// the server.
	still time.Duration
	// asked is the earliest time of which the first probe without an answer tells something. A server that is asked seldom
	// may have been alive for long after AliveAt.
	asked time.Time
	// Follows is the address, as it was given to the Prober, of the master that a
	// replica shares its history with; empty when no watched master has it, or
	// more than one. Unlike MasterAddr it can be compared with a group's master.
	Follows string
	// LagBytes is how far a replica is behind the master that it follows, in bytes of
	// the replication stream. It is LagUnknown when that is not known, and 0 on a
	// master.
	LagBytes int64
	// CannotPersist says that it refuses writes with MISCONF.
	CannotPersist bool
	// Blocked is the last command that kept it from answering, as far as it is known.
	Blocked Blocked
	// Contact is how far the last probe came, if there was no answer.
	Contact Contact
	// Err is why State is not StateUp; nil when it is.
	Err error
}

// Load is what a server holds and does. Evicted, Hits, Misses and CPU are counted since its start.
type Load struct {
	// Keys is the number of clients' keys in all databases, Memory what the server uses, in
	// bytes; -1 while not known.
	Keys, Memory int64
	// Counted is the part of Memory that maxmemory limits, which is not that of buffers for
	// replicas and the append-only file.
	Counted int64
	Evicted int64
	// OpsPerSecond is its own figure, which also counts commands of the cluster. Hits and
	// Misses are those of reads.
	OpsPerSecond, Clients, Hits, Misses int64
	CPU                                 time.Duration
	// Told is when it was asked for this.
	Told time.Time
}

// Diverged reports whether a replica of a group lacks data although its offset may be current.
func (h Health) Diverged(g topology.Group) bool {
	return h.Addr != g.Master && h.Rejected > 0 || g.HasDiverged(h.Addr)
}

// Run is one process of a server, as it was last seen.
type Run struct {
	RunID, ReplID string
	Offset, Keys  int64
	At            time.Time
}

// maxRuns bounds how many earlier processes of one server are remembered.
const maxRuns = 8

// Run returns what is known of a process of this server, the present one or an
// earlier one.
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

// Silence returns how long a server has given no answer; 0 when the last probe was
// answered. If no probe has failed there is no silence, however long ago the last
// answer was: then it was this node that did not ask.
func (h Health) Silence(now time.Time) time.Duration {
	if h.Failures == 0 {
		return 0
	}
	since := h.AliveAt
	if since.IsZero() {
		since = h.Began
	}
	if h.asked.After(since) {
		since = h.asked
	}
	return max(0, now.Sub(since)-h.still)
}

// FreshReplica says whether reads of keys of the given master may be sent here:
// a replica of just this master, in sync, at most maxLag bytes behind it.
func (h Health) FreshReplica(master string, maxLag int64) bool {
	return h.State == StateUp && h.Role == redis.RoleReplica && h.LinkUp && !h.Syncing && h.Rejected == 0 &&
		master != "" && h.Follows == master &&
		h.LagBytes != LagUnknown && h.LagBytes <= maxLag
}

// observation is the outcome of one probe.
type observation struct {
	at  time.Time
	rtt time.Duration
	// asked is one interval before the probe, see Health.
	asked time.Time
	// still is for how long this node stood still before the probe, while it waited for an
	// answer.
	still time.Duration
	// blocked is the command that keeps the server from answering, or did until now.
	blocked Blocked
	// contact is how far the probe came without an answer.
	contact Contact
	// err is why there was no answer, or the error that was the answer, if there is a
	// State for it.
	err error
	// answer is the state that the answer stands for; StateUnknown when there was no
	// answer.
	answer State
	// ip is the peer's, and followers are those in replication.
	ip        string
	followers []string
	// replication is nil when INFO was not answered.
	replication *redis.Replication
	// acknowledged is what Config.Acknowledged returned before the probe was
	// sent.
	acknowledged uint64
	// load is nil unless this probe asked for it, and so are the server's maxmemory and policy.
	load      *Load
	maxMemory int64
	policy    string
	sentinels *int
	// cannotPersist is nil unless this probe sent a PING.
	cannotPersist *bool
	// runID is empty unless this probe asked for it, and capabilities nil.
	runID        string
	capabilities *redis.Capabilities
}

// counted says whether the probe has found the number of keys. While a server loads, keys are still to come.
func (o observation) counted() bool { return o.load != nil && o.answer == StateUp }

// sent returns when the probe was sent.
func (o observation) sent() time.Time { return o.at.Add(-o.rtt) }

// restarted returns the health with the previous process added to Runs.
func (h Health) restarted(before Health) Health {
	run, _ := before.Run(before.RunID)
	h.Runs = append(slices.Clone(h.Runs[max(0, len(h.Runs)+1-maxRuns):]), run)
	h.Load, h.Capabilities = Load{Keys: -1, Memory: -1}, redis.Capabilities{}
	return h
}

// differs says whether others have to know soon what has changed. Offsets and other figures change with each probe.
func (h Health) differs(before Health) bool {
	a, b := h.Replication, before.Replication
	return h.State != before.State || h.RunID != before.RunID || h.Contact != before.Contact || h.Version != before.Version || (a.Rejected > 0) != (b.Rejected > 0) ||
		h.Keys < 0 != (before.Keys < 0) || h.Copying != before.Copying || !slices.Equal(h.Followers, before.Followers) ||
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

// after is the state machine: it returns the health after one more observation. It
// is pure.
func (h Health) after(o observation, downFailures int, timeouts Patience) Health {
	next := h
	next.Err = o.err
	if o.answer == StateUnknown {
		if h.Failures == 0 {
			next.asked = o.asked
		}
		next.Failures++
		next.CannotPersist = false
		next.still += o.still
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
		next.Failures, next.still, next.Contact = 0, 0, ContactNone
		next.State = o.answer
		next.AliveAt, next.RTT = o.at, o.rtt
	}
	if o.replication != nil {
		next.At, next.Replication, next.IP, next.Followers = o.sent(), *o.replication, o.ip, o.followers
		if next.State == StateUp && next.Syncing {
			next.State = StateSyncing
		}
		next = next.copied().marked(o)
	}
	if o.runID != "" {
		if was := h.RunID; was != "" && was != o.runID {
			next = next.restarted(h)
		}
		next.RunID = o.runID
	}
	if o.capabilities != nil {
		next.Capabilities = *o.capabilities
	}
	if o.cannotPersist != nil {
		next.CannotPersist = *o.cannotPersist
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

// Mark relates the history of a master to the writes that it has answered. Before a
// probe was sent, the master had answered Acknowledged writes to this node. The
// probe found it at Offset. So a server that has the history up to Offset has these
// writes. Writes that were answered after the last such mark count as lost, so the
// bound may be too high by the writes between two probes.
type Mark struct {
	ReplID       string `json:"replid"`
	Offset       int64  `json:"offset"`
	Acknowledged uint64 `json:"acknowledged"`
}

// maxMarks bounds how many marks of a history are kept. So it is also how many
// probes a replica may be behind.
const maxMarks = 16

// marked adds a mark of a master. A new history begins with a mark from before the
// promotion, if there is one: a replica has answered no writes. The marks of the
// history before are kept, because a process that restarts has a new history, and
// its loss is asked for after that.
func (h Health) marked(o observation) Health {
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
