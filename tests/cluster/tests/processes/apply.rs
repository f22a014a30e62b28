//! Tests `apply` and `cluster export`: validation, the round trip of every kind, a lockout, and one approval per diff.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::support::{Cluster, ClusterSpec, Operator, files_under};

/// `every_kind_is_created_updated_exported_and_pruned` fails unless this file has every kind.
const EVERY_KIND: &str = include_str!("../../../../server/app/tests/every-kind.yaml");
/// The public key of RFC 7517 §A.1.
const JWKS: &str = concat!(
    r#"{"keys":[{"kty":"EC","crv":"P-256","kid":"1","x":"MKBCTNIcKUSDii11ySs3526iDZ8AiTo7Tu6KPAqv7D4","#,
    r#""y":"4Etl6SRW2YiLUrN5vfvVHuhp7x8PxltmWWlbbM4IFyM"}]}"#,
);

/// Runs command lines as one operator. `@` in a line stands for `dir`.
struct Shell<'a> {
    cluster: &'a Cluster,
    operator: &'a Operator,
    dir: &'a Path,
}

impl Shell<'_> {
    /// Checks the exit code, and returns stdout and stderr.
    #[track_caller]
    fn run(&self, line: &str, code: i32) -> (String, String) {
        let dir = format!("{}/", self.dir.display());
        let words: Vec<String> = line.split(' ').map(|word| word.replace('@', &dir)).collect();
        let output = self.cluster.cli(self.operator, &words.iter().map(String::as_str).collect::<Vec<_>>());
        let [stdout, stderr] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).expect("text"));
        assert_eq!(output.status.code(), Some(code), "{line}: {stdout}{stderr}");
        (stdout, stderr)
    }

    #[track_caller]
    fn json(&self, line: &str, code: i32) -> Value {
        serde_json::from_str(&self.run(&format!("{line} -o json"), code).0).expect("JSON")
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.dir.join(name), text).expect("writes");
    }

    fn read_all(&self, name: &str) -> BTreeMap<PathBuf, String> {
        let root = self.dir.join(name);
        let read = |path: PathBuf| {
            (path.strip_prefix(&root).expect("is inside").to_owned(), std::fs::read_to_string(&path).expect("reads"))
        };
        files_under(&root).into_iter().map(read).collect()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_are_validated_applied_exported_and_approved() {
    let start = || Cluster::start(ClusterSpec::with_nodes(1));
    let (cluster, empty) = tokio::join!(start(), start());
    let alice = cluster.enroll("alice", None).await;
    let ci = cluster.enroll("ci", None).await;
    let root = Shell { cluster: &cluster, operator: &cluster.root, dir: cluster.scratch_dir() };
    let other = Shell { cluster: &empty, operator: &empty.root, ..root };
    check_validation(&root);
    check_round_trip(&root, &other);
    check_lockout(&other);
    cluster.grant(&alice, "admin", "cluster").await;
    cluster.grant(&ci, "deployer", "cluster").await;
    check_approval(&root, &Shell { operator: &alice, ..root }, &Shell { operator: &ci, ..root });
}

fn check_validation(root: &Shell<'_>) {
    root.write("all.yaml", &EVERY_KIND.replace("$JWKS", JWKS));
    let planned = root.json("apply @all.yaml --dry-run", 0);
    // The namespace allows each of these keys, but not all of them together.
    let keys: Vec<_> = (0..10).map(|n| format!("- {{kind: Key, namespace: pay, name: z{n}}}")).collect();
    root.write("more.yaml", &keys.join("\n"));
    let (_, error) = root.run("apply @all.yaml @more.yaml", 6);
    assert!(error.contains("more.yaml:10: Key namespaces/pay/keys/z9: "), "{error}");
    assert_eq!(root.json("apply @all.yaml --check", 11)["changes"], planned["changes"], "nothing should have changed");
    assert_eq!(root.json("apply @all.yaml --request-only", 0)["result"], "planned");
    assert_eq!(root.json("apply @all.yaml", 0)["changes"], planned["changes"]);
    root.run("apply @all.yaml --check", 0);
}

fn check_round_trip(root: &Shell<'_>, other: &Shell<'_>) {
    root.run("cluster export --out @first", 0);
    other.run("apply @first --prune", 0);
    other.run("cluster export --out @second", 0);
    let mut files = root.read_all("first");
    assert_eq!(other.read_all("second"), files);
    let keys = &files[Path::new("namespaces/pay/keys.yaml")];
    assert!(keys.starts_with("# yaml-language-server: $schema=../../chancery.schema.json\n"), "{keys}");

    other.write("second/cluster/stale.yaml", "{kind: Group, name: stale}");
    other.write("second/cluster/notes.txt", "kept");
    other.run("cluster export --out @second", 5);
    other.run("cluster export --out @second --force", 0);
    files.insert("cluster/notes.txt".into(), "kept".to_owned());
    assert_eq!(other.read_all("second"), files);

    // A key is never pruned, but it is drift.
    other.run("key create stray", 0);
    other.run("apply @first --prune", 0);
    assert!(other.run("apply @first --prune --check", 11).0.contains("keys/stray"));
}

fn check_lockout(root: &Shell<'_>) {
    root.write("rule.cedar", "forbid (principal, action, resource);");
    let (_, notes) = root.run("apply @rule.cedar --cluster-wide", 0);
    assert!(notes.contains("warning: cluster: policy rule:1:1: this statement forbids every action"), "{notes}");
    root.run("auth operator list", 4);
    root.write("rule.cedar", r#"forbid (principal, action == Action::"Sign", resource);"#);
    root.run("apply @rule.cedar --cluster-wide", 0);
    root.run("auth operator list", 0);
}

fn check_approval(root: &Shell<'_>, alice: &Shell<'_>, ci: &Shell<'_>) {
    let write = |period: &str| {
        root.write(
            "new.yaml",
            &format!("[{{kind: Key, name: a, rotation_period: {period}}}, {{kind: Group, name: b}}]"),
        );
    };
    let request_and_approve = || {
        let (diff, _) = root.run("apply @new.yaml --request-only", 0);
        let name = root.json("apply @new.yaml", 5)["approval"].as_str().expect("has a name").to_owned();
        let (changes, _) = diff.trim_end().rsplit_once('\n').expect("ends with a summary");
        let (shown, _) = alice.run(&format!("auth approval describe {name}"), 0);
        assert!(shown.starts_with(changes), "{shown}");
        let hash = shown.split_whitespace().next_back().expect("ends with the hash");
        alice.run(&format!("auth approval approve {name} --change {hash}"), 0);
        name
    };
    root.run("auth approval set-rules --required 1", 0);
    write("30d");
    let first = request_and_approve();
    write("60d");
    let (_, error) = ci.run("apply @new.yaml", 5);
    assert!(error.contains(&format!("{first} has another diff")) && error.contains("waiting for 2 admins"), "{error}");

    write("90d");
    let second = request_and_approve();
    root.run(&format!("auth approval describe {first}"), 3);
    assert_eq!(root.json("apply @new.yaml --request-only", 0)["result"], "planned");
    let applied = ci.json("apply @new.yaml", 0);
    assert_eq!((applied["result"].as_str(), applied["approval"].as_str()), (Some("applied"), Some(second.as_str())));
    ci.run("apply @new.yaml --check", 0);
}
