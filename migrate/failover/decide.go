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
	// stepPromote continues the promotion that is recorded in the state.
	stepPromote step = iota + 1
	// stepBegin starts an automatic failover.
	stepBegin
	// stepRecord records a server's run ID, replication ID and version in the state.
	stepRecord
	// stepMaster restores the role of a master that an external client has made a replica.
	stepMaster
	// stepFollow makes a server a replica of the master.
	stepFollow
	// stepForget records that a former master's lost writes can no longer be counted.
	stepForget
	// stepNote records a message in the history.
	stepNote
	// stepBound records an upper bound on the writes lost in a failover.
	stepBound
	// stepHeartbeat writes the group key and a heartbeat on the master.
	stepHeartbeat
	// stepGuard binds the replicas to the master's current process.
	stepGuard
	// stepRecover finds the newest copy after the master has restarted.
	stepRecover
	// stepSuspend keeps a restarted replica from synchronizing with an unverified master.
	stepSuspend
	// stepDiverged records that a replica has rejected replicated commands.
	stepDiverged
	// stepRepair resynchronizes a diverged replica.
	stepRepair
	// stepIdentify checks whose data a new process has.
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
	case stepHeartbeat:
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
	// epoch is the group's epoch at the time of the decision.
	epoch uint64
	// addr is the server that the step acts on.
	addr string
	// process identifies the process at addr.
	process process
	// reason explains the step in logs and in the history.
	reason string
	kind   topology.PromotionKind // for stepBegin
	server topology.Server        // for stepRecord
	fork   *topology.Fork         // for stepFollow, stepForget and stepBound
	bound  topology.Bound         // for stepBound
	level  slog.Level             // for stepNote
	// request is nil unless an operator has requested a stepFollow.
	request *resyncRequest
}

func (a action) key() key {
	switch a.step {
	case stepPromote, stepBegin:
		return key{group: a.group}
	case stepHeartbeat:
		return key{group: a.group, addr: "key"}
	case stepBound:
		return key{group: a.group, addr: fmt.Sprint("bound ", a.fork.Epoch)}
	case stepGuard:
		return key{group: a.group, addr: "guard"}
	case stepRecord: // nodes wait for this step, so role changes must not delay it
		return key{group: a.group, addr: "record " + a.addr}
	case stepRecover, stepSuspend, stepDiverged, stepRepair, stepIdentify:
		return key{group: a.group, addr: a.step.String() + " " + a.addr}
	case stepNote:
		return key{group: a.group, addr: "note " + a.addr}
	}
	return key{group: a.group, addr: a.addr, process: a.process}
}

// pause returns the minimum interval between two actions with the same key.
func (a action) pause(c Config) time.Duration {
	switch a.step {
	case stepMaster, stepFollow:
		return c.CareEvery
	case stepHeartbeat, stepNote, stepGuard, stepSuspend, stepRepair, stepIdentify:
		return time.Second
	case stepRecover:
		return recoverEvery
	}
	return 0
}

// view is a snapshot of the inputs of decide.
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

