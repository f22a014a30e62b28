//! Admits nodes, assigns their IDs, and records their clock and audit log reports.

use std::collections::BTreeSet;

use types::limits::{CLOCK_JUMP_MAX, NODES_MAX, VOTERS_MAX};
use types::{NodeId, Principal, Reason, Refusal, TokenId};

use super::{checks, peer_unseal, tokens};
use crate::command::{JoinKind, NodeChange, NodeInfo, NodeReport, Reply};
use crate::context::{ApplyContext, HandlerResult, refuse};
use crate::outcome::Effect;
use crate::rows::{ClockJump, Node, Report};
use crate::{SealKind, clock};

/// Redeems a join token and admits a node under the next node ID.
///
/// A node that crashed before storing its ID retries with the admitted key and an already redeemed token. It gets the
/// same ID as long as it has never reported. A node that has reported had a Raft log. If it lost that log, it also lost
/// its votes and must rejoin with a new key.
pub(crate) fn redeem(
    ctx: &mut ApplyContext<'_>,
    id: &TokenId,
    secret_hash: &[u8; 32],
    info: &NodeInfo,
    learner: bool,
) -> HandlerResult {
    if let Some(node) = find_admitted(ctx, info) {
        ctx.audit_count("node", node.0);
        ctx.audit_text("repeated", "the node was admitted before and has not reported yet");
        return Ok(Reply::Node(node));
    }
    let token = tokens::verify(ctx, id, secret_hash)?;
    let replaces = match token.kind {
        JoinKind::Node => None,
        JoinKind::Replacement(_) if learner => {
            return refuse(Reason::InvalidArgument, "a replacement node must be a voter: start it without --learner");
        }
        JoinKind::Replacement(old) => Some(old),
        JoinKind::Agent(_) => return tokens::rejected(),
    };
    let is_voter = !learner;
    if is_voter && replaces.is_none() {
        checks::capacity("voters", ctx.state.voters().len(), VOTERS_MAX)?;
    }
    checks::address("peer", &info.peer_address)?;
    checks::address("API", &info.api_address)?;
    let allowed = ctx.state.allowed_seals();
    if info.seals.is_empty() || !info.seals.is_subset(&allowed) {
        return refuse(Reason::PreconditionFailed, seal_not_allowed(&allowed));
    }
    checks::capacity("nodes", ctx.state.node_table().len(), NODES_MAX)?;
    let Some(number) = ctx.state.progress().last_node.0.checked_add(1) else {
        return refuse(Reason::LimitExceeded, "all node IDs have been used");
    };
    let node = NodeId(number);
    checks::spki_available(ctx.state, &info.spki, &Principal::Node(node))?;

    ctx.state.remove_token(id);
    ctx.state.progress_mut().last_node = node;
    let row = Node { info: info.clone(), is_voter, replaces, admitted: ctx.now, revision: ctx.revision };
    ctx.state.put_node(node, row);
    ctx.bump_global_revision();
    ctx.bump_trust_revision();
    ctx.push_effect(Effect::NodeAdmitted(node));
    ctx.audit_count("node", node.0);
    ctx.audit_text("role", if is_voter { "voter" } else { "learner" });
    if let Some(old) = replaces {
        ctx.audit_text("replaces", &format!("nodes/{}", old.0));
    }
    ctx.audit_text("spki_sha256", &info.spki.to_hex());
    ctx.audit_text("seal_type", &SealKind::list(&info.seals));
    ctx.audit_text("token_created_by", &token.created_by.to_string());
    Ok(Reply::Node(node))
}

/// The message for a joining node whose seal type the cluster does not allow.
fn seal_not_allowed(allowed: &BTreeSet<SealKind>) -> String {
    format!(
        "this cluster allows only these seal types: {}. Start the node with `--seal TYPE` and one of them; the join \
         token is still valid",
        SealKind::list(allowed)
    )
}

