//! Application key pairs: signatures and RSA-OAEP decryption.
//!
//! A private key is a PKCS#8 document (RFC 5208) in memory that the caller manages. It is loaded for each operation,
//! and AWS-LC zeroizes its copy when the call ends. Between calls, the key therefore exists only in locked memory (see
//! ADR 0009 for measurements).
//!
//! This module uses AWS-LC because ring cannot generate RSA keys, lacks OAEP, cannot sign digests and does not zeroize
//! (ADR 0009).

mod ecdsa;
mod ed25519;
mod ml_dsa;
mod rsa;

use aws_lc_rs::rsa::KeySize;
use aws_lc_rs::signature::{UnparsedPublicKey, VerificationAlgorithm};

use crate::hash::HashFunction;
use crate::{SecretBytes, VerificationError};

/// The algorithm and size of a key pair.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyType {
    /// Edwards curve 25519 (RFC 8032).
    Ed25519,
    /// NIST P-256 (FIPS 186-5).
    P256,
    /// NIST P-384.
    P384,
    /// NIST P-521.
    P521,
    /// RSA with a 2,048-bit modulus and exponent 65,537.
    Rsa2048,
    /// RSA with a 3,072-bit modulus and exponent 65,537.
    Rsa3072,
    /// RSA with a 4,096-bit modulus and exponent 65,537.
    Rsa4096,
    /// ML-DSA (FIPS 204).
    MlDsa(MlDsaParameters),
}

/// A signature algorithm and its encoding.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SignatureScheme {
    /// PureEdDSA, encoded as the 64 bytes `R ‖ S`. It hashes the message twice, so it cannot sign a digest.
    Ed25519,
    /// ECDSA over P-256 and SHA-256; ASN.1 DER (RFC 3279 §2.2.3).
    EcdsaP256,
    /// ECDSA over P-384 and SHA-384; ASN.1 DER.
    EcdsaP384,
    /// ECDSA over P-521 and SHA-512; ASN.1 DER.
    EcdsaP521,
    /// RSASSA-PSS (RFC 8017 §8.1) with MGF1 over the same hash, and a salt as long as the hash.
    RsaPss(HashFunction),
    /// RSASSA-PKCS1-v1_5 (RFC 8017 §8.2).
    RsaPkcs1(HashFunction),
    /// Pure ML-DSA with an empty context string. It cannot sign a digest.
    MlDsa(MlDsaParameters),
}

