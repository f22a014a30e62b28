//! OCSP requests and responses (RFC 6960), in the profile of RFC 5019: a response is about one certificate, and has no
//! nonce, so that it can be cached.

use std::ops::Range;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use crypto::any_hash::AnyHash;
use crypto::hash::HashFunction;
use types::Time;
use x509_parser::asn1_rs::{Any, FromDer as _};

use super::path::CaCertificate;
use super::{Chain, IssuerKey, RevokedCertificate, der};
use crate::der::encode_tlv;
use crate::{CaError, Serial};

/// The hash functions of a CertID, with the contents of their OIDs. They only identify the issuer.
const HASHES: [(&[u8], AnyHash); 4] = [
    (&[0x2b, 14, 3, 2, 26], AnyHash::Sha1),
    (&[0x60, 0x86, 0x48, 1, 0x65, 3, 4, 2, 1], AnyHash::Sha2(HashFunction::Sha256)),
    (&[0x60, 0x86, 0x48, 1, 0x65, 3, 4, 2, 2], AnyHash::Sha2(HashFunction::Sha384)),
    (&[0x60, 0x86, 0x48, 1, 0x65, 3, 4, 2, 3], AnyHash::Sha2(HashFunction::Sha512)),
];
/// The OID id-pkix-ocsp-basic.
const BASIC_RESPONSE: &[u8] = &[der::OID, 9, 0x2b, 6, 1, 5, 5, 7, 48, 1, 1];
const NULL: &[u8] = &[0x05, 0];
const GOOD: &[u8] = &[0x80, 0];

/// The first certificate that an OCSP request asks about. The rest of the request, such as a nonce, is dropped.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OcspRequest {
    /// The certificate's serial number.
    pub serial: Serial,
    hash: (&'static [u8], AnyHash),
    issuer_name_hash: Vec<u8>,
    issuer_key_hash: Vec<u8>,
}

/// Why a request gets an unsigned response (RFC 6960 §4.2.1).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OcspError {
    /// The request cannot be parsed.
    MalformedRequest = 1,
    /// The responder cannot sign a current response now.
    TryLater = 3,
    /// The responder does not know the issuer or the certificate (RFC 5019 §2.2.3).
    Unauthorized = 6,
}

impl OcspRequest {
    /// Parses the DER body of a POST, or the base64 text in the path of a GET.
    #[must_use]
    pub fn parse(input: &[u8]) -> Option<Self> {
        let unpadded = input.split(|byte| *byte == b'=').next().unwrap_or_default();
        Self::from_der(input).or_else(|| Self::from_der(&STANDARD_NO_PAD.decode(unpadded).ok()?))
    }

    fn from_der(mut input: &[u8]) -> Option<Self> {
        let mut request = take(&mut input, der::SEQUENCE).filter(|_| input.is_empty())?;
        let mut fields = take(&mut request, der::SEQUENCE)?;
        let _version_and_requestor = [0, 1].map(|number| take(&mut fields, der::constructed(number)));
        let mut first = take(&mut take(&mut fields, der::SEQUENCE)?, der::SEQUENCE)?;
        let mut id = take(&mut first, der::SEQUENCE)?;
        let oid = take(&mut take(&mut id, der::SEQUENCE)?, der::OID)?;
        Some(Self {
            hash: HASHES.into_iter().find(|(known, _)| *known == oid)?,
            issuer_name_hash: take(&mut id, der::OCTET_STRING)?.to_vec(),
            issuer_key_hash: take(&mut id, der::OCTET_STRING)?.to_vec(),
            serial: Serial::from_integer(take(&mut id, der::INTEGER)?)?,
        })
    }

    /// Returns whether the request names the chain's issuer.
    #[must_use]
    pub fn is_for(&self, chain: &Chain) -> bool {
        CaCertificate::parse(chain.certificate()).is_ok_and(|issuer| {
            self.hash.1.digest(&issuer.x509.public_key().subject_public_key.data) == self.issuer_key_hash
                && self.hash.1.digest(issuer.x509.subject().as_raw()) == self.issuer_name_hash
        })
    }

    /// Returns the DER CertID. It is the same for every encoding of the request.
    #[must_use]
    pub fn certificate_id(&self) -> Vec<u8> {
        der::sequence(&[
            &der::sequence(&[&encode_tlv(der::OID, self.hash.0), NULL]),
            &encode_tlv(der::OCTET_STRING, &self.issuer_name_hash),
            &encode_tlv(der::OCTET_STRING, &self.issuer_key_hash),
            &der::integer(self.serial.as_bytes()),
        ])
    }

    /// Signs the DER response `revoked`, or `good` if there is no revocation. Check [`Self::is_for`] first.
    ///
    /// # Errors
    /// Fails if the chain does not certify the key, or the key cannot sign.
    pub fn sign_response(
        &self,
        key: &IssuerKey,
        chain: &Chain,
        revocation: Option<RevokedCertificate>,
        validity: &Range<Time>,
    ) -> Result<Vec<u8>, CaError> {
        let tagged = |number: u8, value: &[u8]| encode_tlv(der::constructed(number), value);
        let status = revocation.map_or(GOOD.to_vec(), |revoked| {
            let reason = revoked.reason.to_der().map(|code| tagged(0, &code)).unwrap_or_default();
            tagged(1, &[der::generalized_time(revoked.revoked_at.min(validity.start)), reason].concat())
        });
        let [this_update, next_update] = [validity.start, validity.end].map(der::generalized_time);
        let single = der::sequence(&[&self.certificate_id(), &status, &this_update, &tagged(0, &next_update)]);
        let key_hash = AnyHash::Sha1.digest(&chain.signer(key)?.x509.public_key().subject_public_key.data);
        let responder = tagged(2, &encode_tlv(der::OCTET_STRING, &key_hash));
        let signed = key.sign(&der::sequence(&[&responder, &this_update, &der::sequence(&[&single])]))?;
        let bytes = der::sequence(&[BASIC_RESPONSE, &encode_tlv(der::OCTET_STRING, &signed)]);
        Ok(der::sequence(&[&encode_tlv(der::ENUMERATED, &[0]), &tagged(0, &bytes)]))
    }
}

impl OcspError {
    /// Returns the DER response.
    #[must_use]
    pub fn to_der(self) -> Vec<u8> {
        der::sequence(&[&encode_tlv(der::ENUMERATED, &[self as u8])])
    }
}

/// Removes the first value of `input` if it has this tag, and returns its contents.
fn take<'a>(input: &mut &'a [u8], tag: u8) -> Option<&'a [u8]> {
    let whole: &'a [u8] = input;
    let (rest, value) = Any::from_der(whole).ok().filter(|_| whole.first() == Some(&tag))?;
    *input = rest;
    Some(value.data)
}
