package lease

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"codis/raftstore/topology"
)

// testLease is the lease length in ledger tests. With the margin, the leader waits 11 s.
const testLease = 10 * time.Second

// scene holds a ledger and its members for scenario tests. Times are in seconds, and a node is named by a letter followed by an
// optional incarnation number.
type scene struct {
	tb      testing.TB
	ledger  *Ledger
	members map[string]topology.Node
	starts  map[string]uint64
	// served is Question.ServesBelow.
	served uint64
}

func at(seconds float64) int64 { return int64(seconds * float64(time.Second)) }

// nodeNamed returns the node for a name such as "a" or "a2".
func nodeNamed(name string) topology.Node {
	return topology.Node{ID: name[:1], Incarnation: "i" + name[1:]}
}

// newScene opens a ledger at time 0 and epoch 10.
func newScene(tb testing.TB, members string, change ...func(*Opening)) *scene {
	s := &scene{tb: tb, members: map[string]topology.Node{}, starts: map[string]uint64{}}
	o := Opening{Epoch: 10, Lease: testLease}
	for name := range strings.FieldsSeq(members) {
		n := nodeNamed(name)
		s.members[n.ID] = n
		o.Members = append(o.Members, n)
	}
	for _, c := range change {
		c(&o)
	}
	s.ledger = Open(o)
	return s
}

func (s *scene) renewal(name string, acked uint64) Renewal {
	n := nodeNamed(name)
	return Renewal{ID: n.ID, Incarnation: n.Incarnation, Starts: s.starts[name], Acked: acked}
}

// renew records and grants a renewal, as if its log entry committed instantly.
func (s *scene) renew(now float64, name string, acked uint64) error {
	r := s.renewal(name, acked)
	if err := s.ledger.Record(at(now), r, s.members[r.ID]); err != nil {
		return err
	}
	return s.ledger.Grant(at(now), testLease, r, s.members[r.ID])
}

func (s *scene) mustRenew(now float64, acked uint64, names ...string) {
	s.tb.Helper()
	for _, name := range names {
		if err := s.renew(now, name, acked); err != nil {
			s.tb.Errorf("renewal of %s at %g: %v", name, now, err)
		}
	}
}

func (s *scene) ack(now float64, epoch uint64, names ...string) {
	s.tb.Helper()
	for _, name := range names {
		r := s.renewal(name, epoch)
		if err := s.ledger.Record(at(now), r, s.members[r.ID]); err != nil {
			s.tb.Errorf("acknowledgement of %s at %g: %v", name, now, err)
		}
	}
}

func (s *scene) remove(id string) { delete(s.members, id) }

func (s *scene) join(name string) {
	n := nodeNamed(name)
	s.members[n.ID] = n
}

// barrier returns the formatted verdict on a barrier that began at time 0.
func (s *scene) barrier(now float64, epoch uint64) string {
	v := s.ledger.Decide(Question{
		Now: at(now), Epoch: epoch, Members: s.members, SilentAfter: testLease / 2, DrainFor: 10 * testLease, ServesBelow: s.served,
	})
	if !v.Done {
		return fmt.Sprintf("waits for %s, next %g", strings.Join(v.Waiting, "; "), float64(v.Next)/1e9)
	}
	var ids []string
	for _, n := range v.Silent {
		ids = append(ids, n.ID+strings.TrimPrefix(n.Incarnation, "i"))
	}
	return strings.TrimSpace("done " + strings.Join(ids, " "))
}

func (s *scene) wantBarrier(now float64, epoch uint64, want string) {
	s.tb.Helper()
	if got := s.barrier(now, epoch); got != want {
		s.tb.Errorf("barrier of %d at %g: %s\nwant %s", epoch, now, got, want)
	}
}

func (s *scene) wantRefused(err, want error) {
	s.tb.Helper()
	if !errors.Is(err, want) {
		s.tb.Errorf("error %v, want %v", err, want)
	}
}

