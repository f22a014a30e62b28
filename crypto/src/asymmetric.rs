//! Key pairs of applications: signatures, and decryption with RSA-OAEP.
//!
//! A private key is a PKCS#8 document (RFC 5208) in memory that its holder answers for, and is read anew for each use: AWS-LC's copy of it
//! lives for that one call and is wiped with it, so that between calls a key is in locked memory only (measured: ADR 0009).
//!
//! AWS-LC's and not ring's, because ring makes no RSA keys, has no OAEP, signs no digest and wipes nothing (ADR 0009).

mod ecdsa;
mod ed25519;
mod rsa;

use aws_lc_rs::rsa::KeySize;
use aws_lc_rs::signature::{UnparsedPublicKey, VerificationAlgorithm};

use crate::hash::HashFunction;
use crate::{SecretBytes, Unverified};

/// What kind of key a pair is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyType {
    /// Edwards curve 25519 (RFC 8032).
    Ed25519,
    /// NIST P-256 (FIPS 186-5).
    P256,
    /// NIST P-384.
    P384,
    /// RSA with a modulus of 2,048 bits and the exponent 65,537.
    Rsa2048,
    /// The same with 3,072 bits.
    Rsa3072,
    /// The same with 4,096 bits.
    Rsa4096,
}

/// How a message becomes a signature.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SignatureScheme {
    /// PureEdDSA: 64 bytes, `R ‖ S`. It reads the message twice and takes no digest.
    Ed25519,
    /// ECDSA over P-256 and SHA-256; ASN.1 DER (RFC 3279 §2.2.3).
    EcdsaP256,
    /// ECDSA over P-384 and SHA-384; ASN.1 DER.
    EcdsaP384,
    /// RSASSA-PSS (RFC 8017 §8.1), MGF1 with the same hash, a salt as long as the hash.
    RsaPss(HashFunction),
    /// RSASSA-PKCS1-v1_5 (RFC 8017 §8.2).
    RsaPkcs1(HashFunction),
}

