package lease

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"codis/raftstore/topology"
)

// Holder is what a lease is granted to: one data directory. Several processes may
// run with it, one after the other; Account.starts tells them apart.
type Holder struct{ ID, Incarnation string }

// HolderOf returns the data directory of a node.
func HolderOf(n topology.Node) Holder { return Holder{n.ID, n.Incarnation} }

// Renewal is what a node says when it asks for a lease, or acknowledges a table.
type Renewal struct {
	ID          string `json:"id"`
	Incarnation string `json:"incarnation"`
	// Starts counts how often the directory was started. It tells which process
	// speaks.
	Starts uint64 `json:"starts"`
	// Run is chosen at random by each process. Two processes that began with copies of
	// one directory have the same Starts, but not the same Run.
	Run string `json:"run,omitempty"`
	// Acked is the epoch of the table that the router of that process has adopted.
	Acked uint64 `json:"acked"`
	// Applied is the epoch of the table that the node has published. It is ahead of Acked
	// while the router drains. Older versions send 0.
	Applied uint64 `json:"applied,omitempty"`
	// Report is what the process has observed. The ledger does not look at it.
	Report []byte `json:"report,omitempty"`
	// Format is the newest topology.Format that the node knows. The leader may not
	// know that one.
	Format int `json:"format,omitempty"`
	// Disk is why the node cannot write its log; empty if it can.
	Disk string `json:"disk,omitempty"`
}

// Holder returns the data directory that the renewal speaks for.
func (r Renewal) Holder() Holder { return Holder{r.ID, r.Incarnation} }

// Account is what the leader knows of one holder.
type Account struct {
	// Heard is when the holder was last heard; if never, the beginning of the term.
	Heard int64
	// Acked is the epoch of the table that its router has adopted; 0 when it has not
	// said so in this term.
	Acked uint64
	// Until is from when on no lease of it is valid, whatever its clock says.
	Until int64
	// Format is the newest format that the last process heard knows; 0 when none has
	// been heard in this term.
	Format topology.Format
	// Disk is the last Renewal.Disk.
	Disk string

	applied uint64 // the last Renewal.Applied
	// awaited is the epoch that a barrier has waited for since awaitedAt. Both outlive that
	// barrier, so a retry does not give a stuck node more time.
	awaited   uint64
	awaitedAt int64

	node   topology.Node
	starts uint64 // of the last process that was heard
	run    string // Run of that process
	// copied is when another process with a copy of the directory was last refused.
	copied int64
	// need is the epoch that it must acknowledge before it gets another lease: a
	// barrier has gone on without it, or is about to.
	need uint64
	over bool  // that process has given its lease back
	left int64 // when a barrier first found it gone from the table; 0: it is a member
}

// Fenced reports whether the holder's lease has expired because it missed a barrier.
func (a Account) Fenced(now int64) bool { return !a.over && a.Until <= now && a.Acked < a.need }

// deadline returns when a member that has not acknowledged a barrier's table stops getting
// leases. Renewals alone must not postpone that, or one stuck node would block every failover.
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

// Ledger is what the leader knows of all leases in one term. Times are the leader's
// Boottime. The caller must hold a lock.
//
// The ledger is correct because of two facts. First, a lease runs from when its
// renewal was SENT, which is before the renewal arrived. Second, a renewal is
// granted only when an entry is committed that was written after the renewal
// arrived. An earlier leader can't have committed such an entry for a renewal that
// arrived after this leader's first entry. So all leases of earlier terms were asked
// for before the ledger was opened. Both facts hold within one term only. If there
// was another term in between, the ledger is useless, even to the same leader.
type Ledger struct {
	// floor is the epoch that every holder must have acknowledged before it gets a
	// lease. All barriers that have gone on, in this term or before, were of that
	// epoch or an earlier one. So a barrier of a leader that was deposed without
	// knowing it is still correct, if its epoch is of that leader's own term or an
	// earlier one: in a later term nobody gets a lease without having acknowledged
	// that epoch.
	floor uint64
	// blind is until when a node that is not in the ledger may hold a lease.
	blind    int64
	accounts map[Holder]*Account
}

// Opening is what a term begins with. It is read after the first entry of that term
// has been applied.
type Opening struct {
	Now   int64
	Epoch uint64
	// Lease is the setting.
	Lease time.Duration
	// Members are the nodes of the table; Left are those that were removed.
	Members []topology.Node
	Left    []Departure
	// Longer is until when leases may live that were granted while the setting was
	// higher.
	Longer int64
	// Blind is until when leases may live of nodes that this node has never seen in a
	// table.
	Blind int64
}

// Open begins a ledger. It assumes that every member has just got a lease.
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
	// ErrOldRun is returned when a later process of the same directory was heard, or
	// this one has given its lease back.
	ErrOldRun = errors.New("the lease of this process has ended")
	// ErrCopy is returned to a process when another one speaks for its directory: one
	// that was started later, or one that was heard first. Both claim the same vote
	// and the same lease. The ledger counts those once, so only one process may have
	// them.
	ErrCopy = fmt.Errorf("%w: another process is running with a copy of its directory", ErrOldRun)
	// ErrBehind is returned when a node must adopt a newer table before it serves.
	ErrBehind = errors.New("the node must acknowledge a newer cluster state first")
	// ErrDisk is returned when a node cannot write its log, and so cannot follow the table.
	ErrDisk = errors.New("the node cannot write its Raft log")
)

