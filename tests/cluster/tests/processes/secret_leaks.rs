//! Searches everything that nodes write for known secrets: trace-level logs, Raft logs, audit records, all other files
//! in the data directories, and each process's command line and environment.
//!
//! The known secrets are values returned to clients (data keys, plaintexts, join tokens), values supplied by operators
//! (passphrases, file contents), each node's private key, and the root key and its derived keys. The test unwraps the
//! root key with the passphrase, and decrypts Raft entries and snapshots before searching them. Key material that nodes
//! generate is covered by [`crate::key_lifecycle`].

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

use chancery_client::{Client, key_wrap};
use proto::audit::v1 as audit;
use proto::ca::v1 as ca;
use proto::kms::v1 as kms;
use transport::join_token::JoinToken;
use types::limits::SNAPSHOT_LOG_BYTES_MIN;

use crate::key_import::{create_wrapping_key, import_request, wrap_material};
use crate::support::node_disk::NodeDisk;
use crate::support::node_keys::NodeKeys;
use crate::support::{
    Cluster, ClusterSpec, SecretScanner, create_join_token, create_key, files_under, wait_until, write_private_file,
};

/// Length of the padding in each selector, in bytes.
const SELECTOR_BYTES: usize = 4_000;
/// Number of entries written in one batch.
const BATCH_SIZE: usize = 100;
/// Number of concurrent writers.
const WRITERS: usize = 8;
const PASSPHRASE: &str = "canary passphrase 9b1d7c40";
const PLAINTEXT: &[u8] = b"canary plaintext 5f0c2ae8 of a unary message";
const CONTEXT: &str = "canary context 77e3d101";
const AAD: &[u8] = b"canary additional data e41b09";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logs_and_files_contain_no_secrets() {
    // Two nodes cover both roles, the join and the forwarded calls.
    let plan = ClusterSpec { log_level: "trace", passphrase: Some(PASSPHRASE), ..ClusterSpec::with_nodes(2) };
    let mut cluster = Cluster::start(plan).await;
    let mut scanner = SecretScanner::default();
    scanner.add("the passphrase", PASSPHRASE.as_bytes());
    let disks = NodeDisk::for_cluster(&cluster);
    for (node, disk) in cluster.nodes.iter().zip(&disks) {
        add_node_secrets(&mut scanner, node.dir(), &disk.keys);
    }
    use_keys(&cluster, &mut scanner).await;
    import_and_export_keys(&cluster, &mut scanner).await;
    use_command_line(&cluster, &mut scanner).await;
    create_join_tokens(&cluster, &mut scanner).await;
    let processes: Vec<String> = cluster.nodes.iter().map(|node| format!("/proc/{}", node.pid())).collect();
    for process in processes {
        for file in ["cmdline", "environ"] {
            assert_file_clean(&scanner, &Path::new(&process).join(file));
        }
    }

    cluster.nodes.iter_mut().for_each(crate::support::Node::stop);
    for node in &cluster.nodes {
        let log = node.log();
        assert!(log.contains("TRACE") && log.contains("DEBUG"), "node should log at trace level");
        assert!(scanner.scan(log.as_bytes()).is_empty(), "secrets found in a log: {:?}", scanner.scan(log.as_bytes()));
        assert_data_dir_clean(&scanner, node.dir());
    }
    disks.iter().for_each(|disk| assert_decrypted_clean(&scanner, &disk.decrypted_contents()));
    let planted = [b"some text, then ".as_slice(), hex::encode(PLAINTEXT).as_bytes(), b" and more"].concat();
    assert_eq!(scanner.scan(&planted).len(), 1, "scanner should find a planted secret");
}

