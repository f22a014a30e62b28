//! The simulated company, and the benign events that interrupt its routine.

use std::collections::BTreeMap;

use detect::Outcome;
use types::Action;

use super::fleet::{CORE_SERVICES, Fleet, HOSTS, SERVICES, is_weekday};
use super::people::{OPERATORS, PEOPLE, Person, public_address};
use crate::random::Random;
use crate::records::{Caller, DAY, Flow, HOUR, MINUTE, SECOND};

/// The length of a run.
pub(super) const DAYS: u64 = 14;

/// Everything in the simulation except the attacks.
pub(super) struct Company {
    pub(super) fleet: Fleet,
    pub(super) people: Vec<Person>,
    /// The planned tasks, by minute.
    calendar: BTreeMap<u64, Vec<Task>>,
}

/// One minute of benign work. A `usize` is the position of a service, unless it has a name.
#[derive(Clone, Copy)]
enum Task {
    /// A CI job updates the entry, and the instances are replaced one by one.
    Deploy(usize),
    Start(usize),
    Stop(usize),
    /// A CI job signs an artifact.
    Build,
    NewService,
    NewDependency,
    /// A job decrypts this many batches of 200 records.
    Batch(usize, u64),
    /// A misconfigured service retries a key that it may not use.
    RetryDeniedCall(usize),
    /// A service calls another one before the policy permits it.
    RetryDeniedRequest(usize, usize),
    /// A forgotten process retries with an expired SVID.
    RetryExpired(usize),
    /// A client without a valid credential reaches the API.
    Scan,
    RotateKey(usize),
    Backup,
    /// All agents replace their SVIDs.
    RenewalWave,
    /// An agent loses its connection for some minutes, or restarts if they are zero.
    Outage {
        host: usize,
        minutes: u64,
    },
    Surge(f64),
    /// An operator makes an ordinary change.
    Administer,
    /// An operator retires a few keys.
    RetireKeys,
    /// An operator changes a security control for a good reason, without a maintenance window.
    ChangeControl,
}

impl Company {
    pub(super) fn new(seed: u64, start: u64) -> Self {
        let mut fleet = Fleet::new(seed, start);
        let people = (0..PEOPLE).map(|n| Person::new(n, &mut fleet.random)).collect();
        let mut company = Self { fleet, people, calendar: BTreeMap::new() };
        let random = &mut Random::new(company.fleet.random.next());
        company.plan_jobs(start, random);
        company.plan_changes(start, random);
        company.plan_disruptions(start, random);
        company
    }

    /// Generates the minute that starts at `now`.
    pub(super) fn step(&mut self, now: u64) {
        for task in self.calendar.remove(&(now / MINUTE)).unwrap_or_default() {
            self.perform(task, now);
        }
        self.fleet.step(now);
        for person in &mut self.people {
            person.step(now, &mut self.fleet);
        }
    }

    fn plan(&mut self, at: u64, minutes: u64, task: Task) {
        for minute in 0..minutes {
            self.calendar.entry(at / MINUTE + minute).or_default().push(task);
        }
    }

    /// Plans nightly and weekly jobs. One of each has no identity of its own, and runs as part of a service.
    fn plan_jobs(&mut self, start: u64, random: &mut Random) {
        for (n, (period, has_identity)) in
            [(1, true), (1, true), (1, false), (7, true), (7, false)].into_iter().enumerate()
        {
            let job =
                if has_identity { self.fleet.add_service(&format!("job-{n}"), 0.0) } else { random.index(SERVICES) };
            let time = random.between(HOUR, 5 * HOUR);
            let minutes = random.between(10, 40);
            let batches = random.between(1, 6);
            for day in (random.between(0, period)..DAYS).step_by(period as usize) {
                let at = start + day * DAY + time + random.between(0, 10 * MINUTE);
                let minutes = (minutes as f64 * random.uniform(0.7, 1.4)) as u64;
                if has_identity {
                    self.plan(at, 1, Task::Start(job));
                    self.plan(at + (minutes + 1) * MINUTE, 1, Task::Stop(job));
                }
                self.plan(at + MINUTE, minutes, Task::Batch(job, batches));
            }
        }
        for day in 0..DAYS {
            self.plan(start + day * DAY + 2 * HOUR, 1, Task::Backup);
        }
        // All keys were created together, so their scheduled rotations fall within one hour.
        let rotation = start + random.between(0, DAYS * DAY);
        for service in 0..SERVICES {
            self.plan(rotation + random.between(0, HOUR), 1, Task::RotateKey(service));
        }
    }

