//! Test support: starts a cluster of real processes and creates operators and clients for it.

mod node;
pub(crate) mod node_disk;
pub(crate) mod node_keys;
mod operator;
pub(crate) mod process_memory;
mod secret_scanner;
pub(crate) mod softhsm;

use std::path::{Path, PathBuf};
use std::process::Output;
use std::time::Duration;

use chancery_client::{Client, Error};
use proto::cluster::v1 as wire;
use types::{ClusterId, Reason, SpkiHash};

pub(crate) use launcher::{WAIT_TIMEOUT, now, status};
pub(crate) use node::{Node, command, command_with_ulimit};
pub(crate) use operator::Operator;
pub(crate) use secret_scanner::{SecretScanner, files_under};
use softhsm::SoftHsm;

/// Settings for a test cluster.
#[derive(Clone, Copy)]
pub(crate) struct ClusterSpec {
    pub(crate) nodes: usize,
    pub(crate) log_level: &'static str,
    /// If set, nodes use the passphrase seal with this passphrase.
    pub(crate) passphrase: Option<&'static str>,
    /// If set, nodes use the PKCS#11 seal with this HSM.
    pub(crate) hsm: Option<&'static SoftHsm>,
    /// Whether to use the shortest node lease, for tests that wait for the lease of a killed node to expire.
    pub(crate) short_lease: bool,
    /// Whether to use the longest election timeout, so that a slow node neither loses leadership nor fails a
    /// transfer. An election then takes up to 20 s, so do not set it if the test needs one.
    pub(crate) stable_leader: bool,
}

/// A running cluster. Dropping it kills its processes and deletes its directory.
pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Node>,
    pub(crate) root: Operator,
    pub(crate) id: ClusterId,
    pub(crate) key_hash: SpkiHash,
    launched: launcher::Cluster,
    dir: tempfile::TempDir,
    spec: ClusterSpec,
}

impl ClusterSpec {
    pub(crate) const fn with_nodes(nodes: usize) -> Self {
        Self { nodes, log_level: "info", passphrase: None, hsm: None, short_lease: false, stable_leader: false }
    }
}

impl Cluster {
    /// Starts and initializes a cluster, and waits until all `spec.nodes` nodes are voters that are ready and can sign.
    pub(crate) async fn start(spec: ClusterSpec) -> Self {
        let dir = tempfile::tempdir().expect("should create a temporary directory");
        let mut nodes: Vec<_> = (1..=spec.nodes).map(|number| Node::new(dir.path(), number, spec)).collect();
        let mut root = Operator::new(&dir.path().join("root"), "operators/root");
        let launched = must(launcher::Cluster::init(&mut nodes[0], "test.chancery", root.signer()).await);
        let id = launched.id;
        let key_hash = launched.key_hash;
        let client = launched.client.clone();
        root.save_profile(id, key_hash, &nodes);
        let mut cluster = Self { nodes, root, id, key_hash, launched, dir, spec };
        if spec.short_lease {
            cluster.shorten_lease(&client).await;
        }
        for node in &mut cluster.nodes[1..] {
            must(cluster.launched.join(node, &[]).await);
        }
        cluster.wait_for_voters(&client).await;
        // A node reports its new role while its promotion is incomplete. Its CA is activated several commits later.
        wait_until("every node to have an active CA", async || {
            status(&client).await.is_some_and(|now| now.nodes.iter().all(|node| node.authority_state == "active"))
        })
        .await;
        wait_until("every node to be ready", async || cluster.nodes.iter().all(|node| node.is_ready())).await;
        cluster
    }

    /// Sets the lease duration while the cluster has one node, and restarts that node to drop its longer lease.
    async fn shorten_lease(&mut self, client: &Client) {
        let lease_duration = types::limits::NODE_LEASE_MIN.to_std().try_into().ok();
        client.cluster().set_lease(wire::SetLeaseRequest { lease_duration, ..Default::default() }).await.expect("sets");
        self.nodes[0].stop();
        self.nodes[0].start(&[]);
        wait_until("the longer lease to be cleared", async || {
            status(client).await.is_some_and(|status| status.previous_lease_duration.is_none())
        })
        .await;
    }