/// Grows the log beyond `limits::SNAPSHOT_LOG_BYTES_MIN` to trigger a snapshot, then searches the snapshot.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn snapshots_contain_no_secrets() {
    let mut cluster = Cluster::start(ClusterSpec { passphrase: Some(PASSPHRASE), ..ClusterSpec::with_nodes(1) }).await;
    let mut scanner = SecretScanner::default();
    scanner.add("the passphrase", PASSPHRASE.as_bytes());
    let disk = NodeDisk::for_cluster(&cluster).remove(0);
    add_node_secrets(&mut scanner, cluster.nodes[0].dir(), &disk.keys);
    use_keys(&cluster, &mut scanner).await;
    import_and_export_keys(&cluster, &mut scanner).await;
    create_join_tokens(&cluster, &mut scanner).await;
    let client = cluster.client().await;
    let writers: Vec<_> = (0..WRITERS).map(|n| tokio::spawn(grow_log(client.clone(), n))).collect();
    for writer in writers {
        writer.await.expect("should finish");
    }
    let snapshots = cluster.nodes[0].dir().join("raft/snapshots");
    let is_snapshot = |file: &std::path::PathBuf| file.extension().is_some_and(|extension| extension == "snapshot");
    wait_until("a snapshot", async || snapshots.exists() && files_under(&snapshots).iter().any(is_snapshot)).await;
    cluster.nodes[0].stop();
    assert_data_dir_clean(&scanner, cluster.nodes[0].dir());
    assert_decrypted_clean(&scanner, &disk.snapshots());
}

/// Writes batches of large entries until this writer has produced slightly more than its share of the snapshot
/// threshold.
async fn grow_log(client: Client, writer: usize) {
    let entry = |n: usize| ca::Entry {
        name: format!("namespaces/default/entries/e{writer}-{n}"),
        path: format!("/ns/default/e{writer}/{n}"),
        parent_agent: "agents/-".into(),
        selectors: vec![format!("unix:path:/{}", "x".repeat(SELECTOR_BYTES))],
        ..Default::default()
    };
    let parent = || "namespaces/default".to_owned();
    let create = |n: usize| ca::CreateEntryRequest {
        parent: parent(),
        entry_id: format!("e{writer}-{n}"),
        entry: Some(entry(n)),
        ..Default::default()
    };
    let creates = (0..BATCH_SIZE).map(create).collect();
    let create_batch = ca::BatchWriteEntriesRequest { parent: parent(), creates, ..Default::default() };
    client.entries().batch_write(create_batch).await.expect("registers");
    let update = |n: usize| ca::UpdateEntryRequest {
        entry: Some(entry(n)),
        update_mask: Some(prost_types::FieldMask { paths: vec!["selectors".into()] }),
        ..Default::default()
    };
    for _ in 0..SNAPSHOT_LOG_BYTES_MIN as usize * 17 / 16 / (BATCH_SIZE * SELECTOR_BYTES) / WRITERS {
        let updates = (0..BATCH_SIZE).map(update).collect();
        let update_batch = ca::BatchWriteEntriesRequest { parent: parent(), updates, ..Default::default() };
        client.entries().batch_write(update_batch).await.expect("updates");
    }
}

/// Adds the node's private key, the root key and the keys derived from it (docs/spec/seal.md) to the scanner.
fn add_node_secrets(scanner: &mut SecretScanner, dir: &Path, keys: &NodeKeys) {
    let identity = std::fs::read(dir.join("identity.key")).expect("reads");
    // In a PKCS#8 EC key (RFC 5915), the private scalar is the 32-byte octet string.
    let offset =
        identity.windows(2).position(|window| window == [0x04, 0x20]).expect("key should contain a private scalar") + 2;
    scanner.add("a node's private key", &identity[offset..offset + 32]);
    keys.add_resident_keys(scanner);
    keys.add_derived_keys(scanner);
}

