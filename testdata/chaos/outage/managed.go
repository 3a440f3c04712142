package outage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"codis/admin"
	"codis/admin/demo"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
	"codis/testdata/chaos/driver"
	"codis/testdata/lab"
)

const (
	managedNodes  = 4
	roundsPerSeed = 3
	// settleTimeout is long enough for a failover, a server replacement and the completion of the interrupted task.
	settleTimeout = 3 * time.Minute
)

// managed is a cluster whose nodes run the servers. Each node is a machine with its own IP address.
type managed struct {
	*cluster
	options driver.Options
	// givenUp holds the lost writes that an earlier round was allowed to move to a kept copy.
	givenUp map[*dataSet]writes
	// rotations counts the rounds in which both secrets were rotated.
	rotations int
}

// managedFault is a failure of one machine, or one that begins with that machine.
type managedFault struct {
	name   string
	inject func(*managed, context.Context, *lab.Node) error
	// alone is set if the fault is injected while no task is running.
	alone bool
	// operator is the minimum operator attitude that the fault needs.
	operator attitude
	// asynchronous is set if the fault turns durability-replicas off while it lasts.
	asynchronous bool
}

// managedFaults lists the faults of the managed scenario. Each seed selects roundsPerSeed consecutive entries, wrapping around at
// the end.
var managedFaults = []managedFault{
	{name: "stale-promotion", inject: (*managed).loseBestCopy, alone: true, operator: impatient, asynchronous: true},
	{name: "new-address", inject: (*managed).changeAddress},
	{name: "kill-node", inject: (*managed).killNode},
	{name: "upgrade", inject: (*managed).upgrade, alone: true, operator: impatient},
	{name: "kill-servers", inject: func(_ *managed, _ context.Context, n *lab.Node) error { n.KillServers(); return nil }},
	{name: "reboot", inject: func(m *managed, ctx context.Context, n *lab.Node) error { return powerCycle(ctx, n) }},
	{name: "quorum-loss", inject: (*managed).loseQuorum, alone: true},
	{name: "lose-disk", inject: (*managed).loseDisk},
	{name: "swap-addresses", inject: (*managed).swapAddresses},
	{name: "power-loss", inject: func(m *managed, ctx context.Context, _ *lab.Node) error { return powerCycle(ctx, m.nodes...) }},
	{name: "write-off", inject: (*managed).writeOff, alone: true, operator: reckless},
}

// round is a fault, and the task and rotations that it interrupts.
type round struct {
	managedFault
	task  string
	node  int
	delay time.Duration
	// rotating is how long the rotations run before the fault. They take about a second.
	rotating time.Duration
}

func (r round) String() string {
	text := fmt.Sprintf("%s (n%d)", r.name, r.node+1)
	if r.task != "" {
		text += fmt.Sprintf(" %v into %s", r.delay, r.task)
	}
	text += fmt.Sprintf(", %v into the rotations", r.rotating)
	if r.operator != absent {
		text += fmt.Sprintf(", %s operator", r.operator)
	}
	return text
}

// managedPlan returns the rounds of a seed. Any 4 consecutive seeds cover every fault, and odd seeds run without an operator where
// possible.
func managedPlan(o driver.Options) (rounds []round) {
	random, rotations := rand.New(rand.NewPCG(o.Seed, 0)), rand.New(rand.NewPCG(o.Seed, 1))
	tasks := []string{"CODIS.SCALE GROUPS 4", "CODIS.SERVER RESTART", "CODIS.SCALE GROUPS 2", "CODIS.SCALE REPLICAS 2", "CODIS.SCALE GROUPS 3 REPLICAS 1"}
	task := random.IntN(len(tasks) - 1) // the last task would change nothing in a new cluster
	for _, i := range random.Perm(roundsPerSeed) {
		r := round{managedFault: managedFaults[(o.Seed*roundsPerSeed+uint64(i))%uint64(len(managedFaults))], node: random.IntN(managedNodes)}
		r.rotating = time.Duration(rotations.IntN(1000)) * time.Millisecond
		if !r.alone {
			r.task, r.delay = tasks[task%len(tasks)], time.Duration(random.IntN(2500))*time.Millisecond
			task++
		}
		if o.Seed%2 == 0 {
			r.operator = max(r.operator, hasty)
		}
		rounds = append(rounds, r)
	}
	return rounds
}

