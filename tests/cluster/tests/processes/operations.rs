//! Tests what an operator does with files: recovers from deleted audit files and rolled-back disks, pipes in a secret,
//! collects audit events from standard output, and masks a database dump.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use proto::audit::v1 as wire;
use proto::kms::v1 as kms;

use crate::backup_restore::path_str;
use crate::membership::wait_for_record;
use crate::support::{Cluster, ClusterSpec, command, create_key, files_under, run_ok, wait_until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn accepted_gap_resumes_copying_archiving_and_exports() {
    let mut cluster = Cluster::start(ClusterSpec::with_nodes(3)).await;
    let archive = cluster.scratch_dir().join("archive");
    let config = cluster.scratch_dir().join("audit.toml");
    std::fs::create_dir(&archive).expect("creates");
    // A small budget makes segments small.
    let settings =
        format!("audit.max_size = '4MiB'\naudit.archive = {{ url = '{}', interval = '1s' }}", archive.display());
    std::fs::write(&config, settings).expect("writes");
    let client = cluster.client().await;
    let flags = ["--config", path_str(&config)];
    let key = create_key(&client, "orders").await;
    for node in 0..3 {
        cluster.nodes[node].stop();
        cluster.nodes[node].start(&flags);
        cluster.wait_for_voters(&client).await;
    }
    let refused = cluster.cli(&cluster.root, &["audit", "accept-gap", "node-3"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("has no new gap"), "{refused:?}");

    // Delete a file in the middle of node-3's log, and the copies that the other nodes have made.
    let third = cluster.node_client(2).await;
    let own = cluster.nodes[2].dir().join("audit/node-3");
    wait_until("three closed segments", async || {
        encrypt(&third, &key, 50).await;
        closed_segments(&own).len() >= 3
    })
    .await;
    cluster.nodes.iter_mut().for_each(|node| node.stop());
    std::fs::remove_file(&closed_segments(&own)[1]).expect("deletes");
    for node in &cluster.nodes[..2] {
        std::fs::remove_dir_all(node.dir().join("audit/node-3")).expect("deletes");
    }
    cluster.nodes.iter_mut().for_each(|node| node.start(&flags));
    cluster.wait_for_voters(&client).await;
    let first = cluster.node_client(0).await;
    let causes = async || -> Vec<String> {
        let heads = first.audit().get_heads(wire::GetHeadsRequest { catch_up: true }).await.expect("responds");
        heads.gaps.into_iter().map(|gap| gap.cause).collect()
    };
    wait_until("copying to stop", async || causes().await == ["missing"]).await;

    assert!(run_ok(&cluster, &["audit", "accept-gap", "node-3", "--dry-run"]).contains("of node-3 were lost"));
    // A slow copy of another log is reported as missing too.
    let mut after_dry_run = causes().await;
    after_dry_run.dedup();
    assert_eq!(after_dry_run, ["missing"]);
    assert!(run_ok(&cluster, &["audit", "accept-gap", "node-3"]).contains("of node-3 were lost"));
    encrypt(&third, &key, 1).await;
    wait_until("copying to resume", async || causes().await == ["lost"]).await;
    assert!(!cluster.cli(&cluster.root, &["audit", "verify"]).status.success(), "the loss must stay visible");
    run_ok(&cluster, &["audit", "verify", "--accept-lost", "node-3"]);
    run_ok(&cluster, &["audit", "prove", "node-3/0"]);
    let size =
        |heads: &wire::GetHeadsResponse| heads.committed.iter().find(|head| head.log == "node-3").map(|h| h.size);
    let wanted = size(&first.audit().get_heads(wire::GetHeadsRequest::default()).await.expect("responds"));
    wait_until("the archive", async || {
        let heads = first.audit().get_heads(wire::GetHeadsRequest::default()).await.expect("responds");
        heads.archived_sizes.get("node-3").copied() >= wanted
    })
    .await;

    let export = cluster.scratch_dir().join("export");
    let public_key = run_ok(&cluster, &["audit", "public-key"]);
    run_ok(&cluster, &["audit", "export", "--out", path_str(&export)]);
    cluster.nodes.iter_mut().for_each(|node| node.stop());
    let verifies = |dir: &Path| {
        let arguments = ["audit", "verify", "--accept-lost", "node-3", "--key", public_key.trim(), "--dir"];
        command().args(arguments).arg(dir).output().expect("runs").status.success()
    };
    assert!(verifies(&export) && verifies(&archive));
    let is_early = |file: &PathBuf| path_str(file).contains("node-3.before-") && path_str(file).contains("entries");
    let bundle = files_under(&export).into_iter().find(is_early).expect("the records before the gap are exported");
    std::fs::remove_file(bundle).expect("deletes");
    assert!(!verifies(&export));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolled_back_node_stops_and_harms_no_other() {
    let mut cluster = Cluster::start(ClusterSpec { short_lease: true, ..ClusterSpec::with_nodes(3) }).await;
    let client = cluster.client().await;
    let third = cluster.node_client(2).await;
    let key = create_key(&client, "orders").await;
    let dir = cluster.nodes[2].dir().to_owned();
    let snapshot = cluster.scratch_dir().join("snapshot");
    cluster.nodes[2].stop();
    assert!(Command::new("cp").arg("-a").args([&dir, &snapshot]).status().expect("runs").success());
    cluster.nodes[2].start(&[]);
    cluster.wait_for_voters(&client).await;
    encrypt(&third, &key, 20).await;
    run_ok(&cluster, &["audit", "verify"]);
    // Verification writes audit records too. The rollback would lose any that have not been copied.
    let list = kms::ListKeysRequest { parent: "namespaces/default".into(), ..Default::default() };
    third.keys().list(list).await.expect("lists");
    for node in 0..2 {
        wait_for_record(&cluster.node_client(node).await, 3, "KeyService.ListKeys").await;
    }
    cluster.nodes[2].kill();
    std::fs::remove_dir_all(&dir).expect("deletes");
    std::fs::rename(&snapshot, &dir).expect("renames");

    cluster.nodes[2].start(&[]);
    cluster.nodes[2].expect_startup_error();
    assert!(cluster.nodes[2].log().contains("rolled back"), "{}", cluster.nodes[2].log());
    run_ok(&cluster, &["cluster", "remove", "node-3", "--force"]);
    run_ok(&cluster, &["audit", "verify"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_reads_its_passphrase_from_a_pipe_and_writes_events_to_stdout() {
    const PASSPHRASE: &str = "correct horse battery staple";
    let mut cluster = Cluster::start(ClusterSpec { passphrase: Some(PASSPHRASE), ..ClusterSpec::with_nodes(1) }).await;
    let config = cluster.scratch_dir().join("sink.toml");
    std::fs::write(&config, "audit.sinks = [{ name = 'out', type = 'stdout' }]").expect("writes");
    cluster.nodes[0].stop();
    let mut server = command();
    server.args(["server", "--seal-passphrase-file", "/dev/stdin", "--health-listen", "127.0.0.1:0", "--config"]);
    server.arg(&config).arg("--data-dir").arg(cluster.nodes[0].dir()).args(cluster.nodes[0].listen_flags());
    let mut server = server.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().expect("starts");
    writeln!(server.stdin.take().expect("is piped"), "{PASSPHRASE}").expect("writes");
    let mut lines = BufReader::new(server.stdout.take().expect("is piped")).lines();
    let line =
        tokio::time::timeout(crate::support::WAIT_TIMEOUT, tokio::task::spawn_blocking(move || lines.next())).await;
    server.kill().and_then(|()| server.wait()).expect("stops");
    let line = line.expect("arrives in time").expect("joins").expect("the node writes a line").expect("is text");
    let event: serde_json::Value = serde_json::from_str(&line).expect("is JSON");
    assert_eq!(event["metadata"]["sequence"], 0, "{line}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn masking_job_keeps_nulls_and_can_redact_unmaskable_values() {
    let cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    run_ok(&cluster, &["key", "create", "cards", "--algorithm", "ff1-aes-256", "--template", "card-number"]);
    let [rules, clear, masked] = ["rules.yaml", "clear.csv", "masked.csv"].map(|name| cluster.scratch_dir().join(name));
    std::fs::write(&rules, "columns: {card: {key: cards, version: 1}}").expect("writes");
    let long = "7".repeat(20_000);
    std::fs::write(&clear, format!("card\n4111111111111111\n\\N\n12\n{long}\n")).expect("writes");
    let common = ["--rules", path_str(&rules), "--null", "\\N"];
    let mask = [&["privacy", "mask", "--in", path_str(&clear), "--out", path_str(&masked)][..], &common].concat();
    let refused = cluster.cli(&cluster.root, &mask);
    assert!(!refused.status.success() && String::from_utf8_lossy(&refused.stderr).contains("--redact-unmaskable"));
    let summary = run_ok(&cluster, &[&mask[..], &["--redact-unmaskable"]].concat());
    assert!(summary.contains("masked 1 value") && summary.contains("2 unmaskable values"), "{summary}");
    assert!(!std::fs::read_to_string(&masked).expect("reads").contains("4111111111111111"));
    let unmask = [&["privacy", "unmask", "--in", path_str(&masked), "--redact-unmaskable"][..], &common].concat();
    assert_eq!(run_ok(&cluster, &unmask).trim_end(), "card\n4111111111111111\n\\N\n****\n****");
}

async fn encrypt(client: &chancery_client::Client, key: &str, count: usize) {
    let request = kms::EncryptRequest { name: key.to_owned(), plaintext: b"x".to_vec(), ..Default::default() };
    // Concurrent calls share the syncs of the audit log.
    let mut calls = tokio::task::JoinSet::new();
    for _ in 0..count {
        let client = client.clone();
        let request = request.clone();
        calls.spawn(async move { client.crypto().encrypt(request).await.expect("encrypts") });
    }
    calls.join_all().await;
}

fn closed_segments(dir: &Path) -> Vec<PathBuf> {
    let mut files = files_under(dir);
    files.retain(|file| file.extension().is_some_and(|extension| extension == "zst"));
    files.sort();
    files
}
