//! An X.509-SVID, or a certificate from a profile, and its private key.
//!
//! Before serving an SVID, the agent checks that the chain verifies against the bundle, that the SPIFFE ID is that of
//! the registration entry, and that the private key matches the leaf. Third-party Workload API clients check neither
//! the SPIFFE ID nor the key.

use ca::{Bundles, Identity, RevocationSet, Serial};
use crypto::SecretBytes;
use crypto::sign::P256Signer;
use rustls::pki_types::CertificateDer;
use serde::{Deserialize, Serialize};
use types::{Millis, Time};
use zeroize::Zeroizing;

use crate::limits::SVID_BACKDATE;
use crate::upstream::{IssuedCertificate, Snapshot, Trust, UpstreamError};

/// A certificate chain and its matching key. A view contains only SVIDs that verify against its bundle.
#[derive(Debug)]
pub(crate) struct Svid {
    identity: Identity,
    /// DER certificates, leaf first.
    chain: Vec<Vec<u8>>,
    /// Unencrypted PKCS#8 DER, as the Workload API requires.
    key: SecretBytes,
    serial: Option<Serial>,
    starts: Time,
    renew_at: Time,
    expires: Time,
    /// Set if this is not an SVID, but a certificate from a profile.
    profile: Option<ProfileDetails>,
}

/// What the agent keeps with a certificate from a profile.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ProfileDetails {
    /// The last revision of the profile and its issuer that the agent has seen.
    pub(super) revision: [u8; 32],
    /// The DER roots that verify the profile's certificates.
    pub(crate) roots: Vec<Vec<u8>>,
    /// The serial number of the SVID that requested the certificate. Revoking that SVID replaces the certificate.
    pub(super) svid_serial: Option<Serial>,
}

/// A key pair that is waiting for its certificate. The private key is never sent to the cluster.
pub(crate) struct SvidRequest {
    signer: P256Signer,
    identity: Identity,
    profile: Option<ProfileDetails>,
}

impl SvidRequest {
    /// Generates a key pair for `identity`.
    pub(crate) fn new(identity: Identity, profile: Option<ProfileDetails>) -> Self {
        Self { signer: P256Signer::generate(), identity, profile }
    }

    /// Returns the certificate signing request (PKCS#10, DER).
    ///
    /// # Errors
    /// Fails if the request cannot be encoded.
    pub(crate) fn csr(&self) -> Result<Vec<u8>, UpstreamError> {
        ca::csr::certificate_request(&self.signer).map_err(|fault| UpstreamError::InvalidResponse(fault.to_string()))
    }

    /// Combines the private key with the issued certificate. The caller must still call [`Svid::verify`]. `jitter` is a
    /// random byte that shifts the renewal time by up to ±10% from half of the SVID's lifetime.
    ///
    /// # Errors
    /// Fails if the certificate is missing, malformed or for a different key.
    pub(crate) fn finish(self, issued: IssuedCertificate, now: Time, jitter: u8) -> Result<Svid, UpstreamError> {
        let unusable = |reason: String| UpstreamError::InvalidResponse(reason);
        let leaf = issued.chain.first().ok_or_else(|| unusable("the response contains no certificate".to_owned()))?;
        let key = ca::spki_hash_of_cert(leaf).map_err(|fault| unusable(fault.to_string()))?;
        if key != ca::spki_hash(&self.signer.spki_der()) {
            return Err(unusable("the certificate is for another key than the one requested".to_owned()));
        }
        // A wrong expiry time in the response must not postpone renewal.
        let validity = ca::keys::validity(leaf).map_err(|fault| unusable(fault.to_string()))?;
        let expires = issued.expires.min(validity.end);
        Ok(Svid {
            identity: self.identity,
            key: self.signer.to_pkcs8(),
            serial: Serial::from_certificate(leaf),
            starts: validity.start,
            renew_at: renewal_time(now, expires, jitter),
            expires,
            chain: issued.chain,
            profile: self.profile,
        })
    }
}

impl Svid {
    /// Rebuilds an SVID from its cached parts.
    pub(crate) fn from_cached(identity: Identity, issued: IssuedCertificate, key: SecretBytes, renew_at: Time) -> Self {
        let serial = issued.chain.first().and_then(|leaf| Serial::from_certificate(leaf));
        let starts = issued.chain.first().and_then(|leaf| ca::keys::validity(leaf).ok()).unwrap_or_default().start;
        Self { identity, chain: issued.chain, key, serial, starts, renew_at, expires: issued.expires, profile: None }
    }

    /// Sets the details of a certificate from a profile.
    pub(crate) fn with_profile(self, profile: Option<ProfileDetails>) -> Self {
        Self { profile, ..self }
    }

    /// Returns the details of a certificate from a profile, or `None` for an SVID.
    pub(crate) fn profile(&self) -> Option<&ProfileDetails> {
        self.profile.as_ref()
    }

