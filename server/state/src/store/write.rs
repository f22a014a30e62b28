//! The only functions that write to tables. Each keeps the indexes consistent. Both the command handlers and the
//! snapshot reader use them.

use std::sync::Arc;

use audit::LogName;
use ca::{RevocationTarget, Serial};
use kms::key::ChangeStamp;
use serde::Serialize;
use serde::de::DeserializeOwned;
use types::detection::Window;
use types::{
    AgentName, AliasName, AttestorName, Binding, CertificateIssuerName, CertificateProfileName, CheckName, EntryName,
    ExceptionName, GroupName, HoldName, IndicatorListName, IssuerName, KeyId, KeyName, NamespaceName, NodeId,
    OperatorName, PostureReport, Principal, RequestId, Revision, RuleName, Scope, SpkiHash, SubjectHash, TokenId,
    TrustDomain, WindowName,
};

use super::State;
use super::indexes::{decrement, increment};
use super::row_sum::encode_row;
use super::table::{Table, TableId};
use crate::model::{
    AccessToken, ActivityCoverage, ActivityCursor, Agent, Alias, ApiTls, ApprovalRules, Attestor, AuditLog, AuditSink,
    Authored, Certificate, CertificateIssuer, CertificateProfile, CheckStatus, Cluster, ComplianceException,
    CompromiseRecovery, Destruction, ErasureReport, Federation, Finding, FindingId, GenerationHistory, Group, Hold,
    IdempotencyRecord, Issuer, JournalRow, LastUse, Namespace, Node, Operator, PeerUnseal, PendingChange, PolicySet,
    Progress, Quarantine, Recovery, RemovedNode, Report, Response, RoleGrant, RootKeys, ScimGroup, ScimUser,
    SecuritySettings, Settings, Signals, Subject, SvidRevocation, Token, Version, VersionKey,
};

impl State {
    pub(crate) const fn progress_mut(&mut self) -> &mut Progress {
        &mut self.progress
    }

    pub(crate) fn put_cluster(&mut self, row: Cluster) {
        self.cluster.put((), row);
    }

    pub(crate) fn put_namespace(&mut self, name: NamespaceName, row: Namespace) {
        let lifecycle = row.lifecycle;
        let old_prefixes = self.namespaces.get(&name).into_iter().flat_map(|old| old.owned_path_prefixes());
        if !old_prefixes.eq(row.owned_path_prefixes()) {
            let others = self.indexes.path_prefixes.iter().filter(|(_, owner)| **owner != name);
            let owners = others.chain(row.owned_path_prefixes().map(|prefix| (prefix, &name)));
            self.indexes.path_prefixes = owners.map(|(prefix, owner)| (prefix.clone(), owner.clone())).collect();
        }
        let old = self.namespaces.put(name.clone(), row);
        self.indexes.update_namespace(&name, old.map(|old| old.lifecycle), lifecycle);
    }

    pub(crate) fn put_operator(&mut self, name: OperatorName, row: Operator) {
        let spki = row.spki;
        let old = self.operators.put(name.clone(), row);
        self.indexes.update_spki(old.map(|old| old.spki), spki, Principal::Operator(name));
    }

    pub(crate) fn put_binding(&mut self, binding: Binding, row: RoleGrant) {
        self.remove_binding(&binding);
        self.indexes.set_binding(&binding, &row, true);
        self.bindings.put(binding, row);
    }

    pub(crate) fn remove_binding(&mut self, binding: &Binding) -> bool {
        let Some(old) = self.bindings.remove(binding) else { return false };
        self.indexes.set_binding(binding, &old, false);
        true
    }

    pub(crate) fn put_agent(&mut self, name: AgentName, row: Agent) {
        let spki = row.spki;
        if let Some(old) = self.agents.get(&name) {
            self.indexes.set_agent(&name, old, false);
        }
        self.indexes.set_agent(&name, &row, true);
        let old = self.agents.put(name.clone(), row);
        self.indexes.update_spki(old.map(|old| old.spki), spki, Principal::Agent(name));
    }

    pub(crate) fn remove_agent(&mut self, name: &AgentName) {
        if let Some(old) = self.agents.remove(name) {
            self.indexes.set_agent(name, &old, false);
            self.indexes.spkis.remove(&old.spki);
        }
    }

    pub(crate) fn put_node(&mut self, id: NodeId, row: Node) {
        let spki = row.info.spki;
        let old = self.nodes.put(id, row);
        self.indexes.update_spki(old.map(|old| old.info.spki), spki, Principal::Node(id));
    }

