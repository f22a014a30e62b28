//! Admits, promotes and removes nodes, and records their clock and audit log reports (`docs/spec/membership.md`).

use audit::{Head, LogName};
use types::{Action, NodeId, Principal, Reason, Refusal, TokenId};

use super::clock;
use crate::areas::access::join_tokens;
use crate::areas::context::{ApplyContext, HandlerResult, hex, refuse};
use crate::areas::description::{Actor, Description, Impact, Target};
use crate::areas::identity::authorities::{self, DeactivationReason};
use crate::areas::keys::{activity, erasure};
use crate::areas::seal::peer_unseal;
use crate::areas::values::Values;
use crate::areas::{audit_logs, checks, compromise, protection};
use crate::limits::{NODES_MAX, SITE_NAME_BYTES_MAX, VOTERS_MAX};
use crate::model::{
    CloseCause, JoinKind, Node, NodeChange, NodeCommand, NodeInfo, NodeReport, Placement, RemovedNode, Reply, Report,
    SealKind,
};

pub(crate) fn describe(command: &NodeCommand) -> Description<'_> {
    let by_itself = |action, node| Description::new(action, Target::node(node), Actor::Node(node), Impact::NONE);
    match command {
        NodeCommand::RedeemToken { token, .. } => {
            let target = Target::join_token(token);
            Description::new(Action::RedeemNodeToken, target, Actor::Joiner, Impact::GROWS)
        }
        NodeCommand::Report(report) => by_itself(Action::ReportNode, report.node),
        NodeCommand::Update { node, .. } => by_itself(Action::UpdateNode, *node),
        NodeCommand::ReportErasure { node, .. } => by_itself(Action::ReportErasure, *node),
        NodeCommand::Promote { node } => {
            Description::new(Action::PromoteNode, target(*node), Actor::Caller, Impact::NONE)
        }
        // When the leader removes a replaced node, it needs no approval. The replacement's join token was already
        // approved, and `remove` checks that the replacement was admitted.
        NodeCommand::Remove { node, .. } => {
            Description::new(Action::RemoveNode, target(*node), Actor::CallerOrAnyNode, Impact::REVOKES)
        }
        NodeCommand::SettleDeparture { node } => {
            let target = Target::node(*node);
            Description::new(Action::SettleDeparture, target, Actor::AnyNode, Impact::NONE)
        }
    }
}

pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &NodeCommand) -> HandlerResult {
    match command {
        NodeCommand::RedeemToken { token, secret_hash, info, learner } => {
            redeem(ctx, token, secret_hash, info, *learner)
        }
        NodeCommand::Report(node_report) => report(ctx, node_report),
        NodeCommand::Update { node, change } => update(ctx, *node, change),
        NodeCommand::ReportErasure { node, through } => erasure::report_erasure(ctx, *node, *through),
        NodeCommand::Promote { node } => promote(ctx, *node),
        NodeCommand::Remove { node, final_audit_size, copied_head, forced, compromised } => {
            remove(ctx, *node, *final_audit_size, *copied_head, *forced, *compromised)
        }
        NodeCommand::SettleDeparture { node } => settle_departure(ctx, *node),
    }
}

/// Redeems a join token and admits a node under the next node ID.
///
/// A node that crashed before storing its ID retries with the same key and the already redeemed token. It gets the same
/// ID, provided that it has never sent a node report. A node that has sent one had a Raft log. If it lost that log, it
/// also lost its votes and must rejoin with a new key.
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
    let token = join_tokens::verify(ctx, id, secret_hash)?;
    let replaces = match token.kind {
        JoinKind::Node => None,
        JoinKind::Replacement(_) if learner => {
            return refuse(Reason::InvalidArgument, "a replacement node must be a voter: start it without --learner");
        }
        // The old node may have been removed since the token was created.
        JoinKind::Replacement(old) => ctx.state.node(old).map(|_| old),
        JoinKind::Agent(_) => return join_tokens::rejected(),
    };
    let is_voter = !learner;
    if is_voter && !replaces.is_some_and(|old| keeps_voter_count(ctx, old)) {
        checks::capacity("voters", ctx.state.voters().len(), VOTERS_MAX)?;
    }
    checks::address("peer", &info.peer_address)?;
    checks::address("API", &info.api_address)?;
    let allowed = ctx.state.allowed_seals();
    if info.seals.is_empty() || !info.seals.is_subset(&allowed) {
        let message = format!(
            "this cluster allows only these seal types: {}. Start the node with `--seal TYPE` and one of them; the \
             join token is still valid",
            SealKind::list(&allowed)
        );
        return refuse(Reason::PreconditionFailed, message);
    }
    checks::capacity("nodes", ctx.state.node_table().len(), NODES_MAX)?;
    let Some(number) = ctx.state.progress().last_node.0.checked_add(1) else {
        return refuse(Reason::LimitExceeded, "all node IDs have been used");
    };
    let node = NodeId(number);
    checks::spki_available(ctx.state, &info.spki, &Principal::Node(node))?;

    ctx.state.remove_token(id);
    ctx.state.progress_mut().last_node = node;
    let row =
        Node { info: info.clone(), is_voter, replaces, placement: None, admitted: ctx.now, revision: ctx.revision };
    ctx.state.put_node(node, row);
    ctx.bump_global_revision();
    ctx.bump_trust_revision();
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

