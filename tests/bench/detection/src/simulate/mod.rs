//! `simulate`: streams the audit records of a simulated company with labeled attacks through one detector.
//!
//! It is a regression test. One generator produces both the routine and the attacks, so its counts predict nothing.
//! The simulation never depends on the detector: responses are counted, but do not stop an attack.

mod attacks;
mod company;
mod fleet;
mod kinds;
mod logs;
mod people;
mod score;

use detect::{Config, Event};

use self::attacks::Attacks;
use self::company::{Company, DAYS};
use self::kinds::Kind;
use self::score::{Incident, Score};
use crate::leader::Leader;
use crate::records::{DAY, MINUTE, MONDAY, SECOND, TRUST_DOMAIN};

#[derive(clap::Args)]
pub(crate) struct SimulateArgs {
    /// The number of 14-day runs. Each has its own seed, and four attacks of each kind.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=1_000))]
    runs: u64,
    /// Describe each false finding and each missed attack.
    #[arg(long)]
    verbose: bool,
    /// Stop each run early, to check that the benchmark works. The results are then meaningless.
    #[arg(long, hide = true, default_value_t = DAYS * DAY / MINUTE)]
    minutes: u64,
}

pub(crate) fn run(args: &SimulateArgs) -> Result<(), String> {
    let mut detections = Vec::new();
    let mut false_findings = Vec::new();
    for run in 0..args.runs {
        let mut leader = leader()?;
        let incidents = generate(run, args.minutes * MINUTE, |arrival, record| leader.receive(arrival, record))?;
        let score = Score::new(incidents, &leader.alerts);
        println!("Run {run}: {} events, {} findings about attacks", leader.events, score.true_findings.len());
        detections.extend(score.detections);
        false_findings.extend(score.false_findings);
    }
    let mut regressions = Vec::new();
    for kind in Kind::ALL {
        let attacks = || detections.iter().filter(|detection| detection.incident.kind == kind);
        let missed: Vec<_> = attacks().filter(|detection| detection.first_alert.is_none()).collect();
        println!("{:<20}{} of {} missed", kind.name(), missed.len(), attacks().count());
        for detection in missed.iter().filter(|_| args.verbose) {
            println!("  {} at speed {}", detection.incident.subject, detection.incident.speed);
        }
        regressions.extend((missed.len() * 2 > attacks().count()).then(|| kind.name()));
    }
    println!("{} findings about innocent callers", false_findings.len());
    for finding in false_findings.iter().filter(|_| args.verbose) {
        println!("  {}: {}", finding.rule, finding.summary);
    }
    // A new cluster enforces this rule.
    regressions.extend(false_findings.iter().any(|finding| finding.rule == "canary-key").then_some("canary-key"));
    if regressions.is_empty() { Ok(()) } else { Err(format!("these rules have regressed: {}", regressions.join(", "))) }
}

/// Passes each record of a run to `receive` with its arrival time, and returns the attacks.
fn generate(
    run: u64,
    length: u64,
    mut receive: impl FnMut(u64, Event) -> Result<(), String>,
) -> Result<Vec<Incident>, String> {
    // Runs start on different days of the week, so some learn their baselines on a weekend.
    let start = MONDAY + run * 3 % 7 * DAY;
    let mut company = Company::new(1 + run, start);
    let mut attacks = Attacks::new(run, start, &mut company.fleet);
    for now in (start..start + length).step_by(MINUTE as usize) {
        company.step(now);
        attacks.step(now, &mut company);
        for (arrival, record) in company.fleet.logs.deliver(now + MINUTE - SECOND, company.fleet.hosts) {
            receive(arrival, record)?;
        }
    }
    Ok(attacks.into_incidents())
}

fn leader() -> Result<Leader, String> {
    let list = "feed".parse().map_err(|error| format!("invalid name of an indicator list: {error}"))?;
    Ok(Leader::new(Config {
        canaries: attacks::CANARIES.map(|key| (key.to_owned(), types::Time::EPOCH)).into(),
        indicators: [(list, attacks::indicators())].into(),
        trust_domain: Some(TRUST_DOMAIN.to_owned()),
        ..Config::default()
    }))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn events(run: u64) -> Vec<(u64, Event)> {
        let mut events = Vec::new();
        let receive = |arrival, record| {
            events.push((arrival, Event::attributed(record)));
            Ok(())
        };
        generate(run, 45 * MINUTE, receive).unwrap();
        events
    }

    #[test]
    fn a_seed_determines_the_events() {
        assert!(events(0) == events(0));
        assert!(events(0) != events(7));
    }

    #[test]
    fn events_arrive_within_the_lag_and_use_issued_certificates() {
        let events = events(0);
        assert!(events.is_sorted_by_key(|(arrival, _)| *arrival));
        assert!(!events.is_sorted_by_key(|(_, event)| event.at));
        assert!(events.iter().all(|(arrival, event)| *arrival < event.at.0 + crate::leader::LAG_MAX));
        let certificates = |method: &str| -> BTreeSet<&str> {
            let events = events.iter().filter(|(_, event)| event.method() == method);
            events.map(|(_, event)| event.text("certificate").unwrap()).collect()
        };
        assert!(certificates("HttpRequest").len() > 10);
        assert!(certificates("HttpRequest").is_subset(&certificates("IssueX509Svid")));
    }

    #[test]
    fn a_quiet_run_alerts_only_on_a_canary_key() {
        let mut leader = leader().unwrap();
        generate(0, 10 * MINUTE, |arrival, record| leader.receive(arrival, record)).unwrap();
        let at = MONDAY + 10 * MINUTE;
        let record = crate::records::Caller::agent(0).call(at, types::Action::Decrypt, attacks::CANARIES[0]);
        leader.receive(at, record.0).unwrap();
        // The log's history has only former operators, so every service uses its keys for the first time.
        let alerts = leader.alerts.iter().filter(|alert| alert.rule != "first-use" || alert.has_response);
        assert_eq!(alerts.map(|alert| &alert.rule).collect::<Vec<_>>(), ["canary-key"]);
    }
}