    pub(crate) fn remove_node(&mut self, id: NodeId) {
        self.reports.remove(&id);
        self.activity_cursors.remove(&id);
        if let Some(old) = self.nodes.remove(&id) {
            self.indexes.spkis.remove(&old.info.spki);
        }
    }

    pub(crate) fn put_version_number(&mut self, row: Version) {
        self.version.put((), row);
    }

    pub(crate) fn put_root_keys(&mut self, row: RootKeys) {
        self.root_keys.put((), row);
    }

    pub(crate) fn put_compromise(&mut self, row: CompromiseRecovery) {
        self.compromise.put((), row);
    }

    pub(crate) fn put_report(&mut self, id: NodeId, row: Report) {
        self.reports.put(id, row);
    }

    pub(crate) fn put_token(&mut self, id: TokenId, row: Token) {
        self.remove_token(&id);
        self.indexes.token_expiries.insert((row.expires, id));
        self.tokens.put(id, row);
    }

    pub(crate) fn remove_token(&mut self, id: &TokenId) {
        if let Some(old) = self.tokens.remove(id) {
            self.indexes.token_expiries.remove(&(old.expires, *id));
        }
    }

    /// Records a public key that can never authenticate again.
    pub(crate) fn put_revoked_spki(&mut self, spki: SpkiHash, holder: Principal) {
        self.revoked_spkis.put(spki, holder);
    }

    pub(crate) fn put_key(&mut self, namespace: NamespaceName, name: KeyName, row: kms::Key) {
        let row_key = (namespace, name);
        let old = self.keys.get(&row_key);
        let may_become_due = |key: &kms::Key| key.usage.is_counted() || key.exposed_through > 0;
        let affects_usage_index = may_become_due(&row) || old.is_some_and(may_become_due);
        self.indexes.update_key((&row_key.0, &row_key.1), old, &row);
        if affects_usage_index {
            self.indexes.set_usage((&row_key.0, &row_key.1), &row, self.usages.get(&(row.id, row.primary)));
        }
        self.keys.put(row_key, row);
    }

    /// Removes a key's tombstone, after all its versions were removed.
    ///
    /// A key that was destroyed with its namespace is not marked destroyed yet, so this function marks it first.
    /// Marking removes the key from all indexes except `key_ids` and `destroyed_keys`.
    pub(crate) fn remove_key(&mut self, namespace: &NamespaceName, name: &KeyName, at: ChangeStamp) {
        let row_key = (namespace.clone(), name.clone());
        let Some(mut key) = self.keys.get(&row_key).cloned() else { return };
        key.destroy(at);
        let id = key.id;
        self.put_key(namespace.clone(), name.clone(), key);
        self.keys.remove(&row_key);
        self.indexes.key_ids.remove(&id);
        self.indexes.destroyed_keys.remove(&(at.now, id));
    }

    /// Stores the usage quota granted for a key version. While a snapshot is being read, the key's own row may be added
    /// later ([`State::take_keys`]).
    pub(crate) fn put_usage(&mut self, version: VersionKey, row: kms::VersionUsage) {
        self.usages.put(version, row);
        self.index_usage(version);
    }

    fn index_usage(&mut self, (id, number): VersionKey) {
        let row_key = self.indexes.key_ids.get(&id).cloned();
        let key = row_key.as_ref().and_then(|row_key| self.keys.get(row_key)).filter(|key| key.primary == number);
        if let Some(((namespace, name), key)) = row_key.as_ref().zip(key) {
            self.indexes.set_usage((namespace, name), key, self.usages.get(&(id, number)));
        }
    }

    /// Replaces this state's keys and key indexes with those of `other`, which must contain only keys.
    pub(crate) fn take_keys(&mut self, other: Self) {
        self.keys = other.keys;
        self.indexes.key_ids = other.indexes.key_ids;
        self.indexes.rotations = other.indexes.rotations;
        self.indexes.key_destructions = other.indexes.key_destructions;
        self.indexes.destroyed_keys = other.indexes.destroyed_keys;
        self.indexes.key_counts = other.indexes.key_counts;
        self.indexes.usage_rotations = other.indexes.usage_rotations;
        self.indexes.usage_levels = other.indexes.usage_levels;
        self.indexes.recount_versions();
        let leased_versions: Vec<VersionKey> = self.usages.iter().map(|(version, _)| *version).collect();
        leased_versions.into_iter().for_each(|version| self.index_usage(version));
    }

