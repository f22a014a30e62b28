//! Tests for manual and scheduled backups of a running cluster, their contents, and restoring from them.
#![expect(clippy::expect_used, reason = "a test should panic if its setup fails")]

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::support::keys::{create_key, decrypt_request, rotate};
use crate::support::{Cluster, ClusterOptions, LONG_ELECTION_TIMEOUT, clear_waiting_period, wait_until};
use chancery_client::Client;
use crypto::recipients::Identity;
use proto::cluster::v1 as wire;
use proto::kms::v1 as kms;
use server::Config;
use server::backup::{self, BackupError};
use server::config::BackupSettings;
use server::restore::{RestoreOptions, RestoreOutcome};
use types::{Generation, Reason, SpkiHash};

const KEY: &str = "namespaces/default/keys/orders";

fn backup_settings(identity: &Identity, dir: Option<PathBuf>) -> BackupSettings {
    BackupSettings { recipients: Some(vec![identity.recipient().to_string()]), dir, ..BackupSettings::default() }
}

async fn back_up(client: &Client, path: &Path) {
    let mut stream = client.backups().create(wire::CreateBackupRequest {}).await.expect("create should succeed");
    let mut bytes = Vec::new();
    while let Some(message) = stream.next().await.expect("stream should continue") {
        bytes.extend_from_slice(&message.chunk);
    }
    std::fs::write(path, bytes).expect("writes");
}

