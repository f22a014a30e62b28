//! Tests of third-party clients, proxies and verifiers.

mod dev_cluster;
mod in_process;
mod proxies;
