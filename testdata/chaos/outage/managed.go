package outage

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"codis/admin"
	"codis/admin/demo"
	"codis/admin/fleet/supervisor"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
	"codis/testdata/lab"
)

const (
	managedNodes = 4
	// settleTimeout covers a failover, a replacement and the interrupted task.
	settleTimeout = 3 * time.Minute
)

// managed is a cluster whose nodes run the servers.
type managed struct {
	*cluster
	ledgers []*ledger
}

var managedFaults = map[string]func(*managed, context.Context, *lab.Node) error{
	"kill-servers": func(_ *managed, _ context.Context, n *lab.Node) error { return killServers(n) },
	"kill-node":    func(_ *managed, ctx context.Context, n *lab.Node) error { n.Kill(); return n.Start(ctx) },
	"reboot":       func(m *managed, ctx context.Context, n *lab.Node) error { return m.powerCycle(ctx, n) },
	"power-loss":   func(m *managed, ctx context.Context, _ *lab.Node) error { return m.powerCycle(ctx, m.nodes...) },
	"lose-disk":    (*managed).loseDisk,
}

// round is a task, and the fault that interrupts it.
type round struct {
	task, fault string
	node        int
	delay       time.Duration
}

func (r round) String() string {
	return fmt.Sprintf("%s (n%d) %v into %s", r.fault, r.node+1, r.delay, r.task)
}

// managedPlan has every fault once.
func managedPlan(seed uint64) (rounds []round) {
	random, faults := rand.New(rand.NewPCG(seed, 0)), slices.Sorted(maps.Keys(managedFaults))
	tasks := []string{"CODIS.SCALE GROUPS 4", "CODIS.SERVER RESTART", "CODIS.SCALE GROUPS 2", "CODIS.SCALE REPLICAS 2", "CODIS.SCALE GROUPS 3 REPLICAS 1"}
	for i, f := range random.Perm(len(faults)) {
		rounds = append(rounds, round{tasks[i%len(tasks)], faults[f], random.IntN(managedNodes), time.Duration(random.IntN(2500)) * time.Millisecond})
	}
	return rounds
}

func runManaged(ctx context.Context, c *cluster, o Options) (report Report, err error) {
	janitor := demo.Janitor{Codis: o.Codis, Dir: c.lab.Dir}
	if err := janitor.Start(); err != nil {
		return report, err
	}
	defer func() { err = errors.Join(err, janitor.Close()) }()
	m := &managed{cluster: c}
	if err := m.start(ctx, o); err != nil {
		return report, fmt.Errorf("start the cluster: %w", err)
	}
	ctx, cancel := context.WithCancel(ctx)
	var background sync.WaitGroup
	defer background.Wait()
	defer cancel()
	defer c.logHistory(ctx)
	background.Go(func() { c.watchAlerts(ctx) })
	for slot := 64; slot < topology.SlotCount; slot += 128 {
		l := &ledger{prefix: "ledger{" + resptest.Tag(slot) + "}", oneKey: true, acked: writes{}}
		m.ledgers = append(m.ledgers, l)
		background.Go(func() { l.run(ctx, c.addrs()) })
	}
	for _, r := range managedPlan(o.Seed) {
		c.log.Print(r)
		if err := eventually(ctx, func() error { _, err := c.ask(ctx, strings.Fields(r.task)...); return err }); err != nil {
			return report, fmt.Errorf("%s: %w", r.task, err)
		}
		sleep(ctx, r.delay)
		if err := managedFaults[r.fault](m, ctx, c.nodes[r.node]); err != nil {
			return report, fmt.Errorf("inject %v: %w", r, err)
		}
		if report = m.verify(ctx, r); len(report.Findings) > 0 {
			break
		}
	}
	report.title = fmt.Sprint("managed seed=", o.Seed)
	return report, nil
}

