//! Tests the API's server certificates with standard TLS clients and SPIFFE clients.

use std::net::TcpStream;
use std::sync::Arc;

use ca::SPIFFE_SERVER_NAME;
use crypto::sign::P256Signer;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore};
use serde_json::Value;
use types::{Millis, NodeId};

use crate::support::{Cluster, ClusterSpec, Node, create_join_token, now, run_ok, wait_until, write_private_file};

#[tokio::test]
async fn ready_nodes_verify_against_api_root_and_bundle() {
    let mut cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let root = run_ok(&cluster, &["ca", "root"]);
    let der = CertificateDer::from_pem_slice(root.as_bytes()).expect("root should be a PEM certificate");
    let expires = ca::keys::split_certificates(&der).expect("parses")[0].1;
    assert!(expires > now().after(Millis::from_days(3_600)));
    assert!(
        !run_ok(&cluster, &["ca", "bundle", "show"])
            .contains(root.lines().nth(2).expect("PEM should have at least three lines"))
    );

    for flags in [&["--learner"][..], &[]] {
        let token = create_join_token(&cluster.node_client(0).await, None).await;
        let index = cluster.join(&token, flags);
        wait_until("the new node to be ready", async || cluster.nodes[index].is_ready()).await;
    }
    for step in ["after joining", "after the taint"] {
        wait_until("the nodes to be ready", async || cluster.nodes.iter().all(|node| node.is_ready())).await;
        let bundle = run_ok(&cluster, &["ca", "bundle", "show"]);
        for node in &cluster.nodes {
            handshake(node, &root, "127.0.0.1").expect(step);
            let svid = handshake(node, &bundle, SPIFFE_SERVER_NAME).expect(step);
            let id = b"spiffe://test.chancery/chancery/server";
            assert!(svid.windows(id.len()).any(|window| window == id));
            handshake(node, &root, SPIFFE_SERVER_NAME).expect_err("SVID should not chain to the API root");
        }
        if step == "after joining" {
            wait_until("the second voter's CA", async || {
                run_ok(&cluster, &["ca", "status", "-o", "json"]).matches("AUTHORITY_STATE_ACTIVE").count() == 2
            })
            .await;
            run_ok(&cluster, &["ca", "taint", "nodes/1", "--force"]);
            // Do a linearizable read on each node, so that each has applied the `ca taint` command.
            for node in &cluster.nodes {
                run_ok(&cluster, &["--addr", node.api_address().as_str(), "key", "list"]);
            }
        }
    }
}

#[tokio::test]
async fn api_root_supports_rotation_and_extra_names() {
    let mut cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let old_root = run_ok(&cluster, &["ca", "root"]);
    wait_until("the node to be ready", async || cluster.nodes[0].is_ready()).await;
    handshake(&cluster.nodes[0], &old_root, "kms.example.org").expect_err("certificate should not cover this name yet");
    run_ok(&cluster, &["ca", "root", "set-names", "kms.example.org", "192.0.2.10"]);
    wait_until("the new names", async || handshake(&cluster.nodes[0], &old_root, "kms.example.org").is_ok()).await;
    handshake(&cluster.nodes[0], &old_root, "192.0.2.10").expect("certificate should cover the extra address");
    assert!(!cluster.cli(&cluster.root, &["ca", "root", "set-names", "not a name"]).status.success());
    run_ok(&cluster, &["namespace", "update", "default", "--dns-suffix", "example.org"]);
    let entry = "entry create /ns/default/db --parent agents/- --selector unix:uid:1 --dns db.example.org";
    run_ok(&cluster, &entry.split(' ').collect::<Vec<_>>());
    let in_use = cluster.cli(&cluster.root, &["ca", "root", "set-names", "db.example.org"]);
    assert!(String::from_utf8_lossy(&in_use.stderr).contains("would get no more SVIDs"), "{in_use:?}");

    let prepared: Value =
        serde_json::from_str(&run_ok(&cluster, &["ca", "root", "prepare", "-o", "json"])).expect("JSON");
    let field = |index: usize, name: &str| prepared["roots"][index][name].as_str().expect("text").to_owned();
    let both_roots = run_ok(&cluster, &["ca", "root"]);
    let new_root = field(1, "certificate");
    handshake(&cluster.nodes[0], &both_roots, "127.0.0.1").expect("before activation");
    handshake(&cluster.nodes[0], &new_root, "127.0.0.1").expect_err("prepared root should not sign before activation");
    assert!(!cluster.cli(&cluster.root, &["ca", "root", "activate", &field(0, "id")]).status.success());

    // The key of the prepared API root must survive a rotation of the seal's root key and a restart.
    run_ok(&cluster, &["seal", "rotate-root-key"]);
    cluster.nodes[0].stop();
    cluster.nodes[0].start(&[]);
    wait_until("the node to be ready", async || cluster.nodes[0].is_ready()).await;
    run_ok(&cluster, &["ca", "root", "activate", &field(1, "id")]);
    wait_until("the node to be ready", async || cluster.nodes[0].is_ready()).await;
    handshake(&cluster.nodes[0], &both_roots, "kms.example.org").expect("after activation");
    handshake(&cluster.nodes[0], &old_root, "127.0.0.1").expect_err("previous root should no longer sign");
    assert_eq!(run_ok(&cluster, &["ca", "root"]), new_root);
}

