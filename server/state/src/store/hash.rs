//! The hash of the whole state, by which nodes detect that they have diverged.

use super::State;
use super::row_sum::RowSum;
use super::table::TableId;
use crate::model::Progress;
use crate::model::StateHash;

impl State {
    /// Returns the hash of the whole state. It is maintained incrementally, and is equal on all nodes at the same
    /// index.
    #[must_use]
    pub fn hash(&self) -> [u8; 32] {
        self.total_sum(self.sums()).to_bytes()
    }

    /// Returns the hash of the state without the log index, the idempotency table and the audit frontier. A refused
    /// entry leaves this hash unchanged.
    #[must_use]
    pub fn content_hash(&self) -> [u8; 32] {
        let mut sum = RowSum::default();
        for other in
            self.sums().into_iter().filter(|(id, _)| !matches!(id, TableId::IdempotencyRecords | TableId::Horizons))
        {
            sum.merge(&other.1);
        }
        let progress = Progress {
            index: 0,
            audit: audit::Frontier::default(),
            max_pruned_request_id: None,
            ..self.progress.clone()
        };
        sum.add(TableId::Progress as u8, &(), &progress);
        sum.to_bytes()
    }

    /// Returns the hash that running nodes compare. It covers the cluster audit log and every table except the
    /// idempotency records, whose error messages may differ between builds.
    #[must_use]
    pub fn replica_hash(&self) -> StateHash {
        let mut sum = RowSum::default();
        for (_, table) in self.sums().into_iter().filter(|(id, _)| *id != TableId::IdempotencyRecords) {
            sum.merge(&table);
        }
        sum.add(TableId::Progress as u8, &(), &self.progress);
        StateHash { index: self.progress.index, hash: sum.to_bytes() }
    }

    /// Returns the incrementally maintained sum of each table.
    pub(super) fn sums(&self) -> [(TableId, RowSum); 66] {
        [
            (self.cluster.id(), *self.cluster.sum()),
            (self.namespaces.id(), *self.namespaces.sum()),
            (self.operators.id(), *self.operators.sum()),
            (self.bindings.id(), *self.bindings.sum()),
            (self.agents.id(), *self.agents.sum()),
            (self.nodes.id(), *self.nodes.sum()),
            (self.reports.id(), *self.reports.sum()),
            (self.tokens.id(), *self.tokens.sum()),
            (self.revoked_spkis.id(), *self.revoked_spkis.sum()),
            (self.keys.id(), *self.keys.sum()),
            (self.versions.id(), *self.versions.sum()),
            (self.entries.id(), *self.entries.sum()),
            (self.authorities.id(), *self.authorities.sum()),
            (self.idempotency_records.id(), *self.idempotency_records.sum()),
            (self.horizons.id(), *self.horizons.sum()),
            (self.version.id(), *self.version.sum()),
            (self.settings.id(), *self.settings.sum()),
            (self.quarantines.id(), *self.quarantines.sum()),
            (self.destructions.id(), *self.destructions.sum()),
            (self.erasures.id(), *self.erasures.sum()),
            (self.removed_nodes.id(), *self.removed_nodes.sum()),
            (self.root_keys.id(), *self.root_keys.sum()),
            (self.journal_rows.id(), *self.journal_rows.sum()),
            (self.generation_history.id(), *self.generation_history.sum()),
            (self.recoveries.id(), *self.recoveries.sum()),
            (self.peer_unseal.id(), *self.peer_unseal.sum()),
            (self.aliases.id(), *self.aliases.sum()),
            (self.usages.id(), *self.usages.sum()),
            (self.activities.id(), *self.activities.sum()),
            (self.activity_cursors.id(), *self.activity_cursors.sum()),
            (self.activity_coverage.id(), *self.activity_coverage.sum()),
            (self.approvals.id(), *self.approvals.sum()),
            (self.approval_rules.id(), *self.approval_rules.sum()),
            (self.attestors.id(), *self.attestors.sum()),
            (self.revocations.id(), *self.revocations.sum()),
            (self.federations.id(), *self.federations.sum()),
            (self.last_uses.id(), *self.last_uses.sum()),
            (self.api_tls.id(), *self.api_tls.sum()),
            (self.audit_logs.id(), *self.audit_logs.sum()),
            (self.audit_sinks.id(), *self.audit_sinks.sum()),
            (self.policy_sets.id(), *self.policy_sets.sum()),
            (self.groups.id(), *self.groups.sum()),
            (self.issuers.id(), *self.issuers.sum()),
            (self.access_tokens.id(), *self.access_tokens.sum()),
            (self.scim_users.id(), *self.scim_users.sum()),
            (self.scim_groups.id(), *self.scim_groups.sum()),
            (self.signals.id(), *self.signals.sum()),
            (self.postures.id(), *self.postures.sum()),
            (self.rules.id(), *self.rules.sum()),
            (self.indicator_lists.id(), *self.indicator_lists.sum()),
            (self.canaries.id(), *self.canaries.sum()),
            (self.windows.id(), *self.windows.sum()),
            (self.security_settings.id(), *self.security_settings.sum()),
            (self.findings.id(), *self.findings.sum()),
            (self.responses.id(), *self.responses.sum()),
            (self.subjects.id(), *self.subjects.sum()),
            (self.holds.id(), *self.holds.sum()),
            (self.exceptions.id(), *self.exceptions.sum()),
            (self.check_statuses.id(), *self.check_statuses.sum()),
            (self.certificate_issuers.id(), *self.certificate_issuers.sum()),
            (self.certificate_profiles.id(), *self.certificate_profiles.sum()),
            (self.certificates.id(), *self.certificates.sum()),
            (self.acme_keys.id(), *self.acme_keys.sum()),
            (self.acme_accounts.id(), *self.acme_accounts.sum()),
            (self.acme_orders.id(), *self.acme_orders.sum()),
            (self.compromise.id(), *self.compromise.sum()),
        ]
    }

    /// Adds up the table sums and the progress row. That row changes with every entry, so it is hashed on demand
    /// instead of on every write.
    pub(super) fn total_sum(&self, sums: [(TableId, RowSum); 66]) -> RowSum {
        let mut total = RowSum::default();
        for (_, sum) in sums {
            total.merge(&sum);
        }
        total.add(TableId::Progress as u8, &(), &self.progress);
        total
    }
}
