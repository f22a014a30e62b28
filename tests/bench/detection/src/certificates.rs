//! The second part of `capacity`: whether `rogue-certificate` is exact for a large fleet, and at what cost.

use std::collections::BTreeSet;
use std::time::Instant;

use detect::{Config, Detector};
use types::detection::Alert;
use types::{Action, Time};

use crate::random::mix;
use crate::records::{Caller, Flow, HOUR, MINUTE, MONDAY, Record, TRUST_DOMAIN, Workload, hash, host_address};
use crate::{MIB, memory_mib, verdict};

/// Agents renew an SVID of one hour after half of it.
const RENEWAL_INTERVAL: u64 = HOUR / 2;
/// The last round ends just before the detector removes the oldest hour of issuances, so that it has the most.
const ROUNDS: u64 = 10;
const WORKLOADS_PER_HOST: u64 = 20;
const FORGERIES: u64 = 3_000;
/// The records between two calls of [`Detector::advance`].
const BATCH_RECORDS: u64 = 1_000;

/// Fails if a genuine SVID is reported, or a forged one is not.
pub(crate) fn run(workloads: u64) -> Result<(), String> {
    let config = Config { trust_domain: Some(TRUST_DOMAIN.to_owned()), ..Config::default() };
    let mut detector = Detector::default();
    let mut alerts = Vec::new();
    detector.configure(config.clone());
    let timer = Instant::now();
    for index in 0..ROUNDS * workloads {
        let at = MONDAY + index * RENEWAL_INTERVAL / workloads;
        let number = index % workloads;
        observe(&mut detector, agent(number).issue(at, &workload(number), mix(index), at + HOUR), index, &mut alerts);
    }
    let rate = (ROUNDS * workloads) as f64 / timer.elapsed().as_secs_f64();
    let resident = memory_mib("VmRSS:")?;

    // A new leader continues from the checkpoint.
    let timer = Instant::now();
    let checkpoint = detector.save().map_err(|error| error.to_string())?;
    let save_ms = timer.elapsed().as_millis();
    let size = checkpoint.len() as f64 / MIB;
    drop(detector);
    let timer = Instant::now();
    let mut detector = Detector::load(&checkpoint).map_err(|error| error.to_string())?;
    let load_ms = timer.elapsed().as_millis();
    drop(checkpoint);
    detector.configure(config);

    // Every SVID that has not expired calls the API and a service.
    let now = MONDAY + ROUNDS * RENEWAL_INTERVAL - 1;
    for index in (ROUNDS - 2) * workloads..ROUNDS * workloads {
        let number = index % workloads;
        let certificate = mix(index);
        observe(&mut detector, call(now, number, certificate, certificate), index, &mut alerts);
        observe(&mut detector, traffic(now, number, certificate), index, &mut alerts);
    }
    detector.advance(Time(now + MINUTE), &mut alerts);
    let false_findings = reported(&mut alerts);

    let forgeries = FORGERIES.min(workloads);
    for index in 0..forgeries {
        let number = index * workloads / forgeries;
        let forged = mix(u64::MAX - index);
        let record = match index % 3 {
            0 => call(now, number, forged, forged),
            1 => call(now, number, mix((ROUNDS - 1) * workloads + number), forged),
            _ => traffic(now, number, forged),
        };
        observe(&mut detector, record, index, &mut alerts);
    }
    detector.advance(Time(now + MINUTE), &mut alerts);
    let found = reported(&mut alerts);
    let peak = memory_mib("VmHWM:")?;

    println!("\nRogue certificates with {workloads} workloads in one namespace (synthetic data, one thread)\n");
    println!("Issuances:   {rate:.0} a second, generated and evaluated");
    println!("Memory:      {resident:.0} MiB, and at most {peak:.0} MiB with the checkpoint");
    println!("Checkpoint:  {size:.1} MiB before compression, saved in {save_ms} ms, loaded in {load_ms} ms");
    println!("Findings:    {found} of {forgeries} forgeries, and {false_findings} of {workloads} genuine workloads");
    detector.capacity_warnings().iter().for_each(|warning| println!("Warning:     {warning}"));
    let is_exact = found == forgeries && false_findings == 0;
    println!("\nTarget: every forgery and no genuine SVID is reported: {}", verdict(is_exact));
    if is_exact { Ok(()) } else { Err("the check for rogue certificates is not exact at this size".to_owned()) }
}

fn observe(detector: &mut Detector, record: Record, index: u64, alerts: &mut Vec<Alert>) {
    let event = record.0.attributed();
    detector.observe(&event, alerts);
    if index.is_multiple_of(BATCH_RECORDS) {
        detector.advance(event.at, alerts);
    }
}

/// Takes the alerts, and returns the number of identities that `rogue-certificate` reported.
fn reported(alerts: &mut Vec<Alert>) -> u64 {
    let rogue = alerts.drain(..).filter(|alert| alert.rule.as_str() == "rogue-certificate");
    rogue.map(|alert| alert.subject).collect::<BTreeSet<_>>().len() as u64
}

/// Returns the first call on a connection, with the serial number of one certificate and the hash of another.
fn call(at: u64, number: u64, serial: u64, certificate: u64) -> Record {
    let caller = workload(number).caller(host_address(host(number), 1), serial);
    caller.use_key(at, Action::Encrypt, "namespaces/pay/keys/cards", 0).with("caller_certificate", hash(certificate))
}

fn traffic(at: u64, number: u64, certificate: u64) -> Record {
    let peer = workload(number).id;
    let destination = workload(0);
    let address = host_address(host(number), 1);
    agent(number).report(at, &Flow { certificate, address, path: 0, is_denied: false, peer, destination }, 1)
}

fn workload(number: u64) -> Workload {
    Workload::new("pay", &format!("service-{number}"))
}

fn agent(number: u64) -> Caller {
    Caller::agent(host(number))
}

const fn host(number: u64) -> usize {
    (number / WORKLOADS_PER_HOST) as usize
}
