//! Encrypts the plaintext of a response to a recipient's X25519 key, so that a proxy between the node and the recipient
//! cannot read it (`docs/spec/data-plane.md`).
//!
//! The construction is HPKE ([`x25519`]), with an `info` that separates responses from other uses of the key.

use crypto::hpke::x25519;
use crypto::{Secret, SecretBytes, entropy, hash};
use types::{Reason, Refusal};

const INFO: &[u8] = b"chancery response v1";
/// The DER before the key in an X25519 SubjectPublicKeyInfo (RFC 8410 section 4).
const SPKI_PREFIX: &[u8] = b"\x30\x2a\x30\x05\x06\x03\x2b\x65\x6e\x03\x21\x00";
/// The DER before the key in an X25519 PKCS#8 document (RFC 8410 section 7).
const PKCS8_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x6e\x04\x22\x04\x20";

/// The public key that a response is encrypted to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RecipientPublicKey([u8; x25519::PUBLIC_KEY_BYTES]);

impl RecipientPublicKey {
    /// Parses an X25519 public key: 32 raw bytes, or a DER SubjectPublicKeyInfo.
    ///
    /// # Errors
    /// Returns `InvalidArgument` for anything else.
    pub fn parse(input: &[u8]) -> Result<Self, Refusal> {
        let key = input.try_into().ok().or_else(|| input.strip_prefix(SPKI_PREFIX)?.try_into().ok());
        key.map(Self).ok_or_else(|| {
            Refusal::invalid(
                "the recipient's public key must be an X25519 key, as 32 bytes or a DER SubjectPublicKeyInfo",
            )
        })
    }

    /// Returns the DER SubjectPublicKeyInfo, which is a valid `recipient_public_key` of a request.
    #[must_use]
    pub fn to_der(self) -> Vec<u8> {
        [SPKI_PREFIX, self.0.as_slice()].concat()
    }

    /// Returns the SHA-256 of the DER SubjectPublicKeyInfo.
    #[must_use]
    pub fn digest(self) -> [u8; 32] {
        hash::sha256(&self.to_der())
    }

    /// Returns the digest in lowercase hex, which policies see as `context.recipient`.
    #[must_use]
    pub fn fingerprint(self) -> String {
        self.digest().iter().map(|byte| format!("{byte:02x}")).collect()
    }

    /// Encrypts a plaintext to this key. The result is 48 bytes longer.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the key is a small-order point, for which anyone could decrypt the result.
    pub fn encrypt(self, plaintext: &[u8]) -> Result<Vec<u8>, Refusal> {
        x25519::seal(&self.0, INFO, plaintext).map_err(|_| {
            Refusal::invalid("the recipient's public key is a small-order point: generate a new X25519 key")
        })
    }
}

/// A recipient's private key, which is zeroized on drop.
#[derive(Debug)]
pub struct RecipientKey {
    private: Secret<32>,
    public: RecipientPublicKey,
}

impl RecipientKey {
    /// Generates a key.
    ///
    /// # Errors
    /// Returns `Internal` if the cryptographic library fails.
    pub fn generate() -> Result<Self, Refusal> {
        Self::new(entropy::secret::<32>())
    }

    /// Parses a private key in PKCS#8 DER, as `openssl genpkey -algorithm X25519` generates it.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if it is not an X25519 key in PKCS#8 version 1.
    pub fn from_pkcs8(der: &[u8]) -> Result<Self, Refusal> {
        let private = der.strip_prefix(PKCS8_PREFIX).and_then(Secret::<32>::from_slice);
        Self::new(private.ok_or_else(|| {
            Refusal::invalid("it is not an X25519 key: generate one with `openssl genpkey -algorithm X25519`")
        })?)
    }

    /// Returns the public key.
    #[must_use]
    pub const fn public_key(&self) -> RecipientPublicKey {
        self.public
    }

    /// Decrypts the `ciphertext_for_recipient` of a response. This does not prove that a node produced it, because
    /// anyone who knows the public key can encrypt to it.
    ///
    /// # Errors
    /// Returns `InvalidCiphertext` if it was encrypted to another key, or modified.
    pub fn decrypt(&self, ciphertext_for_recipient: &[u8]) -> Result<SecretBytes, Refusal> {
        x25519::open(&self.private, INFO, ciphertext_for_recipient).map_err(|_| {
            let message = "the response was not encrypted to this recipient key, or it was modified";
            Refusal::new(Reason::InvalidCiphertext, message)
        })
    }

    fn new(private: Secret<32>) -> Result<Self, Refusal> {
        let public = x25519::public_key(&private)
            .map_err(|_| Refusal::new(Reason::Internal, "cannot compute the recipient's public key"))?;
        Ok(Self { private, public: RecipientPublicKey(public) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a value of the example in the specification, which Python's `cryptography` 48 generated.
    fn example(name: &str) -> Vec<u8> {
        let mut lines = include_str!("../../../docs/spec/data-plane.md").lines();
        let value = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix("  ")).expect("it is in the example");
        hex::decode(value.trim()).expect("hex")
    }

    #[test]
    fn matches_spec_example() {
        let key = RecipientKey::from_pkcs8(&example("private")).expect("valid key");
        let der = example("public");
        assert_eq!(key.public_key().to_der(), der);
        assert_eq!(key.public_key().fingerprint(), hex::encode(example("fingerprint")));
        assert_eq!(key.decrypt(&example("response")).expect("decrypts").expose(), b"secret");
        for encoding in [der.as_slice(), &der[SPKI_PREFIX.len()..]] {
            assert_eq!(RecipientPublicKey::parse(encoding), Ok(key.public_key()));
        }
    }

    #[test]
    fn other_keys_are_refused() {
        let der = example("public");
        let ed25519 = crypto::asymmetric::KeyType::Ed25519.generate().expect("generates");
        for input in [Vec::new(), der[1..].to_vec(), [der, vec![0]].concat(), ed25519.public, example("private")] {
            assert_eq!(RecipientPublicKey::parse(&input).expect_err("invalid").reason, Reason::InvalidArgument);
        }
        assert!(RecipientKey::from_pkcs8(ed25519.private.expose()).is_err());
        assert!(RecipientPublicKey([0; 32]).encrypt(b"secret").is_err(), "a small-order point");
    }

    #[test]
    fn only_the_recipient_decrypts_and_only_as_a_response() {
        let [key, other] = [(); 2].map(|()| RecipientKey::generate().expect("generates"));
        let response = key.public_key().encrypt(b"").expect("encrypts");
        assert!(key.decrypt(&response).expect("decrypts").is_empty());
        assert_eq!(other.decrypt(&response).expect_err("another key").reason, Reason::InvalidCiphertext);
        assert!(x25519::open(&key.private, b"another protocol", &response).is_err());
    }
}
