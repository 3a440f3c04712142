package trial

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"codis/router/resp"
	"codis/testdata/lab"
)

const (
	// diagnosisTimeout bounds the whole diagnosis, and queryTimeout each query in it.
	diagnosisTimeout = 30 * time.Second
	queryTimeout     = 2 * time.Second
	// historyRows is the number of recent history entries shown. The same number of group entries is shown too, because job entries
	// may crowd them out.
	historyRows = 10
)

// stuck records that the cluster failed to settle. It attaches a diagnosis, because the log may be the only evidence left.
func (t *trial) stuck(format string, args ...any) {
	t.rec.found(Wrong, t.diagnose(context.Background()), format, args...)
}

// diagnose returns the leader's view of the cluster and each server's replication state.
func (t *trial) diagnose(ctx context.Context) []string {
	ctx, cancel := context.WithTimeout(ctx, diagnosisTimeout)
	defer cancel()
	leader := t.site.leader(ctx)
	if leader == nil {
		leader = t.site.nodes[0]
	}
	query := func(m *member, read func(resp.Reply) []string, cmd ...string) []string {
		ctx, cancel := context.WithTimeout(ctx, queryTimeout)
		defer cancel()
		reply, err := t.site.send(ctx, m, cmd...)
		if err != nil {
			return []string{fmt.Sprintf("%s: %s: %v", m.name, strings.Join(cmd, " "), err)}
		}
		return read(reply)
	}
	lines := query(leader, func(r resp.Reply) []string { return warningLines(leader.name, r.Text()) }, "CODIS.INFO")
	lines = append(lines, query(leader, groupLines, "CODIS.GROUPS")...)
	for _, g := range t.site.groups {
		for _, m := range g.servers {
			lines = append(lines, query(m, func(r resp.Reply) []string { return []string{replicationLine(m.name, resp.ParseInfo(r.Text()))} }, "INFO", "replication")...)
		}
	}
	lines = append(lines, query(leader, t.historyLines, "CODIS.HISTORY", fmt.Sprint(20*historyRows))...)
	names := t.site.names()
	for i, line := range lines {
		lines[i] = clip(names.Replace(line))
	}
	return lines
}

// names returns a replacer that substitutes member names for addresses.
func (s *site) names() *strings.Replacer {
	var pairs []string
	for _, g := range s.groups {
		for _, m := range g.servers {
			pairs = append(pairs, m.proxyAddr, m.name, m.addr, m.name)
		}
	}
	for _, n := range s.nodes {
		pairs = append(pairs, n.addr, n.name)
	}
	return strings.NewReplacer(pairs...)
}

// warningLines extracts the health, the leader and the warnings from CODIS.INFO.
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

// groupLines formats the reply to CODIS.GROUPS, with one line per group and per server.
func groupLines(reply resp.Reply) []string {
	lines := []string{"CODIS.GROUPS"}
	for _, row := range reply.Array {
		f := lab.Fields(row)
		lines = append(lines, fmt.Sprintf("  group %s, epoch %s: master %s, promotion [%s], would fail over: %s", f["id"], f["epoch"], f["master"], f["turn"], f["failover"]))
		for i := 0; i+1 < len(row.Array); i += 2 {
			if row.Array[i].Text() != "servers" {
				continue
			}
			for _, server := range row.Array[i+1].Array {
				s := lab.Fields(server)
				lines = append(lines, fmt.Sprintf("    %s: %s, %s, link %s, lag %s, offset %s, keys %s, recorded replid %s, run %s",
					s["addr"], s["role"], s["state"], s["link"], s["lag-bytes"], s["offset"], s["keys"], brief(s["replid"]), brief(s["run-id"])))
			}
		}
	}
	return lines
}

// replicationLine summarizes a server's INFO replication.
func replicationLine(name string, f map[string]string) string {
	role := f["role"]
	if role == "slave" {
		role = fmt.Sprintf("replica of %s:%s, link %s (for %ss), syncing %s", f["master_host"], f["master_port"], f["master_link_status"],
			cmp.Or(f["master_link_down_since_seconds"], "-"), f["master_sync_in_progress"])
	} else {
		role += fmt.Sprintf(" of %s", f["connected_slaves"])
	}
	return fmt.Sprintf("%s says: %s; replid %s, replid2 %s up to %s, offset %s", name, role, brief(f["master_replid"]), brief(f["master_replid2"]), f["second_repl_offset"], f["master_repl_offset"])
}

// historyLines formats rows of CODIS.HISTORY, newest first, with times relative to the start of the trial.
func (t *trial) historyLines(reply resp.Reply) []string {
	lines := []string{"CODIS.HISTORY"}
	ofGroups := 0
	for i, row := range reply.Array { // epoch at who what
		about := strings.HasPrefix(row.Array[3].Text(), "group ")
		if about {
			ofGroups++
		}
		if i < historyRows || about && ofGroups <= historyRows {
			lines = append(lines, fmt.Sprintf("  %s  %d %s: %s", stamp(t.rec.sinceBegin(row.Array[1].Int)), row.Array[0].Int, row.Array[2].Text(), row.Array[3].Text()))
		}
	}
	return lines
}

// brief abbreviates an ID.
func brief(id string) string { return id[:min(len(id), 8)] }
