//! `ClusterService`: listing and revoking join tokens, and choosing the seal type of a joining node.

use audit::Detail;
use kernel::pipeline::mutation::{Mutation, MutationContext};
use kernel::pipeline::query::{Query, QueryContext};
use kernel::request_fields;
use kernel::wire::filter::list_page;
use kernel::wire::{page, time};
use proto::cluster::v1 as wire;
use state::rows::Token;
use state::{Command, JoinKind, JoinTokenCommand, SealKind, State};
use types::{Moment, Refusal, TokenId};

use crate::ClusterFeature;

impl Query<ClusterFeature> for wire::ListJoinTokensRequest {
    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::ListJoinTokensResponse, Detail), Refusal> {
        let after = page::parse_token(&self.page_token, TokenId::from_hex)?;
        let size = page::size(self.page_size)?;
        let page = list_page(&self.filter, "chancery.cluster.v1.JoinToken", size, after, |after, size| {
            context.state.usable_tokens(after, size).map(|(id, token)| to_wire(id, token, context.state.now()))
        })?;
        let detail = Detail::new().count("items", page.items.len() as u64);
        let next_page_token = page::token(page.next);
        Ok((wire::ListJoinTokensResponse { join_tokens: page.items, next_page_token }, detail))
    }
}

impl Mutation<ClusterFeature> for wire::RevokeJoinTokenRequest {
    request_fields!(dry);

    fn command(&self, _context: &MutationContext<'_>) -> Result<Command, Refusal> {
        // The value is not repeated in the error: it may be the secret token, passed by mistake.
        let id =
            self.name.strip_prefix("tokens/").and_then(TokenId::from_hex).ok_or_else(|| {
                Refusal::invalid("`name` must be tokens/ID: `chancery cluster token list` shows the ids")
            })?;
        Ok(Command::JoinToken(JoinTokenCommand::Revoke { id }))
    }
}

/// Picks the first seal type offered by a joining node that the cluster allows.
///
/// If there is none, this returns the node's first choice: `apply` checks the token and then refuses the node, with an audit
/// record and the list of allowed types.
pub(crate) fn choose_seal(state: &State, offered: &[String]) -> Result<SealKind, Refusal> {
    let allowed = state.allowed_seals();
    let mut kinds = offered.iter().filter_map(|name| SealKind::parse(name));
    kinds
        .clone()
        .find(|kind| allowed.contains(kind))
        .or_else(|| kinds.next())
        .ok_or_else(|| Refusal::invalid("`seal_types` must name one of file, passphrase, shamir, pkcs11 and awskms"))
}

fn to_wire(id: &TokenId, token: &Token, now: Moment) -> wire::JoinToken {
    let (kind, agent, replaces) = match &token.kind {
        JoinKind::Node => ("node", String::new(), 0),
        JoinKind::Replacement(old) => ("node", String::new(), old.0),
        JoinKind::Agent(name) => ("agent", format!("agents/{name}"), 0),
    };
    wire::JoinToken {
        name: format!("tokens/{id}"),
        kind: kind.to_owned(),
        agent,
        replaces,
        creator: token.created_by.to_string(),
        expire_time: time::timestamp(token.expires.time(now)),
    }
}
