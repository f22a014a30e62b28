//! Command handlers, one module per kind of command. A handler does all its checks before it writes. It may assume that
//! the entry is not a retry, that the actor may propose it, and that its preconditions hold.

pub(crate) mod activity;
pub(crate) mod agents;
pub(crate) mod aliases;
pub(crate) mod api_tls;
pub(crate) mod approvals;
pub(crate) mod attestors;
pub(crate) mod authorities;
pub(crate) mod bootstrap;
mod break_glass;
mod checks;
pub(crate) mod destroy;
pub(crate) mod destroy_namespace;
pub(crate) mod entries;
pub(crate) mod federation;
pub(crate) mod keys;
pub(crate) mod membership;
pub(crate) mod namespaces;
pub(crate) mod nodes;
pub(crate) mod operator_status;
pub(crate) mod operators;
pub(crate) mod peer_unseal;
pub(crate) mod restore;
pub(crate) mod revocations;
pub(crate) mod roles;
pub(crate) mod root_keys;
pub(crate) mod settings;
pub(crate) mod tokens;
pub(crate) mod usage;
