package outage

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"codis/admin"
	"codis/admin/demo"
	"codis/testdata/chaos/driver"
	"codis/testdata/lab"
	"codis/testdata/lab/link"
)

const (
	roundTrip = 80 * time.Millisecond
	// siteTimeout bounds each wait for the sites to settle.
	siteTimeout = time.Minute
)

// Sites returns the scenario "sites", in which a standby site follows over a faulty link and finally takes over.
func Sites() driver.Scenario {
	plan := func(o driver.Options) string { return fmt.Sprintf("sites seed=%d %v", o.Seed, newSitePlan(o)) }
	return driver.Scenario{Name: "sites", Plan: plan, Play: playSites}
}

// twoSites is a cluster with managed servers at two sites. cluster.nodes is not used for commands, which go to the primary site.
type twoSites struct {
	*cluster
	*link.Cluster
	link   *link.Link
	plan   sitePlan
	random *rand.Rand
	// background owns the goroutines that run until the end of the scenario.
	background sync.WaitGroup
	// clients is the site that the current clients connect to.
	clients *atomic.Pointer[link.Site]
	// writing holds the current clients' data sets, and stopClients stops them.
	writing     []*dataSet
	stopClients func()
	// excused holds the periods whose writes may be lost, by data set.
	excused map[*dataSet][]period
	syncs   syncLog
	hasRule bool
	result  tally
	counts  map[string]int
}

func playSites(ctx context.Context, l *lab.Lab, o driver.Options) (report driver.Report, err error) {
	t := &twoSites{cluster: newCluster(l, o), link: link.New(), plan: newSitePlan(o), random: rand.New(rand.NewPCG(o.Seed, 1)),
		excused: map[*dataSet][]period{}, counts: map[string]int{}}
	defer t.link.Close()
	janitor := demo.Janitor{Codis: o.Codis, Dir: l.Dir}
	if err := janitor.Start(); err != nil {
		return report, err
	}
	defer func() { err = errors.Join(err, lab.PowerOff(t.nodes...), janitor.Close()) }()
	if t.Cluster, err = link.StartCluster(ctx, l, link.ClusterSpec{Codis: o.Codis, RedisServer: o.RedisServer, Groups: 3, Link: t.link}); err != nil {
		return report, fmt.Errorf("start the cluster: %w", err)
	}
	t.nodes = slices.Concat(t.Primary.Nodes, t.Standby.Nodes)
	running, cancel := context.WithCancel(ctx)
	if err := t.run(running); err != nil {
		t.findf(Stuck, "%v", err)
	}
	cancel()
	t.background.Wait()
	t.logHistory(ctx)
	t.checkSyncs()
	return driver.Report{Findings: t.result.findings, Counts: t.counts,
		Summary: fmt.Sprintf("sites seed=%d time=%v acknowledged=%d lost=%d full-syncs=%d takeover=%dms orphans=%d violations=%d", o.Seed, time.Since(t.began).Round(time.Second),
			t.result.acknowledged, t.result.lost, t.counts["full syncs"], t.counts["takeover ms"], t.counts["orphans"], len(t.result.findings))}, nil
}

func (t *twoSites) findf(kind driver.Kind, format string, args ...any) {
	t.log.Printf("violation: "+format, args...)
	t.result.findings = append(t.result.findings, driver.Findingf(kind, format, args...))
}

// run returns an error if the cluster does not reach a state that it must reach.
func (t *twoSites) run(ctx context.Context) error {
	t.background.Go(func() { t.watchAlerts(ctx) })
	t.background.Go(func() {
		for lab.Sleep(ctx, 500*time.Millisecond) { // a removed server's log disappears
			t.syncs.read(t.nodes)
		}
	})
	if err := t.addStandby(ctx); err != nil {
		return fmt.Errorf("add the standby: %w", err)
	}
	for _, r := range t.plan.rounds {
		if err := t.play(ctx, r); err != nil {
			return fmt.Errorf("%v: %w", r, err)
		}
	}
	return t.disaster(ctx)
}

// addStandby writes the old keys, starts the clients, and synchronizes the standby.
func (t *twoSites) addStandby(ctx context.Context) error {
	if err := t.command(ctx, "CODIS.CONFIG SET failover-interval 0 durability-replicas %d", t.plan.durability); err != nil {
		return err
	}
	if err := t.writeOldKeys(ctx); err != nil {
		return err
	}
	t.startClients(ctx, "before")
	if t.plan.slow {
		defer func() { t.link.Delay(roundTrip) }() // afterwards, which saves ten seconds; the old site later synchronizes over the slow link
	}
	if err := t.command(ctx, "CODIS.SITE STANDBY %s", t.Standby.Name); err != nil {
		return err
	}
	defer t.checkClients("adding the standby", false)
	return t.settle(ctx, t.Protected)
}

