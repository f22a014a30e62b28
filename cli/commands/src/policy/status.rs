//! `chancery policy status`: the policy revision that each node and each agent with mesh entries enforces.
//!
//! A node knows only about the agents that talk to it, so the command asks every node and combines the answers.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use chancery_client::proto::access::v1::{AgentPolicyStatus, GetPolicyStatusRequest};
use chancery_client::{Client, Error};
use clap::Args;
use cli_common::context::all_nodes::Nodes;
use cli_common::failure::node_error_message;
use cli_common::input::pagination::PAGE_SIZE;
use cli_common::input::values::parse_duration;
use cli_common::output::{Show, Table};
use cli_common::{Context, Exit, Failure};
use futures::future::join_all;
use serde::Serialize;
use types::{Millis, Reason};

/// Delay between two checks of `--wait`.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Arguments of `policy status`.
#[derive(Args, Debug)]
pub(crate) struct StatusArgs {
    /// Wait up to this long until every node and agent is up to date, and exit with 8 if one is not
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    wait: Option<Millis>,
}

#[derive(Serialize)]
struct StatusView {
    /// The highest revision that any node has.
    revision: u64,
    up_to_date: bool,
    nodes: Vec<NodeView>,
    agents: Vec<AgentView>,
}

#[derive(Serialize)]
struct NodeView {
    name: String,
    revision: Option<u64>,
    up_to_date: bool,
    /// Why the node did not answer.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

#[derive(Serialize, Default)]
struct AgentView {
    name: String,
    /// The node from which the agent receives policies, or `None` if it is not connected.
    node: Option<String>,
    revision: Option<u64>,
    /// The highest revision among the policies that the agent needs.
    expected_revision: u64,
    up_to_date: bool,
}

/// A node's revision and its agents, or the reason why it did not answer.
type Answer = Result<(u64, Vec<AgentPolicyStatus>), String>;

/// Runs `policy status`.
pub(super) async fn run(args: StatusArgs, context: &Context) -> Result<(), Failure> {
    let client = context.client().await?;
    let started = Instant::now();
    loop {
        let view = StatusView::combine(ask_all_nodes(&client, context).await?);
        let Some(wait) = args.wait.filter(|_| !view.up_to_date) else { return context.print(&view) };
        if started.elapsed() >= wait.to_std() {
            context.print(&view)?;
            let message = format!("not every node and agent enforces the current policies after {wait}");
            let hint = "check that each agent runs with `enabled = true` under `[mesh]`, and see its log";
            return Err(Failure::new(Exit::Unavailable, message).hint(hint));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn ask_all_nodes(client: &Client, context: &Context) -> Result<Vec<(String, Answer)>, Failure> {
    let Nodes { reached, missing } = Nodes::connect(client, context).await;
    let results = join_all(reached.iter().map(|node| ask(&node.client))).await;
    let mut answers: BTreeMap<_, Answer> = missing.into_iter().map(|node| (node.id, Err(node.reason))).collect();
    for (node, result) in reached.iter().zip(results) {
        match result {
            Err(error) if matches!(error.reason(), Some(Reason::PermissionDenied | Reason::CredentialRejected)) => {
                return Err(error.into());
            }
            result => drop(answers.insert(node.id, result.map_err(|error| node_error_message(&error)))),
        }
    }
    Ok(answers.into_iter().map(|(id, answer)| (id.to_string(), answer)).collect())
}

async fn ask(client: &Client) -> Result<(u64, Vec<AgentPolicyStatus>), Error> {
    let mesh = client.mesh();
    let mut agents = Vec::new();
    let mut page_token = String::new();
    let mut revision = None;
    loop {
        let page = mesh.policy_status(GetPolicyStatusRequest { page_size: PAGE_SIZE, page_token }).await?;
        // All pages are at least as new as the first.
        let first_revision = *revision.get_or_insert(page.revision);
        agents.extend(page.agents);
        if page.next_page_token.is_empty() {
            return Ok((first_revision, agents));
        }
        page_token = page.next_page_token;
    }
}

impl StatusView {
    fn combine(answers: Vec<(String, Answer)>) -> Self {
        let revisions = answers.iter().filter_map(|(_, answer)| answer.as_ref().ok()).map(|(revision, _)| *revision);
        let current = revisions.max().unwrap_or_default();
        let mut nodes = Vec::new();
        let mut agents = BTreeMap::<String, AgentView>::new();
        for (name, answer) in answers {
            let (revision, statuses, error) = match answer {
                Ok((revision, statuses)) => (Some(revision), statuses, None),
                Err(error) => (None, Vec::new(), Some(error)),
            };
            let up_to_date = revision == Some(current);
            for status in statuses {
                let agent = agents.entry(status.name.clone()).or_default();
                agent.name = status.name;
                agent.node = agent.node.take().or_else(|| status.connected.then(|| name.clone()));
                agent.revision = agent.revision.max(status.revision);
                agent.expected_revision = agent.expected_revision.max(status.expected_revision);
                // A node that is behind compares with old revisions.
                agent.up_to_date |= up_to_date && status.up_to_date;
            }
            nodes.push(NodeView { name, revision, up_to_date, error });
        }
        let mut agents: Vec<AgentView> = agents.into_values().collect();
        for agent in &mut agents {
            agent.up_to_date &= agent.node.is_some();
        }
        let up_to_date = nodes.iter().all(|node| node.up_to_date) && agents.iter().all(|agent| agent.up_to_date);
        Self { revision: current, up_to_date, nodes, agents }
    }
}

impl Show for StatusView {
    fn text(&self) -> String {
        let number = |revision: Option<u64>| revision.map_or_else(|| "-".to_owned(), |revision| revision.to_string());
        let status = |up_to_date: bool| if up_to_date { "up to date".to_owned() } else { "behind".to_owned() };
        let mut table = Table::new(["NAME", "REVISION", "EXPECTED", "CONNECTED TO", "STATUS"]);
        for node in &self.nodes {
            let status =
                node.error.as_ref().map_or_else(|| status(node.up_to_date), |why| format!("unreachable: {why}"));
            table.row([node.name.clone(), number(node.revision), self.revision.to_string(), "-".to_owned(), status]);
        }
        for agent in &self.agents {
            let (node, status) = match &agent.node {
                Some(node) => (node.clone(), status(agent.up_to_date)),
                None => ("-".to_owned(), "not connected".to_owned()),
            };
            table.row([agent.name.clone(), number(agent.revision), agent.expected_revision.to_string(), node, status]);
        }
        format!("current revision: {}\n{}", self.revision, table.text())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(revision: u64, connected: bool, reported: Option<u64>) -> Answer {
        let name = "agents/edge".to_owned();
        let up_to_date = reported == Some(revision);
        let agent = AgentPolicyStatus { name, connected, revision: reported, expected_revision: revision, up_to_date };
        Ok((revision, vec![agent]))
    }

    #[test]
    fn agent_is_current_only_if_connected_and_confirmed_by_a_current_node() {
        for (first, second, is_agent_current, is_all_current) in [
            (answer(7, true, Some(7)), answer(7, false, None), true, true),
            (answer(7, true, Some(5)), answer(7, false, Some(7)), true, true),
            (answer(7, false, Some(7)), answer(7, false, None), false, false),
            (answer(5, true, Some(5)), answer(7, false, None), false, false),
            (answer(7, true, Some(7)), Err("timed out".to_owned()), true, false),
        ] {
            let view = StatusView::combine(vec![("node-1".to_owned(), first), ("node-2".to_owned(), second)]);
            let is_current = (view.agents.iter().all(|agent| agent.up_to_date), view.up_to_date);
            assert_eq!(is_current, (is_agent_current, is_all_current), "{}", view.text());
        }
    }
}
