//! The table of key algorithms and their properties.
//!
//! To add an algorithm for an existing primitive, add a row here, a value in the API and a line in docs/spec/keys.md. A
//! new primitive also needs a module in `crypto`; the compiler then reports the missing match arms.

use std::ops::RangeInclusive;

use crypto::asymmetric::{KeyType, MlDsaParameters, SignatureScheme};
use crypto::hash::HashFunction;
use serde::{Deserialize, Serialize};
use types::{Reason, Refusal, named_enum};

use crate::Suite;
use crate::limits::{HMAC_KEY_BYTES_MAX, HMAC_KEY_BYTES_MIN, KMIP_SECRET_BYTES_MAX};
use crate::vault::VaultCipher;

macro_rules! algorithms {
    ($($(#[$doc:meta])* $variant:ident = $text:literal, $number:literal, $primitive:expr;)*) => {
        /// A key's algorithm, fixed at creation.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
        pub enum Algorithm {
            $($(#[$doc])* $variant,)*
        }

        impl Algorithm {
            /// All algorithms, in stored order.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// Returns the name used in the API and the CLI.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $text,)* }
            }

            /// Returns the stored number, which is authenticated when key material is wrapped
            /// (`docs/spec/wrapping.md`).
            #[must_use]
            pub const fn number(self) -> u8 {
                match self { $(Self::$variant => $number,)* }
            }

            /// Returns the underlying cryptographic primitive.
            #[must_use]
            pub const fn primitive(self) -> Primitive {
                match self { $(Self::$variant => $primitive,)* }
            }

            /// Returns the algorithm with this name, if any.
            #[must_use]
            pub fn parse(text: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|algorithm| algorithm.as_str() == text)
            }
        }
    };
}

/// The cryptographic primitive of an algorithm, which determines the purpose of its keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Primitive {
    /// Symmetric encryption to ciphertext v1 with the given suite.
    Encrypt(Suite),
    /// HMAC with the given hash function.
    Mac(HashFunction),
    /// Digital signatures with the given key type and scheme.
    Sign(KeyType, SignatureScheme),
    /// RSA-OAEP with SHA-256. Clients encrypt with the public key, and the service decrypts.
    Oaep(KeyType),
    /// RSA-OAEP with SHA-256, combined with AES-KWP. Clients wrap keys with the public key. A node unwraps them for
    /// import and never returns the result.
    KeyWrap(KeyType),
    /// FF1 with AES-256.
    Ff1,
    /// AES-SIV with AES-256.
    Siv,
    /// HMAC-SHA-256 for one-way tokens. It is separate from `Mac`, so that GenerateMac cannot compute a token.
    Token,
    /// Symmetric encryption to Vault's ciphertext format.
    VaultEncrypt(VaultCipher),
    /// A secret that a KMIP client reads, and uses as it chooses.
    Kmip,
}

named_enum! {
    /// The operations that a key supports. The purpose follows from the algorithm, so it is fixed at creation.
    pub enum Purpose {
        /// Encrypt, Decrypt, GenerateDataKey, ReEncrypt.
        EncryptDecrypt = "ENCRYPT_DECRYPT",
        /// GenerateMac, VerifyMac.
        Mac = "MAC",
        /// Sign, Verify.
        SignVerify = "SIGN_VERIFY",
        /// AsymmetricDecrypt.
        AsymmetricDecrypt = "ASYMMETRIC_DECRYPT",
        /// ImportKey, ImportKeyVersion. No operation returns the unwrapped data, because a caller who could decrypt
        /// with this key could read every key imported under it.
        Import = "IMPORT",
        /// Mask, Unmask, Remask. A masked value has the format of the original.
        FormatPreservingEncryption = "FORMAT_PRESERVING_ENCRYPTION",
        /// Mask, Unmask, Remask. A masked value is authenticated.
        DeterministicEncryption = "DETERMINISTIC_ENCRYPTION",
        /// Mask.
        Tokenization = "TOKENIZATION",
        /// The operations of the KMIP port, and no others.
        Kmip = "KMIP",
    }
}

algorithms! {
    /// AES-256-GCM encryption with a key derived per message (ciphertext v1, suite 1).
    Aes256Gcm = "AES_256_GCM", 0, Primitive::Encrypt(Suite::Aes256Gcm);
    /// ChaCha20-Poly1305 encryption with a key derived per message (ciphertext v1, suite 2).
    ChaCha20Poly1305 = "CHACHA20_POLY1305", 1, Primitive::Encrypt(Suite::ChaCha20Poly1305);
    /// HMAC-SHA-256. Generated keys are 32 bytes long.
    HmacSha256 = "HMAC_SHA_256", 2, Primitive::Mac(HashFunction::Sha256);
    /// HMAC-SHA-384. Generated keys are 48 bytes long.
    HmacSha384 = "HMAC_SHA_384", 3, Primitive::Mac(HashFunction::Sha384);
    /// HMAC-SHA-512. Generated keys are 64 bytes long.
    HmacSha512 = "HMAC_SHA_512", 4, Primitive::Mac(HashFunction::Sha512);
    /// Ed25519. Signs messages only, not digests.
    Ed25519 = "ED25519", 5, Primitive::Sign(KeyType::Ed25519, SignatureScheme::Ed25519);
    /// ECDSA over P-256 with SHA-256.
    EcdsaP256Sha256 = "ECDSA_P256_SHA_256", 6, Primitive::Sign(KeyType::P256, SignatureScheme::EcdsaP256);
    /// ECDSA over P-384 with SHA-384.
    EcdsaP384Sha384 = "ECDSA_P384_SHA_384", 7, Primitive::Sign(KeyType::P384, SignatureScheme::EcdsaP384);
    /// RSASSA-PSS, 2,048 bits, SHA-256.
    RsaPss2048Sha256 = "RSA_PSS_2048_SHA_256", 8, Primitive::Sign(KeyType::Rsa2048, SignatureScheme::RsaPss(HashFunction::Sha256));
    /// RSASSA-PSS, 3,072 bits, SHA-256.
    RsaPss3072Sha256 = "RSA_PSS_3072_SHA_256", 9, Primitive::Sign(KeyType::Rsa3072, SignatureScheme::RsaPss(HashFunction::Sha256));
    /// RSASSA-PSS, 4,096 bits, SHA-512.
    RsaPss4096Sha512 = "RSA_PSS_4096_SHA_512", 10, Primitive::Sign(KeyType::Rsa4096, SignatureScheme::RsaPss(HashFunction::Sha512));
    /// RSASSA-PKCS1-v1_5, 2,048 bits, SHA-256.
    RsaPkcs12048Sha256 = "RSA_PKCS1_2048_SHA_256", 11, Primitive::Sign(KeyType::Rsa2048, SignatureScheme::RsaPkcs1(HashFunction::Sha256));
    /// RSASSA-PKCS1-v1_5, 3,072 bits, SHA-256.
    RsaPkcs13072Sha256 = "RSA_PKCS1_3072_SHA_256", 12, Primitive::Sign(KeyType::Rsa3072, SignatureScheme::RsaPkcs1(HashFunction::Sha256));
    /// RSASSA-PKCS1-v1_5, 4,096 bits, SHA-512.
    RsaPkcs14096Sha512 = "RSA_PKCS1_4096_SHA_512", 13, Primitive::Sign(KeyType::Rsa4096, SignatureScheme::RsaPkcs1(HashFunction::Sha512));
    /// RSAES-OAEP, 2,048 bits, SHA-256.
    RsaOaep2048Sha256 = "RSA_OAEP_2048_SHA_256", 14, Primitive::Oaep(KeyType::Rsa2048);
    /// RSAES-OAEP, 3,072 bits, SHA-256.
    RsaOaep3072Sha256 = "RSA_OAEP_3072_SHA_256", 15, Primitive::Oaep(KeyType::Rsa3072);
    /// RSAES-OAEP, 4,096 bits, SHA-256.
    RsaOaep4096Sha256 = "RSA_OAEP_4096_SHA_256", 16, Primitive::Oaep(KeyType::Rsa4096);
    /// RSA-AES key wrap for import, 3,072 bits, SHA-256.
    RsaAesKeyWrap3072Sha256 = "RSA_AES_KEY_WRAP_3072_SHA_256", 17, Primitive::KeyWrap(KeyType::Rsa3072);
    /// RSA-AES key wrap for import, 4,096 bits, SHA-256.
    RsaAesKeyWrap4096Sha256 = "RSA_AES_KEY_WRAP_4096_SHA_256", 18, Primitive::KeyWrap(KeyType::Rsa4096);
    /// RSASSA-PSS, 4,096 bits, SHA-256.
    RsaPss4096Sha256 = "RSA_PSS_4096_SHA_256", 19, Primitive::Sign(KeyType::Rsa4096, SignatureScheme::RsaPss(HashFunction::Sha256));
    /// RSASSA-PKCS1-v1_5, 4,096 bits, SHA-256.
    RsaPkcs14096Sha256 = "RSA_PKCS1_4096_SHA_256", 20, Primitive::Sign(KeyType::Rsa4096, SignatureScheme::RsaPkcs1(HashFunction::Sha256));
    /// FF1 format-preserving encryption with AES-256 (NIST SP 800-38G).
    Ff1Aes256 = "FF1_AES_256", 21, Primitive::Ff1;
    /// AES-SIV deterministic encryption with two AES-256 keys (RFC 5297).
    Aes256Siv = "AES_256_SIV", 22, Primitive::Siv;
    /// One-way tokens with HMAC-SHA-256.
    HmacSha256Token = "HMAC_SHA_256_TOKEN", 23, Primitive::Token;
    /// ML-DSA-44 (FIPS 204). Signs messages only, not digests.
    MlDsa44 = "ML_DSA_44", 24, ml_dsa(MlDsaParameters::MlDsa44);
    /// ML-DSA-65 (FIPS 204). Signs messages only, not digests.
    MlDsa65 = "ML_DSA_65", 25, ml_dsa(MlDsaParameters::MlDsa65);
    /// ML-DSA-87 (FIPS 204). Signs messages only, not digests.
    MlDsa87 = "ML_DSA_87", 26, ml_dsa(MlDsaParameters::MlDsa87);
    /// Vault's `aes128-gcm96`.
    VaultAes128Gcm = "VAULT_AES_128_GCM", 27, Primitive::VaultEncrypt(VaultCipher::Aes128Gcm);
    /// Vault's `aes256-gcm96`.
    VaultAes256Gcm = "VAULT_AES_256_GCM", 28, Primitive::VaultEncrypt(VaultCipher::Aes256Gcm);
    /// Vault's `chacha20-poly1305`.
    VaultChaCha20Poly1305 = "VAULT_CHACHA20_POLY1305", 29, Primitive::VaultEncrypt(VaultCipher::ChaCha20Poly1305);
    /// Vault's `hmac`.
    VaultHmac = "VAULT_HMAC", 30, Primitive::Mac(HashFunction::Sha256);
    /// Vault's `ed25519`.
    VaultEd25519 = "VAULT_ED25519", 31, Primitive::Sign(KeyType::Ed25519, SignatureScheme::Ed25519);
    /// Vault's `ecdsa-p256`.
    VaultEcdsaP256 = "VAULT_ECDSA_P256", 32, Primitive::Sign(KeyType::P256, SignatureScheme::EcdsaP256);
    /// Vault's `ecdsa-p384`.
    VaultEcdsaP384 = "VAULT_ECDSA_P384", 33, Primitive::Sign(KeyType::P384, SignatureScheme::EcdsaP384);
    /// Vault's `ecdsa-p521`.
    VaultEcdsaP521 = "VAULT_ECDSA_P521", 34, Primitive::Sign(KeyType::P521, SignatureScheme::EcdsaP521);
    /// Vault's `rsa-2048`.
    VaultRsa2048 = "VAULT_RSA_2048", 35, Primitive::Sign(KeyType::Rsa2048, SignatureScheme::RsaPss(HashFunction::Sha256));
    /// Vault's `rsa-3072`.
    VaultRsa3072 = "VAULT_RSA_3072", 36, Primitive::Sign(KeyType::Rsa3072, SignatureScheme::RsaPss(HashFunction::Sha256));
    /// Vault's `rsa-4096`.
    VaultRsa4096 = "VAULT_RSA_4096", 37, Primitive::Sign(KeyType::Rsa4096, SignatureScheme::RsaPss(HashFunction::Sha256));
    /// RSA signatures, 2,048 bits, with the padding and hash function that each call chooses.
    RsaSign2048 = "RSA_SIGN_2048", 38, Primitive::Sign(KeyType::Rsa2048, SignatureScheme::RsaPss(HashFunction::Sha256));
    /// RSA signatures, 3,072 bits, with the padding and hash function that each call chooses.
    RsaSign3072 = "RSA_SIGN_3072", 39, Primitive::Sign(KeyType::Rsa3072, SignatureScheme::RsaPss(HashFunction::Sha256));
    /// RSA signatures, 4,096 bits, with the padding and hash function that each call chooses.
    RsaSign4096 = "RSA_SIGN_4096", 40, Primitive::Sign(KeyType::Rsa4096, SignatureScheme::RsaPss(HashFunction::Sha256));
    /// ECDSA over P-521 with SHA-512.
    EcdsaP521Sha512 = "ECDSA_P521_SHA_512", 41, Primitive::Sign(KeyType::P521, SignatureScheme::EcdsaP521);
    /// OpenBao's `xchacha20-poly1305`.
    VaultXChaCha20Poly1305 = "VAULT_XCHACHA20_POLY1305", 42, Primitive::VaultEncrypt(VaultCipher::XChaCha20Poly1305);
    /// A KMIP client's AES key of 128, 192 or 256 bits.
    KmipAes = "KMIP_AES", 43, Primitive::Kmip;
    /// A KMIP client's secret data.
    KmipSecretData = "KMIP_SECRET_DATA", 44, Primitive::Kmip;
}

impl Algorithm {
    /// Returns the purpose of keys with this algorithm.
    #[must_use]
    pub const fn purpose(self) -> Purpose {
        match self.primitive() {
            Primitive::Encrypt(_) | Primitive::VaultEncrypt(_) => Purpose::EncryptDecrypt,
            Primitive::Mac(_) => Purpose::Mac,
            Primitive::Sign(..) => Purpose::SignVerify,
            Primitive::Oaep(_) => Purpose::AsymmetricDecrypt,
            Primitive::KeyWrap(_) => Purpose::Import,
            Primitive::Ff1 => Purpose::FormatPreservingEncryption,
            Primitive::Siv => Purpose::DeterministicEncryption,
            Primitive::Token => Purpose::Tokenization,
            Primitive::Kmip => Purpose::Kmip,
        }
    }

    /// Returns whether keys with this algorithm can be used for `purpose`. As in Vault, all of its algorithms can also
    /// compute MACs, and its RSA keys can also encrypt.
    #[must_use]
    pub fn supports(self, purpose: Purpose) -> bool {
        match purpose {
            Purpose::Mac if self.is_vault() => true,
            Purpose::EncryptDecrypt if self.is_vault() && self.is_rsa() => true,
            _ => self.purpose() == purpose,
        }
    }

    /// Returns whether this is one of Vault's key types.
    #[must_use]
    pub const fn is_vault(self) -> bool {
        (self.number() >= Self::VaultAes128Gcm.number() && self.number() <= Self::VaultRsa4096.number())
            || matches!(self, Self::VaultXChaCha20Poly1305)
    }

    /// Returns whether each call may choose the hash function and padding of a signature.
    #[must_use]
    pub const fn has_signature_options(self) -> bool {
        self.is_vault() || matches!(self, Self::RsaSign2048 | Self::RsaSign3072 | Self::RsaSign4096)
    }

    /// Returns the length in bytes of the separate HMAC key that precedes the secret in a version's material.
    #[must_use]
    pub const fn hmac_key_bytes(self) -> usize {
        if self.is_vault() && !matches!(self, Self::VaultHmac) { 32 } else { 0 }
    }

    /// Returns the length in bytes of a generated secret, or `None` for key pairs, whose private key is a
    /// variable-length PKCS#8 document.
    #[must_use]
    pub const fn secret_bytes(self) -> Option<usize> {
        match self.primitive() {
            Primitive::Encrypt(_) | Primitive::Ff1 | Primitive::Token | Primitive::Kmip => Some(32),
            Primitive::Siv => Some(64),
            Primitive::VaultEncrypt(cipher) => Some(cipher.key_bytes()),
            Primitive::Mac(hash) => Some(hash.output_len()),
            Primitive::Sign(..) | Primitive::Oaep(_) | Primitive::KeyWrap(_) => None,
        }
    }

    /// Returns the allowed lengths in bytes of an imported secret, or `None` for key pairs. HMAC accepts keys of any
    /// length (RFC 2104 section 3), so it is not limited to the length of generated keys.
    #[must_use]
    pub fn secret_lengths(self) -> Option<RangeInclusive<usize>> {
        match self.primitive() {
            Primitive::Mac(_) => Some(HMAC_KEY_BYTES_MIN..=HMAC_KEY_BYTES_MAX),
            Primitive::Kmip if self == Self::KmipAes => Some(16..=32),
            Primitive::Kmip => Some(1..=KMIP_SECRET_BYTES_MAX),
            _ => self.secret_bytes().map(|bytes| bytes..=bytes),
        }
    }

    /// Returns the key pair type, or `None` for symmetric algorithms.
    #[must_use]
    pub const fn key_type(self) -> Option<KeyType> {
        match self.primitive() {
            Primitive::Encrypt(_) | Primitive::Mac(_) | Primitive::Ff1 | Primitive::Siv | Primitive::Token => None,
            Primitive::VaultEncrypt(_) | Primitive::Kmip => None,
            Primitive::Sign(kind, _) | Primitive::Oaep(kind) | Primitive::KeyWrap(kind) => Some(kind),
        }
    }

    /// Returns whether key generation is slow enough to run in the background. This is true for RSA.
    #[must_use]
    pub const fn is_slow_to_generate(self) -> bool {
        self.is_rsa()
    }

    const fn is_rsa(self) -> bool {
        matches!(self.key_type(), Some(KeyType::Rsa2048 | KeyType::Rsa3072 | KeyType::Rsa4096))
    }

    /// Returns whether private-key operations are too slow for an async worker thread. This is true for RSA, and for
    /// ML-DSA, which expands its seed and then retries until it finds a valid signature.
    #[must_use]
    pub const fn is_slow_to_use(self) -> bool {
        self.is_slow_to_generate() || matches!(self.key_type(), Some(KeyType::MlDsa(_)))
    }

    /// Returns the ciphertext suite.
    ///
    /// # Errors
    /// Returns `WrongPurpose` if this is not a symmetric encryption algorithm.
    pub fn suite(self) -> Result<Suite, Refusal> {
        match self.primitive() {
            Primitive::Encrypt(suite) => Ok(suite),
            _ if self.is_vault() && self.supports(Purpose::EncryptDecrypt) => Err(Refusal::new(
                Reason::WrongPurpose,
                format!("{self} keys encrypt only single messages: use a native key for streams and files"),
            )),
            _ => Err(self.wrong_purpose(Purpose::EncryptDecrypt)),
        }
    }

    /// Returns the HMAC hash function.
    ///
    /// # Errors
    /// Returns `WrongPurpose` if this is not a MAC algorithm.
    pub fn mac_hash(self) -> Result<HashFunction, Refusal> {
        match self.primitive() {
            Primitive::Mac(hash) => Ok(hash),
            _ if self.is_vault() => Ok(HashFunction::Sha256),
            _ => Err(self.wrong_purpose(Purpose::Mac)),
        }
    }

    /// Returns the signature scheme.
    ///
    /// # Errors
    /// Returns `WrongPurpose` if this is not a signature algorithm.
    pub fn signature_scheme(self) -> Result<SignatureScheme, Refusal> {
        match self.primitive() {
            Primitive::Sign(_, scheme) => Ok(scheme),
            _ => Err(self.wrong_purpose(Purpose::SignVerify)),
        }
    }

    /// Checks that the algorithm has the given purpose.
    ///
    /// # Errors
    /// Returns `WrongPurpose` if it has a different purpose.
    pub fn check_purpose(self, purpose: Purpose) -> Result<(), Refusal> {
        if self.supports(purpose) { Ok(()) } else { Err(self.wrong_purpose(purpose)) }
    }

    pub(crate) fn wrong_purpose(self, purpose: Purpose) -> Refusal {
        let operation = match purpose {
            Purpose::EncryptDecrypt => "encrypt",
            Purpose::Mac => "generate or verify a MAC",
            Purpose::SignVerify => "sign or verify",
            Purpose::AsymmetricDecrypt => "perform asymmetric decryption",
            Purpose::Import => "unwrap keys",
            Purpose::Kmip => "be used through KMIP",
            Purpose::FormatPreservingEncryption | Purpose::DeterministicEncryption | Purpose::Tokenization => {
                "mask values"
            }
        };
        let message = format!(
            "the key has purpose {} ({self}) and cannot {operation}: use a key with a different algorithm",
            self.purpose()
        );
        Refusal::new(Reason::WrongPurpose, message)
    }
}

impl Purpose {
    /// Returns whether keys with this purpose mask values. Such keys never rotate automatically.
    #[must_use]
    pub const fn is_masking(self) -> bool {
        matches!(self, Self::FormatPreservingEncryption | Self::DeterministicEncryption | Self::Tokenization)
    }
}

impl std::fmt::Display for Algorithm {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.as_str())
    }
}

