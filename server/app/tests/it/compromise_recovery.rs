//! Follows the recovery from a compromised node across a leader change, then attacks the cluster with that node's
//! secrets. Each attack is also shown to succeed against what the recovery replaced.
#![expect(clippy::expect_used, clippy::indexing_slicing, reason = "a test should panic if its setup fails")]

use chancery_client::{Client, Error};
use crypto::sign::P256Signer;
use kms::wrapping::{MaterialWrapContext, unwrap_material};
use proto::cluster::v1 as wire;
use proto::kms::v1 as kms_wire;
use proto::rpc::RpcChannel as _;
use rustls::RootCertStore;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use serde_json::json;
use state::State;
use transport::tls::unix_channel;
use transport::trust::{self, TrustDocument, TrustStatement};
use types::{KeyName, Millis, NamespaceName, NodeId, Reason, SpkiHash};

use crate::cluster_membership::transfer_leadership;
use crate::support::json_client::JsonClient;
use crate::support::stolen::StolenNode;
use crate::support::{Cluster, now, wait_until};

const PARENT: &str = "namespaces/default";
const KEY: &str = "namespaces/default/keys/orders";
const ISSUER: &str = "certificateIssuers/corp";
const PROFILE: &str = "namespaces/default/certificateProfiles/web";
const PLAINTEXT: &[u8] = b"an order";
/// The index of the compromised voter.
const COMPROMISED: usize = 2;

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn removed_node_cannot_impersonate_the_cluster_or_read_new_keys() {
    let mut cluster = Cluster::form(3).await;
    let learner = cluster.add_learner().await;
    cluster.wait_caught_up(learner).await;
    let admin = JsonClient::admin(&cluster);
    let client = cluster.node_client(0).await;
    let old_pin = cluster.key_hash();
    admin.must("KeyService.CreateKey", &json!({"parent": PARENT, "keyId": "orders"})).await;
    let signing_key = json!({"parent": PARENT, "keyId": "releases", "algorithm": "ALGORITHM_ED25519"});
    admin.must("KeyService.CreateKey", &signing_key).await;
    let issuer = json!({"issuer": {"name": ISSUER, "subject": "CN=Corp"}, "selfSigned": true});
    admin.must("PkiService.CreateCertificateIssuer", &issuer).await;
    let profile = json!({"profile": {"name": PROFILE, "issuer": ISSUER, "ipRanges": ["192.0.2.0/24"]}});
    admin.must("PkiService.SetCertificateProfile", &profile).await;
    let request = kms_wire::EncryptRequest { name: KEY.into(), plaintext: PLAINTEXT.into(), ..Default::default() };
    let ciphertext = client.crypto().encrypt(request).await.expect("encrypts").ciphertext;
    let anns_ciphertext = encrypt_for_subject(&client, "ann").await;
    let bearer = admin.with_access_token().await;
    let old_pins = pins(&cluster, COMPROMISED).await.expect("shows the pins");
    assert_eq!(old_pins.cluster_key_hash, old_pin.to_hex());

    cluster.stop(COMPROMISED).await;
    let thief = StolenNode::take(&cluster, COMPROMISED);
    // The root key rotation waits for every node, so the recovery cannot end before the leader has changed.
    cluster.stop(learner).await;
    let removal = wire::RemoveNodeRequest { node: 3, force: true, compromised: true, ..Default::default() };
    let removed = client.cluster().remove_node(removal).await.map(drop).map_err(|error| error.reason());
    assert!(matches!(removed, Ok(()) | Err(Some(Reason::PropagationPending))), "{removed:?}");
    wait_for_step(&client, "leave-raft").await;
    assert!(bearer.call("ClusterService.WhoAmI", &json!({})).await.is_err(), "the thief can derive this token");
    assert_eq!(pins(&cluster, 0).await.map(drop), Err(Some(Reason::PreconditionFailed)));
    let token = admin.call("ClusterService.CreateJoinToken", &json!({"kind": "JOIN_TOKEN_KIND_NODE"})).await;
    assert_eq!(token.map_err(|refusal| refusal.reason), Err(Reason::PreconditionFailed));
    assert!(cluster.metrics(0).await.contains("chancery_recovery_unfinished 1"));

    let status = client.cluster().status(wire::GetStatusRequest {}).await.expect("responds");
    assert!(status.recovery_start_time.is_some());
    let successor = if status.leader == 1 { 2 } else { 1 };
    transfer_leadership(&client, successor).await;
    assert!(!is_done(&client, "root-key").await);
    cluster.start(learner).await;
    wait_for_step(&client, "key-rotation").await;
    wait_for_step(&client, "certificate-issuers").await;
    let recovery = client.recovery().get(wire::GetRecoveryRequest {}).await.expect("responds");
    let exposed: Vec<_> = recovery.exposed_resources.iter().map(|resource| resource.name.as_str()).collect();
    assert_eq!(exposed, ["namespaces/default/keys/releases"]);
    assert_eq!((recovery.nodes, recovery.exposed_key_count, recovery.exposed_subject_count), (vec![3], 1, 1));
    assert_eq!(admin.must("PkiService.GetCertificateIssuer", &json!({"name": ISSUER})).await["activeVersion"], 2);
    let profile =
        admin.must("PkiService.GetCertificateProfile", &json!({"name": PROFILE, "includeChains": true})).await;
    assert_eq!(profile["roots"], json!([profile["chain"][0]]), "agents must not deliver the stolen root");

    // Clients with the old pin and CA file still work. The new ones come only from the admin socket.
    assert!(cluster.accepts_pin(0).await && is_trusted(&old_pins, &serving_certificate(&cluster).await));
    let remote = admin.call("RecoveryService.GetPins", &json!({})).await;
    assert_eq!(remote.map_err(|refusal| refusal.reason), Err(Reason::PermissionDenied));
    let new_pins = pins(&cluster, 0).await.expect("shows the pins");
    let new_pin = SpkiHash::from_hex(&new_pins.cluster_key_hash).expect("a hash");
    assert_ne!(new_pins.audit_verifier_key, old_pins.audit_verifier_key);
    let finish = wire::FinishRecoveryRequest { force: true, ..Default::default() };
    client.recovery().finish(finish).await.expect("finishes");
    wait_until("a certificate under the new API root", || async {
        is_trusted(&new_pins, &serving_certificate(&cluster).await)
    })
    .await;
    assert!(!cluster.accepts_pin(0).await, "the old cluster key is no longer used");
    cluster.pin(new_pin);

    // The learner has restarted, so it must unwrap the previous keys.
    cluster.wait_caught_up(learner).await;
    let client = cluster.node_client(learner).await;
    let request = kms_wire::DecryptRequest { parent: PARENT.into(), ciphertext, ..Default::default() };
    assert_eq!(client.crypto().decrypt(request).await.expect("decrypts").plaintext, PLAINTEXT);
    let item =
        kms_wire::SubjectCiphertext { subject_id: "ann".into(), ciphertext: anns_ciphertext, ..Default::default() };
    let request = kms_wire::DecryptForSubjectRequest { parent: PARENT.into(), items: vec![item], ..Default::default() };
    assert_eq!(client.subjects().decrypt(request).await.expect("decrypts").results[0].plaintext, PLAINTEXT);
    encrypt_for_subject(&client, "bob").await;

    cluster.stop(learner).await;
    let survivor = StolenNode::take(&cluster, learner);
    let later = &survivor.state;
    assert_eq!([1, 2].map(|version| unwraps_version(&thief, later, version)), [true, false]);
    assert!(unwraps_version(&survivor, later, 2), "the attack works with the current root key");
    assert_eq!(unwrapped_subject_keys(&thief, later), [false, true], "only one of the two is from before");

    let documents = forged_trust_documents(&thief, later);
    let accepts = |pin| documents.iter().any(|document| TrustDocument::verify(document.clone(), pin).is_ok());
    assert!(accepts(old_pin) && !accepts(new_pin));
    let certificates = forged_certificates(&thief, later);
    let accepts = |pins: &wire::Pins| certificates.iter().any(|certificate| is_trusted(pins, certificate));
    assert!(accepts(&old_pins) && !accepts(&new_pins));
    assert!(forged_certificates(&survivor, later).iter().any(|certificate| is_trusted(&new_pins, certificate)));
    cluster.stop_all().await;
}

