package cluster_test

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"codis/admin/internal/warning"
	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
)

// alertCases builds one promtool test in which each case is a cluster, so the cases also show that clusters do not affect each other.
type alertCases struct{ input, want strings.Builder }

// always is the input of a series that is 1 throughout. Samples are a minute apart.
const always = "1x10"

// add adds a series, such as up{}, to each of the space-separated nodes.
func (c *alertCases) add(job, nodes, series, values string) {
	for node := range strings.FieldsSeq(nodes) {
		labeled := strings.NewReplacer("{", fmt.Sprintf("{job=%q,instance=%q,", job, node), "SELF", node).Replace(series)
		fmt.Fprintf(&c.input, "  - {series: '%s', values: '%s'}\n", labeled, values)
	}
}

func (c *alertCases) nodes(job, nodes, hasLeader string) {
	c.add(job, nodes, `codis_node_info{node_id="SELF"}`, always)
	c.add(job, nodes, `codis_build_info{}`, always)
	c.add(job, nodes, `codis_raft_has_leader{}`, hasLeader)
}

func (c *alertCases) problems(job, nodes, values string, list ...warning.Warning) {
	for s := range warning.CountSeries(list) {
		c.add(job, nodes, fmt.Sprintf("codis_problem{code=%q,level=%q,node_id=%q,group=%q,server=%q,caused_by=%q}", s.Code, s.Level, s.Node, s.Group, s.Server, s.CausedBy), values)
	}
}

func (c *alertCases) expect(job, alert string) {
	fmt.Fprintf(&c.want, "    - {labels: '{job=%q,alertname=%q}', value: 1}\n", job, alert)
}

// check requires that alerts, a query, returns exactly the expected alerts at a time.
func (c *alertCases) check(t *testing.T, at, alerts string) {
	t.Helper()
	rules, err := filepath.Abs(alertsFile)
	nodetest.Must(t, err)
	path := filepath.Join(t.TempDir(), "cases.yaml")
	nodetest.Must(t, os.WriteFile(path, fmt.Appendf(nil, `rule_files: [%s]
evaluation_interval: 1m
group_eval_order: [codis-problems, codis-nodes, codis-groups, codis-traffic, codis-raft]
tests:
- interval: 1m
  input_series:
%s  promql_expr_test:
  - eval_time: %s
    expr: count by (job, alertname) (%s)
    exp_samples:
%s`, rules, &c.input, at, alerts, &c.want), 0o600))
	promtool(t, "test", "rules", path)
}

func ofServer(level warning.Level, code string) warning.Warning {
	return warning.Warning{Level: level, Code: code, Subject: warning.Server("a:1"), Group: 1}
}

func ofNode(level warning.Level, code, id string) warning.Warning {
	return warning.Warning{Level: level, Code: code, Subject: warning.Node(id)}
}

// TestEachProblemAlertsOnce checks that the alerts with specific names and CodisProblem neither overlap nor leave a gap.
func TestEachProblemAlertsOnce(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	named := map[string]string{}
	for alert, codes := range map[string]string{
		"NoLeader": "no-leader", "NodeWithoutLease": "no-lease", "NodeUnprotected": "node-unprotected", "FewVoters": "voters-few",
		"ReloadFailed": "reload-failed", "ServerCertificateExpires": "certificate-expires", "ServerRoleWrong": "master-role replica-role",
		"ReplicaLinkDown": "replica-link server-down server-syncing server-loading", "ReplicaDiverged": "replica-diverged",
		"ServerSick": "disk-failing disk-slow server-stalls save-failing server-crashing clock-skew", "DataRollback": "data-rollback",
		"ServerMemory": "memory-high", "MasterWithoutPersistence": "no-persistence", "JobStuck": "job-reason", "ProblemCritical": "memory-full",
		"SlotsUnassigned": "slots-unassigned", "BackupOverdue": "backup-overdue", "BackupFailing": "backup-failing",
	} {
		for code := range strings.FieldsSeq(codes) {
			named[code] = "Codis" + alert
		}
	}
	// The alerts for these codes use other metrics; see codis_test.yaml.
	measured := []string{"removed", "node-behind", "masters-down", "no-replica", "standby-lag", "standby-incomplete"}
	var c alertCases
	add := func(job string, w warning.Warning, alert string) {
		c.nodes(job, "n1 n2", always)
		if c.problems(job, "n1 n2", always, w); !slices.Contains(measured, w.Code) {
			c.expect(job, alert)
		}
	}
	for _, section := range warning.Catalog() {
		for _, e := range section.Entries {
			w := ofServer(warning.LevelDegraded, e.Code)
			switch e.Code {
			case "no-lease", "reload-failed", "node-unreachable", "node-silent":
				w = ofNode(w.Level, e.Code, "n2")
			case "memory-full":
				w.Level = warning.LevelCritical
			}
			add(e.Code, w, cmp.Or(named[e.Code], "CodisProblem"))
		}
	}
	add("node certificate", ofNode(warning.LevelNotice, "certificate-expires", "n2"), "CodisCertificateExpires")
	add("node clock", ofNode(warning.LevelDegraded, "clock-skew", "n2"), "CodisProblem")
	add("demoted master", ofServer(warning.LevelCritical, "master-role"), "CodisProblemCritical")
	c.check(t, "2m", "ALERTS")
}

