//! `AgentService`: enrolls, lists, bans and evicts agents. See `attestors` for enrollment without a join token, and
//! `agent_watch` for the updates pushed to each agent.

use audit::Detail;
use chancery_client::join_token::JoinToken;
use proto::ca::v1 as wire;
use state::{AgentCommand, Command, Reply, State};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use types::{Action, AgentName, Principal, Reason, Refusal, limits};

use super::watch_stream::WatchTask;
use crate::common::{clock, resource_name};
use crate::node::unsealed::{StateView, effective_time};
use crate::pipeline::authn::{Caller, Credentials, join_token_caller};
use crate::pipeline::mutation::Mutation;
use crate::pipeline::query::Query;
use crate::pipeline::stream::MessageStream;
use crate::pipeline::target::Target;
use crate::pipeline::{mutation, query};
use crate::services::filter::list_page;
use crate::services::macros::request_fields;
use crate::services::wire::{ca, page};

pub(super) fn agent_response(state: &State, name: &AgentName) -> Result<wire::Agent, Refusal> {
    let row = state.agent(name).ok_or_else(|| Refusal::not_found("agent", name))?;
    Ok(ca::agent(state, name, row))
}

/// Parses a join token. A malformed token gets the same error as an unknown one.
pub(crate) fn parse_join_token(text: &str) -> Result<JoinToken, Refusal> {
    JoinToken::parse(text).map_err(|_| token_rejected())
}

fn token_rejected() -> Refusal {
    Refusal::new(Reason::TokenRejected, "the join token is unknown, used or expired: ask an admin for a new one")
}

/// Authenticates a caller by its join token.
///
/// Invalid tokens are rejected here so that an unauthenticated client cannot cause a log entry. An enrolled node or
/// agent is accepted by its key, because it may be retrying with a used token after a lost response.
pub(crate) fn authenticate_join_token(state: &StateView, proof: &Credentials, text: &str) -> Result<Caller, Refusal> {
    let mut caller = join_token_caller(proof)?;
    let token = parse_join_token(text)?;
    let hash = crypto::hash::sha256(token.secret.expose());
    let is_token_usable =
        state.token(&token.id).is_some_and(|row| row.secret_hash == hash && state.is_token_usable(row, state.time()));
    if is_token_usable {
        caller.credential = Some(audit::Text::sanitize(&format!("join-token:{}", token.id)));
    }
    let enrolled = caller.spki.and_then(|spki| state.principal_by_spki(&spki, effective_time(state)).ok());
    let enrolled = matches!(enrolled, Some(Principal::Node(_) | Principal::Agent(_)));
    if is_token_usable || enrolled { Ok(caller) } else { Err(token_rejected()) }
}

/// Returns the caller's agent name, or `PermissionDenied` if the caller is not an agent.
pub(crate) fn calling_agent(caller: &Caller) -> Result<AgentName, Refusal> {
    match &caller.principal {
        Principal::Agent(name) => Ok(name.clone()),
        _ => Err(Refusal::new(Reason::PermissionDenied, "only agents may call this method")),
    }
}

impl Mutation for wire::RedeemTokenRequest {
    const ACTION: Action = Action::RedeemAgentToken;
    type Output = wire::Agent;
    request_fields!();

    fn caller(&self, state: &StateView, proof: &Credentials) -> Result<Caller, Refusal> {
        authenticate_join_token(state, proof, &self.token)
    }

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    fn command(&self, context: &mutation::MutationContext<'_>) -> Result<Command, Refusal> {
        let token = parse_join_token(&self.token)?;
        let spki = context
            .caller
            .spki
            .ok_or_else(|| Refusal::new(Reason::CredentialRejected, "the caller presented no client certificate"))?;
        Ok(Command::Agent(AgentCommand::RedeemToken {
            token: token.id,
            secret_hash: crypto::hash::sha256(token.secret.expose()),
            spki,
            expires: context.state.time().max(clock::now()).after(limits::ENROLLMENT_TTL_MAX),
        }))
    }

    fn response(&self, context: &mutation::MutationContext<'_>, reply: &Reply) -> Result<wire::Agent, Refusal> {
        match reply {
            Reply::Agent(name) => agent_response(context.state, name),
            _ => Err(Refusal::new(Reason::Internal, "redeeming the join token did not enroll an agent")),
        }
    }
}

