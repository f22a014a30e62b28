//! Tests of the backup log and the protected index: what a restore gives, what waits while nothing can be protected,
//! and which nodes halt (docs/spec/continuous-backup.md).
#![expect(clippy::expect_used, clippy::indexing_slicing, reason = "a test should panic if its setup fails")]

use std::path::{Path, PathBuf};
use std::process::Command;

use chancery_client::Client;
use chancery_client::api::request_id;
use crypto::recipients::Identity;
use crypto::sign::P256Signer;
use proto::kms::v1 as kms;
use serde_json::{Value, json};
use server::backup::{BackupError, DrillOptions, DrillReport, QuarantineReason};
use server::config::{BackupSettings, SealKind};
use server::quorum_recovery::{RecoverOptions, RecoverOutcome};
use server::restore::{RestoreOptions, Step};
use types::{Action, Generation, Reason, Time};

use crate::backup_restore::{restore, restore_options};
use crate::cluster_membership::transfer_leadership;
use crate::root_key_rotation::{rotate_root_key, wait_for_active_epoch};
use crate::support::destination::{Destination, Files, read_files, write_files};
use crate::support::json_client::{JsonClient, assert_contains};
use crate::support::keys::{create_key, create_key_with, decrypt_request, disable, encrypt, get_key, rotate};
use crate::support::{Cluster, ClusterOptions, LONG_ELECTION_TIMEOUT, now, reason, wait_until};

const PARENT: &str = "namespaces/default";
pub(crate) const ORDERS: &str = "namespaces/default/keys/orders";
pub(crate) const RETIRED: &str = "namespaces/default/keys/retired";
const SIGNING: &str = "namespaces/default/keys/signing";
const ISSUER: &str = "certificateIssuers/corp";
const PENDING: Option<Reason> = Some(Reason::ProtectionPending);

/// Forms a one-node cluster with the keys `orders` and `retired`, which its first backup lacks.
pub(crate) async fn start(backup: BackupSettings) -> (Cluster, Client) {
    let options = ClusterOptions { backup, election_timeout: Some(LONG_ELECTION_TIMEOUT), ..ClusterOptions::default() };
    let cluster = Cluster::form_with_options(options).await;
    let client = cluster.client().await;
    let backups = async || client.backups().list(Default::default()).await.expect("lists").backups;
    wait_until("the first backup", async || !backups().await.is_empty()).await;
    create_key(&client, "orders").await;
    create_key(&client, "retired").await;
    (cluster, client)
}

pub(crate) async fn ciphertext(client: &Client, key: &str) -> Vec<u8> {
    encrypt(client, key).await.expect("encrypts").ciphertext
}

pub(crate) async fn decrypt(client: &Client, ciphertext: &[u8]) -> Result<(), Option<Reason>> {
    reason(client.crypto().decrypt(decrypt_request(ciphertext)).await)
}

/// Makes one call without retries, and returns the reason why it failed.
async fn refusal(client: &JsonClient, rpc: &str, request: Value) -> Option<Reason> {
    client.call(rpc, &request).await.err().map(|refusal| refusal.reason)
}

fn for_subject(id: &str) -> Value {
    json!({"parent": PARENT, "items": [{"subjectId": id, "plaintext": "aGk="}]})
}

/// Writes an invalid object far beyond the end of the log, and returns its path.
fn write_junk(destination: &Destination) -> PathBuf {
    let junk = destination.dir().join(&destination.list("chylog")[0]).with_file_name(format!("{:020}.chylog", 999));
    std::fs::write(&junk, "junk").expect("writes");
    junk
}

fn drill(cluster: &Cluster, destination: &Destination, source: PathBuf) -> DrillReport {
    let identities = destination.identities();
    let pinned = vec![cluster.key_hash()];
    server::backup::drill(&DrillOptions { source: Some(source), config: None, identities, pinned }).expect("drills")
}

