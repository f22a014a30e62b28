//! Leases key usage quota to nodes in blocks (`docs/spec/usage.md`), so that the total stays bounded even if a node
//! crashes.

use std::collections::BTreeMap;

use kms::VersionUsage;
use types::{Action, KeyId, KeyName, NamespaceName, NodeId};

use super::activity;
use super::lifecycle::{find_key, find_version};
use crate::areas::budgets;
use crate::areas::context::{ApplyContext, HandlerResult};
use crate::areas::description::{Actor, Description, Impact, Target};
use crate::model::{Reply, UsageCommand};
use crate::store::State;

pub(crate) fn describe(command: &UsageCommand) -> Description<'_> {
    match command {
        // Leasing quota is refused on a full disk. That affects only keys with usage limits, and only until space is
        // freed.
        UsageCommand::Lease { node, namespace, name, version, .. } => {
            let target = Target::named(super::resource_name(namespace, name, Some(*version)));
            Description::new(Action::LeaseUsage, target, Actor::Node(*node), Impact::GROWS)
        }
        UsageCommand::Count { node, .. } => {
            Description::new(Action::CountUses, Target::node(*node), Actor::Node(*node), Impact::NONE)
        }
        UsageCommand::LeaseBudget { node, lease } => {
            let target = Target::namespace(&lease.namespace);
            Description::new(Action::LeaseUsage, target, Actor::Node(*node), Impact::GROWS)
        }
        UsageCommand::PruneBudgets | UsageCommand::ReturnBudget(..) => {
            Description::new(Action::LeaseUsage, Target::cluster(), Actor::AnyNode, Impact::NONE)
        }
    }
}

pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &UsageCommand) -> HandlerResult {
    match command {
        UsageCommand::Lease { node, namespace, name, version, min_block } => {
            lease(ctx, *node, namespace, name, *version, *min_block)
        }
        UsageCommand::Count { node, start, end, through, uses } => {
            activity::count_uses(ctx, *node, *start, *end, *through, uses)
        }
        UsageCommand::LeaseBudget { node, lease } => budgets::lease(ctx, *node, lease),
        UsageCommand::PruneBudgets => budgets::prune(ctx),
        UsageCommand::ReturnBudget(account, end, items) => budgets::take_back(ctx, account, *end, *items),
    }
}

impl State {
    /// Returns the usage quota leased for a key version, or `None` if none was leased.
    #[must_use]
    pub fn usage(&self, key: &KeyId, version: u32) -> Option<&kms::VersionUsage> {
        self.usage_table().get(&(*key, version))
    }

    /// Returns the number of keys whose primary version is near its usage limit, per level.
    #[must_use]
    pub fn usage_levels(&self) -> BTreeMap<kms::UsageLevel, u64> {
        let mut counts = BTreeMap::new();
        for (_, level) in &self.indexes().usage_levels {
            let count: &mut u64 = counts.entry(*level).or_default();
            *count = count.saturating_add(1);
        }
        counts
    }
}

/// Leases a block of a key version's usage quota to a node. The unused quota is lost if the node misses the reply or
/// stops.
pub(crate) fn lease(
    ctx: &mut ApplyContext<'_>,
    node: NodeId,
    namespace: &NamespaceName,
    name: &KeyName,
    version: u32,
    min_block: kms::Usage,
) -> HandlerResult {
    ctx.state.find_node(node)?;
    let key = find_key(ctx, namespace, name)?;
    ctx.state.check_usable(namespace)?;
    let row = find_version(ctx, &key, version)?;
    let nodes = ctx.state.node_table().len() as u64;
    let before = ctx.state.usage(&key.id, version).copied();
    let mut usage = before.unwrap_or_else(|| VersionUsage::new(ctx.now));
    let block = key.grant_quota(version, &row, &mut usage, min_block, nodes, ctx.now)?;
    ctx.state.put_usage((key.id, version), usage);
    let level = key.usage.level(usage.granted);
    if level != key.usage.level(before.map(|before| before.granted).unwrap_or_default()) {
        ctx.audit_text("level", level.as_str());
    }
    ctx.audit_count("uses", usage.granted.uses);
    ctx.audit_count("bytes", usage.granted.bytes);
    Ok(Reply::Usage { block, limits_revision: key.usage_revision })
}
