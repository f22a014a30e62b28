//! Asks the leader to fetch an identity provider's keys when a token names an unknown one, so that a key rollover does
//! not lock users out. The access feature does the fetching, and limits its rate.

use std::collections::BTreeMap;

use access::provider::UnverifiedJwt;
use parking_lot::Mutex;
use proto::member::v1::RefreshIdentityProviderKeysRequest;
use state::State;
use tokio_util::sync::{CancellationToken, DropGuard};
use types::IdentityProviderName;

use crate::common::clock;
use crate::limits::PROVIDER_KEYS_WAIT;
use crate::node::unsealed::UnsealedNode;

/// The providers whose keys requests are waiting for. Each token is canceled when the fetch has ended.
#[derive(Default, Debug)]
pub struct KeyRefreshRequests(Mutex<BTreeMap<IdentityProviderName, CancellationToken>>);

impl KeyRefreshRequests {
    /// Requests a fetch on this node, which should be the leader, and waits a limited time for it to end.
    pub async fn request(&self, provider: IdentityProviderName) {
        let ended = self.0.lock().entry(provider).or_default().clone();
        let _timed_out = tokio::time::timeout(PROVIDER_KEYS_WAIT.to_std(), ended.cancelled()).await;
    }

    /// Removes the pending request for a provider. Dropping the guard wakes those who wait for it.
    pub fn take(&self, provider: &IdentityProviderName) -> Option<DropGuard> {
        self.0.lock().remove(provider).map(CancellationToken::drop_guard)
    }

    /// Forgets the requests for providers whose keys are not fetched.
    pub fn remove_obsolete(&self, state: &State) {
        self.0.lock().retain(|name, _| state.identity_provider(name).is_some_and(|row| row.config.uses_discovery));
    }
}

/// If `token` is a JWT of an identity provider with an unknown key, has the leader fetch the keys and waits a limited
/// time for that. The caller must then read the state linearizably.
pub(crate) async fn refresh_if_unknown(unsealed: &UnsealedNode, token: &str) {
    let Some(provider) = provider_with_unknown_key(&unsealed.state(), token) else { return };
    if unsealed.is_leader() {
        unsealed.local::<KeyRefreshRequests>().request(provider).await;
    } else if let Ok(mut leader) = unsealed.leader_client() {
        let call = leader
            .refresh_identity_provider_keys(RefreshIdentityProviderKeysRequest { provider: provider.to_string() });
        // If this fails, the token is rejected, and the next one asks again.
        let _unanswered = tokio::time::timeout(PROVIDER_KEYS_WAIT.to_std(), call).await;
    }
}

fn provider_with_unknown_key(state: &State, token: &str) -> Option<IdentityProviderName> {
    let jwt = UnverifiedJwt::parse(token)?;
    let (name, row) = state.providers_with_url(jwt.issuer.as_deref()?).find(|(_, row)| row.config.uses_discovery)?;
    let has_expired = jwt.expires.is_some_and(|expires| expires <= clock::now(state).wall);
    (!has_expired && row.config.may_discover_key(jwt.key_id.as_deref())).then(|| name.clone())
}
