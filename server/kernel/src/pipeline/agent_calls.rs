//! Checks for the calls that agents make, whether for identities or about traffic.

use ca::{Entry, Pattern, TemplateValues};
use state::State;
use types::{AgentName, NamespaceName, Principal, Reason, Refusal};

use super::authn::Caller;

/// Returns the caller's agent name, or `PermissionDenied` if the caller is not an agent.
pub fn calling_agent(caller: &Caller) -> Result<AgentName, Refusal> {
    match &caller.principal {
        Principal::Agent(name) => Ok(name.clone()),
        _ => Err(Refusal::new(Reason::PermissionDenied, "only agents may call this method")),
    }
}

/// Checks that the calling agent's machine matches the node selectors of the entry and its namespace. The server
/// enforces these selectors instead of trusting the agent to do so.
pub fn check_node_selectors(
    state: &State,
    caller: &Caller,
    ns: &NamespaceName,
    entry: &Entry,
    values: &TemplateValues,
) -> Result<(), Refusal> {
    let Principal::Agent(agent) = &caller.principal else { return Ok(()) };
    let node_selectors = state.node_selectors(agent);
    let namespace_selectors = state.namespace(ns).map(|row| row.settings.selectors.as_slice()).unwrap_or_default();
    let namespace_selectors = namespace_selectors.iter().filter_map(|text| Pattern::parse(text).ok());
    if entry
        .spec()
        .selectors
        .iter()
        .cloned()
        .chain(namespace_selectors)
        .all(|selector| selector.matches_node(values, &node_selectors))
    {
        return Ok(());
    }
    Err(Refusal::new(Reason::PermissionDenied, "the entry's node selectors do not match this agent's machine"))
}
