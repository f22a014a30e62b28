//! Plans the attacks of a run, picks their victims, and generates their events.

use std::net::IpAddr;

use types::Action;

use super::company::{Company, DAYS, office_time};
use super::fleet::{Fleet, HOSTS, NAMESPACES, SERVICES};
use super::kinds::Kind;
use super::people::{OPERATORS, PEOPLE, public_address};
use super::score::Incident;
use crate::random::Random;
use crate::records::{Caller, DAY, Flow, HOUR, MINUTE, hash, host_address};

pub(super) const CANARIES: [&str; 2] = ["namespaces/pay/keys/cards-backup", "namespaces/platform/keys/root-export"];
/// Changes to security controls. Attackers and operators make the same ones.
pub(super) const CONTROL_CHANGES: [(Action, &str); 6] = [
    (Action::AddSeal, "seals/spare"),
    (Action::DeleteSeal, "seals/hsm"),
    (Action::SetApprovalRules, ""),
    (Action::DeleteRule, "rules/exports"),
    (Action::DeleteIndicatorList, "indicatorLists/partners"),
    (Action::DeleteCanary, "namespaces/data/keys/archive"),
];
const ATTACKS_PER_KIND: u64 = 4;
/// The first day with attacks. The learning period has ended by then.
const FIRST_DAY: u64 = 2;
const BAD_ADDRESS: [u8; 4] = [203, 0, 113, 66];
const BAD_CERTIFICATE: u64 = 0xbad;
const PROBES: [Action; 6] =
    [Action::GetKey, Action::Decrypt, Action::ExportKeyVersion, Action::Sign, Action::ListKeys, Action::ListEntries];

/// The attacks of one run.
pub(super) struct Attacks {
    attacks: Vec<Attack>,
    random: Random,
}

struct Attack {
    incident: Incident,
    /// Selects the variant of this kind of attack.
    variant: u64,
    /// `None` until the attack starts.
    victim: Option<Victim>,
    next_at: u64,
    per_minute: f64,
    /// The attack ends at this time, or after `steps_max` steps.
    deadline: u64,
    steps: u64,
    steps_max: u64,
    /// The records or requests per step.
    size: u64,
    /// The services to send requests to.
    targets: Vec<usize>,
}

#[derive(Clone)]
enum Victim {
    /// The attacker controls a service's instances.
    Service(usize),
    /// The attacker controls a person's laptop.
    Person(usize),
    /// The attacker holds a credential elsewhere, and knows the key that it may use.
    Credential(Caller, String),
    /// The attacker presents a certificate to other services.
    Peer(Flow),
}

/// Returns a threat feed: three entries that attacks use, and a thousand that nothing uses.
pub(super) fn indicators() -> Vec<String> {
    let used = [IpAddr::from(BAD_ADDRESS).to_string(), "198.51.100.0/24".to_owned(), hash(BAD_CERTIFICATE)];
    (0..1_000).map(|n| format!("198.18.{}.{}", n / 250, n % 250)).chain(used).collect()
}

impl Attacks {
    /// Plans the attacks of the run with this number, and writes the earlier history of the dormant identities.
    pub(super) fn new(run: u64, start: u64, fleet: &mut Fleet) -> Self {
        let mut random = Random::new(!(1 + run));
        let mut attacks = Vec::new();
        for kind in Kind::ALL {
            let speeds = kind.speeds().iter().cycle().skip((run * ATTACKS_PER_KIND) as usize);
            for speed in speeds.take(ATTACKS_PER_KIND as usize) {
                let variant = random.between(0, 6);
                let last = DAYS * DAY - if kind == Kind::SlowExfiltration { 4 * DAY } else { 9 * HOUR };
                let at = match kind {
                    // The owner of a stolen login is at work.
                    Kind::StolenCredential if variant % 3 == 2 => office_time(start, FIRST_DAY + 1, &mut random),
                    _ => start + random.between(FIRST_DAY * DAY + 12 * HOUR, last),
                };
                let incident =
                    Incident { kind, speed: *speed, subject: String::new(), key: String::new(), start: at, end: at };
                let mut attack = Attack::new(incident, variant);
                if kind == Kind::DormantIdentity {
                    attack.victim = Some(attack.write_history(attacks.len(), fleet, &mut random));
                }
                attacks.push(attack);
            }
        }
        Self { attacks, random }
    }

