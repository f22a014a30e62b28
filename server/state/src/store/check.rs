//! Consistency checks that use only the rows. They are too slow to run on every entry, and are meant for the simulation
//! and for debugging.

use super::State;
use super::indexes::Indexes;
use super::row_sum::RowSum;
use super::table::TableId;
use super::write::write_rows;

impl State {
    /// Recomputes the hash and every index from the rows, and compares them with the stored ones.
    ///
    /// # Errors
    /// Returns a description of the first mismatch.
    pub fn check(&self) -> Result<(), String> {
        let recomputed = [
            (TableId::Cluster, self.cluster.recompute_sum()),
            (TableId::Namespaces, self.namespaces.recompute_sum()),
            (TableId::Operators, self.operators.recompute_sum()),
            (TableId::Bindings, self.bindings.recompute_sum()),
            (TableId::Agents, self.agents.recompute_sum()),
            (TableId::Nodes, self.nodes.recompute_sum()),
            (TableId::Reports, self.reports.recompute_sum()),
            (TableId::Tokens, self.tokens.recompute_sum()),
            (TableId::RevokedSpkis, self.revoked_spkis.recompute_sum()),
            (TableId::Keys, self.keys.recompute_sum()),
            (TableId::Versions, self.versions.recompute_sum()),
            (TableId::Entries, self.entries.recompute_sum()),
            (TableId::Authorities, self.authorities.recompute_sum()),
            (TableId::IdempotencyRecords, self.idempotency_records.recompute_sum()),
            (TableId::Horizons, self.horizons.recompute_sum()),
            (TableId::Version, self.version.recompute_sum()),
            (TableId::Settings, self.settings.recompute_sum()),
            (TableId::Quarantines, self.quarantines.recompute_sum()),
            (TableId::Destructions, self.destructions.recompute_sum()),
            (TableId::Erasures, self.erasures.recompute_sum()),
            (TableId::RemovedNodes, self.removed_nodes.recompute_sum()),
            (TableId::RootKeys, self.root_keys.recompute_sum()),
            (TableId::JournalRows, self.journal_rows.recompute_sum()),
            (TableId::GenerationHistory, self.generation_history.recompute_sum()),
            (TableId::Recoveries, self.recoveries.recompute_sum()),
            (TableId::PeerUnseal, self.peer_unseal.recompute_sum()),
            (TableId::Aliases, self.aliases.recompute_sum()),
            (TableId::Usages, self.usages.recompute_sum()),
            (TableId::Activities, self.activities.recompute_sum()),
            (TableId::ActivityCursors, self.activity_cursors.recompute_sum()),
            (TableId::ActivityCoverage, self.activity_coverage.recompute_sum()),
            (TableId::Approvals, self.approvals.recompute_sum()),
            (TableId::ApprovalRules, self.approval_rules.recompute_sum()),
            (TableId::Attestors, self.attestors.recompute_sum()),
            (TableId::Revocations, self.revocations.recompute_sum()),
            (TableId::Federations, self.federations.recompute_sum()),
            (TableId::LastUses, self.last_uses.recompute_sum()),
            (TableId::ApiTls, self.api_tls.recompute_sum()),
            (TableId::AuditLogs, self.audit_logs.recompute_sum()),
            (TableId::AuditSinks, self.audit_sinks.recompute_sum()),
            (TableId::PolicySets, self.policy_sets.recompute_sum()),
            (TableId::Groups, self.groups.recompute_sum()),
            (TableId::Issuers, self.issuers.recompute_sum()),
            (TableId::AccessTokens, self.access_tokens.recompute_sum()),
            (TableId::ScimUsers, self.scim_users.recompute_sum()),
            (TableId::ScimGroups, self.scim_groups.recompute_sum()),
            (TableId::Signals, self.signals.recompute_sum()),
            (TableId::Postures, self.postures.recompute_sum()),
            (TableId::Rules, self.rules.recompute_sum()),
            (TableId::IndicatorLists, self.indicator_lists.recompute_sum()),
            (TableId::Canaries, self.canaries.recompute_sum()),
            (TableId::Windows, self.windows.recompute_sum()),
            (TableId::SecuritySettings, self.security_settings.recompute_sum()),
            (TableId::Findings, self.findings.recompute_sum()),
            (TableId::Responses, self.responses.recompute_sum()),
            (TableId::Subjects, self.subjects.recompute_sum()),
            (TableId::Holds, self.holds.recompute_sum()),
            (TableId::Exceptions, self.exceptions.recompute_sum()),
            (TableId::CheckStatuses, self.check_statuses.recompute_sum()),
            (TableId::CertificateIssuers, self.certificate_issuers.recompute_sum()),
            (TableId::CertificateProfiles, self.certificate_profiles.recompute_sum()),
            (TableId::Certificates, self.certificates.recompute_sum()),
            (TableId::AcmeKeys, self.acme_keys.recompute_sum()),
            (TableId::AcmeAccounts, self.acme_accounts.recompute_sum()),
            (TableId::AcmeOrders, self.acme_orders.recompute_sum()),
            (TableId::Compromise, self.compromise.recompute_sum()),
        ];
        for (stored, actual) in self.sums().into_iter().zip(recomputed) {
            if stored != actual {
                return Err(format!(
                    "hash mismatch in table {:?}: stored {:?}, recomputed {:?}",
                    stored.0, stored.1, actual.1
                ));
            }
        }
        if self.total_sum(recomputed) != self.total_sum(self.sums()) {
            return Err("the state hash does not match the table hashes".to_owned());
        }
        self.check_indexes()
    }