    pub(crate) fn put_version(&mut self, key: VersionKey, row: kms::KeyVersion) {
        let (scheduled, is_undestroyed) = (row.scheduled_destruction(), row.state != kms::VersionState::Destroyed);
        let old = self.versions.put(key, row);
        self.indexes.update_version(key, old.and_then(|old| old.scheduled_destruction()), scheduled, is_undestroyed);
    }

    /// Removes a version with its activity and usage rows.
    pub(crate) fn remove_version(&mut self, key: VersionKey) {
        self.activities.remove(&key);
        if self.usages.remove(&key).is_some() {
            self.index_usage(key);
        }
        if let Some(old) = self.versions.remove(&key) {
            self.indexes.update_version(key, old.scheduled_destruction(), None, false);
        }
    }

    pub(crate) fn put_activity(&mut self, version: VersionKey, row: kms::VersionActivity) {
        self.activities.put(version, row);
    }

    /// Stores a namespace's most recent key use, unless a later one is already stored.
    pub(crate) fn put_last_use(&mut self, namespace: NamespaceName, row: LastUse) {
        if self.last_uses.get(&namespace).is_none_or(|stored| *stored < row) {
            self.last_uses.put(namespace, row);
        }
    }

    pub(crate) fn put_activity_cursor(&mut self, node: NodeId, row: ActivityCursor) {
        self.activity_cursors.put(node, row);
    }

    pub(crate) fn put_activity_coverage(&mut self, row: ActivityCoverage) {
        self.activity_coverage.put((), row);
    }

    pub(crate) fn put_entry(&mut self, namespace: NamespaceName, name: EntryName, row: ca::Entry) {
        self.remove_entry(&namespace, &name);
        let row = Arc::new(row);
        self.indexes.add_entry(&namespace, &name, &row);
        self.entries.put_shared((namespace, name), row);
    }

    pub(crate) fn remove_entry(&mut self, namespace: &NamespaceName, name: &EntryName) {
        if let Some(old) = self.entries.remove(&(namespace.clone(), name.clone())) {
            self.indexes.remove_entry(namespace, name, &old);
        }
    }

    pub(crate) fn put_api_tls(&mut self, row: ApiTls) {
        self.api_tls.put((), row);
    }

    pub(crate) fn put_audit_log(&mut self, log: LogName, row: AuditLog) {
        self.audit_logs.put(log, row);
    }

    pub(crate) fn put_audit_sink(&mut self, name: String, row: AuditSink) {
        self.audit_sinks.put(name, row);
    }

    pub(crate) fn remove_audit_sink(&mut self, name: String) {
        self.audit_sinks.remove(&name);
    }

    pub(crate) fn put_authority(&mut self, row: ca::Authority) {
        self.authorities.put(row.key, row);
    }

    pub(crate) fn remove_authority(&mut self, key: &SpkiHash) {
        self.authorities.remove(key);
    }

    pub(crate) fn put_idempotency_record(&mut self, key: (RequestId, Principal), row: IdempotencyRecord) {
        self.indexes.request_shares.add(&key.1, key.0);
        self.idempotency_records.put(key, row);
    }

    pub(crate) fn remove_idempotency_record(&mut self, key: &(RequestId, Principal)) {
        if self.idempotency_records.remove(key).is_some() {
            self.indexes.request_shares.remove(&key.1, key.0);
        }
    }

    pub(crate) fn put_settings(&mut self, row: Settings) {
        self.settings.put((), row);
    }

    pub(crate) fn put_quarantine(&mut self, namespace: NamespaceName, row: Quarantine) {
        self.quarantines.put(namespace, row);
    }

    pub(crate) fn remove_quarantine(&mut self, namespace: &NamespaceName) -> bool {
        self.quarantines.remove(namespace).is_some()
    }

    pub(crate) fn put_destruction(&mut self, revision: Revision, row: Destruction) {
        if let Some(old) = self.destructions.get(&revision) {
            self.indexes.subjects.set_receipt(old, false);
        }
        self.indexes.subjects.set_receipt(&row, true);
        self.indexes.receipts.insert((row.key, revision));
        self.destructions.put(revision, row);
    }

    pub(crate) fn remove_destruction(&mut self, revision: Revision) {
        if let Some(old) = self.destructions.remove(&revision) {
            self.indexes.subjects.set_receipt(&old, false);
            self.indexes.receipts.remove(&(old.key, revision));
        }
    }

