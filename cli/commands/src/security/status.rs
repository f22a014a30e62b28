//! `chancery security status` and `security graph`: show the seven security metrics and the service graph.

use chancery_client::proto::security::v1 as wire;
use clap::Args;
use cli_common::output::fields::{format_fields, or_dash, table_duration, table_time};
use cli_common::output::{Columns, Table, counted, note, printable};
use cli_common::{Context, Failure};

/// Shown in place of a metric that cannot be computed yet.
const NO_DATA: &str = "no data";

/// Arguments of `security graph`.
#[derive(Args, Debug)]
pub(crate) struct GraphArgs {
    /// Maximum number of edges to show
    #[arg(long, value_name = "N", default_value_t = 200, value_parser = clap::value_parser!(i32).range(1..=1_000))]
    limit: i32,
}

/// Runs `security status`.
pub(super) async fn run(context: &Context) -> Result<(), Failure> {
    let status = context.client().await?.security().status(wire::GetSecurityStatusRequest::default()).await?;
    context.print_message(&status, status_text)
}

/// Runs `security graph`.
pub(super) async fn graph(GraphArgs { limit }: GraphArgs, context: &Context) -> Result<(), Failure> {
    let parent = context.explicit_parent();
    let request = wire::GetServiceGraphRequest { parent, max_edges: limit, ..Default::default() };
    let graph = context.client().await?.security().service_graph(request).await?;
    let shown = graph.edges.len() as u64;
    if graph.total_edge_count > shown {
        note(&format!("showing {shown} of {} edges: use --limit or --namespace", graph.total_edge_count));
    }
    context.print_messages(graph.edges, EDGE_COLUMNS)
}

const EDGE_COLUMNS: Columns<wire::ServiceEdge> = &[
    ("CALLER", |edge| format!("{}{}", edge.caller, if edge.caller_contained { " (contained)" } else { "" })),
    ("TARGET", |edge| edge.target.clone()),
    ("KIND", |edge| edge.kind.clone()),
    ("ALLOWED", |edge| edge.allowed_count.to_string()),
    ("DENIED", |edge| edge.denied_count.to_string()),
    ("LAST SEEN", |edge| table_time(edge.last_seen_time.as_ref())),
];

fn status_text(status: &wire::SecurityStatus) -> String {
    let mut sections = vec![overview(status), metrics_table(status).text()];
    if let Some(drills) = &status.drills {
        let mut table = Table::new(["DRILLS (30 DAYS)", "VALUE", "TARGET"]);
        add_incident_rows(&mut table, drills);
        add_row(&mut table, "Missed drills", Some(drills.missed_count.to_string()), "0");
        sections.push(table.text());
    }
    if let Some(coverage) = status.coverage.as_ref().filter(|coverage| !coverage.uncovered.is_empty()) {
        let mut table = Table::new(["NOT COVERED", "REASON"]);
        coverage.uncovered.iter().for_each(|item| table.row([item.service.clone(), item.reason.clone()]));
        let uncovered = coverage.observed_count.saturating_sub(coverage.covered_count);
        let unlisted = uncovered.saturating_sub(coverage.uncovered.len() as u64);
        if unlisted > 0 {
            table.row([format!("and {unlisted} more"), String::new()]);
        }
        sections.push(table.text());
    }
    let warnings = status.detector.iter().flat_map(|detector| &detector.warnings);
    sections.push(warnings.map(|warning| format!("warning: {}\n", printable(warning))).collect::<Vec<_>>().concat());
    sections.join("\n\n").trim_end().to_owned()
}

fn overview(status: &wire::SecurityStatus) -> String {
    let detector = status.detector.clone().unwrap_or_default();
    let mut progress = format!("{} waiting", counted(detector.lag_records, "audit record"));
    if detector.skipped_records > 0 {
        progress = format!("{progress}, {} skipped", detector.skipped_records);
    }
    format_fields(&[
        ("Enforced rules", or_dash(&super::short_names(&status.enforced_rules))),
        ("Open findings", status.open_finding_count.to_string()),
        ("Contained identities", status.contained_count.to_string()),
        ("Baselines", format!("{}, of which {} still learning", detector.baseline_count, detector.learning_count)),
        ("Detector", progress),
    ])
}

