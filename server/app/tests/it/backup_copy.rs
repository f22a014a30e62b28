//! Tests that a copy has its original's data, and can neither pass for the original nor disturb it (docs/spec/copy.md).
#![expect(clippy::expect_used, clippy::indexing_slicing, reason = "a test should panic if its setup fails")]

use std::io::Write as _;
use std::path::Path;

use chancery_client::Client;
use crypto::sign::P256Signer;
use proto::cluster::v1 as wire;
use serde_json::{Value, json};
use server::Config;
use server::backup::CopyReport;
use server::config::{ArchiveSettings, AuditSettings, BackupSettings, PollSettings, SignalSettings};
use server::restore::{RestoreOptions, RestoreOutcome};

use crate::backup_restore::{restore, restore_options};
use crate::continuous_backup::copy_dir;
use crate::support::destination::{Destination, read_files};
use crate::support::json_client::JsonClient;
use crate::support::keys::{create_key, decrypt_request, encrypt};
use crate::support::{Cluster, ClusterOptions, LONG_ELECTION_TIMEOUT, NodeSlot, now, wait_until};

const ISSUER: &str = "certificateIssuers/corp";

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn copy_has_the_data_but_none_of_the_credentials() {
    let destination = Destination::new();
    let (original, client) = start(&destination, ClusterOptions::default()).await;
    let orders = new_ciphertext(&client, "orders").await;
    let admin = JsonClient::admin(&original);
    let token = access_token(&admin).await;
    let agent = P256Signer::generate();
    let request =
        json!({"kind": "JOIN_TOKEN_KIND_AGENT", "agentId": "edge", "allowedNamespaces": ["namespaces/default"]});
    let join_token = admin.must("ClusterService.CreateJoinToken", &request).await["token"].take();
    admin.with_key(&agent).must("AgentService.RedeemToken", &json!({"token": join_token})).await;
    let issuer = json!({"issuer": {"name": ISSUER, "subject": "CN=Corp"}, "selfSigned": true});
    admin.must("PkiService.CreateCertificateIssuer", &issuer).await;

    let own_destination = Destination::new();
    let (slot, config) = Cluster::reserve_slot(own_destination.settings());
    let (outcome, report) = make_copy(copy_options(&original, &destination, config)).await;
    assert_eq!((outcome.quarantined, report.issuers.len(), report.warnings.len()), (0, 1, 0), "{report:?}");
    let (mut copy, copy_client) = start_copy(&original, slot, &report).await;
    assert_decrypts(&copy_client, &orders).await;
    assert_eq!(status(&copy_client).await.original_cluster_id, status(&client).await.cluster_id);
    assert_eq!(status(&client).await.original_cluster_id, "");
    assert_refuses_pin_of(&mut copy, &original).await;

    let copy_admin = JsonClient::admin(&copy);
    let originals = trust_anchors(&admin).await;
    assert!(trust_anchors(&copy_admin).await.iter().all(|anchor| !originals.contains(anchor)));
    let copy_token = access_token(&copy_admin).await;
    assert!(admin.with_bearer(&copy_token).call("ClusterService.WhoAmI", &json!({})).await.is_err());
    assert!(copy_admin.with_bearer(&token).call("ClusterService.WhoAmI", &json!({})).await.is_err());
    assert!(copy_admin.with_key(&agent).call("ClusterService.WhoAmI", &json!({})).await.is_err());

    // The original still protects new keys, and the copy is restored from its own destination.
    new_ciphertext(&client, "payroll").await;
    let staged = new_ciphertext(&copy_client, "staged").await;
    copy.stop(0).await;
    let (slot, config) = Cluster::reserve_slot(own_destination.settings());
    let options = restore_options(config, None, own_destination.identities(), report.cluster_key);
    assert_eq!(restore(RestoreOptions { force: true, ..options }).await.expect("restores").quarantined, 0);
    let restored = copy.start_restored(slot);
    let restored_client = restored.client().await;
    assert_decrypts(&restored_client, &orders).await;
    assert_decrypts(&restored_client, &staged).await;
    assert_eq!(status(&restored_client).await.original_cluster_id, report.original.to_hex());
    restored.stop_all().await;
    original.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn copy_with_the_originals_settings_writes_nothing() {
    let destination = Destination::new();
    let outputs = tempfile::tempdir().expect("create temp dir");
    let sink = format!("sinks = [{{ name = 'file', type = 'file', path = {:?} }}]", outputs.path().join("sink.jsonl"));
    let mut token = tempfile::NamedTempFile::new().expect("create file");
    token.write_all(b"token\n").expect("write token");
    let stream = PollSettings {
        identity_provider: "corp".into(),
        url: "http://127.0.0.1:1/poll".into(),
        token_file: Some(token.path().to_owned()),
        ..PollSettings::default()
    };
    let options = ClusterOptions {
        archive: archive_in(outputs.path()),
        sinks: toml::from_str::<AuditSettings>(&sink).expect("valid settings").sinks,
        signals: SignalSettings { poll: vec![stream] },
        ..ClusterOptions::default()
    };
    let (mut original, client) = start(&destination, options).await;
    let orders = new_ciphertext(&client, "orders").await;
    wait_for_archive(&original).await;
    assert!(is_polling(&original).await);
    original.stop(0).await;
    original.release(0).await;
    let files = || (read_files(&destination.dir()), read_files(outputs.path()));
    let before = files();

    let (slot, config) = original.reserve_similar_slot(destination.settings());
    let (_, report) = make_copy(RestoreOptions { source: None, ..copy_options(&original, &destination, config) }).await;
    assert_eq!(report.warnings.len(), 3, "{report:?}");
    let (copy, copy_client) = start_copy(&original, slot, &report).await;
    assert_decrypts(&copy_client, &orders).await;
    wait_until("the status to say why the destination is not used", async || {
        let mut destinations = status(&copy_client).await.nodes.into_iter().filter_map(|node| node.destination);
        destinations.any(|destination| destination.failure_reason.contains("this cluster is a copy"))
    })
    .await;
    wait_for_audit_warning(&copy, "this cluster is a copy").await;
    let warnings = status(&copy_client).await.warnings.join("\n");
    assert!(warnings.contains("`audit.sinks`") && warnings.contains("`signals.poll`"), "{warnings}");
    assert!(!is_polling(&copy).await);
    copy.stop_all().await;
    assert!(files() == before, "the copy changed the original's destination, archive or sink");

    // The log alone shows whose destination it is.
    let log_only = tempfile::tempdir().expect("create temp dir");
    copy_dir(&destination.dir().join("log"), &log_only.path().join("log"));
    let settings = BackupSettings { dir: Some(log_only.path().to_owned()), ..destination.settings() };
    let (_slot, config) = Cluster::reserve_slot(settings);
    let (_, report) = make_copy(copy_options(&original, &destination, config)).await;
    assert!(report.warnings.concat().contains("this cluster is a copy"), "{report:?}");

    // The backups alone show whose destination it is.
    destination.replace_volume_keeping_backups("without-log");
    let (_slot, config) = Cluster::reserve_slot(destination.settings());
    let (_, report) = make_copy(copy_options(&original, &destination, config)).await;
    assert!(report.warnings.concat().contains("this cluster is a copy"), "{report:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn copy_signs_with_no_key_of_a_recovering_original() {
    let destination = Destination::new();
    let (original, client) = start(&destination, ClusterOptions::default()).await;
    let before = new_ciphertext(&client, "before").await;
    JsonClient::admin(&original).must("RecoveryService.StartRecovery", &json!({})).await;
    wait_until("the keys to be replaced", async || {
        let recovery = client.recovery().get(wire::GetRecoveryRequest {}).await;
        recovery.is_ok_and(|recovery| recovery.steps.iter().any(|step| step.id == "key-rotation" && step.done))
    })
    .await;
    let after = new_ciphertext(&client, "after").await;
    assert!(original.accepts_pin(0).await, "the original should still sign with its first key");

    let (slot, config) = Cluster::reserve_slot(BackupSettings::default());
    let options = RestoreOptions { pinned: Vec::new(), ..copy_options(&original, &destination, config) };
    let (_, report) = make_copy(options).await;
    let (mut copy, copy_client) = start_copy(&original, slot, &report).await;
    assert_decrypts(&copy_client, &before).await;
    assert_decrypts(&copy_client, &after).await;
    assert_eq!(status(&copy_client).await.recovery_start_time, None);
    assert_refuses_pin_of(&mut copy, &original).await;
    copy.stop_all().await;
    original.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn copy_brings_back_an_abandoned_history() {
    let destination = Destination::new();
    let (mut original, client) = start(&destination, ClusterOptions::default()).await;
    create_key(&client, "early").await;
    let until = now();
    wait_until("the clock to advance", async || now() > until).await;
    let late = new_ciphertext(&client, "late").await;
    original.stop(0).await;
    let backup = destination.dir().join(&destination.list("chybackup")[0]);
    let segments = destination.list("chylog").len();

    let (slot, config) = Cluster::reserve_slot(destination.settings());
    let options = restore_options(config, None, destination.identities(), original.key_hash());
    let rewound = restore(RestoreOptions { until: Some(until), force: true, accepts_loss: true, ..options })
        .await
        .expect("restores");
    assert_eq!(rewound.replay.keys, 1);
    let successor = original.start_restored(slot);
    wait_until("a segment after the marker", async || destination.list("chylog").len() > segments + 1).await;

    let (slot, config) = Cluster::reserve_slot(BackupSettings::default());
    let options = RestoreOptions { source: Some(backup), ..copy_options(&original, &destination, config) };
    let (outcome, report) = make_copy(options).await;
    assert_eq!((outcome.replay.quarantine, outcome.replay.keys), (None, 2), "{:?}", outcome.replay);
    let (copy, copy_client) = start_copy(&original, slot, &report).await;
    assert_decrypts(&copy_client, &late).await;
    copy.stop_all().await;
    successor.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn rehearsal_leaves_the_archive_usable_for_a_real_restore() {
    let destination = Destination::new();
    let archive = tempfile::tempdir().expect("create temp dir");
    let options = ClusterOptions { archive: archive_in(archive.path()), ..ClusterOptions::default() };
    let (mut lost, client) = start(&destination, options).await;
    create_key(&client, "orders").await;
    lost.stop(0).await;

    // Both restores start generation 2.
    for _ in 0..2 {
        let restored = restore_elsewhere(&lost, &destination).await;
        wait_for_archive(&restored).await;
        restored.stop_all().await;
    }
    let names = std::fs::read_dir(archive.path()).expect("lists").flatten().map(|entry| entry.file_name());
    assert_eq!(names.filter(|name| name.to_string_lossy().contains("-generation-2-")).count(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn archive_refuses_another_history_of_its_generation() {
    let archive = tempfile::tempdir().expect("create temp dir");
    let scratch = tempfile::tempdir().expect("create temp dir");
    let snapshot = scratch.path().join("snapshot");
    let options = ClusterOptions { archive: archive_in(archive.path()), ..ClusterOptions::default() };
    let mut cluster = Cluster::form_with_options(options).await;
    let client = cluster.client().await;
    cluster.stop(0).await;
    cluster.release(0).await;
    copy_dir(&cluster.dir(0), &snapshot);
    cluster.start(0).await;
    create_key(&client, "payroll").await;
    wait_for_archive(&cluster).await;
    cluster.stop(0).await;
    cluster.release(0).await;
    let files = read_files(archive.path());

    std::fs::remove_dir_all(cluster.dir(0)).expect("removes");
    copy_dir(&snapshot, &cluster.dir(0));
    cluster.start(0).await;
    create_key(&client, "experiment").await;
    wait_for_audit_warning(&cluster, "holds another history").await;
    cluster.stop_all().await;
    assert!(read_files(archive.path()) == files, "the older disk changed the archive");
}

/// Forms a one-node cluster, and waits for its first backup.
async fn start(destination: &Destination, options: ClusterOptions) -> (Cluster, Client) {
    let backup = destination.settings();
    let options = ClusterOptions { backup, election_timeout: Some(LONG_ELECTION_TIMEOUT), ..options };
    let cluster = Cluster::form_with_options(options).await;
    let client = cluster.client().await;
    wait_until("the first segment", async || !destination.list("chylog").is_empty()).await;
    (cluster, client)
}

fn archive_in(dir: &Path) -> Option<ArchiveSettings> {
    let url = format!("file://{}", dir.display());
    Some(ArchiveSettings { url, interval: Some("1s".to_owned()), ..ArchiveSettings::default() })
}

fn copy_options(original: &Cluster, destination: &Destination, config: Config) -> RestoreOptions {
    let source = Some(destination.dir());
    RestoreOptions { is_copy: true, ..restore_options(config, source, destination.identities(), original.key_hash()) }
}

async fn make_copy(options: RestoreOptions) -> (RestoreOutcome, CopyReport) {
    let mut outcome = restore(options).await.expect("copies");
    let report = outcome.copy.take().expect("is a copy");
    (outcome, report)
}

async fn start_copy(original: &Cluster, slot: NodeSlot, report: &CopyReport) -> (Cluster, Client) {
    let mut copy = original.start_restored(slot);
    copy.pin(report.cluster_key);
    let client = copy.client().await;
    (copy, client)
}

/// Starts an ordinary restore that has no destination, so it claims no generation, and the audit archive of `lost`.
async fn restore_elsewhere(lost: &Cluster, destination: &Destination) -> Cluster {
    let (slot, config) = lost.reserve_similar_slot(BackupSettings::default());
    let options = restore_options(config, Some(destination.dir()), destination.identities(), lost.key_hash());
    restore(options).await.expect("restores");
    let cluster = lost.start_restored(slot);
    // Wait until the node listens.
    drop(cluster.client().await);
    cluster
}

async fn new_ciphertext(client: &Client, key: &str) -> Vec<u8> {
    encrypt(client, &create_key(client, key).await).await.expect("encrypts").ciphertext
}

async fn assert_decrypts(client: &Client, ciphertext: &[u8]) {
    client.crypto().decrypt(decrypt_request(ciphertext)).await.expect("decrypts");
}

async fn assert_refuses_pin_of(copy: &mut Cluster, original: &Cluster) {
    let own = copy.key_hash();
    copy.pin(original.key_hash());
    assert!(!copy.accepts_pin(0).await, "a client of the original accepted the copy");
    copy.pin(own);
}

async fn status(client: &Client) -> wire::ClusterStatus {
    client.cluster().status(wire::GetStatusRequest {}).await.expect("responds")
}

async fn access_token(admin: &JsonClient) -> String {
    let created = admin.must("TokenService.CreateAccessToken", &json!({})).await;
    created["token"].as_str().expect("has a token").to_owned()
}

/// Returns the keys and certificates by which others verify what the cluster signs.
async fn trust_anchors(admin: &JsonClient) -> Vec<Value> {
    let bundle = async || admin.must("BundleService.GetBundle", &json!({})).await;
    let api_root = async || admin.must("AuthorityService.GetApiTls", &json!({})).await["activeRoot"]["id"].take();
    wait_until("an authority", async || bundle().await["x509Authorities"][0].is_string()).await;
    wait_until("the API root", async || api_root().await.is_string()).await;
    let bundle = bundle().await;
    let issuer = admin.must("PkiService.GetCertificateIssuer", &json!({"name": ISSUER})).await;
    let audit = admin.must("AuditService.GetHeads", &json!({})).await;
    let list = |value: &Value| value.as_array().expect("is a list").clone();
    let mut anchors = vec![api_root().await, audit["publicKey"].clone()];
    anchors.extend(list(&bundle["x509Authorities"]));
    anchors.extend(list(&bundle["jwtAuthorities"]));
    anchors.extend(list(&issuer["versions"]).iter().flat_map(|version| list(&version["chain"])));
    anchors
}

/// Whether the node has started to poll the identity provider `corp`, which adds its metrics.
async fn is_polling(cluster: &Cluster) -> bool {
    cluster.metrics(0).await.contains("=\"corp\"")
}

/// Waits until the archive has the records that the cluster log has now.
async fn wait_for_archive(cluster: &Cluster) {
    let admin = JsonClient::admin(cluster);
    let heads = async || admin.must("AuditService.GetHeads", &json!({})).await;
    let size = |value: &Value| value.as_str().map_or(0, |text| text.parse::<u64>().expect("is a number"));
    let committed = heads().await["committed"].take();
    let head = committed.as_array().expect("is a list").iter().find(|head| head["log"] == "cluster");
    let end = size(&head.expect("has a cluster log")["size"]);
    wait_until("the cluster log to be archived", async || size(&heads().await["archivedSizes"]["cluster"]) >= end)
        .await;
}

async fn wait_for_audit_warning(cluster: &Cluster, text: &str) {
    let admin = JsonClient::admin(cluster);
    wait_until("the archive to say why it is not used", async || {
        let heads = admin.must("AuditService.GetHeads", &json!({})).await;
        heads["warning"].as_str().is_some_and(|warning| warning.contains(text))
    })
    .await;
}
