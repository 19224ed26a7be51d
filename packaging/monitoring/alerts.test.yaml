# promtool test rules alerts.test.yaml
rule_files: [alerts.yaml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - { series: 'up{job="urd", instance="a"}', values: '1x30' }
      - { series: 'up{job="urd", instance="b"}', values: '1x30' }
      - { series: 'up{job="urd", instance="c"}', values: '1 1 0x30' }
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
              summary: 'The archive of a lacks the last 15 minutes.'
              description: 'A restore would lose them. The store is slow or away, or --archive-interval is longer.'
      - eval_time: 20m
        alertname: UrdRepaired
        exp_alerts:
          - exp_labels: { severity: warning, job: urd, instance: b }
            exp_annotations:
              summary: 'Member b has repaired its files.'
              description: 'Nothing is lost. Check its disk and its memory.'
      - eval_time: 1m
        alertname: UrdCertificateExpires
        exp_alerts:
          - exp_labels: { severity: warning, job: urd, instance: a, file: c }
            exp_annotations:
              summary: 'The certificate in c of a expires within two weeks, or has expired.'
              description: 'Replace the file. The member reads it again without a restart.'
      - eval_time: 1m
        alertname: UrdMemberDown
      - eval_time: 15m
        alertname: UrdMemberDown
        exp_alerts:
          - exp_labels: { severity: warning, job: urd, instance: c }
            exp_annotations:
              summary: 'Member c does not respond.'
              description: 'The cluster tolerates the loss of a minority of its members. Start this one again.'
      - eval_time: 1m
        alertname: UrdQuorumAtRisk
      - eval_time: 15m
        alertname: UrdQuorumAtRisk
        exp_alerts:
          - exp_labels: { severity: critical, job: urd }
            exp_annotations:
              summary: 'The cluster does not survive the loss of another member.'
              description: '2 members respond. With one less, writes end.'
      - eval_time: 15m
        alertname: UrdNoLeader
        exp_alerts:
          - exp_labels: { severity: critical, job: urd, instance: b }
            exp_annotations:
              summary: 'Member b knows no leader.'
              description: 'Writes and linearizable reads at this member fail. Check whether it reaches a majority of the members.'
      - eval_time: 15m
        alertname: UrdDiskFull
        exp_alerts:
          - exp_labels: { severity: critical, job: urd, instance: b }
            exp_annotations:
              summary: 'The disk of b is full.'
              description: 'Free some space. Requests that add data fail if no majority of the voters has a reserve. The member rejects all writes if its log is full.'
      - eval_time: 15m
        alertname: UrdQuotaNearlyUsed
        exp_alerts:
          - exp_labels: { severity: warning, job: urd, instance: a }
            exp_annotations:
              summary: 'The data use 85% of the quota.'
              description: 'At 100 % writes are rejected. Delete keys, compact the history, or raise --quota-backend-bytes.'
      - eval_time: 15m
        alertname: UrdMemberLags
        exp_alerts:
          - exp_labels: { severity: warning, job: urd, instance: b }
            exp_annotations:
              summary: 'Member b lags 20k entries.'
              description: 'Its reads may be old, and it does not count for the quorum of new writes.'
      - eval_time: 20m
        alertname: UrdSlowWrites
        exp_alerts:
          - exp_labels: { severity: warning, job: urd, instance: a, stage: log }
            exp_annotations:
              summary: 'Writes at a are slow in the stage log.'
              description: 'One write in a hundred spends 521.7ms there. Slow disks show in the stage log, slow members and networks in replicate, and overload in queue.'
      - eval_time: 15m
        alertname: UrdAuditLinesLost
        exp_alerts:
          - exp_labels: { severity: warning, job: urd, instance: b }
            exp_annotations:
              summary: 'Lines are missing in the audit log of b.'
              description: 'Its disk is full or too slow.'
