//! The leader asks other trust domains for their bundles, as often as they want to be asked (SPIFFE Federation §5.2). Which of two bundles counts is
//! judged by `apply`; here they are only fetched, by one node and not by all, and each time is recorded.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use audit::{Detail, Event, Outcome, Text};
use ca::federation::{is_newer, read_bundle};
use ca::{Accept, Bundles, Endpoint, EndpointProfile, SpiffeVerifier};
use chancery_client::https::{self, Get};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use rustls::ClientConfig;
use state::{BeliefChange, Command, FederationChange, State, rows};
use types::limits::{
    BUNDLE_FETCHES_MAX, BUNDLE_REDIRECTS_MAX, BUNDLE_REFRESH_HINT, BUNDLE_REFRESH_MAX, BUNDLE_REFRESH_MIN,
    FEDERATED_BUNDLE_BYTES_MAX, FETCH_ERROR_BYTES_MAX,
};
use types::{Action, Principal, Reason, Refusal, Revision, TrustDomain};

use crate::clock;
use crate::core::{StateView, own_proposal};
use crate::leading::Leading;

/// How often it is looked whom to ask.
const TICK: Duration = Duration::from_secs(1);

/// A trust domain that is due.
struct Due {
    name: TrustDomain,
    endpoint: Endpoint,
    row: rows::Federation,
}

impl Leading {
    /// Bundles of other trust domains, until the node closes.
    pub(crate) async fn run_federation(self) {
        let mut asked: BTreeMap<TrustDomain, (Revision, Instant)> = BTreeMap::new();
        let mut asking = FuturesUnordered::new();
        loop {
            tokio::select! {
                goes_on = self.next_turn(TICK) => if !goes_on { return },
                // One that answers late holds nobody else up.
                Some(()) = asking.next() => continue,
            }
            let state = self.core.state();
            asked.retain(|name, _| state.federation(name).is_some());
            let due = state.federations().filter_map(|(name, row)| due(name, row, asked.get(name)));
            let due: Vec<_> = due.take(BUNDLE_FETCHES_MAX.saturating_sub(asking.len())).collect();
            for one in due {
                asked.insert(one.name.clone(), (one.row.revision, Instant::now()));
                asking.push(self.ask(state.clone(), one));
            }
        }
    }

    async fn ask(&self, state: StateView, due: Due) {
        let fetched = self.fetch(&state, &due.endpoint).await;
        let read = fetched.and_then(|document| {
            let bundle = read_bundle(&due.name, &document).map_err(|refusal| refusal.message)?;
            Ok((document, bundle))
        });
        let mut event = Event::allowed(clock::now(), Principal::Node(self.core.node), Action::LearnBundle);
        event.resource = Text::clipped(&format!("trust-domains/{}", due.name));
        let detail = Detail::new().text("url", &due.endpoint.url);
        event.detail = match &read {
            Ok((_, bundle)) => detail.count("sequence", bundle.sequence),
            Err(why) => {
                tracing::warn!(trust_domain = %due.name, why, "no bundle could be fetched");
                event.outcome = Outcome::Fail(Reason::NotFound);
                detail.text("why", why)
            }
        };
        if self.core.record(event).await.is_err() {
            return;
        }
        let error = read.as_ref().err().map(|why| fetch_error(why));
        if error != due.row.fetch_error {
            let change =
                FederationChange::SetFetchError { trust_domain: due.name.clone(), revision: due.row.revision, error };
            self.store_fetch_error(Command::Beliefs(BeliefChange::Federate(change))).await;
        }
        let Ok((document, bundle)) = read else { return };
        let held = read_bundle(&due.name, &due.row.document);
        if held.is_ok_and(|held| !is_newer(&bundle, &held)) {
            return;
        }
        let (trust_domain, revision) = (due.name.clone(), due.row.revision);
        let learn = FederationChange::Learn { trust_domain, revision, document };
        let command = Command::Beliefs(BeliefChange::Federate(learn));
        let proposed = self.core.propose(&own_proposal(self.core.node, command)).await.map_err(Refusal::from);
        match proposed.and_then(|applied| applied.reply) {
            Ok(_) => tracing::info!(trust_domain = %due.name, sequence = bundle.sequence, "a newer bundle is known"),
            Err(refusal) => tracing::debug!(trust_domain = %due.name, %refusal, "a bundle was not taken"),
        }
    }

    /// Proposes a `SetFetchError` change. If that fails, the next fetch proposes it again.
    pub(crate) async fn store_fetch_error(&self, command: Command) {
        let proposed = self.core.propose(&own_proposal(self.core.node, command)).await;
        if let Err(refusal) = proposed.map_err(Refusal::from).and_then(|applied| applied.reply) {
            tracing::debug!(%refusal, "the result of a fetch was not stored");
        }
    }

