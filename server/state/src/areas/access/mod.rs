//! Access control: operators, users, credentials, join tokens, roles, groups, policies and approvals.

pub(crate) mod access_tokens;
pub(crate) mod approvals;
pub(crate) mod aws_sessions;
pub(crate) mod break_glass;
pub(crate) mod credentials;
pub(crate) mod groups;
pub(crate) mod identity_providers;
pub(crate) mod join_tokens;
pub(crate) mod login_roles;
pub(crate) mod mesh;
pub(crate) mod operators;
pub(crate) mod policies;
pub(crate) mod postures;
pub(crate) mod roles;
pub(crate) mod scim;
pub(crate) mod signals;
