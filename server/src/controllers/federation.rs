//! Fetches the bundles of federated trust domains at the interval given by their refresh hints (SPIFFE Federation
//! §5.2).
//!
//! Only the leader fetches, and every fetch gets an audit record. `apply` decides whether a fetched bundle replaces the
//! stored one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use audit::{Detail, Event, Outcome, Text};
use ca::federation::{is_newer, parse_bundle};
use ca::{AcceptedPeers, Bundles, Endpoint, EndpointProfile, SpiffeVerifier};
use chancery_client::https::{self, GetRequest};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use rustls::ClientConfig;
use state::{Command, FederationChange, State, TrustChange, rows};
use types::limits::{
    BUNDLE_FETCHES_MAX, BUNDLE_REDIRECTS_MAX, BUNDLE_REFRESH_HINT, BUNDLE_REFRESH_MAX, BUNDLE_REFRESH_MIN,
    FEDERATED_BUNDLE_BYTES_MAX, FETCH_ERROR_BYTES_MAX,
};
use types::{Action, Principal, Reason, Refusal, Revision, TrustDomain};

use crate::common::clock;
use crate::controllers::leading::LeaderController;
use crate::node::unsealed::{StateView, node_proposal};

/// How often to check for bundles that are due for a refresh.
const TICK_INTERVAL: Duration = Duration::from_secs(1);

/// A trust domain whose bundle is due for a refresh.
struct DueRefresh {
    name: TrustDomain,
    endpoint: Endpoint,
    row: rows::Federation,
}

impl LeaderController {
    /// Refreshes federated bundles until the node is sealed or stopped.
    pub(crate) async fn run_federation(self) {
        let mut last_fetches: BTreeMap<TrustDomain, (Revision, Instant)> = BTreeMap::new();
        let mut in_flight = FuturesUnordered::new();
        loop {
            tokio::select! {
                running = self.next_leader_tick(TICK_INTERVAL) => if !running { return },
                // Fetches run concurrently, so that a slow endpoint does not delay the others.
                Some(()) = in_flight.next() => continue,
            }
            let state = self.unsealed.state();
            last_fetches.retain(|name, _| state.federation(name).is_some());
            let due = state.federations().filter_map(|(name, row)| due(name, row, last_fetches.get(name)));
            let due: Vec<_> = due.take(BUNDLE_FETCHES_MAX.saturating_sub(in_flight.len())).collect();
            for refresh in due {
                last_fetches.insert(refresh.name.clone(), (refresh.row.revision, Instant::now()));
                in_flight.push(self.refresh_bundle(state.clone(), refresh));
            }
        }
    }

    async fn refresh_bundle(&self, state: StateView, due: DueRefresh) {
        let fetched = self.fetch(&state, &due.endpoint).await;
        let parsed = fetched.and_then(|document| {
            let bundle = parse_bundle(&due.name, &document).map_err(|refusal| refusal.message)?;
            Ok((document, bundle))
        });
        let mut event = Event::allowed(clock::now(), Principal::Node(self.unsealed.node), Action::LearnBundle);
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
        if self.unsealed.record_audit(event).await.is_err() {
            return;
        }
        let error = parsed.as_ref().err().map(|reason| fetch_error(reason));
        if error != due.row.fetch_error {
            let change =
                FederationChange::SetFetchError { trust_domain: due.name.clone(), revision: due.row.revision, error };
            self.store_fetch_error(Command::Trust(TrustChange::Federation(change))).await;
        }
        let Ok((document, bundle)) = parsed else { return };
        let stored = parse_bundle(&due.name, &due.row.document);
        if stored.is_ok_and(|stored| !is_newer(&bundle, &stored)) {
            return;
        }
        let (trust_domain, revision) = (due.name.clone(), due.row.revision);
        let update = FederationChange::UpdateBundle { trust_domain, revision, document };
        let command = Command::Trust(TrustChange::Federation(update));
        let proposed = self.unsealed.propose(&node_proposal(self.unsealed.node, command)).await.map_err(Refusal::from);
        match proposed.and_then(|applied| applied.reply) {
            Ok(_) => {
                tracing::info!(trust_domain = %due.name, sequence = bundle.sequence, "stored a newer federated bundle")
            }
            Err(refusal) => tracing::debug!(trust_domain = %due.name, %refusal, "a fetched bundle was not stored"),
        }
    }

