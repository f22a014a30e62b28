//! Reads the claims of a Security Event Token: CAEP 1.0 and RISC 1.0 events, with the subjects of RFC 9493 and SSF 1.0.

use std::collections::BTreeSet;

use serde_json::{Map, Value};
use state::{SecurityEvent, SignalChange};
use types::{IdentityProviderName, Millis, Principal, Refusal, RiskLevel, Signals, Time};

use crate::limits::{SECURITY_EVENT_SUBJECTS_MAX, USER_NAME_BYTES_MAX};

const TYPE_PREFIX: &str = "https://schemas.openid.net/secevent/";
const SESSION_REVOKED: &str = "caep/event-type/session-revoked";
/// Keycloak sends this session ID when it ends all of a user's sessions.
const ALL_SESSIONS: &str = "ALL";
/// A timestamp above this is in milliseconds, as in drafts of CAEP. As seconds, it would be after the year 5000.
const SECONDS_MAX: u64 = 100_000_000_000;

/// Converts the verified claims of a token from the identity provider at `url`.
///
/// # Errors
/// Returns `InvalidArgument` if a claim is missing, or if a supported event cannot be applied as it was sent.
pub(crate) fn parse(
    provider: &IdentityProviderName,
    url: &str,
    claims: &Map<String, Value>,
) -> Result<SecurityEvent, Refusal> {
    let id = claims.get("jti").and_then(Value::as_str).filter(|id| (1..=USER_NAME_BYTES_MAX).contains(&id.len()));
    let id = id.ok_or_else(|| invalid("`jti` is missing or too long"))?;
    let mut events = Vec::new();
    for (uri, event) in claims.get("events").and_then(Value::as_object).into_iter().flatten() {
        events.push((uri, event, change_of(uri, event)?));
    }
    events.sort_by_key(|(_, _, change)| change.is_none());
    let (uri, event, change) = match events.as_slice() {
        [] => return Err(invalid("`events` is missing or empty")),
        [_, (_, _, Some(_)), ..] => return Err(invalid("it has several events, so send each in its own token")),
        [first, ..] => *first,
    };
    let time = event.get("event_timestamp").or_else(|| claims.get("iat")).and_then(parse_time);
    let time = time.ok_or_else(|| invalid("`event_timestamp` or `iat` must be a number"))?;
    let mut subjects = BTreeSet::new();
    if change.is_some() {
        let subject = claims.get("sub_id").or_else(|| event.get("subject")).unwrap_or(&Value::Null);
        subjects = subject_keys(provider, url, subject, uri.strip_prefix(TYPE_PREFIX) == Some(SESSION_REVOKED))?;
    }
    let kind = uri.rsplit('/').next().unwrap_or_default().chars().take(64).collect();
    Ok(SecurityEvent { id: id.to_owned(), kind, time, subjects, change })
}

/// Returns the effect of an event, or `None` if it has none here.
fn change_of(uri: &str, event: &Value) -> Result<Option<SignalChange>, Refusal> {
    Ok(Some(match uri.strip_prefix(TYPE_PREFIX).unwrap_or_default() {
        // The identity provider itself refuses new logins to a disabled account, so `account-enabled` has nothing to
        // undo.
        SESSION_REVOKED
        | "caep/event-type/credential-change"
        | "risc/event-type/account-disabled"
        | "risc/event-type/account-purged"
        | "risc/event-type/credential-compromise"
        | "risc/event-type/sessions-revoked" => SignalChange::RevokeSessions,
        "caep/event-type/device-compliance-change" => match text(event, "current_status") {
            Some("compliant") => SignalChange::DeviceCompliant(true),
            Some("not-compliant") => SignalChange::DeviceCompliant(false),
            _ => return Err(invalid("`current_status` must be `compliant` or `not-compliant`")),
        },
        "caep/event-type/risk-level-change"
            if text(event, "principal").is_none_or(|principal| principal.eq_ignore_ascii_case("user")) =>
        {
            let level = text(event, "current_level").and_then(RiskLevel::parse);
            SignalChange::Risk(level.ok_or_else(|| invalid("`current_level` must be `LOW`, `MEDIUM` or `HIGH`"))?)
        }
        _ => return Ok(None),
    }))
}

/// Returns the keys of the signals that an event about `subject` changes. Only a session revocation can be limited to
/// one session.
fn subject_keys(
    provider: &IdentityProviderName,
    url: &str,
    subject: &Value,
    is_session_event: bool,
) -> Result<BTreeSet<Principal>, Refusal> {
    let is_complex = format_of(subject).is_none_or(|format| format == "complex");
    let member = |name: &str| subject.get(name).map(|member| identifiers(url, member)).unwrap_or_default();
    let users = if is_complex { member("user") } else { identifiers(url, subject) };
    let mut sessions = if is_complex && is_session_event { member("session") } else { Vec::new() };
    sessions.retain(|session| *session != ALL_SESSIONS);
    let user_key: fn(&IdentityProviderName, &str) -> Option<Principal> =
        if sessions.is_empty() { Signals::key } else { Signals::unknown_session_key };
    let mut keys: Vec<_> = users.iter().map(|user| user_key(provider, user)).collect();
    keys.extend(sessions.iter().map(|session| Signals::session_key(provider, session)));
    // A bare opaque subject may be a user or a session (CAEP 1.0 §3.1.2).
    if is_session_event && format_of(subject) == Some("opaque") {
        keys.extend(users.iter().map(|session| Signals::session_key(provider, session)));
    }
    if !(1..=SECURITY_EVENT_SUBJECTS_MAX).contains(&keys.len()) {
        return Err(invalid(&format!(
            "its subject must identify a user of this identity provider by `iss_sub`, `email` or `opaque`, with at \
             most {SECURITY_EVENT_SUBJECTS_MAX} identifiers"
        )));
    }
    keys.into_iter().collect::<Option<_>>().ok_or_else(|| invalid("an identifier in its subject is empty or too long"))
}

