//! Reads events of the Open Cybersecurity Schema Framework (OCSF), from Chancery's sinks or from another system.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use types::Time;
use types::detection::EvidenceSource;
use types::limits::ALERT_TEXT_BYTES_MAX;

use super::{AuditFields, Event, EventKind, Outcome};

const API_ACTIVITY: u64 = 6003;
const AUTHENTICATION: u64 = 3002;
/// The schema specifies milliseconds, but some producers write seconds. As milliseconds, this number is in 1973.
const SECONDS_MAX: u64 = 100_000_000_000;
/// The first millisecond of the year 10000.
const TIME_MAX: u64 = 253_402_300_800_000;
/// Parts of the error codes with which AWS, Azure and Google Cloud refuse access, in lowercase.
const DENIAL_CODES: &[&str] = &["denied", "unauthorized", "notauthorized", "forbidden", "authorizationfailed"];

/// Why a line is not an OCSF event.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("line {line}: {message}")]
pub struct EventError {
    /// The line, counted from 1.
    pub line: u64,
    /// What is wrong with it.
    pub message: String,
}

impl Event {
    /// Parses one line of OCSF JSON. Returns `None` if its class is neither API Activity nor Authentication.
    ///
    /// # Errors
    /// Fails if the line is not a JSON object, or lacks a class, a time or an operation.
    pub fn from_ocsf(line: &str, line_number: u64) -> Result<Option<Self>, EventError> {
        let invalid = |message: &str| EventError { line: line_number, message: message.to_owned() };
        let json: Value = serde_json::from_str(line).map_err(|error| {
            invalid(&format!("invalid JSON at column {}: each line must be one whole event", error.column()))
        })?;
        let kind = match number(&json, "class_uid") {
            Some(API_ACTIVITY) => EventKind::Api,
            Some(AUTHENTICATION) => EventKind::Authentication,
            Some(_) => return Ok(None),
            None => return Err(invalid("not an OCSF event: it has no numeric `class_uid`")),
        };
        let at = time_of(&json).ok_or_else(|| invalid("`time` must be Unix time in milliseconds, or in RFC 3339"))?;
        if kind == EventKind::Api && text(&json, &["api.operation", "activity_name"]).is_empty() {
            return Err(invalid("an API Activity event needs `api.operation`"));
        }
        let is_ours = kind == EventKind::Api && text(&json, &["metadata.product.name"]) == "Chancery";
        let mut event = if is_ours { from_sink(json, at) } else { from_other_system(json, kind, at) };
        if event.id.is_empty() {
            event.id = format!("line {line_number}");
        }
        Ok(Some(event))
    }
}

/// Reverses the mapping of `audit::OcsfEvent`.
fn from_sink(mut json: Value, at: Time) -> Event {
    let details = match json.pointer_mut("/unmapped/detail").map(Value::take) {
        Some(Value::Object(details)) => details.into_iter().collect(),
        _ => BTreeMap::new(),
    };
    let owned = |path| text(&json, &[path]).to_owned();
    let uid = text(&json, &["metadata.uid"]);
    Event::from_audit(AuditFields {
        id: uid.split_once('/').map_or(uid, |(_cluster, record)| record).to_owned(),
        at,
        principal: owned("actor.user.uid"),
        action: owned("api.operation"),
        resource: owned("resources.uid"),
        outcome: match text(&json, &["unmapped.outcome"]) {
            "allow" => Outcome::Allow,
            "deny" => Outcome::Deny,
            _ => Outcome::Fail,
        },
        reason: owned("status_code"),
        address: address_of(&json),
        credential: owned("actor.session.credential_uid"),
        details,
    })
}

fn from_other_system(json: Value, kind: EventKind, at: Time) -> Event {
    let is_login = kind == EventKind::Authentication;
    let actor =
        text(&json, &["actor.user.uid", "actor.user.name", "actor.app_uid", "actor.app_name", "actor.invoked_by"]);
    // In an Authentication event, `user` is the account that logs in.
    let user = if is_login { text(&json, &["user.uid", "user.name", "user.email_addr"]) } else { "" };
    let has_failed = match number(&json, "status_id") {
        Some(1) => false,
        Some(2) => true,
        _ => {
            text(&json, &["status"]).to_ascii_lowercase().starts_with("fail")
                || !text(&json, &["api.response.error"]).is_empty()
        }
    };
    let reason = text(&json, &["api.response.error", "status_code", "status_detail"]);
    let code = number(&json, "api.response.code").or_else(|| number(&json, "http_response.code"));
    let is_denial = matches!(code.or_else(|| reason.parse().ok()), Some(401 | 403))
        || DENIAL_CODES.iter().any(|code| reason.to_ascii_lowercase().contains(code));
    let outcome = match (has_failed, is_login || is_denial) {
        (false, _) => Outcome::Allow,
        (true, true) => Outcome::Deny,
        (true, false) => Outcome::Fail,
    };
    let method = text(&json, &["api.operation", "activity_name", "class_name"]);
    let credential = ["actor.user.credential_uid", "actor.session.credential_uid", "actor.session.uid", "session.uid"];
    Event {
        id: text(&json, &["metadata.uid"]).to_owned(),
        at,
        kind,
        subject: if user.is_empty() { actor } else { user }.to_owned(),
        source: if is_login && has_failed { EvidenceSource::Unverified } else { EvidenceSource::Node },
        operation: match text(&json, &["api.service.name"]) {
            "" => method.to_owned(),
            service => format!("{service}.{method}"),
        },
        resource: text(&json, &["resources.uid", "resources.name", "service.name"]).to_owned(),
        outcome,
        reason: if has_failed { reason.to_owned() } else { String::new() },
        address: address_of(&json),
        credential: text(&json, &credential).to_owned(),
        count: number(&json, "count").unwrap_or(1).max(1),
        details: BTreeMap::new(),
        original: Some(json),
    }
}

