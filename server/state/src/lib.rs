//! The replicated state machine: the state that every node holds, and the single function that changes it.
//!
//! Start with [`State::apply`] in `engine/apply.rs`. The state lives only in memory; the `raft` and `kernel` crates
//! make it durable with the log and snapshots. This crate does not read clocks, generate randomness, perform I/O,
//! authorize requests or see plaintext secrets: key material arrives wrapped and join tokens arrive hashed. The
//! encodings are specified in `docs/spec/state.md`.
//!
//! # Layers
//!
//! Each module imports only those above it.
//!
//! | Module | Contents |
//! |---|---|
//! | `model` | Commands and rows; one file per subject, such as aliases |
//! | `store` | The tables (`schema.rs`), indexes, the stored encoding ([`codec`]), the state hash and snapshots |
//! | `queries` | The queries that almost every area needs: the cluster, its time, nodes and namespaces |
//! | `areas` | Each area's command classification, handlers and other queries |
//! | `engine` | The steps that every entry goes through: idempotency, version, preconditions, approvals and audit |
//!
//! # Areas
//!
//! Each area imports only those above it. `checks.rs` has the validation and quota checks that they share.
//!
//! | Area | Contents |
//! |---|---|
//! | `protection` | The protected index, sites and the position of the backup log |
//! | `audit_logs` | The pruned, archived and delivered ranges of each audit log |
//! | `seal` | Root key rotation, peer unseal and the allowed seal types |
//! | `access` | Operators, join tokens, roles, groups, policies, approvals, logins, provisioned users and signals |
//! | `identity` | Registration entries, agents, attestors, authorities, SVID revocations and federation |
//! | `keys` | Keys, versions, aliases, usage, destruction and erasure |
//! | `data_subjects` | The keys of data subjects, and legal holds |
//! | `pki` | Certificate issuers, profiles and the inventory |
//! | `acme` | ACME keys, accounts and orders |
//! | `security` | Detection rules, findings, responses and compliance |
//! | `creators` | Who created each thing that gives access, and what a revoked operator leaves behind |
//! | `namespaces` | Creating, changing and destroying namespaces |
//! | `compromise` | Replacing the cluster's secrets after a node was compromised |
//! | `backup` | Restoring and copying, and the generations that restores start |
//! | `cluster` | Initialization, nodes, time, the version, leases and limits |
//!
//! # Making a change
//!
//! Read `docs/spec/compatibility.md` first. The compiler asks for each step after the first.
//!
//! - **A command:** add the variant to its file in `model`. Then add an arm to `describe`, an arm to `apply` and the
//!   handler to its file in `areas`.
//! - **A table:** add one line to `store/schema.rs`. If it has an index, write to it in `store/write.rs`. Store its
//!   deadlines as the types of [`types::deadline`].
//! - **A new enum of commands:** add one line each to `model/command.rs` and `areas/mod.rs`.
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

mod areas;
mod engine;
pub mod limits;
mod model;
mod queries;
mod store;

