//! The rule `canary-key`, which reports any attempt to use a key that no legitimate caller uses.

use std::sync::LazyLock;

use types::detection::{Alert, ResponseStep, Severity};
use types::{Action, Reason, RuleName};

use super::{RuleInfo, subject};
use crate::{Config, Event, Outcome};

/// How other key management services start the names of the operations that use a key.
const FOREIGN_VERBS: &[&str] = &["Encrypt", "Decrypt", "ReEncrypt", "Sign", "Verify", "Generate"];

pub(super) static RULE: LazyLock<Option<RuleInfo>> = LazyLock::new(|| {
    Some(RuleInfo {
        name: RuleName::parse("canary-key").ok()?,
        title: "Canary key used".to_owned(),
        description: "Any attempt to use or export a canary key, whether it is allowed or denied.".to_owned(),
        severity: Severity::Critical,
        technique: "T1552".to_owned(),
        steps: ResponseStep::ALL.iter().copied().collect(),
        text: String::new(),
    })
});

/// Returns an alert if the event is an attempt to use a canary.
pub(super) fn check(event: &Event, config: &Config) -> Option<Alert> {
    if config.canaries.is_empty() {
        return None;
    }
    // A refused request has a key as its resource only if it would have used or exported that key.
    let is_use = event.is_key_operation()
        || event.is_one_of(&[Action::ExportKeyVersion, Action::RefusedRequest])
        || (event.original.is_some() && FOREIGN_VERBS.iter().any(|verb| event.method().starts_with(verb)));
    // A re-encryption names its destination in `to`, or in `denied_resource` if the caller may not use it.
    let used = [Some(event.resource.as_str()), event.text("to"), event.text("denied_resource")];
    let keys = used.into_iter().filter(|_| is_use).chain([event.text("wrapping_key")]).flatten();
    let is_armed = |key: &str| config.canary_since.get(key).is_none_or(|since| event.at >= *since);
    let key = keys.map(without_version).find(|key| config.canaries.contains(*key) && is_armed(key))?;
    let result = match event.outcome {
        Outcome::Allow => "was allowed",
        Outcome::Deny => "was denied",
        Outcome::Fail => "failed",
    };
    let (subject, method) = (subject::name(event), event.refused_route().unwrap_or(event.method()));
    let summary = format!(
        "{subject} called {method} on the canary key {key}, which has no legitimate use, and the call {result}."
    );
    let mut alert = subject::alert(RULE.as_ref()?, event, summary);
    // Anyone can forge a ciphertext that names the key, and send it to a service that decrypts its input. A key admin
    // can point an alias that others use at it, and a re-encryption that fails does not record its destination's alias.
    let is_failed_destination = is_use && event.outcome != Outcome::Allow && key != without_version(&event.resource);
    if event.reason == Reason::InvalidCiphertext.as_str()
        || is_failed_destination
        || matches!(event.induced_by(), Some("ciphertext" | "alias"))
    {
        alert.steps.clear();
    }
    Some(alert)
}

/// Returns the key that a key version belongs to. Other resource names are unchanged.
pub(super) fn without_version(resource: &str) -> &str {
    let parent = resource.rsplit_once('/').filter(|(_, last)| last.bytes().all(|byte| byte.is_ascii_digit()));
    parent.and_then(|(parent, _)| parent.strip_suffix("/versions")).unwrap_or(resource)
}
