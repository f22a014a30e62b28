//! The company's hosts and services: their instances, SVIDs, key operations and requests to each other.

use std::collections::BTreeMap;
use std::net::IpAddr;

use types::Action;

use super::logs::Logs;
use crate::random::Random;
use crate::records::{Caller, DAY, Flow, HOUR, MINUTE, MONDAY, SECOND, Workload, host_address};

pub(super) const HOSTS: usize = 8;
/// The number of services that run from the start. They come first in [`Fleet::services`].
pub(super) const SERVICES: usize = 32;
/// The first services have two instances and the busiest edges, and scale with the load.
pub(super) const CORE_SERVICES: usize = 5;
pub(super) const NAMESPACES: [&str; 5] = ["shop", "pay", "accounts", "data", "platform"];
const EDGES: usize = 44;

pub(super) struct Fleet {
    pub(super) random: Random,
    pub(super) logs: Logs,
    pub(super) hosts: [Host; HOSTS],
    pub(super) services: Vec<Service>,
    pub(super) edges: Vec<Edge>,
    /// Multiplies the customers' demand, as in a marketing campaign.
    pub(super) surge: f64,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Host {
    /// Until this time, the agent renews nothing, and keeps its counts for later.
    pub(super) offline_until: u64,
    /// Until this time, the agent discards its counts.
    pub(super) muted_until: u64,
}

pub(super) struct Service {
    pub(super) workload: Workload,
    pub(super) key: String,
    pub(super) instances: Vec<Instance>,
    /// The rate of key operations.
    pub(super) load: Load,
    decrypt_share: f64,
    /// The largest number of items in one decryption.
    batch_max: u64,
    /// The contexts that the service usually reads: the first one, and their number.
    working_set: (u64, f64),
    svid_ttl: u64,
    /// The SVID on each host. Instances on the same host share it.
    svids: BTreeMap<usize, Svid>,
}

#[derive(Clone, Copy)]
pub(super) struct Instance {
    pub(super) host: usize,
    pub(super) address: IpAddr,
}

pub(super) struct Edge {
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) load: Load,
    paths: u64,
}

/// A rate with daily and weekly cycles, slow drift, and more variance than a Poisson process.
pub(super) struct Load {
    /// The mean per minute on a weekday afternoon.
    pub(super) peak: f64,
    /// The part of the rate that follows the customers' demand. The rest is constant.
    cyclic_share: f64,
    drift: f64,
}

#[derive(Default)]
struct Svid {
    certificate: u64,
    /// Open connections use the previous certificate until `switch_at`.
    previous: u64,
    switch_at: u64,
    renew_at: u64,
    expires: u64,
}

impl Fleet {
    pub(super) fn new(seed: u64, start: u64) -> Self {
        let random = Random::new(seed);
        let logs = Logs::default();
        let hosts = [Host::default(); HOSTS];
        let mut fleet = Self { random, logs, hosts, services: Vec::new(), edges: Vec::new(), surge: 1.0 };
        // The rates form fixed geometric series, so that all seeds have about the same volume.
        for n in 0..SERVICES {
            fleet.add_service(&format!("service-{n}"), 24.0 * 0.87_f64.powi(n as i32));
            for _ in 0..if n < CORE_SERVICES { 2 } else { 1 } {
                fleet.start_instance(n, start);
            }
        }
        while fleet.edges.len() < EDGES {
            let rank = fleet.edges.len();
            let from = if rank < SERVICES { rank } else { fleet.random.index(SERVICES) };
            let to = fleet.random.index(if rank < 2 { CORE_SERVICES } else { SERVICES });
            fleet.add_edge(from, to, (600.0 * 0.70_f64.powi(rank as i32)).max(0.5 * 0.93_f64.powi(rank as i32)));
        }
        fleet
    }

    /// Adds a service without instances, and returns its position.
    pub(super) fn add_service(&mut self, name: &str, peak: f64) -> usize {
        let random = &mut self.random;
        let workload = Workload::new(random.pick(&NAMESPACES).copied().unwrap_or_default(), name);
        let mut service = Service {
            key: workload.resource("keys"),
            workload,
            instances: Vec::new(),
            load: Load::new(peak, random),
            decrypt_share: random.uniform(0.3, 0.9),
            batch_max: if random.chance(0.2) { random.between(5, 40) } else { 1 },
            working_set: (0, 0.0),
            svid_ttl: if random.chance(0.15) { DAY } else { HOUR },
            svids: BTreeMap::new(),
        };
        service.working_set = (random.next() >> 1, service.daily_decryptions() * random.uniform(0.1, 0.5));
        self.services.push(service);
        self.services.len() - 1
    }