/// Returns the options to recover from node `index`, without watching the log first.
pub(crate) fn recover_options(cluster: &Cluster, index: usize, identities: Vec<Identity>) -> RecoverOptions {
    RecoverOptions {
        config: cluster.config(index),
        shares: Vec::new(),
        identities,
        cluster_key: None,
        up_to_date: false,
        force: true,
        accepts_loss: false,
        dry_run: false,
        compromised: false,
        latest_generation: Generation::NONE,
    }
}

pub(crate) async fn recover_with(options: RecoverOptions) -> Result<RecoverOutcome, BackupError> {
    tokio::task::spawn_blocking(|| server::quorum_recovery::recover(options)).await.expect("should finish")
}

async fn recover(
    cluster: &mut Cluster,
    index: usize,
    identities: Vec<Identity>,
) -> Result<RecoverOutcome, BackupError> {
    cluster.release(index).await;
    recover_with(recover_options(cluster, index, identities)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn restore_gives_the_exact_state_and_supersedes_the_old_node() {
    let destination = Destination::new();
    let (mut old, client) = start(destination.settings()).await;
    let admin = JsonClient::admin(&old);
    let mut ciphertexts = vec![ciphertext(&client, ORDERS).await];
    let retired = ciphertext(&client, RETIRED).await;
    let early = now();
    wait_until("the clock to advance", async || now() > early).await;

    rotate(&client, ORDERS).await;
    ciphertexts.push(ciphertext(&client, ORDERS).await);
    let mut subject = admin.must("SubjectService.EncryptForSubject", &for_subject("ann")).await["results"][0].take();
    let root = json!({"issuer": {"name": ISSUER, "subject": "CN=Corp"}, "selfSigned": true});
    let issuer = admin.must("PkiService.CreateCertificateIssuer", &root).await;
    rotate_root_key(&client).await;
    wait_for_active_epoch(&client, 2).await;
    ciphertexts.push(ciphertext(&client, &create_key(&client, "late").await).await);
    let protections = set_protections(&admin).await;
    disable(&client, RETIRED, 0).await;
    old.stop(0).await;

    let files = read_files(&destination.dir());
    let (slot, config) = Cluster::reserve_slot(destination.settings());
    let options = |accepts_loss| RestoreOptions {
        force: true,
        accepts_loss,
        ..restore_options(config.clone(), None, destination.identities(), old.key_hash())
    };

    let DrillReport { replay, versions, subjects, issuer_keys, .. } = drill(&old, &destination, destination.dir());
    assert_eq!((replay.quarantine, replay.keys, versions, subjects, issuer_keys), (None, 3, 4, 1, 1), "{replay:?}");
    check_damaged_segments(&old, &destination);
    check_point_in_time(&old, &destination, early).await;
    assert!(read_files(&destination.dir()) == files, "a drill or a restore elsewhere changed the destination");

    let junk = write_junk(&destination);
    assert!(matches!(restore(options(false)).await, Err(BackupError::WouldLose(_))));
    let error = restore(options(true)).await.expect_err("a marker after the junk would not stop the old cluster");
    assert!(error.to_string().contains("999.chylog"), "{error}");
    std::fs::remove_file(junk).expect("removes");
    let mut without_hsm = options(true);
    without_hsm.config.seal = Some(SealKind::Pkcs11);
    restore(without_hsm).await.expect_err("the seal cannot be created");
    assert!(read_files(&destination.dir()) == files, "a restore without a usable seal superseded the old cluster");
    fail_after_claim(options(true)).await;
    let restored = restore(options(false)).await.expect("restores");
    assert_eq!((restored.quarantined, restored.replay.missing_count), (0, 0), "{:?}", restored.replay);

    let new = old.start_restored(slot);
    let client = new.client().await;
    let admin = JsonClient::admin(&new);
    for ciphertext in &ciphertexts {
        assert_eq!(decrypt(&client, ciphertext).await, Ok(()));
    }
    assert_eq!(decrypt(&client, &retired).await, Err(Some(Reason::KeyDisabled)));
    subject["subjectId"] = "ann".into();
    let response = admin.must("SubjectService.DecryptForSubject", &json!({"parent": PARENT, "items": [subject]})).await;
    assert_eq!(response["results"][0]["plaintext"], "aGk=", "{response}");
    assert_eq!(
        admin.must("PkiService.GetCertificateIssuer", &json!({"name": ISSUER})).await["versions"],
        issuer["versions"]
    );
    for (rpc, request, expected) in protections {
        assert_contains(&admin.must(rpc, &request).await, &expected, rpc);
    }
    ciphertext(&client, &create_key(&client, "restored").await).await;
    let error = old.start_and_wait_for_failure(0).await;
    assert!(error.contains("generation 3 has superseded this node"), "{error}");
    new.stop_all().await;
}

/// Runs a restore that fails after it has written its generation marker.
async fn fail_after_claim(options: RestoreOptions) {
    let mut on_step =
        |step: Step| if step == Step::SealWritten { Err(BackupError::Failed("disk full".into())) } else { Ok(()) };
    let task = tokio::task::spawn_blocking(move || server::restore::restore(&options, &mut on_step));
    assert!(matches!(task.await.expect("should finish"), Err(BackupError::Failed(text)) if text == "disk full"));
}

/// Tightens access in several ways. Returns calls that read them back, and their responses.
async fn set_protections(admin: &JsonClient) -> [(&'static str, Value, Value); 4] {
    for path in ["kept", "deleted"] {
        let mount = json!({"mount": {"path": path, "type": "MOUNT_TYPE_TRANSIT", "namespace": PARENT}});
        admin.must("MountService.CreateMount", &mount).await;
    }
    admin.must("MountService.DeleteMount", &json!({"path": "deleted"})).await;
    let key = json!({"name": ORDERS, "budget": {"items": "100", "period": "3600s"}, "minEncryptionVersion": 2});
    let mut update = key.clone();
    update["updateMask"] = "budget,minEncryptionVersion".into();
    admin.must("KeyService.UpdateKey", &update).await;
    admin.must("SecurityService.UpdateSecuritySettings", &json!({"enforceRules": ["rules/probing"]})).await;
    let security = json!({"enforcedRules": ["rules/canary-key", "rules/probing"]});
    admin.enroll_operator("alice").await;
    admin.grant("operators/alice", "admin", "cluster").await;
    for role in ["key-admin", "key-user", "subject-user"] {
        admin.grant("operators/root", role, "cluster").await;
    }
    let rules = json!({"requiredApprovals": 1});
    admin.must("ApprovalService.SetApprovalRules", &json!({"rules": rules})).await;
    [
        ("MountService.ListMounts", json!({}), json!({"mounts": [{"path": "kept"}]})),
        ("KeyService.GetKey", json!({"name": ORDERS}), key),
        ("SecurityService.GetSecuritySettings", json!({}), security),
        ("ApprovalService.GetApprovalRules", json!({}), rules),
    ]
}

/// Checks a restore to `until`, which is after the first two keys were created.
async fn check_point_in_time(old: &Cluster, destination: &Destination, until: Time) {
    let (_slot, config) = Cluster::reserve_slot(BackupSettings::default());
    let options = |until| RestoreOptions {
        until: Some(until),
        force: true,
        ..restore_options(config.clone(), Some(destination.dir()), destination.identities(), old.key_hash())
    };
    let future = restore(options(now().after(types::Millis::from_hours(1)))).await;
    assert!(matches!(future, Err(BackupError::Settings(text)) if text.contains("would exclude nothing")));
    let restored = restore(options(until)).await.expect("restores");
    let replay = restored.replay;
    assert_eq!((restored.quarantined, replay.quarantine, replay.keys), (1, Some(QuarantineReason::PointInTime), 2));
    let lacks = |action, resource: &str| {
        let mut changes = replay.missing.iter();
        changes
            .find(|change| change.action == action && change.resource == resource)
            .map(|change| change.adds_key_material)
    };
    assert_eq!(lacks(Action::CreateKey, ORDERS), None, "{replay:?}");
    assert_eq!(lacks(Action::RotateKey, ORDERS), Some(true), "{replay:?}");
    assert_eq!(lacks(Action::CreateKey, "namespaces/default/keys/late"), Some(true), "{replay:?}");
    assert_eq!(lacks(Action::DisableKey, RETIRED), Some(false), "{replay:?}");
}

/// Damages a segment near the end of a copy of the log, and checks that the replay stops before it.
fn check_damaged_segments(old: &Cluster, destination: &Destination) {
    let intact = destination.objects();
    let backups = destination.list("chybackup");
    let segments = destination.list("chylog");
    let [.., target, next, last] = &segments[..] else { unreachable!("the log should have several segments") };
    let replay_with = |changes: Vec<(&PathBuf, Option<Vec<u8>>)>| {
        let mut files: Files = intact.clone();
        for (path, bytes) in changes {
            files.remove(path);
            files.extend(bytes.map(|bytes| (path.clone(), bytes)));
        }
        let copy = write_files(&files);
        drill(old, destination, copy.path().join(&backups[0])).replay
    };
    let before = replay_with(vec![(target, None), (next, None), (last, None)]);
    assert!(before.entries > 0 && before.rejected.is_empty(), "{before:?}");

    let bytes = &intact[target];
    let forger = P256Signer::generate();
    let truncated = bytes[..bytes.len() / 2].to_vec();
    let swapped = vec![(target, Some(intact[next].clone())), (next, Some(bytes.clone()))];
    let other_key = ("cluster_spki", hex::encode(forger.spki_der()));
    let other_cluster = ("cluster_id", "07".repeat(16));
    for (changes, expected) in [
        (vec![(target, None)], "it is missing"),
        (vec![(target, Some(truncated))], "it is truncated"),
        (swapped, "under another name"),
        (vec![(target, Some(forge(bytes, &forger, &[])))], "its signature is invalid"),
        (vec![(target, Some(forge(bytes, &forger, std::slice::from_ref(&other_key))))], "signed by the unknown key"),
        (vec![(target, Some(forge(bytes, &forger, &[other_key, other_cluster])))], "belongs to another cluster"),
    ] {
        let replay = replay_with(changes);
        let rejected = replay.rejected.first().expect(expected);
        assert!(rejected.path.ends_with(target) && rejected.reason.contains(expected), "{expected}: {replay:?}");
        let expected_result = (Some(QuarantineReason::LogIncomplete), before.entries);
        assert_eq!((replay.quarantine, replay.entries), expected_result, "{expected}");
    }
}

/// Replaces fields in the header of a segment, and signs it with `forger`.
fn forge(segment: &[u8], forger: &P256Signer, fields: &[(&str, String)]) -> Vec<u8> {
    let length = |at: usize| u32::from_be_bytes(segment[at..at + 4].try_into().expect("four bytes")) as usize;
    let header_end = 12 + length(8);
    let mut header: Value = serde_json::from_slice(&segment[12..header_end]).expect("the header is JSON");
    for (name, value) in fields {
        header[*name] = value.as_str().into();
    }
    let header = header.to_string();
    let body = &segment[header_end..header_end + 4 + length(header_end)];
    let signed = [&segment[..8], &(header.len() as u32).to_be_bytes(), header.as_bytes(), body].concat();
    let signature = forger.sign(&[b"chancery backup log v1".as_slice(), &crypto::hash::sha256(&signed)].concat());
    [signed, signature].concat()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn new_key_material_waits_while_the_destination_fails() {
    let destination = Destination::new();
    let (cluster, client) = start(destination.settings()).await;
    let admin = JsonClient::admin(&cluster);
    create_key_with(&client, "signing", kms::Algorithm::Ed25519).await;
    let first_backup = destination.objects().into_iter().next().expect("backups sort before the log");
    let doomed = create_key(&client, "doomed").await;
    disable(&client, &doomed, 0).await;
    admin.must("KeyService.DestroyKey", &json!({"name": doomed})).await;
    admin.must("SubjectService.EncryptForSubject", &for_subject("ann")).await;
    let existing = ciphertext(&client, ORDERS).await;
    let retired = ciphertext(&client, RETIRED).await;
    let versions = async |key: &str| {
        let request = kms::ListKeyVersionsRequest { parent: key.into(), ..Default::default() };
        client.keys().list_versions(request).await.expect("lists").versions.len()
    };

    // A rotation is committed only if it arrives before the leader notices the failure.
    let rotation = json!({"name": SIGNING, "requestId": request_id()});
    wait_until("a rotation to be committed but not protected", async || {
        destination.reconnect();
        rotate(&client, ORDERS).await;
        destination.disconnect();
        assert_eq!(refusal(&admin, "KeyService.RotateKey", rotation.clone()).await, PENDING);
        versions(SIGNING).await == 2
    })
    .await;
    assert_eq!(get_key(&client, SIGNING).await.primary_version, 1);
    let sign = |version: u32| json!({"name": SIGNING, "version": version, "message": "aGk="});
    assert_eq!(admin.must("CryptoService.Sign", &sign(0)).await["version"], 1);
    assert_eq!(refusal(&admin, "CryptoService.Sign", sign(2)).await, PENDING);
    let public_key = json!({"name": SIGNING, "version": 2});
    assert_eq!(refusal(&admin, "KeyService.GetPublicKey", public_key.clone()).await, PENDING);

    wait_until("the stall", async || cluster.metrics(0).await.contains("chancery_protection_stalled 1")).await;
    assert!(cluster.metrics(0).await.contains("chancery_backup_destination_failing 1"));
    let count = versions(ORDERS).await;
    let issuer = json!({"name": ISSUER, "subject": "CN=Corp"});
    let waiting = [
        ("KeyService.RotateKey", rotation),
        ("KeyService.RotateKey", json!({"name": ORDERS, "requestId": request_id()})),
        ("KeyService.CreateKey", json!({"parent": PARENT, "keyId": "late", "requestId": request_id()})),
        ("SubjectService.EncryptForSubject", for_subject("bob")),
        ("PkiService.CreateCertificateIssuer", json!({"issuer": issuer, "requestId": request_id()})),
        ("KeyService.DisableKey", json!({"name": RETIRED, "requestId": request_id()})),
        // This revokes nothing, but losing it would destroy the key.
        ("KeyService.RestoreKey", json!({"name": doomed, "requestId": request_id()})),
    ];
    let calls = waiting.iter().map(|(rpc, request)| admin.call(rpc, request));
    for (result, (rpc, _)) in futures::future::join_all(calls).await.into_iter().zip(&waiting) {
        let refusal = result.expect_err(rpc);
        assert_eq!(Some(refusal.reason), PENDING, "{rpc}: {refusal}");
    }
    assert_eq!(versions(ORDERS).await, count, "material that cannot be protected should not be committed");
    assert_eq!(decrypt(&client, &retired).await, Err(Some(Reason::KeyDisabled)), "a revocation takes effect");
    assert_eq!(decrypt(&client, &existing).await, Ok(()));
    ciphertext(&client, ORDERS).await;
    let response = admin.must("SubjectService.EncryptForSubject", &for_subject("ann")).await;
    assert!(response["results"][0]["ciphertext"].is_string(), "{response}");

    // A repeated deletion must not look acknowledged.
    let delete_missing = async || refusal(&admin, "MountService.DeleteMount", json!({"path": "missing"})).await;
    assert_eq!(delete_missing().await, PENDING);

    // The destination returns without its objects, and an admin puts a backup in it.
    destination.replace_volume("empty");
    std::fs::write(destination.dir().join(first_backup.0), first_backup.1).expect("writes");
    for (rpc, request) in waiting {
        wait_until(rpc, async || match refusal(&admin, rpc, request.clone()).await {
            PENDING => false,
            other => other.map_or(Ok(true), Err).expect(rpc),
        })
        .await;
    }
    assert_eq!((versions(SIGNING).await, get_key(&client, SIGNING).await.primary_version), (2, 2));
    assert_eq!(admin.must("CryptoService.Sign", &sign(0)).await["version"], 2);
    admin.must("KeyService.GetPublicKey", &public_key).await;
    assert_eq!(delete_missing().await, Some(Reason::NotFound));
    let DrillReport { replay, subjects, .. } = drill(&cluster, &destination, destination.dir());
    assert_eq!((replay.quarantine, replay.keys, subjects), (None, 5, 2), "{replay:?}");

    // The destination loses its log, and then has its newest segment damaged, without any request failing.
    destination.replace_volume_keeping_backups("emptied");
    create_key(&client, "emptied").await;
    // The leader may add a segment meanwhile, so repeat until the damaged one is still the newest.
    wait_until("a damaged head", async || {
        let head = destination.list("chylog").pop().expect("has a log");
        std::fs::write(destination.dir().join(&head), "").expect("writes");
        destination.list("chylog").pop() == Some(head)
    })
    .await;
    create_key(&client, "damaged").await;
    let replay = drill(&cluster, &destination, destination.dir()).replay;
    assert_eq!((replay.quarantine, replay.keys), (None, 7), "{replay:?}");
    cluster.stop_all().await;
}

pub(crate) fn copy_dir(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").args([from, to]).status().expect("runs `cp`").success());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn reverted_node_halts_until_it_is_recovered() {
    let destination = Destination::new();
    let scratch = tempfile::tempdir().expect("create temp dir");
    let (mut cluster, client) = start(destination.settings()).await;
    let snapshot = scratch.path().join("snapshot");
    cluster.stop(0).await;
    cluster.release(0).await;
    copy_dir(&cluster.dir(0), &snapshot);
    cluster.start(0).await;
    assert_eq!(rotate(&client, ORDERS).await, 2);
    let rotated = ciphertext(&client, ORDERS).await;
    let retired = ciphertext(&client, RETIRED).await;
    disable(&client, RETIRED, 0).await;
    cluster.stop(0).await;
    cluster.release(0).await;
    std::fs::remove_dir_all(cluster.dir(0)).expect("removes");
    copy_dir(&snapshot, &cluster.dir(0));

    // An empty mount point must not become a new log, which would hide the rollback.
    destination.replace_volume("unmounted");
    cluster.start(0).await;
    let rotation = json!({"name": ORDERS, "requestId": request_id()});
    wait_until("the stall", async || cluster.metrics(0).await.contains("chancery_protection_stalled 1")).await;
    let admin = JsonClient::admin(&cluster);
    wait_until("a refusal", async || refusal(&admin, "KeyService.RotateKey", rotation.clone()).await == PENDING).await;
    cluster.stop(0).await;
    cluster.release(0).await;
    assert!(destination.objects().is_empty());
    destination.reconnect();

    // An invalid object at the end of the log must not hide the rollback.
    let junk = write_junk(&destination);
    let objects = destination.objects();
    let error = cluster.start_and_wait_for_failure(0).await;
    assert!(error.contains("rolled back") && error.contains("chancery cluster recover"), "{error}");
    assert!(destination.objects() == objects, "the reverted node wrote to the destination");
    // A named pipe must not block the reader.
    std::fs::remove_file(&junk).expect("removes");
    assert!(Command::new("mkfifo").arg(&junk).status().expect("runs `mkfifo`").success());
    let rejected = drill(&cluster, &destination, destination.dir()).replay.rejected;
    assert!(rejected.iter().any(|object| object.path == junk), "{rejected:?}");
    std::fs::remove_file(junk).expect("removes");
    // Without the evidence, the node would otherwise serve its old state.
    destination.disconnect();
    cluster.start(0).await;
    let is_failing = async || cluster.metrics(0).await.contains("chancery_backup_destination_failing 1");
    wait_until("the destination to fail", is_failing).await;
    assert!(cluster.metrics(0).await.contains("chancery_node_lease 0"));
    destination.reconnect();
    assert!(cluster.wait_for_failure(0).await.contains("chancery cluster recover"));

    let without_key = recover(&mut cluster, 0, Vec::new()).await;
    assert!(matches!(without_key, Err(BackupError::NodeBehind)), "{without_key:?}");
    assert_eq!(recover(&mut cluster, 0, destination.identities()).await.expect("recovers").quarantined, 0);
    cluster.start(0).await;
    let client = cluster.client().await;
    assert_eq!(decrypt(&client, &rotated).await, Ok(()));
    assert_eq!(decrypt(&client, &retired).await, Err(Some(Reason::KeyDisabled)));
    assert!(rotate(&client, ORDERS).await > 2, "a version number was reused");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn new_leader_continues_the_log_and_recovery_needs_no_quarantine() {
    let destination = Destination::new();
    let (mut cluster, client) = start(destination.settings()).await;
    let other = cluster.add_node(SealKind::File).await;
    cluster.wait_for_voters(&client, 2).await;
    rotate(&client, ORDERS).await;
    transfer_leadership(&client, other as u64 + 1).await;
    let late = ciphertext(&client, &create_key(&client, "late").await).await;
    assert_eq!((cluster.leader().await, destination.list("chybackup").len()), (other, 1));
    assert_eq!(drill(&cluster, &destination, destination.dir()).replay.keys, 3);

    cluster.kill(other).await;
    cluster.stop(0).await;
    let recovered = recover(&mut cluster, 0, Vec::new()).await.expect("recovers");
    assert_eq!((recovered.quarantined, &recovered.replay.backup), (0, &None), "{recovered:?}");
    cluster.start(0).await;
    assert_eq!(decrypt(&cluster.node_client(0).await, &late).await, Ok(()));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn learner_in_another_site_protects_and_is_promoted() {
    let mut cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    let admin = JsonClient::admin(&cluster);
    let learner = cluster.add_learner_in("west").await;
    let is_protecting =
        async || client.cluster().status(Default::default()).await.is_ok_and(|status| status.protected_index.is_some());
    wait_until("the second site", is_protecting).await;
    create_key(&client, "orders").await;
    let retired = ciphertext(&client, &create_key(&client, "retired").await).await;

    cluster.stop(learner).await;
    let rotation = json!({"name": ORDERS, "requestId": request_id()});
    assert_eq!(refusal(&admin, "KeyService.RotateKey", rotation.clone()).await, PENDING);
    assert_eq!(encrypt(&client, ORDERS).await.expect("encrypts").version, 1);
    cluster.start(learner).await;
    wait_until("the rotation", async || admin.call("KeyService.RotateKey", &rotation).await.is_ok()).await;
    let rotated = encrypt(&client, ORDERS).await.expect("encrypts");
    assert_eq!(rotated.version, 2);
    disable(&client, RETIRED, 0).await;

    cluster.kill(0).await;
    cluster.stop(learner).await;
    assert_eq!(recover(&mut cluster, learner, Vec::new()).await.expect("promotes").quarantined, 0);
    cluster.start(learner).await;
    let promoted = cluster.node_client(learner).await;
    assert_eq!(decrypt(&promoted, &rotated.ciphertext).await, Ok(()));
    assert_eq!(decrypt(&promoted, &retired).await, Err(Some(Reason::KeyDisabled)));

    // The killed node's tasks can hold its data directory for a moment.
    let mut error = String::from("in use");
    while error.contains("in use") {
        error = cluster.start_and_wait_for_failure(0).await;
    }
    assert!(error.contains("generation 2 has superseded this node"), "{error}");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn new_recipient_starts_a_backup_that_displaces_nothing() {
    let destination = Destination::new();
    let settings = destination.settings();
    let (mut cluster, client) = start(settings.clone()).await;
    cluster.stop(0).await;
    let old_backups = destination.list("chybackup");
    let old_segments = destination.list("chylog");

    let added = Identity::generate();
    let recipients = settings.recipients.iter().flatten().cloned().chain([added.recipient().to_string()]).collect();
    cluster.set_backup(0, BackupSettings { recipients: Some(recipients), ..settings });
    cluster.start(0).await;
    create_key(&client, "late").await;
    let backups = destination.list("chybackup");
    assert!(backups.len() > old_backups.len() && backups.starts_with(&old_backups), "{backups:?}");
    assert!(destination.list("chylog").starts_with(&old_segments));

    let options =
        DrillOptions { source: Some(destination.dir()), config: None, identities: vec![added], pinned: vec![] };
    let replay = server::backup::drill(&options).expect("drills with the new key").replay;
    assert_eq!((replay.quarantine, replay.keys), (None, 3), "{replay:?}");
    cluster.stop_all().await;
}
