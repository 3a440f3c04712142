package failover

import (
	"fmt"
	"log/slog"
	"time"

	"codis/migrate/probe"
	"codis/migrate/redis"
	"codis/raftstore/topology"
)

// step is a kind of action.
type step uint8

const (
	// stepPromote: go on with the promotion that is in the state.
	stepPromote step = iota + 1
	// stepBegin: begin a promotion that no person asked for.
	stepBegin
	// stepRecord: record in the state what is seen of a server.
	stepRecord
	// stepMaster: someone made the master a replica; make it the master again.
	stepMaster
	// stepFollow: make a server a replica of the master.
	stepFollow
	// stepForget: record that what a replaced master had can't be told any more.
	stepForget
	// stepNote: write an alarm into the history.
	stepNote
	// stepBound: record how much a failover has lost at most.
	stepBound
	// stepKey: make sure that the master has the group key and a recent heartbeat.
	stepKey
	// stepGuard: make sure that the replicas follow the process that is the master.
	stepGuard
	// stepRecover: find the newest copy after the master has restarted.
	stepRecover
	// stepSuspend: keep a restarted replica from copying whatever comes back as its master.
	stepSuspend
	// stepDiverged: record that a replica has rejected replicated commands.
	stepDiverged
	// stepRepair: resynchronize a diverged replica.
	stepRepair
	// stepIdentify: check whose data a new process has.
	stepIdentify
)

func (s step) String() string {
	switch s {
	case stepPromote:
		return "promote"
	case stepBegin:
		return "begin a promotion"
	case stepRecord:
		return "record a server"
	case stepMaster:
		return "restore the master role"
	case stepFollow:
		return "configure a replica"
	case stepForget:
		return "discard a divergence point"
	case stepNote:
		return "record an alert"
	case stepBound:
		return "estimate write loss"
	case stepKey:
		return "maintain the group key"
	case stepGuard:
		return "maintain the restart guard"
	case stepRecover:
		return "find the newest copy"
	case stepSuspend:
		return "suspend replication"
	case stepDiverged:
		return "record a diverged replica"
	case stepRepair:
		return "resynchronize a replica"
	case stepIdentify:
		return "identify a server's data"
	}
	return "unknown"
}

// action is a step and its arguments.
type action struct {
	step  step
	group int
	// epoch is the group's.
	epoch uint64
	// addr is the server that changes.
	addr string
	// process is the one at addr.
	process process
	// reason is why, for people.
	reason string
	kind   topology.PromotionKind // of stepBegin
	server topology.Server        // of stepRecord
	fork   *topology.Fork         // of stepFollow, stepForget, stepBound
	bound  topology.Bound         // of stepBound
	level  slog.Level             // of stepNote
	// request is nil unless an operator has requested a stepFollow.
	request *resyncRequest
}

func (a action) key() key {
	switch a.step {
	case stepPromote, stepBegin:
		return key{group: a.group}
	case stepKey:
		return key{group: a.group, addr: "key"}
	case stepBound:
		return key{group: a.group, addr: fmt.Sprint("bound ", a.fork.Epoch)}
	case stepGuard:
		return key{group: a.group, addr: "guard"}
	case stepRecord: // nodes wait for it, so it must not wait for the care of that server
		return key{group: a.group, addr: "record " + a.addr}
	case stepRecover, stepSuspend, stepDiverged, stepRepair, stepIdentify:
		return key{group: a.group, addr: a.step.String() + " " + a.addr}
	case stepNote:
		return key{group: a.group, addr: "note " + a.addr}
	}
	return key{group: a.group, addr: a.addr, process: a.process}
}

// pause returns how long no action with the same key follows.
func (a action) pause(c Config) time.Duration {
	switch a.step {
	case stepMaster, stepFollow:
		return c.CareEvery
	case stepKey, stepNote, stepGuard, stepSuspend, stepRepair, stepIdentify:
		return time.Second
	case stepRecover:
		return recoverEvery
	}
	return 0
}

// view is everything that is known at one moment.
type view struct {
	seen map[string]probe.Health
	poll probe.Poll
	// masters are those of the groups that have slots.
	masters []string
	// accounts is what nodes have reported about replaced masters, by node ID.
	accounts map[string]Accounts
	now      time.Time
	// since is when the group got its present epoch. What was seen before that does
	// not count for its care.
	since time.Time
	// unguarded is why the group's replicas follow an address; see guard.whyNot.
	unguarded string
	// waiting is the outcome of the group's last stepRecover.
	waiting waiting
	// The next three are by server address.
	rewrites map[string]rewrite
	rejoins  map[string]rejoin
	foreign  map[string]foreignProcess
}

// decide returns what there is to do for a group, and the alarms about it. It is
// pure.
func decide(s *topology.State, g topology.Group, o view) ([]action, []Alarm) {
	d := &decision{s: s, g: g, o: o, master: o.seen[g.Master]}
	d.recorded = g.Servers[indexOf(g, g.Master)]
	d.bound()
	d.identify()
	d.holds()
	d.diverged()
	d.protect()
	d.unpersisted()
	switch judgment := o.poll.Judge(g.Master, o.masters, probe.PatienceOf(s.Settings)); {
	case g.Promotion != nil:
		d.add(action{step: stepPromote, addr: g.Promotion.To})
	case d.restarted():
	case judgment.Down:
		d.down(judgment)
	default:
		if len(judgment.Suspect) > 0 {
			d.raise(Alarm{Code: "observer-suspect", Server: g.Master, Text: fmt.Sprintf("its master %s is unreachable, but failover has not started: %s", g.Master, judgment),
				Advice: "check the network of these nodes"})
		}
		d.care()
	}
	return d.actions, d.alarms
}

