//! Handlers for the cluster-wide lease and limits. The RPCs belong to `ClusterService` in `cluster.rs`.

use kernel::pipeline::mutation::{Mutation, MutationContext};
use kernel::request_fields;
use kernel::wire::time;
use proto::cluster::v1 as wire;
use state::{ClusterCommand, ClusterLimits, Command, Reply, State};
use types::Refusal;

use crate::ClusterFeature;

impl Mutation<ClusterFeature> for wire::SetLeaseRequest {
    request_fields!(dry);

    fn command(&self, _context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let lease = self.lease_duration.as_ref().ok_or_else(|| {
            Refusal::invalid(
                "`lease_duration` is missing: specify how long a node may serve without contact with the leader",
            )
        })?;
        Ok(Command::Cluster(ClusterCommand::SetLease { duration: time::parse_duration("lease_duration", lease)? }))
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::SetLeaseResponse, Refusal> {
        let settings = context.state.settings();
        Ok(wire::SetLeaseResponse {
            lease_duration: Some(time::duration(settings.lease)),
            previous_lease_duration: settings.previous_lease.map(time::duration),
        })
    }
}

impl Mutation<ClusterFeature> for wire::SetLimitsRequest {
    request_fields!(dry);

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let counts = self.max_agents.or(self.max_entries).or(self.max_bindings).or(self.max_namespace_bindings);
        if counts.or(self.max_memory_mib).is_none() {
            return Err(Refusal::invalid("nothing to change: specify at least one limit"));
        }
        let old = context.state.limits();
        Ok(Command::Cluster(ClusterCommand::SetLimits(ClusterLimits {
            agents: self.max_agents.unwrap_or(old.agents),
            entries: self.max_entries.unwrap_or(old.entries),
            bindings: self.max_bindings.unwrap_or(old.bindings),
            namespace_bindings: self.max_namespace_bindings.unwrap_or(old.namespace_bindings),
            memory_mib: self.max_memory_mib.unwrap_or(old.memory_mib),
        })))
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::ClusterLimits, Refusal> {
        Ok(cluster_limits(context.state))
    }
}

/// Returns the cluster's limits and their use.
pub(crate) fn cluster_limits(state: &State) -> wire::ClusterLimits {
    let limits = state.limits();
    let used = state.limit_usage();
    let usage = |limit, used| Some(wire::LimitUsage { limit, used });
    wire::ClusterLimits {
        agents: usage(limits.agents, used.agents),
        entries: usage(limits.entries, used.entries),
        bindings: usage(limits.bindings, used.bindings),
        namespace_bindings: usage(limits.namespace_bindings, used.namespace_bindings),
        memory_mib: usage(limits.memory_mib, used.memory_mib),
    }
}