func TestIncidentsAlertOnce(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	const all, never = "n1 n2 n3", "0x10"
	const notice, degraded, critical = warning.LevelNotice, warning.LevelDegraded, warning.LevelCritical
	var c alertCases
	noLeader, refused := warning.Warning{Level: critical, Code: "no-leader"}, warning.Warning{Level: degraded, Code: "cross-slot"}
	masterDown := []warning.Warning{ofServer(critical, "server-down"), {Level: warning.LevelDown, Code: "masters-down"}}
	machineDown := []warning.Warning{ofNode(degraded, "node-unreachable", "n3"), ofServer(degraded, "server-down")}
	machineDown[0].Machine, machineDown[1].Machine = "n3", "n3"

	job := "full cache"
	c.nodes(job, all, always)
	c.add(job, all, `codis_server_memory_bytes{group="1",server="a:1"}`, always)
	c.add(job, all, `codis_server_memory_limit_bytes{group="1",server="a:1"}`, always)
	c.problems(job, all, always, ofServer(notice, "mass-eviction"))

	job = "rolling restart"
	c.nodes(job, all, always)
	c.add(job, all, `codis_server_link_up{group="1",server="a:1"}`, never)
	c.add(job, all, `codis_server_master{group="1",server="a:1"}`, never)
	c.add(job, "n1", `codis_table_epoch{}`, "0+10x10")
	c.add(job, "n2", `codis_table_epoch{}`, "3+10x10")
	c.problems(job, all, always, ofServer(notice, "server-syncing"))
	c.problems(job, all, "_ 1 stale", append(machineDown, noLeader)...)

	job = "machine down"
	c.nodes(job, "n1 n2", always)
	c.add(job, "n3", `up{}`, never)
	c.add(job, "n1", `codis_raft_nodes{}`, "3x10")
	c.add(job, "n1", `codis_group_slots{group="1"}`, always)
	c.add(job, "n1", `codis_group_failover_possible{group="1"}`, never)
	c.problems(job, "n1 n2", always, machineDown...)
	c.expect(job, "CodisNodeDown")

	job = "isolated node"
	c.nodes(job, "n1 n2", always)
	c.nodes(job, "n3", never)
	c.add(job, "n3", `codis_ready{}`, never)
	c.problems(job, "n1 n2", always, machineDown...)
	c.problems(job, "n3", always, append(masterDown, noLeader, ofNode(critical, "no-lease", "n3"))...)
	c.expect(job, "CodisNodeWithoutLease")

	job = "no quorum"
	c.nodes(job, all, never)
	c.problems(job, all, always, noLeader, ofNode(critical, "no-lease", "SELF"), ofServer(degraded, "server-down"))
	c.expect(job, "CodisNoLeader")

	job = "master down"
	c.nodes(job, all, always)
	c.add(job, all, `codis_group_slots{group="1"}`, always)
	c.add(job, all, `codis_group_master_up{group="1"}`, "0x4 1x5")
	c.problems(job, all, "1x4 stale", masterDown...)
	c.expect(job, "CodisGroupWithoutMaster")

	job = "one node cannot reach a master"
	c.nodes(job, all, always)
	c.add(job, "n1", `codis_group_master_up{group="1"}`, always)
	c.problems(job, "n3", always, masterDown...)
	c.expect(job, "CodisProblemCritical")

	job = "leader change" // neither leader reports it for the five minutes that the alert needs
	c.nodes(job, all, always)
	c.problems(job, "n1", "1x3 stale", ofServer(notice, "memory-high"))
	c.problems(job, "n2", "_x5 1x2 stale", ofServer(notice, "memory-high"))
	c.expect(job, "CodisServerMemory")

	job = "occasional refusals"
	c.nodes(job, all, always)
	c.problems(job, all, strings.Repeat("1 stale ", 5)+"1", refused)
	c.expect(job, "CodisProblem")

	job = "node of version 1.0"
	c.nodes(job, "n1 n2", always)
	c.add(job, "n3", `codis_lease_seconds{}`, never)
	c.problems(job, "n1 n2", always, machineDown...)
	c.expect(job, "CodisNodeWithoutLease")

	job = "cluster of version 1.0"
	c.add(job, all, `codis_group_rollback{group="1"}`, always)
	c.expect(job, "CodisDataRollback")

	c.check(t, "10m", `max_over_time(ALERTS{alertstate="firing"}[11m])`)
}
