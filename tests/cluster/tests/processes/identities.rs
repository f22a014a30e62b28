//! What administrators type about identities, and are told: authorities, entries in a file, attestors, other trust
//! domains, orphans. One cluster for all, and without an agent: there an authority waits for nobody.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::backup::{json, text};
use crate::support::{Cluster, Plan, private, until};

const ENTRIES: &str = "
owner: team-pay
parent_agent: agents/-
entries:
  billing:
    selectors: [unix:uid:1000]
    labels: {env: prod}
  nightly:
    path: /ns/default/jobs/nightly
    selectors: [unix:uid:1001]
    svid_ttl: 15m
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_administrators_are_told_about_identities_is_so() {
    let cluster = Cluster::form(Plan::of(1)).await;
    an_authority_hands_over_and_a_tainted_one_leaves(&cluster).await;
    a_file_changes_the_entries_that_are_not_as_it_says(&cluster);
    whoever_quarantines_nobody_is_told(&cluster);
    whoever_names_a_role_or_a_resource_by_half_is_told(&cluster);
    an_attestor_says_how_its_agents_are_started(&cluster);
    another_trust_domain_is_known_until_it_is_deleted(&cluster).await;
    orphans_are_deleted_when_they_are_old_enough(&cluster);
}

async fn an_authority_hands_over_and_a_tainted_one_leaves(cluster: &Cluster) {
    let first = signing(cluster).await;
    let shown = done(cluster, &["ca", "status"]);
    assert!(shown.lines().any(|line| line.contains(&first[..16]) && line.contains("active")), "{shown}");
    let rotated = cluster.cli(&cluster.root, &["ca", "rotate"]);
    let (told, notes) = (String::from_utf8_lossy(&rotated.stdout), String::from_utf8_lossy(&rotated.stderr));
    assert!(rotated.status.success() && told.contains(&format!("{first} of nodes/1 hands over")), "{told}{notes}");
    assert!(told.contains("done after"), "{told}");
    assert!(!notes.lines().any(|note| note.trim_end().ends_with(':')), "it does not say what it waits for: {notes}");
    assert_eq!(authorities(cluster)[&first], "DRAINING");

    let (second, before) = (signing(cluster).await, roots(cluster));
    let told = done(cluster, &["ca", "taint", &second[..16]]);
    assert!(told.contains(&format!("{second} of nodes/1 signs no more")) && told.contains("done after"), "{told}");
    assert_eq!(authorities(cluster)[&second], "RETIRED");
    assert_eq!(before.difference(&roots(cluster)).count(), 1, "its root has left the bundle, and no other");

    // By force its root leaves with the same change, and not a moment later.
    let third = signing(cluster).await;
    let forced = ["ca", "taint", &third, "--force", "--wait", "0s", "-o", "json"];
    assert_eq!(json(&cluster.cli(&cluster.root, &forced))[0]["state"], "RETIRED");
    assert_eq!(cluster.cli(&cluster.root, &forced).status.code(), Some(3), "there is nothing left to taint");
    signing(cluster).await;
}

