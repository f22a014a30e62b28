//! Secrets that this test knows are searched for in everything that nodes leave behind: logs at trace level, Raft logs,
//! audit records, every other file of every data folder, and what the system shows of the processes.
//!
//! It knows what clients are given (data keys, plaintexts, join tokens), what operators give (passphrases, decrypted
//! outputs), each node's private key, and the root key, which it unwraps with the passphrase, with the keys derived
//! from it. Raft's entries and snapshots are opened before they are searched. The material that nodes draw is looked for in [`crate::lives`].

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

use chancery_client::token::JoinToken;
use chancery_client::{Client, key_wrap};
use proto::audit::v1 as audit;
use proto::ca::v1 as ca;
use proto::kms::v1 as kms;
use types::limits::SNAPSHOT_LOG_BYTES_MIN;

use crate::import::{import, wrapped, wrapping_key};
use crate::support::disk::Disk;
use crate::support::secrets::NodeKeys;
use crate::support::{Cluster, Needles, Plan, create_key, files_under, join_token, private, until};

/// Bytes of a long selector.
const LONG: usize = 4_000;
/// Entries that have one and are written in one batch.
const AT_ONCE: usize = 100;
/// How many write at the same time.
const WRITERS: usize = 8;
const PASSPHRASE: &str = "canary passphrase 9b1d7c40";
const PLAINTEXT: &[u8] = b"canary plaintext 5f0c2ae8 of a unary message";
const CONTEXT: &str = "canary context 77e3d101";
const AAD: &[u8] = b"canary additional data e41b09";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_secret_is_in_any_log_record_or_file() {
    let plan = Plan { log_level: "trace", passphrase: Some(PASSPHRASE), ..Plan::of(3) };
    let mut cluster = Cluster::form(plan).await;
    let mut needles = Needles::default();
    needles.add("the passphrase", PASSPHRASE.as_bytes());
    let disks = Disk::all(&cluster);
    for (node, disk) in cluster.nodes.iter().zip(&disks) {
        add_node_secrets(&mut needles, node.dir(), &disk.keys);
    }
    use_keys(&cluster, &mut needles).await;
    bring_and_take(&cluster, &mut needles).await;
    use_command_line(&cluster, &mut needles).await;
    make_tokens(&cluster, &mut needles).await;
    let processes: Vec<String> = cluster.nodes.iter().map(|node| format!("/proc/{}", node.pid())).collect();
    for process in processes {
        for file in ["cmdline", "environ"] {
            assert_clean(&needles, &Path::new(&process).join(file));
        }
    }

    cluster.nodes.iter_mut().for_each(crate::support::Node::stop);
    for node in &cluster.nodes {
        let log = node.log();
        assert!(log.contains("TRACE") && log.contains("DEBUG"), "logs at trace level");
        assert!(needles.found_in(log.as_bytes()).is_empty(), "in a log: {:?}", needles.found_in(log.as_bytes()));
        search_folder(&needles, node.dir());
    }
    disks.iter().for_each(|disk| search_opened(&needles, &disk.opened()));
    let planted = [b"some text, then ".as_slice(), hex::encode(PLAINTEXT).as_bytes(), b" and more"].concat();
    assert_eq!(needles.found_in(&planted).len(), 1, "the search finds what is there");
}

/// A snapshot is written when the log has grown by so much (`limits::SNAPSHOT_LOG_BYTES_MIN`).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_secret_is_in_a_snapshot() {
    let mut cluster = Cluster::form(Plan { passphrase: Some(PASSPHRASE), ..Plan::of(1) }).await;
    let mut needles = Needles::default();
    needles.add("the passphrase", PASSPHRASE.as_bytes());
    let disk = Disk::all(&cluster).remove(0);
    add_node_secrets(&mut needles, cluster.nodes[0].dir(), &disk.keys);
    use_keys(&cluster, &mut needles).await;
    bring_and_take(&cluster, &mut needles).await;
    make_tokens(&cluster, &mut needles).await;
    let client = cluster.client().await;
    let writers: Vec<_> = (0..WRITERS).map(|n| tokio::spawn(grow_log(client.clone(), n))).collect();
    for writer in writers {
        writer.await.expect("ends");
    }
    let snapshots = cluster.nodes[0].dir().join("raft/snapshots");
    let is_snapshot = |file: &std::path::PathBuf| file.extension().is_some_and(|extension| extension == "snapshot");
    until("a snapshot", async || snapshots.exists() && files_under(&snapshots).iter().any(is_snapshot)).await;
    cluster.nodes[0].stop();
    search_folder(&needles, cluster.nodes[0].dir());
    search_opened(&needles, &disk.snapshots());
}

