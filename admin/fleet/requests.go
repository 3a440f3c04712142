package fleet

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"

	"codis/admin/fleet/plan"
	"codis/admin/fleet/supervisor"
	"codis/admin/internal/operation"
	"codis/raftstore/topology"
)

var (
	errPaused = &topology.Error{Code: topology.CodeBusy, Message: "server automation is paused", Hint: "resume it with CODIS.CONFIG SET server-automation yes"}
	// ErrUnmanaged is returned when a request needs managed servers and there are none.
	ErrUnmanaged = &topology.Error{Code: topology.CodeNoServer, Message: "the cluster has no managed servers", Hint: "start nodes with --servers, then run CODIS.SCALE"}
)

// Request computes a new layout from the current view, or returns an error that rejects the request.
type Request func(View) (Change, error)

// Change is a new layout and the steps that are expected to follow.
type Change struct {
	topology.LayoutSet
	Steps []string
}

// Preview evaluates a request against fresh reports, without committing it.
func (c *Controller) Preview(ctx context.Context, r Request) (Change, error) {
	return c.evaluate(c.cfg.Survey(ctx), r)
}

func (c *Controller) evaluate(reports map[string]supervisor.Report, r Request) (Change, error) {
	v := c.View()
	if err := v.State.Admit(topology.Command{Body: topology.LayoutSet{}}); err != nil {
		return Change{}, err
	}
	v.Reports = reports
	return r(v)
}

// Submit evaluates a request and commits the result. If the layout has changed in the meantime, it evaluates the request again.
func (c *Controller) Submit(ctx context.Context, who string, r Request) (Change, error) {
	reports := c.cfg.Survey(ctx)
	for {
		change, err := c.evaluate(reports, r)
		if err != nil {
			return change, err
		}
		if err = c.commit(ctx, topology.Command{Who: who, Body: change.LayoutSet}); !errors.Is(err, &topology.Error{Code: topology.CodeStale}) {
			return change, err
		}
	}
}

func changeTo(l topology.Layout, format string, args ...any) Change {
	return Change{LayoutSet: topology.LayoutSet{Layout: l, Note: fmt.Sprintf(format, args...)}}
}

// simulate adds the expected steps to a change, and returns an error if the layout does not fit.
func (v View) simulate(change Change, at scope) (Change, error) {
	c := v.with(change.Layout).cluster()
	if at == primarySite && c.Standby != "" {
		c.Away[c.Standby] = true
	}
	steps, err := plan.Simulate(c)
	for _, step := range steps {
		if step.Action != plan.Attach {
			change.Steps = append(change.Steps, c.Describe(step))
		}
	}
	if err != nil {
		err = operation.Refuse(topology.CodeBusy, "", "%v", err)
	}
	return change, err
}

// beginTask returns the layout with a new task.
func (v View) beginTask(kind topology.TaskKind) (topology.Layout, error) {
	l := v.State.Fleet.Layout
	if !v.State.Settings.Bool("server-automation") {
		return l, errPaused
	}
	if err := v.State.CheckStart(kind.Activity()); err != nil {
		return l, err
	}
	l.Task = topology.Task{ID: v.State.Epoch, Kind: kind, State: topology.JobRunning, PriorReplicas: l.Replicas}
	return l, nil
}

// Scale is the desired size of the cluster.
type Scale struct {
	// Groups is the total number of groups, including external ones; 0 leaves the groups and slots unchanged. A nil Replicas keeps
	// the current replica count.
	Groups   int
	Replicas *int
	// Convert replaces the external groups with managed ones. Separate is as in topology.Task.
	Convert, Separate bool
}

// Scale starts a task that grows or shrinks the cluster.
func (v View) Scale(r Scale) (Change, error) {
	l, err := v.beginTask(topology.TaskScale)
	if err != nil {
		return Change{}, err
	}
	s, durability := v.State, int(v.State.Settings.Int("durability-replicas"))
	first := len(s.Fleet.Servers) == 0
	if r.Replicas != nil {
		l.Replicas = *r.Replicas
	} else if first {
		l.Replicas = max(1, durability)
	}
	if l.Replicas < durability {
		return Change{}, operation.Refuse(topology.CodeBadArg, "lower that setting first", "durability-replicas requires at least %d replicas", durability)
	}
	if first {
		databases, _ := s.Databases()
		l.Password, l.Databases, l.Task.PriorReplicas = cmp.Or(l.Password, rand.Text()), databases, l.Replicas
		config := lazyFreeing()
		maps.Copy(config, l.Config)
		l.Config = config
	}
	if l.Config["maxmemory"] == "" {
		l = configured(l, topology.SettingSet{Name: "maxmemory", Value: v.defaultMaxMemory()})
	}
	l.Task.Rebalance, l.Task.Separate = r.Groups > 0 || r.Convert, r.Separate
	if r.Convert && !first && r.Groups == 0 { // after an interrupted conversion, the default would count both the old and the new groups
		return Change{}, operation.Refuse(topology.CodeBadArg, "set it with GROUPS", "the cluster already has managed groups, so the final number of groups is required")
	}
	r.Groups = cmp.Or(r.Groups, len(s.Groups))
	if l.Task.Add, l.Task.Remove, err = chooseGroups(s, r); err != nil {
		return Change{}, err
	}
	return v.simulate(changeTo(l, "scale started: groups %d, replicas %d", r.Groups, l.Replicas), scope(len(l.Task.Add) > 0))
}

