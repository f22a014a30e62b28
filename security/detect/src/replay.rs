//! Runs a [`Detector`] over a file of OCSF events, for `chancery detect replay`.

use std::collections::BTreeMap;

use serde::Serialize;
use types::detection::Alert;
use types::{Millis, RuleName, Time};

use crate::rules::merge_alerts;
use crate::{Detector, Event, EventError};

/// How long an event waits for older ones that come later in the file.
const REORDER_DELAY: Millis = Millis::from_secs(60);
/// Maximum total length of the lines that wait.
const WAITING_BYTES_MAX: usize = 64 << 20;
const ADVANCE_INTERVAL: Millis = Millis::from_secs(1);

/// A replay in progress. It holds the findings, and at most a minute of events.
#[derive(Debug)]
pub struct Replay {
    detector: Detector,
    /// Events by time and line number, each with the length of its line.
    waiting: BTreeMap<(Time, u64), (Event, usize)>,
    waiting_bytes: usize,
    /// The time of the newest event that was evaluated.
    newest: Time,
    advanced: Time,
    findings: BTreeMap<(RuleName, String), Alert>,
    counts: LineCounts,
}

/// The number of lines in a file, by result. Empty lines are not counted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize)]
pub struct LineCounts {
    /// The events that were evaluated.
    pub evaluated: u64,
    /// The evaluated events that came too late to be put in order.
    pub late: u64,
    /// The events of other classes.
    pub skipped: u64,
    /// The lines that are not OCSF events.
    pub malformed: u64,
}

impl Replay {
    /// Starts a replay with a configured detector.
    #[must_use]
    pub fn new(detector: Detector) -> Self {
        Self {
            detector,
            waiting: BTreeMap::new(),
            waiting_bytes: 0,
            newest: Time::EPOCH,
            advanced: Time::EPOCH,
            findings: BTreeMap::new(),
            counts: LineCounts::default(),
        }
    }

    /// Takes the next line.
    ///
    /// # Errors
    /// Fails if the line is malformed. It is counted, and the replay can continue.
    pub fn push(&mut self, line: &str, line_number: u64) -> Result<(), EventError> {
        if line.trim().is_empty() {
            return Ok(());
        }
        let Some(event) = Event::from_ocsf(line, line_number).inspect_err(|_| self.count_malformed())? else {
            self.counts.skipped += 1;
            return Ok(());
        };
        // Use this event's time, not the file's maximum, so that one wrong timestamp cannot stop the reordering.
        let ready = event.at.before(REORDER_DELAY).max(self.newest);
        self.waiting_bytes += line.len();
        self.waiting.insert((event.at, line_number), (event, line.len()));
        while self.waiting.first_key_value().is_some_and(|((at, _), _)| *at <= ready)
            || self.waiting_bytes > WAITING_BYTES_MAX
        {
            if !self.evaluate_oldest() {
                break;
            }
        }
        Ok(())
    }

    /// Counts a line that could not be read. It may have been the record whose absence a detector would report.
    pub fn count_malformed(&mut self) {
        self.counts.malformed += 1;
        self.detector.note_gap(self.newest.after(REORDER_DELAY));
    }

    /// Evaluates the remaining events. Returns one merged alert for each rule and subject, oldest first.
    #[must_use]
    pub fn finish(mut self) -> (Vec<Alert>, LineCounts) {
        while self.evaluate_oldest() {}
        let mut alerts = Vec::new();
        self.detector.advance(self.newest, &mut alerts);
        self.detector.finish(&mut alerts);
        self.merge(alerts);
        let mut findings: Vec<Alert> = self.findings.into_values().collect();
        findings.sort_by_key(|finding| finding.first_event);
        (findings, self.counts)
    }

    /// Returns false if no event is waiting.
    fn evaluate_oldest(&mut self) -> bool {
        let Some((_, (event, bytes))) = self.waiting.pop_first() else { return false };
        self.waiting_bytes -= bytes;
        self.counts.evaluated += 1;
        if event.at < self.newest {
            self.counts.late += 1;
            self.detector.note_gap(self.newest);
        }
        self.newest = self.newest.max(event.at);
        let mut alerts = Vec::new();
        self.detector.observe(&event, &mut alerts);
        if self.newest.since(self.advanced) >= ADVANCE_INTERVAL {
            self.advanced = self.newest;
            self.detector.advance(self.newest.before(Millis(1)), &mut alerts);
        }
        self.merge(alerts);
        true
    }

    fn merge(&mut self, alerts: Vec<Alert>) {
        for alert in alerts {
            let key = (alert.rule.clone(), alert.subject.clone());
            let merged = match self.findings.remove(&key) {
                Some(earlier) => merge_alerts(earlier, alert),
                None => alert,
            };
            self.findings.insert(key, merged);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::Config;
    use crate::testing::at;

    #[test]
    fn lines_are_sorted_counted_and_merged() {
        let mut detector = Detector::default();
        detector.configure(Config { canaries: ["arn:key".to_owned()].into(), ..Config::default() });
        let mut replay = Replay::new(detector);
        let call = |second| {
            let (actor, api) = (json!({"user": {"uid": "eve"}}), json!({"operation": "Decrypt"}));
            let key = json!([{"uid": "arn:key"}]);
            json!({"class_uid": 6003, "time": at(second).0, "actor": actor, "api": api, "resources": key}).to_string()
        };
        let lines = [call(130), call(100), String::new(), "{".into(), r#"{"class_uid":1}"#.into(), call(400), call(5)];
        let errors: Vec<u64> =
            (1..).zip(&lines).filter_map(|(number, line)| replay.push(line, number).err()).map(|e| e.line).collect();
        assert_eq!(errors, [4]);

        let (findings, counts) = replay.finish();
        assert_eq!(counts, LineCounts { evaluated: 4, late: 1, skipped: 1, malformed: 1 });
        let [finding] = findings.as_slice() else { panic!("{findings:?}") };
        assert_eq!((finding.first_event, finding.last_event), (at(5), at(400)));
        let records: Vec<&str> = finding.evidence.iter().map(|item| item.record.as_str()).collect();
        assert_eq!(records, ["line 7", "line 2", "line 1", "line 6"]);
    }
}
