//! The declaration of every table (`docs/spec/state.md` §6).
//!
//! A table's line in `tables!` yields its field of [`State`], its accessor, and its part in the state hash, the
//! consistency check and snapshots, and therefore in backups.

use audit::LogName;
use ca::{RevocationTarget, Serial};
use types::detection::Window;
use types::{
    AcmeAccountId, AcmeKeyId, AcmeOrderId, AgentName, AliasName, AttestorName, Binding, CertificateIssuerName,
    CertificateProfileName, CheckName, EntryName, ExceptionName, GroupName, HoldName, IdentityProviderName,
    IndicatorListName, KeyId, KeyName, LoginRoleName, NamespaceName, NodeId, OperatorName, PostureReport, Principal,
    RequestId, Revision, RuleName, Scope, SpkiHash, SubjectHash, TokenId, TrustDomain, WindowName,
};

use super::codec::{DecodeError, RowFormat, decode_row};
use super::indexes::Indexes;
use super::row_sum::RowSum;
use super::table::{AnyTable, HotTable, Table};
use crate::model::{AccessItem, BudgetAccount, BudgetPeriod, Creators, ExternalAuthorities, LoginRole, Mount};
use crate::model::{
    AccessToken, AcmeAccount, AcmeKey, AcmeOrder, ActivityCoverage, ActivityCursor, Agent, Alias, ApiTls,
    ApprovalRules, Attestor, AuditLog, AuditSink, Authored, Certificate, CertificateIssuer, CertificateProfile,
    CheckStatus, Cluster, ComplianceException, CompromiseRecovery, Destruction, ErasureReport, Federation, Finding,
    FindingId, GenerationHistory, Group, Hold, Horizon, IdempotencyRecord, IdentityProvider, LastUse, Namespace, Node,
    Operator, PeerUnseal, PendingChange, PolicySet, Progress, Quarantine, Recovery, RemovedNode, Report, Response,
    RoleGrant, RootKeys, ScimGroup, ScimUser, SecuritySettings, Settings, Signals, Subject, SvidRevocation, Token,
    Version, VersionKey,
};
use crate::model::{MaterialId, Protection, UnprotectedMaterial};

/// The table number of [`Progress`]. That row changes with every entry, so it is kept outside a [`Table`] and hashed on
/// demand.
pub(super) const PROGRESS: u8 = 2;

/// The number of a table that no longer exists. Older backups have its rows, which the snapshot reader skips.
pub(super) const RETIRED: u8 = 24;

