//! End-to-end tests of the agent against a fake node over TLS: enrollment, restarts and serving during an outage.

use std::path::Path;

use agent::{AgentError, Config, HealthStatus};
use agent_tests::{Cluster, eventually, now, own_uid, soon};
use chancery_client::Credentials;
use proto::rpc::RpcChannel as _;
use proto::workload::{X509svid, X509svidRequest};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tonic::Request;
use transport::join_token::JoinToken;

use crate::channel;
use crate::fake_node::Node;

struct AgentHandle {
    stop: oneshot::Sender<()>,
    task: JoinHandle<Result<(), AgentError>>,
}

fn start(dir: &Path, join_token: Option<JoinToken>) -> AgentHandle {
    run(Config { join_token, ..config(dir) })
}

fn config(dir: &Path) -> Config {
    Config {
        data_dir: dir.join("data"),
        socket_path: dir.join("agent.sock"),
        deliveries: Vec::new(),
        kubelet: None,
        docker: None,
        limits: agent::Limits::default(),
        // The fake node has no `MeshService`. The agent must serve SVIDs although those calls fail.
        mesh: agent::MeshConfig { enabled: true, ..agent::MeshConfig::default() },
        posture: agent::PostureConfig::default(),
        metrics_listen: None,
        endpoints: Vec::new(),
        site: None,
        join_token: None,
        attestation: None,
        cluster_key_hash: None,
    }
}

fn run(config: Config) -> AgentHandle {
    let (stop, stopped) = oneshot::channel::<()>();
    let task = tokio::spawn(agent::run(config, async {
        stopped.await.ok();
    }));
    AgentHandle { stop, task }
}

impl AgentHandle {
    /// Waits until the agent serves an SVID to this process, and returns it.
    async fn wait_for_svid(&self, dir: &Path) -> X509svid {
        let socket = dir.join("agent.sock");
        eventually("the socket exists", || async { socket.exists().then_some(()) }).await;
        let client = channel(&socket).await;
        eventually("the agent serves an SVID", || {
            let client = client.clone();
            async move {
                let mut request = Request::new(X509svidRequest {});
                request.metadata_mut().insert("workload.spiffe.io", "true".parse().expect("valid header value"));
                let message = client.server_streaming(request).await.ok()?.into_inner().message().await.ok()??;
                message.svids.into_iter().next()
            }
        })
        .await
    }

    async fn stop(self) {
        self.stop.send(()).expect("runs");
        soon("the agent exits", self.task)
            .await
            .expect("should finish")
            .expect("the agent should stop without an error");
    }

    async fn wait_for_error(self) -> AgentError {
        soon("the agent exits", self.task).await.expect("should finish").expect_err("fails")
    }
}

async fn node() -> Node {
    let cluster = Cluster::new();
    cluster.register("api", &[own_uid()], 1, "");
    Node::start(cluster).await
}

#[tokio::test]
async fn restart_needs_no_join_token() {
    let node = node().await;
    let dir = tempfile::tempdir().expect("create temp dir");
    let agent = start(dir.path(), Some(node.token()));
    assert_eq!(agent.wait_for_svid(dir.path()).await.spiffe_id, node.cluster.id("api").to_string());
    eventually("the bundle is acknowledged", || async {
        node.cluster.acknowledged().contains(&node.cluster.sequence()).then_some(())
    })
    .await;
    let second = start(dir.path(), None).wait_for_error().await;
    assert!(matches!(second, AgentError::AlreadyRunning { .. }), "{second}");
    agent.stop().await;
    let restarted = start(dir.path(), None);
    restarted.wait_for_svid(dir.path()).await;
    restarted.stop().await;
    let with_new_token = start(dir.path(), Some(node.token()));
    with_new_token.wait_for_svid(dir.path()).await;
    with_new_token.stop().await;
}

#[tokio::test]
async fn new_agent_waits_while_the_cluster_is_sealed() {
    let node = node().await;
    let dir = tempfile::tempdir().expect("create temp dir");
    *node.sealed_responses.lock() = 2;
    let agent = start(dir.path(), Some(node.token()));
    agent.wait_for_svid(dir.path()).await;
    assert_eq!(*node.sealed_responses.lock(), 0);
    agent.stop().await;
}

