//! Checks that the README's two commands (the cargo alias and the test run) share their compiled dependencies.

#![expect(clippy::unwrap_used, reason = "test helpers")]

use std::collections::BTreeSet;
use std::process::Command;

/// Packages whose features may differ between the two builds. Only the CLI's log filter needs other features of them,
/// so a difference rebuilds the CLI but none of the crates that it depends on.
const EXEMPT: [&str; 2] = ["regex-automata ", "regex-syntax "];

#[test]
fn cargo_alias_and_tests_enable_same_features() {
    let config = std::fs::read_to_string(tidy::root().join(".cargo/config.toml")).unwrap();
    let features = config.split(' ').skip_while(|word| *word != "--features").nth(1).unwrap();
    // Compare a second time without build scripts and macros. They have their own copy of a crate, which can match
    // although the copy in the binary differs.
    for (alias_edges, test_edges) in
        [("no-dev", "normal,build,dev"), ("normal,no-proc-macro", "normal,dev,no-proc-macro")]
    {
        let alias = packages(&["--edges", alias_edges, "--package", "chancery-cli", "--features", features]);
        let tests = packages(&["--edges", test_edges, "--workspace"]);
        let is_exempt = |package: &&String| EXEMPT.iter().any(|name| package.starts_with(name));
        let rebuilt: Vec<_> = alias.difference(&tests).filter(|package| !is_exempt(package)).collect();
        assert!(
            rebuilt.is_empty(),
            "the tests enable more features of these; add them in .cargo/config.toml: {rebuilt:#?}"
        );
    }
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
