//! Wraps the keys of certificate issuers, and signs certificates with them. A private key is unwrapped for each use.
//!
//! An RSA signature takes milliseconds, so call these functions on a blocking thread.

use std::ops::Range;

use ca::pki::{self, CertificateName, Chain, IssuerKey, IssuerUrls, LeafRequest, Subject};
use ca::{IssueError, RequestedKey, Serial};
use crypto::Secret;
use kms::wrapping::{split_key_set, with_key_set};
use state::rows::CertificateIssuerKey;
use state::{SignedCertificate, State};
use types::{CertificateProfileName, Millis, NamespaceName, Reason, Refusal, ResourceKind, SpkiHash, Time};

use crate::common::errors::{internal, log_internal};
use crate::keystore::key_sets;
use crate::keystore::key_sets::ClusterKeys;
use crate::keystore::keyring::Keyring;

/// A request for a certificate under a profile.
#[derive(Clone, Copy, Debug)]
pub struct SigningRequest<'a> {
    /// The profile's namespace.
    pub namespace: &'a NamespaceName,
    /// The profile to issue under.
    pub profile: &'a CertificateProfileName,
    /// The subject's key.
    pub key: &'a RequestedKey,
    /// The subject alternative names.
    pub names: &'a [CertificateName],
    /// The lifetime, or `None` for the profile's default.
    pub ttl: Option<Millis>,
    /// The signing time.
    pub now: Time,
    /// Whether the certificate will be added to the inventory.
    pub is_stored: bool,
}

/// Wraps a new issuer key, and signs its certificate request.
///
/// # Errors
/// Fails if the cluster key cannot be unwrapped or the request cannot be signed.
pub fn wrap(
    keyring: &Keyring,
    state: &State,
    key: &IssuerKey,
    subject: &Subject,
) -> Result<CertificateIssuerKey, Refusal> {
    let id = ca::spki_hash(key.spki_der());
    let (wrapping_key, salt) = (wrapping_key(keyring, state, state.key_set())?, crypto::entropy::array());
    let wrapped = crypto::wrap::wrap(wrapping_key.expose(), salt, &associated_data(id), key.pkcs8().expose());
    Ok(CertificateIssuerKey {
        id,
        key_type: key.key_type(),
        spki: key.spki_der().to_vec(),
        key_wrapped: with_key_set(state.key_set(), wrapped.map_err(internal)?),
        csr: key.certificate_request(subject).map_err(internal)?,
    })
}

/// Unwraps an issuer key.
///
/// # Errors
/// Fails if the key is damaged, belongs to another cluster, or is not protected yet (invariant 16).
pub fn load(keyring: &Keyring, state: &State, key: &CertificateIssuerKey) -> Result<IssuerKey, Refusal> {
    state.check_protected(state::MaterialId::IssuerKey(key.id))?;
    let (key_set, wrapped) = split_key_set(&key.key_wrapped);
    let wrapping_key = wrapping_key(keyring, state, key_set)?;
    let pkcs8 = crypto::wrap::unwrap(wrapping_key.expose(), &associated_data(key.id), wrapped);
    IssuerKey::from_pkcs8(key.key_type, pkcs8.map_err(log_internal)?.expose()).map_err(log_internal)
}

/// Signs a certificate with the active version of the profile's issuer. A stored one must not leave this node until
/// `apply` has added it to the inventory.
///
/// # Errors
/// Refuses what the namespace, the profile or the issuer's chain does not allow.
pub fn sign_certificate(
    keyring: &Keyring,
    state: &State,
    request: &SigningRequest<'_>,
) -> Result<SignedCertificate, Refusal> {
    build_certificate(state, request, |key, chain, leaf| {
        let signed = pki::issue(&load(keyring, state, key)?, chain, leaf).map_err(|error| match error {
            IssueError::Refused(refusal) => refusal,
            IssueError::Internal(fault) => log_internal(fault),
        })?;
        Ok((signed.not_before..signed.not_after, signed.der))
    })
}

/// Makes the checks of [`sign_certificate`] for a dry run. It signs nothing, so the result has no DER.
///
/// # Errors
/// Refuses what [`sign_certificate`] refuses.
pub fn check_certificate(state: &State, request: &SigningRequest<'_>) -> Result<SignedCertificate, Refusal> {
    build_certificate(state, request, |_, chain, leaf| Ok((pki::check_issuance(chain, leaf)?, Vec::new())))
}

/// Checks the names, finds the active issuer version, and calls `sign`, which returns the validity period and the DER.
fn build_certificate(
    state: &State,
    request: &SigningRequest<'_>,
    sign: impl FnOnce(&CertificateIssuerKey, &Chain, &LeafRequest<'_>) -> Result<(Range<Time>, Vec<u8>), Refusal>,
) -> Result<SignedCertificate, Refusal> {
    let SigningRequest { namespace, profile, key, names, ttl, now, is_stored } = *request;
    state.check_certificate_names(namespace, profile, names)?;
    if is_stored {
        // A certificate that `apply` refuses would still be in the Raft log.
        state.check_inventory_capacity(namespace, 0)?;
    }
    let rules = state.certificate_profile(namespace, profile);
    let rules = rules.ok_or_else(|| Refusal::not_found(ResourceKind::CertificateProfile, profile))?;
    let inactive = || {
        let message = format!("certificate issuer `{}` has no chain yet: ask an admin to import it", rules.issuer);
        Refusal::new(Reason::PreconditionFailed, message)
    };
    let issuer = state.certificate_issuer(&rules.issuer).ok_or_else(inactive)?;
    let (number, version) = issuer.active().ok_or_else(inactive)?;
    let urls = issuer.settings.url.as_deref().map(|base| IssuerUrls::new(base, rules.issuer.as_str(), number));
    let serial = Serial::from_random(crypto::entropy::array());
    let leaf = LeafRequest { profile: &rules.spec, key, names, ttl, serial, urls: urls.as_ref(), now };
    let (validity, der) = sign(&version.key, version.chain.as_ref().ok_or_else(inactive)?, &leaf)?;
    Ok(SignedCertificate {
        serial,
        issuer_key: version.key.id,
        names: names.to_vec(),
        not_before: validity.start,
        not_after: validity.end,
        der,
    })
}

fn wrapping_key(keyring: &Keyring, state: &State, key_set: u32) -> Result<Secret<32>, Refusal> {
    Ok(key_sets::derive(&keyring.cluster_key_of(ClusterKeys::of(state)?, key_set)?, &[b"certificate issuer"]))
}

fn associated_data(id: SpkiHash) -> Vec<u8> {
    [b"chancery certificate issuer key v1".as_slice(), &id.0].concat()
}
