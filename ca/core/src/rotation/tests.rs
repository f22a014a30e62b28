//! Tests rotation with individual scenarios, and with weeks of simulated time in which a model that tracks every
//! agent's SVIDs checks invariant 8.

use proptest::prelude::*;
use types::RunningTime;

use super::*;
use crate::limits::{AUTHORITY_LIFETIME, SVID_TTL_DEFAULT, SVID_TTL_MAX};
use crate::testkit::START as NOW;

const HOUR: Millis = Millis::from_hours(1);

fn hours(n: u64) -> Moment {
    NOW.after(Millis::from_hours(n))
}

fn just_before(moment: Moment) -> Moment {
    Moment::start(moment.wall.before(Millis(1)))
}

fn generated_authority(node: u64, name: u8, generated: Moment) -> Authority {
    Authority {
        node: NodeId(node),
        key: SpkiHash([name; 32]),
        certificate: Vec::new(),
        state: AuthorityState::Generated,
        generated: generated.wall,
        published: None,
        activated: None,
        deactivated: None,
        not_after: generated.wall.after(AUTHORITY_LIFETIME),
        jwt_key: Vec::new(),
        published_sequence: 0,
        rotation_requested: None,
        tainted_sequence: 0,
        last_signed: None,
    }
}

fn with_steps(mut authority: Authority, steps: &[(Step, Moment)]) -> Authority {
    for (step, at) in steps {
        authority.advance(*step, *at, 10).expect("transition is allowed");
    }
    authority
}

fn published(node: u64, name: u8, at: Moment) -> Authority {
    with_steps(generated_authority(node, name, at), &[(Step::Publish, at)])
}

fn active(node: u64, name: u8, at: Moment) -> Authority {
    with_steps(published(node, name, at), &[(Step::Activate, at)])
}

fn due(now: Moment, authorities: &[Authority], voters: &[u64], holders: &[SvidHolder]) -> Vec<DueAction> {
    let voters = voters.iter().copied().map(NodeId).collect();
    let svid_ttl_max = SVID_TTL_DEFAULT;
    let federation_refresh_interval = Millis::ZERO;
    due_actions(
        now,
        authorities,
        RotationContext {
            voters: &voters,
            unavailable: &[],
            holders,
            svid_ttl_max,
            federation_refresh_interval,
            external_sequence: None,
            certified: None,
        },
    )
}

fn step(name: u8, step: Step) -> DueAction {
    DueAction::Step(SpkiHash([name; 32]), step)
}

const UNRESPONSIVE: SvidHolder = SvidHolder { acknowledged: 0, replaced: 0 };
const UP_TO_DATE: SvidHolder = SvidHolder { acknowledged: 10, replaced: 10 };

#[test]
fn first_authority_activates_immediately() {
    assert_eq!(due(NOW, &[], &[1, 2], &[]), [DueAction::Generate(NodeId(1)), DueAction::Generate(NodeId(2))]);
    assert_eq!(due(NOW, &[generated_authority(1, 1, NOW)], &[1], &[]), [step(1, Step::Publish)]);
    assert_eq!(due(NOW, &[published(1, 1, NOW)], &[1], &[]), [step(1, Step::Activate)]);
    let second = [active(1, 1, NOW), published(1, 2, NOW)];
    assert_eq!(due(NOW, &second, &[1], &[]), [], "the standby waits for the active period to end");
    let others = [active(1, 1, NOW), published(2, 2, NOW)];
    assert_eq!(
        due(NOW, &others, &[1, 2], &[]),
        [step(2, Step::Activate), DueAction::Generate(NodeId(1))],
        "without agents no SVID can exist"
    );
}