/// The input to signing or verification.
#[derive(Clone, Copy, Debug)]
pub enum SignatureInput<'a> {
    /// The full message.
    Message(&'a [u8]),
    /// A digest that the caller computed with the scheme's hash function.
    Digest(&'a [u8]),
}

/// A generated or imported key pair in DER encoding.
pub struct EncodedKeyPair {
    /// The private key in PKCS#8.
    pub private: SecretBytes,
    /// The public key as a DER SubjectPublicKeyInfo (RFC 5280 §4.1.2.7).
    pub public: Vec<u8>,
}

/// The big-endian components of a private key, as in a JSON Web Key.
#[derive(Clone, Copy)]
pub enum PrivateKeyComponents<'a> {
    /// An elliptic-curve key (RFC 7518 §6.2, RFC 8037 §2).
    Curve {
        /// The private scalar, or the Ed25519 seed, padded to the curve's field size.
        private: &'a [u8],
        /// The public key as encoded inside a SubjectPublicKeyInfo: `04 ‖ x ‖ y`, or 32 bytes for Ed25519.
        public: &'a [u8],
    },
    /// A two-prime RSA key (RFC 7518 §6.3): n, e, d, p, q, d mod (p − 1), d mod (q − 1), 1/q mod p.
    Rsa([&'a [u8]; 8]),
    /// An ML-DSA key.
    MlDsa {
        /// The 32-byte seed.
        seed: &'a [u8],
        /// The public key as encoded inside a SubjectPublicKeyInfo.
        public: &'a [u8],
    },
}

impl KeyType {
    /// Generates a key pair. RSA is slow: a 4,096-bit key can take more than a second.
    ///
    /// # Errors
    /// Fails if the kernel provides no random bytes.
    pub fn generate(self) -> Result<EncodedKeyPair, VerificationError> {
        match self {
            Self::Ed25519 => ed25519::generate(),
            Self::P256 => ecdsa::P256.generate(),
            Self::P384 => ecdsa::P384.generate(),
            Self::P521 => ecdsa::P521.generate(),
            Self::Rsa2048 => rsa::generate(KeySize::Rsa2048),
            Self::Rsa3072 => rsa::generate(KeySize::Rsa3072),
            Self::Rsa4096 => rsa::generate(KeySize::Rsa4096),
            Self::MlDsa(parameters) => parameters.generate(),
        }
    }

    /// Parses an external PKCS#8 private key and re-encodes it, so that the encoding does not depend on the tool that
    /// produced it.
    ///
    /// # Errors
    /// Fails if the document is not a key of this type, its public and private parts do not match, or it has trailing
    /// data.
    pub fn import(self, private: &[u8]) -> Result<EncodedKeyPair, VerificationError> {
        if !is_single_der_value(private) {
            return Err(VerificationError);
        }
        match self {
            Self::Ed25519 => ed25519::import(private),
            Self::P256 => ecdsa::P256.import(private),
            Self::P384 => ecdsa::P384.import(private),
            Self::P521 => ecdsa::P521.import(private),
            Self::Rsa2048 => rsa::import(KeySize::Rsa2048, private),
            Self::Rsa3072 => rsa::import(KeySize::Rsa3072, private),
            Self::Rsa4096 => rsa::import(KeySize::Rsa4096, private),
            Self::MlDsa(parameters) => parameters.import(private),
        }
    }

    /// Like [`KeyType::import`], but takes the key's numeric components.
    ///
    /// # Errors
    /// Fails if the components are not a valid key of this type.
    pub fn import_components(self, components: PrivateKeyComponents<'_>) -> Result<EncodedKeyPair, VerificationError> {
        match (self, components) {
            (Self::Ed25519, PrivateKeyComponents::Curve { private, public }) => {
                ed25519::import_components(private, public)
            }
            (Self::P256, PrivateKeyComponents::Curve { private, public }) => {
                ecdsa::P256.import_components(private, public)
            }
            (Self::P384, PrivateKeyComponents::Curve { private, public }) => {
                ecdsa::P384.import_components(private, public)
            }
            (Self::P521, PrivateKeyComponents::Curve { private, public }) => {
                ecdsa::P521.import_components(private, public)
            }
            (Self::Rsa2048, PrivateKeyComponents::Rsa(components)) => {
                rsa::import_components(KeySize::Rsa2048, components)
            }
            (Self::Rsa3072, PrivateKeyComponents::Rsa(components)) => {
                rsa::import_components(KeySize::Rsa3072, components)
            }
            (Self::Rsa4096, PrivateKeyComponents::Rsa(components)) => {
                rsa::import_components(KeySize::Rsa4096, components)
            }
            (Self::MlDsa(parameters), PrivateKeyComponents::MlDsa { seed, public }) => {
                parameters.import_components(seed, public)
            }
            _ => Err(VerificationError),
        }
    }

    /// Returns the public key of a PKCS#8 private key, as a DER SubjectPublicKeyInfo.
    ///
    /// # Errors
    /// Fails if the document is not a key of this type, or its public and private parts do not match.
    pub fn public_key(self, private: &[u8]) -> Result<Vec<u8>, VerificationError> {
        match self {
            Self::Ed25519 => ed25519::public_key(private),
            Self::P256 => ecdsa::P256.public_key(private),
            Self::P384 => ecdsa::P384.public_key(private),
            Self::P521 => ecdsa::P521.public_key(private),
            Self::Rsa2048 => rsa::public_key(KeySize::Rsa2048, private),
            Self::Rsa3072 => rsa::public_key(KeySize::Rsa3072, private),
            Self::Rsa4096 => rsa::public_key(KeySize::Rsa4096, private),
            Self::MlDsa(parameters) => parameters.public_key(private),
        }
    }
}

/// Hashes a message incrementally, to sign its digest.
pub struct MessageHasher(aws_lc_rs::digest::Context);

impl MessageHasher {
    /// Creates a hasher for the given hash function.
    #[must_use]
    pub fn new(hash: HashFunction) -> Self {
        Self(aws_lc_rs::digest::Context::new(digest_algorithm(hash)))
    }

    /// Appends bytes to the message.
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// Returns the digest of the message.
    #[must_use]
    pub fn finish(self) -> Vec<u8> {
        self.0.finish().as_ref().to_vec()
    }
}

impl SignatureScheme {
    /// Returns the scheme's hash function, or `None` if the scheme cannot sign a digest.
    #[must_use]
    pub const fn hash(self) -> Option<HashFunction> {
        match self {
            Self::Ed25519 | Self::MlDsa(_) => None,
            Self::EcdsaP256 => Some(HashFunction::Sha256),
            Self::EcdsaP384 => Some(HashFunction::Sha384),
            Self::EcdsaP521 => Some(HashFunction::Sha512),
            Self::RsaPss(hash) | Self::RsaPkcs1(hash) => Some(hash),
        }
    }

    /// Signs with a PKCS#8 private key that [`KeyType`] has generated or checked. ECDSA, PSS and ML-DSA signatures are
    /// randomized.
    ///
    /// # Errors
    /// Fails if the key does not match the scheme, or the digest length does not match the scheme's hash.
    pub fn sign(self, private: &[u8], input: SignatureInput<'_>) -> Result<Vec<u8>, VerificationError> {
        match self {
            Self::Ed25519 => ed25519::sign(private, input),
            Self::EcdsaP256 => ecdsa::P256.sign(private, input),
            Self::EcdsaP384 => ecdsa::P384.sign(private, input),
            Self::EcdsaP521 => ecdsa::P521.sign(private, input),
            Self::RsaPss(hash) => rsa::sign(rsa::pss(hash).0, hash, private, input),
            Self::RsaPkcs1(hash) => rsa::sign(rsa::pkcs1(hash).0, hash, private, input),
            Self::MlDsa(parameters) => parameters.sign(private, input),
        }
    }

    /// Verifies a signature against a DER SubjectPublicKeyInfo. ECDSA signatures are malleable, so never use one as an
    /// identifier.
    ///
    /// # Errors
    /// Fails if the key does not match the scheme, is an RSA key under 2,048 bits, or the signature is invalid.
    pub fn verify(self, public: &[u8], input: SignatureInput<'_>, signature: &[u8]) -> Result<(), VerificationError> {
        self.verify_with(self.verification_algorithm(), public, input, signature)
    }

    /// Like [`verify`](Self::verify), but also accepts RSA-PSS signatures with the longest possible salt, which is the
    /// default of OpenSSL 3.0 and of Go.
    ///
    /// # Errors
    /// Fails in the same cases as [`verify`](Self::verify).
    pub fn verify_interoperable(
        self,
        public: &[u8],
        input: SignatureInput<'_>,
        signature: &[u8],
    ) -> Result<(), VerificationError> {
        self.verify(public, input, signature).or_else(|error| match self {
            Self::RsaPss(hash) => PssSalt::Longest.verify(hash, public, input, signature),
            _ => Err(error),
        })
    }

    fn verify_with(
        self,
        algorithm: &'static dyn VerificationAlgorithm,
        public: &[u8],
        input: SignatureInput<'_>,
        signature: &[u8],
    ) -> Result<(), VerificationError> {
        let key = UnparsedPublicKey::new(algorithm, public);
        match (input, self.hash()) {
            (SignatureInput::Message(message), _) => key.verify(message, signature),
            (SignatureInput::Digest(digest), Some(hash)) => key.verify_digest(&import_digest(hash, digest)?, signature),
            (SignatureInput::Digest(_), None) => return Err(VerificationError),
        }
        .map_err(|_| VerificationError)
    }

    fn verification_algorithm(self) -> &'static dyn VerificationAlgorithm {
        match self {
            Self::Ed25519 => ed25519::VERIFICATION,
            Self::EcdsaP256 => ecdsa::P256.verification,
            Self::EcdsaP384 => ecdsa::P384.verification,
            Self::EcdsaP521 => ecdsa::P521.verification,
            Self::RsaPss(hash) => rsa::pss(hash).1,
            Self::RsaPkcs1(hash) => rsa::pkcs1(hash).1,
            Self::MlDsa(parameters) => parameters.verification(),
        }
    }
}

pub use ed25519::{ed25519_from_seed, ed25519_seed_and_public};
pub use ml_dsa::MlDsaParameters;
pub(crate) use rsa::oaep_decrypt_prefix;
pub use rsa::{PssSalt, canonical_rsa_spki, oaep_decrypt, oaep_encrypt, rsa_components, verify_pkcs1_sha1};

/// Returns whether `der` is exactly one DER value. AWS-LC parses the first value and ignores trailing data.
fn is_single_der_value(der: &[u8]) -> bool {
    let Some((&[_tag, first], rest)) = der.split_first_chunk::<2>() else { return false };
    let count = usize::from(first & 0x7f);
    if first < 0x80 {
        return rest.len() == count;
    }
    let Some((length, rest)) = rest.split_at_checked(count).filter(|_| count <= 4) else { return false };
    length.iter().fold(0, |length, byte| length << 8 | usize::from(*byte)) == rest.len()
}

fn import_digest(hash: HashFunction, digest: &[u8]) -> Result<aws_lc_rs::digest::Digest, VerificationError> {
    aws_lc_rs::digest::Digest::import_less_safe(digest, digest_algorithm(hash)).map_err(|_| VerificationError)
}

const fn digest_algorithm(hash: HashFunction) -> &'static aws_lc_rs::digest::Algorithm {
    match hash {
        HashFunction::Sha256 => &aws_lc_rs::digest::SHA256,
        HashFunction::Sha384 => &aws_lc_rs::digest::SHA384,
        HashFunction::Sha512 => &aws_lc_rs::digest::SHA512,
    }
}

