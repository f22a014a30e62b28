//! The list of findings, and the page on which one is examined and resolved.

use axum::response::Response;
use futures::TryFutureExt as _;
use proto::security::v1::{Chart, Finding, GetFindingRequest, Incident, ListFindingsRequest, ResolveFindingRequest};
use types::Action;
use types::detection::COMPLIANCE_RULE;

use super::audit::record_href;
use super::context::Context;
use super::failure::Failure;
use super::layout::Page;
use super::navigation::{FINDINGS, parent};
use super::paging::{Listing, PAGE_SIZE, no_matches, quote};
use super::view::{Cell, Field, Form, Part, Section, Timeline, Tone, short_name};
use super::{compliance, responses};

pub(crate) async fn list(context: Context) -> Response {
    let context = &context;
    let severity = context.param("severity");
    let subject = context.param("subject");
    let state = if context.param("state").is_empty() { "open" } else { context.param("state") };
    let conditions = [
        (state != "all").then(|| format!("state = {}", quote(state))),
        (!severity.is_empty()).then(|| format!("severity = {}", quote(severity))),
        (!subject.is_empty()).then(|| format!("subject:{}", quote(subject))),
    ];
    let filter = conditions.into_iter().flatten().collect::<Vec<_>>().join(" AND ");
    let fetch = Listing::fetch(context, |page_token| {
        let parent = parent(&FINDINGS.namespace(context));
        let request = ListFindingsRequest { parent, page_size: PAGE_SIZE, page_token, filter: filter.clone() };
        context.call(request).map_ok(|list| Listing { items: list.findings, next: list.next_page_token })
    });
    let (switcher, listing) = futures::join!(FINDINGS.switcher(context, "All namespaces"), fetch);
    let empty = if state == "open" && severity.is_empty() && subject.is_empty() { none_open() } else { no_matches() };
    let parts = listing.map_or_else(|failure| failure.parts(), |listing| listing.parts(context, table, empty));
    let states = [("open", "Open"), ("resolved", "Resolved"), ("all", "All")];
    let severities = [("", "Any"), ("critical", "Critical"), ("high", "High"), ("medium", "Medium"), ("low", "Low")];
    let form = Form::filters(FINDINGS.path, "Apply")
        .field(switcher)
        .field(Field::select("state", "State", state, &states))
        .field(Field::select("severity", "Severity", severity, &severities))
        .field(Field::search("subject", "Subject", subject).placeholder("Part of a principal or SPIFFE ID"));
    Page::main(FINDINGS, "Suspicious behavior that the detectors found, and compliance checks that started failing.")
        .filters(form)
        .section(Section::new("Newest first", parts).live())
        .render(context)
}

/// Shows a finding, and resolves it when its form is submitted.
pub(crate) async fn show(context: Context) -> Response {
    let id = context.param("id");
    let name = format!("findings/{id}");
    let mut failure = None;
    if context.is_post {
        let request = ResolveFindingRequest {
            name: name.clone(),
            verdict: context.param("verdict").to_owned(),
            comment: context.param("comment").to_owned(),
            request_id: context.request_id(),
            validate_only: false,
        };
        match context.call(request).await {
            Ok(finding) => {
                return context.redirect(&href(&name), &format!("Resolved finding {id} as {}.", finding.verdict));
            }
            Err(error) => failure = Some(error),
        }
    }
    let finding = match context.call(GetFindingRequest { name }).await {
        Ok(finding) => finding,
        Err(error) => {
            return Page::failed(FINDINGS, &format!("Finding {id}"), &failure.unwrap_or(error)).render(&context);
        }
    };
    let namespace = short_name(&finding.namespace);
    let offers_form = failure.is_some() || context.access.allows(Action::ResolveFinding, namespace);
    Page::detail(FINDINGS, &finding.title, &format!("Finding {id}"))
        .section(
            Section::new("What happened", vec![Part::Text(finding.summary.clone()), facts(&finding)]).half().live(),
        )
        .section(responses::section(&context, finding.response.as_ref(), namespace).half().live())
        .sections(finding.incident.as_ref().and_then(incident))
        .sections(finding.chart.as_ref().map(activity))
        .section(Section::new("Evidence", vec![evidence(&context, &finding)]).description("A sample of events.").live())
        .sections(context.access.session_notice(&[Action::ResolveFinding], "record a verdict or undo a response"))
        .sections(offers_form.then(|| resolve_section(&context, &finding, failure.as_ref())))
        .status_of(failure.as_ref())
        .render(&context)
}

/// Returns the page of the finding `findings/{id}`.
pub(crate) fn href(name: &str) -> String {
    format!("{}/{}", FINDINGS.path, short_name(name))
}

fn table(findings: &[Finding]) -> Part {
    let rows = findings.iter().map(|finding| {
        [
            severity(&finding.severity),
            Cell::text(&finding.title).link(href(&finding.name)).note(&finding.summary),
            Cell::name(&finding.subject).note(&finding.credential),
            state(finding),
            finding.response.as_ref().map_or(Cell::text(""), responses::state),
            Cell::time(finding.create_time),
        ]
    });
    Part::table("Findings", ["Severity", "Finding", "Subject", "State", "Response", "Detected"], rows)
}

