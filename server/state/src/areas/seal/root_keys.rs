//! Handles root key rotation (`docs/spec/seal.md`). A new root key is requested, generated, confirmed by every node,
//! and then activated. The state holds only epochs and IDs; the keys are on the nodes' own disks.

use std::collections::BTreeSet;

use types::{Action, NamespaceName, NodeId, Reason, Refusal, RootId};

use crate::areas::checks;
use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::areas::description::{Actor, Description, Impact, Target};
use crate::model::{Cluster, CompromiseStep, Namespace, ROOT_EPOCH_FIRST, Reply, RootKeyCommand, RootKeys, StagedRoot};
use crate::store::State;

/// Maximum size of the public data of new shares: a public key and 32 verifiers in hexadecimal, plus metadata.
const QUORUM_BYTES_MAX: usize = 8_192;

pub(crate) fn describe(command: &RootKeyCommand) -> Description<'_> {
    let rotation = || Target::cluster().with_revision(|state| state.root_keys().map(|row| row.revision));
    let staged = |epoch: &u32| Target::named(format!("root-keys/{epoch}"));
    // The root key only wraps other keys, so none of these commands revokes access.
    let (action, target, actor) = match command {
        RootKeyCommand::Rotate { .. } => (Action::RotateRootKey, rotation(), Actor::Caller),
        RootKeyCommand::CancelRotation => (Action::CancelRootKeyRotation, rotation(), Actor::Caller),
        RootKeyCommand::Stage { epoch, .. } | RootKeyCommand::Activate { epoch, .. } => {
            (Action::AdvanceRootKey, staged(epoch), Actor::AnyNode)
        }
        RootKeyCommand::Confirm { node, epoch, .. } => (Action::AdvanceRootKey, staged(epoch), Actor::Node(*node)),
    };
    Description::new(action, target, actor, Impact::NONE)
}

pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &RootKeyCommand) -> HandlerResult {
    match command {
        RootKeyCommand::Rotate { quorum } => begin(ctx, quorum.as_deref()),
        RootKeyCommand::CancelRotation => cancel(ctx),
        RootKeyCommand::Stage { epoch, id } => stage(ctx, *epoch, *id),
        RootKeyCommand::Confirm { node, epoch, id } => confirm(ctx, *node, *epoch, *id),
        RootKeyCommand::Activate { epoch, id, keks_wrapped, cluster_key_wrapped } => {
            activate(ctx, *epoch, *id, keks_wrapped, cluster_key_wrapped)
        }
    }
}

impl State {
    /// Returns the epoch of the active root key.
    #[must_use]
    pub fn root_epoch(&self) -> u32 {
        self.root_keys().map_or(ROOT_EPOCH_FIRST, |row| row.epoch)
    }

    /// Returns the root key state, or `None` if no rotation was ever started.
    #[must_use]
    pub fn root_keys(&self) -> Option<&RootKeys> {
        self.root_keys_row().get(&())
    }

    /// Returns the staged root key of the rotation in progress.
    #[must_use]
    pub fn staged_root(&self) -> Option<&StagedRoot> {
        self.root_keys().and_then(|row| row.staged.as_ref())
    }

    /// Returns the nodes that have not confirmed the staged root key yet.
    pub fn nodes_missing_staged_root(&self) -> impl Iterator<Item = NodeId> {
        let staged = self.staged_root();
        let nodes = self.nodes().map(|(id, _)| id);
        nodes.filter(move |id| staged.is_some_and(|staged| !staged.confirmed.contains(id)))
    }

    /// Whether any current node has confirmed the staged root key. Removed nodes do not count.
    #[must_use]
    pub fn has_staged_root_confirmation(&self) -> bool {
        self.staged_root().is_some_and(|staged| staged.confirmed.iter().any(|node| self.node(*node).is_some()))
    }
}