    fn plan_changes(&mut self, start: u64, random: &mut Random) {
        for _ in 0..80 {
            self.plan(office_time(start, 0, random), 1, Task::Deploy(random.index(SERVICES)));
        }
        let tasks = [
            (400, Task::Build),
            (60, Task::Administer),
            (2, Task::NewService),
            (4, Task::NewDependency),
            (2, Task::RetireKeys),
            (1, Task::ChangeControl),
            (2, Task::RenewalWave),
        ];
        for (times, task) in tasks {
            for _ in 0..times {
                self.plan(office_time(start, 0, random), 1, task);
            }
        }
        if let Some(person) = self.people.last_mut() {
            let first_day = start + random.between(3, 5) * DAY;
            person.vacation = first_day..first_day + 7 * DAY;
        }
    }

    fn plan_disruptions(&mut self, start: u64, random: &mut Random) {
        let from = random.index(SERVICES);
        let to = random.index(SERVICES);
        let retries = [
            Task::RetryDeniedCall(random.index(SERVICES)),
            Task::RetryDeniedCall(random.index(SERVICES)),
            Task::RetryDeniedRequest(from, to),
            Task::RetryExpired(random.index(SERVICES)),
        ];
        for task in retries {
            self.plan(office_time(start, 2, random), random.between(20, 180), task);
        }
        for minutes in [0, 0, 0, 1, 3, 8] {
            let at = start + random.between(0, DAYS * DAY);
            self.plan(at, 1, Task::Outage { host: random.index(HOSTS), minutes });
        }
        for _ in 0..20 {
            self.plan(start + random.between(0, DAYS * DAY), random.between(1, 5), Task::Scan);
        }
        // A marketing campaign raises the demand within 15 minutes. It fades over four hours.
        let campaign = office_time(start, 3, random);
        let height = random.uniform(1.5, 2.0);
        for minute in 0..=255 {
            let shape = (minute as f64 / 15.0).min((255 - minute) as f64 / 240.0);
            self.plan(campaign + minute * MINUTE, 1, Task::Surge(1.0 + height * shape));
        }
    }

    fn perform(&mut self, task: Task, now: u64) -> Option<()> {
        let fleet = &mut self.fleet;
        match task {
            Task::Deploy(position) => {
                let service = fleet.services.get(position)?;
                let entry = service.workload.resource("entries");
                let instances = service.instances.len() as u64;
                fleet.logs.write(ci_job("deploy", &mut fleet.random).call(now, Action::UpdateEntry, &entry));
                for n in 0..instances {
                    self.plan(now + (2 * n + 1) * MINUTE, 1, Task::Start(position));
                    self.plan(now + (2 * n + 2) * MINUTE, 1, Task::Stop(position));
                }
            }
            Task::Start(service) => fleet.start_instance(service, now)?,
            Task::Stop(service) => fleet.stop_instance(service),
            Task::Build => {
                let job = ci_job(&format!("build-{}", fleet.random.index(3)), &mut fleet.random);
                for n in 0..fleet.random.between(1, 8) {
                    fleet.logs.write(job.call(now + n * SECOND, Action::Sign, "namespaces/platform/keys/releases"));
                }
            }
            Task::NewService => {
                let service = fleet.add_service(&format!("service-{}", fleet.services.len()), 2.0);
                fleet.start_instance(service, now);
                let caller = fleet.random.index(SERVICES);
                fleet.add_edge(caller, service, 3.0);
                for _ in 0..3 {
                    let dependency = fleet.random.index(SERVICES);
                    fleet.add_edge(service, dependency, 2.0);
                }
            }
            Task::NewDependency => {
                let from = fleet.random.index(SERVICES);
                let to = fleet.random.index(SERVICES);
                let peak = fleet.random.uniform(1.0, 20.0);
                fleet.add_edge(from, to, peak);
                self.perform(Task::Deploy(from), now);
            }
            Task::Batch(service, batches) => {
                let caller = fleet.caller(service, now)?;
                for n in 0..batches {
                    let contexts = (0..200).map(|_| fleet.random.next()).collect();
                    fleet.logs.write(caller.decrypt(
                        now + n * MINUTE / batches,
                        &fleet.services.get(service)?.key,
                        contexts,
                    ));
                }
            }
            Task::RetryDeniedCall(service) => {
                let caller = fleet.caller(service, now)?;
                for n in 0..12 {
                    let record = caller.call(now + n * 5 * SECOND, Action::Decrypt, "namespaces/pay/keys/staging");
                    fleet.logs.write(record.denied());
                }
            }
            Task::RetryDeniedRequest(from, to) => {
                let flow = Flow { is_denied: true, ..fleet.flow(from, to, now)? };
                for n in 0..12 {
                    fleet.send(now + n * 5 * SECOND, to, flow.clone(), 1);
                }
            }
            Task::RetryExpired(service) => {
                let workload = &fleet.services.get(service)?.workload;
                let caller = workload.caller(crate::records::host_address(0, 255), service as u64);
                for (at, calls) in [(now, 1), (now + MINUTE - 1, 11)] {
                    let record = caller.call(at, Action::Decrypt, "").refused(Outcome::Deny, "CREDENTIAL_REJECTED");
                    fleet.logs.write(record.with("calls", calls).with("cause", "expired"));
                }
            }
            Task::Scan => {
                let record = Caller::local("unauthenticated").call(now, Action::ListKeys, "");
                let record = record.with("from", public_address(&mut fleet.random).to_string());
                fleet.logs.write(
                    record.with("calls", fleet.random.between(1, 9)).refused(Outcome::Deny, "CREDENTIAL_REJECTED"),
                );
            }
            Task::RotateKey(service) => {
                let record = Caller::local("nodes/1").call(now, Action::RotateKey, &fleet.services.get(service)?.key);
                fleet.logs.write(record.with("version", 2));
            }
            Task::Backup => fleet.logs.write(Caller::local("nodes/1").call(now, Action::CreateBackup, "")),
            Task::RenewalWave => (0..HOSTS).for_each(|host| fleet.expire_svids(host)),
            Task::Outage { host, minutes } => {
                let agent = Caller::agent(host);
                let state = fleet.hosts.get_mut(host)?;
                state.offline_until = state.offline_until.max(now + minutes.max(1) * MINUTE);
                for action in [Action::WatchAgent, Action::WatchMesh] {
                    fleet.logs.write(agent.call(state.offline_until, action, &agent.principal));
                }
                if minutes == 0 {
                    state.muted_until = state.muted_until.max(now + 20 * SECOND);
                    fleet.logs.restart_agent(host);
                    fleet.expire_svids(host);
                }
            }
            Task::Surge(factor) => fleet.surge = factor,
            Task::Administer | Task::RetireKeys | Task::ChangeControl => self.operate(task, now)?,
        }
        Some(())
    }