// decision is the working state of decide.
type decision struct {
	s        *topology.State
	g        topology.Group
	o        view
	master   probe.Health
	recorded topology.Server
	actions  []action
	alarms   []Alarm
}

func (d *decision) add(a action) {
	a.group, a.epoch = d.g.ID, d.g.Epoch
	a.process = process{runID: d.o.seen[a.addr].RunID, promoted: d.g.Promoted}
	d.actions = append(d.actions, a)
}

// down handles a master that is silent according to a majority.
func (d *decision) down(j probe.Judgment) {
	p := prospect(d.s, d.g, d.o)
	if !p.Possible {
		d.raise(d.offerPromotion("if it is permanently lost", Alarm{Code: "failover-blocked", Server: d.g.Master, Advice: "restore the master",
			Text: fmt.Sprintf("its master %s is down, but automatic failover is blocked: %s", d.g.Master, p.Why)}))
		return
	}
	d.add(action{step: stepBegin, kind: topology.PromotionFailover, addr: p.Candidate,
		reason: fmt.Sprintf("%d of %d voters cannot reach the master", j.Say, d.o.poll.Voters)})
}

// Prospect says whether a group's master would be replaced if it died now.
type Prospect struct {
	Possible bool
	// Candidate is the server that would be promoted. If Possible is false, it is one
	// that a person could promote; empty if there is none.
	Candidate string
	// Why says what prevents a failover, or that nothing does.
	Why string
}

// Prospects returns the prospect of every group, as this node sees it. It uses the
// same function as decide, but no votes.
func Prospects(s *topology.State, seen map[string]probe.Health, now time.Time) map[int]Prospect {
	all := make(map[int]Prospect, len(s.Groups))
	for id, g := range s.Groups {
		all[id] = prospect(s, g, view{seen: seen, now: now})
	}
	return all
}

func prospect(s *topology.State, g topology.Group, o view) Prospect {
	best, ok := choose(g, membersOf(g, o.seen), ruleOf(s, g, o.seen, since{now: o.now}))
	interval := s.Settings.Duration("failover-interval")
	next := time.UnixMilli(g.FailoverAt).Add(interval).Sub(o.now)
	switch {
	case g.Promotion != nil:
		return Prospect{Why: fmt.Sprintf("the promotion of %s is in progress", g.Promotion.To)}
	case !ok:
		return Prospect{Why: best.String()}
	case !s.Settings.Bool("failover"):
		return Prospect{Candidate: best.addr, Why: "the failover setting is no"}
	case g.FailoverAt != 0 && next > 0 && next <= 2*interval: // later than that, a clock was wrong
		return Prospect{Candidate: best.addr, Why: fmt.Sprintf("the group's last failover was less than %s ago (failover-interval), and the next is allowed in %s", interval, max(time.Second, next.Round(time.Second)))}
	}
	return Prospect{Possible: true, Candidate: best.addr, Why: "to " + best.addr}
}

// since is a moment, and how long a master has been silent by then at least.
type since struct {
	now     time.Time
	silence time.Duration
}

// ruleOf returns the rule for candidates of a group, from what is seen of its servers.
func ruleOf(s *topology.State, g topology.Group, seen map[string]probe.Health, gone since) rule {
	master, recorded := seen[g.Master], g.Servers[indexOf(g, g.Master)]
	gone.silence = max(gone.silence, absence(master, recorded, gone.now))
	r := rule{replID: recorded.ReplID, migrated: g.Migrated, age: gone.silence + s.Settings.Duration("failover-max-link-down"), seen: -1, runs: map[string]string{}, caps: map[string]redis.Capabilities{},
		durable: s.Settings.Int("durability-replicas"), diverged: g.Diverged, volatile: master.Durable == redis.DurableNo}
	for _, server := range g.Servers {
		r.runs[server.Addr], r.caps[server.Addr] = server.RunID, seen[server.Addr].Capabilities
	}
	if run, ok := master.Run(recorded.RunID); ok && run.ReplID == recorded.ReplID {
		r.seen = run.Offset
	}
	// The difference may be negative, since a clock may have been wrong.
	if o := g.Origin; o != nil && gone.now.Sub(time.UnixMilli(o.At)).Abs() <= r.age {
		r.origin = o
	}
	return r
}

func membersOf(g topology.Group, seen map[string]probe.Health) []member {
	members := make([]member, 0, len(g.Servers))
	for _, server := range g.Servers {
		h := seen[server.Addr]
		h.Addr = server.Addr
		members = append(members, memberOf(h))
	}
	return members
}

// masters returns the masters of the groups that have slots.
func masters(s *topology.State) []string {
	owns := map[int]bool{}
	for _, slot := range s.Slots {
		owns[slot.Group] = true
	}
	var list []string
	for id, g := range s.Groups {
		if owns[id] {
			list = append(list, g.Master)
		}
	}
	return list
}

// indexOf returns the index of a server in a group; -1 if the group does not have
// it.
func indexOf(g topology.Group, addr string) int {
	for i, server := range g.Servers {
		if server.Addr == addr {
			return i
		}
	}
	return -1
}

// absence returns how long the recorded process of a master has not been heard.
// Either the server is silent, or another process is in its place.
func absence(master probe.Health, recorded topology.Server, now time.Time) time.Duration {
	silence := master.Silence(now)
	if run, ok := master.Run(recorded.RunID); ok && master.RunID != recorded.RunID && !run.At.IsZero() {
		return max(silence, now.Sub(run.At))
	}
	return silence
}