impl std::fmt::Debug for MessageHasher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("MessageHasher")
    }
}

impl std::fmt::Debug for PrivateKeyComponents<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PrivateNumbers(redacted)")
    }
}

impl std::fmt::Debug for EncodedKeyPair {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("EncodedKeyPair(redacted)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCHEMES: [(KeyType, SignatureScheme); 6] = [
        (KeyType::Ed25519, SignatureScheme::Ed25519),
        (KeyType::P256, SignatureScheme::EcdsaP256),
        (KeyType::P384, SignatureScheme::EcdsaP384),
        (KeyType::Rsa2048, SignatureScheme::RsaPss(HashFunction::Sha256)),
        (KeyType::Rsa2048, SignatureScheme::RsaPkcs1(HashFunction::Sha512)),
        (KeyType::MlDsa(MlDsaParameters::MlDsa44), SignatureScheme::MlDsa(MlDsaParameters::MlDsa44)),
    ];

    #[test]
    fn each_scheme_accepts_only_valid_signatures() {
        for (kind, scheme) in SCHEMES {
            let pair = kind.generate().expect("generates");
            let other = kind.generate().expect("generates");
            let signature = scheme.sign(pair.private.expose(), SignatureInput::Message(b"message")).expect("signs");
            let verify = |public: &[u8], message: &[u8], signature: &[u8]| {
                scheme.verify(public, SignatureInput::Message(message), signature)
            };
            assert_eq!(verify(&pair.public, b"message", &signature), Ok(()), "{scheme:?}");
            assert!(verify(&pair.public, b"massage", &signature).is_err(), "{scheme:?}");
            assert!(verify(&other.public, b"message", &signature).is_err(), "{scheme:?}");
            assert!(verify(&pair.public, b"message", &signature[1..]).is_err(), "{scheme:?}");
            assert!(verify(&pair.public[1..], b"message", &signature).is_err(), "{scheme:?}");
            assert!(scheme.sign(&pair.public, SignatureInput::Message(b"m")).is_err(), "{scheme:?}");
            assert_eq!(format!("{pair:?}"), "EncodedKeyPair(redacted)");
        }
    }

