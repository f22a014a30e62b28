//! `ReportTraffic`: writes an agent's decisions to the audit log, and notes the revisions that it enforces.

use std::collections::BTreeMap;
use std::net::IpAddr;

use audit::{Detail, DetailValue, Event, Outcome, Text};
use futures::future::try_join_all;
use kernel::node::unsealed::StateView;
use kernel::pipeline::admission::admit_traffic;
use kernel::pipeline::agent_calls::{calling_agent, check_node_selectors};
use kernel::pipeline::authn::Caller;
use kernel::pipeline::query::{Consistency, Query, QueryContext, trim};
use kernel::pipeline::target::Target;
use proto::access::v1 as wire;
use types::{Action, AgentName, MeshMode, Millis, NamespaceName, Reason, Refusal, Scope, SpiffeId, UserId};

use super::mesh_entries;
use crate::AccessFeature;
use crate::limits::{TRAFFIC_METHOD_BYTES_MAX, TRAFFIC_RECORDS_MAX, TRAFFIC_TEXT_BYTES_MAX};
use crate::mesh_agents::{MeshAgents, MeshEntry};
use crate::metrics::AccessMetrics;

/// A valid record about one of the agent's services.
struct Accepted {
    /// The position in the request.
    position: u32,
    event: Event,
    /// The metric's label and increment.
    outcome: &'static str,
    count: u64,
}

impl Query<AccessFeature> for wire::ReportTrafficRequest {
    const CONSISTENCY: Consistency = Consistency::Local;
    /// A node without a lease may not know the newest entries, and would discard their records.
    const REQUIRES_LEASE: bool = true;

    fn trim(&mut self) {
        trim(&mut self.records, TRAFFIC_RECORDS_MAX);
    }

    fn target(&self, _state: &StateView, caller: &Caller) -> Result<Target, Refusal> {
        calling_agent(caller).map(Target::Agent)
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::ReportTrafficResponse, Detail), Refusal> {
        if self.records.len() > TRAFFIC_RECORDS_MAX {
            let message = format!("a report can have at most {TRAFFIC_RECORDS_MAX} records: send several");
            return Err(Refusal::new(Reason::LimitExceeded, message));
        }
        let agent = calling_agent(context.caller)?;
        let mut detail = Detail::new();
        if let Some(revision) = self.revisions.values().max() {
            store_revisions(context, &agent, &self.revisions);
            detail = detail.count("revision", *revision);
        }
        if self.acknowledged_sequence > 0 {
            let sequence = self.acknowledged_sequence;
            context.unsealed.local::<MeshAgents>().with(&context.state, &agent, |row| row.acknowledged = sequence);
            detail = detail.count("acknowledged", sequence);
        }
        // After a policy change, every agent sends a report that has only its revisions.
        let mut entries = Vec::new();
        if !self.records.is_empty() {
            let current = mesh_entries(&context.state, &agent);
            entries.extend(current.map(|(namespace, entry)| (namespace.clone(), entry.clone())));
            entries.extend(context.unsealed.local::<MeshAgents>().with(&context.state, &agent, |row| row.removed()));
        }
        let mut response = wire::ReportTrafficResponse::default();
        let mut by_namespace = BTreeMap::<NamespaceName, Vec<Accepted>>::new();
        for (position, record) in (0..).zip(&self.records) {
            match accept(context, &entries, position, record) {
                Some((namespace, accepted)) => by_namespace.entry(namespace).or_default().push(accepted),
                None => response.rejected_count += 1,
            }
        }
        let mut writes = Vec::new();
        for (namespace, records) in by_namespace {
            let events = records.iter().map(|record| &record.event);
            if admit_traffic(context.node, &context.state, context.caller, &namespace, events).is_err() {
                response.deferred.extend(records.iter().map(|record| record.position));
                continue;
            }
            for Accepted { event, outcome, count, .. } in records {
                context.node.local::<AccessMetrics>().record_mesh_decisions(outcome, count);
                writes.push(context.unsealed.record_audit(event));
            }
        }
        let written = try_join_all(writes).await?.len() as u64;
        context.node.local::<AccessMetrics>().record_mesh_decisions("dropped", self.dropped_count);
        for (name, count) in [
            ("records", written),
            ("deferred", response.deferred.len() as u64),
            ("rejected", u64::from(response.rejected_count)),
            ("dropped", self.dropped_count),
        ] {
            if count > 0 {
                detail = detail.count(name, count);
            }
        }
        Ok((response, detail))
    }
}