#[tokio::test]
async fn agent_is_unhealthy_while_it_cannot_list_pods() {
    let node = node().await;
    let dir = tempfile::tempdir().expect("create temp dir");
    let ca_file = dir.path().join("missing.pem");
    let token_file = dir.path().join("missing");
    let kubelet = Some(agent::KubeletConfig { url: "https://127.0.0.1:1".to_owned(), ca_file, token_file });
    let agent = run(Config { join_token: Some(node.token()), kubelet, ..config(dir.path()) });
    agent.wait_for_svid(dir.path()).await;
    let socket = dir.path().join("agent.sock");
    eventually("the health check blames the kubelet", || async {
        (agent::check_health(&socket).await.ok()? == agent::HealthStatus::KubeletUnavailable).then_some(())
    })
    .await;
    agent.stop().await;
}

/// Waits until the agent reports `expected`.
async fn wait_for_health(dir: &Path, expected: HealthStatus) {
    let socket = dir.join("agent.sock");
    eventually("the health changes", || async { (agent::check_health(&socket).await.ok()? == expected).then_some(()) })
        .await;
}

/// Waits until a call for the X.509-SVID fails with a message that names the clocks.
async fn wait_until_withheld(dir: &Path) {
    let client = channel(&dir.join("agent.sock")).await;
    eventually("the agent withholds the SVID", || async {
        let mut request = Request::new(X509svidRequest {});
        request.metadata_mut().insert("workload.spiffe.io", "true".parse().expect("valid header value"));
        let status = match client.clone().server_streaming(request).await {
            Ok(stream) => stream.into_inner().message().await.err()?,
            Err(status) => status,
        };
        status.message().contains("clock").then_some(())
    })
    .await;
}

async fn fetch_jwt(dir: &Path) -> String {
    let tokens = chancery_client::workload::fetch_jwt(&dir.join("agent.sock"), &["db".to_owned()], None).await;
    tokens.expect("fetches").remove(0).token
}

#[tokio::test]
async fn wrong_cluster_clocks_displace_no_good_svid() {
    let node = node().await;
    let temp = tempfile::tempdir().expect("create temp dir");
    let dir = temp.path();
    let agent = start(dir, Some(node.token()));
    let svid = agent.wait_for_svid(dir).await.x509_svid;
    let token = fetch_jwt(dir).await;

    node.cluster.set_days_ahead(-200);
    wait_for_health(dir, HealthStatus::ClockSkewed).await;
    eventually("the agent asks for another SVID", || async { (node.cluster.issued().len() > 2).then_some(()) }).await;
    assert_eq!((agent.wait_for_svid(dir).await.x509_svid, fetch_jwt(dir).await), (svid, token.clone()));

    node.cluster.set_days_ahead(200);
    wait_until_withheld(dir).await;
    assert_ne!(fetch_jwt(dir).await, token, "the token has expired by the cluster's time");
    let validated = chancery_client::workload::validate_jwt(&dir.join("agent.sock"), "db", &token).await;
    assert!(validated.is_err_and(|error| error.to_string().contains("this host's clock shows")));

    node.cluster.set_days_ahead(0);
    wait_for_health(dir, HealthStatus::Healthy).await;
    assert!(ca::keys::validity(&agent.wait_for_svid(dir).await.x509_svid).expect("parses").contains(&now()));
    ca::jwt::verify(&fetch_jwt(dir).await, "db", &[&node.cluster.bundle()], now()).expect("is valid");
    assert!(node.cluster.issued().len() < 12, "{:?}", node.cluster.issued());
    agent.stop().await;
}

#[tokio::test]
async fn agent_without_a_good_svid_serves_an_early_one_but_no_expired_one() {
    for days in [200, -200] {
        let node = node().await;
        let temp = tempfile::tempdir().expect("create temp dir");
        let dir = temp.path();
        node.cluster.set_days_ahead(days);
        let agent = start(dir, Some(node.token()));
        wait_for_health(dir, HealthStatus::ClockSkewed).await;
        if days > 0 {
            assert!(ca::keys::validity(&agent.wait_for_svid(dir).await.x509_svid).expect("parses").start > now());
        } else {
            wait_until_withheld(dir).await;
        }
        node.cluster.set_days_ahead(0);
        eventually("the SVID is valid", || async {
            let validity = ca::keys::validity(&agent.wait_for_svid(dir).await.x509_svid).expect("parses");
            validity.contains(&now()).then_some(())
        })
        .await;
        agent.stop().await;
    }
}

