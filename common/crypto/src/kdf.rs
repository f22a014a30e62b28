//! HKDF with SHA-512 or SHA-256 (RFC 5869), which derives many keys from one secret.
//!
//! The secret must have full entropy. Run a passphrase through [`crate::password`] first.
//!
//! This is built on AWS-LC's HMAC, which zeroizes its intermediate values on the stack and heap. That matters because
//! the root key and all keys derived from it pass through here, and ordinary memory can be swapped or dumped. AWS-LC's
//! own HKDF also zeroizes, but repeats the extract step for each expanded key, and each message needs two keys.

use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use aws_lc_rs::hmac::{HMAC_SHA512, Key, sign_to_buffer};
use zeroize::Zeroizing;

use crate::{Secret, SecretBytes};

/// Digest length in bytes, which is the output of one HKDF-Expand round.
const DIGEST_BYTES: usize = 64;

/// The pseudorandom key from HKDF-Extract. It is used only to expand other keys.
pub struct Prk(Key);

/// Runs HKDF-Extract. Callers use 32 random bytes as the salt, so each message, wrapped secret and process start gets
/// its own key. The chance of a collision among 2^96 salts is 2^-64.
#[must_use]
pub fn extract_sha512(salt: &[u8], ikm: &[u8]) -> Prk {
    let mut prk = Zeroizing::new([0; DIGEST_BYTES]);
    hmac_into(&Key::new(HMAC_SHA512, salt), ikm, &mut prk);
    Prk(Key::new(HMAC_SHA512, &*prk))
}

/// Runs HKDF with SHA-256 and no salt, and returns the first 64 bytes. A prefix is the output for a shorter length.
#[must_use]
pub fn hkdf_sha256(ikm: &[u8], info: &[u8]) -> SecretBytes {
    let prk = Zeroizing::new(crate::mac::hmac_sha256(&[], &[ikm]));
    let first = Zeroizing::new(crate::mac::hmac_sha256(&*prk, &[info, &[1]]));
    let second = Zeroizing::new(crate::mac::hmac_sha256(&*prk, &[&*first, info, &[2]]));
    SecretBytes::from_vec([first.as_slice(), second.as_slice()].concat())
}

/// Runs HKDF with SHA-256 to derive one key. `info` must not be secret, because its copy is not zeroized.
#[must_use]
#[expect(clippy::expect_used, reason = "the key has the length of a digest, and HKDF has no other way to fail")]
pub fn derive_sha256(salt: &[u8], ikm: &[u8], info: &[u8]) -> Secret<32> {
    let prk = Salt::new(HKDF_SHA256, salt).extract(ikm);
    let mut key = Secret::zeroed();
    prk.expand(&[info], HKDF_SHA256).and_then(|okm| okm.fill(key.expose_mut())).expect("the key fits a digest");
    key
}

impl Prk {
    /// Runs HKDF-Expand to derive 32 bytes, using the concatenated parts of `info`.
    ///
    /// Different purposes under one `Prk` must use different `info`. The parts need fixed lengths or length prefixes,
    /// so that the concatenation is unambiguous. `info` must not be secret, because its copy is not zeroized.
    #[must_use]
    pub fn expand(&self, info: &[&[u8]]) -> Secret<32> {
        // The key fits in the first round, T(1) = HMAC(prk, info ‖ 1). Its input is not secret.
        let mut message = Vec::with_capacity(info.iter().map(|part| part.len()).sum::<usize>().saturating_add(1));
        info.iter().for_each(|part| message.extend_from_slice(part));
        message.push(1);
        let mut digest = Zeroizing::new([0; DIGEST_BYTES]);
        hmac_into(&self.0, &message, &mut digest);
        let mut key = Secret::zeroed();
        key.expose_mut().copy_from_slice(digest.split_at(32).0);
        key
    }
}

#[expect(clippy::expect_used, reason = "the buffer fits a digest, and HMAC has no other way to fail")]
fn hmac_into(key: &Key, message: &[u8], out: &mut [u8; DIGEST_BYTES]) {
    sign_to_buffer(key, message, out).expect("the buffer fits a digest");
}

impl std::fmt::Debug for Prk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Prk(redacted)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// RFC 5869 appendix A.3.
    #[test]
    fn hkdf_sha256_matches_rfc_vector() {
        let expected = "8da4e775a563c18f715f802a063c5a31b8a11f5c5ee1879ec3454e5f3c738d2d9d201395faa4b61a96c8";
        assert_eq!(hex::encode(&hkdf_sha256(&[0x0b; 22], &[]).expose()[..42]), expected);
    }

    /// RFC 5869 appendix A.1.
    #[test]
    fn derive_sha256_matches_rfc_vector() {
        let salt: Vec<u8> = (0..=0x0c).collect();
        let info: Vec<u8> = (0xf0..=0xf9).collect();
        let expected = "3cb25f25faacd57a90434f64d0362f2a2d2d0a90cf1a5a4c5db02d56ecc4c5bf";
        assert_eq!(hex::encode(derive_sha256(&salt, &[0x0b; 22], &info).expose()), expected);
    }

    #[test]
    fn matches_manual_hmac_and_depends_on_info() {
        let prk = extract_sha512(&[7; 32], b"secret");
        let expected = crate::mac::hmac_sha512(&crate::mac::hmac_sha512(&[7; 32], &[b"secret"]), &[b"info", &[1]]);
        assert_eq!(prk.expand(&[b"in", b"fo"]).expose(), &expected[..32]);
        assert_ne!(prk.expand(&[b"info"]).expose(), prk.expand(&[b"inf0"]).expose());
    }
}
