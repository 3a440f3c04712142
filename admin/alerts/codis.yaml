# Alert rules for Prometheus. One scrape job is taken for one cluster: give each
# cluster a job of its own, with all its nodes as targets (their --http-addr).
#   critical: clients get errors, or are about to; wake somebody up
#   warning:  something that was set up is gone, or will be; look at it today
#   info:     something happened that somebody should know of
# The annotation runbook says what to do. "codis" is the command line; any node
# answers it.
groups:
  - name: codis-nodes
    rules:
      - alert: CodisClusterDown
        # All other rules are about series that vanish with the last node. This one remembers
        # who was there within the last days, long enough for a weekend.
        expr: count by (job) (last_over_time(codis_build_info[3d])) unless on (job) count by (job) (codis_build_info)
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "no node of cluster {{ $labels.job }} answers"
          description: All nodes are down, or Prometheus can't reach their HTTP ports. {{ $value }} were there within the last three days.
          runbook: >-
            Try a node from another machine ("codis info --addr NODE"). If it answers, look at the network and the targets of the scrape job.
            Else start the nodes with the directories that they had; a majority of the voters is enough. If their disks are lost, see "codis docs operating".
            A cluster that was taken down for good is silenced for three days.
      - alert: CodisNodeWithoutLease
        expr: codis_lease_seconds == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no lease and serves nobody"
          description: The node can't reach a leader that has a majority of the voters behind it, or can't write its Raft log. Its clients get -CLUSTERDOWN.
          runbook: >-
            "codis nodes" at another node: if all are without a lease, see CodisNoLeader. If it is this one only, check its /readyz and its disk, then look at
            its network to the peer ports of the others and at its clock, then at its log. Clients should use another node meanwhile.
      - alert: CodisNoLeader
        expr: sum by (job) (codis_raft_is_leader) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "cluster {{ $labels.job }} has no leader"
          description: No table change, no move and no failover is possible, and leases run out within seconds.
          runbook: >-
            A majority of the voters has to run and reach each other. Start the nodes that are down ("codis nodes" names them and the voters).
            If a majority of the voters is gone for good, "codis docs operating" tells how to go on.
      - alert: CodisNodeUnprotected
        expr: max by (job) (codis_raft_unprotected_nodes) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} nodes of cluster {{ $labels.job }} lack authentication that other nodes have"
          description: Anyone who reaches such a node can access the data or change the cluster.
          runbook: '"codis info" names the nodes and the missing flags. Add them and restart the node, or accept the risk with --allow-unprotected.'
      - alert: CodisNodeDown
        expr: up == 0 and on (job) count by (job) (codis_build_info) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of cluster {{ $labels.job }} can't be scraped"
          description: The node is down, or its HTTP port can't be reached from here.
          runbook: Start it again with the same --dir. A machine that will not come back is taken out with "codis node remove ID", so that it counts for no majority.
      - alert: CodisNodeNotReady
        expr: codis_ready == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} runs and is not ready"
          description: /readyz of the node says why. Load balancers send it no clients.
          runbook: "curl http://NODE/readyz, then do what it says. After a start it takes a few seconds, until the node has a lease and the table."
      - alert: CodisNodeMissing
        expr: max by (job) (codis_raft_nodes) - count by (job) (codis_build_info) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} nodes of cluster {{ $labels.job }} are in its table and not among the targets that answer"
          description: Nodes are down, or Prometheus has not been told of them.
          runbook: Compare "codis nodes" with the targets of the scrape job. Start what is down, add what is missing, remove what is gone for good ("codis node remove ID").
      - alert: CodisFewVoters
        expr: max by (job) (codis_raft_voters) < 3
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "cluster {{ $labels.job }} has {{ $value }} voters"
          description: With fewer than three voters no voter may fail without stopping the cluster.
          runbook: Start more nodes with --join. They become voters by themselves once they have caught up.
      - alert: CodisTableBehind
        expr: max by (job) (codis_table_epoch) - on (job) group_right () codis_table_epoch > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} works by an old table"
          description: It is {{ $value }} entries behind. Moves and failovers wait for it, or for its lease to end.
          runbook: Look at its CPU, its disk and its link to the leader. A restart makes it catch up from a snapshot.
      - alert: CodisFailed
        expr: codis_raft_failed == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has stopped taking part in its cluster"
          description: It met an entry that its version does not know, was removed, or can't write its disk.
          runbook: Its log says which. Start it with the version that the others run, or free its disk, or delete --dir and join anew.

  - name: codis-groups
    rules:
      - alert: CodisGroupWithoutMaster
        expr: max by (job, group) (codis_group_master_up) == 0 and max by (job, group) (codis_group_slots) > 0
        for: 10s
        labels: {severity: critical}
        annotations:
          summary: "group {{ $labels.group }} of cluster {{ $labels.job }} has no master"
          description: No node gets answers from the group's master. Its slots are not served until a replica is promoted or the master is back.
          runbook: >-
            "codis groups" shows the servers and why no failover takes place. Start the redis-server again if its data is there; else promote a
            replica ("codis group promote GID ADDR"; --force says what is lost).
      - alert: CodisFailoverNotPossible
        expr: max by (job, group) (codis_group_failover_possible) == 0 and max by (job, group) (codis_group_slots) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "no failover is possible in group {{ $labels.group }} of cluster {{ $labels.job }}"
          description: If its master dies, its slots are not served until somebody acts.
          runbook: '"codis groups" says why below its table. Mostly a replica is missing: start it, or add one with "codis group attach GID ADDR".'
      - alert: CodisFailover
        expr: time() - max by (job, group) (codis_group_last_failover_timestamp_seconds) < 900
        labels: {severity: info}
        annotations:
          summary: "group {{ $labels.group }} of cluster {{ $labels.job }} has failed over"
          description: A replica took its master's place. The old master becomes a replica when it is back.
          runbook: '"codis history" says why, and how many writes were lost, once the old master is back. Find out why the old master died.'
      - alert: CodisTurnStuck
        expr: max by (job, group) (codis_group_turn_seconds) > 30
        labels: {severity: critical}
        annotations:
          summary: "the change of group {{ $labels.group }}'s master takes {{ $value }} s"
          description: The group's slots are on hold meanwhile, requests to them wait and then get -TRYAGAIN.
          runbook: '"codis groups" and "codis info" say what it waits for: mostly a node that is silent (its lease has to run out), or servers that do not answer.'
      - alert: CodisReplicaLag
        expr: max by (job, group, server) (codis_server_lag_bytes) > 10e6
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "replica {{ $labels.server }} is {{ $value | humanize1024 }}B behind its master"
          description: A failover to it would lose these writes. Nodes send it no reads beyond replica-max-lag.
          runbook: Look at the replica's CPU and disk, at the network between the two, and at the master's write rate.
      - alert: CodisReplicaLinkDown
        expr: max by (job, group, server) (codis_server_link_up) == 0 and max by (job, group, server) (codis_server_master) == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "replica {{ $labels.server }} is not connected to its master"
          description: It is down, or copies the whole data set, or its master refuses it.
          runbook: '"codis groups" shows its state; the redis-server''s own log says why (masterauth, client-output-buffer-limit replica).'
      - alert: CodisServerRoleWrong
        expr: max by (job, group, server) (codis_server_role_wrong) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.server }} has another role than the table of cluster {{ $labels.job }} says"
          description: Somebody has sent it REPLICAOF, or it came back from the dead with its old role.
          runbook: '"codis groups" shows both. "codis history" says whether the cluster puts it back by itself.'
      - alert: CodisReplicaDiverged
        expr: max by (job, group, server) (codis_server_diverged) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Replica {{ $labels.server }} of cluster {{ $labels.job }} has diverged from its master"
          description: It rejected replicated commands, so it lacks data and cannot be promoted.
          runbook: 'Give it the version and modules of its master, then restart it. "codis groups" shows the resynchronization.'
      - alert: CodisDataRollback
        expr: max by (job, group) (codis_group_rollback) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Group {{ $labels.group }} of cluster {{ $labels.job }} was rolled back by a restart"
          description: Its servers came back with older data than they had.
          runbook: '"codis info" shows the evidence. Check the data or restore a backup, then run "codis group ack".'
      - alert: CodisServerMemory
        expr: >-
          max by (job, group, server) (codis_server_memory_bytes) / max by (job, group, server) (codis_server_memory_limit_bytes) > 0.9
          and max by (job, group, server) (codis_server_memory_limit_bytes) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.server }} uses {{ $value | humanizePercentage }} of its maxmemory"
          description: Then it refuses writes with -OOM, or evicts keys, as its maxmemory-policy says.
          runbook: 'Raise its maxmemory, or move slots to other groups ("codis rebalance --by memory --dry-run"), or add a group first.'
      - alert: CodisMasterWithoutPersistence
        expr: >-
          max by (job, group, server) (codis_server_persistent) == 0
          and max by (job, group, server) (codis_server_master) == 1
        for: 10m
        labels: {severity: info}
        annotations:
          summary: "the master of group {{ $labels.group }}, {{ $labels.server }}, writes nothing to its disk"
          description: Started again after a crash it is empty. The cluster notices, and promotes a replica if there is one that has the data.
          runbook: Set appendonly yes or save, or see that nothing starts it by itself (no restart policy of systemd or Kubernetes).
      - alert: CodisUnsettledConnections
        expr: sum by (job, server) (codis_backend_unsettled_connections) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.server }} may still run requests of broken connections"
          description: CLIENT KILL has not been answered. No slot can leave the server until it has.
          runbook: The server hangs or the user that nodes log in with may not use CLIENT KILL. Restart the server, or grant the command.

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
          description: Counted are errors that clients do not make themselves, and ERR.
          runbook: 'Row "Errors" of the board shows the codes and servers. CLUSTERDOWN: no lease or no owner; TRYAGAIN: a hold; OOM, MISCONF, READONLY: the redis-server.'
      - alert: CodisLatency
        expr: >-
          histogram_quantile(0.99, sum by (job, le)
          (rate(codis_request_seconds_bucket{family!~"scripting|server|connection|cluster|codis"}[5m]))) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "p99 of cluster {{ $labels.job }} is {{ $value | humanizeDuration }}"
          description: One request in a hundred takes longer.
          runbook: 'Row "Servers" of the board: one slow server shows there. If none is, row "Event loops". SLOWLOG GET at a node names the requests and says where their time went.'
      - alert: CodisEventLoopLate
        expr: histogram_quantile(0.99, sum by (job, instance, loop, le) (rate(codis_loop_delay_seconds_bucket[5m]))) > 0.05
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "event loop {{ $labels.loop }} of {{ $labels.instance }} runs {{ $value | humanizeDuration }} late"
          description: The node has too little CPU, or one of its rounds takes long.
          runbook: Give the node more CPU or --loops, or spread its clients over more nodes. codis_loop_round_seconds tells the two apart.
      - alert: CodisEventLoopBusy
        expr: 7 * rate(codis_loop_round_seconds_sum[5m]) > 0.85
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "event loop {{ $labels.loop }} of {{ $labels.instance }} is busy {{ $value | humanizePercentage }} of the time"
          description: It can't take much more traffic.
          runbook: Raise --loops (one a core at most), or add nodes and spread the clients.
      - alert: CodisClientsNearLimit
        expr: sum by (job, instance) (codis_clients) / on (job, instance) codis_maxclients > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of maxclients"
          description: Further clients will be turned away.
          runbook: '"codis config set maxclients N", after a look at the file descriptor limit of the process; or more nodes.'
      - alert: CodisBuffersNearLimit
        expr: codis_buffer_bytes > 0.8 * codis_buffer_limit_bytes and codis_buffer_limit_bytes > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} buffers {{ $value | humanize1024 }}B, near node-memory-limit"
          description: At the limit the clients that hold the most are closed.
          runbook: CLIENT LIST at the node shows who holds it (qbuf, omem). Slow readers and huge pipelines are the usual reason.
      - alert: CodisHoldRefused
        expr: sum by (job, reason) (increase(codis_hold_refused_requests_total[5m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} requests got -TRYAGAIN because their slot was on hold ({{ $labels.reason }})"
          description: A hold took longer than hold-deadline, or more waited than hold-max-requests and hold-max-bytes allow.
          runbook: '"codis info" names the hold and which node or server it waits for.'

  - name: codis-moves
    rules:
      - alert: CodisJobStuck
        expr: max by (job) (codis_jobs_hindered) > 0 or max by (job) (codis_job_quiet_seconds) > 600
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "a job of cluster {{ $labels.job }} does not get on"
          description: It is tried again by itself; nothing is lost meanwhile, and its slots are served.
          runbook: '"codis jobs" gives the reason. Cure it, or cancel the job ("codis job cancel ID").'
      - alert: CodisSlotsUnassigned
        expr: max by (job) (codis_slots{phase="unassigned"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} slots of cluster {{ $labels.job }} have no group"
          description: Their keys can't be read or written.
          runbook: '"codis assign auto" spreads them over the groups.'

  - name: codis-raft
    rules:
      - alert: CodisLeaderChanges
        expr: max by (job) (increase(codis_raft_leader_changes_total[15m])) > 5
        labels: {severity: warning}
        annotations:
          summary: "cluster {{ $labels.job }} has changed its leader {{ $value }} times in 15 minutes"
          description: Moves and failovers begin anew with each leader.
          runbook: The voters' disks or network are too slow, or they have too little CPU. codis_raft_commit_seconds and the lag of the event loops tell.
      - alert: CodisCommitSlow
        expr: histogram_quantile(0.99, sum by (job, le) (rate(codis_raft_commit_seconds_bucket[5m]))) > 0.5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "commits of cluster {{ $labels.job }} take {{ $value | humanizeDuration }}"
          description: Leases are renewed by commits; when they take seconds, nodes lose theirs.
          runbook: Put --dir of the voters on a faster disk, which they share with no redis-server that saves.
      - alert: CodisApplyLag
        expr: codis_raft_commit_index - codis_raft_applied_index > 100
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} committed entries still to apply"
          description: Its disk hangs, or it is replaying its log.
          runbook: Look at the disk of --dir, and at the node's log.
      - alert: CodisCertificateExpires
        expr: codis_certificate_expires_timestamp_seconds - time() < 14 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the certificate of {{ $labels.instance }} is valid for {{ $value | humanizeDuration }} more"
          description: After that, clients that use TLS can't connect.
          runbook: Put a new one in place of the files of --tls-cert-file and --tls-key-file. The node reads it by itself.
      - alert: CodisDiskFull
        expr: codis_raft_disk_free_bytes / codis_raft_disk_bytes < 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the disk of {{ $labels.instance }}'s --dir has {{ $value | humanizePercentage }} left"
          description: A node that can't write its log stops taking part in the cluster.
          runbook: Free space there. The node itself needs some 100 MB.
