//! Decides who an alert is about, and whose share of the rules' memory it uses.

use std::borrow::Cow;
use std::collections::BTreeSet;

use types::detection::{Alert, EvidenceSource};

use super::RuleInfo;
use crate::Event;

/// Returns the event's subject. If it has no identity of its own, returns its address, or `unknown`.
pub(super) fn name(event: &Event) -> Cow<'_, str> {
    match event.address {
        _ if has_identity(event) => Cow::Borrowed(&event.subject),
        Some(address) => Cow::Owned(address.to_string()),
        None => Cow::Borrowed("unknown"),
    }
}

/// Returns whether the event may lead to a response against its subject.
pub(super) fn is_accountable(event: &Event) -> bool {
    has_identity(event) && event.source != EvidenceSource::Unverified
}

/// Returns the party that can create subjects like this one: the reporting agent, a namespace or an issuer.
pub(super) fn owner(source: &EvidenceSource, subject: &str) -> String {
    let segments = match source {
        EvidenceSource::Agent(_) | EvidenceSource::Unverified => return source.to_string(),
        // `spiffe://{trust domain}/ns/{namespace}`, or the first segment of a path prefix.
        EvidenceSource::Node if subject.starts_with("spiffe://") => {
            if subject.split('/').nth(3) == Some("ns") {
                5
            } else {
                4
            }
        }
        EvidenceSource::Node if subject.starts_with("users/") => 2,
        EvidenceSource::Node => return source.to_string(),
    };
    subject.split('/').take(segments).collect::<Vec<_>>().join("/")
}

/// Creates an alert about one event.
pub(super) fn alert(rule: &RuleInfo, event: &Event, summary: String) -> Alert {
    Alert {
        rule: rule.name.clone(),
        title: rule.title.clone(),
        summary,
        severity: rule.severity,
        technique: rule.technique.clone(),
        subject: name(event).into_owned(),
        source: event.source.clone(),
        steps: if is_accountable(event) { rule.steps.clone() } else { BTreeSet::new() },
        first_event: event.at,
        last_event: event.at,
        evidence: vec![event.to_evidence()],
    }
}

/// Returns whether the subject names one caller. Callers without a credential, or with a join token, share a principal.
fn has_identity(event: &Event) -> bool {
    !matches!(event.subject.as_str(), "" | "unauthenticated" | "join-token")
}