    /// Adds an edge, unless it exists or is a loop.
    pub(super) fn add_edge(&mut self, from: usize, to: usize, peak: f64) {
        if from != to && !self.has_edge(from, to) {
            let load = Load::new(peak, &mut self.random);
            let paths = self.random.between(1, 3);
            self.edges.push(Edge { from, to, load, paths });
        }
    }

    pub(super) fn has_edge(&self, from: usize, to: usize) -> bool {
        self.edges.iter().any(|edge| (edge.from, edge.to) == (from, to))
    }

    /// Starts an instance at a new address on any host that is online. It reads its 20 secrets.
    pub(super) fn start_instance(&mut self, service: usize, at: u64) -> Option<()> {
        let online: Vec<_> = (0..).zip(&self.hosts).filter(|(_, host)| host.offline_until <= at).collect();
        let host = self.random.pick(&online)?.0;
        let instance = Instance { host, address: host_address(host, self.random.between(2, 255) as u8) };
        let service = self.services.get_mut(service)?;
        service.instances.push(instance);
        service.renew(host, at, &mut self.random, &mut self.logs);
        let caller = service.workload.caller(instance.address, service.svids.get(&host)?.certificate);
        let key = format!("namespaces/{}/keys/secrets", service.workload.namespace);
        for n in 1..=20 {
            self.logs.write(caller.decrypt(at + SECOND + n * 40, &key, vec![service.working_set.0 - n]));
        }
        Some(())
    }

    /// Stops a service's oldest instance.
    pub(super) fn stop_instance(&mut self, service: usize) {
        if let Some(service) = self.services.get_mut(service).filter(|service| !service.instances.is_empty()) {
            service.instances.remove(0);
            service.svids.retain(|host, _| service.instances.iter().any(|instance| instance.host == *host));
        }
    }

    /// Makes an agent replace all its SVIDs as soon as it can.
    pub(super) fn expire_svids(&mut self, host: usize) {
        self.services.iter_mut().filter_map(|service| service.svids.get_mut(&host)).for_each(|svid| svid.renew_at = 0);
    }

    /// Returns one instance of a service and its certificate, if that is valid.
    pub(super) fn instance(&mut self, service: usize, at: u64) -> Option<(Instance, u64)> {
        let service = self.services.get(service)?;
        let instance = *self.random.pick(&service.instances)?;
        Some((instance, service.certificate(instance.host, at)?))
    }

    pub(super) fn caller(&mut self, service: usize, at: u64) -> Option<Caller> {
        let (instance, certificate) = self.instance(service, at)?;
        Some(self.services.get(service)?.workload.caller(instance.address, certificate))
    }

    /// Returns allowed requests from one instance of a service to another service.
    pub(super) fn flow(&mut self, from: usize, to: usize, at: u64) -> Option<Flow> {
        let (Instance { address, .. }, certificate) = self.instance(from, at)?;
        let peer = self.services.get(from)?.workload.id.clone();
        let destination = self.services.get(to)?.workload.clone();
        Some(Flow { certificate, address, path: 0, is_denied: false, peer, destination })
    }

    /// Sends requests to one instance of a service, whose agent counts them.
    pub(super) fn send(&mut self, at: u64, to: usize, flow: Flow, count: u64) -> Option<()> {
        let (Instance { host, .. }, _) = self.instance(to, at)?;
        let Host { offline_until, muted_until } = *self.hosts.get(host)?;
        (muted_until <= at).then(|| self.logs.count(at, offline_until, host, flow, count))
    }

    /// Generates the minute that starts at `now`.
    pub(super) fn step(&mut self, now: u64) {
        let demand = demand(now) * self.surge;
        for service in &mut self.services {
            for (host, _) in (0..).zip(&self.hosts).filter(|(_, host)| host.offline_until <= now) {
                if service.svids.contains_key(&host) {
                    service.renew(host, now, &mut self.random, &mut self.logs);
                }
            }
        }
        for service in 0..self.services.len() {
            self.use_keys(service, now, demand);
        }
        for edge in 0..self.edges.len() {
            self.send_requests(edge, now, demand);
        }
        if now.is_multiple_of(5 * MINUTE) {
            let service = self.random.index(CORE_SERVICES);
            let wanted = 2 + usize::from(demand > 0.9) + usize::from(demand > 1.6);
            match self.services.get(service).map(|service| service.instances.len().cmp(&wanted)) {
                Some(std::cmp::Ordering::Less) => _ = self.start_instance(service, now),
                Some(std::cmp::Ordering::Greater) => self.stop_instance(service),
                _ => {}
            }
        }
    }

