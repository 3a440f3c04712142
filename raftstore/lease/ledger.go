package lease

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"codis/raftstore/topology"
)

// Holder identifies the data directory to which a lease is granted. Renewal.Starts distinguishes the successive processes that use
// the directory.
type Holder struct{ ID, Incarnation string }

// HolderOf returns the Holder for a node.
func HolderOf(n topology.Node) Holder { return Holder{n.ID, n.Incarnation} }

// Renewal is the message with which a node requests a lease or acknowledges a table.
type Renewal struct {
	ID          string `json:"id"`
	Incarnation string `json:"incarnation"`
	// Starts is the number of times the directory has been opened. It identifies the sending process.
	Starts uint64 `json:"starts"`
	// Run is a random per-process ID. It distinguishes processes started from copies of one directory, which have the same Starts.
	Run string `json:"run,omitempty"`
	// Acked is the epoch of the table that the sender's router has adopted.
	Acked uint64 `json:"acked"`
	// Applied is the epoch of the table that the node has published. It is ahead of Acked
	// while the router drains. Older versions send 0.
	Applied uint64 `json:"applied,omitempty"`
	// Report is the sender's health report, which is opaque to the ledger.
	Report []byte `json:"report,omitempty"`
	// Format is the newest topology.Format that the node supports. It may be unknown to the leader.
	Format int `json:"format,omitempty"`
	// Disk is the error that prevents the node from writing its log, or empty.
	Disk string `json:"disk,omitempty"`
}

// Holder returns the sender's Holder.
func (r Renewal) Holder() Holder { return Holder{r.ID, r.Incarnation} }

// Account is the leader's record of one holder.
type Account struct {
	// Heard is the time of the holder's last message, or the start of the term if there was none.
	Heard int64
	// Acked is the epoch of the table that the holder's router has adopted, or 0 if not reported in this term.
	Acked uint64
	// Until is the time by which all of the holder's leases have expired, allowing for clock drift.
	Until int64
	// Format is the newest format that the holder supports, or 0 if not reported in this term.
	Format topology.Format
	// Disk is the last Renewal.Disk.
	Disk string

	applied uint64 // the last Renewal.Applied
	// awaited is the epoch that a barrier is waiting for this holder to acknowledge, and awaitedAt is when the wait began. Both
	// persist across retries of the barrier, so that a stuck node gets no extra time.
	awaited   uint64
	awaitedAt int64

	node   topology.Node
	starts uint64 // Renewal.Starts of the current process
	run    string // Renewal.Run of the current process
	// copied is when the leader last refused a process that runs with a copy of the directory.
	copied int64
	// need is the epoch that the holder must acknowledge before it gets another lease. It is set when a barrier gives up on the
	// holder's acknowledgement.
	need     uint64
	released bool  // the current process has released its lease
	left     int64 // when a barrier first found the holder removed; 0 for a member
}

// Fenced reports whether the holder's lease has expired because it missed a barrier.
func (a Account) Fenced(now int64) bool { return !a.released && a.Until <= now && a.Acked < a.need }

// deadline returns the time after which a member that has not acknowledged a barrier's table is refused leases. Renewals alone must
// not postpone it, or one stuck node would block every failover.
func (a Account) deadline(q Question) int64 {
	if a.Disk != "" {
		return q.Now
	}
	since := a.awaitedAt
	if draining := a.applied == 0 || a.applied >= a.awaited; draining {
		since += int64(q.DrainFor)
	}
	return min(a.Heard, since) + int64(q.SilentAfter)
}

// Ledger is the leader's record of all leases in one term. Times are the leader's Boottime. It is not safe for concurrent use.
//
// Its correctness rests on two facts. First, a node counts its lease from sending the renewal, which precedes the renewal's
// arrival. Second, a renewal is granted only if a majority confirms the term after its arrival, which an earlier leader cannot achieve
// once this leader is elected. So all leases of earlier terms were requested before the ledger was opened. A ledger
// is therefore valid for one term only, even if the same node is re-elected.
type Ledger struct {
	// floor is the epoch that every holder must acknowledge before it gets a lease. It is at least the epoch of every completed
	// barrier, in this or an earlier term. This also keeps a barrier correct on a leader that was deposed without noticing,
	// provided that the barrier's epoch is from that leader's term or earlier.
	floor uint64
	// blind is the time until which a node missing from the ledger may hold a lease.
	blind    int64
	accounts map[Holder]*Account
}

// Opening is the input for a new term's Ledger. It must be read after the term's first entry has been applied.
type Opening struct {
	Now   int64
	Epoch uint64
	// Lease is the value of the lease setting.
	Lease time.Duration
	// Members are the current nodes, and Left lists the recently removed ones.
	Members []topology.Node
	Left    []Departure
	// Longer is the latest expiry of leases granted before the lease setting was lowered.
	Longer int64
	// Blind is the latest expiry of leases held by nodes unknown to this one, because they joined and left in entries that it
	// skipped.
	Blind int64
}

