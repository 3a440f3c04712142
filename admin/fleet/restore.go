package fleet

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"maps"
	"slices"
	"time"

	"codis/admin/fleet/plan"
	"codis/admin/internal/operation"
	"codis/raftstore/topology"
)

// Restore describes the servers that a backup needs.
type Restore struct {
	// Groups lists the IDs of the groups to create.
	Groups              []int
	Replicas, Databases int
	// Config holds the backup's server settings. Those that are set in this cluster take precedence.
	Config map[string]string
}

// Restore starts a task that runs empty servers outside any group, for `codis restore` to load. It replaces an unfinished restore.
func (v View) Restore(r Restore) (Change, error) {
	if v.State.Fleet.Task.Restoring() {
		l := v.State.Fleet.Layout
		l.Task = topology.Task{}
		v = v.with(l)
	}
	l, err := v.beginTask(topology.TaskRestore)
	if err != nil {
		return Change{}, err
	}
	l.Password = cmp.Or(l.Password, rand.Text())
	l.Replicas, l.Task.PriorReplicas, l.Databases = r.Replicas, r.Replicas, r.Databases
	l.Task.Add, l.Task.Config = r.Groups, lazyFreeing()
	l.Task.Config["maxmemory"] = v.defaultMaxMemory()
	maps.Copy(l.Task.Config, r.Config)

	empty := v.with(l)
	empty.State.Fleet.Servers = nil // those of an earlier attempt are removed first
	c := empty.cluster()
	c.SpreadServers, c.Standby = true, "" // the standby's replicas are added afterwards
	if c, err = plan.Outcome(c); err != nil {
		return Change{}, operation.Refuse(topology.CodeBusy, "or choose another layout with --groups and --replicas", "%v", err)
	}
	for _, g := range c.Groups {
		var places []topology.Place
		for _, s := range g.Servers {
			at := len(places)
			if s.ID == g.Master {
				at = 0
			}
			places = slices.Insert(places, at, topology.Place{Group: g.ID, Node: c.Machines[s.Machine].ID})
		}
		l.Task.Places = append(l.Task.Places, places...)
	}
	return changeTo(l, "restore started: groups %d, replicas %d", len(r.Groups), r.Replicas), nil
}

// RestoreServer returns the server that the running restore has at a place.
func RestoreServer(s *topology.State, p topology.Place) (topology.ManagedServer, bool) {
	for _, m := range s.Fleet.Servers {
		if m.Phase == topology.ServerNew && m.Group == p.Group && m.Node == p.Node {
			return m, true
		}
	}
	return topology.ManagedServer{}, false
}

// restore creates the missing servers of a restore, and describes what it waits for. It replaces none, because the command would
// not load the replacement.
func (t *term) restore(ctx context.Context, v View) (activity []string) {
	f := v.State.Fleet
	for _, p := range f.Task.Places {
		m, created := RestoreServer(v.State, p)
		_, up := v.Reports[p.Node]
		switch {
		case v.removed(p.Node) || !created && !up:
			return []string{updating(t.endTask(ctx, f.Layout, topology.JobFailed, fmt.Sprintf("node %s is unreachable or was removed", p.Node)))}
		case created && v.Condition(m) == plan.Started:
		case created:
			activity = append(activity, fmt.Sprintf("group %d: the server on node %s is starting", p.Group, p.Node))
		case slices.ContainsFunc(f.Servers, func(m topology.ManagedServer) bool { return m.Node == p.Node && !m.Active() }):
			activity = append(activity, fmt.Sprintf("group %d: node %s is stopping a server", p.Group, p.Node))
		default:
			activity = append(activity, updating(t.create(ctx, v, topology.ManagedServer{Node: p.Node, Group: p.Group})))
		}
	}
	if activity == nil {
		return []string{"waiting for codis restore to load the servers"}
	}
	return slices.Compact(activity)
}

// RestoreLease is how long a restore counts as attended after its command has last asked for its status.
const RestoreLease = 3 * time.Second

// AttendRestore records that the command of the running restore is alive.
func (c *Controller) AttendRestore() { c.attended.Store(new(time.Now())) }

// RestoreAttended reports whether the command of the running restore was alive within RestoreLease.
func (c *Controller) RestoreAttended() bool {
	return time.Since(*cmp.Or(c.attended.Load(), &time.Time{})) < RestoreLease
}
