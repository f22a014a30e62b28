//! Handlers for workload identity: entries, agents, SVIDs, certificate authorities and federation.

pub(crate) mod agent_watch;
pub(crate) mod agents;
pub(crate) mod api_tls;
pub(crate) mod attestors;
pub(crate) mod authorities;
pub(crate) mod entries;
pub(crate) mod entry_batch;
pub(crate) mod external_authorities;
mod federation;
pub(crate) mod revocations;
pub(crate) mod svid;
mod token_review;
pub(crate) mod update_builder;
