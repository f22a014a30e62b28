//! Tests for the audit archive, with a directory that three nodes share.
#![expect(clippy::expect_used, reason = "a test should panic if its setup fails")]

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use audit::archive::{ArchiveObject, MANIFEST_NAME, parse_object_name};
use audit::manifest::Manifest;
use audit::{Checkpoint, Frontier, Head};
use chancery_client::Client;
use server::config::ArchiveSettings;

use crate::cluster_membership::transfer_leadership;
use crate::support::keys::{create_key, encrypt};
use crate::support::{Cluster, ClusterOptions, wait_until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn archive_resumes_after_outage_and_leader_change() {
    let dir = tempfile::tempdir().expect("create temp dir");
    // A symbolic link stands in for a mount.
    let root = dir.path().join("archive");
    let share = dir.path().join("share");
    std::fs::create_dir(&share).expect("creates");
    symlink(&share, &root).expect("mounts");
    let url = format!("file://{}", root.display());
    let archive = Some(ArchiveSettings { url, interval: Some("1s".to_owned()), ..ArchiveSettings::default() });
    let cluster = Cluster::form_with_options(ClusterOptions { size: 3, archive, ..ClusterOptions::default() }).await;
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    let client = cluster.node_client(follower).await;
    use_new_key(&client, "before-outage").await;
    wait_until("the first records to be archived", || async { has_key(&root, "before-outage") }).await;

    std::fs::remove_file(&root).expect("unmounts");
    use_new_key(&client, "during-outage").await;
    wait_until("the metrics to report the outage", || async {
        let failures = (0..3).map(|node| metric(&cluster, node, "chancery_audit_archive_failures_total"));
        futures::future::join_all(failures).await.iter().any(|count| *count > 0)
            && metric(&cluster, follower, "chancery_audit_archive_lag_records").await > 0
    })
    .await;
    assert!(!root.exists(), "a missing archive directory should not be created");

    transfer_leadership(&client, follower as u64 + 1).await;
    symlink(&share, &root).expect("mounts");
    wait_until("the new leader to resume", || async { has_key(&root, "during-outage") }).await;
    cluster.stop_all().await;
}

/// Creates a key and encrypts with it, which adds records to the cluster log and to a node's log.
async fn use_new_key(client: &Client, id: &str) {
    let name = create_key(client, id).await;
    encrypt(client, &name).await.expect("encrypts");
}

async fn metric(cluster: &Cluster, index: usize, name: &str) -> u64 {
    let metrics = cluster.metrics(index).await;
    let value = metrics.lines().find_map(|line| line.strip_prefix(name)).expect("the metric exists");
    value.trim().parse().expect("a whole number")
}

/// Returns whether the manifest covers both records of [`use_new_key`].
fn has_key(root: &Path, id: &str) -> bool {
    let Some(dir) = list(root).pop() else { return false };
    let Ok(note) = std::fs::read_to_string(dir.join(MANIFEST_NAME)) else { return false };
    let manifest = Manifest::parse(note_text(&note)).expect("valid manifest");
    assert!(manifest.gaps.is_empty(), "{manifest}");
    let records: Vec<String> = manifest.heads.iter().flat_map(|head| read_log(&dir, &manifest, head)).collect();
    let has_record = |action: &str| records.iter().any(|record| record.contains(action) && record.contains(id));
    has_record("KeyService.CreateKey") && has_record("CryptoService.Encrypt")
}

/// Returns a log's records up to its head in the manifest. Panics unless they match the head and every checkpoint.
fn read_log(dir: &Path, manifest: &Manifest, head: &Head) -> Vec<String> {
    let log = head.log;
    let mut tree = Frontier::new();
    let mut records = Vec::new();
    for path in list(&dir.join(log.to_string())) {
        let name = path.file_name().and_then(|name| name.to_str());
        let Some((start, end)) = name.and_then(parse_object_name) else { continue };
        let object = ArchiveObject::decode(&std::fs::read(&path).expect("reads")).expect("decodes");
        assert_eq!((object.chunk.start.size(), object.chunk.end()), (start, end));
        let checkpoint = Checkpoint::parse(note_text(&object.checkpoint)).expect("valid checkpoint");
        assert_eq!(checkpoint.head(manifest.cluster), Some(object.chunk.end_frontier().head(log)));
        for (index, leaf) in (start..head.size).zip(object.chunk.leaves) {
            // Objects overlap if an upload was repeated.
            if index == tree.size() {
                tree.push(&leaf);
                records.push(String::from_utf8(leaf).expect("ASCII"));
            }
        }
    }
    assert_eq!(tree.head(log), *head);
    records
}

/// Returns a signed note without its signatures.
fn note_text(note: &str) -> &str {
    note.split_at(note.rfind("\n\n").expect("has a signature") + 1).0
}

/// Returns the sorted entries of a directory, or none if it does not exist.
fn list(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).into_iter().flatten();
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.expect("lists").path()).collect();
    paths.sort();
    paths
}
