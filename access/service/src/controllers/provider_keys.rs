//! Refreshes the signing keys of identity providers, and of the JWT issuers that attestors trust.
//!
//! The leader fetches the keys by OpenID Connect discovery unless they were configured explicitly. Identity providers
//! rotate keys without notice, and with outdated keys no user could log in and no machine could attest.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use access::provider::{ProviderConfig, keys_missing_from};
use audit::{Detail, Event, Outcome, Text};
use ca::TrustSource;
use ca::attest::TokenIssuer;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use kernel::controllers::leader_tick::{TICK_INTERVAL, next_leader_tick};
use kernel::node::Node;
use kernel::node::https_fetch::{ProviderFetcher, fetch_error, store_fetch_error};
use kernel::node::provider_keys::KeyRefreshRequests;
use kernel::node::unsealed::UnsealedNode;
use state::{AttestorCommand, Command, IdentityProviderCommand, State};
use tokio_util::sync::DropGuard;
use types::{Action, AttestorName, IdentityProviderName, Principal, Reason, Revision};

use crate::limits::{BUNDLE_REFRESH_MIN, ISSUER_KEYS_REFRESH_INTERVAL, PROVIDER_KEYS_REFETCH_INTERVAL};

/// The row that stores a provider's keys.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Owner {
    Attestor(AttestorName),
    IdentityProvider(IdentityProviderName),
}

/// The parts of such a row that a fetch needs.
struct Source<'a> {
    /// The entry that last set the configuration.
    revision: Revision,
    url: &'a str,
    keys: &'a str,
    ca_certificates: &'a [Vec<u8>],
    fetch_error: Option<&'a str>,
}

/// When one owner's keys are fetched next.
#[derive(Default)]
struct Schedule {
    /// The configuration that was last fetched. A new or updated one is due immediately.
    revision: Option<Revision>,
    next: Option<Instant>,
    /// The earliest time for a fetch that a token with an unknown key requests.
    next_on_request: Option<Instant>,
    is_running: bool,
}

/// Refreshes provider keys until the node is sealed or stopped. A slow provider does not delay the others.
pub(super) async fn run(node: Arc<Node>, unsealed: Arc<UnsealedNode>) {
    let mut schedules = BTreeMap::<Owner, Schedule>::new();
    let mut refreshes = FuturesUnordered::new();
    loop {
        let state = unsealed.state();
        schedules.retain(|owner, schedule| schedule.is_running || owner.source(&state).is_some());
        unsealed.local::<KeyRefreshRequests>().remove_obsolete(&state);
        let owners = if unsealed.is_leader() { Owner::all(&state) } else { Vec::new() };
        for owner in owners {
            let Some(revision) = owner.source(&state).map(|source| source.revision) else { continue };
            let schedule = schedules.entry(owner.clone()).or_default();
            if schedule.is_running {
                continue;
            }
            let now = Instant::now();
            let is_due = schedule.revision != Some(revision) || schedule.next <= Some(now);
            let request = match &owner {
                Owner::IdentityProvider(name) if is_due || schedule.next_on_request <= Some(now) => {
                    unsealed.local::<KeyRefreshRequests>().take(name)
                }
                Owner::IdentityProvider(_) | Owner::Attestor(_) => None,
            };
            if !is_due {
                if request.is_none() {
                    continue;
                }
                schedule.next_on_request = Some(now + PROVIDER_KEYS_REFETCH_INTERVAL.to_std());
            }
            schedule.revision = Some(revision);
            schedule.is_running = true;
            refreshes.push(refresh(&node, &unsealed, owner, is_due, request));
        }
        drop(state);
        tokio::select! {
            Some((owner, succeeded)) = refreshes.next() => {
                let delay = if succeeded { ISSUER_KEYS_REFRESH_INTERVAL } else { BUNDLE_REFRESH_MIN };
                let schedule = schedules.entry(owner).or_default();
                schedule.next = Some(Instant::now() + delay.to_std());
                schedule.is_running = false;
            }
            is_running = next_leader_tick(&unsealed, TICK_INTERVAL) => {
                if !is_running {
                    return;
                }
            }
        }
    }
}