    /// Follows redirects, each to another endpoint that is held to the same, and remembers none of them.
    pub(crate) async fn fetch(&self, state: &State, endpoint: &Endpoint) -> Result<String, String> {
        let tls = self.whom_to_believe(state, &endpoint.profile)?;
        let mut at = endpoint.clone();
        for _ in 0..=BUNDLE_REDIRECTS_MAX {
            let request =
                Get { url: &at.url, tls: Arc::clone(&tls), bearer: None, bytes_max: FEDERATED_BUNDLE_BYTES_MAX };
            let answer = https::get(request).await.map_err(|error| error.to_string())?;
            match (answer.status, answer.location) {
                (200, _) => return String::from_utf8(answer.body).map_err(|_| "it sends no text".to_owned()),
                (301 | 302 | 303 | 307 | 308, Some(next)) => {
                    // RFC 9110 §10.2.2: it may leave out where it is already.
                    let is_path = next.starts_with('/') && !next.starts_with("//");
                    at.url = if is_path { origin(&at.url) + &next } else { next };
                    at.check().map_err(|refusal| refusal.message)?;
                }
                (status, _) => return Err(format!("it answers {status}")),
            }
        }
        Err("it leads from one place to the next".to_owned())
    }

    fn whom_to_believe(&self, state: &State, profile: &EndpointProfile) -> Result<Arc<ClientConfig>, String> {
        match (profile, &self.node.config.web.authorities) {
            (EndpointProfile::Web, Some(file)) => https::tls_of_file(file),
            (EndpointProfile::Web, None) => {
                let found = rustls_native_certs::load_native_certs();
                https::tls_of_roots(found.certs).map_err(|error| error.to_string())
            }
            // Against the newest bundle that is held of whoever serves there, which may be a third.
            (EndpointProfile::Spiffe(id), _) => {
                let trust_domain = id.trust_domain();
                let foreign = || read_bundle(trust_domain, &state.federation(trust_domain)?.document).ok();
                let own = state.bundle().filter(|own| own.trust_domain == *trust_domain);
                let bundle = own.or_else(foreign).ok_or_else(|| format!("no bundle of `{trust_domain}` is held"))?;
                let verifier = SpiffeVerifier::new(Arc::new(Bundles::new([bundle])), Accept::Ids([id.clone()].into()));
                https::tls_of_verifier(verifier).map_err(|error| error.to_string())
            }
        }
    }
}

/// Prepares an error for storage and display. It may quote the remote server, so it is shortened and only printable
/// ASCII is kept.
pub(crate) fn fetch_error(why: &str) -> String {
    why.chars().map(|c| if c.is_ascii_graphic() { c } else { ' ' }).take(FETCH_ERROR_BYTES_MAX).collect()
}

/// `https://host[:port]` of a URL.
fn origin(url: &str) -> String {
    url.splitn(4, '/').take(3).collect::<Vec<_>>().join("/")
}

/// At once when it is new or was set anew, else when its bundle wants it.
fn due(name: &TrustDomain, row: &rows::Federation, asked: Option<&(Revision, Instant)>) -> Option<Due> {
    let endpoint = row.endpoint.clone()?;
    let hint = read_bundle(name, &row.document).map_or(BUNDLE_REFRESH_HINT, |bundle| bundle.refresh_hint);
    let pause = hint.clamp(BUNDLE_REFRESH_MIN, BUNDLE_REFRESH_MAX).to_std();
    let is_recent = |(revision, at): &(Revision, Instant)| *revision == row.revision && at.elapsed() < pause;
    (!asked.is_some_and(is_recent)).then(|| Due { name: name.clone(), endpoint, row: row.clone() })
}

#[cfg(test)]
mod tests {
    use ca::Bundle;
    use types::{Millis, Time};

    use super::*;

    #[test]
    fn a_redirect_may_leave_out_the_host() {
        for (url, expected) in [
            ("https://other.example/bundle", "https://other.example"),
            ("https://other.example:8443/a/b", "https://other.example:8443"),
            ("https://other.example", "https://other.example"),
        ] {
            assert_eq!(origin(url), expected);
        }
    }

    /// What came of it does not count: who does not answer is asked no more often.
    #[test]
    fn p56_an_endpoint_is_asked_as_often_as_its_bundle_wants_and_at_once_when_it_is_set_anew() {
        let name = TrustDomain::parse("there.example").expect("a name");
        let wants = |secs| {
            let refresh_hint = Millis::from_secs(secs);
            let bundle = Bundle { refresh_hint, ..Bundle::of_authorities(name.clone(), 1, []) };
            bundle.to_json().expect("writes")
        };
        let is_due = |document: &str, set: u64, secs: u64| {
            let endpoint = Endpoint { url: "https://there.example".to_owned(), profile: EndpointProfile::Web };
            let (document, revision) = (document.to_owned(), Revision(set));
            let row =
                rows::Federation { endpoint: Some(endpoint), document, changed: Time(0), revision, fetch_error: None };
            let asked = Instant::now().checked_sub(Duration::from_secs(secs)).expect("a time");
            due(&name, &row, Some(&(Revision(7), asked))).is_some()
        };
        let least = BUNDLE_REFRESH_MIN.to_std().as_secs();
        let unsaid = BUNDLE_REFRESH_HINT.to_std().as_secs();
        for (document, pause) in [(wants(90), 90), (wants(0), least), (String::new(), unsaid)] {
            assert!(!is_due(&document, 7, pause - 10) && is_due(&document, 7, pause), "{pause} s: {document}");
            assert!(is_due(&document, 8, 0), "it was set anew");
        }
    }
}
