//! Finds the parts of a rule that cannot match in a cluster, because its events never have the field or the value.
//!
//! A warning must be certain. What is not known here, such as the names of details, is assumed to occur.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::LazyLock;

use rsigma_eval::matcher::TimePart;
use rsigma_eval::{CompiledMatcher, Event as _, EventValue};
use rsigma_parser::LogSource;
use serde_json::Value;
use types::{Action, Principal, Reason, Time};

use super::correlation::{Correlation, Input, Measure};
use super::expression::{Comparison, Expression, Matcher};
use super::fields::{self, DETAIL_PREFIX, Fields};
use super::outline::Node;
use super::{Document, Matcher as DocumentMatcher};
use crate::rules::RuleError;
use crate::rules::subject::SHARED_PRINCIPALS;
use crate::{AuditFields, Event, EventKind, Outcome};

/// Maximum number of characters that a warning quotes from a value.
const VALUE_CHARS_MAX: usize = 80;
/// The values of the field `induced`.
const INDUCED: &[&str] = &["ciphertext", "alias", "was_allowed"];
const ALWAYS_PRESENT: &[&str] = &["subject", "attempt", "count", "time", "metadata.log_name"];
const ABSENT_FROM_TRAFFIC: &[&str] = &["src_endpoint.ip", "actor.session.credential_uid"];
const NUMBERS: &[&str] = &["count", "time", "status_id", "class_uid", "category_uid"];

/// Events that have every possible combination of the values of some fields.
struct Samples {
    fields: &'static [&'static str],
    events: Vec<Event>,
}

static SAMPLES: LazyLock<[Samples; 2]> = LazyLock::new(|| {
    let operations = Action::ALL.iter().map(|action| sample(*action, Outcome::Allow, "", &[]));
    let mut results = vec![sample(Action::TcpConnect, Outcome::Allow, "", &["would_deny"])];
    for action in [Action::Decrypt, Action::TcpConnect] {
        results.push(sample(action, Outcome::Allow, "", &[]));
        for reason in &Reason::ALL {
            results.extend([Outcome::Deny, Outcome::Fail].map(|outcome| sample(action, outcome, reason.as_str(), &[])));
        }
    }
    [
        Samples { fields: &["kind", "method", "api.operation", "api.service.name"], events: operations.collect() },
        Samples {
            fields: &[
                "kind",
                "outcome",
                "status",
                "status_id",
                "status_code",
                "unmapped.outcome",
                "class_uid",
                "category_uid",
                "metadata.product.name",
            ],
            events: results,
        },
    ]
});

/// Explains that a log source is not Chancery's. A rule that names none is taken to be for Chancery.
pub(super) fn of_logsource(source: &LogSource) -> Option<String> {
    let name = source.product.as_ref().or(source.service.as_ref()).or(source.category.as_ref())?;
    (name != "chancery").then(|| {
        format!(
            "the rule is for `{}` logs, but a cluster has only its own audit records: rewrite it for `product: \
             chancery`, or use it with `chancery security replay`",
            shorten(name)
        )
    })
}

/// Returns a warning if no event has the value from which the matchers were built.
pub(super) fn of_value(field: &str, matchers: &[Matcher], node: &Node) -> Option<RuleError> {
    // An unknown field has its own warning.
    let is_reported = |matcher: &Matcher| matches!(matcher, Matcher::Field { name, .. } if !can_exist(name));
    if !can_exist(field) || matchers.iter().any(|matcher| is_reported(matcher) || can_accept(field, matcher)) {
        return None;
    }
    let (key, value) = (node.path.last()?.replace("|neq", ""), shorten(node.value.as_deref()?));
    let advice = match field {
        _ if value.is_empty() => "use null for a field that is absent",
        "api.operation" => "use a name such as `KeyService.ExportKeyVersion`",
        "method" => "use a name such as `ExportKeyVersion`",
        "outcome" | "unmapped.outcome" => "use allow, deny or fail",
        "status_code" => "use an error reason such as `PERMISSION_DENIED`",
        "address" | "src_endpoint.ip" => "use one address in its shortest form, or `|cidr` with a network",
        "subject" if SHARED_PRINCIPALS.contains(&value.as_str()) => "such a caller is in `actor.user.uid`",
        "subject" | "actor.user.uid" | "actor.user.name" => "use a full name such as `operators/alice`",
        _ => "see docs/reference/detection-rules.md",
    };
    Some(RuleError::new(node.line, format!("no event in a cluster has `{key}: {value}`: {advice}")))
}

