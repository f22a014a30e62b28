//! The private key of one version of a certificate issuer, its certificate request and its self-signed certificate.

use crypto::SecretBytes;
use crypto::asymmetric::{KeyType, MessageHasher, MlDsaParameters, SignatureInput, SignatureScheme};
use crypto::hash::HashFunction;
use rustls::pki_types::alg_id;
use serde::{Deserialize, Serialize};
use types::{Millis, Reason, Refusal, Time, named_enum};

use super::{Chain, Subject};
use crate::der::{self, ECDSA_SHA256, encode_signed, encode_tlv};
use crate::limits::{ISSUER_ROOT_TTL_MAX, ISSUER_ROOT_TTL_MIN, SVID_BACKDATE};
use crate::spec::CertificateSpec;
use crate::{CaError, IssueError, RequestedKey, Serial, Signer};

named_enum! {
    /// The algorithm and size of a certificate issuer's key.
    #[derive(Default, Serialize, Deserialize)]
    pub enum IssuerKeyType {
        /// ECDSA on P-256 with SHA-256.
        #[default]
        EcdsaP256 = "ecdsa-p256",
        /// ECDSA on P-384 with SHA-384.
        EcdsaP384 = "ecdsa-p384",
        /// 2,048-bit RSA with PKCS#1 v1.5 and SHA-256.
        Rsa2048 = "rsa-2048",
        /// 3,072-bit RSA with PKCS#1 v1.5 and SHA-256.
        Rsa3072 = "rsa-3072",
        /// 4,096-bit RSA with PKCS#1 v1.5 and SHA-256.
        Rsa4096 = "rsa-4096",
        /// ML-DSA-44 (RFC 9881).
        MlDsa44 = "ml-dsa-44",
        /// ML-DSA-65.
        MlDsa65 = "ml-dsa-65",
        /// ML-DSA-87.
        MlDsa87 = "ml-dsa-87",
    }
}

/// A certificate issuer's key pair. The private key is zeroized on drop.
pub struct IssuerKey {
    key_type: IssuerKeyType,
    pkcs8: SecretBytes,
    spki: Vec<u8>,
    /// Replaces `pkcs8` for a key in an HSM.
    external: Option<ExternalSigner>,
}

/// Signs a digest with a key in an HSM. Returns `None` if the HSM cannot be used.
type ExternalSigner = Box<dyn Fn(Vec<u8>) -> Option<Vec<u8>> + Send + Sync>;

impl IssuerKeyType {
    /// Returns whether this is an ML-DSA key, whose signatures most software cannot verify yet.
    #[must_use]
    pub const fn is_ml_dsa(self) -> bool {
        matches!(self.key_pair_type(), KeyType::MlDsa(_))
    }

    /// Returns the size of the modulus, if this is an RSA key.
    #[must_use]
    pub const fn rsa_bits(self) -> Option<u64> {
        match self {
            Self::Rsa2048 => Some(2_048),
            Self::Rsa3072 => Some(3_072),
            Self::Rsa4096 => Some(4_096),
            _ => None,
        }
    }

    /// Encodes a SubjectPublicKeyInfo, if `point` is an uncompressed point of this type's size. HSMs differ in whether
    /// they put it in an OCTET STRING.
    #[must_use]
    pub fn ecdsa_spki(self, point: &[u8]) -> Option<Vec<u8>> {
        let (id, point) = match (self, point.len()) {
            (Self::EcdsaP256, length @ (65 | 67)) => (alg_id::ECDSA_P256, point.get(length - 65..)?),
            (Self::EcdsaP384, length @ (97 | 99)) => (alg_id::ECDSA_P384, point.get(length - 97..)?),
            _ => return None,
        };
        Some(encode_signed(&[], &der::sequence(&[&id]), point))
    }

