//! The input of the checks: what a node knows about its cluster at one time.
//!
//! A field named `resource` holds a resource name, which evidence lists and exceptions refer to.

use types::detection::Severity;
use types::{MeshMode, Millis, Time};

/// An operator that has made no call for this long is inactive.
pub const INACTIVITY_MAX: Millis = Millis::from_days(90);
/// Maximum age of the newest backup. It allows a daily schedule to miss one run.
pub const BACKUP_AGE_MAX: Millis = Millis::from_days(2);
/// A certificate that has at least this long left is not late for renewal.
pub const CERTIFICATE_NOTICE: Millis = Millis::from_days(14);

/// The input of [`assess`](crate::assess). The default describes an empty cluster, which fails several checks.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Facts {
    /// The time at which the facts were gathered.
    pub time: Time,
    /// The node that gathered the facts, and its configuration.
    pub local: LocalNode,
    /// The keys that are neither destroyed nor scheduled for destruction.
    pub keys: Vec<Key>,
    /// When the root key became active.
    pub root_key_since: Time,
    /// The cluster's nodes.
    pub nodes: Vec<Node>,
    /// Whether approval rules are set. The rules then deny each sensitive change that no second admin approves.
    pub requires_approvals: bool,
    /// The operators that are not revoked.
    pub operators: Vec<Operator>,
    /// The principals with the admin role. A group is replaced by its members.
    pub admins: Vec<String>,
    /// The unexpired bindings of roles other than admin that manage keys or return plaintext.
    pub key_bindings: Vec<KeyBinding>,
    /// The identity providers through which people log in.
    pub login_providers: Vec<LoginProvider>,
    /// The audit logs.
    pub logs: Vec<Log>,
    /// Whether calls are answered before their audit records are synced.
    pub defers_audit_sync: bool,
    /// Whether the audit logs record a backup within [`BACKUP_AGE_MAX`].
    pub recent_backup: Search,
    /// The unexpired registration entries.
    pub entries: Vec<Entry>,
    /// The names of the disabled detection rules.
    pub disabled_rules: Vec<String>,
    /// Whether a rule that can match is enforced.
    pub enforces_responses: bool,
    /// The unresolved findings, except those of drills and of compliance checks.
    pub open_findings: Vec<Finding>,
    /// Whether the state has a record of destroyed key material.
    pub has_destructions: bool,
    /// The certificate issuers that have an active version.
    pub certificate_issuers: Vec<CertificateIssuer>,
    /// The number of certificates in the inventory that are neither expired nor revoked.
    pub valid_certificate_count: usize,
    /// Those of them that expire within [`CERTIFICATE_NOTICE`] and were not renewed.
    pub unrenewed_certificates: Vec<Certificate>,
}

/// The node that gathered the facts. Other nodes may be configured differently.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LocalNode {
    /// The node's name, such as `node-1`.
    pub name: String,
    /// The age at which audit records are pruned.
    pub audit_max_age: Millis,
    /// The upload interval of the audit archive, or `None` if there is no archive.
    pub archive_interval: Option<Millis>,
    /// The sinks that send every audit record to another machine.
    pub remote_sinks: Vec<Sink>,
    /// Whether a backup destination is configured.
    pub has_destination: bool,
    /// Since when the node has been unable to use the destination, if it is.
    pub destination_failing_since: Option<Time>,
}

/// A syslog or OTLP sink.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Sink {
    /// The name in the configuration file.
    pub name: String,
    /// Whether the sink has confirmed any record that is not pruned.
    pub has_received: bool,
    /// The time of the oldest record that the sink has not received, if any.
    pub oldest_undelivered: Option<Time>,
}

/// A key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Key {
    /// `namespaces/{namespace}/keys/{key}`.
    pub resource: String,
    /// What the key is for.
    pub kind: KeyKind,
    /// The algorithm's name.
    pub algorithm: &'static str,
    /// Whether a NIST publication specifies the algorithm.
    pub is_nist_algorithm: bool,
    /// Whether the key has less than 128 bits of security.
    pub is_short: bool,
    /// Whether the key and its namespace can be used.
    pub is_enabled: bool,
    /// When the primary version became primary.
    pub primary_since: Time,
    /// The rotation period, if the key rotates on a schedule.
    pub rotation_period: Option<Millis>,
    /// When the next scheduled rotation is due.
    pub rotation_due: Option<Time>,
    /// Whether a migration from Vault has paused the key's rotation.
    pub is_rotation_paused: bool,
    /// Whether the key can be exported.
    pub is_exportable: bool,
    /// The delay before a destruction takes effect, or `None` if deletion protection prevents it.
    pub waiting_period: Option<Millis>,
    /// For a key that masks card numbers, how many leading and trailing characters the partial view shows.
    pub card_reveal: Option<(u32, u32)>,
}

