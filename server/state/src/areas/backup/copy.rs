//! Turns a restored state into that of a copy (`docs/spec/copy.md`). A copy keeps the original's data and
//! configuration, and none of the keys by which others recognize the original.

use types::{AgentName, ClusterId, Principal, Reason, Refusal, SpkiHash};

use crate::areas::access::roles;
use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::areas::pki::issuers;
use crate::areas::{compromise, protection};
use crate::model::{ApiTls, Cluster, CompromiseStep, Namespace, NewCopy, Reply, RootKeys, SvidRoot};
use crate::store::State;

impl State {
    /// Returns the cluster that this one is a copy of, or `None` if it is not a copy.
    #[must_use]
    pub fn original(&self) -> Option<ClusterId> {
        self.original_row().get(&()).copied()
    }
}

/// Gives the state its own cluster ID and keys. The next entry must open a generation, which removes the nodes.
pub(crate) fn make_copy(ctx: &mut ApplyContext<'_>, new: &NewCopy) -> HandlerResult {
    let original = ctx.state.require_cluster()?.clone();
    check_replaces_everything(ctx.state, &original, new)?;

    ctx.audit_text("copy_of", &original.id.to_hex());
    ctx.audit_text("cluster_key", &ca::spki_hash(&new.cluster_spki).to_hex());
    ctx.audit_text("api_root", &new.api_root.id.to_hex());
    ctx.state.put_original(original.id);
    ctx.state.put_cluster(Cluster {
        id: new.cluster,
        spki: new.cluster_spki.clone(),
        key_wrapped: new.cluster_key_wrapped.clone(),
        ..original
    });
    replace_root_key(ctx, new);
    replace_previous_cluster_keys(ctx, new);
    replace_certificate_authorities(ctx, new);
    // The original derived their secrets, and still accepts them.
    let tokens = compromise::end_tokens(ctx);
    let acme_keys = compromise::delete_acme_keys(ctx);
    remove_agents(ctx);
    protection::reset(ctx, None);
    ctx.bump_global_revision();
    ctx.bump_bundle_revision();
    ctx.audit_count("issuers_replaced", new.issuers.len() as u64);
    ctx.audit_count("revoked_tokens", tokens);
    ctx.audit_count("acme_keys_deleted", acme_keys);
    Ok(Reply::Done)
}

/// Refuses a command that would leave one of the original's keys in use, or lose a namespace's key.
fn check_replaces_everything(state: &State, original: &Cluster, new: &NewCopy) -> Result<(), Refusal> {
    let namespaces = state.undestroyed_namespaces().map(|(name, _)| name);
    let issuers = state.certificate_issuers().map(|(name, _)| name);
    let is_complete = new.cluster != original.id
        && new.cluster_spki != original.spki
        && new.previous_cluster_keys.len() == state.previous_cluster_keys().len()
        && namespaces.eq(new.namespace_keys.iter().map(|(name, _)| name))
        && issuers.eq(new.issuers.iter().map(|(name, ..)| name));
    if is_complete {
        return Ok(());
    }
    refuse(Reason::PreconditionFailed, "a copy must replace the cluster's ID and all of its keys")
}

fn replace_root_key(ctx: &mut ApplyContext<'_>, new: &NewCopy) {
    for (name, kek_wrapped) in &new.namespace_keys {
        if let Some(row) = ctx.state.namespace(name).cloned() {
            ctx.state.put_namespace(name.clone(), Namespace { kek_wrapped: kek_wrapped.clone(), ..row });
        }
    }
    if let Some(row) = ctx.state.root_keys().cloned() {
        let id = row.id.and(Some(new.root_id));
        ctx.state.put_root_keys(RootKeys { id, revision: ctx.revision, ..row });
    }
}

/// Also ends a compromise recovery, whose remaining steps would replace the copy's cluster key.
fn replace_previous_cluster_keys(ctx: &mut ApplyContext<'_>, new: &NewCopy) {
    let Some(mut row) = ctx.state.compromise_recovery().cloned() else { return };
    for (key, (spki, key_wrapped)) in row.previous_keys.iter_mut().zip(&new.previous_cluster_keys) {
        key.spki.clone_from(spki);
        key.key_wrapped.clone_from(key_wrapped);
        key.is_pinnable = false;
    }
    row.step = CompromiseStep::Marked;
    row.api_root = None;
    row.finished = row.finished.or(Some(ctx.now.wall));
    ctx.state.put_compromise(row);
}

/// Replaces the API root and the issuers' keys, and empties the bundle. The copy's node then adds its own authority.
fn replace_certificate_authorities(ctx: &mut ApplyContext<'_>, new: &NewCopy) {
    let names = ctx.state.api_tls().map(|tls| tls.names.clone()).unwrap_or_default();
    ctx.state.put_api_tls(ApiTls { active: new.api_root.clone(), prepared: None, names });
    for (name, key, chain) in &new.issuers {
        issuers::replace_versions(ctx, name, key, chain);
    }
    let authorities: Vec<SpkiHash> = ctx.state.authorities().map(|authority| authority.key).collect();
    for key in &authorities {
        ctx.state.remove_authority(key);
    }
    ctx.state.remove_external_authorities();
    if let Some(issuer) = ctx.state.svid_root_row().get(&()).map(|row| row.issuer.clone()) {
        ctx.state.put_svid_root(SvidRoot { issuer, ..SvidRoot::default() });
    }
}

/// Removes the original's agents, for which every new authority would wait. Bans stay.
fn remove_agents(ctx: &mut ApplyContext<'_>) {
    let agents = ctx.state.agent_table().iter().filter(|(_, row)| !row.banned);
    let names: Vec<AgentName> = agents.map(|(name, _)| name.clone()).collect();
    ctx.audit_count("agents_removed", names.len() as u64);
    // The record has no room for the roles of every agent.
    let detail = std::mem::take(&mut ctx.detail);
    for name in names {
        ctx.state.remove_agent(&name);
        ctx.state.remove_posture(&name);
        roles::remove_principal(ctx, &Principal::Agent(name));
    }
    ctx.detail = detail;
}
