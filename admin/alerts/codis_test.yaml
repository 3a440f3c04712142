# promtool test rules codis_test.yaml: each rule fires for the faulty series and not
# for a healthy one. Samples are 15 s apart. Most cases use the series of version 1.0;
# TestEachProblemAlertsOnce and TestIncidentsAlertOnce cover codis_problem.
rule_files: [codis.yaml]
evaluation_interval: 1m
tests:
  - name: CodisClusterDown
    interval: 15s
    input_series:
      - {series: 'codis_build_info{job="c",instance="n1",version="a"}', values: '1x20 stale'}
      - {series: 'codis_build_info{job="c",instance="n2",version="a"}', values: '1x20 stale'}
      - {series: 'codis_build_info{job="d",instance="m1",version="a"}', values: '1x20 stale'}
      - {series: 'codis_build_info{job="d",instance="m2",version="a"}', values: '1x300'}
    promql_expr_test:
      - eval_time: 5m
        expr: ALERTS{alertname="CodisClusterDown"}
      - eval_time: 1h
        expr: ALERTS{alertname="CodisClusterDown", alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="CodisClusterDown",alertstate="firing",job="c",severity="critical"}', value: 1}
  - name: CodisNodeWithoutLease
    interval: 15s
    input_series:
      - {series: 'codis_lease_seconds{job="c",instance="n1"}', values: '4 4 0x20'}
      - {series: 'codis_lease_seconds{job="c",instance="n2"}', values: '4x22'}
    promql_expr_test:
      - eval_time: 3m
        expr: ALERTS{alertname="CodisNodeWithoutLease", alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="CodisNodeWithoutLease",alertstate="firing",job="c",instance="n1",severity="critical"}', value: 1}
  - name: CodisNodeUnprotected
    interval: 15s
    input_series:
      - {series: 'codis_raft_unprotected_nodes{job="c",instance="n1"}', values: '0 0 1x20'}
      - {series: 'codis_raft_unprotected_nodes{job="d",instance="m1"}', values: '0x22'}
    promql_expr_test:
      - eval_time: 3m
        expr: ALERTS{alertname="CodisNodeUnprotected", alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="CodisNodeUnprotected",alertstate="firing",job="c",severity="critical"}', value: 1}
  - name: CodisNoLeader
    interval: 15s
    input_series:
      - {series: 'codis_raft_is_leader{job="c",instance="n1"}', values: '1 1 0x20'}
      - {series: 'codis_raft_is_leader{job="c",instance="n2"}', values: '0x22'}
      - {series: 'codis_raft_is_leader{job="d",instance="m1"}', values: '1x22'}
    promql_expr_test:
      - eval_time: 3m
        expr: ALERTS{alertname="CodisNoLeader", alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="CodisNoLeader",alertstate="firing",job="c",severity="critical"}', value: 1}
  - name: CodisNodeDown
    interval: 15s
    input_series:
      - {series: 'up{job="c",instance="n1"}', values: '1 0x20'}
      - {series: 'up{job="c",instance="n2"}', values: '1x22'}
      - {series: 'codis_build_info{job="c",instance="n2"}', values: '1x22'}
      - {series: 'up{job="other",instance="x"}', values: '0x22'}
    promql_expr_test:
      - eval_time: 4m
        expr: ALERTS{alertname="CodisNodeDown", alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="CodisNodeDown",alertstate="firing",job="c",instance="n1",severity="warning"}', value: 1}
  - name: CodisNodeNotReady
    interval: 15s
    input_series:
      - {series: 'codis_ready{job="c",instance="n1"}', values: '0x20'}
    promql_expr_test:
      - eval_time: 4m
        expr: ALERTS{alertname="CodisNodeNotReady", alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="CodisNodeNotReady",alertstate="firing",job="c",instance="n1",severity="warning"}', value: 1}
  - name: CodisNodeMissing
    interval: 15s
    input_series:
      - {series: 'codis_raft_nodes{job="c",instance="n1"}', values: '3x40'}
      - {series: 'codis_build_info{job="c",instance="n1",version="a"}', values: '1x40'}
      - {series: 'codis_build_info{job="c",instance="n2",version="b"}', values: '1x40'}
    promql_expr_test:
      - eval_time: 8m
        expr: ALERTS{alertname="CodisNodeMissing", alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="CodisNodeMissing",alertstate="firing",job="c",severity="warning"}', value: 1}
  - name: CodisFewVoters
    interval: 15s
    input_series:
      - {series: 'codis_raft_voters{job="c",instance="n1"}', values: '2x80'}
    promql_expr_test:
      - eval_time: 18m
        expr: ALERTS{alertname="CodisFewVoters", alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="CodisFewVoters",alertstate="firing",job="c",severity="warning"}', value: 1}
  - name: CodisTableBehind
    interval: 15s
    input_series:
      - {series: 'codis_table_epoch{job="c",instance="n1"}', values: '70x40'}
      - {series: 'codis_table_epoch{job="c",instance="n2"}', values: '75x40'}
      - {series: 'codis_table_epoch{job="d",instance="m"}', values: '9x40'}
    promql_expr_test:
      - eval_time: 4m
        expr: ALERTS{alertname="CodisTableBehind", alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="CodisTableBehind",alertstate="firing",job="c",instance="n1",severity="warning"}', value: 1}
  - name: CodisFailed
    interval: 15s
    input_series:
      - {series: 'codis_raft_failed{job="c",instance="n1"}', values: '0 1x20'}
    promql_expr_test:
      - eval_time: 2m
        expr: ALERTS{alertname="CodisFailed", alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="CodisFailed",alertstate="firing",job="c",instance="n1",severity="critical"}', value: 1}
  - name: CodisGroupWithoutMaster
    interval: 15s
    input_series:
      - {series: 'codis_group_master_up{job="c",instance="n1",group="1"}', values: '0x40'}
      - {series: 'codis_group_master_up{job="c",instance="n2",group="1"}', values: '0x40'}
      - {series: 'codis_group_slots{job="c",instance="n1",group="1"}', values: '512x40'}
      - {series: 'codis_group_master_up{job="c",instance="n1",group="2"}', values: '0x40'}
      - {series: 'codis_group_master_up{job="c",instance="n2",group="2"}', values: '1x40'}
      - {series: 'codis_group_slots{job="c",instance="n1",group="2"}', values: '512x40'}
      - {series: 'codis_group_master_up{job="c",instance="n1",group="3"}', values: '0x40'}
      - {series: 'codis_group_slots{job="c",instance="n1",group="3"}', values: '0x40'}
    promql_expr_test:
      - eval_time: 1m
        expr: ALERTS{alertname="CodisGroupWithoutMaster", alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="CodisGroupWithoutMaster",alertstate="firing",job="c",group="1",severity="critical"}', value: 1}
  - name: CodisFailoverNotPossible
    interval: 15s
    input_series:
      - {series: 'codis_group_failover_possible{job="c",instance="n1",group="1"}', values: '0x40'}
      - {series: 'codis_group_slots{job="c",instance="n1",group="1"}', values: '512x40'}
      - {series: 'codis_group_failover_possible{job="c",instance="n1",group="2"}', values: '1x40'}
      - {series: 'codis_group_slots{job="c",instance="n1",group="2"}', values: '512x40'}
    promql_expr_test:
      - eval_time: 8m
        expr: ALERTS{alertname="CodisFailoverNotPossible", alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="CodisFailoverNotPossible",alertstate="firing",job="c",group="1",severity="warning"}', value: 1}
  - name: CodisFailover
    interval: 15s
    input_series:
      - {series: 'codis_group_last_failover_timestamp_seconds{job="c",instance="n1",group="1"}', values: '0 60x20'}
      - {series: 'codis_group_last_failover_timestamp_seconds{job="c",instance="n1",group="2"}', values: '-5000x20'}
    promql_expr_test:
      - eval_time: 3m
        expr: ALERTS{alertname="CodisFailover", alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="CodisFailover",alertstate="firing",job="c",group="1",severity="info"}', value: 1}
  - name: CodisTurnStuck
    interval: 15s
    input_series:
      - {series: 'codis_group_turn_seconds{job="c",instance="n1",group="1"}', values: '0+15x20'}
      - {series: 'codis_group_turn_seconds{job="c",instance="n1",group="2"}', values: '0x20'}
    promql_expr_test:
      - eval_time: 1m
        expr: ALERTS{alertname="CodisTurnStuck", alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="CodisTurnStuck",alertstate="firing",job="c",group="1",severity="critical"}', value: 1}
  - name: CodisReplicaLag
    interval: 15s
    input_series:
      - {series: 'codis_server_lag_bytes{job="c",instance="n1",group="1",server="r:1"}', values: '2e7x40'}
      - {series: 'codis_server_lag_bytes{job="c",instance="n1",group="1",server="r:2"}', values: '10x40'}
    promql_expr_test:
      - eval_time: 4m
        expr: ALERTS{alertname="CodisReplicaLag", alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="CodisReplicaLag",alertstate="firing",job="c",group="1",server="r:1",severity="warning"}', value: 1}
  - name: CodisReplicaLinkDown
    interval: 15s
    input_series:
      - {series: 'codis_server_link_up{job="c",instance="n1",group="1",server="r:1"}', values: '0x40'}
      - {series: 'codis_server_master{job="c",instance="n1",group="1",server="r:1"}', values: '0x40'}
    promql_expr_test:
      - eval_time: 4m
        expr: ALERTS{alertname="CodisReplicaLinkDown", alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="CodisReplicaLinkDown",alertstate="firing",job="c",group="1",server="r:1",severity="warning"}', value: 1}
  - name: CodisServerRoleWrong
    interval: 15s
    input_series:
      - {series: 'codis_server_role_wrong{job="c",instance="n1",group="1",server="r:1"}', values: '1x40'}
    promql_expr_test:
      - eval_time: 4m
        expr: ALERTS{alertname="CodisServerRoleWrong", alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="CodisServerRoleWrong",alertstate="firing",job="c",group="1",server="r:1",severity="warning"}', value: 1}
  - name: CodisReplicaDiverged
    interval: 15s
    input_series:
      - {series: 'codis_server_diverged{job="c",instance="n1",group="1",server="r:1"}', values: '1x40'}
    promql_expr_test:
      - eval_time: 4m
        expr: ALERTS{alertname="CodisReplicaDiverged", alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="CodisReplicaDiverged",alertstate="firing",job="c",group="1",server="r:1",severity="warning"}', value: 1}
  - name: CodisServerSick
    interval: 15s
    input_series:
      - {series: 'codis_server_unfit{job="c",instance="n1",group="1",server="r:1"}', values: '1x40'}
    promql_expr_test:
      - eval_time: 4m
        expr: ALERTS{alertname="CodisServerSick", alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="CodisServerSick",alertstate="firing",job="c",group="1",server="r:1",severity="warning"}', value: 1}
  - name: CodisDataRollback
    interval: 15s
    input_series:
      - {series: 'codis_group_rollback{job="c",instance="n1",group="1"}', values: '1x40'}
    promql_expr_test:
      - eval_time: 4m
        expr: ALERTS{alertname="CodisDataRollback", alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="CodisDataRollback",alertstate="firing",job="c",group="1",severity="critical"}', value: 1}
  - name: CodisServerMemory
    interval: 15s
    input_series:
      - {series: 'codis_server_memory_bytes{job="c",instance="n1",group="1",server="a:1"}', values: '95x40'}
      - {series: 'codis_server_memory_limit_bytes{job="c",instance="n1",group="1",server="a:1"}', values: '100x40'}
      - {series: 'codis_server_memory_bytes{job="c",instance="n1",group="1",server="b:1"}', values: '95x40'}
      - {series: 'codis_server_memory_limit_bytes{job="c",instance="n1",group="1",server="b:1"}', values: '0x40'}
      - {series: 'codis_server_memory_bytes{job="c",instance="n1",group="1",server="c:1"}', values: '5x40'}
      - {series: 'codis_server_memory_limit_bytes{job="c",instance="n1",group="1",server="c:1"}', values: '100x40'}
    promql_expr_test:
      - eval_time: 8m
        expr: ALERTS{alertname="CodisServerMemory", alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="CodisServerMemory",alertstate="firing",job="c",group="1",server="a:1",severity="warning"}', value: 1}
  - name: CodisMasterWithoutPersistence
    interval: 15s
    input_series:
      - {series: 'codis_server_persistent{job="c",instance="n1",group="1",server="a:1"}', values: '0x80'}
      - {series: 'codis_server_master{job="c",instance="n1",group="1",server="a:1"}', values: '1x80'}
      - {series: 'codis_server_persistent{job="c",instance="n1",group="1",server="b:1"}', values: '0x80'}
      - {series: 'codis_server_master{job="c",instance="n1",group="1",server="b:1"}', values: '0x80'}
      - {series: 'codis_server_persistent{job="c",instance="n1",group="1",server="c:1"}', values: '1x80'}
      - {series: 'codis_server_master{job="c",instance="n1",group="1",server="c:1"}', values: '1x80'}
    promql_expr_test:
      - eval_time: 14m
        expr: ALERTS{alertname="CodisMasterWithoutPersistence", alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="CodisMasterWithoutPersistence",alertstate="firing",job="c",group="1",server="a:1",severity="info"}', value: 1}
  - name: CodisUnsettledConnections
    interval: 15s
    input_series:
      - {series: 'codis_backend_unsettled_connections{job="c",instance="n1",server="r:1"}', values: '2x40'}
    promql_expr_test:
      - eval_time: 8m
        expr: ALERTS{alertname="CodisUnsettledConnections", alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="CodisUnsettledConnections",alertstate="firing",job="c",server="r:1",severity="warning"}', value: 1}
  - name: CodisErrors
    interval: 15s
    input_series:
      - {series: 'codis_request_errors_total{job="c",instance="n1",family="string",code="CLUSTERDOWN"}', values: '0+30x60'}
      - {series: 'codis_request_errors_total{job="c",instance="n1",family="string",code="WRONGTYPE"}', values: '0+900x60'}
      - {series: 'codis_requests_total{job="c",instance="n1",family="string"}', values: '0+1500x60'}
    promql_expr_test:
      - eval_time: 12m
        expr: ALERTS{alertname="CodisErrors", alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="CodisErrors",alertstate="firing",job="c",severity="warning"}', value: 1}
  - name: CodisLatency
    interval: 15s
    input_series:
      - {series: 'codis_request_seconds_bucket{job="c",instance="n1",family="string",le="0.05"}', values: '0+90x90'}
      - {series: 'codis_request_seconds_bucket{job="c",instance="n1",family="string",le="0.1"}', values: '0+100x90'}
      - {series: 'codis_request_seconds_bucket{job="c",instance="n1",family="string",le="+Inf"}', values: '0+100x90'}
      - {series: 'codis_request_seconds_bucket{job="d",instance="m1",family="string",le="0.05"}', values: '0+100x90'}
      - {series: 'codis_request_seconds_bucket{job="d",instance="m1",family="string",le="+Inf"}', values: '0+100x90'}
    promql_expr_test:
      - eval_time: 20m
        expr: ALERTS{alertname="CodisLatency", alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="CodisLatency",alertstate="firing",job="c",severity="warning"}', value: 1}
  - name: CodisEventLoopLate
    interval: 15s
    input_series:
      - {series: 'codis_loop_delay_seconds_bucket{job="c",instance="n1",loop="0",le="0.05"}', values: '0+90x60'}
      - {series: 'codis_loop_delay_seconds_bucket{job="c",instance="n1",loop="0",le="0.1"}', values: '0+100x60'}
      - {series: 'codis_loop_delay_seconds_bucket{job="c",instance="n1",loop="0",le="+Inf"}', values: '0+100x60'}
    promql_expr_test:
      - eval_time: 12m
        expr: ALERTS{alertname="CodisEventLoopLate", alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="CodisEventLoopLate",alertstate="firing",job="c",instance="n1",loop="0",severity="warning"}', value: 1}
  - name: CodisEventLoopBusy
    interval: 15s
    input_series:
      - {series: 'codis_loop_round_seconds_sum{job="c",instance="n1",loop="0"}', values: '0+2x90'}
      - {series: 'codis_loop_round_seconds_sum{job="c",instance="n1",loop="1"}', values: '0+1x90'}
    promql_expr_test:
      - eval_time: 18m
        expr: ALERTS{alertname="CodisEventLoopBusy", alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="CodisEventLoopBusy",alertstate="firing",job="c",instance="n1",loop="0",severity="warning"}', value: 1}
  - name: CodisClientsNearLimit
    interval: 15s
    input_series:
      - {series: 'codis_clients{job="c",instance="n1",state="idle"}', values: '900x40'}
      - {series: 'codis_clients{job="c",instance="n1",state="held"}', values: '50x40'}
      - {series: 'codis_maxclients{job="c",instance="n1"}', values: '1000x40'}
    promql_expr_test:
      - eval_time: 8m
        expr: ALERTS{alertname="CodisClientsNearLimit", alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="CodisClientsNearLimit",alertstate="firing",job="c",instance="n1",severity="warning"}', value: 1}
  - name: CodisBuffersNearLimit
    interval: 15s
    input_series:
      - {series: 'codis_buffer_bytes{job="c",instance="n1"}', values: '900x40'}
      - {series: 'codis_buffer_limit_bytes{job="c",instance="n1"}', values: '1000x40'}
      - {series: 'codis_buffer_bytes{job="c",instance="n2"}', values: '900x40'}
      - {series: 'codis_buffer_limit_bytes{job="c",instance="n2"}', values: '0x40'}
    promql_expr_test:
      - eval_time: 4m
        expr: ALERTS{alertname="CodisBuffersNearLimit", alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="CodisBuffersNearLimit",alertstate="firing",job="c",instance="n1",severity="warning"}', value: 1}
  - name: CodisHoldRefused
    interval: 15s
    input_series:
      - {series: 'codis_hold_refused_requests_total{job="c",instance="n1",reason="deadline"}', values: '0x4 7x20'}
      - {series: 'codis_hold_refused_requests_total{job="c",instance="n1",reason="queue_full"}', values: '0x30'}
    promql_expr_test:
      - eval_time: 2m
        expr: ALERTS{alertname="CodisHoldRefused", alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="CodisHoldRefused",alertstate="firing",job="c",reason="deadline",severity="warning"}', value: 1}
  - name: CodisJobStuck
    interval: 15s
    input_series:
      - {series: 'codis_jobs_hindered{job="c",instance="n1"}', values: '1x60'}
      - {series: 'codis_job_quiet_seconds{job="c",instance="n1"}', values: '5x60'}
    promql_expr_test:
      - eval_time: 14m
        expr: ALERTS{alertname="CodisJobStuck", alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="CodisJobStuck",alertstate="firing",job="c",severity="warning"}', value: 1}
  - name: CodisSlotsUnassigned
    interval: 15s
    input_series:
      - {series: 'codis_slots{job="c",instance="n1",phase="unassigned"}', values: '12x60'}
      - {series: 'codis_slots{job="c",instance="n1",phase="serving"}', values: '1012x60'}
    promql_expr_test:
      - eval_time: 14m
        expr: ALERTS{alertname="CodisSlotsUnassigned", alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="CodisSlotsUnassigned",alertstate="firing",job="c",severity="warning"}', value: 1}
  - name: CodisLeaderChanges
    interval: 15s
    input_series:
      - {series: 'codis_raft_leader_changes_total{job="c",instance="n1"}', values: '0+1x60'}
    promql_expr_test:
      - eval_time: 14m
        expr: ALERTS{alertname="CodisLeaderChanges", alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="CodisLeaderChanges",alertstate="firing",job="c",severity="warning"}', value: 1}
  - name: CodisCommitSlow
    interval: 15s
    input_series:
      - {series: 'codis_raft_commit_seconds_bucket{job="c",instance="n1",kind="lease",le="0.512"}', values: '0+90x60'}
      - {series: 'codis_raft_commit_seconds_bucket{job="c",instance="n1",kind="lease",le="1.024"}', values: '0+100x60'}
      - {series: 'codis_raft_commit_seconds_bucket{job="c",instance="n1",kind="lease",le="+Inf"}', values: '0+100x60'}
    promql_expr_test:
      - eval_time: 12m
        expr: ALERTS{alertname="CodisCommitSlow", alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="CodisCommitSlow",alertstate="firing",job="c",severity="warning"}', value: 1}
  - name: CodisApplyLag
    interval: 15s
    input_series:
      - {series: 'codis_raft_commit_index{job="c",instance="n1"}', values: '500x40'}
      - {series: 'codis_raft_applied_index{job="c",instance="n1"}', values: '10x40'}
    promql_expr_test:
      - eval_time: 3m
        expr: ALERTS{alertname="CodisApplyLag", alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="CodisApplyLag",alertstate="firing",job="c",instance="n1",severity="warning"}', value: 1}
  - name: CodisReloadFailed
    interval: 15s
    input_series:
      - {series: 'codis_config_last_reload_successful{job="c",instance="n1"}', values: '0x40'}
      - {series: 'codis_config_last_reload_successful{job="c",instance="n2"}', values: '1x40'}
    promql_expr_test:
      - eval_time: 8m
        expr: ALERTS{alertname="CodisReloadFailed", alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="CodisReloadFailed",alertstate="firing",job="c",instance="n1",severity="warning"}', value: 1}
  - name: CodisCertificateExpires
    interval: 15s
    input_series:
      - {series: 'codis_certificate_expires_timestamp_seconds{job="c",instance="n1"}', values: '1200000x40'}
      - {series: 'codis_certificate_expires_timestamp_seconds{job="c",instance="n2"}', values: '7000000x40'}
    promql_expr_test:
      - eval_time: 8m
        expr: ALERTS{alertname="CodisCertificateExpires", alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="CodisCertificateExpires",alertstate="firing",job="c",instance="n1",severity="warning"}', value: 1}
  - name: CodisServerCertificateExpires
    interval: 15s
    input_series:
      - {series: 'codis_server_certificate_expires_timestamp_seconds{job="c",instance="n1",group="1",server="a:1"}', values: '1200000x40'}
      - {series: 'codis_server_certificate_expires_timestamp_seconds{job="c",instance="n1",group="1",server="b:1"}', values: '7000000x40'}
      - {series: 'codis_server_certificate_expires_timestamp_seconds{job="c",instance="n1",group="1",server="c:1"}', values: '0x40'}
    promql_expr_test:
      - eval_time: 8m
        expr: ALERTS{alertname="CodisServerCertificateExpires", alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="CodisServerCertificateExpires",alertstate="firing",group="1",job="c",server="a:1",severity="warning"}', value: 1}
  - name: CodisDiskFull
    interval: 15s
    input_series:
      - {series: 'codis_raft_disk_free_bytes{job="c",instance="n1"}', values: '5x40'}
      - {series: 'codis_raft_disk_bytes{job="c",instance="n1"}', values: '100x40'}
    promql_expr_test:
      - eval_time: 8m
        expr: ALERTS{alertname="CodisDiskFull", alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="CodisDiskFull",alertstate="firing",job="c",instance="n1",severity="warning"}', value: 1}
  - name: CodisBackupOverdue
    interval: 15s
    input_series:
      - {series: 'codis_backup_last_success_timestamp_seconds{job="c",instance="n1"}', values: '1x40'}
      - {series: 'codis_backup_max_age_seconds{job="c",instance="n1"}', values: '60x40'}
      - {series: 'codis_backup_last_success_timestamp_seconds{job="recent",instance="n1"}', values: '1x40'}
      - {series: 'codis_backup_max_age_seconds{job="recent",instance="n1"}', values: '3600x40'}
      - {series: 'codis_backup_last_success_timestamp_seconds{job="never",instance="n1"}', values: '0x40'}
      - {series: 'codis_backup_max_age_seconds{job="never",instance="n1"}', values: '60x40'}
      - {series: 'codis_backup_last_success_timestamp_seconds{job="disabled",instance="n1"}', values: '1x40'}
      - {series: 'codis_backup_max_age_seconds{job="disabled",instance="n1"}', values: '0x40'}
    promql_expr_test:
      - eval_time: 8m
        expr: ALERTS{alertname="CodisBackupOverdue", alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="CodisBackupOverdue",alertstate="firing",job="c",severity="warning"}', value: 1}
  - name: CodisBackupFailing
    interval: 1m
    input_series:
      - {series: 'codis_backup_consecutive_failures{job="c",instance="n1"}', values: '3x125'}
      - {series: 'codis_backup_consecutive_failures{job="recovered",instance="n1"}', values: '3x60 0x65'}
    promql_expr_test:
      - eval_time: 122m
        expr: ALERTS{alertname="CodisBackupFailing", alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="CodisBackupFailing",alertstate="firing",job="c",severity="warning"}', value: 1}
  - name: CodisStandbyLag
    interval: 15s
    input_series:
      - {series: 'codis_standby_max_lag_seconds{job="c",instance="n1"}', values: '30x80'}
      - {series: 'codis_standby_lag_seconds{job="c",instance="n1",site="west",group="1"}', values: '45x80'}
      - {series: 'codis_standby_lag_seconds{job="c",instance="n1",site="west",group="2"}', values: '45x80'}
      - {series: 'codis_standby_lag_seconds{job="c",instance="n4",site="west",group="2"}', values: '1x80'}
      - {series: 'codis_standby_lag_seconds{job="c",instance="n1",site="west",group="3"}', values: '+Inf+0x80'}
    promql_expr_test:
      - eval_time: 18m
        expr: ALERTS{alertname="CodisStandbyLag", alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="CodisStandbyLag",alertstate="firing",group="1",job="c",severity="warning",site="west"}', value: 1}
  - name: CodisStandbyIncomplete
    interval: 15s
    input_series:
      - {series: 'codis_standby_max_lag_seconds{job="c",instance="n1"}', values: '30x80'}
      - {series: 'codis_standby_lag_seconds{job="c",instance="n1",site="west",group="1"}', values: '45x80'}
      - {series: 'codis_standby_lag_seconds{job="c",instance="n1",site="west",group="2"}', values: '+Inf+0x80'}
      - {series: 'codis_standby_lag_seconds{job="c",instance="n4",site="west",group="2"}', values: '1x80'}
      - {series: 'codis_standby_lag_seconds{job="c",instance="n1",site="west",group="3"}', values: '+Inf+0x80'}
    promql_expr_test:
      - eval_time: 18m
        expr: ALERTS{alertname="CodisStandbyIncomplete", alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="CodisStandbyIncomplete",alertstate="firing",group="3",job="c",severity="warning",site="west"}', value: 1}
  - name: CodisProblemCritical
    interval: 15s
    input_series:
      - {series: 'codis_node_info{job="e",instance="n1",node_id="n1",url="https://n1:39000"}', values: '1x240'}
      - {series: 'codis_problem{job="e",instance="n1",code="new",level="critical",group="1",server="a:1"}', values: '1x240'}
    promql_expr_test:
      - eval_time: 1m
        expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="CodisProblemCritical",severity="critical"}', value: 1}
  - name: CodisProblem
    interval: 15s
    input_series:
      - {series: 'codis_node_info{job="e",instance="n1",node_id="n1",url="https://n1:39000"}', values: '1x240'}
      - {series: 'codis_problem{job="e",instance="n1",code="new",level="degraded",group="1",server="a:1"}', values: '1x240'}
      - {series: 'codis_node_info{job="d",instance="m1",node_id="n1",url="https://m1:39000"}', values: '1x240'}
    alert_rule_test:
      - eval_time: 2m
        alertname: CodisProblem
        exp_alerts:
          - exp_labels: {job: e, code: new, level: degraded, group: 1, server: "a:1", severity: warning}
            exp_annotations:
              summary: Cluster e reports new on a:1 in group 1
              description: Some requests are refused, redundancy is reduced, or changes are impossible.
              docs: codis docs problems
              runbook: '"codis info" shows the cause and the remedy. If it does not, run it on a node that exports this codis_problem.'
              runbook_url: https://n1:39000/docs/problems#new
  - name: CodisNotice
    interval: 15s
    input_series:
      - {series: 'codis_node_info{job="e",instance="n1",node_id="n1",url="https://n1:39000"}', values: '1x240'}
      - {series: 'codis_problem{job="e",instance="n1",code="new",level="notice",group="1",server="a:1"}', values: '1x240'}
    promql_expr_test:
      - eval_time: 1h
        expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="CodisNotice",severity="info"}', value: 1}
