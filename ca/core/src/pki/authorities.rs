//! Certifies the voters' authorities with a certificate issuer, so that SVIDs chain to its root
//! (`docs/spec/identities.md` §16).

use crypto::sign::P256Signer;
use types::{Reason, Refusal, Time, TrustDomain};

use super::path::CaCertificate;
use super::{CertificateName, Chain, CrlContents, IssuerKey, IssuerKeyType, IssuerUrls, Usage, der, sign_crl};
use crate::bundle::external::is_usable_lasting_root;
use crate::limits::AUTHORITY_LIFETIME;
use crate::parsed::ParsedCertificate;
use crate::spec::CertificateSpec;
use crate::{Authority, CaError, DnsName, IssueError, JwtKey, RequestedKey, Serial};

impl Chain {
    /// Checks that an authority that is generated at `now` can be certified under this chain, and that SPIFFE
    /// libraries would accept its SVIDs.
    ///
    /// # Errors
    /// Returns `PreconditionFailed` with what the chain lacks.
    pub fn check_certifies_authorities(&self, trust_domain: &TrustDomain, now: Time) -> Result<(), Refusal> {
        let refuse = |problem: &str| {
            Err(Refusal::new(Reason::PreconditionFailed, format!("SVIDs cannot use this chain, because {problem}")))
        };
        let id = CertificateName::Uri(trust_domain.id().to_string());
        for certificate in self.parse()? {
            let problem = if JwtKey::from_spki("", certificate.x509.public_key().raw).is_none() {
                "has a key that SPIFFE libraries do not support: use RSA or ECDSA"
            } else if ![Usage::Server, Usage::Client].iter().all(|usage| certificate.usages.contains(usage)) {
                "does not allow both serverAuth and clientAuth: have it issued with both, or with no extended key usage"
            } else if !certificate.constraints.allows(&id) || !certificate.constraints.allows_subject(der::EMPTY_NAME) {
                "has name constraints that forbid the trust domain or the subjects of SVIDs: have them widened"
            } else {
                continue;
            };
            return refuse(&format!("{} {problem}", certificate.label()));
        }
        if self.path_length() == Some(0) {
            refuse("it allows no CA below the issuer: create or renew the issuer with `--path-length 1`")
        } else if !is_usable_lasting_root(self.root()) {
            refuse("its root is malformed, or contains `O=Chancery`, which marks the cluster's own: use another root")
        } else if self.not_after() < now.after(AUTHORITY_LIFETIME) {
            refuse(&format!("it expires at {}, before a new authority would: renew the issuer", self.not_after()))
        } else {
            Ok(())
        }
    }

    /// Signs a certificate with the key, the subject and the validity of an authority's self-signed one.
    ///
    /// # Errors
    /// Fails if `key` cannot sign, or the certificate fails the lint.
    pub fn certify_authority(
        &self,
        key: &IssuerKey,
        authority: &Authority,
        serial: Serial,
        urls: Option<&IssuerUrls>,
    ) -> Result<Vec<u8>, CaError> {
        let own = ParsedCertificate::parse(&authority.certificate).map_err(CaError::Parse)?;
        let authority_key = RequestedKey::from_spki(&own.spki)?;
        let spec = CertificateSpec {
            names: own.names,
            key_usage: own.key_usage.unwrap_or_default(),
            // A stolen authority then cannot sign code or email under the root.
            purposes: vec![der::SERVER_AUTH.to_vec(), der::CLIENT_AUTH.to_vec()],
            urls,
            ..CertificateSpec::ca(&authority_key, serial, own.not_before..own.not_after, own.subject, 0)
        };
        let chain = self.parse().map_err(|refusal| CaError::Parse(refusal.message))?;
        Ok(super::chain::sign(&chain, &spec, key, true)?.into_der())
    }

    /// Returns true if the name constraints allow names under a DNS suffix.
    #[must_use]
    pub fn allows_dns_suffix(&self, suffix: &str) -> bool {
        let (Ok(suffix), Ok(certificates)) = (DnsName::parse(suffix), self.parse()) else { return false };
        certificates.iter().all(|certificate| certificate.constraints.allows_suffix(&suffix))
    }

    /// Returns true if a peer that trusts the root of `other` also accepts this chain.
    #[must_use]
    pub fn has_same_root(&self, other: &Self) -> bool {
        self.root_identity().is_some_and(|own| Some(own) == other.root_identity())
    }

    /// Returns what peers identify the root by: its subject, public key and key identifier.
    #[must_use]
    pub fn root_identity(&self) -> Option<[Vec<u8>; 3]> {
        let root = CaCertificate::parse(self.root()).ok()?;
        Some([root.x509.subject().as_raw(), root.x509.public_key().raw, root.key_id].map(<[u8]>::to_vec))
    }
}

/// Signs a CRL that lists nothing, and lasts as long as the authority. A peer that checks CRLs with OpenSSL needs one
/// from every CA in a chain.
///
/// # Errors
/// Fails if `signer` is not the authority's key.
pub fn empty_authority_crl(authority: &Authority, signer: &P256Signer) -> Result<Vec<u8>, IssueError> {
    let key = IssuerKey::from_pkcs8(IssuerKeyType::EcdsaP256, signer.to_pkcs8().expose())?;
    let validity = crate::keys::validity(&authority.certificate)?;
    let chain = Chain::validate(std::slice::from_ref(&authority.certificate), key.spki_der(), validity.start)?;
    let contents =
        CrlContents { number: 1, this_update: validity.start, next_update: validity.end, revoked: Vec::new() };
    Ok(sign_crl(&key, &chain, &contents)?)
}