    /// Encodes a SubjectPublicKeyInfo, if these big-endian numbers are an RSA key of this type's size.
    #[must_use]
    pub fn rsa_spki(self, modulus: &[u8], exponent: &[u8]) -> Option<Vec<u8>> {
        let key = der::sequence(&[&der::integer(modulus), &der::integer(exponent)]);
        let spki = encode_signed(&[], &der::sequence(&[&alg_id::RSA_ENCRYPTION]), &key);
        (RequestedKey::from_spki(&spki).ok()?.bits() as u64 == self.rsa_bits()?).then_some(spki)
    }

    const fn key_pair_type(self) -> KeyType {
        match self {
            Self::EcdsaP256 => KeyType::P256,
            Self::EcdsaP384 => KeyType::P384,
            Self::Rsa2048 => KeyType::Rsa2048,
            Self::Rsa3072 => KeyType::Rsa3072,
            Self::Rsa4096 => KeyType::Rsa4096,
            Self::MlDsa44 => KeyType::MlDsa(MlDsaParameters::MlDsa44),
            Self::MlDsa65 => KeyType::MlDsa(MlDsaParameters::MlDsa65),
            Self::MlDsa87 => KeyType::MlDsa(MlDsaParameters::MlDsa87),
        }
    }

    /// Returns the signature scheme and its DER AlgorithmIdentifier.
    const fn scheme(self) -> (SignatureScheme, &'static [u8]) {
        match self {
            Self::EcdsaP256 => (SignatureScheme::EcdsaP256, ECDSA_SHA256),
            Self::EcdsaP384 => (SignatureScheme::EcdsaP384, der::ECDSA_SHA384),
            Self::Rsa2048 | Self::Rsa3072 | Self::Rsa4096 => {
                (SignatureScheme::RsaPkcs1(HashFunction::Sha256), der::RSA_SHA256)
            }
            Self::MlDsa44 => (SignatureScheme::MlDsa(MlDsaParameters::MlDsa44), der::ML_DSA_44),
            Self::MlDsa65 => (SignatureScheme::MlDsa(MlDsaParameters::MlDsa65), der::ML_DSA_65),
            Self::MlDsa87 => (SignatureScheme::MlDsa(MlDsaParameters::MlDsa87), der::ML_DSA_87),
        }
    }
}

impl IssuerKey {
    /// Generates a key. RSA can take more than a second.
    ///
    /// # Errors
    /// Fails if the kernel provides no random bytes.
    pub fn generate(key_type: IssuerKeyType) -> Result<Self, CaError> {
        let pair = key_type.key_pair_type().generate();
        let pair = pair.map_err(|_| CaError::Encode("key generation failed".to_owned()))?;
        Ok(Self { key_type, pkcs8: pair.private, spki: pair.public, external: None })
    }

    /// Loads a key that [`IssuerKey::pkcs8`] returned.
    ///
    /// # Errors
    /// Returns [`CaError::KeyMismatch`] if the document is not a key of this type.
    pub fn from_pkcs8(key_type: IssuerKeyType, pkcs8: &[u8]) -> Result<Self, CaError> {
        let spki = key_type.key_pair_type().public_key(pkcs8).map_err(|_| CaError::KeyMismatch)?;
        Ok(Self { key_type, pkcs8: SecretBytes::from_vec(pkcs8.to_vec()), spki, external: None })
    }

    /// Like [`IssuerKey::from_pkcs8`], without the cost of computing the public key. The caller must have authenticated
    /// that `spki` belongs to `pkcs8`.
    #[must_use]
    pub const fn from_authenticated(key_type: IssuerKeyType, pkcs8: SecretBytes, spki: Vec<u8>) -> Self {
        Self { key_type, pkcs8, spki, external: None }
    }

    /// Returns a handle to a key in an HSM. `sign` signs a digest, or returns `None` if the HSM cannot be used.
    #[must_use]
    pub fn external(key_type: IssuerKeyType, spki: Vec<u8>, sign: ExternalSigner) -> Self {
        Self { key_type, pkcs8: SecretBytes::from_vec(Vec::new()), spki, external: Some(sign) }
    }

