//! Makes clocks jump on running nodes: first on the leader, then on a majority, then back to the correct time.
//!
//! A node whose clock disagrees with the majority must not sign. The majority's clock is trusted, because the cluster
//! cannot tell it from a correct one. Even so, a jump of that clock must not by itself destroy or rotate a key.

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
use crate::probes::{Outage, ProbeKind};
use crate::report::ScenarioReport;
use crate::workload::versions;

use super::clocks::NodeClocks;
use super::harness::Harness;
use super::scheduled_rotation::ScheduledKey;

/// Clock jumps in seconds: ahead, behind and far behind. A jump of up to an hour is accepted immediately, so the first
/// one is a minute longer.
const JUMPS_SECS: [i64; 3] = [3_660, -3_600, -172_800];
/// Time that the majority's clocks stay wrong. The leader checks for due work several times in this period.
const SKEW_DURATION: Duration = Duration::from_secs(2);
/// Delay for scheduled actions that must not become due during this scenario.
const HOUR: Duration = Duration::from_secs(3_600);
const ALL_PROBES: [ProbeKind; 2] = [ProbeKind::Decrypt, ProbeKind::Issue];
const PLAINTEXT: &[u8] = b"attack at dawn";

pub(super) async fn run(
    harness: &mut Harness,
    clocks: &NodeClocks,
    report: &mut ScenarioReport,
) -> Result<(), BoxError> {
    let clients = harness.cluster.clients.clone();
    let nodes = clients.per_node.len();
    reset_clocks(harness, clocks).await?;
    let schedule = ScheduledKey::create(&clients, "jumping").await?;
    let pending_keys = PendingKeys::create(&clients).await?;
    for offset_secs in JUMPS_SECS {
        let leader = harness.cluster.leader().await?;
        jump(harness, clocks, &[leader], offset_secs, &ALL_PROBES).await?;
        harness.wait_for_writes(20).await?;
        let others: Vec<usize> = (1..=nodes / 2).map(|next| (leader + next) % nodes).collect();
        harness.probes.set_majority_offset(offset_secs);
        // Wait only for the decryption probe: if the majority's clock is earlier than every authority's NotBefore, no
        // node can sign.
        jump(harness, clocks, &others, offset_secs, &[ProbeKind::Decrypt]).await?;
        if offset_secs > 0 {
            wait_until("the clock jump to be reported as pending", async || {
                status(&clients.all).await.is_some_and(|cluster_status| {
                    cluster_status.pending_clock_jump.is_some() && cluster_status.unconfirmed_clock_jump.is_some()
                })
            })
            .await?;
        }
        sleep_for(SKEW_DURATION).await;
        harness.wait_for_writes(20).await?;
        reset_clocks(harness, clocks).await?;
    }
    report.record("clock jumps", format!("one node, then {} of {nodes}, by {JUMPS_SECS:?} s, and back", nodes / 2 + 1));
    schedule.wait_for_rotation(&clients).await?;
    schedule.check(&clients, report).await?;
    pending_keys.check(&clients, report).await?;
    check_node_certificates(&clients, report).await
}

/// Sets the clocks of running nodes and waits until they pass the given probes again. A clock change invalidates a
/// node's lease.
async fn jump(
    harness: &mut Harness,
    clocks: &NodeClocks,
    nodes: &[usize],
    offset_secs: i64,
    kinds: &[ProbeKind],
) -> Result<(), BoxError> {
    let from = Instant::now();
    for node in nodes {
        clocks.set(*node, offset_secs)?;
    }
    let since = Instant::now();
    for node in nodes {
        harness.probes.wait_for_success(*node, kinds, since).await?;
        harness.outages.push(Outage { node: *node, from, until: Instant::now() });
    }
    Ok(())
}

/// Corrects every clock, then resets cluster time if it has run ahead, as an admin would (docs/operate/cluster.md).
/// Even before the reset, every node must serve and must date SVIDs by its wall clock.
async fn reset_clocks(harness: &mut Harness, clocks: &NodeClocks) -> Result<(), BoxError> {
    let all: Vec<usize> = (0..harness.cluster.nodes.len()).collect();
    jump(harness, clocks, &all, 0, &ALL_PROBES).await?;
    harness.probes.set_majority_offset(0);
    let admin = &harness.cluster.clients.all;
    wait_until("cluster time to be correct", async || {
        let Some(cluster_status) = status(admin).await else { return false };
        let cluster_time =
            cluster_status.cluster_time.and_then(|time| u64::try_from(time.seconds).ok()).unwrap_or_default();
        let is_ahead = Time(cluster_time * 1_000).since(now()) > CLOCK_SKEW_MAX;
        if is_ahead || cluster_status.pending_clock_jump.is_some() || cluster_status.unconfirmed_clock_jump.is_some() {
            // This fails until a majority of nodes have reported their clocks.
            let _ = admin.cluster().reset_time(cluster::ResetTimeRequest::default()).await;
            return false;
        }
        true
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
        let (name, ciphertext, keys) = (self.destroyed_key, self.ciphertext, clients.all.keys());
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