fn metrics_table(status: &wire::SecurityStatus) -> Table {
    let mut table = Table::new(["METRIC (30 DAYS)", "VALUE", "TARGET"]);
    add_incident_rows(&mut table, &status.incidents.unwrap_or_default());
    let false_positives = status.false_positives.map(|share| {
        let lower = 100.0 * share.lower_bound;
        let upper = 100.0 * share.upper_bound;
        format!("{}, 95% interval {lower:.1}% to {upper:.1}%", percentage(share.count, share.total, "triaged finding"))
    });
    add_row(&mut table, "False positives", false_positives, "at most 5%");
    add_row(&mut table, "Access violations", status.access_violations.map(|count| count.to_string()), "-");
    add_row(&mut table, "Events monitored (24 hours)", status.events_monitored.map(|count| count.to_string()), "-");
    let coverage = status.coverage.as_ref().map(|all| percentage(all.covered_count, all.observed_count, "service"));
    add_row(&mut table, "Coverage (24 hours)", coverage, "at least 90%");
    table
}

fn add_incident_rows(table: &mut Table, metrics: &wire::IncidentMetrics) {
    let latency = |latency: wire::Latency| {
        let median = table_duration(latency.median.as_ref());
        let max = table_duration(latency.max.as_ref());
        format!("median {median}, longest {max} ({})", counted(latency.count, "finding"))
    };
    add_row(table, "Time to detect, by rules", metrics.time_to_detect_by_rules.map(latency), "median at most 5s");
    let by_statistics = metrics.time_to_detect_by_statistics.map(latency);
    add_row(table, "Time to detect, by statistics", by_statistics, "median at most 90s");
    if let Some(slow) = metrics.time_to_detect_slow_attacks {
        add_row(table, "Time to detect, slow attacks", Some(latency(slow)), "-");
    }
    add_row(table, "Time to respond", metrics.time_to_respond.map(latency), "at most 2s");
    let automated = metrics.automated_responses.map(|share| percentage(share.count, share.total, "incident"));
    add_row(table, "Automated responses", automated, "at least 90%");
}

fn add_row(table: &mut Table, metric: &str, value: Option<String>, target: &str) {
    table.row([metric.to_owned(), value.unwrap_or_else(|| NO_DATA.to_owned()), target.to_owned()]);
}

/// Formats a share, such as `75.0% (3 of 4 services)`.
fn percentage(count: u64, total: u64, noun: &str) -> String {
    format!("{:.1}% ({count} of {})", 100.0 * count as f64 / total.max(1) as f64, counted(total, noun))
}

#[cfg(test)]
mod tests {
    use cli_common::output::api_json::ApiJson as _;

    use super::*;

    #[test]
    fn missing_metrics_differ_from_zero() {
        let uncovered = vec![wire::UncoveredService { service: "192.0.2.7".to_owned(), reason: "no SVID".to_owned() }];
        let status = wire::SecurityStatus {
            access_violations: Some(0),
            coverage: Some(wire::Coverage { covered_count: 1, observed_count: 4, uncovered }),
            detector: Some(wire::DetectorStatus { warnings: vec!["stalled".to_owned()], ..Default::default() }),
            ..Default::default()
        };
        let text = status_text(&status).split_whitespace().collect::<Vec<_>>().join(" ");
        for expected in [
            "Time to respond no data at most 2s",
            "Access violations 0 -",
            "Coverage (24 hours) 25.0% (1 of 4 services) at least 90%",
            "192.0.2.7 no SVID and 2 more warning: stalled",
        ] {
            assert!(text.contains(expected), "`{expected}` is missing from: {text}");
        }
        assert!(!text.contains("DRILLS"), "{text}");
        let json = status.to_json().expect("JSON");
        assert_eq!((json["access_violations"].as_u64(), json.get("events_monitored")), (Some(0), None));
    }
}