// Record notes that a holder was heard, and what it has acknowledged. member is the
// holder's entry in the table.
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
	if r.Starts > a.starts {
		// This is a new process. The one before it has ended, and what that one had
		// acknowledged does not count for the new one.
		a.starts, a.run, a.over, a.Acked = r.Starts, r.Run, false, 0
	}
	a.node, a.Heard, a.Acked, a.Format = member, now, max(a.Acked, r.Acked), topology.Format(r.Format)
	a.applied, a.Disk = r.Applied, r.Disk
	return nil
}

// RefusesCopy says whether another process speaks for the directory: one that was started
// later, or one of the same start that was heard first. That process is to be told, see
// Copied.
func (l *Ledger) RefusesCopy(now int64, r Renewal) bool {
	a := l.accounts[r.Holder()]
	if a == nil || r.Starts > a.starts || r.Starts == a.starts && r.Run == a.run {
		return false
	}
	a.copied = max(now, 1)
	return true
}

// copiedFor is how long the other process is told of a copy. Its answers may be lost.
const copiedFor = 10 * time.Second

// Copied says whether a process with a copy of the directory was refused a short time ago.
func (l *Ledger) Copied(now int64, h Holder) bool {
	a := l.accounts[h]
	return a != nil && a.copied != 0 && now < a.copied+int64(copiedFor)
}

// Account returns what is known of a holder.
func (l *Ledger) Account(h Holder) (Account, bool) {
	if a := l.accounts[h]; a != nil {
		return *a, true
	}
	return Account{}, false
}

// Grant decides whether to grant a renewal that arrived at the given time. A lease
// is in the ledger before anybody hears of it. Grant is called twice: with a length
// of 0 when the renewal has been recorded, and again after the entry is committed.
func (l *Ledger) Grant(arrived int64, length time.Duration, r Renewal, member topology.Node) error {
	if HolderOf(member) != r.Holder() {
		return ErrNotMember
	}
	a := l.accounts[r.Holder()]
	if a == nil || a.starts != r.Starts || a.over {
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

// GiveBack records that a process has stopped serving and will not ask for another
// lease.
func (l *Ledger) GiveBack(now int64, r Renewal) {
	if a := l.accounts[r.Holder()]; a != nil && a.starts == r.Starts {
		a.over, a.Until = true, min(a.Until, now)
	}
}

// Question is what a barrier asks the ledger.
type Question struct {
	Now   int64
	Epoch uint64
	Began int64 // when the barrier began
	// Members are the nodes of the table.
	Members map[string]topology.Node
	// SilentAfter is how long a member may be unreachable, or lack the table, before it is refused.
	SilentAfter time.Duration
	// DrainFor is the additional time for a member that has the table and is finishing requests.
	DrainFor time.Duration
	// ServesBelow is an epoch: a node that has only acknowledged an earlier table may
	// serve without a lease. 0 means that no node does. See the setting
	// on-quorum-loss.
	ServesBelow uint64
}

// Verdict is the answer to a question.
type Verdict struct {
	Done bool
	// Silent are the nodes that have not acknowledged the table, hold no lease, and
	// get none before they have acknowledged it. They are sorted by ID.
	Silent []topology.Node
	// Waiting says who holds the barrier up, and why.
	Waiting []string
	// Next is when the verdict may change although no node was heard; 0: never.
	Next int64
}

// waitUntil notes that the verdict may change at a time.
func (v *Verdict) waitUntil(at int64) {
	if v.Next == 0 || at < v.Next {
		v.Next = at
	}
}

// Decide says whether a barrier may go on. Members that miss their deadline
// get no further lease. Once the barrier is done, nobody gets one who has not
// acknowledged the epoch.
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

// weigh adds to a verdict a holder that has not acknowledged the epoch.
func (l *Ledger) weigh(v *Verdict, q Question, h Holder, a *Account) {
	member, known := q.Members[h.ID]
	left := !known || HolderOf(member) != h
	// A node that has no lease and can't get one serves nothing, even if it is
	// heard.
	idle := a.over || a.Until <= q.Now && a.Acked < max(a.need, l.floor)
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
	case a.Acked < q.ServesBelow && !left && !a.over:
		v.Waiting = append(v.Waiting, fmt.Sprintf("%s is unreachable and may be serving without a lease, because on-quorum-loss is or was %s: restore it, or stop it permanently and run CODIS.NODE REMOVE %s FORCE", h.ID, ServeAlways, h.ID))
	case a.Until > q.Now:
		v.Waiting = append(v.Waiting, fmt.Sprintf("%s is unreachable, and its lease may be valid for another %s", h.ID, seconds(a.Until-q.Now)))
		v.waitUntil(a.Until)
	case left && known && a.Until <= q.Began:
		// It lost its lease before the barrier began, and another node has its ID by
		// now.
	default:
		v.Silent = append(v.Silent, a.node)
	}
}

// forgetLeft drops nodes that left long ago (see departedFor). Otherwise every
// barrier of a long term would end the connections of all nodes that were ever
// removed.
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
