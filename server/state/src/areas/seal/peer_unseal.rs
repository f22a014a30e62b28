//! Handles peer unseal, in which the leader sends the root key to a restarted node (`docs/spec/seal.md`). This covers
//! the cluster-wide setting, unseal grants, and the key transfer, which is committed before the key is sent.

use types::{Action, Millis, Moment, NodeId, Principal, Reason, Refusal, Revision};

use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::areas::description::{Actor, Description, Impact, Target};
use crate::limits::{PEER_UNSEAL_COOLDOWN, PEER_UNSEAL_GRANT_TTL, PEER_UNSEAL_WINDOW};
use crate::model::{KeyTransfer, PeerUnseal, PeerUnsealCommand, Reply, UnsealGrant};
use crate::store::State;

/// The reason that a key transfer is allowed.
enum TransferReason {
    /// This admin granted it.
    Granted(Principal),
    /// The voter was online recently. Contains the time that it has been offline.
    RecentlyOnline(Millis),
}

pub(crate) fn describe(command: &PeerUnsealCommand) -> Description<'_> {
    let revision = |state: &State| state.peer_unseal().map(|row| row.revision);
    // These commands need not wait for every node to apply them (no fence). A root key transfer is itself a log entry,
    // so it is checked against all earlier commands.
    match command {
        PeerUnsealCommand::SetEnabled { enabled } => {
            let target = Target::cluster().with_revision(revision);
            Description::new(Action::SetPeerUnseal, target, Actor::Caller, Impact::NONE).exempt_if(move |_| !*enabled)
        }
        PeerUnsealCommand::Approve { node } => {
            let target = Target::node(*node).with_revision(revision);
            Description::new(Action::ApproveUnseal, target, Actor::Caller, Impact::NONE)
        }
        // A node that is sealed manually cancels its own grant.
        PeerUnsealCommand::CancelGrant { node } => {
            let target = Target::node(*node).with_revision(revision);
            let actor = Actor::CallerOrNode(*node);
            Description::new(Action::CancelUnsealGrant, target, actor, Impact::NONE)
        }
        PeerUnsealCommand::TransferRootKey(transfer) => {
            let target = Target::node(transfer.node);
            let actor = Actor::Node(transfer.leader);
            Description::new(Action::ReleaseRoot, target, actor, Impact::NONE)
        }
    }
}

pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &PeerUnsealCommand) -> HandlerResult {
    match command {
        PeerUnsealCommand::SetEnabled { enabled } => set_enabled(ctx, *enabled),
        PeerUnsealCommand::Approve { node } => approve(ctx, *node),
        PeerUnsealCommand::CancelGrant { node } => cancel(ctx, *node),
        PeerUnsealCommand::TransferRootKey(transfer) => record_transfer(ctx, transfer),
    }
}

impl State {
    /// Checks whether a key transfer would be allowed at `now`, so that refused attempts need no log entry. The leader
    /// passes its own time, so that a long stop counts even before wall time has followed the clocks.
    ///
    /// # Errors
    /// Returns the refusal that applying the transfer would produce.
    pub fn check_key_transfer(&self, transfer: &KeyTransfer, now: Moment) -> Result<(), Refusal> {
        authorize_transfer(self, transfer, now).map(drop)
    }

    /// Returns the peer unseal state, or `None` if it was never configured, which means disabled.
    #[must_use]
    pub fn peer_unseal(&self) -> Option<&PeerUnseal> {
        self.peer_unseal_row().get(&())
    }
}

/// Enables or disables peer unseal. Disabling it deletes all grants.
fn set_enabled(ctx: &mut ApplyContext<'_>, enabled: bool) -> HandlerResult {
    let before = current(ctx);
    let grants = if enabled { before.grants } else { Default::default() };
    ctx.audit_flag_change("peer_unseal", before.enabled, enabled);
    put(ctx, PeerUnseal { enabled, grants, ..before });
    Ok(Reply::Done)
}

/// Grants a voter one key transfer within the next hour, regardless of how long it was offline and where it connects
/// from.
fn approve(ctx: &mut ApplyContext<'_>, node: NodeId) -> HandlerResult {
    let mut row = current(ctx);
    check_enabled(&row)?;
    check_voter(ctx.state, node)?;
    let expires = ctx.now.at_most(PEER_UNSEAL_GRANT_TTL);
    row.grants.retain(|_, grant| !grant.expires.has_passed_for_good(ctx.now));
    row.grants.insert(node, UnsealGrant { expires, granted_by: ctx.actor.clone() });
    put(ctx, row);
    ctx.audit_text("until", &expires.wall().to_rfc3339());
    Ok(Reply::Done)
}

/// Cancels a voter's unseal grant.
fn cancel(ctx: &mut ApplyContext<'_>, node: NodeId) -> HandlerResult {
    match remove_grants(ctx, |other, _| other == node).pop() {
        Some(grant) => ctx.audit_text("approved_by", &grant.granted_by.to_string()),
        None => return refuse(Reason::NotFound, format!("{node} has no unseal grant, or has already used it")),
    }
    Ok(Reply::Done)
}