func (m *managed) start(ctx context.Context, o Options) error {
	port, err := lab.FreeRange(32)
	if err != nil {
		return err
	}
	if err := m.startNodes(ctx, o, managedNodes, "--servers", "4", "--server-port", strconv.Itoa(port), "--redis-server", o.RedisServer); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, settleTimeout)
	defer cancel()
	if err := errors.Join(demo.WaitVoters(ctx, m.addrs()), demo.Scale(ctx, m.nodes[0].Addr, demo.Shape{Nodes: managedNodes, Groups: 3, Replicas: 1})); err != nil {
		return err
	}
	if _, err := m.ask(ctx, "CODIS.SERVER.CONFIG", "SET", "appendfsync", "always"); err != nil {
		return err
	}
	_, err = m.ask(ctx, "CODIS.CONFIG", "SET", "durability-replicas", "1", "failover-interval", "0")
	return err
}

// verify requires full redundancy without an operator, and every acknowledged write. The interrupted task may fail.
func (m *managed) verify(ctx context.Context, r round) (report Report) {
	err := m.settle(ctx)
	for _, l := range m.ledgers {
		if err != nil {
			break
		}
		acknowledged := l.acknowledged()
		report.Acknowledged += len(acknowledged)
		var fields resp.Reply
		err = eventually(ctx, func() (err error) { fields, err = m.ask(ctx, "HKEYS", l.prefix); return err })
		found := writes{}
		for _, name := range fields.Array {
			n, _ := strconv.Atoi(name.Text())
			found[n] = time.Time{}
		}
		if lost := acknowledged.without(found); err == nil && len(lost) > 0 {
			report.Lost += len(lost)
			report.Findings = append(report.Findings, Finding{Lost, fmt.Sprintf("%v: %s lacks %v", r, l.prefix, lost)})
		}
	}
	if err != nil {
		report.Findings = append(report.Findings, Finding{Stuck, fmt.Sprintf("%v: %v", r, err)})
	}
	return report
}

// settle checks writes first, because the leader's view may still be from before the fault.
func (m *managed) settle(ctx context.Context) error {
	for deadline := time.Now().Add(settleTimeout); ; {
		var f admin.Fleet
		err := errors.Join(each(m.ledgers, func(l *ledger) error { return l.await(ctx, 40) }), demo.Query(ctx, m.nodes[0].Addr, &f, "CODIS.SERVERS"))
		if !f.Settled {
			err = errors.Join(err, fmt.Errorf("not settled: %q", slices.Concat(f.Activity, f.Blocked)))
		}
		if err == nil || time.Now().After(deadline) || ctx.Err() != nil {
			return err
		}
	}
}

// killServers checks each process's working directory, because a pid file may be stale.
func killServers(n *lab.Node) error {
	root, err := filepath.EvalSymlinks(supervisor.Root(n.Dir))
	files, _ := filepath.Glob(filepath.Join(root, "*", "redis.pid"))
	for _, file := range files {
		text, _ := os.ReadFile(file)
		pid, _ := strconv.Atoi(strings.TrimSpace(string(text)))
		if cwd, _ := os.Readlink(fmt.Sprintf("/proc/%d/cwd", pid)); cwd == filepath.Dir(file) {
			_ = syscall.Kill(pid, syscall.SIGKILL) // it may have just exited
		}
	}
	return err
}

func powerOff(ctx context.Context, nodes ...*lab.Node) error {
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	return each(nodes, func(n *lab.Node) error {
		n.Kill()
		if err := killServers(n); err != nil {
			return err
		}
		_, err := supervisor.Stop(ctx, n.Dir) // for a server that was just starting
		return err
	})
}

func (m *managed) powerCycle(ctx context.Context, nodes ...*lab.Node) error {
	if err := powerOff(ctx, nodes...); err != nil {
		return err
	}
	sleep(ctx, 6*time.Second) // long enough for a failover
	return each(nodes, func(n *lab.Node) error { return n.Start(ctx) })
}

func (m *managed) loseDisk(ctx context.Context, n *lab.Node) error {
	if err := errors.Join(powerOff(ctx, n), os.RemoveAll(n.Dir)); err != nil {
		return err
	}
	return n.Rejoin(ctx, m.addrs())
}
