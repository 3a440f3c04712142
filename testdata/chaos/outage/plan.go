package outage

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"codis/testdata/chaos/driver"
)

// fault is the outage that a run injects.
type fault string

const (
	powerLoss    fault = "power-loss"    // all processes are killed and the servers' files lose their tails
	cleanRestart fault = "clean-restart" // all processes shut down gracefully
	serverCrash  fault = "server-crash"  // the masters and some replicas lose power; the nodes keep their quorum
	fullDisk     fault = "full-disk"     // the masters die while one node's disk writes fail
	stalledDisk  fault = "stalled-disk"  // the masters die while one node's disk writes hang
	addressSwap  fault = "address-swap"  // after a power loss, servers of different groups return at each other's addresses
	addressReuse fault = "address-reuse" // after a power loss, servers from outside the cluster take over addresses
)

func (f fault) hitsDisk() bool       { return f == fullDisk || f == stalledDisk }
func (f fault) movesData() bool      { return f == addressSwap || f == addressReuse }
func (f fault) hitsEverything() bool { return f == powerLoss || f == cleanRestart || f.movesData() }

// persistence is how a server stores its data.
type persistence string

const (
	none persistence = "none"
	rdb  persistence = "rdb"
	aof  persistence = "aof"
)

// prelude is what happens to a group before the outage.
type prelude string

const (
	steady     prelude = "steady"     // nothing
	switchover prelude = "switchover" // the second server is promoted
	failover   prelude = "failover"   // the first server dies and stays down until after the outage
	upgrade    prelude = "upgrade"    // the last replica runs a newer version
	divergence prelude = "divergence" // the master runs a newer version and gets writes that the second server rejects
)

const (
	nodeCount  = 3
	groupCount = 5
	// loadTime is the time between the prelude and the outage. It is longer than any period of writes that a server's files may
	// lose.
	loadTime = 6 * time.Second
	// lagTime is how long before the outage a lagging replica is disconnected.
	lagTime = 300 * time.Millisecond
	// lateDelay keeps a server down until the operator has acted.
	lateDelay = 20 * time.Second
)

// plan holds all choices that a seed determines.
type plan struct {
	fault fault
	// leader directs a disk fault at the leader instead of a follower. With serverCrash, it
	// restarts the leader too.
	leader bool
	// operator determines which suggested commands are run. If an operator is present, the masters restart late.
	operator   attitude
	durability int
	nodeDelays [nodeCount]time.Duration
	groups     []groupPlan
	exchanges  []exchangePlan
}

type groupPlan struct {
	prelude prelude
	// oneKey sends all writes to one hash, so that key counts reveal nothing.
	oneKey  bool
	servers []serverPlan // the first is the initial master
}

type serverPlan struct {
	persistence persistence
	newer       bool
	noConf      bool          // it has no configuration file
	replicaOf   bool          // its command line makes it a replica of the first server
	crashes     bool          // it goes down even if it is not the master
	lags        bool          // as a replica, it misses the last lagTime of writes
	tail        time.Duration // its files lack the writes of this period before the crash
	delay       time.Duration // its downtime
}

// rotation lists the plans that seeds cycle through, so that any 17 consecutive seeds cover every fault. Its length is odd, so the
// next 17 seeds repeat each fault with the other durability setting.
var rotation = []plan{
	{fault: stalledDisk}, {fault: powerLoss}, {fault: serverCrash}, {fault: fullDisk}, {fault: powerLoss},
	{fault: stalledDisk, leader: true}, {fault: cleanRestart}, {fault: serverCrash, leader: true},
	{fault: fullDisk, leader: true}, {fault: powerLoss}, {fault: powerLoss},
	{fault: addressSwap}, {fault: addressReuse}, {fault: powerLoss, operator: impatient},
	{fault: addressSwap, operator: impatient}, {fault: addressReuse, operator: impatient}, {fault: serverCrash, operator: hasty},
}

func newPlan(o driver.Options) plan {
	random := rand.New(rand.NewPCG(o.Seed, 0))
	p := rotation[o.Seed%uint64(len(rotation))]
	p.durability = int(1 - o.Seed%2)
	for i := range p.nodeDelays {
		p.nodeDelays[i] = drawDelay(random)
	}
	if p.fault.movesData() {
		p.drawExchanges(random)
		return p
	}
	for range groupCount {
		g := p.drawGroup(random)
		if p.operator != absent {
			g.servers[g.master()].delay = lateDelay
		}
		switch {
		case g.prelude != upgrade && g.prelude != divergence:
		case o.NewerServer == "":
			g.prelude = steady
		case g.prelude == upgrade:
			g.servers[len(g.servers)-1].newer = true
		default:
			for i := range g.servers {
				g.servers[i].newer, g.servers[i].replicaOf = i != 1, false
			}
		}
		p.groups = append(p.groups, g)
	}
	return p
}

