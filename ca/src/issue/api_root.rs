//! The API root: a long-lived CA that signs only the nodes' serving certificates (`docs/spec/identities.md` §5).

use crypto::sign::P256Signer;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, KeyIdMethod, KeyUsagePurpose, SerialNumber,
};
use types::limits::API_ROOT_LIFETIME;
use types::{Millis, Reason, Refusal, Time};

use super::{IssueError, Issued, Issuer, NodeOrder, whole};
use crate::keys::Signing;
use crate::parsed::Facts;
use crate::{Fault, Serial, profile};

/// A root is valid from a day before it is generated, so that clients with a slow clock accept it.
const BACKDATE: Millis = Millis::from_days(1);

/// The API root with its private key. Unlike [`Issuer`], it can sign nothing but node certificates.
#[derive(Debug)]
pub struct ApiRootIssuer<'a>(Issuer<&'a P256Signer>);

/// Generates the self-signed certificate of an API root. Returns it as DER, with its expiry time.
///
/// # Errors
/// If the certificate cannot be encoded.
pub fn generate_api_root(signer: &P256Signer, serial: Serial, now: Time) -> Result<(Vec<u8>, Time), Fault> {
    let key = Signing::new(signer);
    let not_after = whole(now.after(API_ROOT_LIFETIME));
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
    /// If the certificate cannot be parsed or is for another key.
    pub fn new(certificate: &[u8], signer: &'a P256Signer) -> Result<Self, Fault> {
        let facts = Facts::read(certificate).map_err(Fault::Parse)?;
        if facts.spki != signer.spki_der() {
            return Err(Fault::KeyMismatch);
        }
        let key = Signing::new(signer);
        Ok(Self(Issuer { key: key.spki_hash(), rcgen: rcgen::Issuer::new(root_params(&key), key), facts }))
    }

    /// Issues a node's serving certificate.
    ///
    /// # Errors
    /// `NoAuthority` if the root is not valid at `order.now`; otherwise as [`Issuer::node`].
    pub fn node(&self, order: &NodeOrder<'_>) -> Result<Issued, IssueError> {
        let Facts { not_before, not_after, .. } = self.0.facts;
        if !(not_before..not_after).contains(&order.now) {
            let message = format!(
                "the API root is valid only from {not_before} to {not_after}: check the clock, or replace the root \
                 with `chancery ca root prepare`"
            );
            return Err(Refusal::new(Reason::NoAuthority, message).into());
        }
        self.0.node(order)
    }
}

/// The subject contains part of the key identifier, so that two roots in one CA file have different names.
fn root_params(key: &Signing<&P256Signer>) -> CertificateParams {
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
    use crate::testkit::{NOW, requested, serial};

    #[test]
    fn a_root_signs_for_ten_years_and_no_certificate_outlives_it() {
        let (signer, key) = (P256Signer::generate(), requested(&P256Signer::generate()));
        let (root, expires) = generate_api_root(&signer, serial(), NOW).expect("generates");
        let issuer = ApiRootIssuer::new(&root, &signer).expect("is its key");
        let issue = |now| {
            issuer.node(&NodeOrder {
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
            assert!(issue(invalid).expect_err("is not valid then").to_string().contains("ca root prepare"));
        }
        assert!(ApiRootIssuer::new(&root, &P256Signer::generate()).is_err());
    }
}