    pub(crate) fn put_erasure(&mut self, node: NodeId, through: Revision, row: ErasureReport) {
        self.erasures.put((node, through), row);
    }

    pub(crate) fn remove_erasure(&mut self, node: NodeId, through: Revision) {
        self.erasures.remove(&(node, through));
    }

    pub(crate) fn put_removed_node(&mut self, node: NodeId, row: RemovedNode) {
        self.removed_nodes.put(node, row);
    }

    pub(crate) fn delete_removed_node(&mut self, node: NodeId) {
        self.removed_nodes.remove(&node);
    }

    pub(crate) fn put_journal_row(&mut self, key: (Revision, u32), row: JournalRow) {
        self.journal_rows.put(key, row);
    }

    pub(crate) fn remove_journal_row(&mut self, key: &(Revision, u32)) {
        self.journal_rows.remove(key);
    }

    pub(crate) fn put_recovery(&mut self, name: OperatorName, row: Recovery) {
        self.recoveries.put(name, row);
    }

    pub(crate) fn remove_recovery(&mut self, name: &OperatorName) {
        self.recoveries.remove(name);
    }

    pub(crate) fn put_peer_unseal(&mut self, row: PeerUnseal) {
        self.peer_unseal.put((), row);
    }

    pub(crate) fn put_alias(&mut self, namespace: NamespaceName, name: AliasName, row: Alias) {
        if self.aliases.put((namespace.clone(), name), row).is_none() {
            increment(&mut self.indexes.alias_counts, &namespace);
        }
    }

    pub(crate) fn remove_alias(&mut self, namespace: &NamespaceName, name: &AliasName) {
        if self.aliases.remove(&(namespace.clone(), name.clone())).is_some() {
            decrement(&mut self.indexes.alias_counts, namespace);
        }
    }

    pub(crate) fn put_approval(&mut self, approval_id: Revision, row: PendingChange) {
        self.approvals.put(approval_id, row);
    }

    pub(crate) fn remove_approval(&mut self, approval_id: Revision) -> Option<PendingChange> {
        self.approvals.remove(&approval_id).map(|row| PendingChange::clone(&row))
    }

    pub(crate) fn put_approval_rules(&mut self, row: ApprovalRules) {
        self.approval_rules.put((), row);
    }

    pub(crate) fn remove_approval_rules(&mut self) {
        self.approval_rules.remove(&());
    }

    pub(crate) fn put_attestor(&mut self, name: AttestorName, row: Attestor) {
        self.attestors.put(name, row);
    }

    pub(crate) fn remove_attestor(&mut self, name: &AttestorName) -> bool {
        self.attestors.remove(name).is_some()
    }

    pub(crate) fn put_revocation(&mut self, namespace: NamespaceName, target: RevocationTarget, row: SvidRevocation) {
        self.revocations.put((namespace, target), row);
    }

    pub(crate) fn remove_revocation(&mut self, namespace: NamespaceName, target: RevocationTarget) {
        self.revocations.remove(&(namespace, target));
    }

    pub(crate) fn put_federation(&mut self, trust_domain: TrustDomain, row: Federation) {
        self.federations.put(trust_domain, row);
    }

    pub(crate) fn remove_federation(&mut self, trust_domain: &TrustDomain) -> bool {
        self.federations.remove(trust_domain).is_some()
    }

    pub(crate) fn put_policy_set(&mut self, key: Scope, row: PolicySet) {
        self.policy_sets.put(key, row);
    }

    pub(crate) fn remove_policy_set(&mut self, key: &Scope) {
        self.policy_sets.remove(key);
    }

    pub(crate) fn put_group(&mut self, key: GroupName, row: Group) {
        self.remove_group(&key);
        self.indexes.set_group(&key, &row, true);
        self.groups.put(key, row);
    }

    pub(crate) fn remove_group(&mut self, key: &GroupName) {
        if let Some(old) = self.groups.remove(key) {
            self.indexes.set_group(key, &old, false);
        }
    }

    pub(crate) fn put_issuer(&mut self, key: IssuerName, row: Issuer) {
        self.issuers.put(key, row);
    }

    pub(crate) fn remove_issuer(&mut self, key: &IssuerName) {
        self.issuers.remove(key);
    }

    pub(crate) fn put_access_token(&mut self, key: TokenId, row: AccessToken) {
        self.access_tokens.put(key, row);
    }

    pub(crate) fn remove_access_token(&mut self, key: &TokenId) {
        self.access_tokens.remove(key);
    }

