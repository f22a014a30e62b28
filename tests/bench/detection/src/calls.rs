//! `calls`: evaluates the records of single calls, so that callgrind can count the instructions for each.

use detect::{Config, Detector, Event};
use types::detection::Alert;
use types::{Action, Time};

use crate::records::{Caller, HOUR, MINUTE, MONDAY, TRUST_DOMAIN, Workload, host_address};

const WORKLOADS: u64 = 100;
/// The calls in a round, which lasts a minute. The Makefile divides the instructions by this number.
const CALLS: u64 = 5_000;
/// The rounds before the measured one. They last longer than the learning period of every rule.
const WARM_UP_ROUNDS: u64 = 6;
const ROUND_INTERVAL: u64 = 12 * HOUR;
/// The records that the leader reads at once.
const BATCH_RECORDS: usize = 100;

/// The arguments of `bench-detection calls`.
#[derive(clap::Args)]
pub(crate) struct CallsArgs {
    /// The calls to evaluate.
    case: Case,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Case {
    /// All workloads encrypt at their usual rate.
    Encrypt,
    /// All workloads decrypt distinct records at their usual rate.
    Decrypt,
    /// One workload makes all the decryptions of the measured round, which is reported as a theft.
    Theft,
}

/// Fails if a routine raises an alert, or the theft raises none, because the count would then be of something else.
pub(crate) fn run(&CallsArgs { case }: &CallsArgs) -> Result<(), String> {
    let canaries = [("namespaces/pay/keys/canary".to_owned(), Time::EPOCH)].into();
    let mut detector = Detector::default();
    detector.configure(Config { trust_domain: Some(TRUST_DOMAIN.to_owned()), canaries, ..Config::default() });
    let mut alerts = Vec::new();
    for round in 0..WARM_UP_ROUNDS {
        issue_svids(&mut detector, round, &mut alerts);
        evaluate(&mut detector, &leaves(case, round, WORKLOADS), &mut alerts)?;
    }
    issue_svids(&mut detector, WARM_UP_ROUNDS, &mut alerts);
    let callers = if case == Case::Theft { 1 } else { WORKLOADS };
    measured(&mut detector, &leaves(case, WARM_UP_ROUNDS, callers), &mut alerts)?;
    if alerts.is_empty() == (case == Case::Theft) {
        return Err(format!("the calls raised {} alerts, which is not what this case measures", alerts.len()));
    }
    Ok(())
}

/// The Makefile tells callgrind to count only inside this function.
#[inline(never)]
fn measured(detector: &mut Detector, leaves: &[String], alerts: &mut Vec<Alert>) -> Result<(), String> {
    // Without this, the function could be merged with the one that it calls.
    std::hint::black_box(evaluate(detector, leaves, alerts))
}

/// Makes the calls into the detector that the leader makes for each record and each batch.
fn evaluate(detector: &mut Detector, leaves: &[String], alerts: &mut Vec<Alert>) -> Result<(), String> {
    for batch in leaves.chunks(BATCH_RECORDS) {
        let mut latest = Time::EPOCH;
        for leaf in batch {
            let event = Event::from_leaf(leaf.as_bytes()).ok_or("the detector cannot read a generated record")?;
            std::hint::black_box(event.is_caused_by_containment());
            detector.observe(&event, alerts);
            latest = event.at;
        }
        detector.advance(latest, alerts);
    }
    Ok(())
}

fn issue_svids(detector: &mut Detector, round: u64, alerts: &mut Vec<Alert>) {
    let at = MONDAY + round * ROUND_INTERVAL;
    for number in 0..WORKLOADS {
        let record = Caller::agent(0).issue(at, &workload(number), round * WORKLOADS + number, at + HOUR);
        detector.observe(&record.0.attributed(), alerts);
    }
}

/// Returns the records of one round, in which the first `callers` workloads take turns. Each has its own key.
fn leaves(case: Case, round: u64, callers: u64) -> Vec<String> {
    let leaf = |call: u64| {
        let number = call % callers;
        let index = round * CALLS + call;
        let workload = workload(number);
        let at = MONDAY + round * ROUND_INTERVAL + call * MINUTE / CALLS;
        let caller = workload.caller(host_address(0, 1), round * WORKLOADS + number);
        let key = workload.resource("keys");
        let record = match case {
            Case::Encrypt => caller.use_key(at, Action::Encrypt, &key, index),
            Case::Decrypt | Case::Theft => caller.decrypt(at, &key, vec![index]).with("indirect", 1),
        };
        record.with("policy_context", "credential=x509-svid").into_leaf(index)
    };
    (0..CALLS).map(leaf).collect()
}

fn workload(number: u64) -> Workload {
    Workload::new("pay", &format!("service-{number}"))
}
