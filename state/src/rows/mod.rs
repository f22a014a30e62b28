//! Row types of the replicated state. The encodings are specified in `docs/spec/state.md`. Postcard does not store
//! field names, so adding a field requires a new table number.
//!
//! The rows for keys, key versions, registration entries and authorities are defined in `kms` and `ca`.

mod agents;
mod api_tls;
mod trust;

use std::collections::{BTreeMap, BTreeSet};

use kms::{MinPeriods, ScheduledDestruction};
use serde::{Deserialize, Serialize};
use types::{
    Action, AgentName, Binding, ClusterId, EntryName, Generation, KeyId, KeyName, Millis, NamespaceName, NodeId,
    OperatorName, Principal, Profile, Refusal, RequestId, Revision, RootId, SpkiHash, Time, TrustDomain,
    approvals::ApprovalKind,
};

use crate::command::{JoinKind, NodeInfo, Reply, SealProof};

pub use agents::{Admission, Agent, Attestor};
pub use api_tls::{ApiRoot, ApiTls};
pub use trust::{Federation, SvidRevocation};

/// The cluster's identity, set by `init`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Cluster {
    /// Cluster ID.
    pub id: ClusterId,
    /// Trust domain of the cluster's SPIFFE IDs.
    pub trust_domain: TrustDomain,
    /// DER SubjectPublicKeyInfo of the cluster key.
    pub spki: Vec<u8>,
    /// The cluster key, wrapped under the root key.
    pub key_wrapped: Vec<u8>,
    /// Increases with each restore. It forms the high bits of every sequence number.
    pub generation: Generation,
    /// When the cluster was initialized.
    pub created: Time,
}

/// The state machine's position and counters. Most entries change this row.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Progress {
    /// Log index of the last applied entry.
    pub index: u64,
    /// Cluster time, against which all deadlines are checked.
    pub time: Time,
    /// Last change to operators, agents, nodes or cluster-wide role bindings.
    pub global_revision: Revision,
    /// Last change to the bundle.
    pub bundle_revision: Revision,
    /// Last change to the trust document's contents: nodes or bundle.
    pub trust_revision: Revision,
    /// The last assigned node ID. IDs are never reused.
    pub last_node: NodeId,
    /// Frontier (right edge) of the cluster audit log's Merkle tree.
    pub audit: audit::Frontier,
    /// Largest SVID TTL of changed or deleted entries, and the time until which SVIDs with that TTL may be valid.
    pub previous_svid_ttl: Option<(Millis, Time)>,
    /// A clock jump that a majority of nodes has not accepted yet.
    pub pending_jump: Option<PendingClockJump>,
    /// A clock jump that no admin has confirmed yet. Irreversible actions wait for the confirmation.
    pub unconfirmed_jump: Option<ClockJump>,
    /// Highest request ID that was pruned for its age. If cluster time is reset, an unknown ID up to this one may
    /// already have been executed.
    pub max_pruned_request_id: Option<RequestId>,
}

/// A jump of cluster time that a majority of nodes has not accepted yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PendingClockJump {
    /// Cluster time before the first excessive step.
    pub from: Time,
    /// Cluster time after the last excessive step.
    pub to: Time,
    /// How long a majority of nodes has agreed with cluster time since then.
    pub agreed_for: Millis,
}

/// The span that cluster time covered in excessive steps.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClockJump {
    /// Cluster time before the first step.
    pub from: Time,
    /// Cluster time after the last step.
    pub to: Time,
}

/// Cluster-wide settings that an admin can change.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Settings {
    /// Duration of a node's lease to serve and sign.
    pub lease: Millis,
    /// An earlier, longer duration under which nodes may still hold leases.
    pub previous_lease: Option<Millis>,
    /// The entry that last changed this row.
    pub revision: Revision,
}

impl Default for Settings {
    fn default() -> Self {
        Self { lease: types::limits::NODE_LEASE_DEFAULT, previous_lease: None, revision: Revision::NONE }
    }
}

