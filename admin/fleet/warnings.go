package fleet

import (
	"cmp"
	"fmt"
	"strings"

	"codis/admin/internal/warning"
	"codis/raftstore/topology"
	"codis/router/bytesize"
)

// Warnings returns what needs an operator. Only the leader has any.
func (c *Controller) Warnings() (list []warning.Warning) {
	if !c.cfg.Store.IsLeader() {
		return nil
	}
	add := func(level warning.Level, code, format string, args ...any) {
		list = append(list, warning.Warning{Level: level, Code: code, Text: fmt.Sprintf(format, args...)})
	}
	v := c.View()
	for _, text := range c.Progress().Blocked {
		if v.State.Settings.Bool("server-automation") {
			add(warning.LevelDegraded, "automation-blocked", "%s", text)
		} else {
			add(warning.LevelNotice, "automation-paused", "%s", text)
		}
	}
	if t := v.State.Fleet.Task; t.State == topology.JobFailed {
		add(warning.LevelNotice, "task-failed", "the last %s failed (%s); fix the cause and repeat it", t.Kind, t.Reason)
	}
	for _, id := range v.Machines() {
		r := v.Reports[id]
		if r.Problem != "" {
			add(warning.LevelDegraded, "supervisor", "node %s cannot start servers: %s", id, r.Problem)
		}
		if len(r.Leftovers) > 0 {
			add(warning.LevelNotice, "leftover-data", "node %s has kept the data of former servers in servers/%s; delete it once you no longer need it", id, strings.Join(r.Leftovers, ", servers/"))
		}
	}
	for _, m := range v.members() {
		if problem := cmp.Or(v.Status(m).Error, v.Status(m).Rejected); problem != "" && problem != v.Reports[m.Node].Problem {
			add(warning.LevelDegraded, "server-failed", "server %s on node %s: %s", m.Addr, m.Node, problem)
		}
		if v.State.Groups[m.Group].Master == m.Addr && v.orphaned(m) && v.checkLost(m.Group) == nil {
			add(warning.LevelCritical, "group-lost", "all servers of group %d have lost their data; restore their directories, or continue without the data with CODIS.SERVER RECREATE %d FORCE", m.Group, m.Group)
		}
	}
	for _, text := range v.overcommitted() {
		add(warning.LevelNotice, "memory-overcommitted", "%s", text)
	}
	return list
}

// overcommitted describes the nodes whose servers may together use more memory than there is.
func (v View) overcommitted() (list []string) {
	limit, _ := topology.ParseBytes(v.State.Fleet.Config["maxmemory"])
	for _, id := range v.Machines() {
		if r := v.Reports[id]; limit*int64(len(r.Servers)) > r.Memory {
			list = append(list, fmt.Sprintf("the servers of node %s may use %s, but it has %s of memory; lower maxmemory or add nodes",
				id, bytesize.Format(limit*int64(len(r.Servers))), bytesize.Format(r.Memory)))
		}
	}
	return list
}
