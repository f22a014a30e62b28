//! Tests the CLI commands for workload identities: CA rotation, quarantine, attestors, federation and
//! orphaned entries. All checks share one cluster. It has no agents, so a new CA does not wait for acknowledgments.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::backup_restore::{parse_json, path_str};
use crate::support::{Cluster, ClusterSpec, run_ok, wait_until, write_private_file};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn identity_commands_report_accurate_results() {
    let cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    check_ca_rotate_and_taint(&cluster).await;
    for (name, selector) in [("billing", "unix:uid:1000"), ("other", "unix:uid:7")] {
        run_ok(&cluster, &["entry", "create", name, "--parent", "agents/-", "--selector", selector]);
    }
    check_unmatched_quarantine_warning(&cluster);
    check_scope_and_resource_hints(&cluster);
    check_attestor_commands(&cluster);
    check_federation_commands(&cluster).await;
    check_orphan_pruning(&cluster);
}

async fn check_ca_rotate_and_taint(cluster: &Cluster) {
    let first = wait_for_active_authority(cluster).await;
    let output = run_ok(cluster, &["ca", "status"]);
    assert!(output.lines().any(|line| line.contains(&first[..16]) && line.contains("active")), "{output}");
    let rotated = cluster.cli(&cluster.root, &["ca", "rotate"]);
    let message = String::from_utf8_lossy(&rotated.stdout);
    let stderr = String::from_utf8_lossy(&rotated.stderr);
    assert!(
        rotated.status.success() && message.contains(&format!("{first} of node-1 is being rotated")),
        "{message}{stderr}"
    );
    assert!(message.contains("done after"), "{message}");
    assert!(
        !stderr.lines().any(|note| note.trim_end().ends_with(':')),
        "a progress note has no reason after its colon: {stderr}"
    );
    assert_eq!(authority_states(cluster)[&first], "AUTHORITY_STATE_DRAINING");

    let second = wait_for_active_authority(cluster).await;
    let before = bundle_roots(cluster);
    let message = run_ok(cluster, &["ca", "taint", &second[..16]]);
    assert!(
        message.contains(&format!("{second} of node-1 is tainted and no longer signs"))
            && message.contains("done after"),
        "{message}"
    );
    assert_eq!(authority_states(cluster)[&second], "AUTHORITY_STATE_RETIRED");
    assert_eq!(
        before.difference(&bundle_roots(cluster)).count(),
        1,
        "only the tainted CA's root should leave the bundle"
    );

    // With `--force`, the same mutation that taints the CA also removes its root from the bundle.
    let third = wait_for_active_authority(cluster).await;
    let force_taint_args = ["ca", "taint", &third, "--force", "--wait", "0s", "-o", "json"];
    assert_eq!(parse_json(&cluster.cli(&cluster.root, &force_taint_args))[0]["state"], "AUTHORITY_STATE_RETIRED");
    assert!(!cluster.cli(&cluster.root, &force_taint_args).status.success(), "a retired CA cannot be tainted again");
    wait_for_active_authority(cluster).await;
}

/// Checks that quarantining an identity that matches no registration entry prints a warning. Without it, a typo would
/// silently leave the intended identity trusted.
fn check_unmatched_quarantine_warning(cluster: &Cluster) {
    let template = ["entry", "create", "/ns/default/jobs/{job}", "--name", "jobs", "--parent", "agents/-"];
    run_ok(cluster, &[&template[..], &["--selector", "unix:path:/srv/{job}/run"]].concat());
    for (identity, matches_entry) in [("billing", true), ("/ns/default/jobs/monthly", true), ("biling", false)] {
        let output = cluster.cli(&cluster.root, &["security", "identity", "quarantine", identity]);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{identity}: {stderr}");
        assert_eq!(stderr.contains("no entry in namespace `default`"), !matches_entry, "{identity}: {stderr}");
    }
    for (command, path, warns) in [
        ("role grant ID key-verifier", "ns/default/jobs/weekly", false),
        ("role grant ID key-verifier", "ns/default/biling", true),
        ("role grant ID key-verifier", "billing", true),
        ("auth group create typo --member ID", "ns/default/biling", true),
    ] {
        let line = command.replace("ID", &format!("spiffe://test.chancery/{path}"));
        let output = cluster.cli(&cluster.root, &line.split(' ').collect::<Vec<_>>());
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && stderr.contains("warning: no entry") == warns, "{line}: {stderr}");
    }
}

fn check_scope_and_resource_hints(cluster: &Cluster) {
    let stderr = |arguments: &[&str]| String::from_utf8(cluster.cli(&cluster.root, arguments).stderr).expect("text");
    let billing = "spiffe://test.chancery/ns/default/billing";
    run_ok(cluster, &["role", "grant", billing, "key-user", "--namespace", "default"]);
    let message = stderr(&["role", "revoke", billing, "key-user", "--cluster-wide"]);
    assert!(message.contains("no role was revoked") && message.contains("--namespace NAME"), "{message}");
    run_ok(cluster, &["role", "revoke", billing, "key-user", "--namespace", "default"]);
    let message = stderr(&["key", "describe", "typo", "--namespace", "default"]);
    assert!(message.ends_with("try: chancery key list --namespace default\n"), "{message}");
    for (resource, is_bare) in [("orders", true), ("keys/orders", false)] {
        let message = stderr(&["audit", "search", "--resource", resource]);
        assert!(
            message.contains("no records found") && message.contains("keys/NAME") == is_bare,
            "{resource}: {message}"
        );
    }
}

