//! Wraps the keys of certificate issuers, and signs certificates with them. A private key is unwrapped for each use.
//!
//! An RSA signature takes milliseconds, so call these functions on a blocking thread.

use std::ops::Range;

use ca::pki::{self, CertificateName, Chain, IssuerKey, IssuerKeyType, IssuerUrls, LeafRequest, Subject};
use ca::{CaError, IssueError, RequestedKey, Serial};
use crypto::{Secret, SecretBytes};
use kms::Algorithm;
use kms::wrapping::{split_key_set, with_key_set};
use state::rows::CertificateIssuerKey;
use state::{SignedCertificate, State};
use types::{CertificateProfileName, Millis, NamespaceName, Principal, Reason, Refusal, ResourceKind, SpkiHash, Time};

use crate::common::errors::{internal, log_internal};
use crate::keystore::key_sets;
use crate::keystore::key_sets::ClusterKeys;
use crate::keystore::keyring::Keyring;

const HOUR: Millis = Millis::from_hours(1);

/// A request for a certificate under a profile.
#[derive(Clone, Copy, Debug)]
pub struct SigningRequest<'a> {
    /// The profile's namespace.
    pub namespace: &'a NamespaceName,
    /// The profile to issue under.
    pub profile: &'a CertificateProfileName,
    /// The principal that asks for the certificate.
    pub caller: &'a Principal,
    /// The subject's key.
    pub key: &'a RequestedKey,
    /// The names.
    pub names: &'a [CertificateName],
    /// The lifetime, or `None` for the profile's default.
    pub ttl: Option<Millis>,
    /// The signing time.
    pub now: Time,
    /// Whether the certificate will be added to the inventory.
    pub is_stored: bool,
}

/// Returns the key service's algorithm for a type of issuer key.
#[must_use]
pub const fn algorithm(key_type: IssuerKeyType) -> Algorithm {
    match key_type {
        IssuerKeyType::EcdsaP256 => Algorithm::EcdsaP256Sha256,
        IssuerKeyType::EcdsaP384 => Algorithm::EcdsaP384Sha384,
        IssuerKeyType::Rsa2048 => Algorithm::RsaPkcs12048Sha256,
        IssuerKeyType::Rsa3072 => Algorithm::RsaPkcs13072Sha256,
        IssuerKeyType::Rsa4096 => Algorithm::RsaPkcs14096Sha256,
        IssuerKeyType::MlDsa44 => Algorithm::MlDsa44,
        IssuerKeyType::MlDsa65 => Algorithm::MlDsa65,
        IssuerKeyType::MlDsa87 => Algorithm::MlDsa87,
    }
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
    path_length: u8,
) -> Result<CertificateIssuerKey, Refusal> {
    let cluster_key = keyring.cluster_key_of(ClusterKeys::of(state)?, state.key_set())?;
    wrap_under(&cluster_key, state.key_set(), key, subject, path_length)
}

/// Like [`wrap`], under the cluster key (PKCS#8) of `key_set`, which need not be in the state yet.
pub(super) fn wrap_under(
    cluster_key: &SecretBytes,
    key_set: u32,
    key: &IssuerKey,
    subject: &Subject,
    path_length: u8,
) -> Result<CertificateIssuerKey, Refusal> {
    let id = ca::spki_hash(key.spki_der());
    let wrapping_key = wrapping_key(cluster_key);
    let salt = crypto::entropy::array();
    let wrapped = crypto::wrap::wrap(wrapping_key.expose(), salt, &associated_data(id), key.pkcs8().expose());
    Ok(CertificateIssuerKey {
        id,
        key_type: key.key_type(),
        spki: key.spki_der().to_vec(),
        key_wrapped: with_key_set(key_set, wrapped.map_err(internal)?),
        csr: key.certificate_request(subject, path_length).map_err(|error| match error {
            CaError::Unavailable(refusal) => refusal,
            error => internal(error),
        })?,
        hsm_key: None,
    })
}

/// Unwraps an issuer key, or returns a handle to it if it is in the HSM.
///
/// # Errors
/// Fails if the key is damaged, belongs to another cluster, or is not protected yet (invariant 16).
pub fn load(keyring: &Keyring, state: &State, key: &CertificateIssuerKey) -> Result<IssuerKey, Refusal> {
    state.check_protected(state::MaterialId::IssuerKey(key.id))?;
    if let Some(label) = &key.hsm_key {
        return Ok(keyring.hsm.key(label, key.key_type, key.spki.clone()));
    }
    let (key_set, wrapped) = split_key_set(&key.key_wrapped);
    let wrapping_key = wrapping_key(&keyring.cluster_key_of(ClusterKeys::of(state)?, key_set)?);
    // The associated data authenticates that the public key belongs to the private key.
    let pkcs8 = crypto::wrap::unwrap(wrapping_key.expose(), &associated_data(ca::spki_hash(&key.spki)), wrapped);
    Ok(IssuerKey::from_authenticated(key.key_type, pkcs8.map_err(log_internal)?, key.spki.clone()))
}