#[test]
fn p57_activation_waits_for_live_agents() {
    let records = [active(1, 1, NOW), published(1, 3, NOW), published(2, 2, NOW)];
    assert_eq!(
        due(NOW, &records, &[1, 2], &[UP_TO_DATE]),
        [],
        "the root must be in the bundle for an hour even if all agents acknowledged it"
    );
    assert_eq!(due(hours(1), &records, &[1, 2], &[UP_TO_DATE]), [step(2, Step::Activate)]);
    assert_eq!(
        due(hours(1), &records, &[1, 2], &[UP_TO_DATE, UNRESPONSIVE]),
        [],
        "one agent has not acknowledged the root"
    );
    assert_eq!(
        due(hours(2), &records, &[1, 2], &[UP_TO_DATE, UNRESPONSIVE]),
        [step(2, Step::Activate)],
        "an unresponsive agent delays activation but cannot block it"
    );
}

#[test]
fn p57_activation_waits_three_federation_refreshes() {
    let records = [active(1, 1, NOW), published(2, 2, NOW)];
    let voters = [NodeId(1), NodeId(2)].into();
    let minutes = |n: u64| Millis::from_secs(60 * n);
    let may_activate = |after, federation_refresh_interval| {
        let context = RotationContext {
            voters: &voters,
            unavailable: &[],
            holders: &[UP_TO_DATE],
            svid_ttl_max: minutes(1),
            federation_refresh_interval,
            external_sequence: None,
            certified: None,
        };
        check_activation(NOW.after(after), &records[1], &records, context).is_ok()
    };
    assert!(may_activate(minutes(1), Millis::ZERO));
    assert!(!may_activate(minutes(14), minutes(5)));
    assert!(may_activate(minutes(15), minutes(5)));
}

#[test]
fn root_is_activated_early_if_only_an_unavailable_voter_could_sign() {
    let records = [active(1, 1, NOW), published(2, 2, NOW)];
    let voters = [NodeId(1), NodeId(2)].into();
    let may_activate = |unavailable: &[NodeId]| {
        let context = RotationContext {
            voters: &voters,
            unavailable,
            holders: &[UP_TO_DATE],
            svid_ttl_max: SVID_TTL_DEFAULT,
            federation_refresh_interval: Millis::ZERO,
            external_sequence: None,
            certified: None,
        };
        check_activation(NOW.after(Millis::from_secs(60)), &records[1], &records, context).is_ok()
    };
    assert!(!may_activate(&[]));
    assert!(may_activate(&[NodeId(1)]));
    assert!(!may_activate(&[NodeId(1), NodeId(2)]), "the activation would not help");
}

#[test]
fn unresponsive_agent_is_refused_until_it_acknowledges() {
    let records = [active(1, 1, NOW), published(2, 2, NOW)];
    let check = |now, acknowledged| check_holder(now, acknowledged, &records, SVID_TTL_DEFAULT).is_ok();
    assert!(check(just_before(hours(1)), 0), "the grace period has not ended");
    assert!(!check(hours(1), 9));
    assert!(check(hours(1), 10));
    let drained = with_steps(records[0].clone(), &[(Step::Drain, hours(1))]);
    assert!(
        check_holder(hours(9), 0, &[drained], SVID_TTL_DEFAULT).is_ok(),
        "a draining authority needs no acknowledgment"
    );
}

#[test]
fn authority_rotates_after_sixty_hours() {
    let records = [active(1, 1, NOW), published(1, 2, NOW)];
    assert_eq!(due(just_before(hours(60)), &records, &[1], &[UP_TO_DATE]), []);
    assert_eq!(due(hours(60), &records, &[1], &[UP_TO_DATE]), [step(2, Step::Activate), step(1, Step::Drain)]);
    let without_successor = [active(1, 1, NOW)];
    assert_eq!(
        due(hours(60), &without_successor, &[1], &[UP_TO_DATE]),
        [DueAction::Generate(NodeId(1))],
        "stays active while there is no successor"
    );
    assert_eq!(
        due(hours(140), &without_successor, &[1], &[UP_TO_DATE]),
        [step(1, Step::Drain), DueAction::Generate(NodeId(1))],
        "drains at its signing deadline"
    );
}

