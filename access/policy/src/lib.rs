//! Authorization: decides whether a principal may perform an action on a resource. The default is to deny (invariant
//! 10).
//!
//! Policies are written in Cedar (docs/reference/policy.md). [`validate`] checks them before they are stored,
//! [`PolicySet::compile`] parses them, and an [`Authorizer`] decides a [`Request`] by them and by the built-in roles.
//! The crate has no access to state, the network or a clock: the caller authenticates the principal, and looks up its
//! groups and, with [`roles_on`], its roles. No Cedar type appears in the public API.
//!
//! The schema and the built-in roles are in `cedar/`. `source` limits the size and nesting of a policy, `document`
//! parses it, and `validation` checks it against the schema and, with `conditions`, against what requests contain.
//! `policy_set` finds the statements in scope, and `authorizer` evaluates them and caches the decision. `recorded` is
//! the context that audit records keep for replay, and `assumption` decides a request of which a part is unknown.
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

mod assumption;
mod attributes;
mod authorizer;
mod cache;
mod conditions;
mod decision;
mod document;
mod entities;
pub mod hypothetical;
pub mod limits;
pub mod login_link;
mod names;
mod policy_set;
mod recorded;
mod request;
pub mod roles;
mod rule;
mod schema;
mod source;
mod stack;
mod user_names;
mod validation;

pub use assumption::{Assumption, Unknown};
pub use authorizer::Authorizer;
pub use authorizer::review::Candidates;
pub use decision::Decision;
pub use document::{Diagnostic, Document, Statement, statements};
pub use policy_set::PolicySet;
pub use recorded::RecordedContext;
pub use request::{Context, EndUser, HttpRequest, Request, Resource, Settings, VaultRequest};
pub use roles::{role_policy, roles_on};
pub use schema::{canonical_action, schema};
pub use user_names::check_user_names;
pub use validation::{validate, validate_change};
