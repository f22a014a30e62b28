//! Handles the external authorities (`docs/spec/identities.md` §15).

use ca::{Bundle, JwtKey};
use types::{Action, Moment, Principal, Reason, Refusal};

use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::areas::description::{Actor, Description, Impact, Target};
use crate::areas::values::Values;
use crate::model::{ExternalAuthorities, ExternalAuthoritiesCommand, ExternalSource, ExternalSync, Reply};
use crate::store::State;

pub(crate) fn describe(command: &ExternalAuthoritiesCommand) -> Description<'_> {
    let target = Target::named("externalAuthorities".to_owned())
        .with_revision(|state| state.external_authorities().map(|row| row.revision));
    let description = |action| Description::new(action, target, Actor::Caller, Impact::REVOKES);
    match command {
        ExternalAuthoritiesCommand::Set { source, allows_api } => description(Action::SetExternalAuthorities)
            .exempt_if(move |ctx| only_closes_api(ctx.state, ctx.actor, source.as_ref(), *allows_api == Some(true))),
        ExternalAuthoritiesCommand::Sync { .. } => description(Action::SyncExternalAuthorities),
        ExternalAuthoritiesCommand::Delete => description(Action::DeleteExternalAuthorities),
    }
}

pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &ExternalAuthoritiesCommand) -> HandlerResult {
    let old = ctx.state.external_authorities().cloned();
    let new = match command {
        ExternalAuthoritiesCommand::Set { source, allows_api } => Some(set(ctx, old, source.as_ref(), *allows_api)?),
        ExternalAuthoritiesCommand::Sync { document, acknowledged_sequence } => {
            Some(sync(ctx, old.ok_or_else(not_set)?, document, *acknowledged_sequence)?)
        }
        ExternalAuthoritiesCommand::Delete => old.map(|_| None).ok_or_else(not_set)?,
    };
    write(ctx, new);
    Ok(Reply::Done)
}

impl State {
    /// Returns the external authorities and their settings.
    #[must_use]
    pub fn external_authorities(&self) -> Option<&ExternalAuthorities> {
        self.external_authorities_row().get(&())
    }

    /// Returns the external roots and JWT keys, if there are any.
    #[must_use]
    pub fn external_bundle(&self) -> Option<Bundle> {
        Bundle::from_json(self.trust_domain()?.clone(), &self.external_authorities()?.document).ok()
    }

    /// Returns the external roots and JWT keys if their SVIDs can call the API.
    #[must_use]
    pub fn external_api_bundle(&self) -> Option<Bundle> {
        self.external_authorities().filter(|row| row.allows_api).and_then(|_| self.external_bundle())
    }

    /// Returns the bundle that workloads and other trust domains get: our own authorities, any lasting root, and
    /// the external authorities.
    #[must_use]
    pub fn published_bundle(&self) -> Option<Bundle> {
        let own = self.bundle()?.with_lasting_root(self.published_lasting_root());
        Some(self.external_bundle().iter().fold(own, Bundle::with_external))
    }

    /// Returns a warning for the cluster's status if the sync has stopped.
    #[must_use]
    pub fn external_sync_warning(&self, now: Moment) -> Option<String> {
        let sync = self.external_authorities()?.sync.as_ref().filter(|sync| sync.is_stopped(now))?;
        Some(format!(
            "the sync of the external authorities has not reported since {}, so no new CA of this cluster can sign, \
             and the other issuer's next CA is not trusted: run `chancery migrate spire apply --watch` as `{}`",
            sync.reported.time(now),
            sync.principal
        ))
    }
}

fn set(
    ctx: &ApplyContext<'_>,
    old: Option<ExternalAuthorities>,
    source: Option<&ExternalSource>,
    allows_api: Option<bool>,
) -> Result<ExternalAuthorities, Refusal> {
    let changed = ctx.now.wall;
    let revision = ctx.revision;
    let first = ExternalAuthorities { document: String::new(), allows_api: false, sync: None, changed, revision };
    let mut row = old.or(source.map(|_| first)).ok_or_else(not_set)?;
    match source {
        Some(ExternalSource::Document(document)) => {
            row.document = normalize(ctx.state, document)?;
            row.sync = None;
        }
        Some(ExternalSource::Sync) => {
            let (acknowledged_sequence, reported) =
                row.sync.map_or((0, ctx.now), |sync| (sync.acknowledged_sequence, sync.reported));
            row.sync = Some(ExternalSync { principal: ctx.actor.clone(), acknowledged_sequence, reported });
        }
        None => {}
    }
    Ok(ExternalAuthorities { allows_api: allows_api.unwrap_or(row.allows_api), revision, ..row })
}