/// Signs a certificate with the signing version of the profile's issuer. A stored one must not leave this node until
/// `apply` has added it to the inventory.
///
/// # Errors
/// Refuses what the namespace, the profile or the issuer's chain does not allow.
pub fn sign_certificate(
    keyring: &Keyring,
    state: &State,
    request: &SigningRequest<'_>,
) -> Result<SignedCertificate, Refusal> {
    build_certificate(Some(keyring), state, request, |key, chain, leaf| {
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
    build_certificate(None, state, request, |_, chain, leaf| Ok((pki::check_issuance(chain, leaf)?, Vec::new())))
}

/// Returns whether an issuer key gave this serial number to a certificate that skipped the inventory and may still be
/// valid. Such a certificate's revocation is stored for longer.
///
/// # Errors
/// Fails if the cluster key cannot be unwrapped.
pub fn is_unstored_serial(
    keyring: &Keyring,
    state: &State,
    key: &SpkiHash,
    serial: &Serial,
    now: Time,
) -> Result<bool, Refusal> {
    let [.., a, b, c, _, _, _, _, _, _, _, _] = *serial.as_bytes();
    let end_hour = u64::from_be_bytes([0, 0, 0, 0, 0, a, b, c]);
    let expected = unstored_serial(keyring, state, key, serial, end_hour)?;
    Ok(crypto::constant_time::eq(expected.as_bytes(), serial.as_bytes()) && now.0 / HOUR.0 <= end_hour)
}

/// Returns 9 bytes of `random`, the hour of expiry in 3, and 8 of a MAC. The MAC only saves signatures, so its key is
/// not replaced in a compromise recovery.
fn unstored_serial(
    keyring: &Keyring,
    state: &State,
    key: &SpkiHash,
    random: &Serial,
    end_hour: u64,
) -> Result<Serial, Refusal> {
    let secret = keyring.unstored_serial_key(ClusterKeys::of(state)?)?;
    let head: Vec<u8> =
        random.as_bytes().iter().copied().take(9).chain(end_hour.to_be_bytes().into_iter().skip(5)).collect();
    let tag = crypto::mac::hmac_sha256(secret.expose(), &[&key.0, &head]);
    let bytes: Vec<u8> = head.into_iter().chain(tag).take(20).collect();
    Serial::from_bytes(&bytes).ok_or_else(|| internal("a serial number has 20 bytes"))
}

/// Checks the names, finds the issuer version, and calls `sign`, which returns the validity period and the DER.
fn build_certificate(
    keyring: Option<&Keyring>,
    state: &State,
    request: &SigningRequest<'_>,
    sign: impl FnOnce(&CertificateIssuerKey, &Chain, &LeafRequest<'_>) -> Result<(Range<Time>, Vec<u8>), Refusal>,
) -> Result<SignedCertificate, Refusal> {
    let SigningRequest { namespace, profile, caller, key, names, ttl, now, is_stored } = *request;
    let spec = state.check_certificate_names(namespace, profile, caller, names)?;
    if state.is_compromised_key(namespace, ca::spki_hash(key.spki_der())) {
        return Err(Refusal::invalid("a certificate for this key was revoked as compromised: generate a new key"));
    }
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
    let (number, version) = state.signing_version(&rules.issuer).ok_or_else(inactive)?;
    let urls = issuer.settings.url.as_deref().map(|base| IssuerUrls::new(base, rules.issuer.as_str(), number));
    let mut serial = Serial::from_random(crypto::entropy::array());
    if let Some(keyring) = keyring.filter(|_| !is_stored) {
        let end_hour = now.after(ttl.unwrap_or(rules.spec.default_ttl)).0 / HOUR.0 + 1;
        serial = unstored_serial(keyring, state, &version.key.id, &serial, end_hour)?;
    }
    let leaf = LeafRequest { profile: &spec, key, names, ttl, serial, urls: urls.as_ref(), now };
    let (validity, der) = sign(&version.key, version.chain.as_ref().ok_or_else(inactive)?, &leaf)?;
    Ok(SignedCertificate {
        serial,
        issuer_key: version.key.id,
        names: names.to_vec(),
        not_before: validity.start,
        not_after: validity.end,
        der,
        agent: None,
    })
}

fn wrapping_key(cluster_key: &SecretBytes) -> Secret<32> {
    key_sets::derive(cluster_key, &[b"certificate issuer"])
}

fn associated_data(id: SpkiHash) -> Vec<u8> {
    [b"chancery certificate issuer key v1".as_slice(), &id.0].concat()
}