func playManaged(ctx context.Context, l *lab.Lab, o driver.Options) (report driver.Report, err error) {
	c := newCluster(l, o)
	janitor := demo.Janitor{Codis: o.Codis, Dir: c.lab.Dir}
	if err := janitor.Start(); err != nil {
		return report, err
	}
	defer func() { err = errors.Join(err, janitor.Close()) }()
	m := &managed{cluster: c, options: o, givenUp: map[*dataSet]writes{}}
	if err := m.start(ctx); err != nil {
		return report, fmt.Errorf("start the cluster: %w", err)
	}
	ctx, cancel := context.WithCancel(ctx)
	var background sync.WaitGroup
	defer background.Wait()
	defer cancel()
	defer c.logHistory(ctx)
	background.Go(func() { c.watchAlerts(ctx) })
	background.Go(func() { c.operator.run(ctx) })
	for slot := 64; slot < topology.SlotCount; slot += 128 {
		l := &dataSet{prefix: "ledger{" + resptest.Tag(slot) + "}", oneKey: true}
		m.ledgers, m.givenUp[l] = append(m.ledgers, l), writes{}
		background.Go(func() { l.run(ctx, c.addrs) })
	}
	var names []string
	var result tally
	for _, r := range managedPlan(o) {
		names = append(names, r.name)
		if result, err = m.play(ctx, r); err != nil {
			return report, fmt.Errorf("%v: %w", r, err)
		}
		if len(result.findings) > 0 {
			break
		}
	}
	report = c.report(fmt.Sprintf("managed seed=%d faults=%s rotations=%d", o.Seed, strings.Join(names, ","), m.rotations), result)
	report.Counts["rotations"] = m.rotations
	return report, nil
}

// start starts the cluster. All machines use the same ports, so that when two swap IP addresses, their servers swap addresses too.
func (m *managed) start(ctx context.Context) error {
	port, err := lab.FreeRange(32)
	if err != nil {
		return err
	}
	for i := range managedNodes {
		spec := lab.NodeSpec{Path: m.options.Codis, Host: host(i), Port: port, GeneratedID: m.options.Seed/2%2 == 1,
			More: []string{"--secret", firstSecret, "--servers", "4", "--server-port", strconv.Itoa(port + 3), "--redis-server", m.executable(i)}}
		if err := m.install(i, m.options.RedisServer); err != nil {
			return err
		}
		if err := m.addNode(ctx, spec); err != nil {
			return err
		}
	}
	m.listMembers()
	ctx, cancel := context.WithTimeout(ctx, settleTimeout)
	defer cancel()
	if err := errors.Join(demo.WaitVoters(ctx, m.addrs()), demo.Scale(ctx, m.nodes[0].Addr, demo.Shape{Nodes: managedNodes, Groups: 3, Replicas: 1})); err != nil {
		return err
	}
	if _, err := m.send(ctx, "CODIS.SERVER.CONFIG", "SET", "appendfsync", "always"); err != nil {
		return err
	}
	_, err = m.send(ctx, "CODIS.CONFIG", "SET", "durability-replicas", "1", "failover-interval", "0")
	return err
}