fn sync(
    ctx: &mut ApplyContext<'_>,
    row: ExternalAuthorities,
    document: &str,
    acknowledged_sequence: u64,
) -> Result<ExternalAuthorities, Refusal> {
    let Some(sync) = row.sync.clone().filter(|sync| sync.principal == *ctx.actor) else {
        let message = "the caller does not synchronize the external authorities: run `chancery migrate spire apply`";
        return refuse(Reason::PreconditionFailed, message);
    };
    if acknowledged_sequence > ctx.state.bundle_sequence() {
        return refuse(Reason::InvalidArgument, format!("bundle {acknowledged_sequence} does not exist yet"));
    }
    let document = normalize(ctx.state, document)?;
    let acknowledged_sequence = acknowledged_sequence.max(sync.acknowledged_sequence);
    ctx.audit_count("sequence", acknowledged_sequence);
    let sync = Some(ExternalSync { acknowledged_sequence, reported: ctx.now, ..sync });
    Ok(ExternalAuthorities { document, sync, ..row })
}

/// Stores or removes the row, and audits the change.
fn write(ctx: &mut ApplyContext<'_>, new: Option<ExternalAuthorities>) {
    let names = |state: &State| state.external_bundle().as_ref().map(Bundle::authority_names).unwrap_or_default();
    let old = ctx.state.external_authorities().cloned();
    let old_names = names(ctx.state);
    ctx.audit_changes(&old.as_ref().map(values).unwrap_or_default(), &new.as_ref().map(values).unwrap_or_default());
    let allows_api = |row: &Option<ExternalAuthorities>| row.as_ref().is_some_and(|row| row.allows_api);
    let was_allowed = allows_api(&old);
    let is_allowed = allows_api(&new);
    let is_changed = old.as_ref().map(|row| &row.document) != new.as_ref().map(|row| &row.document);
    match new {
        Some(row) if is_changed => {
            ctx.state.put_external_authorities(ExternalAuthorities { changed: ctx.now.wall, ..row })
        }
        Some(row) => ctx.state.put_external_authorities(row),
        None => ctx.state.remove_external_authorities(),
    }
    // Nodes cache the verification of an SVID for each bundle sequence.
    if is_changed || was_allowed != is_allowed {
        ctx.bump_bundle_revision();
    }
    let new_names = names(ctx.state);
    let added: Vec<String> = new_names.difference(&old_names).cloned().collect();
    let removed: Vec<String> = old_names.difference(&new_names).cloned().collect();
    ctx.audit_long_text(&["added", "added_02", "added_03", "added_04"], &added.join(" "));
    ctx.audit_long_text(&["removed", "removed_02", "removed_03", "removed_04"], &removed.join(" "));
    if was_allowed && !(is_allowed && removed.is_empty()) {
        ctx.bump_global_revision();
    }
}

/// Returns whether a `Set` keeps the authorities and their sync, and does not open the API.
fn only_closes_api(state: &State, actor: &Principal, source: Option<&ExternalSource>, allows_api: bool) -> bool {
    let Some(row) = state.external_authorities() else { return false };
    let keeps_source = match source {
        Some(ExternalSource::Document(document)) => {
            row.sync.is_none() && normalize(state, document).is_ok_and(|document| document == row.document)
        }
        Some(ExternalSource::Sync) => row.sync.as_ref().is_some_and(|sync| sync.principal == *actor),
        None => true,
    };
    keeps_source && (row.allows_api || !allows_api)
}

fn parse(state: &State, document: &str) -> Result<Bundle, Refusal> {
    let bundle = Bundle::parse_external(&state.require_cluster()?.trust_domain, document)?;
    // A tainted key could return in another certificate. Clients keep one key for each ID, so an ID could displace ours.
    let root_keys: Vec<_> = bundle.roots.iter().filter_map(|root| ca::spki_hash_of_cert(root).ok()).collect();
    let is_imitated = |authority: &&ca::Authority| {
        let own = JwtKey::from_point(authority.jwt_key.clone());
        root_keys.contains(&authority.key)
            || bundle.jwt_keys.iter().any(|key| key.key_id == own.key_id || key.key == own.key)
    };
    match state.authorities().find(is_imitated) {
        Some(own) => refuse(
            Reason::InvalidArgument,
            format!("the external bundle has a key or key ID of authority `{}`", own.key),
        ),
        None => Ok(bundle),
    }
}

/// Returns the external authorities of a document in the form that is stored, which depends on nothing else.
fn normalize(state: &State, document: &str) -> Result<String, Refusal> {
    parse(state, document)?.to_json().map_err(|error| Refusal::new(Reason::InvalidArgument, error.to_string()))
}

fn not_set() -> Refusal {
    Refusal::new(Reason::NotFound, "the bundle has no external authorities")
}

fn values(row: &ExternalAuthorities) -> Values {
    Values::new()
        .digest("bundle_sha256", row.document.as_bytes())
        .flag("api_access", row.allows_api)
        .list("synchronized_by", row.sync.as_ref().map(|sync| &sync.principal))
}
