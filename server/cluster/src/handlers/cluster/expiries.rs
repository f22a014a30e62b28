//! `ClusterService.GetExpiries`, and the expiry warnings in the cluster's status.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use audit::{Detail, Tenant};
use kernel::common::errors::log_internal;
use kernel::common::fair_semaphore::FairSemaphore;
use kernel::common::{clock, resource_name};
use kernel::node::unsealed::{StateView, UnsealedNode};
use kernel::pipeline::authn::Caller;
use kernel::pipeline::authz::authorize;
use kernel::pipeline::query::{Consistency, Query, QueryContext};
use kernel::pipeline::target::Target;
use kernel::wire::time;
use proto::cluster::v1 as wire;
use state::{Expiry, ExpiryKind};
use types::limits::CREDENTIAL_EXPIRY_WARNING;
use types::{NamespaceName, Reason, Refusal, ResourceKind, Time};

use crate::ClusterFeature;
use crate::health::{self, NodeProbe};

/// Maximum number of items of one kind in a response, so that many certificates cannot hide an admin's credential.
const ITEMS_PER_KIND_MAX: usize = 500;

/// Whether the caller may list a kind of item in a namespace, or in the cluster.
type Decisions = BTreeMap<(Option<NamespaceName>, ExpiryKind), Result<(), Refusal>>;

/// Limits concurrent calls, each of which can occupy a thread with a scan of the certificate inventory.
struct Scans(FairSemaphore<Tenant>);

impl Default for Scans {
    fn default() -> Self {
        Self(FairSemaphore::new("lists of expiries", Some(2), 1))
    }
}

impl Query<ClusterFeature> for wire::GetExpiriesRequest {
    const CONSISTENCY: Consistency = Consistency::Local;

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        match self.parent.as_str() {
            "" => Ok(Target::Cluster),
            parent => resource_name::namespace(parent).map(Target::Namespace),
        }
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::GetExpiriesResponse, Detail), Refusal> {
        let state = context.state.clone();
        let now = clock::now(&state);
        let default_end = now.wall.after(CREDENTIAL_EXPIRY_WARNING);
        let end = self.end_time.map_or(Ok(default_end), |end| time::time("end_time", &end))?;
        let scope = context.target.containing_namespace().cloned();
        let mut items = Vec::<Expiry>::new();
        let mut incomplete = BTreeSet::new();
        if let Some(name) = &scope {
            state.namespace(name).ok_or_else(|| Refusal::not_found(ResourceKind::Namespace, name))?;
        } else {
            let probes = health::probe_nodes(context.node, context.unsealed, &context.state).await;
            if probes.iter().any(|probe| probe.hello.is_none()) {
                incomplete.insert(ExpiryKind::SuppliedCertificate);
            }
            items.extend(credential_expiries(context, &probes).await?.into_iter().filter(|item| item.at < end));
        }
        let turn = context.unsealed.local::<Scans>().0.acquire(context.tenant()).await?;
        let unsealed = context.node.unsealed()?;
        let caller = context.caller.clone();
        // Hidden items must not count toward the limit, which would reveal them. So authorize during the scan.
        let scan = move || {
            let _turn = turn;
            let decisions = RefCell::new(Decisions::new());
            let may_list = |namespace: Option<&NamespaceName>, kind: ExpiryKind| {
                let decide = || authorize_list(&unsealed, &state, &caller, namespace, kind);
                decisions.borrow_mut().entry((namespace.cloned(), kind)).or_insert_with(decide).is_ok()
            };
            items.retain(|item| may_list(item.namespace.as_ref(), item.kind));
            items.extend(state.resource_expiries(scope.as_ref(), now, end, ITEMS_PER_KIND_MAX + 1, &may_list));
            (items, decisions.into_inner())
        };
        let (items, decisions) = tokio::task::spawn_blocking(scan).await.map_err(log_internal)?;
        incomplete.extend(undecided_kinds(decisions, context.target.containing_namespace().is_none())?);
        let shown = first_of_each_kind(items, &mut incomplete);
        let response = wire::GetExpiriesResponse {
            expiries: shown.iter().map(|item| to_wire(item, now.wall)).collect(),
            incomplete_kinds: incomplete.iter().map(ToString::to_string).collect(),
        };
        Ok((response, Detail::new().count("items", shown.len() as u64)))
    }
}

/// Returns the warnings about what a person must renew.
pub(super) async fn warnings(context: &QueryContext<'_>, probes: &[NodeProbe<'_>]) -> Result<Vec<String>, Refusal> {
    let items = credential_expiries(context, probes).await?;
    let may = |action| authorize(context.unsealed, &context.state, context.caller, action, &Target::Cluster).is_ok();
    Ok(Expiry::warnings(items, clock::now(&context.state).wall, may))
}

