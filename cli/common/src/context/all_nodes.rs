//! Connects to every node of the cluster, for commands whose result is incomplete unless all nodes are reached.
//!
//! Addresses alone do not identify nodes: `--addr` may list only some of them, and a forwarded port differs from the
//! address that a node advertises. This module therefore asks the node at each address for its ID, and reports the
//! nodes that it did not find.

use std::collections::BTreeMap;

use chancery_client::proto::cluster::v1::SealServiceGetStatusRequest;
use chancery_client::{Address, Client};
use futures::future::join_all;
use types::NodeId;

use crate::context::Context;
use crate::failure::node_error_message;

/// Hint shown when a node is missing.
pub const MISSING_HINT: &str =
    "`chancery cluster status`; behind port forwards, pass one address per node: --addr HOST:PORT,HOST:PORT";

/// The nodes of the cluster, each either reached or missing, ordered by ID.
#[derive(Default)]
pub struct Nodes {
    /// The nodes that responded.
    pub reached: Vec<ReachedNode>,
    /// The other nodes.
    pub missing: Vec<MissingNode>,
}

/// A node that responded.
pub struct ReachedNode {
    /// The node's ID.
    pub id: NodeId,
    /// The address at which it responded.
    pub address: Address,
    /// A client that uses only this node.
    pub client: Client,
    /// Whether the node is sealed.
    pub sealed: bool,
}

/// A node that was not found at any address.
pub struct MissingNode {
    /// The node's ID.
    pub id: NodeId,
    /// The address that the node advertises.
    pub address: Address,
    /// The reason the node was not found at that address.
    pub reason: String,
}

impl Nodes {
    /// Looks for every node: first at the addresses of `--addr`, then at the address that the node advertises.
    pub async fn connect(client: &Client, context: &Context) -> Self {
        let addresses = context.addresses();
        let (results, ()) = tokio::join!(
            join_all(addresses.iter().map(|address| identify(client, address))),
            context.refresh_nodes(client)
        );
        let mut identified = BTreeMap::new();
        let mut failed = Vec::new();
        for (address, result) in addresses.iter().zip(results) {
            match result {
                Ok(node) => drop(identified.insert(node.id, node)),
                Err(reason) => failed.push((address, reason)),
            }
        }
        let trust = client.trust_document();
        let failed = &failed;
        let searches = trust.statement().nodes.iter().map(|trusted_node| {
            let id = trusted_node.node;
            let address = &trusted_node.api_address;
            let identified = identified.remove(&trusted_node.node);
            async move {
                let result = match (identified, failed.iter().find(|(tried, _)| *tried == address)) {
                    (Some(node), _) => Ok(node),
                    (None, Some((_, reason))) => Err(reason.clone()),
                    (None, None) => identify(client, address).await,
                };
                let reason = match result {
                    Ok(node) if node.id == id => return Ok(node),
                    Ok(other) => format!("{} responded at this address", other.id),
                    Err(reason) => reason,
                };
                Err(MissingNode { id, address: address.clone(), reason })
            }
        });
        let mut nodes = Self::default();
        for search in join_all(searches).await {
            match search {
                Ok(node) => nodes.reached.push(node),
                Err(node) => nodes.missing.push(node),
            }
        }
        nodes
    }
}

impl MissingNode {
    /// Returns the node's ID and address, such as `node-2 (10.0.0.2:7443)`.
    pub fn name(&self) -> String {
        format!("{} ({})", self.id, self.address)
    }
}

impl std::fmt::Display for MissingNode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.name(), self.reason)
    }
}

/// Asks which node is at `address`. Sealed and draining nodes also respond to this request.
async fn identify(client: &Client, address: &Address) -> Result<ReachedNode, String> {
    let client = client.for_address(address).map_err(|error| error.to_string())?;
    let status =
        client.seal().status(SealServiceGetStatusRequest {}).await.map_err(|error| node_error_message(&error))?;
    Ok(ReachedNode { id: NodeId(status.node), address: address.clone(), client, sealed: status.sealed })
}
