//! The detector's loop while this node is the leader: evaluates new records, publishes progress and saves checkpoints.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kernel::node::Node;
use kernel::node::unsealed::UnsealedNode;
use parking_lot::Mutex;
use state::FindingId;
use types::detection::Alert;
use types::{Millis, Time};

use super::alerts::AlertQueue;
use super::checkpoints::Position;
use super::configuration::Configuration;
use super::engine::{Batch, Worker};
use super::merge::Merger;
use super::{alerts, checkpoints, configuration, coverage, is_leading};
use crate::EnforcementSource;
use crate::detection::checkpoint::{Origin, STEP_MIN};
use crate::detection::lookups::Lookups;
use crate::detection::{Detection, Snapshot};
use crate::metrics::SecurityMetrics;

/// Delay between rounds while there is nothing to evaluate.
const IDLE_DELAY: Duration = Duration::from_millis(50);
/// A detector without a checkpoint reports only alerts about events that are at most this old when it starts.
const HISTORY_REPORTED: Millis = Millis::from_secs(5 * 60);
/// The detector restarts when time has moved backward by more than this, because its progress is a set of times.
const RESTART_AFTER_REWIND: Millis = Millis::from_secs(60);
/// The status warns when records have waited this long.
const LAG_WARNING: Millis = Millis::from_secs(30);
/// How long the status warns about something that happened once.
const WARNING_DURATION: Duration = Duration::from_secs(3_600);
/// Shortest and longest time between two snapshots of the counters.
const SNAPSHOT_INTERVAL_MIN: Duration = Duration::from_millis(250);
const SNAPSHOT_INTERVAL_MAX: Duration = Duration::from_secs(60);
/// A snapshot is followed by a pause this many times as long as it took.
const SNAPSHOT_PAUSE_FACTOR: u32 = 20;
/// Time between two checkpoints, for each [`SAVE_BYTES_PER_INTERVAL`] of their size, up to [`SAVE_INTERVALS_MAX`].
const SAVE_INTERVAL: Duration = Duration::from_secs(60);
const SAVE_BYTES_PER_INTERVAL: usize = 8 << 20;
const SAVE_INTERVALS_MAX: usize = 10;
/// Number of events after which a checkpoint is saved early, so that the next leader has less to replay.
const SAVE_EVENTS: u64 = 1_000_000;
/// Time until the checkpoint after a start or a change of the configuration.
const SAVE_SOON: Duration = Duration::from_secs(2);

/// The state of the loop.
struct Term<'a> {
    node: &'a Node,
    unsealed: &'a UnsealedNode,
    alerts: &'a Mutex<AlertQueue>,
    worker: Worker,
    merger: Merger,
    configuration: Configuration,
    /// The state's detection revision, and wall time minus running time, when the configuration was last read. A step
    /// of the clocks moves the dates of windows and canaries.
    revision: Option<([u8; 32], u64)>,
    report_from: Time,
    /// The latest time that the detector has run at, also in earlier terms.
    latest: Time,
    snapshot: Arc<Snapshot>,
    /// When the snapshot was taken, and the pause before the next one.
    snapshot_pace: Option<(Instant, Duration)>,
    next_save: Instant,
    unsaved_events: u64,
    /// The responses that have denied a call.
    denying: BTreeSet<FindingId>,
    /// The rules that cannot run.
    rule_warnings: Vec<String>,
    /// Recent problems, by kind.
    problems: BTreeMap<&'static str, (Instant, String)>,
}

/// Runs the detector until this node is deposed, sealed or stopped, or the clocks are set. Then saves a checkpoint.
///
/// # Errors
/// Fails if the detector cannot start, or panics outside the evaluation of events.
pub(super) async fn run(node: &Node, unsealed: &UnsealedNode, enforcement: EnforcementSource) -> io::Result<()> {
    let queue = Mutex::new(AlertQueue::default());
    let Some(term) = unsealed.stop.run_until_cancelled(Term::start(node, unsealed, &queue)).await else {
        return Ok(());
    };
    let term = term?;
    tokio::select! {
        result = term.run() => result,
        () = alerts::commit_all(unsealed, node.local::<SecurityMetrics>(), &queue) => Ok(()),
        () = coverage::publish(unsealed, enforcement) => Ok(()),
    }
}

