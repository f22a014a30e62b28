//! `capacity`: the throughput, memory and checkpoint size of one detector with many identities.

use std::time::{Duration, Instant};

use detect::{Config, Detector, Event};
use types::{Action, Time};

use crate::random::{Random, mix};
use crate::records::{Caller, Flow, HOUR, MONDAY, Record, SECOND, TRUST_DOMAIN, Workload, host_address};
use crate::{MIB, certificates, memory_mib, verdict};

const EVENTS_PER_SECOND_TARGET: u64 = 10_000;
const MEMORY_MIB_TARGET: f64 = 256.0;
/// The number of services that each identity calls.
const EDGES: usize = 3;
const IDENTITIES_PER_HOST: usize = 50;

#[derive(clap::Args)]
pub(crate) struct CapacityArgs {
    /// The number of workload identities.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(10..=1_000_000))]
    identities: u32,
    /// The simulated seconds to measure. Each has 10,000 events.
    #[arg(long, default_value_t = 150, value_parser = clap::value_parser!(u64).range(1..=1_800))]
    seconds: u64,
    /// The number of workloads whose SVIDs a second detector checks for forgeries.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(10..=2_000_000))]
    workloads: u64,
}

/// Workloads that each renew an SVID every hour, use a key and call other workloads.
struct Population {
    workloads: Vec<Workload>,
    random: Random,
}

pub(crate) fn run(args: &CapacityArgs) -> Result<(), String> {
    let identities = args.identities as usize;
    let workloads = (0..identities).map(|n| Workload::new(&format!("team-{}", n % 100), &format!("service-{n}")));
    let mut population = Population { workloads: workloads.collect(), random: Random::new(1) };
    let config = Config { trust_domain: Some(TRUST_DOMAIN.to_owned()), ..Config::default() };
    let warm_until = MONDAY + (config.learning_period.0 / HOUR + 3) * HOUR;
    let mut detector = Detector::default();
    detector.configure(config);
    warm_up(&mut detector, &mut population, warm_until);

    let mut elapsed = Duration::ZERO;
    let mut alerts = Vec::new();
    let mut alert_count = 0;
    for second in 0..args.seconds {
        let start = warm_until + second * SECOND;
        let lines: Vec<String> = (0..EVENTS_PER_SECOND_TARGET)
            .filter_map(|n| {
                let identity = population.random.index(identities);
                let step = population.random.index(EDGES + 2);
                let record = population.record(start + n * SECOND / EVENTS_PER_SECOND_TARGET, identity, step + 1)?;
                Some(record.into_leaf(second * EVENTS_PER_SECOND_TARGET + n))
            })
            .collect();
        let timer = Instant::now();
        for line in &lines {
            let event = Event::from_leaf(line.as_bytes()).ok_or("the detector cannot read a generated record")?;
            detector.observe(&event, &mut alerts);
        }
        detector.advance(Time(start), &mut alerts);
        elapsed += timer.elapsed();
        alert_count += alerts.drain(..).count();
    }
    let rate = (args.seconds * EVENTS_PER_SECOND_TARGET) as f64 / elapsed.as_secs_f64();
    let (baselines, learning) = detector.baseline_counts();

    let timer = Instant::now();
    let checkpoint = detector.save().map_err(|error| error.to_string())?;
    let save_ms = timer.elapsed().as_millis();
    drop(detector);
    let timer = Instant::now();
    let loaded = Detector::load(&checkpoint).map_err(|error| error.to_string())?;
    let load_ms = timer.elapsed().as_millis();
    drop(loaded);
    let memory = memory_mib("VmHWM:")?;

    println!("Capacity with {identities} workload identities (synthetic data, one thread)\n");
    println!("Baselines:   {baselines}, of which {learning} are still learning");
    println!("Throughput:  {rate:.0} audit records a second, parsed and evaluated, with {alert_count} alerts");
    println!("Peak memory: {memory:.0} MiB, including the generator and the checkpoint");
    println!("Checkpoint:  {:.1} MiB, saved in {save_ms} ms, loaded in {load_ms} ms\n", checkpoint.len() as f64 / MIB);
    let is_fast = rate >= EVENTS_PER_SECOND_TARGET as f64;
    println!("Target: at least {EVENTS_PER_SECOND_TARGET} events a second: {}", verdict(is_fast));
    let is_small = memory <= MEMORY_MIB_TARGET && baselines >= identities;
    println!("Target: a baseline for each identity within {MEMORY_MIB_TARGET} MiB: {}", verdict(is_small));
    drop((checkpoint, population));
    certificates::run(args.workloads)
}

impl Population {
    /// Returns one record of an identity. Step 0 is the issuance, 1 and 2 use the key, and the others are the edges.
    fn record(&mut self, at: u64, identity: usize, step: usize) -> Option<Record> {
        let workload = self.workloads.get(identity)?;
        let host = identity / IDENTITIES_PER_HOST;
        let address = host_address(host, 2 + (identity % IDENTITIES_PER_HOST) as u8);
        // Each identity uses the SVID that it obtained in the previous hour.
        let certificate = |hour: u64| mix(hour << 32 | identity as u64);
        let hour = at / HOUR;
        let key = workload.resource("keys");
        let caller = workload.caller(address, certificate(hour));
        let mut context = || (identity as u64) << 32 | self.random.between(0, 5_000);
        Some(match step {
            0 => Caller::agent(host).issue(at, workload, certificate(hour + 1), at + 2 * HOUR),
            1 => caller.use_key(at, Action::Encrypt, &key, context()),
            2 => caller.decrypt(at, &key, (0..20).map(|_| context()).collect()),
            _ => {
                let target = (identity + step * 997) % self.workloads.len();
                let peer = workload.id.clone();
                let destination = self.workloads.get(target)?.clone();
                let flow =
                    Flow { certificate: certificate(hour), address, path: 0, is_denied: false, peer, destination };
                Caller::agent(target / IDENTITIES_PER_HOST).report(at, &flow, self.random.between(1, 20))
            }
        })
    }
}

/// Passes every kind of record for every identity to the detector, once per simulated hour.
fn warm_up(detector: &mut Detector, population: &mut Population, until: u64) {
    let identities = population.workloads.len();
    let mut alerts = Vec::new();
    let mut advanced = 0;
    for hour in (MONDAY..until).step_by(HOUR as usize) {
        for identity in 0..identities {
            let at = hour + identity as u64 * HOUR / identities as u64;
            for record in (0..EDGES + 3).filter_map(|step| population.record(at, identity, step)) {
                detector.observe(&record.0.attributed(), &mut alerts);
            }
            if at >= advanced + 60 * SECOND {
                detector.advance(Time(at), &mut alerts);
                alerts.clear();
                advanced = at;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_lines_give_the_same_events_as_their_records() {
        for step in 0..EDGES + 3 {
            let record = || {
                let mut population =
                    Population { workloads: vec![Workload::new("pay", "api")], random: Random::new(1) };
                population.record(MONDAY, 0, step).unwrap()
            };
            let parsed = Event::from_leaf(record().into_leaf(7).as_bytes()).unwrap();
            let direct = Event { id: "node-1/7".to_owned(), ..record().0 }.attributed();
            assert_eq!(parsed, direct);
        }
    }
}
