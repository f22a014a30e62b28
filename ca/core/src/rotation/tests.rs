//! Tests rotation with individual scenarios, and with weeks of simulated time in which a model that tracks every
//! agent's SVIDs checks invariant 8.

use proptest::prelude::*;

use super::*;
use crate::limits::{AUTHORITY_ACTIVE_PERIOD, AUTHORITY_LIFETIME, BUNDLE_ROOTS_MAX, SVID_TTL_DEFAULT};
use crate::testkit::NOW;

const HOUR: Millis = Millis::from_hours(1);

fn hours(n: u64) -> Time {
    NOW.after(Millis::from_hours(n))
}

fn generated_authority(node: u64, name: u8, generated: Time) -> Authority {
    Authority {
        node: NodeId(node),
        key: SpkiHash([name; 32]),
        certificate: Vec::new(),
        state: AuthorityState::Generated,
        generated,
        published: None,
        activated: None,
        deactivated: None,
        not_after: generated.after(AUTHORITY_LIFETIME),
        jwt_key: Vec::new(),
        published_sequence: 0,
        rotation_requested: None,
        tainted_sequence: 0,
    }
}

fn with_steps(mut authority: Authority, steps: &[(Step, Time)]) -> Authority {
    for (step, at) in steps {
        authority.advance(*step, *at, 10).expect("transition is allowed");
    }
    authority
}

fn published(node: u64, name: u8, at: Time) -> Authority {
    with_steps(generated_authority(node, name, at), &[(Step::Publish, at)])
}

fn active(node: u64, name: u8, at: Time) -> Authority {
    with_steps(published(node, name, at), &[(Step::Activate, at)])
}

