//! `chancery agents`: lists, bans and evicts agents. Join tokens for new agents come from `cluster token`.

use chancery_client::proto::ca::v1::{DeleteAgentRequest, ListAgentsRequest, RevokeAgentRequest};
use clap::Subcommand;
use types::Reason;

use crate::commands::attestor;
use crate::commands::attestor::AttestorCommand;
use crate::context::Context;
use crate::failure::Failure;
use crate::input::pagination::{FilterArgs, PAGE_SIZE, fetch_all_pages};
use crate::output::views::{EnrolledView, List};
use crate::output::{Format, print_line};

/// Subcommands of `agents`.
#[derive(Subcommand, Debug)]
pub(crate) enum AgentsCommand {
    /// List the agents
    List(FilterArgs),
    /// Ban an agent permanently; it receives no more SVIDs, and neither its key nor its name can enroll again
    Revoke {
        /// Short name, or agents/NAME
        agent: String,
    },
    /// Evict an agent; it receives no SVIDs until it joins again
    ///
    /// Use this if the agent's machine is gone or must be attested again. An agent that uses an attestor rejoins
    /// automatically. Any other agent must be restarted with a new join token (`cluster token --for agent`).
    Evict {
        /// Short name, or agents/NAME
        agent: String,
    },
    /// Manage attestors, which let agents join without a join token
    #[command(subcommand)]
    Attestor(AttestorCommand),
}

/// Runs an `agents` subcommand.
pub(crate) async fn run(command: AgentsCommand, context: &Context) -> Result<(), Failure> {
    let agents = context.client().await?.agents();
    match command {
        AgentsCommand::Attestor(command) => attestor::run(command, context).await,
        AgentsCommand::List(args) => {
            let fetch = async |page_token| {
                let request = ListAgentsRequest { page_size: PAGE_SIZE, page_token, filter: args.filter.clone() };
                agents.list(request).await.map(|page| (page.agents, page.next_page_token))
            };
            context.print(&List(fetch_all_pages(fetch).await?.into_iter().map(EnrolledView::from).collect()))
        }
        AgentsCommand::Evict { agent } => {
            let name = Context::agent_name(&agent)?;
            let request = DeleteAgentRequest { name: name.clone(), ..DeleteAgentRequest::default() };
            let deleted = agents.delete(request).await.map_err(Failure::from);
            deleted.map_err(|failure| failure.hint_for(Reason::NotFound, "chancery agents list"))?;
            print_line(&format!("evicted {name}"))
        }
        AgentsCommand::Revoke { agent } => {
            let request = RevokeAgentRequest { name: Context::agent_name(&agent)?, ..RevokeAgentRequest::default() };
            let revoked = agents.revoke(request).await;
            let revoked =
                revoked.map_err(|error| Failure::from(error).hint_for(Reason::NotFound, "chancery agents list"))?;
            match context.format() {
                Format::Table => print_line(&format!("revoked {}", revoked.name)),
                _ => context.print(&EnrolledView::from(revoked)),
            }
        }
    }
}
