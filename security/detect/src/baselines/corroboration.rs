//! Contains an identity when two independent signals agree. One alone, such as its volume, only slows it down.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use types::detection::ResponseStep::{EndLogins, Quarantine, Throttle};
use types::detection::{Alert, EvidenceSource, Severity};
use types::{Millis, RuleName, Time};

use super::MINUTE;
use super::table::hash;
use crate::{Event, Outcome};

/// The longest time between the two alerts.
const WINDOW: Millis = Millis::from_hours(1);
/// Denials count as a signal only if they include this many operations that the identity has never been allowed.
const NEW_OPERATIONS_MIN: u32 = 3;

/// The recent signals about one identity, from the nodes' own evidence.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Corroboration(BTreeMap<Signal, (RuleName, Time)>);

/// The operations that an identity calls, each as one bit of a hash. A collision can only hide a new operation.
///
/// A service's clients can choose its volume and the keys that it names, but not the operations that it calls.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Operations {
    allowed: u128,
    /// Those denied since the last pause of [`WINDOW`] between denials.
    denied: u128,
    last_denial: Time,
}

/// A kind of evidence. One innocent cause rarely explains two kinds.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
enum Signal {
    /// It does far more than usual.
    Volume,
    /// Its credential is in two places.
    Location,
    /// It is denied many different calls, of operations that it has never been allowed.
    Denials,
    /// It has weakened a security control.
    Tampering,
}

impl Corroboration {
    /// Adds the steps that contain the subject, if an earlier alert is a second signal.
    pub(super) fn observe(&mut self, alert: &mut Alert, operations: &Operations) {
        let Some(signal) = Signal::of(alert) else { return };
        let at = alert.last_event;
        let is_recent = |time: Time| time.0.abs_diff(at.0) <= WINDOW.0;
        // An admin whose job was throttled may well change a setting in reaction, so only an earlier change counts.
        if signal == Signal::Tampering && self.0.get(&Signal::Volume).is_some_and(|(_, time)| is_recent(*time)) {
            return;
        }
        self.0.insert(signal, (alert.rule.clone(), at));
        let counts = |signal: Signal| signal != Signal::Denials || operations.are_new();
        let confirms = |(other, (_, time)): &(&Signal, &(RuleName, Time))| {
            // An alert about volume starts with its clock minute.
            let is_earlier = **other != Signal::Tampering || *time <= alert.first_event.after(MINUTE);
            **other != signal && counts(**other) && is_recent(*time) && is_earlier
        };
        if let Some((_, (rule, _))) =
            self.0.iter().find(confirms).filter(|_| signal != Signal::Tampering && counts(signal))
        {
            alert.severity = Severity::Critical;
            alert.steps.extend([EndLogins, Quarantine]);
            alert.summary = format!("{} Within an hour, it also matched `{rule}`.", alert.summary);
        }
    }

    /// Forgets the signal from a rule, because a person has called its finding benign.
    pub(super) fn forget(&mut self, rule: &str) {
        self.0.retain(|_, (name, _)| name.as_str() != rule);
    }
}

impl Operations {
    pub(super) fn observe(&mut self, event: &Event) {
        let bit = 1 << (hash(&[&event.operation]) % u64::from(u128::BITS));
        if event.outcome == Outcome::Allow {
            self.allowed |= bit;
        } else if event.outcome == Outcome::Deny {
            self.denied = bit | if event.at.since(self.last_denial) <= WINDOW { self.denied } else { 0 };
            self.last_denial = event.at;
        }
    }

    const fn are_new(&self) -> bool {
        (self.denied & !self.allowed).count_ones() >= NEW_OPERATIONS_MIN
    }
}

impl Signal {
    /// Returns the signal of an alert that is strong enough to count.
    fn of(alert: &Alert) -> Option<Self> {
        let has_steps = !alert.steps.is_empty();
        match alert.rule.as_str() {
            _ if alert.source != EvidenceSource::Node => None,
            // A service that was deployed before its role is denied, and then uses its keys for the first time. So neither
            // `new-keys` nor a small burst counts.
            "bulk-decryption" | "bulk-key-use" | "ransomware" | "key-exfiltration" => {
                alert.steps.contains(&Throttle).then_some(Self::Volume)
            }
            "slow-exfiltration" => has_steps.then_some(Self::Volume),
            // A person's token is often meant for another machine, so it must be in two places at once.
            "stolen-credential" if alert.severity < Severity::High && !alert.subject.starts_with("spiffe://") => None,
            "stolen-credential" => has_steps.then_some(Self::Location),
            "probing" => alert.steps.contains(&Throttle).then_some(Self::Denials),
            "tampering" => (alert.severity == Severity::High).then_some(Self::Tampering),
            _ => None,
        }
    }
}
