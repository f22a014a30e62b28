//! A cluster of node processes, bootstrapped through the public API, and clients for its first operator.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use chancery_client::tls::{Connector, Identity, PinSet, PinnedServerVerifier, channel, client_config, unix_channel};
use chancery_client::{Address, Client, Config};
use crypto::sign::P256Signer;
use proto::ca::v1 as ca;
use proto::cluster::v1 as wire;
use proto::kms::v1 as kms;
use proto::rpc::RpcChannel as _;
use tonic::transport::Channel;
use types::{ClusterId, SpkiHash, Time};

use crate::BoxError;
use crate::node::{Node, NodeConfig};

/// Timeout for [`wait_until`]. It is generous because the machine may be busy.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// Deadline of a call, including retries, for a client that knows every node.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// Deadline of a call for a single-node client, which cannot fail over.
const SINGLE_NODE_CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// A running cluster. Dropping it kills its processes.
pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Node>,
    pub(crate) clients: ClusterClients,
    dir: PathBuf,
}

/// Clients and connection details for the cluster. Cheap to clone.
#[derive(Clone)]
pub(crate) struct ClusterClients {
    /// Identity of the first operator.
    pub(crate) operator: Identity,
    /// SDK client that fails over between all nodes.
    pub(crate) all: Client,
    /// One SDK client for each node, without failover.
    pub(crate) per_node: Vec<Client>,
    pub(crate) addresses: Vec<Address>,
    pub(crate) cluster_id: ClusterId,
    pub(crate) cluster_key_hash: SpkiHash,
}

impl Cluster {
    /// Bootstraps a cluster with one voter for each node configuration.
    pub(crate) async fn bootstrap(dir: &Path, node_configs: Vec<NodeConfig>) -> Result<Self, BoxError> {
        std::fs::create_dir_all(dir)?;
        let log_path = |number: usize| dir.join(format!("node-{number}.log"));
        let mut nodes: Vec<Node> = node_configs
            .into_iter()
            .enumerate()
            .map(|(index, node_config)| Node::new(node_config, log_path(index + 1)))
            .collect();
        let signer = P256Signer::generate();
        let operator = Identity::self_signed(&signer, "operators/chaos", now()?)?;
        let (first, others) = nodes.split_first_mut().ok_or("cluster needs at least one node")?;
        first.start()?;
        let socket = first.dir().join("admin.sock");
        wait_until("the admin socket", async || unix_channel(&socket).await.is_ok()).await?;
        let init = wire::InitRequest {
            trust_domain: "chaos.chancery".into(),
            operator_spki: signer.spki_der(),
            ..Default::default()
        };
        let init_response = unix_channel(&socket).await?.unary(init).await?.into_inner();
        let cluster_key_hash =
            SpkiHash::from_hex(&init_response.cluster_key_hash).ok_or("init returned an invalid cluster key hash")?;
        let cluster_identity = (
            ClusterId::from_hex(&init_response.cluster_id).ok_or("init returned an invalid cluster ID")?,
            cluster_key_hash,
        );
        let first_node = ClusterClients::connect(&operator, vec![first.api_address()?], cluster_identity).await?;
        for (index, node) in others.iter_mut().enumerate() {
            let request = wire::CreateJoinTokenRequest { kind: wire::JoinTokenKind::Node.into(), ..Default::default() };
            node.join(&first_node.all.cluster().create_join_token(request).await?.token)?;
            // Join the nodes one at a time, because node IDs are assigned in join order.
            wait_until("the node to join", async || {
                status(&first_node.all).await.is_some_and(|status| status.nodes.len() == index + 2)
            })
            .await?;
        }
        let size = nodes.len();
        wait_until("every node to become a voter", async || count_voters(&first_node.all).await == size).await?;
        // Wait for the authorities before adding workloads, as an operator would. Once a workload exists, an authority
        // cannot activate until the bundle has propagated.
        wait_until("every node to have an active authority", async || {
            count_active_authorities(&first_node.all).await == size
        })
        .await?;
        let addresses = nodes.iter().map(Node::api_address).collect::<Result<Vec<_>, _>>()?;
        let clients = ClusterClients::connect(&operator, addresses, cluster_identity).await?;
        Ok(Self { nodes, clients, dir: dir.to_owned() })
    }