    pub(crate) fn put_scim_user(&mut self, key: (IssuerName, String), row: ScimUser) {
        self.remove_scim_user(&key);
        self.indexes.scim.set_user(&key, &row, true);
        self.scim_users.put(key, row);
    }

    pub(crate) fn remove_scim_user(&mut self, key: &(IssuerName, String)) {
        if let Some(old) = self.scim_users.remove(key) {
            self.indexes.scim.set_user(key, &old, false);
        }
    }

    pub(crate) fn put_scim_group(&mut self, key: (IssuerName, String), row: ScimGroup) {
        self.remove_scim_group(&key);
        self.indexes.scim.set_group(&key, &row, true);
        self.scim_groups.put(key, row);
    }

    pub(crate) fn remove_scim_group(&mut self, key: &(IssuerName, String)) {
        if let Some(old) = self.scim_groups.remove(key) {
            self.indexes.scim.set_group(key, &old, false);
        }
    }

    pub(crate) fn put_signals(&mut self, key: Principal, row: Signals) {
        if !self.signals.contains(&key) {
            self.indexes.scim.set_signals(&key, true);
        }
        self.signals.put(key, row);
    }

    pub(crate) fn remove_signals(&mut self, key: &Principal) {
        if self.signals.remove(key).is_some() {
            self.indexes.scim.set_signals(key, false);
        }
    }

    pub(crate) fn put_posture(&mut self, key: AgentName, row: PostureReport) {
        self.postures.put(key, row);
    }

    pub(crate) fn remove_posture(&mut self, key: &AgentName) {
        self.postures.remove(key);
    }

    pub(crate) fn put_rule(&mut self, key: RuleName, row: Authored<String>) {
        self.rules.put(key, row);
    }

    pub(crate) fn remove_rule(&mut self, key: &RuleName) {
        self.rules.remove(key);
    }

    pub(crate) fn put_indicator_list(&mut self, key: IndicatorListName, row: Authored<Vec<String>>) {
        self.indicator_lists.put(key, row);
    }

    pub(crate) fn remove_indicator_list(&mut self, key: &IndicatorListName) {
        self.indicator_lists.remove(key);
    }

    pub(crate) fn put_canary(&mut self, key: (NamespaceName, KeyName), row: Authored<()>) {
        self.canaries.put(key, row);
    }

    pub(crate) fn remove_canary(&mut self, key: &(NamespaceName, KeyName)) {
        self.canaries.remove(key);
    }

    pub(crate) fn put_window(&mut self, key: WindowName, row: Authored<Window>) {
        self.windows.put(key, row);
    }

    pub(crate) fn remove_window(&mut self, key: &WindowName) {
        self.windows.remove(key);
    }

    pub(crate) fn put_exception(&mut self, key: ExceptionName, row: Authored<ComplianceException>) {
        self.exceptions.put(key, row);
    }

    pub(crate) fn remove_exception(&mut self, key: &ExceptionName) {
        self.exceptions.remove(key);
    }

    pub(crate) fn put_check_status(&mut self, key: CheckName, row: CheckStatus) {
        self.check_statuses.put(key, row);
    }

    pub(crate) fn remove_check_status(&mut self, key: &CheckName) {
        self.check_statuses.remove(key);
    }

    pub(crate) fn put_security_settings(&mut self, key: (), row: Authored<SecuritySettings>) {
        self.security_settings.put(key, row);
    }

    pub(crate) fn put_finding(&mut self, key: FindingId, row: Finding) {
        self.remove_finding(&key);
        self.indexes.findings.set(key, &row, true);
        self.findings.put(key, row);
    }

    pub(crate) fn remove_finding(&mut self, key: &FindingId) {
        if let Some(old) = self.findings.remove(key) {
            self.indexes.findings.set(*key, &old, false);
        }
    }

    pub(crate) fn put_response(&mut self, key: FindingId, row: Response) {
        self.remove_response(&key);
        self.indexes.set_response(key, &row, true);
        self.responses.put(key, row);
    }

    pub(crate) fn remove_response(&mut self, key: &FindingId) {
        if let Some(old) = self.responses.remove(key) {
            self.indexes.set_response(*key, &old, false);
        }
    }

    pub(crate) fn put_subject(&mut self, key: (KeyId, SubjectHash), row: Subject) {
        if let Some(old) = self.subjects.get(&key) {
            self.indexes.subjects.set(key, old, false);
        }
        self.indexes.subjects.set(key, &row, true);
        self.subjects.put(key, row);
    }