// command repeats a command until a node of the primary site accepts it.
func (t *twoSites) command(ctx context.Context, format string, args ...any) error {
	text := fmt.Sprintf(format, args...)
	return eventually(ctx, func() error {
		_, err := do(ctx, t.Primary.Nodes[t.random.IntN(3)].Addr, strings.Fields(text)...)
		t.log.Printf("%s: %v", text, err)
		return err
	})
}

// settle waits until the clients can write and a condition holds. It checks writes first, because the leader's view may predate a fault.
func (t *twoSites) settle(ctx context.Context, condition func(context.Context) error) error {
	if err := each(t.writing, func(l *dataSet) error { return l.await(ctx, 5) }); err != nil {
		return err
	}
	defer t.log.Print("done waiting for the cluster to settle")
	return poll(ctx, siteTimeout, func() error { return condition(ctx) })
}

// play carries out a round, and checks its effects once the cluster has settled.
func (t *twoSites) play(ctx context.Context, r siteRound) error {
	began := time.Now()
	healed, err := t.begin(ctx, r)
	if <-healed; err != nil {
		return err
	}
	// A restarted node rejects clients until it has caught up, which must not count against the next round.
	if err := errors.Join(t.restartNodes(ctx, t.nodes), demo.WaitServed(ctx, t.Primary.Addrs()), t.settle(ctx, t.Protected)); err != nil {
		return err
	}
	if r.action == "promote" {
		t.clients.Store(new(t.Primary))
		if err := each(t.writing, func(l *dataSet) error { return l.await(ctx, rotateAfter+1) }); err != nil {
			return err
		}
	}
	t.checkClients(r.String(), r.mayFail())
	if r.action == "migrate" || r.action == "rule" || r.action == "kill-leader" {
		for _, s := range t.fullSyncs() {
			if s.from.After(began) {
				t.findf(FullSync, "%v: the short outage caused %v", r, s)
			}
		}
	}
	return t.audit(ctx, r.String())
}

// begin starts a round's action and link fault. The channel is closed once the link has healed.
func (t *twoSites) begin(ctx context.Context, r siteRound) (<-chan struct{}, error) {
	t.log.Print("round: ", r)
	t.counts[r.action]++
	healed, seed := make(chan struct{}), t.random.Uint64()
	disturb := func() {
		defer close(healed)
		lab.Sleep(ctx, r.offset)
		random := rand.New(rand.NewPCG(seed, 0))
		for end := time.Now().Add(r.length); time.Now().Before(end) && ctx.Err() == nil; {
			fault, down, up := r.fault, r.length, time.Duration(0)
			if fault == "flap" {
				fault, down, up = []string{"stall", "cut"}[random.IntN(2)], time.Duration(random.Int64N(15e8)), time.Duration(random.Int64N(1e9))
			}
			heal := t.breakLink(fault)
			lab.Sleep(ctx, down)
			heal()
			lab.Sleep(ctx, up)
		}
	}
	if r.offset < 0 {
		t.background.Go(disturb)
		lab.Sleep(ctx, -r.offset)
	} else {
		defer t.background.Go(disturb)
	}
	return healed, t.act(ctx, r.action)
}

func (t *twoSites) breakLink(fault string) (heal func()) {
	t.log.Print("link: ", fault)
	undo := map[string]func() func(){"stall": t.link.Stall, "cut": t.link.Cut, "slow": func() func() { return t.link.Delay(roundTrip) }}[fault]()
	return func() { undo(); t.log.Print("link: end of ", fault) }
}

// act starts an action, without waiting for its end. Jobs are throttled, so that faults hit them.
func (t *twoSites) act(ctx context.Context, action string) error {
	var groups []admin.Group
	if err := eventually(ctx, func() error { return demo.Query(ctx, t.Primary.Nodes[0].Addr, &groups, "CODIS.GROUPS") }); err != nil {
		return err
	}
	t.random.Shuffle(len(groups), func(i, j int) { groups[i], groups[j] = groups[j], groups[i] })
	switch action {
	case "migrate":
		return t.command(ctx, "CODIS.MIGRATE COUNT %d %d %d SEPARATE KEYS 1000", groups[0].Slots/2, groups[0].ID, groups[1].ID)
	case "scale":
		return t.command(ctx, "CODIS.SCALE GROUPS %d SEPARATE", map[int]int{2: 3, 3: 2 + 2*t.random.IntN(2), 4: 3}[len(groups)])
	case "rule":
		if t.hasRule = !t.hasRule; !t.hasRule {
			return t.command(ctx, "CODIS.COLOCATE DEL together FORCE KEYS 1000 SEPARATE")
		}
		return t.command(ctx, "CODIS.COLOCATE ADD together PREFIX %s GROUP %d FORCE KEYS 1000", rulePrefix, groups[0].ID)
	case "promote":
		defer t.Swap()
		return t.command(ctx, "CODIS.SITE PROMOTE %s", t.Standby.Name)
	case "kill-master":
		return t.killMaster(ctx, groups[0].Master)
	}
	return eventually(ctx, func() error {
		n, err := t.leader(ctx)
		if err == nil {
			t.log.Print("killing the leader ", n.ID)
			n.Kill()
		}
		return err
	})
}

