//! Tests that join tokens become invalid when their creator loses permission, and that joining and recovery accept only
//! approved seal types. Also tests the first node that `init` creates.

use std::path::PathBuf;
use std::process::{Output, Stdio};

use proto::cluster::v1 as wire;

use crate::backup_restore::{parse_json, path_str};
use crate::support::{Cluster, ClusterSpec, Node, Operator, command, wait_until, write_private_file};

/// A single-node cluster with a 2-of-3 Shamir seal, initialized through the CLI.
pub(crate) struct ShamirCluster {
    pub(crate) node: Node,
    dir: tempfile::TempDir,
}

impl ShamirCluster {
    /// Starts and initializes the cluster. `configure` returns additional flags for the node.
    pub(crate) async fn start(configure: impl FnOnce(&Self) -> Vec<String>) -> Self {
        let dir = tempfile::tempdir().expect("should create a temporary directory");
        let mut cluster = Self { node: Node::new(dir.path(), 1, ClusterSpec::with_nodes(1)).without_seal_flag(), dir };
        let flags = configure(&cluster);
        let flags: Vec<&str> = flags.iter().map(String::as_str).chain(["--seal", "shamir"]).collect();
        cluster.node.start(&flags);
        let shares = cluster.path("shares");
        let share_flags = ["--seal-shares-dir", path_str(&shares), "--seal-shares", "3", "--seal-threshold", "2"];
        stdout(&cluster.cli(&[&init_args(&cluster.node)[..], &share_flags].concat()));
        cluster
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Returns a new node that is not started yet and gets no `--seal` flag.
    pub(crate) fn new_node(&self, number: usize) -> Node {
        Node::new(self.dir.path(), number, ClusterSpec::with_nodes(1)).without_seal_flag()
    }

    /// Runs a command as the first operator, using the addresses stored with its credentials.
    pub(crate) fn cli(&self, arguments: &[&str]) -> Output {
        command()
            .args(arguments)
            .env("CHANCERY_CREDENTIALS", self.path("root"))
            .stdin(Stdio::null())
            .output()
            .expect("runs")
    }
}

/// Asserts that a command succeeded, and returns its trimmed stdout.
#[track_caller]
pub(crate) fn stdout(output: &Output) -> String {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// Asserts that a command failed, and returns its stderr.
#[track_caller]
pub(crate) fn stderr(output: &Output) -> String {
    assert!(!output.status.success(), "command should have failed: {}", String::from_utf8_lossy(&output.stdout));
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn init_args(node: &Node) -> [&str; 6] {
    ["init", "--data-dir", path_str(node.dir()), "--trust-domain", "example.org", "--dangerous-unencrypted-key"]
}

/// Starts a node with a token that must be refused, and returns the error.
async fn expect_join_error(node: &mut Node, token: &str, flags: &[&str]) -> String {
    let before = node.log().len();
    node.join_with_flags(token, flags);
    wait_until("the node to be refused", async || {
        assert!(!node.dir().join("node.json").exists(), "node should not have been admitted");
        node.log()[before..].contains("error: ")
    })
    .await;
    node.expect_startup_error()
}

fn node_token(cluster: &Cluster, creator: &Operator) -> String {
    stdout(&cluster.cli(creator, &["cluster", "token", "create", "--for", "node", "--ttl", "24h"]))
}

fn list_tokens(cluster: &Cluster) -> Vec<serde_json::Value> {
    let listing = parse_json(&cluster.cli(&cluster.root, &["cluster", "token", "list", "-o", "json"]));
    listing.as_array().expect("output should be a JSON array").clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tokens_are_invalidated_when_creator_loses_role() {
    let cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let client = cluster.client().await;
    let eve = cluster.enroll("eve", None).await;
    let mut node = Node::new(cluster.scratch_dir(), 2, ClusterSpec::with_nodes(1));

    cluster.grant(&eve, "admin", "cluster").await;
    let token = node_token(&cluster, &eve);
    let binding = wire::Binding {
        principal: eve.name().into(),
        role: "admin".into(),
        scope: "cluster".into(),
        ..Default::default()
    };
    let request = wire::RevokeRoleRequest { binding: Some(binding), ..Default::default() };
    client.operators().revoke_role(request).await.expect("should revoke the role");
    cluster.grant(&eve, "admin", "cluster").await;
    let error = expect_join_error(&mut node, &token, &["--learner"]).await;
    assert!(error.contains("TOKEN_REJECTED"), "granting the role again should not make the token valid: {error}");

    let token = node_token(&cluster, &eve);
    stdout(&cluster.cli(&eve, &["cluster", "token", "create", "--for", "agent", "--agent", "edge"]));
    node_token(&cluster, &cluster.root);
    assert_eq!(list_tokens(&cluster).len(), 3);
    stdout(&cluster.cli(&cluster.root, &["auth", "operator", "revoke", "eve"]));
    assert!(expect_join_error(&mut node, &token, &["--learner"]).await.contains("TOKEN_REJECTED"));
    let creators: Vec<_> = list_tokens(&cluster).iter().map(|token| token["creator"].clone()).collect();
    assert_eq!(creators, ["operators/root"]);
}

#[test]
fn init_creates_a_node_with_a_backup_or_leaves_nothing() {
    let dir = tempfile::tempdir().expect("should create a temporary directory");
    let home = dir.path().join("home");
    std::fs::create_dir(&home).expect("should create the home directory");
    let run = |arguments: &[&str]| {
        let ports = ["API", "PEER", "HEALTH", "CONSOLE"].map(|port| (format!("CHANCERY_{port}_LISTEN"), "127.0.0.1:0"));
        let mut command = command();
        command.args(arguments).envs(ports).env("HOME", &home).stdin(Stdio::null());
        command.env_remove("XDG_CONFIG_HOME").env_remove("XDG_DATA_HOME").output().expect("runs")
    };
    let init = |name: &str, passphrase: &str| {
        let file = write_private_file(dir.path().join(name), passphrase);
        run(&["init", "--trust-domain", "example.org", "--seal-passphrase-file", path_str(&file), "-o", "json"])
    };
    assert!(stderr(&run(&["init"])).contains("pass --trust-domain and --seal-passphrase-file"));
    assert!(stderr(&init("short", "too short")).contains("at least 12 characters"));
    // A port that is in use is reported before the passphrase is read.
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("binds");
    let port = listener.local_addr().expect("is bound").port().to_string();
    let mut blocked = command();
    blocked.args(["init", "--port", &port, "--trust-domain", "example.org", "--seal-passphrase-file", "missing"]);
    let blocked = blocked.env("HOME", &home).env_remove("XDG_CONFIG_HOME").env_remove("XDG_DATA_HOME").output();
    assert!(stderr(&blocked.expect("runs")).contains("choose other ports with --port"));
    assert_eq!(home.read_dir().expect("lists").count(), 0);

    let created = parse_json(&init("long", "correct horse battery"));
    assert!(stderr(&init("again", "correct horse battery")).contains("already has the files of a node"));
    let path = |field: &str| created[field].as_str().expect("output should contain the path");
    let mut files = std::fs::read_dir(path("backup_dir")).expect("lists").map(|entry| entry.expect("reads").path());
    let backup = files.find(|file| file.extension().is_some_and(|extension| extension == "chybackup"));
    let backup = backup.expect("init should have waited for a backup");
    stdout(&run(&["backup", "verify", path_str(&backup), "--backup-key", path("backup_key_file")]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tokens_are_listed_and_revoked() {
    let cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let created =
        parse_json(&cluster.cli(&cluster.root, &["cluster", "token", "create", "--for", "node", "-o", "json"]));
    let token = created["token"].as_str().expect("output should contain a token");
    let table = stdout(&cluster.cli(&cluster.root, &["cluster", "token", "list"]));
    let name = created["name"].as_str().expect("output should contain a name");
    let id = name.strip_prefix("tokens/").expect("name should start with `tokens/`");
    assert!(table.contains(id) && table.contains("operators/root") && !table.contains(token), "{table}");

    let auditor = cluster.enroll("auditor", None).await;
    cluster.grant(&auditor, "auditor", "cluster").await;
    assert!(stdout(&cluster.cli(&auditor, &["cluster", "token", "list"])).contains(id));
    stderr(&cluster.cli(&auditor, &["cluster", "token", "revoke", id]));
    assert!(!stderr(&cluster.cli(&cluster.root, &["cluster", "token", "revoke", token])).contains(token));

    stdout(&cluster.cli(&cluster.root, &["cluster", "token", "revoke", id]));
    assert!(list_tokens(&cluster).is_empty());
    let mut node = Node::new(cluster.scratch_dir(), 2, ClusterSpec::with_nodes(1));
    assert!(expect_join_error(&mut node, token, &[]).await.contains("TOKEN_REJECTED"));
    assert!(stderr(&cluster.cli(&cluster.root, &["cluster", "token", "revoke", name])).contains("cluster token list"));
    wait_until("the audit record", async || {
        stdout(&cluster.cli(&cluster.root, &["audit", "search", "--resource", name])).contains("RevokeJoinToken")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn joining_node_must_use_cluster_seal_type() {
    let cluster = ShamirCluster::start(|_| Vec::new()).await;
    let token = stdout(&cluster.cli(&["cluster", "token", "create", "--for", "node"]));
    let mut node = cluster.new_node(2);
    for seal in ["file", "passphrase"] {
        let error = expect_join_error(&mut node, &token, &["--seal", seal]).await;
        assert!(error.contains("only these seal types: shamir."), "{error}");
    }
    node.join_with_flags(&token, &["--learner"]);
    wait_until("the node to have a seal", async || node.dir().join("seal.json").exists()).await;
    let seals = std::fs::read_to_string(node.dir().join("seal.json")).expect("reads");
    assert!(seals.contains("\"shamir\"") && !node.dir().join("seal.key").exists(), "{seals}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn file_seal_is_never_default() {
    let cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let mut node = Node::new(cluster.scratch_dir(), 2, ClusterSpec::with_nodes(1)).without_seal_flag();
    let error = expect_join_error(&mut node, &node_token(&cluster, &cluster.root), &[]).await;
    assert!(error.contains("only these seal types: file.") && error.contains("--seal"), "{error}");

    node.start(&[]);
    let credentials = cluster.scratch_dir().join("other");
    let error = stderr(
        &command().args(init_args(&node)).args(["--credentials", path_str(&credentials)]).output().expect("runs"),
    );
    assert!(error.contains("no seal type was chosen") && error.contains("--seal file"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropped_seal_type_cannot_recover_or_join() {
    let mut cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let passphrase = write_private_file(cluster.scratch_dir().join("passphrase"), "correct horse battery");
    let passphrase = ["--seal-passphrase-file", path_str(&passphrase)];
    let dir = cluster.nodes[0].dir().to_owned();
    let recover = |cluster: &Cluster, name: &str| {
        let mut recover = command();
        recover.args([
            "auth",
            "operator",
            "recover",
            name,
            "--dangerous-unencrypted-key",
            "--data-dir",
            path_str(&dir),
        ]);
        recover.args(passphrase).arg("--credentials").arg(cluster.scratch_dir().join(name)).output().expect("runs")
    };
    stdout(&cluster.cli(&cluster.root, &[&["seal", "add", "--type", "passphrase"][..], &passphrase].concat()));
    stdout(&recover(&cluster, "approved"));
    let with_passphrase = std::fs::read(dir.join("seal.json")).expect("reads");
    stdout(&cluster.cli(&cluster.root, &["seal", "delete", "2"]));

    cluster.nodes[0].stop();
    std::fs::write(dir.join("seal.json"), with_passphrase).expect("writes");
    cluster.nodes[0].start(&[]);
    wait_until("the node to serve", async || cluster.cli(&cluster.root, &["key", "list"]).status.success()).await;
    let error = stderr(&recover(&cluster, "intruder"));
    assert!(error.contains("has not approved a passphrase seal for node-1"), "{error}");
    let mut node = Node::new(cluster.scratch_dir(), 2, ClusterSpec::with_nodes(1)).without_seal_flag();
    let error = expect_join_error(&mut node, &node_token(&cluster, &cluster.root), &passphrase).await;
    assert!(error.contains("only these seal types: file."), "{error}");
}