/// Calls the cryptographic operations on every node, with a known secret in every sensitive field.
async fn use_keys(cluster: &Cluster, scanner: &mut SecretScanner) {
    scanner.add("the plaintext", PLAINTEXT);
    scanner.add("the context", CONTEXT.as_bytes());
    scanner.add("the additional data", AAD);
    let client = cluster.client().await;
    let name = create_key(&client, "canary").await;
    let context = BTreeMap::from([("tenant".to_owned(), CONTEXT.to_owned())]);
    for node in 0..cluster.nodes.len() {
        let client = cluster.node_client(node).await;
        let encrypt = kms::EncryptRequest {
            name: name.clone(),
            plaintext: PLAINTEXT.to_vec(),
            context: context.clone(),
            additional_authenticated_data: AAD.to_vec(),
            ..Default::default()
        };
        let ciphertext = client.crypto().encrypt(encrypt).await.expect("encrypts").ciphertext;
        let decrypt = kms::DecryptRequest {
            parent: "namespaces/default".into(),
            ciphertext,
            context: context.clone(),
            additional_authenticated_data: AAD.to_vec(),
            ..Default::default()
        };
        let invalid_request = kms::DecryptRequest { context: BTreeMap::new(), ..decrypt.clone() };
        client.crypto().decrypt(invalid_request).await.expect_err("decryption with the wrong context should fail");
        assert_eq!(client.crypto().decrypt(decrypt).await.expect("decrypts").plaintext, PLAINTEXT);
        let data_key = kms::GenerateDataKeyRequest { name: name.clone(), ..Default::default() };
        let generated = client.crypto().generate_data_key(data_key).await.expect("should generate a data key");
        scanner.add("a data key", &generated.plaintext);
        let item = kms::EncryptItem {
            plaintext: PLAINTEXT.to_vec(),
            context: context.clone(),
            additional_authenticated_data: AAD.to_vec(),
            ..Default::default()
        };
        let batch = kms::BatchEncryptRequest { name: name.clone(), items: vec![item; 2], ..Default::default() };
        client.crypto().batch_encrypt(batch).await.expect("encrypts");
        let random = kms::GenerateRandomRequest { parent: "namespaces/default".into(), length_bytes: 32 };
        scanner.add(
            "random bytes",
            &client.crypto().generate_random(random).await.expect("should generate random bytes").data,
        );
        client
            .keys()
            .rotate(kms::RotateKeyRequest { name: name.clone(), ..Default::default() })
            .await
            .expect("rotates");
    }
}

/// Imports a known symmetric key and a known private key, and exports both from every node.
async fn import_and_export_keys(cluster: &Cluster, scanner: &mut SecretScanner) {
    let client = cluster.client().await;
    let wrapping_public_key = create_wrapping_key(&client).await;
    let pair = crypto::asymmetric::KeyType::P256.generate().expect("should generate a key pair");
    let secret = crypto::entropy::array::<32>();
    scanner.add("an imported secret", &secret);
    // The private scalar within the PKCS#8 encoding (RFC 5915).
    scanner.add("an imported private key", &pair.private.expose()[36..68]);
    let recipient = crypto::asymmetric::KeyType::Rsa2048.generate().expect("should generate a key pair");
    let private = recipient.private.expose();
    for (id, algorithm, key) in [
        ("brought-secret", kms::Algorithm::Aes256Gcm, &secret[..]),
        ("brought-pair", kms::Algorithm::EcdsaP256Sha256, pair.private.expose()),
    ] {
        let import = import_request(id, algorithm, wrap_material(&wrapping_public_key, key));
        // The material of a rejected import must not leak either.
        let mut invalid_request = import.clone();
        invalid_request.key.as_mut().expect("request should have a key").algorithm = kms::Algorithm::Ed25519.into();
        client.keys().import(invalid_request).await.expect_err("import with the wrong algorithm should fail");
        let name = client.keys().import(import).await.expect("imports").name;
        for node in 0..cluster.nodes.len() {
            let name = name.clone();
            let recipient = recipient.public.clone();
            let export = kms::ExportKeyVersionRequest {
                name,
                version: 1,
                recipient_public_key: recipient,
                ..Default::default()
            };
            let exported = cluster.node_client(node).await.keys().export_version(export).await.expect("exports");
            let decrypted = key_wrap::unwrap_with(private, &exported.wrapped_key).expect("opens");
            assert_eq!(decrypted.expose(), key);
        }
    }
}

/// Encrypts and decrypts a file with the CLI, and checks that the plaintext is written only to the requested output
/// file.
async fn use_command_line(cluster: &Cluster, scanner: &mut SecretScanner) {
    let content = "canary of a file c8d2 ".repeat(8_000);
    scanner.add("the file contents", &content.as_bytes()[..64]);
    let dir = cluster.scratch_dir().join("files");
    transport::private_file::create_dir(&dir).expect("should create the directory");
    let plaintext_file = write_private_file(dir.join("clear"), &content);
    let path = |name: &str| dir.join(name).to_str().expect("text").to_owned();
    let run = |arguments: &[&str]| {
        let output = cluster.cli(&cluster.root, arguments);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        assert!(scanner.scan(&[output.stdout, output.stderr].concat()).is_empty(), "{arguments:?} printed a secret");
    };
    run(&["encrypt", "canary", "--in", plaintext_file.to_str().expect("text"), "--out", &path("sealed")]);
    run(&["decrypt", "--in", &path("sealed"), "--out", &path("opened")]);
    assert!(scanner.scan(&std::fs::read(path("sealed")).expect("reads")).is_empty());
    for (format, bytes) in [("hex", 2 * 48 + 1), ("base64", 64 + 1), ("raw", 48)] {
        let generated = cluster.cli(&cluster.root, &["crypto", "random", "--bytes", "48", "--format", format]);
        assert!(generated.status.success() && generated.stdout.len() == bytes, "{format}: {generated:?}");
    }
    assert_eq!(std::fs::read(path("opened")).expect("reads"), content.as_bytes());
}

