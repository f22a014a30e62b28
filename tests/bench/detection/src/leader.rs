//! The [`Leader`], which drives a detector as a cluster's leader does, and decides findings with the cluster's own code.

use std::collections::BTreeSet;

use detect::{Config, Detector, Event};
use state::{FindingId, ResponseSimulator, SimulatedCluster};
use types::Time;

use crate::records::{HOUR, SECOND};

/// The longest time by which a record's timestamp precedes its arrival.
pub(crate) const LAG_MAX: u64 = 3 * SECOND;
const ADVANCE_INTERVAL: u64 = 5 * SECOND;
/// How often the detector is replaced by its checkpoint, as after a change of leader.
const RELOAD_INTERVAL: u64 = 31 * HOUR;

/// A detector in a cluster that enforces every rule. Responses are counted, but do not change the records that follow.
pub(crate) struct Leader {
    detector: Detector,
    config: Config,
    cluster: ResponseSimulator,
    /// The alerts that created or changed a finding, oldest first.
    pub(crate) alerts: Vec<Raised>,
    /// Their findings and last events. An alert that repeats these only updates a total.
    seen: BTreeSet<(FindingId, Time)>,
    pub(crate) events: u64,
    advance_at: u64,
    reload_at: u64,
}

/// An alert, or a finding described by its first alert.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Raised {
    /// When the detector produced the alert.
    pub(crate) at: u64,
    pub(crate) finding: FindingId,
    pub(crate) rule: String,
    pub(crate) subject: String,
    pub(crate) summary: String,
    /// Whether the finding has an active response.
    pub(crate) has_response: bool,
}

impl Leader {
    pub(crate) fn new(config: Config) -> Self {
        let detector = Detector::default();
        let cluster = ResponseSimulator::new(SimulatedCluster::default());
        Self {
            detector,
            config,
            cluster,
            alerts: Vec::new(),
            seen: BTreeSet::new(),
            events: 0,
            advance_at: 0,
            reload_at: 0,
        }
    }

    /// Evaluates a record that arrives at `now`.
    pub(crate) fn receive(&mut self, now: u64, record: Event) -> Result<(), String> {
        if self.reload_at <= now {
            let loaded = self.detector.save().and_then(|checkpoint| Detector::load(&checkpoint));
            self.detector = loaded.map_err(|error| error.to_string())?;
            if let Some((rule, error)) = self.detector.configure(self.config.clone()).first() {
                return Err(format!("rule {rule} is invalid: {error}"));
            }
            self.reload_at = now + RELOAD_INTERVAL;
        }
        let mut alerts = Vec::new();
        if self.advance_at <= now {
            self.detector.advance(Time(now - LAG_MAX), &mut alerts);
            self.advance_at = now + ADVANCE_INTERVAL;
        }
        self.detector.observe(&record.attributed(), &mut alerts);
        self.events += 1;
        for alert in alerts {
            let Some(finding) =
                self.cluster.report(&alert, Time(now)).filter(|id| self.seen.insert((*id, alert.last_event)))
            else {
                continue;
            };
            let response = self.cluster.findings().find(|(id, ..)| *id == finding).and_then(|(.., row)| row);
            let has_response = response.is_some_and(|row| row.is_active());
            let rule = alert.rule.to_string();
            let subject = alert.subject;
            let summary = alert.summary;
            self.alerts.push(Raised { at: now, finding, rule, subject, summary, has_response });
        }
        Ok(())
    }
}

/// Returns the first alert of each finding.
pub(crate) fn findings(alerts: &[Raised]) -> Vec<Raised> {
    let mut findings = std::collections::BTreeMap::<FindingId, Raised>::new();
    for alert in alerts {
        let finding = findings.entry(alert.finding).or_insert_with(|| alert.clone());
        finding.has_response |= alert.has_response;
    }
    findings.into_values().collect()
}
