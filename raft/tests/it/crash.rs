//! Crash and I/O fault tests. A node that is killed at any sync, rename or unlink must restart with all acknowledged
//! entries. A node whose sync fails must acknowledge nothing more. A short write must not lose acknowledged entries.
//!
//! The test binary reruns itself as a child process under strace, which kills the child or injects an error at the k-th
//! system call. strace counts calls per thread, and one thread makes all of the log's syncs.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing, reason = "test helpers")]
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "the child reports to its parent; tests print counts")]

use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::common::{KnownKeys, LineMachine, TIMEOUT, TestNode, lines, wait_until_leader};
use raft::{OpenError, RaftHandle};

const DIR_ENV_VAR: &str = "CHANCERY_CRASH_DIR";
/// Upper limit on how often one thread of the child makes the same system call.
const CALLS_MAX: usize = 400;

async fn open(node: &TestNode, dir: &Path) -> Result<RaftHandle<LineMachine>, OpenError> {
    let mut config = node.config();
    config.dir = dir.join("raft");
    config.watermark_path = dir.join("raft.witness");
    config.watermark_interval = Duration::from_millis(100);
    node.open_with(config, &KnownKeys::from_nodes([node])).await
}

fn report(message: &str) {
    let mut out = std::io::stdout().lock();
    writeln!(out, "{message}").unwrap();
    out.flush().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "not a test: the other crash tests run it"]
async fn child_process_main() {
    let dir = std::env::var_os(DIR_ENV_VAR).expect(DIR_ENV_VAR);
    let node = TestNode::new(1).await;
    let run_workload = async {
        let handle = open(&node, Path::new(&dir)).await.map_err(|error| error.to_string())?;
        let result = run_workload(&node, &handle).await;
        if result.is_err() {
            // After a failure, no further proposal may be acknowledged.
            for n in 0..3 {
                if handle.propose(format!("late {n}").into_bytes(), TIMEOUT).await.is_ok() {
                    report("ack late");
                }
            }
        }
        handle.shutdown().await;
        result
    };
    match run_workload.await {
        Ok(()) => report("done"),
        Err(reason) => report(&format!("failed {reason}")),
    }
}

/// Proposes lines, with snapshots and purges in between.
async fn run_workload(node: &TestNode, handle: &RaftHandle<LineMachine>) -> Result<(), String> {
    handle.initialize(node.member(), TIMEOUT).await.map_err(|error| error.to_string())?;
    for n in 0..12 {
        handle.propose(format!("line {n}").into_bytes(), TIMEOUT).await.map_err(|error| error.to_string())?;
        report(&format!("ack line {n}"));
        if n % 4 == 3 {
            // A failed snapshot leaves the previous one in place, so continue.
            let _ = handle.trigger_snapshot(Duration::from_secs(2)).await;
        }
    }
    Ok(())
}

/// Output of a child process and its strace log.
struct ChildOutput {
    acknowledged: Vec<String>,
    done: bool,
    trace: String,
}

fn run_child(dir: &Path, wrapper: &[String]) -> ChildOutput {
    let trace = dir.join("trace");
    let mut command = Command::new(&wrapper[0]);
    command.args(&wrapper[1..]);
    if wrapper[0] == "strace" {
        command.args(["-o", trace.to_str().unwrap(), "--"]);
    }
    command.arg(std::env::current_exe().unwrap());
    command.args(["crash::child_process_main", "--ignored", "--nocapture", "--test-threads=1"]);
    let output = command.env(DIR_ENV_VAR, dir).stdin(Stdio::null()).stderr(Stdio::null()).output().expect(&wrapper[0]);
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    let acknowledged = stdout.lines().filter_map(|line| Some(line.split_once("ack ")?.1.to_owned())).collect();
    let done = stdout.lines().any(|line| line == "done");
    ChildOutput { acknowledged, done, trace: std::fs::read_to_string(trace).unwrap_or_default() }
}

/// Reopens the data directory and returns the stored lines, or `None` if it cannot be opened.
async fn reopen_and_read(dir: &Path) -> Option<Vec<String>> {
    let node = TestNode::new(1).await;
    let handle = open(&node, dir).await.ok()?;
    if handle.is_initialized().await.unwrap() {
        wait_until_leader(&handle).await;
        handle.propose(b"after".to_vec(), TIMEOUT).await.unwrap();
    }
    let stored = lines(&handle);
    handle.shutdown().await;
    Some(stored)
}