    pub(crate) fn remove_subject(&mut self, key: &(KeyId, SubjectHash)) {
        if let Some(old) = self.subjects.remove(key) {
            self.indexes.subjects.set(*key, &old, false);
        }
    }

    pub(crate) fn put_hold(&mut self, key: (NamespaceName, HoldName), row: Hold) {
        self.holds.put(key, row);
    }

    pub(crate) fn remove_hold(&mut self, key: &(NamespaceName, HoldName)) {
        self.holds.remove(key);
    }

    pub(crate) fn put_generation_history(&mut self, row: GenerationHistory) {
        self.generation_history.put((), row);
    }

    pub(crate) fn put_certificate_issuer(&mut self, name: CertificateIssuerName, row: CertificateIssuer) {
        self.certificate_issuers.put(name, row);
    }

    pub(crate) fn remove_certificate_issuer(&mut self, name: &CertificateIssuerName) {
        self.certificate_issuers.remove(name);
    }

    pub(crate) fn put_certificate_profile(
        &mut self,
        key: (NamespaceName, CertificateProfileName),
        row: CertificateProfile,
    ) {
        self.certificate_profiles.put(key, row);
    }

    pub(crate) fn remove_certificate_profile(&mut self, key: &(NamespaceName, CertificateProfileName)) -> bool {
        self.certificate_profiles.remove(key).is_some()
    }

    pub(crate) fn put_certificate(&mut self, serial: Serial, row: Certificate) {
        self.remove_certificate(&serial);
        self.indexes.certificates.set(serial, &row, true);
        self.certificates.put(serial, row);
    }

    pub(crate) fn remove_certificate(&mut self, serial: &Serial) {
        if let Some(old) = self.certificates.remove(serial) {
            self.indexes.certificates.set(*serial, &old, false);
        }
    }

    pub(crate) fn put_horizon(&mut self, principal: Principal, id: RequestId) {
        self.remove_horizon(&principal);
        self.indexes.horizons.insert((id, principal.clone()));
        self.horizons.put(principal, id);
    }

    pub(crate) fn remove_horizon(&mut self, principal: &Principal) {
        if let Some(old) = self.horizons.remove(principal) {
            self.indexes.horizons.remove(&(*old, principal.clone()));
        }
    }
}

/// An error while decoding a stored row.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RowError {
    /// The table is unknown, so a newer build wrote the row.
    #[error("row of table {0}, which this build does not support: if a newer build wrote it, upgrade this node")]
    UnknownTable(u8),
    /// The bytes are not a valid row of their table.
    #[error("cannot decode a row of table {0} ({1}): if a newer build wrote it, upgrade this node")]
    Malformed(u8, crate::store::codec::DecodeError),
    /// The row has no bytes, not even a table number.
    #[error("empty row")]
    Empty,
}