    /// Returns the private key as PKCS#8 DER, for wrapping. It is empty for a key in an HSM.
    #[must_use]
    pub const fn pkcs8(&self) -> &SecretBytes {
        &self.pkcs8
    }

    /// Returns the public key as a DER SubjectPublicKeyInfo.
    #[must_use]
    pub fn spki_der(&self) -> &[u8] {
        &self.spki
    }

    /// Returns the key's type.
    #[must_use]
    pub const fn key_type(&self) -> IssuerKeyType {
        self.key_type
    }

    /// Creates a CSR (PKCS#10, DER) for a CA certificate.
    ///
    /// # Errors
    /// Fails if signing fails.
    pub fn certificate_request(&self, subject: &Subject, path_length: u8) -> Result<Vec<u8>, CaError> {
        let key = RequestedKey::from_spki(&self.spki)?;
        // A request has no serial number and no validity period.
        let spec = CertificateSpec::ca(&key, Serial::MIN, Time::EPOCH..Time::EPOCH, subject.to_der(), path_length);
        let extensions = encode_tlv(der::SET, &spec.extensions(&key.key_identifier(), None));
        let attribute = der::sequence(&[der::EXTENSION_REQUEST, &extensions]);
        let attributes = encode_tlv(der::constructed(0), &attribute);
        self.sign(&der::sequence(&[&der::integer(&[0]), &spec.subject, &self.spki, &attributes]))
    }

    /// Creates a CSR (PKCS#10, DER) with no subject and no extensions, for a client that uses this key in an ordinary
    /// certificate and sends the names separately.
    ///
    /// # Errors
    /// Fails if signing fails.
    pub fn leaf_request(&self) -> Result<Vec<u8>, CaError> {
        let attributes = encode_tlv(der::constructed(0), &[]);
        self.sign(&der::sequence(&[&der::integer(&[0]), &der::sequence(&[]), &self.spki, &attributes]))
    }

    /// Creates a root certificate, and returns it as a chain.
    ///
    /// # Errors
    /// Refuses a lifetime outside the limits with `InvalidArgument`.
    pub fn self_signed(
        &self,
        subject: &Subject,
        path_length: u8,
        serial: Serial,
        ttl: Millis,
        now: Time,
    ) -> Result<Chain, IssueError> {
        if !(ISSUER_ROOT_TTL_MIN..=ISSUER_ROOT_TTL_MAX).contains(&ttl) {
            let message = format!("a root's lifetime must be between {ISSUER_ROOT_TTL_MIN} and {ISSUER_ROOT_TTL_MAX}");
            return Err(Refusal::invalid(message).into());
        }
        let key = RequestedKey::from_spki(&self.spki)?;
        let spec =
            CertificateSpec::ca(&key, serial, now.before(SVID_BACKDATE)..now.after(ttl), subject.to_der(), path_length);
        Ok(Chain::validate(&[spec.self_sign(self)?.into_der()], &self.spki, now)?)
    }

    /// Signs the body of a CSR or CRL, and returns the whole object.
    pub(super) fn sign(&self, body: &[u8]) -> Result<Vec<u8>, CaError> {
        Ok(encode_signed(body, self.algorithm(), &self.signature(body)?))
    }
}

