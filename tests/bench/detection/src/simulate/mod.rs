//! `simulate`: streams the audit records of a simulated company with labeled attacks through one detector.
//!
//! The simulation never depends on the detector: responses are counted, but do not stop an attack.

mod attacks;
mod company;
mod fleet;
mod held_out;
mod kinds;
mod logs;
mod people;
mod report;
mod score;

use detect::{AuditFields, Config};

use self::attacks::Attacks;
use self::company::{Company, DAYS};
use self::kinds::ParameterSet;
use self::score::{Incident, Score};
use crate::leader::Leader;
use crate::records::{DAY, MINUTE, MONDAY, SECOND, TRUST_DOMAIN};

#[derive(clap::Args)]
pub(crate) struct SimulateArgs {
    /// The seeds and attack speeds.
    #[arg(long, value_enum, default_value = "tuning")]
    set: Set,
    /// The number of 14-day runs. Each has its own seed, and four attacks of each kind.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=1_000))]
    runs: u64,
    /// The number of seeds to skip.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u64).range(..=1_000))]
    skip: u64,
    /// Describe each false finding and each missed attack.
    #[arg(long)]
    verbose: bool,
    /// Stop each run early, to check that the benchmark works. The results are then meaningless.
    #[arg(long, hide = true, default_value_t = DAYS * DAY / MINUTE)]
    minutes: u64,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum Set {
    /// For working on the detectors.
    Tuning,
    /// For published results only.
    HeldOut,
}

/// The result of one seed.
struct Run {
    seed: u64,
    events: u64,
    score: Score,
}

pub(crate) fn run(args: &SimulateArgs) -> Result<(), String> {
    let set = match args.set {
        Set::Tuning => &kinds::TUNING,
        Set::HeldOut => &held_out::HELD_OUT,
    };
    let mut runs = Vec::new();
    for run in args.skip..args.skip + args.runs {
        let mut leader = leader()?;
        let incidents = generate(set, run, args.minutes * MINUTE, |arrival, record| leader.receive(arrival, record))?;
        runs.push(Run {
            seed: set.first_seed + run,
            events: leader.events,
            score: Score::new(incidents, &leader.alerts),
        });
        eprintln!("finished run {} of {}", runs.len(), args.runs);
    }
    report::print(set.name, &runs, args.verbose);
    Ok(())
}

/// Passes each record of a run to `receive` with its arrival time, and returns the attacks.
fn generate(
    set: &ParameterSet,
    run: u64,
    length: u64,
    mut receive: impl FnMut(u64, AuditFields) -> Result<(), String>,
) -> Result<Vec<Incident>, String> {
    // Runs start on different days of the week, so some learn their baselines on a weekend.
    let start = MONDAY + run * 3 % 7 * DAY;
    let mut company = Company::new(set.first_seed + run, start);
    let mut attacks = Attacks::new(set, run, start, &mut company.fleet);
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
        canaries: attacks::CANARIES.map(str::to_owned).into(),
        indicators: [(list, attacks::indicators())].into(),
        trust_domain: Some(TRUST_DOMAIN.to_owned()),
        ..Config::default()
    }))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use detect::Event;

    use super::*;

    fn events(run: u64) -> Vec<(u64, Event)> {
        let mut events = Vec::new();
        let receive = |arrival, record| {
            events.push((arrival, Event::from_audit(record)));
            Ok(())
        };
        generate(&kinds::TUNING, run, 45 * MINUTE, receive).unwrap();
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
        generate(&kinds::TUNING, 0, 10 * MINUTE, |arrival, record| leader.receive(arrival, record)).unwrap();
        let at = MONDAY + 10 * MINUTE;
        let record = crate::records::Caller::agent(0).call(at, types::Action::Decrypt, attacks::CANARIES[0]);
        leader.receive(at, record.0).unwrap();
        assert_eq!(leader.alerts.iter().map(|alert| &alert.rule).collect::<Vec<_>>(), ["canary-key"]);
    }
}