/// Writes its part of that, and a little more: batches of long entries, over and over.
async fn grow_log(client: Client, writer: usize) {
    let entry = |n: usize| ca::Entry {
        name: format!("namespaces/default/entries/e{writer}-{n}"),
        path: format!("/ns/default/e{writer}/{n}"),
        parent_agent: "agents/-".into(),
        selectors: vec![format!("unix:path:/{}", "x".repeat(LONG))],
        ..Default::default()
    };
    let parent = || "namespaces/default".to_owned();
    let create = |n: usize| ca::CreateEntryRequest {
        parent: parent(),
        entry_id: format!("e{writer}-{n}"),
        entry: Some(entry(n)),
        ..Default::default()
    };
    let creates = (0..AT_ONCE).map(create).collect();
    let first = ca::BatchWriteEntriesRequest { parent: parent(), creates, ..Default::default() };
    client.entries().batch_write(first).await.expect("registers");
    let update = |n: usize| ca::UpdateEntryRequest {
        entry: Some(entry(n)),
        update_mask: Some(prost_types::FieldMask { paths: vec!["selectors".into()] }),
        ..Default::default()
    };
    for _ in 0..SNAPSHOT_LOG_BYTES_MIN as usize * 17 / 16 / (AT_ONCE * LONG) / WRITERS {
        let updates = (0..AT_ONCE).map(update).collect();
        let again = ca::BatchWriteEntriesRequest { parent: parent(), updates, ..Default::default() };
        client.entries().batch_write(again).await.expect("updates");
    }
}

/// The node's private key, and the root key with what is derived from it (docs/spec/seal.md).
fn add_node_secrets(needles: &mut Needles, folder: &Path, keys: &NodeKeys) {
    let identity = std::fs::read(folder.join("identity.key")).expect("reads");
    // PKCS#8 of an EC key (RFC 5915): the private number is the octet string of 32 bytes.
    let at = identity.windows(2).position(|window| window == [0x04, 0x20]).expect("a private number") + 2;
    needles.add("a node's private key", &identity[at..at + 32]);
    keys.add_kept(needles);
    keys.add_derived(needles);
}

/// The uses of keys, with a secret in every field that holds one.
async fn use_keys(cluster: &Cluster, needles: &mut Needles) {
    needles.add("the plaintext", PLAINTEXT);
    needles.add("the context", CONTEXT.as_bytes());
    needles.add("the additional data", AAD);
    let client = cluster.client().await;
    let name = create_key(&client, "canary").await;
    let context = BTreeMap::from([("tenant".to_owned(), CONTEXT.to_owned())]);
    for node in 0..cluster.nodes.len() {
        let client = cluster.client_of(node).await;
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
        let wrong = kms::DecryptRequest { context: BTreeMap::new(), ..decrypt.clone() };
        client.crypto().decrypt(wrong).await.expect_err("does not verify");
        assert_eq!(client.crypto().decrypt(decrypt).await.expect("decrypts").plaintext, PLAINTEXT);
        let data_key = kms::GenerateDataKeyRequest { name: name.clone(), ..Default::default() };
        let drawn = client.crypto().generate_data_key(data_key).await.expect("draws");
        needles.add("a data key", &drawn.plaintext);
        let item = kms::EncryptItem {
            plaintext: PLAINTEXT.to_vec(),
            context: context.clone(),
            additional_authenticated_data: AAD.to_vec(),
            ..Default::default()
        };
        let batch = kms::BatchEncryptRequest { name: name.clone(), items: vec![item; 2] };
        client.crypto().batch_encrypt(batch).await.expect("encrypts");
        let random = kms::GenerateRandomRequest { parent: "namespaces/default".into(), length_bytes: 32 };
        needles.add("random bytes", &client.crypto().generate_random(random).await.expect("draws").data);
        client
            .keys()
            .rotate(kms::RotateKeyRequest { name: name.clone(), ..Default::default() })
            .await
            .expect("rotates");
    }
}

/// Keys that are known here because they came from here, one of each kind, and went back out.
async fn bring_and_take(cluster: &Cluster, needles: &mut Needles) {
    let client = cluster.client().await;
    let to = wrapping_key(&client).await;
    let pair = crypto::asymmetric::KeyType::P256.generate().expect("draws");
    let secret = crypto::entropy::array::<32>();
    needles.add("an imported secret", &secret);
    // PKCS#8 of RFC 5915: the scalar.
    needles.add("an imported private key", &pair.private.expose()[36..68]);
    let recipient = crypto::asymmetric::KeyType::Rsa2048.generate().expect("draws");
    let private = recipient.private.expose();
    for (id, algorithm, key) in [
        ("brought-secret", kms::Algorithm::Aes256Gcm, &secret[..]),
        ("brought-pair", kms::Algorithm::EcdsaP256Sha256, pair.private.expose()),
    ] {
        let import = import(id, algorithm, wrapped(&to, key));
        // What a refused one held is as secret.
        let mut wrong = import.clone();
        wrong.key.as_mut().expect("is there").algorithm = kms::Algorithm::Ed25519.into();
        client.keys().import(wrong).await.expect_err("is no such key");
        let name = client.keys().import(import).await.expect("imports").name;
        for node in 0..cluster.nodes.len() {
            let (name, recipient) = (name.clone(), recipient.public.clone());
            let export = kms::ExportKeyVersionRequest { name, version: 1, recipient, ..Default::default() };
            let exported = cluster.client_of(node).await.keys().export_version(export).await.expect("exports");
            let opened = key_wrap::unwrap_with(private, &exported.wrapped).expect("opens");
            assert_eq!(opened.expose(), key);
        }
    }
}

