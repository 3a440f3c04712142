package fleet

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"codis/admin/fleet/supervisor"
	"codis/admin/internal/warning"
	"codis/raftstore/topology"
	"codis/router/bytesize"
)

// Warnings returns the problems that need an operator. It returns nil on followers.
func (c *Controller) Warnings() (list []warning.Warning) {
	if !c.cfg.Store.IsLeader() {
		return nil
	}
	v := c.View()
	problems := v.automationProblems(c.Progress().Blocked)
	for _, id := range v.Machines() {
		problems = append(problems, v.nodeProblems(id)...)
	}
	problems = append(problems, v.hostProblems()...)
	for _, m := range v.members() {
		problems = append(problems, v.serverProblems(m)...)
	}
	for _, p := range problems {
		list = append(list, p.Warning())
	}
	return list
}

func (v View) automationProblems(blocked []string) (list []warning.Problem) {
	if v.State.Settings.Bool("server-automation") {
		for _, text := range blocked {
			list = append(list, warning.Problem{Level: warning.LevelDegraded, Code: "automation-blocked", Subject: warning.Cluster(),
				Cause: text, Remedy: warning.Advise("the automation continues once that is resolved")})
		}
	} else if v.State.Fleet.Revision != 0 {
		list = append(list, warning.Problem{Level: warning.LevelNotice, Code: "automation-paused", Subject: warning.Cluster(), Cause: errPaused.Message,
			Remedy: warning.Advise("failed servers are not replaced").Or("if your maintenance is finished", warning.Cmd("CODIS.CONFIG", "SET", "server-automation", "yes"))})
	}
	if t := v.State.Fleet.Task; t.State == topology.JobFailed {
		list = append(list, warning.Problem{Level: warning.LevelNotice, Code: "task-failed", Subject: warning.Cluster(),
			Cause: fmt.Sprintf("the last %s failed (%s)", t.Kind, t.Reason), Remedy: warning.Advise("fix the cause and repeat it")})
	}
	return list
}

func (v View) nodeProblems(id string) (list []warning.Problem) {
	r := v.Reports[id]
	if r.Problem != "" {
		list = append(list, warning.Problem{Level: warning.LevelDegraded, Code: "supervisor", Subject: warning.Node(id),
			Cause: fmt.Sprintf("node %s cannot start servers: %s", id, r.Problem), Remedy: warning.Advise("fix that on its machine, and the node retries automatically")})
	}
	if len(r.Leftovers) > 0 {
		list = append(list, warning.Problem{Level: warning.LevelNotice, Code: "leftover-data", Subject: warning.Node(id),
			Cause:  fmt.Sprintf("node %s has kept the data of former servers in servers/%s", id, strings.Join(r.Leftovers, ", servers/")),
			Remedy: warning.Advise("it may have keys that no other server has; codis kept lists these copies")})
	}
	if cause := v.overcommitment(id); cause != "" {
		size := v.defaultMaxMemory()
		list = append(list, warning.Problem{Level: warning.LevelNotice, Code: "memory-overcommitted", Subject: warning.Node(id),
			Cause: cause,
			Remedy: warning.Advise("lower maxmemory or add nodes").
				Or("if each group's data fits in "+size, warning.Cmd("CODIS.SERVER.CONFIG", "SET", "maxmemory", size))})
	}
	return list
}

// hostProblems returns one notice for each finding, since machines are usually set up alike.
func (v View) hostProblems() (list []warning.Problem) {
	var findings []supervisor.Finding
	nodes := map[supervisor.Finding][]string{}
	for _, id := range v.Machines() {
		for _, f := range v.Reports[id].Findings {
			if nodes[f] = append(nodes[f], id); len(nodes[f]) == 1 {
				findings = append(findings, f)
			}
		}
	}
	for _, f := range findings {
		list = append(list, warning.Problem{Level: warning.LevelNotice, Code: "host-setting", Subject: warning.Node(nodes[f][0]),
			Cause: fmt.Sprintf("on the host of node %s, %s", strings.Join(nodes[f], ", "), f.Cause), Remedy: warning.Advise("%s; a node checks its host when it starts", f.Fix)})
	}
	return list
}

func (v View) serverProblems(m topology.ManagedServer) (list []warning.Problem) {
	if problem := cmp.Or(v.Status(m).Error, v.Status(m).Rejected); problem != "" && problem != v.Reports[m.Node].Problem {
		remedy := warning.Advise("its node retries automatically; if this persists, see the log in servers/%s on that machine", m.ID)
		if v.Status(m).Lost {
			remedy = warning.Advise("check that the machine's disks are mounted; if the data is gone, the leader replaces the server once its group has a master")
		}
		list = append(list, warning.Problem{Level: warning.LevelDegraded, Code: "server-failed", Subject: warning.Server(m.Addr), Group: m.Group,
			Cause: fmt.Sprintf("server %s on node %s: %s", m.Addr, m.Node, problem), Remedy: remedy})
	}
	if _, checked := v.Reports[m.Node].Servers[m.ID]; checked && v.runsElsewhere(m) && v.Health[m.Addr].State.Alive() {
		list = append(list, warning.Problem{Level: warning.LevelDegraded, Code: "node-cloned", Subject: warning.Node(m.Node), Group: m.Group,
			Cause:  fmt.Sprintf("node %s runs on %s with a copy of its directory, while its server %s still responds", m.Node, v.Reports[m.Node].Host, m.Addr),
			Remedy: warning.Advise("stop the copy before that server stops, and start the original node")})
	}
	if v.State.Groups[m.Group].Master == m.Addr && v.orphaned(m) && v.checkLost(m.Group) == nil {
		commands := []warning.Command{warning.Cmd("CODIS.SERVER", "RECREATE", m.Group, "FORCE")}
		if task := v.State.Fleet.Task; task.Running() && task.Kind != topology.TaskRecreate { // it would wait for this group forever
			commands = slices.Insert(commands, 0, warning.Cmd("CODIS.SERVER", "CANCEL"))
		}
		list = append(list, warning.Problem{Level: warning.LevelCritical, Code: "group-lost", Subject: warning.Group(m.Group), Group: m.Group,
			Cause: fmt.Sprintf("all servers of group %d have lost their data", m.Group),
			Remedy: warning.Advise("restore their directories").
				Or("if no copy exists and you accept losing every key of the group", commands...)})
	}
	return list
}

// overcommitted describes the nodes whose servers' combined maxmemory exceeds the machine's memory.
func (v View) overcommitted() (list []string) {
	for _, id := range v.Machines() {
		if cause := v.overcommitment(id); cause != "" {
			list = append(list, cause+"; lower maxmemory or add nodes")
		}
	}
	return list
}

func (v View) overcommitment(node string) string {
	limit, _ := topology.ParseBytes(v.State.Fleet.Config["maxmemory"])
	r := v.Reports[node]
	if total := limit * int64(len(r.Servers)); total > r.Memory {
		return fmt.Sprintf("the servers of node %s may use %s, but it has %s of memory", node, bytesize.Format(total), bytesize.Format(r.Memory))
	}
	return ""
}