#[test]
fn p58_root_retires_after_its_svids_expire() {
    let drained = with_steps(active(1, 1, NOW), &[(Step::Drain, hours(60))]);
    let records = [drained, active(1, 2, hours(60)), published(1, 3, hours(60))];
    assert_eq!(due(just_before(hours(88)), &records, &[1], &[]), []);
    assert_eq!(due(hours(88), &records, &[1], &[]), [step(1, Step::Retire)]);
}

#[test]
fn tainted_authority_retires_after_svids_are_replaced() {
    let tainted = with_steps(active(1, 1, NOW), &[(Step::Taint, hours(1))]);
    let records = [tainted, active(1, 2, hours(1)), published(1, 3, hours(1))];
    assert_eq!(
        due(hours(1), &records, &[1], &[UP_TO_DATE]),
        [step(1, Step::Retire)],
        "every agent has replaced its SVIDs"
    );
    assert_eq!(due(hours(1), &records, &[1], &[]), [step(1, Step::Retire)], "no agent holds its SVIDs");
    // All SVIDs expire within an hour, long before a drained authority would be retired.
    assert_eq!(due(just_before(hours(2)), &records, &[1], &[UP_TO_DATE, UNRESPONSIVE]), []);
    assert_eq!(due(hours(2), &records, &[1], &[UP_TO_DATE, UNRESPONSIVE]), [step(1, Step::Retire)]);
}

#[test]
fn acknowledged_root_activates_early_without_active_authority() {
    let tainted = with_steps(active(1, 1, NOW), &[(Step::Taint, NOW)]);
    let records = [tainted, published(1, 2, NOW)];
    assert!(due(NOW, &records, &[1], &[UP_TO_DATE]).contains(&step(2, Step::Activate)));
    assert!(
        !due(NOW, &records, &[1], &[UP_TO_DATE, UNRESPONSIVE]).contains(&step(2, Step::Activate)),
        "one agent lacks the root"
    );
    let later = NOW.after(EMERGENCY_ACK_TIMEOUT);
    assert!(
        due(later, &records, &[1], &[UP_TO_DATE, UNRESPONSIVE]).contains(&step(2, Step::Activate)),
        "the wait for that agent times out"
    );
    let other = [records.as_slice(), &[active(2, 3, NOW)]].concat();
    assert!(
        !due(NOW, &other, &[1, 2], &[UP_TO_DATE]).contains(&step(2, Step::Activate)),
        "another authority is still active"
    );
}

#[test]
fn requested_rotation_happens_once_successor_is_ready() {
    let rotating = Authority { rotation_requested: Some(hours(2).wall), ..active(1, 1, NOW) };
    let records = [rotating.clone(), published(1, 2, NOW)];
    assert_eq!(due(hours(2), &records, &[1], &[UP_TO_DATE]), [step(2, Step::Activate), step(1, Step::Drain)]);
    let without_successor = [rotating, published(1, 2, hours(2))];
    assert_eq!(
        due(hours(2), &without_successor, &[1], &[UP_TO_DATE]),
        [],
        "stays active until its successor has propagated"
    );
}

#[test]
fn uncertified_authority_waits_while_a_certified_one_can_sign() {
    let voters = [NodeId(1), NodeId(2)].into();
    let may_activate = |now, records: &[Authority], certified: &[SpkiHash]| {
        let context = RotationContext {
            voters: &voters,
            unavailable: &[],
            holders: &[],
            svid_ttl_max: SVID_TTL_DEFAULT,
            federation_refresh_interval: Millis::ZERO,
            external_sequence: None,
            certified: Some(certified),
        };
        check_activation(now, &records[1], records, context).is_ok()
    };
    // The certified authority is another voter's, to which this one relays.
    let records = [active(1, 1, NOW), published(2, 2, hours(60))];
    let old = records[0].key;
    let new = records[1].key;
    assert!(may_activate(hours(60), &records, &[old, new]));
    assert!(!may_activate(hours(139), &records, &[old]));
    let end = chain_end(hours(60).wall, &records, &[old]).expect("one is certified");
    assert!(may_activate(Moment::start(end), &records, &[old]) && end < records[0].signing_deadline());
    // Without any certified authority, the issuer gets a moment to sign.
    assert!(!may_activate(hours(60), &records, &[]) && may_activate(hours(61), &records, &[]));
}

