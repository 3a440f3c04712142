package fleet

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"codis/admin/internal/operation"
	"codis/raftstore/period"
	"codis/raftstore/topology"
	"codis/router/bytesize"
)

// applyTimeout is how long SetConfig waits for servers to confirm a setting.
const applyTimeout = 20 * time.Second

// ConfigChange is a setting for all managed servers.
type ConfigChange struct {
	topology.SettingSet
	// Force accepts a maxmemory below a server's current usage.
	Force bool
	Who   string
}

// SetConfig tries a setting on one replica, commits it, and waits for the other servers. It returns notes for the operator.
// If it fails or is interrupted before the commit, the leader ends the trial and the replica reverts.
func (c *Controller) SetConfig(ctx context.Context, r ConfigChange) (notes []string, err error) {
	if !c.trial.TryLock() {
		return nil, operation.Refuse(topology.CodeBusy, "try again", "another server setting is being changed")
	}
	defer c.trial.Unlock()
	trial, err := c.Submit(ctx, r.Who, func(v View) (Change, error) { return v.beginTrial(r) })
	if err != nil {
		return nil, err
	}
	if m, found := c.cfg.Store.State().Fleet.Server(trial.Layout.Trial.Server); found {
		if problems := c.awaitConfig(ctx, []topology.ManagedServer{m}); problems != nil {
			return nil, operation.Refuse(operation.CodeServer, "", "the setting was not changed: %s", problems[0])
		}
		notes = append(notes, fmt.Sprintf("tested on server %s first", m.Addr))
	}
	if _, err = c.Submit(ctx, r.Who, func(v View) (Change, error) {
		return changeTo(configured(v.State.Fleet.Layout, r.SettingSet), "server setting %s set to %s", r.Name, r.Value), nil
	}); err != nil {
		return nil, err
	}
	v := c.View()
	for _, problem := range slices.Concat(c.awaitConfig(ctx, v.members()), v.overcommitted()) {
		notes = append(notes, "warning: "+problem)
	}
	return notes, nil
}

func configured(l topology.Layout, s topology.SettingSet) topology.Layout {
	config := map[string]string{}
	maps.Copy(config, l.Config)
	config[s.Name] = s.Value
	l.Config, l.Trial = config, topology.ConfigTrial{}
	return l
}

func (v View) beginTrial(r ConfigChange) (Change, error) {
	if err := topology.CheckServerSetting(r.Name, r.Value); err != nil {
		return Change{}, err
	}
	l := v.State.Fleet.Layout
	l.Trial = topology.ConfigTrial{}
	limit, _ := topology.ParseBytes(r.Value)
	for _, m := range v.members() {
		// Replicas ignore maxmemory, so the trial on a replica would not reveal a limit below current usage.
		if used := v.Health[m.Addr].Counted; r.Name == "maxmemory" && limit > 0 && limit < used && !r.Force {
			return Change{}, operation.Refuse(operation.CodeServer, "FORCE sets it anyway", "server %s uses %s, so it would evict keys or reject writes", m.Addr, bytesize.Format(used))
		}
		if v.Status(m).RunID != "" && (l.Trial.Server == "" || v.inSync(m)) {
			l.Trial = topology.ConfigTrial{Server: m.ID, Name: r.Name, Value: r.Value}
		}
	}
	return changeTo(l, ""), nil
}

// awaitConfig waits until the running servers have applied the current settings, and describes those that have not.
func (c *Controller) awaitConfig(ctx context.Context, servers []topology.ManagedServer) []string {
	ctx, cancel := context.WithTimeout(ctx, applyTimeout)
	defer cancel()
	for revision := c.cfg.Store.State().Fleet.Revision; ; {
		var problems []string
		v, pending := c.View(), false
		for _, m := range servers {
			if status := v.Status(m); status.Revision < revision {
				pending = pending || v.Health[m.Addr].State.Alive()
				problems = append(problems, fmt.Sprintf("server %s has not applied it, because it or node %s does not respond", m.Addr, m.Node))
			} else if status.Rejected != "" {
				problems = append(problems, fmt.Sprintf("server %s: %s", m.Addr, status.Rejected))
			}
		}
		if !pending {
			return problems
		}
		if period.Sleep(ctx, busyInterval) != nil { // poll, because a new node report triggers no notification
			return problems
		}
	}
}
