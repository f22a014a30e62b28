//! Access control: operators, credentials, roles and approvals.

pub(crate) mod approvals;
pub(crate) mod break_glass;
pub(crate) mod credentials;
pub(crate) mod operators;
pub(crate) mod roles;
