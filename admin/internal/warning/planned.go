package warning

import (
	"slices"
	"time"

	"codis/migrate/probe"
	"codis/raftstore/topology"
)

const (
	// settleTime is how long replicas may take to reconnect after a planned step, and probes to observe that.
	settleTime = 10 * time.Second
	// initialSyncTime is how long the first full sync of a managed replica counts as planned.
	initialSyncTime = time.Hour
)

// plannedWork names the operation that explains why a replica is not in sync; empty if there is none.
func (c *collector) plannedWork(g topology.Group, h probe.Health) string {
	task := c.State.Fleet.Task
	reconnecting := h.State == probe.StateUp || h.State == probe.StateSyncing || h.State == probe.StateLoading
	if reconnecting && c.switchingOver(g) {
		return "a switchover"
	}
	m, managed := managedServer(c.State, h.Addr)
	if !managed || c.outages[Server(h.Addr)] != "" {
		return ""
	}
	// The leader records a new replica's run ID once it is in sync.
	added := slices.ContainsFunc(g.Servers, func(s topology.Server) bool { return s.Addr == h.Addr && s.RunID == "" })
	age := c.Now.Sub(h.Began)
	switch {
	case task.Restarting == m.ID && (reconnecting || h.State == probe.StateDown):
		return "a rolling restart"
	case added && reconnecting && (age < settleTime || h.Copying && age < initialSyncTime):
		return "the initial sync of a new server"
	case c.Status.LeaderID != c.Status.ID && c.Status.LeaderID != "" && c.layoutChanging():
		// The leader may see a step finish before this node's next probe does. If there is a real problem, Merge adds the leader's
		// warning.
		return "server maintenance"
	}
	return ""
}

func (c *collector) switchingOver(g topology.Group) bool {
	if g.Promotion != nil {
		return g.Promotion.Kind == topology.PromotionSwitchover
	}
	return g.Origin != nil && g.Origin.Quiet && c.recent(g.Origin.At)
}

// promoting reports whether a master's probed role is unreliable, because a promotion is in progress or ended after the probe.
func (c *collector) promoting(g topology.Group, h probe.Health) bool {
	const clockSkew = time.Second
	return g.Promotion != nil || g.Origin != nil && c.recent(g.Origin.At) && h.At.Before(time.UnixMilli(g.Origin.At).Add(clockSkew))
}

// layoutChanging reports whether a scale, restart or drain is in progress or has just ended.
func (c *collector) layoutChanging() bool {
	f := c.State.Fleet
	return f.Task.Running() || len(f.Drains) > 0 ||
		slices.ContainsFunc(c.State.History, func(change topology.Change) bool { return change.Epoch == f.Revision && c.recent(change.At) })
}

// recent reports whether a time from the leader's clock, in Unix milliseconds, is within settleTime.
func (c *collector) recent(at int64) bool { return c.Now.Sub(time.UnixMilli(at)).Abs() < settleTime }
