//! Attestation with the instance identity document of an Amazon EC2 instance, and its RSA-2048 signature.

use crypto::jws::{Algorithm, PublicKey};
use serde::{Deserialize, Serialize};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use types::{Millis, Refusal, Time};
use x509_parser::der_parser::asn1_rs::{Any, Class, FromBer as _};

use super::{AgentCandidate, Attributes, Evidence, EvidenceVerifier, check_size, claim_values};
use crate::der::encode_tlv;
use crate::parsed::rsa_numbers;

/// Maximum size of an identity document or its signature. Real ones are under 2 KiB.
const EVIDENCE_BYTES_MAX: usize = 16 * 1_024;
/// The content bytes of the OID of the `messageDigest` attribute, 1.2.840.113549.1.9.4 (RFC 5652 §11.2).
const MESSAGE_DIGEST: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 9, 4];

/// The certificates with which AWS signs instance identity documents.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AwsSigners {
    /// The RSA-2048 certificate of each region in use, in DER. Only their keys are used.
    pub certificates: Vec<Vec<u8>>,
    /// For how long after its start an instance can enroll, if not for [`crate::limits::EVIDENCE_AGE_MAX`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_instance_age: Option<Millis>,
}

impl EvidenceVerifier for AwsSigners {
    fn verify(&self, evidence: &Evidence<'_>, _candidate: &AgentCandidate, _now: Time) -> Result<Attributes, String> {
        let Evidence::AwsInstance { document, signature } = evidence else {
            return Err("this attestor requires an instance identity document".to_owned());
        };
        if document.len().max(signature.len()) > EVIDENCE_BYTES_MAX {
            return Err("the document or its signature is too large".to_owned());
        }
        let signer = SignerInfo::parse(signature).ok_or("the signature is not a PKCS#7 signature")?;
        if signer.digest != crypto::hash::sha256(document) {
            return Err("the signature is for another document".to_owned());
        }
        let mut keys = self.certificates.iter().filter_map(|certificate| rsa_key(certificate));
        if !keys.any(|key| key.verify(Algorithm::Rs256, &signer.signed_attributes, signer.signature).is_ok()) {
            return Err("none of the attestor's certificates signed the document: add that of its region".to_owned());
        }
        Ok(claim_values(&serde_json::from_slice(document).map_err(|_| "the document is not a JSON object")?))
    }

    fn issue_time(&self, attributes: &Attributes) -> Result<Option<Time>, String> {
        let text = attributes.get("pendingTime").and_then(|values| values.first());
        let started = text.and_then(|text| OffsetDateTime::parse(text, &Rfc3339).ok());
        let seconds = started.and_then(|started| u64::try_from(started.unix_timestamp()).ok());
        Ok(Some(Time::EPOCH.after(Millis::from_secs(seconds.ok_or("the document has no valid `pendingTime`")?))))
    }

    fn check(&self) -> Result<(), Refusal> {
        check_size("the AWS certificates", self.certificates.iter().map(Vec::len).sum())?;
        if !self.certificates.is_empty() && self.certificates.iter().all(|der| rsa_key(der).is_some()) {
            return Ok(());
        }
        let message = "provide AWS's certificates of the type RSA-2048, not those of the types DSA and RSA";
        Err(Refusal::invalid(message))
    }
}

fn rsa_key(certificate: &[u8]) -> Option<PublicKey> {
    let (modulus, exponent) = rsa_numbers(certificate)?;
    Some(PublicKey::Rsa { modulus, exponent }).filter(PublicKey::has_supported_size)
}

/// The first signer of a PKCS#7 SignedData structure (RFC 5652 §5.3).
struct SignerInfo<'a> {
    /// The bytes that the signature covers (§5.4).
    signed_attributes: Vec<u8>,
    /// The value of the `messageDigest` attribute among them.
    digest: &'a [u8],
    signature: &'a [u8],
}

impl<'a> SignerInfo<'a> {
    /// Parses BER, in which AWS uses indefinite lengths. The algorithm identifiers are not read, because only RSA with
    /// SHA-256 is accepted.
    fn parse(ber: &'a [u8]) -> Option<Self> {
        let content_info = members(ber)?.first()?.data;
        let signed_data = members(members(content_info)?.get(1)?.data)?.first()?.data;
        let signer = members(members(signed_data)?.last()?.data)?.first()?.data;
        let fields = members(signer)?;
        let attributes = fields.get(3).filter(|field| field.class() == Class::ContextSpecific)?.data;
        let digest = members(attributes)?.iter().find_map(|attribute| {
            let parts = members(attribute.data)?;
            let [kind, values] = parts.as_slice() else { return None };
            members(values.data)?.first().map(|value| value.data).filter(|_| kind.data == MESSAGE_DIGEST)
        })?;
        Some(Self { signed_attributes: encode_tlv(0x31, attributes), digest, signature: fields.get(5)?.data })
    }
}

/// Splits the content of a constructed value.
fn members(mut content: &[u8]) -> Option<Vec<Any<'_>>> {
    let mut members = Vec::new();
    while !content.is_empty() {
        let (rest, member) = Any::from_ber(content).ok()?;
        members.push(member);
        content = rest;
    }
    Some(members)
}