/// Defines [`State`] from lines of the form `number accessor: Table<Key, Row>, writers;`. The writers are one of:
///
/// - `plain(put, remove)`, which defines `put(key, row)` and `remove(&key)`. The second name is optional.
/// - `single(put, remove)`, the same without the key, for a table of at most one row.
/// - `indexed(put, remove, update)`, which also calls `indexes.update(&key, &row, is_present)` for each row that is
///   added or removed. Replacing a row does both.
/// - `custom(function)`, for any other table. Its writers are in `write.rs`. The snapshot reader passes each key and
///   row to the function, which must store both unchanged.
macro_rules! tables {
    ($(
        $(#[$doc:meta])*
        $number:literal $table:ident: $type:ident<$key:ty, $row:ty>, $kind:ident $writers:tt;
    )*) => {
        /// The complete replicated state of the cluster.
        #[derive(Clone)]
        pub struct State {
            $(pub(super) $table: $type<$key, $row>,)*
            pub(super) progress: Progress,
            pub(super) indexes: Indexes,
        }

        const TABLE_NUMBERS: &[u8] = &[$($number),*];

        impl State {
            /// Returns the empty state, before the first entry.
            #[must_use]
            pub fn new() -> Self {
                Self { $($table: Table::new($number),)* progress: Progress::default(), indexes: Indexes::default() }
            }

            /// Returns all tables, ordered by number.
            pub(super) fn tables(&self) -> [&dyn AnyTable; TABLE_NUMBERS.len()] {
                [$(self.$table.as_any()),*]
            }

            /// Returns the function that decodes a row of the table with the given number.
            pub(super) fn row_decoder(number: u8) -> Option<RowDecoder> {
                let decoder: RowDecoder = match number {
                    PROGRESS => |bytes, format, _| {
                        let ((), row) = decode_row(bytes, format)?;
                        Ok(Box::new(|state: &mut Self| state.progress = row))
                    },
                    $($number => |bytes, format, hash| {
                        let (key, row) = decode_row(bytes, format)?;
                        Ok(Box::new(move |state: &mut Self| {
                            let put: fn(&mut Self, $key, $row) = tables!(@put $kind $writers);
                            if format == RowFormat::Current {
                                state.$table.add_next_row_hash(&hash);
                            }
                            put(state, key, row);
                        }))
                    },)*
                    _ => return None,
                };
                Some(decoder)
            }

            $(
                $(#[$doc])*
                pub(crate) const fn $table(&self) -> &$type<$key, $row> {
                    &self.$table
                }

                tables!(@writers $table, $key, $row, $kind $writers);
            )*
        }
    };
    (@put plain($put:ident $(, $remove:ident)?)) => { State::$put };
    (@put single($put:ident $(, $remove:ident)?)) => { |state, (), row| state.$put(row) };
    (@put indexed($put:ident, $remove:ident, $($update:ident).+)) => { State::$put };
    (@put custom($put:expr)) => { $put };
    (@writers $table:ident, $key:ty, $row:ty, plain($put:ident $(, $remove:ident)?)) => {
        pub(crate) fn $put(&mut self, key: $key, row: $row) {
            self.$table.put(key, row);
        }

        $(
            /// Removes a row, and returns whether it existed.
            pub(crate) fn $remove(&mut self, key: &$key) -> bool {
                self.$table.remove(key).is_some()
            }
        )?
    };
    (@writers $table:ident, $key:ty, $row:ty, single($put:ident $(, $remove:ident)?)) => {
        pub(crate) fn $put(&mut self, row: $row) {
            self.$table.put((), row);
        }

        $(pub(crate) fn $remove(&mut self) {
            self.$table.remove(&());
        })?
    };
    (@writers $table:ident, $key:ty, $row:ty, indexed($put:ident, $remove:ident, $($update:ident).+)) => {
        pub(crate) fn $put(&mut self, key: $key, row: $row) {
            self.$remove(&key);
            self.indexes.$($update).+(&key, &row, true);
            self.$table.put(key, row);
        }

        pub(crate) fn $remove(&mut self, key: &$key) {
            if let Some(old) = self.$table.remove(key) {
                self.indexes.$($update).+(key, &old, false);
            }
        }
    };
    (@writers $table:ident, $key:ty, $row:ty, custom($put:expr)) => {};
}

/// Decodes a key and a row, given the hash of the whole encoded row.
type RowDecoder = fn(&[u8], RowFormat, RowSum) -> Result<DecodedRow, DecodeError>;

/// Inserts a decoded row.
pub(super) type DecodedRow = Box<dyn FnOnce(&mut State) + Send>;

// The numbers are stored in snapshots and are never reused.
tables! {
    1 cluster_table: HotTable<(), Cluster>, single(put_cluster);
    3 namespace_table: HotTable<NamespaceName, Namespace>, custom(State::put_namespace);
    4 operator_table: HotTable<OperatorName, Operator>, custom(State::put_operator);
    5 binding_table: HotTable<Binding, RoleGrant>, indexed(put_binding, remove_binding, set_binding);
    6 agent_table: HotTable<AgentName, Agent>, custom(State::put_agent);
    7 node_table: Table<NodeId, Node>, custom(State::put_node);
    8 report_table: Table<NodeId, Report>, plain(put_report);
    9 token_table: HotTable<TokenId, Token>, indexed(put_token, remove_token, set_token);
    /// Public keys that were revoked or replaced, and can never authenticate again (invariant 9).
    10 revoked_spki_table: HotTable<SpkiHash, Principal>, plain(put_revoked_spki);
    11 key_table: HotTable<(NamespaceName, KeyName), kms::Key>,
        custom(|state, (namespace, name), row| state.put_key(namespace, name, row));
    12 version_table: HotTable<VersionKey, kms::KeyVersion>, custom(State::put_version);
    13 entry_table: HotTable<(NamespaceName, EntryName), ca::Entry>,
        custom(|state, (namespace, name), row| state.put_entry(namespace, name, row));
    14 authority_table: HotTable<SpkiHash, ca::Authority>,
        custom(|state, key, row| drop(state.authority_table.put(key, row)));
    /// The results of recent requests, for their retries.
    15 idempotency_table: HotTable<(RequestId, Principal), IdempotencyRecord>,
        indexed(put_idempotency_record, remove_idempotency_record, set_idempotency_record);
    /// Keyed by principal, and by whether the evicted IDs came from a clock that was ahead.
    16 horizon_table: HotTable<(Principal, bool), Horizon>, indexed(put_horizon, remove_horizon, set_horizon);
    17 version_row: HotTable<(), Version>, single(put_version_number);
    18 settings_table: HotTable<(), Settings>, single(put_settings);
    19 quarantine_table: HotTable<NamespaceName, Quarantine>, plain(put_quarantine, remove_quarantine);
    /// Keyed by the index of the log entry that destroyed the material.
    20 destruction_table: Table<Revision, Destruction>, custom(State::put_destruction);
    /// Keyed by node and last erased entry.
    21 erasure_table: Table<(NodeId, Revision), ErasureReport>, plain(put_erasure, remove_erasure);
    22 removed_node_table: Table<NodeId, RemovedNode>, plain(put_removed_node, delete_removed_node);
    /// Empty until the first root key rotation starts.
    23 root_keys_row: HotTable<(), RootKeys>, single(put_root_keys);
    /// Empty until the first restore.
    25 generation_history_table: HotTable<(), GenerationHistory>, single(put_generation_history);
    /// Break-glass recovery marks.
    26 recovery_table: HotTable<OperatorName, Recovery>, plain(put_recovery, remove_recovery);
    /// Empty until peer unseal is first configured.
    27 peer_unseal_row: HotTable<(), PeerUnseal>, single(put_peer_unseal);
    28 alias_table: HotTable<(NamespaceName, AliasName), Alias>,
        custom(|state, (namespace, name), row| state.put_alias(namespace, name, row));
    /// Leased usage quota, for keys whose usage is counted.
    29 usage_table: HotTable<VersionKey, kms::VersionUsage>, custom(State::put_usage);
    /// Counters for versions that were used, including refused uses.
    30 activity_table: HotTable<VersionKey, kms::VersionActivity<types::Moment>>, plain(put_activity);
    31 activity_cursor_table: Table<NodeId, ActivityCursor>, plain(put_activity_cursor);
    /// Empty while usage data is complete since the cluster was initialized.
    32 activity_coverage_row: HotTable<(), ActivityCoverage>, single(put_activity_coverage);
    /// Keyed by the index of the log entry that requested the approval.
    33 approval_table: Table<Revision, PendingChange>, plain(put_approval, remove_approval);
    /// Empty while approvals are disabled.
    34 approval_rules_row: HotTable<(), ApprovalRules>, single(put_approval_rules, remove_approval_rules);
    35 attestor_table: Table<AttestorName, Attestor>, plain(put_attestor, remove_attestor);
    36 revocation_table: Table<(NamespaceName, RevocationTarget), SvidRevocation>,
        plain(put_revocation, remove_revocation);
    37 federation_table: Table<TrustDomain, Federation>, plain(put_federation, remove_federation);
    38 last_use_table: HotTable<NamespaceName, LastUse>, plain(put_last_use);
    /// Empty until the first leader has generated the API root.
    39 api_tls_row: HotTable<(), ApiTls>, single(put_api_tls);
    /// Only logs that were pruned, archived or closed have a row.
    40 audit_log_table: Table<LogName, AuditLog>, plain(put_audit_log);
    /// Keyed by the name of the sink.
    41 audit_sink_table: Table<String, AuditSink>, plain(put_audit_sink, remove_audit_sink);
    /// Keyed by the cluster or a namespace. A row is kept when its last policy is deleted, so its revision only grows.
    42 policy_set_table: Table<Scope, PolicySet>, plain(put_policy_set, remove_policy_set);
    43 group_table: Table<GroupName, Group>, indexed(put_group, remove_group, set_group);
    44 identity_provider_table: Table<IdentityProviderName, IdentityProvider>,
        plain(put_identity_provider, remove_identity_provider);
    /// Logins, and the tokens that principals and identity providers use as bearer credentials.
    45 access_token_table: HotTable<TokenId, AccessToken>,
        indexed(put_access_token, remove_access_token, access_tokens.set);
    /// Keyed by identity provider and SCIM ID.
    46 scim_user_table: Table<(IdentityProviderName, String), ScimUser>,
        indexed(put_scim_user, remove_scim_user, scim.set_user);
    /// Keyed by identity provider and SCIM ID.
    47 scim_group_table: Table<(IdentityProviderName, String), ScimGroup>,
        indexed(put_scim_group, remove_scim_group, scim.set_group);
    48 signals_table: HotTable<Principal, Signals<types::Moment>>, indexed(put_signals, remove_signals, scim.set_signals);
    49 posture_table: HotTable<AgentName, PostureReport<types::Moment>>, plain(put_posture, remove_posture);
    50 rule_table: Table<RuleName, Authored<String>>, plain(put_rule, remove_rule);
    51 indicator_list_table: Table<IndicatorListName, Authored<Vec<String>>>,
        plain(put_indicator_list, remove_indicator_list);
    52 canary_table: HotTable<(NamespaceName, KeyName), Authored<()>>, plain(put_canary, remove_canary);
    53 window_table: Table<WindowName, Authored<Window>>, plain(put_window, remove_window);
    54 security_settings_table: HotTable<(), Authored<SecuritySettings>>, single(put_security_settings);
    55 finding_table: Table<FindingId, Finding>, indexed(put_finding, remove_finding, findings.set);
    56 response_table: Table<FindingId, Response>, indexed(put_response, remove_response, set_response);
    /// Data subjects, keyed by the ID of their namespace.
    57 subject_table: HotTable<(KeyId, SubjectHash), Subject>, indexed(put_subject, remove_subject, subjects.set);
    58 hold_table: Table<(NamespaceName, HoldName), Hold>, plain(put_hold, remove_hold);
    59 exception_table: Table<ExceptionName, Authored<ComplianceException>>, plain(put_exception, remove_exception);
    /// Empty until the first assessment.
    60 check_status_table: Table<CheckName, CheckStatus>, plain(put_check_status, remove_check_status);
    61 certificate_issuer_table: Table<CertificateIssuerName, CertificateIssuer>,
        plain(put_certificate_issuer, remove_certificate_issuer);
    62 certificate_profile_table: Table<(NamespaceName, CertificateProfileName), CertificateProfile>,
        plain(put_certificate_profile, remove_certificate_profile);
    63 certificate_table: HotTable<Serial, Certificate>, indexed(put_certificate, remove_certificate, certificates.set);
    64 acme_key_table: Table<(NamespaceName, AcmeKeyId), AcmeKey>, plain(put_acme_key, remove_acme_key);
    65 acme_account_table: Table<(NamespaceName, AcmeAccountId), AcmeAccount>,
        plain(put_acme_account, remove_acme_account);
    66 acme_order_table: Table<(NamespaceName, AcmeOrderId), AcmeOrder>,
        indexed(put_acme_order, remove_acme_order, acme.set);
    /// Empty until the first compromise recovery.
    67 compromise_row: HotTable<(), CompromiseRecovery>, single(put_compromise);
    68 creator_table: HotTable<AccessItem, Creators>, plain(put_creators, remove_creators);
    /// Keyed by path.
    69 mount_table: HotTable<String, Mount>, plain(put_mount, remove_mount);
    70 login_role_table: Table<LoginRoleName, LoginRole>, indexed(put_login_role, remove_login_role, set_login_role);
    /// Keyed by the ID of the issuer key and the number of the part. Every imported key has part 0.
    71 imported_crl_table: Table<(SpkiHash, u32), crate::model::ImportedCrl>,
        plain(put_imported_crl, remove_imported_crl);
    72 external_authorities_row: Table<(), ExternalAuthorities>,
        single(put_external_authorities, remove_external_authorities);
    /// The AWS credentials that were created before this entry are revoked.
    73 aws_revocation_table: Table<Principal, Revision>, plain(put_aws_revocation, remove_aws_revocation);
    /// The latest period of each caller that has used a plaintext budget.
    74 budget_period_table: Table<BudgetAccount, BudgetPeriod>,
        indexed(put_budget_period, remove_budget_period, budgets.set_period);
    /// Empty until the cluster has a backup destination or a second site.
    75 protection_row: HotTable<(), Protection>, single(put_protection, remove_protection);
    76 unprotected_table: HotTable<MaterialId, UnprotectedMaterial>, plain(put_unprotected, remove_unprotected);
    /// Keyed by the approval and the index of the step.
    77 step_table: Table<(Revision, u32), crate::model::ApprovalStep>, plain(put_step, remove_step);
    /// Empty until a lasting root is first chosen.
    78 svid_root_row: Table<(), crate::model::SvidRoot>, single(put_svid_root);
    /// Empty until the first restore, or the first cut of the backup log.
    79 log_history_row: Table<(), crate::model::LogHistory>, single(put_log_history);
    /// The cluster that this one is a copy of. Empty unless it is a copy.
    80 original_row: HotTable<(), types::ClusterId>, single(put_original);
}

const _: () = {
    let mut previous = 0;
    let mut rest = TABLE_NUMBERS;
    while let [number, later @ ..] = rest {
        assert!(*number > previous && *number != PROGRESS, "table numbers must be unique and ascending");
        previous = *number;
        rest = later;
    }
};
