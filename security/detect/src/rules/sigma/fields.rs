//! Resolves the field names in rules: the OCSF paths that the sinks emit, and a few normalized names.

use std::borrow::Cow;

use rsigma_eval::EventValue;
use serde_json::Value;
use types::Action;

use crate::rules::subject;
use crate::{Event, EventKind, Outcome, tenant};

/// The fields that only the detector has, apart from [`RARE_NAMES`].
const NORMALIZED_NAMES: &[&str] = &[
    "subject",
    "kind",
    "outcome",
    "method",
    "target",
    "attempt",
    "induced",
    "own_target",
    "own_attempt",
    "address",
    "count",
];
/// The fields that no routine call has, of which each is also a detail, and the other details that none has.
pub(super) const RARE_NAMES: &[&str] = &["weakened", "key_usage", "first_use", "unusual_name", "tight_budget"];
pub(super) const RARE_DETAILS: &[&str] = &["budget_left"];
/// The OCSF fields, apart from the details.
const SINK_NAMES: &[&str] = &[
    "time",
    "status",
    "status_code",
    "metadata.log_name",
    "actor.user.uid",
    "actor.user.name",
    "actor.session.credential_uid",
    "src_endpoint.ip",
    "api.operation",
    "api.service.name",
    "resources.uid",
    "resources.namespace",
    "unmapped.outcome",
];
pub(super) const DETAIL_PREFIX: &str = "unmapped.detail.";

/// Returns whether rules can use the field.
pub(super) fn is_known(name: &str) -> bool {
    let is_snake_case = |name: &str| name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'));
    [NORMALIZED_NAMES, RARE_NAMES, SINK_NAMES].iter().any(|names| names.contains(&name))
        || name.strip_prefix(DETAIL_PREFIX).is_some_and(is_snake_case)
}

/// An event as rules see it.
pub(super) struct Fields<'a> {
    pub(super) event: &'a Event,
}

impl<'a> Fields<'a> {
    /// Returns a field as text.
    pub(super) fn text(&self, name: &str) -> Option<Cow<'_, str>> {
        match rsigma_eval::Event::get_field(self, name)? {
            EventValue::Str(text) => Some(text),
            other => Some(Cow::Owned(other.as_str()?.into_owned())),
        }
    }

    /// Returns what `audit::OcsfEvent` has at the path.
    fn sink_field(&self, path: &str) -> Option<EventValue<'a>> {
        let event = self.event;
        let recorded =
            || if event.has("would_deny") || event.is_failed_batch() { Outcome::Allow } else { event.outcome };
        match path {
            "api.operation" => text(&event.operation),
            "api.service.name" => text(event.operation.split_once('.')?.0),
            "resources.uid" => text(&event.resource),
            "resources.namespace" => text(tenant::of_resource(&event.resource)?),
            "actor.user.uid" | "actor.user.name" => match event.source.agent() {
                Some(agent) => text(format!("agents/{agent}")),
                None => text(&event.subject),
            },
            "actor.session.credential_uid" => text(&event.credential),
            "src_endpoint.ip" if event.kind != EventKind::Traffic => text(event.address?.to_string()),
            "status" => text(if recorded() == Outcome::Allow { "Success" } else { "Failure" }),
            "status_code" => text(&event.reason),
            "unmapped.outcome" => text(recorded().as_str()),
            "time" => number(event.at.0),
            "metadata.log_name" => text(event.id.split_once('/')?.0),
            _ => event.detail(path.strip_prefix(DETAIL_PREFIX)?).map(EventValue::from),
        }
    }
}

impl rsigma_eval::Event for Fields<'_> {
    fn get_field(&self, path: &str) -> Option<EventValue<'_>> {
        let event = self.event;
        match path {
            "subject" => text(subject::name(event)),
            "kind" => text(event.kind.as_str()),
            "outcome" => text(event.outcome.as_str()),
            "method" => text(event.method()),
            "target" => text(event.target()),
            "attempt" => text(attempt(event)),
            "induced" => text(event.induced_by()?),
            "own_target" | "own_attempt" if event.induced_by().is_some() => text("induced"),
            "own_target" => self.get_field("target"),
            "own_attempt" => self.get_field("attempt"),
            "address" => text(event.address?.to_string()),
            "count" => number(event.count),
            "key_usage" | "first_use" | "unusual_name" | "tight_budget" => text(event.text(path)?),
            "weakened" => text(weakened(event)?),
            _ => self.sink_field(path),
        }
    }

    // Only rsigma's evaluation of whole rules calls the other methods, and that is not used.

    fn any_string_value(&self, _matches: &dyn Fn(&str) -> bool) -> bool {
        false
    }

    fn all_string_values(&self) -> Vec<Cow<'_, str>> {
        Vec::new()
    }

    fn to_json(&self) -> Value {
        Value::Null
    }
}

/// Converts text to a field value. Empty text counts as an absent field.
fn text<'a>(text: impl Into<Cow<'a, str>>) -> Option<EventValue<'a>> {
    Some(text.into()).filter(|text| !text.is_empty()).map(EventValue::Str)
}

fn number(number: u64) -> Option<EventValue<'static>> {
    Some(EventValue::Int(i64::try_from(number).unwrap_or(i64::MAX)))
}

/// Describes what the subject tried, so that retries are equal. Of a path, only the first segment counts, because the
/// others often hold IDs.
fn attempt(event: &Event) -> String {
    let target = event.target();
    if let Some(route) = event.refused_route() {
        // The method, the version and two segments. A client that asks for many names there is only misconfigured.
        let start: Vec<_> = route.split('?').take(1).flat_map(|path| path.split('/')).take(4).collect();
        return format!("{} {target}", start.join("/")).trim_end().to_owned();
    }
    if event.kind != EventKind::Traffic {
        return format!("{} {target}", event.method());
    }
    let segment = event.text("path").and_then(|path| path.split(['/', '?']).nth(1)).unwrap_or_default();
    format!("{target}:{} /{segment}", event.number("port").unwrap_or_default())
}

/// Names what a change made weaker. Changes to detection have this in their `weakened` detail.
fn weakened(event: &Event) -> Option<&str> {
    if !event.is_one_of(&[Action::SetApprovalRules]) {
        return event.text("weakened");
    }
    let required = |name| event.number(name).unwrap_or_default();
    (required("new_required_approvals") < required("old_required_approvals")).then_some("approval_rules")
}

#[cfg(test)]
mod tests {
    use rsigma_eval::{Event as _, JsonEvent};

    use super::*;

    /// This is what lets a rule run unchanged in a SIEM.
    #[test]
    fn ocsf_fields_equal_those_of_the_sinks() {
        let lines: Vec<&str> = include_str!("../../../../../audit/core/src/ocsf/samples.jsonl").lines().collect();
        for [leaf, line] in lines.as_chunks::<2>().0 {
            let event = Event::from_leaf(leaf.as_bytes()).unwrap();
            let fields = Fields { event: &event };
            let json = JsonEvent::owned(serde_json::from_str(line).unwrap());
            for path in SINK_NAMES.iter().chain(&["unmapped.detail.version", "unmapped.detail.context"]) {
                assert_eq!(fields.get_field(path), json.get_field(path), "{path} in {line}");
            }
        }
    }
}
