//! Which join tokens can be used, and which seal types the cluster allows.

use std::collections::BTreeSet;

use types::{NodeId, Principal, Reason, Refusal, Time, TokenId};

use super::page::{Page, page};
use super::principals::range_after;
use crate::rows::Token;
use crate::{SealKind, State};

impl State {
    /// Whether a token can be redeemed at `now`: it has not expired, and its creator could still create it.
    #[must_use]
    pub fn is_token_usable(&self, token: &Token, now: Time) -> bool {
        let Principal::Operator(creator) = &token.created_by else { return false };
        now < token.expires && self.is_admin(creator) && self.check_credential(&token.created_by, now).is_ok()
    }

    /// The tokens that can be redeemed now, ordered by id.
    #[must_use]
    pub fn usable_tokens(&self, after: Option<&TokenId>, size: usize) -> Page<(&TokenId, &Token), TokenId> {
        let tokens = self.token_table().range(range_after(after));
        page(tokens.filter(|(_, token)| self.is_token_usable(token, self.time())), size, |(id, _)| **id)
    }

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