/// The restore quarantine of a namespace, which blocks its use until an admin releases it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Quarantine {
    /// Reason for the quarantine.
    pub reason: QuarantineReason,
    /// Cluster time at which the quarantine started.
    pub since: Time,
    /// The entry that started the quarantine.
    pub revision: Revision,
}

/// The reason that restored namespaces are quarantined. The variant order is stored, so only append.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum QuarantineReason {
    /// No revocation journal was supplied, so destructions and revocations after the backup are unknown.
    NoJournal,
    /// The journal ends before the backup does.
    JournalBehind,
    /// The journal is corrupt.
    JournalCorrupt,
    /// The journal has a gap marker after the end of the backup.
    JournalGap,
}

impl QuarantineReason {
    /// Returns a description for the admin who decides whether to release the namespace.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::NoJournal => {
                "it was restored without a revocation journal, so destructions and revocations after the backup are unknown"
            }
            Self::JournalBehind => "it was restored with a revocation journal that is older than the backup",
            Self::JournalCorrupt => "it was restored with a corrupt revocation journal",
            Self::JournalGap => "it was restored with a revocation journal that has a gap after the backup",
        }
    }
}

/// Records what one entry destroyed and which nodes held it, for the erasure receipt. It is removed with the key's
/// tombstone.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Destruction {
    /// ID of the key or namespace.
    pub key: KeyId,
    /// The destroyed key versions. Empty for a namespace.
    pub versions: Vec<u32>,
    /// Cluster time of the destruction.
    pub at: Time,
    /// Whether nodes must erase the material immediately instead of within [`types::limits::ERASURE_DEADLINE`].
    pub urgent: bool,
    /// The nodes that had the wrapped material on disk.
    pub nodes: Vec<NodeId>,
    /// Epoch of the root key that was active at the time. No old copy of the material is protected by a newer one.
    pub root_epoch: u32,
}

/// A change that must be written to the revocation journal.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct JournalRow {
    /// Cluster time of the change.
    pub at: Time,
    /// The change.
    pub event: RevokedItem,
}

/// A change that restoring an older backup must not undo. The variant order is stored, so only append.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RevokedItem {
    /// Key versions were destroyed. The same entry's [`Destruction`] row lists them, as long as it exists.
    KeyDestroyed {
        /// Namespace of the key.
        namespace: NamespaceName,
        /// Key name, stored here because the tombstone may be gone when the journal is written.
        name: KeyName,
        /// Key ID.
        key: KeyId,
        /// Whether the whole key was destroyed.
        whole_key: bool,
    },
    /// A key or key version was disabled.
    KeyDisabled {
        /// Key ID.
        key: KeyId,
        /// The version, or `None` for the whole key.
        version: Option<u32>,
    },
    /// A key reached a version number that must not be assigned again after a restore.
    VersionReached {
        /// Key ID.
        key: KeyId,
        /// The key's highest version.
        last: u32,
    },
    /// An operator's key was revoked or replaced.
    OperatorRevoked(OperatorName, SpkiHash),
    /// An operator's enrollment was shortened.
    OperatorExpiryShortened(OperatorName, SpkiHash, Time),
    /// An agent was banned and its key revoked.
    AgentBanned(AgentName, SpkiHash),
    /// An agent's key was replaced.
    AgentKeyReplaced(AgentName, SpkiHash),
    /// An agent was evicted and must rejoin.
    AgentEvicted(AgentName, SpkiHash),
    /// A role was revoked.
    RoleRevoked(Binding),
    /// A registration entry was changed or deleted.
    EntryChanged(NamespaceName, EntryName),
    /// A DNS suffix was removed from a namespace.
    SuffixRemoved(NamespaceName, String),
    /// A key's minimum version was raised.
    MinVersionRaised {
        /// Key ID.
        key: KeyId,
        /// The lowest version that may be used.
        version: u32,
    },
    /// A namespace was destroyed or scheduled for destruction.
    NamespaceClosed {
        /// Namespace name.
        name: NamespaceName,
        /// Whether its key-encryption key is already destroyed.
        destroyed: bool,
    },
    /// A required selector was added to a namespace.
    SelectorRequired(NamespaceName, String),
    /// An authority's key may be compromised.
    AuthorityTainted(SpkiHash),
    /// SVIDs of a namespace were revoked up to the given sequence number, or quarantined if it is `None`.
    SvidsRevoked(NamespaceName, ca::RevocationTarget, Option<u64>),
    /// A profile was denied in a namespace.
    ProfileDenied(NamespaceName, Profile),
}