fn time_of(json: &Value) -> Option<Time> {
    let millis = match number(json, "time") {
        Some(seconds) if seconds < SECONDS_MAX => seconds * 1_000,
        Some(millis) => millis,
        None => {
            let parsed = OffsetDateTime::parse(text(json, &["time", "time_dt"]), &Rfc3339).ok()?;
            u64::try_from(parsed.unix_timestamp_nanos() / 1_000_000).ok()?
        }
    };
    (millis < TIME_MAX).then_some(Time(millis))
}

fn address_of(json: &Value) -> Option<IpAddr> {
    text(json, &["src_endpoint.ip"]).parse::<IpAddr>().ok().map(|address| address.to_canonical())
}

/// Follows a dotted path. In an array, it takes the first element.
fn find<'a>(json: &'a Value, path: &str) -> Option<&'a Value> {
    path.split('.').try_fold(json, |value, name| value.get(0).unwrap_or(value).get(name))
}

/// Returns the first of the fields that has text, truncated so that an alert can hold it.
fn text<'a>(json: &'a Value, paths: &[&str]) -> &'a str {
    let found = paths.iter().filter_map(|path| find(json, path)?.as_str()).find(|text| !text.is_empty());
    found.and_then(|text| text.get(..text.floor_char_boundary(ALERT_TEXT_BYTES_MAX))).unwrap_or_default()
}

/// Returns a number, which some exporters write as text.
fn number(json: &Value, path: &str) -> Option<u64> {
    let value = find(json, path)?;
    value.as_u64().or_else(|| value.as_str()?.parse().ok())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn parse(json: &Value) -> Event {
        Event::from_ocsf(&json.to_string(), 7).unwrap().unwrap()
    }

    /// The `audit` crate's tests check that the sinks produce these lines.
    #[test]
    fn sink_events_equal_their_audit_records() {
        let lines: Vec<&str> = include_str!("../../../../audit/core/src/ocsf/samples.jsonl").lines().collect();
        for pair in lines.chunks(2) {
            let leaf: Value = serde_json::from_str(pair[0]).unwrap();
            let field = |name: &str| leaf[name].as_str().unwrap_or_default().to_owned();
            let untag = |value: &Value| value.as_object().unwrap().values().next().unwrap().clone();
            let details = leaf["detail"].as_object().into_iter().flatten();
            let expected = Event::from_audit(AuditFields {
                id: format!("{}/{}", field("log"), leaf["index"]),
                at: Time(leaf["at_ms"].as_u64().unwrap()),
                principal: field("principal"),
                action: field("action"),
                resource: field("resource"),
                outcome: match field("outcome").as_str() {
                    "allow" => Outcome::Allow,
                    "deny" => Outcome::Deny,
                    _ => Outcome::Fail,
                },
                reason: field("reason"),
                address: field("source").parse().ok().map(|source: std::net::SocketAddr| source.ip()),
                credential: field("credential"),
                details: details.map(|(name, value)| (name.clone(), untag(value))).collect(),
            });
            assert_eq!(Event::from_ocsf(pair[1], 1), Ok(Some(expected)));
        }
    }

    #[test]
    fn cloudtrail_errors_are_denials_or_failures() {
        let call = |error: Value| {
            parse(&json!({
                "class_uid": 6003, "time": 1_700_000_000_123_u64, "metadata": {"uid": "e-1"},
                "actor": {"user": {"uid": "arn:aws:iam::1:user/a", "credential_uid": "key-1"}},
                "api": {"operation": "Decrypt", "service": {"name": "kms.amazonaws.com"}, "response": {"error": error}},
                "resources": [{"uid": "arn:aws:kms:k"}], "src_endpoint": {"ip": "192.0.2.1"},
            }))
        };
        let event = call(json!("AccessDenied"));
        assert_eq!(event.to_evidence().description, "Decrypt arn:aws:kms:k from 192.0.2.1: denied");
        assert_eq!([&event.id, &event.subject, &event.credential], ["e-1", "arn:aws:iam::1:user/a", "key-1"]);
        assert_eq!(call(json!("ThrottlingException")).outcome, Outcome::Fail);
        assert_eq!(call(Value::Null).outcome, Outcome::Allow);
    }

    #[test]
    fn failed_login_is_unverified_in_any_time_format() {
        for time in [json!(1_723_564_700), json!(1_723_564_700_000_u64), json!("2024-08-13T15:58:20Z")] {
            let event = parse(&json!({
                "class_uid": 3002, "activity_name": "Logon", "status_id": 2, "time": time,
                "user": {"uid": "00u1"}, "actor": {"user": {"uid": "gateway"}},
            }));
            assert_eq!((event.at, event.outcome), (Time(1_723_564_700_000), Outcome::Deny));
            assert_eq!([event.id, event.subject, event.source.to_string()], ["line 7", "00u1", "unverified"]);
        }
    }

    #[test]
    fn other_classes_are_skipped_and_bad_lines_are_explained() {
        assert_eq!(Event::from_ocsf(r#"{"class_uid":2004}"#, 1), Ok(None));
        for (line, expected) in [
            ("{", "line 3: invalid JSON at column 1"),
            ("[]", "line 3: not an OCSF event"),
            (r#"{"class_uid":6003,"time":1700000000000000000}"#, "line 3: `time` must be"),
            (r#"{"class_uid":6003,"time":1}"#, "line 3: an API Activity event needs"),
        ] {
            let error = Event::from_ocsf(line, 3).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{error}");
        }
    }
}