/// Creates two join tokens and redeems one of them.
async fn create_join_tokens(cluster: &Cluster, scanner: &mut SecretScanner) {
    let client = cluster.client().await;
    for agent in ["canary-1", "canary-2"] {
        let text = create_join_token(&client, Some(agent)).await;
        scanner.add("a join token", text.as_bytes());
        scanner.add("a join token's secret", JoinToken::parse(&text).expect("join token should parse").secret.expose());
        if agent == "canary-2" {
            let bearer = crate::support::Operator::new(&cluster.scratch_dir().join("bearer"), "agents/canary-2");
            let bearer = cluster.client_as(&bearer, &[0]).await;
            let request = ca::RedeemTokenRequest { token: text, ..Default::default() };
            bearer.agents().redeem_token(request).await.expect("redeems");
        }
    }
    let search = audit::SearchRequest { principal: "join-token".into(), ..Default::default() };
    let is_redemption =
        |record: &audit::Record| record.action == "AgentService.RedeemToken" && record.outcome == "allow";
    // Wait for the audit record of the redemption, so that the search covers it. A mutation's record is written
    // slightly after the commit.
    wait_until("the audit record of the token redemption", async || {
        client.audit().search(search.clone()).await.expect("searches").records.iter().any(is_redemption)
    })
    .await;
}

/// Checks every file in a data directory for secrets, except `identity.key`, which stores the node's private key by
/// design.
fn assert_data_dir_clean(scanner: &SecretScanner, dir: &Path) {
    let files = files_under(dir);
    for part in ["raft/log", "audit/cluster", "audit/node-", "seal.json", "node.json", "members.json", "raft.witness"] {
        let is_part = |file: &&std::path::PathBuf| file.to_string_lossy().contains(part);
        let bytes: u64 =
            files.iter().filter(is_part).map(|file| file.metadata().expect("file should exist").len()).sum();
        assert!(bytes > 0, "no data under {part} in {files:?}");
    }
    let records = files.iter().filter(|file| file.to_string_lossy().contains("audit/cluster"));
    let records: Vec<u8> = records.flat_map(|file| std::fs::read(file).expect("reads")).collect();
    assert!(
        String::from_utf8_lossy(&records).contains("namespaces/default/keys/canary"),
        "audit records should contain resource names in plaintext"
    );
    for file in files.iter().filter(|file| !file.ends_with("identity.key")) {
        assert_file_clean(scanner, file);
    }
}

/// Checks decrypted Raft entries or snapshots for secrets. This is what an attacker with the storage key could read.
fn assert_decrypted_clean(scanner: &SecretScanner, decrypted: &[Vec<u8>]) {
    let decrypted = decrypted.concat();
    assert!(
        String::from_utf8_lossy(&decrypted).contains("brought-secret"),
        "decrypted data should contain resource names in plaintext"
    );
    let leaks = scanner.scan(&decrypted);
    assert!(leaks.is_empty(), "secrets protected only by the storage key: {leaks:?}");
}

/// Checks each node's output and raw files for secrets. Does not decrypt Raft entries or snapshots.
pub(crate) fn assert_nodes_clean(scanner: &SecretScanner, cluster: &Cluster) {
    for node in &cluster.nodes {
        let leaks = scanner.scan(node.log().as_bytes());
        assert!(leaks.is_empty(), "secrets found in a node's output: {leaks:?}");
        files_under(node.dir()).iter().for_each(|file| assert_file_clean(scanner, file));
    }
}

fn assert_file_clean(scanner: &SecretScanner, file: &Path) {
    let leaks = match std::fs::read(file) {
        // Only root can read a node's environment (see `private_memory` in the CLI).
        Err(error) if file.ends_with("environ") && error.kind() == ErrorKind::PermissionDenied => return,
        read => read.expect("reads"),
    };
    let leaks = scanner.scan(&leaks);
    assert!(leaks.is_empty(), "{}: {leaks:?}", file.display());
}
