//! Writes `assessment-results.json` in the OSCAL 1.2.1 assessment results model.
//!
//! Each framework is a result. In it, each check is an observation, each failed check a risk, and each assessed control
//! a finding.

use std::io::{self, Write};

use serde_json::{Value, json};

use super::{DISCLAIMER, Report, VERSION, remove_empty};
use crate::{CheckResult, Control, Exception, Framework, Status, Violation};

/// The namespace of the properties that OSCAL does not define.
const PROPERTY_NAMESPACE: &str = "urn:chancery:compliance";
/// The framework that has an official OSCAL catalog, whose control IDs have no prefix.
const NIST_FRAMEWORK: &str = "nist-800-53";

pub(super) fn write(report: &Report, out: &mut dyn Write) -> io::Result<()> {
    let plan = report.uuid("plan");
    let results: Vec<Value> =
        report.frameworks.iter().map(|framework| Section { report, framework }.result()).collect();
    let mut document = json!({
        "assessment-results": {
            "uuid": report.uuid("assessment-results"),
            "metadata": {
                "title": format!("Compliance report for Chancery cluster {}", report.cluster),
                "last-modified": report.assessment.time.to_rfc3339(),
                "version": "1",
                "oscal-version": "1.2.1",
                "props": [
                    property("cluster", &report.cluster.to_string()),
                    property("trust-domain", &report.trust_domain),
                    property("node", &report.node.to_string()),
                    property("chancery-version", VERSION),
                ],
                "remarks": DISCLAIMER,
            },
            "import-ap": { "href": format!("#{plan}") },
            "results": results,
            "back-matter": {
                "resources": [{
                    "uuid": plan,
                    "title": "Assessment plan",
                    "description": "There is no separate plan. Each observation describes the automated check behind it.",
                }],
            },
        },
    });
    remove_empty(&mut document);
    serde_json::to_writer_pretty(&mut *out, &document)?;
    out.write_all(b"\n")
}

/// The part of the document that covers one framework.
struct Section<'a> {
    report: &'a Report,
    framework: &'a Framework,
}

impl Section<'_> {
    fn result(&self) -> Value {
        let assessment = &self.report.assessment;
        let framework = self.framework;
        let select = |control: &Control| json!({ "control-id": control_token(&framework.id, &control.id) });
        let controls: Vec<Value> = framework.controls.iter().map(select).collect();
        let observations: Vec<Value> =
            assessment.results_for(framework).map(|result| self.observation(result)).collect();
        let failures = assessment.results_for(framework).filter(|result| result.status == Status::Fail);
        let risks: Vec<Value> = failures.map(|result| self.risk(result)).collect();
        let findings: Vec<Value> = framework.controls.iter().filter_map(|control| self.finding(control)).collect();
        json!({
            "uuid": self.uuid("result", ""),
            "title": framework.title,
            "description": "Automated checks of one Chancery cluster. A control that was not assessed has no finding.",
            "start": assessment.time.to_rfc3339(),
            "end": assessment.time.to_rfc3339(),
            "props": [property("framework", &framework.id)],
            "links": [{ "href": framework.url, "rel": "reference" }],
            "reviewed-controls": { "control-selections": [{ "include-controls": controls }] },
            "observations": observations,
            "risks": risks,
            "findings": findings,
            "remarks": DISCLAIMER,
        })
    }

    fn observation(&self, result: &CheckResult) -> Value {
        let mut evidence = vec![json!({ "description": escape_markup(&result.evidence) })];
        evidence.extend(result.violations.iter().map(violation_evidence));
        json!({
            "uuid": self.uuid("observation", result.check.id),
            "title": result.check.title,
            "description": result.check.description,
            "props": [
                property("check", result.check.id),
                property("result", result.status.as_str()),
                property("violation-count", &result.violation_count.to_string()),
            ],
            "methods": ["TEST"],
            "relevant-evidence": evidence,
            "collected": self.report.assessment.time.to_rfc3339(),
        })
    }

    fn risk(&self, result: &CheckResult) -> Value {
        let id = result.check.id;
        let applied = self.report.assessment.exceptions.iter().filter(|e| result.exceptions.contains(&e.name));
        let exceptions: Vec<Value> = applied.flat_map(exception_properties).collect();
        let status = if result.excepted { "deviation-approved" } else { "open" };
        json!({
            "uuid": self.uuid("risk", id),
            "title": format!("Check {id} fails"),
            "description": result.check.description,
            "statement": escape_markup(&result.evidence),
            "props": exceptions,
            "status": status,
            "remediations": [{
                "uuid": self.uuid("remediation", id),
                "lifecycle": "recommendation",
                "title": result.check.title,
                "description": format!("```\n{}\n```", result.check.remediation),
            }],
            "related-observations": [{ "observation-uuid": self.uuid("observation", id) }],
        })
    }

    /// Returns `None` if the control was not assessed, because a finding must be either satisfied or not.
    fn finding(&self, control: &Control) -> Option<Value> {
        let assessment = &self.report.assessment;
        let status = match assessment.control_status(control) {
            Status::Pass => json!({ "state": "satisfied", "reason": "pass" }),
            Status::Fail => json!({ "state": "not-satisfied", "reason": "fail" }),
            Status::NotAssessed => return None,
        };
        let mut observations = Vec::new();
        let mut risks = Vec::new();
        let mut outcomes = Vec::new();
        for result in control.checks.iter().filter_map(|id| assessment.result(id)) {
            let id = result.check.id;
            outcomes.push(format!("{id}: {}", result.status.as_str()));
            observations.push(json!({ "observation-uuid": self.uuid("observation", id) }));
            if result.status == Status::Fail {
                risks.push(json!({ "risk-uuid": self.uuid("risk", id) }));
            }
        }
        Some(json!({
            "uuid": self.uuid("finding", &control.id),
            "title": format!("{}: {}", control.id, control.title),
            "description": format!("Chancery's checks for this control: {}.", outcomes.join(", ")),
            "props": [property("clause", &control.id)],
            "target": {
                "type": "objective-id",
                "target-id": control_token(&self.framework.id, &control.id),
                "status": status,
            },
            "related-observations": observations,
            "related-risks": risks,
        }))
    }

    fn uuid(&self, kind: &str, id: &str) -> String {
        self.report.uuid(&format!("{}/{kind}/{id}", self.framework.id))
    }
}

