//! The background task that keeps an unsealed node's certificates current.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ca::{AuthorityState, NodeSigningRequest, RequestedKey, Serial};
use kernel::common::errors::internal;
use kernel::keystore::api_root;
use kernel::node::Node;
use kernel::node::serving::{Certificate, SubjectAltNames, validity};
use kernel::node::unsealed::UnsealedNode;
use proto::member::v1::SignNodeSvidRequest;
use state::{ApiTlsCommand, Command, State};
use types::{Refusal, SpkiHash};

use crate::limits::{API_CERTIFICATE_TTL, SVID_BACKDATE};
use crate::node_svid;

/// How often the certificates are compared with the cluster state. The interval is short because a tainted
/// (compromised) CA can leave the trust bundle within a second.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// While renewal fails, the interval grows to this.
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// A renewal failure is logged once it has lasted this long, and again at this interval. Brief failures are normal
/// during startup.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// Renews each certificate at half of its lifetime, when it is not valid now, and when its names,
/// its issuer or its chain change.
pub(crate) struct CertificateRenewer {
    node: Arc<Node>,
    unsealed: Arc<UnsealedNode>,
    /// The SVID that the web port presents, unless the operator has supplied a certificate for it.
    bundle_endpoint: Option<Arc<Certificate>>,
}

impl CertificateRenewer {
    pub(crate) const fn new(node: Arc<Node>, unsealed: Arc<UnsealedNode>) -> Self {
        Self { node, unsealed, bundle_endpoint: None }
    }

    /// Runs until the node is sealed or stopped.
    pub(crate) async fn run(mut self) {
        let stop = self.unsealed.stop.clone();
        let mut last_success = Instant::now();
        let mut last_warning = Instant::now();
        let renewing = async {
            loop {
                match self.reconcile().await {
                    Ok(()) => {
                        last_success = Instant::now();
                        last_warning = Instant::now();
                    }
                    Err(refusal) if last_warning.elapsed() >= WARNING_INTERVAL => {
                        tracing::warn!(%refusal, "cannot renew this node's serving certificate");
                        last_warning = Instant::now();
                    }
                    Err(_) => {}
                }
                tokio::time::sleep((last_success.elapsed() / 10).clamp(CHECK_INTERVAL, RETRY_INTERVAL_MAX)).await;
            }
        };
        stop.run_until_cancelled(renewing).await;
    }

    async fn reconcile(&mut self) -> Result<(), Refusal> {
        if self.unsealed.is_leader()
            && self.unsealed.state().is_initialized()
            && self.unsealed.state().api_tls().is_none()
        {
            let root = api_root::generate(&self.unsealed.keyring, &self.unsealed.state())?;
            self.unsealed.propose_as_leader(Command::ApiTls(ApiTlsCommand::Initialize(root))).await?;
        }
        let state = self.unsealed.state();
        // The certificate's names come from the replicated state. If our API address has changed, wait until our next
        // node report has updated it there.
        if state.node(self.unsealed.node).is_none_or(|row| row.info.api_address != self.node.api_address) {
            return Ok(());
        }
        // A wrong clock must not replace certificates that clients accept.
        if self.node.certificates.current().under_api_root.is_some() {
            self.unsealed.checked_time()?;
        }
        let names = SubjectAltNames::for_node(&state, self.unsealed.node);
        let under_api_root = self.renew_under_api_root(&state, &names);
        under_api_root.and(self.renew_svids(&state, &names).await)
    }

    fn renew_under_api_root(&self, state: &State, names: &SubjectAltNames) -> Result<(), Refusal> {
        let Some(root) = state.api_tls().map(|tls| &tls.active) else { return Ok(()) };
        let now = self.unsealed.now();
        let existing = self.node.certificates.current().under_api_root;
        if existing.is_some_and(|existing| existing.issuer == root.id && existing.is_fresh(names, now)) {
            return Ok(());
        }
        let request = NodeSigningRequest {
            node: self.unsealed.node,
            key: &RequestedKey::from_csr(&self.csr()?)?,
            dns_names: &names.dns,
            addresses: &names.addresses,
            spiffe_id: None,
            ttl: API_CERTIFICATE_TTL,
            serial: Serial::from_random(crypto::entropy::array()),
            now,
        };
        let issued = api_root::issue(&self.unsealed.keyring, state, root, &request)?;
        let certificate = self.certificate(vec![issued.certificate.into_der()], root.id, names)?;
        self.node.certificates.update(|current| current.under_api_root = Some(certificate));
        Ok(())
    }

    async fn renew_svids(&mut self, state: &State, names: &SubjectAltNames) -> Result<(), Refusal> {
        let now = self.unsealed.now();
        let is_active = |issuer| state.authority(&issuer).is_some_and(|ca| ca.state_at(now) == AuthorityState::Active);
        let is_current = |existing: &Arc<Certificate>| {
            let presented = existing.certified.cert.iter().skip(1);
            let signers = state.authority_chain(&existing.issuer);
            is_active(existing.issuer)
                && existing.is_fresh(names, now)
                && presented.map(|der| &**der).eq(signers.iter().map(Vec::as_slice))
        };
        let web = &self.node.config.web;
        if web.listen.is_some() && web.certificate.is_none() && !self.bundle_endpoint.as_ref().is_some_and(is_current) {
            let svid = self.obtain_svid(names, true).await?;
            self.node.web_certificate.replace(Arc::clone(&svid.certified));
            self.bundle_endpoint = Some(svid);
        }
        // This one comes last, because the node is ready once it has it.
        if !self.node.certificates.current().svid.as_ref().is_some_and(is_current) {
            let svid = self.obtain_svid(names, false).await?;
            self.node.certificates.update(|current| current.svid = Some(svid));
        }
        Ok(())
    }

    async fn obtain_svid(&self, names: &SubjectAltNames, bundle_endpoint: bool) -> Result<Arc<Certificate>, Refusal> {
        let request =
            SignNodeSvidRequest { csr: self.csr()?, bundle_endpoint, min_index: self.unsealed.state().index() };
        let signed = node_svid::obtain(&self.unsealed, request).await?;
        let issuer = SpkiHash(signed.authority.as_slice().try_into().map_err(internal)?);
        let chain = [vec![signed.certificate], self.unsealed.state().authority_chain(&issuer)].concat();
        self.certificate(chain, issuer, names)
    }

    fn csr(&self) -> Result<Vec<u8>, Refusal> {
        ca::certificate_request(&self.node.signer).map_err(internal)
    }

    fn certificate(
        &self,
        chain: Vec<Vec<u8>>,
        issuer: SpkiHash,
        names: &SubjectAltNames,
    ) -> Result<Arc<Certificate>, Refusal> {
        let certified = self.node.identity.with_chain(chain).map_err(internal)?;
        // Use the certificate's own dates, because the signer's clock may differ from ours.
        let valid = validity(&certified)?;
        let issued = valid.start.after(SVID_BACKDATE);
        let not_after = valid.end;
        Ok(Arc::new(Certificate { certified, issuer, names: names.clone(), issued, not_after }))
    }
}
