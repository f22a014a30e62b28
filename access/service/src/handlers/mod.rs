//! Handlers for access control: namespaces, operators, roles, groups, policies, identity providers, tokens and
//! approvals.

pub(crate) mod approvals;
mod evaluation;
pub(crate) mod groups;
pub(crate) mod identity_providers;
mod login_links;
mod login_roles;
mod mesh;
pub(crate) mod namespaces;
pub(crate) mod operators;
pub(crate) mod policies;
mod policy_queue;
mod review;
pub(crate) mod roles;
pub(crate) mod scim;
pub(crate) mod signals;
pub(crate) mod tokens;
