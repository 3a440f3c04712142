package failover

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"codis/migrate/internal/safety"
	"codis/migrate/position"
	"codis/migrate/probe"
	"codis/migrate/rdb"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/resp"
)

type (
	// Step is an operation that can destroy data.
	Step = safety.Step
	// Assessment reports which copies remain after a Step, what would be lost, and whether it may proceed.
	Assessment = safety.Verdict
)

// Values of Step.Action for other packages.
const (
	StepPromote         = safety.Promote
	StepResync          = safety.Resync
	StepDetach          = safety.Detach
	StepStop            = safety.Stop
	StepDeleteDirectory = safety.DeleteDirectory
	StepDeleteGroup     = safety.DeleteGroup
	StepDeleteMigrated  = safety.DeleteMigrated
)

// assessTimeout bounds the inspection of one server, and how long replicas may take to reach their master's offset.
const assessTimeout = 2 * time.Second

// Assess inspects the servers that a step depends on, and checks the step (SAFETY F10). seen describes the other servers
// and the unreachable ones; it may be nil.
func Assess(ctx context.Context, s *topology.State, group int, step Step, seen map[string]probe.Health) Assessment {
	g, exists := s.Groups[group]
	if !exists {
		return Assessment{Refusal: fmt.Errorf("there is no group %d", group), Keep: true}
	}
	if step.Action == safety.Promote {
		g = withServer(g, step.Addr)
	}
	v := survey{s: s, g: g.Local(step.Addr), seen: seen}
	v.inspect(ctx, g.Master) // inspect the master first, so that the replicas can reach its sampled offset
	var others []string
	for _, server := range v.g.Servers {
		if server.Addr != g.Master && (server.Addr == step.Addr || step.Replicas > 0 || step.Action == safety.Promote) {
			others = append(others, server.Addr)
		}
	}
	for end := time.Now().Add(assessTimeout); ; time.Sleep(20 * time.Millisecond) { // poll, because Redis sends no notification
		v.inspect(ctx, others...)
		if step.Optional {
			v.readFormats(ctx)
		}
		if verdict := v.check(step); !errors.Is(verdict.Refusal, safety.ErrBehind) || time.Now().After(end) || ctx.Err() != nil {
			return verdict
		}
	}
}

// withServer returns g with addr added if it is not a member yet, as when a new server replaces the master.
func withServer(g topology.Group, addr string) topology.Group {
	if indexOf(g, addr) < 0 {
		g.Servers = append(slices.Clip(g.Servers), topology.Server{Addr: addr})
	}
	return g
}

// Describe formats the assessment of a promotion: one line per copy of the data, and one for the expected loss.
func Describe(a Assessment, step Step) (lines []string) {
	for _, c := range a.Copies {
		lines = append(lines, c.String())
	}
	if len(a.Remain) == 0 {
		return lines
	}
	winner := a.Remain[0]
	for _, c := range a.Lost {
		what := "any writes that " + winner.Addr + " lacks"
		if winner.Foreign != nil || c.Foreign != nil {
			what = "all of its keys"
		} else if c.Keys > winner.Keys && winner.Keys >= 0 {
			what = fmt.Sprintf("about %d keys that %s lacks", c.Keys-winner.Keys, winner.Addr)
		}
		kept := "a copy of its data is kept before it is overwritten (CODIS.KEPT)"
		if step.Action == safety.Resync && step.Force {
			kept += ", if there is room"
		}
		lines = append(lines, fmt.Sprintf("lost from %s: %s; %s", c.Addr, what, kept))
	}
	if !step.Force && step.Action == safety.Promote {
		lines = append(lines, "a switchover loses nothing, and is refused unless "+winner.Addr+" can catch up")
	} else if !a.Keep {
		lines = append(lines, "no other server has writes that "+winner.Addr+" lacks")
	}
	return lines
}

// survey collects the input of safety.Check.
type survey struct {
	s    *topology.State
	g    topology.Group
	seen map[string]probe.Health
	// copies and formats hold the inspected servers and their RDB versions, by address.
	copies  map[string]dataCopy
	formats map[string]int
	// measured is a former master's write loss that was measured but not yet committed to the state, or nil.
	measured *topology.ForkMeasured
	// contained is set by reconciler.keep if every write in the server's AOF is also in the master's AOF.
	contained bool
}

var errNotInspected = errors.New("it was not inspected")

// inspect queries servers concurrently.
func (v *survey) inspect(ctx context.Context, addrs ...string) {
	found := make([]dataCopy, len(addrs))
	var all sync.WaitGroup
	for i, addr := range addrs {
		all.Go(func() {
			timeout := assessTimeout
			if v.seen[addr].Failures > 0 {
				timeout /= 4
			}
			ctx, cancel := context.WithTimeout(ctx, timeout)
			defer cancel()
			found[i] = inspectCopy(ctx, v.s, v.g, addr)
		})
	}
	all.Wait()
	if v.copies == nil {
		v.copies = map[string]dataCopy{}
	}
	for _, c := range found {
		v.copies[c.addr] = c
	}
}

