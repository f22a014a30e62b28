//! The replicated state: its tables, the indexes derived from them, and its position in the log.
//!
//! Only this module can write to the tables, through the functions in `write.rs`, so an index cannot drift from its
//! table. Cloning is O(1). Queries are in `subjects`, and changes go through `engine`.

mod acme;
pub(crate) mod certificate_index;
mod check;
pub mod codec;
pub(crate) mod finding_index;
mod hash;
pub(crate) mod indexes;
mod request_shares;
mod row_sum;
pub(crate) mod scim_index;
pub(crate) mod snapshot;
mod subject_index;
pub(crate) mod table;
mod write;

use audit::LogName;
use ca::{RevocationTarget, Serial};
use types::detection::Window;
use types::{
    AcmeAccountId, AcmeKeyId, AcmeOrderId, AgentName, AliasName, AttestorName, Binding, CertificateIssuerName,
    CertificateProfileName, CheckName, EntryName, ExceptionName, GroupName, HoldName, IndicatorListName, IssuerName,
    KeyId, KeyName, NamespaceName, NodeId, OperatorName, PostureReport, Principal, RequestId, Revision, RuleName,
    Scope, SpkiHash, SubjectHash, TokenId, TrustDomain, WindowName,
};

use self::indexes::Indexes;
use self::table::{Table, TableId};
use crate::model::{
    AccessToken, AcmeAccount, AcmeKey, AcmeOrder, ActivityCoverage, ActivityCursor, Agent, Alias, ApiTls,
    ApprovalRules, Attestor, AuditLog, AuditSink, Authored, Certificate, CertificateIssuer, CertificateProfile,
    CheckStatus, Cluster, ComplianceException, CompromiseRecovery, Destruction, ErasureReport, Federation, Finding,
    FindingId, GenerationHistory, Group, Hold, IdempotencyRecord, Issuer, JournalRow, LastUse, Namespace, Node,
    Operator, PeerUnseal, PendingChange, PolicySet, Progress, Quarantine, Recovery, RemovedNode, Report, Response,
    RoleGrant, RootKeys, ScimGroup, ScimUser, SecuritySettings, Settings, Signals, Subject, SvidRevocation, Token,
    Version, VersionKey,
};

