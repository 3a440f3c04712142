package outage

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"codis/router/resp"
	"codis/testdata/chaos/driver"
	"codis/testdata/lab"
)

// group is one independent experiment: a master, its replicas and a client.
type group struct {
	id       int
	plan     groupPlan
	cluster  *cluster
	servers  []*server
	ledger   *dataSet
	evidence evidence
	findings []driver.Finding
	// servedOrigin is the origin of foreign data that a client has read from this group.
	servedOrigin atomic.Pointer[string]
	// oldMaster is the master at the time of the outage.
	oldMaster *server
}

func (g *group) start(ctx context.Context, o driver.Options) (err error) {
	for i, p := range g.plan.servers {
		s := &server{plan: p, name: fmt.Sprintf("s%d%c", g.id, 'a'+i), program: o.RedisServer}
		if p.newer {
			s.program = o.NewerServer
		}
		spec := s.spec()
		if p.replicaOf {
			spec.More = append(spec.More, "--replicaof", "127.0.0.1", strconv.Itoa(g.servers[0].Port))
		}
		if s.Redis, err = g.cluster.lab.StartRedis(ctx, spec); err != nil {
			return err
		}
		g.logf("%s is %s", s.name, s.Addr)
		g.servers = append(g.servers, s)
	}
	if g.plan.prelude == divergence {
		return g.attachOlderReplica(ctx)
	}
	return nil
}

// attachOlderReplica makes the older server a replica of the newer one. It cannot load the newer RDB format, so it starts as the
// master and the two then swap roles, as in an upgrade. Its replication PINGs are disabled meanwhile, because one would force a
// full sync.
func (g *group) attachOlderReplica(ctx context.Context) error {
	newer, older := g.servers[0], g.servers[1]
	if _, err := do(ctx, older.Addr, "CONFIG", "SET", "repl-ping-replica-period", "3600"); err != nil {
		return err
	}
	if err := newer.replicateFrom(ctx, older); err != nil {
		return err
	}
	if _, err := do(ctx, newer.Addr, "REPLICAOF", "NO", "ONE"); err != nil {
		return err
	}
	if err := older.replicateFrom(ctx, newer); err != nil {
		return err
	}
	_, err := do(ctx, older.Addr, "CONFIG", "SET", "repl-ping-replica-period", "10")
	return err
}

// runPrelude brings the group into the state in which the outage hits it, without losing writes.
func (g *group) runPrelude(ctx context.Context) error {
	err := g.ledger.await(ctx, 60)
	switch {
	case err != nil:
	case g.plan.prelude == switchover:
		err = eventually(ctx, func() error {
			_, err := g.cluster.send(ctx, "CODIS.GROUP", "PROMOTE", strconv.Itoa(g.id), g.servers[1].Addr)
			return err
		})
	case g.plan.prelude == failover:
		err = g.killFirstMaster(ctx)
	case g.plan.prelude == divergence:
		g.ledger.newCommands.Store(true)
	}
	if err == nil {
		err = g.ledger.await(ctx, 10)
	}
	if err == nil {
		err = eventually(ctx, func() (err error) {
			if g.oldMaster, err = g.master(ctx); err != nil {
				return err
			}
			return each(g.liveReplicas(), func(s *server) error { return s.replicates(ctx, g.oldMaster) })
		})
	}
	if err != nil {
		return fmt.Errorf("group %d (%s): %w", g.id, g.plan.prelude, err)
	}
	return nil
}

func (g *group) killFirstMaster(ctx context.Context) error {
	g.ledger.Pause.Lock()
	defer g.ledger.Pause.Unlock()
	if err := eventually(ctx, func() error { return g.converged(ctx) }); err != nil {
		return err
	}
	g.logf("killing %s", g.servers[0].name)
	return errors.Join(g.servers[0].checkpoint(ctx), g.servers[0].crash())
}

// checkWarnings checks that the operator was warned before the outage.
func (g *group) checkWarnings(ctx context.Context) error {
	if g.oldMaster.plan.noConf && g.alert(time.Time{}, `^\S+ role-not-persisted `) == "" {
		g.found(NoWarning, "the servers have no configuration file, but there is no role-not-persisted warning")
	}
	if g.plan.prelude != divergence {
		return nil
	}
	row, err := g.row(ctx)
	for _, s := range lab.Field(row, "servers").Array {
		if state := lab.Field(s, "state").Text(); lab.Field(s, "addr").Text() == g.servers[1].Addr && state != "diverged" {
			g.found(NoWarning, "%s rejects replicated commands, but its state is %q", g.servers[1].name, state)
		}
	}
	return err
}

// liveReplicas returns the replicas of oldMaster that have not crashed.
func (g *group) liveReplicas() []*server {
	return slices.DeleteFunc(slices.Clone(g.servers), func(s *server) bool { return s == g.oldMaster || s.crashed() })
}

// row returns the group's row of CODIS.GROUPS.
func (g *group) row(ctx context.Context) (resp.Reply, error) {
	groups, err := g.cluster.send(ctx, "CODIS.GROUPS")
	if err != nil {
		return resp.Reply{}, err
	}
	if len(groups.Array) != groupCount {
		return resp.Reply{}, fmt.Errorf("CODIS.GROUPS lists %d groups, want %d", len(groups.Array), groupCount)
	}
	return groups.Array[g.id-1], nil
}

func (g *group) master(ctx context.Context) (*server, error) {
	row, err := g.row(ctx)
	if err != nil {
		return nil, err
	}
	addr := lab.Field(row, "master").Text()
	if i := slices.Index(g.addrs(), addr); i >= 0 {
		return g.servers[i], nil
	}
	return nil, fmt.Errorf("unknown master %q", addr)
}

func (g *group) addrs() (addrs []string) {
	for _, s := range g.servers {
		addrs = append(addrs, s.Addr)
	}
	return addrs
}

// alert returns an alert about this group that matches pattern and was active after since,
// or "" if there is none.
func (g *group) alert(since time.Time, pattern string) string {
	wanted := regexp.MustCompile(pattern)
	ours := regexp.MustCompile(fmt.Sprintf(`(?i)group %d\b|%s`, g.id, strings.Join(g.addrs(), "|")))
	for _, alert := range g.cluster.alertsSince(since) {
		if wanted.MatchString(alert) && ours.MatchString(alert) {
			return alert
		}
	}
	return ""
}

func (g *group) logf(format string, args ...any) {
	g.cluster.log.Printf("group %d: %s", g.id, fmt.Sprintf(format, args...))
}

func (g *group) found(kind driver.Kind, format string, args ...any) {
	g.findings = append(g.findings, driver.Findingf(kind, "group %d: %s", g.id, fmt.Sprintf(format, args...)))
}
