//! Tests the errors that a node reports at startup for invalid settings, ports, data directories and seals.

use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Output;

use chancery_client::Address;
use expect_test::{Expect, expect};
use proto::kms::v1::GetKeyRequest;
use types::Reason;

use crate::support::{Cluster, ClusterSpec, Node, command, expect_refusal, wait_until, write_private_file};

/// Exit code for an invalid command line or configuration (docs/operate/cli.md).
const EXIT_USAGE: i32 = 2;

/// Returns the program's stderr, with the path `dir` replaced by `DIR`.
fn normalized_stderr(output: &Output, dir: &Path) -> String {
    let text = String::from_utf8(output.stderr.clone()).expect("text");
    text.replace(dir.to_str().expect("text"), "DIR")
}

#[test]
fn config_typo_reports_line_and_expected_keys() {
    let dir = tempfile::tempdir().expect("should create a temporary directory");
    let file = write_private_file(
        dir.path().join("chancery.toml"),
        "data_dir = \"/nowhere\"\n\n[api]\nlisen = \"127.0.0.1:0\"\n",
    );
    let output = command().arg("server").arg("--config").arg(file).output().expect("runs");
    assert_eq!(output.status.code(), Some(EXIT_USAGE));
    let message = normalized_stderr(&output, dir.path());
    for part in ["`DIR/chancery.toml`", "line 4", "`lisen`", "`listen`", "`advertise`", "deploy/conf"] {
        assert!(message.contains(part), "{part} not found in {message}");
    }
}

#[test]
fn errors_name_invalid_settings() {
    let dir = tempfile::tempdir().expect("should create a temporary directory");
    let run = |flags: &[&str], variable: Option<(&str, &str)>| {
        let output = command().arg("server").args(flags).envs(variable).output().expect("runs");
        assert_eq!(output.status.code(), Some(EXIT_USAGE), "{flags:?}");
        normalized_stderr(&output, dir.path())
    };
    let data_dir = dir.path().join("data");
    let data_dir = ["--data-dir", data_dir.to_str().expect("text")];
    let text = run(&data_dir, Some(("CHANCERY_API_LISTEN", "here")));
    assert!(text.contains("`CHANCERY_API_LISTEN`"), "{text}");
    let text = run(&data_dir, Some(("CHANCERY_SEAL_TYPE", "wax")));
    assert!(text.contains("`CHANCERY_SEAL_TYPE`") && text.contains("`passphrase`"), "{text}");
    let text = run(&data_dir, Some(("CHANCERY_PEER_ADVERTISE", "node-1.example.org")));
    assert!(text.contains("`peer.advertise`") && text.contains("host:port"), "{text}");
    let text = run(&data_dir, Some(("CHANCERY_LOG_LEVEL", "lo ud=!")));
    assert!(text.contains("log filter"), "{text}");
    let text = run(&[], None);
    assert!(text.contains("--data-dir") && text.contains("CHANCERY_DATA_DIR"), "{text}");
    let text = run(&["--config", "/nowhere/chancery.toml"], None);
    assert!(text.contains("`/nowhere/chancery.toml`"), "{text}");
    assert!(!dir.path().join("data").exists(), "data directory should not be created");
}