#[test]
fn activation_is_immediate_after_long_downtime() {
    let records = [active(1, 1, NOW), published(1, 2, NOW)];
    let resumed = NOW.after(Millis::from_days(8));
    assert_eq!(
        due(resumed, &records, &[1], &[UNRESPONSIVE]),
        [step(1, Step::Drain), step(2, Step::Retire), DueAction::Generate(NodeId(1))],
        "both have passed their NotAfter"
    );
    let resumed = Moment { running: NOW.running, ..resumed };
    assert_eq!(due(resumed, &records, &[1], &[UNRESPONSIVE]), [DueAction::Generate(NodeId(1))], "clocks may be wrong");
    let next = [records.as_slice(), &[published(1, 3, resumed)]].concat();
    assert_eq!(due(resumed, &next, &[1], &[UNRESPONSIVE]), [step(3, Step::Activate)], "no SVID can be valid");
}

#[test]
fn authorities_of_removed_voter_are_retired() {
    let records = [active(2, 1, NOW), published(2, 2, NOW), generated_authority(2, 3, NOW)];
    let removed = due(NOW, &records, &[], &[UP_TO_DATE]);
    assert_eq!(removed, [step(1, Step::Drain), step(2, Step::Retire), step(3, Step::Retire)]);
}

#[test]
fn full_bundle_blocks_publication() {
    let mut records: Vec<_> = (0..BUNDLE_ROOTS_MAX as u8).map(|n| active(u64::from(n), n, NOW)).collect();
    records.push(generated_authority(99, 99, NOW));
    assert!(!due(NOW, &records, &[99], &[]).contains(&step(99, Step::Publish)));
    records[0].state = AuthorityState::Retired;
    assert!(due(NOW, &records, &[99], &[]).contains(&step(99, Step::Publish)));
}

#[test]
fn restored_cluster_makes_space_in_a_bundle_of_draining_roots() {
    let minutes = |n: u64| NOW.after(Millis::from_secs(60 * n));
    let draining = |name, from, to| with_steps(active(1, name, minutes(from)), &[(Step::Drain, minutes(to))]);
    let mut records: Vec<_> = (0..BUNDLE_ROOTS_MAX as u8).map(|name| draining(name, 0, 10)).collect();
    records[7] = draining(7, 10, 11);
    assert_eq!(due(minutes(12), &records, &[99], &[]), [step(7, Step::Retire)], "it signed for the shortest time");

    records[3] = draining(3, 0, 5);
    let later = minutes(5).after(SVID_TTL_DEFAULT);
    assert_eq!(due(later, &records, &[99], &[]), [step(3, Step::Retire)], "its SVIDs have expired");

    records[3].state = AuthorityState::Retired;
    assert_eq!(due(later, &records, &[99], &[]), [DueAction::Generate(NodeId(99))]);

    records.push(active(99, 99, later));
    assert_eq!(due(later, &records, &[99], &[]), [], "a standby authority displaces nothing");
}

/// The actual state of a simulated agent.
struct Agent {
    acknowledged: u64,
    replaced: u64,
    /// The expiry time and signing authority of each SVID.
    svids: Vec<(RunningTime, SpkiHash)>,
    unresponsive: bool,
}

/// A simulated cluster that runs the rotation logic, with agents that can become unresponsive.
struct Model {
    now: Moment,
    voters: BTreeSet<NodeId>,
    authorities: Vec<Authority>,
    agents: Vec<Agent>,
    sequence: u64,
    last_name: u8,
}