/// The earlier generations that this state descends from, and how far its journal rows are incomplete.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct GenerationHistory {
    /// Each earlier generation with its last entry in the backup, in ascending order.
    pub previous: Vec<(Generation, Revision)>,
    /// Some [`JournalRow`]s up to this entry are missing.
    pub incomplete_through: Revision,
}

/// A node's report that it has erased its disk up to an entry.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ErasureReport {
    /// Cluster time of the report.
    pub at: Time,
}

/// A removed node that may still hold a lease. Every leader accounts for it until one records that the lease has
/// expired.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RemovedNode {
    /// When the node was removed.
    pub at: Time,
    /// The entry that removed the node.
    pub revision: Revision,
}

/// The mutable settings of a namespace.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NamespaceSettings {
    /// Minimum rotation period of the namespace's keys.
    pub min_rotation_period: Millis,
    /// DNS suffixes that the namespace's entries may use.
    pub dns_suffixes: Vec<String>,
    /// Minimum delay between requesting and executing the destruction of a key.
    pub min_waiting_period: Millis,
    /// Maximum number of keys, excluding destroyed ones. Defaults to [`types::limits::KEYS_QUOTA_DEFAULT`].
    pub keys_max: Option<u32>,
    /// Maximum number of entries. Defaults to [`types::limits::ENTRIES_QUOTA_DEFAULT`].
    pub entries_max: Option<u32>,
    /// Selectors that workloads must match in addition to those of their entry.
    pub selectors: Vec<String>,
    /// Profiles that may not be issued in the namespace.
    pub denied_profiles: BTreeSet<Profile>,
}

impl Default for NamespaceSettings {
    fn default() -> Self {
        Self {
            min_rotation_period: types::limits::MIN_ROTATION_PERIOD_DEFAULT,
            dns_suffixes: Vec::new(),
            min_waiting_period: types::limits::MIN_WAITING_PERIOD_DEFAULT,
            keys_max: None,
            entries_max: None,
            selectors: Vec::new(),
            denied_profiles: BTreeSet::new(),
        }
    }
}

impl NamespaceSettings {
    /// Returns the minimum rotation and waiting periods for the namespace's keys.
    #[must_use]
    pub const fn min_periods(&self) -> MinPeriods {
        MinPeriods { rotation: self.min_rotation_period, waiting_period: self.min_waiting_period }
    }
}

/// A namespace, which holds one tenant's keys and registration entries.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Namespace {
    /// ID that identifies the namespace in ciphertexts.
    pub id: KeyId,
    /// Mutable settings.
    pub settings: NamespaceSettings,
    /// The key-encryption key, wrapped under the root key. Empty once the namespace is destroyed.
    pub kek_wrapped: Vec<u8>,
    /// When the namespace was created.
    pub created: Time,
    /// Whether the namespace is active, scheduled for destruction, or destroyed.
    pub lifecycle: NamespaceLifecycle,
    /// Last change to the namespace's settings or role bindings.
    pub revision: Revision,
}

impl Namespace {
    /// Creates an active namespace.
    pub(crate) fn new(
        id: KeyId,
        settings: NamespaceSettings,
        kek_wrapped: Vec<u8>,
        created: Time,
        revision: Revision,
    ) -> Self {
        Self { id, settings, kek_wrapped, created, lifecycle: NamespaceLifecycle::Active, revision }
    }
}

