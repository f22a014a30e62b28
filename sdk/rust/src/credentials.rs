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
pub struct Credentials {
    /// The current key and certificate. Renewing a workload's SVID replaces both.
    certificate: watch::Receiver<tls::Identity>,
    token: Option<BearerToken>,
    /// Whether the agent currently refuses this process an SVID. `None` if no agent renews them.
    agent_refuses: Option<watch::Receiver<bool>>,
}

impl Credentials {
    /// Creates credentials from a P-256 key (PKCS#8 DER) and a certificate chain (DER, leaf first), such as an
    /// X.509-SVID. They are never renewed; use [`Credentials::from_workload_api`] for that.
    ///
    /// # Errors
    /// Fails if the key cannot be parsed or does not match the leaf certificate.
    pub fn from_chain(pkcs8: &[u8], chain: Vec<Vec<u8>>) -> Result<Self, Error> {
        tls::Identity::from_chain(pkcs8, chain).map(Self::from).map_err(|error| Error::Setup(error.to_string()))
    }

    /// Creates credentials that present no certificate, and send `token` with every call. The token is sent only to
    /// nodes that are listed in the verified trust document.
    #[must_use]
    pub fn bearer(token: BearerToken) -> Self {
        Self { token: Some(token), ..Self::anonymous() }
    }

    /// Creates empty credentials, for the calls that log in.
    #[must_use]
    pub fn anonymous() -> Self {
        tls::Identity::anonymous().into()
    }

    /// Returns the hash of the current public key.
    #[must_use]
    pub fn spki(&self) -> SpkiHash {
        self.certificate.borrow().spki()
    }

    /// Returns the current certificate chain and key.
    pub(crate) fn certified_key(&self) -> Arc<CertifiedKey> {
        self.certificate.borrow().certified_key()
    }

    /// Returns whether each connection may wait for the user to touch or confirm the key.
    pub(crate) fn is_in_ssh_agent(&self) -> bool {
        self.certificate.borrow().is_in_ssh_agent()
    }

    /// Returns the token of credentials from [`Credentials::bearer`].
    pub(crate) fn token(&self) -> Option<&BearerToken> {
        self.token.as_ref()
    }

    /// Creates credentials that present the last certificate sent on the returned channel. The channel closes when the
    /// last clone is dropped.
    pub(crate) fn renewable(initial: tls::Identity) -> (Self, watch::Sender<tls::Identity>) {
        let (renewals, current) = watch::channel(initial);
        (Self { certificate: current, token: None, agent_refuses: None }, renewals)
    }

    /// Marks the credentials as renewed by an agent. Send `true` on the returned channel while the agent refuses this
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
        let mut certificate = self.certificate.clone();
        let is_new = |current: &tls::Identity| !Arc::ptr_eq(&current.certified_key(), rejected);
        let replaced = async { certificate.wait_for(is_new).await.is_ok() };
        let refused = async { agent_refuses.wait_for(|refuses| *refuses).await.is_ok() };
        tokio::select! {
            biased;
            is_replaced = replaced => is_replaced,
            _ = refused => false,
            () = sleep_until(deadline) => false,
        }
    }
}

impl From<tls::Identity> for Credentials {
    fn from(certificate: tls::Identity) -> Self {
        Self::renewable(certificate).0
    }
}

impl ResolvesClientCert for Credentials {
    fn resolve(&self, roots: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.certificate.borrow().resolve(roots, schemes)
    }

    fn has_certs(&self) -> bool {
        self.certificate.borrow().has_certs()
    }
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.token {
            Some(token) => write!(f, "Credentials({token:?})"),
            None => write!(f, "Credentials({})", self.spki()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const LIMIT: Duration = Duration::from_secs(10);

    /// Returns whether the current certificate was replaced, and whether the wait lasted until its deadline.
    async fn wait(credentials: &Credentials) -> (bool, bool) {
        let deadline = Instant::now() + LIMIT;
        let is_replaced = credentials.wait_for_replacement(&credentials.certified_key(), deadline).await;
        (is_replaced, Instant::now() >= deadline)
    }

    #[tokio::test(start_paused = true)]
    async fn rejected_svid_waits_only_while_a_replacement_may_come() {
        let (credentials, renewals) = Credentials::renewable(tls::Identity::anonymous());
        assert_eq!(wait(&credentials).await, (false, false));

        let (credentials, refusals) = credentials.renewed_by_agent();
        assert_eq!(wait(&credentials).await, (false, true));

        let renew = async {
            tokio::time::sleep(LIMIT / 2).await;
            renewals.send_replace(tls::Identity::anonymous());
        };
        assert_eq!(tokio::join!(wait(&credentials), renew).0, (true, false));

        refusals.send_replace(true);
        assert_eq!(wait(&credentials).await, (false, false));
    }
}
