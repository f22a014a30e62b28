//! Runs a [`Detector`] over recorded events as the leader would have, for `chancery security replay`.

use std::collections::BTreeMap;

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use types::detection::{Alert, Window, WindowKind};
use types::limits::RESPONSE_EVIDENCE_AGE_MAX;
use types::{Action, Millis, RuleName, Time, WindowName};

use crate::rules::RuleError;
use crate::{Config, Detector, Event, Outcome};

const ADVANCE_INTERVAL: Millis = Millis::from_secs(1);

/// A replay in progress.
#[derive(Debug)]
pub struct Replay<O> {
    detector: Detector,
    config: Config,
    /// The latest window of each name. A cluster removes ended windows, so the replay follows their audit records.
    windows: BTreeMap<WindowName, Window>,
    /// The time of the newest event that was evaluated.
    newest: Time,
    advanced: Time,
    output: O,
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

impl<O: ReplayOutput> Replay<O> {
    /// Starts a replay. `windows` takes the place of those in `config`. Also returns the rules that cannot run.
    pub fn new(
        config: Config,
        windows: BTreeMap<WindowName, Window>,
        mut output: O,
    ) -> (Self, Vec<(RuleName, RuleError)>) {
        windows.iter().for_each(|(name, window)| output.window(name, window));
        let detector = Detector::default();
        let newest = Time::EPOCH;
        let advanced = Time::EPOCH;
        let mut replay = Self { detector, config, windows, newest, advanced, output };
        let errors = replay.configure();
        (replay, errors)
    }

    /// Evaluates the next event. The events of all logs must be merged by their times.
    pub fn push(&mut self, event: &Event) {
        self.advance(event.at);
        self.newest = self.newest.max(event.at);
        if let Some((name, window)) = self.changed_window(event) {
            self.output.window(&name, &window);
            self.windows.insert(name, window);
            self.configure();
        }
        self.output.event(event, self.newest);
        self.run(self.newest, |detector, _, alerts| detector.observe(event, alerts));
    }

    /// Tells the detector that the input lacks some events before `end`.
    pub fn note_gap(&mut self, end: Time) {
        self.detector.note_gap(end);
    }

    /// Ends the replay, and reports the alerts that were delayed.
    #[must_use]
    pub fn finish(mut self) -> O {
        self.run(self.newest, Detector::advance);
        self.run(self.newest, |detector, _, alerts| detector.finish(alerts));
        self.output
    }

    fn configure(&mut self) -> Vec<(RuleName, RuleError)> {
        self.detector.configure(Config { windows: self.windows.values().cloned().collect(), ..self.config.clone() })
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
        let config = Config { canaries: [(CANARY.to_owned(), Time::EPOCH)].into(), ..Config::default() };
        Replay::new(config, BTreeMap::new(), Vec::new()).0
    }

    fn use_canary(replay: &mut Replay<Vec<(Time, Alert)>>, second: u64) {
        replay.push(&Event::call(at(second), WEB, "CryptoService.Encrypt", CANARY));
    }

    #[test]
    fn delayed_alert_does_not_wait_for_the_next_event() {
        let mut replay = start();
        for second in [0, 10, 86_400] {
            use_canary(&mut replay, second);
        }
        let alerts = replay.finish();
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
            replay.push(&Event { id: format!("{log}/{second}"), ..event });
            use_canary(&mut replay, second + 100);
        };
        let create = Action::CreateWindow.as_str();
        let delete = Action::DeleteWindow.as_str();
        change("node-1", 0, create, json!({}));
        change("cluster", 1_000, create, json!({}));
        change("cluster", 1_200, delete, json!({}));
        change("cluster", 2_000, create, json!({"new_rules": "probing"}));
        change("cluster", 3_000, create, json!({"old_end": "replaced"}));
        change("cluster", 4_000, create, json!({"old_end": "replaced", "old_rules": "probing"}));
        let reported: Vec<Time> = replay.finish().iter().map(|(_, alert)| alert.last_event).collect();
        assert_eq!(reported, [100, 1_300, 2_100, 3_100].map(at));
    }
}
