# Prometheus alert rules. Use one scrape job per cluster, with the --http-addr of
# every node as its targets.
#   critical: clients are getting errors, or soon will; page the on-call engineer
#   warning: redundancy or capacity is reduced; investigate today
#   info: a notable event
# The runbook annotation says what to do. Its "codis" commands work against
# any node. The docs annotation is the command that prints the relevant manual page,
# and runbook_url links to the problem's entry in the manual on a running node.
groups:
  # The problems that "codis info" shows. Each rule depends on earlier ones, so keep them in one group.
  - name: codis-problems
    rules:
      # The nodes whose view counts: those that have a leader, or all if none has one.
      - record: codis:reporter
        expr: codis_node_info unless on (job, instance) (codis_raft_has_leader == 0 and on (job) codis_raft_has_leader == 1)
      # What a node reports about itself counts even if it is isolated.
      - record: codis:problem:own
        expr: codis_problem and on (job, instance, node_id) codis_node_info
      # One series per problem, without the effects of other problems unless they are critical. The further lines leave a problem to
      # CodisNodeDown or CodisNodeMissing, CodisNodeWithoutLease, CodisGroupWithoutMaster and CodisTurnStuck, in that order.
      - record: codis:problem:now
        expr: >-
          group by (job, code, level, node_id, group, server) (codis_problem and on (job, instance) codis:reporter or codis:problem:own)
          unless on (job, code, level, node_id, group, server) (
          codis_problem{caused_by!="", level=~"notice|degraded"} and on (job, instance) codis:reporter
          or codis_problem{code=~"node-unreachable|node-silent"} unless on (job, node_id) codis_node_info
          or codis_problem{code=~"node-unreachable|node-silent|leader-silent"} and on (job, node_id) codis:problem:own{code="no-lease"}
          or codis_problem{code!="data-rollback", level="critical"} and on (job, group) max by (job, group) (codis_group_master_up) == 0
          or codis_problem{code="failover-failed"} and on (job, group) codis_group_turn_seconds > 30)
      # A problem that was present for 2 of the last 10 minutes lasts another 90 seconds. This bridges a leader change, and the
      # intervals between refused requests.
      - record: codis:problem
        expr: codis:problem:now or max_over_time(codis:problem:now[90s]) and count_over_time(codis:problem:now[10m:15s]) > 8
      # The problems that no alert with a specific name covers.
      - record: codis:problem:other
        expr: >-
          codis:problem{code!~"no-leader|no-lease|removed|node-behind|node-unprotected|voters-few|reload-failed|certificate-expires",
          code!~"masters-down|no-replica|replica-role|replica-diverged|data-rollback|memory-high|no-persistence",
          code!~"job-reason|slots-unassigned|standby-lag|standby-incomplete|backup-overdue|backup-failing"}
          unless codis:problem{code=~"master-role|replica-link|server-(down|syncing|loading)", level=~"notice|degraded"}
          unless codis:problem{code=~"disk-failing|disk-slow|server-stalls|save-failing|server-crashing|clock-skew", server!=""}
      - alert: CodisProblemCritical
        expr: codis:problem:other{level=~"critical|down"}
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Cluster {{ $labels.job }} reports {{ $labels.code }}{{ with or $labels.server $labels.node_id }} on {{ . }}{{ end }}{{ with $labels.group }} in group {{ . }}{{ end }}"
          description: Keys are unavailable, or data is at risk.
          docs: codis docs problems
          runbook: '"codis info" shows the cause and the remedy. If it does not, run it on a node that exports this codis_problem.'
          runbook_url: '{{ range printf "topk(1, codis_node_info{job=%q})" $labels.job | query }}{{ .Labels.url }}/docs/problems#{{ $labels.code }}{{ end }}'
      - alert: CodisProblem
        expr: codis:problem:other{level!~"notice|critical|down"}
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.job }} reports {{ $labels.code }}{{ with or $labels.server $labels.node_id }} on {{ . }}{{ end }}{{ with $labels.group }} in group {{ . }}{{ end }}"
          description: Some requests are refused, redundancy is reduced, or changes are impossible.
          docs: codis docs problems
          runbook: '"codis info" shows the cause and the remedy. If it does not, run it on a node that exports this codis_problem.'
          runbook_url: '{{ range printf "topk(1, codis_node_info{job=%q})" $labels.job | query }}{{ .Labels.url }}/docs/problems#{{ $labels.code }}{{ end }}'
      - alert: CodisNotice
        # The excluded notices are permanent in many healthy clusters.
        expr: >-
          codis:problem:other{level="notice", code!~"no-secret|voters-even|shared-host|shared-zone|group-empty|host-setting|server-limits",
          code!~"role-not-persisted|restart-unguarded|mass-eviction|memory-resident|cross-slot|backup-local|backup-unpruned"}
        for: 1h
        labels: {severity: info}
        annotations:
          summary: "Cluster {{ $labels.job }} reports {{ $labels.code }}{{ with or $labels.server $labels.node_id }} on {{ . }}{{ end }}{{ with $labels.group }} in group {{ . }}{{ end }}"
          description: All keys are served, but safety could be improved.
          docs: codis docs problems
          runbook: '"codis info" shows the cause and the remedy. If it does not, run it on a node that exports this codis_problem.'
          runbook_url: '{{ range printf "topk(1, codis_node_info{job=%q})" $labels.job | query }}{{ .Labels.url }}/docs/problems#{{ $labels.code }}{{ end }}'

      # In these alerts, the line that starts with "or" applies only to nodes of version 1.0, which export no problems.
      - alert: CodisNoLeader
        expr: >-
          max by (job) (codis:problem{code="no-leader"})
          or sum by (job) (codis_raft_is_leader) == 0 unless on (job) codis:reporter
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Cluster {{ $labels.job }} has no leader"
          description: Topology changes, migrations and failovers are impossible, and leases expire within seconds.
          docs: codis docs recovery
          runbook: >-
            A majority of the voters must be running and connected. Start the nodes that "codis nodes" shows as down.
            If quorum is permanently lost, see "codis recover --help".
          runbook_url: '{{ range printf "topk(1, codis_node_info{job=%q})" $labels.job | query }}{{ .Labels.url }}/docs/problems#no-leader{{ end }}'
      - alert: CodisNodeWithoutLease
        expr: >-
          (max without (code, level, node_id, caused_by) (codis:problem:own{code="no-lease"})
          or codis_lease_seconds == 0 unless on (job, instance) codis_node_info)
          unless on (job) codis:problem{code="no-leader"}
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no lease and cannot serve requests"
          description: The node cannot reach a leader with a quorum, or cannot write its Raft log. Its clients get -CLUSTERDOWN.
          docs: codis docs troubleshooting
          runbook: >-
            Run "codis nodes" on another node. Check this node's /readyz, disk,
            connectivity to the peer ports, clock and log. Meanwhile, send its clients to another node.
          runbook_url: '{{ range printf "topk(1, codis_node_info{job=%q})" $labels.job | query }}{{ .Labels.url }}/docs/problems#no-lease{{ end }}'
      - alert: CodisNodeUnprotected
        expr: >-
          count by (job) (codis:problem{code="node-unprotected", level!="notice"})
          or max by (job) (codis_raft_unprotected_nodes) > 0 unless on (job) codis:reporter
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} nodes of cluster {{ $labels.job }} lack authentication that other nodes have"
          description: Anyone who reaches such a node can access the data or change the cluster.
          docs: codis docs security
          runbook: '"codis info" names the nodes and the missing flags. Add them and restart the node, or accept the risk with --allow-unprotected.'
          runbook_url: '{{ range printf "topk(1, codis_node_info{job=%q})" $labels.job | query }}{{ .Labels.url }}/docs/problems#node-unprotected{{ end }}'
      - alert: CodisFewVoters
        expr: >-
          max by (job) (codis:problem{code="voters-few"})
          or max by (job) (codis_raft_voters) < 3 unless on (job) codis:reporter
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.job }} has fewer than three voters"
          description: With fewer than three voters, any voter failure stops the cluster.
          docs: codis docs nodes
          runbook: Start more nodes with --join. They become voters automatically once they have caught up.
          runbook_url: '{{ range printf "topk(1, codis_node_info{job=%q})" $labels.job | query }}{{ .Labels.url }}/docs/problems#voters-few{{ end }}'
      - alert: CodisReloadFailed
        expr: >-
          max without (code, level, node_id, caused_by) (codis:problem:own{code="reload-failed"})
          or codis_config_last_reload_successful == 0 unless on (job, instance) codis_node_info
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} failed to reload its configuration"
          description: It still uses its previous passwords, and may fail to restart.
          docs: codis docs configuration
          runbook: Fix the cause that codis info shows, and reload the node again.
          runbook_url: '{{ range printf "topk(1, codis_node_info{job=%q})" $labels.job | query }}{{ .Labels.url }}/docs/problems#reload-failed{{ end }}'
      - alert: CodisCertificateExpires
        expr: >-
          max without (code, level, node_id, caused_by) (codis:problem:own{code="certificate-expires"})
          or codis_certificate_expires_timestamp_seconds - time() < 14 * 86400 unless on (job, instance) codis_node_info
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires within 14 days, or has expired"
          description: TLS clients cannot connect after it expires.
          docs: codis docs tls
          runbook: Replace the files of --tls-cert-file and --tls-key-file. The node reloads them automatically.
          runbook_url: '{{ range printf "topk(1, codis_node_info{job=%q})" $labels.job | query }}{{ .Labels.url }}/docs/problems#certificate-expires{{ end }}'
      - alert: CodisServerCertificateExpires
        expr: >-
          max by (job, group, server) (codis:problem{code="certificate-expires", server!=""})
          or (max by (job, group, server) (codis_server_certificate_expires_timestamp_seconds) > 0) - time() < 14 * 86400 unless on (job) codis:reporter
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The certificate of server {{ $labels.server }} expires within 14 days, or has expired"
          description: Nodes and replicas cannot connect to it after it expires.
          docs: codis docs tls
          runbook: For a managed server, renew its node's certificate. For an external one, replace its files and run CONFIG SET tls-cert-file there.
          runbook_url: '{{ range printf "topk(1, codis_node_info{job=%q})" $labels.job | query }}{{ .Labels.url }}/docs/problems#certificate-expires{{ end }}'
      - alert: CodisReplicaLinkDown
        expr: >-
          max by (job, group, server) (codis:problem{code=~"replica-link|server-(down|syncing|loading)", level="degraded"})
          unless on (job) codis:problem{code="no-leader"}
          or max by (job, group, server) (codis_server_link_up) == 0 and max by (job, group, server) (codis_server_master) == 0 unless on (job) codis:reporter
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Replica {{ $labels.server }} is not connected to its master"
          description: It is down, is running a full sync, or is rejected by its master.
          docs: codis docs failover
          runbook: '"codis groups" shows its state. Check the Redis log for the cause (masterauth, client-output-buffer-limit replica).'
          runbook_url: '{{ range printf "topk(1, codis_node_info{job=%q})" $labels.job | query }}{{ .Labels.url }}/docs/problems#replica-link{{ end }}'
      - alert: CodisServerRoleWrong
        expr: >-
          (max by (job, group, server) (codis:problem{code=~"master-role|replica-role", level!="notice"})
          or max by (job, group, server) (codis_server_role_wrong) == 1 unless on (job) codis:reporter)
          unless on (job, server) ALERTS{alertname="CodisProblemCritical", alertstate="firing", code="master-role"}
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The role of {{ $labels.server }} does not match the topology of cluster {{ $labels.job }}"
          description: It received a manual REPLICAOF, or restarted with its old role.
          docs: codis docs restarts
          runbook: '"codis groups" shows both roles. "codis history" shows whether the cluster corrects it automatically.'
          runbook_url: '{{ range printf "topk(1, codis_node_info{job=%q})" $labels.job | query }}{{ .Labels.url }}/docs/problems#replica-role{{ end }}'
      - alert: CodisReplicaDiverged
        expr: >-
          max by (job, group, server) (codis:problem{code="replica-diverged"})
          or max by (job, group, server) (codis_server_diverged) == 1 unless on (job) codis:reporter
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Replica {{ $labels.server }} of cluster {{ $labels.job }} has diverged from its master"
          description: It rejected replicated commands, so it lacks data and cannot be promoted.
          docs: codis docs restarts
          runbook: 'Give it the version and modules of its master, then follow the remedy that "codis info" shows.'
          runbook_url: '{{ range printf "topk(1, codis_node_info{job=%q})" $labels.job | query }}{{ .Labels.url }}/docs/problems#replica-diverged{{ end }}'
      - alert: CodisServerSick
        expr: >-
          max by (job, group, server) (codis:problem{code=~"disk-failing|disk-slow|server-stalls|save-failing|server-crashing|clock-skew", server!=""})
          or max by (job, group, server) (codis_server_unfit) == 1 unless on (job) codis:reporter
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Server {{ $labels.server }} of cluster {{ $labels.job }} is not fit to be a master"
          description: It responds, but its disk, clock or process is not healthy.
          docs: codis docs failover
          runbook: '"codis info" names the cause, and says whether the group switches over automatically.'
          runbook_url: '{{ range printf "topk(1, codis_node_info{job=%q})" $labels.job | query }}{{ .Labels.url }}/docs/problems#sick-servers{{ end }}'
      - alert: CodisDataRollback
        expr: >-
          max by (job, group) (codis:problem{code="data-rollback"})
          or max by (job, group) (codis_group_rollback) == 1 unless on (job) codis:reporter
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Group {{ $labels.group }} of cluster {{ $labels.job }} was rolled back by a restart"
          description: Its servers came back with older data than they had.
          docs: codis docs restarts
          runbook: '"codis info" shows the evidence. Check the data or restore a backup, then run "codis group ack GID".'
          runbook_url: '{{ range printf "topk(1, codis_node_info{job=%q})" $labels.job | query }}{{ .Labels.url }}/docs/problems#data-rollback{{ end }}'
      - alert: CodisServerMemory
        expr: >-
          (max by (job, group, server) (codis:problem{code=~"memory-high|memory-full"})
          or max by (job, group, server) (codis_server_memory_bytes) / max by (job, group, server) (codis_server_memory_limit_bytes) > 0.9 and max by (job, group, server) (codis_server_memory_limit_bytes) > 0 unless on (job) codis:reporter)
          unless on (job, server) ALERTS{alertname="CodisProblemCritical", alertstate="firing", code="memory-full"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.server }} uses more than 90% of its maxmemory"
          description: At the limit it rejects writes with -OOM, unless it can evict keys.
          docs: codis docs memory
          runbook: Raise its maxmemory, or migrate slots away ("codis rebalance --by memory --dry-run"), adding a group if necessary.
          runbook_url: '{{ range printf "topk(1, codis_node_info{job=%q})" $labels.job | query }}{{ .Labels.url }}/docs/problems#memory-high{{ end }}'
      - alert: CodisMasterWithoutPersistence
        expr: >-
          max by (job, group, server) (codis:problem{code="no-persistence"})
          or max by (job, group, server) (codis_server_persistent) == 0 and max by (job, group, server) (codis_server_master) == 1 unless on (job) codis:reporter
        for: 10m
        labels: {severity: info}
        annotations:
          summary: "Master {{ $labels.server }} of group {{ $labels.group }} has persistence disabled"
          description: It would restart empty after a crash. The cluster detects this and promotes a replica that has the data, if there is one.
          docs: codis docs restarts
          runbook: Enable appendonly or save, or disable automatic restarts in systemd or Kubernetes.
          runbook_url: '{{ range printf "topk(1, codis_node_info{job=%q})" $labels.job | query }}{{ .Labels.url }}/docs/problems#no-persistence{{ end }}'
      - alert: CodisJobStuck
        expr: >-
          max by (job) (codis:problem{code="job-reason"}) or max by (job) (codis_job_quiet_seconds) > 600
          or max by (job) (codis_jobs_hindered) > 0 unless on (job) codis:reporter
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A migration job of cluster {{ $labels.job }} is making no progress"
          description: The job retries automatically. No data is lost, and its slots stay available.
          docs: codis docs migration
          runbook: '"codis jobs" gives the reason. Fix it, or run "codis job ID cancel".'
          runbook_url: '{{ range printf "topk(1, codis_node_info{job=%q})" $labels.job | query }}{{ .Labels.url }}/docs/problems#job-reason{{ end }}'
      - alert: CodisSlotsUnassigned
        expr: >-
          max by (job) (codis:problem{code="slots-unassigned"})
          or max by (job) (codis_slots{phase="unassigned"}) > 0 unless on (job) codis:reporter
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.job }} has unassigned slots"
          description: Their keys cannot be read or written.
          docs: codis docs setup
          runbook: '"codis assign auto" spreads them over the groups.'
          runbook_url: '{{ range printf "topk(1, codis_node_info{job=%q})" $labels.job | query }}{{ .Labels.url }}/docs/problems#slots-unassigned{{ end }}'
      - alert: CodisBackupOverdue
        expr: >-
          max by (job) (codis:problem{code="backup-overdue"})
          or time() - max by (job) (codis_backup_last_success_timestamp_seconds > 0) > max by (job) (codis_backup_max_age_seconds > 0) unless on (job) codis:reporter
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The last backup of cluster {{ $labels.job }} is too old"
          description: No backup has succeeded within the setting backup-max-age.
          docs: codis docs backup
          runbook: Run codis backups. With a timer or CronJob, read journalctl -u codis-backup on the host that it names, or the CronJob's log.
          runbook_url: '{{ range printf "topk(1, codis_node_info{job=%q})" $labels.job | query }}{{ .Labels.url }}/docs/problems#backup-overdue{{ end }}'
      - alert: CodisBackupFailing
        expr: >-
          max by (job) (codis:problem{code="backup-failing"})
          or max by (job) (codis_backup_consecutive_failures) > 0 unless on (job) codis:reporter
        for: 2h
        labels: {severity: warning}
        annotations:
          summary: "The scheduled backups of cluster {{ $labels.job }} are failing"
          description: No retry has succeeded for two hours. The cluster may have no backup at all.
          docs: codis docs backup
          runbook: Run codis backups, and remove the cause that it names.
          runbook_url: '{{ range printf "topk(1, codis_node_info{job=%q})" $labels.job | query }}{{ .Labels.url }}/docs/problems#backup-failing{{ end }}'

  - name: codis-nodes
    rules:
      - alert: CodisClusterDown
        # The other rules use series that disappear with the last node. This one looks
        # back three days, to cover a weekend.
        expr: count by (job) (last_over_time(codis_build_info[3d])) unless on (job) count by (job) (codis_build_info)
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "All nodes of cluster {{ $labels.job }} are unreachable"
          description: All nodes are down, or Prometheus cannot reach their HTTP ports. {{ $value }} nodes were seen in the last three days.
          docs: codis docs recovery
          runbook: >-
            Run "codis info --addr NODE" from another machine. If it works, check the network and the scrape targets.
            Otherwise restart at least a majority of the voters with their data directories. If their disks are lost, see "codis recover --help".
            For a decommissioned cluster, silence this alert for three days.
      - alert: CodisNodeDown
        expr: up == 0 and on (job) count by (job) (codis_build_info) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of cluster {{ $labels.job }} cannot be scraped"
          description: The node is down, or Prometheus cannot reach its HTTP port.
          docs: codis docs nodes
          runbook: Restart it with the same --dir. If the machine is permanently lost, run "codis node remove ID" so that it no longer counts toward quorum.
          runbook_url: '{{ range printf "topk(1, codis_node_info{job=%q})" $labels.job | query }}{{ .Labels.url }}/docs/problems#node-unreachable{{ end }}'
      - alert: CodisNodeNotReady
        expr: >-
          codis_ready == 0
          unless on (job, instance) codis:problem:own{code=~"no-lease|joining|removed"}
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is running but not ready"
          description: Load balancers send it no clients. Its /readyz endpoint gives the reason.
          docs: codis docs troubleshooting
          runbook: Run curl http://NODE/readyz and follow its advice. A starting node needs a few seconds to get a lease and the topology.
      - alert: CodisNodeMissing
        expr: >-
          max by (job) (codis_raft_nodes) - count by (job) (codis_build_info or on (job, instance) up == 0) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} members of cluster {{ $labels.job }} are not being scraped"
          description: The nodes are down or missing from the Prometheus configuration.
          docs: codis docs nodes
          runbook: Compare "codis nodes" with the scrape targets. Start stopped nodes, add missing targets, and remove lost nodes with "codis node remove ID".
      - alert: CodisTableBehind
        # Nodes are scraped at different times, so during a series of changes one always seems behind the current epoch.
        expr: >-
          max by (job) (codis_table_epoch offset 1m) - on (job) group_right () codis_table_epoch > 0
          unless on (job, instance) codis:problem:own{code=~"no-lease|joining|removed"}
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has a stale topology"
          description: It is {{ $value }} entries behind. Migrations and failovers wait until it catches up or its lease expires.
          docs: codis docs troubleshooting
          runbook: Check its CPU, disk and connection to the leader. After a restart it catches up from a snapshot.
          runbook_url: '{{ range printf "topk(1, codis_node_info{job=%q})" $labels.job | query }}{{ .Labels.url }}/docs/problems#node-behind{{ end }}'
      - alert: CodisFailed
        expr: codis_raft_failed == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has stopped participating in Raft"
          description: It received a log entry that its version does not support, was removed, or cannot write to its disk.
          docs: codis docs nodes
          runbook: Check its log for the cause. Upgrade it to match the other nodes, free disk space, or delete --dir and rejoin.

  - name: codis-groups
    rules:
      - alert: CodisGroupWithoutMaster
        expr: max by (job, group) (codis_group_master_up) == 0 and max by (job, group) (codis_group_slots) > 0
        for: 10s
        labels: {severity: critical}
        annotations:
          summary: "Group {{ $labels.group }} of cluster {{ $labels.job }} has no master"
          description: No node can reach the group's master. Its slots are unavailable until a replica is promoted or the master recovers.
          docs: codis docs failover
          runbook: >-
            "codis info" shows what blocks automatic failover, the key count of each copy, and the remedy. Force a promotion only if the
            master is permanently lost.
          runbook_url: '{{ range printf "topk(1, codis_node_info{job=%q})" $labels.job | query }}{{ .Labels.url }}/docs/problems#server-down{{ end }}'
      - alert: CodisFailoverNotPossible
        expr: >-
          max by (job, group) (codis_group_failover_possible) == 0 and max by (job, group) (codis_group_slots) > 0
          unless on (job, group) (codis_problem{code=~"server-(down|syncing|loading|denied)|replica-(link|role|diverged)", level!="notice"} and on (job, instance) codis:reporter)
          unless on (job) codis:problem{code="no-leader"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Automatic failover is not possible in group {{ $labels.group }} of cluster {{ $labels.job }}"
          description: If its master fails, its slots are unavailable until an operator intervenes.
          docs: codis docs failover
          runbook: '"codis groups" gives the reason. Usually a replica is missing: start it, or add one with "codis group attach GID ADDR".'
          runbook_url: '{{ range printf "topk(1, codis_node_info{job=%q})" $labels.job | query }}{{ .Labels.url }}/docs/problems#no-replica{{ end }}'
      - alert: CodisFailover
        expr: time() - max by (job, group) (codis_group_last_failover_timestamp_seconds) < 900
        labels: {severity: info}
        annotations:
          summary: "Group {{ $labels.group }} of cluster {{ $labels.job }} has failed over"
          description: A replica was promoted. The old master becomes a replica when it returns.
          docs: codis docs failover
          runbook: '"codis history" shows the cause and, once the old master returns, the number of lost writes. Investigate why it failed.'
      - alert: CodisTurnStuck
        expr: max by (job, group) (codis_group_turn_seconds) > 30
        labels: {severity: critical}
        annotations:
          summary: "The failover or switchover of group {{ $labels.group }} has been running for {{ $value }} s"
          description: The group's slots are paused. Requests wait and then get -TRYAGAIN.
          docs: codis docs failover
          runbook: '"codis groups" and "codis info" show what blocks it: usually unreachable servers, or an unreachable node whose lease must expire.'
          runbook_url: '{{ range printf "topk(1, codis_node_info{job=%q})" $labels.job | query }}{{ .Labels.url }}/docs/problems#failover-failed{{ end }}'
      - alert: CodisReplicaLag
        expr: max by (job, group, server) (codis_server_lag_bytes) > 10e6
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Replica {{ $labels.server }} is {{ $value | humanize1024 }}B behind its master"
          description: A failover to it would lose these writes. It serves no reads while its lag exceeds replica-max-lag.
          docs: codis docs failover
          runbook: Check the replica's CPU and disk, its connection to the master, and the master's write rate.
      - alert: CodisStandbyLag
        # Each node reports an upper bound, so the smallest one is the most accurate.
        expr: (min by (job, site, group) (codis_standby_lag_seconds) < +Inf) > on (job) group_left () max by (job) (codis_standby_max_lag_seconds)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.group }} at the standby site {{ $labels.site }} lags by {{ $value | humanizeDuration }}"
          description: The lag exceeds the setting standby-max-lag. Losing the primary site would lose the writes of that period.
          docs: codis docs sites
          runbook: '"codis sites" shows the link and lag of each group. Check the link between the sites, its bandwidth, and the clocks.'
          runbook_url: '{{ range printf "topk(1, codis_node_info{job=%q})" $labels.job | query }}{{ .Labels.url }}/docs/problems#standby-lag{{ end }}'
      - alert: CodisStandbyIncomplete
        expr: min by (job, site, group) (codis_standby_lag_seconds) == +Inf
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The standby site {{ $labels.site }} has no known copy of group {{ $labels.group }}"
          description: Losing the primary site could lose all keys of the group.
          docs: codis docs sites
          runbook: '"codis sites" gives the reason. Wait for a running synchronization, restore the link, or attach a replica at that site to an external group.'
          runbook_url: '{{ range printf "topk(1, codis_node_info{job=%q})" $labels.job | query }}{{ .Labels.url }}/docs/problems#standby-incomplete{{ end }}'
      - alert: CodisUnsettledConnections
        expr: sum by (job, server) (codis_backend_unsettled_connections) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.server }} may still execute requests from broken connections"
          description: The server has not confirmed CLIENT KILL. Slots cannot be migrated away until it does.
          docs: codis docs troubleshooting
          runbook: The server is hung, or its ACL denies CLIENT KILL to the cluster's user. Restart the server, or grant the command.

  - name: codis-traffic
    rules:
      - alert: CodisErrors
        expr: >-
          sum by (job) (rate(codis_request_errors_total{code=~"ERR|CLUSTERDOWN|TRYAGAIN|LOADING|MASTERDOWN|READONLY|OOM|MISCONF|NOREPLICAS|BUSY"}[5m]))
          / sum by (job) (rate(codis_requests_total[5m])) > 0.01
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests to cluster {{ $labels.job }} fail"
          description: Counts server-side error codes and ERR.
          docs: codis docs troubleshooting
          runbook: 'The Grafana row "Errors" shows the codes and servers. CLUSTERDOWN: no lease or unassigned slot; TRYAGAIN: paused slot; OOM, MISCONF, READONLY: the Redis server.'
      - alert: CodisLatency
        expr: >-
          histogram_quantile(0.99, sum by (job, le)
          (rate(codis_request_seconds_bucket{family!~"scripting|server|connection|cluster|codis"}[5m]))) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The p99 latency of cluster {{ $labels.job }} is {{ $value | humanizeDuration }}"
          description: One percent of requests take longer than this.
          docs: codis docs monitoring
          runbook: Check the Grafana row "Servers" for a slow server, then the row "Event loops". SLOWLOG GET on a node lists the requests with a latency breakdown.
      - alert: CodisEventLoopLate
        expr: histogram_quantile(0.99, sum by (job, instance, loop, le) (rate(codis_loop_delay_seconds_bucket[5m]))) > 0.05
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Event loop {{ $labels.loop }} of {{ $labels.instance }} runs {{ $value | humanizeDuration }} late"
          description: The node is short of CPU, or a loop iteration is slow.
          docs: codis docs configuration
          runbook: Give the node more CPU or --loops, or spread its clients over more nodes. codis_loop_round_seconds tells the two apart.
      - alert: CodisEventLoopBusy
        expr: 7 * rate(codis_loop_round_seconds_sum[5m]) > 0.85
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Event loop {{ $labels.loop }} of {{ $labels.instance }} is busy {{ $value | humanizePercentage }} of the time"
          description: The loop is close to its maximum throughput.
          docs: codis docs configuration
          runbook: Raise --loops (at most one per core), or add nodes and spread the clients.
      - alert: CodisClientsNearLimit
        expr: >-
          sum by (job, instance) (codis_clients) / on (job, instance) codis_maxclients > 0.9
          unless on (job, instance) (codis_node_info and on (job, node_id) codis:problem{code="clients-full"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of maxclients"
          description: At the limit, new connections are rejected.
          docs: codis docs configuration
          runbook: Check the file descriptor limit and run "codis config set maxclients N", or add nodes.
          runbook_url: '{{ range printf "topk(1, codis_node_info{job=%q})" $labels.job | query }}{{ .Labels.url }}/docs/problems#clients-full{{ end }}'
      - alert: CodisBuffersNearLimit
        expr: codis_buffer_bytes > 0.8 * codis_buffer_limit_bytes and codis_buffer_limit_bytes > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} buffers {{ $value | humanize1024 }}B, near node-memory-limit"
          description: At the limit, the clients with the largest buffers are disconnected.
          docs: codis docs guarantees
          runbook: Run CLIENT LIST on the node and check qbuf and omem. The usual causes are slow readers and very large pipelines.
      - alert: CodisHoldRefused
        expr: sum by (job, reason) (increase(codis_hold_refused_requests_total[5m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} requests got -TRYAGAIN because their slot was paused ({{ $labels.reason }})"
          description: A pause exceeded hold-deadline, or the queued requests exceeded hold-max-requests or hold-max-bytes.
          docs: codis docs guarantees
          runbook: '"codis info" shows the paused slots and the node or server that blocks them.'

  - name: codis-raft
    rules:
      - alert: CodisLeaderChanges
        expr: max by (job) (increase(codis_raft_leader_changes_total[15m])) > 5
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.job }} has changed its leader {{ $value }} times in 15 minutes"
          description: Each leader change restarts the migrations and failovers in progress.
          docs: codis docs troubleshooting
          runbook: The voters have slow disks, a slow network or too little CPU. Check codis_raft_commit_seconds and the event loop delay.
      - alert: CodisCommitSlow
        expr: >-
          histogram_quantile(0.99, sum by (job, le) (rate(codis_raft_commit_seconds_bucket[5m]))) > 0.5
          unless on (job) codis:problem{code="node-disk-slow"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Commits of cluster {{ $labels.job }} take {{ $value | humanizeDuration }}"
          description: Failovers and migrations need Raft commits. If commits take seconds, failovers are slow and migrations wait.
          docs: codis docs troubleshooting
          runbook: Put each voter's --dir on a faster disk that is not used for Redis persistence.
          runbook_url: '{{ range printf "topk(1, codis_node_info{job=%q})" $labels.job | query }}{{ .Labels.url }}/docs/problems#node-disk-slow{{ end }}'
      - alert: CodisApplyLag
        expr: codis_raft_commit_index - codis_raft_applied_index > 100
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} committed entries still to apply"
          description: Its disk is stalled, or it is replaying its log.
          docs: codis docs troubleshooting
          runbook: Check the disk of --dir and the node's log.
      - alert: CodisDiskFull
        expr: codis_raft_disk_free_bytes / codis_raft_disk_bytes < 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }}'s --dir has {{ $value | humanizePercentage }} left"
          description: A node that cannot write its Raft log stops participating in the cluster.
          docs: codis docs troubleshooting
          runbook: Free disk space. The node needs about 100 MB.
