//! Runs every target on its committed and generated seeds, and on some mutations of each, without a fuzzer.

use std::path::Path;

use fuzz::targets;

#[test]
fn seeds_and_mutations_pass_all_checks() {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus");
    let mut failures = Vec::new();
    for target in targets::ALL {
        let files = std::fs::read_dir(corpus.join(target.name)).into_iter().flatten();
        let committed = files.map(|file| std::fs::read(file.expect("lists").path()).expect("reads"));
        let mut inputs = committed.chain((target.seeds)()).flat_map(with_mutations);
        if let Some(input) = inputs.find(|input| std::panic::catch_unwind(|| target.run(input)).is_err()) {
            failures.push(format!("{}: b\"{}\"", target.name, input.escape_ascii()));
        }
    }
    std::fs::remove_dir_all(targets::scratch_dir()).expect("removes");
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}

#[test]
fn every_corpus_directory_has_a_target() {
    for entry in std::fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus")).expect("lists") {
        let name = entry.expect("lists").file_name();
        assert!(targets::ALL.iter().any(|target| name == target.name), "no target is named {name:?}");
    }
}

/// Returns the seed, followed by copies that are truncated or have one byte changed, at evenly spaced positions.
fn with_mutations(seed: Vec<u8>) -> Vec<Vec<u8>> {
    let positions_max = short_or_long(4_usize, 16);
    let mut inputs = vec![seed.clone()];
    for (at, byte) in seed.iter().enumerate().step_by(seed.len() / positions_max + 1) {
        let before = seed.split_at(at).0;
        let after = seed.split_at(at + 1).1;
        inputs.extend([before.to_vec(), [before, &[byte ^ 1], after].concat(), [before, &[0xff], after].concat()]);
    }
    inputs
}

/// Returns the size of a test that repeats random or timed steps: `long` if `LONG_TESTS` is set, as in `make nightly`.
fn short_or_long<T>(short: T, long: T) -> T {
    if std::env::var_os("LONG_TESTS").is_some() { long } else { short }
}
