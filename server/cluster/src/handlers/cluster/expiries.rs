//! `ClusterService.GetExpiries`, and the expiry warnings in the cluster's status.

use std::collections::BTreeSet;

use audit::{Detail, Tenant};
use kernel::common::errors::log_internal;
use kernel::common::fair_semaphore::FairSemaphore;
use kernel::common::resource_name;
use kernel::node::unsealed::StateView;
use kernel::pipeline::authn::Caller;
use kernel::pipeline::authz::authorize;
use kernel::pipeline::query::{Consistency, Query, QueryContext};
use kernel::pipeline::target::Target;
use kernel::wire::time;
use proto::cluster::v1 as wire;
use state::{Expiry, ExpiryKind};
use types::limits::CREDENTIAL_EXPIRY_WARNING;
use types::{Refusal, ResourceKind, Time};

use crate::ClusterFeature;
use crate::health::{self, NodeProbe};

/// Maximum number of items of one kind in a response, so that many certificates cannot hide an admin's credential.
const ITEMS_PER_KIND_MAX: usize = 500;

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
        let (state, now) = (context.state.clone(), context.unsealed.now());
        let end = self.end_time.map_or(Ok(now.after(CREDENTIAL_EXPIRY_WARNING)), |end| time::time("end_time", &end))?;
        let scope = context.target.containing_namespace().cloned();
        let (mut items, mut incomplete) = (Vec::new(), BTreeSet::new());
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
        let resources = move || {
            let _turn = turn;
            state.resource_expiries(scope.as_ref(), now, end, ITEMS_PER_KIND_MAX + 1)
        };
        items.extend(tokio::task::spawn_blocking(resources).await.map_err(log_internal)?);
        items.sort();

        // A tenant's policies can be slow to compile and to evaluate, and this thread serves other tenants too.
        let lists: BTreeSet<_> = items.iter().map(|item| (item.namespace.as_ref(), item.kind)).collect();
        let mut may_list = BTreeSet::new();
        for (namespace, kind) in lists {
            tokio::task::yield_now().await;
            context.unsealed.policies.compile(&context.state, namespace).await;
            let target = namespace.cloned().map_or(Target::Cluster, Target::Namespace);
            if authorize(context.unsealed, &context.state, context.caller, kind.list_action(), &target).is_ok() {
                may_list.insert((namespace, kind));
            }
        }
        let mut shown = Vec::new();
        for (position, item) in items.chunk_by(|a, b| a.kind == b.kind).flat_map(|kind| kind.iter().enumerate()) {
            if position < ITEMS_PER_KIND_MAX && may_list.contains(&(item.namespace.as_ref(), item.kind)) {
                shown.push(item);
            } else {
                incomplete.insert(item.kind);
            }
        }
        shown.sort_by_key(|item| item.at);
        let response = wire::GetExpiriesResponse {
            expiries: shown.iter().map(|item| to_wire(item, now)).collect(),
            incomplete_kinds: incomplete.iter().map(ToString::to_string).collect(),
        };
        Ok((response, Detail::new().count("items", shown.len() as u64)))
    }
}

/// Returns the warnings about what a person must renew.
pub(super) async fn warnings(context: &QueryContext<'_>, probes: &[NodeProbe<'_>]) -> Result<Vec<String>, Refusal> {
    let items = credential_expiries(context, probes).await?;
    let may = |action| authorize(context.unsealed, &context.state, context.caller, action, &Target::Cluster).is_ok();
    Ok(Expiry::warnings(items, context.unsealed.now(), may))
}

/// Returns what a person must renew, including the certificates in each node's configuration.
async fn credential_expiries(context: &QueryContext<'_>, probes: &[NodeProbe<'_>]) -> Result<Vec<Expiry>, Refusal> {
    let (state, now) = (context.state.clone(), context.unsealed.now());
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