/// Records a node's new addresses or seal types.
pub(crate) fn update(ctx: &mut ApplyContext<'_>, node: NodeId, change: &NodeChange) -> HandlerResult {
    let Some(row) = ctx.state.node(node).cloned() else {
        return Err(Refusal::not_found("node", &node));
    };
    let old = &row.info;
    let info = match change {
        NodeChange::Addresses { peer, api } => {
            checks::address("peer", peer)?;
            checks::address("API", api)?;
            ctx.audit_text("peer_address", peer);
            ctx.audit_text("peer_address_before", &old.peer_address);
            ctx.audit_text("api_address", api);
            ctx.audit_text("api_address_before", &old.api_address);
            NodeInfo { peer_address: peer.clone(), api_address: api.clone(), ..old.clone() }
        }
        NodeChange::Seals(seals) if seals.is_empty() => {
            return refuse(Reason::InvalidArgument, format!("{node} must have at least one seal"));
        }
        NodeChange::Seals(seals) => {
            ctx.audit_text("seal_types", &SealKind::list(seals));
            ctx.audit_text("seal_types_before", &SealKind::list(&old.seals));
            NodeInfo { seals: seals.clone(), ..old.clone() }
        }
    };
    if info.api_address != old.api_address {
        ctx.bump_trust_revision();
    }
    ctx.state.put_node(node, Node { info, revision: ctx.revision, ..row });
    Ok(Reply::Done)
}

/// Returns the node's ID if the same node was already admitted and has not reported yet.
fn find_admitted(ctx: &ApplyContext<'_>, info: &NodeInfo) -> Option<NodeId> {
    let node_id = ctx.state.nodes().find(|(_, row)| row.info == *info).map(|(node, _)| node)?;
    ctx.state.report(node_id).is_none().then_some(node_id)
}

/// Commits a node's audit log head, updates cluster time from its clock, and updates its API address.
pub(crate) fn report(ctx: &mut ApplyContext<'_>, report: &NodeReport) -> HandlerResult {
    let NodeReport { node, clock, audit_size, audit_root, api_address, max_version, serves_bundle } = report;
    let Some(row) = ctx.state.node_table().get(node).cloned() else {
        return Err(Refusal::not_found("node", node));
    };
    checks::address("API", api_address)?;
    if let Some(committed) = ctx.state.report(*node) {
        check_audit(committed, report)?;
    }
    let before = ctx.state.time();
    let (at, pending_jump) = clock::time_after_report(ctx.state, *node, *clock);
    let progress = ctx.state.progress_mut();
    (progress.time, progress.pending_jump) = (at, pending_jump);
    if pending_jump.is_some() && at.since(before) > CLOCK_JUMP_MAX {
        // A pending jump is accepted automatically, but irreversible actions also wait for an admin's confirmation.
        let from = progress.unconfirmed_jump.map_or(before, |jump| jump.from);
        progress.unconfirmed_jump = Some(ClockJump { from, to: at });
    }
    let committed = Report {
        clock: *clock,
        at,
        // Both clocks would have to be fast for an absence to look shorter than it was.
        last_seen: at.max(ctx.leader_time.min(*clock)),
        audit_size: *audit_size,
        audit_root: *audit_root,
        max_version: *max_version,
        serves_bundle: *serves_bundle,
        revision: ctx.revision,
    };
    ctx.state.put_report(*node, committed);
    // The node is unsealed, so it no longer needs an unseal grant.
    peer_unseal::cancel_grant_for(ctx, *node);
    if row.info.api_address != *api_address {
        let info = NodeInfo { api_address: api_address.clone(), ..row.info.clone() };
        ctx.state.put_node(*node, Node { info, revision: ctx.revision, ..row });
        // API addresses are in the trust document, but no authorization decision depends on them.
        ctx.bump_trust_revision();
    }
    Ok(Reply::Done)
}

/// Checks the report against the committed head. An audit log only grows, so a shorter log, or a different root at the
/// same size, is not the same log.
fn check_audit(committed: &Report, report: &NodeReport) -> Result<(), Refusal> {
    let is_shorter = report.audit_size < committed.audit_size;
    let has_other_root = report.audit_size == committed.audit_size && report.audit_root != committed.audit_root;
    if is_shorter || has_other_root {
        return refuse(
            Reason::PreconditionFailed,
            format!(
                "the audit log of {} has size {} and does not contain the committed head of size {}: \
                 restore the log or replace the node",
                report.node, report.audit_size, committed.audit_size
            ),
        );
    }
    Ok(())
}
