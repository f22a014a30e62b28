//! Self-signed certificates for nodes, operators and agents, which are identified only by the hash of their key. The
//! certificate merely carries the public key in TLS, so its name and dates are not trusted.

use crypto::sign::P256Signer;
use types::Time;

use crate::der::{self, attribute};
use crate::spec::CertificateSpec;
use crate::{CaError, RequestedKey, Serial};

/// Creates a self-signed DER certificate with subject `CN={common_name}`, both TLS usages and no subject alternative
/// name.
///
/// The serial number is derived from the key and dates, so no randomness is needed. It is never used for lookups.
///
/// # Errors
/// Fails if the key or the dates are not valid.
pub fn self_signed(
    signer: &P256Signer,
    common_name: &str,
    not_before: Time,
    not_after: Time,
) -> Result<Vec<u8>, CaError> {
    certificate_for_key(&signer.public_point(), signer, common_name, not_before, not_after)
}

/// Like [`self_signed`], for the uncompressed P-256 `point`. Nothing verifies the certificate's signature, so `signer`
/// may be any key.
///
/// # Errors
/// Fails if the key or the dates are not valid.
pub fn certificate_for_key(
    point: &[u8],
    signer: &P256Signer,
    common_name: &str,
    not_before: Time,
    not_after: Time,
) -> Result<Vec<u8>, CaError> {
    let key = RequestedKey::from_spki(&crypto::sign::p256_spki(point))?;
    let serial_input = [key.spki_der(), &not_before.0.to_be_bytes(), &not_after.0.to_be_bytes()].concat();
    let serial = Serial::from_random(crypto::hash::sha256(&serial_input));
    let subject = der::name([(attribute::COMMON_NAME, der::UTF8_STRING, common_name)]);
    let spec = CertificateSpec { subject, ..CertificateSpec::leaf(&key, serial, not_before..not_after) };
    Ok(spec.sign_with(None, signer, false)?.into_der())
}

#[cfg(test)]
mod tests {
    use x509_parser::prelude::*;

    use super::*;

    #[test]
    fn certificate_is_self_signed_leaf() {
        let signer = P256Signer::generate();
        let der = self_signed(&signer, "operators/alice", Time(60_000), Time(120_000)).expect("certificate is created");
        let (rest, cert) = X509Certificate::from_der(&der).expect("parses");
        assert!(rest.is_empty());
        assert_eq!(cert.subject().to_string(), "CN=operators/alice");
        assert_eq!(cert.issuer().to_string(), cert.subject().to_string());
        assert_eq!((cert.validity().not_before.timestamp(), cert.validity().not_after.timestamp()), (60, 120));
        assert!(!cert.is_ca());
        assert_eq!(cert.tbs_certificate.subject_pki.raw, signer.spki_der());
        let signature = &cert.signature_value.data;
        crypto::sign::verify_p256_spki(&signer.spki_der(), cert.tbs_certificate.as_ref(), signature).expect("verifies");
        assert!(cert.tbs_certificate.serial.bits() >= 64);
    }

    #[test]
    fn webpki_accepts_certificate() {
        let signer = P256Signer::generate();
        let der = self_signed(&signer, "node", Time(0), Time::NEVER).expect("certificate is created").into();
        webpki::EndEntityCert::try_from(&der).expect("webpki parses the certificate");
    }
}