/// What is signed.
#[derive(Clone, Copy, Debug)]
pub enum Signed<'a> {
    /// The message itself.
    Message(&'a [u8]),
    /// Its digest under the scheme's hash, by whoever has the message.
    Digest(&'a [u8]),
}

/// A new pair.
pub struct NewPair {
    /// PKCS#8.
    pub private: SecretBytes,
    /// DER SubjectPublicKeyInfo (RFC 5280 §4.1.2.7).
    pub public: Vec<u8>,
}

/// The numbers of a private key, big-endian, as JSON Web Keys have them.
#[derive(Clone, Copy)]
pub enum PrivateNumbers<'a> {
    /// On a curve (RFC 7518 §6.2, RFC 8037 §2).
    Curve {
        /// The private number, or the seed of Ed25519; as long as the curve's field.
        private: &'a [u8],
        /// The public key as it stands at the end of a SubjectPublicKeyInfo: `04 ‖ x ‖ y`, or the 32 bytes of Ed25519.
        public: &'a [u8],
    },
    /// Of RSA with two primes (RFC 7518 §6.3): n, e, d, p, q, d mod (p − 1), d mod (q − 1), 1/q mod p.
    Rsa([&'a [u8]; 8]),
}

impl KeyType {
    /// Draws a pair. RSA takes its time: a second and more for 4,096 bits.
    ///
    /// # Errors
    /// When the kernel gives no random bytes.
    pub fn generate(self) -> Result<NewPair, Unverified> {
        match self {
            Self::Ed25519 => ed25519::generate(),
            Self::P256 => ecdsa::P256.generate(),
            Self::P384 => ecdsa::P384.generate(),
            Self::Rsa2048 => rsa::generate(KeySize::Rsa2048),
            Self::Rsa3072 => rsa::generate(KeySize::Rsa3072),
            Self::Rsa4096 => rsa::generate(KeySize::Rsa4096),
        }
    }

    /// Reads a private key that was made elsewhere, in PKCS#8, and writes it as this library does: one key has one form here, whatever tool it
    /// came from.
    ///
    /// # Errors
    /// When the document is no key of this type, its halves do not belong together, or something follows it.
    pub fn import(self, private: &[u8]) -> Result<NewPair, Unverified> {
        if !is_one_value(private) {
            return Err(Unverified);
        }
        match self {
            Self::Ed25519 => ed25519::import(private),
            Self::P256 => ecdsa::P256.import(private),
            Self::P384 => ecdsa::P384.import(private),
            Self::Rsa2048 => rsa::import(KeySize::Rsa2048, private),
            Self::Rsa3072 => rsa::import(KeySize::Rsa3072, private),
            Self::Rsa4096 => rsa::import(KeySize::Rsa4096, private),
        }
    }

    /// The same of a key that comes as its numbers.
    ///
    /// # Errors
    /// As [`KeyType::import`].
    pub fn import_numbers(self, numbers: PrivateNumbers<'_>) -> Result<NewPair, Unverified> {
        match (self, numbers) {
            (Self::Ed25519, PrivateNumbers::Curve { private, public }) => ed25519::import_numbers(private, public),
            (Self::P256, PrivateNumbers::Curve { private, public }) => ecdsa::P256.import_numbers(private, public),
            (Self::P384, PrivateNumbers::Curve { private, public }) => ecdsa::P384.import_numbers(private, public),
            (Self::Rsa2048, PrivateNumbers::Rsa(numbers)) => rsa::import_numbers(KeySize::Rsa2048, numbers),
            (Self::Rsa3072, PrivateNumbers::Rsa(numbers)) => rsa::import_numbers(KeySize::Rsa3072, numbers),
            (Self::Rsa4096, PrivateNumbers::Rsa(numbers)) => rsa::import_numbers(KeySize::Rsa4096, numbers),
            _ => Err(Unverified),
        }
    }

    /// The public half of a private key in PKCS#8, as DER SubjectPublicKeyInfo.
    ///
    /// # Errors
    /// When the document is no key of this type, or its halves do not belong together.
    pub fn public_of(self, private: &[u8]) -> Result<Vec<u8>, Unverified> {
        match self {
            Self::Ed25519 => ed25519::public_of(private),
            Self::P256 => ecdsa::P256.public_of(private),
            Self::P384 => ecdsa::P384.public_of(private),
            Self::Rsa2048 => rsa::public_of(KeySize::Rsa2048, private),
            Self::Rsa3072 => rsa::public_of(KeySize::Rsa3072, private),
            Self::Rsa4096 => rsa::public_of(KeySize::Rsa4096, private),
        }
    }
}

/// Hashes a message in parts, for whoever signs its digest.
pub struct MessageHasher(aws_lc_rs::digest::Context);

impl MessageHasher {
    /// Nothing hashed yet.
    #[must_use]
    pub fn new(hash: HashFunction) -> Self {
        Self(aws_lc_rs::digest::Context::new(digest_algorithm(hash)))
    }

    /// Hashes the bytes after those before them.
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// The digest of everything hashed.
    #[must_use]
    pub fn finish(self) -> Vec<u8> {
        self.0.finish().as_ref().to_vec()
    }
}

impl SignatureScheme {
    /// The hash of a digest that it signs; none: it takes messages only.
    #[must_use]
    pub const fn hash(self) -> Option<HashFunction> {
        match self {
            Self::Ed25519 => None,
            Self::EcdsaP256 => Some(HashFunction::Sha256),
            Self::EcdsaP384 => Some(HashFunction::Sha384),
            Self::RsaPss(hash) | Self::RsaPkcs1(hash) => Some(hash),
        }
    }

    /// Signs with a private key in PKCS#8. Elliptic-curve and PSS signatures differ each time.
    ///
    /// # Errors
    /// When the document is no such key, or the digest has another length than the scheme's hash.
    pub fn sign(self, private: &[u8], signed: Signed<'_>) -> Result<Vec<u8>, Unverified> {
        match self {
            Self::Ed25519 => ed25519::sign(private, signed),
            Self::EcdsaP256 => ecdsa::P256.sign(private, signed),
            Self::EcdsaP384 => ecdsa::P384.sign(private, signed),
            Self::RsaPss(hash) => rsa::sign((rsa::pss(hash).0, hash), private, signed),
            Self::RsaPkcs1(hash) => rsa::sign((rsa::pkcs1(hash).0, hash), private, signed),
        }
    }

    /// Checks a signature by the key in a DER SubjectPublicKeyInfo. ECDSA signatures are malleable: never use one as an identifier.
    ///
    /// # Errors
    /// When the key is of another kind or weaker than 2,048 bits, or the signature is not by it.
    pub fn verify(self, public: &[u8], signed: Signed<'_>, signature: &[u8]) -> Result<(), Unverified> {
        self.verify_with(self.verification(), public, signed, signature)
    }

    /// Like [`verify`](Self::verify), but also accepts RSA-PSS signatures with the longest possible salt, which is the
    /// default of OpenSSL 3.0 and of Go.
    ///
    /// # Errors
    /// As [`verify`](Self::verify).
    pub fn verify_interoperable(self, public: &[u8], signed: Signed<'_>, signature: &[u8]) -> Result<(), Unverified> {
        self.verify(public, signed, signature).or_else(|error| match self {
            Self::RsaPss(hash) => self.verify_with(rsa::pss_max_salt(hash), public, signed, signature),
            _ => Err(error),
        })
    }

    fn verify_with(
        self,
        algorithm: &'static dyn VerificationAlgorithm,
        public: &[u8],
        signed: Signed<'_>,
        signature: &[u8],
    ) -> Result<(), Unverified> {
        let key = UnparsedPublicKey::new(algorithm, public);
        match (signed, self.hash()) {
            (Signed::Message(message), _) => key.verify(message, signature),
            (Signed::Digest(digest), Some(hash)) => key.verify_digest(&imported(hash, digest)?, signature),
            (Signed::Digest(_), None) => return Err(Unverified),
        }
        .map_err(|_| Unverified)
    }

    fn verification(self) -> &'static dyn VerificationAlgorithm {
        match self {
            Self::Ed25519 => ed25519::VERIFICATION,
            Self::EcdsaP256 => ecdsa::P256.verification,
            Self::EcdsaP384 => ecdsa::P384.verification,
            Self::RsaPss(hash) => rsa::pss(hash).1,
            Self::RsaPkcs1(hash) => rsa::pkcs1(hash).1,
        }
    }
}

pub(crate) use rsa::oaep_decrypt_front;
pub use rsa::{oaep_decrypt, oaep_encrypt, rsa_numbers, rsa_public};

/// Whether that is one value of DER and nothing after it: the library reads the first and does not look further.
fn is_one_value(der: &[u8]) -> bool {
    let Some((&[_tag, first], rest)) = der.split_first_chunk::<2>() else { return false };
    let count = usize::from(first & 0x7f);
    if first < 0x80 {
        return rest.len() == count;
    }
    let Some((length, rest)) = rest.split_at_checked(count).filter(|_| count <= 4) else { return false };
    length.iter().fold(0, |length, byte| length << 8 | usize::from(*byte)) == rest.len()
}

fn imported(hash: HashFunction, digest: &[u8]) -> Result<aws_lc_rs::digest::Digest, Unverified> {
    aws_lc_rs::digest::Digest::import_less_safe(digest, digest_algorithm(hash)).map_err(|_| Unverified)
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

impl std::fmt::Debug for PrivateNumbers<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PrivateNumbers(redacted)")
    }
}