    /// Generates the minute that starts at `now`.
    pub(super) fn step(&mut self, now: u64, company: &mut Company) {
        for position in 0..self.attacks.len() {
            if self.attacks.get(position).is_some_and(|attack| attack.steps == 0 && attack.next_at < now + MINUTE) {
                self.start(position, now, company);
            }
        }
        for attack in self.attacks.iter_mut().filter(|attack| attack.victim.is_some()) {
            while attack.next_at < attack.deadline.min(now + MINUTE) && attack.steps < attack.steps_max {
                let at = attack.next_at;
                if attack.act(at, company, &mut self.random).is_some() {
                    if attack.steps == 0 {
                        attack.incident.start = at;
                    }
                    attack.incident.end = attack.incident.end.max(at);
                    attack.steps += 1;
                }
                attack.next_at += 1 + (self.random.uniform(0.3, 1.7) * MINUTE as f64 / attack.per_minute) as u64;
            }
        }
    }

    /// Returns the attacks that produced any event.
    pub(super) fn into_incidents(self) -> Vec<Incident> {
        self.attacks.into_iter().filter(|attack| attack.steps > 0).map(|attack| attack.incident).collect()
    }

    /// Picks a victim. It prefers one that no attack used in the last day, whose findings would hide the new ones.
    fn start(&mut self, position: usize, now: u64, company: &mut Company) -> Option<()> {
        let recent = self.attacks.iter().filter(|attack| attack.steps > 0 && now < attack.incident.end + DAY + HOUR);
        let recent: Vec<String> = recent.map(|attack| attack.incident.subject.clone()).collect();
        let attack = self.attacks.get_mut(position)?;
        for attempt in 0..50 {
            let Some(victim) = attack.pick_victim(company, &mut self.random) else { continue };
            let subject = victim.subject(company)?;
            if attempt >= 40 || !recent.contains(&subject) {
                attack.incident.subject = subject;
                attack.set_pace(&victim, company, &mut self.random);
                attack.victim = Some(victim);
                return Some(());
            }
        }
        attack.next_at = attack.next_at.max(now + MINUTE);
        None
    }
}

impl Attack {
    fn new(incident: Incident, variant: u64) -> Self {
        let next_at = incident.start;
        let per_minute = incident.speed;
        let targets = Vec::new();
        Self {
            incident,
            variant,
            victim: None,
            next_at,
            per_minute,
            deadline: 0,
            steps: 0,
            steps_max: 0,
            size: 1,
            targets,
        }
    }

    /// Writes ten days of work by an operator who then left, and returns the operator's key in the attacker's hands.
    fn write_history(&self, n: usize, fleet: &mut Fleet, random: &mut Random) -> Victim {
        let principal = format!("operators/former-{n}").into();
        let credential = format!("key:{:016x}", random.next());
        let mut caller = Caller { principal, address: Some(IpAddr::from([172, 16, 0, 100 + n as u8])), credential };
        let last_use = self.next_at - self.incident.speed as u64 * DAY;
        let key = "namespaces/data/keys/reports";
        for call in 0..100 {
            let at = last_use - call / 10 * DAY - call % 10 * 20 * MINUTE;
            fleet.logs.write(caller.use_key(at, Action::Decrypt, key, random.next()));
        }
        if self.variant.is_multiple_of(2) {
            caller.address = Some(public_address(random));
        }
        Victim::Credential(caller, key.to_owned())
    }

