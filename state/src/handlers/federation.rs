//! Other trust domains. Their bundles are fetched by whoever leads and judged here once more: `ca::federation` says which of two counts.

use ca::EndpointProfile;
use ca::federation::{is_newer, read_bundle};
use types::limits::FEDERATIONS_MAX;
use types::{Reason, Refusal, Revision, TrustDomain};

use super::checks;
use crate::command::{FederationChange, Reply};
use crate::rows::Federation;
use crate::turn::{Handled, Turn, refuse};

pub(crate) fn handle(turn: &mut Turn<'_>, change: &FederationChange) -> Handled {
    match change {
        FederationChange::Set { trust_domain, endpoint, document } => {
            set(turn, trust_domain, endpoint.as_ref(), document.as_ref())
        }
        FederationChange::Delete { trust_domain } if turn.state.remove_federation(trust_domain) => Ok(Reply::Done),
        FederationChange::Delete { trust_domain } => Err(Refusal::not_found("trust domain", trust_domain)),
        FederationChange::Learn { .. } => learn(turn, change),
        FederationChange::SetFetchError { trust_domain, revision, error } => {
            set_fetch_error(turn, trust_domain, *revision, error.as_deref())
        }
    }
}

fn set(
    turn: &mut Turn<'_>,
    trust_domain: &TrustDomain,
    endpoint: Option<&ca::Endpoint>,
    document: Option<&String>,
) -> Handled {
    if turn.state.trust_domain() == Some(trust_domain) {
        return refuse(Reason::InvalidArgument, format!("`{trust_domain}` is this cluster's own trust domain"));
    }
    endpoint.map_or(Ok(()), ca::Endpoint::check)?;
    let held = turn.state.federation(trust_domain).cloned();
    if held.is_none() {
        checks::room("other trust domains", turn.state.federation_table().len(), FEDERATIONS_MAX)?;
    }
    if let Some(document) = document {
        read_bundle(trust_domain, document)?;
    }
    let known = document.cloned().or_else(|| held.as_ref().map(|row| row.document.clone())).unwrap_or_default();
    let needs = match endpoint.map(|endpoint| &endpoint.profile) {
        None => known.is_empty(),
        Some(EndpointProfile::Web) => false,
        Some(EndpointProfile::Spiffe(id)) => {
            let held = turn.state.federation(id.trust_domain()).is_some_and(|row| !row.document.is_empty());
            if id.trust_domain() == trust_domain { known.is_empty() } else { !held }
        }
    };
    if needs {
        let message = format!("say the first bundle of `{trust_domain}`: without it nobody there can be recognised");
        return refuse(Reason::InvalidArgument, message);
    }
    turn.fact_text("endpoint", endpoint.map_or("none", |endpoint| &endpoint.url));
    let changed = held.filter(|row| row.document == known).map_or(turn.now, |row| row.changed);
    let row = Federation {
        endpoint: endpoint.cloned(),
        document: known,
        changed,
        revision: turn.revision,
        fetch_error: None,
    };
    turn.state.put_federation(trust_domain.clone(), row);
    Ok(Reply::Done)
}

fn set_fetch_error(turn: &mut Turn<'_>, name: &TrustDomain, revision: Revision, error: Option<&str>) -> Handled {
    let Some(row) = turn.state.federation(name).filter(|row| row.revision == revision).cloned() else {
        return refuse(Reason::NotDue, "the relationship has changed since the fetch started");
    };
    let fetch_error = checks::fetch_error(error)?;
    turn.fact_text("fetch_error", error.unwrap_or("none"));
    turn.state.put_federation(name.clone(), Federation { fetch_error, ..row });
    Ok(Reply::Done)
}

/// The bundle that an endpoint had, unless another counts by now.
fn learn(turn: &mut Turn<'_>, change: &FederationChange) -> Handled {
    let FederationChange::Learn { trust_domain, revision, document } = change else {
        return refuse(Reason::Internal, "no bundle was learnt");
    };
    let Some(held) = turn.state.federation(trust_domain).filter(|row| row.revision == *revision).cloned() else {
        return refuse(Reason::NotDue, "the trust domain was set anew since its endpoint was asked");
    };
    let fetched = read_bundle(trust_domain, document)?;
    if !held.document.is_empty() && !is_newer(&fetched, &read_bundle(trust_domain, &held.document)?) {
        return refuse(Reason::NotDue, "the bundle that is held is as new");
    }
    turn.fact_count("sequence", fetched.sequence);
    turn.fact_count("roots", fetched.roots.len() as u64);
    let row = Federation { document: document.clone(), changed: turn.now, ..held };
    turn.state.put_federation(trust_domain.clone(), row);
    Ok(Reply::Done)
}
