package fleet

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"codis/admin/fleet/plan"
	"codis/admin/internal/operation"
	"codis/raftstore/topology"
)

// away returns the sites, other than the primary, that have nodes of which none reports. That is usually a broken link, so their
// servers are neither replaced nor waited for.
func (v View) away() map[string]bool {
	away := map[string]bool{}
	if v.State.Sites.Primary == "" {
		return away
	}
	for _, id := range slices.AppendSeq(v.Machines(), maps.Keys(v.State.Nodes)) {
		if site := v.siteOfNode(id); !v.removed(id) && site != v.State.Sites.Primary {
			away[site] = true
		}
	}
	for id := range v.Reports {
		delete(away, v.State.Nodes[id].Site)
	}
	return away
}

// standby returns the standby site, unless it has no nodes to run servers on.
func (v View) standby() string {
	if site := v.State.Sites.Standby; len(v.State.NodesAt(site)) > 0 {
		return site
	}
	return ""
}

// siteOfNode also covers a node that is no longer a member, through its servers.
func (v View) siteOfNode(id string) string {
	site := v.State.SiteOf(id)
	for _, m := range v.State.Fleet.Servers {
		if site == "" && m.Node == id {
			site = recordOf(v.State.Groups[m.Group], m.Addr).Site
		}
	}
	return cmp.Or(site, v.State.Sites.Primary)
}

func (v View) siteOf(m topology.ManagedServer) string {
	return cmp.Or(recordOf(v.State.Groups[m.Group], m.Addr).Site, v.State.SiteOf(m.Node), v.State.Sites.Primary)
}

// scope selects the sites at which a change must fit.
type scope bool

const (
	everySite scope = true
	// primarySite is for a change that needs nothing from the standby, so that a shortage there does not block it.
	primarySite scope = false
)

// standbyGrace is how long a task that is complete at the primary site waits for the standby, whose work then continues without it.
const standbyGrace = 30 * time.Second

// failsTask reports whether a failure at a site ends the running task. Only a rolling restart depends on the standby.
func (v View) failsTask(site string) bool {
	task := v.State.Fleet.Task
	return task.Running() && (site == v.State.Sites.Primary || task.Kind == topology.TaskRestart)
}

// outlastsStandby reports whether the primary site has had nothing to do for standbyGrace. It is called in every round.
func (t *term) outlastsStandby(v View, c plan.Cluster, steps []task, now time.Time) bool {
	if running := v.State.Fleet.Task; c.Primary == "" || !running.Running() && !v.State.Fleet.Spread || running.Running() && running.Kind == topology.TaskRestart ||
		!c.ConvergedAtPrimary() || slices.ContainsFunc(steps, func(id task) bool { return c.SiteOf(id.Step) == c.Primary }) {
		t.primaryIdle = time.Time{}
		return false
	}
	t.primaryIdle = cmp.Or(t.primaryIdle, now)
	return now.Sub(t.primaryIdle) > standbyGrace && !slices.ContainsFunc(c.Groups, func(g plan.Group) bool { return g.Busy })
}

// WithSites returns the steps that would follow if the sites had the given roles, or an error if the servers would not fit.
func WithSites(primary, standby string) Request {
	return func(v View) (Change, error) {
		swap := standby == v.State.Sites.Primary // possible without the other site, so that an interrupted promotion can be undone
		v = v.with(v.State.Fleet.Layout)
		v.State.Sites.Primary, v.State.Sites.Standby = primary, standby
		if v.away()[standby] && !swap {
			return Change{}, operation.Refuse(topology.CodeBusy, "start its nodes with --servers", "no reachable node of site %s can run servers", standby)
		}
		return v.simulate(changeTo(v.State.Fleet.Layout, ""), everySite)
	}
}