fn check_attestor_commands(cluster: &Cluster) {
    let file =
        write_private_file(cluster.scratch_dir().join("corporate-ca.pem"), &run_ok(cluster, &["ca", "bundle", "show"]));
    let condition = "dns={host}.dc1.example.org";
    let set = ["agent", "attestor", "set", "fleet", "--roots", path_str(&file), "--condition", condition];
    // The address that the administrator uses for the node may not be reachable from the agents' machines, so the hint
    // must not contain it.
    let admin_address = cluster.nodes[0].api_address().to_string().replace("127.0.0.1", "localhost");
    let set = cluster.cli(&cluster.root, &[&set[..], &["--agent", "{host}", "--addr", &admin_address]].concat());
    let message = String::from_utf8_lossy(&set.stderr);
    assert!(set.status.success() && message.contains("chancery agent run --attestor fleet"), "{message}");
    let expected_values =
        [cluster.id.to_string(), cluster.key_hash.to_string(), cluster.nodes[0].api_address().to_string()];
    assert!(
        expected_values.iter().all(|value| message.contains(value.as_str())) && !message.contains(&admin_address),
        "expected {expected_values:?} in {message}"
    );

    let list = || parse_json(&cluster.cli(&cluster.root, &["agent", "attestor", "list", "-o", "json"]));
    let listing = list();
    let value = |name: &str| listing[0][name].to_string();
    assert!(value("agent_id").contains("{host}") && value("conditions").contains(condition), "{listing}");
    run_ok(cluster, &["agent", "attestor", "delete", "fleet"]);
    assert_eq!(list().as_array().map(Vec::len), Some(0));
}

async fn check_federation_commands(cluster: &Cluster) {
    let bundle = run_ok(cluster, &["ca", "bundle", "show", "--format", "spiffe"]);
    let file = write_private_file(cluster.scratch_dir().join("there.json"), &bundle);
    run_ok(cluster, &["ca", "federation", "set", "there.example", "--bundle", path_str(&file)]);
    assert_eq!(run_ok(cluster, &["ca", "federation", "bundle", "there.example"]).trim(), bundle.trim());
    let create_federated_entry = |entry: &str| {
        let arguments = ["entry", "create", entry, "--parent", "agents/-", "--selector", "unix:uid:8"];
        cluster.cli(&cluster.root, &[&arguments[..], &["--federates-with", "there.example"]].concat()).status.code()
    };
    assert_eq!(create_federated_entry("early"), Some(0));

    // Nothing listens on this port. `ca federation list` suggests a command that shows why the bundle is missing; run
    // that command.
    run_ok(cluster, &["ca", "federation", "set", "away.example", "--url", "https://127.0.0.1:1/bundle"]);
    let listing = cluster.cli(&cluster.root, &["ca", "federation", "list"]);
    let stderr = String::from_utf8_lossy(&listing.stderr);
    let search =
        stderr.split('`').find_map(|part| part.strip_prefix("chancery ")).expect("output should suggest a command");
    let search: Vec<&str> = search.split_whitespace().collect();
    wait_until("the reason for the failed fetch", async || run_ok(cluster, &search).contains("\"error\":")).await;

    for name in ["there.example", "away.example"] {
        run_ok(cluster, &["ca", "federation", "delete", name]);
    }
    assert_eq!(run_ok(cluster, &["ca", "federation", "list"]), "none\n");
    assert_eq!(create_federated_entry("late"), Some(5));
}

/// Checks `entry prune`. All entries are orphaned because the cluster has no agents.
fn check_orphan_pruning(cluster: &Cluster) {
    let list_entries = || run_ok(cluster, &["entry", "list", "-o", "json"]);
    let prune = |flags: &[&str]| run_ok(cluster, &[&["entry", "prune"][..], flags].concat());
    let all_entries = list_entries();
    assert!(all_entries.contains("ORPHANED"), "{all_entries}");
    assert_eq!(prune(&[]), "none\n", "no entry should be old enough to prune by default");
    assert_eq!(prune(&["--older-than", "0s", "--dry-run", "-o", "json"]), all_entries);
    assert_eq!(list_entries(), all_entries, "dry run should not delete entries");
    assert_eq!(prune(&["--older-than", "0s", "-o", "json"]), all_entries);
    assert_eq!(run_ok(cluster, &["entry", "list"]), "none\n");
}

/// Returns the state of each authority by ID.
fn authority_states(cluster: &Cluster) -> BTreeMap<String, String> {
    let listing = parse_json(&cluster.cli(&cluster.root, &["ca", "status", "-o", "json"]));
    let field = |authority: &Value, name: &str| authority[name].as_str().expect("field should be a string").to_owned();
    listing
        .as_array()
        .expect("output should be a JSON array")
        .iter()
        .map(|authority| (field(authority, "id"), field(authority, "state")))
        .collect()
}

/// Waits until there is both an active authority and a published successor, and returns the ID of the active one.
async fn wait_for_active_authority(cluster: &Cluster) -> String {
    let mut active_id = None;
    wait_until("an active authority and a published successor", async || {
        let states = authority_states(cluster);
        let first =
            |state: &str| states.iter().find(|(_, actual_state)| *actual_state == state).map(|(id, _)| id.clone());
        active_id = first("AUTHORITY_STATE_ACTIVE").filter(|_| first("AUTHORITY_STATE_PUBLISHED").is_some());
        active_id.is_some()
    })
    .await;
    active_id.expect("an authority should be active after the wait")
}

/// Returns the certificates in the trust bundle.
fn bundle_roots(cluster: &Cluster) -> BTreeSet<String> {
    let output = run_ok(cluster, &["ca", "bundle", "show"]);
    output.split("-----BEGIN CERTIFICATE-----").skip(1).map(|pem| pem.trim().to_owned()).collect()
}