/// Checks that the caller may list a kind of item. It may compile policies, so call it on a blocking thread.
fn authorize_list(
    unsealed: &UnsealedNode,
    state: &StateView,
    caller: &Caller,
    namespace: Option<&NamespaceName>,
    kind: ExpiryKind,
) -> Result<(), Refusal> {
    // Compile first, or that would count toward the tenant's limit on policy time.
    drop(unsealed.policies.authorizer(state, namespace));
    let target = namespace.cloned().map_or(Target::Cluster, Target::Namespace);
    authorize(unsealed, state, caller, kind.list_action(), &target)
}

/// Returns the kinds for which access could not be checked. In the list of one namespace, that is an error.
fn undecided_kinds(decisions: Decisions, is_cluster_wide: bool) -> Result<Vec<ExpiryKind>, Refusal> {
    let mut kinds = Vec::new();
    for ((_, kind), decision) in decisions {
        match decision {
            // A denial is `NotFound` if the caller may not learn that the namespace exists.
            Err(refusal) if matches!(refusal.reason, Reason::PermissionDenied | Reason::NotFound) => {}
            // One tenant that exceeds its limit on policy time must not make the whole cluster's list fail.
            Err(_) if is_cluster_wide => kinds.push(kind),
            result => result?,
        }
    }
    Ok(kinds)
}

/// Returns the first [`ITEMS_PER_KIND_MAX`] items of each kind, soonest first. Adds kinds with more to `incomplete`.
fn first_of_each_kind(mut items: Vec<Expiry>, incomplete: &mut BTreeSet<ExpiryKind>) -> Vec<Expiry> {
    items.sort();
    let mut shown = Vec::new();
    for of_kind in items.chunk_by(|a, b| a.kind == b.kind) {
        shown.extend(of_kind.iter().take(ITEMS_PER_KIND_MAX).cloned());
        incomplete.extend(of_kind.get(ITEMS_PER_KIND_MAX).map(|item| item.kind));
    }
    shown.sort_by_key(|item| item.at);
    shown
}

/// Returns what a person must renew, including the certificates in each node's configuration.
async fn credential_expiries(context: &QueryContext<'_>, probes: &[NodeProbe<'_>]) -> Result<Vec<Expiry>, Refusal> {
    let state = context.state.clone();
    let now = clock::now(&state);
    let mut items = tokio::task::spawn_blocking(move || state.expiries(now)).await.map_err(log_internal)?;
    for probe in probes {
        items.extend(probe.hello.iter().flat_map(|hello| &hello.certificate_expiries).map(|(setting, at)| {
            Expiry::new(ExpiryKind::SuppliedCertificate, format!("`{setting}` of {}", probe.id), Time(*at))
        }));
    }
    Ok(items)
}

fn to_wire(item: &Expiry, now: Time) -> wire::Expiry {
    wire::Expiry {
        kind: item.kind.to_string(),
        name: item.name.clone(),
        expire_time: time::timestamp(item.at),
        expired: item.at <= now,
        next_step: item.describe(now).1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn denials_do_not_make_the_list_incomplete() {
        let kind = ExpiryKind::NamespaceDestruction;
        let check = |reason: Reason| {
            let decisions = Decisions::from([((None, kind), Err(Refusal::new(reason, "refused")))]);
            [true, false].map(|is_cluster_wide| undecided_kinds(decisions.clone(), is_cluster_wide).ok())
        };
        assert_eq!(check(Reason::PermissionDenied), [Some(Vec::new()), Some(Vec::new())]);
        assert_eq!(check(Reason::NotFound), [Some(Vec::new()), Some(Vec::new())]);
        assert_eq!(check(Reason::LimitExceeded), [Some(vec![kind]), None]);
    }

    #[test]
    fn each_kind_is_limited_to_its_soonest_items() {
        let item = |kind, at| Expiry::new(kind, String::new(), Time(at));
        let certificates = |count: u64| (0..count).map(move |at| item(ExpiryKind::Certificate, at));
        let admin = || [item(ExpiryKind::LastAdmin, 1_000)];
        for (count, expected) in [(500, vec![]), (501, vec![ExpiryKind::Certificate])] {
            let mut incomplete = BTreeSet::new();
            let shown = first_of_each_kind(certificates(count).rev().chain(admin()).collect(), &mut incomplete);
            assert_eq!(shown, certificates(500).chain(admin()).collect::<Vec<_>>());
            assert_eq!(Vec::from_iter(incomplete), expected);
        }
    }
}
