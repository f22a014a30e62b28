//! Fetches the bundles of federated trust domains at the interval given by their refresh hints (SPIFFE Federation
//! §5.2).
//!
//! Only the leader fetches, and every fetch gets an audit record. `apply` decides whether a fetched bundle replaces the
//! stored one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use audit::{Detail, Event, Outcome, Text};
use ca::Endpoint;
use ca::federation::{is_newer, parse_bundle};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use kernel::controllers::leader_tick::next_leader_tick;
use kernel::node::Node;
use kernel::node::https_fetch::{fetch, fetch_error, store_fetch_error};
use kernel::node::unsealed::{StateView, UnsealedNode};
use state::{Command, FederationCommand, rows};
use types::{Action, Principal, Reason, Revision, TrustDomain};

use crate::limits::{BUNDLE_FETCHES_MAX, BUNDLE_REFRESH_HINT, BUNDLE_REFRESH_MAX, BUNDLE_REFRESH_MIN};

/// How often to check for bundles that are due for a refresh.
const TICK_INTERVAL: Duration = Duration::from_secs(1);

/// A trust domain whose bundle is due for a refresh.
struct DueRefresh {
    name: TrustDomain,
    endpoint: Endpoint,
    row: rows::Federation,
}

/// Refreshes federated bundles until the node is sealed or stopped.
pub(super) async fn run(node: Arc<Node>, unsealed: Arc<UnsealedNode>) {
    let mut last_fetches: BTreeMap<TrustDomain, (Revision, Instant)> = BTreeMap::new();
    let mut in_flight = FuturesUnordered::new();
    loop {
        tokio::select! {
            running = next_leader_tick(&unsealed, TICK_INTERVAL) => if !running { return },
            // Fetches run concurrently, so that a slow endpoint does not delay the others.
            Some(()) = in_flight.next() => continue,
        }
        let state = unsealed.state();
        last_fetches.retain(|name, _| state.federation(name).is_some());
        let due = state.federations().filter_map(|(name, row)| due(name, row, last_fetches.get(name)));
        let due: Vec<_> = due.take(BUNDLE_FETCHES_MAX.saturating_sub(in_flight.len())).collect();
        for refresh in due {
            last_fetches.insert(refresh.name.clone(), (refresh.row.revision, Instant::now()));
            in_flight.push(refresh_bundle(&node, &unsealed, state.clone(), refresh));
        }
    }
}

async fn refresh_bundle(node: &Node, unsealed: &UnsealedNode, state: StateView, due: DueRefresh) {
    let fetched = fetch(node, &state, &due.endpoint).await;
    let parsed = fetched.and_then(|document| {
        let bundle = parse_bundle(&due.name, &document).map_err(|refusal| refusal.message)?;
        Ok((document, bundle))
    });
    let mut event = Event::allowed(unsealed.now(), Principal::Node(unsealed.node), Action::LearnBundle);
    event.resource = Text::sanitize(&format!("trust-domains/{}", due.name));
    let detail = Detail::new().text("url", &due.endpoint.url);
    event.detail = match &parsed {
        Ok((_, bundle)) => detail.count("sequence", bundle.sequence),
        Err(reason) => {
            tracing::warn!(trust_domain = %due.name, reason, "failed to fetch a federated bundle");
            event.outcome = Outcome::Fail(Reason::NotFound);
            detail.text("error", reason)
        }
    };
    if unsealed.record_audit(event).await.is_err() {
        return;
    }
    let error = parsed.as_ref().err().map(|reason| fetch_error(reason));
    if error != due.row.fetch_error {
        let change =
            FederationCommand::SetFetchError { trust_domain: due.name.clone(), revision: due.row.revision, error };
        store_fetch_error(unsealed, Command::Federation(change)).await;
    }
    let Ok((document, bundle)) = parsed else { return };
    let stored = parse_bundle(&due.name, &due.row.document);
    if stored.is_ok_and(|stored| !is_newer(&bundle, &stored)) {
        return;
    }
    let trust_domain = due.name.clone();
    let revision = due.row.revision;
    let update = FederationCommand::UpdateBundle { trust_domain, revision, document };
    let command = Command::Federation(update);
    match unsealed.propose_as_leader(command).await {
        Ok(_) => {
            tracing::info!(trust_domain = %due.name, sequence = bundle.sequence, "stored a newer federated bundle")
        }
        Err(refusal) => tracing::debug!(trust_domain = %due.name, %refusal, "a fetched bundle was not stored"),
    }
}

/// Returns the refresh to perform if the federation is new, has been updated, or its refresh interval has elapsed.
fn due(name: &TrustDomain, row: &rows::Federation, last_fetch: Option<&(Revision, Instant)>) -> Option<DueRefresh> {
    let endpoint = row.endpoint.clone()?;
    let hint = parse_bundle(name, &row.document).map_or(BUNDLE_REFRESH_HINT, |bundle| bundle.refresh_hint);
    let interval = hint.clamp(BUNDLE_REFRESH_MIN, BUNDLE_REFRESH_MAX).to_std();
    let is_recent = |(revision, at): &(Revision, Instant)| *revision == row.revision && at.elapsed() < interval;
    (!last_fetch.is_some_and(is_recent)).then(|| DueRefresh { name: name.clone(), endpoint, row: row.clone() })
}

#[cfg(test)]
mod tests {
    use ca::{Bundle, EndpointProfile};
    use types::{Millis, Time};

    use super::*;

    /// The interval does not depend on the result, so a failing endpoint is not polled more often.
    #[test]
    fn p56_bundle_refreshes_per_hint_and_after_update() {
        let name = TrustDomain::parse("there.example").expect("valid name");
        let bundle_with_hint = |secs| {
            let refresh_hint = Millis::from_secs(secs);
            let bundle = Bundle { refresh_hint, ..Bundle::from_authorities(name.clone(), 1, []) };
            bundle.to_json().expect("writes")
        };
        let is_due = |document: &str, set: u64, secs: u64| {
            let endpoint = Endpoint { url: "https://there.example".to_owned(), profile: EndpointProfile::Web };
            let document = document.to_owned();
            let revision = Revision(set);
            let row =
                rows::Federation { endpoint: Some(endpoint), document, changed: Time(0), revision, fetch_error: None };
            let fetched_at = Instant::now().checked_sub(Duration::from_secs(secs)).expect("valid instant");
            due(&name, &row, Some(&(Revision(7), fetched_at))).is_some()
        };
        let min_secs = BUNDLE_REFRESH_MIN.to_std().as_secs();
        let default_secs = BUNDLE_REFRESH_HINT.to_std().as_secs();
        for (document, pause) in
            [(bundle_with_hint(90), 90), (bundle_with_hint(0), min_secs), (String::new(), default_secs)]
        {
            assert!(!is_due(&document, 7, pause - 10) && is_due(&document, 7, pause), "{pause} s: {document}");
            assert!(is_due(&document, 8, 0), "the federation was updated");
        }
    }
}