/// The lifecycle state of a namespace. The variant order is stored, so only append.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum NamespaceLifecycle {
    /// The namespace is in service.
    #[default]
    Active,
    /// The namespace is unusable, and will be destroyed when the waiting period ends.
    DestroyScheduled(ScheduledDestruction),
    /// The key-encryption key is destroyed, and with it every key in the namespace. The name cannot be reused.
    Destroyed {
        /// Cluster time of the destruction.
        at: Time,
        /// The entry that destroyed the namespace.
        revision: Revision,
    },
}

/// A person or automation that administers the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Operator {
    /// SHA-256 of the operator's public key.
    pub spki: SpkiHash,
    /// When this key was enrolled.
    pub enrolled: Time,
    /// Cluster time at which the enrollment expires.
    pub expires: Time,
    /// When the operator was revoked.
    pub revoked: Option<Time>,
    /// When its latest suspension ends or ended.
    pub suspended_until: Option<Time>,
    /// The entry that last changed this row.
    pub revision: Revision,
}

/// A node of the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Node {
    /// The node's addresses and identity.
    pub info: NodeInfo,
    /// Whether the node is meant to be a voter. The Raft membership follows once the node has caught up.
    pub is_voter: bool,
    /// The node to remove once this one is a voter.
    pub replaces: Option<NodeId>,
    /// When the node was admitted.
    pub admitted: Time,
    /// The entry that last changed this row.
    pub revision: Revision,
}

/// The state machine version. The row exists only once the version has been raised.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Version {
    /// The version number.
    pub number: u32,
    /// When the version was raised.
    pub since: Time,
    /// The entry that raised the version.
    pub revision: Revision,
}

/// The active and the staged root key. The row exists only once a rotation has been started.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RootKeys {
    /// Epoch of the active root key, which wraps the cluster key and all key-encryption keys.
    pub epoch: u32,
    /// ID of the active root key. `None` for the first one, which was never staged.
    pub id: Option<RootId>,
    /// When the active root key was activated. `None` for the first one.
    pub since: Option<Time>,
    /// The next root key, while a rotation is in progress.
    pub staged: Option<StagedRoot>,
    /// The entry that last changed this row.
    pub revision: Revision,
}

/// A new root key that is being distributed to the nodes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StagedRoot {
    /// Epoch of the new root key.
    pub epoch: u32,
    /// ID of the key, once it has been generated.
    pub id: Option<RootId>,
    /// Public data of the new shares, if the rotation includes any.
    pub quorum: Option<Vec<u8>>,
    /// The principal that started the rotation.
    pub requested_by: Principal,
    /// When the rotation started.
    pub since: Time,
    /// The nodes that have stored the key on disk.
    pub confirmed: BTreeSet<NodeId>,
}

/// A node's latest report of its clock and audit log.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Report {
    /// The node's clock when it reported.
    pub clock: Time,
    /// Cluster time after the report.
    pub at: Time,
    /// The earlier of the leader's and the node's clock, or cluster time if that was later.
    pub last_seen: Time,
    /// Number of leaves in the node's audit log that this row commits.
    pub audit_size: u64,
    /// RFC 6962 root hash of those leaves.
    pub audit_root: [u8; 32],
    /// Newest state machine version that the node's build supports.
    pub max_version: u32,
    /// Whether the node serves a bundle endpoint.
    pub serves_bundle: bool,
    /// The entry that carried the report.
    pub revision: Revision,
}

/// The position up to which key uses in a node's audit log are counted.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ActivityCursor {
    /// Index of the first uncounted record.
    pub next_record: u64,
    /// Every request that the node served before this time is counted.
    pub through: Time,
}

/// The most recent key use in a namespace. It is stored so that an in-use check need not scan all keys.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct LastUse {
    /// Cluster time of the use.
    pub at: Time,
    /// The key that was used. It may no longer exist.
    pub key: KeyId,
    /// The version that was used.
    pub version: u32,
}

/// The time since which usage data is complete. Some earlier uses were lost with a node's audit log or in a restore.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ActivityCoverage {
    /// Start of complete usage data, in cluster time.
    pub since: Time,
}