    pub(crate) fn node(&mut self, index: usize) -> Result<&mut Node, BoxError> {
        self.nodes.get_mut(index).ok_or_else(|| format!("no node at index {index}").into())
    }

    /// Returns the scratch directory of the scenario.
    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Waits for a leader and returns its index in `nodes`, as reported by the node with the highest term.
    pub(crate) async fn leader(&self) -> Result<usize, BoxError> {
        let mut leader = None;
        wait_until("a leader", async || {
            leader = self.clients.leader().await;
            leader.is_some()
        })
        .await?;
        Ok(leader.ok_or("no leader")?)
    }

    /// Returns the index of a follower selected by `choice`, or of the only node in a single-node cluster.
    pub(crate) async fn follower(&self, choice: usize) -> Result<usize, BoxError> {
        let others = (self.nodes.len() - 1).max(1);
        Ok((self.leader().await? + 1 + choice % others) % self.nodes.len())
    }

    /// Restarts every node whose process has exited, as a supervisor would, and returns their indexes.
    pub(crate) fn restart_exited_nodes(&mut self) -> Result<Vec<usize>, BoxError> {
        let mut started = Vec::new();
        for (index, node) in self.nodes.iter_mut().enumerate() {
            if !node.is_running()? {
                node.start()?;
                started.push(index);
            }
        }
        Ok(started)
    }

    /// Waits until a node serves a linearizable read, which shows that it is unsealed, caught up and connected to a
    /// quorum.
    pub(crate) async fn wait_caught_up(&mut self, index: usize) -> Result<(), BoxError> {
        let client = self.clients.node_client(index)?.clone();
        let mut last_error = String::new();
        let wait = wait_until("the node to catch up", async || match linearizable_read(&client).await {
            Ok(()) => true,
            Err(error) => {
                last_error = error.to_string();
                false
            }
        });
        if wait.await.is_err() {
            let (node_error, progress) = (self.node(index)?.last_error_line(), self.clients.describe_progress().await);
            return Err(format!("node {} did not catch up: {last_error}; {node_error}; {progress}", index + 1).into());
        }
        Ok(())
    }

    /// Waits until every node serves linearizable reads.
    pub(crate) async fn wait_all_caught_up(&mut self) -> Result<(), BoxError> {
        for index in 0..self.nodes.len() {
            self.wait_caught_up(index).await?;
        }
        Ok(())
    }
}

impl ClusterClients {
    async fn connect(
        operator: &Identity,
        addresses: Vec<Address>,
        (cluster_id, cluster_key_hash): (ClusterId, SpkiHash),
    ) -> Result<Self, BoxError> {
        let config = |endpoints: Vec<Address>, deadline: Duration| Config {
            endpoints,
            identity: operator.clone(),
            cluster_key_hash,
            trust_cache: None,
            timeout: deadline,
        };
        let all = Client::connect(config(addresses.clone(), CALL_TIMEOUT)).await?;
        let mut per_node = Vec::new();
        for address in &addresses {
            per_node.push(Client::connect(config(vec![address.clone()], SINGLE_NODE_CALL_TIMEOUT)).await?);
        }
        Ok(Self { operator: operator.clone(), all, per_node, addresses, cluster_id, cluster_key_hash })
    }

    /// Creates an operator client for all nodes with its own connections, like a separate process. It tries node
    /// `first` first.
    pub(crate) async fn new_client(&self, first: usize) -> Result<Client, BoxError> {
        self.new_client_as(&self.operator, first).await
    }

    /// Like [`Self::new_client`], but authenticates as `identity`.
    pub(crate) async fn new_client_as(&self, identity: &Identity, first: usize) -> Result<Client, BoxError> {
        let mut endpoints = self.addresses.clone();
        let count = endpoints.len();
        endpoints.rotate_left(first % count.max(1));
        let config = Config {
            endpoints,
            identity: identity.clone(),
            cluster_key_hash: self.cluster_key_hash,
            trust_cache: None,
            timeout: CALL_TIMEOUT,
        };
        Ok(Client::connect(config).await?)
    }

