//! Maps audit records to events of the Open Cybersecurity Schema Framework (OCSF) 1.8.0.
//!
//! A change to a finding has the class Detection Finding. Every other event has the class API Activity, so that one
//! query finds the calls of a principal. The field mapping is documented in docs/operate/audit-sinks.md.

mod finding;

use std::fmt::Display;
use std::net::IpAddr;

use serde::{Serialize, Serializer};
use types::action::ActionKind;
use types::{Action, ClusterId, Principal, RequestId, Time};

use crate::{Detail, DetailValue, Gap, Hash, LeafError, LogName, Outcome, Record, leaf_hash};

/// The version of the schema.
const SCHEMA_VERSION: &str = "1.8.0";
/// The class API Activity.
const CLASS_UID: u32 = 6003;
/// The product name. It also names the source of an event that has no network address.
const PRODUCT: &str = "Chancery";

/// An encoded event, with the fields that a transport repeats in its own header.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OcsfEvent {
    /// The log that the event is from.
    pub log: LogName,
    /// The time of the event.
    pub at: Time,
    /// The severity of the event.
    pub severity: Severity,
    /// The event, as one line of ASCII JSON without a newline.
    pub json: String,
}

/// The severity of an event. The discriminant is OCSF's `severity_id`. A finding has its own, from `Low` to `Critical`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Severity {
    /// A call succeeded.
    Informational = 1,
    /// A call was allowed but failed.
    Low = 2,
    /// A call was denied.
    Medium = 3,
    /// Records could not be delivered.
    High = 4,
    /// A finding is almost certainly an attack.
    Critical = 5,
}

impl Severity {
    pub(crate) const fn caption(self) -> &'static str {
        match self {
            Self::Informational => "Informational",
            Self::Low => "Low",
            Self::Medium => "Medium",
            Self::High => "High",
            Self::Critical => "Critical",
        }
    }
}

