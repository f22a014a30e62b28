//! The replicated state machine: the state that every node holds, and the single function that changes it.
//!
//! Start with [`State::apply`] in `engine/apply.rs`. The state lives only in memory; the `raft` and `server` crates
//! make it durable with the log and snapshots. This crate does not read clocks, generate randomness, perform I/O,
//! authorize requests or see plaintext secrets: key material arrives wrapped and join tokens arrive hashed. The
//! encodings are specified in `docs/spec/state.md`.
//!
//! Each module imports only those above it:
//!
//! - `model`: commands and rows, one file per area, such as keys or nodes;
//! - `store`: tables, indexes, the state hash, snapshots and the consistency check;
//! - `subjects`: each area's command classification, handlers and queries;
//! - `engine`: the steps that every entry goes through, such as idempotency, preconditions and audit.
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

mod engine;
mod model;
mod store;
mod subjects;

pub use engine::divergence::{Comparison, HashMonitor};
pub use model::{
    AccessTokenCommand, AccessTokenKind, AgentCommand, AliasCommand, ApiTlsCommand, ApprovalCommand, AttestorCommand,
    AuditCommand, AuditLeaf, AuthorityCommand, AuthorityStep, ClusterCommand, Command, Effect, Entry, EntryBatch,
    EntryBody, EntryCommand, FederationCommand, GroupCommand, IdempotencyKey, IssuerCommand, JoinKind,
    JoinTokenCommand, KeyCommand, KeyTransfer, NamespaceCommand, NamespaceSettings, NewCluster, NewGeneration,
    NodeChange, NodeCommand, NodeInfo, NodeReport, OperatorCommand, Outcome, PeerUnsealCommand, PolicyCommand,
    PostureCommand, Proposal, PruneCause, ROOT_EPOCH_FIRST, Reply, RequestOrigin, RevocationAction, RevocationCommand,
    RoleCommand, RootKeyCommand, ScimCommand, SealKind, SealProof, SignalCommand, StateHash, TokenGrant, TokenOrigin,
    UsageCommand, VERSION_FIRST, VERSION_NEWEST,
};
pub use model::{AcmeChange, AcmeCommand, AcmeFailure};
pub use model::{CertificateCommand, CertificateIssuerCommand, CertificateProfileCommand, SignedCertificate};
pub use model::{ClusterLimits, ComplianceCommand, DetectionCommand, FindingCommand, FindingId, ResponseCommand};
pub use model::{CompromiseCommand, KeyReplacement, ReplacedKey};
pub use model::{HoldCommand, SubjectCommand};
pub use model::{LoginLink, ScimAttribute, ScimGroupChange, ScimUserChange, SecurityEvent, SignalChange};
pub use store::snapshot::{SnapshotError, read_snapshot, write_snapshot};
pub use store::{State, codec};
pub use subjects::access::credentials::CredentialError;
pub use subjects::access::mesh::MeshFeed;
pub use subjects::acme::orders::AcmeValidation;
pub use subjects::backup::access::PendingReview;
pub use subjects::backup::journal::PendingJournalRecord;
pub use subjects::backup::reconcile::ReconciledBackup;
pub use subjects::compromise::exposure::ManualRotation;
pub use subjects::identity::affected_agents::AffectedAgents;
pub use subjects::identity::deliveries::{DeliveryDiff, DeliverySnapshot};
pub use subjects::keys::activity::IdlePeriod;
pub use subjects::keys::destruction::DestructionDue;
pub use subjects::keys::erasure::{ErasureReceipt, ErasureStatus};
pub use subjects::keys::rotation::{RotationDue, RotationForecast};
pub use subjects::page::Page;

/// The rows of the state's tables. They have their own module because many share a name with an API message.
pub mod rows {
    pub use crate::model::{
        AccessToken, ActivityCoverage, ActivityCursor, Admission, Agent, Alias, ApiRoot, ApiTls, ApprovalRules,
        Attestor, AuditLog, AuditSink, ClockJump, CloseCause, ClosedLog, Cluster, Destruction, ErasureReport,
        Federation, GenerationHistory, Group, IdempotencyRecord, Issuer, JournalRow, LastUse, Namespace,
        NamespaceLifecycle, NamespaceSettings, Node, Operator, PeerUnseal, PendingChange, PendingClockJump,
        PolicyDocument, PolicySet, Progress, Quarantine, QuarantineReason, Recovery, RemovedNode, Report, RevokedItem,
        RoleGrant, RootKeys, ScimGroup, ScimUser, Settings, Signals, Signature, StagedRoot, SvidRevocation, Token,
        UnsealGrant, Version,
    };
    pub use crate::model::{
        AcmeAccount, AcmeAccountStatus, AcmeAuthorization, AcmeChallenge, AcmeChallengeState, AcmeKey, AcmeKeySettings,
        AcmeOrder, AcmeStatus,
    };
    pub use crate::model::{Authored, Finding, Resolution, Response, ResponseState, SecuritySettings, SourceReport};
    pub use crate::model::{
        Certificate, CertificateIssuer, CertificateIssuerKey, CertificateIssuerSettings, CertificateIssuerState,
        CertificateIssuerVersion, CertificateProfile, CertificateRevocation,
    };
    pub use crate::model::{CheckStatus, ComplianceException};
    pub use crate::model::{CompromiseRecovery, CompromiseStep, PreviousClusterKey};
    pub use crate::model::{Hold, Subject, SubjectState};
}
