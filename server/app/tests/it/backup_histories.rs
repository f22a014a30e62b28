//! Tests of copies, clones and mistaken restores beside a cluster that they must not hurt (invariant 18).
#![expect(clippy::expect_used, reason = "a test should panic if its setup fails")]

use chancery_client::Client;
use proto::kms::v1 as kms;
use serde_json::json;
use server::backup::{BackupError, MissingChange};
use server::config::{BackupSettings, SealKind};
use server::quorum_recovery::RecoverOptions;
use server::restore::RestoreOptions;
use types::{Action, Reason};

use crate::backup_restore::{restore, restore_options};
use crate::continuous_backup::{ORDERS, RETIRED, ciphertext, copy_dir, decrypt, recover_options, recover_with, start};
use crate::support::destination::{Destination, read_files};
use crate::support::json_client::JsonClient;
use crate::support::keys::{create_key, disable, rotate};
use crate::support::{Cluster, wait_until};

const PAYROLL: &str = "namespaces/default/keys/payroll";

/// Restores from the destination in `settings` without any check, and waits until the new cluster has written there.
async fn start_restored(original: &Cluster, destination: &Destination, settings: BackupSettings) -> Cluster {
    let (slot, config) = Cluster::reserve_slot(settings);
    let options = restore_options(config, None, destination.identities(), original.key_hash());
    restore(RestoreOptions { force: true, ..options }).await.expect("restores");
    let restored = original.start_restored(slot);
    create_key(&restored.client().await, "experiment").await;
    restored
}

async fn restart_with(cluster: &mut Cluster, settings: BackupSettings) {
    cluster.stop(0).await;
    cluster.set_backup(0, settings);
    cluster.start(0).await;
}

async fn wait_for_failing_destination(cluster: &Cluster) {
    let is_failing = async || cluster.metrics(0).await.contains("chancery_backup_destination_failing 1");
    wait_until("the destination to be refused", is_failing).await;
}

async fn has_key(client: &Client, name: &str) -> bool {
    client.keys().get(kms::GetKeyRequest { name: name.into() }).await.is_ok()
}