fn a_file_changes_the_entries_that_are_not_as_it_says(cluster: &Cluster) {
    let apply = |name: &str, content: &str, flags: &[&str]| {
        let file = private(cluster.scratch().join(name), content);
        cluster.cli(&cluster.root, &[&["entry", "apply", "-f", text(&file)][..], flags].concat())
    };
    let told = |name: &str, content: &str, flags: &[&str]| {
        let output = apply(name, content, flags);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("text")
    };
    // With their etags: whatever is changed shows.
    let held = || done(cluster, &["entry", "list", "-o", "json"]);
    done(cluster, &["entry", "create", "other", "--parent", "agents/-", "--selector", "unix:uid:7"]);
    let before = held();
    let both = "+ billing\n+ nightly\n2 changed, 0 as declared\n";
    assert_eq!(told("entries.yaml", ENTRIES, &["--dry-run"]), both);
    assert_eq!(held(), before, "it was only shown");
    assert_eq!(told("entries.yaml", ENTRIES, &[]), both);
    let made = held();
    assert_eq!(told("entries.yaml", ENTRIES, &["--prune"]), "all 2 as declared\n");
    let wrong = ENTRIES.replace("15m", "20m").replace("unix:uid:1000", "uid:1000");
    let refused = apply("wrong.yaml", &wrong, &[]);
    let why = String::from_utf8_lossy(&refused.stderr);
    assert!(!refused.status.success() && why.contains("billing: ") && why.contains("nothing was changed"), "{why}");
    assert_eq!(held(), made, "neither by the same file nor by one with a mistake");

    let (fewer, _) = ENTRIES.split_once("  nightly:").expect("is in it");
    assert_eq!(told("fewer.yaml", fewer, &[]), "all 1 as declared\n");
    assert_eq!(told("fewer.yaml", fewer, &["--prune"]), "- nightly\n1 changed, 1 as declared\n");
    let left = held();
    assert!(!left.contains("nightly") && left.contains("billing") && left.contains("other"), "{left}");
}

/// After a slip of the keyboard the one that was meant is still believed.
fn whoever_quarantines_nobody_is_told(cluster: &Cluster) {
    let template = ["entry", "create", "/ns/default/jobs/{job}", "--name", "jobs", "--parent", "agents/-"];
    done(cluster, &[&template[..], &["--selector", "unix:path:/srv/{job}/run"]].concat());
    for (identity, is_somebody) in [("billing", true), ("/ns/default/jobs/monthly", true), ("biling", false)] {
        let told = cluster.cli(&cluster.root, &["identity", "quarantine", identity]);
        let notes = String::from_utf8_lossy(&told.stderr);
        assert!(told.status.success(), "{identity}: {notes}");
        assert_eq!(notes.contains("no entry of namespace `default`"), !is_somebody, "{identity}: {notes}");
    }
}

fn whoever_names_a_role_or_a_resource_by_half_is_told(cluster: &Cluster) {
    let notes = |arguments: &[&str]| String::from_utf8(cluster.cli(&cluster.root, arguments).stderr).expect("text");
    let billing = "spiffe://test.chancery/ns/default/billing";
    done(cluster, &["operator", "grant", billing, "key-user", "--in", "default"]);
    let told = notes(&["operator", "ungrant", billing, "key-user", "--cluster-wide"]);
    assert!(told.contains("nothing was taken") && told.contains("--namespace NAME"), "{told}");
    done(cluster, &["operator", "ungrant", billing, "key-user", "--in", "default"]);
    for (resource, is_bare) in [("orders", true), ("keys/orders", false)] {
        let told = notes(&["audit", "search", "--resource", resource]);
        assert!(told.contains("none found") && told.contains("keys/NAME") == is_bare, "{resource}: {told}");
    }
}

fn an_attestor_says_how_its_agents_are_started(cluster: &Cluster) {
    let file = private(cluster.scratch().join("corporate-ca.pem"), &done(cluster, &["bundle", "show"]));
    let condition = "dns={host}.dc1.example.org";
    let set = ["agents", "attestor", "set", "fleet", "--roots", text(&file), "--condition", condition];
    // Where the administrator reaches the node is nowhere on the machines of the agents.
    let typed = cluster.nodes[0].api().to_string().replace("127.0.0.1", "localhost");
    let set = cluster.cli(&cluster.root, &[&set[..], &["--agent", "{host}", "--addr", &typed]].concat());
    let told = String::from_utf8_lossy(&set.stderr);
    assert!(set.status.success() && told.contains("chancery agent --attestor fleet"), "{told}");
    let facts = [cluster.id.to_string(), cluster.key_hash.to_string(), cluster.nodes[0].api().to_string()];
    assert!(facts.iter().all(|fact| told.contains(fact.as_str())) && !told.contains(&typed), "{facts:?} in {told}");

    let list = || json(&cluster.cli(&cluster.root, &["agents", "attestor", "list", "-o", "json"]));
    let listed = list();
    let fact = |name: &str| listed[0][name].to_string();
    assert!(fact("agent_id").contains("{host}") && fact("conditions").contains(condition), "{listed}");
    done(cluster, &["agents", "attestor", "delete", "fleet"]);
    assert_eq!(list().as_array().map(Vec::len), Some(0));
}

