//! Prints the combined scores of several runs.

use std::collections::BTreeSet;

use types::Time;

use super::Run;
use super::company::DAYS;
use super::kinds::Kind;
use super::score::{Detection, wilson};
use crate::leader::{Effect, Raised};
use crate::records::{HOUR, MINUTE, SECOND};
use crate::verdict;

/// The rules that need no baseline.
const RULES: [&str; 6] = ["canary-key", "indicator-match", "probing", "ransomware", "lateral-movement", "tampering"];

pub(super) fn print(set: &str, runs: &[Run], is_verbose: bool) {
    let (days, events) = (runs.len() as u64 * DAYS, runs.iter().map(|run| run.events).sum::<u64>());
    println!(
        "Detection quality on SYNTHETIC data: {set} set, {} x {DAYS} days, {} events a day",
        runs.len(),
        events / days
    );
    println!("Brackets show Wilson 95% intervals.\n");
    let detections: Vec<&Detection> = runs.iter().flat_map(|run| &run.score.detections).collect();
    let below_target = print_attacks(&detections);
    let (false_count, total) = print_findings(runs);
    println!(
        "False findings: {:.2} a day, {:.2} per million events",
        false_count as f64 / days as f64,
        false_count as f64 * 1e6 / events as f64
    );
    print_errors(runs, is_verbose);

    println!(
        "\nTarget: recall of at least 90% for each kind: {} {}",
        verdict(below_target.is_empty()),
        below_target.join(" ")
    );
    println!("Target: at most 5% of findings false: {}", verdict(total > 0 && false_count * 20 <= total));
    let permitted = detections.iter().filter(|detection| detection.incident.kind.permits_response());
    let responses = permitted.clone().filter(|detection| detection.has_response).count();
    let (is_met, responses) =
        (verdict(responses * 10 >= permitted.clone().count() * 9), share(responses, permitted.count()));
    println!("Target: a response to at least 90% of the attacks where one is safe: {is_met} ({responses})");
    let false_findings = runs.iter().flat_map(|run| &run.score.false_findings);
    let contained = false_findings.filter(|finding| finding.effect == Effect::Contained).count();
    println!("Target: no innocent caller quarantined or isolated: {} ({contained})", verdict(contained == 0));
    for (name, is_learned, target) in [("rules", false, 5 * SECOND), ("statistics", true, 90 * SECOND)] {
        let fast = detections.iter().filter(|detection| !detection.incident.kind.is_slow());
        let alerts = fast.filter_map(|detection| detection.first_alert.as_ref());
        let delay =
            median(alerts.filter(|(_, rule)| RULES.contains(&rule.as_str()) != is_learned).map(|alert| alert.0));
        println!(
            "Target: median time to detect by {name} at most {}, without slow attacks: {} ({})",
            duration(Some(target)),
            verdict(delay.is_some_and(|delay| delay <= target)),
            duration(delay)
        );
    }
}

/// Prints a row for each kind, and returns the kinds whose recall is below the target.
fn print_attacks(detections: &[&Detection]) -> Vec<&'static str> {
    println!("{:<26}{:<34}{:<16}With a response", "Attack", "Detected", "Median time");
    let row = |name: &str, rows: &[&Detection]| {
        let delays: Vec<u64> = rows.iter().filter_map(|row| Some(row.first_alert.as_ref()?.0)).collect();
        let responses = share(rows.iter().filter(|row| row.has_response).count(), rows.len());
        let (detected, delay) = (share(delays.len(), rows.len()), duration(median(delays.iter().copied())));
        println!("{name:<26}{detected:<34}{delay:<16}{responses}");
        !rows.is_empty() && delays.len() * 10 >= rows.len() * 9
    };
    let mut below_target = Vec::new();
    for kind in Kind::ALL {
        let rows: Vec<_> = detections.iter().copied().filter(|detection| detection.incident.kind == kind).collect();
        if !row(&format!("{}{}", kind.name(), if kind.is_slow() { " (slow)" } else { "" }), &rows) {
            below_target.push(kind.name());
        }
    }
    row("all", detections);
    below_target
}

/// Prints a row for each rule, and returns the numbers of false findings and of all findings.
fn print_findings(runs: &[Run]) -> (usize, usize) {
    let true_findings: Vec<&Raised> = runs.iter().flat_map(|run| &run.score.true_findings).collect();
    let false_findings: Vec<&Raised> = runs.iter().flat_map(|run| &run.score.false_findings).collect();
    let rules: BTreeSet<&str> = true_findings.iter().chain(&false_findings).map(|finding| &*finding.rule).collect();
    println!("\n{:<26}{:<34}False, with a response", "Rule", "False findings");
    for rule in rules.into_iter().map(Some).chain([None]) {
        let matches = |finding: &&&Raised| rule.is_none_or(|rule| finding.rule == rule);
        let false_count = false_findings.iter().filter(matches).count();
        let responses = false_findings.iter().filter(matches).filter(|finding| finding.effect > Effect::None).count();
        let false_share = share(false_count, false_count + true_findings.iter().filter(matches).count());
        println!("{:<26}{false_share:<34}{responses}", rule.unwrap_or("all"));
    }
    (false_findings.len(), false_findings.len() + true_findings.len())
}

fn print_errors(runs: &[Run], is_verbose: bool) {
    println!();
    for Run { seed, score, .. } in runs {
        for Detection { incident, .. } in score.detections.iter().filter(|detection| detection.first_alert.is_none()) {
            print!("Missed: seed {seed}, {} at speed {}", incident.kind.name(), incident.speed);
            if is_verbose {
                print!(", {}, from {} to {}", incident.subject, Time(incident.start), Time(incident.end));
            }
            println!();
        }
        for Raised { at, rule, subject, summary, effect, .. } in score.false_findings.iter().filter(|_| is_verbose) {
            println!("False: seed {seed}, {rule} ({effect:?}), {subject}, {}: {summary}", Time(*at));
        }
    }
}

fn share(count: usize, total: usize) -> String {
    wilson(count, total).map_or("no data".to_owned(), |(low, high)| {
        format!("{count}/{total} {:.1}% [{:.1}, {:.1}]", count as f64 * 100.0 / total as f64, low * 100.0, high * 100.0)
    })
}

fn median(values: impl Iterator<Item = u64>) -> Option<u64> {
    let mut values: Vec<u64> = values.collect();
    values.sort_unstable();
    Some(values.get(values.len().checked_sub(1)? / 2)?.midpoint(*values.get(values.len() / 2)?))
}

fn duration(millis: Option<u64>) -> String {
    match millis {
        None => "no data".to_owned(),
        Some(millis) if millis < 5 * MINUTE => format!("{:.1} s", millis as f64 / SECOND as f64),
        Some(millis) if millis < 2 * HOUR => format!("{:.1} min", millis as f64 / MINUTE as f64),
        Some(millis) => format!("{:.1} h", millis as f64 / HOUR as f64),
    }
}
