//! Asks the leader to fetch a trusted issuer's keys when a token names an unknown one, so that a key rollover does not
//! lock users out. The access feature does the fetching, and limits its rate.

use std::collections::BTreeMap;

use ca::issuer::UnverifiedJwt;
use parking_lot::Mutex;
use proto::member::v1::RefreshIssuerKeysRequest;
use state::State;
use tokio_util::sync::{CancellationToken, DropGuard};
use types::IssuerName;
use types::limits::ISSUER_KEYS_WAIT;

use crate::node::unsealed::{UnsealedNode, effective_time};

/// The issuers whose keys requests are waiting for. Each token is canceled when the fetch has ended.
#[derive(Default, Debug)]
pub struct KeyRefreshRequests(Mutex<BTreeMap<IssuerName, CancellationToken>>);

impl KeyRefreshRequests {
    /// Requests a fetch on this node, which should be the leader, and waits a limited time for it to end.
    pub async fn request(&self, issuer: IssuerName) {
        let ended = self.0.lock().entry(issuer).or_default().clone();
        let _timed_out = tokio::time::timeout(ISSUER_KEYS_WAIT.to_std(), ended.cancelled()).await;
    }

    /// Removes the pending request for an issuer. Dropping the guard wakes those who wait for it.
    pub fn take(&self, issuer: &IssuerName) -> Option<DropGuard> {
        self.0.lock().remove(issuer).map(CancellationToken::drop_guard)
    }

    /// Forgets the requests for issuers whose keys are not fetched.
    pub fn remove_obsolete(&self, state: &State) {
        self.0.lock().retain(|name, _| state.issuer(name).is_some_and(|row| row.issuer.uses_discovery));
    }
}

/// If `token` is a JWT of a trusted issuer with an unknown key, has the leader fetch the keys and waits a limited time
/// for that. The caller must then read the state linearizably.
pub(crate) async fn refresh_if_unknown(unsealed: &UnsealedNode, token: &str) {
    let Some(issuer) = issuer_with_unknown_key(&unsealed.state(), token) else { return };
    if unsealed.is_leader() {
        unsealed.local::<KeyRefreshRequests>().request(issuer).await;
    } else if let Ok(mut leader) = unsealed.leader_client() {
        let call = leader.refresh_issuer_keys(RefreshIssuerKeysRequest { issuer: issuer.to_string() });
        // If this fails, the token is rejected, and the next one asks again.
        let _unanswered = tokio::time::timeout(ISSUER_KEYS_WAIT.to_std(), call).await;
    }
}

fn issuer_with_unknown_key(state: &State, token: &str) -> Option<IssuerName> {
    let jwt = UnverifiedJwt::parse(token)?;
    let (name, row) = state.issuers_with_url(jwt.issuer.as_deref()?).find(|(_, row)| row.issuer.uses_discovery)?;
    let has_expired = jwt.expires.is_some_and(|expires| expires <= effective_time(state));
    (!has_expired && row.issuer.may_discover_key(jwt.key_id.as_deref())).then(|| name.clone())
}