async fn encrypt_for_subject(client: &Client, id: &str) -> Vec<u8> {
    let item = kms_wire::SubjectPlaintext { subject_id: id.into(), plaintext: PLAINTEXT.into(), ..Default::default() };
    let request = kms_wire::EncryptForSubjectRequest { parent: PARENT.into(), items: vec![item] };
    let result = client.subjects().encrypt(request).await.expect("the call succeeds").results.remove(0);
    assert_eq!(result.error, None);
    result.ciphertext
}

/// Reads the pins from a node's admin socket, which also brings that node up to date.
async fn pins(cluster: &Cluster, index: usize) -> Result<wire::Pins, Option<Reason>> {
    let channel = unix_channel(&cluster.dir(index).join("admin.sock")).await.expect("connects");
    let response = channel.unary(wire::GetPinsRequest {}).await;
    response.map(tonic::Response::into_inner).map_err(|status| Error::from_status(&status).reason())
}

async fn is_done(client: &Client, id: &str) -> bool {
    let recovery = client.recovery().get(wire::GetRecoveryRequest {}).await;
    recovery.is_ok_and(|recovery| recovery.steps.iter().any(|step| step.id == id && step.done))
}

async fn wait_for_step(client: &Client, id: &str) {
    wait_until(&format!("the step {id}"), || is_done(client, id)).await;
}

