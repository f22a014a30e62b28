//! Kills the leader with SIGKILL at successive points during a mutation. The request must be applied exactly once.
//!
//! These tests vary the kill time across the duration of a mutation, and rely on the client's automatic failover.
//! [`crate::key_lifecycle`] instead targets each stage of the log entry.

use std::fmt::Debug;
use std::time::{Duration, Instant};

use chancery_client::{Client, Error};
use proto::cluster::v1 as cluster;
use proto::kms::v1 as kms;
use types::Reason;

use crate::support::{Cluster, ClusterSpec, short_or_long};

/// Number of uninterrupted rotations used to measure how long a rotation takes.
const BASELINE_ROTATIONS: u32 = 5;
pub(crate) const PARENT: &str = "namespaces/default";

/// Returns the number of mutations to interrupt, each slightly later than the previous one.
pub(crate) fn kill_steps() -> u32 {
    short_or_long(4, 12)
}

/// Runs `change` `steps` times and kills the leader during each run, with a delay that grows to slightly more than
/// `max_duration`. Retries each request, checks that the retry returns the same result, and returns the results.
pub(crate) async fn kill_at_every_step<T, C>(
    cluster: &mut Cluster,
    client: &Client,
    (max_duration, steps): (Duration, u32),
    change: impl Fn(Client, u32) -> C,
) -> Vec<T>
where
    T: PartialEq + Debug + Send + 'static,
    C: Future<Output = Result<T, Error>> + Send + 'static,
{
    let mut results = Vec::new();
    for step in 0..steps {
        let leader = cluster.leader(client).await;
        let task = tokio::spawn(change(client.clone(), step));
        tokio::time::sleep(max_duration * step * 5 / 4 / steps).await;
        cluster.nodes[leader].kill();
        let first = task.await.expect("should finish").expect("request should succeed after failover");
        cluster.nodes[leader].start(&[]);
        // A retry must return the same result, regardless of which node handles it.
        let retried = change(client.clone(), step).await.expect("retry should return the stored response");
        assert_eq!(first, retried, "leader killed at step {step} of {steps} over {max_duration:?}");
        cluster.wait_for_voters(client).await;
        results.push(first);
    }
    results
}

/// Runs `changes` sequentially and returns the longest duration.
pub(crate) async fn longest_duration<C: Future<Output = ()>>(changes: impl Iterator<Item = C>) -> Duration {
    let mut max_duration = Duration::ZERO;
    for change in changes {
        let started = Instant::now();
        change.await;
        max_duration = max_duration.max(started.elapsed());
    }
    max_duration
}

fn request_ids(count: u32) -> Vec<String> {
    (0..count).map(|_| chancery_client::api::request_id()).collect()
}

/// Sets the namespace's minimum waiting period before key destruction to zero.
pub(crate) async fn allow_zero_waiting_period(client: &Client) {
    let zero = Some(prost_types::Duration::default());
    let namespace = cluster::Namespace { name: PARENT.into(), min_waiting_period: zero, ..Default::default() };
    let update_mask = Some(prost_types::FieldMask { paths: vec!["min_waiting_period".to_owned()] });
    let request = cluster::UpdateNamespaceRequest { namespace: Some(namespace), update_mask, ..Default::default() };
    client.namespaces().update(request).await.expect("should lower the minimum waiting period");
}

/// Creates a key that can be destroyed without a waiting period, and returns its name.
async fn create_destroyable_key(client: &Client) -> String {
    allow_zero_waiting_period(client).await;
    let zero = Some(prost_types::Duration::default());
    let create =
        kms::CreateKeyRequest { parent: PARENT.into(), key_id: "k".into(), waiting_period: zero, ..Default::default() };
    client.keys().create(create).await.expect("creates").name
}

/// Rotates the key [`BASELINE_ROTATIONS`] times and returns the longest duration.
async fn measure_rotation(client: &Client, name: &str) -> Duration {
    let rotate = || kms::RotateKeyRequest { name: name.to_owned(), ..Default::default() };
    longest_duration(
        (0..BASELINE_ROTATIONS).map(async |_| drop(client.keys().rotate(rotate()).await.expect("rotates"))),
    )
    .await
}

