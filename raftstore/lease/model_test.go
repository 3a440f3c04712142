package lease

import (
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"testing"
	"time"

	"codis/raftstore/topology"
)

// This file simulates a cluster around the real Ledger and Past, with drifting clocks, delayed messages, stale leaders, partitions,
// restarts and removals. After each step it checks that no node holds a lease without having adopted the table of every completed
// barrier.

// simNode is one data directory.
type simNode struct {
	node   topology.Node
	rate   float64 // clock speed
	zero   int64
	starts uint64
	cut    bool // partitioned from all other nodes
	next   time.Duration
	slow   time.Duration // the router adopts no table before this time

	applied int // number of log entries applied
	past    Past
	saved   uint64 // the epoch that a restarted process starts from
	acked   uint64 // the epoch that the router has adopted
	lease   Lease
}

// simLeader is the leader of one term. It may keep acting after a later term has begun.
type simLeader struct {
	on      *simNode
	ledger  *Ledger
	barrier uint64 // epoch of the barrier in progress, or 0
	began   int64
	applied int // entries applied from its own and earlier terms
}

type simEvent struct {
	at time.Duration
	do func()
}

type sim struct {
	rand    *rand.Rand
	broken  rules
	now     time.Duration
	log     []*topology.State // index i is the table of epoch i+1
	witness Past              // sees every entry, and provides the snapshots
	nodes   map[Holder]*simNode
	leaders []*simLeader // the last is the current leader
	events  []simEvent
	passed  uint64 // the highest epoch of a completed barrier
	counts  struct{ grants, barriers, unreachable, terms int }
	names   int
}

// rules selects which of Ledger's preconditions the model deliberately violates.
type rules struct {
	noRound   bool // grant a renewal without confirming the term after it
	fromReply bool // count the lease from the reply instead of the request
	anyTerm   bool // let rounds of a later term count for an earlier one
}

func newSim(seed uint64, broken rules) *sim {
	s := &sim{rand: rand.New(rand.NewPCG(seed, 7)), broken: broken, nodes: map[Holder]*simNode{}}
	first := topology.NewState()
	first.Epoch = 1
	first.Settings = topology.Settings{"lease": "1s"}
	s.log = append(s.log, first)
	for range 4 {
		s.join()
	}
	s.elect()
	return s
}

func (s *sim) table() *topology.State { return s.log[len(s.log)-1] }

// write appends a table to the log on behalf of the current leader.
func (s *sim) write(change func(*topology.State)) {
	next := *s.table()
	next.Epoch++
	next.Nodes, next.Settings = maps.Clone(next.Nodes), maps.Clone(next.Settings)
	change(&next)
	s.witness.Note(int64(s.now), s.table(), &next)
	s.log = append(s.log, &next)
}

func (s *sim) join() {
	s.names++
	n := &simNode{
		node: topology.Node{ID: fmt.Sprintf("n%d", s.names%6), Incarnation: fmt.Sprint(s.names)},
		// Keep the ratio of any two clock rates below 1.1/0.9, the drift that the lease margin tolerates.
		rate: 0.92 + 0.16*s.rand.Float64(), zero: s.rand.Int64N(1 << 40), starts: 1,
	}
	if _, taken := s.table().Nodes[n.node.ID]; taken {
		return
	}
	s.nodes[HolderOf(n.node)] = n
	s.write(func(t *topology.State) { t.Nodes[n.node.ID] = n.node })
	s.apply(n, s.rand.IntN(2) == 0)
}

func (n *simNode) clock(now time.Duration) int64 { return n.zero + int64(float64(now)*n.rate) }

// apply brings a node's table up to date, entry by entry or with a snapshot.
func (s *sim) apply(n *simNode, snapshot bool) {
	before := topology.NewState()
	if n.applied > 0 {
		before = s.log[n.applied-1]
	}
	if snapshot && n.applied < len(s.log)-1 {
		n.past.Jumped(n.clock(s.now), before, s.table(), s.witness.Kept(int64(s.now)))
	} else {
		for _, after := range s.log[n.applied:] {
			n.past.Note(n.clock(s.now), before, after)
			before = after
		}
	}
	n.applied = len(s.log)
}