pub use areas::access::aws_sessions::AwsSession;
pub use areas::access::credentials::CredentialError;
pub use areas::access::mesh::{MeshFeed, MeshSnapshot};
pub use areas::acme::orders::AcmeValidation;
pub use areas::backup::access::PendingReview;
pub use areas::compromise::exposure::ManualRotation;
pub use areas::creators::{RemainingAccess, RemainingItem};
pub use areas::expiries::{Expiry, ExpiryKind};
pub use areas::identity::affected_agents::AffectedAgents;
pub use areas::identity::deliveries::{DeliveryDiff, DeliverySnapshot};
pub use areas::keys::activity::IdlePeriod;
pub use areas::keys::destruction::DestructionDue;
pub use areas::keys::erasure::{ErasureReceipt, ErasureStatus};
pub use areas::keys::rotation::{RotationDue, RotationForecast};
pub use areas::protection::Copies;
pub use areas::security::simulator::{ResponseSimulator, SimulatedCluster};
pub use engine::divergence::{Comparison, HashMonitor};
pub use engine::plan_check::PlanCheck;
pub use engine::versions::{SupportedVersions, UnsupportedVersion};
pub use model::{
    AccessTokenCommand, AccessTokenKind, AgentCommand, AliasCommand, ApiTlsCommand, ApprovalCommand, AttestorCommand,
    AuditCommand, AuditLeaf, AuthorityCommand, AuthorityStep, ClusterCommand, Command, Effect, Entry, EntryBatch,
    EntryBody, EntryCommand, FederationCommand, GroupCommand, IdempotencyKey, IdentityProviderCommand, JoinKind,
    JoinTokenCommand, KeyCommand, KeyTransfer, NamespaceCommand, NamespaceSettings, NewCluster, NewGeneration,
    NodeChange, NodeCommand, NodeInfo, NodeReport, OperatorCommand, Outcome, PeerUnsealCommand, PolicyCommand,
    PostureCommand, Proposal, PruneCause, ROOT_EPOCH_FIRST, Reply, RequestOrigin, RevocationAction, RevocationCommand,
    RoleCommand, RootKeyCommand, ScimCommand, SealKind, SealProof, SignalCommand, StateHash, TokenGrant, TokenOrigin,
    Uptime, UsageCommand, VERSION_NEWEST, VERSION_OLDEST, Validation,
};
pub use model::{AcmeChange, AcmeCommand, AcmeFailure};
pub use model::{Ancestry, GenerationMarker, LogPosition, WriterId};
pub use model::{ApprovalStep, PlannedCommand, RequesterKind};
pub use model::{BudgetLease, LostRange};
pub use model::{CertificateCommand, CertificateIssuerCommand, CertificateProfileCommand, SignedCertificate};
pub use model::{ClusterLimits, ComplianceCommand, DetectionCommand, FindingCommand, FindingId, ResponseCommand};
pub use model::{CompromiseCommand, KeyReplacement, NewCopy, ReplacedKey};
pub use model::{Durability, MaterialId, Placement, ProtectionCommand, StoredSegment};
pub use model::{ExternalAuthoritiesCommand, ExternalSource, HoldCommand, MountCommand, SubjectCommand};
pub use model::{
    LoginLink, LoginRoleCommand, ScimAttribute, ScimGroupChange, ScimUserChange, SecurityEvent, SignalChange,
};
pub use queries::page::{Page, page};
pub use store::snapshot::{SnapshotError, read_snapshot, write_snapshot};
pub use store::{State, codec};

/// The rows of the state's tables. They have their own module because many share a name with an API message.
pub mod rows {
    pub use crate::model::{AccessItem, Creators, Mount, MountKind, MountSettings};
    pub use crate::model::{
        AccessToken, ActivityCoverage, ActivityCursor, Admission, Agent, Alias, ApiRoot, ApiTls, ApprovalRules,
        Attestor, AuditLog, AuditSink, CloseCause, ClosedLog, Cluster, Destruction, ErasureReport, Federation,
        GenerationHistory, Group, IdempotencyRecord, IdentityProvider, LastUse, Namespace, NamespaceLifecycle,
        NamespaceSettings, Node, Operator, PeerUnseal, PendingChange, PolicyDocument, PolicySet, Progress, Quarantine,
        QuarantineReason, Recovery, RemovedNode, Report, RoleGrant, RootKeys, ScimGroup, ScimUser, Settings, Signals,
        Signature, StagedRoot, SvidRevocation, Token, UnsealGrant, Version,
    };
    pub use crate::model::{
        AcmeAccount, AcmeAccountStatus, AcmeAuthorization, AcmeChallenge, AcmeChallengeState, AcmeKey, AcmeKeySettings,
        AcmeOrder, AcmeStatus,
    };
    pub use crate::model::{Authored, Finding, Resolution, Response, ResponseState, SecuritySettings, SourceReport};
    pub use crate::model::{AuthorityCertificate, SvidRoot};
    pub use crate::model::{BudgetAccount, BudgetPeriod, BudgetSource};
    pub use crate::model::{
        Certificate, CertificateIssuer, CertificateIssuerKey, CertificateIssuerSettings, CertificateIssuerState,
        CertificateIssuerVersion, CertificateProfile, CertificateRevocation, ImportedCrl,
    };
    pub use crate::model::{CheckStatus, ComplianceException};
    pub use crate::model::{CompromiseRecovery, CompromiseStep, PreviousClusterKey};
    pub use crate::model::{Cut, LogHistory, Protection, SegmentHead};
    pub use crate::model::{ExternalAuthorities, ExternalSync, Hold, Subject, SubjectState};
    pub use crate::model::{LoginJwts, LoginMethod, LoginRole, LoginRoleSettings, Renewal};
}