/// The complete replicated state of the cluster.
#[derive(Clone)]
pub struct State {
    cluster: Table<(), Cluster>,
    progress: Progress,
    namespaces: Table<NamespaceName, Namespace>,
    operators: Table<OperatorName, Operator>,
    bindings: Table<Binding, RoleGrant>,
    agents: Table<AgentName, Agent>,
    nodes: Table<NodeId, Node>,
    reports: Table<NodeId, Report>,
    tokens: Table<TokenId, Token>,
    /// Public keys that were revoked or replaced, and can never authenticate again (invariant 9).
    revoked_spkis: Table<SpkiHash, Principal>,
    keys: Table<(NamespaceName, KeyName), kms::Key>,
    versions: Table<VersionKey, kms::KeyVersion>,
    entries: Table<(NamespaceName, EntryName), ca::Entry>,
    authorities: Table<SpkiHash, ca::Authority>,
    /// The idempotency table. Request IDs start with a timestamp, so the oldest records come first across all
    /// principals.
    idempotency_records: Table<(RequestId, Principal), IdempotencyRecord>,
    /// Each principal's horizon: its highest request ID that was evicted from the idempotency table. An ID at or below
    /// the horizon is refused, unless it still has an idempotency record.
    horizons: Table<Principal, RequestId>,
    /// Empty in version 1.
    version: Table<(), Version>,
    settings: Table<(), Settings>,
    quarantines: Table<NamespaceName, Quarantine>,
    /// Keyed by the index of the log entry that destroyed the material.
    destructions: Table<Revision, Destruction>,
    /// Keyed by node and last erased entry.
    erasures: Table<(NodeId, Revision), ErasureReport>,
    removed_nodes: Table<NodeId, RemovedNode>,
    /// Empty until the first root key rotation starts.
    root_keys: Table<(), RootKeys>,
    /// Keyed by log index, then by the row's position among the rows of that log entry.
    journal_rows: Table<(Revision, u32), JournalRow>,
    /// Empty until the first restore.
    generation_history: Table<(), GenerationHistory>,
    /// Break-glass recovery marks.
    recoveries: Table<OperatorName, Recovery>,
    /// Empty until peer unseal is first configured.
    peer_unseal: Table<(), PeerUnseal>,
    aliases: Table<(NamespaceName, AliasName), Alias>,
    /// Leased usage quota, for keys whose usage is counted.
    usages: Table<VersionKey, kms::VersionUsage>,
    /// Counters for versions that were used, including refused uses.
    activities: Table<VersionKey, kms::VersionActivity>,
    activity_cursors: Table<NodeId, ActivityCursor>,
    /// Empty while usage data is complete since the cluster was initialized.
    activity_coverage: Table<(), ActivityCoverage>,
    /// Keyed by the index of the log entry that requested the approval.
    approvals: Table<Revision, PendingChange>,
    /// Empty while approvals are disabled.
    approval_rules: Table<(), ApprovalRules>,
    attestors: Table<AttestorName, Attestor>,
    revocations: Table<(NamespaceName, RevocationTarget), SvidRevocation>,
    federations: Table<TrustDomain, Federation>,
    last_uses: Table<NamespaceName, LastUse>,
    /// Empty until the first leader has generated the API root.
    api_tls: Table<(), ApiTls>,
    /// Only logs that were pruned, archived or closed have a row.
    audit_logs: Table<LogName, AuditLog>,
    /// Keyed by the name of the sink.
    audit_sinks: Table<String, AuditSink>,
    /// Keyed by the cluster or a namespace. A row is kept when its last policy is deleted, so its revision only grows.
    policy_sets: Table<Scope, PolicySet>,
    groups: Table<GroupName, Group>,
    issuers: Table<IssuerName, Issuer>,
    /// Logins, and the tokens that principals and issuers use as bearer credentials.
    access_tokens: Table<TokenId, AccessToken>,
    /// Keyed by issuer and SCIM ID.
    scim_users: Table<(IssuerName, String), ScimUser>,
    /// Keyed by issuer and SCIM ID.
    scim_groups: Table<(IssuerName, String), ScimGroup>,
    signals: Table<Principal, Signals>,
    postures: Table<AgentName, PostureReport>,
    rules: Table<RuleName, Authored<String>>,
    indicator_lists: Table<IndicatorListName, Authored<Vec<String>>>,
    canaries: Table<(NamespaceName, KeyName), Authored<()>>,
    windows: Table<WindowName, Authored<Window>>,
    security_settings: Table<(), Authored<SecuritySettings>>,
    findings: Table<FindingId, Finding>,
    responses: Table<FindingId, Response>,
    /// Data subjects, keyed by the ID of their namespace.
    subjects: Table<(KeyId, SubjectHash), Subject>,
    holds: Table<(NamespaceName, HoldName), Hold>,
    exceptions: Table<ExceptionName, Authored<ComplianceException>>,
    /// Empty until the first assessment.
    check_statuses: Table<CheckName, CheckStatus>,
    certificate_issuers: Table<CertificateIssuerName, CertificateIssuer>,
    certificate_profiles: Table<(NamespaceName, CertificateProfileName), CertificateProfile>,
    certificates: Table<Serial, Certificate>,
    acme_keys: Table<(NamespaceName, AcmeKeyId), AcmeKey>,
    acme_accounts: Table<(NamespaceName, AcmeAccountId), AcmeAccount>,
    acme_orders: Table<(NamespaceName, AcmeOrderId), AcmeOrder>,
    /// Empty until the first compromise recovery.
    compromise: Table<(), CompromiseRecovery>,
    indexes: Indexes,
}