// elect starts a new term on a random member that is not partitioned.
func (s *sim) elect() {
	var able []*simNode
	for _, id := range sortedIDs(s.table().Nodes) {
		if n := s.nodes[HolderOf(s.table().Nodes[id])]; !n.cut {
			able = append(able, n)
		}
	}
	if len(able) == 0 {
		return
	}
	n := able[s.rand.IntN(len(able))]
	s.apply(n, s.rand.IntN(4) == 0)
	s.counts.terms++
	s.leaders = append(s.leaders, &simLeader{on: n, applied: n.applied, ledger: Open(n.past.Opening(n.clock(s.now), s.table()))})
	if len(s.leaders) > 3 {
		s.leaders = s.leaders[1:]
	}
}

func (s *sim) real(l *simLeader) bool { return l == s.leaders[len(s.leaders)-1] }

func (s *sim) after(d time.Duration, do func()) {
	s.events = append(s.events, simEvent{s.now + d, do})
}

// delay returns a random message latency, which occasionally exceeds a lease.
func (s *sim) delay() time.Duration {
	if s.rand.IntN(20) == 0 {
		return time.Duration(s.rand.Int64N(int64(3 * time.Second)))
	}
	return time.Duration(s.rand.Int64N(int64(20 * time.Millisecond)))
}

// tableAt returns a leader's view of the table, which is frozen once it is deposed.
func (s *sim) tableAt(l *simLeader) *topology.State {
	if s.real(l) {
		s.apply(l.on, false)
		l.applied = l.on.applied
	}
	if s.broken.anyTerm {
		return s.log[l.on.applied-1]
	}
	return s.log[l.applied-1]
}

// confirms reports whether a majority confirms l's term.
func (s *sim) confirms(l *simLeader) bool {
	return s.real(l) || s.broken.anyTerm && s.leaders[len(s.leaders)-1].on == l.on
}

// renew simulates one renewal round trip.
func (s *sim) renew(n *simNode, l *simLeader) {
	sent, starts := n.clock(s.now), n.starts
	r := Renewal{ID: n.node.ID, Incarnation: n.node.Incarnation, Starts: starts, Acked: n.acked}
	s.after(s.delay(), func() {
		arrived := l.on.clock(s.now)
		member := s.tableAt(l).Nodes[r.ID]
		if l.ledger.Record(arrived, r, member) != nil || l.ledger.Grant(arrived, 0, r, member) != nil {
			return
		}
		s.after(s.delay(), func() {
			if !s.confirms(l) && !s.broken.noRound {
				return
			}
			t := s.tableAt(l)
			length := TimesOf(t).Length
			if l.ledger.Grant(arrived, length, r, t.Nodes[r.ID]) != nil {
				return
			}
			s.counts.grants++
			s.after(s.delay(), func() {
				if n.starts != starts || n.cut {
					return
				}
				if s.broken.fromReply {
					sent = n.clock(s.now)
				}
				n.lease.Extend(sent, length)
			})
		})
	})
}

// adopt makes the node's router adopt its latest table after a delay.
func (s *sim) adopt(n *simNode) {
	epoch, starts := n.saved, n.starts
	s.after(s.delay(), func() {
		if n.starts == starts && s.now >= n.slow {
			n.acked = max(n.acked, epoch)
		}
	})
}

func (s *sim) restart(n *simNode) {
	n.starts++
	n.acked, n.lease, n.past, n.applied = 0, Lease{}, Past{}, 0
	s.apply(n, s.rand.IntN(2) == 0)
	n.slow = s.now + time.Duration(s.rand.Int64N(int64(2*time.Second)))
}

// pick returns a random recent node, which may have been removed.
func (s *sim) pick() *simNode {
	var all []*simNode
	for i := 1; i <= s.names; i++ {
		if n := s.nodes[Holder{fmt.Sprintf("n%d", i%6), fmt.Sprint(i)}]; n != nil {
			all = append(all, n)
		}
	}
	if len(all) > 8 {
		all = all[len(all)-8:]
	}
	return all[s.rand.IntN(len(all))]
}