    fn operate(&mut self, task: Task, now: u64) -> Option<()> {
        let fleet = &mut self.fleet;
        let caller = self.people.get_mut(fleet.random.index(OPERATORS))?.caller(now, fleet);
        let Fleet { random, logs, services, .. } = fleet;
        let workload = &services.get(random.index(CORE_SERVICES))?.workload;
        let namespace = format!("namespaces/{}", workload.namespace);
        let (action, resource) = match task {
            Task::RetireKeys => {
                let action = *random.pick(&[Action::DisableKey, Action::DestroyKey])?;
                for n in 0..random.between(1, 5) {
                    logs.write(caller.call(now + n * 15 * SECOND, action, &format!("{namespace}/keys/retired-{n}")));
                }
                return Some(());
            }
            Task::ChangeControl => {
                random.pick(&super::attacks::CONTROL_CHANGES).map(|(action, name)| (*action, (*name).to_owned()))?
            }
            _ => match random.index(5) {
                0 => (Action::CreateKey, format!("{namespace}/keys/key-{}", random.between(0, 1_000))),
                1 => (Action::RotateKey, workload.resource("keys")),
                2 => (Action::UpdateEntry, workload.resource("entries")),
                3 => (Action::GrantRole, namespace),
                _ => (Action::ApplyPolicies, namespace),
            },
        };
        let record = caller.call(now, action, &resource);
        let is_grant = action == Action::GrantRole;
        logs.write(if is_grant {
            record.with("grantee", "groups/developers").with("role", "key-user")
        } else {
            record
        });
        Some(())
    }
}

/// Returns a time in office hours, on or after the given day of the run.
pub(super) fn office_time(start: u64, first_day: u64, random: &mut Random) -> u64 {
    loop {
        let at = start + random.between(first_day, DAYS) * DAY + random.between(9 * HOUR, 17 * HOUR);
        if is_weekday(at) {
            return at;
        }
    }
}

/// Returns a CI job, which has its own JWT and runs at any address.
fn ci_job(name: &str, random: &mut Random) -> Caller {
    let credential = format!("jwt:{:016x}{:016x}", random.next(), random.next());
    Caller { principal: format!("users/ci/{name}").into(), address: Some(public_address(random)), credential }
}