// play carries out a round. The cluster must return to full redundancy, but the interrupted task may fail.
func (m *managed) play(ctx context.Context, r round) (tally, error) {
	if err := each(m.ledgers, func(l *dataSet) error { return l.await(ctx, 10) }); err != nil {
		return tally{}, err
	}
	m.log.Print(r)
	if r.task != "" {
		if err := m.insist(ctx, strings.Fields(r.task)...); err != nil {
			return tally{}, err
		}
		lab.Sleep(ctx, r.delay)
	}
	oldPassword, err := m.beginRotations(ctx)
	if err != nil {
		return tally{}, err
	}
	lab.Sleep(ctx, r.rotating)
	choices := m.operator.count(anyChoice)
	m.operator.set(r.operator)
	if err := r.inject(m, ctx, m.nodes[r.node]); err != nil {
		return tally{}, err
	}
	stuck := m.settle(ctx)
	m.operator.set(absent)
	report, err := m.audit(ctx, r.asynchronous || m.operator.count(anyChoice) > choices)
	if stuck = cmp.Or(stuck, err); stuck != nil {
		report.findings = append(report.findings, driver.Findingf(Stuck, "%v", stuck))
	} else if oldPassword != "" {
		report.findings = append(report.findings, m.auditRotations(ctx, oldPassword)...)
	}
	for i, f := range report.findings {
		report.findings[i].Text = fmt.Sprintf("%v: %s", r, f.Text)
	}
	return report, nil
}

// insist retries a command until the cluster accepts it.
func (m *managed) insist(ctx context.Context, command ...string) error {
	return eventually(ctx, func() error { _, err := m.send(ctx, command...); return err })
}

// audit checks that every acknowledged write is still served or, if mayGiveUp is set, is at least in a kept copy. Each write
// reached a disk that still exists, so none may vanish.
func (m *managed) audit(ctx context.Context, mayGiveUp bool) (report tally, err error) {
	deadline := time.Now().Add(alertTimeout) // the list of kept copies may trail the recovery
	for _, l := range m.ledgers {
		acknowledged := l.acknowledged()
		served, err := m.served(ctx, l)
		if err != nil {
			return report, err
		}
		lost := acknowledged.without(served)
		var kept writes
		_ = poll(ctx, time.Until(deadline), func() error {
			if kept, err = m.kept.read(ctx, l); err == nil && len(lost.without(kept)) > 0 {
				return errors.New("not kept")
			}
			return err
		})
		if err != nil {
			return report, err
		}
		if mayGiveUp {
			maps.Copy(m.givenUp[l], lost)
		}
		if missing := lost.without(m.givenUp[l]); len(missing) > 0 {
			report.findings = append(report.findings, driver.Findingf(Lost, "%s lacks %v", l.prefix, missing))
		} else if gone := lost.without(kept); len(gone) > 0 {
			report.findings = append(report.findings, driver.Findingf(NotKept, "%v of %s are neither served nor in a kept copy", gone, l.prefix))
		}
		report.count(acknowledged, lost, kept)
	}
	return report, nil
}

// served returns the writes of l that a client can read.
func (m *managed) served(ctx context.Context, l *dataSet) (writes, error) {
	var fields resp.Reply
	err := eventually(ctx, func() (err error) { fields, err = m.send(ctx, "HKEYS", l.prefix); return err })
	found := writes{}
	for _, name := range fields.Array {
		n, _ := strconv.Atoi(name.Text())
		found[n] = time.Time{}
	}
	return found, err
}

// settle waits until writes succeed and the fleet has settled. It checks writes first, because the leader's view may predate the
// fault.
func (m *managed) settle(ctx context.Context) error {
	return poll(ctx, settleTimeout, func() error {
		return errors.Join(each(m.ledgers, func(l *dataSet) error { return l.await(ctx, 40) }), m.settled(ctx))
	})
}

// settled checks that all machines are up and that the servers have the desired layout.
func (m *managed) settled(ctx context.Context) error {
	var f admin.Fleet
	if err := m.query(ctx, &f, "CODIS.SERVERS"); err != nil {
		return err
	}
	if !f.Settled {
		return fmt.Errorf("not settled: %q", slices.Concat(f.Activity, f.Blocked))
	}
	if up := slices.DeleteFunc(f.Machines, func(m admin.Machine) bool { return !m.Up }); len(up) != managedNodes {
		return fmt.Errorf("%d of %d machines are up", len(up), managedNodes)
	}
	return nil
}
