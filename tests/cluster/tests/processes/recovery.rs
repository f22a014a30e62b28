//! Nodes change their addresses, a backup is restored, and a cluster is recovered from one surviving node.

use std::fs::Permissions;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::process::Output;

use crate::backup::{json, text};
use crate::joining::{ShamirCluster, stderr, stdout, wait_for_socket};
use crate::support::{Cluster, Node, Plan, command, create_key, join_token, private, status, until};

fn offline(subcommand: &str, node: &Node, flags: &[&str]) -> Output {
    command().args(["cluster", subcommand, "--data-dir", text(node.dir())]).args(flags).output().expect("runs")
}

/// Waits until every node knows the current addresses of all nodes, and can reach them all.
async fn addresses_are_recorded(cluster: &Cluster) {
    let expected: Vec<_> = cluster.nodes.iter().map(|node| (node.peer().to_string(), node.api().to_string())).collect();
    for index in 0..cluster.nodes.len() {
        let client = cluster.client_of(index).await;
        until("the new addresses to be recorded", async || {
            let nodes = status(&client).await.map(|status| status.nodes).unwrap_or_default();
            let reachable = nodes.into_iter().filter(|node| node.reachable);
            reachable.map(|node| (node.peer_address, node.api_address)).eq(expected.iter().cloned())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn moved_nodes_announce_their_new_addresses() {
    let mut cluster = Cluster::form(Plan::of(3)).await;
    // Two at once, including the leader: they find each other through the third node.
    for node in &mut cluster.nodes[..2] {
        node.kill();
        node.change_addresses();
    }
    cluster.nodes[..2].iter_mut().for_each(|node| node.start(&[]));
    addresses_are_recorded(&cluster).await;
    let client = cluster.client_of(0).await;
    let trusted: Vec<_> = client.trust().statement().nodes.iter().map(|node| node.api_address.clone()).collect();
    assert_eq!(trusted, cluster.nodes.iter().map(Node::api).collect::<Vec<_>>());
    cluster.nodes[2].kill();
    create_key(&client, "by-the-moved-nodes").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_nodes_move_with_an_offline_command() {
    let mut cluster = Cluster::form(Plan::of(3)).await;
    assert!(stderr(&offline("set-addresses", &cluster.nodes[0], &["--peer", "2=a:1"])).contains("stop the node"));
    for node in &mut cluster.nodes {
        node.kill();
        node.change_addresses();
    }
    for (wrong, error) in [("9=a:1", "node-9 is not a node"), ("2=a", "must be host:port")] {
        assert!(stderr(&offline("set-addresses", &cluster.nodes[0], &["--peer", wrong])).contains(error), "{wrong}");
    }
    let peers: Vec<_> = (1..).zip(&cluster.nodes).map(|(id, node)| format!("--peer={id}={}", node.peer())).collect();
    let peers: Vec<&str> = peers.iter().map(String::as_str).collect();
    for node in &cluster.nodes {
        stdout(&offline("set-addresses", node, &peers));
    }
    cluster.nodes.iter_mut().for_each(|node| node.start(&[]));
    addresses_are_recorded(&cluster).await;
    create_key(&cluster.client().await, "after-the-move").await;
    assert!(cluster.nodes[0].log().contains("chancery cluster set-addresses"));
}

/// Forms a Shamir cluster with a key, backs it up, and stops it.
async fn backed_up() -> ShamirCluster {
    let mut cluster = ShamirCluster::form(|cluster| {
        let key = json(&cluster.cli(&["backup", "keygen", "--out", text(&cluster.path("age.txt")), "-o", "json"]));
        let config = private(cluster.path("chancery.toml"), &format!("backup.recipients = [{}]", key["recipient"]));
        vec!["--config".to_owned(), text(&config).to_owned()]
    })
    .await;
    stdout(&cluster.cli(&["key", "create", "orders"]));
    stdout(&cluster.cli(&["backup", "create", "--out", text(&cluster.path("one.chybackup"))]));
    cluster.node.stop();
    cluster
}

fn restore(cluster: &ShamirCluster, node: &Node, data_dir: &Path, seal: &[&str]) -> Output {
    let (backup, identity, listens) = (cluster.path("one.chybackup"), cluster.path("age.txt"), node.listens());
    let mut arguments = vec!["backup", "restore", "--backup", text(&backup), "--age-identity", text(&identity)];
    arguments.extend(["--data-dir", text(data_dir)]);
    arguments.extend(listens.iter().map(String::as_str).chain(seal.iter().copied()));
    cluster.cli(&arguments)
}

/// Unseals a node over its API with two shares, and checks that it has the key.
async fn unseal_remotely(cluster: &ShamirCluster, node: &Node, shares: &Path) {
    wait_for_socket(node).await;
    let address = node.api().to_string();
    for share in ["share-1.txt", "share-2.txt"] {
        stdout(&cluster.cli(&["--addr", &address, "seal", "unseal", "--share-file", text(&shares.join(share))]));
    }
    assert!(stdout(&cluster.cli(&["key", "list"])).contains("orders"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_writes_only_inside_the_data_directory() {
    let cluster = backed_up().await;
    // Like /var/lib/chancery: the user owns it, but not its parent.
    let (parent, data) = (cluster.path("lib"), cluster.path("lib/chancery"));
    std::fs::create_dir_all(data.join("lost+found")).expect("creates");
    std::fs::set_permissions(&parent, Permissions::from_mode(0o555)).expect("chmod");
    // Modes do not restrict root, so the test also checks that the parent is not modified.
    let modified = || std::fs::metadata(&parent).map(|found| (found.mtime(), found.mtime_nsec())).expect("exists");
    let before = modified();
    let without_seal = restore(&cluster, &cluster.node, &data, &[]);
    let restored = restore(&cluster, &cluster.node, &data, &["--seal", "file"]);
    std::fs::set_permissions(&parent, Permissions::from_mode(0o755)).expect("chmod");
    stdout(&restored);
    assert_eq!(modified(), before);
    assert!(data.join("node.json").exists());
    assert!(stderr(&without_seal).contains("no seal type was chosen"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_shamir_node_is_unsealed_remotely_and_can_be_recovered() {
    let cluster = backed_up().await;
    let (mut node, shares) = (cluster.new_node(2), cluster.path("new-shares"));
    let seal = ["--seal", "shamir", "--seal-shares-dir", text(&shares), "--seal-threshold", "2"];
    stdout(&restore(&cluster, &node, node.dir(), &seal));
    node.start(&[]);
    unseal_remotely(&cluster, &node, &shares).await;

    // Recovery needs the shares, and they stay valid afterwards.
    let token = stdout(&cluster.cli(&["cluster", "token", "--for", "node"]));
    let mut lost = cluster.new_node(3);
    lost.join(&token);
    let members = node.dir().join("members.json");
    until("two voters", async || std::fs::read_to_string(&members).expect("reads").matches("true").count() == 2).await;
    lost.kill();
    node.kill();
    let [first, second] = ["share-1.txt", "share-2.txt"].map(|name| shares.join(name));
    assert!(stderr(&offline("recover", &node, &[])).contains("--share-file"));
    assert!(stderr(&offline("recover", &node, &["--share-file", text(&first)])).contains("needs 2 different shares"));
    let recovered = stdout(&offline("recover", &node, &["--share-file", text(&first), "--share-file", text(&second)]));
    assert!(recovered.contains("generation 3") && recovered.contains("namespace release"), "{recovered}");
    node.start(&[]);
    unseal_remotely(&cluster, &node, &shares).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_command_recovers_the_cluster_from_a_surviving_node() {
    let mut cluster = Cluster::form(Plan::of(3)).await;
    cluster.nodes[1].stop();
    let early = offline("recover", &cluster.nodes[1], &[]);
    cluster.nodes[1].start(&[]);
    create_key(&cluster.client_of(1).await, "orders").await;
    let (plain, encrypted) =
        (private(cluster.scratch().join("plain"), "an order"), cluster.scratch().join("order.chy"));
    stdout(&cluster.cli(&cluster.root, &["encrypt", "orders", "--in", text(&plain), "--out", text(&encrypted)]));

    cluster.nodes[0].kill();
    cluster.nodes[2].kill();
    let address = cluster.nodes[1].api().to_string();
    let create = ["--addr", &address, "--timeout", "4s", "key", "create", "late"];
    let names_recovery = async || stderr(&cluster.cli(&cluster.root, &create)).contains("chancery cluster recover");
    until("an error that names `cluster recover`", names_recovery).await;
    let error = stderr(&cluster.cli(&cluster.root, &["--addr", &address, "cluster", "status"]));
    assert!(error.contains("chancery cluster recover"), "{error}");
    assert!(stderr(&early).contains("has not lost its quorum"));
    assert!(stderr(&offline("recover", &cluster.nodes[1], &[])).contains("stop the node"));

    cluster.nodes[1].kill();
    let recovered = json(&offline("recover", &cluster.nodes[1], &["--no-quarantine", "-o", "json"]));
    assert_eq!((recovered["generation"].as_u64(), recovered["node"].as_u64()), (Some(2), Some(1_000)));
    assert!(cluster.nodes[1].dir().join("audit.node-2/node-2").exists(), "the node's own audit log is kept");
    cluster.nodes[1].start(&[]);
    until("the old ciphertext to decrypt", async || {
        cluster.cli(&cluster.root, &["--addr", &address, "decrypt", "--in", text(&encrypted)]).stdout == b"an order"
    })
    .await;
    stdout(&cluster.cli(&cluster.root, &["--addr", &address, "audit", "verify"]));

    let client = cluster.client_of(1).await;
    cluster.join(&join_token(&client, None).await, &[]);
    until("a new node to vote", async || {
        status(&client).await.is_some_and(|status| status.nodes.iter().filter(|node| node.votes).count() == 2)
    })
    .await;
}
