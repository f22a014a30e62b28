//! Certificate revocation lists (RFC 5280 §5).

use serde::{Deserialize, Serialize};
use types::limits::IMPORTED_CRL_ENTRIES_MAX;
use types::{Refusal, Time, named_enum};
use x509_parser::prelude::{CertificateRevocationList, FromDer};

use super::path::CaCertificate;
use super::{Chain, IssuerKey, der, excerpt};
use crate::parsed::{encode_tlv, time_from_seconds};
use crate::{CaError, RequestedKey, Serial};

named_enum! {
    /// Why a certificate was revoked: the reasons of RFC 5280 §5.3.1 that are permanent and apply to leaves.
    #[derive(Default, Serialize, Deserialize)]
    pub enum RevocationReason {
        /// No reason was given.
        #[default]
        Unspecified = "unspecified",
        /// The private key may be known to someone else.
        KeyCompromise = "key-compromise",
        /// The names no longer describe the holder.
        AffiliationChanged = "affiliation-changed",
        /// Another certificate replaces it.
        Superseded = "superseded",
        /// The service no longer exists.
        CessationOfOperation = "cessation-of-operation",
        /// The holder may no longer use the names.
        PrivilegeWithdrawn = "privilege-withdrawn",
    }
}

/// One entry of a CRL.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RevokedCertificate {
    /// The certificate's serial number.
    pub serial: Serial,
    /// When it was revoked.
    pub revoked_at: Time,
    /// Why it was revoked.
    pub reason: RevocationReason,
}

/// The contents of a CRL.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CrlContents {
    /// The CRL number.
    pub number: u128,
    /// When the CRL becomes valid.
    pub this_update: Time,
    /// When the CRL expires.
    pub next_update: Time,
    /// The revoked certificates.
    pub revoked: Vec<RevokedCertificate>,
}

/// Signs a version 2 CRL and returns it as DER.
///
/// # Errors
/// Returns [`CaError::KeyMismatch`] if the chain does not certify the key.
pub fn sign_crl(key: &IssuerKey, chain: &Chain, contents: &CrlContents) -> Result<Vec<u8>, CaError> {
    let signer = chain.signer(key)?;
    let entries: Vec<u8> = contents.revoked.iter().flat_map(encode_entry).collect();
    // RFC 5280 §5.1.2.6: an empty list must be absent.
    let entries = if entries.is_empty() { entries } else { der::sequence(&[&entries]) };
    let extensions = der::sequence(&[
        &der::authority_key_identifier(signer.key_id),
        &der::extension(der::CRL_NUMBER, false, &der::integer(&contents.number.to_be_bytes())),
    ]);
    key.sign(&der::sequence(&[
        &der::integer(&[1]),
        key.algorithm(),
        signer.x509.subject().as_raw(),
        &der::time(contents.this_update),
        &der::time(contents.next_update),
        &entries,
        &encode_tlv(der::constructed(0), &extensions),
    ]))
}

/// Returns the entries of a CRL, in PEM or DER, that the chain's issuer signed elsewhere. An unsupported reason becomes
/// `Unspecified`, so a certificate that was on hold stays revoked.
///
/// # Errors
/// Returns `InvalidArgument` unless the CRL is authentic, current and complete.
pub fn read_crl(file: &[u8], chain: &Chain, now: Time) -> Result<Vec<RevokedCertificate>, Refusal> {
    let refuse = |problem: &str| Refusal::invalid(format!("invalid CRL: {problem}"));
    let der = match pem::parse_many(file).as_deref() {
        Ok([block]) => block.contents().to_vec(),
        _ => file.to_vec(),
    };
    let Ok(([], crl)) = CertificateRevocationList::from_der(&der) else {
        return Err(refuse("it is not one CRL in PEM or DER format; pass the CA's current CRL, even if it is empty"));
    };
    let issuer = CaCertificate::parse(chain.certificate()).map_err(Refusal::invalid)?;
    let key = RequestedKey::new(issuer.x509.public_key());
    if key.verify(&der, crl.tbs_cert_list.as_ref(), &crl.signature_algorithm, &crl.signature_value.data) != Some(true) {
        return Err(refuse(&format!("{} did not sign it; pass that CA's own CRL", issuer.label())));
    }
    if crl.next_update().is_some_and(|next| time_from_seconds(next.timestamp()) < now) {
        return Err(refuse("it has expired, so it may lack revocations; have the CA sign a new one"));
    }
    // Delta, partitioned and indirect CRLs are marked with critical extensions (RFC 5280 §5.2.4 and §5.2.5).
    if crl.extensions().iter().any(|extension| extension.critical) {
        return Err(refuse("it has a critical extension, so it may be partial; pass the complete CRL"));
    }
    if crl.iter_revoked_certificates().count() > IMPORTED_CRL_ENTRIES_MAX {
        return Err(refuse(&format!(
            "it has more than {IMPORTED_CRL_ENTRIES_MAX} entries; have the CA remove the expired certificates"
        )));
    }
    let entries = crl.iter_revoked_certificates().map(|entry| {
        let serial = Serial::from_integer(entry.raw_serial());
        let serial = serial.ok_or_else(|| refuse("a serial number is not positive, or has more than 20 bytes"))?;
        let reason = entry.reason_code().and_then(|(_, code)| RevocationReason::from_code(code.0));
        let revoked_at = time_from_seconds(entry.revocation_date.timestamp());
        Ok(RevokedCertificate { serial, revoked_at, reason: reason.unwrap_or_default() })
    });
    entries.collect()
}

/// Encodes a DER CRL as PEM.
#[must_use]
pub fn crl_pem(der: &[u8]) -> String {
    der::to_pem("X509 CRL", der)
}

impl RevocationReason {
    /// Returns the CRLReason code, which ACME uses too.
    #[must_use]
    pub const fn code(self) -> u8 {
        match self {
            Self::Unspecified => 0,
            Self::KeyCompromise => 1,
            Self::AffiliationChanged => 3,
            Self::Superseded => 4,
            Self::CessationOfOperation => 5,
            Self::PrivilegeWithdrawn => 9,
        }
    }

    /// Returns the reason with this CRLReason code, if it is supported.
    #[must_use]
    pub fn from_code(code: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|reason| reason.code() == code)
    }
}

impl std::str::FromStr for RevocationReason {
    type Err = Refusal;
    fn from_str(text: &str) -> Result<Self, Refusal> {
        Self::parse(text).ok_or_else(|| Refusal::invalid(format!("unknown revocation reason `{}`", excerpt(text))))
    }
}

fn encode_entry(entry: &RevokedCertificate) -> Vec<u8> {
    let extensions = match entry.reason {
        // RFC 5280 §5.3.1: the extension should be absent instead.
        RevocationReason::Unspecified => Vec::new(),
        reason => {
            der::sequence(&[&der::extension(der::REASON_CODE, false, &encode_tlv(der::ENUMERATED, &[reason.code()]))])
        }
    };
    der::sequence(&[&der::integer(entry.serial.as_bytes()), &der::time(entry.revoked_at), &extensions])
}
