//! Tests an auditor's workflow: save the public key and a checkpoint, export the logs, and verify them offline.

use crate::backup_restore::{parse_json, path_str};
use crate::node_join::stdout;
use crate::support::{Cluster, ClusterSpec, create_key};

const EXIT_CONFLICT: i32 = 5;
const EXIT_UNVERIFIED: i32 = 7;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn export_verifies_offline_and_rollback_is_detected() {
    let mut cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let paths = ["old", "new", "manifest", "checkpoint"].map(|name| cluster.scratch_dir().join(name));
    let [old, new, manifest, checkpoint] = paths.each_ref().map(|path| path_str(path));
    let client = cluster.client().await;
    let audit = |arguments: &[&str]| cluster.cli(&cluster.root, &[&["audit"][..], arguments].concat());
    let key = stdout(&audit(&["public-key"]));
    stdout(&audit(&["export", "--out", old]));
    assert_eq!(audit(&["export", "--out", old]).status.code(), Some(EXIT_CONFLICT));
    stdout(&audit(&["checkpoint", "--log", "cluster", "--out", checkpoint]));
    create_key(&client, "orders").await;
    stdout(&audit(&["checkpoint", "--out", manifest]));
    stdout(&audit(&["export", "--out", new]));

    let proof = parse_json(&audit(&["prove", "--checkpoint", checkpoint, "-o", "json"]));
    assert!(proof["hashes"].as_array().is_some_and(|hashes| !hashes.is_empty()), "{proof}");
    let report = parse_json(&audit(&["verify", "--key", &key, "--checkpoint", manifest, "-o", "json"]));
    assert_eq!(report["logs"][1]["checkpoints_matched"], 1, "{report}");
    let status = parse_json(&audit(&["status", "-o", "json"]));
    assert_eq!(status["logs"].as_array().map(Vec::len), Some(2), "{status}");

    cluster.nodes[0].stop();
    let verify = |dir: &str| {
        cluster.cli(&cluster.root, &["audit", "verify", "--dir", dir, "--key", &key, "--checkpoint", manifest])
    };
    assert!(stdout(&verify(new)).contains("2 of 2 logs verified"));
    let rolled_back = verify(old);
    assert_eq!(rolled_back.status.code(), Some(EXIT_UNVERIFIED), "{rolled_back:?}");
    assert!(String::from_utf8_lossy(&rolled_back.stderr).contains("rollback"), "{rolled_back:?}");
}