/// Fetches an owner's keys and stores them if they changed, then wakes the requests that wait for them. Also returns
/// whether the fetch succeeded. A failure is written to the audit log if it is new or the fetch `is_scheduled`.
async fn refresh(
    node: &Node,
    unsealed: &UnsealedNode,
    owner: Owner,
    is_scheduled: bool,
    _request: Option<DropGuard>,
) -> (Owner, bool) {
    let state = unsealed.state();
    let Some(source) = owner.source(&state) else { return (owner, false) };
    let (resource, action) = owner.audit_fields();
    let fetched = fetch_keys(node, &state, &source).await.and_then(|keys| {
        let Owner::IdentityProvider(name) = &owner else { return Ok(keys) };
        let checked = state.check_distinct_provider(name, &ProviderConfig::new(source.url, &keys));
        checked.map(|()| keys).map_err(|refusal| refusal.message)
    });
    let error = fetched.as_ref().err().map(|reason| fetch_error(reason));
    let is_new_status = error.as_deref() != source.fetch_error;
    if is_new_status {
        store_fetch_error(unsealed, owner.set_fetch_error(source.revision, error)).await;
    }
    match fetched {
        Ok(keys) if has_same_keys(source.keys, &keys) => {}
        Ok(keys) => match unsealed.propose_as_leader(owner.update_keys(source.revision, keys)).await {
            Ok(_) => tracing::info!(%resource, "stored an identity provider's new keys"),
            Err(refusal) => {
                tracing::debug!(%resource, %refusal, "an identity provider's fetched keys were not stored");
                return (owner, false);
            }
        },
        Err(reason) if is_scheduled || is_new_status => {
            tracing::warn!(%resource, %reason, "failed to fetch an identity provider's keys");
            let mut event = Event::allowed(unsealed.now(), Principal::Node(unsealed.node), action);
            event.resource = Text::sanitize(&resource);
            event.outcome = Outcome::Fail(Reason::NotFound);
            event.detail = Detail::new().text("issuer", source.url).text("error", &reason);
            // No response depends on this audit record, so a failure to write it is ignored.
            let _unrecorded = unsealed.record_audit(event).await;
            return (owner, false);
        }
        Err(_) => return (owner, false),
    }
    (owner, true)
}

async fn fetch_keys(node: &Node, state: &State, source: &Source<'_>) -> Result<String, String> {
    let fetcher = ProviderFetcher::new(node, state, source.url, source.ca_certificates)?;
    let issuer = TokenIssuer {
        issuer: source.url.to_owned(),
        audience: String::new(),
        keys: String::new(),
        uses_discovery: true,
    };
    let configuration = fetcher.fetch(&issuer.configuration_url()).await;
    let configuration = configuration.map_err(|reason| format!("discovery document: {reason}"))?;
    let url = issuer.keys_url(&configuration)?;
    let keys = fetcher.fetch(&url).await.map_err(|reason| format!("JWKS at {url}: {reason}"))?;
    TokenIssuer::count_usable_keys(&keys).map_err(|refusal| refusal.message)?;
    Ok(keys)
}

/// Compares the signing keys of two JWK sets. Some providers change the order of their keys with every response.
fn has_same_keys(stored: &str, fetched: &str) -> bool {
    !stored.is_empty() && keys_missing_from(stored, fetched).is_empty() && keys_missing_from(fetched, stored).is_empty()
}

impl Owner {
    fn all(state: &State) -> Vec<Self> {
        let attestors = state.attestors().map(|(name, _)| Self::Attestor(name.clone()));
        attestors.chain(state.identity_providers().map(|(name, _)| Self::IdentityProvider(name.clone()))).collect()
    }

    /// Returns the owner's row if it exists and uses discovery.
    fn source<'a>(&self, state: &'a State) -> Option<Source<'a>> {
        match self {
            Self::Attestor(name) => {
                let row = state.attestor(name)?;
                let TrustSource::Issuer(issuer) = &row.attestor.trust_source else { return None };
                issuer.uses_discovery.then_some(Source {
                    revision: row.revision,
                    url: &issuer.issuer,
                    keys: &issuer.keys,
                    ca_certificates: &[],
                    fetch_error: row.fetch_error.as_deref(),
                })
            }
            Self::IdentityProvider(name) => {
                let row = state.identity_provider(name)?;
                row.config.uses_discovery.then_some(Source {
                    revision: row.set_revision,
                    url: &row.config.url,
                    keys: &row.config.keys,
                    ca_certificates: &row.config.ca_certificates,
                    fetch_error: row.fetch_error.as_deref(),
                })
            }
        }
    }

    fn audit_fields(&self) -> (String, Action) {
        match self {
            Self::Attestor(name) => (format!("attestors/{name}"), Action::LearnKeys),
            Self::IdentityProvider(name) => (format!("identityProviders/{name}"), Action::UpdateIdentityProviderKeys),
        }
    }

    fn update_keys(&self, revision: Revision, keys: String) -> Command {
        match self.clone() {
            Self::Attestor(name) => AttestorCommand::UpdateKeys { name, revision, keys }.into(),
            Self::IdentityProvider(name) => IdentityProviderCommand::UpdateKeys { name, revision, keys }.into(),
        }
    }

    fn set_fetch_error(&self, revision: Revision, error: Option<String>) -> Command {
        match self.clone() {
            Self::Attestor(name) => AttestorCommand::SetFetchError { name, revision, error }.into(),
            Self::IdentityProvider(name) => IdentityProviderCommand::SetFetchError { name, revision, error }.into(),
        }
    }
}