impl Mutation for wire::RevokeAgentRequest {
    const ACTION: Action = Action::RevokeAgent;
    type Output = wire::Agent;
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::agent(&self.name).map(Target::Agent)
    }

    fn command(&self, context: &mutation::MutationContext<'_>) -> Result<Command, Refusal> {
        context.require_etag(
            &self.etag,
            Command::Agent(AgentCommand::Revoke { name: resource_name::agent(&self.name)?, ban: true }),
        )
    }

    fn response(&self, context: &mutation::MutationContext<'_>, _reply: &Reply) -> Result<wire::Agent, Refusal> {
        agent_response(context.state, &resource_name::agent(&self.name)?)
    }
}

impl Mutation for wire::DeleteAgentRequest {
    const ACTION: Action = Action::DeleteAgent;
    type Output = wire::DeleteAgentResponse;
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::agent(&self.name).map(Target::Agent)
    }

    fn command(&self, context: &mutation::MutationContext<'_>) -> Result<Command, Refusal> {
        context.require_etag(
            &self.etag,
            Command::Agent(AgentCommand::Revoke { name: resource_name::agent(&self.name)?, ban: false }),
        )
    }

    fn response(
        &self,
        _context: &mutation::MutationContext<'_>,
        _reply: &Reply,
    ) -> Result<wire::DeleteAgentResponse, Refusal> {
        Ok(wire::DeleteAgentResponse {})
    }
}

impl Mutation for wire::AckBundleRequest {
    const ACTION: Action = Action::AckBundle;
    type Output = wire::AckBundleResponse;
    request_fields!();

    fn target(&self, caller: &Caller) -> Result<Target, Refusal> {
        calling_agent(caller).map(Target::Agent)
    }

    fn redundant_response(&self, state: &State, caller: &Caller) -> Option<wire::AckBundleResponse> {
        let row = state.agent(&calling_agent(caller).ok()?)?;
        let is_known =
            self.sequence <= row.acknowledged && (self.replacement_pending || self.sequence <= row.tainted_replaced);
        is_known.then_some(wire::AckBundleResponse {})
    }

    fn command(&self, context: &mutation::MutationContext<'_>) -> Result<Command, Refusal> {
        let agent = calling_agent(context.caller)?;
        // `apply` checks this too, but its refusal would cost a log entry.
        let latest = context.state.bundle_sequence();
        if self.sequence > latest {
            let message = format!("bundle {} does not exist yet: the latest is {latest}", self.sequence);
            return Err(Refusal::new(Reason::InvalidArgument, message));
        }
        Ok(Command::Agent(AgentCommand::AckBundle {
            agent,
            sequence: self.sequence,
            tainted_replaced: !self.replacement_pending,
        }))
    }

    fn response(
        &self,
        _context: &mutation::MutationContext<'_>,
        _reply: &Reply,
    ) -> Result<wire::AckBundleResponse, Refusal> {
        Ok(wire::AckBundleResponse {})
    }
}

impl Query for wire::ListAgentsRequest {
    const ACTION: Action = Action::ListAgents;
    type Output = wire::ListAgentsResponse;

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    async fn execute(self, context: &query::QueryContext<'_>) -> Result<(wire::ListAgentsResponse, Detail), Refusal> {
        let after = page::parse_token(&self.page_token, |text| AgentName::parse(text).ok())?;
        let page =
            list_page((&self.filter, "chancery.ca.v1.Agent"), page::size(self.page_size)?, after, |after, size| {
                context.state.agents(after, size).map(|(name, row)| ca::agent(&context.state, name, row))
            })?;
        let detail = Detail::new().count("items", page.items.len() as u64);
        Ok((wire::ListAgentsResponse { agents: page.items, next_page_token: page::token(page.next) }, detail))
    }
}

impl Query for wire::WatchRequest {
    const ACTION: Action = Action::WatchAgent;
    /// Local, so that an agent can keep watching a node that has lost its quorum.
    const CONSISTENCY: query::Consistency = query::Consistency::Local;
    type Output = MessageStream<wire::WatchResponse>;

    fn target(&self, _state: &StateView, caller: &Caller) -> Result<Target, Refusal> {
        calling_agent(caller).map(Target::Agent)
    }

    async fn execute(self, context: &query::QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        let agent = calling_agent(context.caller)?;
        let (sender, receiver) = mpsc::channel(1);
        let mut watch = crate::services::identity::agent_watch::AgentWatch::new(
            agent,
            context.caller.clone(),
            self.supports_path_prefixes,
        );
        let registration = context.caller.spki.map(|key| context.unsealed.connected_agents.register(key));
        let stream = WatchTask::new(context, sender)?.run(move |state| watch.next_messages(state));
        context.unsealed.tasks.spawn(async move {
            stream.await;
            drop(registration);
        });
        Ok((Box::pin(ReceiverStream::new(receiver)), Detail::new()))
    }
}