    /// Starts an additional node with a join token and `flags`, and returns its index. Does not wait for it to join.
    pub(crate) fn join(&mut self, token: &str, flags: &[&str]) -> usize {
        let index = self.add_node();
        self.nodes[index].join_with_flags(token, flags);
        index
    }

    /// Adds a node that has not been started, and returns its index.
    pub(crate) fn add_node(&mut self) -> usize {
        let index = self.nodes.len();
        self.nodes.push(Node::new(self.dir.path(), index + 1, self.spec));
        index
    }

    /// Returns a directory for test files, which is deleted with the cluster.
    pub(crate) fn scratch_dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns a client for all nodes, authenticated as the first operator.
    pub(crate) async fn client(&self) -> Client {
        self.client_as(&self.root, &(0..self.nodes.len()).collect::<Vec<_>>()).await
    }

    /// Returns a client for one node, authenticated as the first operator.
    pub(crate) async fn node_client(&self, node: usize) -> Client {
        self.client_as(&self.root, &[node]).await
    }

    /// Returns a client for one node with a short deadline. Use it to observe errors that the client would otherwise
    /// keep retrying.
    pub(crate) async fn short_timeout_client(&self, node: usize) -> Client {
        self.connect(&self.root, &[node], Duration::from_secs(2)).await
    }

    /// Returns a client for all nodes but one, authenticated as the first operator.
    pub(crate) async fn client_excluding(&self, excluded: usize) -> Client {
        let others: Vec<usize> = (0..self.nodes.len()).filter(|node| *node != excluded).collect();
        self.client_as(&self.root, &others).await
    }

    /// Returns a client for `nodes`, authenticated as `operator`.
    pub(crate) async fn client_as(&self, operator: &Operator, nodes: &[usize]) -> Client {
        self.connect(operator, nodes, WAIT_TIMEOUT).await
    }

    async fn connect(&self, operator: &Operator, nodes: &[usize], deadline: Duration) -> Client {
        let endpoints: Vec<_> = nodes.iter().map(|index| self.nodes[*index].api_address()).collect();
        must(self.launched.connect(&operator.identity(), &endpoints, deadline).await)
    }

    /// Enrolls a new operator. If `ttl_secs` is set, the enrollment expires after that many seconds.
    pub(crate) async fn enroll(&self, name: &str, ttl_secs: Option<i64>) -> Operator {
        let mut operator = Operator::new(&self.scratch_dir().join(name), &format!("operators/{name}"));
        let request = wire::EnrollOperatorRequest {
            operator_id: name.into(),
            spki: operator.spki(),
            ttl: ttl_secs.map(seconds),
            ..Default::default()
        };
        let operators = self.client().await.operators();
        if ttl_secs.is_some() {
            create_expiring(async || operators.enroll(request.clone()).await).await;
        } else {
            operators.enroll(request).await.expect("enrolls");
        }
        operator.save_profile(self.id, self.key_hash, &self.nodes);
        operator
    }

    /// Grants a role to an operator. `scope` is `cluster` or `namespaces/{ns}`.
    pub(crate) async fn grant(&self, operator: &Operator, role: &str, scope: &str) {
        let binding = wire::Binding {
            principal: operator.name().into(),
            role: role.into(),
            scope: scope.into(),
            ..Default::default()
        };
        let request = wire::GrantRoleRequest { binding: Some(binding), ..Default::default() };
        self.client().await.operators().grant_role(request).await.expect("grants");
    }

    /// Runs a CLI command as `operator` and waits for it to exit.
    pub(crate) fn cli(&self, operator: &Operator, arguments: &[&str]) -> Output {
        let addresses: Vec<String> = self.nodes.iter().map(|node| node.api_address().to_string()).collect();
        command()
            .args(arguments)
            .env("CHANCERY_ADDR", addresses.join(","))
            .env("CHANCERY_CREDENTIALS", operator.credentials_dir())
            .stdin(std::process::Stdio::null())
            .output()
            .expect("runs")
    }