    #[test]
    fn public_key_derivation_checks_key_type() {
        let kinds = [KeyType::Ed25519, KeyType::P256, KeyType::P384, KeyType::Rsa2048, KeyType::Rsa3072];
        for kind in kinds {
            let pair = kind.generate().expect("generates");
            assert_eq!(kind.public_key(pair.private.expose()).as_ref(), Ok(&pair.public), "{kind:?}");
            for other in kinds.into_iter().filter(|other| *other != kind) {
                assert!(other.public_key(pair.private.expose()).is_err(), "{kind:?} as {other:?}");
            }
            assert!(kind.public_key(&pair.private.expose()[1..]).is_err());
        }
    }

    #[test]
    fn digest_and_message_signatures_are_equivalent() {
        for (kind, scheme) in SCHEMES {
            let pair = kind.generate().expect("generates");
            let digest = scheme.hash().map_or_else(
                || vec![0; 64],
                |hash| {
                    let mut hasher = MessageHasher::new(hash);
                    hasher.update(b"mess");
                    hasher.update(b"age");
                    hasher.finish()
                },
            );
            let signed = scheme.sign(pair.private.expose(), SignatureInput::Digest(&digest));
            if scheme.hash().is_none() {
                assert!(signed.is_err(), "{scheme:?} must reject a digest");
                assert!(scheme.verify(&pair.public, SignatureInput::Digest(&digest), &[0; 64]).is_err());
                continue;
            }
            let signature = signed.expect("signs");
            assert_eq!(
                scheme.verify(&pair.public, SignatureInput::Message(b"message"), &signature),
                Ok(()),
                "{scheme:?}"
            );
            assert_eq!(scheme.verify(&pair.public, SignatureInput::Digest(&digest), &signature), Ok(()), "{scheme:?}");
            let short = SignatureInput::Digest(&digest[1..]);
            assert!(scheme.sign(pair.private.expose(), short).is_err(), "{scheme:?}");
            assert!(scheme.verify(&pair.public, short, &signature).is_err(), "{scheme:?}");
        }
    }