    /// Returns the client for a single node.
    pub(crate) fn node_client(&self, index: usize) -> Result<&Client, BoxError> {
        self.per_node.get(index).ok_or_else(|| format!("no node at index {index}").into())
    }

    /// Returns a raw channel to one node. It neither fails over nor retries, so every response comes from that node.
    pub(crate) fn raw_channel(&self, identity: &Identity, index: usize) -> Result<Channel, BoxError> {
        let address = self.addresses.get(index).ok_or("node index out of range")?.clone();
        let tls = client_config(identity, PinnedServerVerifier::new(PinSet::new(self.all.trust_document().pins())))?;
        Ok(channel(Connector::new(address, tls.into()))?)
    }

    /// Describes each node's view of replication progress, for failure messages.
    async fn describe_progress(&self) -> String {
        let mut descriptions = Vec::new();
        for (node, client) in self.per_node.iter().enumerate() {
            let Some(status) = status(client).await else {
                descriptions.push(format!("node {}: no status", node + 1));
                continue;
            };
            let rows = status
                .nodes
                .iter()
                .map(|node| format!("{} applied {} (lag {})", node.node, node.applied_index, node.lag));
            let rows: Vec<String> = rows.collect();
            descriptions.push(format!(
                "node {}: leader {}, term {}, {}",
                node + 1,
                status.leader,
                status.term,
                rows.join(", ")
            ));
        }
        descriptions.join("; ")
    }

    /// Returns the index of the leader in the highest term that any node reports.
    pub(crate) async fn leader(&self) -> Option<usize> {
        let mut newest = (0, 0);
        for client in &self.per_node {
            let result = tokio::time::timeout(Duration::from_secs(1), status(client)).await;
            if let Some(node_status) = result.ok().flatten() {
                newest = newest.max((node_status.term, node_status.leader));
            }
        }
        usize::try_from(newest.1).ok()?.checked_sub(1)
    }
}

/// Performs a linearizable read, for which the node must contact the leader.
async fn linearizable_read(client: &Client) -> Result<(), chancery_client::Error> {
    let request = kms::ListKeysRequest { parent: "namespaces/default".into(), page_size: 1, ..Default::default() };
    client.keys().list(request).await.map(drop)
}

/// Returns the cluster status, or `None` if the call fails.
pub(crate) async fn status(client: &Client) -> Option<wire::ClusterStatus> {
    client.cluster().status(wire::GetStatusRequest {}).await.ok()
}

async fn count_voters(client: &Client) -> usize {
    let is_voter = |node: &&wire::NodeStatus| {
        node.reachable && matches!(node.role(), wire::NodeRole::Leader | wire::NodeRole::Follower)
    };
    status(client).await.map_or(0, |status| status.nodes.iter().filter(is_voter).count())
}

async fn count_active_authorities(client: &Client) -> usize {
    let Ok(response) = client.authorities().list(ca::ListAuthoritiesRequest {}).await else { return 0 };
    response.authorities.iter().filter(|authority| authority.state() == ca::AuthorityState::Active).count()
}

/// Polls `condition` until it is true. On timeout, returns an error that includes `description`.
pub(crate) async fn wait_until(description: &str, mut condition: impl AsyncFnMut() -> bool) -> Result<(), BoxError> {
    let started = Instant::now();
    while !condition().await {
        if started.elapsed() > WAIT_TIMEOUT {
            return Err(format!("timed out waiting for {description}").into());
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

/// Sleeps for `duration`. Used to keep a fault active under load when there is no condition to wait for.
pub(crate) async fn sleep_for(duration: Duration) {
    let deadline = Instant::now() + duration;
    while Instant::now() < deadline {
        tokio::time::sleep(deadline.saturating_duration_since(Instant::now())).await;
    }
}

/// Returns the wall-clock time of this machine.
pub(crate) fn now() -> Result<Time, BoxError> {
    Ok(Time(u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis())?))
}
