//! The `bulk-decryption` and `bulk-key-use` rules: far more distinct items in a minute than usual.

use types::detection::ResponseStep::{self, RaiseRisk, Throttle};
use types::detection::{Chart, Severity};

use super::kind::Kind;
use super::rate::Excess;
use super::report::{Observation, Rule};
use super::volume::Measurement;
use super::{Context, MINUTE};
use crate::Event;

pub(super) const RULE: Rule = Rule {
    name: Kind::Decrypt.bulk_rule(),
    title: "Bulk decryption",
    description: "An identity, or all callers of a key, decrypt or unmask far more distinct items in a minute than usual.",
    technique: "T1530",
    severity: Severity::High,
    steps: &[RaiseRisk, Throttle],
    interval: MINUTE,
};

pub(super) const KEY_USE_RULE: Rule = Rule {
    name: Kind::Sign.bulk_rule(),
    title: "Bulk signing or masking",
    description: "An identity, or all callers of a key, sign or mask far more items in a minute than usual.",
    technique: "T1078",
    ..RULE
};

/// An identity in its learning period is reported above this many items in a minute, and keeps them if it is throttled.
pub(super) const NEWCOMER_ITEMS: u64 = 1_000;
/// If its key has no baseline either, it is throttled above this many. Such a key is reported above them.
pub(super) const NEW_KEY_ITEMS: u64 = 10_000;
/// An excess is throttled once it has taken this many items. A restart that unwraps some hundred keys finishes first.
const THROTTLE_AFTER_ITEMS: u64 = 1_000;

/// Returns the steps for an excess over a learned baseline.
pub(super) const fn steps(excess: Excess) -> &'static [ResponseStep] {
    if excess.is_extreme && excess.total > THROTTLE_AFTER_ITEMS { RULE.steps } else { &[RaiseRisk] }
}

/// Who took the items of an alert.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    /// The caller, compared with its own history.
    Caller,
    /// A new caller, compared with the history of the key.
    NewCallerOfKey,
    /// All callers of the key, none of which is blamed. The key is the subject.
    Key,
}

/// Reports the excess of a measurement, if it has one.
pub(super) fn report(
    event: &Event,
    kind: Kind,
    scope: Scope,
    measurement: &Measurement,
    steps: &'static [ResponseStep],
    chart: impl FnOnce(Excess) -> Chart,
    context: &mut Context<'_>,
) {
    let Some(excess) = measurement.excess else { return };
    let observation = Observation {
        subject: if scope == Scope::Key { &event.resource } else { &event.subject },
        source: &event.source,
        severity: if excess.is_extreme && !measurement.is_learning { Severity::High } else { Severity::Medium },
        steps,
        first_event: excess.since,
        last_event: event.at,
    };
    let rule = if kind.reveals_plaintext() { &RULE } else { &KEY_USE_RULE };
    rule.report_with_chart(context, observation, || {
        let (verb, unit) = kind.words();
        let what = format!("{verb} about {} {unit} within a minute", measurement.distinct);
        let usual =
            if measurement.is_learning { "it has no baseline yet".to_owned() } else { excess.describe_usual(unit) };
        let (text, evidence) = match scope {
            Scope::Caller => (format!("{what}; {usual}"), event.to_evidence()),
            Scope::NewCallerOfKey => (
                format!("is new, and is the main caller of {}, which {what}; {usual}", event.resource),
                event.to_evidence(),
            ),
            Scope::Key => (format!("{what} for all callers together; {usual}"), event.to_evidence_with_subject()),
        };
        (text, vec![evidence], chart(excess))
    });
}
