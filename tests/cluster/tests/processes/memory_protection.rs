//! Searches a node's memory for keys. While the node is unsealed, keys may appear only in locked pages. One second
//! after it is sealed, they may not appear at all.
//!
//! The test finds the wrapped keys in the node's memory and unwraps them itself. This gives it the values to search
//! for, and shows that it can read the memory that holds them.

use std::time::{Duration, Instant};

use chancery_client::{Client, key_wrap};
use crypto::asymmetric::{self, KeyType};
use proto::cluster::v1 as wire;
use proto::kms::v1 as kms;

use crate::key_import::{create_wrapping_key, import_request};
use crate::support::node_keys::{self, KeyLayout, NodeKeys};
use crate::support::process_memory::{self, Mapping};
use crate::support::{Cluster, ClusterSpec, SecretScanner, create_key, wait_until};

const PASSPHRASE: &str = "canary passphrase 41d80b6e";
/// Maximum time from the response to `Seal` until all keys are zeroized.
const ZEROIZE_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of memory scans that are allowed in any case. They take longer on a busy machine, as the node does.
const SCANS_MIN: u32 = 3;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_disables_core_dumps() {
    let cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    assert_no_core_dumps(cluster.nodes[0].pid());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, to read the node's memory"]
async fn keys_stay_locked_and_are_zeroized_on_seal() {
    let cluster = Cluster::start(ClusterSpec { passphrase: Some(PASSPHRASE), ..ClusterSpec::with_nodes(1) }).await;
    let node = &cluster.nodes[0];
    let client = cluster.client().await;
    let name = create_key(&client, "canary").await;
    use_key(&client, &name).await;
    client.keys().rotate(kms::RotateKeyRequest { name: name.clone(), ..Default::default() }).await.expect("rotates");
    use_key(&client, &name).await;
    let pairs = [
        (create_key_and_sign(&client, kms::Algorithm::Ed25519).await, KeyLayout::ED25519),
        (create_key_and_sign(&client, kms::Algorithm::EcdsaP256Sha256).await, KeyLayout::P256),
        (create_key_and_sign(&client, kms::Algorithm::RsaPss2048Sha256).await, KeyLayout::RSA),
    ];

    let transferred_secrets = import_and_export_keys(&client).await;

    let mappings = process_memory::read_mappings(node.pid()).expect("reads");
    assert!(mappings.iter().any(Mapping::is_locked), "no locked page in {:?}", mapping_names(&mappings));
    let keys = NodeKeys::open(node.dir(), PASSPHRASE);
    let haystacks: Vec<&[u8]> = mappings.iter().map(|mapping| mapping.bytes.as_slice()).collect();
    let namespace_key = keys.namespace_key(&haystacks);
    let get = kms::GetKeyRequest { name: name.clone() };
    let key_id = client.keys().get(get).await.expect("gets").key_id;
    let mut scanner = SecretScanner::default();
    keys.add_resident_keys(&mut scanner);
    scanner.add("a namespace key", namespace_key.expose());
    for version in 1..=2 {
        node_keys::add_material(&mut scanner, &haystacks, &namespace_key, (&key_id, version), KeyLayout::AES);
    }
    for (key_id, layout) in pairs {
        node_keys::add_material(&mut scanner, &haystacks, &namespace_key, (&key_id, 1), layout);
    }
    for (label, bytes) in &transferred_secrets {
        scanner.add(label, bytes);
    }
    assert_no_secrets(&scanner, mappings.iter().filter(|mapping| !mapping.is_locked()));

    // Seal the node, unseal it through the API instead of the passphrase file, and seal it again.
    keys.add_derived_keys(&mut scanner);
    scanner.add("the audit key", keys.audit_key(&haystacks).expose());
    seal_and_wait_for_zeroize(&client, node.pid(), &scanner).await;
    let unseal = wire::UnsealRequest { passphrase: PASSPHRASE.into(), ..Default::default() };
    client.seal().unseal(unseal).await.expect("unseals");
    wait_until("the key to be usable again", async || can_encrypt(&client, &name).await).await;
    seal_and_wait_for_zeroize(&client, node.pid(), &scanner).await;
}

/// Seals the node, and waits until its memory contains no secrets.
async fn seal_and_wait_for_zeroize(client: &Client, pid: u32, scanner: &SecretScanner) {
    client.seal().seal(wire::SealRequest::default()).await.expect("seals");
    let sealed_at = Instant::now();
    for scan in 1.. {
        let elapsed = sealed_at.elapsed();
        let mappings = process_memory::read_mappings(pid).expect("reads");
        let leaks = scan_mappings(scanner, mappings.iter());
        if leaks.is_empty() {
            return;
        }
        let may_retry = elapsed < ZEROIZE_TIMEOUT || scan < SCANS_MIN;
        assert!(may_retry, "secrets still in memory {elapsed:?} after sealing: {leaks:#?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

async fn use_key(client: &Client, name: &str) {
    let encrypt = kms::EncryptRequest { name: name.to_owned(), plaintext: b"an order".to_vec(), ..Default::default() };
    let ciphertext = client.crypto().encrypt(encrypt).await.expect("encrypts").ciphertext;
    let decrypt = kms::DecryptRequest { parent: "namespaces/default".into(), ciphertext, ..Default::default() };
    client.crypto().decrypt(decrypt).await.expect("decrypts");
}

/// Creates a key, signs with it several times, and returns its ID.
async fn create_key_and_sign(client: &Client, algorithm: kms::Algorithm) -> String {
    let key_id = algorithm.as_str_name().to_lowercase().replace('_', "-");
    let parent = "namespaces/default".to_owned();
    let request = kms::CreateKeyRequest { parent, key_id, algorithm: algorithm.into(), ..Default::default() };
    let key = client.keys().create(request).await.expect("creates");
    for _ in 0..5 {
        let sign = kms::SignRequest { name: key.name.clone(), message: b"an order".to_vec(), ..Default::default() };
        client.crypto().sign(sign).await.expect("signs");
    }
    key.key_id
}

/// Imports and exports several keys. Returns the named secrets that must not remain in memory: the keys and their
/// ephemeral wrapping keys.
async fn import_and_export_keys(client: &Client) -> Vec<(&'static str, Vec<u8>)> {
    let wrapping_public_key = create_wrapping_key(client).await;
    let recipient = KeyType::Rsa2048.generate().expect("should generate a key pair");
    let pair = KeyType::P256.generate().expect("should generate a key pair");
    let mut secrets = vec![("an imported private key", pair.private.expose()[36..68].to_vec())];
    for round in 0..4 {
        let import_ephemeral_key = crypto::entropy::secret::<32>();
        let secret = crypto::entropy::array::<32>();
        let (id, algorithm, key) = match round {
            0 => ("brought-pair".to_owned(), kms::Algorithm::EcdsaP256Sha256, pair.private.expose()),
            _ => (format!("brought-{round}"), kms::Algorithm::Aes256Gcm, &secret[..]),
        };
        let encrypted_ephemeral_key =
            asymmetric::oaep_encrypt(&wrapping_public_key, &[], import_ephemeral_key.expose()).expect("encrypts");
        let wrapped =
            [encrypted_ephemeral_key, key_wrap::kwp_wrap(&import_ephemeral_key, key).expect("wraps")].concat();
        let material = crate::key_import::wrap_material(&wrapping_public_key, key)
            .map(|material| kms::WrappedKey { wrapped_key: wrapped, ..material });
        let name = client.keys().import(import_request(&id, algorithm, material)).await.expect("imports").name;
        let public = recipient.public.clone();
        let export =
            kms::ExportKeyVersionRequest { name, version: 1, recipient_public_key: public, ..Default::default() };
        let exported = client.keys().export_version(export).await.expect("exports").wrapped_key;
        let export_ephemeral_key =
            asymmetric::oaep_decrypt(recipient.private.expose(), &[], &exported[..256]).expect("opens");
        // An expanded AES key schedule begins or ends with the first half of the key.
        secrets.push(("the ephemeral wrapping key of an import", import_ephemeral_key.expose()[..16].to_vec()));
        secrets.push(("the ephemeral wrapping key of an export", export_ephemeral_key.expose()[..16].to_vec()));
        if round > 0 {
            secrets.push(("an imported secret", secret.to_vec()));
        }
    }
    secrets
}

async fn can_encrypt(client: &Client, name: &str) -> bool {
    let encrypt = kms::EncryptRequest { name: name.to_owned(), plaintext: b"an order".to_vec(), ..Default::default() };
    client.crypto().encrypt(encrypt).await.is_ok()
}

fn assert_no_secrets<'a>(scanner: &SecretScanner, mappings: impl Iterator<Item = &'a Mapping>) {
    let leaks = scan_mappings(scanner, mappings);
    assert!(leaks.is_empty(), "secrets found in memory: {leaks:#?}");
}

fn scan_mappings<'a>(scanner: &SecretScanner, mappings: impl Iterator<Item = &'a Mapping>) -> Vec<String> {
    let scan_mapping = |mapping: &Mapping| {
        let leaks = scanner.scan(&mapping.bytes);
        leaks.into_iter().map(|needle| format!("{needle} in {}", mapping.name)).collect::<Vec<_>>()
    };
    mappings.flat_map(scan_mapping).collect()
}

fn mapping_names(mappings: &[Mapping]) -> Vec<&str> {
    mappings.iter().map(|mapping| mapping.name.as_str()).collect()
}

/// Asserts that core dumps are disabled, so that a crash cannot write the process's memory to disk.
fn assert_no_core_dumps(pid: u32) {
    let limits = std::fs::read_to_string(format!("/proc/{pid}/limits")).expect("reads");
    let core_limit = limits
        .lines()
        .find(|line| line.starts_with("Max core file size"))
        .expect("limits should include the core file size");
    let values: Vec<&str> = core_limit.split_whitespace().filter(|word| word.parse::<u64>().is_ok()).collect();
    assert_eq!(values, ["0", "0"], "{core_limit}");
}