func (p plan) drawGroup(random *rand.Rand) groupPlan {
	g := groupPlan{prelude: pick(random, steady, steady, switchover, failover, upgrade, divergence), oneKey: random.IntN(2) == 0}
	size := pick(random, 2, 2, 3)
	if (g.prelude == failover || g.prelude == divergence) && (p.durability > 0 || p.fault.hitsDisk()) {
		size = 3 // these plans need a healthy replica after the prelude
	}
	noConf := random.IntN(4) == 0
	for i := range size {
		s := serverPlan{
			persistence: pick(random, none, rdb, rdb, aof, aof, aof),
			noConf:      noConf,
			replicaOf:   noConf && i > 0 && random.IntN(3) > 0,
			crashes:     p.fault.hitsEverything() || p.fault == serverCrash && random.IntN(3) == 0,
			delay:       drawDelay(random),
		}
		if p.fault != cleanRestart {
			s.tail = pick[time.Duration](random, 0, 0, 200, 1500, 3000, 5500) * time.Millisecond
			s.lags = random.IntN(4) == 0
		}
		g.servers = append(g.servers, s)
	}
	if p.fault.hitsDisk() && g.prelude == failover && p.durability > 0 {
		g.prelude = switchover // a replica that is down may legitimately block a durable group's failover
	}
	return g
}

// master returns the index of the server that is the master after the prelude, or is likely to be.
func (g groupPlan) master() int {
	if g.prelude == switchover || g.prelude == failover {
		return 1
	}
	return 0
}

// position names a server by its indexes in the plan.
type position struct{ group, server int }

func (p position) String() string { return fmt.Sprintf("s%d%c", p.group+1, 'a'+p.server) }

// outsiderKind is the kind of data on a server from outside the cluster.
type outsiderKind string

const (
	unrelated    outsiderKind = "unrelated data"
	otherCluster outsiderKind = "another cluster's data"
)

// exchangePlan names two servers that swap addresses: server a, and either a server from outside the cluster or server b.
type exchangePlan struct {
	a, b     position
	outsider outsiderKind
}

func (x exchangePlan) String() string {
	if x.outsider != "" {
		return fmt.Sprintf("a server with %s takes the address of %v", x.outsider, x.a)
	}
	return fmt.Sprintf("%v and %v swap addresses", x.a, x.b)
}

// drawExchanges plans an address fault. It hits the masters of groups 1 and 2, and any servers
// of groups 3 and 4. Group 5 only loses power.
func (p *plan) drawExchanges(random *rand.Rand) {
	sizes := [...]int{1 + p.durability, pick(random, 2, 2, 3), 2}
	kinds := [...]persistence{aof, pick(random, aof, aof, rdb), aof}
	for i := range groupCount {
		g := groupPlan{prelude: steady, oneKey: random.IntN(2) == 0}
		for range sizes[i/2] {
			tail := pick[time.Duration](random, 0, 0, 0, 3000) * time.Millisecond
			g.servers = append(g.servers, serverPlan{persistence: kinds[i/2], crashes: true, tail: tail, delay: drawDelay(random)})
		}
		p.groups = append(p.groups, g)
	}
	p.exchanges = []exchangePlan{{a: position{0, 0}, b: position{1, 0}}}
	for _, pair := range pick(random, [][2]int{{0, 0}}, [][2]int{{0, 1}}, [][2]int{{1, 1}}, [][2]int{{0, 0}, {1, 1}}) {
		p.exchanges = append(p.exchanges, exchangePlan{a: position{2, pair[0]}, b: position{3, pair[1]}})
	}
	if p.fault == addressReuse {
		swaps := p.exchanges[:2]
		p.exchanges = nil
		for _, x := range swaps {
			if random.IntN(2) == 0 {
				x.a, x.b = x.b, x.a
			}
			p.exchanges = append(p.exchanges, exchangePlan{a: x.a, outsider: unrelated}, exchangePlan{a: x.b, outsider: otherCluster})
		}
	}
}

func drawDelay(random *rand.Rand) time.Duration {
	return pick[time.Duration](random, 0, 0, 300, 1000, 3000, 8000) * time.Millisecond
}

func pick[T any](random *rand.Rand, from ...T) T { return from[random.IntN(len(from))] }

func (p plan) title() string {
	name := string(p.fault)
	if p.leader {
		name += "+leader"
	}
	if p.operator != absent {
		name += "+" + p.operator.String()
	}
	return fmt.Sprintf("fault=%s durability=%d", name, p.durability)
}

func (p plan) String() string {
	text := fmt.Sprintf("%s node-delays=%v", p.title(), p.nodeDelays)
	for i, g := range p.groups {
		text += fmt.Sprintf("\n  group %d: %s one-key=%t", i+1, g.prelude, g.oneKey)
		for j, s := range g.servers {
			text += fmt.Sprintf("\n    %v: %v", position{i, j}, s)
		}
	}
	for _, x := range p.exchanges {
		text += fmt.Sprint("\n  ", x)
	}
	return text
}

func (s serverPlan) String() string {
	var traits []string
	for name, set := range map[string]bool{" newer": s.newer, " no-config": s.noConf, " --replicaof": s.replicaOf, " crashes": s.crashes, " lags": s.lags} {
		if set {
			traits = append(traits, name)
		}
	}
	slices.Sort(traits)
	return fmt.Sprintf("%s tail=%v delay=%v%s", s.persistence, s.tail, s.delay, strings.Join(traits, ""))
}
