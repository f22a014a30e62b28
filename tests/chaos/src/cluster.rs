//! A cluster of node processes, bootstrapped through the public API, and clients for its first operator.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use chancery_client::{Address, Client};
use launcher::{Node, NodeConfig, WAIT_TIMEOUT, status, wait_for, wait_until};
use proto::ca::v1 as ca;
use proto::kms::v1 as kms;
use tonic::transport::Channel;
use transport::tls::{Connector, Identity, PinSet, PinnedServerVerifier, channel, client_config};

use crate::BoxError;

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
    /// The cluster's ID, key hash and first operator.
    pub(crate) cluster: launcher::Cluster,
    /// SDK client that fails over between all nodes.
    pub(crate) all: Client,
    /// One SDK client for each node, without failover. It gives up soon, because the node may be down.
    pub(crate) per_node: Vec<Client>,
    pub(crate) addresses: Vec<Address>,
}

impl Cluster {
    /// Bootstraps a cluster with one voter for each node configuration. The logs are kept in `dir`, where faults of the
    /// nodes' disks do not affect them.
    pub(crate) async fn bootstrap(dir: &Path, node_configs: Vec<NodeConfig>) -> Result<Self, BoxError> {
        std::fs::create_dir_all(dir)?;
        let node = |(config, number)| Node::new(NodeConfig { log: dir.join(format!("node-{number}.log")), ..config });
        let mut nodes: Vec<Node> = node_configs.into_iter().zip(1_usize..).map(node).collect();
        let cluster = launcher::Cluster::form(&mut nodes, "chaos.chancery").await?;
        // Wait for the authorities before adding workloads, as an operator would. Once a workload exists, an authority
        // cannot activate until the bundle has propagated.
        wait_until("every node to have an active authority", async || {
            count_active_authorities(&cluster.client).await == nodes.len()
        })
        .await?;
        let addresses = nodes.iter().map(Node::api_address).collect::<Result<Vec<_>, _>>()?;
        Ok(Self { nodes, clients: ClusterClients::connect(cluster, addresses).await?, dir: dir.to_owned() })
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
        wait_for("a leader", async || self.clients.leader().await).await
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
            let node_error = self.node(index)?.last_error_line();
            let progress = self.clients.describe_progress().await;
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
    async fn connect(cluster: launcher::Cluster, addresses: Vec<Address>) -> Result<Self, BoxError> {
        let all = cluster.connect(&cluster.operator, &addresses, WAIT_TIMEOUT).await?;
        let mut per_node = Vec::new();
        for address in addresses.chunks(1) {
            per_node.push(cluster.connect(&cluster.operator, address, SINGLE_NODE_CALL_TIMEOUT).await?);
        }
        Ok(Self { cluster, all, per_node, addresses })
    }

    /// Creates an operator client for all nodes with its own connections, like a separate process. It tries node
    /// `first` first.
    pub(crate) async fn new_client(&self, first: usize) -> Result<Client, BoxError> {
        self.new_client_as(&self.cluster.operator, first).await
    }

    /// Like [`Self::new_client`], but authenticates as `identity`.
    pub(crate) async fn new_client_as(&self, identity: &Identity, first: usize) -> Result<Client, BoxError> {
        let mut endpoints = self.addresses.clone();
        let count = endpoints.len();
        endpoints.rotate_left(first % count.max(1));
        self.cluster.connect(identity, &endpoints, WAIT_TIMEOUT).await
    }

    /// Returns each node's client with the longest deadline, for checks at a time when every node should serve.
    pub(crate) fn verifying_clients(&self) -> Vec<Client> {
        self.per_node.iter().map(|client| client.with_timeout(WAIT_TIMEOUT)).collect()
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

async fn count_active_authorities(client: &Client) -> usize {
    let Ok(response) = client.authorities().list(ca::ListAuthoritiesRequest {}).await else { return 0 };
    response.authorities.iter().filter(|authority| authority.state() == ca::AuthorityState::Active).count()
}

/// Sleeps for `duration`. Used to keep a fault active under load when there is no condition to wait for.
pub(crate) async fn sleep_for(duration: Duration) {
    let deadline = Instant::now() + duration;
    while Instant::now() < deadline {
        tokio::time::sleep(deadline.saturating_duration_since(Instant::now())).await;
    }
}
