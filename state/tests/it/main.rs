//! Integration tests of the state machine's public API, built as one binary.

mod activity;
mod aliases;
mod approvals;
mod attestors;
mod audit_logs;
mod common;
mod destroy;
mod divergence;
mod entries;
mod joining;
mod journal;
mod machine;
mod membership;
mod peer_unseal;
mod policies;
mod recovery;
mod restore;
mod roles;
mod root_keys;
mod scheduled_destruction;
mod snapshot;
mod stored_types;
mod tenants;
mod time;
mod trust;
mod usage;
