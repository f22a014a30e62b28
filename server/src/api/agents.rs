//! `AgentService`: agents admitted, followed, banned. Who is admitted without a token: [`attestors`]; what is pushed to each: [`watch`].

mod attestors;
mod watch;

use std::pin::Pin;

use audit::Detail;
use chancery_client::token::JoinToken;
use proto::ca::v1 as wire;
use proto::ca::v1::agent_service_server::AgentService;
use state::{Command, Reply, State};
use tokio::sync::mpsc;
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};
use types::{Action, AgentName, Principal, Reason, Refusal, limits};

use super::Api;
use super::follow::Follower;
use super::macros::request_fields;
use crate::clock;
use crate::core::{StateView, judging_time};
use crate::filter::listed;
use crate::request::authn::{Caller, Proof, bearer};
use crate::request::mutation::{self, Mutation};
use crate::request::query::{self, Query};
use crate::request::target::Target;
use crate::wire::{ca, name, page};

#[tonic::async_trait]
impl AgentService for Api {
    type WatchStream = Pin<Box<dyn Stream<Item = Result<wire::WatchResponse, Status>> + Send>>;

    async fn redeem_token(
        &self,
        request: Request<wire::RedeemAgentTokenRequest>,
    ) -> Result<Response<wire::Agent>, Status> {
        mutation::serve(&self.node, request).await
    }

    async fn list_agents(
        &self,
        request: Request<wire::ListAgentsRequest>,
    ) -> Result<Response<wire::ListAgentsResponse>, Status> {
        query::serve(&self.node, request).await
    }

    async fn revoke_agent(&self, request: Request<wire::RevokeAgentRequest>) -> Result<Response<wire::Agent>, Status> {
        mutation::serve(&self.node, request).await
    }

    async fn delete_agent(
        &self,
        request: Request<wire::DeleteAgentRequest>,
    ) -> Result<Response<wire::DeleteAgentResponse>, Status> {
        mutation::serve(&self.node, request).await
    }

    async fn watch(&self, request: Request<wire::WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
        query::serve(&self.node, request).await
    }

    async fn ack_bundle(
        &self,
        request: Request<wire::AckBundleRequest>,
    ) -> Result<Response<wire::AckBundleResponse>, Status> {
        mutation::serve(&self.node, request).await
    }

    async fn set_attestor(
        &self,
        request: Request<wire::SetAttestorRequest>,
    ) -> Result<Response<wire::Attestor>, Status> {
        mutation::serve(&self.node, request).await
    }

    async fn delete_attestor(
        &self,
        request: Request<wire::DeleteAttestorRequest>,
    ) -> Result<Response<wire::DeleteAttestorResponse>, Status> {
        mutation::serve(&self.node, request).await
    }

    async fn list_attestors(
        &self,
        request: Request<wire::ListAttestorsRequest>,
    ) -> Result<Response<wire::ListAttestorsResponse>, Status> {
        query::serve(&self.node, request).await
    }

    async fn attest(&self, request: Request<wire::AttestRequest>) -> Result<Response<wire::Agent>, Status> {
        mutation::serve(&self.node, request).await
    }
}

fn answer(state: &State, name: &AgentName) -> Result<wire::Agent, Refusal> {
    let row = state.agent(name).ok_or_else(|| Refusal::not_found("agent", name))?;
    Ok(ca::agent(state, name, row))
}

/// Reads a join token. Whatever is wrong with it is said in the words for an unknown one.
pub(super) fn read_token(text: &str) -> Result<JoinToken, Refusal> {
    JoinToken::parse(text).map_err(|_| token_rejected())
}

fn token_rejected() -> Refusal {
    Refusal::new(Reason::TokenRejected, "the join token is unknown, used or expired, ask an admin for a new one")
}

/// The bearer of a token that would open something. A stranger's invented token is turned away here, before it costs the
/// cluster an entry; a node or agent whose answer was lost comes again with a token that is spent, on its own key.
pub(super) fn token_bearer(state: &StateView, proof: &Proof, text: &str) -> Result<Caller, Refusal> {
    let caller = bearer(proof)?;
    let token = read_token(text)?;
    let hash = crypto::hash::sha256(token.secret.expose());
    let unspent =
        state.token(&token.id).is_some_and(|row| row.secret_hash == hash && state.is_token_usable(row, state.time()));
    let known = caller.spki.and_then(|spki| state.principal_by_spki(&spki, judging_time(state)).ok());
    let known = matches!(known, Some(Principal::Node(_) | Principal::Agent(_)));
    if unspent || known { Ok(caller) } else { Err(token_rejected()) }
}

/// The agent that calls.
fn calling_agent(caller: &Caller) -> Result<AgentName, Refusal> {
    match &caller.principal {
        Principal::Agent(name) => Ok(name.clone()),
        _ => Err(Refusal::new(Reason::PermissionDenied, "this call is for agents")),
    }
}

impl Mutation for wire::RedeemAgentTokenRequest {
    const ACTION: Action = Action::RedeemAgentToken;
    type Answer = wire::Agent;
    request_fields!();