impl State {
    /// Returns the empty state, before the first entry.
    #[must_use]
    pub fn new() -> Self {
        Self {
            cluster: Table::new(TableId::Cluster),
            progress: Progress::default(),
            namespaces: Table::new(TableId::Namespaces),
            operators: Table::new(TableId::Operators),
            bindings: Table::new(TableId::Bindings),
            agents: Table::new(TableId::Agents),
            nodes: Table::new(TableId::Nodes),
            reports: Table::new(TableId::Reports),
            tokens: Table::new(TableId::Tokens),
            revoked_spkis: Table::new(TableId::RevokedSpkis),
            keys: Table::new(TableId::Keys),
            versions: Table::new(TableId::Versions),
            entries: Table::new(TableId::Entries),
            authorities: Table::new(TableId::Authorities),
            idempotency_records: Table::new(TableId::IdempotencyRecords),
            horizons: Table::new(TableId::Horizons),
            version: Table::new(TableId::Version),
            settings: Table::new(TableId::Settings),
            quarantines: Table::new(TableId::Quarantines),
            destructions: Table::new(TableId::Destructions),
            erasures: Table::new(TableId::Erasures),
            removed_nodes: Table::new(TableId::RemovedNodes),
            root_keys: Table::new(TableId::RootKeys),
            journal_rows: Table::new(TableId::JournalRows),
            generation_history: Table::new(TableId::GenerationHistory),
            recoveries: Table::new(TableId::Recoveries),
            peer_unseal: Table::new(TableId::PeerUnseal),
            aliases: Table::new(TableId::Aliases),
            usages: Table::new(TableId::Usages),
            activities: Table::new(TableId::Activities),
            activity_cursors: Table::new(TableId::ActivityCursors),
            activity_coverage: Table::new(TableId::ActivityCoverage),
            approvals: Table::new(TableId::Approvals),
            approval_rules: Table::new(TableId::ApprovalRules),
            attestors: Table::new(TableId::Attestors),
            revocations: Table::new(TableId::Revocations),
            federations: Table::new(TableId::Federations),
            last_uses: Table::new(TableId::LastUses),
            api_tls: Table::new(TableId::ApiTls),
            audit_logs: Table::new(TableId::AuditLogs),
            audit_sinks: Table::new(TableId::AuditSinks),
            policy_sets: Table::new(TableId::PolicySets),
            groups: Table::new(TableId::Groups),
            issuers: Table::new(TableId::Issuers),
            access_tokens: Table::new(TableId::AccessTokens),
            scim_users: Table::new(TableId::ScimUsers),
            scim_groups: Table::new(TableId::ScimGroups),
            signals: Table::new(TableId::Signals),
            postures: Table::new(TableId::Postures),
            rules: Table::new(TableId::Rules),
            indicator_lists: Table::new(TableId::IndicatorLists),
            canaries: Table::new(TableId::Canaries),
            windows: Table::new(TableId::Windows),
            security_settings: Table::new(TableId::SecuritySettings),
            findings: Table::new(TableId::Findings),
            responses: Table::new(TableId::Responses),
            subjects: Table::new(TableId::Subjects),
            holds: Table::new(TableId::Holds),
            exceptions: Table::new(TableId::Exceptions),
            check_statuses: Table::new(TableId::CheckStatuses),
            certificate_issuers: Table::new(TableId::CertificateIssuers),
            certificate_profiles: Table::new(TableId::CertificateProfiles),
            certificates: Table::new(TableId::Certificates),
            acme_keys: Table::new(TableId::AcmeKeys),
            acme_accounts: Table::new(TableId::AcmeAccounts),
            acme_orders: Table::new(TableId::AcmeOrders),
            compromise: Table::new(TableId::Compromise),
            indexes: Indexes::default(),
        }
    }

    pub(crate) const fn progress(&self) -> &Progress {
        &self.progress
    }

    pub(crate) const fn indexes(&self) -> &Indexes {
        &self.indexes
    }
}

impl Default for State {
    fn default() -> Self {
        Self::new()
    }
}

impl std::fmt::Debug for State {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Progress { index, time, .. } = &self.progress;
        let hash = self.total_sum(self.sums());
        write!(f, "State {{ index: {index}, time: {time:?}, keys: {}, hash: {hash:?} }}", self.keys.len())
    }
}

/// Defines crate-internal read accessors for the tables. Public queries are in `subjects`.
macro_rules! tables {
    ($($reader:ident = $field:ident: $key:ty => $row:ty;)*) => {
        impl State {
            $(pub(crate) const fn $reader(&self) -> &Table<$key, $row> {
                &self.$field
            })*
        }
    };
}

