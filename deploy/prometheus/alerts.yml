# Alerts for Quorate agents. Load this file with Prometheus's `rule_files`, and validate it with `promtool check rules alerts.yml`.
#
# The alerts need one scrape job per cluster, with a name that starts with "quorate":
#   scrape_configs:
#     - job_name: quorate-edge
#       static_configs: [{targets: ["10.0.0.1:8558", "10.0.0.2:8558", "10.0.0.3:8558"]}]
#
# critical: tasks are not running, or will stop soon; page on-call. warning: investigate today. info: investigate this week.
# docs/operations.md has a runbook for each alert. alerts_test.yml and alerts_hours_test.yml test them.
groups:
  - name: quorate-cluster
    rules:
      - alert: QuorateNoLeader
        expr: sum by (job) (quorate_is_leader) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: the cluster has no leader, so no tasks are running"
          runbook: docs/operations.md#quoratenoleader
      - alert: QuorateClusterDown
        # The other rules need an agent's series. With service discovery even `up` disappears, so this rule looks back one day.
        expr: >-
          (count by (job) (last_over_time(up{job=~"quorate.*"}[1d])) or count by (job) (last_over_time(quorate_is_leader[1d])))
          unless count by (job) (quorate_is_leader)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: no agent is responding, so tasks are probably not running"
          runbook: docs/operations.md#quorateclusterdown
      - alert: QuorateNotScraped
        expr: absent_over_time(up{job=~"quorate.*"}[1d]) and absent_over_time(quorate_is_leader[1d])
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus is not scraping any Quorate agent, so no other alert can fire"
          runbook: docs/operations.md#quoratenotscraped
      - alert: QuorateTwoLeaders
        # Agents are scraped at different moments, so a short overlap can be a normal leader change.
        expr: sum by (job) (quorate_is_leader) > 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: {{ $value }} agents are acting as the leader at the same time"
          runbook: docs/operations.md#quoratetwoleaders
      - alert: QuorateLeaderFlapping
        expr: max by (job) (changes(quorate_epoch[15m])) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: leadership changed {{ $value }} times in 15 minutes"
          runbook: docs/operations.md#quorateleaderflapping
      - alert: QuorateNoMajority
        expr: quorate_readiness_check_passed{check="majority"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} cannot reach a quorum of voters"
          runbook: docs/operations.md#quoratenomajority
      - alert: QuorateFailureToleranceLow
        expr: min by (job) (quorate_failure_tolerance < quorate_failure_tolerance_when_healthy and quorate_quorum_held == 1)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the cluster survives only {{ $value }} more failures; see `quorate status`"
          runbook: docs/operations.md#quoratefailuretolerancelow
      - alert: QuorateMemberDown
        expr: max by (job) (quorate_members{state="down"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $value }} members are down"
          runbook: docs/operations.md#quoratememberdown
      - alert: QuorateCannotReplicate
        expr: max by (job, member, address, protocol) (quorate_replication_fault) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.member }} at {{ $labels.address }} cannot replicate ({{ $labels.protocol }})"
          runbook: docs/operations.md#quoratecannotreplicate
      - alert: QuorateAgentDown
        expr: up{job=~"quorate.*"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the API on {{ $labels.instance }} is not responding"
          runbook: docs/operations.md#quorateagentdown
      - alert: QuorateAgentMissing
        # Service discovery removes a stopped agent instead of reporting it as down.
        expr: >-
          max_over_time((count by (job) (up{job=~"quorate.*"}))[6h:15m]) - count by (job) (up{job=~"quorate.*"}) > 0
          unless on (job) quorate_cluster_health{status="healthy"} == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: Prometheus discovers {{ $value }} fewer agents than before"
          runbook: docs/operations.md#quorateagentmissing
      - alert: QuorateAgentNotReady
        expr: quorate_readiness_check_passed{check=~"leader|caught-up"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} cannot process changes ({{ $labels.check }})"
          runbook: docs/operations.md#quorateagentnotready
      - alert: QuorateVersionsDiffer
        expr: count by (job) (count by (job, version) (quorate_build_info)) > 1
        for: 1d
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.job }}: agents have been running {{ $value }} different versions for a day"
          runbook: docs/operations.md#quorateversionsdiffer

  - name: quorate-machine
    rules:
      - alert: QuorateDiskFull
        expr: quorate_readiness_check_passed{check="disk"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} cannot write to its disk"
          runbook: docs/operations.md#quoratediskfull
      - alert: QuorateDiskLow
        expr: quorate_data_dir_free_bytes < 500e6
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} has {{ $value | humanize1024 }}B free for its data directory"
          runbook: docs/operations.md#quoratedisklow
      - alert: QuorateDiskSlow
        expr: >-
          histogram_quantile(0.99, sum by (job, instance, le) (rate(quorate_store_commit_duration_seconds_bucket[10m]))) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: durable writes on {{ $labels.instance }} are taking {{ $value | humanizeDuration }}"
          runbook: docs/operations.md#quoratediskslow
      - alert: QuorateTimersLate
        expr: delta(quorate_timer_lateness_max_seconds[15m]) > 0.25
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} was starved of CPU time, which can cause leadership loss"
          runbook: docs/operations.md#quoratetimerslate
      - alert: QuorateGossipUnsteady
        expr: rate(quorate_suspicions_total[10m]) * 60 > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} suspects other members {{ $value | humanize }} times a minute"
          runbook: docs/operations.md#quorategossipunsteady
      - alert: QuoratePacketsLost
        expr: rate(quorate_packets_dropped_by_kernel_total[5m]) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the kernel on {{ $labels.instance }} is dropping gossip datagrams"
          runbook: docs/operations.md#quoratepacketslost
      - alert: QuorateUnknownSenders
        expr: sum by (job, instance) (rate(quorate_packets_dropped_total{reason=~"unknown_key|bad_seal|plain|version"}[10m])) > 0.1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} is receiving datagrams with a different key, cluster name or version"
          runbook: docs/operations.md#quorateunknownsenders

  - name: quorate-tasks
    rules:
      - alert: QuorateTasksCannotSync
        # Fires after 11 + 4 minutes. The cluster stores since when a task is out of sync, so a failover or a new reason does not
        # restart that time. A long run or a wait for another task counts only after a failed run, and a wait that an operator
        # chose restarts the time. The subquery bridges a failover, and `for` outlasts it, so that a brief obstacle does not page.
        # A rejected or pending edit restarts the time too, unless the metric for the current revision shows an obstacle behind it.
        expr: >-
          count by (job) (
            time() - max by (job, task) (last_over_time((
              quorate_task_behind_since_timestamp_seconds{
                reason!~"approval|cancelled|disabled|not-run|paused|rejected|window",
                reason!~"buffer-period|earlier-task|no-outputs|order|queued|running|target",
                reason!~"files-wait|revision-rejected"
              }
              or quorate_task_revision_behind_since_timestamp_seconds{
                reason!~"approval|cancelled|disabled|not-run|paused|rejected|window",
                reason!~"buffer-period|earlier-task|no-outputs|order|queued|running|target"
              }
              or (
                (quorate_task_revision_behind_since_timestamp_seconds or on (job, instance, task) quorate_task_behind_since_timestamp_seconds)
                and on (job, instance, task) quorate_task_failing == 1
              )
            )[2m:30s])) > 11 * 60
            unless on (job, task) last_over_time(quorate_task_behind_since_timestamp_seconds{
              reason=~"approval|cancelled|disabled|not-run|paused|rejected|window"
            }[11m])
            unless on (job, task) last_over_time(quorate_task_revision_behind_since_timestamp_seconds{
              reason=~"approval|cancelled|disabled|not-run|paused|rejected|window"
            }[11m])
            unless on (job, task) last_over_time((
              quorate_task_behind_since_timestamp_seconds{
                reason=~"files-wait|revision-rejected"
              }
              unless on (job, instance, task) quorate_task_revision_behind_since_timestamp_seconds
            )[11m:30s])
          ) unless on (job) max_over_time(quorate_paused[11m]) == 1
        for: 4m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: {{ $value }} tasks have been unable to sync for 15 minutes; see `quorate status`"
          runbook: docs/operations.md#quoratetaskscannotsync
      - alert: QuorateTaskFailing
        # Only the leader exports these series. The subquery bridges a failover with the task's last value, whichever agent
        # exported it, so that the next leader's success ends the alert at once.
        expr: >-
          last_over_time(max by (job, task) ((quorate_task_last_run_success == bool 0) * quorate_task_enabled)[2m:15s]) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the last run of task {{ $labels.task }} failed"
          runbook: docs/operations.md#quoratetaskfailing
      - alert: QuorateTaskLate
        expr: time() - quorate_task_next_run_timestamp_seconds > 300 and quorate_task_enabled == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: task {{ $labels.task }} should have run {{ $value | humanizeDuration }} ago"
          runbook: docs/operations.md#quoratetasklate
      - alert: QuorateRunLong
        expr: time() - quorate_task_active_run_start_timestamp_seconds > 5400
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: a run of task {{ $labels.task }} has taken {{ $value | humanizeDuration }} so far"
          runbook: docs/operations.md#quoraterunlong
      - alert: QuorateTaskDrifted
        # Bridges a failover, like QuorateTaskFailing.
        expr: last_over_time(max by (job, task) (quorate_task_drifted)[2m:15s]) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: resources managed by task {{ $labels.task }} have drifted"
          runbook: docs/operations.md#quoratetaskdrifted
      - alert: QuorateTaskBehind
        expr: max by (job, task) (time() - quorate_task_behind_since_timestamp_seconds) and on (job, task) quorate_task_needs_attention == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: task {{ $labels.task }} has been out of sync for {{ $value | humanizeDuration }}; see `quorate task show {{ $labels.task }}`"
          runbook: docs/operations.md#quoratetaskbehind
      - alert: QuorateTaskHeld
        expr: quorate_task_held == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: task {{ $labels.task }} is held; `quorate task show {{ $labels.task }}` says whether the leader releases it, or what you must do"
          runbook: docs/operations.md#quoratetaskheld
      - alert: QuorateTaskMarked
        expr: quorate_task_marked == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: task {{ $labels.task }} has a warning; see `quorate task show {{ $labels.task }}`"
          runbook: docs/operations.md#quoratetaskmarked
      - alert: QuoratePlanWaits
        expr: time() - quorate_task_waiting_plan_timestamp_seconds > 86400
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.job }}: the plan for task {{ $labels.task }} has been awaiting approval for {{ $value | humanizeDuration }}"
          runbook: docs/operations.md#quorateplanwaits
      - alert: QuorateTasksUnplaced
        expr: quorate_tasks_unplaced > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $value }} tasks are waiting for an eligible executor"
          runbook: docs/operations.md#quoratetasksunplaced
      - alert: QuorateMemberDrained
        expr: quorate_executor_drained == 1
        for: 1d
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.member }} has been drained for a day: quorate drain -off {{ $labels.member }}"
          runbook: docs/operations.md#quoratememberdrained
      - alert: QuoratePaused
        expr: time() - max by (job) (quorate_pause_start_timestamp_seconds) > 86400
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the cluster has been paused for more than a day: quorate resume"
          runbook: docs/operations.md#quoratepaused
      - alert: QuorateConsulUnreadable
        expr: quorate_consul_queries{state="failing"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $value }} Consul queries are failing"
          runbook: docs/operations.md#quorateconsulunreadable
      - alert: QuorateAgentCannotWork
        expr: quorate_work_check_passed == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} cannot use {{ $labels.check }}, which tasks depend on"
          runbook: docs/operations.md#quorateagentcannotwork
      - alert: QuorateStandbyNotReady
        expr: quorate_standby_tasks{state="failed"} > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} is not ready to run {{ $value }} of the tasks"
          runbook: docs/operations.md#quoratestandbynotready
      - alert: QuorateNoticesFail
        # The series starts with its first failures, which `increase` does not count.
        expr: >-
          sum by (job, instance, notify) (
            (quorate_notices_total{outcome="failed"} unless last_over_time(quorate_notices_total[1h] offset 30m))
            or increase(quorate_notices_total{outcome="failed"}[30m])
          ) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: notifications to {{ $labels.notify }} are failing"
          runbook: docs/operations.md#quoratenoticesfail
      - alert: QuorateFilesDiffer
        expr: quorate_differing_agents > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the task configuration on {{ $value }} agents differs from the leader's"
          runbook: docs/operations.md#quoratefilesdiffer
      # There is no alert for quorate_config_restart_pending, because teams stage changes on purpose.
      - alert: QuorateReloadFailed
        expr: quorate_config_reload_failed == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} failed to reload its configuration"
          runbook: docs/operations.md#quoratereloadfailed

  - name: quorate-access
    rules:
      - alert: QuorateAuditLinesLost
        # `increase` does not count what was lost before the first scrape.
        expr: >-
          increase(quorate_audit_lines_lost_total[15m]) > 0
          or (quorate_audit_lines_lost_total > 0 unless last_over_time(quorate_audit_lines_lost_total[1h] offset 15m))
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} lost audit trail lines"
          runbook: docs/operations.md#quorateauditlineslost
      - alert: QuorateAuditSinkFails
        # The series starts with its first failures, which `increase` does not count.
        expr: >-
          sum by (job, instance, sink) (
            (quorate_audit_sink_failures_total unless last_over_time(quorate_audit_sink_failures_total[1h] offset 15m))
            or increase(quorate_audit_sink_failures_total[15m])
          ) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the {{ $labels.sink }} audit sink on {{ $labels.instance }} is failing"
          runbook: docs/operations.md#quorateauditsinkfails
      - alert: QuorateCertificateExpires
        # A short-lived certificate is a problem only in the last twentieth of its lifetime, which can be a few minutes.
        expr: >-
          quorate_api_certificate_expiry_timestamp_seconds - time() < 14 * 86400
          unless on (job, instance) quorate_cluster_health_problems{kind="certificate"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the API certificate on {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          runbook: docs/operations.md#quoratecertificateexpires
      - alert: QuorateTokenExpires
        # Every agent knows all tokens.
        expr: min by (job) (quorate_next_token_expiry_timestamp_seconds) - time() < 2 * 86400
        for: 1h
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.job }}: an API token expires in {{ $value | humanizeDuration }}"
          runbook: docs/operations.md#quoratetokenexpires
      - alert: QuorateApiCrowded
        expr: sum by (job, instance) (rate(quorate_http_connections_refused_total[5m])) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the API on {{ $labels.instance }} is rejecting connections"
          runbook: docs/operations.md#quorateapicrowded
