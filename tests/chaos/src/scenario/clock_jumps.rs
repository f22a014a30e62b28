//! Makes clocks jump on running nodes: first on the leader, then on a majority, then back to the correct time.
//!
//! A node whose clock alone is wrong must step aside. The cluster must follow the majority's clocks in both
//! directions, but destroy nothing. Once the clocks are correct, every node must serve again without an admin.

use std::sync::Arc;
use std::time::{Duration, Instant};

use launcher::{now, status, wait_until};
use proto::ca::v1 as ca;
use proto::cluster::v1 as cluster;
use proto::kms::v1 as kms;
use transport::https::{self, GetRequest, HttpsError};
use types::Time;
use types::limits::CLOCK_SKEW_MAX;

use crate::BoxError;
use crate::cluster::{ClusterClients, sleep_for};
use crate::probes::{ProbeKind, timestamp_to_time};
use crate::report::ScenarioReport;
use crate::workload::versions;

use super::clocks::NodeClocks;
use super::harness::Harness;

/// Clock jumps in seconds. None goes back to the day before the build, when a clock has no vote.
const JUMPS_SECS: [i64; 4] = [3_660, -3_600, 172_800, -43_200];
/// Time that the majority's clocks stay wrong. The leader checks for due work several times in this period.
const SKEW_DURATION: Duration = Duration::from_secs(2);
/// The rotation period and the waiting period of the pending keys. Each jump is at least as long.
const HOUR: Duration = Duration::from_secs(3_600);
const PLAINTEXT: &[u8] = b"attack at dawn";

pub(super) async fn run(
    harness: &mut Harness,
    clocks: &NodeClocks,
    report: &mut ScenarioReport,
) -> Result<(), BoxError> {
    let clients = harness.cluster.clients.clone();
    let nodes = clients.per_node.len();
    let pending_keys = PendingKeys::create(&clients).await?;
    for offset_secs in JUMPS_SECS {
        let leader = harness.cluster.leader().await?;
        let from = Instant::now();
        // A single node is its own majority.
        if nodes > 1 {
            clocks.set(leader, offset_secs)?;
            wait_until("the leader to step aside", async || {
                let is_refusing = harness.probes.is_refusing(leader, "NODE_NOT_READY");
                is_refusing && clients.leader().await.is_some_and(|new| new != leader)
            })
            .await?;
            harness.wait_for_writes(20).await?;
        }
        let majority_from = Instant::now();
        harness.probes.allow_clock_offset(offset_secs);
        let majority: Vec<usize> = (0..=nodes / 2).map(|next| (leader + next) % nodes).collect();
        for node in &majority {
            clocks.set(*node, offset_secs)?;
        }
        wait_for_wall_time(&clients, offset_secs).await?;
        // Keys must work on these nodes. If the clocks are behind, most wait for their new roots to propagate.
        let since = Instant::now();
        for node in majority {
            harness.probes.wait_for_success(node, &[ProbeKind::Decrypt], since).await?;
        }
        sleep_for(SKEW_DURATION).await;
        harness.wait_for_writes(20).await?;
        for node in 0..nodes {
            clocks.set(node, 0)?;
        }
        // Either the jump or its correction is forward.
        harness.schedule.forward_jumps += 1;
        wait_for_wall_time(&clients, 0).await?;
        for node in 0..nodes {
            harness.wait_recovered(node, if node == leader { from } else { majority_from }).await?;
        }
        harness.probes.allow_clock_offset(0);
    }
    report.record("clock jumps", format!("one node, then {} of {nodes}, by {JUMPS_SECS:?} s, and back", nodes / 2 + 1));
    harness.schedule.wait_for_rotation(&clients).await?;
    pending_keys.check(&clients, report).await?;
    check_node_certificates(&clients, report).await
}

/// Waits until wall time has followed the clocks that are wrong by `offset_secs`.
async fn wait_for_wall_time(clients: &ClusterClients, offset_secs: i64) -> Result<(), BoxError> {
    wait_until(&format!("wall time to be {offset_secs:+} s from true time"), async || {
        let Some(status) = status(&clients.all).await else { return false };
        let expected = Time(now().0.saturating_add_signed(offset_secs * 1_000));
        timestamp_to_time(status.cluster_time.as_ref()).0.abs_diff(expected.0) <= CLOCK_SKEW_MAX.0
    })
    .await
}

