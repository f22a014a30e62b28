//! The company's staff: working hours, logins, changing networks, and mistakes.

use std::net::IpAddr;

use detect::Outcome;
use types::Action;

use super::fleet::{Fleet, SERVICES, is_weekday};
use crate::random::Random;
use crate::records::{Caller, DAY, HOUR, MINUTE, SECOND};

pub(super) const PEOPLE: usize = 30;
/// The first people are operators, who authenticate with a key. The others are users, who log in.
pub(super) const OPERATORS: usize = 6;
const OFFICE: [u8; 4] = [172, 16, 0, 0];
const READS: [Action; 5] =
    [Action::GetKey, Action::ListKeys, Action::ListKeyVersions, Action::ListEntries, Action::SearchRecords];

pub(super) struct Person {
    caller: Caller,
    /// The person makes calls until this time.
    pub(super) active_until: u64,
    login_expires: u64,
    /// The person is away in this period.
    pub(super) vacation: std::ops::Range<u64>,
    /// The person's addresses in the office and at home.
    places: [IpAddr; 2],
    /// The time of day at which the person starts to work.
    workday_start: u64,
    /// The service whose key the person works with.
    pub(super) service: usize,
    /// Whether the person decrypts customers' records, as support staff do.
    pub(super) is_support: bool,
}

impl Person {
    pub(super) fn new(n: usize, random: &mut Random) -> Self {
        let office = IpAddr::from((u32::from_be_bytes(OFFICE) + 10 + n as u32).to_be_bytes());
        let (principal, credential, login_expires) = if n < OPERATORS {
            (format!("operators/admin-{n}"), format!("key:{:016x}", random.next()), u64::MAX)
        } else {
            (format!("users/corp/person-{n}"), String::new(), 0)
        };
        Self {
            caller: Caller { principal: principal.into(), address: Some(office), credential },
            active_until: 0,
            login_expires,
            vacation: 0..0,
            places: [office, public_address(random)],
            workday_start: random.between(7 * HOUR, 11 * HOUR),
            service: random.index(SERVICES),
            is_support: n >= OPERATORS && n.is_multiple_of(3),
        }
    }

    pub(super) fn principal(&self) -> &str {
        &self.caller.principal
    }

    /// Returns the person's address and credential, after a new login if the last one has expired.
    pub(super) fn caller(&mut self, at: u64, fleet: &mut Fleet) -> Caller {
        if self.login_expires <= at {
            let id = format!("{:016x}", fleet.random.next());
            self.caller.credential = format!("jwt:{id}{id}");
            let login = self.caller.call(at - SECOND, Action::Login, &format!("accessTokens/{id}"));
            fleet.logs.write(login.with("holder", self.principal()).with("kind", "login"));
            self.caller.credential = format!("login:{id}");
            self.login_expires = at + HOUR;
        }
        self.caller.clone()
    }

    /// Generates the minute that starts at `now`.
    pub(super) fn step(&mut self, now: u64, fleet: &mut Fleet) {
        let random = &mut fleet.random;
        let is_working = is_weekday(now) && (self.workday_start..self.workday_start + 9 * HOUR).contains(&(now % DAY));
        // A laptop keeps its credential when it moves to the office, to the home or to a network that it never used.
        if now % DAY == 6 * HOUR || (is_working && random.chance(0.001_5)) {
            let usual = random.pick(&self.places).copied();
            self.caller.address = if random.chance(0.12) { Some(public_address(random)) } else { usual };
        }
        if !self.vacation.contains(&now) && random.chance(if is_working { 0.012 } else { 0.000_1 }) {
            self.active_until = self.active_until.max(now + random.between(3 * MINUTE, 40 * MINUTE));
        }
        if now < self.active_until {
            for _ in 0..fleet.random.poisson(0.8) {
                self.work(now, fleet);
            }
        }
    }

    fn work(&mut self, now: u64, fleet: &mut Fleet) -> Option<()> {
        let caller = self.caller(now, fleet);
        let Fleet { random, logs, services, .. } = fleet;
        let at = now + random.between(0, MINUTE);
        let service = services.get(self.service)?;
        let action = if self.is_support && random.chance(0.6) { Action::Decrypt } else { *random.pick(&READS)? };
        if random.chance(0.02) {
            // A typo or the wrong namespace, tried up to three times.
            let is_typo = random.chance(0.5);
            let key = if is_typo {
                format!("{}{}", service.key, random.between(0, 9))
            } else {
                random.pick(services)?.key.clone()
            };
            for attempt in 0..random.between(1, 4) {
                let record = caller.call(at + attempt * 7 * SECOND, Action::GetKey, &key);
                logs.write(if is_typo { record.refused(Outcome::Fail, "NOT_FOUND") } else { record.denied() });
            }
        } else if action == Action::Decrypt {
            logs.write(caller.use_key(at, action, &service.key, random.next()));
        } else if matches!(action, Action::GetKey | Action::ListKeyVersions) {
            logs.write(caller.call(at, action, &service.key));
        } else {
            logs.write(caller.call(at, action, &format!("namespaces/{}", service.workload.namespace)));
        }
        Some(())
    }
}

/// Returns an address on the internet. Staff, CI runners and attackers all get theirs here.
pub(super) fn public_address(random: &mut Random) -> IpAddr {
    let [a, b, c, ..] = random.next().to_be_bytes();
    IpAddr::from([random.between(20, 100) as u8, a, b, c])
}
