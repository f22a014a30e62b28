//! Runs a [`Detector`] over recorded events as the leader would have, for `chancery security replay`.

use std::collections::BTreeMap;

use serde::Serialize;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use types::detection::{Alert, Window, WindowKind};
use types::limits::RESPONSE_EVIDENCE_AGE_MAX;
use types::{Action, Millis, RuleName, Time, WindowName};

use crate::rules::RuleError;
use crate::{Config, Detector, Event, EventError, Outcome};

/// How long an event waits for older ones that come later in the input.
const REORDER_DELAY: Millis = Millis::from_secs(60);
/// Maximum total length of the lines that wait.
const WAITING_BYTES_MAX: usize = 64 << 20;
const ADVANCE_INTERVAL: Millis = Millis::from_secs(1);

/// A replay in progress. It holds the detector, and at most a minute of events.
#[derive(Debug)]
pub struct Replay<O> {
    detector: Detector,
    config: Config,
    /// The latest window of each name. A cluster removes ended windows, so the replay follows their audit records.
    windows: BTreeMap<WindowName, Window>,
    /// Events by time and order of arrival, each with the length of its line.
    waiting: BTreeMap<(Time, u64), (Event, usize)>,
    waiting_bytes: usize,
    arrivals: u64,
    /// The time of the newest event that was evaluated.
    newest: Time,
    advanced: Time,
    output: O,
    counts: LineCounts,
}

/// Receives the results of a [`Replay`]. `now` is the time at which a cluster would have had each.
pub trait ReplayOutput {
    /// Takes an event, before its alerts.
    fn event(&mut self, event: &Event, now: Time);
    /// Takes an alert.
    fn alert(&mut self, alert: Alert, now: Time);
    /// Takes a window that was created or ended early.
    fn window(&mut self, name: &WindowName, window: &Window);
}

/// The number of lines or audit records in the input, by result. Empty lines are not counted.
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

impl<O: ReplayOutput> Replay<O> {
    /// Starts a replay. `windows` takes the place of those in `config`. Also returns the rules that cannot run.
    pub fn new(
        config: Config,
        windows: BTreeMap<WindowName, Window>,
        mut output: O,
    ) -> (Self, Vec<(RuleName, RuleError)>) {
        windows.iter().for_each(|(name, window)| output.window(name, window));
        let mut replay = Self {
            detector: Detector::default(),
            config,
            windows,
            waiting: BTreeMap::new(),
            waiting_bytes: 0,
            arrivals: 0,
            newest: Time::EPOCH,
            advanced: Time::EPOCH,
            output,
            counts: LineCounts::default(),
        };
        let errors = replay.configure();
        (replay, errors)
    }

    /// Takes the next line of OCSF.
    ///
    /// # Errors
    /// Fails if the line is malformed. It is counted, and the replay can continue.
    pub fn push_line(&mut self, line: &str, line_number: u64) -> Result<(), EventError> {
        if line.trim().is_empty() {
            return Ok(());
        }
        match Event::from_ocsf(line, line_number).inspect_err(|_| self.count_malformed())? {
            Some(event) => self.push(event, line.len()),
            None => self.counts.skipped += 1,
        }
        Ok(())
    }

    /// Takes the next event. `bytes` is the size of its encoding.
    pub fn push(&mut self, event: Event, bytes: usize) {
        // Use this event's time, not the input's maximum, so that one wrong timestamp cannot stop the reordering.
        let ready = event.at.before(REORDER_DELAY).max(self.newest);
        self.arrivals += 1;
        self.waiting_bytes += bytes;
        self.waiting.insert((event.at, self.arrivals), (event, bytes));
        while self.waiting.first_key_value().is_some_and(|((at, _), _)| *at <= ready)
            || self.waiting_bytes > WAITING_BYTES_MAX
        {
            if !self.evaluate_oldest() {
                break;
            }
        }
    }