/// Returns whether a cluster's events can have the field. The names of details are in snake case.
pub(super) fn can_exist(field: &str) -> bool {
    let is_snake_case = |name: &str| name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'));
    fields::is_known(field) && field.strip_prefix(DETAIL_PREFIX).is_none_or(is_snake_case)
}

/// Returns the kinds of events for which a document can match, or why there are none. `earlier` has the documents that
/// it can refer to.
pub(super) fn matching_kinds(matcher: &DocumentMatcher, earlier: &[Document]) -> Result<Vec<EventKind>, &'static str> {
    let kinds = |can_match: &dyn Fn(EventKind) -> bool, problem| {
        let kinds: Vec<_> = [EventKind::Api, EventKind::Traffic].into_iter().filter(|kind| can_match(*kind)).collect();
        if kinds.is_empty() { Err(problem) } else { Ok(kinds) }
    };
    let correlation = match matcher {
        DocumentMatcher::Detection(expression) => {
            return kinds(&|kind| can_be_true(expression, kind), "no event meets the condition");
        }
        DocumentMatcher::Correlation(correlation) => correlation,
    };
    let (measured, needed) = match &correlation.measure {
        Measure::DistinctValues(field) if values_max(field, correlation) < correlation.threshold => {
            return Err("a group cannot have that many different values of `field`");
        }
        Measure::Sum(field) if !NUMBERS.contains(&field.as_str()) && !field.starts_with(DETAIL_PREFIX) => {
            return Err("`field` is never a number");
        }
        Measure::DistinctValues(field) | Measure::Sum(field) => (Some(field), 1),
        Measure::Events => (None, 1),
        Measure::Inputs | Measure::OrderedInputs => (None, correlation.threshold),
    };
    let is_counted = |input: &Input, kind| {
        let exists = |field: &String| Expression::compare(Some(field), vec![Matcher::Exists]);
        let mut parts: Vec<Expression> = input.group_by.iter().chain(measured).map(exists).collect();
        let Some(document) = earlier.get(input.position) else { return false };
        if let DocumentMatcher::Detection(expression) = &document.matcher {
            parts.push(expression.clone());
        }
        document.kinds.contains(&kind) && can_be_true(&Expression::all(parts), kind)
    };
    let counted: Vec<[bool; 2]> = correlation
        .inputs
        .iter()
        .map(|input| [EventKind::Api, EventKind::Traffic].map(|kind| is_counted(input, kind)))
        .collect();
    if (counted.iter().filter(|[api, traffic]| *api || *traffic).count() as u64) < needed {
        return Err("its `rules` match no event that has the fields that it counts and groups by");
    }
    let has_enough = |kind| {
        let inputs = counted.iter().filter(|[api, traffic]| if kind == EventKind::Api { *api } else { *traffic });
        inputs.count() as u64 >= needed
    };
    kinds(&has_enough, "it needs both API calls and traffic, which are counted separately")
}

/// Returns false only if the expression is false for every event of the kind.
fn can_be_true(expression: &Expression, kind: EventKind) -> bool {
    SAMPLES.iter().all(|samples| {
        samples.events.iter().filter(|event| event.kind == kind).any(|event| {
            let fields = Fields::new(event);
            expression.evaluate(&|comparison| known_result(comparison, samples, &fields)) != Some(false)
        })
    })
}

