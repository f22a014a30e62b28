//! `TokenService.CreateLoginLink` and `RedeemLoginLink`: one-time codes for the console
//! (`docs/spec/authentication.md` §6).
//!
//! A link is an access token whose secret is given to the first caller that presents the code. The code's secret is
//! derived from the root key like the token's, but from another ID, so neither reveals the other.

use std::sync::Arc;

use crypto::hash::sha256;
use kernel::common::clock;
use kernel::node::Node;
use kernel::node::unsealed::StateView;
use kernel::pipeline::authn::{Caller, Credentials};
use kernel::pipeline::bearer::{encode_link_code, parse_link_code};
use kernel::pipeline::context::{RequestContext, Response};
use kernel::pipeline::mutation;
use kernel::pipeline::mutation::{Mutation, MutationContext};
use kernel::pipeline::operation::CustomRequest;
use kernel::request_fields;
use proto::access::v1 as wire;
use state::{AccessTokenCommand, Command, Reply, State};
use types::{Millis, Reason, Refusal, RequestId, TokenId};

use super::tokens::{access_token_grant, derive_id, expire_time, hash_to_id, parse_ttl, reveal, token_name};
use crate::AccessFeature;
use crate::limits;

/// The shortest `retry_secret` with which a used code is accepted again.
const RETRY_SECRET_BYTES_MIN: usize = 16;

/// The leader creates the link, and the receiving node adds the URL of its console.
impl CustomRequest<AccessFeature> for wire::CreateLoginLinkRequest {
    async fn handle(
        self,
        node: &Arc<Node>,
        context: RequestContext,
    ) -> Result<Response<wire::CreateLoginLinkResponse>, Refusal> {
        let config = &node.config.console;
        if !config.enabled && config.origin.is_none() {
            let text = "the console is disabled on this node: use another node, or set `console.enabled`";
            return Err(Refusal::new(Reason::PreconditionFailed, text));
        }
        let is_same_host = context.credentials.source.is_some_and(|source| source.ip().to_canonical().is_loopback());
        let loopback = config.listen.filter(|_| is_same_host).map(|address| format!("http://{address}"));
        let console_url = config.origin.clone().or(loopback).map(|origin| format!("{origin}/console/"));
        let mut response = mutation::serve(node, context, self).await?;
        response.message.console_url = console_url.unwrap_or_default();
        response.message.api_address = node.api_address.clone();
        Ok(response)
    }
}

impl Mutation<AccessFeature> for wire::CreateLoginLinkRequest {
    request_fields!(dry);

    fn settings(&self, _state: &State) -> policy::Settings {
        policy::Settings { ttl: session_ttl(self).ok(), ..policy::Settings::default() }
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let id = derive_id(context);
        let token = access_token_grant(context, id, session_ttl(self)?)?;
        let code_hash = sha256(context.keyring.token_secret(context.state.root_epoch(), code_id(id))?.expose());
        Ok(Command::AccessToken(AccessTokenCommand::CreateLink { id, token, code_hash }))
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<Self::Output, Refusal> {
        let id = derive_id(context);
        let row = context.state.access_token(&id).filter(|row| row.revoked.is_none()).ok_or_else(rejected)?;
        let link = row.link.ok_or_else(rejected)?;
        let secret = context.keyring.find_token_secret(code_id(id), &link.code_hash).ok_or_else(rejected)?;
        Ok(wire::CreateLoginLinkResponse {
            code: if self.validate_only { String::new() } else { encode_link_code(id, &secret) },
            name: token_name(id),
            expire_time: expire_time(context, link.expires),
            session_expire_time: expire_time(context, row.grant.expires),
            console_url: String::new(),
            api_address: String::new(),
        })
    }
}

impl Mutation<AccessFeature> for wire::RedeemLoginLinkRequest {
    const HAS_OWN_CREDENTIAL: bool = true;
    request_fields!(dry);

    /// Rejects an invalid or used code early, so that it causes no log entry and no audit record in the creator's name.
    fn caller(&self, state: &StateView, credentials: &Credentials) -> Result<Caller, Refusal> {
        let (id, code_hash) = parse_link_code(&self.code).ok_or_else(rejected)?;
        let row = state.linked_access_token(&id, &code_hash, clock::now(state)).ok_or_else(rejected)?;
        let is_retry = self.retry_secret.len() >= RETRY_SECRET_BYTES_MIN
            && RequestId::parse(&self.request_id)
                .is_some_and(|request_id| state.idempotency_record(&row.grant.principal, request_id).is_some());
        if row.unredeemed_link().is_none() && !is_retry {
            return Err(rejected());
        }
        Ok(Caller::for_login_link(id, &row.grant, credentials))
    }

    fn command(&self, _context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let (id, code_hash) = parse_link_code(&self.code).ok_or_else(rejected)?;
        Ok(Command::AccessToken(AccessTokenCommand::RedeemLink { id, code_hash }))
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<Self::Output, Refusal> {
        let id = context.caller.token.ok_or_else(rejected)?;
        let (token, grant) = reveal(context, id, self.validate_only)?;
        let expire_time = expire_time(context, grant.expires);
        let principal = grant.principal.to_string();
        Ok(wire::RedeemLoginLinkResponse { token, name: token_name(id), expire_time, principal })
    }
}

/// Returns the ID from which the secret of a token's code is derived.
fn code_id(token: TokenId) -> TokenId {
    hash_to_id(&format!("link {token}"))
}

fn session_ttl(request: &wire::CreateLoginLinkRequest) -> Result<Millis, Refusal> {
    parse_ttl(request.ttl.as_ref(), limits::LOGIN_TTL_DEFAULT, limits::ACCESS_TOKEN_TTL_MAX)
}

fn rejected() -> Refusal {
    let text = "the login link is invalid, expired or already used: run `chancery console` for a new one";
    Refusal::new(Reason::TokenRejected, text)
}
