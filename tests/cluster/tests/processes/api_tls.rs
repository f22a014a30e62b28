//! The API's certificates, as standard TLS clients and SPIFFE clients see them.

use std::net::TcpStream;
use std::sync::Arc;

use ca::SPIFFE_SERVER_NAME;
use crypto::sign::P256Signer;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore};
use serde_json::Value;
use types::{Millis, NodeId, Time};

use crate::support::{Cluster, Node, Plan, join_token, private, until};

#[tokio::test]
async fn every_ready_node_verifies_with_the_saved_root_and_with_the_bundle() {
    let mut cluster = Cluster::form(Plan::of(1)).await;
    let root = cli(&cluster, &["ca", "root"]);
    let der = CertificateDer::from_pem_slice(root.as_bytes()).expect("a certificate");
    let expires = ca::keys::split_certificates(&der).expect("parses")[0].1;
    assert!(expires > now().after(Millis::from_days(3_600)));
    assert!(!cli(&cluster, &["bundle", "show"]).contains(root.lines().nth(2).expect("a line")));

    for flags in [&["--learner"][..], &[]] {
        let token = join_token(&cluster.client_of(0).await, None).await;
        let index = cluster.join(&token, flags);
        until("the new node to be ready", async || cluster.nodes[index].is_ready()).await;
    }
    for step in ["after joining", "after the taint"] {
        let bundle = cli(&cluster, &["bundle", "show"]);
        for node in &cluster.nodes {
            until("the node to be ready", async || node.is_ready()).await;
            handshake(node, &root, "127.0.0.1").expect(step);
            let svid = handshake(node, &bundle, SPIFFE_SERVER_NAME).expect(step);
            let id = b"spiffe://test.chancery/chancery/server";
            assert!(svid.windows(id.len()).any(|window| window == id));
            handshake(node, &root, SPIFFE_SERVER_NAME).expect_err("the API root signs no SVID");
        }
        if step == "after joining" {
            until("the second voter's CA", async || cli(&cluster, &["ca", "status"]).matches("active").count() == 2)
                .await;
            cli(&cluster, &["ca", "taint", "nodes/1", "--force"]);
            // A linearizable read on each node, so that each has applied the taint.
            for node in &cluster.nodes {
                cli(&cluster, &["--addr", node.api().as_str(), "key", "list"]);
            }
        }
    }
}

#[tokio::test]
async fn the_root_rotates_with_overlap_and_extra_names_are_served() {
    let mut cluster = Cluster::form(Plan::of(1)).await;
    let old = cli(&cluster, &["ca", "root"]);
    until("the node to be ready", async || cluster.nodes[0].is_ready()).await;
    handshake(&cluster.nodes[0], &old, "kms.example.org").expect_err("not one of its names");
    cli(&cluster, &["ca", "root", "set-names", "kms.example.org", "192.0.2.10"]);
    until("the new names", async || handshake(&cluster.nodes[0], &old, "kms.example.org").is_ok()).await;
    handshake(&cluster.nodes[0], &old, "192.0.2.10").expect("an extra address");
    assert!(!cluster.cli(&cluster.root, &["ca", "root", "set-names", "not a name"]).status.success());
    cli(&cluster, &["namespace", "update", "default", "--dns-suffix", "example.org"]);
    let entry = "entry create /ns/default/db --parent agents/- --selector unix:uid:1 --dns-name db.example.org";
    cli(&cluster, &entry.split(' ').collect::<Vec<_>>());
    let in_use = cluster.cli(&cluster.root, &["ca", "root", "set-names", "db.example.org"]);
    assert!(String::from_utf8_lossy(&in_use.stderr).contains("would get no more SVIDs"), "{in_use:?}");

    let prepared: Value = serde_json::from_str(&cli(&cluster, &["ca", "root", "prepare", "-o", "json"])).expect("JSON");
    let field = |index: usize, name: &str| prepared["roots"][index][name].as_str().expect("text").to_owned();
    let (both, new) = (cli(&cluster, &["ca", "root"]), field(1, "certificate"));
    handshake(&cluster.nodes[0], &both, "127.0.0.1").expect("before activation");
    handshake(&cluster.nodes[0], &new, "127.0.0.1").expect_err("a prepared root signs nothing");
    assert!(!cluster.cli(&cluster.root, &["ca", "root", "activate", &field(0, "id")]).status.success());

    // The prepared key must survive a new root key and a restart.
    cli(&cluster, &["seal", "rekey"]);
    cluster.nodes[0].stop();
    cluster.nodes[0].start(&[]);
    until("the node to be ready", async || cluster.nodes[0].is_ready()).await;
    cli(&cluster, &["ca", "root", "activate", &field(1, "id")]);
    until("the node to be ready", async || cluster.nodes[0].is_ready()).await;
    handshake(&cluster.nodes[0], &both, "kms.example.org").expect("after activation");
    handshake(&cluster.nodes[0], &old, "127.0.0.1").expect_err("the previous root signs no more");
    assert_eq!(cli(&cluster, &["ca", "root"]), new);
}