/// Records a node's new addresses, seal types or placement.
pub(crate) fn update(ctx: &mut ApplyContext<'_>, node: NodeId, change: &NodeChange) -> HandlerResult {
    let row = ctx.state.find_node(node)?.clone();
    let old = &row.info;
    let info = match change {
        NodeChange::Addresses { peer, api } => {
            checks::address("peer", peer)?;
            checks::address("API", api)?;
            ctx.audit_text_change("peer_address", &old.peer_address, peer);
            ctx.audit_text_change("api_address", &old.api_address, api);
            NodeInfo { peer_address: peer.clone(), api_address: api.clone(), ..old.clone() }
        }
        NodeChange::Seals(seals) if seals.is_empty() => {
            return refuse(Reason::InvalidArgument, format!("{node} must have at least one seal"));
        }
        NodeChange::Seals(seals) => {
            ctx.audit_text_change("seal_types", &SealKind::list(&old.seals), &SealKind::list(seals));
            NodeInfo { seals: seals.clone(), ..old.clone() }
        }
        NodeChange::Placement(placement) => return place(ctx, node, row, placement),
    };
    if info.api_address != old.api_address {
        ctx.bump_trust_revision();
    }
    ctx.state.put_node(node, Node { info, revision: ctx.revision, ..row });
    Ok(Reply::Done)
}

fn place(ctx: &mut ApplyContext<'_>, node: NodeId, row: Node, placement: &Placement) -> HandlerResult {
    let Placement { site, destination_site, seal_site } = placement;
    if [site].into_iter().chain(destination_site).chain(seal_site).any(|name| name.len() > SITE_NAME_BYTES_MAX) {
        return refuse(Reason::InvalidArgument, "the name of a site is too long");
    }
    let values = |placement: &Placement| {
        Values::new()
            .text("site", &placement.site)
            .list("destination_site", &placement.destination_site)
            .list("seal_site", &placement.seal_site)
    };
    ctx.audit_changes(&row.placement.as_ref().map(values).unwrap_or_default(), &values(placement));
    ctx.state.put_node(node, Node { placement: Some(placement.clone()), revision: ctx.revision, ..row });
    protection::reconcile_index(ctx);
    ctx.bump_trust_revision();
    Ok(Reply::Done)
}

/// Whether replacing `old` keeps the number of voters: it is a voter, and not part of an unfinished replacement.
fn keeps_voter_count(ctx: &ApplyContext<'_>, old: NodeId) -> bool {
    ctx.state.node(old).is_some_and(|row| row.is_voter && row.replaces.is_none())
        && ctx.state.nodes().all(|(_, other)| other.replaces != Some(old))
}

/// Returns the node's ID if the same node was already admitted and has not reported yet.
fn find_admitted(ctx: &ApplyContext<'_>, info: &NodeInfo) -> Option<NodeId> {
    let node_id = ctx.state.nodes().find(|(_, row)| row.info == *info).map(|(node, _)| node)?;
    ctx.state.report(node_id).is_none().then_some(node_id)
}