/// Records a root key transfer that the leader is about to make. The command carries what the leader observed about the
/// connection; all other conditions are checked here. So regardless of which node is leader, a transfer is refused if
/// peer unseal has been disabled or its grant was already used.
fn record_transfer(ctx: &mut ApplyContext<'_>, transfer: &KeyTransfer) -> HandlerResult {
    ctx.audit_count("node", transfer.node.0);
    ctx.audit_text("address", &transfer.address);
    ctx.audit_count("transferred_by", transfer.leader.0);
    let reason = authorize_transfer(ctx.state, transfer, ctx.now)?;
    let mut row = current(ctx);
    match reason {
        TransferReason::Granted(granted_by) => {
            row.grants.remove(&transfer.node);
            ctx.audit_text("cause", "an admin approved it");
            ctx.audit_text("approved_by", &granted_by.to_string());
        }
        TransferReason::RecentlyOnline(offline) => ctx.audit_count("offline_ms", offline.0),
    }
    row.last_transfers.insert(transfer.node, ctx.now.running);
    put(ctx, row);
    Ok(Reply::Done)
}

fn authorize_transfer(state: &State, transfer: &KeyTransfer, now: Moment) -> Result<TransferReason, Refusal> {
    let KeyTransfer { node, leader, address: _, address_verified } = transfer;
    let row = state.peer_unseal().cloned().unwrap_or_default();
    check_enabled(&row)?;
    check_voter(state, *node)?;
    if node == leader {
        return refuse(Reason::PermissionDenied, format!("{node} cannot transfer the root key to itself"));
    }
    let deny = |message: String| {
        let message = format!("{message}: an admin can allow it with `chancery seal approve {node}`");
        refuse(Reason::PermissionDenied, message)
    };
    let is_valid =
        |grant: &&UnsealGrant| !grant.expires.has_passed(now) && state.check_credential(&grant.granted_by, now).is_ok();
    if let Some(grant) = row.grants.get(node).filter(is_valid) {
        return check_rate_limit(&row, *node, now).map(|()| TransferReason::Granted(grant.granted_by.clone()));
    }
    let window = state.report(*node).map(|report| report.at.at_most(PEER_UNSEAL_WINDOW));
    match window.filter(|window| !window.has_passed(now)) {
        Some(window) if *address_verified => {
            let offline = Millis(PEER_UNSEAL_WINDOW.0.saturating_sub(window.remaining(now).0));
            check_rate_limit(&row, *node, now).map(|()| TransferReason::RecentlyOnline(offline))
        }
        Some(_) => deny(format!("{node} is not connecting from its registered address")),
        None => deny(format!("{node} was offline for too long")),
    }
}

/// Rate-limits root key transfers per voter. A voter that just received the key is still unsealing, so a second request
/// may come from an impostor.
fn check_rate_limit(row: &PeerUnseal, node: NodeId, now: Moment) -> Result<(), Refusal> {
    if row.last_transfers.get(&node).is_some_and(|last| now.running.since(*last) < PEER_UNSEAL_COOLDOWN) {
        let message = format!(
            "{node} received the root key a moment ago: the limit is one transfer every {} s",
            PEER_UNSEAL_COOLDOWN.0 / 1_000
        );
        return refuse(Reason::LimitExceeded, message);
    }
    Ok(())
}

/// Cancels the unused unseal grants of an operator that lost its access.
pub(crate) fn cancel_grants_by(ctx: &mut ApplyContext<'_>, operator: &Principal) {
    let dropped = remove_grants(ctx, |_, grant| grant.granted_by == *operator).len();
    ctx.audit_nonzero("grants_canceled", dropped as u64);
}

/// Cancels the grant of a node that was unsealed or removed.
pub(crate) fn cancel_grant_for(ctx: &mut ApplyContext<'_>, node: NodeId) {
    remove_grants(ctx, |other, _| other == node);
}

/// Removes all peer unseal state of a removed node.
pub(crate) fn remove_node(ctx: &mut ApplyContext<'_>, node: NodeId) {
    cancel_grant_for(ctx, node);
    let mut row = current(ctx);
    if row.last_transfers.remove(&node).is_some() {
        put(ctx, row);
    }
}

/// Removes the unseal grants that match, and returns them.
pub(crate) fn remove_grants(
    ctx: &mut ApplyContext<'_>,
    matches: impl Fn(NodeId, &UnsealGrant) -> bool,
) -> Vec<UnsealGrant> {
    let Some(row) = ctx.state.peer_unseal() else { return Vec::new() };
    if !row.grants.iter().any(|(node, grant)| matches(*node, grant)) {
        return Vec::new();
    }
    let mut row = row.clone();
    let removed = row.grants.extract_if(.., |node, grant| matches(*node, grant)).map(|(_, grant)| grant).collect();
    put(ctx, row);
    removed
}

/// Disables peer unseal when a restore starts a new cluster generation. An admin must then enable it again.
pub(crate) fn reset(ctx: &mut ApplyContext<'_>) {
    if current(ctx).revision != Revision::NONE {
        put(ctx, PeerUnseal::default());
    }
}

fn check_enabled(row: &PeerUnseal) -> Result<(), Refusal> {
    if row.enabled {
        return Ok(());
    }
    refuse(
        Reason::PreconditionFailed,
        "peer unseal is disabled: an admin can enable it with `chancery seal peer-unseal on`",
    )
}

fn check_voter(state: &State, node: NodeId) -> Result<(), Refusal> {
    if state.find_node(node)?.is_voter {
        return Ok(());
    }
    refuse(Reason::PermissionDenied, format!("{node} is a learner: only voters can receive the root key from a peer"))
}

fn current(ctx: &ApplyContext<'_>) -> PeerUnseal {
    ctx.state.peer_unseal().cloned().unwrap_or_default()
}

fn put(ctx: &mut ApplyContext<'_>, row: PeerUnseal) {
    let revision = ctx.revision;
    ctx.state.put_peer_unseal(PeerUnseal { revision, ..row });
}
