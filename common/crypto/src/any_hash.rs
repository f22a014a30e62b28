//! The hash functions that a request can choose for a MAC or signature. Chancery's own formats use only
//! [`HashFunction`].

use aws_lc_rs::digest::{self, Algorithm, Context};
use zeroize::Zeroizing;

use crate::hash::HashFunction;

/// A hash function of FIPS 180-4 or FIPS 202.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AnyHash {
    /// SHA-1, which is not collision resistant.
    Sha1,
    /// SHA-224.
    Sha224,
    /// SHA-256, SHA-384 or SHA-512.
    Sha2(HashFunction),
    /// SHA3-256, SHA3-384 or SHA3-512, with the output length of the given function.
    Sha3(HashFunction),
}

impl AnyHash {
    /// Returns the digest of `message`.
    #[must_use]
    pub fn digest(self, message: &[u8]) -> Vec<u8> {
        digest::digest(self.algorithm(), message).as_ref().to_vec()
    }

    /// Returns the HMAC (RFC 2104) of `message`. It is computed here because aws-lc-rs has no HMAC over SHA-3.
    #[must_use]
    pub fn hmac(self, key: &[u8], message: &[u8]) -> Vec<u8> {
        let algorithm = self.algorithm();
        let key = Zeroizing::new(if key.len() > algorithm.block_len() { self.digest(key) } else { key.to_vec() });
        let pass = |pad: u8, input: &[u8]| {
            let mut block = Zeroizing::new(vec![pad; algorithm.block_len()]);
            block.iter_mut().zip(key.iter()).for_each(|(byte, key)| *byte ^= key);
            let mut context = Context::new(algorithm);
            context.update(&block);
            context.update(input);
            context.finish()
        };
        pass(0x5c, pass(0x36, message).as_ref()).as_ref().to_vec()
    }

    pub(crate) const fn algorithm(self) -> &'static Algorithm {
        match self {
            Self::Sha1 => &digest::SHA1_FOR_LEGACY_USE_ONLY,
            Self::Sha224 => &digest::SHA224,
            Self::Sha2(HashFunction::Sha256) => &digest::SHA256,
            Self::Sha2(HashFunction::Sha384) => &digest::SHA384,
            Self::Sha2(HashFunction::Sha512) => &digest::SHA512,
            Self::Sha3(HashFunction::Sha256) => &digest::SHA3_256,
            Self::Sha3(HashFunction::Sha384) => &digest::SHA3_384,
            Self::Sha3(HashFunction::Sha512) => &digest::SHA3_512,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first 8 bytes of each tag, from OpenSSL, with a short key and one that is longer than any block.
    #[test]
    fn hmac_matches_openssl() {
        for (hash, short, long) in [
            (AnyHash::Sha1, "2b43c8ec598a16c7", "8cf7818fffade4b0"),
            (AnyHash::Sha224, "486d3302f8758852", "9da5652e511df8f6"),
            (AnyHash::Sha2(HashFunction::Sha256), "bca40e084cc929a2", "d5589bec8deea58c"),
            (AnyHash::Sha2(HashFunction::Sha384), "ca7885a99a4f6c91", "5b7cbb8643eb8440"),
            (AnyHash::Sha2(HashFunction::Sha512), "d704c96bb3c02466", "95310d10312b2e44"),
            (AnyHash::Sha3(HashFunction::Sha256), "2c63c057574325ac", "909ca0979f49307d"),
            (AnyHash::Sha3(HashFunction::Sha384), "16903aafae1462a0", "9487c42874b96b42"),
            (AnyHash::Sha3(HashFunction::Sha512), "1cf942d8a2d90cf4", "30533a86ac609fd5"),
        ] {
            assert_eq!(hex::encode(&hash.hmac(&[7; 32], b"message")[..8]), short, "{hash:?}");
            assert_eq!(hex::encode(&hash.hmac(&[7; 200], b"message")[..8]), long, "{hash:?}");
        }
    }
}