// chooseGroups returns the groups to add and to remove. It removes the empty ones first, then the newest.
func chooseGroups(s *topology.State, r Scale) (add, remove []int, err error) {
	var managed, external []int
	for _, id := range slices.Sorted(maps.Keys(s.Groups)) {
		if s.Fleet.Manages(id) {
			managed = append(managed, id)
		} else {
			external = append(external, id)
		}
	}
	wanted := r.Groups - len(external)
	if r.Convert {
		wanted, remove = r.Groups, external
	}
	switch {
	case r.Groups == 0:
		return nil, nil, operation.Refuse(topology.CodeBadArg, "for example, run CODIS.SCALE GROUPS 3 REPLICAS 1", "the number of groups is missing")
	case wanted < 0 || wanted+len(managed) == 0:
		return nil, nil, operation.Refuse(topology.CodeBadArg, "request more groups, or use CONVERT to migrate their slots to managed groups",
			"the cluster's external groups (%d) count toward the total and are not changed", len(external))
	case len(external) > 0 && s.Unassigned() > 0:
		return nil, nil, operation.Refuse(topology.CodeBusy, "assign them with CODIS.ASSIGN first", "%d slots are unassigned, and external groups may hold their keys", s.Unassigned())
	}
	slices.SortStableFunc(managed, func(a, b int) int { return min(1, slotsOf(s, b)) - min(1, slotsOf(s, a)) })
	for id := 1; len(managed)+len(add) < wanted; id++ {
		if _, exists := s.Groups[id]; !exists {
			add = append(add, id)
		}
	}
	return add, append(remove, managed[min(wanted, len(managed)):]...), nil
}

// memoryShare returns the largest per-server maxmemory that fits on every host when it runs its maximum number of servers. Half of
// the memory is left for forks, buffers and the node.
func (v View) memoryShare() (least int64) {
	capacity := map[string]int64{}
	for id, r := range v.Reports {
		capacity[machineOf(v.State.Nodes[id])] += int64(r.Capacity)
	}
	for id, r := range v.Reports {
		if r.Capacity > 0 {
			share := r.Memory / 2 / capacity[machineOf(v.State.Nodes[id])]
			least = min(share, cmp.Or(least, share))
		}
	}
	return least
}

// lazyFreeing returns the settings that make a server free values in the background, so that deleting a large key blocks no clients. They
// are stored when a cluster gets its first managed servers. As defaults, they would also change the servers of an upgraded cluster.
func lazyFreeing() map[string]string {
	return map[string]string{"lazyfree-lazy-eviction": "yes", "lazyfree-lazy-expire": "yes", "lazyfree-lazy-user-del": "yes"}
}

// defaultMaxMemory returns memoryShare as the value of a setting.
func (v View) defaultMaxMemory() string { return fmt.Sprintf("%dmb", max(1, v.memoryShare()>>20)) }

// machineOf returns a name that is equal for nodes on the same machine, which share its memory.
func machineOf(n topology.Node) string {
	if host := hostOf(n.Addr); !net.ParseIP(host).IsLoopback() {
		return host
	}
	return "localhost"
}

// Restart starts a rolling restart with each node's current executable.
func (v View) Restart() (Change, error) {
	l, err := v.beginTask(topology.TaskRestart)
	if err != nil {
		return Change{}, err
	}
	members := v.members()
	if len(members) == 0 {
		return Change{}, ErrUnmanaged
	}
	for _, m := range members {
		r, up := v.Reports[m.Node]
		switch status := v.Status(m); {
		case !up || r.Problem != "":
			return Change{}, operation.Refuse(operation.CodeServer, "a rolling restart needs every node that has servers: restore or remove it", "node %s cannot restart its servers: %s", m.Node, cmp.Or(r.Problem, "it is unreachable"))
		case !r.Release.Reads(status.Release):
			return Change{}, operation.Refuse(operation.CodeServer, "install that version or a newer one",
				"the executable of node %s is %s, which cannot read the data of server %s (%s)", m.Node, r.Release, m.Addr, status.Release)
		case status.Error != "":
			return Change{}, operation.Refuse(operation.CodeServer, "", "server %s must be up first: %s", m.Addr, status.Error)
		}
		l.Task.Pending = append(l.Task.Pending, m.ID)
	}
	for _, m := range members {
		for node, other := range v.Reports {
			if own := v.Reports[m.Node].Release; other.Release != "" && !own.Reads(other.Release) {
				return Change{}, operation.Refuse(operation.CodeServer, "install the same version on all nodes",
					"the executable of node %s is %s, which cannot replicate from %s on node %s", m.Node, own, other.Release, node)
			}
		}
	}
	return v.simulate(changeTo(l, "restart of %d servers started", len(members)), everySite)
}