    /// Counts a line that could not be read. It may have been the record whose absence a detector would report.
    pub fn count_malformed(&mut self) {
        self.counts.malformed += 1;
        self.note_gap(self.newest.after(REORDER_DELAY));
    }

    /// Tells the detector that the input lacks some events before `end`.
    pub fn note_gap(&mut self, end: Time) {
        self.detector.note_gap(end);
    }

    /// Evaluates the remaining events.
    #[must_use]
    pub fn finish(mut self) -> (O, LineCounts) {
        while self.evaluate_oldest() {}
        self.run(self.newest, Detector::advance);
        self.run(self.newest, |detector, _, alerts| detector.finish(alerts));
        (self.output, self.counts)
    }

    fn configure(&mut self) -> Vec<(RuleName, RuleError)> {
        self.detector.configure(Config { windows: self.windows.values().cloned().collect(), ..self.config.clone() })
    }

    /// Returns false if no event is waiting.
    fn evaluate_oldest(&mut self) -> bool {
        let Some((_, (event, bytes))) = self.waiting.pop_first() else { return false };
        self.waiting_bytes -= bytes;
        self.counts.evaluated += 1;
        if event.at < self.newest {
            self.counts.late += 1;
            self.note_gap(self.newest);
        }
        self.advance(event.at);
        self.newest = self.newest.max(event.at);
        if let Some((name, window)) = self.changed_window(&event) {
            self.output.window(&name, &window);
            self.windows.insert(name, window);
            self.configure();
        }
        self.output.event(&event, self.newest);
        self.run(self.newest, |detector, _, alerts| detector.observe(&event, alerts));
        true
    }

    /// Lets the time before the next event pass. Rules delay repeated alerts, and those lead to a response only while
    /// they are recent, so time passes in small steps for that long.
    fn advance(&mut self, next_event: Time) {
        while next_event.since(self.advanced) > ADVANCE_INTERVAL {
            let is_idle = self.advanced.since(self.newest) >= RESPONSE_EVIDENCE_AGE_MAX;
            self.advanced = if is_idle { next_event.before(Millis(1)) } else { self.advanced.after(ADVANCE_INTERVAL) };
            self.run(self.advanced, Detector::advance);
        }
    }

    fn run(&mut self, now: Time, step: impl FnOnce(&mut Detector, Time, &mut Vec<Alert>)) {
        let mut alerts = Vec::new();
        step(&mut self.detector, now, &mut alerts);
        alerts.into_iter().for_each(|alert| self.output.alert(alert, now));
    }