// Open returns a new ledger that assumes every member has just received a lease.
func Open(o Opening) *Ledger {
	l := &Ledger{floor: o.Epoch, blind: o.Blind, accounts: map[Holder]*Account{}}
	until := max(graceEnd(o.Now, o.Lease), o.Longer)
	for _, d := range o.Left {
		l.accounts[HolderOf(d.Node)] = &Account{node: d.Node, Heard: d.At, Until: d.Until}
	}
	for _, n := range o.Members {
		l.accounts[HolderOf(n)] = &Account{node: n, Heard: o.Now, Until: until}
	}
	return l
}

var (
	// ErrNotMember is returned when a holder is not in the table.
	ErrNotMember = errors.New("this node is not a cluster member")
	// ErrOldRun is returned to a process that has released its lease or was superseded by a later one with the same directory.
	ErrOldRun = errors.New("the lease of this process has ended")
	// ErrCopy is returned to a process whose data directory is duplicated by another process that takes precedence (see
	// RefusesCopy). The two would share one vote and one lease, so only one may continue.
	ErrCopy = fmt.Errorf("%w: another process is running with a copy of its directory", ErrOldRun)
	// ErrBehind is returned when a node must adopt a newer table before it serves.
	ErrBehind = errors.New("the node must acknowledge a newer cluster state first")
	// ErrDisk is returned when a node cannot write its log, and so cannot follow the table.
	ErrDisk = errors.New("the node cannot write its Raft log")
)

// Record updates a holder's account from a message. member is the holder's entry in the table.
func (l *Ledger) Record(now int64, r Renewal, member topology.Node) error {
	if HolderOf(member) != r.Holder() {
		return ErrNotMember
	}
	if l.RefusesCopy(now, r) {
		return ErrCopy
	}
	a := l.accounts[r.Holder()]
	if a == nil {
		a = &Account{}
		l.accounts[r.Holder()] = a
	}
	if r.Starts > a.starts || r.Run != a.run {
		// A new process does not inherit its predecessor's acknowledgements.
		a.starts, a.run, a.released, a.Acked = r.Starts, r.Run, false, 0
	}
	a.node, a.Heard, a.Acked, a.Format = member, now, max(a.Acked, r.Acked), topology.Format(r.Format)
	a.applied, a.Disk = r.Applied, r.Disk
	return nil
}

// RefusesCopy reports whether r must be refused because another process with the same directory takes precedence: it has a higher
// Starts, or the same Starts and was seen first and has not shut down. The conflict is recorded for Copied.
func (l *Ledger) RefusesCopy(now int64, r Renewal) bool {
	a := l.accounts[r.Holder()]
	if a == nil || r.Starts > a.starts || r.Starts == a.starts && (r.Run == a.run || a.released) {
		return false
	}
	a.copied = max(now, 1)
	return true
}

// copiedFor is how long Copied keeps reporting a conflict, so that the warning survives lost replies.
const copiedFor = 10 * time.Second

// Copied reports whether a process with a copy of h's directory was recently refused.
func (l *Ledger) Copied(now int64, h Holder) bool {
	a := l.accounts[h]
	return a != nil && a.copied != 0 && now < a.copied+int64(copiedFor)
}

// Account returns a copy of the holder's account.
func (l *Ledger) Account(h Holder) (Account, bool) {
	if a := l.accounts[h]; a != nil {
		return *a, true
	}
	return Account{}, false
}

// Grant decides on a renewal that arrived at the given time, and records the lease before the caller replies. It is called twice:
// with length 0 after Record, to refuse early, and with the real length once the term is confirmed.
func (l *Ledger) Grant(arrived int64, length time.Duration, r Renewal, member topology.Node) error {
	if HolderOf(member) != r.Holder() {
		return ErrNotMember
	}
	a := l.accounts[r.Holder()]
	if a == nil || a.starts != r.Starts || a.run != r.Run || a.released {
		return ErrOldRun
	}
	if r.Disk != "" {
		return fmt.Errorf("%w: %s", ErrDisk, r.Disk)
	}
	if need := max(a.need, l.floor); a.Acked < need {
		return fmt.Errorf("%w: epoch %d is required, it has acknowledged %d", ErrBehind, need, a.Acked)
	}
	if length > 0 {
		a.Until = max(a.Until, graceEnd(arrived, length))
	}
	return nil
}

// Adopted returns the newest epoch that every member has acknowledged; 0 if a member
// is unknown.
func (l *Ledger) Adopted(members map[string]topology.Node) uint64 {
	least := ^uint64(0)
	for _, n := range members {
		a := l.accounts[HolderOf(n)]
		if a == nil {
			return 0
		}
		least = min(least, a.Acked)
	}
	return least
}