/// Returns the result of a comparison, if it is the same for all events that the sample stands for.
fn known_result(comparison: &Comparison, samples: &Samples, sample: &Fields<'_>) -> Option<bool> {
    let (field, matchers) = (comparison.field.as_deref()?, comparison.matchers.as_slice());
    let is_absent =
        !can_exist(field) || (sample.event.kind == EventKind::Traffic && ABSENT_FROM_TRAFFIC.contains(&field));
    match matchers {
        _ if is_absent => Some(comparison.matches(sample)),
        [Matcher::Field { .. }, ..] => (!matchers.iter().any(|matcher| can_accept(field, matcher))).then_some(false),
        _ if samples.fields.contains(&field) => Some(comparison.matches(sample)),
        // The other samples decide these fields.
        _ if samples_of(field).is_some() => None,
        [Matcher::Exists] if ALWAYS_PRESENT.contains(&field) => Some(true),
        _ => (!matchers.iter().any(|matcher| can_accept(field, matcher))).then_some(false),
    }
}

/// Returns false only if the matcher accepts the field in no event. The field must be able to exist.
fn can_accept(field: &str, matcher: &Matcher) -> bool {
    let any_event = Event::call(Time::EPOCH, "", "", "");
    let is_address =
        |text: &str| text.parse::<IpAddr>().is_ok_and(|address| address.to_canonical().to_string() == text);
    match (field, matcher, samples_of(field)) {
        (_, Matcher::Field { name, .. }, _) => can_exist(name),
        (_, _, Some(samples)) => {
            samples.events.iter().map(Fields::new).any(|event| matcher.accepts(event.get_field(field).as_ref(), &event))
        }
        (_, Matcher::Null, _) => !ALWAYS_PRESENT.contains(&field),
        (_, Matcher::Library(CompiledMatcher::TimestampPart { part, inner }), _) => {
            let mut range = match part {
                TimePart::Minute => 0..=59,
                TimePart::Hour => 0..=23,
                TimePart::Day => 1..=31,
                TimePart::Week => 1..=53,
                TimePart::Month => 1..=12,
                TimePart::Year => return true,
            };
            range.any(|number| inner.matches(&EventValue::Int(number), &Fields::new(&any_event)))
        }
        _ if field.starts_with(DETAIL_PREFIX) => true,
        ("induced", ..) => {
            INDUCED.iter().any(|name| matcher.accepts(Some(&EventValue::Str((*name).into())), &Fields::new(&any_event)))
        }
        (_, Matcher::Equals(text), _) => match field {
            "address" | "src_endpoint.ip" => is_address(text),
            "subject" if SHARED_PRINCIPALS.contains(&text.as_str()) => false,
            "subject" if text == "unknown" || is_address(text) => true,
            "subject" | "actor.user.uid" | "actor.user.name" => text.contains('/') || Principal::parse(text).is_some(),
            "resources.namespace" if text.contains('/') => false,
            "metadata.log_name" => text == "cluster" || text.starts_with("node-"),
            "count" | "time" => text.parse::<u64>().is_ok(),
            _ => !text.is_empty(),
        },
        _ => true,
    }
}

/// Returns an upper bound for the different values of a field in one group.
fn values_max(field: &String, correlation: &Correlation) -> u64 {
    let is_fixed = |column: usize| correlation.inputs.iter().all(|input| input.group_by.get(column) == Some(field));
    if (0..correlation.group_by.len()).any(is_fixed) {
        return 1;
    }
    samples_of(field).map_or(u64::MAX, |samples| {
        let values = samples.events.iter().filter_map(|event| Some(Fields::new(event).text(field)?.into_owned()));
        values.collect::<BTreeSet<_>>().len() as u64
    })
}

fn samples_of(field: &str) -> Option<&'static Samples> {
    SAMPLES.iter().find(|samples| samples.fields.contains(&field))
}

fn sample(action: Action, outcome: Outcome, reason: &str, flags: &[&str]) -> Event {
    Event::from_audit(AuditFields {
        id: String::new(),
        at: Time::EPOCH,
        principal: String::new(),
        action: action.as_str().to_owned(),
        resource: String::new(),
        outcome,
        reason: reason.to_owned(),
        address: None,
        credential: String::new(),
        details: flags.iter().map(|name| ((*name).to_owned(), Value::from(1))).collect::<BTreeMap<_, _>>(),
    })
}

fn shorten(text: &str) -> String {
    text.chars().take(VALUE_CHARS_MAX).map(|c| if c.is_control() { ' ' } else { c }).collect()
}
