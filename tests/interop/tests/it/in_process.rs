//! Tests third-party clients against our agent, over a real Unix socket and with an in-process CA.
#![allow(clippy::expect_used, reason = "tests fail by panicking")]

use agent_tests::{Cluster, RunningAgent, own_uid};
use interop::{openssl, workload};

/// Name of the entry that matches every process of the current user.
const ENTRY_NAME: &str = "api";

fn cluster_with_entry() -> Cluster {
    let cluster = Cluster::new();
    cluster.register(ENTRY_NAME, &[own_uid()], 1, "");
    cluster
}

fn rotate(cluster: &Cluster) {
    cluster.new_authority();
    cluster.register_with(ENTRY_NAME, &[own_uid()], 1, "", &["api.test.example"]);
}

#[tokio::test]
async fn rust_spiffe_receives_svid_and_rotation() {
    let cluster = cluster_with_entry();
    let agent = RunningAgent::start(cluster.clone()).await;
    let id = cluster.id(ENTRY_NAME).to_string();
    workload::rust_spiffe(&agent.endpoint(), &id, async || rotate(&cluster)).await;
}

#[tokio::test]
#[ignore = "needs python3 with the spiffe package"]
async fn py_spiffe_receives_svid_and_rotation() {
    let cluster = cluster_with_entry();
    let agent = RunningAgent::start(cluster.clone()).await;
    let id = cluster.id(ENTRY_NAME).to_string();
    workload::py_spiffe(&agent.endpoint(), &id, async || rotate(&cluster)).await;
}

#[tokio::test]
async fn rust_spiffe_accepts_jwt_svids() {
    let cluster = cluster_with_entry();
    let agent = RunningAgent::start(cluster.clone()).await;
    let id = cluster.id(ENTRY_NAME).to_string();
    workload::rust_spiffe_token(&agent.endpoint(), &id).await;
}

#[tokio::test]
#[ignore = "needs python3 with the spiffe package"]
async fn py_spiffe_accepts_jwt_svids() {
    let cluster = cluster_with_entry();
    let agent = RunningAgent::start(cluster.clone()).await;
    let id = cluster.id(ENTRY_NAME).to_string();
    workload::py_spiffe_token(&agent.endpoint(), &id).await;
}

#[tokio::test]
#[ignore = "needs openssl"]
async fn openssl_verifies_chain_and_completes_mutual_tls() {
    let agent = RunningAgent::start(cluster_with_entry()).await;
    let source = workload::source(&agent.endpoint()).await;
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    openssl::write_files(&source, dir.path());
    let path = dir.path().to_owned();
    tokio::task::spawn_blocking(move || {
        openssl::verify(&path);
        openssl::mutual_tls(&path);
    })
    .await
    .expect("spawn_blocking should succeed");
}

#[test]
#[ignore = "needs openssl, and python3 with pkilint"]
fn third_party_verifiers_accept_company_certificates_and_crls() {
    interop::pki::check_certificates_and_crls();
}
