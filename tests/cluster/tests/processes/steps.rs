//! `kill -9` of the leader at every step of a change: whatever it had done by then, the request is carried out once.
//!
//! These tests sweep the time that a change takes, under a client that fails over by itself; [`crate::lives`] aims at each stage of its entry.

use std::fmt::Debug;
use std::time::{Duration, Instant};

use chancery_client::{Client, Error};
use proto::cluster::v1 as cluster;
use proto::kms::v1 as kms;
use types::Reason;

use crate::support::{Cluster, Plan};

/// Changes that are cut off, each a little later than the one before.
pub(crate) const STEPS: u32 = 12;
/// Fewer where each has to wait until a node that was killed can serve nobody any more.
const FENCED_STEPS: u32 = 4;
/// Rotations of which nobody dies.
const QUICK: u32 = 5;
pub(crate) const PARENT: &str = "namespaces/default";

/// Has `change` made while its leader dies, a little later into it each time, up to a little beyond `longest`; then asks for the same again. What
/// came of each, which is the same both times.
pub(crate) async fn kill_at_every_step<T, C>(
    nodes: &mut Cluster,
    client: &Client,
    (longest, steps): (Duration, u32),
    change: impl Fn(Client, u32) -> C,
) -> Vec<T>
where
    T: PartialEq + Debug + Send + 'static,
    C: Future<Output = Result<T, Error>> + Send + 'static,
{
    let mut made = Vec::new();
    for step in 0..steps {
        let leader = nodes.leader(client).await;
        let changing = tokio::spawn(change(client.clone(), step));
        tokio::time::sleep(longest * step * 5 / 4 / steps).await;
        nodes.nodes[leader].kill();
        let first = changing.await.expect("ends").expect("is carried out by another");
        nodes.nodes[leader].start(&[]);
        // Whoever asks again, whichever node, is told the same.
        let again = change(client.clone(), step).await.expect("is answered again");
        assert_eq!(first, again, "killed at step {step} of {steps} in {longest:?}");
        nodes.all_vote(client).await;
        made.push(first);
    }
    made
}

/// How long the longest of some changes takes when nobody dies.
pub(crate) async fn longest<C: Future<Output = ()>>(changes: impl Iterator<Item = C>) -> Duration {
    let mut longest = Duration::ZERO;
    for change in changes {
        let begun = Instant::now();
        change.await;
        longest = longest.max(begun.elapsed());
    }
    longest
}

fn ids() -> Vec<String> {
    (0..STEPS).map(|_| chancery_client::api::request_id()).collect()
}

/// Lets keys of the namespace have no waiting period.
pub(crate) async fn wait_for_nothing(client: &Client) {
    let none = Some(prost_types::Duration::default());
    let namespace = cluster::Namespace { name: PARENT.into(), waiting_period_floor: none, ..Default::default() };
    let update_mask = Some(prost_types::FieldMask { paths: vec!["waiting_period_floor".to_owned()] });
    let lower = cluster::UpdateNamespaceRequest { namespace: Some(namespace), update_mask, ..Default::default() };
    client.namespaces().update(lower).await.expect("has no floor");
}

/// A key that does not have to wait before it is destroyed.
async fn key(client: &Client) -> String {
    wait_for_nothing(client).await;
    let none = Some(prost_types::Duration::default());
    let create =
        kms::CreateKeyRequest { parent: PARENT.into(), key_id: "k".into(), waiting_period: none, ..Default::default() };
    client.keys().create(create).await.expect("creates").name
}

/// How long a rotation takes. The key has [`QUICK`] versions more then.
async fn rotate_quickly(client: &Client, name: &str) -> Duration {
    let rotate = || kms::RotateKeyRequest { name: name.to_owned(), ..Default::default() };
    longest((0..QUICK).map(async |_| drop(client.keys().rotate(rotate()).await.expect("rotates")))).await
}

/// Each node has these versions of the key, oldest first, and a receipt for each destroyed one.
pub(crate) async fn assert_everywhere(nodes: &Cluster, name: &str, versions: &[(u32, kms::VersionState)]) {
    for node in 0..3 {
        let own = nodes.client_of(node).await;
        let list = kms::ListKeyVersionsRequest { parent: name.to_owned(), ..Default::default() };
        let rows = own.keys().versions(list).await.expect("lists").versions;
        let found: Vec<_> = rows.iter().rev().map(|row| (row.version, row.state())).collect();
        assert_eq!(found, versions, "node {}", node + 1);
        let receipts = own.keys().get(kms::GetKeyRequest { name: name.to_owned() }).await.expect("is there").receipts;
        let mut receipts: Vec<_> = receipts.into_iter().flat_map(|receipt| receipt.versions).collect();
        receipts.sort_unstable();
        let gone = versions.iter().filter(|(_, state)| *state == kms::VersionState::Destroyed);
        assert!(receipts.iter().eq(gone.map(|(version, _)| version)), "each was destroyed by one entry: {receipts:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: run by `make test-slow`"]
async fn the_leader_killed_at_every_step_of_a_rotation_doubles_and_loses_nothing() {
    let mut nodes = Cluster::form(Plan::of(3)).await;
    let client = nodes.client().await;
    let name = key(&client).await;
    let taken = rotate_quickly(&client, &name).await;
    let rotate = |request_id: String| kms::RotateKeyRequest { name: name.clone(), request_id, ..Default::default() };
    let requests: Vec<_> = ids().into_iter().map(rotate).collect();
    let rotated = kill_at_every_step(&mut nodes, &client, (taken, STEPS), |client, step| {
        let request = requests[step as usize].clone();
        async move { client.keys().rotate(request).await.map(|key| key.primary_version) }
    });
    let first = QUICK + 2;
    assert_eq!(rotated.await, (first..first + STEPS).collect::<Vec<_>>());
    let all: Vec<_> = (1..first + STEPS).map(|version| (version, kms::VersionState::Enabled)).collect();
    assert_everywhere(&nodes, &name, &all).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: run by `make test-slow`"]
async fn the_leader_killed_at_every_step_of_a_destruction_doubles_and_loses_nothing() {
    let mut nodes = Cluster::form(Plan::of(3)).await;
    let client = nodes.client().await;
    let name = key(&client).await;
    let taken = rotate_quickly(&client, &name).await;
    for version in 1..=FENCED_STEPS {
        let disable = kms::DisableKeyRequest { name: name.clone(), version, ..Default::default() };
        client.keys().disable(disable).await.expect("disables");
    }
    let requests = ids().into_iter().zip(1..).map(|(request_id, version)| kms::DestroyKeyRequest {
        name: name.clone(),
        version,
        request_id,
        // Nobody knows what the one who was killed has used last.
        force: true,
        ..Default::default()
    });
    let requests: Vec<_> = requests.collect();
    let destroyed = kill_at_every_step(&mut nodes, &client, (taken, FENCED_STEPS), |client, step| {
        let request = requests[step as usize].clone();
        async move {
            loop {
                // It is committed; the same request waits until no node can serve the state before it.
                match client.keys().destroy(request.clone()).await {
                    Err(error) if error.reason() == Some(Reason::FencePending) => {}
                    answer => return answer.map(|key| key.primary_version),
                }
            }
        }
    });
    destroyed.await;
    let gone = (1..=FENCED_STEPS).map(|version| (version, kms::VersionState::Destroyed));
    let left = (FENCED_STEPS + 1..=QUICK + 1).map(|version| (version, kms::VersionState::Enabled));
    assert_everywhere(&nodes, &name, &gone.chain(left).collect::<Vec<_>>()).await;
}
