//! Tests that the cluster reports its state accurately: node health, commands that cover every node, gRPC reflection,
//! and the time that other trust domains get to fetch a new root.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;

use proto::audit::v1 as audit;
use proto::ca::v1 as ca_wire;
use proto::kms::v1 as kms;
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;
use transport::tls::{self, Connector, DangerousRecordingVerifier};

use crate::backup_restore::{parse_json, path_str};
use crate::node_join::ShamirCluster;
use crate::support::{Cluster, ClusterSpec, Operator, create_join_token, create_key, wait_until, write_private_file};

const EXIT_UNAVAILABLE: i32 = 8;
const PASSPHRASE: &str = "correct horse battery staple";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_is_ready_when_init_returns() {
    let cluster = ShamirCluster::start(|_| Vec::new()).await;
    assert!(cluster.node.is_ready());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_waits_for_a_node_that_is_starting() {
    let spec = ClusterSpec { passphrase: Some(PASSPHRASE), ..ClusterSpec::with_nodes(1) };
    let mut cluster = Cluster::start(spec).await;
    cluster.nodes[0].stop();
    cluster.nodes[0].start_without_passphrase(&[]);
    let file = write_private_file(cluster.scratch_dir().join("passphrase"), PASSPHRASE);
    let socket = cluster.nodes[0].admin_socket();
    run(&cluster, &["seal", "unseal", "--socket", path_str(&socket), "--seal-passphrase-file", path_str(&file)], 0);
    run(&cluster, &["cluster", "status"], 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn init_join_waits_for_a_node_with_a_passphrase_file() {
    let spec = ClusterSpec { passphrase: Some(PASSPHRASE), ..ClusterSpec::with_nodes(1) };
    let mut cluster = Cluster::start(spec).await;
    let token = create_join_token(&cluster.client().await, None).await;
    let file = write_private_file(cluster.scratch_dir().join("token"), &token);
    let index = cluster.add_node();
    cluster.nodes[index].start(&["--wait-for-token"]);
    let socket = cluster.nodes[index].admin_socket();
    let output = run(&cluster, &["init", "--socket", path_str(&socket), "--join", path_str(&file)], 0);
    assert_eq!(output.trim(), "joined the cluster as node-2");
    assert!(cluster.nodes[index].is_ready());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_joining_after_key_disable_gets_lease() {
    let mut cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let client = cluster.client().await;
    let name = create_key(&client, "orders").await;
    create_key(&client, "z").await;
    run(&cluster, &["key", "disable", "z"], 0);
    let learner = join_learner(&mut cluster).await;
    let request = kms::EncryptRequest { name, plaintext: b"x".to_vec(), ..Default::default() };
    cluster.node_client(learner).await.crypto().encrypt(request).await.expect("encrypts");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_reports_draining_and_down_nodes() {
    let mut cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let learner = join_learner(&mut cluster).await;
    wait_for_status(&cluster, 0, "2 of 2 healthy").await;
    run(&cluster, &["cluster", "drain", "2"], 0);
    wait_for_status(&cluster, EXIT_UNAVAILABLE, "unhealthy: this node is draining").await;
    cluster.nodes[learner].kill();
    let output = wait_for_status(&cluster, EXIT_UNAVAILABLE, "unhealthy: this node does not respond").await;
    assert!(output.contains("1 of 2 healthy") && output.contains("unhealthy nodes: node-2"), "{output}");
    let output = run(&cluster, &["cluster", "status", "-o", "json"], EXIT_UNAVAILABLE);
    assert!(output.contains("\"unhealthy_reason\""), "{output}");
}

/// Regression test: with a long election timeout, the probe of a hung node outlasted each of the client's attempts.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_reports_hung_node_within_default_timeout() {
    let cluster = Cluster::start(ClusterSpec { stable_leader: true, ..ClusterSpec::with_nodes(3) }).await;
    let follower = (cluster.leader(&cluster.client().await).await + 1) % 3;
    cluster.nodes[follower].pause();
    wait_until("`cluster status` to report the hung node", async || {
        let (code, output) = run_unchecked(&cluster, &["--timeout", "10s", "cluster", "status"]);
        code == Some(EXIT_UNAVAILABLE) && output.contains("2 of 3 healthy")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_fails_while_no_ca_can_sign() {
    let cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    wait_for_status(&cluster, 0, "1 of 1 healthy").await;
    // Enroll an agent that never acknowledges a bundle, so that the next CA cannot become active.
    let token = create_join_token(&cluster.client().await, Some("edge")).await;
    let agent = cluster.client_as(&Operator::new(&cluster.scratch_dir().join("edge"), "agents/edge"), &[0]).await;
    let request = ca_wire::RedeemTokenRequest { token, ..Default::default() };
    agent.agents().redeem_token(request).await.expect("enrolls");
    run(&cluster, &["ca", "taint", "nodes/1", "--wait", "0s"], 0);
    wait_for_status(&cluster, EXIT_UNAVAILABLE, "cannot issue certificates").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, to mount a tmpfs"]
async fn low_disk_node_is_unhealthy_but_ready() {
    let mut cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let disk = Tmpfs::mount(cluster.scratch_dir().join("node-2"));
    let learner = join_learner(&mut cluster).await;
    wait_for_status(&cluster, 0, "2 of 2 healthy").await;
    assert!(disk.resize("64m"));
    wait_for_status(&cluster, EXIT_UNAVAILABLE, "disk is full").await;
    assert!(cluster.nodes[learner].is_ready());
    assert!(disk.resize("320m"));
    wait_for_status(&cluster, 0, "2 of 2 healthy").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_wide_commands_report_unreachable_nodes() {
    let mut cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let learner = join_learner(&mut cluster).await;
    let first = cluster.nodes[0].api_address().to_string();
    let output = run(&cluster, &["audit", "verify", "--addr", &first], 0);
    assert!(output.contains("6 of 6 copies of 3 logs verified"), "{output}");

    // Simulate a port forward: node-2 is not reachable at its advertised address.
    cluster.nodes[learner].stop();
    cluster.nodes[learner].start(&["--api-advertise", "127.0.0.1:1"]);
    wait_until("the new address", async || {
        let output = cluster.cli(&cluster.root, &["cluster", "status", "-o", "json"]);
        output.status.success() && String::from_utf8_lossy(&output.stdout).contains("\"127.0.0.1:1\"")
    })
    .await;
    let passphrase = write_private_file(cluster.scratch_dir().join("passphrase"), PASSPHRASE);
    let add = ["seal", "add", "--type", "passphrase", "--seal-passphrase-file", path_str(&passphrase)];
    for command in [&["audit", "verify"][..], &add] {
        let output = run(&cluster, &[command, &["--addr", &first]].concat(), EXIT_UNAVAILABLE);
        let error = output.lines().find(|line| line.starts_with("error: ")).unwrap_or_default();
        assert!(error.contains("node-2"), "{command:?}: {output}");
    }
    let output = run(&cluster, &["seal", "status", "--addr", &first], 0);
    assert!(!output.contains("passphrase") && output.contains("--addr: node-2"), "{output}");

    // The commands succeed when given a working address for each node.
    assert!(run(&cluster, &["audit", "verify"], 0).contains("6 of 6 copies of 3 logs verified"));
    run(&cluster, &[&add[..], &["--node", "3"]].concat(), 3);
    run(&cluster, &[&add[..], &["--node", "2"]].concat(), 0);
    assert_eq!(run(&cluster, &["seal", "status"], 0).matches("passphrase").count(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reflection_describes_api_services_and_error_details() {
    let cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let config = tls::client_config(&cluster.root.identity(), DangerousRecordingVerifier::new())
        .expect("should build a TLS config");
    let channel = tls::channel(Connector::new(cluster.nodes[0].api_address(), Arc::new(config)))
        .expect("should create a channel");
    let mut reflection = ServerReflectionClient::new(channel);
    let mut query = async |request| {
        let request = ServerReflectionRequest { host: String::new(), message_request: Some(request) };
        let responses = reflection.server_reflection_info(tonic::codegen::tokio_stream::once(request)).await;
        let response = responses.expect("should respond").into_inner().message().await;
        response.ok().flatten().and_then(|response| response.message_response)
    };
    let Some(MessageResponse::ListServicesResponse(list)) = query(MessageRequest::ListServices(String::new())).await
    else {
        panic!("expected a list of services");
    };
    let names: BTreeSet<String> = list.service.into_iter().map(|service| service.name).collect();
    for expected_service in
        ["grpc.health.v1.Health", "chancery.kms.v1.CryptoService", "grpc.reflection.v1alpha.ServerReflection"]
    {
        assert!(names.contains(expected_service), "{expected_service} is not in {names:?}");
    }
    for hidden_prefix in ["chancery.raft.", "chancery.member.", "Spiffe", "envoy."] {
        assert!(
            !names.iter().any(|name| name.starts_with(hidden_prefix)),
            "{hidden_prefix} should not be in {names:?}"
        );
    }
    for symbol in names.into_iter().chain(["google.rpc.ErrorInfo".to_owned(), "google.rpc.RetryInfo".to_owned()]) {
        let response = query(MessageRequest::FileContainingSymbol(symbol.clone())).await;
        assert!(matches!(response, Some(MessageResponse::FileDescriptorResponse(_))), "{symbol}: {response:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ca_rotation_waits_for_bundle_endpoint_consumers() {
    let mut cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    cluster.nodes[0].stop();
    cluster.nodes[0].start(&["--web-listen", "127.0.0.1:0"]);
    let client = cluster.client().await;
    // Wait until an audit tree head written after the restart is committed. The same node report also announces the
    // bundle endpoint.
    let heads = async || client.audit().get_heads(audit::GetHeadsRequest::default()).await.expect("heads");
    let size = |heads: &[audit::TreeHead]| heads.iter().find(|head| head.log == "node-1").map_or(0, |head| head.size);
    let local_size = size(&heads().await.local);
    wait_until("a node report after the restart", async || size(&heads().await.committed) > local_size).await;
    let authority = |state: &str| {
        let authorities = parse_json(&cluster.cli(&cluster.root, &["ca", "status", "-o", "json"]));
        authorities
            .as_array()
            .expect("output should be a JSON array")
            .iter()
            .find(|authority| authority["state"] == state)
            .cloned()
    };
    wait_until("an active CA and its successor", async || {
        authority("AUTHORITY_STATE_ACTIVE").and(authority("AUTHORITY_STATE_PUBLISHED")).is_some()
    })
    .await;

    let output = run(&cluster, &["ca", "rotate", "--wait", "1s"], EXIT_UNAVAILABLE);
    assert!(output.contains("for other trust domains to fetch its root"), "{output}");
}

/// Runs a command, checks its exit code, and returns stdout followed by stderr.
#[track_caller]
fn run(cluster: &Cluster, command: &[&str], code: i32) -> String {
    let (actual, output) = run_unchecked(cluster, command);
    assert_eq!(actual, Some(code), "{command:?}: {output}");
    output
}

fn run_unchecked(cluster: &Cluster, command: &[&str]) -> (Option<i32>, String) {
    let output = cluster.cli(&cluster.root, command);
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

/// Waits until `cluster status` exits with `code` and prints `expected`, and returns its output.
async fn wait_for_status(cluster: &Cluster, code: i32, expected: &str) -> String {
    let mut last = (None, String::new());
    wait_until(&format!("`cluster status` to exit with {code} and print `{expected}`"), async || {
        last = run_unchecked(cluster, &["cluster", "status"]);
        last.0 == Some(code) && last.1.contains(expected)
    })
    .await;
    last.1
}

/// Adds a learner, waits until it is ready, and returns its index.
async fn join_learner(cluster: &mut Cluster) -> usize {
    let token = create_join_token(&cluster.client().await, None).await;
    let learner = cluster.join(&token, &["--learner"]);
    wait_until("the learner to be ready", async || cluster.nodes[learner].is_ready()).await;
    learner
}

/// A small tmpfs mount that is unmounted on drop.
struct Tmpfs(PathBuf);

impl Tmpfs {
    fn mount(path: PathBuf) -> Self {
        std::fs::create_dir(&path).expect("should create the mount point");
        let disk = Self(path);
        let is_mounted = disk.run("mount", &["-t", "tmpfs", "-o", "size=320m,mode=0700", "tmpfs"]);
        assert!(is_mounted, "cannot mount a tmpfs; run as root");
        disk
    }

    fn resize(&self, size: &str) -> bool {
        self.run("mount", &["-o", &format!("remount,size={size}")])
    }

    fn run(&self, program: &str, arguments: &[&str]) -> bool {
        let status = Command::new(program).args(arguments).arg(&self.0).stderr(Stdio::null()).status();
        status.is_ok_and(|status| status.success())
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        self.run("umount", &["-l"]);
    }
}
