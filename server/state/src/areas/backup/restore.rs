//! Handles a restore from backup (`docs/spec/state.md` §8). The restore starts a new generation and quarantines every
//! namespace, unless the backup log is complete. An admin then releases the namespaces one by one.

use types::{NamespaceName, NodeId, Principal, Reason, Refusal, Revision};

use super::access;
use crate::areas::access::{approvals, join_tokens};
use crate::areas::audit_logs;
use crate::areas::checks;
use crate::areas::compromise;
use crate::areas::context::{ApplyContext, HandlerResult, hex, refuse};
use crate::areas::identity::authorities::{self, DeactivationReason};
use crate::areas::keys::destruction;
use crate::areas::protection;
use crate::areas::seal::{peer_unseal, root_keys};
use crate::limits::NODE_ID_STEP;
use crate::model::{
    ActivityCoverage, CloseCause, Cluster, LogHistory, NewGeneration, Node, Quarantine, QuarantineReason, Reply,
};

/// Starts a new generation, as the first log entry after the backup. Removes the lost generation's nodes and join
/// tokens, and deactivates its authorities. Skips the node IDs and key version numbers that the lost generation may
/// have assigned after the backup.
pub(crate) fn open_generation(ctx: &mut ApplyContext<'_>, new: &NewGeneration) -> HandlerResult {
    let NewGeneration { generation, backup_hash, info, compromised, quarantine, replayed_count, audit_copies, marker } =
        new;
    let Some(cluster) = ctx.state.cluster().cloned() else {
        return refuse(Reason::NotInitialized, "the backup contains no initialized cluster");
    };
    if *generation <= cluster.generation {
        let message =
            format!("the backup is from generation {}, so the restore must start a later one", cluster.generation);
        return refuse(Reason::PreconditionFailed, message);
    }
    checks::address("peer", &info.peer_address)?;
    checks::address("API", &info.api_address)?;
    // This backup may have been restored before. Each earlier restore used its own range of node IDs and key version
    // numbers, so skip one range per generation.
    let generations = generation.get().saturating_sub(cluster.generation.get());
    let node = next_node_id(ctx, generations)?;
    checks::spki_available(ctx.state, &info.spki, &Principal::Node(node))?;

    ctx.state.progress_mut().time = ctx.now;
    let cause = if backup_hash.is_some() { CloseCause::Restored } else { CloseCause::Forced };
    audit_logs::close_all(ctx, audit_copies, cause);
    remove_all_nodes(ctx);
    protection::reset(ctx, *marker);
    // The first node's key is new and random, even if there is no marker.
    let generation_id = info.spki.0.first_chunk().copied().map(u64::from_be_bytes);
    let history = ctx.state.log_history();
    ctx.state.put_log_history(LogHistory { generation_id, ..history });
    ctx.state.put_activity_coverage(ActivityCoverage { since: ctx.now });
    let reason_to_deactivate = if *compromised { DeactivationReason::Compromised } else { DeactivationReason::Lost };
    authorities::deactivate(ctx, |_| true, reason_to_deactivate)?;
    join_tokens::remove_where(ctx, |_| true);
    root_keys::abandon_staged(ctx);
    peer_unseal::reset(ctx);
    approvals::delete_all(ctx);
    access::reset(ctx, quarantine.is_none());
    ctx.state.record_generation_end(cluster.generation, Revision(ctx.revision.0.saturating_sub(1)));
    ctx.state.put_cluster(Cluster { generation: *generation, ..cluster });
    ctx.state.progress_mut().last_node = node;
    let row = Node {
        info: info.clone(),
        is_voter: true,
        replaces: None,
        placement: None,
        admitted: ctx.now,
        revision: ctx.revision,
    };
    ctx.state.put_node(node, row);
    let keys = skip_versions(ctx, generations);
    // A destruction may have been canceled after the backup.
    let postponed = destruction::restart_waiting_periods(ctx.state, ctx.now);
    let namespaces = quarantine_namespaces(ctx, *quarantine);
    ctx.bump_global_revision();
    ctx.bump_bundle_revision();
    ctx.audit_count("generation", generation.get());
    match backup_hash {
        Some(backup_hash) => ctx.audit_text("backup_sha256", &hex(backup_hash)),
        None => ctx.audit_text("source", "the log of a surviving node"),
    }
    ctx.audit_count("node", node.0);
    ctx.audit_count("compromised", u64::from(*compromised));
    ctx.audit_count("keys", keys);
    ctx.audit_count("destructions_postponed", postponed);
    ctx.audit_count("namespaces_quarantined", namespaces);
    ctx.audit_count("entries_replayed", *replayed_count);
    let unquarantined = match backup_hash {
        Some(_) => "none: the backup log is complete",
        None => "none: the node has every protected entry, or the operator confirmed that it was up to date",
    };
    let reason = ctx.state.pending_review().quarantine_reason.or(*quarantine);
    ctx.audit_text("quarantine", reason.map_or(unquarantined, |reason| reason.as_str()));
    if *compromised {
        compromise::begin(ctx, None);
    }
    Ok(Reply::Node(node))
}

