//! Tests the PKCS#11 seal with SoftHSM 2. Nodes auto-unseal when the HSM is available. Otherwise they stay sealed and
//! log the reason.

use std::path::Path;

use chancery_client::{Client, api::request_id};
use proto::ca::v1 as ca;
use proto::cluster::v1 as wire;
use proto::kms::v1 as kms;
use proto::rpc::RpcChannel as _;
use tonic::transport::Channel;
use transport::tls::unix_channel;

use crate::support::softhsm::SoftHsm;
use crate::support::{Cluster, ClusterSpec, create_key, wait_until};

const PIN: &str = "4711 0815";
const PASSPHRASE: &str = "a passphrase beside the token";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs SoftHSM 2"]
async fn hsm_auto_unseals_and_failures_leave_node_sealed() {
    let dir = tempfile::tempdir().expect("should create a temporary directory");
    let hsm: &'static SoftHsm = Box::leak(Box::new(SoftHsm::new(dir.path(), PIN)));
    let mut cluster = Cluster::start(ClusterSpec { hsm: Some(hsm), ..ClusterSpec::with_nodes(2) }).await;
    let client = cluster.client().await;
    let name = create_key(&client, "orders").await;
    let encrypt = kms::EncryptRequest { name, plaintext: b"an order".to_vec(), ..Default::default() };
    let ciphertext = client.crypto().encrypt(encrypt).await.expect("encrypts").ciphertext;

    // An issuer's key shares the module with the seal. Its root is signed in the HSM, and verified.
    let issuer = ca::CertificateIssuer {
        name: "certificateIssuers/corp".to_owned(),
        subject: "CN=Corp".to_owned(),
        hsm_key: "chancery-corp".to_owned(),
        ..Default::default()
    };
    let create = ca::CreateCertificateIssuerRequest { issuer: Some(issuer), self_signed: true, ..Default::default() };
    let issuer = client.pki().create_issuer(create).await.expect("should generate the key in the HSM");
    assert_eq!((issuer.active_version, issuer.hsm_key.as_str()), (1, "chancery-corp"));

    // Neither a root key rotation nor a restart needs operator input.
    client
        .seal()
        .rotate_root_key(wire::RotateRootKeyRequest::default())
        .await
        .expect("should start a root key rotation");
    wait_until("root key 2 to become active", async || {
        client
            .seal()
            .get_root_key(wire::GetRootKeyRequest {})
            .await
            .is_ok_and(|key| key.epoch == 2 && key.staged.is_none())
    })
    .await;
    for node in &mut cluster.nodes {
        assert_eq!(seal_types(node.dir()), ["pkcs11"]);
        node.stop();
    }
    cluster.nodes.iter_mut().for_each(|node| node.start(&[]));
    wait_until("the nodes to unseal", async || can_decrypt(&client, &ciphertext).await).await;

    // Add a passphrase seal alongside the HSM on one node.
    let seal = wire::add_seal_request::Seal::Passphrase(wire::PassphraseSeal { passphrase: PASSPHRASE.into() });
    let add = wire::AddSealRequest { seal: Some(seal), request_id: request_id(), ..Default::default() };
    cluster.node_client(1).await.seal().add(add).await.expect("adds");
    cluster.nodes[1].stop();

    // The node tries a wrong PIN only once, because repeated failures lock an HSM. An unseal request makes the node
    // read the PIN file again.
    std::fs::write(&hsm.pin_file, "0000").expect("writes");
    cluster.nodes[1].start(&[]);
    assert_stays_sealed(&cluster, "cannot log in to the HSM with the PIN").await;
    std::fs::write(&hsm.pin_file, PIN).expect("writes");
    unseal(&cluster, "").await;
    wait_until("the node to unseal", async || can_decrypt(&cluster.node_client(1).await, &ciphertext).await).await;
    cluster.nodes[1].stop();

    // Remove the HSM token, then create one with the same label but without the key. The passphrase still unseals the
    // node.
    std::fs::rename(&hsm.token_dir, hsm.token_dir.with_extension("away")).expect("moves");
    std::fs::create_dir(&hsm.token_dir).expect("should create the token directory");
    cluster.nodes[1].start(&[]);
    assert_stays_sealed(&cluster, "no token has the label `chancery`").await;
    hsm.initialize(PIN);
    let seal = admin_socket_client(&cluster).await;
    let error =
        seal.unary(wire::UnsealRequest::default()).await.expect_err("a different HSM token should not unseal the node");
    assert!(error.message().contains("has no AES key with the label `chancery-seal`"), "{}", error.message());
    unseal(&cluster, PASSPHRASE).await;
    wait_until("the node to unseal", async || can_decrypt(&cluster.node_client(1).await, &ciphertext).await).await;
}

fn seal_types(dir: &Path) -> Vec<String> {
    let seal = std::fs::read(dir.join("seal.json")).expect("reads");
    let seal: serde_json::Value = serde_json::from_slice(&seal).expect("JSON");
    let slots = seal["slots"].as_array().expect("slots should be an array").iter();
    slots.map(|slot| slot["parameters"]["type"].as_str().expect("seal type should be a string").to_owned()).collect()
}

async fn admin_socket_client(cluster: &Cluster) -> Channel {
    let socket = cluster.nodes[1].dir().join("admin.sock");
    wait_until("the admin socket", async || unix_channel(&socket).await.is_ok()).await;
    unix_channel(&socket).await.expect("connects")
}

async fn assert_stays_sealed(cluster: &Cluster, reason: &str) {
    wait_until("the node to log why it stays sealed", async || {
        let log = cluster.nodes[1].log();
        log.lines().any(|line| line.contains(reason) && line.contains("this node remains sealed"))
    })
    .await;
    let status = admin_socket_client(cluster)
        .await
        .unary(wire::SealServiceGetStatusRequest {})
        .await
        .expect("should get the seal status");
    assert!(status.get_ref().sealed, "{status:?}");
}

async fn unseal(cluster: &Cluster, passphrase: &str) {
    let request = wire::UnsealRequest { passphrase: passphrase.into(), ..Default::default() };
    let status = admin_socket_client(cluster).await.unary(request).await.expect("unseals");
    assert!(!status.get_ref().sealed, "{status:?}");
}

async fn can_decrypt(client: &Client, ciphertext: &[u8]) -> bool {
    let request = kms::DecryptRequest {
        parent: "namespaces/default".into(),
        ciphertext: ciphertext.to_vec(),
        ..Default::default()
    };
    client.crypto().decrypt(request).await.is_ok_and(|response| response.plaintext == b"an order")
}