async fn serving_certificate(cluster: &Cluster) -> Vec<u8> {
    let connection = cluster.connect_tls(0, "h2", true).await;
    connection.get_ref().1.peer_certificates().expect("has a certificate")[0].to_vec()
}

/// Whether a TLS client whose CA file has the API root in `pins` accepts a certificate for `localhost`.
fn is_trusted(pins: &wire::Pins, certificate: &[u8]) -> bool {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from(pins.api_root_certificate.clone())).expect("valid root");
    let verifier = WebPkiServerVerifier::builder_with_provider(roots.into(), crypto::tls::provider()).build();
    let leaf = CertificateDer::from(certificate);
    let name = ServerName::try_from("localhost").expect("valid name");
    verifier.expect("builds").verify_server_cert(&leaf, &[], &name, &[], UnixTime::now()).is_ok()
}

fn unwraps_version(attacker: &StolenNode, later: &State, version: u32) -> bool {
    let namespace = NamespaceName::default_namespace();
    let key = later.key(&namespace, &KeyName::parse("orders").expect("valid name")).expect("exists");
    let wrapped = &later.key_version(&key.id, version).expect("exists").wrapped;
    let context = MaterialWrapContext { namespace: &namespace, key_id: key.id, version, algorithm: key.algorithm };
    attacker.namespace_keys(later, &namespace).iter().any(|kek| unwrap_material(kek.expose(), context, wrapped).is_ok())
}

/// Returns, in sorted order, whether the attacker unwraps each subject's key.
fn unwrapped_subject_keys(attacker: &StolenNode, later: &State) -> Vec<bool> {
    let namespace = NamespaceName::default_namespace();
    let keks = attacker.namespace_keys(later, &namespace);
    let mut results = Vec::new();
    for (hash, _) in later.subjects(&namespace, None, 10).items {
        let key = later.subject_key(&namespace, hash).expect("not erased").expect("exists");
        results.push(keks.iter().any(|kek| key.unwrap_material(kek.expose(), &namespace, hash).is_ok()));
    }
    results.sort_unstable();
    results
}

/// Signs a trust document with each cluster key that the attacker has, under that key's name and the current one's.
fn forged_trust_documents(attacker: &StolenNode, later: &State) -> Vec<wire::TrustDocument> {
    let cluster = later.cluster().expect("initialized");
    let nodes = attacker.state.nodes().map(|(node, row)| trust::TrustedNode {
        node,
        spki: row.info.spki,
        api_address: chancery_client::Address::parse(&row.info.api_address).expect("valid address"),
        site: String::new(),
    });
    let statement = TrustStatement {
        cluster_id: cluster.id,
        generation: cluster.generation.get(),
        sequence: later.trust_sequence() + 1,
        nodes: nodes.collect(),
        trust_domain: cluster.trust_domain.clone(),
        x509_authorities: Vec::new(),
    };
    let mut documents = Vec::new();
    for key in attacker.cluster_keys(later) {
        let document = trust::sign(&statement, &P256Signer::from_pkcs8(key.expose()).expect("valid key"));
        documents.push(wire::TrustDocument { cluster_spki: cluster.spki.clone(), ..document.clone() });
        documents.push(document);
    }
    documents
}

/// Issues a serving certificate with each API root, of either state, whose key the attacker can unwrap.
fn forged_certificates(attacker: &StolenNode, later: &State) -> Vec<Vec<u8>> {
    let csr = ca::certificate_request(&P256Signer::generate()).expect("builds");
    let request = ca::NodeSigningRequest {
        node: NodeId(1),
        key: &ca::RequestedKey::from_csr(&csr).expect("valid request"),
        dns_names: &[ca::DnsName::parse("localhost").expect("valid name")],
        addresses: &[],
        spiffe_id: None,
        ttl: Millis::from_hours(1),
        serial: ca::Serial::from_random(crypto::entropy::array()),
        now: now(),
    };
    let mut certificates = Vec::new();
    for state in [&attacker.state, later] {
        let root = &state.api_tls().expect("has an API root").active;
        let Some(signer) = attacker.api_root_key(later, root) else { continue };
        let issuer = ca::ApiRootIssuer::new(&root.certificate, &signer).expect("the key matches");
        certificates.push(issuer.issue_node(&request).expect("issues").certificate.into_der());
    }
    certificates
}
