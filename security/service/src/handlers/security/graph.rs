//! `GetServiceGraph`: which identities called which services and used which keys, which only the leader knows.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use audit::Detail;
use detect::activity::{Edge, EdgeKind};
use kernel::common::resource_name;
use kernel::node::unsealed::{StateView, UnsealedNode};
use kernel::pipeline::authn::Caller;
use kernel::pipeline::query::{Query, QueryContext};
use kernel::pipeline::relay::RelayedQuery;
use kernel::pipeline::target::Target;
use kernel::wire::time::timestamp;
use proto::security::v1 as wire;
use state::State;
use types::{NamespaceName, NodeId, Principal, Reason, Refusal, ResourceKind};

use super::findings::list_target;
use super::status::leader_progress;
use crate::SecurityFeature;

/// Number of edges in a response, unless the request sets it.
const EDGES_DEFAULT: usize = 200;
/// Maximum number of edges in a response.
const EDGES_MAX: usize = 1_000;
/// The target of a caller's calls to keys that do not exist.
const UNKNOWN_KEYS: &str = "unknown keys";

impl RelayedQuery<SecurityFeature> for wire::GetServiceGraphRequest {
    const HAS_SIDE_EFFECTS: bool = false;

    fn candidate_nodes(&self, unsealed: &UnsealedNode) -> Vec<NodeId> {
        unsealed.raft.leader().into_iter().collect()
    }
}

impl Query<SecurityFeature> for wire::GetServiceGraphRequest {
    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        list_target(&self.parent)
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::ServiceGraph, Detail), Refusal> {
        let max_edges = match usize::try_from(self.max_edges) {
            Ok(0) => EDGES_DEFAULT,
            Ok(requested) => requested.min(EDGES_MAX),
            Err(_) => return Err(Refusal::invalid("`max_edges` must not be negative")),
        };
        let namespace = context.target.containing_namespace();
        if let Some(name) = namespace {
            context.state.namespace(name).ok_or_else(|| Refusal::not_found(ResourceKind::Namespace, name))?;
        }
        let starting = || Refusal::new(Reason::NodeNotReady, "the detector is starting: try again in a moment");
        let progress = leader_progress(context.unsealed).await?.ok_or_else(starting)?;
        let is_inside = |edge: &Edge, name: &NamespaceName| match edge.target_namespace() {
            "" => types::SpiffeId::parse(&edge.target).is_ok_and(|id| context.state.path_prefixes().owns(name, &id)),
            named => named == name.as_str(),
        };
        let activity = &progress.snapshot.activity;
        let edges = activity.edges.iter().filter(|edge| self.target.is_empty() || edge.target == self.target);
        let visible =
            edges.filter(|edge| edge.kind != EdgeKind::Api && namespace.is_none_or(|name| is_inside(edge, name)));
        let (known, unknown): (Vec<&Edge>, Vec<&Edge>) = visible.partition(|edge| has_target(&context.state, edge));
        let merged = merge_by_caller(&unknown);
        let mut visible: Vec<&Edge> = known.into_iter().chain(merged.values()).collect();
        visible.sort_by_key(|edge| (edge.denied == 0, Reverse(edge.allowed.saturating_add(edge.denied))));
        let graph = wire::ServiceGraph {
            incomplete: activity.unmapped_events > 0,
            total_edge_count: visible.len() as u64,
            edges: visible.into_iter().take(max_edges).map(|edge| to_wire(&context.state, namespace, edge)).collect(),
        };
        Ok((graph, Detail::new()))
    }
}

/// Returns false if the edge leads to a key that does not exist, such as a name that was mistyped or guessed.
fn has_target(state: &State, edge: &Edge) -> bool {
    edge.kind != EdgeKind::Key
        || resource_name::key(&edge.target).is_ok_and(|(namespace, name)| state.key(&namespace, &name).is_some())
}

/// Adds up the edges of each caller into one edge to [`UNKNOWN_KEYS`].
fn merge_by_caller<'a>(edges: &[&'a Edge]) -> BTreeMap<&'a str, Edge> {
    let mut merged = BTreeMap::new();
    for &edge in edges {
        let empty = || Edge { target: UNKNOWN_KEYS.to_owned(), allowed: 0, denied: 0, ..edge.clone() };
        let sum = merged.entry(edge.caller.as_str()).or_insert_with(empty);
        sum.allowed = sum.allowed.saturating_add(edge.allowed);
        sum.denied = sum.denied.saturating_add(edge.denied);
        sum.last_seen = sum.last_seen.max(edge.last_seen);
    }
    merged
}

/// Converts an edge. The graph of a namespace does not reveal responses to callers outside it.
fn to_wire(state: &State, namespace: Option<&NamespaceName>, edge: &Edge) -> wire::ServiceEdge {
    let may_see = |caller: &Principal| {
        namespace.is_none_or(|name| matches!(caller, Principal::Workload(id) if state.path_prefixes().owns(name, id)))
    };
    wire::ServiceEdge {
        caller: edge.caller.clone(),
        target: edge.target.clone(),
        kind: if edge.kind == EdgeKind::Key { "key" } else { "service" }.to_owned(),
        allowed_count: edge.allowed,
        denied_count: edge.denied,
        last_seen_time: timestamp(edge.last_seen),
        caller_contained: Principal::parse(&edge.caller).is_some_and(|who| may_see(&who) && state.is_contained(&who)),
    }
}
