//! Types shared by several crates: IDs, names, time, SPIFFE IDs, principals, actions, roles, refusals and limits.
//!
//! Values are validated on construction ("parse, don't validate"), so they can be assumed to be well formed. This crate
//! performs no I/O, reads no clock and uses no randomness.
//!
//! [`limits`] has the shared limits, [`rate_limit`] the names and defaults of the configurable ones, and [`refusal`] the
//! error reasons. [`time`] is the only parser of durations.
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

pub mod action;
pub mod approvals;
pub mod authentication;
pub mod budget;
mod cause;
pub mod credential;
pub mod deadline;
pub mod detection;
pub mod front_end;
pub mod host_name;
pub mod id;
pub mod labels;
pub mod limits;
pub mod member;
pub mod mesh_mode;
pub mod name;
mod named_enum;
pub mod path_prefixes;
pub mod posture;
pub mod principal;
mod problem_type;
pub mod profile;
pub mod rate_limit;
pub mod refusal;
mod resource_kind;
pub mod revision;
pub mod role;
pub mod shell;
pub mod signals;
pub mod spiffe_id;
mod string_conversions;
pub mod time;
pub mod user;
pub mod wildcard;

pub use action::Action;
pub use authentication::{Authentication, CredentialKind};
pub use budget::Budget;
pub use cause::Cause;
pub use deadline::{EarlierDeadline, LaterDeadline, Moment, RunningTime};
pub use front_end::FrontEnd;
pub use id::{
    AcmeAccountId, AcmeKeyId, AcmeOrderId, ClusterId, KeyId, NodeId, RequestId, RootId, SpkiHash, SubjectHash, TokenId,
};
pub use labels::Labels;
pub use member::Member;
pub use mesh_mode::MeshMode;
pub use name::{
    AgentName, AliasName, AttestorName, CertificateIssuerName, CertificateProfileName, CheckName, EntryName,
    ExceptionName, GroupName, HoldName, IdentityProviderName, IndicatorListName, KeyName, LoginRoleName, NameError,
    NamespaceName, OperatorName, PolicyName, RuleName, WindowName,
};
pub use path_prefixes::PathPrefixes;
pub use posture::{Posture, PostureReport, RiskLevel};
pub use principal::Principal;
pub use problem_type::ProblemType;
pub use profile::Profile;
pub use rate_limit::{Limit, LimitValues};
pub use refusal::{Reason, Refusal};
pub use resource_kind::ResourceKind;
pub use revision::{Generation, Preconditions, Revision, Sequence};
pub use role::{Binding, Role, Scope};
pub use signals::Signals;
pub use spiffe_id::{SpiffeId, SpiffeIdError, TrustDomain};
pub use time::{Millis, ParseDurationError, Time};
pub use user::UserId;