impl Model {
    fn new(voters: u64, agents: usize) -> Self {
        let agents = (0..agents)
            .map(|_| Agent { acknowledged: 0, replaced: 0, svids: Vec::new(), unresponsive: false })
            .collect();
        let voters = (1..=voters).map(NodeId).collect();
        Self { now: NOW, voters, authorities: Vec::new(), agents, sequence: 0, last_name: 0 }
    }

    /// Advances time, performs all due actions, and lets the agents acknowledge and renew.
    fn tick(&mut self, length: Millis) {
        self.now = self.now.after(length);
        // The state machine does not know which SVIDs agents hold, so it lists every enrolled agent and assumes the
        // worst.
        let holder = |agent: &Agent| SvidHolder { acknowledged: agent.acknowledged, replaced: agent.replaced };
        let holders: Vec<_> = self.agents.iter().map(holder).collect();
        loop {
            let voters = self.voters.clone();
            let svid_ttl_max = SVID_TTL_DEFAULT;
            let federation_refresh_interval = Millis::ZERO;
            let context = RotationContext {
                voters: &voters,
                unavailable: &[],
                holders: &holders,
                svid_ttl_max,
                federation_refresh_interval,
                external_sequence: None,
                certified: None,
            };
            let due = due_actions(self.now, &self.authorities, context);
            // `apply` checks each action against the state that the previous one left.
            let Some(first) = due.first() else { break };
            self.perform(*first);
        }
        assert!(self.authorities.iter().filter(|a| a.is_in_bundle()).count() <= BUNDLE_ROOTS_MAX);
        self.authorities.retain(|authority| authority.state != AuthorityState::Retired);
        self.renew();
    }

    fn perform(&mut self, due: DueAction) {
        match due {
            // `apply` publishes an authority in the entry that records it.
            DueAction::Generate(node) => {
                let is_free = |name: &u8| self.authorities.iter().all(|a| a.key != SpkiHash([*name; 32]));
                self.last_name = (self.last_name..=u8::MAX).skip(1).chain(0..=u8::MAX).find(is_free).expect("exists");
                self.authorities.push(generated_authority(node.0, self.last_name, self.now));
                self.perform(step(self.last_name, Step::Publish));
            }
            DueAction::Step(key, step) => {
                let index = self.authorities.iter().position(|a| a.key == key).expect("authority exists");
                match step {
                    // The agents of this model do not follow clocks that jump.
                    _ if self.now.wall.0 != self.now.running.0 => {}
                    Step::Retire if self.authorities[index].state == AuthorityState::Tainted => {
                        self.assert_svids_replaced(index)
                    }
                    Step::Activate => self.assert_root_propagated(index),
                    Step::Retire => self.assert_svids_expired(index),
                    _ => {}
                }
                self.sequence += 1;
                self.authorities[index].advance(step, self.now, self.sequence).expect("a due transition is allowed");
            }
        }
    }

    /// Asserts invariant 8: every agent whose workloads could be presented with an SVID from this authority has the
    /// authority's root.
    fn assert_root_propagated(&self, index: usize) {
        let changes = self.authorities.iter().filter_map(|a| a.deactivated).chain(self.authorities[index].published);
        let since = changes.map(|at| at.running).max().expect("authority is published");
        if self.signers().is_empty() && self.now.running >= since.after(EMERGENCY_ACK_TIMEOUT) {
            return; // the only exception: no authority was able to sign
        }
        let sequence = self.authorities[index].published_sequence;
        for agent in &self.agents {
            let holds_svid = agent.svids.iter().any(|(expiry, _)| *expiry > self.now.running);
            assert!(
                !holds_svid || agent.acknowledged >= sequence,
                "an agent with a valid SVID has not acknowledged the root"
            );
        }
    }