/// The kinds of key that the checks distinguish.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyKind {
    /// A symmetric encryption key.
    Encryption,
    /// A masking key. It never rotates by itself, because that would break joins.
    Masking,
    /// A convergent encryption key. Rotating it would break lookups by ciphertext.
    Convergent,
    /// A KMIP object. Its client reads it, and only that client can replace it.
    Kmip,
    /// A signing, MAC, asymmetric decryption or import key.
    Other,
}

/// A node of the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Node {
    /// `nodes/{id}`.
    pub resource: String,
    /// Whether the node is a voter.
    pub is_voter: bool,
    /// When the node last reported, or when it was admitted.
    pub last_seen: Time,
    /// Whether one of its seals is a key file beside the data.
    pub has_file_seal: bool,
    /// Whether one of its seals is a passphrase.
    pub has_passphrase_seal: bool,
    /// Whether its state hash equals that of the assessing node. `None` for that node, or if none was compared yet.
    pub has_same_state: Option<bool>,
    /// Since when the node has had destroyed key material on its disk, if it has any.
    pub unerased_since: Option<Time>,
}

/// An operator.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Operator {
    /// `operators/{name}`.
    pub resource: String,
    /// When the enrollment expires.
    pub expires: Time,
    /// Whether the operator has a role binding.
    pub has_roles: bool,
    /// When the operator was flagged by a break-glass recovery, if the flag is still set.
    pub recovered: Option<Time>,
    /// Whether the operator enrolled or made a call within [`INACTIVITY_MAX`].
    pub recent_activity: Search,
}

/// The result of searching the audit logs for a recent record.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Search {
    /// There is such a record, with this time. It need not be the newest one.
    Found(Time),
    /// The logs cover the whole period, and have no such record.
    NotFound,
    /// The search has not finished, or the logs do not cover the whole period.
    #[default]
    Unknown,
}

/// A binding of a role that manages keys or returns plaintext.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyBinding {
    /// The grantee.
    pub principal: String,
    /// The role's name.
    pub role: &'static str,
    /// The namespace that is or contains the scope, or `None` for the cluster.
    pub namespace: Option<String>,
    /// True if the role decrypts or unmasks, and false if it manages keys.
    pub reads_plaintext: bool,
}

/// An identity provider through which people log in.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LoginProvider {
    /// `identityProviders/{name}`.
    pub resource: String,
    /// Whether the cluster's policies deny an admin who logs in without MFA.
    pub requires_mfa: bool,
    /// Whether the identity provider has provisioned users with SCIM, or its security events are accepted.
    pub reports_departures: bool,
}

/// An audit log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Log {
    /// `logs/{name}`.
    pub resource: String,
    /// The result of verifying a part of the assessing node's copy.
    pub integrity: Integrity,
    /// The time of the oldest record that is not in the archive, if any.
    pub oldest_unarchived: Option<Time>,
    /// If records were or may have been lost: their known number, and a time that none of them is newer than.
    pub lost: Option<(u64, Time)>,
}

/// The result of verifying stored audit records against the tree head that the cluster committed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Integrity {
    /// This many records were read, and all match.
    Verified(u64),
    /// The records from this index are damaged or do not match.
    Altered(u64),
    /// Records have been missing or unreadable since this time, which is normal while a node catches up.
    UnavailableSince(Time),
}

/// A registration entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    /// `namespaces/{namespace}/entries/{entry}`.
    pub resource: String,
    /// The SPIFFE ID, which may have variables.
    pub spiffe_id: String,
    /// The lifetime of its X.509-SVIDs.
    pub svid_ttl: Millis,
    /// The mesh mode, if the entry registers a proxy.
    pub mesh: Option<MeshMode>,
}

/// A certificate issuer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CertificateIssuer {
    /// `certificateIssuers/{name}`.
    pub resource: String,
    /// The time from which it is due for renewal.
    pub renewal_due: Time,
    /// When its active chain expires.
    pub expires: Time,
    /// Whether new certificates get the URL of the CRL.
    pub has_url: bool,
}

/// A certificate in the inventory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Certificate {
    /// `namespaces/{namespace}/certificates/{serial}`.
    pub resource: String,
    /// Its first DNS name or IP address.
    pub name: String,
    /// When it was issued.
    pub issued: Time,
    /// When it expires.
    pub expires: Time,
}

/// An unresolved finding.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Finding {
    /// `findings/{id}`.
    pub resource: String,
    /// The severity.
    pub severity: Severity,
    /// When the finding was created.
    pub created: Time,
}
