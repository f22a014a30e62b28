//! Integration tests on clusters of real processes. Each node runs the real binary with its own data directory, ports
//! and log. The tests form clusters through the public API, and kill, stop, corrupt and restart nodes from the outside.
//!
//! All tests are in one binary, so that the client is linked only once. They use no test hooks, and assert only what is
//! observable through the API, the CLI or the files on disk.
#![allow(clippy::expect_used, clippy::panic, clippy::indexing_slicing, reason = "tests fail by panicking")]

mod admin_restrictions;
mod agent_process;
mod api_tls;
mod apply;
mod audit_export;
mod audit_log;
mod backup_restore;
mod baseline;
mod bearer_cli;
mod continuous_backup;
mod crash_under_load;
mod disaster_recovery;
mod error_messages;
mod file_rewrap;
mod full_backup;
mod health_status;
mod host_environment;
mod identity_commands;
mod interrupted_init;
mod json_output;
mod key_import;
mod key_lifecycle;
mod leader_failover;
mod membership;
mod memory_protection;
mod named_contexts;
mod node_join;
mod operations;
mod pkcs11_seal;
mod policy_commands;
mod random_operations;
mod restart_and_unseal;
mod rolling_maintenance;
mod secret_leaks;
mod ssh_agent;
mod support;
mod third_party;
mod usage_limits;
mod vault_keys;