/// Returns the empty state of a list of open findings.
fn none_open() -> Part {
    Part::empty("No open findings", "Suspicious use of keys, identities and services appears here.", "")
}

pub(crate) fn severity(severity: &str) -> Cell {
    let tone = match severity {
        "critical" | "high" => Tone::Bad,
        "medium" => Tone::Warning,
        _ => Tone::Info,
    };
    Cell::badge(tone, severity)
}

fn is_about_compliance(finding: &Finding) -> bool {
    short_name(&finding.rule) == COMPLIANCE_RULE
}

fn state(finding: &Finding) -> Cell {
    let badge = Cell::badge(if finding.state == "open" { Tone::Warning } else { Tone::Good }, &finding.state);
    let is_drill = finding.drill && finding.verdict != "drill";
    badge.note(format!("{} {}", finding.verdict, if is_drill { "drill" } else { "" }).trim())
}

fn facts(finding: &Finding) -> Part {
    let check = if is_about_compliance(finding) { compliance::href(&finding.subject) } else { String::new() };
    Part::facts([
        ("Severity", severity(&finding.severity)),
        ("State", state(finding)),
        ("Subject", Cell::name(&finding.subject).link(check)),
        ("Credential", Cell::name(&finding.credential)),
        ("Rule", Cell::name(short_name(&finding.rule))),
        ("ATT&CK technique", Cell::name(&finding.technique)),
        ("Reported by", Cell::tags(&finding.sources)),
        ("Alerts", Cell::number(finding.alert_count)),
        ("First event", Cell::time(finding.first_event_time)),
        ("Latest event", Cell::time(finding.last_event_time)),
        ("Detected", Cell::time(finding.create_time)),
        ("Resolved", Cell::time(finding.resolve_time).note(format!("by {}", finding.resolved_by))),
        ("Comment", Cell::text(&finding.comment)),
    ])
}

fn incident(incident: &Incident) -> Option<Section> {
    let mut parts = Vec::new();
    if incident.taken_count > 0 || !incident.keys.is_empty() {
        parts.push(Part::facts([
            ("Items taken", Cell::number(incident.taken_count)),
            ("From", Cell::time(incident.start_time)),
            ("To", Cell::time(incident.end_time)),
        ]));
        let keys = incident.keys.iter().map(|(key, items)| [Cell::name(key), Cell::number(*items)]);
        parts.push(Part::table("Keys", ["Key", "Items"], keys));
    }
    if incident.findings.len() > 1 {
        parts.extend([Part::Text("The findings of this credential:".to_owned()), table(&incident.findings)]);
    }
    if !incident.revoke_command.is_empty() {
        parts.push(Part::Text("To revoke this credential:".to_owned()));
        parts.push(Part::Command(incident.revoke_command.clone()));
    }
    (!parts.is_empty()).then(|| Section::new("Incident", parts).live())
}

fn activity(chart: &Chart) -> Section {
    Section::new("Activity", vec![Part::Timeline(Timeline::new(chart))])
        .description("Up to the alert in the summary. The last interval was still in progress.")
        .live()
}

fn evidence(context: &Context, finding: &Finding) -> Part {
    if finding.evidence.is_empty() {
        return Part::Text("The finding refers to no single event.".to_owned());
    }
    let rows = finding.evidence.iter().map(|event| {
        let record = Cell::text(&event.record).link(record_href(context, &event.record));
        [record, Cell::time(event.event_time), Cell::text(&event.description)]
    });
    Part::table("Evidence", ["Audit record", "Time", "Event"], rows)
}

fn resolve_section(context: &Context, finding: &Finding, failure: Option<&Failure>) -> Section {
    let (title, submit) = if finding.state == "open" {
        ("Resolve", "Resolve finding")
    } else {
        ("Correct the verdict", "Change verdict")
    };
    let (verdict, comment) = if context.is_post {
        (context.param("verdict"), context.param("comment"))
    } else {
        (finding.verdict.as_str(), finding.comment.as_str())
    };
    let verdicts = [("", "Select a verdict"), ("malicious", "Malicious"), ("benign", "Benign"), ("drill", "Drill")];
    let verdict = Field::select("verdict", "Verdict", verdict, &verdicts).required();
    let hint = if is_about_compliance(finding) {
        "Select Benign unless the control was broken on purpose. The security metrics ignore this finding."
    } else {
        "Benign also undoes the response, and counts as a false positive."
    };
    let form = context
        .change_form(submit, &format!("chancery security finding resolve {}", context.param("id")), failure)
        .field(verdict.hint(hint).flag("--verdict"))
        .field(Field::text("comment", "Comment", comment).flag("--comment"));
    let mut parts = failure.map(Failure::parts).unwrap_or_default();
    parts.push(Part::Form(form));
    Section::new(title, parts)
}
