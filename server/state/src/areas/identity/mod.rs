//! Workload identity: registration entries, agents, authorities and trust.

pub(crate) mod affected_agents;
pub(crate) mod agents;
pub(crate) mod api_tls;
pub(crate) mod attestors;
pub(crate) mod authorities;
pub(crate) mod authority_rotation;
pub(crate) mod deliveries;
pub(crate) mod entries;
pub(crate) mod external_authorities;
pub(crate) mod federation;
pub(crate) mod reserved_names;
pub(crate) mod revocations;
pub(crate) mod shared_agents;
pub(crate) mod svid_root;