/// An error from converting a leaf.
#[derive(Debug, thiserror::Error)]
pub enum OcsfError {
    /// The leaf is not a valid record.
    #[error(transparent)]
    Leaf(#[from] LeafError),
    /// The event could not be encoded.
    #[error("cannot encode an OCSF event: {0}")]
    Encode(#[from] serde_json::Error),
}

impl OcsfEvent {
    /// Converts a leaf of one of `cluster`'s logs. The same leaf always gives the same event.
    ///
    /// # Errors
    /// Fails if the leaf is not a valid record.
    pub fn from_leaf(cluster: ClusterId, leaf: &[u8]) -> Result<Self, OcsfError> {
        let Record { log, index, event, .. } = Record::from_leaf(leaf)?;
        let (service, method) = event.action.as_str().split_once('.').unwrap_or_default();
        let severity = match event.outcome {
            Outcome::Allow => Severity::Informational,
            Outcome::Fail(_) => Severity::Low,
            Outcome::Deny(_) => Severity::Medium,
        };
        let resource = event.resource.as_str();
        let namespace = resource.strip_prefix("namespaces/").and_then(|rest| rest.split('/').next());
        let principal = event.principal.to_string();
        let user = User { uid: &principal, name: &principal, type_id: user_type(&event.principal) };
        let session = event.credential.as_ref().map(|credential| Session { credential_uid: credential.as_str() });
        let request = event.request_id.map(|id| Request { uid: AsString(id) });
        let activity = ApiActivity {
            class: Classification::new(activity_of(event.action, method), severity, event.outcome == Outcome::Allow),
            time: event.at.0,
            status_code: event.outcome.reason().map(|reason| reason.as_str()),
            message: None,
            metadata: Metadata::new(format!("{cluster}/{log}/{index}"), log, Some(index)),
            actor: Actor::Caller { user, session },
            src_endpoint: match event.source {
                Some(source) => Endpoint::Address { ip: source.ip().to_canonical(), port: source.port() },
                None => Endpoint::Named { name: "unknown" },
            },
            api: Api { operation: event.action.as_str(), service: Named { name: service }, request },
            resources: (!resource.is_empty()).then_some([Resource { uid: resource, namespace }]),
            unmapped: RecordFields {
                outcome: event.outcome.as_str(),
                front_end: event.front_end.map(|front_end| front_end.as_str()),
                leaf_hash: AsString(leaf_hash(leaf)),
                detail: &event.detail,
            },
        };
        if let Some((severity, json)) = finding::encode(cluster, &event, &activity.metadata, &activity.unmapped) {
            return Ok(Self { log, at: event.at, severity, json: json.to_string() });
        }
        Ok(Self { log, at: event.at, severity, json: serde_json::to_string(&activity)? })
    }

    /// Creates the event that tells a sink about records that it will never receive.
    ///
    /// # Errors
    /// Does not fail in practice, because every field can be encoded as JSON.
    pub fn from_gap(cluster: ClusterId, gap: Gap, at: Time) -> Result<Self, OcsfError> {
        let Gap { log, start, end, cause } = gap;
        let activity = ApiActivity {
            class: Classification::new(Activity::Other("SkipRecords"), Severity::High, false),
            time: at.0,
            status_code: Some("RECORDS_SKIPPED"),
            message: Some(format!("{gap}, so they cannot be delivered")),
            metadata: Metadata::new(format!("{cluster}/{log}/{start}-{end}"), log, None),
            actor: Actor::Product { app_name: PRODUCT },
            src_endpoint: Endpoint::Named { name: PRODUCT },
            api: Api { operation: "AuditSink.SkipRecords", service: Named { name: "AuditSink" }, request: None },
            resources: None,
            unmapped: GapFields { start, end, cause: cause.as_str() },
        };
        Ok(Self { log, at, severity: Severity::High, json: serde_json::to_string(&activity)? })
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Activity {
    Create,
    Read,
    Update,
    Delete,
    /// An activity that the schema does not list, with its name.
    Other(&'static str),
}

/// Classifies an action by its kind and the verb of its method, so that a new action needs no change here.
fn activity_of(action: Action, method: &'static str) -> Activity {
    let starts_with = |verbs: &[&str]| verbs.iter().any(|verb| method.starts_with(verb));
    match action.kind() {
        ActionKind::Read => Activity::Read,
        ActionKind::Use => Activity::Other(method),
        ActionKind::Mutate
            if matches!(action, Action::Login | Action::LoginWithRole | Action::RedeemLoginLink | Action::Logout) =>
        {
            Activity::Other(method)
        }
        ActionKind::Mutate if starts_with(&["Create", "Import", "Enroll", "Redeem", "Attest", "Grant", "Init"]) => {
            Activity::Create
        }
        ActionKind::Mutate if starts_with(&["Delete", "Destroy", "Remove", "Revoke", "Prune"]) => Activity::Delete,
        ActionKind::Mutate => Activity::Update,
    }
}

/// Returns OCSF's `user.type_id`: 0 is Unknown, 1 User, 2 Admin, 3 System and 4 Service.
const fn user_type(principal: &Principal) -> u8 {
    match principal {
        Principal::JoinToken | Principal::Unauthenticated | Principal::Group(_) => 0,
        Principal::Operator(_) | Principal::User(_) => 1,
        Principal::LocalAdmin | Principal::Seal => 2,
        Principal::Node(_) => 3,
        Principal::Agent(_)
        | Principal::Workload(_)
        | Principal::IdentityProvider(_)
        | Principal::AcmeAccount(..)
        | Principal::CertificateHolder(_) => 4,
    }
}

#[derive(Serialize)]
struct ApiActivity<'a, Unmapped> {
    #[serde(flatten)]
    class: Classification,
    time: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    status_code: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    message: Option<String>,
    metadata: Metadata,
    actor: Actor<'a>,
    src_endpoint: Endpoint,
    api: Api,
    #[serde(skip_serializing_if = "Option::is_none")]
    resources: Option<[Resource<'a>; 1]>,
    unmapped: Unmapped,
}

/// The enumerated fields of an event, each with its caption.
#[derive(Serialize)]
struct Classification {
    category_uid: u32,
    category_name: &'static str,
    class_uid: u32,
    class_name: &'static str,
    activity_id: u32,
    activity_name: &'static str,
    type_uid: u32,
    severity_id: u8,
    severity: &'static str,
    status_id: u8,
    status: &'static str,
}

impl Classification {
    fn new(activity: Activity, severity: Severity, succeeded: bool) -> Self {
        let (activity_id, activity_name) = match activity {
            Activity::Create => (1, "Create"),
            Activity::Read => (2, "Read"),
            Activity::Update => (3, "Update"),
            Activity::Delete => (4, "Delete"),
            Activity::Other(name) => (99, name),
        };
        let (status_id, status) = if succeeded { (1, "Success") } else { (2, "Failure") };
        Self {
            category_uid: 6,
            category_name: "Application Activity",
            class_uid: CLASS_UID,
            class_name: "API Activity",
            activity_id,
            activity_name,
            type_uid: CLASS_UID * 100 + activity_id,
            severity_id: severity as u8,
            severity: severity.caption(),
            status_id,
            status,
        }
    }
}

#[derive(Serialize)]
struct Metadata {
    version: &'static str,
    product: Product,
    uid: String,
    log_name: AsString<LogName>,
    #[serde(skip_serializing_if = "Option::is_none")]
    sequence: Option<u64>,
}

impl Metadata {
    fn new(uid: String, log: LogName, sequence: Option<u64>) -> Self {
        let product = Product { name: PRODUCT, vendor_name: PRODUCT };
        Self { version: SCHEMA_VERSION, product, uid, log_name: AsString(log), sequence }
    }
}

#[derive(Serialize)]
struct Product {
    name: &'static str,
    vendor_name: &'static str,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Actor<'a> {
    Caller {
        user: User<'a>,
        #[serde(skip_serializing_if = "Option::is_none")]
        session: Option<Session<'a>>,
    },
    Product {
        app_name: &'static str,
    },
}

#[derive(Serialize)]
struct User<'a> {
    uid: &'a str,
    name: &'a str,
    type_id: u8,
}

#[derive(Serialize)]
struct Session<'a> {
    credential_uid: &'a str,
}

/// The source of a call. The schema requires one, even if the call did not come over the network.
#[derive(Serialize)]
#[serde(untagged)]
enum Endpoint {
    Address { ip: IpAddr, port: u16 },
    Named { name: &'static str },
}

#[derive(Serialize)]
struct Api {
    operation: &'static str,
    service: Named,
    #[serde(skip_serializing_if = "Option::is_none")]
    request: Option<Request>,
}

#[derive(Serialize)]
struct Named {
    name: &'static str,
}

#[derive(Serialize)]
struct Request {
    uid: AsString<RequestId>,
}

#[derive(Serialize)]
struct Resource<'a> {
    uid: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    namespace: Option<&'a str>,
}

#[derive(Serialize)]
struct RecordFields<'a> {
    outcome: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    front_end: Option<&'static str>,
    /// Distinguishes two records with the same `metadata.uid`, because a restored cluster uses indexes again.
    leaf_hash: AsString<Hash>,
    #[serde(serialize_with = "serialize_detail")]
    detail: &'a Detail,
}

#[derive(Serialize)]
struct GapFields {
    start: u64,
    end: u64,
    cause: &'static str,
}

/// Serializes a value as its `Display` form.
struct AsString<T>(T);

impl<T: Display> Serialize for AsString<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

/// Serializes a detail as a number or a string, without the leaf's type tag.
struct PlainValue<'a>(&'a DetailValue);

impl Serialize for PlainValue<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            DetailValue::Count(count) => serializer.serialize_u64(*count),
            DetailValue::Text(text) => serializer.serialize_str(text.as_str()),
            DetailValue::Digest(bytes) | DetailValue::Hmac(bytes) => serializer.serialize_str(&hex::encode(bytes)),
        }
    }
}

