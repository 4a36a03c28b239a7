# Tests of the alerts: promtool test rules alerts_test.yml
rule_files: [alerts.yml]
evaluation_interval: 30s
tests:
  # no leader
  - interval: 30s
    input_series:
      - series: 'quorate_is_leader{job="quorate-edge", instance="a1"}'
        values: "1 0x8"
      - series: 'quorate_is_leader{job="quorate-edge", instance="a2"}'
        values: "0x9"
    alert_rule_test:
      - eval_time: 2m
        alertname: QuorateNoLeader
        exp_alerts:
          - exp_labels: {severity: critical, job: quorate-edge}
            exp_annotations:
              summary: "quorate-edge: the cluster has no leader, so no tasks are running"
              runbook: docs/operations.md#quoratenoleader
  # no leader, no alert yet
  - interval: 30s
    input_series:
      - series: 'quorate_is_leader{job="quorate-edge", instance="a1"}'
        values: "1 0x8"
      - series: 'quorate_is_leader{job="quorate-edge", instance="a2"}'
        values: "0x9"
    alert_rule_test:
      - eval_time: 30s
        alertname: QuorateNoLeader
        exp_alerts: []
  # a normal leader change
  - interval: 30s
    input_series:
      - series: 'quorate_is_leader{job="quorate-edge", instance="a1"}'
        values: "1 1 0x7"
      - series: 'quorate_is_leader{job="quorate-edge", instance="a2"}'
        values: "0 0 1x7"
    alert_rule_test:
      - eval_time: 3m
        alertname: QuorateNoLeader
        exp_alerts: []
  # two leaders
  - interval: 30s
    input_series:
      - series: 'quorate_is_leader{job="quorate-edge", instance="a1"}'
        values: "1x8"
      - series: 'quorate_is_leader{job="quorate-edge", instance="a2"}'
        values: "1x8"
    alert_rule_test:
      - eval_time: 3m
        alertname: QuorateTwoLeaders
        exp_alerts:
          - exp_labels: {severity: critical, job: quorate-edge}
            exp_annotations:
              summary: "quorate-edge: 2 agents are acting as the leader at the same time"
              runbook: docs/operations.md#quoratetwoleaders
  # two leaders, no alert yet
  - interval: 30s
    input_series:
      - series: 'quorate_is_leader{job="quorate-edge", instance="a1"}'
        values: "1x8"
      - series: 'quorate_is_leader{job="quorate-edge", instance="a2"}'
        values: "1x8"
    alert_rule_test:
      - eval_time: 1m
        alertname: QuorateTwoLeaders
        exp_alerts: []
  # five epochs in 15 minutes
  - interval: 1m
    input_series:
      - series: 'quorate_epoch{job="quorate-edge", instance="a1"}'
        values: "1 2 3 4 5 6 6x10"
    alert_rule_test:
      - eval_time: 10m
        alertname: QuorateLeaderFlapping
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate-edge}
            exp_annotations:
              summary: "quorate-edge: leadership changed 5 times in 15 minutes"
              runbook: docs/operations.md#quorateleaderflapping
  # leadership is transferred and transferred back
  - interval: 1m
    input_series:
      - series: 'quorate_epoch{job="quorate-edge", instance="a1"}'
        values: "1 2 3 3x12"
    alert_rule_test:
      - eval_time: 10m
        alertname: QuorateLeaderFlapping
        exp_alerts: []
  # quorum is lost
  - interval: 30s
    input_series:
      - series: 'quorate_readiness_check_passed{job="quorate-edge", instance="a1", check="majority"}'
        values: "1 0x8"
    alert_rule_test:
      - eval_time: 3m
        alertname: QuorateNoMajority
        exp_alerts:
          - exp_labels: {severity: critical, job: quorate-edge, instance: a1, check: majority}
            exp_annotations:
              summary: "quorate-edge: a1 cannot reach a quorum of voters"
              runbook: docs/operations.md#quoratenomajority
  # quorum is lost, no alert yet
  - interval: 30s
    input_series:
      - series: 'quorate_readiness_check_passed{job="quorate-edge", instance="a1", check="majority"}'
        values: "1 0x8"
    alert_rule_test:
      - eval_time: 1m
        alertname: QuorateNoMajority
        exp_alerts: []
  # TCP to one follower is blocked
  - interval: 30s
    input_series:
      - series: 'quorate_replication_fault{job="quorate-edge", instance="a1", member="a3", address="10.0.0.3:8559", peer="a1", protocol="tcp"}'
        values: "1x10"
      - series: 'quorate_replication_fault{job="quorate-edge", instance="a2", member="a3", address="10.0.0.3:8559", peer="a2", protocol="tcp"}'
        values: "1x10"
    alert_rule_test:
      - eval_time: 1m
        alertname: QuorateCannotReplicate
        exp_alerts: []
      - eval_time: 3m
        alertname: QuorateCannotReplicate
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate-edge, member: a3, address: "10.0.0.3:8559", protocol: tcp}
            exp_annotations:
              summary: "quorate-edge: a3 at 10.0.0.3:8559 cannot replicate (tcp)"
              runbook: docs/operations.md#quoratecannotreplicate
  # three voters tolerate no failure, and a cluster of one never did
  - interval: 30s
    input_series:
      - series: 'quorate_failure_tolerance{job="quorate-edge", instance="a1"}'
        values: "1 0x20"
      - series: 'quorate_failure_tolerance_when_healthy{job="quorate-edge", instance="a1"}'
        values: "1x21"
      - series: 'quorate_quorum_held{job="quorate-edge", instance="a1"}'
        values: "1x21"
      - series: 'quorate_failure_tolerance{job="quorate-lab", instance="b1"}'
        values: "0x21"
      - series: 'quorate_failure_tolerance_when_healthy{job="quorate-lab", instance="b1"}'
        values: "0x21"
      - series: 'quorate_quorum_held{job="quorate-lab", instance="b1"}'
        values: "1x21"
    alert_rule_test:
      - eval_time: 3m
        alertname: QuorateFailureToleranceLow
        exp_alerts: []
      - eval_time: 8m
        alertname: QuorateFailureToleranceLow
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate-edge}
            exp_annotations:
              summary: "quorate-edge: the cluster survives only 0 more failures; see `quorate status`"
              runbook: docs/operations.md#quoratefailuretolerancelow
  # a healthy cluster has a one-day certificate, and a machine that was removed
  - interval: 1m
    input_series:
      - series: 'quorate_api_certificate_expiry_timestamp_seconds{job="quorate-edge", instance="a1"}'
        values: "86400x70"
      - series: 'quorate_cluster_health_problems{job="quorate-edge", instance="a1", kind="certificate"}'
        values: "0x70"
      - series: 'quorate_cluster_health{job="quorate-edge", instance="a1", status="healthy"}'
        values: "1x70"
      - series: 'up{job="quorate-edge", instance="a1"}'
        values: "1x70"
      - series: 'up{job="quorate-edge", instance="a4"}'
        values: "1x20 stale"
    alert_rule_test:
      - eval_time: 65m
        alertname: QuorateCertificateExpires
        exp_alerts: []
      - eval_time: 65m
        alertname: QuorateAgentMissing
        exp_alerts: []
  # one of three is down
  - interval: 30s
    input_series:
      - series: 'quorate_members{job="quorate-edge", instance="a1", state="down"}'
        values: "0 1x20"
      - series: 'quorate_members{job="quorate-edge", instance="a2", state="down"}'
        values: "0 1x20"
    alert_rule_test:
      - eval_time: 8m
        alertname: QuorateMemberDown
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate-edge}
            exp_annotations:
              summary: "quorate-edge: 1 members are down"
              runbook: docs/operations.md#quoratememberdown
  # one of three is down, no alert yet
  - interval: 30s
    input_series:
      - series: 'quorate_members{job="quorate-edge", instance="a1", state="down"}'
        values: "0 1x20"
      - series: 'quorate_members{job="quorate-edge", instance="a2", state="down"}'
        values: "0 1x20"
    alert_rule_test:
      - eval_time: 4m
        alertname: QuorateMemberDown
        exp_alerts: []
  # an agent is not responding
  - interval: 30s
    input_series:
      - series: 'up{job="quorate-edge", instance="a1"}'
        values: "1 0x10"
      - series: 'up{job="node", instance="a1"}'
        values: "0x10"
    alert_rule_test:
      - eval_time: 4m
        alertname: QuorateAgentDown
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate-edge, instance: a1}
            exp_annotations:
              summary: "quorate-edge: the API on a1 is not responding"
              runbook: docs/operations.md#quorateagentdown
  # an agent is not responding, no alert yet
  - interval: 30s
    input_series:
      - series: 'up{job="quorate-edge", instance="a1"}'
        values: "1 0x10"
      - series: 'up{job="node", instance="a1"}'
        values: "0x10"
    alert_rule_test:
      - eval_time: 1m
        alertname: QuorateAgentDown
        exp_alerts: []
  # an agent does not catch up
  - interval: 30s
    input_series:
      - series: 'quorate_readiness_check_passed{job="quorate-edge", instance="a1", check="caught-up"}'
        values: "0x20"
      - series: 'quorate_readiness_check_passed{job="quorate-edge", instance="a1", check="stopping"}'
        values: "0x20"
    alert_rule_test:
      - eval_time: 6m
        alertname: QuorateAgentNotReady
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate-edge, instance: a1, check: caught-up}
            exp_annotations:
              summary: "quorate-edge: a1 cannot process changes (caught-up)"
              runbook: docs/operations.md#quorateagentnotready
  # an agent does not catch up, no alert yet
  - interval: 30s
    input_series:
      - series: 'quorate_readiness_check_passed{job="quorate-edge", instance="a1", check="caught-up"}'
        values: "0x20"
      - series: 'quorate_readiness_check_passed{job="quorate-edge", instance="a1", check="stopping"}'
        values: "0x20"
    alert_rule_test:
      - eval_time: 4m
        alertname: QuorateAgentNotReady
        exp_alerts: []
  # no free disk space
  - interval: 30s
    input_series:
      - series: 'quorate_readiness_check_passed{job="quorate-edge", instance="a1", check="disk"}'
        values: "1 0x8"
    alert_rule_test:
      - eval_time: 3m
        alertname: QuorateDiskFull
        exp_alerts:
          - exp_labels: {severity: critical, job: quorate-edge, instance: a1, check: disk}
            exp_annotations:
              summary: "quorate-edge: a1 cannot write to its disk"
              runbook: docs/operations.md#quoratediskfull
  # no free disk space, no alert yet
  - interval: 30s
    input_series:
      - series: 'quorate_readiness_check_passed{job="quorate-edge", instance="a1", check="disk"}'
        values: "1 0x8"
    alert_rule_test:
      - eval_time: 1m
        alertname: QuorateDiskFull
        exp_alerts: []
  # little free disk space
  - interval: 30s
    input_series:
      - series: 'quorate_data_dir_free_bytes{job="quorate-edge", instance="a1"}'
        values: "104857600x40"
    alert_rule_test:
      - eval_time: 12m
        alertname: QuorateDiskLow
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate-edge, instance: a1}
            exp_annotations:
              summary: "quorate-edge: a1 has 100MiB free for its data directory"
              runbook: docs/operations.md#quoratedisklow
  # little free disk space, no alert yet
  - interval: 30s
    input_series:
      - series: 'quorate_data_dir_free_bytes{job="quorate-edge", instance="a1"}'
        values: "104857600x40"
    alert_rule_test:
      - eval_time: 9m
        alertname: QuorateDiskLow
        exp_alerts: []
  # enough free disk space
  - interval: 30s
    input_series:
      - series: 'quorate_data_dir_free_bytes{job="quorate-edge", instance="a1"}'
        values: "2e9x40"
    alert_rule_test:
      - eval_time: 12m
        alertname: QuorateDiskLow
        exp_alerts: []
  # 250 ms disk writes
  - interval: 30s
    input_series:
      - series: 'quorate_store_commit_duration_seconds_bucket{job="quorate-edge", instance="a1", le="0.1"}'
        values: "0x40"
      - series: 'quorate_store_commit_duration_seconds_bucket{job="quorate-edge", instance="a1", le="0.25"}'
        values: "0+10x40"
      - series: 'quorate_store_commit_duration_seconds_bucket{job="quorate-edge", instance="a1", le="+Inf"}'
        values: "0+10x40"
    alert_rule_test:
      - eval_time: 15m
        alertname: QuorateDiskSlow
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate-edge, instance: a1}
            exp_annotations:
              summary: "quorate-edge: durable writes on a1 are taking 248.5ms"
              runbook: docs/operations.md#quoratediskslow
  # 250 ms disk writes, no alert yet
  - interval: 30s
    input_series:
      - series: 'quorate_store_commit_duration_seconds_bucket{job="quorate-edge", instance="a1", le="0.1"}'
        values: "0x40"
      - series: 'quorate_store_commit_duration_seconds_bucket{job="quorate-edge", instance="a1", le="0.25"}'
        values: "0+10x40"
      - series: 'quorate_store_commit_duration_seconds_bucket{job="quorate-edge", instance="a1", le="+Inf"}'
        values: "0+10x40"
    alert_rule_test:
      - eval_time: 9m
        alertname: QuorateDiskSlow
        exp_alerts: []
  # a 500 ms stall
  - interval: 30s
    input_series:
      - series: 'quorate_timer_lateness_max_seconds{job="quorate-edge", instance="a1"}'
        values: "0.01x10 0.51x10"
    alert_rule_test:
      - eval_time: 6m
        alertname: QuorateTimersLate
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate-edge, instance: a1}
            exp_annotations:
              summary: "quorate-edge: a1 was starved of CPU time, which can cause leadership loss"
              runbook: docs/operations.md#quoratetimerslate
  # a 500 ms stall, no alert yet
  - interval: 30s
    input_series:
      - series: 'quorate_timer_lateness_max_seconds{job="quorate-edge", instance="a1"}'
        values: "0.01x10 0.51x10"
    alert_rule_test:
      - eval_time: 4m
        alertname: QuorateTimersLate
        exp_alerts: []
  # a late timer that is long past
  - interval: 30s
    input_series:
      - series: 'quorate_timer_lateness_max_seconds{job="quorate-edge", instance="a1"}'
        values: "0.51x60"
    alert_rule_test:
      - eval_time: 20m
        alertname: QuorateTimersLate
        exp_alerts: []
  # two suspicions a minute
  - interval: 30s
    input_series:
      - series: 'quorate_suspicions_total{job="quorate-edge", instance="a1"}'
        values: "0+1x60"
    alert_rule_test:
      - eval_time: 25m
        alertname: QuorateGossipUnsteady
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate-edge, instance: a1}
            exp_annotations:
              summary: "quorate-edge: a1 suspects other members 2 times a minute"
              runbook: docs/operations.md#quorategossipunsteady
  # two suspicions a minute, no alert yet
  - interval: 30s
    input_series:
      - series: 'quorate_suspicions_total{job="quorate-edge", instance="a1"}'
        values: "0+1x60"
    alert_rule_test:
      - eval_time: 5m
        alertname: QuorateGossipUnsteady
        exp_alerts: []
  # the socket queue is full
  - interval: 30s
    input_series:
      - series: 'quorate_packets_dropped_by_kernel_total{job="quorate-edge", instance="a1"}'
        values: "0+300x60"
    alert_rule_test:
      - eval_time: 20m
        alertname: QuoratePacketsLost
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate-edge, instance: a1}
            exp_annotations:
              summary: "quorate-edge: the kernel on a1 is dropping gossip datagrams"
              runbook: docs/operations.md#quoratepacketslost
  # the socket queue is full, no alert yet
  - interval: 30s
    input_series:
      - series: 'quorate_packets_dropped_by_kernel_total{job="quorate-edge", instance="a1"}'
        values: "0+300x60"
    alert_rule_test:
      - eval_time: 5m
        alertname: QuoratePacketsLost
        exp_alerts: []
  # a mismatched key
  - interval: 30s
    input_series:
      - series: 'quorate_packets_dropped_total{job="quorate-edge", instance="a1", reason="unknown_key"}'
        values: "0+30x80"
      - series: 'quorate_packets_dropped_total{job="quorate-edge", instance="a1", reason="replayed"}'
        values: "0+30x80"
    alert_rule_test:
      - eval_time: 30m
        alertname: QuorateUnknownSenders
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate-edge, instance: a1}
            exp_annotations:
              summary: "quorate-edge: a1 is receiving datagrams with a different key, cluster name or version"
              runbook: docs/operations.md#quorateunknownsenders
  # a mismatched key, no alert yet
  - interval: 30s
    input_series:
      - series: 'quorate_packets_dropped_total{job="quorate-edge", instance="a1", reason="unknown_key"}'
        values: "0+30x80"
      - series: 'quorate_packets_dropped_total{job="quorate-edge", instance="a1", reason="replayed"}'
        values: "0+30x80"
    alert_rule_test:
      - eval_time: 10m
        alertname: QuorateUnknownSenders
        exp_alerts: []
  # the last run failed
  - interval: 30s
    input_series:
      - series: 'quorate_task_last_run_success{job="quorate-edge", instance="a1", task="web"}'
        values: "1 0x20"
      - series: 'quorate_task_enabled{job="quorate-edge", instance="a1", task="web"}'
        values: "1x20"
    alert_rule_test:
      - eval_time: 7m
        alertname: QuorateTaskFailing
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate-edge, task: web}
            exp_annotations:
              summary: "quorate-edge: the last run of task web failed"
              runbook: docs/operations.md#quoratetaskfailing
  # the last run failed, no alert yet
  - interval: 30s
    input_series:
      - series: 'quorate_task_last_run_success{job="quorate-edge", instance="a1", task="web"}'
        values: "1 0x20"
      - series: 'quorate_task_enabled{job="quorate-edge", instance="a1", task="web"}'
        values: "1x20"
    alert_rule_test:
      - eval_time: 4m
        alertname: QuorateTaskFailing
        exp_alerts: []
  # a failover after four minutes: web keeps failing and drifting, and the next leader fixes db
  - interval: 30s
    input_series:
      - series: 'quorate_task_last_run_success{job="quorate-edge", instance="a1", task="web"}'
        values: "0x7 stale"
      - series: 'quorate_task_last_run_success{job="quorate-edge", instance="a2", task="web"}'
        values: "_x9 0x20"
      - series: 'quorate_task_enabled{job="quorate-edge", instance="a1", task="web"}'
        values: "1x7 stale"
      - series: 'quorate_task_enabled{job="quorate-edge", instance="a2", task="web"}'
        values: "_x9 1x20"
      - series: 'quorate_task_drifted{job="quorate-edge", instance="a1", task="web"}'
        values: "1x7 stale"
      - series: 'quorate_task_drifted{job="quorate-edge", instance="a2", task="web"}'
        values: "_x9 1x20"
      - series: 'quorate_task_last_run_success{job="quorate-edge", instance="a1", task="db"}'
        values: "0x7 stale"
      - series: 'quorate_task_last_run_success{job="quorate-edge", instance="a2", task="db"}'
        values: "_x9 1x20"
      - series: 'quorate_task_enabled{job="quorate-edge", instance="a1", task="db"}'
        values: "1x7 stale"
      - series: 'quorate_task_enabled{job="quorate-edge", instance="a2", task="db"}'
        values: "_x9 1x20"
      - series: 'quorate_task_drifted{job="quorate-edge", instance="a1", task="db"}'
        values: "1x7 stale"
      - series: 'quorate_task_drifted{job="quorate-edge", instance="a2", task="db"}'
        values: "_x9 0x20"
    alert_rule_test:
      - eval_time: 5m
        alertname: QuorateTaskFailing
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate-edge, task: web}
            exp_annotations:
              summary: "quorate-edge: the last run of task web failed"
              runbook: docs/operations.md#quoratetaskfailing
      - eval_time: 10m
        alertname: QuorateTaskDrifted
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate-edge, task: web}
            exp_annotations:
              summary: "quorate-edge: resources managed by task web have drifted"
              runbook: docs/operations.md#quoratetaskdrifted
  # a disabled task
  - interval: 30s
    input_series:
      - series: 'quorate_task_last_run_success{job="quorate-edge", instance="a1", task="web"}'
        values: "0x20"
      - series: 'quorate_task_enabled{job="quorate-edge", instance="a1", task="web"}'
        values: "0x20"
    alert_rule_test:
      - eval_time: 7m
        alertname: QuorateTaskFailing
        exp_alerts: []
  # a schedule that was missed
  - interval: 30s
    input_series:
      - series: 'quorate_task_next_run_timestamp_seconds{job="quorate-edge", instance="a1", task="web"}'
        values: "60x40"
      - series: 'quorate_task_enabled{job="quorate-edge", instance="a1", task="web"}'
        values: "1x40"
    alert_rule_test:
      - eval_time: 10m
        alertname: QuorateTaskLate
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate-edge, instance: a1, task: web}
            exp_annotations:
              summary: "quorate-edge: task web should have run 9m 0s ago"
              runbook: docs/operations.md#quoratetasklate
  # a schedule that was missed, no alert yet
  - interval: 30s
    input_series:
      - series: 'quorate_task_next_run_timestamp_seconds{job="quorate-edge", instance="a1", task="web"}'
        values: "60x40"
      - series: 'quorate_task_enabled{job="quorate-edge", instance="a1", task="web"}'
        values: "1x40"
    alert_rule_test:
      - eval_time: 5m
        alertname: QuorateTaskLate
        exp_alerts: []
  # a stuck run
  - interval: 5m
    input_series:
      - series: 'quorate_task_active_run_start_timestamp_seconds{job="quorate-edge", instance="a1", task="web"}'
        values: "0x20"
    alert_rule_test:
      - eval_time: 95m
        alertname: QuorateRunLong
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate-edge, instance: a1, task: web}
            exp_annotations:
              summary: "quorate-edge: a run of task web has taken 1h 35m 0s so far"
              runbook: docs/operations.md#quoraterunlong
  # a stuck run, no alert yet
  - interval: 5m
    input_series:
      - series: 'quorate_task_active_run_start_timestamp_seconds{job="quorate-edge", instance="a1", task="web"}'
        values: "0x20"
    alert_rule_test:
      - eval_time: 80m
        alertname: QuorateRunLong
        exp_alerts: []
  # drift
  - interval: 30s
    input_series:
      - series: 'quorate_task_drifted{job="quorate-edge", instance="a1", task="web"}'
        values: "0 1x40"
    alert_rule_test:
      - eval_time: 12m
        alertname: QuorateTaskDrifted
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate-edge, task: web}
            exp_annotations:
              summary: "quorate-edge: resources managed by task web have drifted"
              runbook: docs/operations.md#quoratetaskdrifted
  # a task with a hold and a warning
  - interval: 30s
    input_series:
      - series: 'quorate_task_held{job="quorate-edge", instance="a1", task="web"}'
        values: "0 1x10"
      - series: 'quorate_task_marked{job="quorate-edge", instance="a1", task="web"}'
        values: "0 1x10"
    alert_rule_test:
      - eval_time: 1m
        alertname: QuorateTaskHeld
        exp_alerts: []
      - eval_time: 1m
        alertname: QuorateTaskMarked
        exp_alerts: []
      - eval_time: 3m
        alertname: QuorateTaskHeld
        exp_alerts:
          - exp_labels: {severity: critical, job: quorate-edge, instance: a1, task: web}
            exp_annotations:
              summary: "quorate-edge: task web is held; `quorate task show web` says whether the leader releases it, or what you must do"
              runbook: docs/operations.md#quoratetaskheld
      - eval_time: 3m
        alertname: QuorateTaskMarked
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate-edge, instance: a1, task: web}
            exp_annotations:
              summary: "quorate-edge: task web has a warning; see `quorate task show web`"
              runbook: docs/operations.md#quoratetaskmarked
  # a guard stops one task, and an operator disabled another
  - interval: 30s
    input_series:
      - series: 'quorate_task_behind_since_timestamp_seconds{job="quorate-edge", instance="a1", task="web", reason="guard"}'
        values: '0x10'
      - series: 'quorate_task_needs_attention{job="quorate-edge", instance="a1", task="web"}'
        values: '1x10'
      - series: 'quorate_task_behind_since_timestamp_seconds{job="quorate-edge", instance="a1", task="db", reason="disabled"}'
        values: '0x10'
      - series: 'quorate_task_needs_attention{job="quorate-edge", instance="a1", task="db"}'
        values: '0x10'
    alert_rule_test:
      - eval_time: 3m
        alertname: QuorateTaskBehind
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate-edge, task: web}
            exp_annotations:
              summary: "quorate-edge: task web has been out of sync for 3m 0s; see `quorate task show web`"
              runbook: docs/operations.md#quoratetaskbehind
  # no member has the label
  - interval: 30s
    input_series:
      - series: 'quorate_tasks_unplaced{job="quorate-edge", instance="a1"}'
        values: "0 2x40"
    alert_rule_test:
      - eval_time: 15m
        alertname: QuorateTasksUnplaced
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate-edge, instance: a1}
            exp_annotations:
              summary: "quorate-edge: 2 tasks are waiting for an eligible executor"
              runbook: docs/operations.md#quoratetasksunplaced
  # no member has the label, no alert yet
  - interval: 30s
    input_series:
      - series: 'quorate_tasks_unplaced{job="quorate-edge", instance="a1"}'
        values: "0 2x40"
    alert_rule_test:
      - eval_time: 9m
        alertname: QuorateTasksUnplaced
        exp_alerts: []
  # Consul queries fail
  - interval: 30s
    input_series:
      - series: 'quorate_consul_queries{job="quorate-edge", instance="a1", state="failing"}'
        values: "2x20"
      - series: 'quorate_consul_queries{job="quorate-edge", instance="a1", state="watched"}'
        values: "9x20"
    alert_rule_test:
      - eval_time: 6m
        alertname: QuorateConsulUnreadable
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate-edge, instance: a1, state: failing}
            exp_annotations:
              summary: "quorate-edge: 2 Consul queries are failing"
              runbook: docs/operations.md#quorateconsulunreadable
  # Consul queries fail, no alert yet
  - interval: 30s
    input_series:
      - series: 'quorate_consul_queries{job="quorate-edge", instance="a1", state="failing"}'
        values: "2x20"
      - series: 'quorate_consul_queries{job="quorate-edge", instance="a1", state="watched"}'
        values: "9x20"
    alert_rule_test:
      - eval_time: 4m
        alertname: QuorateConsulUnreadable
        exp_alerts: []
  # a follower without a token
  - interval: 30s
    input_series:
      - series: 'quorate_work_check_passed{job="quorate-edge", instance="a2", check="consul"}'
        values: "0x20"
      - series: 'quorate_work_check_passed{job="quorate-edge", instance="a2", check="terraform"}'
        values: "1x20"
    alert_rule_test:
      - eval_time: 4m
        alertname: QuorateAgentCannotWork
        exp_alerts: []
      - eval_time: 6m
        alertname: QuorateAgentCannotWork
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate-edge, instance: a2, check: consul}
            exp_annotations:
              summary: "quorate-edge: a2 cannot use consul, which tasks depend on"
              runbook: docs/operations.md#quorateagentcannotwork
  # a follower that cannot reach the provider mirror
  - interval: 1m
    input_series:
      - series: 'quorate_standby_tasks{job="quorate-edge", instance="a2", state="failed"}'
        values: "2x20"
      - series: 'quorate_standby_tasks{job="quorate-edge", instance="a2", state="ready"}'
        values: "5x20"
    alert_rule_test:
      - eval_time: 14m
        alertname: QuorateStandbyNotReady
        exp_alerts: []
      - eval_time: 16m
        alertname: QuorateStandbyNotReady
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate-edge, instance: a2, state: failed}
            exp_annotations:
              summary: "quorate-edge: a2 is not ready to run 2 of the tasks"
              runbook: docs/operations.md#quoratestandbynotready
  # an unreachable webhook
  - interval: 1m
    input_series:
      - series: 'quorate_notices_total{job="quorate-edge", instance="a1", notify="ops", outcome="failed"}'
        values: "0+1x20"
      - series: 'quorate_notices_total{job="quorate-edge", instance="a1", notify="chat", outcome="delivered"}'
        values: "0+1x20"
    alert_rule_test:
      - eval_time: 10m
        alertname: QuorateNoticesFail
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate-edge, instance: a1, notify: ops}
            exp_annotations:
              summary: "quorate-edge: notifications to ops are failing"
              runbook: docs/operations.md#quoratenoticesfail
  # one agent has outdated configuration
  - interval: 30s
    input_series:
      - series: 'quorate_differing_agents{job="quorate-edge", instance="a1"}'
        values: "1x80"
    alert_rule_test:
      - eval_time: 35m
        alertname: QuorateFilesDiffer
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate-edge, instance: a1}
            exp_annotations:
              summary: "quorate-edge: the task configuration on 1 agents differs from the leader's"
              runbook: docs/operations.md#quoratefilesdiffer
  # one agent has outdated configuration, no alert yet
  - interval: 30s
    input_series:
      - series: 'quorate_differing_agents{job="quorate-edge", instance="a1"}'
        values: "1x80"
    alert_rule_test:
      - eval_time: 20m
        alertname: QuorateFilesDiffer
        exp_alerts: []
  # one agent rejected a reload, and another has staged changes
  - interval: 30s
    input_series:
      - series: 'quorate_config_reload_failed{job="quorate-edge", instance="a1"}'
        values: "1x40"
      - series: 'quorate_config_reload_failed{job="quorate-edge", instance="a2"}'
        values: "0x40"
      - series: 'quorate_config_restart_pending{job="quorate-edge", instance="a2"}'
        values: "1x40"
    alert_rule_test:
      - eval_time: 14m
        alertname: QuorateReloadFailed
        exp_alerts: []
      - eval_time: 16m
        alertname: QuorateReloadFailed
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate-edge, instance: a1}
            exp_annotations:
              summary: "quorate-edge: a1 failed to reload its configuration"
              runbook: docs/operations.md#quoratereloadfailed
  # the audit trail disk is full
  - interval: 30s
    input_series:
      - series: 'quorate_audit_lines_lost_total{job="quorate-edge", instance="a1"}'
        values: "0x4 1x20"
    alert_rule_test:
      - eval_time: 5m
        alertname: QuorateAuditLinesLost
        exp_alerts:
          - exp_labels: {severity: critical, job: quorate-edge, instance: a1}
            exp_annotations:
              summary: "quorate-edge: a1 lost audit trail lines"
              runbook: docs/operations.md#quorateauditlineslost
  # the audit trail disk is full, no alert yet
  - interval: 30s
    input_series:
      - series: 'quorate_audit_lines_lost_total{job="quorate-edge", instance="a1"}'
        values: "0x4 1x20"
    alert_rule_test:
      - eval_time: 1m
        alertname: QuorateAuditLinesLost
        exp_alerts: []
  # syslog is unreachable
  - interval: 30s
    input_series:
      - series: 'quorate_audit_sink_failures_total{job="quorate-edge", instance="a1", sink="syslog"}'
        values: "1x4 5x20"
    alert_rule_test:
      - eval_time: 5m
        alertname: QuorateAuditSinkFails
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate-edge, instance: a1, sink: syslog}
            exp_annotations:
              summary: "quorate-edge: the syslog audit sink on a1 is failing"
              runbook: docs/operations.md#quorateauditsinkfails
  # a one-hour certificate was not renewed
  - interval: 30s
    input_series:
      - series: 'quorate_api_certificate_expiry_timestamp_seconds{job="quorate-edge", instance="a1"}'
        values: "480x16"
      - series: 'quorate_cluster_health_problems{job="quorate-edge", instance="a1", kind="certificate"}'
        values: "0x9 1x6"
    alert_rule_test:
      - eval_time: 4m
        alertname: QuorateCertificateExpires
        exp_alerts: []
      - eval_time: 6m
        alertname: QuorateCertificateExpires
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate-edge, instance: a1}
            exp_annotations:
              summary: "quorate-edge: the API certificate on a1 expires in 2m 0s"
              runbook: docs/operations.md#quoratecertificateexpires
  # one day, no alert yet
  - interval: 5m
    input_series:
      - series: 'quorate_next_token_expiry_timestamp_seconds{job="quorate-edge", instance="a1"}'
        values: "93600x40"
    alert_rule_test:
      - eval_time: 30m
        alertname: QuorateTokenExpires
        exp_alerts: []
  # a flood
  - interval: 30s
    input_series:
      - series: 'quorate_http_connections_refused_total{job="quorate-edge", instance="a1", reason="client"}'
        values: "0+600x60"
    alert_rule_test:
      - eval_time: 20m
        alertname: QuorateApiCrowded
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate-edge, instance: a1}
            exp_annotations:
              summary: "quorate-edge: the API on a1 is rejecting connections"
              runbook: docs/operations.md#quorateapicrowded
  # a flood, no alert yet
  - interval: 30s
    input_series:
      - series: 'quorate_http_connections_refused_total{job="quorate-edge", instance="a1", reason="client"}'
        values: "0+600x60"
    alert_rule_test:
      - eval_time: 5m
        alertname: QuorateApiCrowded
        exp_alerts: []
  # all agents are down, and another cluster is not
  - interval: 30s
    input_series:
      - series: 'up{job="quorate-edge", instance="a1"}'
        values: "1 1 0x8"
      - series: 'quorate_is_leader{job="quorate-edge", instance="a1"}'
        values: "1 1 stale"
      - series: 'up{job="quorate-core", instance="a1"}'
        values: "1x9"
      - series: 'quorate_is_leader{job="quorate-core", instance="a1"}'
        values: "1x9"
    alert_rule_test:
      - eval_time: 1m
        alertname: QuorateClusterDown
        exp_alerts: []
      - eval_time: 3m
        alertname: QuorateClusterDown
        exp_alerts:
          - exp_labels: {severity: critical, job: quorate-edge}
            exp_annotations:
              summary: "quorate-edge: no agent is responding, so tasks are probably not running"
              runbook: docs/operations.md#quorateclusterdown
      - eval_time: 3m
        alertname: QuorateNotScraped
        exp_alerts: []
  # no agent has ever responded
  - interval: 30s
    input_series:
      - series: 'up{job="quorate-edge", instance="a1"}'
        values: "0x8"
    alert_rule_test:
      - eval_time: 2m
        alertname: QuorateClusterDown
        exp_alerts:
          - exp_labels: {severity: critical, job: quorate-edge}
            exp_annotations:
              summary: "quorate-edge: no agent is responding, so tasks are probably not running"
              runbook: docs/operations.md#quorateclusterdown
  # service discovery has removed all agents
  - interval: 30s
    input_series:
      - series: 'up{job="quorate-edge", instance="a1"}'
        values: "1 1 stale"
      - series: 'quorate_is_leader{job="quorate-edge", instance="a1"}'
        values: "1 1 stale"
    alert_rule_test:
      - eval_time: 8m
        alertname: QuorateClusterDown
        exp_alerts:
          - exp_labels: {severity: critical, job: quorate-edge}
            exp_annotations:
              summary: "quorate-edge: no agent is responding, so tasks are probably not running"
              runbook: docs/operations.md#quorateclusterdown
      - eval_time: 8m
        alertname: QuorateNotScraped
        exp_alerts: []
  # one agent still responds
  - interval: 30s
    input_series:
      - series: 'up{job="quorate-edge", instance="a1"}'
        values: "1 0x8"
      - series: 'up{job="quorate-edge", instance="a2"}'
        values: "1x9"
      - series: 'quorate_is_leader{job="quorate-edge", instance="a2"}'
        values: "1x9"
    alert_rule_test:
      - eval_time: 3m
        alertname: QuorateClusterDown
        exp_alerts: []
  # no job scrapes an agent
  - interval: 30s
    input_series:
      - series: 'up{job="node", instance="a1"}'
        values: "1x8"
    alert_rule_test:
      - eval_time: 2m
        alertname: QuorateNotScraped
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: "Prometheus is not scraping any Quorate agent, so no other alert can fire"
              runbook: docs/operations.md#quoratenotscraped
  # service discovery has removed one agent
  - interval: 30s
    input_series:
      - series: 'up{job="quorate-edge", instance="a1"}'
        values: "1x12 stale"
      - series: 'up{job="quorate-edge", instance="a2"}'
        values: "1x40"
    alert_rule_test:
      - eval_time: 10m
        alertname: QuorateAgentMissing
        exp_alerts: []
      - eval_time: 18m
        alertname: QuorateAgentMissing
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate-edge}
            exp_annotations:
              summary: "quorate-edge: Prometheus discovers 1 fewer agents than before"
              runbook: docs/operations.md#quorateagentmissing
  # an agent changes its address
  - interval: 30s
    input_series:
      - series: 'up{job="quorate-edge", instance="a1"}'
        values: "1x12 stale"
      - series: 'up{job="quorate-edge", instance="a2"}'
        values: "_x13 1x27"
    alert_rule_test:
      - eval_time: 18m
        alertname: QuorateAgentMissing
        exp_alerts: []
  # counters that start above zero
  - interval: 30s
    input_series:
      - series: 'quorate_audit_lines_lost_total{job="quorate-edge", instance="a1"}'
        values: "_ 2x40"
      - series: 'quorate_audit_sink_failures_total{job="quorate-edge", instance="a1", sink="file"}'
        values: "_ 1x40"
      - series: 'quorate_notices_total{job="quorate-edge", instance="a1", notify="ops", outcome="failed"}'
        values: "_ 4x40"
    alert_rule_test:
      - eval_time: 3m
        alertname: QuorateAuditLinesLost
        exp_alerts:
          - exp_labels: {severity: critical, job: quorate-edge, instance: a1}
            exp_annotations:
              summary: "quorate-edge: a1 lost audit trail lines"
              runbook: docs/operations.md#quorateauditlineslost
      - eval_time: 3m
        alertname: QuorateAuditSinkFails
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate-edge, instance: a1, sink: file}
            exp_annotations:
              summary: "quorate-edge: the file audit sink on a1 is failing"
              runbook: docs/operations.md#quorateauditsinkfails
      - eval_time: 3m
        alertname: QuorateNoticesFail
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate-edge, instance: a1, notify: ops}
            exp_annotations:
              summary: "quorate-edge: notifications to ops are failing"
              runbook: docs/operations.md#quoratenoticesfail
      - eval_time: 17m
        alertname: QuorateAuditLinesLost
        exp_alerts: []
      - eval_time: 17m
        alertname: QuorateAuditSinkFails
        exp_alerts: []
  # Consul is gone for two tasks, and the leader fails after 13 minutes and after 18
  - interval: 1m
    input_series:
      - series: 'quorate_task_behind_since_timestamp_seconds{job="quorate-edge", instance="a1", task="lb", reason="source-failing"}'
        values: "0x12 stale"
      - series: 'quorate_task_behind_since_timestamp_seconds{job="quorate-edge", instance="a2", task="lb", reason="no-inputs"}'
        values: "_x14 0x3 stale"
      - series: 'quorate_task_behind_since_timestamp_seconds{job="quorate-edge", instance="a3", task="lb", reason="no-inputs"}'
        values: "_x19 0x1 stale"
      - series: 'quorate_task_behind_since_timestamp_seconds{job="quorate-edge", instance="a1", task="fw", reason="guard"}'
        values: "0x12 stale"
      - series: 'quorate_task_behind_since_timestamp_seconds{job="quorate-edge", instance="a2", task="fw", reason="no-inputs"}'
        values: "_x14 0x3 stale"
      - series: 'quorate_task_behind_since_timestamp_seconds{job="quorate-edge", instance="a3", task="fw", reason="no-inputs"}'
        values: "_x19 0x1 stale"
    alert_rule_test:
      - eval_time: 14m
        alertname: QuorateTasksCannotSync
        exp_alerts: []
      - eval_time: 16m
        alertname: QuorateTasksCannotSync
        exp_alerts:
          - exp_labels: {severity: critical, job: quorate-edge}
            exp_annotations:
              summary: "quorate-edge: 2 tasks have been unable to sync for 15 minutes; see `quorate status`"
              runbook: docs/operations.md#quoratetaskscannotsync
      - eval_time: 19m
        alertname: QuorateTasksCannotSync
        exp_alerts:
          - exp_labels: {severity: critical, job: quorate-edge}
            exp_annotations:
              summary: "quorate-edge: 2 tasks have been unable to sync for 15 minutes; see `quorate status`"
              runbook: docs/operations.md#quoratetaskscannotsync
      - eval_time: 24m
        alertname: QuorateTasksCannotSync
        exp_alerts: []
  # runs keep timing out, and changes start the next one at once
  - interval: 1m
    input_series:
      - series: 'quorate_task_behind_since_timestamp_seconds{job="quorate-edge", instance="a1", task="lb", reason="running"}'
        values: "0x20"
      - series: 'quorate_task_failing{job="quorate-edge", instance="a1", task="lb"}'
        values: "0x9 1x10"
    alert_rule_test:
      - eval_time: 16m
        alertname: QuorateTasksCannotSync
        exp_alerts:
          - exp_labels: {severity: critical, job: quorate-edge}
            exp_annotations:
              summary: "quorate-edge: 1 tasks have been unable to sync for 15 minutes; see `quorate status`"
              runbook: docs/operations.md#quoratetaskscannotsync
  # waits that an operator chose, also after a failure, a long run, and waits for other tasks
  - interval: 1m
    input_series:
      - series: 'quorate_task_behind_since_timestamp_seconds{job="quorate-edge", instance="a1", task="approval", reason="approval"}'
        values: "0x20"
      - series: 'quorate_task_behind_since_timestamp_seconds{job="quorate-edge", instance="a1", task="cancelled", reason="cancelled"}'
        values: "0x20"
      - series: 'quorate_task_behind_since_timestamp_seconds{job="quorate-edge", instance="a1", task="disabled", reason="disabled"}'
        values: "0x20"
      - series: 'quorate_task_behind_since_timestamp_seconds{job="quorate-edge", instance="a1", task="not-run", reason="not-run"}'
        values: "0x20"
      - series: 'quorate_task_behind_since_timestamp_seconds{job="quorate-edge", instance="a1", task="paused", reason="paused"}'
        values: "0x20"
      - series: 'quorate_task_behind_since_timestamp_seconds{job="quorate-edge", instance="a1", task="rejected", reason="rejected"}'
        values: "0x20"
      - series: 'quorate_task_behind_since_timestamp_seconds{job="quorate-edge", instance="a1", task="window", reason="window"}'
        values: "0x20"
      - series: 'quorate_task_behind_since_timestamp_seconds{job="quorate-edge", instance="a1", task="buffer-period", reason="buffer-period"}'
        values: "0x20"
      - series: 'quorate_task_behind_since_timestamp_seconds{job="quorate-edge", instance="a1", task="earlier-task", reason="earlier-task"}'
        values: "0x20"
      - series: 'quorate_task_behind_since_timestamp_seconds{job="quorate-edge", instance="a1", task="no-outputs", reason="no-outputs"}'
        values: "0x20"
      - series: 'quorate_task_behind_since_timestamp_seconds{job="quorate-edge", instance="a1", task="order", reason="order"}'
        values: "0x20"
      - series: 'quorate_task_behind_since_timestamp_seconds{job="quorate-edge", instance="a1", task="queued", reason="queued"}'
        values: "0x20"
      - series: 'quorate_task_behind_since_timestamp_seconds{job="quorate-edge", instance="a1", task="running", reason="running"}'
        values: "0x20"
      - series: 'quorate_task_behind_since_timestamp_seconds{job="quorate-edge", instance="a1", task="target", reason="target"}'
        values: "0x20"
      - series: 'quorate_task_failing{job="quorate-edge", instance="a1", task="window"}'
        values: "1x20"
      - series: 'quorate_task_failing{job="quorate-edge", instance="a1", task="running"}'
        values: "0x20"
    alert_rule_test:
      - eval_time: 20m
        alertname: QuorateTasksCannotSync
        exp_alerts: []
  # a guard blocks a task while the cluster is paused
  - interval: 1m
    input_series:
      - series: 'quorate_task_behind_since_timestamp_seconds{job="quorate-edge", instance="a1", task="lb", reason="guard"}'
        values: "0x20"
      - series: 'quorate_paused{job="quorate-edge", instance="a1"}'
        values: "1x20"
    alert_rule_test:
      - eval_time: 20m
        alertname: QuorateTasksCannotSync
        exp_alerts: []
  # a failover briefly delays a long run
  - interval: 1m
    input_series:
      - series: 'quorate_task_behind_since_timestamp_seconds{job="quorate-edge", instance="a1", task="lb", reason="running"}'
        values: "0x15 stale 0x8"
      - series: 'quorate_task_behind_since_timestamp_seconds{job="quorate-edge", instance="a1", task="lb", reason="former-run"}'
        values: "_x16 0 stale"
    alert_rule_test:
      - eval_time: 17m
        alertname: QuorateTasksCannotSync
        exp_alerts: []
      - eval_time: 19m
        alertname: QuorateTasksCannotSync
        exp_alerts: []
      - eval_time: 21m
        alertname: QuorateTasksCannotSync
        exp_alerts: []
  # edits are rejected or pending, while the current revisions are in sync, in a long run, or outside their window
  - interval: 1m
    input_series:
      - series: 'quorate_task_behind_since_timestamp_seconds{job="quorate-edge", instance="a1", task="rejected", reason="revision-rejected"}'
        values: "0x20"
      - series: 'quorate_task_behind_since_timestamp_seconds{job="quorate-edge", instance="a1", task="pending", reason="files-wait"}'
        values: "0x20"
      - series: 'quorate_task_behind_since_timestamp_seconds{job="quorate-edge", instance="a1", task="running", reason="revision-rejected"}'
        values: "0x20"
      - series: 'quorate_task_revision_behind_since_timestamp_seconds{job="quorate-edge", instance="a1", task="running", reason="running"}'
        values: "0x20"
      - series: 'quorate_task_behind_since_timestamp_seconds{job="quorate-edge", instance="a1", task="window", reason="revision-rejected"}'
        values: "0x20"
      - series: 'quorate_task_revision_behind_since_timestamp_seconds{job="quorate-edge", instance="a1", task="window", reason="window"}'
        values: "0x20"
      - series: 'quorate_task_failing{job="quorate-edge", instance="a1", task="window"}'
        values: "1x20"
    alert_rule_test:
      - eval_time: 20m
        alertname: QuorateTasksCannotSync
        exp_alerts: []
  # hours after the edits, the current revisions lose their source, fail, or keep timing out
  - interval: 1m
    input_series:
      - series: 'quorate_task_behind_since_timestamp_seconds{job="quorate-edge", instance="a1", task="lb", reason="revision-rejected"}'
        values: "-28800x25"
      - series: 'quorate_task_revision_behind_since_timestamp_seconds{job="quorate-edge", instance="a1", task="lb", reason="source-failing"}'
        values: "_x5 -28800x20"
      - series: 'quorate_task_behind_since_timestamp_seconds{job="quorate-edge", instance="a1", task="fw", reason="files-wait"}'
        values: "-28800x25"
      - series: 'quorate_task_revision_behind_since_timestamp_seconds{job="quorate-edge", instance="a1", task="fw", reason="failed"}'
        values: "_x5 300x20"
      - series: 'quorate_task_behind_since_timestamp_seconds{job="quorate-edge", instance="a1", task="dns", reason="revision-rejected"}'
        values: "-28800x25"
      - series: 'quorate_task_revision_behind_since_timestamp_seconds{job="quorate-edge", instance="a1", task="dns", reason="running"}'
        values: "_x5 300x20"
      - series: 'quorate_task_failing{job="quorate-edge", instance="a1", task="dns"}'
        values: "0x9 1x15"
    alert_rule_test:
      - eval_time: 18m
        alertname: QuorateTasksCannotSync
        exp_alerts: []
      - eval_time: 22m
        alertname: QuorateTasksCannotSync
        exp_alerts:
          - exp_labels: {severity: critical, job: quorate-edge}
            exp_annotations:
              summary: "quorate-edge: 3 tasks have been unable to sync for 15 minutes; see `quorate status`"
              runbook: docs/operations.md#quoratetaskscannotsync
  # the device is down when a window opens after a night
  - interval: 1m
    input_series:
      - series: 'quorate_task_behind_since_timestamp_seconds{job="quorate-edge", instance="a1", task="lb", reason="window"}'
        values: "-28800x2 stale"
      - series: 'quorate_task_behind_since_timestamp_seconds{job="quorate-edge", instance="a1", task="lb", reason="failed"}'
        values: "_x3 -28800x17"
    alert_rule_test:
      - eval_time: 16m
        alertname: QuorateTasksCannotSync
        exp_alerts: []
      - eval_time: 19m
        alertname: QuorateTasksCannotSync
        exp_alerts:
          - exp_labels: {severity: critical, job: quorate-edge}
            exp_annotations:
              summary: "quorate-edge: 1 tasks have been unable to sync for 15 minutes; see `quorate status`"
              runbook: docs/operations.md#quoratetaskscannotsync
