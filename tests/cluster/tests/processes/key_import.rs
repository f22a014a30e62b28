//! Kills the leader with SIGKILL at successive points during the import of a new version and of a new key. Each request
//! must be applied exactly once, and each version must contain the imported material.

use chancery_client::{Client, Error, key_wrap};
use proto::kms::v1 as kms;

use crate::leader_failover::{kill_at_every_step, kill_steps, longest_duration};
use crate::secret_leaks::assert_nodes_clean;
use crate::support::{Cluster, ClusterSpec, Node, SecretScanner};

const PARENT: &str = "namespaces/default";
const WRAPPING_KEY: &str = "namespaces/default/keys/wrapping";

/// Creates a wrapping key and returns its public key.
pub(crate) async fn create_wrapping_key(client: &Client) -> Vec<u8> {
    let create = kms::CreateKeyRequest {
        parent: PARENT.into(),
        key_id: "wrapping".into(),
        algorithm: kms::Algorithm::RsaAesKeyWrap3072Sha256.into(),
        ..Default::default()
    };
    client.keys().create(create).await.expect("creates");
    let public = kms::GetPublicKeyRequest { name: WRAPPING_KEY.into(), version: 1, ..Default::default() };
    client.keys().get_public_key(public).await.expect("should get the public key").der
}

pub(crate) fn wrap_material(wrapping_public_key: &[u8], key: &[u8]) -> Option<kms::WrappedKey> {
    let wrapped_bytes = key_wrap::wrap_to(wrapping_public_key, key).expect("wraps");
    Some(kms::WrappedKey {
        wrapping_key: WRAPPING_KEY.into(),
        wrapping_version: 1,
        wrapped_key: wrapped_bytes,
        ..Default::default()
    })
}

/// Returns a request that imports `material` as an exportable key.
pub(crate) fn import_request(
    id: &str,
    algorithm: kms::Algorithm,
    material: Option<kms::WrappedKey>,
) -> kms::ImportKeyRequest {
    let parent = PARENT.into();
    let key_id = id.into();
    let key =
        kms::CreateKeyRequest { parent, key_id, algorithm: algorithm.into(), exportable: true, ..Default::default() };
    kms::ImportKeyRequest { key: Some(key), material, ..Default::default() }
}

/// Returns the deterministic key material to import as `version`.
fn material_for_version(version: u32) -> [u8; 32] {
    crypto::hash::sha256(&version.to_be_bytes())
}

/// Returns two requests that import the same material: as the next version of an existing key, and as a new key.
fn import_requests(wrapping_public_key: &[u8], version: u32) -> (kms::ImportKeyVersionRequest, kms::ImportKeyRequest) {
    let material = || wrap_material(wrapping_public_key, &material_for_version(version));
    let version_request = kms::ImportKeyVersionRequest {
        name: format!("{PARENT}/keys/brought"),
        material: material(),
        request_id: chancery_client::api::request_id(),
        ..Default::default()
    };
    let key_request = import_request(&format!("brought-{version}"), kms::Algorithm::HmacSha256, material());
    (version_request, kms::ImportKeyRequest { request_id: chancery_client::api::request_id(), ..key_request })
}

/// Sends both imports concurrently, and returns the resulting primary version of each key.
async fn import_both(
    client: &Client,
    (version_request, key_request): (kms::ImportKeyVersionRequest, kms::ImportKeyRequest),
) -> Result<(u32, u32), Error> {
    let keys = client.keys();
    let (version_request, key_request) =
        tokio::try_join!(keys.import_version(version_request), keys.import(key_request))?;
    Ok((version_request.primary_version, key_request.primary_version))
}

/// Asserts that the key has exactly one version for each of `secrets`, oldest first.
async fn assert_imported_versions(client: &Client, key: &str, secrets: &[u32]) {
    let name = format!("{PARENT}/keys/{key}");
    let list = kms::ListKeyVersionsRequest { parent: name.clone(), ..Default::default() };
    let rows = client.keys().list_versions(list).await.expect("lists").versions;
    let actual_versions: Vec<_> = rows.iter().rev().map(|row| row.version).collect();
    assert_eq!(actual_versions, (1..).take(secrets.len()).collect::<Vec<u32>>(), "versions of {key}");
    for (version, source_version) in actual_versions.into_iter().zip(secrets) {
        let mac = crypto::mac::hmac_sha256(&material_for_version(*source_version), &[b"m"]).to_vec();
        let name = name.clone();
        let message = b"m".to_vec();
        let verify = kms::VerifyMacRequest { name, version, message, mac, ..Default::default() };
        client.crypto().verify_mac(verify).await.expect("version should contain the imported material");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn import_applies_once_despite_leader_crashes() {
    // A new version waits until the killed node's lease has expired.
    let mut cluster = Cluster::start(ClusterSpec { short_lease: true, ..ClusterSpec::with_nodes(3) }).await;
    let client = cluster.client().await;
    let wrapping_public_key = create_wrapping_key(&client).await;
    let first = import_request(
        "brought",
        kms::Algorithm::HmacSha256,
        wrap_material(&wrapping_public_key, &material_for_version(1)),
    );
    client.keys().import(first).await.expect("imports");
    let baseline_imports = (2..=6).map(async |version| {
        assert_eq!(
            import_both(&client, import_requests(&wrapping_public_key, version)).await.expect("imports"),
            (version, 1)
        );
    });
    let duration = longest_duration(baseline_imports).await;
    let steps = kill_steps();
    let requests: Vec<_> = (7..7 + steps).map(|version| import_requests(&wrapping_public_key, version)).collect();
    let imported = kill_at_every_step(&mut cluster, &client, (duration, steps), |client, step| {
        let requests = requests[step as usize].clone();
        async move { import_both(&client, requests).await }
    });
    assert_eq!(imported.await, (7..7 + steps).map(|version| (version, 1)).collect::<Vec<(u32, u32)>>());
    let all_versions: Vec<u32> = (1..7 + steps).collect();
    for node in 0..3 {
        let node_client = cluster.node_client(node).await;
        assert_imported_versions(&node_client, "brought", &all_versions).await;
        for version in 2..7 + steps {
            assert_imported_versions(&node_client, &format!("brought-{version}"), &[version]).await;
        }
    }
    // No crash may leave imported material on disk in plaintext. The `key_lifecycle` tests search the decrypted Raft
    // entries.
    let mut scanner = SecretScanner::default();
    all_versions.iter().for_each(|version| scanner.add("an imported key", &material_for_version(*version)));
    cluster.nodes.iter_mut().for_each(Node::stop);
    assert_nodes_clean(&scanner, &cluster);
}
