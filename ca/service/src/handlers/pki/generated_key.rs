//! Generates the key of a certificate whose request has no CSR. The key is returned once, and never stored.

use ca::RequestedKey;
use crypto::SecretBytes;
use crypto::asymmetric::KeyType;
use kernel::common::errors::internal;
use kernel::node::key_generation::generate_material;
use kernel::node::unsealed::UnsealedNode;
use kms::Algorithm;
use proto::ca::v1 as wire;
use types::{NamespaceName, Refusal};

/// The type of a key to generate.
#[derive(Clone, Copy, Debug)]
pub(super) enum GeneratedKeyType {
    /// The key service's algorithm for an RSA key of that size.
    Rsa(Algorithm),
    Curve(KeyType),
}

/// A generated key pair.
pub(super) struct GeneratedKey {
    pub(super) pkcs8: SecretBytes,
    pub(super) public: RequestedKey,
}

impl GeneratedKeyType {
    /// Returns the type that a request asks for, or `None` if it has its own key.
    pub(super) fn of(request: &wire::CreateCertificateRequest) -> Result<Option<Self>, Refusal> {
        use wire::CertificateKeyType as Family;

        let key_type = match (Family::try_from(request.generated_key_type), request.generated_key_bits) {
            (Ok(Family::Unspecified), 0) => return Ok(None),
            _ if !request.csr.is_empty() => return Err(Refusal::invalid("set either `csr` or `generated_key_type`")),
            (Ok(Family::Rsa), 0 | 2_048) => Self::Rsa(Algorithm::RsaPkcs12048Sha256),
            (Ok(Family::Rsa), 3_072) => Self::Rsa(Algorithm::RsaPkcs13072Sha256),
            (Ok(Family::Rsa), 4_096) => Self::Rsa(Algorithm::RsaPkcs14096Sha256),
            (Ok(Family::Ecdsa), 0 | 256) => Self::Curve(KeyType::P256),
            (Ok(Family::Ecdsa), 384) => Self::Curve(KeyType::P384),
            (Ok(Family::Ecdsa), 521) => Self::Curve(KeyType::P521),
            (Ok(Family::Ed25519), 0) => Self::Curve(KeyType::Ed25519),
            _ => {
                return Err(Refusal::invalid(
                    "cannot generate this key: use RSA with 2048, 3072 or 4096 bits, ECDSA with 256, 384 or 521 bits, \
                     or Ed25519, or else send a CSR",
                ));
            }
        };
        Ok(Some(key_type))
    }

    /// Generates a key in the namespace's turn. RSA keys share the bounded queue of the key service.
    pub(super) async fn generate(
        self,
        unsealed: &UnsealedNode,
        namespace: &NamespaceName,
    ) -> Result<GeneratedKey, Refusal> {
        let (pkcs8, spki) = match self {
            Self::Rsa(algorithm) => {
                let material = generate_material(unsealed, Some(namespace), algorithm).await?;
                (SecretBytes::from_vec(material.secret.expose().to_vec()), material.public.clone())
            }
            Self::Curve(key_type) => {
                let generate = move || key_type.generate().map_err(|_| internal("key generation failed"));
                let pair = unsealed.keyring.run_blocking(Some(namespace), generate).await?;
                (pair.private, pair.public)
            }
        };
        Ok(GeneratedKey { pkcs8, public: RequestedKey::from_spki(&spki).map_err(internal)? })
    }
}
