//! Tests for key aliases: an acknowledged update is visible on every node, an alias works in place of its key in every
//! call, and a missing alias is indistinguishable from a missing key.
#![expect(clippy::expect_used, reason = "a test should panic if its setup fails")]

use chancery_client::{Client, Error};
use crypto::sign::P256Signer;
use proto::audit::v1 as audit;
use proto::cluster::v1 as wire;
use proto::kms::v1 as kms;
use proto::kms::v1::Algorithm;
use proto::rpc::RpcChannel as _;
use transport::tls::Identity;
use types::Reason;

use crate::support::keys::{create_key_with, encrypt_request};
use crate::support::{Cluster, reason, short_or_long, wait_until};

const PARENT: &str = "namespaces/default";
const CURRENT: &str = "namespaces/default/aliases/current";

async fn create_alias(client: &Client, id: &str, key: &str) -> Result<kms::Alias, Error> {
    let request =
        kms::CreateAliasRequest { parent: PARENT.into(), alias_id: id.into(), key: key.into(), ..Default::default() };
    client.keys().create_alias(request).await
}

async fn update_alias(client: &Client, name: &str, key: &str) -> Result<kms::Alias, Error> {
    let request = kms::UpdateAliasRequest { name: name.into(), key: key.into(), ..Default::default() };
    client.keys().update_alias(request).await
}

/// Returns the key ID from a ciphertext header (docs/spec/ciphertext.md).
fn key_id(ciphertext: &[u8]) -> String {
    hex::encode(ciphertext.get(6..22).unwrap_or_default())
}

/// Returns the reason and message of an error with `name` masked, so that errors for different names can be compared.
fn masked_error<T>(result: Result<T, Error>, name: &str) -> String {
    let error = result.map(drop).expect_err("request should be refused");
    format!("{:?}: {}", error.reason(), error.to_string().replace(&format!("`{name}`"), "it"))
}

/// Encrypts on every node immediately after the update is acknowledged. No node may use the previous key.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn alias_update_is_visible_on_every_node() {
    let cluster = Cluster::form(3).await;
    let nodes = [cluster.node_client(0).await, cluster.node_client(1).await, cluster.node_client(2).await];
    let keys = [
        create_key_with(&nodes[0], "blue", Algorithm::Aes256Gcm).await,
        create_key_with(&nodes[0], "green", Algorithm::Aes256Gcm).await,
    ];
    create_alias(&nodes[0], "current", &keys[0].name).await.expect("creates");
    let mut ciphertexts = Vec::new();
    for node in &nodes {
        // A node that has not applied the new alias yet retries with newer state.
        let response = node.crypto().encrypt(encrypt_request(CURRENT)).await.expect("encrypts");
        assert_eq!(key_id(&response.ciphertext), keys[0].key_id);
        ciphertexts.push(response.ciphertext);
    }
    // In six rounds, each node moves the alias to each key.
    for round in 1..=short_or_long(6_usize, 30) {
        let target = &keys[round % 2];
        let updated = update_alias(&nodes[round % 3], CURRENT, &target.name).await.expect("moves");
        assert_eq!(updated.key, target.name);
        let requests = nodes.iter().map(|node| async move { node.crypto().encrypt(encrypt_request(CURRENT)).await });
        for response in futures::future::join_all(requests).await {
            assert_eq!(key_id(&response.expect("encrypts").ciphertext), target.key_id, "round {round}");
        }
    }
    for ciphertext in ciphertexts {
        let decrypt = kms::DecryptRequest { parent: PARENT.into(), ciphertext, ..Default::default() };
        let decrypted = nodes[2].crypto().decrypt(decrypt).await.expect("decrypts");
        assert_eq!(
            (decrypted.key, decrypted.plaintext),
            (keys[0].name.clone(), b"x".to_vec()),
            "old ciphertexts should still decrypt"
        );
    }
    let delete = kms::DeleteAliasRequest { name: CURRENT.into(), ..Default::default() };
    nodes[1].keys().delete_alias(delete).await.expect("deletes");
    for node in &nodes {
        assert_eq!(reason(node.crypto().encrypt(encrypt_request(CURRENT)).await), Err(Some(Reason::NotFound)));
    }
    cluster.stop_all().await;
}