impl Signer for IssuerKey {
    fn algorithm(&self) -> &'static [u8] {
        self.key_type.scheme().1
    }

    fn signature(&self, message: &[u8]) -> Result<Vec<u8>, CaError> {
        let scheme = self.key_type.scheme().0;
        let input = SignatureInput::Message(message);
        if let Some((sign, hash)) = self.external.as_ref().zip(scheme.hash()) {
            let mut hasher = MessageHasher::new(hash);
            hasher.update(message);
            // This node's HSM may have another key under the same label.
            let signature = sign(hasher.finish()).filter(|signed| scheme.verify(&self.spki, input, signed).is_ok());
            let text = "the HSM that holds the issuer's key is unavailable: try again, or have an admin run `chancery \
                        cluster status`";
            return signature.ok_or_else(|| CaError::Unavailable(Refusal::new(Reason::NoAuthority, text)));
        }
        let signature = scheme.sign(self.pkcs8.expose(), input).map_err(|_| CaError::KeyMismatch)?;
        scheme.verify(&self.spki, input, &signature).map_err(|_| CaError::KeyMismatch)?;
        Ok(signature)
    }
}

/// Signs like its key, but does not verify the signatures of an ECDSA key in memory (ADR 0017).
pub(super) struct UnverifiedSigner<'a>(pub(super) &'a IssuerKey);

impl Signer for UnverifiedSigner<'_> {
    fn algorithm(&self) -> &'static [u8] {
        self.0.algorithm()
    }

    fn signature(&self, message: &[u8]) -> Result<Vec<u8>, CaError> {
        let IssuerKey { key_type, pkcs8, external, .. } = self.0;
        if external.is_some() || !matches!(key_type, IssuerKeyType::EcdsaP256 | IssuerKeyType::EcdsaP384) {
            return self.0.signature(message);
        }
        key_type.scheme().0.sign(pkcs8.expose(), SignatureInput::Message(message)).map_err(|_| CaError::KeyMismatch)
    }
}

impl std::fmt::Debug for IssuerKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "IssuerKey({}, redacted)", self.key_type)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pki::CertificateRequest;

    #[test]
    fn signature_of_an_hsm_is_verified() {
        let [key, other] = [(); 2].map(|()| IssuerKey::generate(IssuerKeyType::EcdsaP384).expect("generates"));
        let request = |in_hsm: &IssuerKey| {
            let pkcs8 = in_hsm.pkcs8().expose().to_vec();
            let sign =
                move |digest: Vec<u8>| SignatureScheme::EcdsaP384.sign(&pkcs8, SignatureInput::Digest(&digest)).ok();
            IssuerKey::external(key.key_type, key.spki.clone(), Box::new(sign)).leaf_request()
        };
        assert_eq!(RequestedKey::from_csr(&request(&key).expect("signs")).expect("is valid").spki_der(), key.spki);
        let error = IssueError::from(request(&other).expect_err("has another key"));
        assert!(matches!(error, IssueError::Refused(Refusal { reason: Reason::NoAuthority, .. })));
    }

    #[test]
    fn point_of_an_hsm_may_be_in_an_octet_string() {
        let key = IssuerKey::generate(IssuerKeyType::EcdsaP256).expect("generates");
        let point = &key.spki[key.spki.len() - 65..];
        for point in [point.to_vec(), encode_tlv(4, point)] {
            assert_eq!(IssuerKeyType::EcdsaP256.ecdsa_spki(&point).as_ref(), Some(&key.spki));
            assert_eq!(IssuerKeyType::EcdsaP384.ecdsa_spki(&point), None);
        }
    }

    #[test]
    fn ml_dsa_key_signs_a_root_but_gets_no_svid() {
        let subject = Subject::parse("CN=Example").expect("valid subject");
        let now = Time(1_800_000_000_000);
        for key_type in [IssuerKeyType::MlDsa44, IssuerKeyType::MlDsa65, IssuerKeyType::MlDsa87] {
            let key = IssuerKey::generate(key_type).expect("generates");
            key.self_signed(&subject, 0, Serial::from_random([1; 32]), Millis::from_days(30), now).expect("signs");
            let csr = key.leaf_request().expect("signs");
            assert_eq!(CertificateRequest::leaf_key(&csr).expect("is valid").spki_der(), key.spki);
            assert!(RequestedKey::from_csr(&csr).expect_err("is for an SVID").message.contains("ML-DSA"));
        }
    }
}
