//! `chancery agent list`, `ban` and `evict`. Join tokens for new agents come from `cluster token create`.

use chancery_client::proto::ca::v1::{DeleteAgentRequest, ListAgentsRequest, RevokeAgentRequest};
use clap::Subcommand;
use cli_common::input::pagination::{FilterArgs, fetch_all};
use cli_common::{Context, Failure};
use types::Reason;

use super::views::{AgentView, agent_table};

/// Subcommands of `agent` that manage the enrolled agents through the API.
#[derive(Subcommand, Debug)]
pub(crate) enum ManageCommand {
    /// List the agents, with the posture that each reports about its own host
    List(FilterArgs),
    /// Ban an agent permanently; it receives no more SVIDs, and neither its key nor its name can enroll again
    Ban {
        /// Short name, or agents/NAME
        agent: String,
    },
    /// Evict an agent; it receives no SVIDs until it joins again
    ///
    /// Use this if the agent's machine is gone or must be attested again. An agent that uses an attestor rejoins
    /// automatically. Any other agent must be restarted with a new join token (`cluster token create --for agent`).
    Evict {
        /// Short name, or agents/NAME
        agent: String,
    },
}

/// Runs `agent list`, `agent ban` or `agent evict`.
pub(crate) async fn run(command: ManageCommand, context: &Context) -> Result<(), Failure> {
    let agents = context.client().await?.agents();
    match command {
        ManageCommand::List(args) => {
            let request = ListAgentsRequest { filter: args.filter, ..Default::default() };
            context
                .print_list(fetch_all(request, &agents).await?.into_iter().map(AgentView::from).collect(), agent_table)
        }
        ManageCommand::Evict { agent } => {
            let name = Context::agent_name(&agent)?;
            let request = DeleteAgentRequest {
                name: name.clone(),
                validate_only: context.dry_run(),
                ..DeleteAgentRequest::default()
            };
            let deleted = agents.delete(request).await.map_err(Failure::from);
            deleted.map_err(|failure| failure.hint_for(Reason::NotFound, "chancery agent list"))?;
            context.print_removed(&name, &format!("evicted {name}"))
        }
        ManageCommand::Ban { agent } => {
            let request = RevokeAgentRequest {
                name: Context::agent_name(&agent)?,
                validate_only: context.dry_run(),
                ..RevokeAgentRequest::default()
            };
            let revoked = agents.revoke(request).await;
            let revoked =
                revoked.map_err(|error| Failure::from(error).hint_for(Reason::NotFound, "chancery agent list"))?;
            let view = AgentView::from(revoked);
            context.print_as(&view, &format!("banned {}", view.name))
        }
    }
}
