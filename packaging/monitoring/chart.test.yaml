# Tests the alert that only the chart has. The script `test` renders chart.yaml for the release urd in the namespace store.
rule_files: [chart.yaml]
evaluation_interval: 1m
tests:
  # A run begins at minute 10 and fails. The next one begins at minute 120, and succeeds five minutes later.
  - interval: 1m
    input_series:
      - { series: 'kube_cronjob_status_last_schedule_time{namespace="store", cronjob="urd-verify"}', values: '0x9 600x109 7200x120' }
      - { series: 'kube_cronjob_status_last_successful_time{namespace="store", cronjob="urd-verify"}', values: '0x124 7500x115' }
    alert_rule_test:
      # The run may still be under way.
      - { eval_time: 69m, alertname: UrdBackupNotVerified }
      - eval_time: 70m
        alertname: UrdBackupNotVerified
        exp_alerts: &fires
          - exp_labels: { severity: critical, namespace: store, cronjob: urd-verify }
            exp_annotations:
              runbook: docs/operating/runbooks.md#backups-are-missing-or-old
              summary: 'The backup of store/urd could not be verified.'
              description: 'It may be impossible to restore. The log of the last Job of urd-verify has the reason.'
      - { eval_time: 124m, alertname: UrdBackupNotVerified, exp_alerts: *fires }
      - { eval_time: 125m, alertname: UrdBackupNotVerified }
      - { eval_time: 240m, alertname: UrdBackupNotVerified }
  # No run has ever succeeded, so that metric is missing. Other CronJobs neither hide the alert nor raise it.
  - interval: 1m
    input_series:
      - { series: 'kube_cronjob_status_last_schedule_time{namespace="store", cronjob="urd-verify"}', values: '0x90' }
      - { series: 'kube_cronjob_status_last_successful_time{namespace="store", cronjob="other"}', values: '60x90' }
      - { series: 'kube_cronjob_status_last_schedule_time{namespace="store", cronjob="failing"}', values: '0x90' }
      - { series: 'kube_cronjob_status_last_schedule_time{namespace="other", cronjob="urd-verify"}', values: '0x90' }
    alert_rule_test:
      - { eval_time: 90m, alertname: UrdBackupNotVerified, exp_alerts: *fires }