// killMaster kills a server, which its node then restarts.
func (t *twoSites) killMaster(ctx context.Context, addr string) error {
	var f admin.Fleet
	if err := demo.Query(ctx, t.Primary.Nodes[0].Addr, &f, "CODIS.SERVERS"); err != nil {
		return err
	}
	for _, m := range f.Machines {
		for _, s := range m.Servers {
			if s.Addr != addr || s.PID == nil {
				continue
			}
			t.log.Printf("killing the master %s of group %d", addr, s.Group)
			err := syscall.Kill(*s.PID, syscall.SIGKILL)
			if t.plan.durability == 0 {
				t.excuse(period{time.Now().Add(-failoverLoss), time.Now().Add(failoverLoss)})
			}
			return err
		}
	}
	return fmt.Errorf("no node runs the master %s", addr)
}

// restartNodes starts the nodes whose process has exited. PING cannot tell, because a node closes its ports to restart after a takeover.
func (t *twoSites) restartNodes(ctx context.Context, nodes []*lab.Node) error {
	return each(nodes, func(n *lab.Node) error {
		select {
		case <-n.Done():
			return n.Start(ctx)
		default:
			return nil
		}
	})
}

// disaster loses the primary site during the last round, promotes the standby by force, and brings the old site back.
func (t *twoSites) disaster(ctx context.Context) error {
	watch := t.watchLag(ctx)
	defer watch()
	round, endRound := context.WithCancel(ctx)
	defer endRound()
	if _, err := t.begin(round, t.plan.last); err != nil {
		return fmt.Errorf("%v: %w", t.plan.last, err)
	}
	lab.Sleep(ctx, t.plan.strike)
	t.log.Print("disaster")
	heal := sync.OnceFunc(t.breakLink(t.plan.isolation))
	defer heal()
	endRound()
	stopOldClients := t.stopClients
	if t.plan.survives {
		lab.Sleep(ctx, time.Second) // the isolated site continues its job
	} else {
		t.checkClients(t.plan.last.String(), t.plan.last.mayFail())
		if err := lab.PowerOff(t.Primary.Nodes...); err != nil {
			return err
		}
		stopOldClients()
	}
	safe, err := watch()
	if err != nil {
		return err
	}
	t.log.Printf("the standby has reported all writes until %s", safe.Format(clock))
	t.excuse(period{safe, time.Now().Add(time.Hour)})
	t.Swap()
	if err := t.takeOver(ctx); err != nil {
		return fmt.Errorf("forced promotion: %w", err)
	}
	if err := t.audit(ctx, "after the forced promotion"); err != nil {
		return err
	}
	if t.plan.survives {
		t.checkClients(t.plan.last.String()+", and while cut off", t.plan.last.mayFail())
	}
	t.startClients(ctx, "after")
	if err := t.settle(ctx, t.Redundant); err != nil {
		return fmt.Errorf("regain redundancy: %w", err)
	}
	t.checkClients("regaining redundancy", t.plan.durability > 0)
	stopOldClients()
	heal()
	if err := errors.Join(t.restartNodes(ctx, t.Standby.Nodes), t.settle(ctx, t.Protected)); err != nil {
		return fmt.Errorf("return of the old site: %w", err)
	}
	t.checkClients("return of the old site", false)
	if t.plan.failBack {
		if err := t.play(ctx, siteRound{action: "promote", fault: "slow"}); err != nil {
			return fmt.Errorf("failback: %w", err)
		}
	}
	t.stopClients()
	return errors.Join(t.checkKeys(ctx), t.audit(ctx, "at the end"))
}

// takeOver runs the forced promotion, and waits until all slots are served. Only an interrupted command may need repeating.
func (t *twoSites) takeOver(ctx context.Context) error {
	nodes, began := slices.Clone(t.Primary.Nodes), time.Now()
	t.random.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
	through := nodes[t.random.IntN(len(nodes))]
	promote := func(timeout time.Duration) error {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		out, err := through.Command(ctx, "site", "promote", t.Primary.Name, "--force", "--addr", through.Addr)
		t.log.Printf("codis site promote --force on %s (succeeded: %t):\n%s", through.ID, err == nil, out)
		return err
	}
	if t.plan.interrupt > 0 {
		_ = promote(t.plan.interrupt) // killed at the timeout
		for _, n := range nodes[:t.plan.victims] {
			t.log.Print("killing ", n.ID)
			n.Kill()
		}
		if err := t.restartNodes(ctx, nodes); err != nil {
			return err
		}
		if err := eventually(ctx, func() error { return promote(siteTimeout) }); err != nil {
			return err
		}
	} else if err := promote(siteTimeout); err != nil {
		return err
	}
	err := demo.WaitServed(ctx, t.Primary.Addrs())
	t.counts["takeover ms"] = int(time.Since(began).Milliseconds())
	return err
}
