//! The API root: a long-lived CA that signs only the nodes' serving certificates (`docs/spec/identities.md` §5).

use crypto::sign::P256Signer;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, KeyIdMethod, KeyUsagePurpose, SerialNumber,
};
use types::limits::API_ROOT_LIFETIME;
use types::{Millis, Reason, Refusal, Time};

use super::{IssueError, IssuedCertificate, Issuer, NodeSigningRequest, truncate_to_seconds};
use crate::keys::RcgenKey;
use crate::parsed::ParsedCertificate;
use crate::{CaError, Serial, profile};

/// A root is valid from a day before it is generated, so that clients with a slow clock accept it.
const BACKDATE: Millis = Millis::from_days(1);

/// The API root with its private key. Unlike [`Issuer`], it can sign only node certificates.
#[derive(Debug)]
pub struct ApiRootIssuer<'a>(Issuer<&'a P256Signer>);

/// Generates the self-signed certificate of an API root. Returns it as DER, with its expiry time.
///
/// # Errors
/// Returns an error if the certificate cannot be encoded.
pub fn generate_api_root(signer: &P256Signer, serial: Serial, now: Time) -> Result<(Vec<u8>, Time), CaError> {
    let key = RcgenKey::new(signer);
    let not_after = truncate_to_seconds(now.after(API_ROOT_LIFETIME));
    let mut params = root_params(&key);
    params.serial_number = Some(SerialNumber::from_slice(serial.as_bytes()));
    params.not_before = profile::x509_time(now.before(BACKDATE));
    params.not_after = profile::x509_time(not_after);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.use_authority_key_identifier_extension = true;
    Ok((params.self_signed(&key)?.der().to_vec(), not_after))
}

impl<'a> ApiRootIssuer<'a> {
    /// Pairs a root's certificate (DER) with its private key.
    ///
    /// # Errors
    /// Returns an error if the certificate cannot be parsed or is for another key.
    pub fn new(certificate: &[u8], signer: &'a P256Signer) -> Result<Self, CaError> {
        let parsed = ParsedCertificate::parse(certificate).map_err(CaError::Parse)?;
        if parsed.spki != signer.spki_der() {
            return Err(CaError::KeyMismatch);
        }
        let key = RcgenKey::new(signer);
        Ok(Self(Issuer {
            key: key.spki_hash(),
            rcgen: rcgen::Issuer::new(root_params(&key), key),
            certificate: parsed,
        }))
    }

    /// Issues a node's serving certificate.
    ///
    /// # Errors
    /// Returns `NoAuthority` if the root is not valid at `request.now`, and otherwise the same errors as
    /// [`Issuer::issue_node`].
    pub fn issue_node(&self, request: &NodeSigningRequest<'_>) -> Result<IssuedCertificate, IssueError> {
        let ParsedCertificate { not_before, not_after, .. } = self.0.certificate;
        if !(not_before..not_after).contains(&request.now) {
            let message = format!(
                "the API root is valid only from {not_before} to {not_after}: check the clock, or replace the root \
                 with `chancery ca root prepare`"
            );
            return Err(Refusal::new(Reason::NoAuthority, message).into());
        }
        self.0.issue_node(request)
    }
}

/// Returns the certificate parameters of an API root. The subject contains part of the key identifier, so that two
/// roots in one CA file have different names.
fn root_params(key: &RcgenKey<&P256Signer>) -> CertificateParams {
    let suffix: String = key.key_identifier().iter().take(8).map(|byte| format!("{byte:02x}")).collect();
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "Chancery");
    params.distinguished_name.push(DnType::CommonName, format!("Chancery API root {suffix}"));
    params.key_identifier_method = KeyIdMethod::PreSpecified(key.key_identifier());
    params
}

#[cfg(test)]
mod tests {
    use types::NodeId;
    use types::limits::API_CERTIFICATE_TTL;

    use super::*;
    use crate::testkit::{NOW, requested_key, serial};

    #[test]
    fn root_lasts_ten_years_and_caps_leaf_expiry() {
        let (signer, key) = (P256Signer::generate(), requested_key(&P256Signer::generate()));
        let (root, expires) = generate_api_root(&signer, serial(), NOW).expect("generates");
        let issuer = ApiRootIssuer::new(&root, &signer).expect("key matches the root");
        let issue = |now| {
            issuer.issue_node(&NodeSigningRequest {
                node: NodeId(1),
                key: &key,
                dns_names: &[],
                addresses: &[[127, 0, 0, 1].into()],
                spiffe_id: None,
                ttl: API_CERTIFICATE_TTL,
                serial: serial(),
                now,
            })
        };
        assert!(issue(NOW.after(Millis::from_days(3_650))).is_ok());
        assert_eq!(issue(expires.before(Millis::from_hours(1))).expect("issues").not_after, expires);
        for invalid in [expires, NOW.before(Millis::from_days(2))] {
            assert!(
                issue(invalid).expect_err("root is not valid at that time").to_string().contains("ca root prepare")
            );
        }
        assert!(ApiRootIssuer::new(&root, &P256Signer::generate()).is_err());
    }
}
