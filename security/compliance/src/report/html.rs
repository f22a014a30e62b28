//! Writes `report.html`, a printable page for an auditor. It has no scripts and loads nothing.

use std::io::{self, Write};

use askama::Template;

use super::{DISCLAIMER, Report, VERSION};
use crate::{CheckResult, Control, Exception, Framework, Status};

pub(super) fn write(report: &Report, out: &mut dyn Write) -> io::Result<()> {
    let checks: Vec<CheckView<'_>> = report.results().map(|result| CheckView::new(result, report)).collect();
    let is_in_scope = |exception: &&Exception| checks.iter().any(|check| check.result.check.id == exception.check);
    let exceptions = report.assessment.exceptions.iter().filter(is_in_scope).collect();
    let page = Page {
        report,
        time: report.assessment.time.to_rfc3339(),
        version: VERSION,
        disclaimer: DISCLAIMER,
        totals: Totals::count(checks.iter().map(|check| check.label)),
        frameworks: report.frameworks.iter().map(|framework| FrameworkView::new(framework, report)).collect(),
        checks,
        exceptions,
    };
    page.write_into(out)
}

#[derive(Template)]
#[template(path = "report.html")]
struct Page<'a> {
    report: &'a Report,
    time: String,
    version: &'static str,
    disclaimer: &'static str,
    /// Counts the checks.
    totals: Totals,
    frameworks: Vec<FrameworkView<'a>>,
    checks: Vec<CheckView<'a>>,
    exceptions: Vec<&'a Exception>,
}

struct FrameworkView<'a> {
    framework: &'a Framework,
    /// Counts the clauses.
    totals: Totals,
    clauses: Vec<ClauseView<'a>>,
}

struct ClauseView<'a> {
    control: &'a Control,
    label: Label,
    checks: Vec<(Label, &'a CheckResult)>,
}

struct CheckView<'a> {
    result: &'a CheckResult,
    label: Label,
    /// The description, split at its backticks, so that every second part is code.
    rule: Vec<&'static str>,
    /// The clauses that cite the check, with one line for each framework.
    clauses: Vec<String>,
    /// The number of violations that the result does not list.
    unlisted: u64,
    /// The command or settings that fix the check, if it fails.
    fix: Option<&'static str>,
}

/// A result as the page shows it. The text carries the meaning, so that the page also works without color.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Label {
    class: &'static str,
    text: &'static str,
}

struct Totals {
    passed: usize,
    failed: usize,
    excepted: usize,
    not_assessed: usize,
}

impl<'a> FrameworkView<'a> {
    fn new(framework: &'a Framework, report: &'a Report) -> Self {
        let clauses: Vec<_> = framework.controls.iter().map(|control| ClauseView::new(control, report)).collect();
        Self { framework, totals: Totals::count(clauses.iter().map(|clause| clause.label)), clauses }
    }
}

impl<'a> ClauseView<'a> {
    fn new(control: &'a Control, report: &'a Report) -> Self {
        let results = control.checks.iter().filter_map(|id| report.assessment.result(id));
        let checks: Vec<_> = results.map(|result| (Label::new(result.status, result.excepted), result)).collect();
        let excepted = !checks.iter().any(|(_, result)| result.is_unexcepted_failure());
        Self { control, label: Label::new(report.assessment.control_status(control), excepted), checks }
    }
}

impl<'a> CheckView<'a> {
    fn new(result: &'a CheckResult, report: &Report) -> Self {
        let mut clauses = Vec::new();
        for framework in report.frameworks.iter().filter(|framework| framework.covers(result.check.id)) {
            let ids: Vec<&str> = framework.controls_for(result.check.id).map(|control| control.id.as_str()).collect();
            clauses.push(format!("{}: {}", framework.title, ids.join(", ")));
        }
        Self {
            result,
            label: Label::new(result.status, result.excepted),
            rule: result.check.description.split('`').collect(),
            clauses,
            unlisted: result.violation_count.saturating_sub(result.violations.len() as u64),
            fix: (result.status == Status::Fail).then_some(result.check.remediation),
        }
    }
}

impl Label {
    const PASS: Self = Self { class: "pass", text: "Pass" };
    const FAIL: Self = Self { class: "fail", text: "Fail" };
    const EXCEPTED: Self = Self { class: "excepted", text: "Fail, excepted" };
    const NOT_ASSESSED: Self = Self { class: "not-assessed", text: "Not assessed" };

    const fn new(status: Status, excepted: bool) -> Self {
        match status {
            Status::Pass => Self::PASS,
            Status::Fail if excepted => Self::EXCEPTED,
            Status::Fail => Self::FAIL,
            Status::NotAssessed => Self::NOT_ASSESSED,
        }
    }
}

impl Totals {
    fn count(labels: impl Iterator<Item = Label>) -> Self {
        let labels: Vec<Label> = labels.collect();
        let count = |wanted: Label| labels.iter().filter(|label| **label == wanted).count();
        Self {
            passed: count(Label::PASS),
            failed: count(Label::FAIL),
            excepted: count(Label::EXCEPTED),
            not_assessed: count(Label::NOT_ASSESSED),
        }
    }
}
