//! The lives of keys on three processes, beside a model: invariants 1, 4 and 9 under changes, deaths and retries.
//!
//! tests/sim plays far more orders, on the state machine alone. Here material is really drawn, wrapped, written and used.

mod death;
mod model;
mod world;

use proptest::prelude::*;
use proptest::sample::{Index, select};

use death::Death;
use model::Kind;
use world::World;

/// On a busy machine leadership may move before a stage is reached; then it is aimed at again, with another change.
const ATTEMPTS: usize = 8;

/// What somebody asks for. An index chooses among what there is by then.
#[derive(Clone, Copy, Debug)]
enum Wish {
    Create(Kind),
    Rotate(Index),
    Import(Index),
    /// One stage towards the end of an old version: it is disabled, then destroyed.
    Retire {
        version: Index,
        erase_now: bool,
    },
    /// One stage back, which a destroyed version must refuse.
    Enable(Index),
    /// An earlier request once more, with its id.
    Retry(Index),
}

fn wish() -> impl Strategy<Value = Wish> {
    prop_oneof![
        1 => select(&Kind::ALL).prop_map(Wish::Create),
        1 => any::<Index>().prop_map(Wish::Rotate),
        1 => any::<Index>().prop_map(Wish::Import),
        4 => any::<(Index, bool)>().prop_map(|(version, erase_now)| Wish::Retire { version, erase_now }),
        1 => any::<Index>().prop_map(Wish::Enable),
        2 => any::<Index>().prop_map(Wish::Retry),
    ]
}

async fn play(first: Kind, steps: Vec<(Wish, Option<Death>)>) {
    let mut world = World::form().await;
    world.change(world.model.create(first), None).await;
    for (wish, death) in steps {
        let model = &world.model;
        let (old, keys) = (model.old_versions(), model.keys.len());
        let change = match wish {
            Wish::Create(kind) => model.create(kind),
            Wish::Rotate(key) => model.rotate(key.index(keys)),
            Wish::Import(key) => model.import(key.index(keys)),
            Wish::Retire { .. } | Wish::Enable(_) if old.is_empty() => model.rotate(0),
            Wish::Retire { version, erase_now } => model.retire(*version.get(&old), erase_now),
            Wish::Enable(version) => model.enable(*version.get(&old)),
            Wish::Retry(earlier) => {
                world.retry(earlier).await;
                continue;
            }
        };
        world.change(change, death).await;
    }
    world.end().await;
}

proptest! {
    // A case takes as long as its elections do, so there are few and none is shrunk. `PROPTEST_CASES` asks for more.
    #![proptest_config(ProptestConfig { max_shrink_iters: 0, ..ProptestConfig::with_cases(2) })]

    #[test]
    #[ignore = "slow: run by `make test-slow`"]
    fn no_order_of_changes_deaths_and_retries_bares_doubles_or_revives_a_version(
        first in select(&Kind::ALL),
        steps in prop::collection::vec((wish(), prop::option::weighted(0.25, select(&Death::ALL))), 30),
    ) {
        tokio::runtime::Runtime::new().expect("starts").block_on(play(first, steps));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: run by `make test-slow`"]
async fn rotation_import_and_destruction_are_done_once_wherever_their_entry_is_when_the_leader_dies() {
    let mut world = World::form().await;
    world.change(world.model.create(Kind::Aes), None).await;
    for death in Death::ALL {
        aim(&mut world, death, async |world| world.model.rotate(0)).await;
        aim(&mut world, death, async |world| world.model.import(0)).await;
        let destruction = async |world: &mut World| {
            world.change(world.model.rotate(0), None).await;
            let version = world.model.old_versions().pop().expect("was rotated");
            world.change(world.model.retire(version, false), None).await;
            world.model.retire(version, false)
        };
        aim(&mut world, death, destruction).await;
    }
    world.end().await;
}

/// Has such changes made until the disks show that the leader died at that stage of one.
async fn aim(world: &mut World, death: Death, next: impl AsyncFn(&mut World) -> model::Change) {
    for _ in 0..ATTEMPTS {
        let change = next(world).await;
        if world.change(change, Some(death)).await == Some(death) {
            return;
        }
    }
    panic!("the leader never died at {death:?}");
}
