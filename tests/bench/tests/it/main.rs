//! Runs every benchmark once. In a debug build, `--short` selects tiny sizes, and the results are meaningless.
#![expect(clippy::expect_used, reason = "tests fail by panicking")]

use std::process::Command;

#[test]
#[ignore = "needs CHANCERY_BIN"]
fn component_benchmarks_run() {
    check(&["--short"], "restart: detector's lag");
}

#[test]
#[ignore = "needs CHANCERY_BIN"]
fn privacy_benchmarks_run() {
    check(&["--short", "--privacy"], "compliance report");
}

#[test]
#[ignore = "needs CHANCERY_BIN"]
fn backup_benchmarks_run() {
    check(&["--short", "--backup"], "restore of");
}

/// Runs the benchmarks, and asserts that they succeed and print `last_result`.
fn check(arguments: &[&str], last_result: &str) {
    let output = Command::new(env!("CARGO_BIN_EXE_bench")).args(arguments).output().expect("should start");
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && stdout.contains(last_result), "{stdout}{stderr}");
}
