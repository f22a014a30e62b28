//! What the leader's detector shares with request handlers and peers (docs/spec/detection.md §3).
//!
//! `controllers::detection` runs the detector and publishes its progress here, so that no request waits for it.

pub mod checkpoint;
mod finding_metrics;
pub(crate) mod lookups;
pub mod status;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use audit::LogName;
use detect::activity::Summary;
use proto::security::v1 as wire;
use state::FindingId;
use tokio::sync::watch;

/// How long a request waits for a new leader to load its checkpoint.
const START_TIMEOUT: Duration = Duration::from_secs(2);

/// The detector's latest progress. It is `None` unless this node runs the detector.
#[derive(Debug, Default)]
pub(crate) struct Detection(watch::Sender<Option<Progress>>);

/// What the detector has done so far.
#[derive(Clone, Debug)]
pub(crate) struct Progress {
    /// When the detector last completed a round.
    pub(crate) heartbeat: Instant,
    pub(crate) snapshot: Arc<Snapshot>,
    /// `None` until a service has been observed.
    pub(crate) coverage: Option<wire::Coverage>,
    pub(crate) warnings: Vec<String>,
}

/// The detector's counters at one position in the logs.
#[derive(Debug, Default)]
pub(crate) struct Snapshot {
    /// The index of the next record to evaluate, per log.
    pub(crate) cursors: BTreeMap<LogName, u64>,
    pub(crate) skipped_records: u64,
    /// The number of identities that have a baseline, and how many of them are still learning.
    pub(crate) baselines: (usize, usize),
    pub(crate) capacity_warnings: Vec<String>,
    pub(crate) activity: Summary,
    /// The responses that have denied a call.
    pub(crate) denying: BTreeSet<FindingId>,
}

impl Detection {
    /// Returns the progress, if the detector runs.
    pub(crate) fn progress(&self) -> Option<Progress> {
        self.0.borrow().clone()
    }

    /// Like [`Self::progress`], but waits briefly for the detector to start.
    pub(crate) async fn await_progress(&self) -> Option<Progress> {
        let mut receiver = self.0.subscribe();
        let _ = tokio::time::timeout(START_TIMEOUT, receiver.wait_for(Option::is_some)).await;
        self.progress()
    }

    /// Replaces everything but the coverage.
    pub(crate) fn publish(&self, snapshot: Arc<Snapshot>, warnings: Vec<String>) {
        self.0.send_modify(|progress| {
            let coverage = progress.take().and_then(|old| old.coverage);
            *progress = Some(Progress { heartbeat: Instant::now(), snapshot, coverage, warnings });
        });
    }

    /// Replaces the coverage, if the detector runs.
    pub(crate) fn publish_coverage(&self, coverage: Option<wire::Coverage>) {
        self.0.send_modify(|progress| {
            if let Some(progress) = progress {
                progress.coverage = coverage;
            }
        });
    }

    /// Records that the detector has stopped.
    pub(crate) fn clear(&self) {
        self.0.send_replace(None);
    }
}
