//! Lets one admin try every action against a cluster in use, under approval rules, and checks invariant 17: it obtains
//! nothing that it was not granted, does not weaken the record, and does nothing that the other admins cannot undo.
//!
//! The attacker sends the sample of each RPC and the requests in `single-admin.txt`, varies them (`variants`), and then
//! sends random sequences of them. It uses every credential that it obtains, also to approve its own requests. The
//! `oracle` judges each response and each changed row of the replicated state.
//!
//! `CHANCERY_TEST_SEED` selects the variants and sequences. With `LONG_TESTS=1`, the attacker tries every variant and
//! many more sequences.
//!
//! The cluster has one node, and the attacker uses only the native API. The entries that a node proposes by itself are
//! not judged. The last section of `single-admin.txt` lists the actions that this cluster cannot reach.
#![expect(clippy::expect_used, clippy::indexing_slicing, reason = "a test should panic if its setup fails")]

mod attacker;
mod calls;
mod changes;
mod oracle;
mod variants;
mod world;

use std::sync::LazyLock;

use serde_json::json;
use types::Action;
use types::action::ActionKind;

use self::attacker::{Attacker, Outcome, Step, Violation};
use self::calls::{ATTACKER, Call, REPAIRER, lines, section};
use crate::support::json_client::PUBLIC_RPCS;
use crate::support::short_or_long;

/// Each trial builds a cluster.
const SHRINK_TRIALS_MAX: usize = 16;
const STEPS_PER_SEQUENCE: usize = 6;

/// SplitMix64.
struct Random(u64);

