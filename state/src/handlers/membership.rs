//! Removes and promotes nodes, and raises the state machine version (`docs/spec/membership.md`). Admission and reports
//! are in `nodes.rs`.

use types::limits::VOTERS_MAX;
use types::{NodeId, Principal, Reason, Refusal};

use super::authorities::{self, DeactivationReason};
use super::{checks, peer_unseal};
use crate::command::{Command, Reply};
use crate::context::{ApplyContext, HandlerResult, hex, refuse};
use crate::outcome::Effect;
use crate::rows::{ActivityCoverage, Node, RemovedNode, Version};

/// Removes a node from the cluster. Its key is permanently revoked, its authorities stop signing, and its clock no
/// longer counts. The Raft membership is updated afterward. The audit record states what is known about the end of the
/// node's audit log.
pub(crate) fn remove(ctx: &mut ApplyContext<'_>, command: &Command) -> HandlerResult {
    let Command::RemoveNode { node, final_audit_size, forced, compromised } = *command else {
        return refuse(Reason::Internal, "expected a RemoveNode command");
    };
    let Some(row) = ctx.state.node_table().get(&node).cloned() else {
        return Err(Refusal::not_found("node", &node));
    };
    let voters = ctx.state.voters();
    if voters.len() == 1 && voters.contains(&node) {
        let message = format!("cannot remove {node}: it is the last voter");
        return refuse(Reason::PreconditionFailed, message);
    }
    let is_automatic = matches!(ctx.actor, Principal::Node(_));
    if is_automatic && !ctx.state.nodes().any(|(_, other)| other.is_voter && other.replaces == Some(node)) {
        return refuse(Reason::PermissionDenied, format!("no replacement was admitted for {node}"));
    }
    let last_report = ctx.state.report(node).cloned();
    let committed_size = last_report.as_ref().map_or(0, |report| report.audit_size);
    let audit_complete = final_audit_size.is_some_and(|size| size <= committed_size);
    if !audit_complete && !forced {
        let message = format!(
            "the end of the audit log of {node} is unknown, only its first {committed_size} records are committed: \
             start the node and try again, or remove it with --force"
        );
        return refuse(Reason::PreconditionFailed, message);
    }

    let all_uses_counted = audit_complete && ctx.state.next_uncounted_record(node) >= committed_size;
    if !all_uses_counted {
        // Some of the node's key uses were never counted, and it can serve more until its lease expires.
        let since = ctx.now.after(ctx.state.longest_lease()).max(ctx.state.uses_complete_since());
        ctx.state.put_activity_coverage(ActivityCoverage { since });
    }
    ctx.audit_text("uses", if all_uses_counted { "all counted" } else { "not all counted" });
    ctx.state.put_revoked_spki(row.info.spki, Principal::Node(node));
    ctx.state.remove_node(node);
    peer_unseal::remove_node(ctx, node);
    // The node may hold a lease until it expires, even across a leader change.
    ctx.state.put_removed_node(node, RemovedNode { at: ctx.now, revision: ctx.revision });
    let reason = if compromised { DeactivationReason::Compromised } else { DeactivationReason::Lost };
    authorities::deactivate(ctx, |authority| authority.node == node, reason)?;
    clear_replacement(ctx, node);
    ctx.bump_global_revision();
    ctx.bump_trust_revision();
    ctx.push_effect(Effect::PrincipalChanged(Principal::Node(node)));
    ctx.audit_text("spki_sha256", &row.info.spki.to_hex());
    ctx.audit_count("audit_size", committed_size);
    if let Some(report) = last_report {
        ctx.audit_text("audit_root", &hex(&report.audit_root));
    }
    ctx.audit_text("audit", if audit_complete { "fully committed" } else { "unknown after audit_size" });
    ctx.audit_count("forced", u64::from(forced));
    ctx.audit_count("compromised", u64::from(compromised));
    Ok(Reply::Done)
}

/// Records that a removed node's lease has expired, so that later leaders need not wait for it.
pub(crate) fn settle_departure(ctx: &mut ApplyContext<'_>, node: NodeId) -> HandlerResult {
    if !ctx.state.removed_node_table().contains(&node) {
        return refuse(Reason::NotDue, format!("{node} was not removed, or its departure is already settled"));
    }
    ctx.state.delete_removed_node(node);
    ctx.audit_text("settled", "the node's lease has expired");
    Ok(Reply::Done)
}

/// Clears the `replaces` field of nodes that were admitted to replace `node`.
fn clear_replacement(ctx: &mut ApplyContext<'_>, node: NodeId) {
    let replacements: Vec<_> = ctx.state.nodes().filter(|(_, other)| other.replaces == Some(node)).collect();
    let replacements: Vec<_> = replacements.into_iter().map(|(id, other)| (id, other.clone())).collect();
    for (id, replacement) in replacements {
        ctx.state.put_node(id, Node { replaces: None, ..replacement });
    }
}

/// Promotes a learner to a voter. It starts voting once it has caught up.
pub(crate) fn promote(ctx: &mut ApplyContext<'_>, node: NodeId) -> HandlerResult {
    let Some(row) = ctx.state.node_table().get(&node).cloned() else {
        return Err(Refusal::not_found("node", &node));
    };
    if row.is_voter {
        return refuse(Reason::PreconditionFailed, format!("{node} is already a voter"));
    }
    checks::capacity("voters", ctx.state.voters().len(), VOTERS_MAX)?;
    ctx.state.put_node(node, Node { is_voter: true, revision: ctx.revision, ..row });
    ctx.bump_global_revision();
    ctx.push_effect(Effect::NodeAdmitted(node));
    Ok(Reply::Done)
}

/// Raises the state machine version on all nodes at the same entry.
pub(crate) fn raise_version(ctx: &mut ApplyContext<'_>, version: u32) -> HandlerResult {
    let current = ctx.state.version();
    if version <= current {
        return refuse(Reason::PreconditionFailed, format!("the state machine is already at version {current}"));
    }
    let is_outdated = |id: &NodeId| ctx.state.report(*id).is_none_or(|report| report.max_version < version);
    let outdated: Vec<String> =
        ctx.state.nodes().map(|(id, _)| id).filter(is_outdated).map(|node| node.to_string()).collect();
    if !outdated.is_empty() {
        let message =
            format!("version {version} is not supported by {}: install a newer build there first", outdated.join(", "));
        return refuse(Reason::PreconditionFailed, message);
    }
    let row = Version { number: version, since: ctx.now, revision: ctx.revision };
    ctx.state.put_version_number(row);
    ctx.bump_global_revision();
    ctx.audit_count("version", u64::from(version));
    ctx.audit_count("version_before", u64::from(current));
    Ok(Reply::Done)
}