    /// Returns the window that an audit record creates, or ends by deleting it (docs/spec/audit.md §2.3).
    fn changed_window(&self, event: &Event) -> Option<(WindowName, Window)> {
        let name = WindowName::parse(event.resource.strip_prefix("windows/")?).ok()?;
        // A dry run is recorded in a node's log.
        if event.outcome != Outcome::Allow || !event.id.starts_with("cluster/") {
            return None;
        }
        let old = self.windows.get(&name);
        if event.is_one_of(&[Action::DeleteWindow]) {
            return old.map(|old| (name, Window { end: old.end.min(event.at), ..old.clone() }));
        }
        let time = |detail| {
            let parsed = OffsetDateTime::parse(event.text(detail)?, &Rfc3339).ok()?;
            u64::try_from(parsed.unix_timestamp_nanos() / 1_000_000).ok().map(Time)
        };
        // The record omits the rules if the window replaces one that has the same.
        let rules = match (event.text("new_rules"), event.text("old_rules"), event.text("old_end")) {
            (None, None, Some(_)) => old?.rules.clone(),
            (rules, ..) => {
                rules.unwrap_or_default().split_whitespace().map(RuleName::parse).collect::<Result<_, _>>().ok()?
            }
        };
        let window = Window {
            kind: WindowKind::parse(event.text("new_kind")?)?,
            subject: event.text("new_subject")?.to_owned(),
            rules,
            start: time("new_start")?,
            end: time("new_end")?,
            reason: String::new(),
        };
        Some((name, window))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::{WEB, at, record};

    const CANARY: &str = "namespaces/pay/keys/backup";

    /// The alerts of the canary, each with the time at which it was raised.
    impl ReplayOutput for Vec<(Time, Alert)> {
        fn event(&mut self, _event: &Event, _now: Time) {}

        fn alert(&mut self, alert: Alert, now: Time) {
            if alert.rule.as_str() == "canary-key" {
                self.push((now, alert));
            }
        }

        fn window(&mut self, _name: &WindowName, _window: &Window) {}
    }

    fn start() -> Replay<Vec<(Time, Alert)>> {
        let config = Config { canaries: [CANARY.to_owned()].into(), ..Config::default() };
        Replay::new(config, BTreeMap::new(), Vec::new()).0
    }

    fn use_canary(replay: &mut Replay<Vec<(Time, Alert)>>, second: u64) {
        replay.push(Event::call(at(second), WEB, "CryptoService.Decrypt", CANARY), 0);
    }

    #[test]
    fn lines_are_sorted_and_counted() {
        let mut replay = start();
        let call = |second| {
            let (actor, api) = (json!({"user": {"uid": "eve"}}), json!({"operation": "Decrypt"}));
            let key = json!([{"uid": CANARY}]);
            json!({"class_uid": 6003, "time": at(second).0, "actor": actor, "api": api, "resources": key}).to_string()
        };
        let lines = [call(130), call(100), String::new(), "{".into(), r#"{"class_uid":1}"#.into(), call(400), call(5)];
        let errors = (1..).zip(&lines).filter_map(|(number, line)| replay.push_line(line, number).err());
        assert_eq!(errors.map(|error| error.line).collect::<Vec<u64>>(), [4]);

        let (alerts, counts) = replay.finish();
        assert_eq!(counts, LineCounts { evaluated: 4, late: 1, skipped: 1, malformed: 1 });
        let records = alerts.iter().flat_map(|(_, alert)| &alert.evidence).map(|item| item.record.as_str());
        assert_eq!(records.collect::<Vec<_>>(), ["line 2", "line 7", "line 1", "line 6"]);
    }

    #[test]
    fn delayed_alert_does_not_wait_for_the_next_event() {
        let mut replay = start();
        for second in [0, 10, 86_400] {
            use_canary(&mut replay, second);
        }
        let (alerts, _) = replay.finish();
        let (raised, alert) = &alerts[1];
        assert_eq!(alert.last_event, at(10));
        assert!((at(60)..at(70)).contains(raised), "{raised:?}");
    }

    #[test]
    fn windows_follow_their_audit_records() {
        let mut replay = start();
        let mut change = |log: &str, second: u64, action: &str, mut details: Value| {
            details["new_kind"] = json!("maintenance");
            details["new_subject"] = json!(WEB);
            details["new_start"] = json!(at(second).to_rfc3339());
            details["new_end"] = json!(at(second + 500).to_rfc3339());
            let event = record(second, "operators/root", action, "windows/deploy", "", details);
            replay.push(Event { id: format!("{log}/{second}"), ..event }, 0);
            use_canary(&mut replay, second + 100);
        };
        let (create, delete) = (Action::CreateWindow.as_str(), Action::DeleteWindow.as_str());
        change("node-1", 0, create, json!({}));
        change("cluster", 1_000, create, json!({}));
        change("cluster", 1_200, delete, json!({}));
        change("cluster", 2_000, create, json!({"new_rules": "probing"}));
        change("cluster", 3_000, create, json!({"old_end": "replaced"}));
        change("cluster", 4_000, create, json!({"old_end": "replaced", "old_rules": "probing"}));
        let reported: Vec<Time> = replay.finish().0.iter().map(|(_, alert)| alert.last_event).collect();
        assert_eq!(reported, [100, 1_300, 2_100, 3_100].map(at));
    }
}
