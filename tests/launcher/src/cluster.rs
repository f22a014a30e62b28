//! Forms a cluster from nodes through the public API.

use std::time::Duration;

use chancery_client::{Address, Client, Config};
use crypto::sign::P256Signer;
use proto::cluster::v1 as wire;
use proto::rpc::RpcChannel as _;
use transport::tls::{Identity, unix_channel};
use types::{ClusterId, SpkiHash};

use crate::{BoxError, Node, WAIT_TIMEOUT, now, wait_for, wait_until};

/// An initialized cluster and its first operator. The caller owns the nodes.
#[derive(Clone)]
pub struct Cluster {
    /// The cluster's ID.
    pub id: ClusterId,
    /// The hash of the cluster key, which clients pin.
    pub key_hash: SpkiHash,
    /// The TLS credentials of the first operator, `operators/root`.
    pub operator: Identity,
    /// The first operator's client for the first node. It retries each call for [`WAIT_TIMEOUT`].
    pub client: Client,
}

impl Cluster {
    /// Starts the nodes and waits until all are voters. Their node IDs are 1, 2, ... in this order.
    pub async fn form(nodes: &mut [Node], trust_domain: &str) -> Result<Self, BoxError> {
        let (first, others) = nodes.split_first_mut().ok_or("a cluster needs at least one node")?;
        let cluster = Self::init(first, trust_domain, &P256Signer::generate()).await?;
        for node in others {
            cluster.join(node, &[]).await?;
        }
        wait_for_voters(&cluster.client, nodes.len()).await?;
        Ok(cluster)
    }

    /// Starts `node`, initializes a cluster on it, and waits until it is ready. `operator_key` becomes the key of the
    /// first operator.
    pub async fn init(node: &mut Node, trust_domain: &str, operator_key: &P256Signer) -> Result<Self, BoxError> {
        node.start()?;
        node.wait_for_startup()?;
        node.check_running()?;
        let request = wire::InitRequest {
            trust_domain: trust_domain.into(),
            operator_spki: operator_key.spki_der(),
            seal_passphrase: node.config.passphrase.unwrap_or_default().into(),
            ..Default::default()
        };
        let response = unix_channel(&node.admin_socket()).await?.unary(request).await?.into_inner();
        wait_until("the first node to be ready", async || node.is_ready()).await?;
        let id = ClusterId::from_hex(&response.cluster_id).ok_or("init returned an invalid cluster ID")?;
        let key_hash = SpkiHash::from_hex(&response.cluster_key_hash).ok_or("init returned an invalid key hash")?;
        let operator = Identity::self_signed(operator_key, "operators/root", now())?;
        let client = connect(key_hash, &operator, &[node.api_address()?], WAIT_TIMEOUT).await?;
        Ok(Self { id, key_hash, operator, client })
    }

    /// Starts `node` with a new join token and `flags`, and waits until it is admitted and has the next node ID.
    pub async fn join(&self, node: &mut Node, flags: &[&str]) -> Result<(), BoxError> {
        let before = self.client.cluster().status(wire::GetStatusRequest {}).await?.nodes.len();
        node.join(&create_join_token(&self.client, None).await?, flags)?;
        wait_until("the node to be admitted", async || {
            node.check_running().is_err() || status(&self.client).await.is_some_and(|now| now.nodes.len() > before)
        })
        .await?;
        node.check_running()
    }

    /// Returns a new client whose calls are retried for `timeout`. Connecting is retried for [`WAIT_TIMEOUT`].
    pub async fn connect(
        &self,
        identity: &Identity,
        endpoints: &[Address],
        timeout: Duration,
    ) -> Result<Client, BoxError> {
        connect(self.key_hash, identity, endpoints, timeout).await
    }
}

/// Returns the cluster status, or `None` if the call fails.
pub async fn status(client: &Client) -> Option<wire::ClusterStatus> {
    client.cluster().status(wire::GetStatusRequest {}).await.ok()
}

/// Waits until exactly `count` nodes are reachable voters.
pub async fn wait_for_voters(client: &Client, count: usize) -> Result<(), BoxError> {
    let is_voter = |node: &&wire::NodeStatus| {
        node.reachable && matches!(node.role(), wire::NodeRole::Leader | wire::NodeRole::Follower)
    };
    wait_until(&format!("{count} voters"), async || {
        status(client).await.is_some_and(|status| status.nodes.iter().filter(is_voter).count() == count)
    })
    .await
}

/// Creates a join token for the named agent, or for a node if `agent` is `None`.
pub async fn create_join_token(client: &Client, agent: Option<&str>) -> Result<String, BoxError> {
    let kind = if agent.is_some() { wire::JoinTokenKind::Agent } else { wire::JoinTokenKind::Node };
    let agent_id = agent.unwrap_or_default().into();
    let request = wire::CreateJoinTokenRequest { kind: kind.into(), agent_id, ..Default::default() };
    Ok(client.cluster().create_join_token(request).await?.token)
}

async fn connect(
    cluster_key_hash: SpkiHash,
    identity: &Identity,
    endpoints: &[Address],
    timeout: Duration,
) -> Result<Client, BoxError> {
    let mut last_error = String::new();
    let client = wait_for("a connection", async || {
        let endpoints = endpoints.to_vec();
        let identity = identity.clone();
        let config = Config { timeout, ..Config::new(endpoints, identity, cluster_key_hash) };
        Client::connect(config).await.inspect_err(|error| last_error = error.to_string()).ok()
    })
    .await;
    client.map_err(|error| format!("{error}: {last_error}").into())
}