impl State {
    /// Decodes and inserts one row produced by [`write_rows`].
    pub(crate) fn read_row(&mut self, bytes: &[u8]) -> Result<(), RowError> {
        let (&table, bytes) = bytes.split_first().ok_or(RowError::Empty)?;
        let id = TableId::from_byte(table).ok_or(RowError::UnknownTable(table))?;
        match id {
            TableId::Cluster => row(table, bytes).map(|((), row)| self.put_cluster(row)),
            TableId::Progress => row(table, bytes).map(|((), row)| self.progress = row),
            TableId::Namespaces => row(table, bytes).map(|(key, row)| self.put_namespace(key, row)),
            TableId::Operators => row(table, bytes).map(|(key, row)| self.put_operator(key, row)),
            TableId::Bindings => row(table, bytes).map(|(key, row)| self.put_binding(key, row)),
            TableId::Agents => row(table, bytes).map(|(key, row)| self.put_agent(key, row)),
            TableId::Nodes => row(table, bytes).map(|(key, row)| self.put_node(key, row)),
            TableId::Reports => row(table, bytes).map(|(key, row)| self.put_report(key, row)),
            TableId::Tokens => row(table, bytes).map(|(key, row)| self.put_token(key, row)),
            TableId::RevokedSpkis => row(table, bytes).map(|(key, row)| self.put_revoked_spki(key, row)),
            TableId::Keys => row(table, bytes).map(|((namespace, name), row)| self.put_key(namespace, name, row)),
            TableId::Versions => row(table, bytes).map(|(key, row)| self.put_version(key, row)),
            TableId::Entries => row(table, bytes).map(|((namespace, name), row)| self.put_entry(namespace, name, row)),
            TableId::Authorities => row(table, bytes).map(|(_key, row): (SpkiHash, _)| self.put_authority(row)),
            TableId::IdempotencyRecords => row(table, bytes).map(|(key, row)| self.put_idempotency_record(key, row)),
            TableId::Horizons => row(table, bytes).map(|(principal, id)| self.put_horizon(principal, id)),
            TableId::Version => row(table, bytes).map(|((), row)| self.put_version_number(row)),
            TableId::Settings => row(table, bytes).map(|((), row)| self.put_settings(row)),
            TableId::Quarantines => row(table, bytes).map(|(namespace, row)| self.put_quarantine(namespace, row)),
            TableId::Destructions => row(table, bytes).map(|(revision, row)| self.put_destruction(revision, row)),
            TableId::Erasures => row(table, bytes).map(|((node, through), row)| self.put_erasure(node, through, row)),
            TableId::RemovedNodes => row(table, bytes).map(|(node, row)| self.put_removed_node(node, row)),
            TableId::RootKeys => row(table, bytes).map(|((), row)| self.put_root_keys(row)),
            TableId::JournalRows => row(table, bytes).map(|(key, row)| self.put_journal_row(key, row)),
            TableId::GenerationHistory => row(table, bytes).map(|((), row)| self.put_generation_history(row)),
            TableId::Recoveries => row(table, bytes).map(|(name, row)| self.put_recovery(name, row)),
            TableId::PeerUnseal => row(table, bytes).map(|((), row)| self.put_peer_unseal(row)),
            TableId::Aliases => row(table, bytes).map(|((namespace, name), row)| self.put_alias(namespace, name, row)),
            TableId::Usages => row(table, bytes).map(|(version, row)| self.put_usage(version, row)),
            TableId::Activities => row(table, bytes).map(|(version, row)| self.put_activity(version, row)),
            TableId::ActivityCursors => row(table, bytes).map(|(node, row)| self.put_activity_cursor(node, row)),
            TableId::ActivityCoverage => row(table, bytes).map(|((), row)| self.put_activity_coverage(row)),
            TableId::Approvals => row(table, bytes).map(|(approval_id, row)| self.put_approval(approval_id, row)),
            TableId::ApprovalRules => row(table, bytes).map(|((), row)| self.put_approval_rules(row)),
            TableId::Attestors => row(table, bytes).map(|(name, row)| self.put_attestor(name, row)),
            TableId::Revocations => row(table, bytes).map(|((ns, target), row)| self.put_revocation(ns, target, row)),
            TableId::Federations => row(table, bytes).map(|(name, row)| self.put_federation(name, row)),
            TableId::LastUses => row(table, bytes).map(|(namespace, row)| self.put_last_use(namespace, row)),
            TableId::ApiTls => row(table, bytes).map(|((), row)| self.put_api_tls(row)),
            TableId::AuditLogs => row(table, bytes).map(|(log, row)| self.put_audit_log(log, row)),
            TableId::AuditSinks => row(table, bytes).map(|(name, row)| self.put_audit_sink(name, row)),
            TableId::PolicySets => row(table, bytes).map(|(key, row)| self.put_policy_set(key, row)),
            TableId::Groups => row(table, bytes).map(|(key, row)| self.put_group(key, row)),
            TableId::Issuers => row(table, bytes).map(|(key, row)| self.put_issuer(key, row)),
            TableId::AccessTokens => row(table, bytes).map(|(key, row)| self.put_access_token(key, row)),
            TableId::ScimUsers => row(table, bytes).map(|(key, row)| self.put_scim_user(key, row)),
            TableId::ScimGroups => row(table, bytes).map(|(key, row)| self.put_scim_group(key, row)),
            TableId::Signals => row(table, bytes).map(|(key, row)| self.put_signals(key, row)),
            TableId::Postures => row(table, bytes).map(|(key, row)| self.put_posture(key, row)),
            TableId::Rules => row(table, bytes).map(|(key, row)| self.put_rule(key, row)),
            TableId::IndicatorLists => row(table, bytes).map(|(key, row)| self.put_indicator_list(key, row)),
            TableId::Canaries => row(table, bytes).map(|(key, row)| self.put_canary(key, row)),
            TableId::Windows => row(table, bytes).map(|(key, row)| self.put_window(key, row)),
            TableId::SecuritySettings => row(table, bytes).map(|(key, row)| self.put_security_settings(key, row)),
            TableId::Findings => row(table, bytes).map(|(key, row)| self.put_finding(key, row)),
            TableId::Responses => row(table, bytes).map(|(key, row)| self.put_response(key, row)),
            TableId::Subjects => row(table, bytes).map(|(key, row)| self.put_subject(key, row)),
            TableId::Holds => row(table, bytes).map(|(key, row)| self.put_hold(key, row)),
            TableId::Exceptions => row(table, bytes).map(|(key, row)| self.put_exception(key, row)),
            TableId::CheckStatuses => row(table, bytes).map(|(key, row)| self.put_check_status(key, row)),
            TableId::CertificateIssuers => row(table, bytes).map(|(key, row)| self.put_certificate_issuer(key, row)),
            TableId::CertificateProfiles => row(table, bytes).map(|(key, row)| self.put_certificate_profile(key, row)),
            TableId::Certificates => row(table, bytes).map(|(key, row)| self.put_certificate(key, row)),
            TableId::AcmeKeys => row(table, bytes).map(|(key, row)| self.put_acme_key(key, row)),
            TableId::AcmeAccounts => row(table, bytes).map(|(key, row)| self.put_acme_account(key, row)),
            TableId::AcmeOrders => row(table, bytes).map(|(key, row)| self.put_acme_order(key, row)),
            TableId::Compromise => row(table, bytes).map(|((), row)| self.put_compromise(row)),
        }
    }
}