#[tokio::test]
async fn enrollment_that_expires_under_wrong_clocks_costs_no_cached_svid() {
    let node = node().await;
    let temp = tempfile::tempdir().expect("create temp dir");
    let dir = temp.path();
    let agent = start(dir, Some(node.token()));
    let svid = agent.wait_for_svid(dir).await.x509_svid;
    agent.stop().await;

    node.cluster.set_days_ahead(400);
    node.controls.lock().are_agents_expired = true;
    let agent = start(dir, None);
    wait_for_health(dir, HealthStatus::ClockSkewed).await;
    wait_until_withheld(dir).await;
    agent.stop().await;

    node.cluster.set_days_ahead(0);
    node.controls.lock().are_agents_expired = false;
    let agent = start(dir, None);
    wait_for_health(dir, HealthStatus::Healthy).await;
    assert_eq!(agent.wait_for_svid(dir).await.x509_svid, svid);
    agent.stop().await;
}

#[tokio::test]
async fn client_reconnects_and_keeps_spiffe_id() {
    let node = node().await;
    let dir = tempfile::tempdir().expect("create temp dir");
    let agent = start(dir.path(), Some(node.token()));
    agent.wait_for_svid(dir.path()).await;
    let socket = dir.path().join("agent.sock");
    let identity = Credentials::from_workload_api(&socket, None).await.expect("fetch workload identity");
    let first = identity.spki();
    agent.stop().await;
    // Without the cache the agent generates new keys. The older entry becomes the default identity.
    std::fs::remove_file(dir.path().join("data/cache.sealed")).expect("remove cache file");
    node.cluster.register("aaa", &[own_uid()], 0, "other");
    let restarted = start(dir.path(), None);
    eventually("the client receives a new SVID", || async { (identity.spki() != first).then_some(()) }).await;
    let is_default = || async { (restarted.wait_for_svid(dir.path()).await.hint == "other").then_some(()) };
    eventually("the new entry is the default", is_default).await;
    let named =
        Credentials::from_workload_api(&socket, Some(&node.cluster.id("api"))).await.expect("fetch workload identity");
    assert_eq!(identity.spki(), named.spki());
    restarted.stop().await;
}

/// The SVIDs, their keys and the external roots are restored from the encrypted cache in the data directory.
#[tokio::test]
async fn restart_during_outage_serves_same_svids() {
    let node = node().await;
    let dir = tempfile::tempdir().expect("create temp dir");
    let external = Cluster::new().bundle();
    node.cluster.set_external(Some(external.clone()));
    let agent = start(dir.path(), Some(node.token()));
    let before = agent.wait_for_svid(dir.path()).await;
    assert_eq!(before.bundle, node.cluster.bundle().with_external(&external).roots_der());
    agent.stop().await;
    node.stop().await;
    let cache_file = std::fs::read(dir.path().join("data/cache.sealed")).expect("should exist");
    let key = &before.x509_svid_key;
    assert!(!cache_file.windows(key.len()).any(|window| window == key), "the cache file contains a plaintext key");
    let restarted = start(dir.path(), None);
    assert_eq!(restarted.wait_for_svid(dir.path()).await, before);
    restarted.stop().await;
}

#[tokio::test]
async fn changed_cluster_key_pins_again_and_keeps_svids() {
    let node = node().await;
    let dir = tempfile::tempdir().expect("create temp dir");
    let agent = start(dir.path(), Some(node.token()));
    let before = agent.wait_for_svid(dir.path()).await;
    agent.stop().await;
    let read_profile = || std::fs::read_to_string(dir.path().join("data/identity.json")).expect("should exist");
    let enrolled = read_profile();
    let new_key = node.replace_cluster_key();
    let pin = |key| run(Config { cluster_key_hash: Some(key), ..config(dir.path()) });

    let error = pin(types::SpkiHash([1; 32])).wait_for_error().await.to_string();
    assert!(error.contains("the trust document is signed by key"), "{error}");
    assert_eq!(read_profile(), enrolled);

    let pinned = pin(new_key);
    assert_eq!(pinned.wait_for_svid(dir.path()).await, before);
    pinned.stop().await;
    assert!(read_profile().contains(&new_key.to_hex()));
}

