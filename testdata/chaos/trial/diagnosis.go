package trial

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"codis/router/resp"
)

const (
	// sceneLimit bounds the time to collect a scene, and askLimit each question for it.
	sceneLimit = 30 * time.Second
	askLimit   = 2 * time.Second
	// sceneHistory is how many of the last changes are shown. As many changes of groups are
	// shown too, since changes of jobs may be more frequent.
	sceneHistory = 10
)

// stuck records a violation of a cluster that does not come to rest. It adds what an
// operator would look at, since the log may be all that is left to find the cause.
func (t *trial) stuck(format string, args ...any) {
	t.rec.found(Wrong, t.scene(context.Background()), format, args...)
}

// scene returns the leader's view of the cluster, and each server's view of itself.
func (t *trial) scene(ctx context.Context) []string {
	ctx, cancel := context.WithTimeout(ctx, sceneLimit)
	defer cancel()
	leader := t.site.leader(ctx)
	if leader == nil {
		leader = t.site.nodes[0]
	}
	ask := func(m *member, read func(resp.Reply) []string, cmd ...string) []string {
		ctx, cancel := context.WithTimeout(ctx, askLimit)
		defer cancel()
		reply, err := t.site.ask(ctx, m, cmd...)
		if err != nil {
			return []string{fmt.Sprintf("%s: %s: %v", m.name, strings.Join(cmd, " "), err)}
		}
		return read(reply)
	}
	lines := ask(leader, func(r resp.Reply) []string { return warningLines(leader.name, r.Text()) }, "CODIS.INFO")
	lines = append(lines, ask(leader, groupLines, "CODIS.GROUPS")...)
	for _, g := range t.site.groups {
		for _, m := range g.servers {
			lines = append(lines, ask(m, func(r resp.Reply) []string { return []string{ownLine(m.name, resp.ParseInfo(r.Text()))} }, "INFO", "replication")...)
		}
	}
	lines = append(lines, ask(leader, t.historyLines, "CODIS.HISTORY", fmt.Sprint(20*sceneHistory))...)
	names := t.site.names()
	for i, line := range lines {
		lines[i] = clip(names.Replace(line))
	}
	return lines
}

// names returns a replacer of the members' addresses by their names.
func (s *site) names() *strings.Replacer {
	var pairs []string
	for _, g := range s.groups {
		for _, m := range g.servers {
			pairs = append(pairs, m.seen, m.name, m.addr, m.name)
		}
	}
	for _, n := range s.nodes {
		pairs = append(pairs, n.addr, n.name)
	}
	return strings.NewReplacer(pairs...)
}

// warningLines returns the health, the leader and the warnings of CODIS.INFO.
func warningLines(node, info string) []string {
	lines := []string{"CODIS.INFO of " + node}
	for line := range strings.SplitSeq(info, "\r\n") {
		name, text, _ := strings.Cut(line, ":")
		if strings.HasPrefix(name, "codis_warning_") || name == "codis_health" || name == "codis_leader_id" {
			lines = append(lines, "  "+strings.TrimPrefix(name, "codis_")+": "+text)
		}
	}
	return lines
}

// groupLines returns the reply to CODIS.GROUPS, with a line for each group and each
// server.
func groupLines(reply resp.Reply) []string {
	lines := []string{"CODIS.GROUPS"}
	for _, row := range reply.Array {
		f := fieldsOf(row)
		lines = append(lines, fmt.Sprintf("  group %s, epoch %s: master %s, promotion [%s], would fail over: %s", f["id"], f["epoch"], f["master"], f["turn"], f["failover"]))
		for i := 0; i+1 < len(row.Array); i += 2 {
			if row.Array[i].Text() != "servers" {
				continue
			}
			for _, server := range row.Array[i+1].Array {
				s := fieldsOf(server)
				lines = append(lines, fmt.Sprintf("    %s: %s, %s, link %s, lag %s, offset %s, keys %s, recorded replid %s, run %s",
					s["addr"], s["role"], s["state"], s["link"], s["lag-bytes"], s["offset"], s["keys"], brief(s["replid"]), brief(s["run-id"])))
			}
		}
	}
	return lines
}

// ownLine returns what a server reports about its replication.
func ownLine(name string, f map[string]string) string {
	role := f["role"]
	if role == "slave" {
		role = fmt.Sprintf("replica of %s:%s, link %s (for %ss), syncing %s", f["master_host"], f["master_port"], f["master_link_status"],
			cmp.Or(f["master_link_down_since_seconds"], "-"), f["master_sync_in_progress"])
	} else {
		role += fmt.Sprintf(" of %s", f["connected_slaves"])
	}
	return fmt.Sprintf("%s says: %s; replid %s, replid2 %s up to %s, offset %s", name, role, brief(f["master_replid"]), brief(f["master_replid2"]), f["second_repl_offset"], f["master_repl_offset"])
}

// historyLines returns rows of CODIS.HISTORY, newest first, with the times of the trial.
func (t *trial) historyLines(reply resp.Reply) []string {
	lines := []string{"CODIS.HISTORY"}
	ofGroups := 0
	for i, row := range reply.Array { // epoch at who what
		about := strings.HasPrefix(row.Array[3].Text(), "group ")
		if about {
			ofGroups++
		}
		if i < sceneHistory || about && ofGroups <= sceneHistory {
			lines = append(lines, fmt.Sprintf("  %s  %d %s: %s", stamp(t.rec.sinceBegin(row.Array[1].Int)), row.Array[0].Int, row.Array[2].Text(), row.Array[3].Text()))
		}
	}
	return lines
}

// brief shortens an ID so that it still differs from others.
func brief(id string) string { return id[:min(len(id), 8)] }
