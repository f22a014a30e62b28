//! Leases key usage quota to nodes in blocks (`docs/spec/usage.md`), so that the total stays bounded even if a node
//! crashes.

use kms::VersionUsage;
use types::{Reason, Refusal};

use super::keys::{find_key, find_version};
use crate::command::{Command, Reply};
use crate::context::{ApplyContext, HandlerResult, refuse};

/// Leases a block of quota. The block is lost if the node misses the reply or stops before using it.
pub(crate) fn lease(ctx: &mut ApplyContext<'_>, command: &Command) -> HandlerResult {
    let Command::LeaseUsage { node, namespace, name, version, min_block } = command else {
        return refuse(Reason::Internal, "expected a LeaseUsage command");
    };
    if ctx.state.node(*node).is_none() {
        return Err(Refusal::not_found("node", node));
    }
    let key = find_key(ctx, namespace, name)?;
    ctx.state.check_usable(namespace)?;
    let row = find_version(ctx, &key, *version)?;
    let nodes = ctx.state.node_table().len() as u64;
    let before = ctx.state.usage(&key.id, *version).copied();
    let mut usage = before.unwrap_or_else(|| VersionUsage::new(ctx.now));
    let block = key.grant_quota((*version, &row), &mut usage, (*min_block, nodes), ctx.now)?;
    ctx.state.put_usage((key.id, *version), usage);
    let level = key.usage.level(usage.granted);
    if level != key.usage.level(before.map(|before| before.granted).unwrap_or_default()) {
        ctx.audit_text("level", level.as_str());
    }
    ctx.audit_count("uses", usage.granted.uses);
    ctx.audit_count("bytes", usage.granted.bytes);
    Ok(Reply::Usage { block, limits_revision: key.usage_revision })
}
