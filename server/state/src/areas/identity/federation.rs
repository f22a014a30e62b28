//! Handles federated trust domains. The leader fetches their bundles, which are validated again here. `ca::federation`
//! decides which of two bundles is newer.

use ca::EndpointProfile;
use ca::federation::{is_newer, parse_bundle};
use types::{Action, Reason, Refusal, ResourceKind, Revision, TrustDomain};

use crate::areas::checks;
use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::areas::description::{Actor, Description, Impact, Target};
use crate::areas::values::Values;
use crate::limits::FEDERATIONS_MAX;
use crate::model::{Federation, FederationCommand, Reply};
use crate::queries::page::{Page, page, range_after};
use crate::store::State;

pub(crate) fn describe(command: &FederationCommand) -> Description<'_> {
    // None of these commands has to wait for all nodes to apply it (no fence), because nodes do not serve workloads of
    // other trust domains.
    let (action, trust_domain, actor, impact) = match command {
        FederationCommand::Set { trust_domain, .. } => {
            (Action::SetRelationship, trust_domain, Actor::Caller, Impact::GROWS)
        }
        FederationCommand::Delete { trust_domain } => {
            (Action::DeleteRelationship, trust_domain, Actor::Caller, Impact::NONE)
        }
        FederationCommand::UpdateBundle { trust_domain, .. }
        | FederationCommand::SetFetchError { trust_domain, .. } => {
            (Action::LearnBundle, trust_domain, Actor::AnyNode, Impact::NONE)
        }
    };
    let target = Target::named(format!("trust-domains/{trust_domain}"))
        .with_revision(move |state| state.federation(trust_domain).map(|row| row.revision));
    Description::new(action, target, actor, impact)
}

pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &FederationCommand) -> HandlerResult {
    match command {
        FederationCommand::Set { trust_domain, endpoint, document } => {
            set(ctx, trust_domain, endpoint.as_ref(), document.as_ref())
        }
        FederationCommand::Delete { trust_domain } => {
            let old_values = ctx.state.federation(trust_domain).map(values);
            let old_values = old_values.ok_or_else(|| Refusal::not_found(ResourceKind::TrustDomain, trust_domain))?;
            ctx.state.remove_federation(trust_domain);
            ctx.audit_changes(&old_values, &Values::new());
            Ok(Reply::Done)
        }
        FederationCommand::UpdateBundle { trust_domain, revision, document } => {
            update_bundle(ctx, trust_domain, *revision, document)
        }
        FederationCommand::SetFetchError { trust_domain, revision, error } => {
            set_fetch_error(ctx, trust_domain, *revision, error.as_deref())
        }
    }
}

impl State {
    /// Returns a federated trust domain by name.
    #[must_use]
    pub fn federation(&self, trust_domain: &TrustDomain) -> Option<&Federation> {
        self.federation_table().get(trust_domain)
    }

    /// Returns all federated trust domains, ordered by name.
    pub fn federations(&self) -> impl Iterator<Item = (&TrustDomain, &Federation)> {
        self.federation_table().iter()
    }

    /// Returns a page of federated trust domains after `after`.
    #[must_use]
    pub fn federations_after(
        &self,
        after: Option<&TrustDomain>,
        size: usize,
    ) -> Page<(&TrustDomain, &Federation), TrustDomain> {
        page(self.federation_table().range(range_after(after)), size, |(name, _)| (*name).clone())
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
    let changed = existing.filter(|row| row.document == bundle).map_or(ctx.now.wall, |row| row.changed);
    let row = Federation {
        endpoint: endpoint.cloned(),
        document: bundle,
        changed,
        revision: ctx.revision,
        fetch_error: None,
    };
    write(ctx, trust_domain, row);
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
fn update_bundle(
    ctx: &mut ApplyContext<'_>,
    trust_domain: &TrustDomain,
    revision: Revision,
    document: &str,
) -> HandlerResult {
    let Some(existing) = ctx.state.federation(trust_domain).filter(|row| row.revision == revision).cloned() else {
        return refuse(Reason::NotDue, "the relationship has changed since the fetch started");
    };
    let fetched = parse_bundle(trust_domain, document)?;
    if !existing.document.is_empty() && !is_newer(&fetched, &parse_bundle(trust_domain, &existing.document)?) {
        return refuse(Reason::NotDue, "the fetched bundle is not newer than the stored one");
    }
    ctx.audit_count("sequence", fetched.sequence);
    ctx.audit_count("roots", fetched.roots.len() as u64);
    let row = Federation { document: document.to_owned(), changed: ctx.now.wall, ..existing };
    write(ctx, trust_domain, row);
    Ok(Reply::Done)
}

fn write(ctx: &mut ApplyContext<'_>, trust_domain: &TrustDomain, row: Federation) {
    let old_values = ctx.state.federation(trust_domain).map(values).unwrap_or_default();
    ctx.audit_changes(&old_values, &values(&row));
    ctx.state.put_federation(trust_domain.clone(), row);
}

/// Returns a relationship's settings for its audit records.
fn values(row: &Federation) -> Values {
    let values = Values::new().digest("bundle_sha256", row.document.as_bytes());
    let Some(endpoint) = &row.endpoint else { return values };
    let values = values.text("endpoint", &endpoint.url);
    match &endpoint.profile {
        EndpointProfile::Web => values.text("profile", "https_web"),
        EndpointProfile::Spiffe(id) => {
            values.text("profile", "https_spiffe").text("endpoint_spiffe_id", &id.to_string())
        }
    }
}