/// Asserts that every node has exactly these versions of the key, oldest first, and one receipt for each destroyed
/// version.
pub(crate) async fn assert_versions_on_all_nodes(cluster: &Cluster, name: &str, versions: &[(u32, kms::VersionState)]) {
    for node in 0..3 {
        let node_client = cluster.node_client(node).await;
        let list = kms::ListKeyVersionsRequest { parent: name.to_owned(), ..Default::default() };
        let rows = node_client.keys().list_versions(list).await.expect("lists").versions;
        let actual: Vec<_> = rows.iter().rev().map(|row| (row.version, row.state())).collect();
        assert_eq!(actual, versions, "node {}", node + 1);
        let receipts = node_client
            .keys()
            .get(kms::GetKeyRequest { name: name.to_owned() })
            .await
            .expect("key should exist")
            .receipts;
        let mut receipts: Vec<_> = receipts.into_iter().flat_map(|receipt| receipt.versions).collect();
        receipts.sort_unstable();
        let destroyed_versions = versions.iter().filter(|(_, state)| *state == kms::VersionState::Destroyed);
        assert!(
            receipts.iter().eq(destroyed_versions.map(|(version, _)| version)),
            "each destroyed version should have exactly one receipt: {receipts:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn rotation_applies_once_despite_leader_crashes() {
    // A new version waits until the killed node's lease has expired.
    let mut cluster = Cluster::start(ClusterSpec { short_lease: true, ..ClusterSpec::with_nodes(3) }).await;
    let client = cluster.client().await;
    let name = create_destroyable_key(&client).await;
    let duration = measure_rotation(&client, &name).await;
    let rotate = |request_id: String| kms::RotateKeyRequest { name: name.clone(), request_id, ..Default::default() };
    let steps = kill_steps();
    let requests: Vec<_> = request_ids(steps).into_iter().map(rotate).collect();
    let rotated = kill_at_every_step(&mut cluster, &client, (duration, steps), |client, step| {
        let request = requests[step as usize].clone();
        async move { client.keys().rotate(request).await.map(|response| response.primary_version) }
    });
    let first = BASELINE_ROTATIONS + 2;
    assert_eq!(rotated.await, (first..first + steps).collect::<Vec<_>>());
    let all_versions: Vec<_> = (1..first + steps).map(|version| (version, kms::VersionState::Enabled)).collect();
    assert_versions_on_all_nodes(&cluster, &name, &all_versions).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn destruction_applies_once_despite_leader_crashes() {
    let mut cluster = Cluster::start(ClusterSpec { short_lease: true, ..ClusterSpec::with_nodes(3) }).await;
    let client = cluster.client().await;
    let name = create_destroyable_key(&client).await;
    let duration = measure_rotation(&client, &name).await;
    // Each step must wait until the killed node's lease has expired, so there are fewer than in the other tests.
    let steps = short_or_long(2, 4);
    for version in 1..=steps {
        let disable = kms::DisableKeyRequest { name: name.clone(), version, ..Default::default() };
        client.keys().disable(disable).await.expect("disables");
    }
    let requests = request_ids(steps).into_iter().zip(1..).map(|(request_id, version)| kms::DestroyKeyRequest {
        name: name.clone(),
        version,
        request_id,
        // Use `force`, because the killed node's most recent key usage is unknown.
        force: true,
        ..Default::default()
    });
    let requests: Vec<_> = requests.collect();
    let destroyed = kill_at_every_step(&mut cluster, &client, (duration, steps), |client, step| {
        let request = requests[step as usize].clone();
        async move {
            loop {
                // The change is committed. Retry the same request until no node can serve the previous state.
                match client.keys().destroy(request.clone()).await {
                    Err(error) if error.reason() == Some(Reason::PropagationPending) => {}
                    result => return result.map(|response| response.primary_version),
                }
            }
        }
    });
    destroyed.await;
    let destroyed_versions = (1..=steps).map(|version| (version, kms::VersionState::Destroyed));
    let enabled_versions = (steps + 1..=BASELINE_ROTATIONS + 1).map(|version| (version, kms::VersionState::Enabled));
    assert_versions_on_all_nodes(&cluster, &name, &destroyed_versions.chain(enabled_versions).collect::<Vec<_>>())
        .await;
}
