//! Has the issuer of the lasting root certify this voter's authorities (`docs/spec/identities.md` §16). This is not
//! part of the task that publishes them, because an issuer's HSM can be slow.

use std::sync::Arc;
use std::time::Duration;

use ca::pki::IssuerUrls;
use ca::{Authority, Serial};
use kernel::common::errors::internal;
use kernel::controllers::leader_tick::TICK_INTERVAL;
use kernel::keystore::certificate_issuers;
use kernel::node::authority::{issue_error_to_refusal, missing_key};
use kernel::node::unsealed::UnsealedNode;
use state::rows::AuthorityCertificate;
use state::{AuthorityCommand, Command, State};
use types::{Reason, Refusal};

/// The pause after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Runs until the node is sealed or stopped.
pub(super) async fn run(unsealed: Arc<UnsealedNode>) {
    let certify = async {
        loop {
            let pause = match certify_due_authorities(&unsealed).await {
                // `NotDue` means that our state was stale.
                Err(refusal) if refusal.reason != Reason::NotDue => {
                    tracing::warn!(%refusal, "the issuer of the lasting root has not certified this node's authority");
                    RETRY_INTERVAL
                }
                _ => TICK_INTERVAL,
            };
            tokio::time::sleep(pause).await;
        }
    };
    unsealed.stop.run_until_cancelled(certify).await;
}

async fn certify_due_authorities(unsealed: &Arc<UnsealedNode>) -> Result<(), Refusal> {
    let state = unsealed.state();
    let node = unsealed.node;
    let issuer = state.svid_issuer().and_then(|name| state.certificate_issuer(name));
    let uses_hsm = issuer.is_some_and(state::rows::CertificateIssuer::uses_hsm);
    let due: Vec<Authority> = state.uncertified_authorities().filter(|due| due.node == node).cloned().collect();
    for authority in due {
        let signer = Arc::clone(unsealed);
        let state = state.clone();
        let work = move || sign(&signer, &state, &authority);
        let certificate = Box::new(unsealed.keyring.run_signing(uses_hsm, None, work).await?);
        unsealed.propose_own(Command::Authority(AuthorityCommand::Certify { node, certificate })).await?;
    }
    Ok(())
}

fn sign(unsealed: &UnsealedNode, state: &State, authority: &Authority) -> Result<AuthorityCertificate, Refusal> {
    unsealed.check_serving()?;
    let no_issuer = || internal("the lasting root has no active issuer");
    let name = state.svid_issuer().ok_or_else(no_issuer)?;
    let issuer = state.certificate_issuer(name).ok_or_else(no_issuer)?;
    let ((number, version), chain) =
        state.signing_version(name).zip(state.signing_chain(name)).ok_or_else(no_issuer)?;
    let trust_domain = &state.require_cluster()?.trust_domain;
    chain.check_certifies_authorities(trust_domain, unsealed.checked_time()?)?;
    let own_key = unsealed.ca_keys.signer(&authority.key).ok_or_else(|| missing_key(&authority.key))?;
    let crl = ca::pki::empty_authority_crl(authority, &own_key).map_err(issue_error_to_refusal)?;
    let urls = issuer.settings.url.as_deref().map(|base| IssuerUrls::new(base, name.as_str(), number));
    let serial = Serial::from_random(crypto::entropy::array());
    let key = certificate_issuers::load(&unsealed.keyring, state, &version.key)?;
    let der = chain.certify_authority(&key, authority, serial, urls.as_ref());
    Ok(AuthorityCertificate {
        authority: authority.key,
        issuer_key: version.key.id,
        serial,
        not_after: authority.not_after,
        der: der.map_err(|error| issue_error_to_refusal(error.into()))?,
        crl,
        revoked: None,
        is_compromised: false,
    })
}