    /// Proposes a `SetFetchError` change. If that fails, the next fetch proposes it again.
    pub(crate) async fn store_fetch_error(&self, command: Command) {
        let proposed = self.unsealed.propose(&node_proposal(self.unsealed.node, command)).await;
        if let Err(refusal) = proposed.map_err(Refusal::from).and_then(|applied| applied.reply) {
            tracing::debug!(%refusal, "failed to store the status of a fetch");
        }
    }

    /// Fetches a document over HTTPS. Redirects are followed but not remembered, and each target must pass the same
    /// checks as the endpoint.
    pub(crate) async fn fetch(&self, state: &State, endpoint: &Endpoint) -> Result<String, String> {
        let tls = self.tls_config_for(state, &endpoint.profile)?;
        let mut target = endpoint.clone();
        for _ in 0..=BUNDLE_REDIRECTS_MAX {
            let request = GetRequest {
                url: &target.url,
                tls: Arc::clone(&tls),
                bearer_token: None,
                max_bytes: FEDERATED_BUNDLE_BYTES_MAX,
            };
            let response = https::get(request).await.map_err(|error| error.to_string())?;
            match (response.status, response.location) {
                (200, _) => {
                    return String::from_utf8(response.body).map_err(|_| "the response is not valid UTF-8".to_owned());
                }
                (301 | 302 | 303 | 307 | 308, Some(next)) => {
                    // The location may be a relative reference (RFC 9110 §10.2.2).
                    let is_path = next.starts_with('/') && !next.starts_with("//");
                    target.url = if is_path { origin(&target.url) + &next } else { next };
                    target.check().map_err(|refusal| refusal.message)?;
                }
                (status, _) => return Err(format!("the server returned HTTP status {status}")),
            }
        }
        Err("too many redirects".to_owned())
    }

    fn tls_config_for(&self, state: &State, profile: &EndpointProfile) -> Result<Arc<ClientConfig>, String> {
        match (profile, &self.node.config.web.authorities) {
            (EndpointProfile::Web, Some(file)) => https::tls_from_file(file),
            (EndpointProfile::Web, None) => {
                let native = rustls_native_certs::load_native_certs();
                https::tls_from_roots(native.certs).map_err(|error| error.to_string())
            }
            // Verify against the newest stored bundle of the endpoint's trust domain, which may be a third trust
            // domain.
            (EndpointProfile::Spiffe(id), _) => {
                let trust_domain = id.trust_domain();
                let foreign = || parse_bundle(trust_domain, &state.federation(trust_domain)?.document).ok();
                let own = state.bundle().filter(|own| own.trust_domain == *trust_domain);
                let bundle = own.or_else(foreign).ok_or_else(|| format!("no bundle is stored for `{trust_domain}`"))?;
                let verifier =
                    SpiffeVerifier::new(Arc::new(Bundles::new([bundle])), AcceptedPeers::Ids([id.clone()].into()));
                https::tls_from_verifier(verifier).map_err(|error| error.to_string())
            }
        }
    }
}

/// Prepares an error for storage and display. It may quote the remote server, so it is shortened and only printable
/// ASCII is kept.
pub(crate) fn fetch_error(reason: &str) -> String {
    reason.chars().map(|c| if c.is_ascii_graphic() { c } else { ' ' }).take(FETCH_ERROR_BYTES_MAX).collect()
}

/// Returns the `https://host[:port]` part of a URL.
fn origin(url: &str) -> String {
    url.splitn(4, '/').take(3).collect::<Vec<_>>().join("/")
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
    use ca::Bundle;
    use types::{Millis, Time};

    use super::*;

    #[test]
    fn origin_strips_path() {
        for (url, expected) in [
            ("https://other.example/bundle", "https://other.example"),
            ("https://other.example:8443/a/b", "https://other.example:8443"),
            ("https://other.example", "https://other.example"),
        ] {
            assert_eq!(origin(url), expected);
        }
    }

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
            let (document, revision) = (document.to_owned(), Revision(set));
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