// decide returns the actions and alarms for a group. It is pure.
func decide(s *topology.State, g topology.Group, o view) ([]action, []Alarm) {
	d := &decision{s: s, g: g, o: o, master: o.seen[g.Master]}
	d.recorded = g.Servers[indexOf(g, g.Master)]
	d.bound()
	d.identify()
	d.reportHeld()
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
		d.maintainRoles()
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

// down handles a master that a majority of the voters cannot reach.
func (d *decision) down(j probe.Judgment) {
	p := readiness(d.s, d.g, d.o)
	if !p.Possible {
		d.raise(d.offerPromotion("if it is permanently lost", Alarm{Code: "failover-blocked", Server: d.g.Master, Advice: "restore the master",
			Text: fmt.Sprintf("its master %s is down, but automatic failover is blocked: %s", d.g.Master, p.Why)}))
		return
	}
	d.add(action{step: stepBegin, kind: topology.PromotionFailover, addr: p.Candidate,
		reason: fmt.Sprintf("%d of %d voters cannot reach the master", j.Say, d.o.poll.Voters)})
}

// Prospect is a group's failover readiness: whether its master would be replaced if it failed now.
type Prospect struct {
	Possible bool
	// Candidate is the server that would be promoted. If Possible is false, it is a server that an operator could promote, or
	// empty.
	Candidate string
	// Why describes what blocks a failover, or names the candidate.
	Why string
}

// Prospects returns the failover readiness of every group, by group ID, according to this node's probes. It applies the same
// criteria as a real failover, but ignores votes.
func Prospects(s *topology.State, seen map[string]probe.Health, now time.Time) map[int]Prospect {
	all := make(map[int]Prospect, len(s.Groups))
	for id, g := range s.Groups {
		all[id] = readiness(s, g, view{seen: seen, now: now})
	}
	return all
}

func readiness(s *topology.State, g topology.Group, o view) Prospect {
	best, ok := choose(g, membersOf(g, o.seen), criteriaFor(s, g, o.seen, outage{now: o.now}))
	interval := s.Settings.Duration("failover-interval")
	next := time.UnixMilli(g.FailoverAt).Add(interval).Sub(o.now)
	switch {
	case g.Promotion != nil:
		return Prospect{Why: fmt.Sprintf("the promotion of %s is in progress", g.Promotion.To)}
	case !ok:
		return Prospect{Why: best.String()}
	case !s.Settings.Bool("failover"):
		return Prospect{Candidate: best.addr, Why: "the failover setting is no"}
	case g.FailoverAt != 0 && next > 0 && next <= 2*interval: // a longer wait is caused by clock skew
		return Prospect{Candidate: best.addr, Why: fmt.Sprintf("the group's last failover was less than %s ago (failover-interval), and the next is allowed in %s", interval, max(time.Second, next.Round(time.Second)))}
	}
	return Prospect{Possible: true, Candidate: best.addr, Why: "to " + best.addr}
}

// outage is the current time and a lower bound on the master's downtime.
type outage struct {
	now      time.Time
	downtime time.Duration
}

// criteriaFor derives the criteria for a group's promotion candidates from the state and the probes.
func criteriaFor(s *topology.State, g topology.Group, seen map[string]probe.Health, down outage) criteria {
	master, recorded := seen[g.Master], g.Servers[indexOf(g, g.Master)]
	down.downtime = max(down.downtime, downtime(master, recorded, down.now))
	r := criteria{replID: recorded.ReplID, migrated: g.Migrated, maxLinkDown: down.downtime + s.Settings.Duration("failover-max-link-down"), lastOffset: -1, runIDs: map[string]string{}, caps: map[string]redis.Capabilities{},
		durability: s.Settings.Int("durability-replicas"), diverged: g.Diverged, volatile: master.Durable == redis.DurableNo}
	for _, server := range g.Servers {
		r.runIDs[server.Addr], r.caps[server.Addr] = server.RunID, seen[server.Addr].Capabilities
	}
	if run, ok := master.Run(recorded.RunID); ok && run.ReplID == recorded.ReplID {
		r.lastOffset = run.Offset
	}
	// Clock skew can make the difference negative.
	if o := g.Origin; o != nil && down.now.Sub(time.UnixMilli(o.At)).Abs() <= r.maxLinkDown {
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

// masters returns the masters of the groups that own slots.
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

// indexOf returns the index of a server in a group, or -1.
func indexOf(g topology.Group, addr string) int {
	for i, server := range g.Servers {
		if server.Addr == addr {
			return i
		}
	}
	return -1
}

// downtime returns how long the recorded master process has been unreachable or replaced by another process.
func downtime(master probe.Health, recorded topology.Server, now time.Time) time.Duration {
	unreachable := master.Silence(now)
	if run, ok := master.Run(recorded.RunID); ok && master.RunID != recorded.RunID && !run.At.IsZero() {
		return max(unreachable, now.Sub(run.At))
	}
	return unreachable
}
