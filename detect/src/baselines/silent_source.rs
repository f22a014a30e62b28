//! The `silent-source` rule: a node's log or an agent's traffic reports stop, while most other sources continue.

use serde::{Deserialize, Serialize};
use types::detection::{Evidence, EvidenceSource, Severity};
use types::{Millis, Time};

use super::report::{Observation, Rule, shorten};
use super::table::{Limits, Table, hash};
use super::{Context, DAY, HOUR, MINUTE, later};
use crate::{Event, Outcome};

pub(super) const RULE: Rule = Rule {
    name: "silent-source",
    title: "Silent source",
    description: "A node or an agent that reported steadily has stopped, while most other sources continue.",
    technique: "T1562",
    severity: Severity::Medium,
    steps: &[],
    interval: HOUR,
};

const LIMITS: Limits = Limits { per_owner: 20_000, total: 60_000 };
const RETENTION: Millis = Millis::from_days(7);
/// A source is steady if its longest pause is at most this.
const STEADY_PAUSE_MAX: Millis = Millis::from_secs(15 * 60);
/// A silence is reported once it is longer than this, which allows for a reboot, and `FACTOR` times the longest pause.
const SILENCE_MIN: Millis = Millis::from_secs(15 * 60);
const FACTOR: u64 = 3;
/// A longer time between two checks means that the detector or the cluster was down.
const CHECK_INTERVAL_MAX: Millis = Millis::from_secs(10 * 60);

/// The nodes and agents that produce events.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Sources {
    rows: Table<u64, Source>,
    checked: Time,
    /// Silence before this time does not count, because the detector may have missed events.
    excused_until: Time,
}

#[derive(Debug, Serialize, Deserialize)]
struct Source {
    /// `nodes/{n}` or `agents/{name}`.
    name: String,
    first: Time,
    last: Time,
    last_record: String,
    longest_pause: Millis,
    /// Whether its present silence has been reported, or was announced by removing or draining it.
    is_explained: bool,
    /// When it was removed or drained. Its last records can follow that.
    retired: Option<Time>,
    /// The end of its last reported silence.
    resumed: Option<Time>,
}

impl Sources {
    pub(super) fn observe(&mut self, event: &Event, context: &Context<'_>) {
        if let Some((node, _)) = event.id.strip_prefix("node-").and_then(|rest| rest.split_once('/')) {
            self.note("nodes", shorten(node, 20), event, context.now);
        }
        if let EvidenceSource::Agent(agent) = &event.source {
            self.note("agents", agent.as_str(), event, context.now);
        } else if event.outcome == Outcome::Allow
            && matches!(event.method(), "RemoveNode" | "DrainNode" | "DeleteAgent" | "RevokeAgent")
            && let Some((kind, name)) = event.resource.split_once('/')
            && let Some(source) = self.rows.get_mut(&hash(&[kind, name]))
        {
            (source.is_explained, source.retired) = (true, Some(event.at));
        }
    }

    /// Looks for silent sources, once a minute.
    pub(super) fn advance(&mut self, now: Time, context: &mut Context<'_>) {
        if now.0.abs_diff(self.checked.0) < MINUTE.0 {
            return;
        }
        let was_down = now.since(std::mem::replace(&mut self.checked, now)) > CHECK_INTERVAL_MAX;
        let period = context.config.learning_period.max(HOUR);
        let is_watched = |source: &Source| {
            !source.is_explained
                && source.longest_pause <= STEADY_PAUSE_MAX
                && source.last.since(source.first) >= period
                && now.since(source.last) < DAY
        };
        let (mut on_time, mut overdue) = (0, 0);
        for (_, source) in self.rows.range(..).filter(|(_, source)| is_watched(source)) {
            let is_on_time = now <= source.last.after(source.longest_pause).after(MINUTE);
            *(if is_on_time { &mut on_time } else { &mut overdue }) += 1;
        }
        if was_down || overdue > on_time {
            self.excused_until = now;
        }
        self.excused_until = self.excused_until.min(now.after(DAY));
        for source in self.rows.values_mut().filter(|source| is_watched(source)) {
            let silence = now.since(source.last.max(self.excused_until));
            if silence <= SILENCE_MIN || silence.0 <= source.longest_pause.0 * FACTOR {
                continue;
            }
            source.is_explained = true;
            let observation = Observation {
                subject: &source.name,
                source: &EvidenceSource::Node,
                severity: RULE.severity,
                steps: RULE.steps,
                first_event: source.last,
                last_event: now,
            };
            RULE.report(context, observation, || {
                let (silence, usual) = (now.since(source.last), source.longest_pause);
                let description = "The last record before the silence".to_owned();
                (
                    format!(
                        "has been silent for {silence} while others continue; it usually pauses for at most {usual}"
                    ),
                    vec![Evidence { at: source.last, record: source.last_record.clone(), description }],
                )
            });
        }
    }

    pub(super) fn note_gap(&mut self, at: Time) {
        self.excused_until = self.excused_until.max(at);
    }

    /// Runs once an hour. The longest pause halves in about two weeks, so that weekends are remembered.
    pub(super) fn expire(&mut self, now: Millis) {
        self.rows.retain(LIMITS, now, |source, idle, is_full| {
            source.longest_pause.0 -= source.longest_pause.0 / 512;
            idle < if is_full { HOUR } else { RETENTION }
        });
    }

    fn note(&mut self, kind: &str, name: &str, event: &Event, now: Millis) {
        let create = || Source {
            name: format!("{kind}/{name}"),
            first: event.at,
            last: event.at,
            last_record: String::new(),
            longest_pause: Millis::ZERO,
            is_explained: false,
            retired: None,
            resumed: None,
        };
        let Some(source) = self.rows.get_or_add(hash(&[kind, name]), hash(&[kind]), LIMITS, now, create) else {
            return;
        };
        if source.retired.is_some_and(|retired| event.at.since(retired) < HOUR) {
            return;
        }
        // A reported silence is not learned, unless it is the second within eight days.
        let is_learned = !std::mem::take(&mut source.is_explained)
            || source.resumed.replace(event.at).is_some_and(|at| event.at.since(at) < Millis::from_days(8));
        if is_learned {
            let pause = event.at.since(source.last.max(self.excused_until)).min(DAY);
            source.longest_pause = source.longest_pause.max(pause);
        }
        (source.first, source.last) = (source.first.min(event.at), later(source.last, event.at));
        source.last_record.clear();
        source.last_record.push_str(shorten(&event.id, 64));
    }
}