impl<'a> Term<'a> {
    async fn start(node: &'a Node, unsealed: &'a UnsealedNode, alerts: &'a Mutex<AlertQueue>) -> io::Result<Self> {
        // A new leader may not have applied its predecessor's last entries yet.
        let state = unsealed.fresh_state().await.map_err(|refusal| io::Error::other(refusal.message))?;
        let worker = Worker::start()?;
        let now = unsealed.now();
        let restored = checkpoints::restore(node, unsealed, &state, &worker).await;
        let mut term = Self {
            node,
            unsealed,
            alerts,
            worker,
            merger: Merger::start_recent(&state, now),
            configuration: Configuration::new(configuration::from_state(&state)),
            revision: None,
            report_from: now.before(HISTORY_REPORTED),
            latest: now,
            snapshot: Arc::default(),
            snapshot_pace: None,
            next_save: Instant::now() + SAVE_SOON,
            unsaved_events: 0,
            denying: BTreeSet::new(),
            rule_warnings: Vec::new(),
            problems: BTreeMap::new(),
        };
        match restored {
            Ok(Some(position)) => {
                term.merger = Merger::resume(position.cursors, now);
                term.merger.skipped = position.skipped_records;
                term.configuration = Configuration::new(position.config);
                term.report_from = position.report_from.min(now);
                term.enqueue(position.alerts);
                term.denying.extend(position.denying);
                let origin = Origin::new(unsealed.cluster, &state);
                let previous = checkpoints::restore_previous(node, origin, &term.worker, position.latest, now).await;
                if let Some(latest) = previous {
                    term.merger.gap_end = now;
                    term.latest = latest.max(now);
                } else if position.latest.since(now) > STEP_MIN {
                    term.worker.run(|engine| engine.detector = detect::Detector::default()).await?;
                    term.merger.gap_end = now;
                    let text = "baselines are being learned again, because the clocks were set back";
                    term.warn("restore", text.to_owned());
                } else {
                    term.latest = position.latest.max(now);
                }
                let lost = term.worker.run(|engine| engine.detector.lost_parts().join(" and ")).await?;
                if !lost.is_empty() {
                    term.merger.gap_end = now;
                    term.warn("restore", format!("this build cannot read the {lost} in the detector's checkpoint"));
                }
            }
            Ok(None) => {}
            Err(error) => {
                term.warn(
                    "restore",
                    format!("baselines are being learned again, because no checkpoint was usable: {error}"),
                );
            }
        }
        Ok(term)
    }

    async fn run(mut self) -> io::Result<()> {
        let mut highest = self.merger.started;
        while is_leading(self.unsealed) {
            let wall = self.unsealed.state().time();
            if highest.since(wall) > RESTART_AFTER_REWIND || wall.since(highest) > STEP_MIN {
                break;
            }
            highest = highest.max(wall);
            let is_idle = self.run_round().await?;
            self.answer_lookups().await?;
            if Instant::now() >= self.next_save || self.unsaved_events >= SAVE_EVENTS {
                self.save().await;
            }
            if is_idle {
                tokio::time::sleep(IDLE_DELAY).await;
            }
        }
        self.save().await;
        Ok(())
    }

    async fn answer_lookups(&mut self) -> io::Result<()> {
        let lookups = self.unsealed.local::<Lookups>().take();
        if lookups.is_empty() {
            return Ok(());
        }
        self.worker.run(|engine| lookups.into_iter().for_each(|lookup| lookup.answer(&engine.detector))).await
    }

    /// Evaluates one batch. Returns true if no record was available.
    async fn run_round(&mut self) -> io::Result<bool> {
        // The heads and the configuration come from the same state, so a canary is known before any later use of it.
        let state = self.unsealed.state();
        let now = self.unsealed.now();
        self.latest = self.latest.max(now);
        let revision = Some((state.detection_revision(), state.time().0.wrapping_sub(state.now().running.0)));
        if self.revision != revision || self.configuration.active.path_prefixes != *state.path_prefixes() {
            self.revision = revision;
            self.configuration.update(configuration::from_state(&state), now);
            self.configure().await?;
        }
        self.merger.fill(&self.unsealed.audit, &state, now).await;
        let leaves = self.merger.take(self.configuration.limit());
        let count = leaves.len() as u64;
        let complete_until = self.merger.complete_until(now);
        let gap_end = self.merger.gap_end;
        let is_awaiting_log = self.merger.is_awaiting_log;
        let batch = Batch { leaves, gap_end, complete_until, is_awaiting_log, now };
        let result = self.worker.run(move |engine| engine.evaluate(&batch)).await?;
        self.enqueue(result.alerts);
        for ((subject, credential), at) in &result.denials {
            let had_started =
                |id: &FindingId| state.response(*id).is_some_and(|row| row.created.time(state.now()) <= *at);
            self.denying.extend(state.responses_to_call(subject, credential).into_iter().filter(had_started));
        }
        self.node.local::<SecurityMetrics>().events.inc_by(count.saturating_sub(result.failed_records));
        self.unsaved_events += count;
        self.merger.skipped += result.failed_records;
        if result.has_failed {
            self.warn(
                "evaluate",
                "the detector failed on some events and skipped them: report this as a bug".to_owned(),
            );
        }
        if self.configuration.settle(count == 0, complete_until, now) {
            self.configure().await?;
        }
        self.refresh_snapshot().await?;
        self.unsealed.local::<Detection>().publish(Arc::clone(&self.snapshot), self.warnings(now));
        Ok(count == 0)
    }