    #[test]
    fn mismatched_key_type_is_rejected() {
        let pairs: Vec<_> = SCHEMES[..4].iter().map(|(kind, _)| kind.generate().expect("generates")).collect();
        for (at, (_, scheme)) in SCHEMES[..4].iter().enumerate() {
            let signature = scheme.sign(pairs[at].private.expose(), SignatureInput::Message(b"m")).expect("signs");
            for (_, pair) in pairs.iter().enumerate().filter(|(other, _)| *other != at) {
                assert!(scheme.sign(pair.private.expose(), SignatureInput::Message(b"m")).is_err(), "{scheme:?}");
                assert!(scheme.verify(&pair.public, SignatureInput::Message(b"m"), &signature).is_err(), "{scheme:?}");
            }
        }
    }

    /// NIST CAVP vectors: Len 448 from `SHA256ShortMsg.rsp`, 24 and 896 from `SHA384ShortMsg.rsp`, and 896 from
    /// `SHA512ShortMsg.rsp`. The longer messages need an extra block for padding.
    #[test]
    fn digests_match_nist_vectors() {
        let bytes = |text: &str| hex::decode(text).expect("hex");
        for (hash, message, digest) in [
            (
                HashFunction::Sha256,
                "2d52447d1244d2ebc28650e7b05654bad35b3a68eedc7f8515306b496d75f3e73385dd1b002625024b81a02f2fd6dffb6e6d\
                 561cb7d0bd7a",
                "cfb88d6faf2de3a69d36195acec2e255e2af2b7d933997f348e09f6ce5758360",
            ),
            (
                HashFunction::Sha384,
                "1fa4d5",
                "e4ca4663dff189541cd026dcc056626419028774666f5b379b99f4887c7237bdbd3bea46d5388be0efc2d4b7989ab2c4",
            ),
            (
                HashFunction::Sha384,
                "f419494c3c6d0727b3395a483a2167182a7252f4fd099c2d4b71b053f94bb8b3adf3b51e8460cfec084ce9415c95798fbae4\
                 975c208c544645b54c44d2b97f2ecfce5c805be61f5ba1d35dcc07afdd51a87baa990506668cf710e18be9b0ebf943f366fa\
                 29c69f7a6616de72a3353b66",
                "aead8688c58c6ba4e9cadb4756b465dce0fb06f1cfaa478197f2ea89414e47e9572034adfed160703c79b82b3fd7ab78",
            ),
            (
                HashFunction::Sha512,
                "518985977ee21d2bf622a20567124fcbf11c72df805365835ab3c041f4a9cd8a0ad63c9dee1018aa21a9fa3720f47dc48006\
                 f1aa3dba544950f87e627f369bc2793ede21223274492cceb77be7eea50e5a509059929a16d33a9f54796cde5770c74bd3ec\
                 c25318503f1a41976407aff2",
                "c00926a374cde55b8fbd77f50da1363da19744d3f464e07ce31794c5a61b6f9c85689fa1cfe136553527fd876be91673c2ca\
                 c2dd157b2defea360851b6d92cf4",
            ),
        ] {
            let mut hasher = MessageHasher::new(hash);
            hasher.update(&bytes(message));
            assert_eq!(hasher.finish(), bytes(digest), "{hash:?}");
        }
    }
}