/// Commits a node's audit log head, counts its clock as a vote, and updates its API address.
pub(crate) fn report(ctx: &mut ApplyContext<'_>, report: &NodeReport) -> HandlerResult {
    let NodeReport { node, clock, audit_size, audit_root, api_address, max_version, serves_bundle, .. } = report;
    let row = ctx.state.find_node(*node)?.clone();
    checks::address("API", api_address)?;
    if let Some(committed) = ctx.state.report(*node) {
        check_audit(committed, report)?;
    }
    let committed = Report {
        clock: *clock,
        is_clock_unset: report.is_clock_unset,
        at: ctx.now,
        audit_size: *audit_size,
        audit_root: *audit_root,
        max_version: *max_version,
        serves_bundle: *serves_bundle,
        revision: ctx.revision,
    };
    ctx.state.put_report(*node, committed.clone());
    clock::follow_majority(ctx.state);
    if !ctx.state.time().agrees_with(ctx.now.wall) {
        ctx.audit_text_change("time", &ctx.now.wall.to_rfc3339(), &ctx.state.time().to_rfc3339());
    }
    // After a stop, the first reports of a majority are the ones that bring wall time up to date.
    ctx.state.put_report(*node, Report { at: ctx.state.now(), ..committed });
    audit_logs::note_size(ctx, LogName::Node(*node));
    audit_logs::note_size(ctx, LogName::Cluster);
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

/// Removes a node from the cluster. Its key is permanently revoked, its authorities stop signing, and its clock no
/// longer counts. The Raft membership is updated afterward. The node's audit log is closed at the head that
/// the leader has copied, and the audit record states what is lost of it.
pub(crate) fn remove(
    ctx: &mut ApplyContext<'_>,
    node: NodeId,
    final_audit_size: Option<u64>,
    copied_head: Option<Head>,
    forced: bool,
    compromised: bool,
) -> HandlerResult {
    let row = ctx.state.find_node(node)?.clone();
    let voters = ctx.state.voters();
    if voters.len() == 1 && voters.contains(&node) {
        let message = format!("cannot remove {node}: it is the last voter");
        return refuse(Reason::PreconditionFailed, message);
    }
    let is_automatic = matches!(ctx.actor, Principal::Node(_));
    if is_automatic && !ctx.state.nodes().any(|(_, other)| other.is_voter && other.replaces == Some(node)) {
        return refuse(Reason::PermissionDenied, format!("no replacement was admitted for {node}"));
    }
    let log = LogName::Node(node);
    let committed = ctx.state.audit_head(log).unwrap_or_else(|| Head::empty(log));
    let committed_size = committed.size;
    let audit_complete = final_audit_size.is_some_and(|size| size <= committed_size);
    if !audit_complete && !forced {
        let message = format!(
            "the end of the audit log of {node} is unknown, only its first {committed_size} records are committed: \
             start the node and try again, or remove it with --force"
        );
        return refuse(Reason::PreconditionFailed, message);
    }
    if copied_head.is_some_and(|head| head.log != log) {
        return refuse(Reason::InvalidArgument, format!("the copied head is not a head of {log}"));
    }
    let held = copied_head.filter(|head| head.size < committed_size).unwrap_or(committed);
    if held.size < committed_size && !forced {
        let message = format!(
            "the leader has copied only {} of the {committed_size} audit records of {node}: try again, or remove the \
             node with --force and lose the others",
            held.size
        );
        return refuse(Reason::PreconditionFailed, message);
    }

    let all_uses_counted = audit_complete && ctx.state.next_uncounted_record(node) >= committed_size;
    if !all_uses_counted {
        activity::mark_incomplete(ctx);
    }
    ctx.audit_text("uses", if all_uses_counted { "all counted" } else { "not all counted" });
    ctx.state.put_revoked_spki(row.info.spki, Principal::Node(node));
    let cause = if audit_complete { CloseCause::Removed } else { CloseCause::Forced };
    let closed = audit_logs::close(ctx, node, held, cause);
    ctx.state.remove_node(node);
    protection::reconcile_index(ctx);
    peer_unseal::remove_node(ctx, node);
    // The node may hold a lease until it expires, even across a leader change.
    ctx.state.put_removed_node(node, RemovedNode { at: ctx.now.wall, revision: ctx.revision });
    let reason = if compromised { DeactivationReason::Compromised } else { DeactivationReason::Lost };
    authorities::deactivate(ctx, |authority| authority.node == node, reason)?;
    clear_replacement(ctx, node);
    if compromised {
        compromise::begin(ctx, Some(node));
    }
    ctx.bump_global_revision();
    ctx.bump_trust_revision();
    ctx.audit_text("spki_sha256", &row.info.spki.to_hex());
    ctx.audit_count("audit_size", committed_size);
    ctx.audit_text("audit_root", &hex(&committed.root.0));
    ctx.audit_count("audit_lost", committed_size.saturating_sub(closed.head.size));
    ctx.audit_text("last_seen", &closed.last_seen.to_rfc3339());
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
    ctx.state.delete_removed_node(&node);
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
    let row = ctx.state.find_node(node)?.clone();
    if row.is_voter {
        return refuse(Reason::PreconditionFailed, format!("{node} is already a voter"));
    }
    checks::capacity("voters", ctx.state.voters().len(), VOTERS_MAX)?;
    ctx.state.put_node(node, Node { is_voter: true, revision: ctx.revision, ..row });
    ctx.bump_global_revision();
    Ok(Reply::Done)
}

fn target<'a>(node: NodeId) -> Target<'a> {
    Target::node(node).with_revision(move |state| state.node(node).map(|row| row.revision))
}