/// Returns the identifiers in a simple subject or in a list of aliases.
fn identifiers<'a>(url: &str, subject: &'a Value) -> Vec<&'a str> {
    let aliases =
        subject.get("identifiers").and_then(Value::as_array).filter(|_| format_of(subject) == Some("aliases"));
    let subjects = aliases.map_or(std::slice::from_ref(subject), Vec::as_slice);
    let identifiers = subjects.iter().filter_map(|subject| match format_of(subject)? {
        // The same `sub` at another provider is another person.
        "iss_sub" | "iss-sub" => text(subject, "sub").filter(|_| text(subject, "iss") == Some(url)),
        "email" => text(subject, "email"),
        "opaque" => text(subject, "id"),
        _ => None,
    });
    identifiers.collect()
}

/// Returns a subject's format. Drafts of RISC call it `subject_type`.
fn format_of(subject: &Value) -> Option<&str> {
    text(subject, "format").or_else(|| text(subject, "subject_type"))
}

fn text<'a>(object: &'a Value, name: &str) -> Option<&'a str> {
    object.get(name).and_then(Value::as_str)
}

fn parse_time(value: &Value) -> Option<Time> {
    let number = value.as_f64().filter(|number| *number >= 0.0)? as u64;
    Some(Time::EPOCH.after(if number > SECONDS_MAX { Millis(number) } else { Millis::from_secs(number) }))
}

fn invalid(reason: &str) -> Refusal {
    Refusal::invalid(format!("the security event cannot be applied: {reason}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const URL: &str = "https://idp.example";

    fn parse_event(kind: &str, event: Value, subject: Value) -> Result<SecurityEvent, Refusal> {
        let uri = format!("{TYPE_PREFIX}{kind}");
        let mut claims = json!({ "jti": "1", "iat": 1_800_000_000, "events": { uri: event } });
        if !subject.is_null() {
            claims["sub_id"] = subject;
        }
        parse(&IdentityProviderName::parse("corp").expect("valid name"), URL, claims.as_object().expect("an object"))
    }

    #[test]
    fn subjects_become_keys() {
        let user = json!({ "format": "iss_sub", "iss": URL, "sub": "U1" });
        let foreign = json!({ "format": "iss_sub", "iss": "https://other.example", "sub": "u2" });
        let email = json!({ "format": "email", "email": "a@corp.example" });
        let session =
            |id: &str| json!({ "format": "complex", "user": user, "session": { "format": "opaque", "id": id } });
        for (subject, expected) in [
            (user.clone(), Some("u1")),
            (json!({ "format": "opaque", "id": "x" }), Some("session:x x")),
            (json!({ "format": "aliases", "identifiers": [email, foreign, user] }), Some("a@corp.example u1")),
            (session("ALL"), Some("u1")),
            (session("s1"), Some("session-of:u1 session:s1")),
            (foreign.clone(), None),
            (json!({ "format": "complex", "tenant": { "format": "opaque", "id": "t" } }), None),
            (json!({ "format": "email", "email": "" }), None),
            (Value::Null, None),
        ] {
            let keys = parse_event(SESSION_REVOKED, json!({}), subject.clone()).ok().map(|event| {
                let keys: Vec<_> = event.subjects.iter().map(Principal::to_string).collect();
                keys.join(" ").replace("users/corp/", "")
            });
            assert_eq!(keys.as_deref(), expected, "{subject}");
        }
    }

    #[test]
    fn events_become_changes() {
        let subject = json!({ "subject_type": "email", "email": "a@corp.example" });
        let risk = "caep/event-type/risk-level-change";
        for (kind, mut event, expected) in [
            ("risc/event-type/account-disabled", json!({}), Some(Some(SignalChange::RevokeSessions))),
            (
                "caep/event-type/device-compliance-change",
                json!({ "current_status": "not-compliant" }),
                Some(Some(SignalChange::DeviceCompliant(false))),
            ),
            (risk, json!({ "current_level": "HIGH" }), Some(Some(SignalChange::Risk(RiskLevel::High)))),
            (risk, json!({ "current_level": "LOW", "principal": "DEVICE" }), Some(None)),
            (risk, json!({ "current_level": "SEVERE" }), None),
            ("ssf/event-type/verification", json!({ "state": "x" }), Some(None)),
        ] {
            event["subject"] = subject.clone();
            assert_eq!(parse_event(kind, event, Value::Null).ok().map(|event| event.change), expected, "{kind}");
        }
    }

    #[test]
    fn timestamps_may_be_seconds_or_milliseconds() {
        for timestamp in [1_700_000_000_u64, 1_700_000_000_000] {
            let event = parse_event("other", json!({ "event_timestamp": timestamp }), Value::Null);
            assert_eq!(event.map(|event| event.time), Ok(Time(1_700_000_000_000)));
        }
    }
}