// ledgerScenarios has one scenario for each consequence of the lease and barrier rules (L1 and L4 in migrate/SAFETY.md).
var ledgerScenarios = []struct {
	name string
	run  func(s *scene)
	open func(o *Opening)
}{
	{name: "all acknowledge", run: func(s *scene) {
		s.mustRenew(1, 10, "a", "b", "c")
		s.ack(2, 20, "a", "b")
		s.wantBarrier(2, 20, "waits for c has acknowledged only epoch 10, next 6")
		s.ack(3, 21, "c")
		s.wantBarrier(3, 20, "done")
	}},
	{name: "a member that drains is renewed and waited for", run: func(s *scene) {
		for now := 1.0; now < 30; now++ {
			s.mustRenew(now, 20, "a", "b")
			s.mustRenew(now, 10, "c")
			s.wantBarrier(now, 20, fmt.Sprintf("waits for c has acknowledged only epoch 10, next %g", now+5))
		}
	}},
	{name: "an unreachable member's lease is waited for", run: func(s *scene) {
		s.mustRenew(1, 10, "c")
		s.ack(2, 20, "a", "b")
		s.wantBarrier(5, 20, "waits for c has acknowledged only epoch 10, next 6")
		s.wantBarrier(6, 20, "waits for c is unreachable, and its lease may be valid for another 6s, next 12")
		s.wantBarrier(11.9, 20, "waits for c is unreachable, and its lease may be valid for another 100ms, next 12")
		s.wantBarrier(12, 20, "done c")
	}},
	{name: "an unreachable member is not renewed meanwhile", run: func(s *scene) {
		s.mustRenew(1, 10, "c")
		s.ack(2, 20, "a", "b")
		s.wantBarrier(7, 20, "waits for c is unreachable, and its lease may be valid for another 5s, next 12")
		s.wantRefused(s.renew(8, "c", 10), ErrBehind)
		s.wantBarrier(8, 20, "waits for c is unreachable, and its lease may be valid for another 4s, next 12")
		s.wantBarrier(12, 20, "done c")
	}},
	{name: "an unreachable member that is back and acknowledges", run: func(s *scene) {
		s.mustRenew(1, 10, "c")
		s.ack(2, 20, "a", "b")
		s.wantBarrier(7, 20, "waits for c is unreachable, and its lease may be valid for another 5s, next 12")
		s.mustRenew(8, 20, "c")
		s.wantBarrier(8, 20, "done")
	}},
	{name: "a node that missed a barrier is renewed only after it has acknowledged", run: func(s *scene) {
		s.ack(2, 20, "a", "b")
		s.wantBarrier(11, 20, "done c")
		s.wantRefused(s.renew(12, "c", 10), ErrBehind)
		s.mustRenew(13, 20, "c")
	}},
	{name: "a node that joins after a barrier needs it", run: func(s *scene) {
		s.ack(2, 20, "a", "b", "c")
		s.wantBarrier(2, 20, "done")
		s.join("d")
		s.wantRefused(s.renew(3, "d", 0), ErrBehind)
		s.mustRenew(4, 20, "d")
	}},
	{name: "a node that joins during a barrier, without a lease", run: func(s *scene) {
		s.join("d")
		s.ack(2, 20, "a", "b", "c")
		s.wantRefused(s.renew(2, "d", 0), ErrBehind)
		s.wantBarrier(3, 20, "done d")
	}},
	{name: "a node that joins during a barrier, with a lease", run: func(s *scene) {
		s.join("d")
		s.ack(2, 20, "a", "b", "c")
		s.mustRenew(2, 10, "d")
		s.wantBarrier(3, 20, "waits for d has acknowledged only epoch 10, next 7")
	}},
	{name: "a new leader assumes that every lease lives", run: func(s *scene) {
		s.ack(1, 20, "a", "b")
		s.wantBarrier(5, 20, "waits for c is unreachable, and its lease may be valid for another 6s, next 11")
		s.wantBarrier(11, 20, "done c")
	}},
	{name: "a new leader renews only nodes that have its table", run: func(s *scene) {
		s.wantRefused(s.renew(1, "a", 9), ErrBehind)
		s.mustRenew(1, 10, "a")
	}},
	{name: "a member that was removed in this term", run: func(s *scene) {
		s.mustRenew(3, 10, "c")
		s.remove("c")
		s.wantRefused(s.renew(4, "c", 10), ErrNotMember)
		s.ack(4, 20, "a", "b")
		s.wantBarrier(5, 20, "waits for c is unreachable, and its lease may be valid for another 9s, next 14")
		s.wantBarrier(14, 20, "done c")
	}},
	{name: "a member that was removed while its renewal waited for the entry", run: func(s *scene) {
		r := s.renewal("c", 10)
		s.wantRefused(s.ledger.Record(at(1), r, s.members["c"]), nil)
		s.remove("c")
		s.wantRefused(s.ledger.Grant(at(1), testLease, r, s.members["c"]), ErrNotMember)
	}},
	{name: "a member that was removed in an earlier term",
		open: func(o *Opening) { o.Left = []Departure{{Node: nodeNamed("d"), Until: at(7)}} },
		run: func(s *scene) {
			s.ack(1, 20, "a", "b", "c")
			s.wantBarrier(1, 20, "waits for d is unreachable, and its lease may be valid for another 6s, next 7")
			s.wantBarrier(7, 20, "done d")
		}},
	{name: "another node has the ID of a removed member", run: func(s *scene) {
		s.mustRenew(1, 10, "c")
		s.remove("c")
		s.join("c2")
		s.wantRefused(s.renew(2, "c", 10), ErrNotMember)
		s.mustRenew(2, 20, "a", "b", "c2")
		s.wantBarrier(2, 20, "waits for c is unreachable, and its lease may be valid for another 10s, next 12")
		s.wantBarrier(12, 20, "done c")
	}},
	{name: "a member that was removed is forgotten after a while", run: func(s *scene) {
		s.ack(1, 20, "a", "b")
		s.remove("c")
		hour := departedFor.Seconds()
		s.wantBarrier(12, 20, "done c")
		s.wantBarrier(12+hour, 20, "done c")
		s.wantBarrier(13+hour, 20, "done")
		if len(s.ledger.accounts) != 2 {
			s.tb.Errorf("%d accounts are kept", len(s.ledger.accounts))
		}
	}},
	{name: "its connections are not ended for one that left long ago",
		open: func(o *Opening) {
			o.Now = at(-100)
			o.Left = []Departure{{Node: nodeNamed("c9"), At: at(-100), Until: at(-90)}, {Node: nodeNamed("d"), At: at(-100), Until: at(-90)}}
		},
		run: func(s *scene) {
			s.ack(1, 20, "a", "b", "c")
			s.wantBarrier(1, 20, "done d")
		}},
	{name: "a new process has acknowledged nothing", run: func(s *scene) {
		s.mustRenew(1, 30, "a", "b", "c")
		s.wantBarrier(1, 30, "done")
		s.starts["c"]++
		s.wantRefused(s.renew(2, "c", 25), ErrBehind)
		s.mustRenew(3, 30, "c")
	}},
	{name: "a message of an earlier process", run: func(s *scene) {
		s.starts["c"] = 2
		s.mustRenew(1, 10, "c")
		s.starts["c"] = 1
		s.wantRefused(s.renew(2, "c", 40), ErrOldRun)
		s.ack(2, 20, "a", "b")
		s.wantBarrier(2, 20, "waits for c has acknowledged only epoch 10, next 6")
	}},
	{name: "two processes with copies of one directory", run: func(s *scene) {
		original, twin := s.renewal("c", 10), s.renewal("c", 10)
		original.Starts, original.Run, twin.Starts, twin.Run = 1, "x", 1, "y"
		for _, r := range []Renewal{original, original} {
			if err := s.ledger.Record(at(1), r, s.members["c"]); err != nil {
				s.tb.Errorf("the first one: %v", err)
			}
		}
		s.wantRefused(s.ledger.Record(at(2), twin, s.members["c"]), ErrCopy)
		if !s.ledger.Copied(at(11), original.Holder()) || s.ledger.Copied(at(13), original.Holder()) {
			s.tb.Errorf("the first process is not notified")
		}
		twin.Starts++ // the most recently started process wins
		if err := s.ledger.Record(at(3), twin, s.members["c"]); err != nil {
			s.tb.Errorf("a later start: %v", err)
		}
		s.wantRefused(s.ledger.Record(at(4), original, s.members["c"]), ErrCopy)
	}},
	{name: "a lease that was given back is not waited for", run: func(s *scene) {
		s.mustRenew(1, 10, "c")
		s.ledger.GiveBack(at(2), s.renewal("c", 10))
		s.ack(2, 20, "a", "b")
		s.wantBarrier(2, 20, "done c")
		s.wantRefused(s.renew(2, "c", 20), ErrOldRun)
		s.starts["c"]++
		s.mustRenew(3, 20, "c")
	}},
	{name: "a leader that was given a snapshot", open: func(o *Opening) { o.Blind = at(8) }, run: func(s *scene) {
		s.ack(1, 20, "a", "b", "c")
		s.wantBarrier(1, 20, "waits for the leader was just elected, and a node unknown to it may hold a lease for another 7s, next 8")
		s.wantBarrier(8, 20, "done")
	}},
	{name: "leases that are longer than the setting", open: func(o *Opening) { o.Longer = at(33) }, run: func(s *scene) {
		s.ack(1, 20, "a", "b")
		s.wantBarrier(20, 20, "waits for c is unreachable, and its lease may be valid for another 13s, next 33")
		s.wantBarrier(33, 20, "done c")
	}},
	{name: "an unreachable member that serves without a lease", run: func(s *scene) {
		s.served = 15
		s.ack(1, 20, "a", "b")
		s.mustRenew(1, 14, "c")
		s.wantBarrier(500, 20, "waits for c is unreachable and may be serving without a lease, because on-quorum-loss is or was serve: restore it, or stop it permanently and run CODIS.NODE REMOVE c FORCE, next 0")
		s.remove("c") // an operator confirms that it has stopped
		s.wantBarrier(500, 20, "done c")
	}},
	{name: "a member that has adopted the end of serve mode", run: func(s *scene) {
		s.served = 15
		s.ack(1, 20, "a", "b")
		s.mustRenew(1, 15, "c")
		s.wantBarrier(500, 20, "done c")
	}},
	{name: "a member without a lease that never adopts a table", run: func(s *scene) {
		s.ack(1, 20, "a", "b")
		for now := 1.0; now < 11; now++ {
			s.wantRefused(s.renew(now, "c", 3), ErrBehind)
		}
		s.wantBarrier(10.5, 20, "waits for c has acknowledged only epoch 3, next 15")
		s.wantBarrier(11, 20, "done c")
	}},
	{name: "two concurrent barriers", run: func(s *scene) {
		s.mustRenew(1, 20, "c")
		s.ack(1, 30, "a", "b")
		s.wantBarrier(2, 20, "done")
		s.wantBarrier(7, 30, "waits for c is unreachable, and its lease may be valid for another 5s, next 12")
		s.wantBarrier(7, 20, "done")
		s.wantBarrier(12, 30, "done c")
	}},
}

