//! `AgentService`: enrolls, lists, bans and evicts agents. See `attestors` for enrollment without a join token, and
//! `agent_watch` for the updates pushed to each agent.

use std::sync::Arc;

use audit::Detail;
use kernel::common::{clock, resource_name};
use kernel::node::unsealed::StateView;
use kernel::pipeline::agent_calls::calling_agent;
use kernel::pipeline::authn::{Caller, Credentials};
use kernel::pipeline::join_tokens::{authenticate_join_token, parse_join_token};
use kernel::pipeline::mutation::{Mutation, MutationContext};
use kernel::pipeline::query::{Consistency, Query, QueryContext};
use kernel::pipeline::target::Target;
use kernel::pipeline::watch_stream::watch_stream;
use kernel::request_fields;
use kernel::wire::filter::list_page;
use kernel::wire::page;
use proto::ca::v1 as wire;
use proto::rpc::ServerStreaming;
use state::{AgentCommand, Command, Reply, State};
use types::{AgentName, Reason, Refusal, ResourceKind};

use crate::CaFeature;
use crate::connected_agents::ConnectedAgents;
use crate::limits;
use crate::wire::identity as ca;

pub(super) fn agent_response(state: &State, name: &AgentName) -> Result<wire::Agent, Refusal> {
    let row = state.agent(name).ok_or_else(|| Refusal::not_found(ResourceKind::Agent, name))?;
    Ok(ca::agent(state, name, row))
}

impl Mutation<CaFeature> for wire::RedeemTokenRequest {
    request_fields!();

    fn caller(&self, state: &StateView, proof: &Credentials) -> Result<Caller, Refusal> {
        authenticate_join_token(state, proof, &self.token)
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let token = parse_join_token(&self.token)?;
        let spki = context
            .caller
            .spki
            .ok_or_else(|| Refusal::new(Reason::CredentialRejected, "the caller presented no client certificate"))?;
        Ok(Command::Agent(AgentCommand::RedeemToken {
            token: token.id,
            secret_hash: crypto::hash::sha256(token.secret.expose()),
            spki,
            expires: clock::now(context.state).wall.after(limits::ENROLLMENT_TTL_MAX),
        }))
    }

    fn response(&self, context: &MutationContext<'_>, reply: &Reply) -> Result<wire::Agent, Refusal> {
        match reply {
            Reply::Agent(name) => agent_response(context.state, name),
            _ => Err(Refusal::new(Reason::Internal, "redeeming the join token did not enroll an agent")),
        }
    }
}

impl Mutation<CaFeature> for wire::RevokeAgentRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::agent(&self.name).map(Target::Agent)
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let name = resource_name::agent(&self.name)?;
        context.require_etag(&self.etag, Command::Agent(AgentCommand::Revoke { name, ban: true }))
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::Agent, Refusal> {
        agent_response(context.state, &resource_name::agent(&self.name)?)
    }
}

impl Mutation<CaFeature> for wire::DeleteAgentRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::agent(&self.name).map(Target::Agent)
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let name = resource_name::agent(&self.name)?;
        context.require_etag(&self.etag, Command::Agent(AgentCommand::Revoke { name, ban: false }))
    }
}

impl Mutation<CaFeature> for wire::AckBundleRequest {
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

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let agent = calling_agent(context.caller)?;
        // `apply` checks this too, but its refusal would cost a log entry.
        let latest = context.state.bundle_sequence();
        if self.sequence > latest {
            let message = format!("bundle {} does not exist yet: the latest is {latest}", self.sequence);
            return Err(Refusal::invalid(message));
        }
        Ok(Command::Agent(AgentCommand::AckBundle {
            agent,
            sequence: self.sequence,
            tainted_replaced: !self.replacement_pending,
        }))
    }
}

impl Query<CaFeature> for wire::ListAgentsRequest {
    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::ListAgentsResponse, Detail), Refusal> {
        let after = page::parse_token(&self.page_token, |text| AgentName::parse(text).ok())?;
        let size = page::size(self.page_size)?;
        let page = list_page(&self.filter, "chancery.ca.v1.Agent", size, after, |after, size| {
            context.state.agents(after, size).map(|(name, row)| ca::agent(&context.state, name, row))
        })?;
        let detail = Detail::new().count("items", page.items.len() as u64);
        Ok((wire::ListAgentsResponse { agents: page.items, next_page_token: page::token(page.next) }, detail))
    }
}

impl Query<CaFeature, ServerStreaming> for wire::WatchRequest {
    /// Local, so that an agent can keep watching a node that has lost its quorum.
    const CONSISTENCY: Consistency = Consistency::Local;

    fn target(&self, _state: &StateView, caller: &Caller) -> Result<Target, Refusal> {
        calling_agent(caller).map(Target::Agent)
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        let agent = calling_agent(context.caller)?;
        let mut watch = crate::handlers::identity::agent_watch::AgentWatch::new(agent, context.caller.clone());
        let registration =
            context.caller.spki.map(|key| context.unsealed.local::<Arc<ConnectedAgents>>().register(key));
        let stream = watch_stream(context, None, move |check| {
            // The agent counts as connected for as long as the stream has this closure.
            let _registration = &registration;
            watch.next_messages(&check.state, check.unsealed.now())
        });
        Ok((stream.await?, Detail::new()))
    }
}