#[tokio::test]
async fn outdated_cluster_key_does_not_override_a_join_token() {
    let node = node().await;
    let dir = tempfile::tempdir().expect("create temp dir");
    let cluster_key_hash = Some(node.token().cluster_key_hash);
    node.replace_cluster_key();
    let agent = run(Config { join_token: Some(node.token()), cluster_key_hash, ..config(dir.path()) });
    let error = agent.wait_for_error().await;
    assert!(matches!(error, AgentError::ClusterKeyMismatch { .. }), "{error}");
}

#[tokio::test]
async fn used_join_token_gives_clear_error() {
    let node = node().await;
    let token = node.token();
    let token_copy = JoinToken::parse(&token.encode().expect("text")).expect("parse join token");
    let first = tempfile::tempdir().expect("create temp dir");
    let second = tempfile::tempdir().expect("create temp dir");
    let agent = start(first.path(), Some(token));
    agent.wait_for_svid(first.path()).await;
    let error = start(second.path(), Some(token_copy)).wait_for_error().await.to_string();
    assert!(error.contains("`agents/dev` was refused: it has been used"), "{error}");
    agent.stop().await;
    let other_node = self::node().await;
    let agent = start(second.path(), Some(other_node.token()));
    agent.wait_for_svid(second.path()).await; // the failed attempt left no state from the first cluster
    agent.stop().await;
}

#[tokio::test]
async fn recovers_from_crash_after_redeeming_token() {
    let node = node().await;
    let dir = tempfile::tempdir().expect("create temp dir");
    let token = node.token();
    let token_copy = JoinToken::parse(&token.encode().expect("text")).expect("parse join token");
    let agent = start(dir.path(), Some(token));
    agent.wait_for_svid(dir.path()).await;
    agent.stop().await;
    std::fs::remove_file(dir.path().join("data/identity.json")).expect("remove profile");
    let recovered = start(dir.path(), Some(token_copy));
    recovered.wait_for_svid(dir.path()).await;
    recovered.stop().await;
}

#[tokio::test]
async fn rejects_missing_token_and_wrong_cluster() {
    let node = node().await;
    let dir = tempfile::tempdir().expect("create temp dir");
    let error = start(dir.path(), None).wait_for_error().await;
    assert!(matches!(error, AgentError::NotEnrolled), "{error}");
    let agent = start(dir.path(), Some(node.token()));
    agent.wait_for_svid(dir.path()).await;
    agent.stop().await;
    let other_cluster_token = JoinToken { cluster_id: types::ClusterId([8; 16]), ..node.token() };
    let error = start(dir.path(), Some(other_cluster_token)).wait_for_error().await;
    assert!(matches!(error, AgentError::ClusterMismatch { .. }), "{error}");
}

#[tokio::test]
async fn attestation_enrolls_and_reenrolls_agent() {
    let node = node().await;
    let dir = tempfile::tempdir().expect("create temp dir");
    let file = dir.path().join("evidence");
    let start_with_attestation = || {
        let endpoints = vec![node.address()];
        let attestation = Some(node.attestation(&file));
        run(Config { endpoints, attestation, ..config(dir.path()) })
    };
    std::fs::write(&file, "something else").expect("written");
    let error = start_with_attestation().wait_for_error().await;
    assert!(matches!(error, AgentError::AttestationRejected { .. }), "{error}");
    std::fs::write(&file, format!("{}\n", node.evidence())).expect("written");
    let agent = start_with_attestation();
    agent.wait_for_svid(dir.path()).await;
    agent.stop().await;
    node.remove_agents();
    let restarted = start_with_attestation();
    restarted.wait_for_svid(dir.path()).await;
    restarted.stop().await;
}

#[tokio::test]
async fn token_is_not_sent_to_untrusted_node() {
    let node = node().await;
    let dir = tempfile::tempdir().expect("create temp dir");
    let token = JoinToken { cluster_key_hash: types::SpkiHash([0; 32]), ..node.token() };
    let id = token.id;
    let error = start(dir.path(), Some(token)).wait_for_error().await;
    assert!(matches!(error, AgentError::Cluster(_)), "{error}");
    assert!(!node.is_token_used(id), "the token should not have been sent");
}