    fn use_keys(&mut self, position: usize, now: u64, demand: f64) -> Option<()> {
        let mean = self.services.get_mut(position)?.load.next_mean(demand, &mut self.random);
        for _ in 0..self.random.poisson(mean) {
            let at = now + self.random.between(0, MINUTE);
            let Some(caller) = self.caller(position, at) else { continue };
            let service = self.services.get(position)?;
            let random = &mut self.random;
            let record = if random.chance(service.decrypt_share) {
                let items = random.between(1, service.batch_max + 1);
                caller.decrypt(at, &service.key, (0..items).map(|_| service.context(random)).collect())
            } else {
                let action = if random.chance(0.7) { Action::Encrypt } else { Action::GenerateDataKey };
                caller.use_key(at, action, &service.key, service.context(random))
            };
            let is_damaged = record.0.operation == Action::Decrypt.as_str() && random.chance(0.000_5);
            self.logs.write(if is_damaged {
                record.refused(detect::Outcome::Fail, "INVALID_CIPHERTEXT")
            } else {
                record
            });
        }
        Some(())
    }

    fn send_requests(&mut self, edge: usize, now: u64, demand: f64) -> Option<()> {
        let edge = self.edges.get_mut(edge)?;
        let from = edge.from;
        let to = edge.to;
        let paths = edge.paths;
        let mean = edge.load.next_mean(demand, &mut self.random);
        // Busy edges send their requests in groups, which is cheaper to simulate and has the same effect on reports.
        let requests = self.random.poisson(mean);
        let groups = requests.min(60);
        for group in 0..groups {
            let at = now + self.random.between(0, MINUTE);
            if let Some(flow) = self.flow(from, to, at) {
                let flow = Flow { path: self.random.between(0, paths), ..flow };
                self.send(at, to, flow, (requests + group) / groups);
            }
        }
        Some(())
    }
}

impl Service {
    /// Returns the mean number of decrypted items per minute on a weekday afternoon.
    pub(super) fn peak_decryptions(&self) -> f64 {
        self.load.peak * self.decrypt_share * (1 + self.batch_max) as f64 / 2.0
    }

    /// Returns the approximate number of decrypted items on a weekday.
    pub(super) fn daily_decryptions(&self) -> f64 {
        self.peak_decryptions() * 1_440.0 * (1.0 - 0.45 * self.load.cyclic_share)
    }

    /// Returns a context: mostly a popular one, and sometimes one that was never read before.
    pub(super) fn context(&self, random: &mut Random) -> u64 {
        let (first, size) = self.working_set;
        if random.chance(0.03) { random.next() } else { first + (size * random.uniform(0.0, 1.0).powi(3)) as u64 }
    }

    fn certificate(&self, host: usize, at: u64) -> Option<u64> {
        let svid = self.svids.get(&host).filter(|svid| at < svid.expires)?;
        Some(if at < svid.switch_at { svid.previous } else { svid.certificate })
    }

    /// Obtains an SVID for a host if it has none, or if about half of its lifetime has passed.
    fn renew(&mut self, host: usize, now: u64, random: &mut Random, logs: &mut Logs) {
        let svid = self.svids.entry(host).or_default();
        let ttl = self.svid_ttl;
        if svid.renew_at <= now {
            *svid = Svid {
                certificate: random.next(),
                previous: svid.certificate,
                switch_at: svid.expires.min(now + random.between(SECOND, 5 * MINUTE)),
                renew_at: now + random.between(ttl * 45 / 100, ttl * 55 / 100),
                expires: now + ttl,
            };
            logs.write(Caller::agent(host).issue(now, &self.workload, svid.certificate, svid.expires));
        }
    }
}

impl Load {
    fn new(peak: f64, random: &mut Random) -> Self {
        Self { peak, cyclic_share: if random.chance(0.25) { 0.2 } else { random.uniform(0.8, 1.0) }, drift: 0.0 }
    }

    /// Returns the mean of the next minute. About twice a day, retries double or triple it.
    fn next_mean(&mut self, demand: f64, random: &mut Random) -> f64 {
        self.drift = 0.98 * self.drift + 0.04 * random.normal();
        let retries = if random.chance(0.001_5) { random.uniform(2.0, 3.0) } else { 1.0 };
        let cycle = 1.0 - self.cyclic_share + self.cyclic_share * demand;
        self.peak * cycle * retries * (self.drift + 0.2 * random.normal()).exp()
    }
}

pub(super) fn is_weekday(at: u64) -> bool {
    (at / DAY + 7 - MONDAY / DAY % 7) % 7 < 5
}

/// Returns the customers' demand: 1 at 15:00 on a weekday, 0.1 at 03:00, and 40% less on weekends.
fn demand(at: u64) -> f64 {
    let angle = ((at % DAY) as f64 / HOUR as f64 - 15.0) / 24.0 * std::f64::consts::TAU;
    (0.55 + 0.45 * angle.cos()) * if is_weekday(at) { 1.0 } else { 0.6 }
}
