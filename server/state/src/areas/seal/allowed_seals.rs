//! Which seal types the cluster allows.

use std::collections::BTreeSet;

use types::{NodeId, Reason, Refusal};

use crate::model::SealKind;
use crate::store::State;

impl State {
    /// The seal types that a joining node may use: those approved for at least one current node.
    #[must_use]
    pub fn allowed_seals(&self) -> BTreeSet<SealKind> {
        self.nodes().flat_map(|(_, node)| node.info.seals.iter().copied()).collect()
    }

    /// Checks that the cluster approved a seal of this type for the node. Only such a seal is accepted for recovery.
    ///
    /// # Errors
    /// `PermissionDenied` if it did not, or if the node is not part of the cluster.
    pub fn check_seal_approved(&self, node: NodeId, kind: SealKind) -> Result<(), Refusal> {
        let message = match self.node(node).map(|row| &row.info.seals) {
            Some(seals) if seals.contains(&kind) => return Ok(()),
            Some(seals) => format!(
                "the cluster has not approved a {kind} seal for {node}: use one of its approved seals ({})",
                SealKind::list(seals)
            ),
            None => format!("{node} is not part of the cluster: use a node that is"),
        };
        Err(Refusal::new(Reason::PermissionDenied, message))
    }
}