/// Keeps the revisions of the cluster and of the existing namespaces that the agent may serve.
fn store_revisions(context: &QueryContext<'_>, agent: &AgentName, reported: &BTreeMap<String, u64>) {
    let state = &context.state;
    let is_relevant = |scope: &Scope| match scope {
        Scope::Cluster => true,
        Scope::Namespace(name) => state.namespace(name).is_some() && state.may_deliver(agent, name),
        Scope::Key(..) | Scope::Labels(..) => false,
    };
    let parsed = reported.iter().filter_map(|(scope, revision)| Some((Scope::parse(scope)?, *revision)));
    let revisions: BTreeMap<Scope, u64> = parsed.filter(|(scope, _)| is_relevant(scope)).collect();
    context.unsealed.local::<MeshAgents>().with(state, agent, |row| row.revisions = revisions);
}

/// Builds the audit record. Returns `None` if `record` is malformed, or if this agent could not obtain an SVID for its
/// destination from one of `entries`.
fn accept(
    context: &QueryContext<'_>,
    entries: &[MeshEntry],
    position: u32,
    record: &wire::TrafficRecord,
) -> Option<(NamespaceName, Accepted)> {
    let destination = SpiffeId::parse(&record.destination).ok()?;
    let (namespace, entry) = entries.iter().find(|(namespace, entry)| {
        let template = &entry.spec().spiffe_id;
        template.matches_id(&record.destination)
            && template.values_in(&record.destination).is_some_and(|values| {
                check_node_selectors(&context.state, context.caller, namespace, entry, &values).is_ok()
            })
    })?;
    // No path contains `~`, so the names of services under a path prefix differ from those under `/ns/`.
    let service = match destination.path().strip_prefix(&format!("/ns/{namespace}/")) {
        Some(service) => service.to_owned(),
        None if context.state.path_prefixes().owns(namespace, &destination) => format!("~{}", destination.path()),
        None => return None,
    };
    let mut event = context.caller.event(if record.http { Action::HttpRequest } else { Action::TcpConnect });
    event.resource = Text::sanitize(&format!("namespaces/{namespace}/services/{service}"));
    let mut detail = describe(record)?;
    if let Some(period) = &record.period {
        // The agent sends ages, so its clock need not agree with this node's.
        let before = |age_ms: u64| event.at.before(Millis(age_ms)).0;
        detail = detail
            .count("start_ms", before(period.start_age_ms.max(period.end_age_ms)))
            .count("end_ms", before(period.end_age_ms))
            .count("peak", period.peak)
            .count("plateau", period.plateau);
    }
    let (outcome, detail) = match record.outcome() {
        wire::TrafficOutcome::Unspecified => return None,
        wire::TrafficOutcome::Allow if entry.spec().mesh == Some(MeshMode::Monitor) => {
            ("allow", detail.text("mode", "monitor"))
        }
        wire::TrafficOutcome::Allow => ("allow", detail),
        wire::TrafficOutcome::WouldDeny => ("would_deny", detail.text("mode", "monitor").count("would_deny", 1)),
        wire::TrafficOutcome::Deny => {
            event.outcome = Outcome::Deny(Reason::PermissionDenied);
            ("deny", detail)
        }
    };
    event.detail = detail;
    Some((namespace.clone(), Accepted { position, event, outcome, count: record.count }))
}

/// Returns the details that do not depend on the outcome, or `None` if a field is malformed.
fn describe(record: &wire::TrafficRecord) -> Option<Detail> {
    let is_valid = record.count > 0
        && (record.peer.is_empty() || SpiffeId::parse(&record.peer).is_ok())
        && (record.peer_address.is_empty() || record.peer_address.parse::<IpAddr>().is_ok())
        && (record.user.is_empty() || UserId::parse(&record.user).is_some())
        && u16::try_from(record.port).is_ok();
    if !is_valid {
        return None;
    }
    let shorten = |text: &str, max: usize| text.chars().take(max).collect::<String>();
    let reason = shorten(&record.reason, TRAFFIC_TEXT_BYTES_MAX);
    let is_statement = ["roles/", "policies/", "namespaces/"].into_iter().any(|prefix| reason.starts_with(prefix));
    let mut detail = Detail::new().count("count", record.count);
    for (name, text) in [
        ("destination", record.destination.as_str()),
        ("peer", record.peer.as_str()),
        ("peer_address", record.peer_address.as_str()),
        ("user", record.user.as_str()),
        ("method", shorten(&record.method, TRAFFIC_METHOD_BYTES_MAX).as_str()),
        ("path", shorten(&record.path, TRAFFIC_TEXT_BYTES_MAX).as_str()),
        ("policy", if is_statement { reason.as_str() } else { "" }),
        ("reason", reason.as_str()),
    ] {
        if !text.is_empty() {
            detail = detail.text(name, text);
        }
    }
    if !record.certificate_sha256.is_empty() {
        detail = detail.with("certificate", DetailValue::Digest(record.certificate_sha256.as_slice().try_into().ok()?));
    }
    Some(if record.port == 0 { detail } else { detail.count("port", u64::from(record.port)) })
}