/// Decodes a row's key and value.
fn row<K: Serialize + DeserializeOwned, V: Serialize + DeserializeOwned>(
    table: u8,
    bytes: &[u8],
) -> Result<(K, V), RowError> {
    crate::store::codec::decode(bytes).map_err(|error| RowError::Malformed(table, error))
}

/// Passes every encoded row to `sink`, ordered by table number and then by key.
///
/// # Errors
/// Returns the first error from `sink`.
pub(crate) fn write_rows<E>(state: &State, sink: &mut impl FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
    let State {
        cluster,
        progress,
        namespaces,
        operators,
        bindings,
        agents,
        nodes,
        reports,
        tokens,
        revoked_spkis,
        keys,
        versions,
        entries,
        authorities,
        idempotency_records,
        horizons,
        version,
        settings,
        quarantines,
        destructions,
        erasures,
        removed_nodes,
        root_keys,
        journal_rows,
        generation_history,
        recoveries,
        peer_unseal,
        aliases,
        usages,
        activities,
        activity_cursors,
        activity_coverage,
        approvals,
        approval_rules,
        attestors,
        revocations,
        federations,
        last_uses,
        api_tls,
        audit_logs,
        audit_sinks,
        policy_sets,
        groups,
        issuers,
        access_tokens,
        scim_users,
        scim_groups,
        signals,
        postures,
        rules,
        indicator_lists,
        canaries,
        windows,
        security_settings,
        findings,
        responses,
        subjects,
        holds,
        exceptions,
        check_statuses,
        certificate_issuers,
        certificate_profiles,
        certificates,
        acme_keys,
        acme_accounts,
        acme_orders,
        compromise,
        indexes: _,
    } = state;
    macro_rules! tables {
        ($($table:ident)*) => { $(write_table($table, sink)?;)* };
    }
    tables!(cluster);
    sink(&encode_row(TableId::Progress as u8, &(), progress))?;
    tables! {
        namespaces operators bindings agents nodes reports tokens revoked_spkis keys versions entries authorities idempotency_records
        horizons version settings quarantines destructions erasures removed_nodes root_keys journal_rows generation_history recoveries
        peer_unseal aliases usages activities activity_cursors activity_coverage approvals approval_rules attestors revocations
        federations last_uses api_tls audit_logs audit_sinks policy_sets groups issuers access_tokens
        scim_users scim_groups signals postures
        rules indicator_lists canaries windows security_settings findings responses subjects holds
        exceptions check_statuses certificate_issuers certificate_profiles certificates acme_keys acme_accounts acme_orders
        compromise
    }
    Ok(())
}

fn write_table<K, V, E>(table: &Table<K, V>, sink: &mut impl FnMut(&[u8]) -> Result<(), E>) -> Result<(), E>
where
    K: Ord + Clone + Serialize + DeserializeOwned,
    V: Serialize + DeserializeOwned,
{
    table.iter().try_for_each(|(key, row)| sink(&encode_row(table.id() as u8, key, row)))
}
