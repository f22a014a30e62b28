//! Connects to every node of the cluster, for commands that are only complete if they reach all of them.
//!
//! `--addr` may name fewer addresses than there are nodes, and a forwarded port differs from the address that a node
//! advertises. So each address is asked which node it leads to, and the nodes that were not found are reported.

use std::collections::BTreeMap;

use chancery_client::proto::cluster::v1::GetSealStatusRequest;
use chancery_client::{Address, Client};
use futures::future::join_all;
use types::NodeId;

use crate::context::Context;
use crate::failure::of_one_node;

/// What to try when a node is missing.
pub(crate) const MISSING_HINT: &str =
    "`chancery cluster status`; behind port forwards, pass one address per node: --addr HOST:PORT,HOST:PORT";

/// The nodes of the cluster, each either reached or missing, in the order of their numbers.
#[derive(Default)]
pub(crate) struct Nodes {
    pub(crate) reached: Vec<ReachedNode>,
    pub(crate) missing: Vec<MissingNode>,
}

/// A node that answered.
pub(crate) struct ReachedNode {
    pub(crate) id: NodeId,
    pub(crate) address: Address,
    /// A client of this node only.
    pub(crate) client: Client,
    pub(crate) sealed: bool,
}

/// A node that was not found at any address.
pub(crate) struct MissingNode {
    pub(crate) id: NodeId,
    /// The address that it advertises.
    pub(crate) address: Address,
    /// What happened at that address.
    pub(crate) why: String,
}

impl Nodes {
    /// Looks for every node: first at the addresses of `--addr`, then at the address that the node advertises.
    pub(crate) async fn connect(client: &Client, context: &Context) -> Self {
        let given = context.addresses();
        let (answers, ()) = tokio::join!(
            join_all(given.iter().map(|address| identify(client, address))),
            context.refresh_members(client)
        );
        let (mut found, mut failed) = (BTreeMap::new(), Vec::new());
        for (address, answer) in given.iter().zip(answers) {
            match answer {
                Ok(node) => drop(found.insert(node.id, node)),
                Err(why) => failed.push((address, why)),
            }
        }
        let (trust, failed) = (client.trust(), &failed);
        let searches = trust.statement().nodes.iter().map(|member| {
            let (id, address, found) = (member.node, &member.api_address, found.remove(&member.node));
            async move {
                let answer = match (found, failed.iter().find(|(tried, _)| *tried == address)) {
                    (Some(node), _) => Ok(node),
                    (None, Some((_, why))) => Err(why.clone()),
                    (None, None) => identify(client, address).await,
                };
                let why = match answer {
                    Ok(node) if node.id == id => return Ok(node),
                    Ok(other) => format!("{} answers at this address", other.id),
                    Err(why) => why,
                };
                Err(MissingNode { id, address: address.clone(), why })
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
    /// For example `node-2 (10.0.0.2:7443)`.
    pub(crate) fn name(&self) -> String {
        format!("{} ({})", self.id, self.address)
    }
}

impl std::fmt::Display for MissingNode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.name(), self.why)
    }
}

/// Asks which node is at `address`. Sealed and draining nodes answer this call too.
async fn identify(client: &Client, address: &Address) -> Result<ReachedNode, String> {
    let client = client.at(address).map_err(|error| error.to_string())?;
    let status = client.seal().status(GetSealStatusRequest {}).await.map_err(|error| of_one_node(&error))?;
    Ok(ReachedNode { id: NodeId(status.node), address: address.clone(), client, sealed: status.sealed })
}
