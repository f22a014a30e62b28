//! The page with the seven security metrics and the detector's health (docs/operate/detection.md).

use axum::response::Response;
use proto::security::v1::{GetSecurityStatusRequest, IncidentMetrics, Latency, Proportion, SecurityStatus};

use super::context::Context;
use super::layout::Page;
use super::navigation::METRICS;
use super::responses;
use super::view::{Cell, Metric, Part, Section, Tone, capitalize, duration, grouped};

/// The number of uncovered services that are listed.
const UNCOVERED_SHOWN: usize = 10;

pub(crate) async fn show(context: Context) -> Response {
    let status = context.call(GetSecurityStatusRequest::default()).await;
    let (summary, details) = match status {
        Ok(status) => (summary(&status), details(&status)),
        Err(failure) => (failure.parts(), vec![Part::Text("The metrics cannot be loaded.".to_owned())]),
    };
    let description = "Real incidents in the last 30 days, without drills. Automated responses and false positives \
                       count only resolved findings.";
    Page::main(METRICS, "How quickly and how accurately attacks are detected and contained.")
        .section(Section::new("Detection and response", summary).live())
        .section(Section::new("Metrics", details).description(description).live())
        .render(&context)
}

fn summary(status: &SecurityStatus) -> Vec<Part> {
    let detector = status.detector.clone().unwrap_or_default();
    let learning = format!("{} still learning", grouped(detector.learning_count));
    let mut parts = vec![Part::facts([
        ("Enforced rules", responses::enforced_rules(&status.enforced_rules)),
        ("Open findings", Cell::number(status.open_finding_count)),
        ("Contained identities", Cell::number(status.contained_count)),
        ("Baselines", Cell::number(detector.baseline_count).note(learning)),
        ("Records to evaluate", Cell::number(detector.lag_records)),
    ])];
    if detector.skipped_records > 0 {
        let text = format!("Pruned or lost before they were evaluated: {}.", grouped(detector.skipped_records));
        parts.push(Part::notice(Tone::Warning, "Some records were skipped", text));
    }
    let warnings = detector.warnings.iter();
    parts.extend(warnings.map(|warning| Part::notice(Tone::Warning, "Detector warning", capitalize(warning))));
    parts
}

fn details(status: &SecurityStatus) -> Vec<Part> {
    let incidents = status.incidents.as_ref();
    let coverage = status.coverage.as_ref().filter(|coverage| coverage.observed_count > 0);
    let covered = coverage.map(|coverage| {
        let covered = coverage.covered_count;
        let observed = coverage.observed_count;
        (percent(covered, observed), format!("{} of {} services", grouped(covered), grouped(observed)))
    });
    let count = |count: Option<u64>, period: &str| count.map(|count| (grouped(count), period.to_owned()));
    let metric = |label, reading, target| Metric { label, reading, target };
    let mut parts = vec![Part::Metrics(vec![
        metric("Time to detect", incidents.and_then(time_to_detect), "Target: 5s by rules, 90s by statistics"),
        metric(
            "Time to respond",
            incidents.and_then(|incidents| latency(incidents.time_to_respond.as_ref())),
            "Target: at most 2s",
        ),
        metric(
            "Automated responses",
            incidents.and_then(|incidents| proportion(incidents.automated_responses.as_ref())),
            "Target: at least 90%",
        ),
        metric("False positives", proportion(status.false_positives.as_ref()), "Target: at most 5%"),
        metric("Events monitored", count(status.events_monitored, "in the last 24 hours"), "Audit and traffic events"),
        metric("Coverage", covered, "Valid SVID and current policies"),
        metric(
            "Access violations",
            count(status.access_violations, "in the last 30 days"),
            "Denials per identity, policy and hour",
        ),
    ])];
    parts.extend(status.drills.as_ref().and_then(drills));
    if let Some(coverage) = coverage.filter(|coverage| !coverage.uncovered.is_empty()) {
        let rows = coverage.uncovered.iter().take(UNCOVERED_SHOWN);
        let rows = rows.map(|service| [Cell::name(&service.service), Cell::text(capitalize(&service.reason))]);
        parts.push(Part::table("Uncovered services", ["Uncovered service", "Reason"], rows));
        if coverage.uncovered.len() > UNCOVERED_SHOWN {
            parts.push(Part::Text("More services are uncovered. To list them:".to_owned()));
            parts.push(Part::Command("chancery security status".to_owned()));
        }
    }
    parts
}

/// Returns the table of the drills' metrics, or `None` if there was no drill.
fn drills(drills: &IncidentMetrics) -> Option<Part> {
    let readings = [
        time_to_detect(drills),
        latency(drills.time_to_respond.as_ref()),
        proportion(drills.automated_responses.as_ref()),
    ];
    if drills.missed_count == 0 && readings.iter().all(Option::is_none) {
        return None;
    }
    let [detect, respond, automated] =
        readings.map(|reading| reading.map_or(Cell::text("No data"), |(value, note)| Cell::text(value).note(note)));
    let row = [Cell::badge(Tone::Info, "drills"), detect, respond, automated, Cell::number(drills.missed_count)];
    Some(Part::table("Drills", ["Kind", "Time to detect", "Time to respond", "Automated", "Missed"], [row]))
}

/// Adds the median of each kind of detection, because their targets differ.
fn time_to_detect(metrics: &IncidentMetrics) -> Option<(String, String)> {
    let (median, mut detail) = latency(metrics.time_to_detect.as_ref())?;
    let kinds = [
        ("by rules", &metrics.time_to_detect_by_rules),
        ("by statistics", &metrics.time_to_detect_by_statistics),
        ("for slow attacks", &metrics.time_to_detect_slow_attacks),
    ];
    for (kind, samples) in kinds {
        detail.extend(latency(samples.as_ref()).map(|(median, _)| format!(" Median {kind}: {median}.")));
    }
    Some((median, detail))
}

fn latency(latency: Option<&Latency>) -> Option<(String, String)> {
    let latency = latency.filter(|latency| latency.count > 0)?;
    let noun = if latency.count == 1 { "finding" } else { "findings" };
    let detail = format!("Median of {} {noun}. Longest: {}.", grouped(latency.count), duration(latency.max));
    Some((duration(latency.median), detail))
}

fn proportion(share: Option<&Proportion>) -> Option<(String, String)> {
    let share = share.filter(|share| share.total > 0)?;
    let interval = format!("{:.0}–{:.0}%", (share.lower_bound * 100.0).floor(), (share.upper_bound * 100.0).ceil());
    let detail = format!("{} of {}, 95% interval {interval}", grouped(share.count), grouped(share.total));
    Some((percent(share.count, share.total), detail))
}

/// Formats a share, rounded down to a tenth of a percent so that only a complete share shows as 100%.
fn percent(count: u64, total: u64) -> String {
    let tenths = count.saturating_mul(1_000) / total.max(1);
    if tenths.is_multiple_of(10) { format!("{}%", tenths / 10) } else { format!("{}.{}%", tenths / 10, tenths % 10) }
}
