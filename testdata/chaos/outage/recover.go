package outage

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"time"

	"codis/router/resp"
	"codis/testdata/lab"
)

const (
	// operatorDelay is how long the cluster may recover alone before the operator reads its alerts.
	operatorDelay = 8 * time.Second
	// alertAge is how recently an alert must have been seen to count as active.
	alertAge = 2 * time.Second

	decisionAlert = `^critical (master-empty|master-restarted|failover-blocked|data-rollback) .*CODIS.GROUP (PROMOTE|REPLACE) .*FORCE`
	rollbackAlert = `^critical data-rollback `
)

// verify waits for the group to recover, completes the evidence and judges it.
func (g *group) verify(ctx context.Context) error {
	e := &g.evidence
	for _, s := range g.servers {
		if !s.crashed() {
			continue
		}
		if s.abandoned {
			g.addSurvivor(s, nil)
			continue
		}
		has, err := s.readImage(ctx, g.cluster.lab, g.ledger)
		if err != nil {
			return err
		}
		g.addSurvivor(s, has)
	}
	err := g.awaitRecovery(ctx)
	if origin := g.servedOrigin.Load(); origin != nil {
		g.found(Foreign, "a client read the data of %s", *origin)
	}
	if err != nil {
		g.found(Stuck, "not recovered %v after the last restart: %v; alert: %q", waitTimeout, err, g.alert(time.Now().Add(-alertAge), "^critical"))
		return nil
	}
	master, err := g.master(ctx)
	if err != nil {
		return err
	}
	e.durable, e.master, e.acknowledged = g.cluster.plan.durability > 0, master.name, g.ledger.acknowledged()
	if e.final, err = g.ledger.read(ctx, master.Addr); err != nil {
		return err
	}
	if g.cluster.operator.count(choiceFor(g.id)) > 0 && g.cluster.plan.operator != absent {
		e.forced, e.givenUp = true, e.acknowledged
	}
	g.logf("recovered with master %s; lost %v", master.name, e.lost())
	if err := g.awaitLossReport(ctx); err != nil {
		return err
	}
	for _, f := range e.judge() {
		g.found(f.Kind, "%s", f.Text)
	}
	return nil
}

func (g *group) addSurvivor(s *server, has writes) {
	g.logf("%s (master=%t crashed=%t) survived with %v", s.name, s == g.oldMaster, s.crashed(), has)
	g.evidence.survivors = append(g.evidence.survivors, survivor{name: s.name, has: has, live: !s.crashed(),
		diverged: g.plan.prelude == divergence && !s.plan.newer, selfSyncing: s.plan.replicaOf && s.crashed()})
}

// awaitRecovery waits until the group is served and in sync. If the plan has no operator, it forces the choice of a master only
// when the cluster requests one and the copies are really ambiguous.
func (g *group) awaitRecovery(ctx context.Context) error {
	e, began := &g.evidence, time.Now()
	return eventually(ctx, func() error {
		err := g.served(ctx, g.cluster.addrs())
		if err == nil {
			return errors.Join(g.reattach(ctx), g.converged(ctx))
		}
		if g.cluster.plan.operator != absent || e.forced || time.Since(began) < operatorDelay || g.alert(time.Now().Add(-alertAge), decisionAlert) == "" {
			return err
		}
		if reason := e.ambiguity(); reason != "" {
			g.logf("the operator must decide: %s", reason)
			return errors.Join(err, g.force(ctx))
		}
		return err
	})
}

// reattach adds the servers that the operator's commands have removed from the group.
func (g *group) reattach(ctx context.Context) error {
	if g.cluster.plan.operator == absent {
		return nil
	}
	row, err := g.row(ctx)
	if err != nil {
		return err
	}
	return each(g.addrs(), func(addr string) error {
		if slices.ContainsFunc(lab.Field(row, "servers").Array, func(s resp.Reply) bool { return lab.Field(s, "addr").Text() == addr }) {
			return nil
		}
		return g.cluster.operator.execute(ctx, "CODIS.GROUP", "ATTACH", strconv.Itoa(g.id), addr, "FORCE")
	})
}

// served checks that a write through each node reaches a master.
func (g *group) served(ctx context.Context, nodes []string) error {
	return each(nodes, func(addr string) error {
		_, err := do(ctx, addr, "SET", "probe-"+g.ledger.prefix, "x")
		if refusal, ok := errors.AsType[*resp.ServerError](err); ok && refusal.Code == "NOREPLICAS" {
			return nil // the write reached the master; group.converged checks the replicas
		}
		return err
	})
}

// converged checks that every replica has the master's data.
func (g *group) converged(ctx context.Context) error {
	master, err := g.master(ctx)
	if err != nil {
		return err
	}
	want, err := g.ledger.read(ctx, master.Addr)
	if err != nil {
		return err
	}
	return each(g.servers, func(s *server) error {
		if s == master || master.plan.newer && !s.plan.newer { // an older replica cannot load the master's RDB
			return nil
		}
		if err := s.replicates(ctx, master); err != nil {
			return err
		}
		has, err := g.ledger.read(ctx, s.Addr)
		if missing := want.without(has); err == nil && len(missing) > 0 {
			return fmt.Errorf("replica %s lacks %v", s.name, missing)
		}
		return err
	})
}

// force promotes the server that has the most writes. Only writes that the other servers still have count as given up by the
// operator; writes that were overwritten earlier count as lost by the cluster.
func (g *group) force(ctx context.Context) error {
	master, err := g.master(ctx)
	if err != nil {
		return err
	}
	best, has, all := master, map[*server]writes{}, writes{}
	for _, s := range g.servers {
		if has[s], err = g.ledger.read(ctx, s.Addr); err != nil {
			return err
		}
		maps.Copy(all, has[s])
	}
	verb := "REPLACE"
	for _, s := range g.servers {
		if len(has[s]) > len(has[best]) {
			best, verb = s, "PROMOTE"
		}
	}
	if err := g.cluster.operator.execute(ctx, "CODIS.GROUP", verb, strconv.Itoa(g.id), best.Addr, "FORCE"); err != nil {
		return err
	}
	g.evidence.forced, g.evidence.givenUp = true, all.without(has[best])
	return nil
}

// awaitLossReport reads the history, the alerts and the kept copies, which may trail the recovery.
func (g *group) awaitLossReport(ctx context.Context) (err error) {
	e := &g.evidence
	_ = eventually(ctx, func() error { // ignore a timeout: evidence.judge reports whatever is still missing
		var history []entry
		if history, err = g.cluster.history(ctx); err != nil {
			return err
		}
		if e.kept, err = g.cluster.kept.read(ctx, g.ledger); err != nil {
			return err
		}
		e.reported = reportedLoss(history, g.id, g.cluster.epoch)
		e.rollbackAlert = g.alert(e.crashedAt, rollbackAlert) != ""
		for _, f := range e.judge() {
			if f.Kind == Unreported || f.Kind == NotKept {
				return errors.New(f.Text)
			}
		}
		return nil
	})
	return err
}
