//! Certificate revocation lists (RFC 5280 §5).

use serde::{Deserialize, Serialize};
use types::{Refusal, Time, named_enum};
use x509_parser::prelude::{CertificateRevocationList, FromDer};

use super::path::CaCertificate;
use super::{Chain, IssuerKey, der, excerpt};
use crate::der::encode_tlv;
use crate::limits::IMPORTED_CRL_ENTRIES_MAX;
use crate::parsed::time_from_seconds;
use crate::{CaError, RequestedKey, Serial, Signer as _};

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

/// The entries of an imported CRL, in a form that lets a large CRL fit in one message and one log entry. They are
/// ordered by serial number, and each has 26 bytes: that number (20), the Unix time (5) and the reason code (1).
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RevocationList(Vec<u8>);

const ENTRY_BYTES: usize = 26;

impl RevocationList {
    /// Packs the entries.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if there are too many.
    pub fn new(entries: &[RevokedCertificate]) -> Result<Self, Refusal> {
        let packed = entries.iter().flat_map(|entry| {
            let [_, _, _, time @ ..] = entry.revoked_at.as_unix_seconds().to_be_bytes();
            entry.serial.as_bytes().iter().copied().chain(time).chain([entry.reason.code()])
        });
        Self::from_bytes(packed.collect())
    }

    /// Reads packed entries in any order.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if there are too many, or one is malformed.
    pub fn from_bytes(mut bytes: Vec<u8>) -> Result<Self, Refusal> {
        let (entries, rest) = bytes.as_chunks_mut::<ENTRY_BYTES>();
        if entries.len() > IMPORTED_CRL_ENTRIES_MAX {
            return Err(Refusal::invalid(format!(
                "invalid CRL: it has more than {IMPORTED_CRL_ENTRIES_MAX} entries; have the CA remove the expired \
                 certificates"
            )));
        }
        if !rest.is_empty() || entries.iter().any(|entry| unpack(entry).is_none()) {
            return Err(Refusal::invalid("invalid CRL: an entry of `packed_crl` is malformed"));
        }
        entries.sort_unstable();
        Ok(Self(bytes))
    }

    /// Returns the packed entries.
    #[must_use]
    pub fn into_bytes(self) -> Vec<u8> {
        self.0
    }

    /// Returns the number of entries.
    #[must_use]
    pub const fn count(&self) -> usize {
        self.0.len() / ENTRY_BYTES
    }

    /// Returns the entries.
    pub fn entries(&self) -> impl Iterator<Item = RevokedCertificate> {
        self.0.as_chunks().0.iter().filter_map(unpack)
    }

    /// Returns the entry with this serial number.
    #[must_use]
    pub fn get(&self, serial: &Serial) -> Option<RevokedCertificate> {
        let entries = self.0.as_chunks::<ENTRY_BYTES>().0;
        let position = entries.partition_point(|entry| entry.as_slice() < serial.as_bytes().as_slice());
        unpack(entries.get(position)?).filter(|entry| entry.serial == *serial)
    }

    /// Splits the list into one or more lists of at most `count` entries.
    pub fn split(&self, count: usize) -> impl Iterator<Item = Self> {
        let parts = self.0.chunks(count * ENTRY_BYTES).map(|part| Self(part.to_vec()));
        parts.chain(self.0.is_empty().then(Self::default))
    }
}

/// Signs a version 2 CRL and returns it as DER.
///
/// # Errors
/// Returns [`CaError::KeyMismatch`] if the chain does not certify the key.
pub fn sign_crl(key: &IssuerKey, chain: &Chain, contents: &CrlContents) -> Result<Vec<u8>, CaError> {
    let signer = chain.signer(key)?;
    let entries = contents.revoked.iter().map(encode_entry).collect::<Vec<_>>().concat();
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

    /// Encodes the CRLReason. An unspecified reason should be absent (RFC 5280 §5.3.1).
    pub(super) fn to_der(self) -> Option<Vec<u8>> {
        (self != Self::Unspecified).then(|| encode_tlv(der::ENUMERATED, &[self.code()]))
    }
}

impl std::str::FromStr for RevocationReason {
    type Err = Refusal;
    fn from_str(text: &str) -> Result<Self, Refusal> {
        Self::parse(text).ok_or_else(|| Refusal::invalid(format!("unknown revocation reason `{}`", excerpt(text))))
    }
}

fn encode_entry(entry: &RevokedCertificate) -> Vec<u8> {
    let reason = entry.reason.to_der().map(|code| der::sequence(&[&der::extension(der::REASON_CODE, false, &code)]));
    der::sequence(&[&der::integer(entry.serial.as_bytes()), &der::time(entry.revoked_at), &reason.unwrap_or_default()])
}

fn unpack(entry: &[u8; ENTRY_BYTES]) -> Option<RevokedCertificate> {
    let [serial @ .., a, b, c, d, e, reason] = *entry;
    Some(RevokedCertificate {
        serial: Serial::from_bytes(&serial).filter(|serial| *serial != Serial::MIN)?,
        revoked_at: Time(u64::from_be_bytes([0, 0, 0, a, b, c, d, e]) * 1_000),
        reason: RevocationReason::from_code(reason)?,
    })
}