/// Returns the new node's ID. Skips IDs that lost generations may have assigned after the backup, because audit logs
/// carry them.
fn next_node_id(ctx: &ApplyContext<'_>, generations: u64) -> Result<NodeId, Refusal> {
    let ahead = ctx.state.progress().last_node.0.saturating_add(NODE_ID_STEP / 2);
    let first = ahead.checked_next_multiple_of(NODE_ID_STEP);
    let extra = NODE_ID_STEP.checked_mul(generations.saturating_sub(1));
    let number = first.zip(extra).and_then(|(first, extra)| first.checked_add(extra));
    number.map(NodeId).ok_or_else(|| Refusal::new(Reason::LimitExceeded, "all node IDs have been used"))
}

/// Removes all nodes of the lost generation, and lists their committed audit log heads in the audit record.
fn remove_all_nodes(ctx: &mut ApplyContext<'_>) {
    let nodes: Vec<_> = ctx.state.nodes().map(|(id, node)| (id, node.info.spki)).collect();
    let mut audit_heads = String::new();
    for (id, spki) in nodes {
        if let Some(report) = ctx.state.report(id) {
            audit_heads.push_str(&format!("{id} {} {} ", report.audit_size, hex(&report.audit_root)));
        }
        ctx.state.put_revoked_spki(spki, Principal::Node(id));
        ctx.state.remove_node(id);
    }
    ctx.audit_text("audit_heads", audit_heads.trim_end());
}

/// Advances every key past the version numbers that lost generations may have used.
fn skip_versions(ctx: &mut ApplyContext<'_>, generations: u64) -> u64 {
    let generations = u32::try_from(generations).unwrap_or(u32::MAX);
    let keys: Vec<_> = ctx.state.key_table().iter().map(|(name, key)| (name.clone(), key.clone())).collect();
    let count = keys.len() as u64;
    for ((namespace, name), mut key) in keys {
        key.skip_lost_versions(generations, ctx.revision);
        ctx.state.put_key(namespace, name, key);
    }
    count
}

/// Quarantines all undestroyed namespaces if there is a `reason`, and returns the number of quarantined namespaces.
fn quarantine_namespaces(ctx: &mut ApplyContext<'_>, reason: Option<QuarantineReason>) -> u64 {
    if let Some(reason) = reason {
        let names: Vec<NamespaceName> = ctx.state.undestroyed_namespaces().map(|(name, _)| name.clone()).collect();
        for name in &names {
            ctx.state.put_quarantine(name.clone(), Quarantine { reason, since: ctx.now.wall, revision: ctx.revision });
            ctx.bump_namespace_revision(name);
        }
    }
    ctx.state.quarantines().count() as u64
}