/// A file through the command line: the output is written where it was asked for and nowhere else.
async fn use_command_line(cluster: &Cluster, needles: &mut Needles) {
    let content = "canary of a file c8d2 ".repeat(8_000);
    needles.add("a file", &content.as_bytes()[..64]);
    let folder = cluster.scratch().join("files");
    chancery_client::private_file::create_folder(&folder).expect("a folder");
    let clear = private(folder.join("clear"), &content);
    let path = |name: &str| folder.join(name).to_str().expect("text").to_owned();
    let run = |arguments: &[&str]| {
        let done = cluster.cli(&cluster.root, arguments);
        assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
        assert!(needles.found_in(&[done.stdout, done.stderr].concat()).is_empty(), "printed by {arguments:?}");
    };
    run(&["encrypt", "canary", "--in", clear.to_str().expect("text"), "--out", &path("sealed")]);
    run(&["decrypt", "--in", &path("sealed"), "--out", &path("opened")]);
    assert!(needles.found_in(&std::fs::read(path("sealed")).expect("reads")).is_empty());
    for (format, bytes) in [("hex", 2 * 48 + 1), ("base64", 64 + 1), ("raw", 48)] {
        let drawn = cluster.cli(&cluster.root, &["random", "--bytes", "48", "--format", format]);
        assert!(drawn.status.success() && drawn.stdout.len() == bytes, "{format}: {drawn:?}");
    }
    assert_eq!(std::fs::read(path("opened")).expect("reads"), content.as_bytes());
}

/// Tokens: one that is not used and one that is.
async fn make_tokens(cluster: &Cluster, needles: &mut Needles) {
    let client = cluster.client().await;
    for agent in ["canary-1", "canary-2"] {
        let text = join_token(&client, Some(agent)).await;
        needles.add("a join token", text.as_bytes());
        needles.add("a join token's secret", JoinToken::parse(&text).expect("a token").secret.expose());
        if agent == "canary-2" {
            let bearer = crate::support::Operator::new(&cluster.scratch().join("bearer"), "agents/canary-2");
            let bearer = cluster.client_to(&bearer, &[0]).await;
            let request = ca::RedeemAgentTokenRequest { token: text, ..Default::default() };
            bearer.agents().redeem_token(request).await.expect("redeems");
        }
    }
    let search = audit::SearchRequest { principal: "join-token".into(), ..Default::default() };
    let redeemed = |record: &audit::Record| record.action == "AgentService.RedeemToken" && record.outcome == "allow";
    // What is searched for secrets tells of their use. A change's record is made with it, and written a moment later.
    until("the record of the token's use", async || {
        client.audit().search(search.clone()).await.expect("searches").records.iter().any(redeemed)
    })
    .await;
}

/// Every file of a data folder but the one whose very purpose is to hold a key, which nobody else may read.
fn search_folder(needles: &Needles, folder: &Path) {
    let files = files_under(folder);
    for part in ["raft/log", "audit/cluster", "audit/node-", "seal.json", "node.json", "members.json", "raft.witness"] {
        let is_part = |file: &&std::path::PathBuf| file.to_string_lossy().contains(part);
        let bytes: u64 = files.iter().filter(is_part).map(|file| file.metadata().expect("is there").len()).sum();
        assert!(bytes > 0, "nothing under {part} in {files:?}");
    }
    let records = files.iter().filter(|file| file.to_string_lossy().contains("audit/cluster"));
    let records: Vec<u8> = records.flat_map(|file| std::fs::read(file).expect("reads")).collect();
    assert!(String::from_utf8_lossy(&records).contains("namespaces/default/keys/canary"), "names are there in clear");
    for file in files.iter().filter(|file| !file.ends_with("identity.key")) {
        assert_clean(needles, file);
    }
}

/// Entries or snapshots, as whoever has the storage key reads them.
fn search_opened(needles: &Needles, opened: &[Vec<u8>]) {
    let opened = opened.concat();
    assert!(String::from_utf8_lossy(&opened).contains("brought-secret"), "names are there in clear");
    let found = needles.found_in(&opened);
    assert!(found.is_empty(), "under the storage key alone: {found:?}");
}

/// What the nodes have printed, and their files as they lie there: entries and snapshots are not opened.
pub(crate) fn search_nodes(needles: &Needles, cluster: &Cluster) {
    for node in &cluster.nodes {
        let found = needles.found_in(node.log().as_bytes());
        assert!(found.is_empty(), "in what a node printed: {found:?}");
        files_under(node.dir()).iter().for_each(|file| assert_clean(needles, file));
    }
}

fn assert_clean(needles: &Needles, file: &Path) {
    let found = match std::fs::read(file) {
        // A node's environment is for root only (`private_memory` in the command line).
        Err(error) if file.ends_with("environ") && error.kind() == ErrorKind::PermissionDenied => return,
        read => read.expect("reads"),
    };
    let found = needles.found_in(&found);
    assert!(found.is_empty(), "{}: {found:?}", file.display());
}
