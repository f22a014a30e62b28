//! The API root: a long-lived CA that signs only the nodes' serving certificates (`docs/spec/identities.md` §5).

use crypto::sign::P256Signer;
use types::{Reason, Refusal, Time};

use super::{IssueError, IssuedCertificate, Issuer, NodeSigningRequest};
use crate::der::{self, UTF8_STRING, attribute};
use crate::keys::spki_hash;
use crate::parsed::{ParsedCertificate, usage};
use crate::spec::CertificateSpec;
use crate::{CaError, RequestedKey, Serial};

/// The end of every API root's validity: 9999-12-31T23:59:59Z, which means no expiry (RFC 5280 §4.1.2.5).
/// Clients keep a copy of the root, so the cluster could not renew it for them.
pub const API_ROOT_NOT_AFTER: Time = der::NO_EXPIRY;
/// The start of every API root's validity: 2000-01-01T00:00:00Z. A wrong clock therefore cannot affect a root.
const NOT_BEFORE: Time = Time(946_684_800_000);

/// The API root with its private key. Unlike [`Issuer`], it can sign only node certificates.
#[derive(Debug)]
pub struct ApiRootIssuer<'a>(Issuer<&'a P256Signer>);

/// Generates the self-signed certificate of an API root, and returns it as DER.
///
/// # Errors
/// Returns an error if the certificate cannot be encoded.
pub fn generate_api_root(signer: &P256Signer, serial: Serial) -> Result<Vec<u8>, CaError> {
    let key = RequestedKey::from_spki(&signer.spki_der())?;
    // The subject has part of the key identifier, so that two roots in one CA file have different names.
    let suffix: String = key.key_identifier().iter().take(8).map(|byte| format!("{byte:02x}")).collect();
    let subject = der::name([
        (attribute::ORGANIZATION, UTF8_STRING, "Chancery"),
        (attribute::COMMON_NAME, UTF8_STRING, format!("Chancery API root {suffix}").as_str()),
    ]);
    let spec = CertificateSpec::ca(&key, serial, NOT_BEFORE..API_ROOT_NOT_AFTER, subject, 0);
    Ok(CertificateSpec { key_usage: usage::SIGNS_CERTIFICATES, ..spec }.self_sign(signer)?.into_der())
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
        Ok(Self(Issuer { key: spki_hash(&parsed.spki), signer, certificate: parsed }))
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

#[cfg(test)]
mod tests {
    use types::{Millis, NodeId};

    use super::*;
    use crate::limits::API_CERTIFICATE_TTL;
    use crate::testkit::{NOW, requested_key, serial};

    #[test]
    fn root_does_not_expire_or_depend_on_the_clock() {
        let signer = P256Signer::generate();
        let key = requested_key(&P256Signer::generate());
        let root = generate_api_root(&signer, serial()).expect("generates");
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
        assert_eq!(crate::keys::validity(&root).expect("parses"), NOT_BEFORE..API_ROOT_NOT_AFTER);
        // The root does not expire, so it also signs ten years earlier and a century later.
        for now in [NOW.before(Millis::from_days(3_650)), NOW.after(Millis::from_days(36_500))] {
            assert_eq!(issue(now).expect("issues").not_after, now.after(API_CERTIFICATE_TTL));
        }
        assert!(issue(Time::EPOCH).expect_err("root is not valid yet").to_string().contains("check the clock"));
        assert!(ApiRootIssuer::new(&root, &P256Signer::generate()).is_err());
    }
}
