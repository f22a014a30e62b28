//! Generates key material for algorithms that are slow to generate.

use std::sync::Arc;

use kms::Algorithm;
use types::{NamespaceName, Reason, Refusal};

use crate::node::unsealed::UnsealedNode;

/// Generates key material in the background, for a namespace or the cluster. Fails if the node is sealed first.
pub async fn generate_material(
    unsealed: &UnsealedNode,
    namespace: Option<&NamespaceName>,
    algorithm: Algorithm,
) -> Result<Arc<kms::NewMaterial>, Refusal> {
    tokio::select! {
        material = unsealed.keyring.generate_slow_material(namespace, algorithm) => material,
        () = unsealed.stop.cancelled() => Err(Refusal::new(Reason::Sealed, "the node was sealed during the request")),
    }
}
