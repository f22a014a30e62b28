//! Refreshes the signing keys of the JWT issuers that attestors trust.
//!
//! The leader fetches the keys by OpenID Connect discovery unless they were configured explicitly. Identity providers
//! rotate keys without notice, and with outdated keys no machine could attest.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use audit::{Detail, Event, Outcome, Text};
use ca::attest::TokenIssuer;
use ca::{Endpoint, EndpointProfile, TrustSource};
use futures::future::join_all;
use state::{AttestorCommand, Command, rows};
use types::limits::{BUNDLE_REFRESH_MIN, ISSUER_KEYS_REFRESH_INTERVAL};
use types::{Action, AttestorName, Principal, Reason, Revision};

use super::https_fetch::{fetch, fetch_error, store_fetch_error};
use super::leader_tick::next_leader_tick;
use crate::common::clock;
use crate::node::Node;
use crate::node::unsealed::{StateView, UnsealedNode};

/// How often to check for issuers that are due for a refresh.
const TICK_INTERVAL: Duration = Duration::from_secs(1);

/// The next refresh time for each attestor, valid while the attestor's revision is unchanged.
type RefreshSchedule = BTreeMap<AttestorName, (Revision, Instant)>;

/// Refreshes issuer keys until the node is sealed or stopped.
pub(super) async fn run(node: Arc<Node>, unsealed: Arc<UnsealedNode>) {
    let mut schedule = RefreshSchedule::new();
    while next_leader_tick(&unsealed, TICK_INTERVAL).await {
        let state = unsealed.state();
        schedule.retain(|name, _| state.attestor(name).is_some());
        let due: Vec<_> =
            state.attestors().filter_map(|(name, row)| Some((name, row, due(name, row, &schedule)?))).collect();
        let refreshes = due.into_iter().map(|(name, row, issuer)| {
            let refresh = refresh_issuer_keys(&node, &unsealed, &state, name, row, issuer);
            async move { (name.clone(), row.revision, refresh.await) }
        });
        for (name, revision, succeeded) in join_all(refreshes).await {
            let delay = if succeeded { ISSUER_KEYS_REFRESH_INTERVAL } else { BUNDLE_REFRESH_MIN };
            schedule.insert(name, (revision, Instant::now() + delay.to_std()));
        }
    }
}

/// Fetches an issuer's keys and stores them if they changed. Returns whether the fetch succeeded. A failure is
/// written to the audit log.
async fn refresh_issuer_keys(
    node: &Node,
    unsealed: &UnsealedNode,
    state: &StateView,
    name: &AttestorName,
    row: &rows::Attestor,
    issuer: &TokenIssuer,
) -> bool {
    let fetched = fetch_issuer_keys(node, state, issuer).await;
    let error = fetched.as_ref().err().map(|reason| fetch_error(reason));
    if error != row.fetch_error {
        let change = AttestorCommand::SetFetchError { name: name.clone(), revision: row.revision, error };
        store_fetch_error(unsealed, Command::Attestor(change)).await;
    }
    let keys = match fetched {
        Ok(keys) if keys == issuer.keys => return true,
        Ok(keys) => keys,
        Err(reason) => {
            tracing::warn!(attestor = %name, reason, "failed to fetch an issuer's keys");
            let mut event = Event::allowed(clock::now(), Principal::Node(unsealed.node), Action::LearnKeys);
            event.resource = Text::sanitize(&format!("attestors/{name}"));
            event.outcome = Outcome::Fail(Reason::NotFound);
            event.detail = Detail::new().text("issuer", &issuer.issuer).text("error", &reason);
            // No response depends on this audit record, so a failure to write it is ignored.
            let _unrecorded = unsealed.record_audit(event).await;
            return false;
        }
    };
    let update = AttestorCommand::UpdateKeys { name: name.clone(), revision: row.revision, keys };
    match unsealed.propose_as_leader(Command::Attestor(update)).await {
        Ok(_) => tracing::info!(attestor = %name, "stored an issuer's new keys"),
        Err(refusal) => tracing::debug!(attestor = %name, %refusal, "an issuer's fetched keys were not stored"),
    }
    true
}

async fn fetch_issuer_keys(node: &Node, state: &StateView, issuer: &TokenIssuer) -> Result<String, String> {
    let endpoint = |url| Endpoint { url, profile: EndpointProfile::Web };
    let configuration = fetch(node, state, &endpoint(issuer.configuration_url())).await;
    let configuration = configuration.map_err(|reason| format!("discovery document: {reason}"))?;
    let keys = endpoint(issuer.keys_url(&configuration)?);
    keys.check().map_err(|refusal| refusal.message)?;
    let keys = fetch(node, state, &keys).await.map_err(|reason| format!("JWKS at {}: {reason}", keys.url))?;
    TokenIssuer::count_usable_keys(&keys).map_err(|refusal| refusal.message)?;
    Ok(keys)
}

/// Returns the attestor's issuer if its keys are due for a refresh. A new or updated attestor is due immediately.
fn due<'a>(name: &AttestorName, row: &'a rows::Attestor, schedule: &RefreshSchedule) -> Option<&'a TokenIssuer> {
    let TrustSource::Issuer(issuer) = &row.attestor.trust_source else { return None };
    let is_scheduled_later =
        schedule.get(name).is_some_and(|(revision, next)| *revision == row.revision && Instant::now() < *next);
    (issuer.uses_discovery && !is_scheduled_later).then_some(issuer)
}
