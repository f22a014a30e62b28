//! Tests that status, receipts and drills follow the contents of the backup destination
//! (docs/spec/continuous-backup.md §7 and §8).

use chancery_client::Client;
use crypto::recipients::Identity;
use proto::cluster::v1::{SiteRecovery, Survival};
use proto::kms::v1 as kms;
use server::backup::{DrillOptions, drill};
use server::config::BackupSettings;

use crate::support::destination::Destination;
use crate::support::keys::{create_key, disable};
use crate::support::{Cluster, ClusterOptions, LONG_ELECTION_TIMEOUT, clear_waiting_period, wait_until};

fn offsite(destination: &Destination) -> BackupSettings {
    BackupSettings { site: Some("offsite".to_owned()), ..destination.settings() }
}

/// Forms a cluster, and waits until it would survive by a restore.
async fn start(destination: &Destination, size: usize) -> (Cluster, Client) {
    let options = ClusterOptions {
        size,
        backup: offsite(destination),
        election_timeout: Some(LONG_ELECTION_TIMEOUT),
        ..ClusterOptions::default()
    };
    let cluster = Cluster::form_with_options(options).await;
    let client = cluster.client().await;
    wait_for_restore(&client).await;
    (cluster, client)
}

async fn survival(client: &Client) -> Survival {
    client.cluster().status(Default::default()).await.ok().and_then(|status| status.survival).unwrap_or_default()
}

async fn wait_for_restore(client: &Client) {
    wait_until("the backup to verify", async || survival(client).await.site() == SiteRecovery::Restore).await;
}

async fn wait_for_risk(client: &Client, text: &str) {
    wait_until(text, async || survival(client).await.risks.iter().any(|risk| risk.contains(text))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn leader_replaces_a_backup_with_a_changed_byte() {
    let destination = Destination::new();
    let (mut cluster, client) = start(&destination, 1).await;
    cluster.stop(0).await;
    let path = destination.dir().join(destination.list("chybackup").pop().expect("has a backup"));
    let mut bytes = std::fs::read(&path).expect("reads");
    *bytes.iter_mut().nth_back(200).expect("has a body") ^= 1;
    std::fs::write(&path, bytes).expect("writes");

    // A restart makes the leader read the backup again at once.
    cluster.start(0).await;
    wait_for_restore(&client).await;
    let identities = destination.identities();
    let options = DrillOptions { source: Some(destination.dir()), config: None, identities, pinned: Vec::new() };
    let replay = drill(&options).expect("status should not promise a restore before there is a new backup").replay;
    assert!(replay.quarantine.is_none() && replay.rejected.is_empty(), "{replay:?}");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn status_names_nodes_with_other_recipients() {
    let destination = Destination::new();
    let (mut cluster, client) = start(&destination, 2).await;
    let follower = 1 - cluster.leader().await;
    cluster.stop(follower).await;
    let recipients = Some(vec![Identity::generate().recipient().to_string()]);
    cluster.set_backup(follower, BackupSettings { recipients, ..offsite(&destination) });
    cluster.start(follower).await;
    // Both must come from one response, because a node that responds late is not compared.
    wait_until("status to name the recipients, and to promise no restore", async || {
        let survival = survival(&client).await;
        survival.site() == SiteRecovery::None && survival.risks.iter().any(|risk| risk.contains("different recipients"))
    })
    .await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn receipt_gives_a_date_only_while_retention_can_keep_it() {
    let destination = Destination::new();
    let (mut cluster, client) = start(&destination, 1).await;
    let name = create_key(&client, "doomed").await;
    clear_waiting_period(&client, &name).await;
    disable(&client, &name, 0).await;
    let request = kms::DestroyKeyRequest { name: name.clone(), force: true, ..Default::default() };
    client.keys().destroy(request).await.expect("destroys");
    let receipt = async || {
        let key = client.keys().get(kms::GetKeyRequest { name: name.clone() }).await;
        key.ok().and_then(|mut key| key.receipts.pop()).unwrap_or_default()
    };
    wait_until("a date", async || receipt().await.destination_state() == kms::DestinationState::Due).await;
    let dated = receipt().await;
    let seconds = dated.destination_due_time.expect("has a date").seconds - dated.destroy_time.expect("is set").seconds;
    assert_eq!(seconds / 86_400, 7, "{dated:?}");

    cluster.stop(0).await;
    std::fs::write(destination.dir().join("unknown.chybackup"), "damaged").expect("writes");
    cluster.start(0).await;
    wait_for_risk(&client, "`unknown.chybackup`").await;
    wait_until("no date", async || receipt().await.destination_state() == kms::DestinationState::Held).await;
    cluster.stop_all().await;
}
