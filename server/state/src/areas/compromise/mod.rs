//! Recovers from a compromised node by replacing every cluster-level secret that it held
//! (`docs/spec/compromise-recovery.md`). This file has the steps, and `exposure` finds what is still exposed.

pub(crate) mod exposure;

use types::{Action, CertificateIssuerName, NodeId, Reason, Refusal, Revision, SpkiHash};

use crate::areas::access::{access_tokens, aws_sessions, join_tokens};
use crate::areas::checks;
use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::areas::description::{Actor, Description, Impact, Target};
use crate::areas::identity::svid_root;
use crate::areas::pki::issuers;
use crate::areas::seal::{peer_unseal, root_keys};
use crate::limits::{KEYS_MARKED_PER_ENTRY, NODES_MAX, PREVIOUS_KEY_SETS_MAX};
use crate::model::{
    ApiTls, CertificateIssuer, Cluster, CompromiseCommand, CompromiseRecovery, CompromiseStep, KeyReplacement,
    Namespace, PreviousClusterKey, Reply,
};
use crate::queries::page::range_after;
use crate::store::State;

pub(crate) fn describe(command: &CompromiseCommand) -> Description<'_> {
    let by_admin = |action, impact| {
        let target = Target::cluster().with_revision(|state| state.compromise_recovery().map(|row| row.revision));
        Description::new(action, target, Actor::Caller, impact)
    };
    // A full disk must not stop these steps, so they do not count as growing the state.
    let by_leader = |target| Description::new(Action::AdvanceRecovery, target, Actor::AnyNode, Impact::NONE);
    match command {
        CompromiseCommand::Start => by_admin(Action::StartRecovery, Impact::REVOKES),
        // A node that uses the previous keys a little longer gives their holder nothing.
        CompromiseCommand::Finish { .. } => by_admin(Action::FinishRecovery, Impact::NONE),
        CompromiseCommand::RotateRootKey { .. } | CompromiseCommand::ReplaceKeys(_) | CompromiseCommand::MarkKeys => {
            by_leader(Target::cluster())
        }
        CompromiseCommand::RenewIssuer { name, .. } => by_leader(Target::named(format!("certificateIssuers/{name}"))),
    }
}

pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &CompromiseCommand) -> HandlerResult {
    match command {
        CompromiseCommand::Start => {
            ctx.state.check_key_set_capacity()?;
            begin(ctx, None);
            Ok(Reply::Done)
        }
        CompromiseCommand::RotateRootKey { recovery } => rotate_root_key(ctx, *recovery),
        CompromiseCommand::ReplaceKeys(replacement) => replace_keys(ctx, replacement),
        CompromiseCommand::MarkKeys => mark_keys(ctx),
        CompromiseCommand::RenewIssuer { name, key, chain } => {
            let row = due_issuer(ctx.state, name)?;
            let reply = issuers::add_version(ctx, name, row, key, chain.as_deref())?;
            if chain.is_some() && ctx.state.svid_issuer() == Some(name) {
                svid_root::require_confirmation(ctx);
            }
            ctx.audit_text("step", "issuer renewed");
            Ok(reply)
        }
        CompromiseCommand::Finish { force } => finish(ctx, *force),
    }
}

impl State {
    /// Returns the latest compromise recovery, which may be finished.
    #[must_use]
    pub fn compromise_recovery(&self) -> Option<&CompromiseRecovery> {
        self.compromise_row().get(&())
    }

    /// Returns the compromise recovery that no admin has finished yet.
    #[must_use]
    pub fn unfinished_recovery(&self) -> Option<&CompromiseRecovery> {
        self.compromise_recovery().filter(|row| row.finished.is_none())
    }

    /// Returns the replaced cluster keys, oldest first. The position of each is the number of its key set.
    #[must_use]
    pub fn previous_cluster_keys(&self) -> &[PreviousClusterKey] {
        self.compromise_recovery().map(|row| row.previous_keys.as_slice()).unwrap_or_default()
    }

    /// Returns whether a recovery has replaced the cluster key with this hash.
    #[must_use]
    pub fn is_previous_cluster_key(&self, hash: SpkiHash) -> bool {
        self.previous_cluster_keys().iter().any(|key| ca::spki_hash(&key.spki) == hash)
    }

    /// Returns the number of the current key set, which is how often the cluster key has been replaced.
    #[must_use]
    pub fn key_set(&self) -> u32 {
        u32::try_from(self.previous_cluster_keys().len()).unwrap_or(u32::MAX)
    }

    /// Checks that the keys can be replaced once more.
    ///
    /// # Errors
    /// Returns `LimitExceeded` if they have been replaced too often.
    pub fn check_key_set_capacity(&self) -> Result<(), Refusal> {
        if self.previous_cluster_keys().len() < PREVIOUS_KEY_SETS_MAX {
            return Ok(());
        }
        let message = format!(
            "the cluster key has been replaced {PREVIOUS_KEY_SETS_MAX} times, which is the limit: move to a new cluster"
        );
        refuse(Reason::LimitExceeded, message)
    }
}