// step advances the simulation by 10 ms.
func (s *sim) step() error {
	s.now += 10 * time.Millisecond
	s.disturb()
	for i := 1; i <= s.names; i++ {
		n := s.nodes[Holder{fmt.Sprintf("n%d", i%6), fmt.Sprint(i)}]
		if n == nil || n.cut {
			continue
		}
		if _, member := s.table().Nodes[n.node.ID]; member && s.rand.IntN(8) == 0 {
			s.apply(n, s.rand.IntN(4) == 0)
			n.saved = s.table().Epoch
		}
		s.adopt(n)
		if s.now >= n.next {
			n.next = s.now + 200*time.Millisecond
			s.renew(n, s.leaders[s.rand.IntN(len(s.leaders))])
		}
	}
	due := s.events
	s.events = nil
	for _, e := range due {
		if e.at <= s.now {
			e.do()
		} else {
			s.events = append(s.events, e)
		}
	}
	for _, l := range s.leaders {
		s.decide(l)
	}
	return s.check()
}

func (s *sim) disturb() {
	switch n := s.pick(); s.rand.IntN(400) {
	case 0, 1, 2:
		n.cut = !n.cut
	case 3, 4, 5, 6:
		n.cut = false
	case 7:
		s.restart(n)
	case 8:
		s.elect()
	case 9:
		if len(s.table().Nodes) > 3 {
			s.write(func(t *topology.State) { delete(t.Nodes, n.node.ID) })
		}
	case 10, 11:
		s.join()
	case 12:
		s.write(func(t *topology.State) { t.Settings["lease"] = []string{"1s", "3s"}[s.rand.IntN(2)] })
	}
	if l := s.leaders[s.rand.IntN(len(s.leaders))]; l.barrier == 0 && s.rand.IntN(50) == 0 {
		if s.real(l) {
			s.write(func(*topology.State) {}) // the entry that pauses slots
		}
		l.barrier, l.began = s.tableAt(l).Epoch, l.on.clock(s.now)
	}
}

func (s *sim) decide(l *simLeader) {
	if l.barrier == 0 {
		return
	}
	t := s.tableAt(l)
	v := l.ledger.Decide(Question{
		Now: l.on.clock(s.now), Epoch: l.barrier, Began: l.began, Members: t.Nodes,
		SilentAfter: TimesOf(t).Length / 2,
	})
	if v.Done {
		s.passed = max(s.passed, l.barrier)
		s.counts.barriers++
		s.counts.unreachable += len(v.Silent)
		l.barrier = 0
	}
}

func (s *sim) check() error {
	for _, n := range s.nodes {
		if n.lease.Until() > n.clock(s.now) && n.acked < s.passed {
			return fmt.Errorf("after %s: %s/%s has a lease and has adopted %d, a barrier of %d has completed",
				s.now, n.node.ID, n.node.Incarnation, n.acked, s.passed)
		}
	}
	return nil
}

func sortedIDs(nodes map[string]topology.Node) []string {
	var ids []string
	for i := range 6 {
		if id := fmt.Sprintf("n%d", i); nodes[id].ID != "" {
			ids = append(ids, id)
		}
	}
	return ids
}

// runSim runs the model for a range of seeds, and stops at the first failure.
func runSim(broken rules, first, seeds uint64) (total *sim, err error) {
	total = &sim{}
	for seed := first; seed < first+seeds; seed++ {
		s := newSim(seed, broken)
		for range 3000 {
			if err := s.step(); err != nil {
				return total, fmt.Errorf("seed %d: %w", seed, err)
			}
		}
		total.counts.grants += s.counts.grants
		total.counts.barriers += s.counts.barriers
		total.counts.unreachable += s.counts.unreachable
		total.counts.terms += s.counts.terms
	}
	return total, nil
}

var firstSeed = flag.Uint64("seed", 0, "the first seed of TestModelKeepsBarriersSafe")

func TestModelKeepsBarriersSafe(t *testing.T) {
	t.Parallel()
	total, err := runSim(rules{}, *firstSeed, 10)
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("%+v", total.counts)
	if c := total.counts; c.grants < 1000 || c.barriers < 100 || c.unreachable < 20 || c.terms < 20 {
		t.Errorf("the model does not do much: %+v", c)
	}
}

// TestModelDetectsBrokenRules checks that the model fails when one of Ledger's preconditions is violated.
func TestModelDetectsBrokenRules(t *testing.T) {
	t.Parallel()
	for name, broken := range map[string]rules{
		"a lease without a round":          {noRound: true},
		"a lease that runs from the reply": {fromReply: true},
		"a leader that mixes terms":        {anyTerm: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if _, err := runSim(broken, 0, 400); err == nil {
				t.Error("not caught")
			} else {
				t.Log(err)
			}
		})
	}
}
