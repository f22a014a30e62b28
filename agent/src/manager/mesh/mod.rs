//! The agent's side of authorization between services (docs/spec/mesh.md).
//!
//! `watch` keeps a [`MeshPolicy`] current. The endpoints read it and record their decisions through a [`MeshHandle`].
//! `traffic_counts` aggregates the decisions, and `report` sends them to the cluster. `saved` keeps the policy and the
//! counts across a restart.

mod mesh_policy;
mod report;
mod saved;
#[cfg(test)]
mod tests;
mod traffic_counts;
mod watch;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use types::Millis;

pub(crate) use self::mesh_policy::MeshPolicy;
pub(crate) use self::report::{report_remaining, report_traffic};
pub(crate) use self::saved::keep_on_disk;
use self::traffic_counts::TrafficCounts;
pub(crate) use self::watch::watch_mesh;
use crate::common::clock;
pub(crate) use crate::upstream::{TrafficOutcome, TrafficRecord};

const NO_POLICY: &str = "no_policy";

/// Shared access to the current policy and to the counts of decisions.
#[derive(Clone, Debug)]
pub(crate) struct MeshHandle(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    max_outage: Duration,
    /// The policy with the uptime at which it was last known to be current, or the reason why there is none.
    policy: RwLock<Result<(Arc<MeshPolicy>, Duration), &'static str>>,
    /// Notified after each update, so that an outdated copy on disk is deleted.
    published: tokio::sync::Notify,
    /// True from the first update of a stream until its end.
    is_streaming: AtomicBool,
    /// Set when a stream starts, because its node may not know which revisions this agent enforces.
    is_new_stream: AtomicBool,
    /// The sequence of the last enforced update for which the cluster asked for an acknowledgment.
    to_acknowledge: tokio::sync::watch::Sender<u64>,
    traffic: Mutex<TrafficCounts>,
}

impl MeshHandle {
    /// Creates a handle that has no policy yet.
    pub(crate) fn new(max_outage: Millis) -> Self {
        Self(Arc::new(Shared {
            max_outage: max_outage.to_std(),
            policy: RwLock::new(Err(NO_POLICY)),
            published: tokio::sync::Notify::new(),
            is_streaming: AtomicBool::new(false),
            is_new_stream: AtomicBool::new(false),
            to_acknowledge: tokio::sync::watch::Sender::new(0),
            traffic: Mutex::default(),
        }))
    }

    /// Returns the policy to decide by.
    ///
    /// # Errors
    /// Returns `no_policy` before the first update, `policy_expired` once the last heartbeat is older than
    /// `mesh.max_outage`, and `agent_rejected` if the cluster no longer accepts this agent.
    pub(crate) fn current(&self) -> Result<Arc<MeshPolicy>, &'static str> {
        let (policy, confirmed) = self.0.policy.read().clone()?;
        if clock::uptime().saturating_sub(confirmed) < self.0.max_outage { Ok(policy) } else { Err("policy_expired") }
    }

    /// Counts a decision for the audit log. Never waits for the cluster.
    pub(crate) fn record(&self, record: TrafficRecord) {
        self.0.traffic.lock().add(record);
    }

    fn publish(&self, policy: Result<(Arc<MeshPolicy>, Duration), &'static str>) {
        // The previous policy is freed after the lock is released.
        let _previous = std::mem::replace(&mut *self.0.policy.write(), policy);
        self.0.published.notify_one();
    }
}

#[cfg(test)]
impl MeshHandle {
    /// Creates a handle that serves `policy` for an hour.
    pub(crate) fn with_policy(policy: MeshPolicy) -> Self {
        let handle = Self::new(Millis::from_hours(1));
        handle.publish(Ok((Arc::new(policy), clock::uptime())));
        handle
    }

    /// Removes and returns the recorded decisions with their counts.
    pub(crate) fn take_records(&self) -> Vec<(TrafficRecord, u64)> {
        let mut counts = self.0.traffic.lock();
        counts.tick(clock::steady(), false);
        counts.take(true).into_iter().map(|(record, tally)| (record, tally.count)).collect()
    }
}
