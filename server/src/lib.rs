//! The node: every network, disk and clock edge, thin. What it decides, it asks of the pure crates.
//!
//! [`run`] is the whole of it. A node is [empty](node), sealed or open; only an open one has a [`core`](core::Core), in
//! which keys can be reached. Requests come in through `net`, are taken through the typed stages of `request` by the
//! services of `api`, and become either an answer from applied state or one log entry. What the node does by itself is in
//! `duties`.

mod activity;
mod addresses;
mod api;
pub mod audit_store;
mod authority;
pub mod backup;
mod clock;
pub mod config;
mod connected_agents;
mod core;
mod duties;
mod envelope;
mod erasing;
mod federating;
mod fence;
mod filter;
mod folder;
mod formation;
#[cfg(fuzzing)]
#[doc(hidden)]
pub mod fuzzing;
mod health;
mod introduced;
mod issuers;
mod issuing;
mod join;
mod keyring;
mod leading;
mod lease;
mod leaving;
mod ledger;
mod machine;
mod member;
mod membership;
mod metrics;
mod net;
mod node;
mod opening;
mod peer_unseal;
mod pinning;
mod places;
mod presented;
mod recorder;
mod recovery;
mod rekey;
mod release;
mod request;
mod root;
mod round;
mod run;
mod seal;
mod sealed_port;
mod serving;
mod skew;
mod trust;
mod unwrapped;
mod usage;
mod vouched;
mod web;
mod wire;

pub use addresses::set_peer_addresses;
pub use config::Config;
pub use membership::belongs_to_a_cluster;
pub use run::{RunError, run};
pub use seal::{is_share_of, new_shares};