fn assert_acknowledged_stored(stored: &[String], child_output: &ChildOutput, context: &str) {
    assert!(
        stored.starts_with(&child_output.acknowledged),
        "{context}: acknowledged {:?}, but found {stored:?}",
        child_output.acknowledged
    );
}

fn strace_command(call: &str, fault: &str) -> Vec<String> {
    let args = ["strace", "-f", "-qq", "-s", "16", "-e"].map(str::to_owned).into_iter();
    args.chain([format!("trace={call},write"), "-e".to_owned(), format!("inject={call}:{fault}")]).collect()
}

/// Kills the child at the k-th invocation of `call`, for increasing k until the child completes.
async fn kill_at_each_call(call: &str) {
    for k in 1..CALLS_MAX {
        let dir = tempfile::tempdir().unwrap();
        let child_output = run_child(dir.path(), &strace_command(call, &format!("signal=SIGKILL:when={k}")));
        let context = format!("killed at {call} {k}");
        let stored = reopen_and_read(dir.path()).await.unwrap_or_else(|| panic!("{context}: failed to reopen"));
        assert_acknowledged_stored(&stored, &child_output, &context);
        if child_output.done {
            assert_eq!(child_output.acknowledged.len(), 12, "{context}");
            assert!(k > 1, "`{call}` was never called");
            eprintln!("killed at each of {} calls of {call}", k - 1);
            return;
        }
    }
    panic!("more than {CALLS_MAX} calls of `{call}`");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs strace"]
async fn kill_at_fdatasync_keeps_acknowledged_entries() {
    kill_at_each_call("fdatasync").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs strace"]
async fn kill_at_fsync_keeps_acknowledged_entries() {
    kill_at_each_call("fsync").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs strace"]
async fn kill_at_rename_keeps_acknowledged_entries() {
    kill_at_each_call("rename").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs strace"]
async fn kill_at_unlink_keeps_acknowledged_entries() {
    kill_at_each_call("unlink").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs strace"]
async fn failed_sync_stops_acknowledgments() {
    for k in 1..CALLS_MAX {
        let dir = tempfile::tempdir().unwrap();
        let child_output = run_child(dir.path(), &strace_command("fdatasync", &format!("error=EIO:when={k}")));
        let context = format!("EIO at fdatasync {k}");
        // One entry that was synced before the failure may still be acknowledged.
        let after = child_output.trace.split_once("(INJECTED)").map_or(0, |(_, after)| after.matches("\"ack ").count());
        assert!(after <= 1, "{context}: {after} entries were acknowledged after the failure");
        assert!(
            !child_output.acknowledged.iter().any(|line| line == "late"),
            "{context}: the node kept accepting entries"
        );
        let stored = reopen_and_read(dir.path()).await.unwrap_or_else(|| panic!("{context}: failed to reopen"));
        assert_acknowledged_stored(&stored, &child_output, &context);
        if child_output.done {
            assert!(k > 12, "expected at least one sync per line");
            return;
        }
    }
    panic!("more than {CALLS_MAX} syncs");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs strace"]
async fn lost_write_is_detected() {
    let mut refused = 0;
    for k in 1..CALLS_MAX {
        let dir = tempfile::tempdir().unwrap();
        // Report four bytes as written without writing them.
        let child_output = run_child(dir.path(), &strace_command("writev", &format!("retval=4:when={k}")));
        match reopen_and_read(dir.path()).await {
            Some(stored) => assert_acknowledged_stored(&stored, &child_output, &format!("short write {k}")),
            None => refused += 1,
        }
        if !child_output.trace.contains("(INJECTED)") {
            assert!(refused > 0, "no injected write was detected");
            return;
        }
    }
    panic!("more than {CALLS_MAX} writes");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs prlimit"]
async fn short_write_and_crash_keep_acknowledged_entries() {
    // The write that crosses the limit is short, and the next one kills the process.
    for limit in (150..1_200).step_by(35) {
        let dir = tempfile::tempdir().unwrap();
        let child_output = run_child(dir.path(), &["prlimit".to_owned(), format!("--fsize={limit}")]);
        let stored = reopen_and_read(dir.path()).await.unwrap_or_else(|| panic!("limit {limit}: failed to reopen"));
        assert_acknowledged_stored(&stored, &child_output, &format!("limit {limit}"));
    }
}
