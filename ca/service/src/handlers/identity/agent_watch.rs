//! Builds an agent's `AgentWatch` stream: the entries it serves, the trust bundles and the revocations. The cost of an
//! update depends on the size of the change, not on the number of entries or agents.

use kernel::common::clock;
use kernel::pipeline::authn::{Caller, agent_expired};
use kernel::pipeline::watch_stream::StreamEnd;
use kernel::wire::time::timestamp;
use proto::ca::v1 as wire;
use state::{CredentialError, DeliveryDiff, DeliverySnapshot, State};
use types::{AgentName, EntryName, Millis, NamespaceName, Reason, Refusal, Time};

use crate::handlers::identity::update_builder::UpdateBuilder;
use crate::wire::identity as ca;

/// An agent is sent the time again once it has changed by this much, in either direction.
const TIME_INTERVAL: Millis = Millis::from_secs(60);

/// The state of one agent's `AgentWatch` stream.
pub(super) struct AgentWatch {
    agent: AgentName,
    caller: Caller,
    last_sent: Option<SentState>,
    time_sent: Time,
}

/// The state most recently sent to an agent.
struct SentState {
    bundle_sequence: u64,
    deliveries: DeliverySnapshot,
}

impl AgentWatch {
    pub(super) fn new(agent: AgentName, caller: Caller) -> Self {
        Self { agent, caller, last_sent: None, time_sent: Time::EPOCH }
    }

    /// Returns the messages to send for `state`: a full snapshot on the first call, then only the changes, which may be
    /// none.
    ///
    /// # Errors
    /// Fails if the agent's credential is no longer valid. A banned or evicted agent first receives an empty entry
    /// list, so that it stops serving SVIDs. An agent that has expired or was replaced by another key keeps its cached
    /// entries.
    pub(super) fn next_messages(
        &mut self,
        state: &State,
        now: Time,
    ) -> Result<Vec<wire::WatchResponse>, StreamEnd<wire::WatchResponse>> {
        // Look up by key, because another agent may have enrolled under the same name.
        let principal = self.caller.spki.map(|spki| state.principal_by_spki(&spki, clock::now(state)));
        if !matches!(&principal, Some(Ok(principal)) if *principal == self.caller.principal) {
            let refusal = match principal {
                Some(Err(CredentialError::Expired)) => agent_expired(state),
                _ => Refusal::new(Reason::CredentialRejected, "the credential was revoked or has expired"),
            };
            tracing::info!(agent = %self.agent, %refusal, "closed an agent's watch stream");
            let is_revoked = state.agent(&self.agent).is_some_and(|agent| agent.revoked.is_some());
            if !is_revoked || self.last_sent.is_none() {
                return Err(refusal.into());
            }
            let empty_snapshot = wire::WatchResponse { revision: state.index(), ..wire::WatchResponse::default() };
            return Err(StreamEnd { final_messages: vec![empty_snapshot], refusal });
        }
        let mut messages = messages(state, &self.agent, self.last_sent.as_ref())?;
        if messages.is_empty() && now.0.abs_diff(self.time_sent.0) >= TIME_INTERVAL.0 {
            messages.push(wire::WatchResponse { revision: state.index(), incremental: true, ..Default::default() });
        }
        if let Some(first) = messages.first_mut() {
            first.current_time = timestamp(now);
            self.time_sent = now;
        }
        self.last_sent = Some(SentState {
            bundle_sequence: state.bundle_sequence(),
            deliveries: state.delivery_snapshot(&self.agent),
        });
        Ok(messages)
    }
}

fn messages(state: &State, agent: &AgentName, sent: Option<&SentState>) -> Result<Vec<wire::WatchResponse>, Refusal> {
    let difference = sent.map_or(DeliveryDiff::Full, |sent| state.delivery_diff(&sent.deliveries));
    let bundle_changed = sent.is_none_or(|sent| sent.bundle_sequence != state.bundle_sequence());
    let bundle = if bundle_changed { Some(crate::handlers::identity::authorities::bundle(state)?) } else { None };
    let is_incremental = matches!(difference, DeliveryDiff::Entries(_));
    let replace_trust = !is_incremental || sent.is_none_or(|sent| state.trust_changed_since(&sent.deliveries));
    let mut parts = UpdateBuilder::default();
    match difference {
        DeliveryDiff::Entries(entries) if entries.is_empty() && bundle.is_none() && !replace_trust => {
            return Ok(Vec::new());
        }
        DeliveryDiff::Entries(entries) => {
            for (namespace, name, entry) in entries {
                match entry {
                    Some(entry) => parts.push_entry(entry_for_agent(state, namespace, name, entry)),
                    None => parts.push_removed(format!("namespaces/{namespace}/entries/{name}")),
                }
            }
        }
        DeliveryDiff::Full => {
            for (namespace, name, entry) in state.entries_delivered_by(agent) {
                parts.push_entry(entry_for_agent(state, namespace, name, entry));
            }
        }
    }
    if replace_trust {
        add_trust_data(state, agent, &mut parts);
    }
    let mut messages = parts.finish();
    for message in &mut messages {
        message.revision = state.index();
        message.incremental = is_incremental;
        message.trust_replaced = replace_trust;
    }
    if let Some(last) = messages.last_mut() {
        last.bundle = bundle;
        last.shared = state.is_shared_agent(agent);
        if replace_trust {
            let own = state.path_prefixes().iter().filter(|(_, namespace)| state.may_deliver(agent, namespace));
            last.path_prefixes = own.map(|(prefix, namespace)| (prefix.clone(), namespace.to_string())).collect();
        }
        if !is_incremental {
            last.node_selectors = state.node_selectors(agent).iter().map(ToString::to_string).collect();
        }
    }
    Ok(messages)
}

fn add_trust_data(state: &State, agent: &AgentName, parts: &mut UpdateBuilder) {
    for (namespace, subject, row) in state.revocations_for_agent(agent) {
        // The principal and the reason are for operators; agents do not need them.
        let revocation = ca::revocation(state, namespace, subject, row);
        parts.push_revocation(wire::Revocation { principal: String::new(), reason: String::new(), ..revocation });
    }
    for (namespace, target) in state.response_revocations_for_agent(agent) {
        let parent = format!("namespaces/{namespace}");
        let (spiffe_id, serial) = ca::revocation_target(&target);
        let quarantined = serial.is_empty();
        parts.push_revocation(wire::Revocation { parent, spiffe_id, serial, quarantined, ..Default::default() });
    }
    for (trust_domain, row) in state.federations().filter(|(_, row)| !row.document.is_empty()) {
        let trust_domain = trust_domain.to_string();
        let document = row.document.clone();
        parts.push_foreign_bundle(wire::FederatedBundle { trust_domain, document });
    }
}

/// Converts an entry for an agent: adds the namespace's selectors and drops the labels.
fn entry_for_agent(state: &State, namespace: &NamespaceName, name: &EntryName, entry: &::ca::Entry) -> wire::Entry {
    // Agents use this time only to order a workload's identities, which wrong clocks must not change.
    let create_time = timestamp(Time(entry.created().running.0));
    let mut entry = wire::Entry { create_time, ..ca::entry(state, namespace, name, entry) };
    let namespace_selectors = state.namespace(namespace).map(|row| row.settings.selectors.as_slice());
    entry.selectors.extend_from_slice(namespace_selectors.unwrap_or_default());
    // Labels are only for operators.
    entry.labels.clear();
    entry
}
