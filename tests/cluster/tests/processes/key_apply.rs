//! Tests declarative key management with `key apply`: dry runs, creation, idempotency and pruning.

use crate::support::{Cluster, ClusterSpec, write_private_file};

const MANIFEST: &str = "
owner: pay
keys:
  cards: {rotation_period: 90d, labels: {env: prod}}
  releases: {algorithm: ed25519, usage_limit: {uses: 10000}}
";

/// Writes `text` to a file and runs `key apply` on it. Returns whether it succeeded, with stdout on success or stderr
/// on failure.
fn apply_manifest(cluster: &Cluster, name: &str, text: &str, flags: &[&str]) -> (bool, String) {
    let file = write_private_file(cluster.scratch_dir().join(name), text);
    let file = file.to_str().expect("path should be UTF-8");
    let output = cluster.cli(&cluster.root, &[&["key", "apply", "--file", file], flags].concat());
    let message = if output.status.success() { &output.stdout } else { &output.stderr };
    (output.status.success(), String::from_utf8_lossy(message).into_owned())
}

/// Returns the number of enabled keys.
fn enabled_key_count(cluster: &Cluster) -> usize {
    let output = cluster.cli(&cluster.root, &["key", "list", "--filter", "enabled = true"]);
    String::from_utf8(output.stdout).expect("text").lines().skip(1).count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn apply_is_idempotent_and_errors_change_nothing() {
    let cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let apply = |name: &str, text: &str, flags: &[&str]| apply_manifest(&cluster, name, text, flags);
    let key_count = || enabled_key_count(&cluster);
    assert_eq!(
        apply("keys.yaml", MANIFEST, &["--dry-run"]),
        (true, "+ cards\n+ releases\n2 changed, 0 unchanged\n".into())
    );
    assert_eq!(key_count(), 0, "dry run should not create keys");
    assert!(apply("keys.yaml", MANIFEST, &[]).0);
    assert_eq!(apply("keys.yaml", MANIFEST, &["--prune"]), (true, "2 unchanged\n".into()));

    // The cluster refuses one of the changes, so none is applied.
    let invalid_manifest = MANIFEST.replace("90d", "30d").replace("10000", "9223372036854775807");
    let (succeeded, error) = apply("wrong.yaml", &invalid_manifest, &[]);
    assert!(!succeeded && error.contains("releases: ") && error.contains("nothing was changed"), "{error}");
    assert_eq!(apply("keys.yaml", MANIFEST, &[]).1, "2 unchanged\n");

    // The namespace's key limit allows either new key, but not both.
    assert!(cluster.cli(&cluster.root, &["namespace", "update", "default", "--max-keys", "3"]).status.success());
    let with_extra_keys = format!("{MANIFEST}  third:\n  fourth:\n");
    let (succeeded, error) = apply("more.yaml", &with_extra_keys, &[]);
    assert!(
        !succeeded
            && error.contains(
                "cannot create 2 keys: the quota of namespace `default` allows only 1 more; nothing was changed"
            ),
        "{error}"
    );
    assert_eq!(key_count(), 2);

    let with_one_key =
        MANIFEST.replace("90d", "30d").replace("  releases: {algorithm: ed25519, usage_limit: {uses: 10000}}\n", "");
    let expected = "~ cards  rotation_period 90d → 30d\n- releases\n2 changed, 0 unchanged\n";
    assert_eq!(apply("fewer.yaml", &with_one_key, &["--prune"]), (true, expected.into()));
    assert_eq!(key_count(), 1, "pruned key should no longer be enabled");
    assert_eq!(apply("fewer.yaml", &with_one_key, &["--prune"]), (true, "1 unchanged\n".into()));

    // Pruning leaves a key that is in use or protected unchanged. It does not even disable the key.
    let data = write_private_file(cluster.scratch_dir().join("data"), "secret data");
    let encrypt = ["encrypt", "cards", "--in", data.to_str().expect("path should be UTF-8")];
    assert!(cluster.cli(&cluster.root, &encrypt).status.success());
    let empty_manifest = "{owner: pay, keys: {}}";
    let (succeeded, error) = apply("none.yaml", empty_manifest, &["--prune"]);
    assert!(
        !succeeded
            && error.contains("cards: ")
            && error.contains("VERSION_IN_USE")
            && error.contains("nothing was changed"),
        "{error}"
    );
    assert!(cluster.cli(&cluster.root, &["key", "update", "cards", "--deletion-protection", "on"]).status.success());
    let (succeeded, error) = apply("none.yaml", empty_manifest, &["--prune", "--force"]);
    assert!(!succeeded && error.contains("deletion protection"), "{error}");
    assert_eq!(key_count(), 1, "key should still be enabled");

    // Raising `min_version` would make the ciphertexts of version 1 undecryptable.
    assert!(cluster.cli(&cluster.root, &["key", "rotate", "cards"]).status.success());
    let with_min_version = with_one_key.replace("cards: {", "cards: {min_version: 2, ");
    let (succeeded, error) = apply("raised.yaml", &with_min_version, &[]);
    assert!(!succeeded && error.contains("VERSION_IN_USE") && error.contains("`--force`"), "{error}");
    let expected = "~ cards  min_version 1 → 2\n1 changed, 0 unchanged\n";
    assert_eq!(apply("raised.yaml", &with_min_version, &["--force"]), (true, expected.into()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn prune_waits_for_required_approvals() {
    let cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let alice = cluster.enroll("alice", None).await;
    cluster.grant(&alice, "admin", "cluster").await;
    let (succeeded, error) = apply_manifest(&cluster, "both.yaml", "{owner: pay, keys: {cards: , used: }}", &[]);
    assert!(succeeded, "{error}");
    let data = write_private_file(cluster.scratch_dir().join("data"), "secret data");
    let encrypt = ["encrypt", "used", "--in", data.to_str().expect("path should be UTF-8")];
    assert!(cluster.cli(&cluster.root, &encrypt).status.success());
    assert!(cluster.cli(&cluster.root, &["auth", "approval", "set-rules", "--all", "1"]).status.success());
    let pending_approvals = || {
        let output = cluster.cli(&alice, &["auth", "approval", "list", "-o", "json"]);
        serde_json::from_slice::<Vec<serde_json::Value>>(&output.stdout).expect("output should be a JSON array")
    };

    // One key is in use, so no approval is requested and both keys are unchanged.
    let (succeeded, error) = apply_manifest(&cluster, "none.yaml", "{owner: pay, keys: {}}", &["--prune"]);
    assert!(!succeeded && error.contains("used: ") && error.contains("VERSION_IN_USE"), "{error}");
    assert_eq!((enabled_key_count(&cluster), pending_approvals().len()), (2, 0));

    let apply_one_key = |flags: &[&str]| apply_manifest(&cluster, "one.yaml", "{owner: pay, keys: {used: }}", flags);
    assert_eq!(apply_one_key(&["--prune", "--dry-run"]), (true, "- cards\n1 changed, 1 unchanged\n".into()));
    assert_eq!(pending_approvals().len(), 0, "dry run should not request approval");
    for _ in 0..2 {
        let (succeeded, error) = apply_one_key(&["--prune"]);
        assert!(!succeeded && error.contains("nothing was changed: cards: 0 of 1"), "{error}");
        assert_eq!((enabled_key_count(&cluster), pending_approvals().len()), (2, 1));
    }
    let approvals = pending_approvals();
    let text = |field: &str| approvals[0][field].as_str().expect("field should be a string");
    let approve_output =
        cluster.cli(&alice, &["auth", "approval", "approve", text("name"), "--change", text("change_sha256")]);
    assert!(approve_output.status.success(), "{approve_output:?}");
    assert_eq!(apply_one_key(&["--prune"]), (true, "- cards\n1 changed, 1 unchanged\n".into()));
    assert_eq!((enabled_key_count(&cluster), pending_approvals().len()), (1, 0));
}
