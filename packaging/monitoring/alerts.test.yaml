# promtool test rules alerts.test.yaml
rule_files: [alerts.yaml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - { series: 'up{job="urd", instance="a"}', values: '1x30' }
      - { series: 'up{job="urd", instance="b"}', values: '1x30' }
      - { series: 'up{job="urd", instance="c"}', values: '1 1 0x30' }
      - { series: 'etcd_server_is_learner{job="urd", instance="a"}', values: '0x30' }
      - { series: 'etcd_server_is_learner{job="urd", instance="b"}', values: '0x30' }
      - { series: 'urd_cluster_voters{job="urd", instance="a"}', values: '3x30' }
      - { series: 'etcd_server_has_leader{job="urd", instance="a"}', values: '1x30' }
      - { series: 'etcd_server_has_leader{job="urd", instance="b"}', values: '1x5 0x30' }
      - { series: 'urd_disk_full{job="urd", instance="a"}', values: '0x30' }
      - { series: 'urd_disk_full{job="urd", instance="b"}', values: '1x30' }
      - { series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="urd", instance="a"}', values: '85x30' }
      - { series: 'etcd_server_quota_backend_bytes{job="urd", instance="a"}', values: '100x30' }
      - { series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="urd", instance="b"}', values: '85x30' }
      # No quota.
      - { series: 'etcd_server_quota_backend_bytes{job="urd", instance="b"}', values: '-1x30' }
      - { series: 'etcd_server_proposals_committed_total{job="urd", instance="a"}', values: '50000x30' }
      - { series: 'etcd_server_proposals_applied_total{job="urd", instance="a"}', values: '50000x30' }
      - { series: 'etcd_server_proposals_applied_total{job="urd", instance="b"}', values: '30000x30' }
      - { series: 'urd_put_stage_duration_seconds_bucket{job="urd", instance="a", stage="log", le="0.262144"}', values: '0x30' }
      - { series: 'urd_put_stage_duration_seconds_bucket{job="urd", instance="a", stage="log", le="0.524288"}', values: '0+60x30' }
      - { series: 'urd_put_stage_duration_seconds_bucket{job="urd", instance="a", stage="log", le="+Inf"}', values: '0+60x30' }
      - { series: 'urd_put_stage_duration_seconds_bucket{job="urd", instance="a", stage="queue", le="0.131072"}', values: '0+60x30' }
      - { series: 'urd_put_stage_duration_seconds_bucket{job="urd", instance="a", stage="queue", le="+Inf"}', values: '0+60x30' }
      - { series: 'urd_audit_lines_lost_total{job="urd", instance="a"}', values: '0x30' }
      - { series: 'urd_audit_lines_lost_total{job="urd", instance="b"}', values: '0x10 7x30' }
      - { series: 'urd_certificate_expiry_timestamp_seconds{job="urd", instance="a", file="c"}', values: '86400x30' }
      - { series: 'urd_certificate_expiry_timestamp_seconds{job="urd", instance="b", file="c"}', values: '8640000x30' }
      - { series: 'urd_archive_age_seconds{job="urd", instance="a"}', values: '0+60x30' }
      - { series: 'urd_archive_age_seconds{job="urd", instance="b"}', values: '5x30' }
      - { series: 'urd_repair_last_time_seconds{job="urd", instance="a"}', values: '0x30' }
      - { series: 'urd_repair_last_time_seconds{job="urd", instance="b"}', values: '0 60x30' }
    alert_rule_test:
      - eval_time: 20m
        alertname: UrdArchiveOld
        exp_alerts:
          - exp_labels: { severity: warning, job: urd, instance: a }
            exp_annotations:
              summary: 'The archive of a is more than 15 minutes behind.'
              description: 'A restore would lose the writes of that period. The backup storage is slow or unreachable, or --archive-interval is too long for this alert.'
              runbook: docs/operating/runbooks.md#backups-are-missing-or-old
      - eval_time: 20m
        alertname: UrdRepaired
        exp_alerts:
          - exp_labels: { severity: warning, job: urd, instance: b }
            exp_annotations:
              summary: 'Member b has repaired its files.'
              description: 'No data was lost, but the damage may indicate failing hardware. Check the disk and the memory of this host.'
              runbook: docs/operating/runbooks.md#damaged-files
      - eval_time: 1m
        alertname: UrdCertificateExpires
        exp_alerts:
          - exp_labels: { severity: warning, job: urd, instance: a, file: c }
            exp_annotations:
              summary: 'The certificate in c on a expires within two weeks, or has expired.'
              description: 'Replace the file with a renewed certificate. The member reloads it without a restart.'
              runbook: docs/operating/runbooks.md#a-certificate-expires
      - eval_time: 1m
        alertname: UrdMemberDown
      - eval_time: 15m
        alertname: UrdMemberDown
        exp_alerts:
          - exp_labels: { severity: warning, job: urd, instance: c }
            exp_annotations:
              summary: 'Member c does not respond.'
              description: 'The cluster works only while a quorum of its members runs. Read the log of this member, and start it again.'
              runbook: docs/operating/runbooks.md#a-member-is-down
      - eval_time: 1m
        alertname: UrdQuorumAtRisk
      - eval_time: 15m
        alertname: UrdQuorumAtRisk
        exp_alerts:
          - exp_labels: { severity: critical, job: urd }
            exp_annotations:
              summary: 'The cluster cannot tolerate the loss of another member.'
              description: 'Only 2 voting members respond. Writes fail without a quorum, so bring the others back before you restart any more.'
              runbook: docs/operating/runbooks.md#a-member-is-down
      - eval_time: 15m
        alertname: UrdNoLeader
        exp_alerts:
          - exp_labels: { severity: critical, job: urd, instance: b }
            exp_annotations:
              summary: 'Member b has no leader.'
              description: 'Writes and linearizable reads fail on this member. Run `urdctl doctor` to see whether it can reach a quorum.'
              runbook: docs/operating/runbooks.md#no-leader
      - eval_time: 15m
        alertname: UrdDiskFull
        exp_alerts:
          - exp_labels: { severity: critical, job: urd, instance: b }
            exp_annotations:
              summary: 'The disk of b is full.'
              description: 'Free some space or enlarge the volume. Requests that add data fail unless a quorum has space, and this member rejects all writes once its log is full.'
              runbook: docs/operating/runbooks.md#a-full-disk
      - eval_time: 15m
        alertname: UrdQuotaNearlyUsed
        exp_alerts:
          - exp_labels: { severity: warning, job: urd, instance: a }
            exp_annotations:
              summary: 'The data uses 85% of the quota.'
              description: 'At 100%, requests that add data fail. Run `urdctl du`, and then delete keys and compact, or raise --quota-backend-bytes.'
              runbook: docs/operating/runbooks.md#the-quota-is-full
      - eval_time: 15m
        alertname: UrdMemberLags
        exp_alerts:
          - exp_labels: { severity: warning, job: urd, instance: b }
            exp_annotations:
              summary: 'Member b is 20k entries behind.'
              description: 'Its serializable reads may be stale, and it may be unable to help commit new writes. Check its disk, its CPU load and its link to the leader.'
              runbook: docs/operating/runbooks.md#a-member-lags
      - eval_time: 20m
        alertname: UrdSlowWrites
        exp_alerts:
          - exp_labels: { severity: warning, job: urd, instance: a, stage: log }
            exp_annotations:
              summary: 'Writes on a are slow in the log stage.'
              description: 'The 99th percentile of this stage is 521.7ms. The log stage points to a slow disk, replicate to slow peers or a slow network, and queue to overload.'
              runbook: docs/operating/runbooks.md#writes-are-slow
      - eval_time: 15m
        alertname: UrdAuditLinesLost
        exp_alerts:
          - exp_labels: { severity: warning, job: urd, instance: b }
            exp_annotations:
              summary: 'The audit log of b has lost lines.'
              description: 'The disk that holds the audit log is full or too slow.'
              runbook: docs/operating/runbooks.md#the-audit-log-loses-lines
  # Two voters and a learner run. The third voter's pod is Pending, and at minute 20 all pods are.
  - interval: 1m
    input_series:
      - { series: 'up{job="urd", instance="a"}', values: '1x19 stale' }
      - { series: 'up{job="urd", instance="b"}', values: '1x19 stale' }
      - { series: 'up{job="urd", instance="l"}', values: '1x19 stale' }
      - { series: 'etcd_server_is_learner{job="urd", instance="a"}', values: '0x19 stale' }
      - { series: 'etcd_server_is_learner{job="urd", instance="b"}', values: '0x19 stale' }
      - { series: 'etcd_server_is_learner{job="urd", instance="l"}', values: '1x19 stale' }
      - { series: 'urd_cluster_voters{job="urd", instance="a"}', values: '3x19 stale' }
      - { series: 'etcd_network_known_peers{job="urd", instance="a", Remote="a"}', values: '1x19 stale' }
      - { series: 'etcd_network_known_peers{job="urd", instance="a", Remote="b"}', values: '1x19 stale' }
      - { series: 'etcd_network_known_peers{job="urd", instance="a", Remote="c"}', values: '1x19 stale' }
      - { series: 'etcd_network_known_peers{job="urd", instance="a", Remote="l"}', values: '1x19 stale' }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="UrdMemberDown"}', value: 1 }
          - { labels: '{alertname="UrdQuorumAtRisk"}', value: 1 }
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 40m
        exp_samples: [{ labels: '{alertname="UrdQuorumAtRisk"}', value: 1 }]
  # A single voter runs, and its learner is down.
  - interval: 1m
    input_series:
      - { series: 'up{job="urd", instance="a"}', values: '1x30' }
      - { series: 'up{job="urd", instance="l"}', values: '0x30' }
      - { series: 'etcd_server_is_learner{job="urd", instance="a"}', values: '0x30' }
      - { series: 'urd_cluster_voters{job="urd", instance="a"}', values: '1x30' }
    alert_rule_test:
      - { eval_time: 20m, alertname: UrdQuorumAtRisk }
