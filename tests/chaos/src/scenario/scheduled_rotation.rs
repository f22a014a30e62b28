//! A key that rotates automatically every few seconds. Across leader changes, each due rotation must create exactly one
//! version.

use std::time::{Duration, Instant};

use launcher::wait_until;
use proto::cluster::v1 as cluster;
use proto::kms::v1 as kms;

use crate::BoxError;
use crate::cluster::ClusterClients;
use crate::report::ScenarioReport;
use crate::workload::versions;

const ROTATION_PERIOD: Duration = Duration::from_secs(2);

/// A key with a rotation schedule. `id` names both the key and its namespace, and `created_at` is its creation time.
pub(super) struct ScheduledKey {
    id: &'static str,
    created_at: Instant,
    /// How often most clocks have jumped forward. Each jump makes one rotation due.
    pub(super) forward_jumps: u64,
}

impl ScheduledKey {
    /// Creates the namespace and the key.
    pub(super) async fn create(clients: &ClusterClients, id: &'static str) -> Result<Self, BoxError> {
        let namespace =
            cluster::Namespace { min_rotation_period: Some(ROTATION_PERIOD.try_into()?), ..Default::default() };
        let request = cluster::CreateNamespaceRequest {
            namespace_id: id.into(),
            namespace: Some(namespace),
            ..Default::default()
        };
        let parent = clients.all.namespaces().create(request).await?.name;
        let request = kms::CreateKeyRequest {
            parent,
            key_id: id.into(),
            rotation_period: Some(ROTATION_PERIOD.try_into()?),
            ..Default::default()
        };
        clients.all.keys().create(request).await?;
        Ok(Self { id, created_at: Instant::now(), forward_jumps: 0 })
    }

    fn key_name(&self) -> String {
        format!("namespaces/{0}/keys/{0}", self.id)
    }

    /// Waits for the next scheduled rotation.
    pub(super) async fn wait_for_rotation(&self, clients: &ClusterClients) -> Result<(), BoxError> {
        let key = self.key_name();
        let before = versions(&clients.all, &key).await?.len();
        wait_until("a scheduled rotation", async || {
            versions(&clients.all, &key).await.is_ok_and(|versions| versions.len() > before)
        })
        .await
    }

    /// Checks that the key was not rotated more often than was due, and that its versions are consecutive and caused by
    /// the schedule.
    pub(super) async fn check(self, clients: &ClusterClients, report: &mut ScenarioReport) -> Result<(), BoxError> {
        let mut versions = Vec::new();
        let mut page_token = String::new();
        loop {
            let request = kms::ListKeyVersionsRequest {
                parent: self.key_name(),
                page_size: 1_000,
                page_token,
                ..Default::default()
            };
            let page = clients.all.keys().list_versions(request).await?;
            versions.extend(page.versions);
            page_token = page.next_page_token;
            if page_token.is_empty() {
                break;
            }
        }
        versions.sort_by_key(|version| version.version);
        let due = self.created_at.elapsed().as_secs() / ROTATION_PERIOD.as_secs() + self.forward_jumps;
        let rotations = u64::try_from(versions.len().saturating_sub(1))?;
        report.record(&format!("scheduled rotations of `{}`", self.id), format!("{rotations} of {due}"));
        if rotations > due + 1 {
            report.fail(format!("key `{}` was rotated {rotations} times, but only {due} rotations were due", self.id));
        }
        for (older, newer) in versions.iter().zip(versions.iter().skip(1)) {
            if newer.version != older.version + 1 || newer.cause() != kms::RotationCause::Schedule {
                report.fail(format!(
                    "version {} is not the next scheduled rotation after version {}",
                    newer.version, older.version
                ));
            }
        }
        Ok(())
    }
}
