//! What a client authenticates with: a certificate, which an agent may renew, or a bearer token.

use std::sync::Arc;

use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::sign::CertifiedKey;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use transport::tls;
use types::SpkiHash;

use crate::{BearerToken, Error};

/// A private key and certificate for TLS authentication, or a bearer token. Clones are cheap and share the key.
#[derive(Clone)]
pub struct Identity {
    /// The current key and certificate. Renewing a workload's SVID replaces both.
    credential: watch::Receiver<tls::Identity>,
    token: Option<BearerToken>,
    /// Whether the agent currently refuses this process an SVID. `None` if no agent renews the identity.
    agent_refuses: Option<watch::Receiver<bool>>,
}

impl Identity {
    /// Creates an identity from a P-256 key (PKCS#8 DER) and a certificate chain (DER, leaf first), such as an
    /// X.509-SVID. The identity is never renewed; use [`Identity::from_workload_api`] for that.
    ///
    /// # Errors
    /// Fails if the key cannot be parsed or does not match the leaf certificate.
    pub fn from_chain(pkcs8: &[u8], chain: Vec<Vec<u8>>) -> Result<Self, Error> {
        tls::Identity::from_chain(pkcs8, chain).map(Self::from).map_err(|error| Error::Setup(error.to_string()))
    }

    /// Creates an identity that presents no certificate, and sends `token` with every call. The token is sent only to
    /// nodes that are listed in the verified trust document.
    #[must_use]
    pub fn bearer(token: BearerToken) -> Self {
        Self { token: Some(token), ..Self::anonymous() }
    }

    /// Creates an identity that presents no credential, for the calls that log in.
    #[must_use]
    pub fn anonymous() -> Self {
        tls::Identity::anonymous().into()
    }

    /// Returns the hash of the current public key.
    #[must_use]
    pub fn spki(&self) -> SpkiHash {
        self.credential.borrow().spki()
    }

    /// Returns the current certificate chain and key.
    pub(crate) fn certified_key(&self) -> Arc<CertifiedKey> {
        self.credential.borrow().certified_key()
    }

    /// Returns the token of an identity from [`Identity::bearer`].
    pub(crate) fn token(&self) -> Option<&BearerToken> {
        self.token.as_ref()
    }

    /// Creates an identity that presents the last credential sent on the returned channel. The channel closes when the
    /// last clone is dropped.
    pub(crate) fn renewable(initial: tls::Identity) -> (Self, watch::Sender<tls::Identity>) {
        let (renewals, current) = watch::channel(initial);
        (Self { credential: current, token: None, agent_refuses: None }, renewals)
    }

    /// Marks the identity as renewed by an agent. Send `true` on the returned channel while the agent refuses this
    /// process an SVID.
    pub(crate) fn renewed_by_agent(self) -> (Self, watch::Sender<bool>) {
        let (refusals, agent_refuses) = watch::channel(false);
        (Self { agent_refuses: Some(agent_refuses), ..self }, refusals)
    }

    /// Waits until the agent has replaced the certificate `rejected`. Returns `false` at `deadline`, or as soon as it
    /// is clear that no replacement is coming.
    pub(crate) async fn wait_for_replacement(&self, rejected: &Arc<CertifiedKey>, deadline: Instant) -> bool {
        let Some(mut agent_refuses) = self.agent_refuses.clone() else {
            return false;
        };
        let mut credential = self.credential.clone();
        let is_new = |current: &tls::Identity| !Arc::ptr_eq(&current.certified_key(), rejected);
        let replaced = async { credential.wait_for(is_new).await.is_ok() };
        let refused = async { agent_refuses.wait_for(|refuses| *refuses).await.is_ok() };
        tokio::select! {
            biased;
            is_replaced = replaced => is_replaced,
            _ = refused => false,
            () = sleep_until(deadline) => false,
        }
    }
}

impl From<tls::Identity> for Identity {
    fn from(identity: tls::Identity) -> Self {
        Self::renewable(identity).0
    }
}

impl ResolvesClientCert for Identity {
    fn resolve(&self, roots: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.credential.borrow().resolve(roots, schemes)
    }

    fn has_certs(&self) -> bool {
        self.credential.borrow().has_certs()
    }
}

impl std::fmt::Debug for Identity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.token {
            Some(token) => write!(f, "Identity({token:?})"),
            None => write!(f, "Identity({})", self.spki()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const LIMIT: Duration = Duration::from_secs(10);

    /// Returns whether the current certificate was replaced, and whether the wait lasted until its deadline.
    async fn wait(identity: &Identity) -> (bool, bool) {
        let deadline = Instant::now() + LIMIT;
        let is_replaced = identity.wait_for_replacement(&identity.certified_key(), deadline).await;
        (is_replaced, Instant::now() >= deadline)
    }

    #[tokio::test(start_paused = true)]
    async fn rejected_svid_waits_only_while_a_replacement_may_come() {
        let (identity, renewals) = Identity::renewable(tls::Identity::anonymous());
        assert_eq!(wait(&identity).await, (false, false));

        let (identity, refusals) = identity.renewed_by_agent();
        assert_eq!(wait(&identity).await, (false, true));

        let renew = async {
            tokio::time::sleep(LIMIT / 2).await;
            renewals.send_replace(tls::Identity::anonymous());
        };
        assert_eq!(tokio::join!(wait(&identity), renew).0, (true, false));

        refusals.send_replace(true);
        assert_eq!(wait(&identity).await, (false, false));
    }
}