/// A dead follower is indistinguishable from a partitioned one that is still serving, so an alias update is not
/// acknowledged until its lease expires.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn alias_update_waits_for_unreachable_node() {
    let mut cluster = Cluster::form_with_stable_leader(3).await;
    let leader = cluster.leader().await;
    let client = cluster.node_client(leader).await;
    let blue = create_key_with(&client, "blue", Algorithm::Aes256Gcm).await;
    let green = create_key_with(&client, "green", Algorithm::Aes256Gcm).await;
    create_alias(&client, "current", &blue.name).await.expect("creates");
    cluster.kill((leader + 1) % 3).await;
    let raw = cluster.channel(leader);
    let to_green = kms::UpdateAliasRequest { name: CURRENT.into(), key: green.name.clone(), ..Default::default() };
    let pending = raw.unary(to_green).await.expect_err("propagation should still be pending");
    assert_eq!(pending.code(), tonic::Code::DeadlineExceeded, "{pending}");
    // The update is committed although it was not acknowledged. Creating an alias revokes nothing, so it does not wait
    // for the unreachable node.
    let response = client.crypto().encrypt(encrypt_request(CURRENT)).await.expect("encrypts");
    assert_eq!(key_id(&response.ciphertext), green.key_id);
    let another = kms::CreateAliasRequest {
        parent: PARENT.into(),
        alias_id: "another".into(),
        key: blue.name.clone(),
        ..Default::default()
    };
    raw.unary(another).await.expect("creates");
    let delete = kms::DeleteAliasRequest { name: CURRENT.into(), ..Default::default() };
    let pending = raw.unary(delete).await.expect_err("propagation should still be pending");
    assert_eq!(pending.code(), tonic::Code::DeadlineExceeded, "{pending}");
    cluster.stop_all().await;
}

/// Maps a result to the key that the response identifies, or to the error reason.
fn key_or_reason<T>(result: Result<T, Error>, extract_key: impl FnOnce(T) -> String) -> Result<String, Option<Reason>> {
    result.map(extract_key).map_err(|error| error.reason())
}

/// Makes every call that takes a key name with `name`, and returns each call's label and outcome.
async fn call_all_operations(
    client: &Client,
    name: &str,
    output: &SampleOutputs,
) -> Vec<(&'static str, Result<String, Option<Reason>>)> {
    let crypto = client.crypto();
    let keys = client.keys();
    let name = format!("{PARENT}/{name}");
    let message = b"m".to_vec();
    let data_key = kms::GenerateDataKeyRequest { name: name.clone(), ..Default::default() };
    let re_encrypt = kms::ReEncryptRequest {
        parent: PARENT.into(),
        ciphertext: output.ciphertext.clone(),
        destination_name: name.clone(),
        ..Default::default()
    };
    let sign = kms::SignRequest { name: name.clone(), message: message.clone(), ..Default::default() };
    let signature = output.signature.clone();
    let version = 1;
    let verify =
        kms::VerifyRequest { name: name.clone(), version, message: message.clone(), signature, ..Default::default() };
    let mac = kms::GenerateMacRequest { name: name.clone(), version, message: message.clone(), ..Default::default() };
    let verify_mac =
        kms::VerifyMacRequest { name: name.clone(), version, message, mac: output.mac.clone(), ..Default::default() };
    let decrypt =
        kms::AsymmetricDecryptRequest { name: name.clone(), version, ciphertext: vec![7; 256], ..Default::default() };
    let public = kms::GetPublicKeyRequest { name: name.clone(), version: 0, ..Default::default() };
    vec![
        ("get", key_or_reason(keys.get(kms::GetKeyRequest { name: name.clone() }).await, |key| key.name)),
        ("public key", key_or_reason(keys.get_public_key(public).await, |key| key.name)),
        ("encrypt", key_or_reason(crypto.encrypt(encrypt_request(&name)).await, |output| key_id(&output.ciphertext))),
        ("data key", key_or_reason(crypto.generate_data_key(data_key).await, |output| key_id(&output.ciphertext))),
        ("re-encrypt", key_or_reason(crypto.re_encrypt(re_encrypt).await, |output| output.key)),
        ("sign", key_or_reason(crypto.sign(sign).await, |output| output.key)),
        ("verify", key_or_reason(crypto.verify(verify).await, |_| String::new())),
        ("mac", key_or_reason(crypto.generate_mac(mac).await, |output| output.key)),
        ("verify mac", key_or_reason(crypto.verify_mac(verify_mac).await, |_| String::new())),
        ("asymmetric decrypt", key_or_reason(crypto.asymmetric_decrypt(decrypt).await, |_| String::new())),
    ]
}