fn violation_evidence(violation: &Violation) -> Value {
    json!({
        "description": escape_markup(&violation.detail),
        "props": [
            property("resource", &violation.resource),
            property("exception", violation.exception.as_deref().unwrap_or_default()),
        ],
    })
}

/// Describes an exception as properties with the same `group`.
fn exception_properties(exception: &Exception) -> [Value; 5] {
    let group = format!("exception-{}", to_token(&exception.name));
    let expire_time = exception.expire_time.to_rfc3339();
    let fields = [
        ("exception", exception.name.as_str()),
        ("resource", exception.resource.as_deref().unwrap_or_default()),
        ("owner", exception.owner.as_str()),
        ("reason", exception.reason.as_str()),
        ("expire-time", expire_time.as_str()),
    ];
    fields.map(|(name, value)| {
        let mut field = property(name, value);
        if let Value::Object(object) = &mut field {
            object.insert("group".to_owned(), Value::from(group.as_str()));
        }
        field
    })
}

/// Returns a property, or null if its value is blank. OSCAL requires one line without surrounding spaces.
fn property(name: &str, value: &str) -> Value {
    let value = value.split_whitespace().collect::<Vec<_>>().join(" ");
    if value.is_empty() { Value::Null } else { json!({ "name": name, "ns": PROPERTY_NAMESPACE, "value": value }) }
}

/// Returns a clause as an OSCAL token, such as `au-9.2` for `AU-9(2)` or `gdpr-art-32.1.a` for `Art. 32(1)(a)`.
fn control_token(framework: &str, clause: &str) -> String {
    let token = to_token(&clause.replace(". ", "-").replace('(', ".").replace(')', ""));
    if framework == NIST_FRAMEWORK { token } else { format!("{framework}-{token}") }
}

fn to_token(text: &str) -> String {
    text.chars().map(|c| if c.is_ascii_alphanumeric() || c == '.' { c.to_ascii_lowercase() } else { '-' }).collect()
}

/// Escapes text for a Markdown field, so that names chosen by users cannot add links, images, HTML or insertions.
fn escape_markup(text: &str) -> String {
    text.replace('\\', "\\\\").replace('[', "\\[").replace('<', "\\<").replace('{', "\\{")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn clauses_become_distinct_tokens() {
        assert_eq!(control_token(NIST_FRAMEWORK, "AU-9(2)"), "au-9.2");
        assert_eq!(control_token("gdpr", "Art. 32(1)(a)"), "gdpr-art-32.1.a");
        assert_eq!(control_token("hipaa", "164.312(a)(2)(iv)"), "hipaa-164.312.a.2.iv");
        let mut tokens = BTreeSet::new();
        for framework in Framework::all() {
            for control in &framework.controls {
                let token = control_token(&framework.id, &control.id);
                assert!(token.starts_with(|c: char| c.is_ascii_lowercase()), "{token}");
                assert!(tokens.insert(token), "{}", control.id);
            }
        }
    }

    #[test]
    fn property_values_are_one_trimmed_line() {
        assert_eq!(property("reason", " two\n lines ")["value"], "two lines");
        assert_eq!(property("reason", " \n"), Value::Null);
    }
}