    /// Rebuilds the state row by row, as the snapshot reader does, and compares the indexes.
    fn check_indexes(&self) -> Result<(), String> {
        let mut rebuilt = Self::new();
        write_rows(self, &mut |row: &[u8]| rebuilt.read_row(row)).map_err(|error| error.to_string())?;
        let Indexes {
            spkis,
            key_ids,
            rotations,
            usage_rotations,
            usage_levels,
            key_destructions,
            destroyed_keys,
            version_destructions,
            version_destructions_by_key,
            later_versions,
            receipts,
            namespace_destructions,
            key_counts,
            version_counts,
            path_prefixes,
            entry_counts,
            alias_counts,
            scim,
            findings,
            token_expiries,
            entries_by_parent,
            revoked_agents,
            deliverers,
            namespace_bindings,
            binding_counts,
            binding_expiries,
            memberships,
            admitted_agents,
            entry_expiries,
            svid_ttls,
            request_shares,
            horizons,
            active_responses,
            subjects,
            certificates,
            acme,
        } = &self.indexes;
        let expected = &rebuilt.indexes;
        let comparisons = [
            ("spkis", *spkis == expected.spkis),
            ("key_ids", *key_ids == expected.key_ids),
            ("rotations", *rotations == expected.rotations),
            ("used_up", *usage_rotations == expected.usage_rotations),
            ("usage_levels", *usage_levels == expected.usage_levels),
            ("key_ends", *key_destructions == expected.key_destructions),
            ("ended_keys", *destroyed_keys == expected.destroyed_keys),
            ("version_ends", *version_destructions == expected.version_destructions),
            ("ending_versions", *version_destructions_by_key == expected.version_destructions_by_key),
            ("later_versions", *later_versions == expected.later_versions),
            ("receipts", *receipts == expected.receipts),
            ("namespace_ends", *namespace_destructions == expected.namespace_destructions),
            ("key_counts", *key_counts == expected.key_counts),
            ("version_counts", *version_counts == expected.version_counts),
            ("path_prefixes", *path_prefixes == expected.path_prefixes),
            ("entry_counts", *entry_counts == expected.entry_counts),
            ("alias_counts", *alias_counts == expected.alias_counts),
            ("scim", *scim == expected.scim),
            ("findings", *findings == expected.findings),
            ("token_expiries", *token_expiries == expected.token_expiries),
            ("entries_by_parent", *entries_by_parent == expected.entries_by_parent),
            ("revoked_agents", *revoked_agents == expected.revoked_agents),
            ("deliverers", *deliverers == expected.deliverers),
            ("namespace_bindings", *namespace_bindings == expected.namespace_bindings),
            ("binding_counts", *binding_counts == expected.binding_counts),
            ("binding_expiries", *binding_expiries == expected.binding_expiries),
            ("memberships", *memberships == expected.memberships),
            ("admitted_agents", *admitted_agents == expected.admitted_agents),
            ("entry_ends", *entry_expiries == expected.entry_expiries),
            ("svid_ttls", *svid_ttls == expected.svid_ttls),
            ("shares", *request_shares == expected.request_shares),
            ("horizons", *horizons == expected.horizons),
            ("active_responses", *active_responses == expected.active_responses),
            ("subjects", *subjects == expected.subjects),
            ("certificates", *certificates == expected.certificates),
            ("acme", *acme == expected.acme),
        ];
        match comparisons.iter().find(|(_, same)| !same) {
            Some((name, _)) => Err(format!("index {name} does not match its table")),
            None if rebuilt.hash() != self.hash() => {
                Err("the state hash changed after encoding and decoding all rows".to_owned())
            }
            None => Ok(()),
        }
    }

    /// Recomputes the state hash from the rows. The result must equal [`State::hash`].
    #[must_use]
    pub fn recomputed_hash(&self) -> [u8; 32] {
        let mut sum = RowSum::default();
        let result: Result<(), std::convert::Infallible> = write_rows(self, &mut |row: &[u8]| {
            sum.merge(&RowSum::from_encoded(row));
            Ok(())
        });
        debug_assert!(result.is_ok());
        sum.to_bytes()
    }
}
