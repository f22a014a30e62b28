//! Model-based tests of the key lifecycle on a three-node cluster. They check invariants 1, 4 and 9 of ARCHITECTURE.md
//! under key changes, leader crashes and retries.
//!
//! tests/sim covers far more orderings, but only on the state machine. These tests generate, wrap, persist and use real
//! key material.

mod harness;
mod leader_crash;
mod model;

use proptest::prelude::*;
use proptest::sample::{Index, select};

use crate::support::short_or_long;
use harness::Harness;
use leader_crash::CrashPoint;
use model::KeyKind;

/// Maximum number of attempts to hit a crash point, each with a new change. On a busy machine, leadership may move
/// before the entry reaches the intended stage.
const MAX_ATTEMPTS: usize = 8;

/// A generated test operation. An `Index` selects among the keys, versions or requests that exist when the operation
/// runs.
#[derive(Clone, Copy, Debug)]
enum Operation {
    Create(KeyKind),
    Rotate(Index),
    Import(Index),
    /// Disables an old version, or destroys it if it is already disabled.
    Retire {
        version: Index,
        erase_now: bool,
    },
    /// Enables an old version. This must fail if the version is destroyed.
    Enable(Index),
    /// Resends an earlier request with the same request ID.
    Retry(Index),
}

fn operation_strategy() -> impl Strategy<Value = Operation> {
    prop_oneof![
        1 => select(&KeyKind::ALL).prop_map(Operation::Create),
        1 => any::<Index>().prop_map(Operation::Rotate),
        1 => any::<Index>().prop_map(Operation::Import),
        4 => any::<(Index, bool)>().prop_map(|(version, erase_now)| Operation::Retire { version, erase_now }),
        1 => any::<Index>().prop_map(Operation::Enable),
        2 => any::<Index>().prop_map(Operation::Retry),
    ]
}

async fn run_case(first_kind: KeyKind, steps: Vec<(Operation, Option<CrashPoint>)>) {
    let mut harness = Harness::start().await;
    harness.apply(harness.model.create(first_kind), None).await;
    for (operation, crash_point) in steps {
        let model = &harness.model;
        let old_versions = model.old_versions();
        let keys = model.keys.len();
        let change = match operation {
            Operation::Create(kind) => model.create(kind),
            Operation::Rotate(key) => model.rotate(key.index(keys)),
            Operation::Import(key) => model.import(key.index(keys)),
            Operation::Retire { .. } | Operation::Enable(_) if old_versions.is_empty() => model.rotate(0),
            Operation::Retire { version, erase_now } => model.retire(*version.get(&old_versions), erase_now),
            Operation::Enable(version) => model.enable(*version.get(&old_versions)),
            Operation::Retry(earlier) => {
                harness.retry(earlier).await;
                continue;
            }
        };
        harness.apply(change, crash_point).await;
    }
    harness.finish().await;
}

proptest! {
    // Elections make each case slow, so run few cases and do not shrink.
    #![proptest_config(ProptestConfig { max_shrink_iters: 0, ..ProptestConfig::with_cases(short_or_long(1, 4)) })]

    #[test]
    #[ignore = "slow"]
    fn key_versions_survive_crashes_and_retries(
        first in select(&KeyKind::ALL),
        steps in prop::collection::vec(
            (operation_strategy(), prop::option::weighted(0.25, select(&CrashPoint::ALL))),
            short_or_long(12_usize, 30),
        ),
    ) {
        tokio::runtime::Runtime::new().expect("starts").block_on(run_case(first, steps));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn key_changes_apply_once_at_every_crash_point() {
    let mut harness = Harness::start().await;
    harness.apply(harness.model.create(KeyKind::Aes), None).await;
    for (number, crash_point) in CrashPoint::ALL.into_iter().enumerate() {
        // The long run makes all three changes at each crash point. In the short run, they take turns.
        let [rotates, imports, destroys] = [0, 1, 2].map(|turn| short_or_long(number % 3 == turn, true));
        if rotates {
            hit_crash_point(&mut harness, crash_point, async |harness| harness.model.rotate(0)).await;
        }
        if imports {
            hit_crash_point(&mut harness, crash_point, async |harness| harness.model.import(0)).await;
        }
        let destruction = async |harness: &mut Harness| {
            harness.apply(harness.model.rotate(0), None).await;
            let version = harness.model.old_versions().pop().expect("rotation should leave an old version");
            harness.apply(harness.model.retire(version, false), None).await;
            harness.model.retire(version, false)
        };
        if destroys {
            hit_crash_point(&mut harness, crash_point, destruction).await;
        }
    }
    harness.finish().await;
}

/// Applies changes from `next` until the Raft logs show that the leader was killed at `crash_point`.
async fn hit_crash_point(
    harness: &mut Harness,
    crash_point: CrashPoint,
    next: impl AsyncFn(&mut Harness) -> model::Change,
) {
    for _ in 0..MAX_ATTEMPTS {
        let change = next(harness).await;
        if harness.apply(change, Some(crash_point)).await == Some(crash_point) {
            return;
        }
    }
    panic!("failed to kill the leader at {crash_point:?}");
}