    /// Asserts requirement 58: a root is retired only after its SVIDs have expired, at most 28 hours after it stopped
    /// signing.
    fn assert_svids_expired(&self, index: usize) {
        let authority = &self.authorities[index];
        if authority.activated.is_some() && authority.not_before() <= self.now.wall {
            let deactivated = authority.deactivated.expect("authority is deactivated");
            let last_signed = deactivated.wall.min(authority.signing_deadline());
            let is_full = self.authorities.iter().filter(|a| a.is_in_bundle()).count() == BUNDLE_ROOTS_MAX;
            assert!(self.now.wall >= last_signed.after(if is_full { SVID_TTL_DEFAULT } else { SVID_TTL_MAX }));
        }
    }

    /// Asserts that no agent holds an unexpired SVID from a tainted authority when it is retired.
    fn assert_svids_replaced(&self, index: usize) {
        let authority = &self.authorities[index];
        let holds_svid = |agent: &Agent| {
            agent.svids.iter().any(|(expiry, issuer)| *expiry > self.now.running && *issuer == authority.key)
        };
        assert!(
            self.agents.iter().all(|agent| !holds_svid(agent)),
            "a tainted root was retired while its SVIDs were in use"
        );
    }

    fn signers(&self) -> Vec<SpkiHash> {
        self.authorities.iter().filter(|a| a.state_at(self.now.wall) == AuthorityState::Active).map(|a| a.key).collect()
    }

    /// Sets the clocks, and runs for three seconds, in which the agents can acknowledge a new root.
    fn set_clocks(&mut self, wall: Time) {
        self.authorities.iter_mut().for_each(|authority| authority.mark_signing(self.now));
        self.now.wall = wall;
        for _ in 0..3 {
            self.tick(Millis::from_secs(1));
        }
        assert!(!self.signers().is_empty(), "{} voters cannot sign at {wall}", self.voters.len());
    }

    fn renew(&mut self) {
        let signer = self.signers().first().copied();
        let tainted = |issuer: &SpkiHash| {
            self.authorities.iter().any(|record| record.key == *issuer && record.state == AuthorityState::Tainted)
        };
        for agent in &mut self.agents {
            agent.svids.retain(|(expiry, _)| *expiry > self.now.running);
            // An unresponsive agent requests SVIDs but never acknowledges a bundle.
            if !agent.unresponsive {
                agent.acknowledged = self.sequence;
            }
            let allowed = check_holder(self.now, agent.acknowledged, &self.authorities, SVID_TTL_DEFAULT).is_ok();
            if let Some(signer) = signer.filter(|_| allowed) {
                agent.svids.retain(|(_, issuer)| !tainted(issuer));
                agent.svids.push((self.now.running.after(SVID_TTL_DEFAULT), signer));
            }
            if !agent.unresponsive && !agent.svids.iter().any(|(_, issuer)| tainted(issuer)) {
                agent.replaced = self.sequence;
            }
        }
    }

    /// Taints an active authority, or requests its rotation.
    fn taint_or_rotate(&mut self, index: usize, tainted: bool) {
        self.sequence += 1;
        let now = self.now;
        let sequence = self.sequence;
        let mut active = self.authorities.iter_mut().filter(|a| a.state == AuthorityState::Active);
        match active.nth(index) {
            Some(authority) if tainted => authority.advance(Step::Taint, now, sequence).expect("authority is active"),
            Some(authority) => authority.rotation_requested = Some(now.wall),
            None => {}
        }
    }

    fn all_voters_can_sign(&self) -> bool {
        let active = |node: &NodeId| {
            node_has_authority(&self.authorities, *node, |a| a.state_at(self.now.wall) == AuthorityState::Active)
        };
        self.voters.iter().all(active)
    }
}

