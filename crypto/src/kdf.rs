//! HKDF (RFC 5869) with SHA-512: many keys from one secret.
//!
//! For secrets of full entropy only; a passphrase goes through [`crate::password`] first.
//!
//! Put together from AWS-LC's HMAC, because that wipes what it has put on the stack and the heap on the way: the root key and
//! all that is below it pass through here, and what is left behind in ordinary memory could be swapped or dumped. Its own HKDF
//! wipes as well, but extracts anew for each key that is expanded, and a message has two.

use aws_lc_rs::hmac::{HMAC_SHA512, Key, sign_to_buffer};
use zeroize::Zeroizing;

use crate::{Secret, TooLong};

/// Bytes of a digest: what one round of HKDF-Expand gives.
const DIGEST_BYTES: usize = 64;

/// The pseudorandom key of HKDF-Extract: keys are expanded from it, it is never used as one.
pub struct Prk(Key);

/// HKDF-Extract. The salts in use are 32 random bytes, so that each message, wrapping and process start has a key of its
/// own: 2^-64 is the chance that any two of 2^96 meet.
#[must_use]
pub fn extract_sha512(salt: &[u8], ikm: &[u8]) -> Prk {
    let mut prk = Secret::<DIGEST_BYTES>::zeroed();
    tag_into(&Key::new(HMAC_SHA512, salt), ikm, prk.expose_mut());
    Prk(Key::new(HMAC_SHA512, prk.expose()))
}

impl Prk {
    /// HKDF-Expand to 32 bytes over the joined parts of `info`. Two purposes under one `Prk` must differ in `info`; the
    /// parts need fixed lengths or length prefixes, or two different lists would join to the same bytes.
    #[must_use]
    #[expect(clippy::expect_used, reason = "HKDF-SHA-512 gives up to 16,320 bytes and 32 are asked for")]
    pub fn expand(&self, info: &[&[u8]]) -> Secret<32> {
        let mut key = Secret::zeroed();
        self.expand_into(info, key.expose_mut()).expect("32 bytes is within the bound");
        key
    }

    /// HKDF-Expand into the whole buffer.
    ///
    /// # Errors
    /// When the buffer is longer than 255 digests (16,320 bytes).
    pub fn expand_into(&self, info: &[&[u8]], out: &mut [u8]) -> Result<(), TooLong> {
        if out.len() > 255 * DIGEST_BYTES {
            return Err(TooLong);
        }
        // T(n) = HMAC(prk, T(n − 1) ‖ info ‖ n), and T(0) is empty. All of it in one place, which is wiped.
        let info_bytes: usize = info.iter().map(|part| part.len()).sum();
        let mut message = Zeroizing::new(Vec::with_capacity(info_bytes.saturating_add(DIGEST_BYTES + 1)));
        let mut digest = Secret::<DIGEST_BYTES>::zeroed();
        for (counter, piece) in (1..=255).zip(out.chunks_mut(DIGEST_BYTES)) {
            info.iter().for_each(|part| message.extend_from_slice(part));
            message.push(counter);
            tag_into(&self.0, &message, digest.expose_mut());
            piece.copy_from_slice(digest.expose().get(..piece.len()).unwrap_or_default());
            message.clear();
            message.extend_from_slice(digest.expose());
        }
        Ok(())
    }
}

#[expect(clippy::expect_used, reason = "the buffer has the length of a digest, and HMAC over memory does not fail")]
fn tag_into(key: &Key, message: &[u8], out: &mut [u8; DIGEST_BYTES]) {
    sign_to_buffer(key, message, out).expect("there is room for a digest");
}

impl std::fmt::Debug for Prk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Prk(redacted)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extract_is_hmac_and_info_separates() {
        let prk = extract_sha512(&[7; 32], b"secret");
        let by_hand = crate::mac::hmac_sha512(&crate::mac::hmac_sha512(&[7; 32], &[b"secret"]), &[b"info", &[1]]);
        assert_eq!(prk.expand(&[b"in", b"fo"]).expose(), &by_hand[..32]);
        assert_ne!(prk.expand(&[b"info"]).expose(), prk.expand(&[b"inf0"]).expose());
    }

    #[test]
    fn past_255_digests_is_refused() {
        let prk = extract_sha512(&[7; 32], b"secret");
        assert_eq!(prk.expand_into(&[], &mut vec![0; 16_320]), Ok(()));
        assert_eq!(prk.expand_into(&[], &mut vec![0; 16_321]), Err(TooLong));
    }
}