    /// Waits until there is a leader, and returns its index in `nodes`.
    pub(crate) async fn leader(&self, client: &Client) -> usize {
        // The responding node may still name a former leader, so check what that node says about itself.
        let confirmed_leader = async || {
            let now = status(client).await?;
            let is_leader = |node: &wire::NodeStatus| node.node == now.leader && node.role() == wire::NodeRole::Leader;
            now.nodes.iter().any(is_leader).then_some(now.leader)
        };
        let leader = must(launcher::wait_for("a leader", confirmed_leader).await);
        usize::try_from(leader).expect("small") - 1
    }

    /// Waits until every node is an unsealed, reachable voter.
    pub(crate) async fn wait_for_voters(&self, client: &Client) {
        let size = self.nodes.len();
        must(launcher::wait_for_voters(client, size).await);
        wait_until("other nodes to be removed", async || {
            status(client).await.is_some_and(|now| now.nodes.len() == size)
        })
        .await;
    }
}

/// Returns the size of a test that repeats random or timed steps: `long` if `LONG_TESTS` is set, as in `make nightly`.
pub(crate) fn short_or_long<T>(short: T, long: T) -> T {
    if std::env::var_os("LONG_TESTS").is_some() { long } else { short }
}

/// Runs a CLI command as the first operator, asserts that it succeeds, and returns its standard output.
pub(crate) fn run_ok(cluster: &Cluster, arguments: &[&str]) -> String {
    let output = cluster.cli(&cluster.root, arguments);
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("text")
}

/// Creates a join token for the named agent, or for a node if `agent` is `None`.
pub(crate) async fn create_join_token(client: &Client, agent: Option<&str>) -> String {
    must(launcher::create_join_token(client, agent).await)
}

/// Creates a key in the `default` namespace and returns its resource name.
pub(crate) async fn create_key(client: &Client, id: &str) -> String {
    let request = proto::kms::v1::CreateKeyRequest {
        parent: "namespaces/default".into(),
        key_id: id.into(),
        ..Default::default()
    };
    client.keys().create(request).await.expect("creates").name
}

/// Returns the reason and message of a refused call. Panics on any other result.
#[track_caller]
pub(crate) fn expect_refusal<T: std::fmt::Debug>(result: Result<T, Error>) -> (Reason, String) {
    match result.expect_err("request should be refused") {
        Error::Refused { refusal: details, .. } => (details.reason, details.message),
        Error::AllSealed { .. } => (Reason::Sealed, String::new()),
        error => panic!("expected a refusal, got: {error}"),
    }
}

/// Repeats a call until it is refused for `reason`, and returns the message. On a busy machine, a client with a short
/// deadline may time out before the node responds.
pub(crate) async fn wait_for_refusal<T>(reason: Reason, call: impl AsyncFn() -> Result<T, Error>) -> String {
    let refusal = async || Some(call().await.err().filter(|error| error.reason() == Some(reason))?.to_string());
    must(launcher::wait_for(&format!("a refusal with {reason:?}"), refusal).await)
}

/// Polls `condition` until it is true. Panics with `description` after `WAIT_TIMEOUT`.
pub(crate) async fn wait_until(description: &str, condition: impl AsyncFnMut() -> bool) {
    must(launcher::wait_until(description, condition).await);
}

/// Returns the value, or panics with the launcher's message, which may span several lines.
#[track_caller]
pub(crate) fn must<T>(result: Result<T, launcher::BoxError>) -> T {
    match result {
        Ok(value) => value,
        Err(error) => panic!("{error}"),
    }
}

pub(crate) const fn seconds(seconds: i64) -> prost_types::Duration {
    prost_types::Duration { seconds, nanos: 0 }
}

/// Writes a file that only its owner can read, as required for secrets, and returns its path.
pub(crate) fn write_private_file(path: PathBuf, content: &str) -> PathBuf {
    transport::private_file::write(&path, content.as_bytes()).expect("writes");
    path
}

/// Creates something with a short lifetime. If a stall outlasts that, the cluster refuses the expiry time as an invalid
/// argument, and changes nothing.
pub(crate) async fn create_expiring<T>(create: impl AsyncFn() -> Result<T, chancery_client::Error>) -> T {
    let created = launcher::wait_for("a change to be applied before it expires", async || match create().await {
        Err(error) if error.reason() == Some(Reason::InvalidArgument) => None,
        result => Some(result),
    });
    must(created.await).expect("creates")
}
