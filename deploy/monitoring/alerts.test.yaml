# Unit tests of alerts.yaml: `promtool test rules alerts.test.yaml`.
#
# Each test gives one alert a faulty cluster, `chancery-bad`, and a similar one for which it must not fire.
rule_files: [alerts.yaml]
evaluation_interval: 10m
tests:
  - name: ChanceryTargetDown
    interval: 1m
    input_series:
      - {series: 'up{job="chancery-bad"}', values: 0x120}
      - {series: 'up{job="chancery-ok"}', values: 1x120}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="ChanceryTargetDown",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{labels: '{job="chancery-bad"}', value: 1}]
  - name: ChanceryNoNodeReady
    interval: 1m
    input_series:
      - {series: 'chancery_ready{job="chancery-bad"}', values: 0x120}
      - {series: 'chancery_ready{job="chancery-ok"}', values: 1x120}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="ChanceryNoNodeReady",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{labels: '{job="chancery-bad"}', value: 1}]
  - name: ChanceryNodeSealed
    interval: 1m
    input_series:
      - {series: 'chancery_sealed{job="chancery-bad"}', values: 1x120}
      - {series: 'chancery_sealed{job="chancery-ok"}', values: 0x120}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="ChanceryNodeSealed",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{labels: '{job="chancery-bad"}', value: 1}]
  - name: ChanceryNodeNotReady
    interval: 1m
    input_series:
      - {series: 'chancery_ready{job="chancery-bad"}', values: 0x120}
      - {series: 'chancery_ready{job="chancery-ok"}', values: 0x120}
      - {series: 'chancery_sealed{job="chancery-bad"}', values: 0x120}
      - {series: 'chancery_sealed{job="chancery-ok"}', values: 1x120}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="ChanceryNodeNotReady",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{labels: '{job="chancery-bad"}', value: 1}]
  - name: ChanceryNoLeader
    interval: 1m
    input_series:
      - {series: 'chancery_raft_has_leader{job="chancery-bad"}', values: 0x120}
      - {series: 'chancery_raft_has_leader{job="chancery-ok"}', values: 1x120}
      - {series: 'chancery_sealed{job="chancery-bad"}', values: 0x120}
      - {series: 'chancery_sealed{job="chancery-ok"}', values: 0x120}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="ChanceryNoLeader",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{labels: '{job="chancery-bad"}', value: 1}]
  - name: ChanceryVoterMissing
    interval: 1m
    input_series:
      - {series: 'chancery_raft_voters{job="chancery-bad"}', values: 2x120}
      - {series: 'chancery_raft_voters{job="chancery-ok"}', values: 1x120}
      - {series: 'chancery_sealed{job="chancery-bad"}', values: 0x120}
      - {series: 'chancery_sealed{job="chancery-ok"}', values: 0x120}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="ChanceryVoterMissing",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{labels: '{job="chancery-bad"}', value: 1}]
  - name: ChanceryFrequentElections
    interval: 1m
    input_series:
      - {series: 'chancery_raft_term{job="chancery-bad"}', values: 1+1x120}
      - {series: 'chancery_raft_term{job="chancery-ok"}', values: 7x120}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="ChanceryFrequentElections",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{labels: '{job="chancery-bad"}', value: 1}]
  - name: ChanceryReplicationLag
    interval: 1m
    input_series:
      - {series: 'chancery_raft_replication_lag_entries{job="chancery-bad"}', values: 1001x120}
      - {series: 'chancery_raft_replication_lag_entries{job="chancery-ok"}', values: 1000x120}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="ChanceryReplicationLag",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{labels: '{job="chancery-bad"}', value: 1}]
  - name: ChanceryStateMismatch
    interval: 1m
    input_series:
      - {series: 'chancery_state_hash_mismatched_nodes{job="chancery-bad"}', values: 1x120}
      - {series: 'chancery_state_hash_mismatched_nodes{job="chancery-ok"}', values: 0x120}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="ChanceryStateMismatch",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{labels: '{job="chancery-bad"}', value: 1}]
  - name: ChanceryClockSkew
    interval: 1m
    input_series:
      - {series: 'chancery_clock_skew_seconds{job="chancery-bad"}', values: -6x120}
      - {series: 'chancery_clock_skew_seconds{job="chancery-ok"}', values: 4x120}
      - {series: 'chancery_sealed{job="chancery-bad"}', values: 0x120}
      - {series: 'chancery_sealed{job="chancery-ok"}', values: 0x120}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="ChanceryClockSkew",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{labels: '{job="chancery-bad"}', value: 1}]
  - name: ChanceryDiskLow
    interval: 1m
    input_series:
      - {series: 'chancery_disk_available_bytes{job="chancery-bad"}', values: 14000000000x120}
      - {series: 'chancery_disk_available_bytes{job="chancery-ok"}', values: 16000000000x120}
      - {series: 'chancery_disk_size_bytes{job="chancery-bad"}', values: 100000000000x120}
      - {series: 'chancery_disk_size_bytes{job="chancery-ok"}', values: 100000000000x120}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="ChanceryDiskLow",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{labels: '{job="chancery-bad"}', value: 1}]
  - name: ChanceryDiskAlmostFull
    interval: 1m
    input_series:
      - {series: 'chancery_disk_available_bytes{job="chancery-bad"}', values: 200000000x120}
      - {series: 'chancery_disk_available_bytes{job="chancery-ok"}', values: 300000000x120}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="ChanceryDiskAlmostFull",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{labels: '{job="chancery-bad"}', value: 1}]
  - name: ChanceryBackupOld
    interval: 1m
    input_series:
      - {series: 'chancery_backup_last_success_timestamp_seconds{job="chancery-bad"}', values: 0x120}
      - {series: 'chancery_backup_last_success_timestamp_seconds{job="chancery-ok"}', values: 4500x120}
      - {series: 'chancery_backup_interval_seconds{job="chancery-bad"}', values: 1500x120}
      - {series: 'chancery_backup_interval_seconds{job="chancery-ok"}', values: 1500x120}
      - {series: 'chancery_sealed{job="chancery-bad"}', values: 0x120}
      - {series: 'chancery_sealed{job="chancery-ok"}', values: 0x120}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="ChanceryBackupOld",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{labels: '{job="chancery-bad"}', value: 1}]
  - name: ChanceryBackupsNotScheduled
    interval: 1m
    input_series:
      - {series: 'chancery_backup_interval_seconds{job="chancery-bad"}', values: 0x120}
      - {series: 'chancery_backup_interval_seconds{job="chancery-ok"}', values: 3600x120}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="ChanceryBackupsNotScheduled",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{labels: '{job="chancery-bad"}', value: 1}]
  - name: ChanceryJournalBehind
    interval: 1m
    input_series:
      - {series: 'chancery_journal_behind{job="chancery-bad"}', values: 1x120}
      - {series: 'chancery_journal_behind{job="chancery-ok"}', values: 0x120}
      - {series: 'chancery_sealed{job="chancery-bad"}', values: 0x120}
      - {series: 'chancery_sealed{job="chancery-ok"}', values: 0x120}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="ChanceryJournalBehind",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{labels: '{job="chancery-bad"}', value: 1}]
  - name: ChanceryJournalNotConfigured
    interval: 1m
    input_series:
      - {series: 'chancery_journal_enabled{job="chancery-bad"}', values: 0x120}
      - {series: 'chancery_journal_enabled{job="chancery-ok"}', values: 1x120}
      - {series: 'chancery_sealed{job="chancery-bad"}', values: 0x120}
      - {series: 'chancery_sealed{job="chancery-ok"}', values: 0x120}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="ChanceryJournalNotConfigured",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{labels: '{job="chancery-bad"}', value: 1}]
  - name: ChanceryAuditBudgetAlmostFull
    interval: 1m
    input_series:
      - {series: 'chancery_audit_used_bytes{job="chancery-bad"}', values: 86x120}
      - {series: 'chancery_audit_used_bytes{job="chancery-ok"}', values: 80x120}
      - {series: 'chancery_audit_budget_bytes{job="chancery-bad"}', values: 100x120}
      - {series: 'chancery_audit_budget_bytes{job="chancery-ok"}', values: 100x120}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="ChanceryAuditBudgetAlmostFull",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{labels: '{job="chancery-bad"}', value: 1}]
  - name: ChanceryAuditExportFailing
    interval: 1m
    input_series:
      - {series: 'chancery_audit_sink_failures_total{job="chancery-bad",sink="siem"}', values: 0+1x120}
      - {series: 'chancery_audit_sink_failures_total{job="chancery-ok",sink="siem"}', values: 9x120}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="ChanceryAuditExportFailing",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{labels: '{job="chancery-bad"}', value: 1}]
  - name: ChanceryAuditRecordsSkipped
    interval: 1m
    input_series:
      - {series: 'chancery_audit_sink_skipped_records_total{job="chancery-bad",sink="siem"}', values: 0x100 5x100}
      - {series: 'chancery_audit_sink_skipped_records_total{job="chancery-ok",sink="siem"}', values: 5x120}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="ChanceryAuditRecordsSkipped",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{labels: '{job="chancery-bad"}', value: 1}]
  - name: ChanceryAuditRecordsMissing
    interval: 1m
    input_series:
      - {series: 'chancery_audit_missing_records{job="chancery-bad"}', values: 3x120}
      - {series: 'chancery_audit_missing_records{job="chancery-ok"}', values: 0x120}
      - {series: 'chancery_sealed{job="chancery-bad"}', values: 0x120}
      - {series: 'chancery_sealed{job="chancery-ok"}', values: 0x120}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="ChanceryAuditRecordsMissing",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{labels: '{job="chancery-bad"}', value: 1}]
  - name: ChanceryExpiresSoon
    interval: 1m
    input_series:
      - series: 'chancery_expiry_timestamp_seconds{job="chancery-bad",kind="scim_token",name="corp"}'
        values: 1728000x120
      - series: 'chancery_expiry_timestamp_seconds{job="chancery-ok",kind="scim_token",name="corp"}'
        values: 1900800x120
      - {series: 'chancery_expiry_timestamp_seconds{job="chancery-bad",kind="ca"}', values: 259200x120}
      - {series: 'chancery_expiry_timestamp_seconds{job="chancery-ok",kind="ca"}', values: 259200x120}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="ChanceryExpiresSoon",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{labels: '{job="chancery-bad"}', value: 1}]
  - name: ChanceryExpiryImminent
    interval: 1m
    input_series:
      - {series: 'chancery_expiry_timestamp_seconds{job="chancery-bad",kind="api_root"}', values: 172800x120}
      - {series: 'chancery_expiry_timestamp_seconds{job="chancery-ok",kind="api_root"}', values: 345600x120}
      - {series: 'chancery_expiry_timestamp_seconds{job="chancery-bad",kind="operator"}', values: 86400x120}
      - {series: 'chancery_expiry_timestamp_seconds{job="chancery-ok",kind="operator"}', values: 86400x120}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="ChanceryExpiryImminent",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{labels: '{job="chancery-bad"}', value: 1}]
  - name: ChanceryRenewalStuck
    interval: 1m
    input_series:
      - {series: 'chancery_expiry_timestamp_seconds{job="chancery-bad",kind="ca"}', values: 126000x120}
      - {series: 'chancery_expiry_timestamp_seconds{job="chancery-ok",kind="ca"}', values: 172800x120}
      - {series: 'chancery_expiry_timestamp_seconds{job="chancery-bad",kind="node_certificate"}', values: 43200x120}
      - {series: 'chancery_expiry_timestamp_seconds{job="chancery-ok",kind="node_certificate"}', values: 43200x120}
      - {series: 'chancery_expiry_timestamp_seconds{job="chancery-bad",kind="node_svid"}', values: 1800+60x120}
      - {series: 'chancery_expiry_timestamp_seconds{job="chancery-ok",kind="node_svid"}', values: 1800+60x120}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="ChanceryRenewalStuck",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{labels: '{job="chancery-bad"}', value: 1}]
  - name: ChanceryIssuerRenewalDue
    interval: 1m
    input_series:
      - series: 'chancery_certificate_issuer_renewal_timestamp_seconds{job="chancery-bad",issuer="corp"}'
        values: 60x120
      - series: 'chancery_certificate_issuer_renewal_timestamp_seconds{job="chancery-ok",issuer="corp"}'
        values: 86400x120
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="ChanceryIssuerRenewalDue",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{labels: '{job="chancery-bad"}', value: 1}]
  - name: ChanceryFederatedBundleExpiring
    interval: 1m
    input_series:
      - series: 'chancery_expiry_timestamp_seconds{job="chancery-bad",kind="federated_bundle",name="there.example"}'
        values: 14400x120
      - series: 'chancery_expiry_timestamp_seconds{job="chancery-ok",kind="federated_bundle",name="there.example"}'
        values: 21600x120
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="ChanceryFederatedBundleExpiring",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{labels: '{job="chancery-bad"}', value: 1}]
  - name: ChanceryFetchFailing
    interval: 1m
    input_series:
      - {series: 'chancery_failing_fetches{job="chancery-bad",kind="issuer"}', values: 1x120}
      - {series: 'chancery_failing_fetches{job="chancery-ok",kind="issuer"}', values: 0x120}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="ChanceryFetchFailing",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{labels: '{job="chancery-bad"}', value: 1}]
  - name: ChanceryRequestsFailing
    interval: 1m
    input_series:
      - {series: 'chancery_requests_total{job="chancery-bad",outcome="fail"}', values: 0+60x120}
      - {series: 'chancery_requests_total{job="chancery-ok",outcome="fail"}', values: 0+60x120}
      - {series: 'chancery_requests_total{job="chancery-bad",outcome="allow"}', values: 0+600x120}
      - {series: 'chancery_requests_total{job="chancery-ok",outcome="allow"}', values: 0+6000x120}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="ChanceryRequestsFailing",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{labels: '{job="chancery-bad"}', value: 1}]
  - name: ChanceryRequestsSlow
    interval: 1m
    input_series:
      - series: 'chancery_request_duration_seconds_bucket{job="chancery-bad",action="CryptoService.Encrypt",le="0.2048"}'
        values: 0+90x120
      - series: 'chancery_request_duration_seconds_bucket{job="chancery-ok",action="CryptoService.Encrypt",le="0.2048"}'
        values: 0+100x120
      - series: 'chancery_request_duration_seconds_bucket{job="chancery-bad",action="CryptoService.Encrypt",le="0.4096"}'
        values: 0+100x120
      - series: 'chancery_request_duration_seconds_bucket{job="chancery-ok",action="CryptoService.Encrypt",le="0.4096"}'
        values: 0+100x120
      - series: 'chancery_request_duration_seconds_bucket{job="chancery-bad",action="CryptoService.Encrypt",le="+Inf"}'
        values: 0+100x120
      - series: 'chancery_request_duration_seconds_bucket{job="chancery-ok",action="CryptoService.Encrypt",le="+Inf"}'
        values: 0+100x120
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="ChanceryRequestsSlow",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{labels: '{job="chancery-bad"}', value: 1}]
  - name: ChanceryKeyUsageLimit
    interval: 1m
    input_series:
      - {series: 'chancery_keys_near_usage_limit{job="chancery-bad",level="critical"}', values: 1x120}
      - {series: 'chancery_keys_near_usage_limit{job="chancery-ok",level="critical"}', values: 0x120}
      - {series: 'chancery_keys_near_usage_limit{job="chancery-bad",level="warning"}', values: 1x120}
      - {series: 'chancery_keys_near_usage_limit{job="chancery-ok",level="warning"}', values: 1x120}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="ChanceryKeyUsageLimit",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{labels: '{job="chancery-bad"}', value: 1}]
  - name: ChanceryKeyRotationOverdue
    interval: 1m
    input_series:
      - {series: 'chancery_rotations_due{job="chancery-bad"}', values: 2x120}
      - {series: 'chancery_rotations_due{job="chancery-ok"}', values: 0x120}
      - {series: 'chancery_sealed{job="chancery-bad"}', values: 0x120}
      - {series: 'chancery_sealed{job="chancery-ok"}', values: 0x120}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="ChanceryKeyRotationOverdue",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{labels: '{job="chancery-bad"}', value: 1}]
  - name: ChanceryOpenFindings
    interval: 1m
    input_series:
      - {series: 'chancery_security_open_findings{job="chancery-bad"}', values: 1x120}
      - {series: 'chancery_security_open_findings{job="chancery-ok"}', values: 0x120}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="ChanceryOpenFindings",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{labels: '{job="chancery-bad"}', value: 1}]
  - name: ChanceryDetectorUnhealthy
    interval: 1m
    input_series:
      - {series: 'chancery_raft_leader{job="chancery-bad"}', values: 1x120}
      - {series: 'chancery_raft_leader{job="chancery-ok"}', values: 0x120}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="ChanceryDetectorUnhealthy",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{labels: '{job="chancery-bad"}', value: 1}]
  - name: ChanceryRecoveryUnfinished
    interval: 1m
    input_series:
      - {series: 'chancery_recovery_unfinished{job="chancery-bad"}', values: 1x120}
      - {series: 'chancery_recovery_unfinished{job="chancery-ok"}', values: 0x120}
      - {series: 'chancery_sealed{job="chancery-bad"}', values: 0x120}
      - {series: 'chancery_sealed{job="chancery-ok"}', values: 0x120}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="ChanceryRecoveryUnfinished",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{labels: '{job="chancery-bad"}', value: 1}]
  - name: ChanceryAgentDisconnected
    interval: 1m
    input_series:
      - {series: 'chancery_agent_connected{job="chancery-bad"}', values: 0x120}
      - {series: 'chancery_agent_connected{job="chancery-ok"}', values: 1x120}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="ChanceryAgentDisconnected",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{labels: '{job="chancery-bad"}', value: 1}]
  - name: ChanceryAgentRenewalOverdue
    interval: 1m
    input_series:
      - {series: 'chancery_agent_renewal_overdue{job="chancery-bad"}', values: 1x120}
      - {series: 'chancery_agent_renewal_overdue{job="chancery-ok"}', values: 0x120}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="ChanceryAgentRenewalOverdue",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{labels: '{job="chancery-bad"}', value: 1}]
  - name: ChanceryAgentIssuanceFailing
    interval: 1m
    input_series:
      - {series: 'chancery_agent_svids{job="chancery-bad",state="failed"}', values: 1x120}
      - {series: 'chancery_agent_svids{job="chancery-ok",state="failed"}', values: 0x120}
      - {series: 'chancery_agent_svids{job="chancery-bad",state="ready"}', values: 3x120}
      - {series: 'chancery_agent_svids{job="chancery-ok",state="ready"}', values: 3x120}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="ChanceryAgentIssuanceFailing",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{labels: '{job="chancery-bad"}', value: 1}]
  - name: ChanceryAgentMeshPolicyMissing
    interval: 1m
    input_series:
      - {series: 'chancery_agent_mesh_policy_current{job="chancery-bad"}', values: 0x120}
      - {series: 'chancery_agent_mesh_policy_current{job="chancery-ok"}', values: 1x120}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="ChanceryAgentMeshPolicyMissing",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{labels: '{job="chancery-bad"}', value: 1}]
  - name: ChanceryAgentKubeletUnavailable
    interval: 1m
    input_series:
      - {series: 'chancery_agent_kubelet_available{job="chancery-bad"}', values: 0x120}
      - {series: 'chancery_agent_kubelet_available{job="chancery-ok"}', values: 1x120}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="ChanceryAgentKubeletUnavailable",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{labels: '{job="chancery-bad"}', value: 1}]
  - name: ChanceryAgentPinReplaced
    interval: 1m
    input_series:
      - {series: 'chancery_agent_pin_replaced{job="chancery-bad"}', values: 1x120}
      - {series: 'chancery_agent_pin_replaced{job="chancery-ok"}', values: 0x120}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="ChanceryAgentPinReplaced",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{labels: '{job="chancery-bad"}', value: 1}]
  - name: ChanceryKmsPluginNotReady
    interval: 1m
    input_series:
      - {series: 'chancery_kms_plugin_ready{job="chancery-bad"}', values: 0x120}
      - {series: 'chancery_kms_plugin_ready{job="chancery-ok"}', values: 1x120}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="ChanceryKmsPluginNotReady",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{labels: '{job="chancery-bad"}', value: 1}]
  - name: ChanceryKmsPluginCredentialExpiring
    interval: 1m
    input_series:
      - {series: 'chancery_kms_plugin_credential_expiry_timestamp_seconds{job="chancery-bad"}', values: 864000x120}
      - {series: 'chancery_kms_plugin_credential_expiry_timestamp_seconds{job="chancery-ok"}', values: 2500000x120}
      - {series: 'chancery_kms_plugin_credential_expiry_timestamp_seconds{job="chancery-far"}', values: 0x120}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="ChanceryKmsPluginCredentialExpiring",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{labels: '{job="chancery-bad"}', value: 1}]
  - name: ChanceryCsiDriverNotReady
    interval: 1m
    input_series:
      - {series: 'chancery_csi_driver_ready{job="chancery-bad"}', values: 0x120}
      - {series: 'chancery_csi_driver_ready{job="chancery-ok"}', values: 1x120}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="ChanceryCsiDriverNotReady",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{labels: '{job="chancery-bad"}', value: 1}]
