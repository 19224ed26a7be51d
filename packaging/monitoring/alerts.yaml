# Prometheus alerting rules for Urd. Name the scrape job `urd`, or change `job="urd"` below.
#
# etcd's mixin also works with Urd, but these rules cover conditions that only Urd reports, such as a full disk.
groups:
  - name: urd
    rules:
      - alert: UrdMemberDown
        expr: up{job="urd"} == 0
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: 'Member {{ $labels.instance }} does not respond.'
          description: 'The cluster works only while a quorum of its members runs. Read the log of this member, and start it again.'
          runbook: docs/operating/runbooks.md#a-member-is-down

      # A pod without an address is no target, so its `up` vanishes instead of becoming 0.
      - alert: UrdMemberDown
        expr: |
          max by (job) (count by (job, instance) (etcd_network_known_peers{job="urd"})) - count by (job) (up{job="urd"}) > 0
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: 'The cluster has members that Prometheus does not scrape.'
          description: 'The member list has {{ $value }} more than the targets. Look for a pod that is Pending, or add the missing targets.'
          runbook: docs/operating/runbooks.md#a-member-is-down

      - alert: UrdQuorumAtRisk
        expr: |
          count by (job) (etcd_server_is_learner{job="urd"} == 0)
            < max by (job) (urd_cluster_voters{job="urd"})
            <= max by (job) (urd_cluster_voters{job="urd"}) / 2 + 1
          or 0 * absent(etcd_server_is_learner{job="urd"})
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: 'The cluster cannot tolerate the loss of another member.'
          description: 'Only {{ $value }} voting members respond. Writes fail without a quorum, so bring the others back before you restart any more.'
          runbook: docs/operating/runbooks.md#a-member-is-down

      - alert: UrdNoLeader
        expr: etcd_server_has_leader{job="urd"} == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'Member {{ $labels.instance }} has no leader.'
          description: 'Writes and linearizable reads fail on this member. Run `urdctl doctor` to see whether it can reach a quorum.'
          runbook: docs/operating/runbooks.md#no-leader

      # `increase` extrapolates, so three changes give slightly more than 3.
      - alert: UrdLeaderChanges
        expr: increase(etcd_server_leader_changes_seen_total{job="urd"}[15m]) > 3.5
        labels:
          severity: warning
        annotations:
          summary: 'The leader changes often.'
          description: 'Member {{ $labels.instance }} has seen {{ $value | humanize }} leader changes in 15 minutes. Check the disks, the network and the CPU load of the members.'
          runbook: docs/operating/runbooks.md#the-leader-changes-often

      - alert: UrdDiskFull
        expr: urd_disk_full{job="urd"} == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'The disk of {{ $labels.instance }} is full.'
          description: 'Free some space or enlarge the volume. Requests that add data fail unless a quorum has space, and this member rejects all writes once its log is full.'
          runbook: docs/operating/runbooks.md#a-full-disk

      - alert: UrdQuotaNearlyUsed
        expr: etcd_mvcc_db_total_size_in_use_in_bytes{job="urd"} / (etcd_server_quota_backend_bytes{job="urd"} > 0) > 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'The data uses {{ $value | humanizePercentage }} of the quota.'
          description: 'At 100%, requests that add data fail. Run `urdctl du`, and then delete keys and compact, or raise --quota-backend-bytes.'
          runbook: docs/operating/runbooks.md#the-quota-is-full

      - alert: UrdAlarm
        expr: etcd_debugging_server_alarms{job="urd"} > 0
        labels:
          severity: critical
        annotations:
          summary: 'The {{ $labels.alarm_type }} alarm is raised.'
          description: 'The cluster rejects writes. Run `urdctl doctor` to see the affected member and the remedy.'
          runbook: docs/operating/runbooks.md#an-alarm-is-raised

      - alert: UrdFailedRequests
        expr: |
          sum by (job, instance, grpc_method) (rate(grpc_server_handled_total{job="urd", grpc_type="unary", grpc_code=~"Unknown|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded"}[5m]))
            / sum by (job, instance, grpc_method) (rate(grpc_server_handled_total{job="urd", grpc_type="unary"}[5m]) > 0)
            > 0.02
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $value | humanizePercentage }} of the {{ $labels.grpc_method }} calls on {{ $labels.instance }} fail.'
          description: 'Check the log of the member, and run `urdctl top --sort-by=errors` to see which clients are affected.'
          runbook: docs/operating/runbooks.md#requests-fail

      - alert: UrdSlowWrites
        expr: |
          histogram_quantile(0.99, sum by (job, instance, stage, le) (rate(urd_put_stage_duration_seconds_bucket{job="urd"}[5m]))) > 0.25
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'Writes on {{ $labels.instance }} are slow in the {{ $labels.stage }} stage.'
          description: 'The 99th percentile of this stage is {{ $value | humanizeDuration }}. The log stage points to a slow disk, replicate to slow peers or a slow network, and queue to overload.'
          runbook: docs/operating/runbooks.md#writes-are-slow

      - alert: UrdSlowDisk
        expr: |
          histogram_quantile(0.99, sum by (job, instance, le) (rate(etcd_disk_wal_fsync_duration_seconds_bucket{job="urd"}[5m]))) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'The disk of {{ $labels.instance }} is slow.'
          description: 'The 99th percentile of log write latency is {{ $value | humanizeDuration }}. Look for a saturated or failing device.'
          runbook: docs/operating/runbooks.md#a-slow-disk

      - alert: UrdMemberLags
        expr: |
          max by (job) (etcd_server_proposals_committed_total{job="urd"}) - on (job) group_right () etcd_server_proposals_applied_total{job="urd"} > 10000
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'Member {{ $labels.instance }} is {{ $value | humanize }} entries behind.'
          description: 'Its serializable reads may be stale, and it may be unable to help commit new writes. Check its disk, its CPU load and its link to the leader.'
          runbook: docs/operating/runbooks.md#a-member-lags

      - alert: UrdSlowNetwork
        expr: |
          histogram_quantile(0.99, sum by (job, instance, To, le) (rate(etcd_network_peer_round_trip_time_seconds_bucket{job="urd"}[5m]))) > 0.15
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'The network from {{ $labels.instance }} to member {{ $labels.To }} is slow.'
          description: 'The 99th percentile of the round-trip time is {{ $value | humanizeDuration }}.'
          runbook: docs/operating/runbooks.md#the-network-is-slow

      # With a low limit, a member stops accepting clients at three quarters of it.
      - alert: UrdFewDescriptorsLeft
        expr: |
          process_open_fds{job="urd"} / process_max_fds{job="urd"} > 0.8
            or process_open_fds{job="urd"} / (process_max_fds{job="urd"} < 750) >= 0.75
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'Member {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors.'
          description: 'When they run out, new connections have to wait. Close unused connections, or raise the limit (LimitNOFILE in systemd).'
          runbook: docs/operating/runbooks.md#file-descriptors-are-running-out

      - alert: UrdCertificateExpires
        expr: urd_certificate_expiry_timestamp_seconds{job="urd"} - time() < 14 * 86400
        labels:
          severity: warning
        annotations:
          summary: 'The certificate in {{ $labels.file }} on {{ $labels.instance }} expires within two weeks, or has expired.'
          description: 'Replace the file with a renewed certificate. The member reloads it without a restart.'
          runbook: docs/operating/runbooks.md#a-certificate-expires

      - alert: UrdAuditLinesLost
        expr: increase(urd_audit_lines_lost_total{job="urd"}[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: 'The audit log of {{ $labels.instance }} has lost lines.'
          description: 'The disk that holds the audit log is full or too slow.'
          runbook: docs/operating/runbooks.md#the-audit-log-loses-lines

      - alert: UrdArchiveFailing
        expr: urd_archive_failing{job="urd"} == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'Member {{ $labels.instance }} cannot write its archive.'
          description: 'Writes after the last archived entry cannot be restored. Check the log of the member for the reason.'
          runbook: docs/operating/runbooks.md#backups-are-missing-or-old

      - alert: UrdArchiveOld
        expr: urd_archive_age_seconds{job="urd"} > 900
        labels:
          severity: warning
        annotations:
          summary: 'The archive of {{ $labels.instance }} is more than 15 minutes behind.'
          description: 'A restore would lose the writes of that period. The backup storage is slow or unreachable, or --archive-interval is too long for this alert.'
          runbook: docs/operating/runbooks.md#backups-are-missing-or-old

      - alert: UrdDamaged
        expr: urd_damaged{job="urd"} == 1
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: 'Member {{ $labels.instance }} has damaged files that it has not repaired.'
          description: 'Keep the other members running, and check the log of this member to see what the repair is waiting for.'
          runbook: docs/operating/runbooks.md#damaged-files

      - alert: UrdHistoryConflict
        expr: urd_history_conflicts{job="urd"} > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'Member {{ $labels.instance }} refuses a peer whose data has a different history.'
          description: 'Do not delete any data, because each side may have writes that the other lacks. Run `urdctl doctor` to see which members disagree.'
          runbook: docs/operating/recovery.md#resolve-conflicting-histories

      - alert: UrdRepaired
        expr: time() - (urd_repair_last_time_seconds{job="urd"} > 0) < 3600
        labels:
          severity: warning
        annotations:
          summary: 'Member {{ $labels.instance }} has repaired its files.'
          description: 'No data was lost, but the damage may indicate failing hardware. Check the disk and the memory of this host.'
          runbook: docs/operating/runbooks.md#damaged-files
