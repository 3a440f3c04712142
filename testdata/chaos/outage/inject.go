package outage

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"syscall"
	"time"

	"codis/testdata/lab"
)

// inject carries out the outage. When it returns, all processes are running again.
func (c *cluster) inject(ctx context.Context) error {
	if err := c.leadUp(ctx); err != nil {
		return err
	}
	var leader *lab.Node
	if err := eventually(ctx, func() (err error) { leader, err = c.leader(ctx); return err }); err != nil {
		return err
	}
	var down []*lab.Node
	switch {
	case c.plan.fault.hitsDisk() && c.plan.leader:
		return c.injectDiskFault(ctx, leader)
	case c.plan.fault.hitsDisk():
		return c.injectDiskFault(ctx, c.nodes[(slices.Index(c.nodes, leader)+1)%nodeCount])
	case c.plan.fault.hitsEverything():
		down = c.nodes
	case c.plan.leader:
		down = []*lab.Node{leader}
	}
	if err := c.takeDown(ctx, down); err != nil {
		return err
	}
	c.operator.set(c.plan.operator)
	if c.plan.fault.movesData() {
		return c.restartMisplaced(ctx)
	}
	return c.restart(ctx, down)
}

// leadUp lets the clients write for loadTime, and takes each server's checkpoint during that period.
func (c *cluster) leadUp(ctx context.Context) error {
	end := time.Now().Add(loadTime)
	err := each(c.servers(), func(s *server) error {
		if s.crashed() || !lab.Sleep(ctx, loadTime-s.plan.tail) {
			return nil
		}
		return s.checkpoint(ctx)
	})
	if err != nil {
		return err
	}
	lab.Sleep(ctx, time.Until(end))
	history, err := c.history(ctx)
	if err != nil {
		return err
	}
	c.epoch = history[len(history)-1].epoch
	return each(c.groups, func(g *group) error { return g.checkWarnings(ctx) })
}

// injectDiskFault kills the masters and requires a failover while the node's disk is broken.
func (c *cluster) injectDiskFault(ctx context.Context, faulty *lab.Node) error {
	disk, err := breakDisk(ctx, c.lab, faulty.PID(), c.plan.fault)
	if err != nil {
		return err
	}
	c.log.Printf("%s on %s", c.plan.fault, faulty.ID)
	if err := c.takeDown(ctx, nil); err != nil {
		return err
	}
	healthy := slices.DeleteFunc(c.addrs(), func(addr string) bool { return addr == faulty.Addr })
	err = each(c.groups, func(g *group) error {
		if err := eventually(ctx, func() error { return g.served(ctx, healthy) }); err != nil {
			g.found(Stuck, "no failover within %v with a %s on %s: %v", waitTimeout, c.plan.fault, faulty.ID, err)
		}
		return ctx.Err()
	})
	if err := errors.Join(err, disk.repair()); err != nil {
		return err
	}
	c.log.Printf("repaired the disk of %s", faulty.ID)
	if err := c.restart(ctx, nil); err != nil {
		return err
	}
	select {
	case <-faulty.Done(): // a node may exit on a disk error; its supervisor restarts it
		c.log.Print(faulty.Death())
		return faulty.Start(ctx)
	default:
		return nil
	}
}

// takeDown stops the given nodes, all masters, and the replicas that the plan names.
func (c *cluster) takeDown(ctx context.Context, nodes []*lab.Node) error {
	if err := each(c.groups, func(g *group) error { return g.freezeLaggards(ctx) }); err != nil {
		return err
	}
	lab.Sleep(ctx, lagTime)
	c.log.Print("the outage begins")
	if c.plan.fault == cleanRestart {
		ctx, cancel := context.WithTimeout(ctx, waitTimeout)
		defer cancel()
		for _, n := range nodes {
			n.Stop(ctx)
		}
		for _, s := range c.servers() {
			s.Stop(ctx)
		}
	}
	for _, n := range nodes {
		n.Kill()
	}
	return each(c.groups, func(g *group) error { return g.crash(ctx) })
}

// freezeLaggards stops the lagging replicas and closes their links, so that later writes do not
// reach their socket buffers either. The other replicas reconnect immediately.
func (g *group) freezeLaggards(ctx context.Context) error {
	return each(g.liveReplicas(), func(s *server) error {
		if !s.plan.lags {
			return nil
		}
		if err := syscall.Kill(s.PID(), syscall.SIGSTOP); err != nil {
			return err
		}
		_, err := do(ctx, g.oldMaster.Addr, "CLIENT", "KILL", "TYPE", "replica")
		return err
	})
}

// crash takes the group's servers down and records the contents of those that stay up.
func (g *group) crash(ctx context.Context) error {
	g.ledger.newCommands.Store(false)
	err := each(g.servers, func(s *server) error {
		if s.crashed() || s != g.oldMaster && !s.plan.crashes {
			return nil
		}
		return s.crash()
	})
	if err != nil {
		return err
	}
	g.evidence.crashedAt = time.Now()
	for _, s := range g.liveReplicas() {
		if err := syscall.Kill(s.PID(), syscall.SIGCONT); err != nil {
			return err
		}
		has, err := g.ledger.read(ctx, s.Addr)
		if err != nil {
			return err
		}
		g.addSurvivor(s, has)
	}
	return nil
}

// restart starts the given nodes and the crashed servers, each after its delay.
func (c *cluster) restart(ctx context.Context, nodes []*lab.Node) error {
	type process struct {
		name  string
		delay time.Duration
		start func(context.Context) error
	}
	var down []process
	for i, n := range nodes {
		down = append(down, process{n.ID, c.plan.nodeDelays[i], n.Start})
	}
	for _, s := range c.servers() {
		if s.crashed() {
			down = append(down, process{s.name, s.plan.delay, s.Start})
		}
	}
	return each(down, func(p process) error {
		if !lab.Sleep(ctx, p.delay) {
			return ctx.Err()
		}
		c.log.Print("starting ", p.name)
		if err := p.start(ctx); err != nil {
			return fmt.Errorf("restart %s: %w", p.name, err)
		}
		return nil
	})
}
