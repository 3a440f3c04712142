package outage

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"time"

	"codis/admin"
	"codis/admin/fleet/supervisor"
	"codis/testdata/lab"
)

// stepTimeout bounds the wait for a step that the cluster may legitimately refuse or postpone.
const stepTimeout = 15 * time.Second

func (m *managed) killNode(ctx context.Context, n *lab.Node) error {
	n.Kill()
	return n.Start(ctx)
}

// changeAddress reboots a machine with a previously unused IP address.
func (m *managed) changeAddress(ctx context.Context, n *lab.Node) error {
	if err := lab.PowerOff(n); err != nil {
		return err
	}
	m.setHost(n, host(managedNodes))
	lab.Sleep(ctx, downTime)
	return n.Start(ctx)
}

// swapAddresses reboots two machines, which return with each other's IP address.
func (m *managed) swapAddresses(ctx context.Context, a *lab.Node) error {
	b := m.nodes[(slices.Index(m.nodes, a)+1)%managedNodes]
	if err := lab.PowerOff(a, b); err != nil {
		return err
	}
	former := a.Host
	m.setHost(a, b.Host)
	m.setHost(b, former)
	lab.Sleep(ctx, downTime)
	return powerOn(ctx, a, b)
}

// loseQuorum cuts the power, damages the Raft log of every machine but one, and recovers from that one.
func (m *managed) loseQuorum(ctx context.Context, survivor *lab.Node) error {
	if err := lab.PowerOff(m.nodes...); err != nil {
		return err
	}
	others := slices.DeleteFunc(slices.Clone(m.nodes), func(n *lab.Node) bool { return n == survivor })
	if err := each(others, damageRaftLog); err != nil {
		return err
	}
	out, err := survivor.Command(ctx, "recover", "--dir", survivor.Dir, "--yes")
	if err != nil {
		return err
	}
	m.log.Printf("codis recover on %s: %s", survivor.ID, out)
	if err := survivor.Start(ctx); err != nil {
		return err
	}
	if err := each(others, func(n *lab.Node) error { return m.resetNode(ctx, n) }); err != nil {
		return err
	}
	return powerOn(ctx, others...)
}

func damageRaftLog(n *lab.Node) error {
	path := filepath.Join(n.Dir, "raft.db")
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	return os.WriteFile(path, bytes.Repeat([]byte{0xa5}, int(info.Size())), 0o600)
}

// loseBestCopy stops a group's replicas so that they miss writes, and then restarts them while cutting the master's power. The
// master stays down until the operator has promoted a stale replica.
func (m *managed) loseBestCopy(ctx context.Context, n *lab.Node) error {
	p, err := m.placementNear(ctx, n)
	if err != nil {
		return err
	}
	if err := m.insist(ctx, "CODIS.CONFIG", "SET", "durability-replicas", "0"); err != nil {
		return err
	}
	if err := each(p.replicas, func(n *lab.Node) error { return lab.StopServers(n.Dir) }); err != nil {
		return err
	}
	lab.Sleep(ctx, time.Second)
	if err := errors.Join(lab.PowerOff(p.master), each(p.replicas, func(n *lab.Node) error { return supervisor.Resume(n.Dir) })); err != nil {
		return err
	}
	m.awaitOperator(ctx, anyChoice)
	lab.Sleep(ctx, 2*reactionTime) // allow time for the new master to get writes, and for a hasty operator to detach the old master
	return errors.Join(p.master.Start(ctx), m.insist(ctx, "CODIS.CONFIG", "SET", "durability-replicas", "1"))
}

// writeOff keeps a machine down until the operator has removed its node. It then returns with its data.
func (m *managed) writeOff(ctx context.Context, n *lab.Node) error {
	if err := lab.PowerOff(n); err != nil {
		return err
	}
	removal := regexp.MustCompile(`^CODIS\.NODE REMOVE `)
	m.awaitOperator(ctx, removal)
	if m.operator.set(impatient); m.operator.count(removal) > 0 {
		if err := m.resetNode(ctx, n); err != nil {
			return err
		}
	}
	return n.Start(ctx)
}

// awaitOperator gives the operator time to run a matching command. It is not an error if the cluster never suggests one.
func (m *managed) awaitOperator(ctx context.Context, command *regexp.Regexp) {
	before := m.operator.count(command)
	m.allow(ctx, func() error {
		if m.operator.count(command) == before {
			return fmt.Errorf("the operator ran no command like %s", command)
		}
		return nil
	})
}

// allow waits up to stepTimeout for check to pass, and continues either way.
func (m *managed) allow(ctx context.Context, check func() error) {
	if err := poll(ctx, stepTimeout, check); err != nil {
		m.log.Print("continuing: ", err)
	}
}

// upgrade installs a newer Redis on one machine and reboots it, then reboots a machine that shares
// a group with it. The upgraded machine then fails and returns. Finally, the others are upgraded too.
func (m *managed) upgrade(ctx context.Context, n *lab.Node) error {
	p, err := m.placementNear(ctx, n)
	if err != nil {
		return err
	}
	upgraded, newer := p.master, cmp.Or(m.options.NewerServer, m.options.RedisServer)
	m.drain(ctx, upgraded)
	if err := errors.Join(m.install(slices.Index(m.nodes, upgraded), newer), m.reboot(ctx, upgraded)); err != nil {
		return err
	}
	m.drain(ctx, p.replicas[0])
	if err := m.reboot(ctx, p.replicas[0]); err != nil {
		return err
	}
	m.log.Printf("%s fails", upgraded.ID)
	if err := lab.PowerOff(upgraded); err != nil {
		return err
	}
	m.awaitOperator(ctx, anyChoice)
	if err := upgraded.Start(ctx); err != nil {
		return err
	}
	m.allow(ctx, func() error { return m.settled(ctx) })
	m.log.Print("upgrading the other machines")
	for i := range m.nodes {
		if err := m.install(i, newer); err != nil {
			return err
		}
	}
	m.allow(ctx, func() error { return m.operator.execute(ctx, "CODIS.SERVER", "RESTART") })
	return nil
}

// drain moves the masters off a machine, if the cluster can do that.
func (m *managed) drain(ctx context.Context, n *lab.Node) {
	var id string
	m.allow(ctx, func() (err error) {
		if id, err = nodeID(ctx, n); err == nil {
			_, err = m.send(ctx, "CODIS.NODE", "DRAIN", id)
		}
		return err
	})
	m.allow(ctx, func() error {
		var f admin.Fleet
		err := m.query(ctx, &f, "CODIS.SERVERS")
		if err == nil && !slices.ContainsFunc(f.Machines, func(m admin.Machine) bool { return m.Node == id && m.Drained }) {
			err = fmt.Errorf("%s is not drained: %q", n.ID, slices.Concat(f.Activity, f.Blocked))
		}
		return err
	})
}

// reboot restarts a machine without delay, and gives the cluster time to spread the masters again.
func (m *managed) reboot(ctx context.Context, n *lab.Node) error {
	m.log.Printf("rebooting %s", n.ID)
	if err := errors.Join(lab.PowerOff(n), n.Start(ctx)); err != nil {
		return err
	}
	lab.Sleep(ctx, reactionTime) // the leader's view may still be from before the reboot
	m.allow(ctx, func() error { return m.settled(ctx) })
	return nil
}