/// Starts a recovery, or starts the steps of an unfinished one again, and ends the credentials that a node can derive.
/// `node` is the compromised node, if there is one. It cannot fail, so a removal or a restore can call it at any point.
pub(crate) fn begin(ctx: &mut ApplyContext<'_>, node: Option<NodeId>) {
    let mut nodes = ctx.state.unfinished_recovery().map(|row| row.nodes.clone()).unwrap_or_default();
    nodes.extend(node);
    if nodes.len() > NODES_MAX {
        nodes.pop_first();
    }
    let previous_keys = ctx.state.previous_cluster_keys().to_vec();
    ctx.state.put_compromise(CompromiseRecovery {
        nodes,
        started: ctx.now.wall,
        revision: ctx.revision,
        step: CompromiseStep::LeavingRaft,
        api_root: None,
        exposed_subjects: 0,
        finished: None,
        previous_keys,
    });
    if let Some(tls) = ctx.state.api_tls().cloned() {
        ctx.state.put_api_tls(ApiTls { prepared: None, ..tls });
    }
    peer_unseal::remove_grants(ctx, |_, _| true);
    end_tokens(ctx);
    delete_acme_keys(ctx);
    // The node could use the issuer's key, even in an HSM.
    svid_root::require_confirmation(ctx);
    ctx.bump_global_revision();
    ctx.audit_text("recovery", "started");
}

/// Advances the recovery that waits for the root key that was just activated. Ends the tokens that were created since
/// the recovery started, because their secrets derive from the exposed root key too.
pub(crate) fn root_key_activated(ctx: &mut ApplyContext<'_>) {
    let row = ctx.state.compromise_recovery().filter(|row| row.step == CompromiseStep::RotatingRootKey).cloned();
    let Some(row) = row else { return };
    ctx.state.put_compromise(CompromiseRecovery { step: CompromiseStep::ReplacingKeys, ..row });
    let count = end_tokens(ctx);
    ctx.audit_count("revoked_tokens", count);
}

/// Starts the rotation to a root key that no removed node can have generated or received. A restore abandons that
/// rotation, so it can be due a second time.
fn rotate_root_key(ctx: &mut ApplyContext<'_>, recovery: Revision) -> HandlerResult {
    let is_abandoned = ctx.state.staged_root().is_none();
    let row = due_step(ctx.state, |row| {
        row.revision == recovery
            && (row.step == CompromiseStep::LeavingRaft || row.step == CompromiseStep::RotatingRootKey && is_abandoned)
    })?;
    root_keys::restart(ctx)?;
    ctx.state.put_compromise(CompromiseRecovery { step: CompromiseStep::RotatingRootKey, ..row });
    ctx.audit_text("step", "root key rotation started");
    Ok(Reply::Done)
}

fn replace_keys(ctx: &mut ApplyContext<'_>, new: &KeyReplacement) -> HandlerResult {
    let KeyReplacement { recovery, root_epoch, cluster_spki, cluster_key, namespace_keys, api_root } = new;
    let mut row = due_step(ctx.state, |row| row.revision == *recovery && row.step == CompromiseStep::ReplacingKeys)?;
    ctx.state.check_key_set_capacity()?;
    // The activation of a staged root key may be in flight with the old keys in it, and would bring them back.
    if *root_epoch != ctx.state.root_epoch() || ctx.state.staged_root().is_some() {
        return refuse(Reason::NotDue, "the root key is being rotated again");
    }
    if !ctx.state.undestroyed_namespaces().map(|(name, _)| name).eq(namespace_keys.iter().map(|(name, _)| name)) {
        return refuse(Reason::NotDue, "the namespaces have changed since their keys were generated");
    }
    for key in namespace_keys.iter().map(|(_, key)| key).chain([cluster_key]) {
        checks::wrapped(&key.wrapped)?;
        checks::wrapped(&key.previous_wrapped)?;
    }
    checks::wrapped(&api_root.key_wrapped)?;
    let cluster = ctx.state.require_cluster()?.clone();

    for (name, key) in namespace_keys {
        let Some(mut namespace) = ctx.state.namespace(name).cloned() else { continue };
        row.exposed_subjects = row.exposed_subjects.saturating_add(ctx.state.subject_counts(name).0);
        namespace.previous_keks.push(key.previous_wrapped.clone());
        ctx.state.put_namespace(name.clone(), Namespace { kek_wrapped: key.wrapped.clone(), ..namespace });
    }
    ctx.audit_text("step", "keys replaced");
    ctx.audit_text("previous_cluster_key", &ca::spki_hash(&cluster.spki).to_hex());
    ctx.audit_text("cluster_key", &ca::spki_hash(cluster_spki).to_hex());
    ctx.audit_text("next_api_root", &api_root.id.to_hex());
    ctx.audit_count("namespace_keys", namespace_keys.len() as u64);
    row.previous_keys.push(PreviousClusterKey {
        spki: cluster.spki.clone(),
        key_wrapped: cluster_key.previous_wrapped.clone(),
        generation: cluster.generation,
        replaced_by: ctx.revision,
        replaced: ctx.now.wall,
        is_pinnable: true,
    });
    ctx.state.put_cluster(Cluster { spki: cluster_spki.clone(), key_wrapped: cluster_key.wrapped.clone(), ..cluster });
    let step = CompromiseStep::MarkingKeys { after: None };
    ctx.state.put_compromise(CompromiseRecovery { step, api_root: Some(api_root.clone()), ..row });
    // The secrets of those that were created since the recovery started derive from the previous cluster key.
    let count = delete_acme_keys(ctx);
    ctx.audit_count("acme_keys_deleted", count);
    ctx.bump_global_revision();
    ctx.bump_trust_revision();
    Ok(Reply::Done)
}

