//! Tests third-party clients against `chancery dev`, which runs a node and an agent.
#![allow(clippy::expect_used, clippy::print_stderr, reason = "tests fail by panicking and print their progress")]

use std::process::Command;

use interop::dev::DevCluster;
use interop::{
    aliases, byok, examples, exec, federation, key_lifecycle, openssl, quarantine, verifiers, workload, workspace_root,
};

/// All checks share one cluster, because starting it takes longer than running them.
#[tokio::test]
#[ignore = "needs CHANCERY_BIN, openssl and the packages of requirements.txt"]
async fn third_party_clients_work_with_real_cluster() {
    let dev = DevCluster::start().await;
    let id = dev.register_own_uid("/ns/default/interop");
    // Both clients watch at the same time, because the agent renews the SVID only after half of its lifetime.
    let endpoint = dev.endpoint();
    workload::rust_spiffe(&endpoint, &id, async || workload::py_spiffe(&endpoint, &id, async || ()).await).await;
    let files = tempfile::tempdir().expect("failed to create temp dir");
    dev.fetch_files(files.path());
    verifiers::check_jwt_relying_party(&dev, files.path(), &id);
    verifiers::lint_certificates(&dev, files.path());
    exec::check_renewal_retries(&dev);
    quarantine::check_quarantine_and_revocation(&dev).await;
    aliases::check_alias_commands(&dev, files.path());
    key_lifecycle::check_key_lifecycle(&dev);
    examples::run_all(&dev, files.path(), &id).await;
    // The SVID that was fetched earlier is short-lived, and may have expired on a slow machine.
    dev.fetch_files(files.path());
    openssl::verify(files.path());
    openssl::mutual_tls(files.path());
    openssl::check_key_operations(&dev, files.path());
    byok::check_rfc_5649_vectors();
    byok::check_import_and_export(&dev, files.path());
    grpcio_encrypts_and_decrypts(&dev, files.path());
    federation::check_trust_until_deleted(&dev).await;
}

/// Unlike our own clients, grpcio requires the node's certificate to chain to the API root and to match the address.
fn grpcio_encrypts_and_decrypts(dev: &DevCluster, files: &std::path::Path) {
    // Operators are identified by their enrolled key, so any self-signed certificate for that key works.
    let certificate = Command::new("openssl")
        .args(["req", "-x509", "-new", "-subj", "/CN=root", "-days", "1", "-out", "operator.pem", "-key"])
        .arg(dev.admin_key())
        .current_dir(files)
        .output()
        .expect("failed to run openssl");
    assert!(certificate.status.success(), "{}", String::from_utf8_lossy(&certificate.stderr));
    dev.admin(&["key", "create", "interop"]);
    std::fs::write(files.join("api-root.pem"), dev.admin(&["ca", "root"])).expect("writes");
    let output = Command::new("python3")
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/encrypt_file.py"))
        .arg(workspace_root().join("proto"))
        .args([dev.address(), "api-root.pem", "operator.pem"])
        .arg(dev.admin_key())
        .arg("namespaces/default/keys/interop")
        .arg(workspace_root().join("README.md"))
        .current_dir(files)
        .output()
        .expect("failed to run python");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    eprintln!("grpcio: {}", String::from_utf8_lossy(&output.stdout));
}