/// Sample output from an encryption key, a signing key and a MAC key.
struct SampleOutputs {
    ciphertext: Vec<u8>,
    signature: Vec<u8>,
    mac: Vec<u8>,
}

/// Creates a key of each purpose, each with an alias of the same ID, and returns sample outputs.
async fn create_keys_and_aliases(client: &Client) -> SampleOutputs {
    for (id, algorithm) in [
        ("data", Algorithm::Aes256Gcm),
        ("signer", Algorithm::Ed25519),
        ("mac", Algorithm::HmacSha256),
        ("letters", Algorithm::RsaOaep2048Sha256),
    ] {
        let key = create_key_with(client, id, algorithm).await;
        create_alias(client, id, &key.name).await.expect("creates");
    }
    let crypto = client.crypto();
    let name = |id: &str| format!("{PARENT}/keys/{id}");
    let message = b"m".to_vec();
    let sign = kms::SignRequest { name: name("signer"), message: message.clone(), ..Default::default() };
    let mac = kms::GenerateMacRequest { name: name("mac"), version: 1, message, ..Default::default() };
    SampleOutputs {
        ciphertext: crypto.encrypt(encrypt_request(&name("data"))).await.expect("encrypts").ciphertext,
        signature: crypto.sign(sign).await.expect("signs").signature,
        mac: crypto.generate_mac(mac).await.expect("generate_mac should succeed").mac,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn alias_acts_as_key_and_is_audited() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    let samples = create_keys_and_aliases(&client).await;
    for id in ["data", "signer", "mac", "letters"] {
        let by_name = call_all_operations(&client, &format!("keys/{id}"), &samples).await;
        let by_alias = call_all_operations(&client, &format!("aliases/{id}"), &samples).await;
        assert_eq!(by_alias, by_name, "{id}");
    }
    let search = audit::SearchRequest { resource: format!("{PARENT}/keys/data"), page_size: 100, ..Default::default() };
    let is_recorded = || async {
        let records = client.audit().search(search.clone()).await.map(|page| page.records).unwrap_or_default();
        let count_records = |action: &str, outcome: &str| {
            let by_alias =
                |record: &&audit::Record| record.detail.get("alias").is_some_and(|alias_id| alias_id == "data");
            let matching = records.iter().filter(|record| record.action == action && record.outcome == outcome);
            (matching.clone().filter(by_alias).count(), matching.count())
        };
        // Each action is recorded both by key name and by alias. The records of failed calls include the alias too.
        count_records("CryptoService.Encrypt", "allow") == (1, 3)
            && count_records("CryptoService.Sign", "fail") == (1, 2)
    };
    wait_until("audit records that include the alias", is_recorded).await;
    cluster.stop_all().await;
}

/// Enrolls an operator and returns a client for it. `role` is an optional `(role, scope)` pair to grant.
pub(crate) async fn enroll_operator(cluster: &Cluster, name: &str, role: Option<(&str, &str)>) -> Client {
    let client = cluster.client().await;
    let signer = P256Signer::generate();
    let enroll =
        wire::EnrollOperatorRequest { operator_id: name.into(), spki: signer.spki_der(), ..Default::default() };
    client.operators().enroll(enroll).await.expect("enrolls");
    if let Some((role, scope)) = role {
        let principal = format!("operators/{name}");
        let binding = Some(wire::Binding { principal, role: role.into(), scope: scope.into(), ..Default::default() });
        let grant = wire::GrantRoleRequest { binding, ..Default::default() };
        client.operators().grant_role(grant).await.expect("grants");
    }
    let identity = Identity::self_signed(&signer, &format!("operators/{name}"), crate::support::now());
    cluster.client_as(identity.expect("build client identity")).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn missing_alias_looks_like_missing_key() {
    let cluster = Cluster::form(1).await;
    let admin = cluster.client().await;
    let key = create_key_with(&admin, "orders", Algorithm::Aes256Gcm).await;
    create_alias(&admin, "current", &key.name).await.expect("creates");
    let errors_for = async |client: &Client, collection: &str, id: &str| {
        let name = format!("{PARENT}/{collection}/{id}");
        let encrypt_error = masked_error(client.crypto().encrypt(encrypt_request(&name)).await, id);
        (encrypt_error, masked_error(client.keys().get(kms::GetKeyRequest { name }).await, id))
    };
    let user = enroll_operator(&cluster, "user", Some(("key-user", PARENT))).await;
    assert_eq!(errors_for(&user, "aliases", "nothing").await, errors_for(&user, "keys", "nothing").await);
    // An unauthorized caller gets the same error for every name, and does not learn the alias's target.
    for (name, role) in [("unprivileged", None), ("elsewhere", Some(("key-admin", PARENT)))] {
        let outsider = enroll_operator(&cluster, name, role).await;
        let error_for = async |collection: &str, id: &str| {
            let name = format!("{PARENT}/{collection}/{id}");
            masked_error(outsider.crypto().encrypt(encrypt_request(&name)).await, id)
        };
        let existing_key_error = error_for("keys", "orders").await;
        for (collection, id) in [("keys", "nothing"), ("aliases", "current"), ("aliases", "nothing")] {
            assert_eq!(error_for(collection, id).await, existing_key_error, "{name}: {collection}/{id}");
        }
    }
    // The same holds for reading the alias itself.
    let outsider = enroll_operator(&cluster, "outsider", None).await;
    let get = async |id: &str| {
        let name = format!("{PARENT}/aliases/{id}");
        masked_error(outsider.keys().get_alias(kms::GetAliasRequest { name }).await, id)
    };
    assert_eq!(get("current").await, get("nothing").await);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn aliases_support_dry_run_etags_and_paging() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    let key = create_key_with(&client, "blue", Algorithm::Aes256Gcm).await;
    let other = create_key_with(&client, "green", Algorithm::Aes256Gcm).await;
    let created = create_alias(&client, "a", &key.name).await.expect("creates");
    assert_eq!((created.name.as_str(), &created.key), ("namespaces/default/aliases/a", &key.name));
    assert_eq!(reason(create_alias(&client, "a", &other.name).await), Err(Some(Reason::AlreadyExists)));
    assert_eq!(
        reason(create_alias(&client, "b", "namespaces/pay/keys/blue").await),
        Err(Some(Reason::InvalidArgument))
    );
    assert_eq!(
        reason(create_alias(&client, "b", &created.name).await),
        Err(Some(Reason::InvalidArgument)),
        "an alias cannot point to another alias"
    );
    create_alias(&client, "b", &other.name).await.expect("creates");

    // A dry run changes nothing, etags are enforced, and retries are idempotent.
    let to_green =
        kms::UpdateAliasRequest { name: created.name.clone(), key: other.name.clone(), ..Default::default() };
    let dry_run = kms::UpdateAliasRequest { validate_only: true, ..to_green.clone() };
    assert_eq!(client.keys().update_alias(dry_run).await.expect("update_alias should succeed").key, other.name);
    let get = || async { client.keys().get_alias(kms::GetAliasRequest { name: created.name.clone() }).await };
    assert_eq!(get().await.expect("alias should exist"), created);
    let with_etag = kms::UpdateAliasRequest {
        etag: created.etag.clone(),
        request_id: chancery_client::api::request_id(),
        ..to_green.clone()
    };
    let updated = client.keys().update_alias(with_etag.clone()).await.expect("moves");
    assert_eq!(client.keys().update_alias(with_etag).await.expect("retry should succeed"), updated);
    let outdated = kms::UpdateAliasRequest { etag: created.etag.clone(), ..to_green };
    assert_eq!(reason(client.keys().update_alias(outdated).await), Err(Some(Reason::PreconditionFailed)));

    let page = async |page_token| {
        let request = kms::ListAliasesRequest { parent: PARENT.into(), page_size: 1, page_token, ..Default::default() };
        let page = client.keys().list_aliases(request).await.expect("lists");
        (page.aliases.into_iter().map(|listed| listed.name).collect::<Vec<_>>(), page.next_page_token)
    };
    let (first, next) = page(String::new()).await;
    let (second, last) = page(next).await;
    assert_eq!([first, second].concat(), ["namespaces/default/aliases/a", "namespaces/default/aliases/b"]);
    assert_eq!(last, "");

    let delete =
        kms::DeleteAliasRequest { name: created.name.clone(), etag: created.etag.clone(), ..Default::default() };
    assert_eq!(reason(client.keys().delete_alias(delete.clone()).await), Err(Some(Reason::PreconditionFailed)));
    client.keys().delete_alias(kms::DeleteAliasRequest { etag: updated.etag, ..delete }).await.expect("deletes");
    assert_eq!(reason(get().await), Err(Some(Reason::NotFound)));
    cluster.stop_all().await;
}
