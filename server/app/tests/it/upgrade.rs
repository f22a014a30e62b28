//! A rolling upgrade to a next cluster version that exists only here (`docs/spec/compatibility.md`).

use chancery_client::{Client, Error};
use proto::cluster::v1::{GetStatusRequest, UpgradeRequest};
use proto::kms::v1 as kms;
use state::{Command, KeyCommand, SupportedVersions, VERSION_NEWEST};
use types::{Action, Reason};

use crate::support::{Cluster, reason, wait_until};

const NEXT: u32 = VERSION_NEWEST + 1;

/// A build whose version adds the query `ListAliases`, and the descriptions of keys.
const NEXT_BUILD: SupportedVersions = SupportedVersions {
    newest: NEXT,
    new_actions: &[(Action::ListAliases, NEXT)],
    command_version: |command| match command {
        Command::Key(KeyCommand::Create { settings, .. }) if !settings.description.is_empty() => Some(NEXT),
        _ => None,
    },
    ..SupportedVersions::CURRENT
};

async fn restart_with(nodes: &mut Cluster, index: usize, versions: SupportedVersions) {
    nodes.stop(index).await;
    nodes.install_build(index, versions);
    nodes.start(index).await;
    nodes.wait_caught_up(index).await;
}

async fn wait_for_support(client: &Client, version: u32) {
    wait_until("the nodes to report their versions", async || {
        let status = client.cluster().status(GetStatusRequest {}).await;
        status.is_ok_and(|status| status.state_version_supported == version)
    })
    .await;
}

async fn create_key(client: &Client, id: &str, description: &str) -> Result<kms::Key, Error> {
    let parent = "namespaces/default".to_owned();
    let key_id = id.to_owned();
    let description = description.to_owned();
    client.keys().create(kms::CreateKeyRequest { parent, key_id, description, ..Default::default() }).await
}

async fn list_aliases(client: &Client) -> Result<kms::ListAliasesResponse, Error> {
    let request = kms::ListAliasesRequest { parent: "namespaces/default".to_owned(), ..Default::default() };
    client.keys().list_aliases(request).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn next_version_starts_with_the_upgrade_and_ends_rollbacks() {
    let mut nodes = Cluster::form(3).await;
    let client = nodes.client().await;
    let upgrade = async || client.cluster().upgrade(UpgradeRequest { version: NEXT, ..Default::default() }).await;
    for index in 0..2 {
        restart_with(&mut nodes, index, NEXT_BUILD).await;
    }
    let refusal = upgrade().await.expect_err("one node has the old build").to_string();
    assert!(refusal.contains("node-3"), "{refusal}");
    restart_with(&mut nodes, 2, NEXT_BUILD).await;
    wait_for_support(&client, NEXT).await;

    create_key(&client, "plain", "").await.expect("every version has this");
    for result in [create_key(&client, "described", "orders").await.map(drop), list_aliases(&client).await.map(drop)] {
        assert!(format!("{result:?}").contains("chancery cluster upgrade"), "{result:?}");
        assert_eq!(reason(result), Err(Some(Reason::PreconditionFailed)));
    }

    // A node can still be rolled back, after the entries that the next build proposed.
    restart_with(&mut nodes, 0, SupportedVersions::CURRENT).await;
    wait_for_support(&client, VERSION_NEWEST).await;
    restart_with(&mut nodes, 0, NEXT_BUILD).await;
    wait_for_support(&client, NEXT).await;

    assert_eq!(upgrade().await.expect("upgrades").version, NEXT);
    create_key(&client, "described", "orders").await.expect("is accepted after the upgrade");
    for index in 0..3 {
        nodes.wait_caught_up(index).await;
    }
    list_aliases(&client).await.expect("is served after the upgrade");

    nodes.stop(0).await;
    nodes.install_build(0, SupportedVersions::CURRENT);
    let error = nodes.start_and_wait_for_failure(0).await;
    assert!(error.contains(&format!("cluster version {NEXT}")) && error.contains("use a newer build"), "{error}");
    nodes.stop_all().await;
}
