# Prometheus alerting rules for Chancery (docs/operate/monitoring.md). `groups` is also a valid PrometheusRule `spec`.
#
# The rules assume that the nodes of one cluster share a `job` label that contains "chancery". Each `runbook_url` is
# relative to the root of the source tree. `make acceptance SUITE=incidents` causes the fault behind each alert.
#
# An alert is critical only if a person must act now. The loss of one node is not, because the others serve.
groups:
  - name: chancery-nodes
    rules:
      - alert: ChanceryTargetDown
        expr: |
          up{job=~".*chancery.*"} == 0
          or count by (job) (chancery_sealed) < max by (job) (chancery_raft_voters)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot scrape {{ or $labels.instance \"a voter\" }} of {{ $labels.job }}."
          runbook_url: docs/runbooks/README.md#chancerytargetdown
      - alert: ChanceryClusterUnavailable
        expr: |
          max by (job) (chancery_ready) == 0
          or max by (job) (chancery_raft_has_leader and chancery_sealed == 0) == 0
          or absent(chancery_ready)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Cluster {{ or $labels.job \"chancery\" }} has no leader, or no node that can serve requests."
          runbook_url: docs/runbooks/README.md#chanceryclusterunavailable
      - alert: ChanceryNodeCloned
        expr: max by (job) (chancery_cloned_nodes) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Two processes claim to be the same node of cluster {{ $labels.job }}."
          runbook_url: docs/runbooks/README.md#chancerynodecloned
      - alert: ChanceryNodeNotReady
        expr: chancery_ready == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} cannot serve requests. Run `chancery doctor` on it."
          runbook_url: docs/runbooks/README.md#chancerynodenotready
      - alert: ChanceryFrequentElections
        expr: max by (job) (changes(chancery_raft_term[30m])) > 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.job }} keeps electing leaders."
          runbook_url: docs/runbooks/README.md#chanceryfrequentelections
      - alert: ChanceryStateMismatch
        expr: chancery_state_hash_mismatched_nodes > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The state of node {{ $labels.instance }} differs from that of another node."
          runbook_url: docs/runbooks/README.md#chancerystatemismatch
      # The cluster follows most nodes' clocks, so only another clock shows that they are wrong together. Rules that use
      # `time()` are right only while this alert is silent.
      - alert: ChanceryClocksDisagree
        expr: |
          quantile by (job) (
            0.5, abs(chancery_time_seconds - timestamp(chancery_time_seconds)) and chancery_sealed == 0
          ) > 60
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The time of cluster {{ $labels.job }} differs from Prometheus's by {{ $value | humanizeDuration }}."
          runbook_url: docs/runbooks/README.md#chanceryclocksdisagree
  - name: chancery-storage
    rules:
      - alert: ChanceryDiskLow
        expr: |
          chancery_disk_available_bytes < 256 * 1024 * 1024
          or chancery_disk_available_bytes < 0.1 * chancery_disk_size_bytes
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.instance }} has only {{ $value | humanize1024 }}B of disk free."
          runbook_url: docs/runbooks/README.md#chancerydisklow
      # The cluster takes its log back from an abandoned restore after five minutes, which needs no person.
      - alert: ChanceryProtectionStalled
        expr: max by (job) (chancery_protection_stalled and chancery_sealed == 0) == 1
        for: 7m
        labels: {severity: critical}
        annotations:
          summary: "Cluster {{ $labels.job }} cannot protect new keys and revocations."
          runbook_url: docs/runbooks/README.md#chanceryprotectionstalled
      # The interval is 0 without a destination, so this also fires then.
      - alert: ChanceryBackupFailing
        expr: |
          max by (job) (chancery_backup_destination_failing and chancery_sealed == 0) == 1
          or time() - max by (job) (chancery_backup_last_success_timestamp_seconds and chancery_sealed == 0)
          > 2 * max by (job) (chancery_backup_interval_seconds)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.job }} has no recent backup, or a node cannot use the backup destination."
          runbook_url: docs/runbooks/README.md#chancerybackupfailing
      - alert: ChanceryCannotSurviveLoss
        expr: max by (job, loss) (chancery_survives) < max by (job, loss) (chancery_survives_planned)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.job }} would not survive the loss of a {{ $labels.loss }} as planned."
          runbook_url: docs/runbooks/README.md#chancerycannotsurviveloss
      - alert: ChanceryAuditBudgetAlmostFull
        expr: chancery_audit_used_bytes / chancery_audit_budget_bytes > 0.85
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The audit logs of node {{ $labels.instance }} cannot be pruned."
          runbook_url: docs/runbooks/README.md#chanceryauditbudgetalmostfull
      - alert: ChanceryAuditExportFailing
        expr: |
          increase(chancery_audit_archive_failures_total[10m]) > 0
          or increase(chancery_audit_sink_failures_total[10m]) > 0
          or increase(chancery_audit_sink_skipped_records_total[30m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} cannot deliver audit records to the archive or a sink."
          runbook_url: docs/runbooks/README.md#chanceryauditexportfailing
      - alert: ChanceryAuditRecordsMissing
        expr: chancery_audit_missing_records > 0 and chancery_sealed == 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} lacks audit records."
          runbook_url: docs/runbooks/README.md#chanceryauditrecordsmissing
  # `chancery doctor` has its own thresholds (`warning_period` in cli/src/doctor/node.rs): review both.
  - name: chancery-expiry
    rules:
      - alert: ChanceryIssuerHsmUnavailable
        expr: chancery_issuer_hsm_unavailable == 1 and chancery_sealed == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: >-
            Node {{ $labels.instance }} cannot use an issuer's key in the HSM.
            {{- with printf "chancery_svid_chain_remaining_seconds{instance=%q}" $labels.instance | query }}
            SVIDs keep their chain for at least {{ . | first | value | humanizeDuration }}.{{ end }}
          runbook_url: docs/runbooks/README.md#chanceryissuerhsmunavailable
      - alert: ChancerySvidIssuerNotSigning
        expr: min by (job) (chancery_svid_chain_remaining_seconds and chancery_authorities_uncertified > 0)
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: >-
            The issuer of the lasting root has not certified an authority. New SVIDs chain to that root for
            {{ $value | humanizeDuration }}.
          runbook_url: docs/runbooks/README.md#chancerysvidissuernotsigning
      - alert: ChanceryExpiresSoon
        expr: |
          min by (job, kind, name) (chancery_expiry_timestamp_seconds{kind!~"ca|node_.*"}) - time() < 30 * 86400
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.kind }} {{ $labels.name }} must be renewed. Time left: {{ $value | humanizeDuration }}."
          runbook_url: docs/runbooks/README.md#chanceryexpiressoon
      - alert: ChanceryExpiryImminent
        expr: |
          min by (job, kind, name) (
            chancery_expiry_timestamp_seconds{kind!~"ca|node_.*|federated_bundle|external_authority|operator|agent"}
          ) - time() < 3 * 86400
          or min by (job, kind, name) (
            chancery_expiry_timestamp_seconds{kind=~"federated_bundle|external_authority"}
          ) - time() < 3 * 3600
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.kind }} {{ $labels.name }} must be renewed. Time left: {{ $value | humanizeDuration }}."
          runbook_url: docs/runbooks/README.md#chanceryexpiryimminent
      # A node renews by its own time, so its expiry times are compared with that.
      - alert: ChanceryRenewalStuck
        expr: |
          chancery_agent_renewal_overdue == 1
          or chancery_agent_certificates_overdue > 0
          or chancery_expiry_timestamp_seconds{kind="node_svid"} - ignoring (kind, name) chancery_time_seconds < 15 * 60
          or chancery_expiry_timestamp_seconds{kind="node_certificate"}
            - ignoring (kind, name) chancery_time_seconds < 6 * 3600
          or chancery_expiry_timestamp_seconds{kind="ca"} - ignoring (kind, name) chancery_time_seconds < 36 * 3600
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is overdue to renew an SVID, its certificate or its CA."
          runbook_url: docs/runbooks/README.md#chanceryrenewalstuck
      - alert: ChanceryExternalSyncStopped
        expr: max by (job) (chancery_external_sync_stopped) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The sync with SPIRE has stopped, so neither system learns the other's next CA."
          runbook_url: docs/runbooks/README.md#chanceryexternalsyncstopped
      - alert: ChanceryFetchFailing
        expr: max by (job, kind) (chancery_failing_fetches) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The leader cannot fetch the keys of a trusted party ({{ $labels.kind }})."
          runbook_url: docs/runbooks/README.md#chanceryfetchfailing
  - name: chancery-service
    rules:
      - alert: ChanceryRequestsFailing
        expr: |
          sum by (job) (rate(chancery_requests_total{outcome="fail"}[5m]))
          / sum by (job) (rate(chancery_requests_total[5m])) > 0.05
          and sum by (job) (rate(chancery_requests_total{outcome="fail"}[5m])) > 0.1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "More than 5% of the requests to cluster {{ $labels.job }} fail."
          runbook_url: docs/runbooks/README.md#chanceryrequestsfailing
      - alert: ChanceryRequestsSlow
        expr: |
          histogram_quantile(0.99, sum by (job, instance, le) (
            rate(chancery_request_duration_seconds_bucket{action=~"CryptoService.(En|De)crypt"}[5m])
          )) > 0.25
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Encryption and decryption are slow on node {{ $labels.instance }}."
          runbook_url: docs/runbooks/README.md#chanceryrequestsslow
      - alert: ChanceryKeyUsageLimit
        expr: max by (job, level) (chancery_keys_near_usage_limit{level=~"critical|exhausted"}) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "A key is at or near its usage limit ({{ $labels.level }})."
          runbook_url: docs/runbooks/README.md#chancerykeyusagelimit
      - alert: ChanceryKeyRotationOverdue
        expr: max by (job) (chancery_rotations_due and chancery_sealed == 0) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Keys of cluster {{ $labels.job }} are overdue for rotation."
          runbook_url: docs/runbooks/README.md#chancerykeyrotationoverdue
      - alert: ChanceryOpenFindings
        expr: max by (job) (chancery_security_open_findings) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.job }} has open security findings."
          runbook_url: docs/runbooks/README.md#chanceryopenfindings
      - alert: ChanceryDetectorUnhealthy
        expr: |
          chancery_detector_warnings > 0
          or (chancery_raft_leader == 1 unless chancery_detector_warnings)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The threat detector on {{ $labels.instance }} is not working fully."
          runbook_url: docs/runbooks/README.md#chancerydetectorunhealthy
      - alert: ChanceryRecoveryUnfinished
        expr: |
          max by (job) (chancery_recovery_unfinished and chancery_sealed == 0) == 1
          or chancery_agent_pin_replaced == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ or $labels.instance $labels.job }} still trusts the keys of a compromised node."
          runbook_url: docs/runbooks/README.md#chanceryrecoveryunfinished
  - name: chancery-agents
    rules:
      - alert: ChanceryAgentDisconnected
        expr: chancery_agent_connected == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Agent {{ $labels.instance }} is not connected to the cluster."
          runbook_url: docs/runbooks/README.md#chanceryagentdisconnected
      - alert: ChanceryAgentNotServing
        expr: chancery_agent_mesh_policy_current == 0 or chancery_agent_kubelet_available == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Agent {{ $labels.instance }} cannot decide traffic or identify pods."
          runbook_url: docs/runbooks/README.md#chanceryagentnotserving
      - alert: ChanceryPluginNotReady
        expr: chancery_kms_plugin_ready == 0 or chancery_csi_driver_ready == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The Kubernetes KMS plugin or CSI driver {{ $labels.instance }} is not ready."
          runbook_url: docs/runbooks/README.md#chancerypluginnotready
