//! The `bulk-decryption` rule: far more decryptions or distinct contexts in a minute than the identity usually has.

use serde::{Deserialize, Serialize};
use types::detection::ResponseStep::{EndLogins, Quarantine, RaiseRisk, Throttle};
use types::detection::Severity;
use types::{Millis, Time};

use super::rate::{Floors, ForestSlot, Rate};
use super::report::{Observation, Rule};
use super::sketch::Sketch;
use super::{Context, DAY, MINUTE};
use crate::{Event, Outcome};

pub(super) const RULE: Rule = Rule {
    name: "bulk-decryption",
    title: "Bulk decryption",
    description: "An identity decrypts far more items or distinct encryption contexts in a minute than usual.",
    technique: "T1530",
    severity: Severity::High,
    steps: &[RaiseRisk, Throttle, EndLogins, Quarantine],
    interval: MINUTE,
};

/// These are high because many replicas that start together read the same few secrets.
const ITEM_FLOORS: Floors = Floors { sustained: 1_000, unusual: 1_000, extreme: 2_000 };
const CONTEXT_FLOORS: Floors = Floors { sustained: 50, unusual: 100, extreme: 200 };
/// A new identity has no baseline, and is reported above this many distinct contexts in a minute.
const NEWCOMER_CONTEXTS_MAX: u64 = 1_000;
/// A workload that has been observed for less than this may have a weekly job that has not run yet.
const WEEKLY_JOBS_KNOWN: Millis = Millis::from_days(8);

/// One identity's decryptions per minute.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct DecryptionRates {
    items: Rate,
    contexts: Rate,
    /// The contexts of the minute in progress.
    distinct: Sketch,
}

/// Returns whether the event reveals plaintext, or moves it to a key or context that the caller chose.
pub(super) fn is_decryption(event: &Event) -> bool {
    let method = event.method();
    let is_decrypting = match method.strip_prefix("Batch").unwrap_or(method) {
        "Decrypt" | "DecryptStream" | "AsymmetricDecrypt" | "DecryptForSubject" => true,
        // After a rewrap to a newer version of the same key, reading the data takes the same calls as before.
        "ReEncrypt" => {
            event.text("to") != Some(event.resource.as_str())
                || ["source_context", "source_contexts"].iter().any(|name| event.details.contains_key(*name))
        }
        "Unmask" => event.text("view") != Some("redacted"),
        _ => false,
    };
    // A stream has a second record for its end.
    is_decrypting && event.outcome == Outcome::Allow && event.text("stream").is_none_or(|stage| stage == "started")
}

impl DecryptionRates {
    pub(super) fn new(first_seen: Time) -> Self {
        Self { items: Rate::new(first_seen), contexts: Rate::new(first_seen), distinct: Sketch::default() }
    }

    pub(super) fn observe(
        &mut self,
        event: &Event,
        is_learning: bool,
        is_newcomer: bool,
        mut slot: ForestSlot<'_>,
        context: &mut Context<'_>,
    ) {
        self.items.roll(event.at, context, Some(&mut slot));
        if self.contexts.roll(event.at, context, None) {
            self.distinct = Sketch::default();
        }
        self.distinct.extend(&event.contexts);
        let items = self.items.value().saturating_add(event.count);
        // A re-encryption can have two contexts for one item.
        let contexts = self.distinct.estimate().min(items);
        let observation = |severity, steps, first_event| Observation {
            subject: &event.subject,
            source: &event.source,
            severity,
            steps,
            first_event,
            last_event: event.at,
        };
        let describe = |comparison: String| {
            let what = format!("decrypted {items} items with about {contexts} distinct contexts within a minute");
            (format!("{what}; {comparison}"), vec![event.to_evidence()])
        };
        if is_learning {
            self.items.learn(items);
            self.contexts.learn(contexts);
            if is_newcomer && contexts > NEWCOMER_CONTEXTS_MAX {
                RULE.report(context, observation(Severity::Medium, &[], self.items.opened()), || {
                    describe(format!("it is new, and up to {NEWCOMER_CONTEXTS_MAX} contexts are expected at first"))
                });
            }
            return;
        }
        let by_items = self.items.check(items, ITEM_FLOORS, Some(&mut slot));
        let by_contexts = self.contexts.check(contexts, CONTEXT_FLOORS, None);
        // A learning period of less than a day declares that there are no cycles to wait for.
        let may_be_job = event.subject.starts_with("spiffe://")
            && context.config.learning_period >= DAY
            && event.at.since(self.contexts.started()) < WEEKLY_JOBS_KNOWN;
        let (excess, unit, severity, steps): (_, _, _, &[_]) = match (by_contexts, by_items) {
            (Some(excess), _) if excess.is_extreme => {
                (excess, "contexts", Severity::High, if may_be_job { &[RaiseRisk, Throttle] } else { RULE.steps })
            }
            // Reading the same data again may be a retry loop, which throttling is enough to stop.
            (_, Some(excess)) if excess.is_extreme => (excess, "items", Severity::High, &[RaiseRisk, Throttle]),
            // This is the step of `slow-exfiltration`, which ignores what this rule reports.
            (Some(excess), _) if excess.is_sustained => (excess, "contexts", Severity::Medium, &[RaiseRisk]),
            (Some(excess), _) => (excess, "contexts", Severity::Medium, &[]),
            (_, Some(excess)) => (excess, "items", Severity::Medium, &[]),
            (None, None) => return,
        };
        RULE.report(context, observation(severity, steps, excess.since), || describe(excess.describe_usual(unit)));
    }

    /// Returns whether this rule is reporting the identity at `at`.
    pub(super) fn is_in_excess(&self, at: Time) -> bool {
        self.contexts.is_in_excess(at)
    }
}