fn lists(changes: &[MissingChange], action: Action, resource: &str) -> bool {
    changes.iter().any(|change| change.action == action && change.resource == resource)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn staging_and_production_with_each_others_destination_lose_nothing() {
    let destination = Destination::new();
    let (mut production, client) = start(destination.settings()).await;
    let retired = ciphertext(&client, RETIRED).await;
    let (_copy, copy_settings) = destination.copy();
    let mut staging = start_restored(&production, &destination, copy_settings.clone()).await;
    let payroll = ciphertext(&client, &create_key(&client, "payroll").await).await;
    disable(&client, RETIRED, 0).await;

    // Production is stopped, so that any new object would be staging's.
    production.stop(0).await;
    let objects = destination.objects();
    restart_with(&mut staging, destination.settings()).await;
    wait_for_failing_destination(&staging).await;
    staging.stop_all().await;
    assert!(destination.objects() == objects, "staging changed production's destination");

    production.set_backup(0, copy_settings);
    production.start(0).await;
    wait_for_failing_destination(&production).await;
    assert_eq!(decrypt(&client, &payroll).await, Ok(()), "a fork should not stop a cluster");
    production.stop(0).await;

    production.set_backup(0, destination.settings());
    production.start(0).await;
    create_key(&client, "later").await;
    assert_eq!(decrypt(&client, &payroll).await, Ok(()));
    assert_eq!(decrypt(&client, &retired).await, Err(Some(Reason::KeyDisabled)));
    production.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn recovery_refuses_the_destination_of_another_history() {
    let destination = Destination::new();
    let (mut production, client) = start(destination.settings()).await;
    let (copy, copy_settings) = destination.copy();
    start_restored(&production, &destination, copy_settings.clone()).await.stop_all().await;
    let staged = read_files(copy.path());
    let payroll = ciphertext(&client, &create_key(&client, "payroll").await).await;
    disable(&client, RETIRED, 0).await;
    // The other history has a later generation, but the shorter log.
    while destination.objects().len() <= staged.len() {
        rotate(&client, ORDERS).await;
    }

    // A node that has not halted can be recovered only if its cluster has lost the quorum.
    let lost = production.add_node(SealKind::File).await;
    production.wait_for_voters(&client, 2).await;
    production.stop(lost).await;
    production.stop(0).await;
    production.release(0).await;

    production.set_backup(0, copy_settings);
    let options = RecoverOptions { accepts_loss: true, ..recover_options(&production, 0, destination.identities()) };
    let Err(BackupError::Forked(report)) = recover_with(options).await else { panic!("the recovery should refuse") };
    assert!(lists(&report.missing, Action::CreateKey, PAYROLL), "{report:?}");
    assert!(lists(&report.missing, Action::DisableKey, RETIRED), "{report:?}");
    assert!(lists(&report.missing_on_node, Action::CreateKey, "namespaces/default/keys/experiment"), "{report:?}");

    production.set_backup(0, destination.settings());
    recover_with(recover_options(&production, 0, destination.identities())).await.expect("recovers");
    production.start(0).await;
    assert_eq!(decrypt(&production.node_client(0).await, &payroll).await, Ok(()));
    production.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn halted_node_resumes_once_its_destination_is_corrected() {
    let destination = Destination::new();
    let (mut production, client) = start(destination.settings()).await;
    production.stop(0).await;
    let (_copy, copy_settings) = destination.copy();
    start_restored(&production, &destination, copy_settings.clone()).await.stop_all().await;

    production.set_backup(0, copy_settings);
    let error = production.start_and_wait_for_failure(0).await;
    assert!(error.contains("generation 2 has superseded this node") && error.contains("correct it"), "{error}");
    production.release(0).await;
    let recovered = recover_with(recover_options(&production, 0, destination.identities())).await;
    let Err(BackupError::WouldAdopt(report)) = recovered else { panic!("should ask first: {recovered:?}") };
    assert!(lists(&report.missing_on_node, Action::CreateKey, "namespaces/default/keys/experiment"), "{report:?}");
    production.set_backup(0, destination.settings());
    production.start(0).await;
    create_key(&client, "later").await;
    assert!(!server::has_halted(&production.dir(0)));
    production.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn restore_beside_a_running_cluster_needs_force_and_stops_nothing_until_it_is_started() {
    let destination = Destination::new();
    let (mut production, client) = start(destination.settings()).await;
    let orders = ciphertext(&client, ORDERS).await;
    let (slot, config) = Cluster::reserve_slot(destination.settings());
    let options = |force| RestoreOptions {
        force,
        ..restore_options(config.clone(), None, destination.identities(), production.key_hash())
    };
    assert!(matches!(restore(options(false)).await, Err(BackupError::StillRunning(_))));
    create_key(&client, "payroll").await;

    restore(options(true)).await.expect("restores");
    wait_for_failing_destination(&production).await;
    assert_eq!(decrypt(&client, &orders).await, Ok(()));

    let restored = production.start_restored(slot);
    assert!(production.wait_for_failure(0).await.contains("generation 2 has superseded this node"));
    assert!(has_key(&restored.client().await, PAYROLL).await);
    restored.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn clone_halts_and_cannot_be_recovered_beside_its_original() {
    let destination = Destination::new();
    let (mut production, client) = start(destination.settings()).await;
    production.stop(0).await;
    production.release(0).await;
    let (slot, config) = Cluster::reserve_slot(destination.settings());
    copy_dir(&production.dir(0), &config.data_dir);
    production.start(0).await;
    create_key(&client, "payroll").await;

    let mut clone = production.start_restored(slot);
    assert!(clone.wait_for_failure(0).await.contains("rolled back or cloned"));
    clone.release(0).await;
    let options =
        RecoverOptions { force: false, accepts_loss: true, ..recover_options(&clone, 0, destination.identities()) };
    let recovered = recover_with(options).await;
    assert!(matches!(recovered, Err(BackupError::StillRunning(_))), "{recovered:?}");
    create_key(&client, "later").await;
    production.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn recovery_lists_a_revocation_that_only_the_reverted_node_has() {
    let destination = Destination::new();
    let scratch = tempfile::tempdir().expect("create temp dir");
    let (mut cluster, client) = start(destination.settings()).await;
    let snapshot = scratch.path().join("snapshot");
    cluster.stop(0).await;
    cluster.release(0).await;
    copy_dir(&cluster.dir(0), &snapshot);
    cluster.start(0).await;
    create_key(&client, "payroll").await;
    cluster.stop(0).await;
    cluster.release(0).await;
    std::fs::remove_dir_all(cluster.dir(0)).expect("removes");
    copy_dir(&snapshot, &cluster.dir(0));

    destination.disconnect();
    cluster.start(0).await;
    ciphertext(&client, ORDERS).await;
    let refusal = JsonClient::admin(&cluster).call("KeyService.DisableKey", &json!({"name": RETIRED})).await;
    assert_eq!(refusal.expect_err("cannot be protected").reason, Reason::ProtectionPending);
    destination.reconnect();
    assert!(cluster.wait_for_failure(0).await.contains("rolled back"));
    cluster.release(0).await;

    let options = || recover_options(&cluster, 0, destination.identities());
    let objects = destination.objects();
    destination.replace_volume("unmounted");
    let unmounted = recover_with(options()).await;
    assert!(matches!(unmounted, Err(BackupError::LogMissing)), "{unmounted:?}");
    destination.reconnect();
    let Err(BackupError::WouldLose(report)) = recover_with(options()).await else { panic!("should list the loss") };
    assert!(lists(&report.missing, Action::DisableKey, RETIRED), "{report:?}");
    assert!(lists(&report.missing_on_node, Action::CreateKey, PAYROLL), "{report:?}");
    recover_with(RecoverOptions { dry_run: true, ..options() }).await.expect("previews");
    assert!(destination.objects() == objects && server::has_halted(&cluster.dir(0)), "nothing should have changed");

    recover_with(RecoverOptions { accepts_loss: true, ..options() }).await.expect("recovers");
    cluster.start(0).await;
    assert!(has_key(&cluster.client().await, PAYROLL).await);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn restore_from_staging_lists_all_that_production_has_done_since() {
    let destination = Destination::new();
    let (production, client) = start(destination.settings()).await;
    let (copy, copy_settings) = destination.copy();
    start_restored(&production, &destination, copy_settings).await.stop_all().await;
    // The first change is in a segment whose number staging's log has too, and the last is well after its end.
    create_key(&client, "payroll").await;
    for number in 0..10 {
        create_key(&client, &format!("key-{number}")).await;
    }
    disable(&client, RETIRED, 0).await;

    let (_slot, config) = Cluster::reserve_slot(destination.settings());
    let options = restore_options(config, Some(copy.path().into()), destination.identities(), production.key_hash());
    let Err(BackupError::WouldLose(report)) = restore(RestoreOptions { force: true, ..options }).await else {
        panic!("the restore should list the loss")
    };
    assert!(lists(&report.missing, Action::CreateKey, PAYROLL), "{report:?}");
    assert!(lists(&report.missing, Action::DisableKey, RETIRED), "{report:?}");
    production.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn node_that_has_lost_its_destination_halts_for_a_recovered_peer() {
    let destination = Destination::new();
    let (mut cluster, client) = start(destination.settings()).await;
    let learner = cluster.add_learner().await;
    cluster.wait_caught_up(learner).await;
    // The old node must know of the learner before it stops.
    create_key(&client, "payroll").await;
    cluster.stop(learner).await;
    cluster.release(learner).await;
    cluster.stop(0).await;

    destination.disconnect();
    let replacement = Destination::new();
    cluster.set_backup(learner, replacement.settings());
    let options = RecoverOptions { accepts_loss: true, ..recover_options(&cluster, learner, Vec::new()) };
    recover_with(options).await.expect("promotes");
    cluster.start(learner).await;
    let error = cluster.start_and_wait_for_failure(0).await;
    assert!(error.contains("generation 2 has superseded this node"), "{error}");
    cluster.stop_all().await;
}
