//! The results of the compliance checks, and the page of one check. Each load runs all checks, so neither page
//! refreshes itself.

pub(super) mod exceptions;

use axum::response::Response;
use proto::compliance::v1::{CheckResult, GetComplianceStatusRequest};
use types::Action;

use super::context::{Context, url};
use super::layout::Page;
use super::navigation::COMPLIANCE;
use super::view::{Cell, Field, Form, Kind, Link, Metric, Part, Section, Tone, short_name};

pub(crate) async fn list(context: Context) -> Response {
    let framework = context.param("framework");
    let request = GetComplianceStatusRequest { framework: framework.to_owned(), checks: Vec::new() };
    let (status, exceptions) = futures::join!(context.call(request), exceptions::section(&context));
    let mut status = match status {
        Ok(status) => status,
        Err(failure) => return Page::failed(COMPLIANCE, COMPLIANCE.label, &failure).render(&context),
    };
    status.results.sort_by_key(Outcome::of);
    let mut choices = vec![("", "All checks")];
    choices.extend(status.frameworks.iter().map(|known| (known.id.as_str(), known.title.as_str())));
    let selector = Field::select("framework", "Framework", framework, &choices);
    let selected = status.frameworks.iter().find(|known| known.id == framework);
    let flag = selected.map(|known| format!(" --framework {}", known.id)).unwrap_or_default();
    let report = Part::Command(format!("chancery security compliance report{flag} --out report"));
    let disclaimer = Part::notice(Tone::Info, "Not a certification", status.disclaimer.as_str());
    Page::main(COMPLIANCE, "The cluster's technical controls, checked when this page was loaded.")
        .filters(Form::filters(COMPLIANCE.path, "Apply").field(selector))
        .section(Section::new("Summary", vec![totals(&status.results), disclaimer]))
        .section(Section::new("Checks", vec![table(&status.results, selected.is_some())]))
        .sections(exceptions)
        .section(Section::new("Write a signed report", vec![report]))
        .render(&context)
}

pub(crate) async fn show(context: Context) -> Response {
    let id = context.param("check");
    let request = GetComplianceStatusRequest { framework: String::new(), checks: vec![id.to_owned()] };
    let status = match context.call(request).await {
        Ok(status) => status,
        Err(failure) => return Page::failed(COMPLIANCE, id, &failure).render(&context),
    };
    let result = status.results.first().cloned().unwrap_or_default();
    let exceptions: Vec<String> = result.exceptions.iter().map(|name| short_name(name).to_owned()).collect();
    let facts = Part::facts([
        ("Result", Outcome::of(&result).badge()),
        ("Found", found(&result)),
        ("Exceptions", Cell::tags(&exceptions)),
        ("Checked", Cell::time(status.assess_time)),
    ]);
    let clauses = result.clauses.iter().map(|clause| {
        let framework = status.frameworks.iter().find(|known| known.id == clause.framework);
        let framework = framework.map_or(&clause.framework, |known| &known.title);
        [Cell::text(framework), Cell::name(&clause.id), Cell::text(&clause.title)]
    });
    let clauses = Part::table("Clauses", ["Framework", "Clause", "Requirement"], clauses);
    let is_failure = result.status == "fail";
    let fix = if result.fix.starts_with("chancery ") { Part::Command } else { Part::Text };
    let may_except = is_failure && context.access.allows(Action::CreateException, "");
    let except = Link::new("Create exception", url(exceptions::CREATE_PATH, &[("check_id", id)]));
    Page::detail(COMPLIANCE, &result.title, &format!("Check {id}"))
        .actions(may_except.then_some(except))
        .section(Section::new("Result", vec![facts]))
        .sections(is_failure.then(|| Section::new("Evidence", evidence(&result))))
        .sections(is_failure.then(|| Section::new("Fix", vec![fix(result.fix.clone())])))
        .section(Section::new("Where it is cited", vec![clauses]).description(&status.disclaimer))
        .render(&context)
}

/// Returns the page of a check, given its ID or `checks/{id}`.
pub(crate) fn href(check: &str) -> String {
    format!("{}/checks/{}", COMPLIANCE.path, short_name(check))
}

/// The result of a check, in the order of the table.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    Fail,
    Excepted,
    NotAssessed,
    Pass,
}

impl Outcome {
    fn of(result: &CheckResult) -> Self {
        match result.status.as_str() {
            "pass" => Self::Pass,
            "not-assessed" => Self::NotAssessed,
            _ if result.excepted => Self::Excepted,
            _ => Self::Fail,
        }
    }

    fn badge(self) -> Cell {
        match self {
            Self::Fail => Cell::badge(Tone::Bad, "fail"),
            Self::Excepted => Cell::badge(Tone::Warning, "fail (excepted)"),
            Self::NotAssessed => Cell::badge(Tone::Neutral, "not assessed"),
            Self::Pass => Cell::badge(Tone::Good, "pass"),
        }
    }
}

fn totals(results: &[CheckResult]) -> Part {
    let metric = |(label, outcome): (&'static str, Outcome)| {
        let count = results.iter().filter(|result| Outcome::of(result) == outcome).count();
        Metric { label, reading: Some((count.to_string(), format!("of {} checks", results.len()))), target: "" }
    };
    let outcomes = [
        ("Failed", Outcome::Fail),
        ("Excepted", Outcome::Excepted),
        ("Not assessed", Outcome::NotAssessed),
        ("Passed", Outcome::Pass),
    ];
    Part::Metrics(outcomes.into_iter().map(metric).collect())
}

/// Returns the table of results. It names the clauses of a selected framework, and otherwise the frameworks.
fn table(results: &[CheckResult], has_framework: bool) -> Part {
    let rows = results.iter().map(|result| {
        let cited = result.clauses.iter().map(|clause| if has_framework { &clause.id } else { &clause.framework });
        let mut cited: Vec<String> = cited.cloned().collect();
        cited.dedup();
        [
            Outcome::of(result).badge(),
            Cell::text(&result.title).link(href(&result.check)).note(&result.check),
            found(result),
            Cell::tags(&cited),
        ]
    });
    Part::table("Compliance checks", ["Result", "Check", "Found", "Cited by"], rows)
}

/// Shows the first failing resource above the summary, unless the summary already describes the failure.
fn found(result: &CheckResult) -> Cell {
    let first = result.evidence.iter().min_by_key(|item| item.excepted);
    let Some(item) = first.filter(|item| result.status == "fail" && !result.summary.contains(&item.detail)) else {
        return Cell { kind: Kind::Prose, ..Cell::text(&result.summary) };
    };
    let note = format!("{} Failing: {}.", result.summary, result.evidence_count);
    Cell { kind: Kind::Prose, note, ..Cell::text(format!("{}: {}", item.resource, item.detail)) }
}

fn evidence(result: &CheckResult) -> Vec<Part> {
    let rows = result.evidence.iter().map(|item| {
        let outcome = if item.excepted { Outcome::Excepted } else { Outcome::Fail };
        [Cell::name(&item.resource), Cell::text(&item.detail), outcome.badge()]
    });
    let mut parts = vec![Part::table("Failing resources", ["Resource", "Problem", "Result"], rows)];
    let omitted = result.evidence_count.saturating_sub(result.evidence.len() as u64);
    parts.extend((omitted > 0).then(|| Part::Text(format!("And {omitted} more."))));
    parts
}