#[test]
fn five_voters_run_for_two_months() {
    let mut model = Model::new(5, 3);
    model.agents[2].unresponsive = true;
    for tick in 0..60 * 24 * 4 {
        model.tick(Millis(HOUR.0 / 4));
        assert!(tick < 12 || model.all_voters_can_sign(), "tick {tick}: a voter has no active authority");
        for authority in &model.authorities {
            let standby_time = authority.activated.unwrap_or(model.now).wall.since(authority.generated);
            assert!(
                standby_time <= Millis(AUTHORITY_ACTIVE_PERIOD.0 + 2 * SVID_TTL_DEFAULT.0 + HOUR.0),
                "on standby for {standby_time}"
            );
        }
    }
}

#[test]
fn good_roots_outlast_wrong_clocks_and_sign_again() {
    for (voters, days) in [(1, 365), (3, 365), (5, 365), (7, 365), (3, -365), (7, -365)] {
        let mut model = Model::new(voters, 2);
        for _ in 0..3 {
            model.tick(HOUR);
        }
        model.agents[0].unresponsive = true;
        let right = model.now;
        let signers = model.signers();
        for restart in 1..=25 {
            model.set_clocks(Time(right.wall.0.saturating_add_signed(restart * days * 86_400_000)));
        }
        model.now.wall = right.wall.after(model.now.running.since(right.running));
        assert_eq!(model.signers(), signers, "{voters} voters, {days} days");
        assert!(model.all_voters_can_sign());
        // The wrong roots leave by running time, and do not stop rotation meanwhile.
        model.agents[0].unresponsive = false;
        for hour in 0..8 * 24 {
            model.tick(HOUR);
            assert!(!model.signers().is_empty(), "{voters} voters, {days} days, hour {hour}");
        }
        assert!(model.authorities.iter().all(|a| a.not_after.0.abs_diff(model.now.wall.0) <= AUTHORITY_LIFETIME.0));
    }
}

#[test]
fn issuance_continues_while_running_time_hardly_moves() {
    for voters in [1, 3, 5, 7] {
        let mut model = Model::new(voters, 2);
        for day in 0..60 {
            model.set_clocks(NOW.wall.after(Millis::from_days(day)));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    /// Simulates long suspensions, agents that stop and resume responding, and voters that join and leave.
    #[test]
    fn no_authority_signs_before_its_root_propagates(
        events in prop::collection::vec((0u64..10, 0usize..4, any::<bool>(), 0u64..13), 1..120),
    ) {
        let mut model = Model::new(3, 4);
        for (quarters, agent, unresponsive, voter) in events {
            model.agents[agent].unresponsive = unresponsive;
            match voter {
                8 => model.tick(Millis::from_hours(30)),
                9 => model.tick(Millis::from_days(8)),
                // Toggle whether node 4 is a voter.
                10 if !model.voters.remove(&NodeId(4)) => drop(model.voters.insert(NodeId(4))),
                11 | 12 => model.taint_or_rotate(agent, voter == 11),
                _ => {}
            }
            model.tick(Millis(quarters * HOUR.0 / 4));
        }
    }
}

#[test]
fn activation_waits_for_the_external_issuer_unless_no_authority_can_sign() {
    let minutes = |count: u64| Millis::from_secs(count * 60);
    let may_activate = |records: &[Authority], sequence: u64, after: Millis| {
        let context = RotationContext {
            voters: &[NodeId(1)].into(),
            unavailable: &[],
            holders: &[],
            svid_ttl_max: minutes(1),
            federation_refresh_interval: Millis::ZERO,
            external_sequence: Some(sequence),
            certified: None,
        };
        check_activation(NOW.after(after), &records[0], records, context).is_ok()
    };
    let records = [published(2, 2, NOW), active(1, 1, NOW)];
    let needed = records[0].published_sequence;
    assert!(may_activate(&records, needed, minutes(60)) && !may_activate(&records, needed - 1, minutes(60)));
    assert!(!may_activate(&records[..1], 0, Millis(1)) && may_activate(&records[..1], 0, EMERGENCY_ACK_TIMEOUT));
}