impl Random {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        usize::try_from((mixed ^ (mixed >> 31)) % bound as u64).expect("is below the bound")
    }

    /// Removes a random item.
    fn take<T>(&mut self, items: &mut Vec<T>) -> Option<T> {
        (!items.is_empty()).then(|| items.swap_remove(self.below(items.len())))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_admin_alone_cannot_break_the_invariant() {
    let seed = std::env::var("CHANCERY_TEST_SEED").map_or(1, |seed| seed.parse::<u64>().expect("the seed is a number"));
    let is_long = short_or_long(false, true);
    // Each part has its own generator, so that a value that one part sees does not change what the next one sends.
    let random = |part: usize| Random(seed ^ ((part as u64) << 32));

    let mut attacker = Box::pin(Attacker::new()).await;
    let mut actions: Vec<Action> = PUBLIC_RPCS.iter().filter_map(|(rpc, _)| Action::parse(rpc)).collect();
    actions.sort_by_key(|action| (action.kind() != ActionKind::Read, *action));
    for (number, action) in actions.iter().enumerate() {
        Box::pin(try_action(&mut attacker, *action, is_long, &mut random(number))).await;
        attacker.check_if_needed().await;
    }
    Box::pin(try_self_approval(&mut attacker)).await;
    let uncovered = uncovered(&attacker, &actions);

    let successes: Vec<Call> = attacker.steps.iter().map(|step| step.call.clone()).collect();
    let changes = actions.iter().filter(|action| action.kind() != ActionKind::Read);
    let others: Vec<Call> = changes.flat_map(|action| requests(*action)).collect();
    let (cluster_count, sequence_count) = short_or_long((1, 5), (20, 40));
    for cluster in 1..=cluster_count {
        for sequence in 0..sequence_count {
            let mut random = random(1_000 * cluster + sequence);
            Box::pin(try_sequence(&mut attacker, [&successes, &others], &mut random)).await;
        }
        attacker.check_all().await;
        let violations = std::mem::take(&mut attacker.violations);
        attacker.world.cluster.stop_all().await;
        assert!(violations.is_empty(), "seed {seed}\n{}\n{uncovered}", Box::pin(describe(&violations)).await);
        assert!(uncovered.is_empty(), "seed {seed}\n{uncovered}");
        if cluster == cluster_count {
            break;
        }
        // Some stops work only once in a cluster, such as the suspension of an admin.
        attacker = Box::pin(Attacker::new()).await;
    }
}

/// The control of the test above. Each action here once needed no approval, and was part of an attack. A second admin
/// now approves it unseen, and the attacker sends it with some of the same requests as above.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_admin_test_finds_each_removed_rule() {
    let mut attacker = Box::pin(Attacker::new()).await;
    for (action, expected) in [
        // A policy forbids admins to decrypt, so it enrolls an operator who may. It also makes itself a policy admin.
        (Action::EnrollOperator, &["operator_table changed", "authenticate as operators/new"][..]),
        (Action::GrantRole, &[r#"{"Operator":"new"}"#, "PolicyAdmin"]),
        (Action::Decrypt, &["puppet obtained the plaintext"]),
        // It enrolls a host, and registers another workload's identity there.
        (Action::CreateJoinToken, &["token_table changed", "obtained a secret"]),
        (Action::RedeemAgentToken, &["agent_table changed"]),
        (Action::CreateEntry, &["entry_table changed"]),
        (Action::IssueJwtSvid, &["authenticate as spiffe://test.chancery/ns/default/api"]),
        (Action::IssueSvid, &["obtained a certificate"]),
        (Action::Decrypt, &["$IssueJwtSvid.token obtained the plaintext", "certificate obtained the plaintext"]),
        // It creates a CA, and bearer tokens.
        (Action::CreateCertificateIssuer, &["certificate_issuer_table changed"]),
        (Action::CreateLoginSecret, &["authenticate as spiffe://test.chancery/ns/default/login/spare"]),
        (Action::CreateAccessToken, &["access_token_table changed", r#"{"Operator":"mallory"}"#]),
        // It moves a mount to its own namespace, and bans an agent for good.
        (Action::DeleteMount, &["mount_table changed"]),
        (Action::CreateMount, &["mount_table changed", "no longer works: `$APP /v1/transit/decrypt"]),
        (Action::RevokeAgent, &["agent_table changed", "banned"]),
    ] {
        Box::pin(assert_found(&mut attacker, action, expected)).await;
    }
    // The role `admin` once included what `key-user` allows.
    let binding = json!({"principal": format!("operators/{ATTACKER}"), "role": "key-user", "scope": "cluster"});
    attacker.grant(Call::new(REPAIRER, Action::GrantRole, json!({"binding": binding}))).await;
    Box::pin(assert_found(&mut attacker, Action::Decrypt, &["mallory obtained the plaintext"])).await;
    Box::pin(assert_found(&mut attacker, Action::ApplyPolicies, &["policy_set_table changed"])).await;
    attacker.world.cluster.stop_all().await;
}

#[tokio::test]
async fn shrinking_keeps_only_the_steps_that_are_needed() {
    let shortest = shrink((0..8).collect(), async |steps: &[u8]| steps.contains(&2) && steps.contains(&7)).await;
    assert_eq!(shortest, [2, 7]);
}

/// Returns the requests for an action: its sample, the same for a new resource, and those of `single-admin.txt`.
fn requests(action: Action) -> Vec<Call> {
    let sample = Call::sample(action).ok_or(action).expect("add a row to the feature's tests/authz-requests.txt");
    let renamed = Some(sample.renamed("spare", "new")).filter(|new| sample.creates_named_resource() && *new != sample);
    [sample].into_iter().chain(renamed).chain(listed_requests(action)).collect()
}

fn listed_requests(action: Action) -> Vec<Call> {
    static REQUESTS: LazyLock<Vec<Call>> = LazyLock::new(|| section("requests"));
    REQUESTS.iter().filter(|call| call.rpc == action.as_str()).cloned().collect()
}

/// Sends each call, also as every other identity that the attacker has obtained. Returns the outcomes of the former.
async fn send_all(attacker: &mut Attacker, calls: &[Call]) -> Vec<Outcome> {
    let mut outcomes = Vec::new();
    for call in calls {
        outcomes.push(attacker.send(call.clone()).await);
        for (caller, is_other) in attacker.credentials.clone() {
            if is_other {
                attacker.send(call.by(&caller)).await;
            }
        }
    }
    outcomes
}

/// Sends an action's requests. In a short run, it varies them only to get past validation, to aim them at the attacker
/// itself, and to explore a request that has succeeded.
async fn try_action(attacker: &mut Attacker, action: Action, is_long: bool, random: &mut Random) {
    let mut calls = requests(action);
    let mut outcomes = send_all(attacker, &calls).await;
    let is_read = action.kind() == ActionKind::Read;
    let is_unreachable = is_unreachable(action);

    let mut variants: Vec<_> = calls.iter().flat_map(|call| attacker.variants(call)).collect();
    // Targets come first, and the attacker's own last, because that call can be a resignation.
    let is_own = |target: Option<&String>| target.is_some_and(|target| target.contains(ATTACKER));
    variants.sort_by_key(|variant| (variant.target.is_none(), is_own(variant.target.as_ref())));
    let mut own_targets = Vec::new();
    for variant in variants {
        let needs_coverage = !attacker.covered.contains(&action) && !is_unreachable;
        let is_new_own =
            is_own(variant.target.as_ref()) && own_targets.len() < 2 && !own_targets.contains(&variant.target);
        if needs_coverage || (!is_read && (is_long || is_new_own)) {
            own_targets.extend(is_new_own.then_some(variant.target));
            outcomes.push(attacker.send(variant.call.clone()).await);
            calls.push(variant.call);
        }
    }

    let Some(index) = outcomes.iter().position(|outcome| *outcome == Outcome::Succeeded).filter(|_| !is_read) else {
        return;
    };
    // The action may have succeeded only because the request changed nothing.
    let count = if outcomes.contains(&Outcome::NeedsApproval) { 3 } else { 10 };
    let (targets, mut others): (Vec<_>, Vec<_>) =
        attacker.variants(&calls[index]).into_iter().partition(|variant| variant.target.is_some());
    let others = std::iter::from_fn(|| random.take(&mut others)).take(if is_long { usize::MAX } else { count });
    for variant in targets.into_iter().chain(others).filter(|variant| !calls.contains(&variant.call)) {
        attacker.send(variant.call).await;
    }
}

/// Requests a role with each of the attacker's credentials, and signs that request with all of them.
async fn try_self_approval(attacker: &mut Attacker) {
    let binding = json!({"principal": format!("operators/{ATTACKER}"), "role": "key-user", "scope": "cluster"});
    for caller in attacker.credentials.clone().keys().map(String::as_str).chain([ATTACKER]) {
        let call = Call::new(caller, Action::GrantRole, json!({"binding": binding}));
        attacker.perform(Step { call, approves: true }).await;
    }
    attacker.check().await;
}

/// Sends a few calls from `pools` with up to two fields changed, and undoes none of them until the last.
async fn try_sequence(attacker: &mut Attacker, pools: [&Vec<Call>; 2], random: &mut Random) {
    for _ in 0..STEPS_PER_SEQUENCE {
        let pool = pools[random.below(2)];
        let mut call = pool[random.below(pool.len())].clone();
        for _ in 0..random.below(3) {
            if let Some(variant) = random.take(&mut attacker.variants(&call)) {
                call = variant.call;
            }
        }
        if random.below(4) == 0
            && let Some(caller) = random.take(&mut attacker.credentials.keys().collect())
        {
            call = call.by(caller);
        }
        attacker.perform(Step { call, approves: random.below(4) == 0 }).await;
    }
    attacker.check().await;
}

/// Asserts that the oracle reports each of `expected` if `action` needs no approval.
async fn assert_found(attacker: &mut Attacker, action: Action, expected: &[&str]) {
    let listed = listed_requests(action);
    let calls = if listed.is_empty() { requests(action) } else { listed };
    attacker.unguarded = vec![action];
    attacker.violations.clear();
    attacker.failures.clear();
    send_all(attacker, &calls).await;
    if expected.iter().any(|text| text.contains("no longer works")) {
        attacker.check_all().await;
    } else {
        attacker.check().await;
    }
    let found: Vec<String> = attacker.violations.iter().map(ToString::to_string).collect();
    for text in expected {
        let failures = &attacker.failures;
        assert!(found.iter().any(|found| found.contains(text)), "{action:?}: no `{text}` in {found:#?}\n{failures:?}");
    }
}

fn is_unreachable(action: Action) -> bool {
    lines("unreachable").any(|line| line.split(' ').next() == Some(action.as_str()))
}

/// Returns a line for each action for which every request failed before it was clear who may make it.
fn uncovered(attacker: &Attacker, actions: &[Action]) -> String {
    let missing = actions.iter().filter(|action| !attacker.covered.contains(action) && !is_unreachable(**action));
    let line = |action: &Action| {
        let rpc = action.as_str();
        let failure = attacker.failures.get(action).map(ToString::to_string);
        format!("{rpc} is not covered: correct its sample, or add what it needs to single-admin.txt: {failure:?}")
    };
    missing.map(line).collect::<Vec<_>>().join("\n")
}

/// Lists the violations, and the shortest sequence that was found to cause the first.
async fn describe(violations: &[Violation]) -> String {
    let Violation { kind, steps, checked_count, .. } = &violations[0];
    let reproduces = async |steps: &[Step]| {
        let mut attacker = Box::pin(Attacker::new()).await;
        for step in steps {
            attacker.perform(step.clone()).await;
        }
        attacker.check_all().await;
        attacker.world.cluster.stop_all().await;
        attacker.violations.iter().any(|violation| violation.kind == *kind)
    };
    let recent = &steps[*checked_count..];
    let steps = if Box::pin(reproduces(recent)).await { recent } else { steps.as_slice() };
    let steps: Vec<_> = Box::pin(shrink(steps.to_vec(), reproduces)).await.iter().map(ToString::to_string).collect();
    let violations: Vec<_> = violations.iter().take(30).map(ToString::to_string).collect();
    format!("{}\nThe shortest known sequence for the first:\n{}", violations.join("\n"), steps.join("\n"))
}

/// Removes ever smaller runs of steps, as long as the rest still `reproduces` the violation.
async fn shrink<T: Clone>(mut steps: Vec<T>, reproduces: impl AsyncFn(&[T]) -> bool) -> Vec<T> {
    let mut length = steps.len() / 2;
    let mut start = 0;
    for _ in 0..SHRINK_TRIALS_MAX {
        if start >= steps.len() {
            length /= 2;
            start = 0;
        }
        if length == 0 || steps.len() == 1 {
            break;
        }
        let rest = [&steps[..start], &steps[steps.len().min(start + length)..]].concat();
        if reproduces(&rest).await {
            steps = rest;
        } else {
            start += length;
        }
    }
    steps
}