fn serialize_detail<S: Serializer>(detail: &Detail, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map(detail.iter().map(|(name, value)| (name.as_str(), PlainValue(value))))
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::GapCause;

    const CLUSTER: ClusterId = ClusterId([0xab; 16]);

    fn parse(json: &str) -> Value {
        serde_json::from_str(json).unwrap()
    }

    /// The file has pairs of lines: a leaf, and its event. The events pass the OCSF 1.8.0 JSON schema.
    #[test]
    fn leaves_map_to_reviewed_events() {
        let lines: Vec<&str> = include_str!("samples.jsonl").lines().collect();
        assert_eq!(lines.len(), 8);
        for pair in lines.chunks(2) {
            let event = OcsfEvent::from_leaf(CLUSTER, pair[0].as_bytes()).unwrap();
            assert_eq!(parse(&event.json), parse(pair[1]), "{}", pair[0]);
        }
    }

    #[test]
    fn gap_event_names_the_range() {
        let gap = Gap { log: LogName::Cluster, start: 5, end: 9, cause: GapCause::Pruned };
        let event = parse(&OcsfEvent::from_gap(CLUSTER, gap, Time(7)).unwrap().json);
        assert_eq!(event["metadata"]["uid"], format!("{CLUSTER}/cluster/5-9"));
        assert_eq!(event["metadata"].get("sequence"), None);
        assert_eq!(event["unmapped"], parse(r#"{"start":5,"end":9,"cause":"pruned"}"#));
        assert_eq!((event["type_uid"].as_u64(), event["severity_id"].as_u64()), (Some(600_399), Some(4)));
    }

    #[test]
    fn changes_are_classified_by_verb() {
        for (action, expected) in [
            (Action::CreateKey, Activity::Create),
            (Action::GrantRole, Activity::Create),
            (Action::DisableKey, Activity::Update),
            (Action::DestroyKey, Activity::Delete),
            (Action::RevokeRole, Activity::Delete),
            (Action::Login, Activity::Other("Login")),
            (Action::RevokeAccessTokens, Activity::Delete),
        ] {
            assert_eq!(activity_of(action, action.as_str().split_once('.').unwrap().1), expected);
        }
    }
}
