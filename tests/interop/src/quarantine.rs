//! Tests quarantining, releasing and revoking the identity of a running workload.

use std::future::ready;
use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use crate::dev::DevCluster;
use crate::openssl::KillOnDrop;
use agent_tests::eventually;

const ID: &str = "spiffe://dev.chancery/ns/default/suspect";

/// Checks that quarantine removes the identity from the workload's stream, release restores it, and revocation replaces
/// its certificate.
pub async fn check_quarantine_and_revocation(dev: &DevCluster) {
    let uid = format!("unix:uid:{}", rustix::process::geteuid().as_raw());
    dev.admin(&["entry", "create", "suspect", "--hint", "suspect", "--parent", "agents/dev", "--selector", &uid]);
    let mut watch = dev.command(&["agent", "svid", "watch", "--hint", "suspect"]);
    let mut workload = KillOnDrop(watch.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().expect("runs"));
    let mut updates = BufReader::new(workload.0.stdout.take().expect("piped")).lines();
    assert!(updates.next().expect("workload should receive an SVID").expect("text").contains(ID));

    let output = dev.admin(&["security", "identity", "quarantine", "suspect", "--reason", "odd calls at night"]);
    assert_eq!(output.trim(), format!("quarantined {ID}"));
    let exit_status = eventually("the workload to lose its identity", || {
        ready(workload.0.try_wait().expect("failed to poll child process"))
    })
    .await;
    assert_eq!(exit_status.code(), Some(3), "exit code should indicate a missing identity");
    assert_eq!(dev.admin_fails(&["agent", "svid", "token", "--audience", "db", "--id", ID]), 4);
    let listed = dev.admin(&["security", "identity", "list"]);
    let row = listed.lines().find(|line| line.contains(ID)).expect("identity should be listed");
    assert!(["quarantined", "operators/root", "odd calls at night"].iter().all(|field| row.contains(*field)), "{row}");

    dev.admin(&["security", "identity", "release", "suspect"]);
    let files = tempfile::tempdir().expect("failed to create temp dir");
    let certificate = || {
        let dir = files.path().to_str().expect("text");
        let fetched =
            dev.command(&["agent", "svid", "fetch", "--hint", "suspect", "--out", dir]).output().expect("runs");
        fetched.status.success().then(|| std::fs::read(files.path().join("svid.pem")).expect("svid.pem should exist"))
    };
    let first = eventually("the identity to be restored", || ready(certificate())).await;
    dev.admin(&["security", "identity", "revoke", "--entry", "suspect"]);
    eventually("a new certificate", || ready(certificate().filter(|next| *next != first))).await;
}
