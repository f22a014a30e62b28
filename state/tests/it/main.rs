//! The state machine from outside, in one binary.

mod activity;
mod aliases;
mod approvals;
mod attestors;
mod beliefs;
mod common;
mod destroy;
mod ends;
mod entries;
mod joining;
mod ledger;
mod machine;
mod members;
mod peer_unseal;
mod recovery;
mod restore;
mod root_keys;
mod snapshot;
mod tenants;
mod time;
mod usage;
