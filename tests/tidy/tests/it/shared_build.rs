//! Checks that `cargo chancery`, `make test CRATE=…` and `cargo test --workspace` share their compiled dependencies.

#![expect(clippy::unwrap_used, reason = "test helpers")]

use std::collections::BTreeSet;
use std::process::Command;

/// Packages that `cargo tree` shows with other features in a smaller selection, although the build is the same.
const EXEMPT: [&str; 2] = ["regex-automata ", "regex-syntax "];

#[test]
fn cargo_alias_has_features_of_workspace() {
    let config = std::fs::read_to_string(tidy::root().join(".cargo/config.toml")).unwrap();
    let features = config.split(' ').skip_while(|word| *word != "--features").nth(1).unwrap();
    let rebuilt = packages_with_other_features(&["--package", "chancery-cli", "--features", features]);
    assert!(
        rebuilt.is_empty(),
        "the tests enable more features of these; add them in .cargo/config.toml: {rebuilt:#?}"
    );
}

#[test]
fn tests_of_one_crate_have_features_of_workspace() {
    let rebuilt = packages_with_other_features(&["--package", "shared-build"]);
    assert!(
        rebuilt.is_empty(),
        "the tests enable more features of these; add them in tests/shared-build: {rebuilt:#?}"
    );
}

/// Returns the packages that have other features in a build of `selection` than in the tests of the workspace.
fn packages_with_other_features(selection: &[&str]) -> Vec<String> {
    let mut different = Vec::new();
    // Compare a second time without build scripts and macros. They have their own copy of a crate, which can match
    // although the copy in the binary differs.
    for (edges, test_edges) in [("no-dev", "normal,build,dev"), ("normal,no-proc-macro", "normal,dev,no-proc-macro")] {
        let selected = packages(&[&["--edges", edges], selection].concat());
        let workspace = packages(&["--edges", test_edges, "--workspace"]);
        different.extend(selected.difference(&workspace).cloned());
    }
    different.retain(|package| !EXEMPT.iter().any(|name| package.starts_with(name)));
    different
}

/// Returns each package of a build with its enabled features.
fn packages(selection: &[&str]) -> BTreeSet<String> {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--locked", "--prefix", "none", "--format", "{p} {f}"])
        .args(selection)
        .current_dir(tidy::root())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}
