//! Describes each algorithm in the terms of CycloneDX, with its key size and security levels.

use serde_json::{Value, json};

/// An algorithm of the inventory.
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Algorithm {
    /// The name in the API, such as `AES_256_GCM`.
    pub name: &'static str,
    /// The size of a generated key in bits. For ML-DSA, this is the size of the public key.
    pub key_bits: usize,
    family: Family,
    /// The security strength in bits (NIST SP 800-57 part 1, tables 2 and 3), for a generated key.
    classical_level: u16,
    /// The NIST post-quantum security category, or 0 if a quantum computer breaks the algorithm.
    quantum_level: u8,
}

impl Algorithm {
    /// Returns the algorithm with this name.
    #[must_use]
    pub fn find(name: &str) -> Option<&'static Self> {
        ALGORITHMS.iter().find(|algorithm| algorithm.name == name)
    }

    /// Returns true if the key is a shared secret, and false if it is a key pair.
    #[must_use]
    pub const fn is_symmetric(&self) -> bool {
        matches!(self.family, Family::Encryption(_) | Family::BlockCipher | Family::Mac | Family::Secret)
    }

    /// Returns the `bom-ref` by which keys and certificates refer to the algorithm.
    pub(super) fn reference(&self) -> String {
        format!("algorithms/{}", self.name)
    }

    /// Returns the algorithm's CycloneDX component, with nulls for the fields that do not apply.
    pub(super) fn component(&self) -> Value {
        const CIPHER: &[&str] = &["keygen", "encrypt", "decrypt"];
        const SIGNATURE: &[&str] = &["keygen", "sign", "verify"];
        const BOTH: &[&str] = &["keygen", "encrypt", "decrypt", "sign", "verify"];
        const MAC: &[&str] = &["keygen", "tag"];
        let (primitive, functions, mode, padding, curve) = match self.family {
            Family::Encryption(mode) => ("ae", CIPHER, Some(mode), None, None),
            Family::BlockCipher => ("block-cipher", CIPHER, Some("other"), None, None),
            Family::Secret => ("unknown", &["unknown"][..], None, None, None),
            Family::Mac => ("mac", MAC, None, None, None),
            Family::CurveSignature(curve) => ("signature", SIGNATURE, None, None, Some(curve)),
            Family::RsaSignature(padding) => ("signature", SIGNATURE, None, Some(padding), None),
            Family::RsaEncryption => ("pke", CIPHER, None, Some("oaep"), None),
            Family::RsaBoth => ("pke", BOTH, None, Some("other"), None),
            Family::LatticeSignature => ("signature", SIGNATURE, None, None, None),
        };
        json!({
            "type": "cryptographic-asset",
            "bom-ref": self.reference(),
            "name": self.name,
            "cryptoProperties": {
                "assetType": "algorithm",
                "algorithmProperties": {
                    "primitive": primitive,
                    "curve": curve,
                    "executionEnvironment": "software-plain-ram",
                    "mode": mode,
                    "padding": padding,
                    "cryptoFunctions": functions,
                    "classicalSecurityLevel": self.classical_level,
                    "nistQuantumSecurityLevel": self.quantum_level,
                },
            },
        })
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Family {
    /// Authenticated encryption, with its CycloneDX mode.
    Encryption(&'static str),
    BlockCipher,
    /// A secret whose use only its holder knows.
    Secret,
    Mac,
    /// An elliptic curve signature, with the curve's name.
    CurveSignature(&'static str),
    /// An RSA signature, with its CycloneDX padding.
    RsaSignature(&'static str),
    RsaEncryption,
    /// An RSA key that both signs and encrypts, with several paddings.
    RsaBoth,
    LatticeSignature,
}

/// `every_algorithm_is_described` in `security/service` checks that every key algorithm has a row.
static ALGORITHMS: &[Algorithm] = &[
    row("AES_256_GCM", Family::Encryption("gcm"), 256, 256, 5),
    row("CHACHA20_POLY1305", Family::Encryption("other"), 256, 256, 5),
    row("HMAC_SHA_256", Family::Mac, 256, 256, 5),
    row("HMAC_SHA_384", Family::Mac, 384, 256, 5),
    row("HMAC_SHA_512", Family::Mac, 512, 256, 5),
    row("ED25519", Family::CurveSignature("Ed25519"), 256, 128, 0),
    row("ECDSA_P256_SHA_256", Family::CurveSignature("secp256r1"), 256, 128, 0),
    row("ECDSA_P384_SHA_384", Family::CurveSignature("secp384r1"), 384, 192, 0),
    row("ECDSA_P521_SHA_512", Family::CurveSignature("secp521r1"), 521, 256, 0),
    row("RSA_SIGN_2048", Family::RsaSignature("other"), 2_048, 112, 0),
    row("RSA_SIGN_3072", Family::RsaSignature("other"), 3_072, 128, 0),
    row("RSA_SIGN_4096", Family::RsaSignature("other"), 4_096, 128, 0),
    row("RSA_PSS_2048_SHA_256", Family::RsaSignature("other"), 2_048, 112, 0),
    row("RSA_PSS_3072_SHA_256", Family::RsaSignature("other"), 3_072, 128, 0),
    row("RSA_PSS_4096_SHA_256", Family::RsaSignature("other"), 4_096, 128, 0),
    row("RSA_PSS_4096_SHA_512", Family::RsaSignature("other"), 4_096, 128, 0),
    row("RSA_PKCS1_2048_SHA_256", Family::RsaSignature("pkcs1v15"), 2_048, 112, 0),
    row("RSA_PKCS1_3072_SHA_256", Family::RsaSignature("pkcs1v15"), 3_072, 128, 0),
    row("RSA_PKCS1_4096_SHA_256", Family::RsaSignature("pkcs1v15"), 4_096, 128, 0),
    row("RSA_PKCS1_4096_SHA_512", Family::RsaSignature("pkcs1v15"), 4_096, 128, 0),
    row("RSA_OAEP_2048_SHA_256", Family::RsaEncryption, 2_048, 112, 0),
    row("RSA_OAEP_3072_SHA_256", Family::RsaEncryption, 3_072, 128, 0),
    row("RSA_OAEP_4096_SHA_256", Family::RsaEncryption, 4_096, 128, 0),
    row("RSA_AES_KEY_WRAP_3072_SHA_256", Family::RsaEncryption, 3_072, 128, 0),
    row("RSA_AES_KEY_WRAP_4096_SHA_256", Family::RsaEncryption, 4_096, 128, 0),
    row("FF1_AES_256", Family::BlockCipher, 256, 256, 5),
    row("AES_256_SIV", Family::Encryption("other"), 512, 256, 5),
    row("HMAC_SHA_256_TOKEN", Family::Mac, 256, 256, 5),
    row("ML_DSA_44", Family::LatticeSignature, 10_496, 128, 2),
    row("ML_DSA_65", Family::LatticeSignature, 15_616, 192, 3),
    row("ML_DSA_87", Family::LatticeSignature, 20_736, 256, 5),
    row("VAULT_AES_128_GCM", Family::Encryption("gcm"), 128, 128, 1),
    row("VAULT_AES_256_GCM", Family::Encryption("gcm"), 256, 256, 5),
    row("VAULT_CHACHA20_POLY1305", Family::Encryption("other"), 256, 256, 5),
    row("VAULT_XCHACHA20_POLY1305", Family::Encryption("other"), 256, 256, 5),
    row("VAULT_HMAC", Family::Mac, 256, 256, 5),
    row("VAULT_ED25519", Family::CurveSignature("Ed25519"), 256, 128, 0),
    row("VAULT_ECDSA_P256", Family::CurveSignature("secp256r1"), 256, 128, 0),
    row("VAULT_ECDSA_P384", Family::CurveSignature("secp384r1"), 384, 192, 0),
    row("VAULT_ECDSA_P521", Family::CurveSignature("secp521r1"), 521, 256, 0),
    row("VAULT_RSA_2048", Family::RsaBoth, 2_048, 112, 0),
    row("VAULT_RSA_3072", Family::RsaBoth, 3_072, 128, 0),
    row("VAULT_RSA_4096", Family::RsaBoth, 4_096, 128, 0),
    // The client chooses the length, so these have the levels of the shortest one.
    row("KMIP_AES", Family::BlockCipher, 256, 128, 1),
    row("KMIP_SECRET_DATA", Family::Secret, 256, 0, 0),
];

const fn row(
    name: &'static str,
    family: Family,
    key_bits: usize,
    classical_level: u16,
    quantum_level: u8,
) -> Algorithm {
    Algorithm { name, key_bits, family, classical_level, quantum_level }
}
