//! Changes the phase of the node itself.
//!
//! - A running node: `init` creates a cluster and `join` joins one, with a token that may arrive on `join_socket`.
//!   `unseal` and `peer_unseal` obtain the root keys, from which `startup` builds the unsealed node. `decommission`
//!   shuts down a removed node, and `operator_recovery` enrolls an admin with a seal.
//! - The peer port: `peer_api` implements the calls between nodes, and `sealed_peer_port` serves them while sealed.
//! - A stopped node: `restore` and `quorum_recovery` write a new data directory through `staging`, and `addresses`
//!   edits the peer addresses.

pub(crate) mod addresses;
mod decommission;
mod init;
pub(crate) mod join;
pub(crate) mod join_socket;
mod operator_recovery;
mod peer_api;
pub(crate) mod peer_unseal;
pub mod quorum_recovery;
mod remote_unseal;
pub mod restore;
pub(crate) mod sealed_peer_port;
pub(crate) mod staging;
pub(crate) mod startup;
mod unseal;
pub(crate) mod unseal_retry;

use std::sync::Arc;

use proto::cluster::v1::{InitRequest, InitResponse, RecoverOperatorRequest, RecoverOperatorResponse};
use types::{Principal, Refusal};

use crate::node::{Lifecycle, Node, UnsealInput};

/// The implementation of [`Lifecycle`].
#[derive(Debug)]
pub(crate) struct NodeLifecycle;

#[tonic::async_trait]
impl Lifecycle for NodeLifecycle {
    async fn init(&self, node: &Arc<Node>, request: InitRequest) -> Result<InitResponse, Refusal> {
        init::init_cluster(node, request).await
    }

    async fn unseal(
        &self,
        node: &Arc<Node>,
        input: UnsealInput,
        principal: Principal,
        origin: state::RequestOrigin,
    ) -> Result<(), Refusal> {
        unseal::unseal(node, input, principal, origin).await
    }

    async fn seal(&self, node: &Arc<Node>) -> Result<(), Refusal> {
        unseal::seal_node(node).await
    }

    async fn recover_operator(
        &self,
        node: &Arc<Node>,
        request: RecoverOperatorRequest,
    ) -> Result<RecoverOperatorResponse, Refusal> {
        operator_recovery::recover(node, request).await
    }

    async fn decommission(&self, node: &Arc<Node>) {
        decommission::shut_down(node).await;
    }
}
