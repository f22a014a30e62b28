//! The interface through which lower layers change the node's phase. The `lifecycle` layer implements it.

use std::fmt::Debug;
use std::sync::Arc;

use crypto::SecretBytes;
use proto::cluster::v1::{InitRequest, InitResponse, RecoverOperatorRequest, RecoverOperatorResponse};
use state::RequestOrigin;
use types::{Principal, Refusal};

use crate::node::Node;

/// Operations that start or stop the components of a node, or that use its seals.
///
/// The futures are not cancellation safe. A request handler must run them in a task of their own.
#[tonic::async_trait]
pub(crate) trait Lifecycle: Debug + Send + Sync {
    /// Initializes a new cluster with this node as its only voter.
    async fn init(&self, node: &Arc<Node>, request: InitRequest) -> Result<InitResponse, Refusal>;

    /// Unseals the node. If `input` is a share that does not reach the threshold, the node keeps it and stays sealed.
    async fn unseal(
        &self,
        node: &Arc<Node>,
        input: UnsealInput,
        principal: Principal,
        origin: RequestOrigin,
    ) -> Result<(), Refusal>;

    /// Seals the node. Sealing waits for the unsealed node's background tasks, so those tasks must not await this call.
    async fn seal(&self, node: &Arc<Node>) -> Result<(), Refusal>;

    /// Enrolls an admin for a caller that proves it can unseal this node.
    async fn recover_operator(
        &self,
        node: &Arc<Node>,
        request: RecoverOperatorRequest,
    ) -> Result<RecoverOperatorResponse, Refusal>;

    /// Permanently shuts down a node that was removed from the cluster. Waits for the same tasks as `seal`.
    async fn decommission(&self, node: &Arc<Node>);
}

/// The secret that a caller supplies to unseal a node.
pub(crate) enum UnsealInput {
    /// A passphrase. Empty for a seal that needs no input.
    Passphrase(SecretBytes),
    /// One Shamir share in text form.
    Share(SecretBytes),
}