func TestLedgerScenarios(t *testing.T) {
	for _, scenario := range ledgerScenarios {
		t.Run(scenario.name, func(t *testing.T) {
			var changes []func(*Opening)
			if scenario.open != nil {
				changes = append(changes, scenario.open)
			}
			scenario.run(newScene(t, "a b c", changes...))
		})
	}
}

func TestPastTracksOutstandingLeases(t *testing.T) {
	state := func(epoch uint64, members, lease, loss string) *topology.State {
		s := topology.NewState()
		s.Epoch, s.Settings = epoch, topology.Settings{"lease": lease, "on-quorum-loss": loss}
		for name := range strings.FieldsSeq(members) {
			n := nodeNamed(name)
			s.Nodes[n.ID] = n
		}
		return s
	}
	var p Past
	tables := []*topology.State{
		state(1, "a b c", "10s", "stop"),
		state(2, "a b c", "100s", "serve"),
		state(3, "a b", "100s", "serve"),
		state(4, "a b2", "10s", "stop"),
		state(5, "a", "10s", "reads"),
	}
	if got := p.ServesBelow(tables[0]); got != 0 {
		t.Errorf("never served, but below %d", got)
	}
	for i := range tables[1:] {
		p.Note(at(float64(i)), tables[i], tables[i+1])
	}
	o := p.Opening(at(9), tables[4])
	var left []string
	for _, d := range o.Left {
		left = append(left, fmt.Sprintf("%s%s %g", d.Node.ID, d.Node.Incarnation, float64(d.Until)/1e9))
	}
	// b2 was removed after the lease was lowered to 10 s, but may still hold a longer one.
	if want := []string{"ci 111", "bi 112", "bi2 112"}; !slices.Equal(left, want) {
		t.Errorf("left %v, want %v", left, want)
	}
	if o.Longer != at(112) || o.Epoch != 5 || o.Lease != testLease || len(o.Members) != 1 || o.Blind != 0 {
		t.Errorf("opening %+v", o)
	}
	if below := p.ServesBelow(tables[4]); below != 4 {
		t.Errorf("serves below %d, want 4", below)
	}
	if below := p.ServesBelow(tables[2]); below != ^uint64(0) {
		t.Errorf("serves below %d while it serves", below)
	}
	p.Jumped(at(20), tables[4], state(9, "", "10s", "stop"), Kept{})
	if o := p.Opening(at(21), tables[4]); o.Blind != at(31) || len(o.Left) != 4 {
		t.Errorf("after a snapshot: %+v", o)
	}
	// Departures are bounded in number and age.
	for i := range 2 * maxDepartures {
		p.Note(at(30), state(1, "a", "10s", "stop"), state(uint64(i), "", "10s", "stop"))
	}
	if got := len(p.left); got != maxDepartures {
		t.Errorf("%d Departures are remembered", got)
	}
	p.Note(at(30+2*departedFor.Seconds()), tables[0], tables[4])
	if got := len(p.left); got != 2 {
		t.Errorf("%d Departures are remembered two hours later, want 2", got)
	}
}