#[test]
fn port_conflict_names_port_and_setting() {
    let dir = tempfile::tempdir().expect("should create a temporary directory");
    let listener = TcpListener::bind("127.0.0.1:0").expect("binds");
    let used_address = listener.local_addr().expect("bound").to_string();
    for port in ["api", "peer", "health"] {
        let mut node = command();
        node.arg("server").arg("--data-dir").arg(dir.path().join("data"));
        for other in ["api", "peer", "health"] {
            let address = if other == port { used_address.as_str() } else { "127.0.0.1:0" };
            node.arg(format!("--{other}-listen")).arg(address);
        }
        let output = node.env("CHANCERY_LOG_LEVEL", "off").output().expect("runs");
        assert_eq!(output.status.code(), Some(1));
        let expected = format!(
            "error: the {port} port {used_address} is in use: stop the process that listens on it, or change `{port}.listen`\n"
        );
        assert_eq!(normalized_stderr(&output, dir.path()), expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_passphrase_and_sealed_state_are_reported() {
    let spec = ClusterSpec { passphrase: Some("correct horse battery staple"), ..ClusterSpec::with_nodes(1) };
    let mut cluster = Cluster::start(spec).await;
    let client = cluster.client().await;
    cluster.nodes[0].stop();
    let wrong = write_private_file(cluster.scratch_dir().join("wrong"), "correct horse battery stable\n");
    cluster.nodes[0].start_without_passphrase(&["--seal-passphrase-file", wrong.to_str().expect("text")]);
    let message = cluster.nodes[0].expect_startup_error();
    assert_eq!(message, "error: cannot unseal: wrong passphrase or damaged seal file (UNSEAL_FAILED)");

    cluster.nodes[0].start_without_passphrase(&[]);
    let keys = client.keys();
    let get = || keys.get(GetKeyRequest { name: "namespaces/default/keys/orders".into() });
    wait_until("the node to report that it is sealed", async || {
        get().await.is_err_and(|error| error.reason() == Some(Reason::Sealed))
    })
    .await;
    let output = cluster.cli(&cluster.root, &["key", "list"]);
    assert_eq!(output.status.code(), Some(8));
    let text = String::from_utf8(output.stderr).expect("text");
    assert_eq!(text, "error: the node is sealed (SEALED); retrying will not help\n  try: chancery seal unseal\n");
    let empty_request = proto::cluster::v1::UnsealRequest::default();
    assert_eq!(expect_refusal(client.seal().unseal(empty_request).await).0, Reason::InvalidArgument);
}

#[test]
fn operator_key_opens_only_with_its_current_passphrase() {
    let dir = tempfile::tempdir().expect("should create a temporary directory");
    let [old, new] =
        ["old", "new"].map(|name| write_private_file(dir.path().join(name), &format!("{name} passphrase\n")));
    let run = |arguments: &[&str], passphrase: &Path| {
        let mut command = command();
        command.args(["auth", "operator", "key"]).args(arguments).arg("--credentials").arg(dir.path().join("identity"));
        command.arg("--passphrase-file").arg(passphrase).output().expect("runs")
    };
    let created = run(&["create"], &old);
    assert!(created.status.success());
    let change = ["change-passphrase", "--new-passphrase-file", new.to_str().expect("text")];
    assert_eq!(run(&change, &new).status.code(), Some(4));
    assert!(run(&change, &old).status.success());
    assert_eq!(run(&["create"], &new).stdout, created.stdout, "should be the same key");
    let output = run(&["create"], &old);
    assert_eq!(output.status.code(), Some(4));
    assert_eq!(
        normalized_stderr(&output, dir.path()),
        "error: the passphrase is wrong, or the key file was modified\n"
    );
}

/// Starts two single-node clusters, then swaps files between their data directories.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_from_another_cluster_prevent_startup() {
    let mut first = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let mut second = Cluster::start(ClusterSpec::with_nodes(1)).await;
    first.nodes[0].stop();
    second.nodes[0].stop();
    let own_dir = first.nodes[0].dir().to_owned();
    let other_dir = second.nodes[0].dir().to_owned();
    let own_id = first.id;
    let other_id = second.id;

    let mut assert_startup_error = |expected: Expect| {
        first.nodes[0].start(&[]);
        let text = first.nodes[0].expect_startup_error();
        let (head, rest) = text.split_once("replace the node with `chancery cluster replace`").expect("has the repair");
        let text = format!("{head}REPAIR;{}", rest.split_once(';').expect("has the cause").1);
        let text = text.replace(&own_id.to_hex(), "MINE").replace(&other_id.to_hex(), "THEIRS");
        expected.assert_eq(&mask_missing_data(&text.replace(own_dir.to_str().expect("text"), "DIR")));
    };
    with_swapped_files(&own_dir, &other_dir, &["seal.json", "seal.key"], || {
        assert_startup_error(expect![[
            r#"error: this node is damaged: its file `seal.json` is from another cluster; REPAIR; cause: seal.json belongs to cluster THEIRS, but this data directory belongs to cluster MINE (PRECONDITION_FAILED)"#
        ]])
    });
    // After the swap, only the Raft log belongs to this cluster, and the other cluster's root key cannot decrypt it.
    with_swapped_files(&own_dir, &other_dir, &["seal.json", "seal.key", "node.json"], || {
        assert_startup_error(expect![[
            r#"error: this node is damaged: its Raft log is corrupt or incomplete; REPAIR; cause: cannot open `DIR/raft.witness`: cannot decrypt the record: it is corrupt, was moved from elsewhere, or was encrypted with a different key; the data directory belongs to another node or cluster, or was written with a different storage key (PRECONDITION_FAILED)"#
        ]])
    });
    with_swapped_files(&own_dir, &other_dir, &["raft", "raft.witness"], || {
        assert_startup_error(expect![[
            r#"error: this node is damaged: its Raft log is corrupt or incomplete; REPAIR; cause: cannot open `DIR/raft.witness`: cannot decrypt the record: it is corrupt, was moved from elsewhere, or was encrypted with a different key; the data directory belongs to another node or cluster, or was written with a different storage key (PRECONDITION_FAILED)"#
        ]])
    });
    // With the log missing, a voter would forget its votes.
    std::fs::rename(own_dir.join("raft"), own_dir.join("raft.away")).expect("renames");
    assert_startup_error(expect![[
        r#"error: this node is damaged: its Raft log is corrupt or incomplete; REPAIR; cause: the raft log in `DIR/raft/log` is corrupt: WHAT IS MISSING; keep the directory for inspection and let this node rejoin under a new id (PRECONDITION_FAILED)"#
    ]]);
    std::fs::remove_dir_all(own_dir.join("raft")).ok();
    std::fs::rename(own_dir.join("raft.away"), own_dir.join("raft")).expect("renames");

    first.nodes[0].start(&[]);
    let client = first.client().await;
    first.wait_for_voters(&client).await;
}

/// Replaces the description of the missing data with a placeholder. The durable watermark is updated once per second,
/// so the error names either the vote or the end of the log, depending on how long the cluster ran.
fn mask_missing_data(text: &str) -> String {
    let parts = text.split_once(" is corrupt: it").and_then(|(head, rest)| Some((head, rest.split_once(';')?.1)));
    parts.map_or_else(|| text.to_owned(), |(head, tail)| format!("{head} is corrupt: WHAT IS MISSING;{tail}"))
}

/// Swaps the named files between two directories, runs `check`, and swaps them back.
fn with_swapped_files(own_dir: &Path, other_dir: &Path, names: &[&str], check: impl FnOnce()) {
    let swap = || {
        for name in names {
            let own_path = own_dir.join(name);
            let other_path = other_dir.join(name);
            let temp_path = own_dir.join("aside");
            std::fs::rename(&own_path, &temp_path).expect("renames");
            std::fs::rename(&other_path, &own_path).expect("renames");
            std::fs::rename(&temp_path, &other_path).expect("renames");
        }
    };
    swap();
    check();
    swap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locked_or_insecure_data_dir_prevents_startup() {
    let mut cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let dir = cluster.nodes[0].dir().to_owned();
    let startup_error = || {
        let mut node = command();
        node.arg("server").arg("--data-dir").arg(&dir).env("CHANCERY_LOG_LEVEL", "off");
        node.args(["--api-listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0", "--health-listen", "127.0.0.1:0"]);
        let output = node.output().expect("runs");
        assert_eq!(output.status.code(), Some(1));
        normalized_stderr(&output, &dir)
    };
    assert_eq!(startup_error(), "error: the data directory `DIR` is in use by another process\n");
    cluster.nodes[0].stop();
    let chmod = |name: &str, mode| {
        std::fs::set_permissions(dir.join(name), std::fs::Permissions::from_mode(mode)).expect("chmod");
    };
    chmod("identity.key", 0o644);
    let mode_error = "has mode 0644, which gives other users access: run chmod 0600 on it";
    assert_eq!(startup_error(), format!("error: `DIR/identity.key` {mode_error}\n"));
    chmod("identity.key", 0o600);
    chmod("", 0o755);
    let mode_error = "has mode 0755, which gives other users access: run chmod 0700 on it";
    assert_eq!(startup_error(), format!("error: `DIR` {mode_error}\n"));
}

/// An uninitialized node returns `NotInitialized` to clients.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn uninitialized_node_returns_not_initialized() {
    let dir = tempfile::tempdir().expect("should create a temporary directory");
    let mut node = Node::new(dir.path(), 1, ClusterSpec::with_nodes(1));
    node.start(&[]);
    let address: Address = node.api_address();
    let operator = crate::support::Operator::new(&dir.path().join("operator"), "operators/root");
    let config = chancery_client::Config {
        timeout: std::time::Duration::from_secs(5),
        ..chancery_client::Config::new(vec![address], operator.identity(), types::SpkiHash([7; 32]))
    };
    wait_until("the node to report that it is not initialized", async || {
        let result = chancery_client::Client::connect(config.clone()).await;
        result.is_err_and(|error| error.reason() == Some(Reason::NotInitialized))
    })
    .await;
    node.stop();
}