/// An unused join token. Used and expired tokens leave no row, so they look the same as unknown ones.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Token {
    /// SHA-256 of the token's secret.
    pub secret_hash: [u8; 32],
    /// What the token admits.
    pub kind: JoinKind,
    /// Cluster time at which the token expires.
    pub expires: Time,
    /// The principal that created the token.
    pub created_by: Principal,
}

/// Marks an operator whose admin role derives from break-glass recovery, and has not been reviewed by a regular admin.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Recovery {
    /// Cluster time at which the operator was marked.
    pub at: Time,
    /// The seal that was presented as proof.
    pub seal_proof: SealProof,
    /// The marked admin that enrolled this operator or made it an admin. `None` if it was recovered directly.
    pub marked_by: Option<OperatorName>,
    /// The entry that set the mark.
    pub revision: Revision,
}

/// The peer unseal setting, with its grants and recent key transfers.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct PeerUnseal {
    /// Whether peer unseal is enabled. It is disabled by default.
    pub enabled: bool,
    /// Unused unseal grants, by voter.
    pub grants: BTreeMap<NodeId, UnsealGrant>,
    /// When each voter last received the root key: the leader's clock, or cluster time if that was later.
    pub last_transfers: BTreeMap<NodeId, Time>,
    /// The entry that last changed this row.
    pub revision: Revision,
}

/// An admin's permission for one voter to receive the root key once. It expires after an hour by either cluster time or
/// the leader's clock.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UnsealGrant {
    /// Cluster time at which the grant expires.
    pub expires: Time,
    /// The leader's clock at the time of the grant, or cluster time if that was later.
    pub granted_at: Time,
    /// The granting admin. The grant is canceled if this admin loses access.
    pub granted_by: Principal,
}

/// Metadata of a role binding.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RoleGrant {
    /// When the role was granted.
    pub at: Time,
    /// The entry that granted the role.
    pub revision: Revision,
}

/// An alternative name for a key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Alias {
    /// The target key, in the same namespace.
    pub key: KeyName,
    /// Cluster time at which the alias was created.
    pub created: Time,
    /// The entry that last changed this row.
    pub revision: Revision,
}

/// Table key of a key version. It uses the key's ID instead of its name, so listing keys never scans versions.
pub(crate) type VersionKey = (KeyId, u32);

/// The stored result of an executed or refused request, which is returned again to retries.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct IdempotencyRecord {
    /// SHA-256 of the method and the canonical request, without its ID.
    pub body_hash: [u8; 32],
    /// The result. It never contains a secret.
    pub outcome: Result<Reply, Refusal>,
    /// The entry that handled the request.
    pub index: u64,
    /// Whether the request revoked access. If so, the response is sent only when no node can serve the earlier state.
    pub fenced: bool,
}

/// The changes that need other admins' approval. Without this row, an admin may do everything that the role allows.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ApprovalRules {
    /// Required number of approvals per kind of change. Kinds that are not listed are denied.
    pub required: BTreeMap<ApprovalKind, u32>,
    /// The entry that last changed this row.
    pub revision: Revision,
}

/// A change that is waiting for approvals.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PendingChange {
    /// The RPC to approve.
    pub action: Action,
    /// The encoded request, without a request ID.
    pub request: Vec<u8>,
    /// Hash of [`types::approvals::change_bytes`], which approvers sign.
    pub change_hash: [u8; 32],
    /// The requester, who is the only principal that may execute the change.
    pub requester: Principal,
    /// Cluster time of the request.
    pub requested_at: Time,
    /// The leader's clock at the time of the request. It keeps running while cluster time is stalled.
    pub leader_time: Time,
    /// The approvers' signatures.
    pub signatures: BTreeMap<OperatorName, Signature>,
}

/// An operator's signed approval of a change.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Signature {
    /// Cluster time of the approval.
    pub at: Time,
    /// DER SubjectPublicKeyInfo.
    pub spki: Vec<u8>,
    /// ECDSA P-256, SHA-256, ASN.1.
    pub signature: Vec<u8>,
}