func (v View) members() []topology.ManagedServer {
	return slices.DeleteFunc(slices.Clone(v.State.Fleet.Servers), func(m topology.ManagedServer) bool { return m.Phase != topology.ServerMember })
}

// Cancel cancels the running task. Completed steps are not undone, but the previous number of replicas applies again.
func (v View) Cancel() (Change, error) {
	l := v.State.Fleet.Layout
	if !l.Task.Running() {
		return Change{}, operation.Refuse(topology.CodeNoJob, "", "no scale or restart is in progress")
	}
	l.Replicas, l.Task = l.Task.PriorReplicas, l.Task.Ended(topology.JobCancelled, "")
	return changeTo(l, "%s cancelled", l.Task.Kind), nil
}

// Drain names a node to move masters, or all servers, away from.
type Drain struct {
	Node string
	// Force accepts a drain that cannot finish for lack of room.
	All, Force bool
}

// Drain starts draining a node. Unlike a new task, a drain may start while a task is running.
func (v View) Drain(r Drain) (Change, error) {
	if !v.State.Settings.Bool("server-automation") {
		return Change{}, errPaused
	}
	if !slices.Contains(v.Machines(), r.Node) {
		return Change{}, operation.Refuse(topology.CodeNoServer, "move external masters with CODIS.GROUP PROMOTE", "node %s runs no managed servers", r.Node)
	}
	l := v.State.Fleet.Layout
	drain := topology.Drain{All: r.All || l.Drains[r.Node].All, Process: v.Reports[r.Node].Process}
	l.Drains = map[string]topology.Drain{}
	maps.Copy(l.Drains, v.State.Fleet.Drains)
	l.Drains[r.Node] = drain
	change, err := v.simulate(changeTo(l, "draining node %s", r.Node), scope(v.siteOfNode(r.Node) != v.State.Sites.Primary))
	if err != nil && !r.Force {
		return change, fmt.Errorf("%w; FORCE moves as much as fits", err)
	}
	before := v.cluster()
	after, _ := plan.Outcome(v.with(l).cluster())
	for _, g := range after.Groups {
		was := before.Groups[slices.IndexFunc(before.Groups, func(o plan.Group) bool { return o.ID == g.ID })]
		if at := slices.IndexFunc(g.Servers, func(s plan.Server) bool { return s.ID == g.Master }); at >= 0 && g.Master != was.Master && !r.Force {
			if left := g.Strands(&g.Servers[at]); left != nil {
				return change, operation.Refuse(topology.CodeBusy, "install the newer version there first, or add a node with the older one; FORCE drains it anyway",
					"group %d would get a master whose data the Redis version of node %s cannot load", g.ID, after.Machines[left.Machine].ID)
			}
		}
	}
	return change, nil
}

// Undrain cancels a node's drain.
func (v View) Undrain(node string) (Change, error) {
	if _, drained := v.State.Fleet.Drains[node]; !drained {
		return changeTo(v.State.Fleet.Layout, ""), nil
	}
	return changeTo(undrained(v.State.Fleet.Layout, node), "node %s is no longer drained", node), nil
}

// Recreate starts a task that gives a permanently lost group a new, empty master, so that its slots are served again.
func (v View) Recreate(group int) (Change, error) {
	l, err := v.beginTask(topology.TaskRecreate)
	l.Task.Add = []int{group}
	return changeTo(l, "group %d: recreating it without its data", group), cmp.Or(err, v.checkLost(group))
}

// checkLost returns an error if any server of the group could still return.
func (v View) checkLost(group int) error {
	if !v.State.Fleet.Manages(group) {
		return operation.Refuse(topology.CodeNoGroup, "CODIS.SERVERS lists them", "group %d has no managed servers", group)
	}
	for _, server := range v.State.Groups[group].Servers {
		hint, lost := "if it is permanently lost, first remove its node or move its directory away", false
		for _, m := range v.State.Fleet.Servers {
			if m.Addr != server.Addr {
				continue
			}
			claimed := slices.ContainsFunc(v.Machines(), func(node string) bool { return v.Reports[node].Claims[m.ID] != "" })
			if lost = v.orphaned(m) && !claimed; v.State.Fleet.Awaits(m.Node) {
				hint = fmt.Sprintf("reset and start node %s; if it is permanently lost, first run CODIS.NODE REMOVE %s", m.Node, m.Node)
			}
		}
		if h := v.Health[server.Addr]; !lost || h.Failures == 0 {
			return operation.Refuse(topology.CodeBusy, hint, "server %s may still have the data of group %d", server.Addr, group)
		}
	}
	return nil
}