    fn pick_victim(&mut self, company: &mut Company, random: &mut Random) -> Option<Victim> {
        let at = self.next_at;
        let fleet = &mut company.fleet;
        let service = random.index(SERVICES);
        // The last person may be on vacation.
        let user = OPERATORS + random.index(PEOPLE - OPERATORS - 1);
        let (instance, _) = fleet.instance(service, at)?;
        let key = fleet.services.get(service)?.key.clone();
        Some(match (self.incident.kind, self.variant % 3) {
            (Kind::DormantIdentity, _) => self.victim.clone()?,
            (Kind::BulkDecryption, 0) => company.people.get(user)?.is_support.then_some(Victim::Person(user))?,
            (Kind::Probing | Kind::CanaryKey, 0) => Victim::Person(user),
            (Kind::BulkDecryption | Kind::SlowExfiltration | Kind::Probing | Kind::CanaryKey, _) => {
                Victim::Service(service)
            }
            (Kind::Ransomware | Kind::Tampering, _) => Victim::Person(random.index(OPERATORS)),
            (Kind::StolenCredential, 2) => {
                let person = company.people.get_mut(user)?;
                person.active_until = at + 30 * MINUTE;
                let caller = Caller { address: Some(public_address(random)), ..person.caller(at - at % MINUTE, fleet) };
                Victim::Credential(caller, fleet.services.get(person.service)?.key.clone())
            }
            (Kind::StolenCredential, place) => {
                let other_host = host_address((instance.host + 1 + random.index(HOSTS - 1)) % HOSTS, 200);
                let address = if place == 0 { public_address(random) } else { other_host };
                Victim::Credential(Caller { address: Some(address), ..fleet.caller(service, at)? }, key)
            }
            (Kind::Indicator, 0 | 1) => {
                let address = if self.variant < 3 { BAD_ADDRESS } else { [198, 51, 100, random.between(1, 255) as u8] };
                Victim::Credential(Caller { address: Some(address.into()), ..fleet.caller(service, at)? }, key)
            }
            (Kind::RogueCertificate | Kind::Indicator, place) => {
                let to = fleet.edges.iter().find(|edge| edge.from == service)?.to;
                let flow = fleet.flow(service, to, at)?;
                let certificate = if self.incident.kind == Kind::Indicator { BAD_CERTIFICATE } else { random.next() };
                let address = if place == 0 { flow.address } else { host_address(random.index(HOSTS), 201) };
                self.targets = vec![to];
                Victim::Peer(Flow { certificate, address, ..flow })
            }
            (Kind::LateralMovement, _) => {
                self.targets = (0..SERVICES).filter(|to| *to != service && !fleet.has_edge(service, *to)).collect();
                self.targets.sort_by_cached_key(|_| random.next());
                Victim::Service(service)
            }
            (Kind::TrafficSpike, _) => {
                let edge = fleet.edges.iter().find(|edge| edge.from == service && edge.load.peak >= 1.0)?;
                self.targets = vec![edge.to];
                self.per_minute = self.incident.speed * edge.load.peak.max(30.0);
                Victim::Service(service)
            }
        })
    }

    fn set_pace(&mut self, victim: &Victim, company: &Company, random: &mut Random) {
        let speed = self.incident.speed;
        let service = if let Victim::Service(service) = victim { company.fleet.services.get(*service) } else { None };
        let (minutes, steps_max) = match self.incident.kind {
            Kind::BulkDecryption => {
                let records = speed * service.map_or(0.0, |service| service.peak_decryptions()).max(10.0);
                self.size = if records > 2_000.0 {
                    200
                } else if self.variant < 3 {
                    1
                } else {
                    25
                };
                self.per_minute = records / self.size as f64;
                (random.between(8, 30), u64::MAX)
            }
            Kind::SlowExfiltration => {
                let records = speed * service.map_or(0.0, |service| service.daily_decryptions()) / 1_440.0;
                self.size = (records / 10.0).ceil().max(1.0) as u64;
                self.per_minute = records / self.size as f64;
                (3 * 1_440, u64::MAX)
            }
            Kind::TrafficSpike => {
                self.size = (self.per_minute / 60.0).round() as u64;
                self.per_minute = 60.0;
                (random.between(5, 20), u64::MAX)
            }
            Kind::DormantIdentity => {
                self.per_minute = 1.0;
                (60, random.between(3, 30))
            }
            Kind::StolenCredential | Kind::RogueCertificate | Kind::Indicator => (20, u64::MAX),
            Kind::Probing => (240, random.between(25, 60)),
            Kind::LateralMovement => (240, random.between(4, 10)),
            Kind::Ransomware => (240, random.between(12, 40)),
            Kind::Tampering | Kind::CanaryKey => (240, random.between(1, 4)),
        };
        self.deadline = self.next_at + minutes * MINUTE;
        self.steps_max = steps_max;
    }

