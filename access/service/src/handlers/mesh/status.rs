//! `GetPolicyStatus`: the policy revision that this node enforces, and those that agents have reported to it.

use std::collections::BTreeSet;

use audit::Detail;
use kernel::pipeline::query::{Consistency, Query, QueryContext};
use kernel::wire::page;
use proto::access::v1 as wire;
use types::{AgentName, NamespaceName, Refusal};

use crate::AccessFeature;
use crate::mesh_agents::MeshAgents;

impl Query<AccessFeature> for wire::GetPolicyStatusRequest {
    /// Each node responds from its own state, which shows whether it is behind.
    const CONSISTENCY: Consistency = Consistency::Local;

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::GetPolicyStatusResponse, Detail), Refusal> {
        let state = &context.state;
        let after = page::parse_token(&self.page_token, |text| AgentName::parse(text).ok())?;
        let agents = state.mesh_agents(after.as_ref(), page::size(self.page_size)?);
        let agents = agents.map(|(agent, namespaces)| agent_status(context, &agent, &namespaces));
        let revision = state.policy_sets().map(|(scope, _)| state.policy_revision(scope.namespace())).max();
        let response = wire::GetPolicyStatusResponse {
            revision: revision.unwrap_or_default(),
            agents: agents.items,
            next_page_token: page::token(agents.next),
        };
        Ok((response, Detail::new()))
    }
}

fn agent_status(
    context: &QueryContext<'_>,
    agent: &AgentName,
    namespaces: &BTreeSet<NamespaceName>,
) -> wire::AgentPolicyStatus {
    let expected = namespaces.iter().map(Some).chain([None]).map(|name| context.state.policy_revision(name)).max();
    context.unsealed.local::<MeshAgents>().with(&context.state, agent, |row| wire::AgentPolicyStatus {
        name: format!("agents/{agent}"),
        connected: row.streams > 0,
        revision: row.revisions.values().copied().max(),
        expected_revision: expected.unwrap_or_default(),
        up_to_date: row.is_up_to_date(&context.state, namespaces),
    })
}