async fn another_trust_domain_is_known_until_it_is_deleted(cluster: &Cluster) {
    let bundle = done(cluster, &["bundle", "show", "--format", "spiffe"]);
    let file = private(cluster.scratch().join("there.json"), &bundle);
    done(cluster, &["federation", "set", "there.example", "--bundle", text(&file)]);
    assert_eq!(done(cluster, &["federation", "bundle", "there.example"]).trim(), bundle.trim());
    let knows = |entry: &str| {
        let order = ["entry", "create", entry, "--parent", "agents/-", "--selector", "unix:uid:8"];
        cluster.cli(&cluster.root, &[&order[..], &["--federates-with", "there.example"]].concat()).status.code()
    };
    assert_eq!(knows("early"), Some(0));

    // Nobody listens there: the list says how to find out why there is no bundle, and that is typed.
    done(cluster, &["federation", "set", "away.example", "--url", "https://127.0.0.1:1/bundle"]);
    let listed = cluster.cli(&cluster.root, &["federation", "list"]);
    let notes = String::from_utf8_lossy(&listed.stderr);
    let search = notes.split('`').find_map(|part| part.strip_prefix("chancery ")).expect("says what to type");
    let search: Vec<&str> = search.split_whitespace().collect();
    until("the reason", async || done(cluster, &search).contains("\"why\":")).await;

    for name in ["there.example", "away.example"] {
        done(cluster, &["federation", "delete", name]);
    }
    assert_eq!(done(cluster, &["federation", "list"]), "none\n");
    assert_eq!(knows("late"), Some(5));
}

/// All entries are: there is no agent.
fn orphans_are_deleted_when_they_are_old_enough(cluster: &Cluster) {
    let held = || done(cluster, &["entry", "list", "-o", "json"]);
    let prune = |flags: &[&str]| done(cluster, &[&["entry", "prune"][..], flags].concat());
    let all = held();
    assert!(all.contains("ORPHANED"), "{all}");
    assert_eq!(prune(&[]), "none\n", "none was made a month ago");
    assert_eq!(prune(&["--older-than", "0s", "--dry-run", "-o", "json"]), all);
    assert_eq!(held(), all, "they were only shown");
    assert_eq!(prune(&["--older-than", "0s", "-o", "json"]), all);
    assert_eq!(done(cluster, &["entry", "list"]), "none\n");
}

/// What a command prints, which must succeed.
fn done(cluster: &Cluster, command: &[&str]) -> String {
    let output = cluster.cli(&cluster.root, command);
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("text")
}

/// Where each authority stands, by its id.
fn authorities(cluster: &Cluster) -> BTreeMap<String, String> {
    let listed = json(&cluster.cli(&cluster.root, &["ca", "status", "-o", "json"]));
    let field = |one: &Value, name: &str| one[name].as_str().expect("a text").to_owned();
    listed.as_array().expect("a list").iter().map(|one| (field(one, "id"), field(one, "state"))).collect()
}

/// The authority that signs, as soon as another one stands by.
async fn signing(cluster: &Cluster) -> String {
    let mut signing = None;
    until("an authority that signs and one that stands by", async || {
        let held = authorities(cluster);
        let first = |state: &str| held.iter().find(|(_, is)| *is == state).map(|(id, _)| id.clone());
        signing = first("ACTIVE").filter(|_| first("PUBLISHED").is_some());
        signing.is_some()
    })
    .await;
    signing.expect("was waited for")
}

/// The certificates of the bundle.
fn roots(cluster: &Cluster) -> BTreeSet<String> {
    let shown = done(cluster, &["bundle", "show"]);
    shown.split("-----BEGIN CERTIFICATE-----").skip(1).map(|pem| pem.trim().to_owned()).collect()
}