#[tokio::test]
async fn a_supplied_certificate_serves_standard_clients_while_pinned_clients_keep_working() {
    let mut cluster = Cluster::form(Plan::of(1)).await;
    let (company_root, certificate, key) = company_certificate();
    let certificate = private(cluster.scratch().join("cert.pem"), &certificate);
    let key = private(cluster.scratch().join("key.pem"), &key);
    let flags = ["--tls-certificate", certificate.to_str().expect("text"), "--tls-key", key.to_str().expect("text")];
    cluster.nodes[0].stop();
    cluster.nodes[0].start(&flags[..2]);
    assert!(cluster.nodes[0].refuses_to_start().contains("tls.key"));
    cluster.nodes[0].start(&flags);
    until("the node to be ready", async || cluster.nodes[0].is_ready()).await;
    handshake(&cluster.nodes[0], &company_root, "127.0.0.1").expect("the supplied certificate");
    handshake(&cluster.nodes[0], &cli(&cluster, &["bundle", "show"]), SPIFFE_SERVER_NAME).expect("the SVID");
}

/// Runs a command that must succeed, and returns its output.
fn cli(cluster: &Cluster, arguments: &[&str]) -> String {
    let output = cluster.cli(&cluster.root, arguments);
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("text")
}

/// Connects with rustls's standard verifier and the roots in `pem`. Returns the node's certificate.
fn handshake(node: &Node, pem: &str, server_name: &str) -> std::io::Result<Vec<u8>> {
    let mut roots = RootCertStore::empty();
    for root in CertificateDer::pem_slice_iter(pem.as_bytes()) {
        roots.add(root.expect("PEM")).expect("a root");
    }
    let config = ClientConfig::builder_with_provider(crypto::tls::provider())
        .with_safe_default_protocol_versions()
        .expect("supported")
        .with_root_certificates(roots)
        .with_no_client_auth();
    let server_name = ServerName::try_from(server_name.to_owned()).expect("a name");
    let mut connection = ClientConnection::new(Arc::new(config), server_name).expect("a connection");
    connection.complete_io(&mut TcpStream::connect(node.api().as_str())?)?;
    Ok(connection.peer_certificates().expect("a chain")[0].to_vec())
}

/// Returns an unrelated root, a certificate for 127.0.0.1 under it, and that certificate's key, all as PEM.
fn company_certificate() -> (String, String, String) {
    let (root_key, key) = (P256Signer::generate(), P256Signer::generate());
    let serial = || ca::Serial::from_random(crypto::entropy::array());
    let (root, _) = ca::generate_api_root(&root_key, serial(), now()).expect("a root");
    let order = ca::NodeOrder {
        node: NodeId(1),
        key: &ca::RequestedKey::from_csr(&ca::certificate_request(&key).expect("a CSR")).expect("is valid"),
        dns_names: &[],
        addresses: &[[127, 0, 0, 1].into()],
        spiffe_id: None,
        ttl: Millis::from_hours(1),
        serial: serial(),
        now: now(),
    };
    let issued = ca::ApiRootIssuer::new(&root, &root_key).expect("its key").node(&order).expect("issues");
    let key = ca::certificate_pem(key.to_pkcs8().expose()).replace("CERTIFICATE", "PRIVATE KEY");
    (ca::certificate_pem(&root), ca::certificate_pem(issued.certificate.der()), key)
}

fn now() -> Time {
    let since_epoch = std::time::UNIX_EPOCH.elapsed().expect("after 1970");
    Time(u64::try_from(since_epoch.as_millis()).expect("fits"))
}