/// Makes a batch of keys due for rotation. One entry for all keys would block `apply` for too long.
fn mark_keys(ctx: &mut ApplyContext<'_>) -> HandlerResult {
    let Some(row @ CompromiseRecovery { step: CompromiseStep::MarkingKeys { after }, .. }) =
        ctx.state.compromise_recovery()
    else {
        return not_due();
    };
    let row = row.clone();
    let state = &*ctx.state;
    let batch: Vec<_> = state.key_table().range(range_after(after.as_ref())).take(KEYS_MARKED_PER_ENTRY).collect();
    let step = match batch.last() {
        Some((path, _)) if batch.len() == KEYS_MARKED_PER_ENTRY => {
            CompromiseStep::MarkingKeys { after: Some((*path).clone()) }
        }
        _ => CompromiseStep::Marked,
    };
    let marked: Vec<_> = batch
        .into_iter()
        .filter(|((namespace, _), key)| {
            state.check_not_destroyed(namespace).is_ok() && state.manual_rotation_reason(key).is_none()
        })
        .filter_map(|(path, key)| {
            let exposed_through = state.last_exposed_version(key)?;
            Some((path.clone(), kms::Key { exposed_through, ..key.clone() }))
        })
        .collect();
    ctx.audit_text("step", "keys made due");
    ctx.audit_count("keys", marked.len() as u64);
    for ((namespace, name), key) in marked {
        ctx.state.put_key(namespace, name, key);
    }
    ctx.state.put_compromise(CompromiseRecovery { step, ..row });
    Ok(Reply::Done)
}

fn finish(ctx: &mut ApplyContext<'_>, force: bool) -> HandlerResult {
    let Some(mut row) = ctx.state.unfinished_recovery().cloned() else {
        return refuse(Reason::PreconditionFailed, "no recovery is in progress");
    };
    let Some(api_root) = row.api_root.take() else {
        let message = "the cluster key has not been replaced yet: see `chancery cluster recovery status`";
        return refuse(Reason::PreconditionFailed, message);
    };
    let remaining = ctx.state.remaining_recovery_work();
    if !force && !remaining.is_empty() {
        let message = format!(
            "the recovery cannot be finished, because {}: see `chancery cluster recovery status`, or pass `--force`",
            remaining.join(" and ")
        );
        return refuse(Reason::PreconditionFailed, message);
    }
    ctx.audit_text("api_root", &api_root.id.to_hex());
    ctx.audit_text("remaining", &remaining.join(" and "));
    ctx.audit_count("forced", u64::from(force));
    let names = ctx.state.api_tls().map(|tls| tls.names.clone()).unwrap_or_default();
    ctx.state.put_api_tls(ApiTls { active: api_root, prepared: None, names });
    row.previous_keys.iter_mut().for_each(|key| key.is_pinnable = false);
    ctx.state.put_compromise(CompromiseRecovery { finished: Some(ctx.now.wall), ..row });
    ctx.bump_trust_revision();
    Ok(Reply::Done)
}

/// Deletes all join tokens and revokes all other tokens and AWS credentials. Returns the number of tokens.
pub(crate) fn end_tokens(ctx: &mut ApplyContext<'_>) -> u64 {
    let removed = join_tokens::remove_where(ctx, |_| true);
    aws_sessions::revoke_all(ctx);
    access_tokens::revoke_where(ctx, |_, _| true).saturating_add(removed)
}

/// Deletes all ACME keys, and returns their number.
pub(crate) fn delete_acme_keys(ctx: &mut ApplyContext<'_>) -> u64 {
    let keys: Vec<_> = ctx.state.acme_key_table().iter().map(|(key, _)| key.clone()).collect();
    for key in &keys {
        ctx.state.remove_acme_key(key);
    }
    keys.len() as u64
}

fn due_step(state: &State, is_due: impl Fn(&CompromiseRecovery) -> bool) -> Result<CompromiseRecovery, Refusal> {
    state.compromise_recovery().filter(|row| is_due(row)).cloned().map_or_else(not_due, Ok)
}

fn due_issuer(state: &State, name: &CertificateIssuerName) -> Result<CertificateIssuer, Refusal> {
    state.issuer_renewals_due().find(|(due, _)| *due == name).map(|(_, row)| row.clone()).map_or_else(not_due, Ok)
}

fn not_due<T>() -> Result<T, Refusal> {
    refuse(Reason::NotDue, "this step of the recovery is not due")
}