    async fn configure(&mut self) -> io::Result<()> {
        let config = self.configuration.active.clone();
        self.rule_warnings = self.worker.run(move |engine| engine.configure(config)).await?;
        // The next leader should not replay much under another configuration than the one that applied.
        self.next_save = self.next_save.min(Instant::now() + SAVE_SOON);
        self.unsaved_events = self.unsaved_events.max(1);
        Ok(())
    }

    fn enqueue(&mut self, alerts: Vec<Alert>) {
        let prefixes = self.unsealed.state().path_prefixes().clone();
        for alert in alerts {
            let is_dropped = alert.last_event >= self.report_from && !self.alerts.lock().push(alert, &prefixes);
            if is_dropped {
                self.node.local::<SecurityMetrics>().dropped_alerts.inc();
                let text = "some alerts of the noisiest source were dropped: look for a rule that matches too often";
                self.warn("alerts", text.to_owned());
            }
        }
    }

    /// Takes a new snapshot of the counters, if they have changed and the pause has passed.
    async fn refresh_snapshot(&mut self) -> io::Result<()> {
        let cursors = self.merger.cursors();
        let skipped_records = self.merger.skipped;
        let has_changed = cursors != self.snapshot.cursors;
        let is_due = self.snapshot_pace.is_none_or(|(taken, pause)| {
            taken.elapsed() >= if has_changed { pause.min(SNAPSHOT_INTERVAL_MAX) } else { SNAPSHOT_INTERVAL_MAX }
        });
        if is_due {
            let started = Instant::now();
            let now = self.unsealed.now();
            let state = self.unsealed.state();
            self.denying.retain(|id| state.response(*id).is_some());
            let denying = self.denying.clone();
            let snapshot = self.worker.run(move |engine| {
                let baselines = engine.detector.baseline_counts();
                let activity = engine.detector.activity().summary(now);
                let capacity_warnings = engine.detector.capacity_warnings();
                Snapshot { cursors, skipped_records, baselines, capacity_warnings, activity, denying }
            });
            self.snapshot = Arc::new(snapshot.await?);
            let pause = SNAPSHOT_INTERVAL_MIN.max(started.elapsed() * SNAPSHOT_PAUSE_FACTOR);
            self.snapshot_pace = Some((Instant::now(), pause));
        }
        Ok(())
    }

    /// Saves a checkpoint, unless nothing has changed since the last one.
    async fn save(&mut self) {
        if self.unsaved_events == 0 {
            return;
        }
        let position = Position {
            cursors: self.merger.cursors().into_iter().collect(),
            skipped_records: self.merger.skipped,
            report_from: self.report_from,
            latest: self.latest,
            config: self.configuration.active.clone(),
            alerts: self.alerts.lock().to_vec(),
            denying: self.denying.iter().copied().collect(),
        };
        let saved = checkpoints::save(self.node, self.unsealed, &self.worker, position).await;
        let intervals = saved.as_ref().map_or(1, |size| size.div_ceil(SAVE_BYTES_PER_INTERVAL).min(SAVE_INTERVALS_MAX));
        self.next_save = Instant::now() + SAVE_INTERVAL * u32::try_from(intervals).unwrap_or(1);
        self.unsaved_events = u64::from(saved.is_err());
        match saved {
            Ok(_) => drop(self.problems.remove("save")),
            Err(error) => self.warn("save", format!("the detector cannot save its checkpoint: {error}")),
        }
    }

    /// Shows a problem in the status for a while, and logs it unless it is shown already.
    fn warn(&mut self, kind: &'static str, text: String) {
        if self.problems.get(kind).is_none_or(|(at, _)| at.elapsed() >= WARNING_DURATION) {
            tracing::warn!("{text}");
        }
        self.problems.insert(kind, (Instant::now(), text));
    }

    fn warnings(&self, now: Time) -> Vec<String> {
        let lag = self.merger.oldest_waiting().map(|oldest| now.since(oldest)).filter(|lag| *lag > LAG_WARNING);
        let lag = lag.map(|lag| format!("the detector is {lag} behind, so findings are late: check the leader's load"));
        let unreadable = self.merger.unreadable(now).map(|log| {
            format!("the detector cannot read the newest records of audit log `{log}`: run `chancery audit status`")
        });
        let problems = self.problems.values().filter(|(at, _)| at.elapsed() < WARNING_DURATION);
        let problems = problems.map(|(_, text)| text).chain(&self.rule_warnings).cloned();
        lag.into_iter().chain(unreadable).chain(problems).collect()
    }
}
