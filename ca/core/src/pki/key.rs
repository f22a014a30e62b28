//! The private key of one version of a certificate issuer, its certificate request and its self-signed certificate.

use crypto::SecretBytes;
use crypto::asymmetric::{KeyType, SignatureInput, SignatureScheme};
use crypto::hash::HashFunction;
use serde::{Deserialize, Serialize};
use types::limits::{ISSUER_ROOT_TTL_MAX, ISSUER_ROOT_TTL_MIN, SVID_BACKDATE};
use types::{Millis, Refusal, Time, named_enum};

use super::der::{self, CertificateFields};
use super::{Chain, Subject};
use crate::parsed::{ECDSA_SHA256, encode_signed, encode_tlv};
use crate::{CaError, IssueError, Serial};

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
    }
}

/// A certificate issuer's key pair. The private key is zeroized on drop.
pub struct IssuerKey {
    key_type: IssuerKeyType,
    pkcs8: SecretBytes,
    spki: Vec<u8>,
}

impl IssuerKeyType {
    const fn key_pair_type(self) -> KeyType {
        match self {
            Self::EcdsaP256 => KeyType::P256,
            Self::EcdsaP384 => KeyType::P384,
            Self::Rsa2048 => KeyType::Rsa2048,
            Self::Rsa3072 => KeyType::Rsa3072,
            Self::Rsa4096 => KeyType::Rsa4096,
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
        Ok(Self { key_type, pkcs8: pair.private, spki: pair.public })
    }

    /// Loads a key that [`IssuerKey::pkcs8`] returned.
    ///
    /// # Errors
    /// Returns [`CaError::KeyMismatch`] if the document is not a key of this type.
    pub fn from_pkcs8(key_type: IssuerKeyType, pkcs8: &[u8]) -> Result<Self, CaError> {
        let spki = key_type.key_pair_type().public_key(pkcs8).map_err(|_| CaError::KeyMismatch)?;
        Ok(Self { key_type, pkcs8: SecretBytes::from_vec(pkcs8.to_vec()), spki })
    }

    /// Returns the private key as PKCS#8 DER, for wrapping.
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

    /// Creates a CSR (PKCS#10, DER) for a CA certificate with path length 0.
    ///
    /// # Errors
    /// Fails if signing fails.
    pub fn certificate_request(&self, subject: &Subject) -> Result<Vec<u8>, CaError> {
        let extensions = encode_tlv(der::SET, &self.ca_extensions()?);
        let attribute = der::sequence(&[der::EXTENSION_REQUEST, &extensions]);
        let attributes = encode_tlv(der::constructed(0), &attribute);
        self.sign(&der::sequence(&[&der::integer(&[0]), &subject.to_der(), &self.spki, &attributes]))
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

    /// Creates a root certificate with path length 0, and returns it as a chain.
    ///
    /// # Errors
    /// Refuses a lifetime outside the limits with `InvalidArgument`.
    pub fn self_signed(&self, subject: &Subject, serial: Serial, ttl: Millis, now: Time) -> Result<Chain, IssueError> {
        if !(ISSUER_ROOT_TTL_MIN..=ISSUER_ROOT_TTL_MAX).contains(&ttl) {
            let message = format!("a root's lifetime must be between {ISSUER_ROOT_TTL_MIN} and {ISSUER_ROOT_TTL_MAX}");
            return Err(Refusal::invalid(message).into());
        }
        let name = subject.to_der();
        let fields = CertificateFields {
            serial,
            algorithm: self.algorithm(),
            issuer: &name,
            validity: now.before(SVID_BACKDATE)..now.after(ttl),
            subject: &name,
            spki: &self.spki,
            extensions: &self.ca_extensions()?,
        };
        Ok(Chain::validate(&[self.sign(&fields.encode())?], &self.spki, now)?)
    }

    /// Returns the DER AlgorithmIdentifier of this key's signatures.
    pub(super) const fn algorithm(&self) -> &'static [u8] {
        self.key_type.scheme().1
    }

    /// Signs the body of a certificate, CSR or CRL, and returns the whole object.
    pub(super) fn sign(&self, body: &[u8]) -> Result<Vec<u8>, CaError> {
        let (scheme, algorithm) = self.key_type.scheme();
        let input = SignatureInput::Message(body);
        let signature = scheme.sign(self.pkcs8.expose(), input).map_err(|_| CaError::KeyMismatch)?;
        scheme.verify(&self.spki, input, &signature).map_err(|_| CaError::KeyMismatch)?;
        Ok(encode_signed(body, algorithm, &signature))
    }

    fn ca_extensions(&self) -> Result<Vec<u8>, CaError> {
        Ok(der::sequence(&[
            &der::extension(der::BASIC_CONSTRAINTS, true, &der::sequence(&[der::TRUE, &der::integer(&[0])])),
            &der::extension(der::KEY_USAGE, true, der::CA_KEY_USAGE),
            &der::subject_key_identifier(&self.spki)?,
        ]))
    }
}

impl std::fmt::Debug for IssuerKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "IssuerKey({}, redacted)", self.key_type)
    }
}