    /// Verifies the SVID against `anchors` at `now`.
    ///
    /// # Errors
    /// Fails if the SVID has expired, does not chain to `anchors`, or has a different SPIFFE ID than its entry.
    pub(crate) fn verify(&self, anchors: &Bundles, now: Time) -> Result<(), UpstreamError> {
        if now >= self.expires {
            return Err(UpstreamError::InvalidResponse("the certificate has expired".to_owned()));
        }
        let chain: Vec<_> = self.chain.iter().map(|der| CertificateDer::from(der.as_slice())).collect();
        let id = ca::verify_peer(&chain, anchors, now)
            .map_err(|reason| UpstreamError::InvalidResponse(format!("certificate verification failed: {reason}")))?;
        if id == self.identity.spiffe_id {
            Ok(())
        } else {
            Err(UpstreamError::InvalidResponse(format!(
                "the certificate is for `{id}`, not `{}`",
                self.identity.spiffe_id
            )))
        }
    }

    /// Returns the identity for which the SVID was requested.
    pub(crate) fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Returns the serial number, if it has the format that Chancery issues.
    pub(crate) fn serial(&self) -> Option<&Serial> {
        self.serial.as_ref()
    }

    /// Returns the DER certificates, leaf first.
    pub(crate) fn chain(&self) -> &[Vec<u8>] {
        &self.chain
    }

    /// Returns the chain as PEM, leaf first.
    pub(crate) fn chain_pem(&self) -> String {
        self.chain.iter().map(|der| ca::certificate_pem(der)).collect()
    }

    /// Returns the private key as PKCS#8 PEM.
    pub(crate) fn key_pem(&self) -> Zeroizing<String> {
        Zeroizing::new(ca::to_pem("PRIVATE KEY", self.key.expose()))
    }

    /// Returns the private key as PKCS#8 DER.
    pub(crate) fn key(&self) -> &SecretBytes {
        &self.key
    }

    /// Returns the time at which to renew the SVID.
    pub(crate) fn renew_at(&self) -> Time {
        self.renew_at
    }

    /// Returns whether `time` is within the validity period. A profile need not backdate, so its certificates get the
    /// same allowance here for a node whose clock is slightly ahead.
    pub(crate) fn is_valid_at(&self, time: Time) -> bool {
        let allowance = if self.profile.is_some() { SVID_BACKDATE } else { Millis::ZERO };
        (self.starts.before(allowance)..self.expires).contains(&time)
    }

    /// Returns `now`, or else a time at which the SVID is valid, to check it for faults that no clock can cause.
    pub(crate) fn valid_time(&self, now: Time) -> Time {
        if self.is_valid_at(now) { now } else { self.expires.before(Millis::from_secs(1)) }
    }

    /// Returns the expiry time.
    pub(crate) fn expires(&self) -> Time {
        self.expires
    }
}

impl ProfileDetails {
    /// Returns the roots as PEM.
    pub(crate) fn roots_pem(&self) -> String {
        self.roots.iter().map(|der| ca::certificate_pem(der)).collect()
    }
}

/// Returns the renewal time: halfway to expiry, with ±10% jitter so that agents that started together do not renew
/// together.
fn renewal_time(now: Time, expires: Time, jitter: u8) -> Time {
    let lifetime = expires.since(now).0;
    let steps = u64::from(jitter); // 0..=255 spans 20% of the half-life
    Time(now.0.saturating_add(lifetime / 2 - lifetime / 20 + lifetime / 10 * steps / 255))
        .min(expires.before(Millis(1)))
}

/// Checks X.509-SVIDs against the bundle and the revocations.
#[derive(Clone, Copy)]
pub(crate) struct SvidValidator<'a> {
    trust: &'a Trust,
    revocations: &'a RevocationSet,
}

impl<'a> SvidValidator<'a> {
    pub(crate) fn new(trust: &'a Trust, revocations: &'a RevocationSet) -> Self {
        Self { trust, revocations }
    }

    pub(crate) fn for_snapshot(snapshot: &'a Snapshot) -> Self {
        Self::new(snapshot.trust(), &snapshot.trust_policy().revocations)
    }

    /// Checks that `svid` verifies against the bundle and is not revoked. A certificate from a profile must be
    /// valid now, and the SVID that requested it must not be revoked.
    pub(crate) fn check(&self, svid: &Svid, now: Time) -> Result<(), UpstreamError> {
        let serial = if let Some(profile) = svid.profile() {
            if !svid.is_valid_at(now) {
                return Err(UpstreamError::InvalidResponse("the certificate is not valid now".to_owned()));
            }
            profile.svid_serial.as_ref()
        } else {
            svid.verify(self.trust.anchors(), now)?;
            svid.serial()
        };
        if self.revocations.covers(&svid.identity().spiffe_id, serial) {
            return Err(UpstreamError::Unavailable("the issued SVID is revoked".to_owned()));
        }
        Ok(())
    }

    /// Returns whether a tainted authority signed `svid`.
    pub(crate) fn is_tainted(&self, svid: &Svid, now: Time) -> bool {
        svid.profile().is_none()
            && !self.trust.tainted().roots.is_empty()
            && svid.verify(self.trust.tainted_anchors(), now).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p70_renews_within_ten_percent_of_half_life() {
        let now = Time(1_000_000);
        let expires = Time(1_000_000 + 3_600_000);
        assert_eq!(renewal_time(now, expires, 0), Time(1_000_000 + 1_620_000));
        assert_eq!(renewal_time(now, expires, 255), Time(1_000_000 + 1_980_000));
        let middle = renewal_time(now, expires, 127).since(now).0;
        assert!((1_790_000..1_810_000).contains(&middle), "{middle}");
        assert!(renewal_time(now, now, 255) <= now);
    }
}
