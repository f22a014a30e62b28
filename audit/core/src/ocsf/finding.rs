//! Maps the audit record of a change to a finding to the OCSF class Detection Finding (docs/operate/audit-sinks.md).

use serde::Serialize;
use serde_json::{Value, json};
use types::{Action, ClusterId, detection};

use super::Severity;
use crate::{DetailValue, Event, Outcome};

/// The class Detection Finding.
const CLASS_UID: u32 = 2004;

/// Returns the event and its severity, or `None` if the record did not change a finding. `metadata` and `unmapped` are
/// the same as for any other record.
pub(crate) fn encode(
    cluster: ClusterId,
    event: &Event,
    metadata: &impl Serialize,
    unmapped: &impl Serialize,
) -> Option<(Severity, Value)> {
    if !matches!(event.action, Action::ReportAlert | Action::ResolveFinding) || event.outcome != Outcome::Allow {
        return None;
    }
    let text = |name: &str| match event.detail.get(name) {
        Some(DetailValue::Text(text)) => Some(text.as_str()),
        _ => None,
    };
    let count = |name: &str| match event.detail.get(name) {
        Some(DetailValue::Count(count)) => Some(*count),
        _ => None,
    };
    // The records of retries and dry runs have no `change`.
    let (activity_id, activity_name): (u32, _) = match text("change")? {
        "created" => (1, "Create"),
        "resolved" => (3, "Close"),
        _ => (2, "Update"),
    };
    let (status_id, status) = match text("verdict") {
        None => (1, "New"),
        Some("benign") => (3, "Suppressed"),
        Some(_) => (4, "Resolved"),
    };
    let severity = match detection::Severity::parse(text("severity")?)? {
        detection::Severity::Low => Severity::Low,
        detection::Severity::Medium => Severity::Medium,
        detection::Severity::High => Severity::High,
        detection::Severity::Critical => Severity::Critical,
    };
    let words = |name: &str| text(name).unwrap_or_default().split_whitespace();
    let attacks = text("technique").map(|uid| match uid.split_once('.') {
        Some((parent, _)) => json!([{"technique": {"uid": parent}, "sub_technique": {"uid": uid}}]),
        None => json!([{"technique": {"uid": uid}}]),
    });
    let related: Vec<Value> = words("evidence").map(|record| json!({"uid": format!("{cluster}/{record}")})).collect();
    let sources: Vec<&str> = words("sources").collect();
    let info = without_nulls(json!({
        "uid": format!("{cluster}/{}", event.resource),
        "title": text("title"),
        "desc": text("summary"),
        "analytic": {"type_id": 1, "type": "Rule", "name": text("rule")?},
        "attacks": attacks,
        "created_time": count("created_ms"),
        "first_seen_time": count("first_event_ms"),
        "last_seen_time": count("last_event_ms"),
        "data_sources": sources,
        "related_events": related,
    }));
    // The subject of a compliance finding is a check, not an actor.
    let actor = text("subject").filter(|_| text("rule") != Some(detection::COMPLIANCE_RULE));
    let evidences = actor.map(|subject| json!([{"actor": {"user": {"uid": subject, "name": subject}}}]));
    let finding = without_nulls(json!({
        "category_uid": 2,
        "category_name": "Findings",
        "class_uid": CLASS_UID,
        "class_name": "Detection Finding",
        "activity_id": activity_id,
        "activity_name": activity_name,
        "type_uid": CLASS_UID * 100 + activity_id,
        "severity_id": severity as u8,
        "severity": severity.caption(),
        "status_id": status_id,
        "status": status,
        "status_code": text("verdict"),
        "status_detail": text("verdict").map(|_| format!("resolved by {}", event.principal)),
        "comment": text("comment"),
        "is_alert": activity_id == 1,
        "time": event.at.0,
        "message": text("summary"),
        "count": count("alerts"),
        "finding_info": info,
        "evidences": evidences,
        "metadata": metadata,
        "unmapped": unmapped,
    }));
    Some((severity, finding))
}

/// Removes the fields that have no value, because the schema does not allow null.
fn without_nulls(mut object: Value) -> Value {
    if let Some(fields) = object.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
    }
    object
}

#[cfg(test)]
mod tests {
    use types::{NodeId, Principal, Time};

    use super::*;
    use crate::ocsf::OcsfEvent;
    use crate::{Detail, LogName, Text};

    const CLUSTER: ClusterId = ClusterId([0xab; 16]);

    fn convert(action: Action, detail: Detail) -> Value {
        let event = Event::allowed(Time(9_000), Principal::Node(NodeId(1)), action);
        let event = Event { resource: Text::sanitize("findings/7"), detail, ..event };
        let leaf = event.into_record(LogName::Cluster, 3).to_leaf();
        serde_json::from_str(&OcsfEvent::from_leaf(CLUSTER, &leaf).unwrap().json).unwrap()
    }

    fn finding(change: &str) -> Detail {
        Detail::new()
            .text("change", change)
            .text("rule", "canary-key")
            .text("title", "Canary key used")
            .text("summary", "It used a canary.")
            .text("severity", "critical")
            .text("technique", "T1552.004")
            .text("subject", "operators/eve")
            .text("sources", "nodes")
            .text("evidence", "node-1/5")
            .count("alerts", 1)
            .count("first_event_ms", 7_000)
            .count("last_event_ms", 8_000)
            .count("created_ms", 9_000)
    }

    /// The sample passes the OCSF 1.8.0 JSON schema.
    #[test]
    fn resolved_finding_maps_to_reviewed_event() {
        let detail = finding("resolved").text("verdict", "benign").text("comment", "a test");
        let mut event = convert(Action::ResolveFinding, detail);
        assert_eq!(event.as_object_mut().unwrap().remove("unmapped").unwrap()["detail"]["rule"], "canary-key");
        let sample = include_str!("finding_sample.json").replace("CLUSTER", &CLUSTER.to_string());
        assert_eq!(event, serde_json::from_str::<Value>(&sample).unwrap());
    }

    #[test]
    fn only_changes_to_findings_have_the_finding_class() {
        for (action, detail, type_uid) in [
            (Action::ReportAlert, finding("created"), 200_401),
            (Action::ReportAlert, finding("updated"), 200_402),
            (Action::ResolveFinding, Detail::new().count("repeats_entry", 2), 600_303),
            (Action::RotateKey, finding("created"), 600_303),
        ] {
            let event = convert(action, detail);
            assert_eq!((event["type_uid"].as_u64(), event.get("comment")), (Some(type_uid), None));
        }
    }
}