    fn caller(&self, state: &StateView, proof: &Proof) -> Result<Caller, Refusal> {
        token_bearer(state, proof, &self.token)
    }

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    fn command(&self, desk: &mutation::Desk<'_>) -> Result<Command, Refusal> {
        let token = read_token(&self.token)?;
        let spki = desk.caller.spki.ok_or_else(|| Refusal::new(Reason::CredentialRejected, "no key was proven"))?;
        Ok(Command::RedeemAgentToken {
            token: token.id,
            secret_hash: crypto::hash::sha256(token.secret.expose()),
            spki,
            expires: desk.state.time().max(clock::now()).after(limits::ENROLMENT_MAX),
        })
    }

    fn answer(&self, desk: &mutation::Desk<'_>, reply: &Reply) -> Result<wire::Agent, Refusal> {
        match reply {
            Reply::Agent(name) => answer(desk.state, name),
            _ => Err(Refusal::new(Reason::Internal, "a redeemed token enrolled no agent")),
        }
    }
}

impl Mutation for wire::RevokeAgentRequest {
    const ACTION: Action = Action::RevokeAgent;
    type Answer = wire::Agent;
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        name::agent(&self.name).map(Target::Agent)
    }

    fn command(&self, desk: &mutation::Desk<'_>) -> Result<Command, Refusal> {
        desk.as_seen(&self.etag, Command::RevokeAgent { name: name::agent(&self.name)?, ban: true })
    }

    fn answer(&self, desk: &mutation::Desk<'_>, _reply: &Reply) -> Result<wire::Agent, Refusal> {
        answer(desk.state, &name::agent(&self.name)?)
    }
}

impl Mutation for wire::DeleteAgentRequest {
    const ACTION: Action = Action::DeleteAgent;
    type Answer = wire::DeleteAgentResponse;
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        name::agent(&self.name).map(Target::Agent)
    }

    fn command(&self, desk: &mutation::Desk<'_>) -> Result<Command, Refusal> {
        desk.as_seen(&self.etag, Command::RevokeAgent { name: name::agent(&self.name)?, ban: false })
    }

    fn answer(&self, _desk: &mutation::Desk<'_>, _reply: &Reply) -> Result<wire::DeleteAgentResponse, Refusal> {
        Ok(wire::DeleteAgentResponse {})
    }
}

impl Mutation for wire::AckBundleRequest {
    const ACTION: Action = Action::AckBundle;
    type Answer = wire::AckBundleResponse;
    request_fields!();

    fn target(&self, caller: &Caller) -> Result<Target, Refusal> {
        calling_agent(caller).map(Target::Agent)
    }

    fn command(&self, desk: &mutation::Desk<'_>) -> Result<Command, Refusal> {
        let agent = calling_agent(desk.caller)?;
        Ok(Command::AckBundle { agent, sequence: self.sequence, replaced: !self.replacing })
    }

    fn answer(&self, _desk: &mutation::Desk<'_>, _reply: &Reply) -> Result<wire::AckBundleResponse, Refusal> {
        Ok(wire::AckBundleResponse {})
    }
}

impl Query for wire::ListAgentsRequest {
    const ACTION: Action = Action::ListAgents;
    type Answer = wire::ListAgentsResponse;

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    async fn answer(self, desk: &query::Desk<'_>) -> Result<(wire::ListAgentsResponse, Detail), Refusal> {
        let after = page::after(&self.page_token, |text| AgentName::parse(text).ok())?;
        let found =
            listed((&self.filter, "chancery.ca.v1.Agent"), page::size(self.page_size)?, after, |after, size| {
                desk.state.agents(after, size).map(|(name, row)| ca::agent(&desk.state, name, row))
            })?;
        let detail = Detail::new().count("items", found.items.len() as u64);
        Ok((wire::ListAgentsResponse { agents: found.items, next_page_token: page::token(found.next) }, detail))
    }
}

impl Query for wire::WatchRequest {
    const ACTION: Action = Action::WatchAgent;
    /// An agent that is cut off with its node goes on with what it knows.
    const CONSISTENCY: query::Consistency = query::Consistency::Local;
    type Answer = <Api as AgentService>::WatchStream;

    fn target(&self, _state: &StateView, caller: &Caller) -> Result<Target, Refusal> {
        calling_agent(caller).map(Target::Agent)
    }

    async fn answer(self, desk: &query::Desk<'_>) -> Result<(Self::Answer, Detail), Refusal> {
        let agent = calling_agent(desk.caller)?;
        let (sender, receiver) = mpsc::channel(1);
        let mut watch = watch::Watch::new(agent, desk.caller.clone());
        let connected = desk.caller.spki.map(|key| desk.core.connected_agents.register(key));
        let stream = Follower::new(desk, sender)?.run(move |state| watch.look(state));
        desk.core.tasks.spawn(async move {
            stream.await;
            drop(connected);
        });
        Ok((Box::pin(ReceiverStream::new(receiver)), Detail::new()))
    }
}
