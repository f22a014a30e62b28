//! Tests changing node addresses, restoring a backup, and recovering a cluster from one surviving node.

use std::fs::Permissions;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::process::Output;

use crate::backup_restore::{parse_json, path_str};
use crate::membership::wait_for_record;
use crate::node_join::{ShamirCluster, stderr, stdout};
use crate::support::{
    Cluster, ClusterSpec, Node, command, create_join_token, create_key, status, wait_until, write_private_file,
};

fn run_offline(subcommand: &str, node: &Node, flags: &[&str]) -> Output {
    command().args(["cluster", subcommand, "--data-dir", path_str(node.dir())]).args(flags).output().expect("runs")
}

/// Waits until every node knows the current addresses of all nodes, and can reach them all.
async fn wait_for_recorded_addresses(cluster: &Cluster) {
    let expected: Vec<_> =
        cluster.nodes.iter().map(|node| (node.peer_address().to_string(), node.api_address().to_string())).collect();
    for index in 0..cluster.nodes.len() {
        let client = cluster.node_client(index).await;
        wait_until("the new addresses to be recorded", async || {
            let nodes = status(&client).await.map(|status| status.nodes).unwrap_or_default();
            let reachable = nodes.into_iter().filter(|node| node.reachable);
            reachable.map(|node| (node.peer_address, node.api_address)).eq(expected.iter().cloned())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn moved_nodes_announce_their_new_addresses() {
    let mut cluster = Cluster::start(ClusterSpec::with_nodes(3)).await;
    // Move two nodes at once, including the leader. They find each other through the third node.
    for node in &mut cluster.nodes[..2] {
        node.kill();
        node.change_addresses();
    }
    cluster.nodes[..2].iter_mut().for_each(|node| node.start(&[]));
    wait_for_recorded_addresses(&cluster).await;
    let client = cluster.node_client(0).await;
    let trusted: Vec<_> =
        client.trust_document().statement().nodes.iter().map(|node| node.api_address.clone()).collect();
    assert_eq!(trusted, cluster.nodes.iter().map(Node::api_address).collect::<Vec<_>>());
    cluster.nodes[2].kill();
    create_key(&client, "by-the-moved-nodes").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn set_addresses_moves_all_nodes_offline() {
    let mut cluster = Cluster::start(ClusterSpec::with_nodes(3)).await;
    assert!(stderr(&run_offline("set-addresses", &cluster.nodes[0], &["--peer", "2=a:1"])).contains("stop the node"));
    for node in &mut cluster.nodes {
        node.kill();
        node.change_addresses();
    }
    for (invalid_peer, error) in [("9=a:1", "node-9 is not a node"), ("2=a", "must be host:port")] {
        assert!(
            stderr(&run_offline("set-addresses", &cluster.nodes[0], &["--peer", invalid_peer])).contains(error),
            "{invalid_peer}"
        );
    }
    let peers: Vec<_> =
        (1..).zip(&cluster.nodes).map(|(id, node)| format!("--peer={id}={}", node.peer_address())).collect();
    let peers: Vec<&str> = peers.iter().map(String::as_str).collect();
    for node in &cluster.nodes {
        stdout(&run_offline("set-addresses", node, &peers));
    }
    cluster.nodes.iter_mut().for_each(|node| node.start(&[]));
    wait_for_recorded_addresses(&cluster).await;
    create_key(&cluster.client().await, "after-the-move").await;
    assert!(cluster.nodes[0].log().contains("chancery cluster set-addresses"));
}

/// Starts a Shamir-sealed cluster, creates a key and a backup, and stops the node.
async fn backed_up_cluster() -> ShamirCluster {
    let mut cluster = ShamirCluster::start(|cluster| {
        let key =
            parse_json(&cluster.cli(&["backup", "keygen", "--out", path_str(&cluster.path("age.txt")), "-o", "json"]));
        let config =
            write_private_file(cluster.path("chancery.toml"), &format!("backup.recipients = [{}]", key["recipient"]));
        vec!["--config".to_owned(), path_str(&config).to_owned()]
    })
    .await;
    stdout(&cluster.cli(&["key", "create", "orders"]));
    stdout(&cluster.cli(&["backup", "create", "--out", path_str(&cluster.path("one.chybackup"))]));
    cluster.node.stop();
    cluster
}

fn restore(cluster: &ShamirCluster, node: &Node, data_dir: &Path, seal: &[&str]) -> Output {
    let backup = cluster.path("one.chybackup");
    let identity = cluster.path("age.txt");
    let listen_flags = node.listen_flags();
    let mut arguments = vec!["backup", "restore", "--backup", path_str(&backup), "--backup-key", path_str(&identity)];
    arguments.extend(["--data-dir", path_str(data_dir)]);
    arguments.extend(listen_flags.iter().map(String::as_str).chain(seal.iter().copied()));
    cluster.cli(&arguments)
}

/// Unseals a node over its API with two shares, and checks that it has the key.
async fn unseal_remotely(cluster: &ShamirCluster, node: &Node, shares: &Path) {
    let address = node.api_address().to_string();
    for share in ["share-1.txt", "share-2.txt"] {
        stdout(&cluster.cli(&["--addr", &address, "seal", "unseal", "--share-file", path_str(&shares.join(share))]));
    }
    assert!(stdout(&cluster.cli(&["key", "list"])).contains("orders"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_writes_only_inside_data_directory() {
    let cluster = backed_up_cluster().await;
    // As with /var/lib/chancery, the user can write to the data directory but not to its parent.
    let parent = cluster.path("lib");
    let data = cluster.path("lib/chancery");
    std::fs::create_dir_all(data.join("lost+found")).expect("creates");
    std::fs::set_permissions(&parent, Permissions::from_mode(0o555)).expect("chmod");
    // File permissions do not restrict the root user, so also check that the parent directory is not modified.
    let modified =
        || std::fs::metadata(&parent).map(|metadata| (metadata.mtime(), metadata.mtime_nsec())).expect("exists");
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
async fn restored_shamir_node_supports_remote_unseal_and_recovery() {
    let cluster = backed_up_cluster().await;
    let mut node = cluster.new_node(2);
    let shares = cluster.path("new-shares");
    let seal = ["--seal", "shamir", "--seal-shares-dir", path_str(&shares), "--seal-threshold", "2"];
    stdout(&restore(&cluster, &node, node.dir(), &seal));
    node.start(&[]);
    unseal_remotely(&cluster, &node, &shares).await;

    // Recovery from one surviving node needs the Shamir shares, and the shares stay valid afterward.
    let token = stdout(&cluster.cli(&["cluster", "token", "create", "--for", "node"]));
    let mut lost_node = cluster.new_node(3);
    lost_node.join(&token);
    let members = node.dir().join("members.json");
    wait_until("two voters", async || std::fs::read_to_string(&members).expect("reads").matches("true").count() == 2)
        .await;
    lost_node.kill();
    node.kill();
    let [first, second] = ["share-1.txt", "share-2.txt"].map(|name| shares.join(name));
    assert!(stderr(&run_offline("recover", &node, &[])).contains("--share-file"));
    assert!(
        stderr(&run_offline("recover", &node, &["--share-file", path_str(&first)]))
            .contains("needs 2 different shares")
    );
    let recovered =
        stdout(&run_offline("recover", &node, &["--share-file", path_str(&first), "--share-file", path_str(&second)]));
    assert!(recovered.contains("generation 3") && recovered.contains("namespace release"), "{recovered}");
    node.start(&[]);
    unseal_remotely(&cluster, &node, &shares).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_recovers_from_one_surviving_node() {
    let mut cluster = Cluster::start(ClusterSpec::with_nodes(3)).await;
    cluster.nodes[1].stop();
    let premature_recovery = run_offline("recover", &cluster.nodes[1], &[]);
    cluster.nodes[1].start(&[]);
    create_key(&cluster.node_client(1).await, "orders").await;
    let plain = write_private_file(cluster.scratch_dir().join("plain"), "an order");
    let encrypted = cluster.scratch_dir().join("order.chy");
    stdout(
        &cluster.cli(&cluster.root, &["encrypt", "orders", "--in", path_str(&plain), "--out", path_str(&encrypted)]),
    );
    // Wait until the survivor has copied the last record of each node.
    let list = proto::kms::v1::ListKeysRequest { parent: "namespaces/default".into(), ..Default::default() };
    for node in 0..3 {
        cluster.node_client(node).await.keys().list(list.clone()).await.expect("lists");
    }
    for node_id in 1..=3 {
        wait_for_record(&cluster.node_client(1).await, node_id, "KeyService.ListKeys").await;
    }

    cluster.nodes[0].kill();
    cluster.nodes[2].kill();
    let address = cluster.nodes[1].api_address().to_string();
    let create = ["--addr", &address, "--timeout", "4s", "key", "create", "late"];
    let suggests_recovery = async || stderr(&cluster.cli(&cluster.root, &create)).contains("chancery cluster recover");
    wait_until("an error that suggests `cluster recover`", suggests_recovery).await;
    let error = stderr(&cluster.cli(&cluster.root, &["--addr", &address, "--timeout", "10s", "cluster", "status"]));
    assert!(error.contains("chancery cluster recover"), "{error}");
    assert!(stderr(&premature_recovery).contains("has not lost its quorum"));
    assert!(stderr(&run_offline("recover", &cluster.nodes[1], &[])).contains("stop the node"));

    cluster.nodes[1].kill();
    let recovered = parse_json(&run_offline("recover", &cluster.nodes[1], &["--no-quarantine", "-o", "json"]));
    assert_eq!((recovered["generation"].as_u64(), recovered["node"].as_str()), (Some(2), Some("node-1000")));
    assert!(cluster.nodes[1].dir().join("audit.node-2/node-2").exists(), "node's own audit log should be kept");
    cluster.nodes[1].start(&[]);
    wait_until("the old ciphertext to decrypt", async || {
        cluster.cli(&cluster.root, &["--addr", &address, "decrypt", "--in", path_str(&encrypted)]).stdout == b"an order"
    })
    .await;
    stdout(&cluster.cli(&cluster.root, &["--addr", &address, "audit", "verify"]));

    let client = cluster.node_client(1).await;
    for node_id in 1..=3 {
        wait_for_record(&client, node_id, "KeyService.ListKeys").await;
    }
    cluster.join(&create_join_token(&client, None).await, &[]);
    wait_until("a new node to vote", async || {
        status(&client).await.is_some_and(|status| status.nodes.iter().filter(|node| node.voting).count() == 2)
    })
    .await;
}