/// Starts a root key rotation.
fn begin(ctx: &mut ApplyContext<'_>, quorum: Option<&[u8]>) -> HandlerResult {
    let row = current(ctx);
    if let Some(staged) = &row.staged {
        let message = format!(
            "the rotation to root key {} is already in progress{}: see `chancery seal status`, or cancel it with \
             `chancery seal rotate-root-key --cancel`",
            staged.epoch,
            waiting_suffix(ctx)
        );
        return refuse(Reason::PreconditionFailed, message);
    }
    if quorum.is_some_and(|quorum| quorum.is_empty() || quorum.len() > QUORUM_BYTES_MAX) {
        return refuse(Reason::InvalidArgument, "the public data of the new shares is empty or too large");
    }
    let Some(epoch) = row.epoch.checked_add(1) else {
        return refuse(Reason::LimitExceeded, "all root key epochs have been used");
    };
    let staged = StagedRoot {
        epoch,
        id: None,
        quorum: quorum.map(<[u8]>::to_vec),
        requested_by: ctx.actor.clone(),
        since: ctx.now.wall,
        confirmed: BTreeSet::new(),
    };
    put(ctx, RootKeys { staged: Some(staged), ..row });
    ctx.audit_count("epoch", epoch.into());
    ctx.audit_count("new_shares", quorum.is_some().into());
    Ok(Reply::Done)
}

/// Starts a root key rotation for a compromise recovery. If one is in progress, a compromised node may have its key, so
/// the leader must generate another. New shares that it includes are kept, because their holders already have them.
pub(crate) fn restart(ctx: &mut ApplyContext<'_>) -> HandlerResult {
    let row = current(ctx);
    let Some(staged) = row.staged.clone() else { return begin(ctx, None) };
    ctx.audit_count("epoch", staged.epoch.into());
    put(ctx, RootKeys { staged: Some(StagedRoot { id: None, confirmed: BTreeSet::new(), ..staged }), ..row });
    Ok(Reply::Done)
}

/// Cancels the rotation. Nodes then delete the staged key, which has never encrypted anything.
fn cancel(ctx: &mut ApplyContext<'_>) -> HandlerResult {
    let row = current(ctx);
    let Some(staged) = &row.staged else {
        return refuse(Reason::PreconditionFailed, "no root key rotation is in progress");
    };
    if ctx.state.compromise_recovery().is_some_and(|recovery| recovery.step == CompromiseStep::RotatingRootKey) {
        let message = format!(
            "the recovery from a compromise needs this rotation{}: unseal or remove the nodes that hold it up",
            waiting_suffix(ctx)
        );
        return refuse(Reason::PreconditionFailed, message);
    }
    ctx.audit_count("epoch", staged.epoch.into());
    put(ctx, RootKeys { staged: None, ..row });
    Ok(Reply::Done)
}

/// Abandons a root key rotation that was in progress before a restore. Only the nodes of the lost cluster had the
/// staged key, and the holders of the new Shamir shares may since have been told to discard their shares.
pub(crate) fn abandon_staged(ctx: &mut ApplyContext<'_>) {
    let row = current(ctx);
    if let Some(staged) = &row.staged {
        ctx.audit_count("canceled_root_epoch", staged.epoch.into());
        put(ctx, RootKeys { staged: None, ..row });
    }
}

/// Stages the root key that the leader generated. Existing confirmations are cleared, because this key may replace an
/// earlier staged key that was lost with the node that generated it.
fn stage(ctx: &mut ApplyContext<'_>, epoch: u32, id: RootId) -> HandlerResult {
    let (row, staged) = find_staged(ctx, epoch)?;
    if ctx.state.has_staged_root_confirmation() {
        return refuse(Reason::PreconditionFailed, format!("a node has already confirmed root key {epoch}"));
    }
    let regenerated = staged.id.is_some();
    put(ctx, RootKeys { staged: Some(StagedRoot { id: Some(id), confirmed: BTreeSet::new(), ..staged }), ..row });
    ctx.audit_text("step", if regenerated { "regenerated" } else { "generated" });
    ctx.audit_text("root_id", &id.to_hex());
    Ok(Reply::Done)
}