fn due(now: Time, authorities: &[Authority], voters: &[u64], holders: &[SvidHolder]) -> Vec<DueAction> {
    let voters = voters.iter().copied().map(NodeId).collect();
    let svid_ttl_max = SVID_TTL_DEFAULT;
    let federation_refresh_interval = Millis::ZERO;
    due_actions(
        now,
        authorities,
        RotationContext {
            voters: &voters,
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

const UNRESPONSIVE: SvidHolder = SvidHolder { acknowledged: 0, replaced: 0, svids_expire: Time::NEVER };
const UP_TO_DATE: SvidHolder = SvidHolder { acknowledged: 10, replaced: 10, svids_expire: Time::NEVER };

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
    let expired = SvidHolder { svids_expire: hours(1), ..UNRESPONSIVE };
    assert_eq!(
        due(hours(1), &records, &[1, 2], &[UP_TO_DATE, expired]),
        [step(2, Step::Activate)],
        "the unresponsive agent's SVIDs have expired"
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
fn unresponsive_agent_is_refused_until_it_acknowledges() {
    let records = [active(1, 1, NOW), published(2, 2, NOW)];
    let check = |now, acknowledged| check_holder(now, acknowledged, &records, SVID_TTL_DEFAULT).is_ok();
    assert!(check(hours(1).before(Millis(1)), 0), "the grace period has not ended");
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
    assert_eq!(due(hours(60).before(Millis(1)), &records, &[1], &[UP_TO_DATE]), []);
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
    assert_eq!(due(hours(88).before(Millis(1)), &records, &[1], &[]), []);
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
    assert_eq!(due(hours(2).before(Millis(1)), &records, &[1], &[UP_TO_DATE, UNRESPONSIVE]), []);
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
    let rotating = Authority { rotation_requested: Some(hours(2)), ..active(1, 1, NOW) };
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
    let end = chain_end(&records, &[old]).expect("one is certified");
    assert!(may_activate(end, &records, &[old]) && end < records[0].signing_deadline());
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
    let next = [records[0].clone(), published(1, 3, resumed)];
    assert!(due(resumed, &next, &[1], &[UNRESPONSIVE]).contains(&step(3, Step::Activate)), "no SVID can be valid");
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
    svids: Vec<(Time, SpkiHash)>,
    unresponsive: bool,
}

/// A simulated cluster that runs the rotation logic, with agents that can become unresponsive.
struct Model {
    now: Time,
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
        let holder =
            |agent: &Agent| SvidHolder { acknowledged: agent.acknowledged, replaced: agent.replaced, ..UNRESPONSIVE };
        let holders: Vec<_> = self.agents.iter().map(holder).collect();
        loop {
            let voters = self.voters.clone();
            let svid_ttl_max = SVID_TTL_DEFAULT;
            let federation_refresh_interval = Millis::ZERO;
            let context = RotationContext {
                voters: &voters,
                holders: &holders,
                svid_ttl_max,
                federation_refresh_interval,
                external_sequence: None,
                certified: None,
            };
            let due = due_actions(self.now, &self.authorities, context);
            if due.is_empty() {
                break;
            }
            for due in due {
                self.perform(due);
            }
        }
        assert!(self.authorities.iter().filter(|a| a.is_in_bundle()).count() <= BUNDLE_ROOTS_MAX);
        self.authorities.retain(|authority| authority.state != AuthorityState::Retired);
        self.renew();
    }

    fn perform(&mut self, due: DueAction) {
        match due {
            DueAction::Generate(node) => {
                self.last_name = self.last_name.wrapping_add(1);
                self.authorities.push(generated_authority(node.0, self.last_name, self.now));
            }
            DueAction::Step(key, step) => {
                let index = self.authorities.iter().position(|a| a.key == key).expect("authority exists");
                match step {
                    // Two authorities can be due for publication when the bundle has room for only one. `apply` makes
                    // the same check.
                    Step::Publish if check_bundle_capacity(&self.authorities).is_err() => return,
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
        let deactivated = self.authorities.iter().filter_map(|record| record.deactivated).max().unwrap_or(NOW);
        let since = deactivated.max(self.authorities[index].published.expect("authority is published"));
        if !self.authorities.iter().any(|a| a.state == AuthorityState::Active)
            && self.now >= since.after(EMERGENCY_ACK_TIMEOUT)
        {
            return; // the only exception: no authority was able to sign
        }
        let sequence = self.authorities[index].published_sequence;
        for agent in &self.agents {
            let holds_svid = agent.svids.iter().any(|(expiry, _)| *expiry > self.now);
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
        if authority.activated.is_some() {
            let deactivated = authority.deactivated.expect("authority is deactivated");
            assert!(self.now >= deactivated.after(SVID_TTL_MAX) || self.now >= authority.not_after);
        }
    }

    /// Asserts that no agent holds an unexpired SVID from a tainted authority when it is retired.
    fn assert_svids_replaced(&self, index: usize) {
        let authority = &self.authorities[index];
        let holds_svid =
            |agent: &Agent| agent.svids.iter().any(|(expiry, issuer)| *expiry > self.now && *issuer == authority.key);
        assert!(
            self.agents.iter().all(|agent| !holds_svid(agent)),
            "a tainted root was retired while its SVIDs were in use"
        );
    }

    fn renew(&mut self) {
        let can_sign = |a: &&Authority| a.state == AuthorityState::Active && self.now < a.signing_deadline();
        let signer = self.authorities.iter().find(can_sign).map(|authority| authority.key);
        let tainted = |issuer: &SpkiHash| {
            self.authorities.iter().any(|record| record.key == *issuer && record.state == AuthorityState::Tainted)
        };
        for agent in &mut self.agents {
            agent.svids.retain(|(expiry, _)| *expiry > self.now);
            // An unresponsive agent requests SVIDs but never acknowledges a bundle.
            if !agent.unresponsive {
                agent.acknowledged = self.sequence;
            }
            let allowed = check_holder(self.now, agent.acknowledged, &self.authorities, SVID_TTL_DEFAULT).is_ok();
            if let Some(signer) = signer.filter(|_| allowed) {
                agent.svids.retain(|(_, issuer)| !tainted(issuer));
                agent.svids.push((self.now.after(SVID_TTL_DEFAULT), signer));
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
            Some(authority) => authority.rotation_requested = Some(now),
            None => {}
        }
    }

    fn all_voters_can_sign(&self) -> bool {
        let active = |node: &NodeId| {
            node_has_authority(&self.authorities, *node, |a| {
                a.state == AuthorityState::Active && self.now < a.signing_deadline()
            })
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
            let standby_time = authority.activated.unwrap_or(model.now).since(authority.generated);
            assert!(
                standby_time <= Millis(AUTHORITY_ACTIVE_PERIOD.0 + 2 * SVID_TTL_DEFAULT.0 + HOUR.0),
                "on standby for {standby_time}"
            );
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
    assert!(!may_activate(&records[..1], 0, minutes(1)) && may_activate(&records[..1], 0, EMERGENCY_ACK_TIMEOUT));
}
