# Alerts for a cluster of Urd, for Prometheus' `rule_files`. The scrape job must be called `urd`, or change `job="urd"` below.
#
# They differ from those of etcd's mixin, which work with Urd, too: they know what only Urd measures, such as a full disk.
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
          description: 'The cluster tolerates the loss of a minority of its members. Start this one again.'

      - alert: UrdQuorumAtRisk
        expr: |
          sum by (job) (up{job="urd"}) <= count by (job) (up{job="urd"}) / 2 + 1
            and count by (job) (up{job="urd"}) > 2
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: 'The cluster does not survive the loss of another member.'
          description: '{{ $value }} members respond. With one less, writes end.'

      - alert: UrdNoLeader
        expr: etcd_server_has_leader{job="urd"} == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'Member {{ $labels.instance }} knows no leader.'
          description: 'Writes and linearizable reads at this member fail. Check whether it reaches a majority of the members.'

      - alert: UrdLeaderChanges
        expr: increase(etcd_server_leader_changes_seen_total{job="urd"}[15m]) > 3
        labels:
          severity: warning
        annotations:
          summary: 'The leader changes often.'
          description: 'Member {{ $labels.instance }} has seen {{ $value | humanize }} changes in 15 minutes. Check the disks, the network, and the CPUs of the members.'

      - alert: UrdDiskFull
        expr: urd_disk_full{job="urd"} == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'The disk of {{ $labels.instance }} is full.'
          description: 'Free some space. Requests that add data fail if no majority of the voters has a reserve. The member rejects all writes if its log is full.'

      - alert: UrdQuotaNearlyUsed
        expr: etcd_mvcc_db_total_size_in_use_in_bytes{job="urd"} / (etcd_server_quota_backend_bytes{job="urd"} > 0) > 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'The data use {{ $value | humanizePercentage }} of the quota.'
          description: 'At 100 % writes are rejected. Delete keys, compact the history, or raise --quota-backend-bytes.'

      - alert: UrdAlarm
        expr: etcd_debugging_server_alarms{job="urd"} > 0
        labels:
          severity: critical
        annotations:
          summary: 'The alarm {{ $labels.alarm_type }} is raised.'
          description: 'The cluster rejects writes. `urdctl alarm list` names the member.'

      - alert: UrdFailedRequests
        expr: |
          sum by (job, instance, grpc_method) (rate(grpc_server_handled_total{job="urd", grpc_type="unary", grpc_code=~"Unknown|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded"}[5m]))
            / sum by (job, instance, grpc_method) (rate(grpc_server_handled_total{job="urd", grpc_type="unary"}[5m]) > 0)
            > 0.02
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $value | humanizePercentage }} of the {{ $labels.grpc_method }} calls at {{ $labels.instance }} fail.'
          description: 'The log of the member has the reasons.'

      - alert: UrdSlowWrites
        expr: |
          histogram_quantile(0.99, sum by (job, instance, stage, le) (rate(urd_put_stage_duration_seconds_bucket{job="urd"}[5m]))) > 0.25
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'Writes at {{ $labels.instance }} are slow in the stage {{ $labels.stage }}.'
          description: 'One write in a hundred spends {{ $value | humanizeDuration }} there. Slow disks show in the stage log, slow members and networks in replicate, and overload in queue.'

      - alert: UrdSlowDisk
        expr: |
          histogram_quantile(0.99, sum by (job, instance, le) (rate(etcd_disk_wal_fsync_duration_seconds_bucket{job="urd"}[5m]))) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'The disk of {{ $labels.instance }} is slow.'
          description: 'One write of the log in a hundred takes {{ $value | humanizeDuration }}. Each write of a client waits for one.'

      - alert: UrdMemberLags
        expr: |
          max by (job) (etcd_server_proposals_committed_total{job="urd"}) - on (job) group_right () etcd_server_proposals_applied_total{job="urd"} > 10000
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'Member {{ $labels.instance }} lags {{ $value | humanize }} entries.'
          description: 'Its reads may be old, and it does not count for the quorum of new writes.'

      - alert: UrdSlowNetwork
        expr: |
          histogram_quantile(0.99, sum by (job, instance, To, le) (rate(etcd_network_peer_round_trip_time_seconds_bucket{job="urd"}[5m]))) > 0.15
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'The way from {{ $labels.instance }} to member {{ $labels.To }} is slow.'
          description: 'One round trip in a hundred takes {{ $value | humanizeDuration }}.'

      - alert: UrdFewDescriptorsLeft
        expr: process_open_fds{job="urd"} / process_max_fds{job="urd"} > 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'Member {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors.'
          description: 'Without descriptors it accepts no connections. Close connections, or raise the limit (LimitNOFILE in systemd).'

      - alert: UrdCertificateExpires
        expr: urd_certificate_expiry_timestamp_seconds{job="urd"} - time() < 14 * 86400
        labels:
          severity: warning
        annotations:
          summary: 'The certificate in {{ $labels.file }} of {{ $labels.instance }} expires within two weeks, or has expired.'
          description: 'Replace the file. The member reads it again without a restart.'

      - alert: UrdAuditLinesLost
        expr: increase(urd_audit_lines_lost_total{job="urd"}[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: 'Lines are missing in the audit log of {{ $labels.instance }}.'
          description: 'Its disk is full or too slow.'

      - alert: UrdArchiveFailing
        expr: urd_archive_failing{job="urd"} == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'Member {{ $labels.instance }} cannot write its archive.'
          description: 'Restores to a point in time end at the last entry that was archived. The log of the member has the reason.'

      - alert: UrdArchiveOld
        expr: urd_archive_age_seconds{job="urd"} > 900
        labels:
          severity: warning
        annotations:
          summary: 'The archive of {{ $labels.instance }} lacks the last 15 minutes.'
          description: 'A restore would lose them. The store is slow or away, or --archive-interval is longer.'

      - alert: UrdDamaged
        expr: urd_damaged{job="urd"} == 1
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: 'Member {{ $labels.instance }} has damaged files, and has not repaired them.'
          description: 'The log of the member says what it lacks.'

      - alert: UrdHistoryConflict
        expr: urd_history_conflicts{job="urd"} > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'Member {{ $labels.instance }} refuses a member that has different data.'
          description: 'The log of the member names it, and the two ways out.'

      - alert: UrdRepaired
        expr: time() - (urd_repair_last_time_seconds{job="urd"} > 0) < 3600
        labels:
          severity: warning
        annotations:
          summary: 'Member {{ $labels.instance }} has repaired its files.'
          description: 'Nothing is lost. Check its disk and its memory.'