// GiveBack records that a process has stopped serving and released its lease.
func (l *Ledger) GiveBack(now int64, r Renewal) {
	if a := l.accounts[r.Holder()]; a != nil && a.starts == r.Starts {
		a.released, a.Until = true, min(a.Until, now)
	}
}

// Question holds the parameters of a barrier, for Decide.
type Question struct {
	Now   int64
	Epoch uint64
	Began int64 // when the barrier began
	// Members are the nodes of the table.
	Members map[string]topology.Node
	// SilentAfter is how long a member may be unreachable, or lack the table, before its renewals are refused.
	SilentAfter time.Duration
	// DrainFor is the extra time allowed to a member that has received the table but is still draining requests.
	DrainFor time.Duration
	// ServesBelow is the epoch below which a node may be serving without a lease, because of the setting on-quorum-loss. It is 0 if
	// no node can be.
	ServesBelow uint64
}

// Verdict is the result of Decide.
type Verdict struct {
	Done bool
	// Silent lists the nodes that have not acknowledged the table, sorted by ID. They hold no lease and get none until they
	// acknowledge it.
	Silent []topology.Node
	// Waiting describes each node that blocks the barrier.
	Waiting []string
	// Next is the earliest time at which the verdict may change without a new message, or 0 for never.
	Next int64
}

// waitUntil lowers v.Next to at.
func (v *Verdict) waitUntil(at int64) {
	if v.Next == 0 || at < v.Next {
		v.Next = at
	}
}

// Decide reports whether a barrier is complete. Members that miss their deadline get no further lease. After completion, every
// holder must acknowledge the epoch before it gets a lease.
func (l *Ledger) Decide(q Question) Verdict {
	l.forgetLeft(q)
	var v Verdict
	for h, a := range l.accounts {
		if a.Acked < q.Epoch {
			l.weigh(&v, q, h, a)
		}
	}
	if l.blind > q.Now {
		v.Waiting = append(v.Waiting, fmt.Sprintf("the leader was just elected, and a node unknown to it may hold a lease for another %s", seconds(l.blind-q.Now)))
		v.waitUntil(l.blind)
	}
	if len(v.Waiting) > 0 {
		slices.Sort(v.Waiting)
		v.Silent = nil
		return v
	}
	slices.SortFunc(v.Silent, func(a, b topology.Node) int { return cmp.Compare(a.ID, b.ID) })
	v.Done = true
	l.floor = max(l.floor, q.Epoch)
	return v
}

// weigh updates the verdict for a holder that has not acknowledged the epoch.
func (l *Ledger) weigh(v *Verdict, q Question, h Holder, a *Account) {
	member, known := q.Members[h.ID]
	left := !known || HolderOf(member) != h
	// A node that has no lease and cannot get one is not serving, even if it is reachable.
	idle := a.released || a.Until <= q.Now && a.Acked < max(a.need, l.floor)
	if a.Acked >= a.awaited {
		a.awaited, a.awaitedAt = q.Epoch, q.Now
	}
	if deadline := a.deadline(q); !left && !idle && a.need < q.Epoch && q.Now < deadline {
		v.Waiting = append(v.Waiting, fmt.Sprintf("%s has acknowledged only epoch %d", h.ID, a.Acked))
		v.waitUntil(deadline)
		return
	}
	a.need = max(a.need, q.Epoch)
	switch {
	case a.Acked < q.ServesBelow && !left && !a.released:
		v.Waiting = append(v.Waiting, fmt.Sprintf("%s is unreachable and may be serving without a lease, because on-quorum-loss is or was %s: restore it, or stop it permanently and run CODIS.NODE REMOVE %s FORCE", h.ID, ServeAlways, h.ID))
	case a.Until > q.Now:
		v.Waiting = append(v.Waiting, fmt.Sprintf("%s is unreachable, and its lease may be valid for another %s", h.ID, seconds(a.Until-q.Now)))
		v.waitUntil(a.Until)
	case left && known && a.Until <= q.Began:
		// The lease expired before the barrier began, and another node has since taken the ID.
	default:
		v.Silent = append(v.Silent, a.node)
	}
}

// forgetLeft drops nodes that were removed more than departedFor ago. Otherwise every barrier in a long term would kill the
// connections of every node ever removed.
func (l *Ledger) forgetLeft(q Question) {
	for h, a := range l.accounts {
		switch {
		case HolderOf(q.Members[h.ID]) == h:
			a.left = 0
		case a.left == 0:
			a.left = q.Now
		case a.left+int64(departedFor) < q.Now:
			delete(l.accounts, h)
		}
	}
}

// ServeAlways is the value of on-quorum-loss with which a node serves without a lease.
const ServeAlways = "serve"

func seconds(ns int64) time.Duration { return time.Duration(ns).Round(10 * time.Millisecond) }