    /// Performs one step. Returns `None` if it left no trace, for example because the destination is down.
    fn act(&mut self, at: u64, company: &mut Company, random: &mut Random) -> Option<()> {
        let fleet = &mut company.fleet;
        let kind = self.incident.kind;
        let (caller, key) = match self.victim.as_ref()? {
            Victim::Peer(flow) => return fleet.send(at, *self.targets.first()?, flow.clone(), 1),
            Victim::Service(service) if kind == Kind::TrafficSpike => {
                let to = *self.targets.first()?;
                let flow = fleet.flow(*service, to, at)?;
                return fleet.send(at, to, flow, self.size);
            }
            Victim::Service(service) if kind == Kind::LateralMovement => {
                // Policies deny all of the requests, half of them, or none.
                let is_denied = random.chance((self.variant % 3) as f64 / 2.0);
                let to = self.targets.pop()?;
                let flow = Flow { is_denied, ..fleet.flow(*service, to, at)? };
                return fleet.send(at, to, flow, random.between(1, 6));
            }
            Victim::Service(service) => (fleet.caller(*service, at)?, fleet.services.get(*service)?.key.clone()),
            Victim::Person(person) => {
                let person = company.people.get_mut(*person)?;
                (person.caller(at, fleet), fleet.services.get(person.service)?.key.clone())
            }
            Victim::Credential(caller, key) => (caller.clone(), key.clone()),
        };
        let namespace = format!("namespaces/{}", random.pick(&NAMESPACES)?);
        let other_key = format!("{namespace}/keys/data-{}", self.steps);
        let record = match kind {
            Kind::Probing => {
                let action = if self.variant < 2 { Action::GetKey } else { *random.pick(&PROBES)? };
                let is_list = matches!(action, Action::ListKeys | Action::ListEntries);
                caller.call(at, action, if is_list { &namespace } else { &other_key }).denied()
            }
            Kind::Ransomware => {
                let actions = [Action::DisableKey, Action::DestroyKey, Action::ImportKeyVersion];
                let action = actions.get(self.variant as usize).or_else(|| random.pick(&actions))?;
                caller.call(at, *action, &other_key)
            }
            Kind::Tampering => random.pick(&CONTROL_CHANGES).map(|(action, name)| caller.call(at, *action, name))?,
            Kind::CanaryKey => {
                let action = *random.pick(&[Action::Decrypt, Action::Encrypt, Action::GenerateDataKey])?;
                let record = caller.call(at, action, random.pick(&CANARIES)?);
                if self.variant < 3 { record.denied() } else { record }
            }
            Kind::StolenCredential if caller.credential.starts_with("login:") => caller.call(at, Action::GetKey, &key),
            _ => {
                self.incident.key.clone_from(&key);
                caller.decrypt(at, &key, (0..self.size).map(|_| random.next()).collect())
            }
        };
        fleet.logs.write(record);
        Some(())
    }
}

impl Victim {
    /// Returns the identity that a finding must name.
    fn subject(&self, company: &Company) -> Option<String> {
        Some(match self {
            Self::Service(service) => company.fleet.services.get(*service)?.workload.id.to_string(),
            Self::Person(person) => company.people.get(*person)?.principal().to_owned(),
            Self::Credential(caller, _) => caller.principal.to_string(),
            Self::Peer(flow) => flow.peer.to_string(),
        })
    }
}
