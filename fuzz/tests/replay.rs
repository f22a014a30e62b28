//! Replays the committed and generated seeds, plus some mutations of each, in a normal build. All properties are
//! checked, but coverage is not collected. Targets that need `--cfg fuzzing` run only under `make fuzz`.

use std::path::Path;

use fuzz::engine::mutate::{Material, mutate};
use fuzz::engine::rng::Rng;
use fuzz::engine::{corpus, run};
use fuzz::targets;

const MUTANTS: usize = 100;
const BYTES_MAX: usize = 4_096;

#[test]
fn seeds_and_mutations_pass_all_checks() {
    for target in targets::ALL {
        let generated = (target.seeds)().into_iter().map(|input| ("made".to_owned(), input));
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus").join(target.name);
        let committed = corpus::read(&dir).expect("reads");
        let (mut rng, mut other) = (Rng::new(1), Vec::new());
        for (name, seed) in committed.into_iter().chain(generated) {
            let material = Material { tokens: &[], other: &other, compares: &[], bytes_max: BYTES_MAX };
            let mut input = seed.clone();
            for _ in 0..=MUTANTS {
                let result = std::panic::catch_unwind(|| run::replay(target, &input));
                assert!(result.is_ok(), "{}, from {name}: b\"{}\"", target.name, input.escape_ascii());
                mutate(&mut rng, &mut input, &material);
            }
            other = seed;
        }
    }
}