tables! {
    cluster_table = cluster: () => Cluster;
    namespace_table = namespaces: NamespaceName => Namespace;
    operator_table = operators: OperatorName => Operator;
    binding_table = bindings: Binding => RoleGrant;
    agent_table = agents: AgentName => Agent;
    node_table = nodes: NodeId => Node;
    report_table = reports: NodeId => Report;
    token_table = tokens: TokenId => Token;
    revoked_spki_table = revoked_spkis: SpkiHash => Principal;
    key_table = keys: (NamespaceName, KeyName) => kms::Key;
    version_table = versions: VersionKey => kms::KeyVersion;
    entry_table = entries: (NamespaceName, EntryName) => ca::Entry;
    authority_table = authorities: SpkiHash => ca::Authority;
    idempotency_table = idempotency_records: (RequestId, Principal) => IdempotencyRecord;
    horizon_table = horizons: Principal => RequestId;
    version_row = version: () => Version;
    settings_table = settings: () => Settings;
    quarantine_table = quarantines: NamespaceName => Quarantine;
    destruction_table = destructions: Revision => Destruction;
    erasure_table = erasures: (NodeId, Revision) => ErasureReport;
    removed_node_table = removed_nodes: NodeId => RemovedNode;
    root_keys_row = root_keys: () => RootKeys;
    journal_table = journal_rows: (Revision, u32) => JournalRow;
    generation_history_table = generation_history: () => GenerationHistory;
    recovery_table = recoveries: OperatorName => Recovery;
    peer_unseal_row = peer_unseal: () => PeerUnseal;
    alias_table = aliases: (NamespaceName, AliasName) => Alias;
    usage_table = usages: VersionKey => kms::VersionUsage;
    activity_table = activities: VersionKey => kms::VersionActivity;
    activity_cursor_table = activity_cursors: NodeId => ActivityCursor;
    activity_coverage_row = activity_coverage: () => ActivityCoverage;
    approval_table = approvals: Revision => PendingChange;
    approval_rules_row = approval_rules: () => ApprovalRules;
    attestor_table = attestors: AttestorName => Attestor;
    revocation_table = revocations: (NamespaceName, RevocationTarget) => SvidRevocation;
    federation_table = federations: TrustDomain => Federation;
    last_use_table = last_uses: NamespaceName => LastUse;
    api_tls_row = api_tls: () => ApiTls;
    audit_log_table = audit_logs: LogName => AuditLog;
    audit_sink_table = audit_sinks: String => AuditSink;
    policy_set_table = policy_sets: Scope => PolicySet;
    group_table = groups: GroupName => Group;
    issuer_table = issuers: IssuerName => Issuer;
    access_token_table = access_tokens: TokenId => AccessToken;
    scim_user_table = scim_users: (IssuerName, String) => ScimUser;
    scim_group_table = scim_groups: (IssuerName, String) => ScimGroup;
    signals_table = signals: Principal => Signals;
    posture_table = postures: AgentName => PostureReport;
    rule_table = rules: RuleName => Authored<String>;
    indicator_list_table = indicator_lists: IndicatorListName => Authored<Vec<String>>;
    canary_table = canaries: (NamespaceName, KeyName) => Authored<()>;
    window_table = windows: WindowName => Authored<Window>;
    security_settings_table = security_settings: () => Authored<SecuritySettings>;
    finding_table = findings: FindingId => Finding;
    response_table = responses: FindingId => Response;
    subject_table = subjects: (KeyId, SubjectHash) => Subject;
    hold_table = holds: (NamespaceName, HoldName) => Hold;
    exception_table = exceptions: ExceptionName => Authored<ComplianceException>;
    check_status_table = check_statuses: CheckName => CheckStatus;
    certificate_issuer_table = certificate_issuers: CertificateIssuerName => CertificateIssuer;
    certificate_profile_table = certificate_profiles: (NamespaceName, CertificateProfileName) => CertificateProfile;
    certificate_table = certificates: Serial => Certificate;
    acme_key_table = acme_keys: (NamespaceName, AcmeKeyId) => AcmeKey;
    acme_account_table = acme_accounts: (NamespaceName, AcmeAccountId) => AcmeAccount;
    acme_order_table = acme_orders: (NamespaceName, AcmeOrderId) => AcmeOrder;
    compromise_row = compromise: () => CompromiseRecovery;
}