impl std::fmt::Debug for NewPair {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("NewPair(redacted)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCHEMES: [(KeyType, SignatureScheme); 5] = [
        (KeyType::Ed25519, SignatureScheme::Ed25519),
        (KeyType::P256, SignatureScheme::EcdsaP256),
        (KeyType::P384, SignatureScheme::EcdsaP384),
        (KeyType::Rsa2048, SignatureScheme::RsaPss(HashFunction::Sha256)),
        (KeyType::Rsa2048, SignatureScheme::RsaPkcs1(HashFunction::Sha512)),
    ];

    #[test]
    fn each_scheme_verifies_what_it_signed_and_nothing_else() {
        for (kind, scheme) in SCHEMES {
            let (pair, other) = (kind.generate().expect("draws"), kind.generate().expect("draws"));
            let signature = scheme.sign(pair.private.expose(), Signed::Message(b"message")).expect("signs");
            let verify = |public: &[u8], message: &[u8], signature: &[u8]| {
                scheme.verify(public, Signed::Message(message), signature)
            };
            assert_eq!(verify(&pair.public, b"message", &signature), Ok(()), "{scheme:?}");
            assert!(verify(&pair.public, b"massage", &signature).is_err(), "{scheme:?}");
            assert!(verify(&other.public, b"message", &signature).is_err(), "{scheme:?}");
            assert!(verify(&pair.public, b"message", &signature[1..]).is_err(), "{scheme:?}");
            assert!(verify(&pair.public[1..], b"message", &signature).is_err(), "{scheme:?}");
            assert!(scheme.sign(&pair.public, Signed::Message(b"m")).is_err(), "{scheme:?}");
            assert_eq!(format!("{pair:?}"), "NewPair(redacted)");
        }
    }