/// Creates and rotates keys until `stop` is set. Returns the number of keys created.
async fn generate_load(client: Client, stop: Arc<AtomicBool>) -> u32 {
    let mut created = 0;
    while !stop.load(Ordering::Relaxed) {
        create_key(&client, &format!("load-{created}")).await;
        rotate(&client, KEY).await;
        created += 1;
    }
    created
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn backups_under_load_verify_on_every_node() {
    let identity = Identity::generate();
    let dir = tempfile::tempdir().expect("create temp dir");
    let cluster = Cluster::form_with_backups(3, backup_settings(&identity, None)).await;
    let client = cluster.client().await;
    create_key(&client, "orders").await;
    let pay = wire::CreateNamespaceRequest { namespace_id: "pay".into(), ..Default::default() };
    client.namespaces().create(pay).await.expect("creates");
    let stop = Arc::new(AtomicBool::new(false));
    let load_task = tokio::spawn(generate_load(client.clone(), Arc::clone(&stop)));
    let list_keys =
        kms::ListKeysRequest { parent: "namespaces/default".into(), page_size: 1_000, ..Default::default() };
    let acknowledged = || async { client.keys().list(list_keys.clone()).await.expect("lists").keys.len() as u64 };
    // The third key is created only after the first rotation.
    wait_until("the load task to rotate the key", || async { acknowledged().await >= 3 }).await;
    let mut keys = 1;
    for node in 0..3 {
        let path = dir.path().join(format!("{node}.chybackup"));
        let before = acknowledged().await;
        back_up(&cluster.node_client(node).await, &path).await;
        let verified =
            backup::verify(&path, std::slice::from_ref(&identity), &[], &mut |_| {}).expect("verify should succeed");
        assert_eq!((verified.inspected.manifest.node, verified.probes), (node as u64 + 1, 2));
        assert!(verified.keys >= before, "backup should contain every acknowledged key: {} of {before}", verified.keys);
        assert!(verified.versions > verified.keys && verified.audit_leaves > verified.keys);
        assert!(verified.keys >= keys, "later backups should not contain fewer keys");
        keys = verified.keys;
    }
    stop.store(true, Ordering::Relaxed);
    assert!(load_task.await.expect("should finish") > 0, "load task should have created keys");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn node_without_quorum_can_be_backed_up() {
    let identity = Identity::generate();
    let dir = tempfile::tempdir().expect("create temp dir");
    let mut cluster = Cluster::form_with_backups(3, backup_settings(&identity, None)).await;
    create_key(&cluster.client().await, "orders").await;
    cluster.wait_caught_up(0).await;
    let client = cluster.node_client(0).await;
    cluster.kill(1).await;
    cluster.kill(2).await;
    let path = dir.path().join("last.chybackup");
    back_up(&client, &path).await;
    let verified = backup::verify(&path, &[identity], &[], &mut |_| {}).expect("verify should succeed");
    assert_eq!(verified.keys, 1);
    cluster.kill(0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn leader_writes_the_backup_that_every_node_lists() {
    let identity = Identity::generate();
    let dir = tempfile::tempdir().expect("create temp dir");
    let options = ClusterOptions {
        size: 2,
        backup: backup_settings(&identity, Some(dir.path().to_owned())),
        election_timeout: Some(LONG_ELECTION_TIMEOUT),
        ..ClusterOptions::default()
    };
    let cluster = Cluster::form_with_options(options).await;
    let client = cluster.node_client(1).await;
    let list = || async { client.backups().list(wire::ListBackupsRequest::default()).await.expect("lists") };
    wait_until("the first backup", || async { !list().await.backups.is_empty() }).await;
    let response = list().await;
    assert_eq!(response.retention.map(|retention| retention.seconds), Some(7 * 86_400));
    assert_eq!(response.recipients, [identity.recipient().to_string()]);
    let name = response.backups.first().map(|backup| backup.name.clone()).expect("a backup should be listed");
    let path = dir.path().join(name);
    let verified = backup::verify(&path, &[identity], &[], &mut |_| {}).expect("verify should succeed");
    assert_eq!((verified.inspected.manifest.node, response.backups.len()), (1, 1));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn backup_fails_without_recipients() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    let error = client.backups().create(wire::CreateBackupRequest {}).await.expect_err("request should be refused");
    assert_eq!(error.reason(), Some(Reason::PreconditionFailed));
    assert!(error.to_string().contains("backup.recipients"), "{error}");
    let listed = client.backups().list(wire::ListBackupsRequest::default()).await.expect("lists");
    assert!(listed.directory.is_empty() && listed.backups.is_empty());
    cluster.stop_all().await;
}

async fn encrypt(client: &Client, plaintext: &[u8]) -> Vec<u8> {
    encrypt_with(client, KEY, plaintext).await
}

async fn encrypt_with(client: &Client, name: &str, plaintext: &[u8]) -> Vec<u8> {
    let request = kms::EncryptRequest { name: name.into(), plaintext: plaintext.to_vec(), ..Default::default() };
    client.crypto().encrypt(request).await.expect("encrypts").ciphertext
}

async fn decrypt(client: &Client, ciphertext: &[u8]) -> Result<Vec<u8>, chancery_client::Error> {
    client.crypto().decrypt(decrypt_request(ciphertext)).await.map(|response| response.plaintext)
}

/// Creates a key, encrypts with it, destroys it, and returns the ciphertext.
async fn destroyed_key_ciphertext(client: &Client) -> Vec<u8> {
    create_key(client, "gone").await;
    let name = "namespaces/default/keys/gone";
    let ciphertext = encrypt_with(client, name, b"unrecoverable").await;
    client.keys().disable(kms::DisableKeyRequest { name: name.into(), ..Default::default() }).await.expect("disables");
    clear_waiting_period(client, name).await;
    client
        .keys()
        .destroy(kms::DestroyKeyRequest { name: name.into(), force: true, ..Default::default() })
        .await
        .expect("destroys");
    ciphertext
}

pub(crate) fn restore_options(
    config: Config,
    source: Option<PathBuf>,
    identities: Vec<Identity>,
    cluster_key: SpkiHash,
) -> RestoreOptions {
    RestoreOptions {
        config,
        source,
        identities,
        until: None,
        force: false,
        accepts_loss: false,
        pinned: vec![cluster_key],
        compromised: false,
        latest_generation: Generation::NONE,
        shares: None,
        passphrase: None,
        is_copy: false,
    }
}

pub(crate) async fn restore(options: RestoreOptions) -> Result<RestoreOutcome, BackupError> {
    let restore = move || server::restore::restore(&options, &mut |_| Ok(()));
    tokio::task::spawn_blocking(restore).await.expect("should finish")
}

/// Kills every node, then restores a new generation from a backup that was taken under load.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn lost_cluster_is_restored_from_backup() {
    let identity = Identity::generate();
    let dir = tempfile::tempdir().expect("create temp dir");
    let mut lost = Cluster::form_with_backups(3, backup_settings(&identity, None)).await;
    let client = lost.node_client(0).await;
    create_key(&client, "orders").await;
    let old_ciphertext = encrypt(&client, b"under version 1").await;
    let destroyed_ciphertext = destroyed_key_ciphertext(&client).await;
    let token_request = wire::CreateJoinTokenRequest { kind: wire::JoinTokenKind::Node.into(), ..Default::default() };
    client.cluster().create_join_token(token_request).await.expect("create join token");
    let stop = Arc::new(AtomicBool::new(false));
    let load_task = tokio::spawn(generate_load(client.clone(), Arc::clone(&stop)));
    let path = dir.path().join("one.chybackup");
    back_up(&client, &path).await;
    stop.store(true, Ordering::Relaxed);
    load_task.await.expect("should finish");
    create_key(&client, "late").await;
    let last_version = rotate(&client, KEY).await;
    let lost_ciphertext = encrypt(&client, b"under a version that is lost").await;
    let sequence = client.trust_document().statement().version();
    for node in 0..3 {
        lost.kill(node).await;
    }

    let (slot, config) = Cluster::reserve_slot(BackupSettings::default());
    let options = restore_options(config, Some(path), vec![identity], lost.key_hash());
    let restored = restore(options).await.expect("restores");
    assert_eq!((restored.generation.get(), restored.quarantined), (2, 1));
    assert!(restored.node.0 > 3, "node IDs of the lost generation should not be reused");

    let mut cluster = lost.start_restored(slot);
    let client = cluster.client().await;
    check_quarantine_and_release(&client, &old_ciphertext).await;
    let error = decrypt(&client, &destroyed_ciphertext).await.expect_err("key was destroyed before the backup");
    assert_eq!(error.reason(), Some(Reason::KeyDestroyed));
    let unknown = client.keys().get(kms::GetKeyRequest { name: "namespaces/default/keys/late".into() }).await;
    assert_eq!(unknown.expect_err("key was created after the backup").reason(), Some(Reason::NotFound));
    assert!(decrypt(&client, &lost_ciphertext).await.is_err(), "version was created after the backup");
    let next_version = rotate(&client, KEY).await;
    assert!(
        next_version > last_version && next_version.is_multiple_of(65_536),
        "version {next_version} should skip past lost version {last_version}"
    );
    let new_ciphertext = encrypt(&client, b"in the new life").await;
    assert!(client.trust_document().statement().version() > sequence);
    check_audit(&client).await;

    // A second node joins as usual and serves the restored keys. The state survives a restart.
    let second = cluster.add_node(server::config::SealKind::File).await;
    cluster.wait_for_voters(&client, 2).await;
    let joined = cluster.node_client(second).await;
    wait_until("the second node to serve", || async {
        decrypt(&joined, &new_ciphertext).await.is_ok_and(|plain| plain == b"in the new life")
    })
    .await;
    cluster.stop(second).await;
    cluster.stop(0).await;
    cluster.start(0).await;
    cluster.start(second).await;
    let client = cluster.client().await;
    wait_until("both nodes to serve again", || async { decrypt(&client, &old_ciphertext).await.is_ok() }).await;
    assert_eq!(rotate(&client, KEY).await, next_version + 1);
    cluster.stop_all().await;
}

/// Checks that restored keys are unusable until an admin releases their namespace from quarantine.
async fn check_quarantine_and_release(client: &Client, old: &[u8]) {
    let error = decrypt(client, old).await.expect_err("namespace is quarantined");
    assert_eq!(error.reason(), Some(Reason::RestoreQuarantine), "{error}");
    let release = wire::ReleaseNamespaceRequest { name: "namespaces/default".into(), ..Default::default() };
    client.namespaces().release(release).await.expect("releases");
    wait_until("the release to be applied", || async {
        decrypt(client, old).await.is_ok_and(|plain| plain == b"under version 1")
    })
    .await;
}

/// Checks that the cluster audit log continues from the backup without a gap.
async fn check_audit(client: &Client) {
    use proto::audit::v1 as audit;
    let heads = client.audit().get_heads(audit::GetHeadsRequest::default()).await.expect("heads");
    let head = heads.local.iter().find(|head| head.log == "cluster").expect("cluster log should have a tree head");
    let list = audit::ListRecordsRequest { log: "cluster".into(), start_index: 0, page_size: 1_000 };
    let records = client.audit().list(list).await.expect("lists").records;
    assert!(records.len() as u64 >= head.size && head.size > 5);
    let restores = records.iter().filter(|record| record.action == "BackupService.OpenGeneration").count();
    assert_eq!(restores, 1, "the restore should be recorded once");
    let actions: Vec<_> = records.iter().map(|record| record.action.as_str()).collect();
    assert_eq!(actions.first(), Some(&"ClusterService.Init"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn restore_rejects_backup_of_another_cluster() {
    let identity = Identity::generate();
    let dir = tempfile::tempdir().expect("create temp dir");
    let cluster = Cluster::form_with_backups(1, backup_settings(&identity, None)).await;
    let path = dir.path().join("one.chybackup");
    back_up(&cluster.client().await, &path).await;
    let (_slot, config) = Cluster::reserve_slot(BackupSettings::default());
    let data = config.data_dir.clone();
    let options = restore_options(config, Some(path), vec![identity], SpkiHash([7; 32]));
    assert!(matches!(restore(options).await, Err(BackupError::OtherCluster { .. })));
    assert!(!data.exists());
    cluster.stop_all().await;
}
