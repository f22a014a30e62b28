//! Makes clocks jump on running nodes: first on the leader, then on a majority, then back to the correct time.
//!
//! A node whose clock alone is wrong must step aside. The majority's clocks must not move cluster time, date an SVID,
//! or destroy or rotate a key. Once the clocks are correct, every node must serve again without an admin.

use std::sync::Arc;
use std::time::{Duration, Instant};

use launcher::{now, status, wait_for, wait_until};
use proto::ca::v1 as ca;
use proto::cluster::v1 as cluster;
use proto::kms::v1 as kms;
use transport::https::{self, GetRequest, HttpsError};
use types::limits::CLOCK_SKEW_MAX;

use crate::BoxError;
use crate::cluster::{ClusterClients, sleep_for};
use crate::probes::{ProbeKind, timestamp_to_time};
use crate::report::ScenarioReport;
use crate::workload::versions;

use super::clocks::NodeClocks;
use super::harness::Harness;
use super::scheduled_rotation::ScheduledKey;

/// Clock jumps in seconds: ahead, behind, and far in both directions.
const JUMPS_SECS: [i64; 4] = [3_660, -3_600, 172_800, -172_800];
/// Time that the majority's clocks stay wrong. The leader checks for due work several times in this period.
const SKEW_DURATION: Duration = Duration::from_secs(2);
/// Delay for scheduled actions that must not become due during this scenario.
const HOUR: Duration = Duration::from_secs(3_600);
const PLAINTEXT: &[u8] = b"attack at dawn";

pub(super) async fn run(
    harness: &mut Harness,
    clocks: &NodeClocks,
    report: &mut ScenarioReport,
) -> Result<(), BoxError> {
    let clients = harness.cluster.clients.clone();
    let nodes = clients.per_node.len();
    let schedule = ScheduledKey::create(&clients, "jumping").await?;
    let pending_keys = PendingKeys::create(&clients).await?;
    for offset_secs in JUMPS_SECS {
        let leader = harness.cluster.leader().await?;
        let from = Instant::now();
        clocks.set(leader, offset_secs)?;
        // A single node is its own majority.
        if nodes > 1 {
            wait_until("the leader to step aside", async || {
                let is_refusing = harness.probes.is_refusing(leader, "NODE_NOT_READY");
                is_refusing && clients.leader().await.is_some_and(|new| new != leader)
            })
            .await?;
            harness.wait_for_writes(20).await?;
        }
        let majority_from = Instant::now();
        for next in 1..=nodes / 2 {
            clocks.set((leader + next) % nodes, offset_secs)?;
        }
        wait_until("the status to show the majority's clocks", async || {
            status(&clients.all).await.is_some_and(|status| status.warnings.iter().any(|text| text.contains("clocks")))
        })
        .await?;
        // Keys must work on every node. If the clocks are behind, no node signs.
        let since = Instant::now();
        for node in 0..nodes {
            harness.probes.wait_for_success(node, &[ProbeKind::Decrypt], since).await?;
        }
        sleep_for(SKEW_DURATION).await;
        harness.wait_for_writes(20).await?;
        check_cluster_time(&clients, report).await?;
        for node in 0..nodes {
            clocks.set(node, 0)?;
        }
        wait_until("the status to show correct clocks", async || {
            status(&clients.all).await.is_some_and(|status| !status.warnings.iter().any(|text| text.contains("clocks")))
        })
        .await?;
        for node in 0..nodes {
            harness.wait_recovered(node, if node == leader { from } else { majority_from }).await?;
        }
    }
    report.record("clock jumps", format!("one node, then {} of {nodes}, by {JUMPS_SECS:?} s, and back", nodes / 2 + 1));
    schedule.wait_for_rotation(&clients).await?;
    schedule.check(&clients, report).await?;
    pending_keys.check(&clients, report).await?;
    check_node_certificates(&clients, report).await
}

/// Checks that cluster time has not followed the wrong clocks.
async fn check_cluster_time(clients: &ClusterClients, report: &mut ScenarioReport) -> Result<(), BoxError> {
    let status = wait_for("the status", async || status(&clients.all).await).await?;
    let time = timestamp_to_time(status.cluster_time.as_ref());
    let now = now();
    if time.since(now).max(now.since(time)) > CLOCK_SKEW_MAX {
        report.fail(format!("cluster time is {time} at {now}"));
    }
    Ok(())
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

    /// Checks that the clock jumps triggered neither the rotation nor the destruction.
    async fn check(self, clients: &ClusterClients, report: &mut ScenarioReport) -> Result<(), BoxError> {
        let key_versions = versions(&clients.all, &self.rotating_key).await?;
        if key_versions.len() != 1 {
            report.fail(format!("key with an hourly rotation period was rotated early: versions {key_versions:?}"));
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