    #[test]
    fn a_private_key_knows_its_public_half_and_its_type() {
        let kinds = [KeyType::Ed25519, KeyType::P256, KeyType::P384, KeyType::Rsa2048, KeyType::Rsa3072];
        for kind in kinds {
            let pair = kind.generate().expect("draws");
            assert_eq!(kind.public_of(pair.private.expose()).as_ref(), Ok(&pair.public), "{kind:?}");
            for other in kinds.into_iter().filter(|other| *other != kind) {
                assert!(other.public_of(pair.private.expose()).is_err(), "{kind:?} as {other:?}");
            }
            assert!(kind.public_of(&pair.private.expose()[1..]).is_err());
        }
    }

    #[test]
    fn a_digest_is_signed_as_its_message_is() {
        for (kind, scheme) in SCHEMES {
            let pair = kind.generate().expect("draws");
            let digest = scheme.hash().map_or_else(
                || vec![0; 64],
                |hash| {
                    let mut hasher = MessageHasher::new(hash);
                    hasher.update(b"mess");
                    hasher.update(b"age");
                    hasher.finish()
                },
            );
            let signed = scheme.sign(pair.private.expose(), Signed::Digest(&digest));
            if scheme.hash().is_none() {
                assert!(signed.is_err(), "{scheme:?} takes no digest");
                assert!(scheme.verify(&pair.public, Signed::Digest(&digest), &[0; 64]).is_err());
                continue;
            }
            let signature = signed.expect("signs");
            assert_eq!(scheme.verify(&pair.public, Signed::Message(b"message"), &signature), Ok(()), "{scheme:?}");
            assert_eq!(scheme.verify(&pair.public, Signed::Digest(&digest), &signature), Ok(()), "{scheme:?}");
            let short = Signed::Digest(&digest[1..]);
            assert!(scheme.sign(pair.private.expose(), short).is_err(), "{scheme:?}");
            assert!(scheme.verify(&pair.public, short, &signature).is_err(), "{scheme:?}");
        }
    }

    #[test]
    fn a_key_of_another_kind_neither_signs_nor_verifies() {
        let pairs: Vec<_> = SCHEMES[..4].iter().map(|(kind, _)| kind.generate().expect("draws")).collect();
        for (at, (_, scheme)) in SCHEMES[..4].iter().enumerate() {
            let signature = scheme.sign(pairs[at].private.expose(), Signed::Message(b"m")).expect("signs");
            for (_, pair) in pairs.iter().enumerate().filter(|(other, _)| *other != at) {
                assert!(scheme.sign(pair.private.expose(), Signed::Message(b"m")).is_err(), "{scheme:?}");
                assert!(scheme.verify(&pair.public, Signed::Message(b"m"), &signature).is_err(), "{scheme:?}");
            }
        }
    }

    /// NIST CAVP: Len 448 of `SHA256ShortMsg.rsp`, 24 and 896 of `SHA384ShortMsg.rsp`, 896 of
    /// `SHA512ShortMsg.rsp`. The longer ones need a block more for their padding.
    #[test]
    fn the_digests_of_nist() {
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
