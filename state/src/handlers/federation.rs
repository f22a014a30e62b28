//! Handles federated trust domains. The leader fetches their bundles, which are validated again here. `ca::federation`
//! decides which of two bundles is newer.

use ca::EndpointProfile;
use ca::federation::{is_newer, parse_bundle};
use types::limits::FEDERATIONS_MAX;
use types::{Reason, Refusal, Revision, TrustDomain};

use super::checks;
use crate::command::{FederationChange, Reply};
use crate::context::{ApplyContext, HandlerResult, refuse};
use crate::rows::Federation;

pub(crate) fn handle(ctx: &mut ApplyContext<'_>, change: &FederationChange) -> HandlerResult {
    match change {
        FederationChange::Set { trust_domain, endpoint, document } => {
            set(ctx, trust_domain, endpoint.as_ref(), document.as_ref())
        }
        FederationChange::Delete { trust_domain } if ctx.state.remove_federation(trust_domain) => Ok(Reply::Done),
        FederationChange::Delete { trust_domain } => Err(Refusal::not_found("trust domain", trust_domain)),
        FederationChange::UpdateBundle { .. } => update_bundle(ctx, change),
        FederationChange::SetFetchError { trust_domain, revision, error } => {
            set_fetch_error(ctx, trust_domain, *revision, error.as_deref())
        }
    }
}

fn set(
    ctx: &mut ApplyContext<'_>,
    trust_domain: &TrustDomain,
    endpoint: Option<&ca::Endpoint>,
    document: Option<&String>,
) -> HandlerResult {
    if ctx.state.trust_domain() == Some(trust_domain) {
        return refuse(Reason::InvalidArgument, format!("`{trust_domain}` is this cluster's own trust domain"));
    }
    endpoint.map_or(Ok(()), ca::Endpoint::check)?;
    let existing = ctx.state.federation(trust_domain).cloned();
    if existing.is_none() {
        checks::capacity("federated trust domains", ctx.state.federation_table().len(), FEDERATIONS_MAX)?;
    }
    if let Some(document) = document {
        parse_bundle(trust_domain, document)?;
    }
    let bundle = document.cloned().or_else(|| existing.as_ref().map(|row| row.document.clone())).unwrap_or_default();
    let needs_bundle = match endpoint.map(|endpoint| &endpoint.profile) {
        None => bundle.is_empty(),
        Some(EndpointProfile::Web) => false,
        Some(EndpointProfile::Spiffe(id)) => {
            let existing = ctx.state.federation(id.trust_domain()).is_some_and(|row| !row.document.is_empty());
            if id.trust_domain() == trust_domain { bundle.is_empty() } else { !existing }
        }
    };
    if needs_bundle {
        let message = format!(
            "an initial bundle is required to federate with `{trust_domain}`: without it, that trust domain cannot be authenticated"
        );
        return refuse(Reason::InvalidArgument, message);
    }
    ctx.audit_text("endpoint", endpoint.map_or("none", |endpoint| &endpoint.url));
    let changed = existing.filter(|row| row.document == bundle).map_or(ctx.now, |row| row.changed);
    let row = Federation {
        endpoint: endpoint.cloned(),
        document: bundle,
        changed,
        revision: ctx.revision,
        fetch_error: None,
    };
    ctx.state.put_federation(trust_domain.clone(), row);
    Ok(Reply::Done)
}

fn set_fetch_error(
    ctx: &mut ApplyContext<'_>,
    name: &TrustDomain,
    revision: Revision,
    error: Option<&str>,
) -> HandlerResult {
    let Some(row) = ctx.state.federation(name).filter(|row| row.revision == revision).cloned() else {
        return refuse(Reason::NotDue, "the relationship has changed since the fetch started");
    };
    let fetch_error = checks::fetch_error(error)?;
    ctx.audit_text("fetch_error", error.unwrap_or("none"));
    ctx.state.put_federation(name.clone(), Federation { fetch_error, ..row });
    Ok(Reply::Done)
}

/// Stores a fetched bundle, unless the relationship has changed or the stored bundle is at least as new.
fn update_bundle(ctx: &mut ApplyContext<'_>, change: &FederationChange) -> HandlerResult {
    let FederationChange::UpdateBundle { trust_domain, revision, document } = change else {
        return refuse(Reason::Internal, "expected an UpdateBundle change");
    };
    let Some(existing) = ctx.state.federation(trust_domain).filter(|row| row.revision == *revision).cloned() else {
        return refuse(Reason::NotDue, "the relationship has changed since the fetch started");
    };
    let fetched = parse_bundle(trust_domain, document)?;
    if !existing.document.is_empty() && !is_newer(&fetched, &parse_bundle(trust_domain, &existing.document)?) {
        return refuse(Reason::NotDue, "the fetched bundle is not newer than the stored one");
    }
    ctx.audit_count("sequence", fetched.sequence);
    ctx.audit_count("roots", fetched.roots.len() as u64);
    let row = Federation { document: document.clone(), changed: ctx.now, ..existing };
    ctx.state.put_federation(trust_domain.clone(), row);
    Ok(Reply::Done)
}
