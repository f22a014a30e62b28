//! The rule `canary-key`, which reports any attempt to use a key that no legitimate caller uses.

use std::sync::LazyLock;

use types::budget::Disclosure;
use types::detection::{Alert, CANARY_RULE, ResponseStep, Severity};
use types::{Action, RuleName};

use super::{RuleInfo, subject};
use crate::event::without_version;
use crate::{Config, Event, Outcome};

pub(super) static RULE: LazyLock<Option<RuleInfo>> = LazyLock::new(|| {
    Some(RuleInfo {
        name: RuleName::parse(CANARY_RULE).ok()?,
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
    let is_use = event.is_key_operation() || event.is_one_of(&[Action::ExportKeyVersion, Action::RefusedRequest]);
    // A re-encryption names its destination in `to`, or in `denied_resource` if the caller may not use it.
    let used = [Some(event.resource.as_str()), event.text("to"), event.text("denied_resource")];
    let keys = used.into_iter().filter(|_| is_use).chain([event.text("wrapping_key")]).flatten();
    let is_canary = |key: &&str| config.canaries.get(*key).is_some_and(|since| event.at >= *since);
    let key = keys.map(without_version).find(is_canary)?;
    let result = match event.outcome {
        Outcome::Allow => "was allowed",
        Outcome::Deny => "was denied",
        Outcome::Fail => "failed",
    };
    let subject = subject::name(event);
    let method = event.refused_route().unwrap_or(event.method());
    let summary = format!(
        "{subject} called {method} on the canary key {key}, which has no legitimate use, and the call {result}."
    );
    let mut alert = subject::alert(RULE.as_ref()?, event, summary);
    // Every cluster enforces this rule, so only a caller that chose the key itself gets a response. A client can make a
    // service attempt a decryption with any key. A key admin can point an alias that others use at the canary, and a
    // re-encryption that fails does not record its destination's alias.
    let is_decryption = Action::parse(&event.operation).and_then(Disclosure::of_action) == Some(Disclosure::Decryption);
    let is_destination = is_use && key != event.target();
    if (event.outcome != Outcome::Allow && (is_decryption || is_destination))
        || matches!(event.induced_by(), Some("ciphertext" | "alias"))
    {
        alert.steps.clear();
    }
    Some(alert)
}