/// Checks that each node presents a TLS certificate under the API root that passes validation, including its dates.
async fn check_node_certificates(clients: &ClusterClients, report: &mut ScenarioReport) -> Result<(), BoxError> {
    let root = clients.all.authorities().get_api_tls(ca::GetApiTlsRequest {}).await?.active_root;
    let tls = https::tls_from_roots(root.into_iter().map(|root| root.certificate.into()))?;
    for (number, address) in (1..).zip(&clients.addresses) {
        let url = format!("https://{address}/");
        let result =
            https::get(GetRequest { url: &url, tls: Arc::clone(&tls), bearer_token: None, max_bytes: 1_024 }).await;
        // Only connection errors count, because the node does not have to speak HTTP/1 after the handshake.
        if let Err(HttpsError::Connect(error)) = result {
            report.fail(format!(
                "node {number} presents an invalid certificate although all clocks are correct: {error}"
            ));
        }
    }
    Ok(())
}

/// Two keys in a namespace with no minimum waiting period: one is due for rotation in an hour, the other for
/// destruction in an hour.
struct PendingKeys {
    rotating_key: String,
    destroyed_key: String,
    ciphertext: Vec<u8>,
}

impl PendingKeys {
    async fn create(clients: &ClusterClients) -> Result<Self, BoxError> {
        let namespace =
            cluster::Namespace { min_waiting_period: Some(Duration::ZERO.try_into()?), ..Default::default() };
        let request = cluster::CreateNamespaceRequest {
            namespace_id: "waiting".into(),
            namespace: Some(namespace),
            ..Default::default()
        };
        let parent = clients.all.namespaces().create(request).await?.name;
        let keys = clients.all.keys();
        let request = kms::CreateKeyRequest {
            parent: parent.clone(),
            key_id: "rotates".into(),
            rotation_period: Some(HOUR.try_into()?),
            ..Default::default()
        };
        let rotating_key = keys.create(request).await?.name;
        let request = kms::CreateKeyRequest {
            parent,
            key_id: "goes".into(),
            waiting_period: Some(HOUR.try_into()?),
            ..Default::default()
        };
        let destroyed_key = keys.create(request).await?.name;
        let request =
            kms::EncryptRequest { name: destroyed_key.clone(), plaintext: PLAINTEXT.to_vec(), ..Default::default() };
        let ciphertext = clients.all.crypto().encrypt(request).await?.ciphertext;
        keys.disable(kms::DisableKeyRequest { name: destroyed_key.clone(), ..Default::default() }).await?;
        // `force` is required because the key was just used.
        keys.destroy(kms::DestroyKeyRequest { name: destroyed_key.clone(), force: true, ..Default::default() }).await?;
        Ok(Self { rotating_key, destroyed_key, ciphertext })
    }

    /// Checks that the clock jumps did not trigger the destruction, and that each caused at most one rotation.
    async fn check(self, clients: &ClusterClients, report: &mut ScenarioReport) -> Result<(), BoxError> {
        let key_versions = versions(&clients.all, &self.rotating_key).await?;
        if key_versions.len() > 1 + JUMPS_SECS.len() {
            report.fail(format!("key with an hourly rotation period was rotated too often: versions {key_versions:?}"));
        }
        if let Err(error) = self.restore_and_decrypt(clients).await {
            report.fail(format!("cannot restore a key that is not due for destruction for an hour: {error}"));
        }
        Ok(())
    }

    async fn restore_and_decrypt(self, clients: &ClusterClients) -> Result<(), BoxError> {
        let name = self.destroyed_key;
        let ciphertext = self.ciphertext;
        let keys = clients.all.keys();
        keys.restore(kms::RestoreKeyRequest { name: name.clone(), ..Default::default() }).await?;
        keys.enable(kms::EnableKeyRequest { name, ..Default::default() }).await?;
        let request = kms::DecryptRequest { parent: "namespaces/waiting".into(), ciphertext, ..Default::default() };
        let decrypted = clients.all.crypto().decrypt(request).await?;
        if decrypted.plaintext == PLAINTEXT {
            Ok(())
        } else {
            Err("ciphertext decrypted to the wrong plaintext".into())
        }
    }
}