/// Records that a node has stored the staged key on disk.
fn confirm(ctx: &mut ApplyContext<'_>, node: NodeId, epoch: u32, id: RootId) -> HandlerResult {
    let (row, mut staged) = find_staged_with_id(ctx, epoch, id)?;
    ctx.state.find_node(node)?;
    staged.confirmed.insert(node);
    put(ctx, RootKeys { staged: Some(staged), ..row });
    ctx.audit_text("step", "confirmed");
    ctx.audit_text("root_id", &id.to_hex());
    Ok(Reply::Done)
}

/// Activates the staged key. Every current node must have confirmed it, and every wrapped key must have been rewrapped
/// under it. A key that was left out would be lost with the old root key.
fn activate(
    ctx: &mut ApplyContext<'_>,
    epoch: u32,
    id: RootId,
    keks: &[(NamespaceName, Vec<u8>)],
    cluster_key: &[u8],
) -> HandlerResult {
    let (row, _) = find_staged_with_id(ctx, epoch, id)?;
    let missing = waiting_suffix(ctx);
    if !missing.is_empty() {
        return refuse(Reason::PreconditionFailed, format!("root key {epoch} cannot be activated yet{missing}"));
    }
    checks::wrapped(cluster_key)?;
    let namespace_names = ctx.state.undestroyed_namespaces().map(|(name, _)| name);
    if !namespace_names.eq(keks.iter().map(|(name, _)| name)) {
        return refuse(Reason::PreconditionFailed, "the namespaces have changed since their keys were wrapped");
    }
    keks.iter().try_for_each(|(_, wrapped)| checks::wrapped(wrapped))?;
    let cluster = ctx.state.require_cluster()?.clone();

    for (name, kek_wrapped) in keks {
        if let Some(namespace) = ctx.state.namespace(name).cloned() {
            ctx.state.put_namespace(name.clone(), Namespace { kek_wrapped: kek_wrapped.clone(), ..namespace });
        }
    }
    ctx.state.put_cluster(Cluster { key_wrapped: cluster_key.to_vec(), ..cluster });
    put(ctx, RootKeys { epoch, id: Some(id), since: Some(ctx.now.wall), staged: None, ..row });
    // Makes an in-flight namespace creation fail its preconditions, so that its key-encryption key is wrapped again
    // under the new root key.
    ctx.bump_global_revision();
    ctx.audit_text("step", "active");
    ctx.audit_text("root_id", &id.to_hex());
    ctx.audit_count("namespace_keys", keks.len() as u64);
    Ok(Reply::Done)
}

fn current(ctx: &ApplyContext<'_>) -> RootKeys {
    ctx.state.root_keys().cloned().unwrap_or(RootKeys {
        epoch: ROOT_EPOCH_FIRST,
        id: None,
        since: None,
        staged: None,
        revision: ctx.revision,
    })
}

fn put(ctx: &mut ApplyContext<'_>, row: RootKeys) {
    let revision = ctx.revision;
    ctx.state.put_root_keys(RootKeys { revision, ..row });
}

fn find_staged(ctx: &ApplyContext<'_>, epoch: u32) -> Result<(RootKeys, StagedRoot), Refusal> {
    let row = current(ctx);
    match row.staged.clone().filter(|staged| staged.epoch == epoch) {
        Some(staged) => Ok((row, staged)),
        None => refuse(Reason::PreconditionFailed, format!("no rotation to root key {epoch} is in progress")),
    }
}

fn find_staged_with_id(ctx: &ApplyContext<'_>, epoch: u32, id: RootId) -> Result<(RootKeys, StagedRoot), Refusal> {
    let (row, staged) = find_staged(ctx, epoch)?;
    if staged.id != Some(id) {
        return refuse(Reason::PreconditionFailed, format!("staged root key {epoch} has been replaced by another key"));
    }
    Ok((row, staged))
}

/// Returns a message suffix that lists the nodes that have not confirmed, or an empty string if all have.
fn waiting_suffix(ctx: &ApplyContext<'_>) -> String {
    let names: Vec<String> = ctx.state.nodes_missing_staged_root().map(|node| node.to_string()).collect();
    if names.is_empty() { String::new() } else { format!(" (waiting for {})", names.join(", ")) }
}