// readFormats queries the RDB versions of the inspected servers, unless they all run the same release.
func (v *survey) readFormats(ctx context.Context) {
	releases := map[string]bool{}
	for _, c := range v.copies {
		releases[c.release] = true
	}
	v.formats = map[string]int{}
	for addr, c := range v.copies {
		if len(releases) == 1 || c.err != nil {
			continue
		}
		if conn, err := redis.Dial(ctx, redis.TargetFor(v.s, v.g.ID, addr)); err == nil {
			v.formats[addr], _ = rdb.VersionOf(ctx, conn) // 0 means unknown
			conn.Close()
		}
	}
}

func (v *survey) check(step Step) Assessment { return safety.Check(v.group(), step) }

func (v *survey) group() safety.Group {
	g := v.g
	group := safety.Group{Master: g.Master, Promoting: g.Promotion != nil, Promoted: g.Promoted, RolledBack: g.Rollback != nil}
	if g.Migrated != nil {
		group.Migrated = position.Point(*g.Migrated)
	}
	for _, server := range g.Servers {
		group.Copies = append(group.Copies, v.copyOf(server))
	}
	return group
}

func (v *survey) copyOf(server topology.Server) safety.Copy {
	g, master, recorded := v.g, v.copies[v.g.Master], v.g.Servers[indexOf(v.g, v.g.Master)]
	out := safety.Copy{Addr: server.Addr, Keys: -1, Age: -1, Followed: server.ReplID == "" || server.ReplID == recorded.ReplID, Fork: v.forkOf(server.Addr)}
	c, inspected := v.copies[server.Addr]
	if !inspected || c.foreign == nil && !c.readable() {
		if out.Err = errNotInspected; inspected {
			out.Err = c.unreadable()
		}
		if last, ok := v.seen[server.Addr].Run(server.RunID); ok && !last.At.IsZero() {
			out.Keys, out.Age = last.Keys, time.Since(last.At)
		}
		return out
	}
	out.Keys, out.Foreign, out.At, out.NotDurable = c.at.Keys, c.foreign, c.at, c.notDurable
	out.Version, out.Format = c.release, v.formats[c.addr]
	out.Diverged = c.diverged(criteria{diverged: g.Diverged}) || c.Emptied
	out.Lineage = position.Lineage{Heartbeat: c.at.Heartbeat, Exact: []position.Point{{ReplID: c.at.ReplID, Offset: c.at.Offset}, {ReplID: c.ReplID2, Offset: c.Offset2}}}
	if h := c.at.Heartbeat; h != nil && h.At != 0 {
		out.Age = max(0, time.Since(time.UnixMilli(h.At)))
	}
	sameProcess, isMaster := c.runID == server.RunID, c.Role == redis.RoleMaster
	if server.Addr == g.Master {
		if isMaster && (sameProcess || server.RunID == "") {
			out.Lineage.Current, out.Lineage.Promoted = c.ReplID, c.at.Promoted
		}
		return out
	}
	out.OwnWrites = sameProcess && isMaster && !out.Fork.Exists && c.ReplID != server.ReplID && c.ReplID2 != "" && c.Offset > c.Offset2+slack
	out.InSync = c.mirrors(master) && c.Offset >= master.Offset && !out.Diverged
	shared := c.ReplID == master.ReplID || c.ReplID == master.ReplID2 && c.Offset <= master.Offset2
	out.Resumes = shared && !c.Emptied && c.Offset+1 >= master.backlogStart
	return out
}

func (v *survey) forkOf(addr string) safety.Fork {
	f := forkOf(v.g, addr)
	if f == nil {
		return safety.Fork{}
	}
	out := safety.Fork{Exists: true, Forced: f.Forced, Incomparable: f.Forced && f.Offset == 0}
	if m := v.measured; m != nil && m.Epoch == f.Epoch && m.Lost != nil {
		out.Measured, out.Writes, out.Bytes = true, m.Lost.Writes, m.LostBytes
	}
	return out
}

// notDurable returns an error if a server's AOF is incomplete. After a full synchronization, the AOF is complete only once it has
// been rewritten.
func notDurable(addr string, info resp.Info) error {
	switch {
	case info["aof_last_write_status"] == "err" || info["aof_last_bgrewrite_status"] == "err":
		return fmt.Errorf("server %s cannot write its AOF; check its disk", addr)
	case info.Int("aof_rewrite_in_progress")+info.Int("aof_rewrite_scheduled") > 0:
		return fmt.Errorf("server %s is rewriting its AOF", addr)
	}
	return nil
}