const fn ml_dsa(parameters: MlDsaParameters) -> Primitive {
    Primitive::Sign(KeyType::MlDsa(parameters), SignatureScheme::MlDsa(parameters))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spec_lists_every_algorithm() {
        let spec = include_str!("../../../docs/spec/keys.md");
        let rows =
            spec.lines().filter(|line| line.split('|').nth(1).is_some_and(|cell| cell.trim().parse::<u8>().is_ok()));
        let rows: Vec<_> = rows.collect();
        assert_eq!(rows.len(), Algorithm::ALL.len(), "docs/spec/keys.md");
        for (line, algorithm) in rows.iter().zip(Algorithm::ALL) {
            let material = algorithm.secret_bytes().map_or("PKCS#8".to_owned(), |bytes| format!("{bytes} bytes"));
            let expected =
                format!("| {} | `{algorithm}` | `{}` | {material} |", algorithm.number(), algorithm.purpose());
            assert!(line.starts_with(&expected), "docs/spec/keys.md: found {line}, expected {expected}");
        }
    }

    #[test]
    fn names_and_numbers_are_stable() {
        let table: Vec<_> = Algorithm::ALL.iter().map(|a| format!("{} {a} {}", a.number(), a.purpose())).collect();
        let expected = "0 AES_256_GCM ENCRYPT_DECRYPT
1 CHACHA20_POLY1305 ENCRYPT_DECRYPT
2 HMAC_SHA_256 MAC
3 HMAC_SHA_384 MAC
4 HMAC_SHA_512 MAC
5 ED25519 SIGN_VERIFY
6 ECDSA_P256_SHA_256 SIGN_VERIFY
7 ECDSA_P384_SHA_384 SIGN_VERIFY
8 RSA_PSS_2048_SHA_256 SIGN_VERIFY
9 RSA_PSS_3072_SHA_256 SIGN_VERIFY
10 RSA_PSS_4096_SHA_512 SIGN_VERIFY
11 RSA_PKCS1_2048_SHA_256 SIGN_VERIFY
12 RSA_PKCS1_3072_SHA_256 SIGN_VERIFY
13 RSA_PKCS1_4096_SHA_512 SIGN_VERIFY
14 RSA_OAEP_2048_SHA_256 ASYMMETRIC_DECRYPT
15 RSA_OAEP_3072_SHA_256 ASYMMETRIC_DECRYPT
16 RSA_OAEP_4096_SHA_256 ASYMMETRIC_DECRYPT
17 RSA_AES_KEY_WRAP_3072_SHA_256 IMPORT
18 RSA_AES_KEY_WRAP_4096_SHA_256 IMPORT
19 RSA_PSS_4096_SHA_256 SIGN_VERIFY
20 RSA_PKCS1_4096_SHA_256 SIGN_VERIFY
21 FF1_AES_256 FORMAT_PRESERVING_ENCRYPTION
22 AES_256_SIV DETERMINISTIC_ENCRYPTION
23 HMAC_SHA_256_TOKEN TOKENIZATION
24 ML_DSA_44 SIGN_VERIFY
25 ML_DSA_65 SIGN_VERIFY
26 ML_DSA_87 SIGN_VERIFY
27 VAULT_AES_128_GCM ENCRYPT_DECRYPT
28 VAULT_AES_256_GCM ENCRYPT_DECRYPT
29 VAULT_CHACHA20_POLY1305 ENCRYPT_DECRYPT
30 VAULT_HMAC MAC
31 VAULT_ED25519 SIGN_VERIFY
32 VAULT_ECDSA_P256 SIGN_VERIFY
33 VAULT_ECDSA_P384 SIGN_VERIFY
34 VAULT_ECDSA_P521 SIGN_VERIFY
35 VAULT_RSA_2048 SIGN_VERIFY
36 VAULT_RSA_3072 SIGN_VERIFY
37 VAULT_RSA_4096 SIGN_VERIFY
38 RSA_SIGN_2048 SIGN_VERIFY
39 RSA_SIGN_3072 SIGN_VERIFY
40 RSA_SIGN_4096 SIGN_VERIFY
41 ECDSA_P521_SHA_512 SIGN_VERIFY
42 VAULT_XCHACHA20_POLY1305 ENCRYPT_DECRYPT
43 KMIP_AES KMIP
44 KMIP_SECRET_DATA KMIP";
        assert_eq!(table.join("\n"), expected);
        for (index, algorithm) in Algorithm::ALL.iter().enumerate() {
            assert_eq!(usize::from(algorithm.number()), index);
            assert_eq!(Algorithm::parse(algorithm.as_str()), Some(*algorithm));
            assert_ne!(algorithm.secret_bytes().is_some(), algorithm.key_type().is_some());
        }
        assert_eq!(Algorithm::parse("aes"), None);
    }
}
