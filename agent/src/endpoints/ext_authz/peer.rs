//! Verifies the client certificate that a proxy passes. The proxy's TLS handshake has proven possession of the key.

use std::ops::Range;
use std::sync::Arc;

use ca::{Bundles, PeerRefusal, Serial};
use percent_encoding::percent_decode_str;
use rustls::pki_types::CertificateDer;
use types::{AgentName, SpiffeId, Time};

use super::cache::VerificationCache;
use crate::limits::PEER_CHAIN_MAX;
use crate::upstream::Snapshot;

pub(super) type PeerCache = VerificationCache<Snapshot, VerifiedPeer>;

/// An X.509-SVID that chains to the bundle of its trust domain. It may have expired or been revoked.
pub(super) struct VerifiedPeer {
    pub(super) id: SpiffeId,
    pub(super) validity: Range<Time>,
    /// `None` for a foreign trust domain, whose CA must not be able to claim one of our agents.
    pub(super) local: Option<LocalSvid>,
}

/// The properties of an SVID of the cluster's trust domain.
#[derive(Default)]
pub(super) struct LocalSvid {
    /// Whether an external authority issued it. It then has none of the other properties.
    pub(super) is_external: bool,
    pub(super) serial: Option<Serial>,
    /// The agent that delivered it.
    pub(super) agent: Option<AgentName>,
    /// Whether the authority that signed it is tainted.
    pub(super) is_tainted: bool,
}

/// Decodes a certificate from percent-encoded PEM to DER.
pub(super) fn decode_certificate(escaped_pem: &str) -> Option<Vec<u8>> {
    let text: Vec<u8> = percent_decode_str(escaped_pem).collect();
    pem::parse(text).ok().map(pem::Pem::into_contents)
}

/// Verifies the leaf certificate `der`, whose SHA-256 is `hash`. `forwarded` is the request's
/// `x-forwarded-client-cert` header, which may supply intermediate certificates of other issuers.
///
/// # Errors
/// Returns the reason for the audit record.
pub(super) fn verify_certificate(
    der: &[u8],
    hash: [u8; 32],
    forwarded: &str,
    snapshot: &Arc<Snapshot>,
    cache: &PeerCache,
    now: Time,
) -> Result<Arc<VerifiedPeer>, &'static str> {
    if let Some(peer) = cache.get(snapshot, &hash) {
        return Ok(peer);
    }
    let mut validity = ca::keys::validity(der).map_err(|_| "invalid_certificate")?;
    // An expired SVID is verified as of its last second, so that the denial can name the peer.
    let at = now.min(Time(validity.end.0.saturating_sub(1_000)));
    let chain = [CertificateDer::from(der)];
    let verified = match ca::verify_peer(&chain, snapshot.trust().anchors(), at) {
        Ok(id) => {
            let is_tainted = ca::verify_peer(&chain, snapshot.trust().tainted_anchors(), at).is_ok();
            let local = LocalSvid {
                serial: Serial::from_certificate(der),
                agent: ca::delivering_agent(der),
                is_tainted,
                is_external: false,
            };
            Ok((id, Some(local)))
        }
        Err(PeerRefusal::UnknownTrustDomain(trust_domain)) => {
            let bundle = snapshot.trust_policy().federated.get(&trust_domain).ok_or("foreign_trust_domain")?;
            ca::verify_peer(&with_intermediates(der, forwarded), &Bundles::from(bundle.clone()), at)
                .map(|id| (id, None))
        }
        Err(PeerRefusal::Untrusted(..)) => {
            let verified = snapshot.trust().external().verify_external_x509(&with_intermediates(der, forwarded), at);
            let (id, accepted) = verified.ok_or("invalid_certificate")?;
            validity = accepted;
            Ok((id, Some(LocalSvid { is_external: true, ..LocalSvid::default() })))
        }
        Err(refusal) => Err(refusal),
    };
    let (id, local) = verified.map_err(|refusal| match refusal {
        PeerRefusal::NotOneUri(_) | PeerRefusal::NotASpiffeId(_) | PeerRefusal::NoPath(_) => "no_spiffe_id",
        PeerRefusal::NotValidYet => "certificate_not_valid_yet",
        _ => "invalid_certificate",
    })?;
    let peer = Arc::new(VerifiedPeer { id, validity, local });
    cache.insert(snapshot, hash, Arc::clone(&peer));
    Ok(peer)
}

/// Returns the leaf, followed by the other certificates in the last `Chain` of an `x-forwarded-client-cert` header.
/// The client may have forged the header, which is harmless because the path is verified.
fn with_intermediates<'a>(leaf: &'a [u8], forwarded: &str) -> Vec<CertificateDer<'a>> {
    let escaped = forwarded.rsplit_once("Chain=\"").and_then(|(_, rest)| rest.split('"').next()).unwrap_or_default();
    let blocks = pem::parse_many(percent_decode_str(escaped).collect::<Vec<u8>>()).unwrap_or_default();
    let others = blocks.into_iter().map(pem::Pem::into_contents).filter(|der| der != leaf).map(CertificateDer::from);
    std::iter::once(CertificateDer::from(leaf)).chain(others).take(PEER_CHAIN_MAX).collect()
}