#[tokio::test]
async fn supplied_certificate_does_not_break_pinned_clients() {
    let mut cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let (company_root, certificate, key) = company_certificate();
    let certificate = write_private_file(cluster.scratch_dir().join("cert.pem"), &certificate);
    let key = write_private_file(cluster.scratch_dir().join("key.pem"), &key);
    let flags = ["--tls-certificate", certificate.to_str().expect("text"), "--tls-key", key.to_str().expect("text")];
    cluster.nodes[0].stop();
    cluster.nodes[0].start(&flags[..2]);
    assert!(cluster.nodes[0].expect_startup_error().contains("tls.key"));
    cluster.nodes[0].start(&flags);
    wait_until("the node to be ready", async || cluster.nodes[0].is_ready()).await;
    handshake(&cluster.nodes[0], &company_root, "127.0.0.1").expect("supplied certificate should verify");
    handshake(&cluster.nodes[0], &run_ok(&cluster, &["ca", "bundle", "show"]), SPIFFE_SERVER_NAME)
        .expect("SVID should verify");
}

/// Connects with rustls's standard verifier and the roots in `pem`. Returns the node's certificate.
fn handshake(node: &Node, pem: &str, server_name: &str) -> std::io::Result<Vec<u8>> {
    let mut roots = RootCertStore::empty();
    for root in CertificateDer::pem_slice_iter(pem.as_bytes()) {
        roots.add(root.expect("PEM")).expect("root should be valid");
    }
    let config = ClientConfig::builder_with_provider(crypto::tls::provider())
        .with_safe_default_protocol_versions()
        .expect("supported")
        .with_root_certificates(roots)
        .with_no_client_auth();
    let server_name = ServerName::try_from(server_name.to_owned()).expect("server name should be valid");
    let mut connection = ClientConnection::new(Arc::new(config), server_name).expect("should create a TLS connection");
    connection.complete_io(&mut TcpStream::connect(node.api_address().as_str())?)?;
    Ok(connection.peer_certificates().expect("server should present a chain")[0].to_vec())
}

/// Returns an unrelated root certificate, a certificate for 127.0.0.1 issued by it, and that certificate's key, all as
/// PEM.
fn company_certificate() -> (String, String, String) {
    let root_key = P256Signer::generate();
    let key = P256Signer::generate();
    let serial = || ca::Serial::from_random(crypto::entropy::array());
    let root = ca::generate_api_root(&root_key, serial()).expect("should generate a root");
    let signing_request = ca::NodeSigningRequest {
        node: NodeId(1),
        key: &ca::RequestedKey::from_csr(&ca::certificate_request(&key).expect("should create a CSR"))
            .expect("CSR should be valid"),
        dns_names: &[],
        addresses: &[[127, 0, 0, 1].into()],
        spiffe_id: None,
        ttl: Millis::from_hours(1),
        serial: serial(),
        now: now(),
    };
    let issued = ca::ApiRootIssuer::new(&root, &root_key)
        .expect("key should match the root")
        .issue_node(&signing_request)
        .expect("issues");
    let key = ca::certificate_pem(key.to_pkcs8().expose()).replace("CERTIFICATE", "PRIVATE KEY");
    (ca::certificate_pem(&root), ca::certificate_pem(issued.certificate.der()), key)
}
