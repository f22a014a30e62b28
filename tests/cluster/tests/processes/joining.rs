//! Join tokens end with their creator's rights, and a joining node or a recovery can use only approved seal types.

use std::path::PathBuf;
use std::process::{Output, Stdio};

use proto::cluster::v1 as wire;

use crate::backup::{json, text};
use crate::support::{Cluster, Node, Operator, Plan, command, private, until};

/// A single-node cluster with a 2-of-3 Shamir seal, formed through the CLI.
pub(crate) struct ShamirCluster {
    pub(crate) node: Node,
    folder: tempfile::TempDir,
}

impl ShamirCluster {
    /// Forms the cluster; `configure` returns further flags for the node.
    pub(crate) async fn form(configure: impl FnOnce(&Self) -> Vec<String>) -> Self {
        let folder = tempfile::tempdir().expect("a directory");
        let mut cluster = Self { node: Node::new(folder.path(), 1, Plan::of(1)).without_seal_flag(), folder };
        let flags = configure(&cluster);
        let flags: Vec<&str> = flags.iter().map(String::as_str).chain(["--seal", "shamir"]).collect();
        cluster.node.start(&flags);
        wait_for_socket(&cluster.node).await;
        let shares = cluster.path("shares");
        let split = ["--seal-shares-dir", text(&shares), "--seal-shares", "3", "--seal-threshold", "2"];
        stdout(&cluster.cli(&[&init(&cluster.node)[..], &split].concat()));
        cluster
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Another node, not started, that is given no `--seal`.
    pub(crate) fn new_node(&self, number: usize) -> Node {
        Node::new(self.folder.path(), number, Plan::of(1)).without_seal_flag()
    }

    /// Runs a command as the first operator, with the addresses that its identity has stored.
    pub(crate) fn cli(&self, arguments: &[&str]) -> Output {
        command()
            .args(arguments)
            .env("CHANCERY_IDENTITY", self.path("root"))
            .stdin(Stdio::null())
            .output()
            .expect("runs")
    }
}

/// The standard output of a command that must succeed.
#[track_caller]
pub(crate) fn stdout(output: &Output) -> String {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// The standard error of a command that must fail.
#[track_caller]
pub(crate) fn stderr(output: &Output) -> String {
    assert!(!output.status.success(), "must fail: {}", String::from_utf8_lossy(&output.stdout));
    String::from_utf8_lossy(&output.stderr).into_owned()
}

pub(crate) async fn wait_for_socket(node: &Node) {
    let socket = node.dir().join("admin.sock");
    until("the admin socket", async || chancery_client::tls::unix_channel(&socket).await.is_ok()).await;
}

fn init(node: &Node) -> [&str; 6] {
    ["init", "--dir", text(node.dir()), "--trust-domain", "example.org", "--dangerous-unencrypted-key"]
}

/// Starts a node with a token that must be refused, and returns the error.
async fn refused_join(node: &mut Node, token: &str, flags: &[&str]) -> String {
    let before = node.log().len();
    node.join_with(token, flags);
    until("the node to be refused", async || {
        assert!(!node.dir().join("node.json").exists(), "the node was admitted");
        node.log()[before..].contains("error: ")
    })
    .await;
    node.refuses_to_start()
}

fn node_token(cluster: &Cluster, creator: &Operator) -> String {
    stdout(&cluster.cli(creator, &["cluster", "token", "--for", "node", "--ttl", "24h"]))
}

fn listed_tokens(cluster: &Cluster) -> Vec<serde_json::Value> {
    let listed = json(&cluster.cli(&cluster.root, &["cluster", "token", "list", "-o", "json"]));
    listed.as_array().expect("a list").clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tokens_end_with_the_rights_of_their_creator() {
    let cluster = Cluster::form(Plan::of(1)).await;
    let (client, eve) = (cluster.client().await, cluster.enrol("eve", None).await);
    let mut node = Node::new(cluster.scratch(), 2, Plan::of(1));

    cluster.grant(&eve, "admin", "cluster").await;
    let token = node_token(&cluster, &eve);
    let binding = wire::Binding { principal: eve.name().into(), role: "admin".into(), scope: "cluster".into() };
    let request = wire::RevokeRoleRequest { binding: Some(binding), ..Default::default() };
    client.operators().revoke_role(request).await.expect("removes the role");
    cluster.grant(&eve, "admin", "cluster").await;
    let error = refused_join(&mut node, &token, &["--learner"]).await;
    assert!(error.contains("TOKEN_REJECTED"), "a new grant does not revive the token: {error}");

    let token = node_token(&cluster, &eve);
    stdout(&cluster.cli(&eve, &["cluster", "token", "--for", "agent", "--agent", "edge"]));
    node_token(&cluster, &cluster.root);
    assert_eq!(listed_tokens(&cluster).len(), 3);
    stdout(&cluster.cli(&cluster.root, &["operator", "revoke", "eve"]));
    assert!(refused_join(&mut node, &token, &["--learner"]).await.contains("TOKEN_REJECTED"));
    let creators: Vec<_> = listed_tokens(&cluster).iter().map(|token| token["creator"].clone()).collect();
    assert_eq!(creators, ["operators/root"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tokens_are_listed_and_revoked() {
    let cluster = Cluster::form(Plan::of(1)).await;
    let created = json(&cluster.cli(&cluster.root, &["cluster", "token", "--for", "node", "-o", "json"]));
    let token = created["token"].as_str().expect("a token");
    let table = stdout(&cluster.cli(&cluster.root, &["cluster", "token", "list"]));
    let name = created["name"].as_str().expect("a name");
    let id = name.strip_prefix("tokens/").expect("an id");
    assert!(table.contains(id) && table.contains("operators/root") && !table.contains(token), "{table}");

    let auditor = cluster.enrol("auditor", None).await;
    cluster.grant(&auditor, "auditor", "cluster").await;
    assert!(stdout(&cluster.cli(&auditor, &["cluster", "token", "list"])).contains(id));
    stderr(&cluster.cli(&auditor, &["cluster", "token", "revoke", id]));
    assert!(!stderr(&cluster.cli(&cluster.root, &["cluster", "token", "revoke", token])).contains(token));

    stdout(&cluster.cli(&cluster.root, &["cluster", "token", "revoke", id]));
    assert!(listed_tokens(&cluster).is_empty());
    let mut node = Node::new(cluster.scratch(), 2, Plan::of(1));
    assert!(refused_join(&mut node, token, &[]).await.contains("TOKEN_REJECTED"));
    assert!(stderr(&cluster.cli(&cluster.root, &["cluster", "token", "revoke", name])).contains("cluster token list"));
    until("the audit record", async || {
        stdout(&cluster.cli(&cluster.root, &["audit", "search", "--resource", name])).contains("RevokeJoinToken")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_joining_node_inherits_the_seal_type_or_is_refused() {
    let cluster = ShamirCluster::form(|_| Vec::new()).await;
    let token = stdout(&cluster.cli(&["cluster", "token", "--for", "node"]));
    let mut node = cluster.new_node(2);
    for seal in ["file", "passphrase"] {
        let error = refused_join(&mut node, &token, &["--seal", seal]).await;
        assert!(error.contains("only these seal types: shamir."), "{error}");
    }
    node.join_with(&token, &["--learner"]);
    until("the node to have a seal", async || node.dir().join("seal.json").exists()).await;
    let seals = std::fs::read_to_string(node.dir().join("seal.json")).expect("reads");
    assert!(seals.contains("\"shamir\"") && !node.dir().join("seal.key").exists(), "{seals}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_file_seal_is_never_a_default() {
    let cluster = Cluster::form(Plan::of(1)).await;
    let mut node = Node::new(cluster.scratch(), 2, Plan::of(1)).without_seal_flag();
    let error = refused_join(&mut node, &node_token(&cluster, &cluster.root), &[]).await;
    assert!(error.contains("only these seal types: file.") && error.contains("--seal"), "{error}");

    node.start(&[]);
    wait_for_socket(&node).await;
    let identity = cluster.scratch().join("other");
    let error = stderr(&command().args(init(&node)).args(["--identity", text(&identity)]).output().expect("runs"));
    assert!(error.contains("no seal type was chosen") && error.contains("--seal file"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dropped_seal_type_is_accepted_neither_for_recovery_nor_for_joining() {
    let mut cluster = Cluster::form(Plan::of(1)).await;
    let passphrase = private(cluster.scratch().join("passphrase"), "correct horse battery");
    let passphrase = ["--seal-passphrase-file", text(&passphrase)];
    let dir = cluster.nodes[0].dir().to_owned();
    let recover = |cluster: &Cluster, name: &str| {
        let mut recover = command();
        recover.args(["operator", "recover", name, "--dangerous-unencrypted-key", "--dir", text(&dir)]);
        recover.args(passphrase).arg("--identity").arg(cluster.scratch().join(name)).output().expect("runs")
    };
    stdout(&cluster.cli(&cluster.root, &[&["seal", "add", "--type", "passphrase"][..], &passphrase].concat()));
    stdout(&recover(&cluster, "approved"));
    let with_passphrase = std::fs::read(dir.join("seal.json")).expect("reads");
    stdout(&cluster.cli(&cluster.root, &["seal", "drop", "2"]));

    cluster.nodes[0].stop();
    std::fs::write(dir.join("seal.json"), with_passphrase).expect("writes");
    cluster.nodes[0].start(&[]);
    until("the node to serve", async || cluster.cli(&cluster.root, &["key", "list"]).status.success()).await;
    let error = stderr(&recover(&cluster, "intruder"));
    assert!(error.contains("has not approved a passphrase seal for node-1"), "{error}");
    let mut node = Node::new(cluster.scratch(), 2, Plan::of(1)).without_seal_flag();
    let error = refused_join(&mut node, &node_token(&cluster, &cluster.root), &passphrase).await;
    assert!(error.contains("only these seal types: file."), "{error}");
}
