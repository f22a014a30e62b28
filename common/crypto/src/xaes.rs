//! The key derivation of [XAES-256-GCM](https://c2sp.org/XAES-256-GCM), and the key commitment of KC-XAES (Kampanakis,
//! Halevi, Ebeid and Campagna, [ePrint 2025/758](https://eprint.iacr.org/2025/758)).
//!
//! Both are AES-256-CMAC (NIST SP 800-38B) of whole blocks. They are computed from the block cipher, because AWS-LC's
//! CMAC copies its context for each tag. The expanded key stays on AWS-LC's heap, which is zeroized on drop.

use aws_lc_rs::cipher::{AES_256, StreamingEncryptingKey, UnboundCipherKey};
use zeroize::Zeroizing;

use crate::aead;

/// Nonce length in bytes. Nonces can be random: 2^80 of them collide with a probability of 2^-32.
pub const NONCE_BYTES: usize = 24;

type Block = [u8; 16];

/// An expanded key, from which each nonce derives an AES-256-GCM key and a commitment.
pub struct Key {
    aes: StreamingEncryptingKey,
    /// CMAC's subkey K1.
    subkey: Zeroizing<Block>,
}

impl Key {
    /// Expands a key.
    #[must_use]
    #[expect(clippy::expect_used, reason = "fails only for another key length, or without memory")]
    pub fn new(key: &[u8; 32]) -> Self {
        // Padding is added only by `finish`, which is never called.
        let aes = UnboundCipherKey::new(&AES_256, key).and_then(StreamingEncryptingKey::ecb_pkcs7);
        let mut key = Self { aes: aes.expect("32 bytes is a valid key length"), subkey: Zeroizing::default() };
        let mut l = Zeroizing::new([0; 16]);
        key.encrypt_blocks(&[0; 16], &mut *l);
        let l = u128::from_be_bytes(*l);
        // Doubles L in GF(2^128) without a branch.
        *key.subkey = ((l << 1) ^ ((l >> 127) * 0x87)).to_be_bytes();
        key
    }

    /// Returns the AES-256-GCM key and nonce of the message with this nonce, which no other message may have.
    pub fn message_key(&mut self, nonce: &[u8; NONCE_BYTES]) -> (aead::Key, [u8; aead::NONCE_BYTES]) {
        let (first, second) = split(nonce);
        let mut key = Zeroizing::new([0; 32]);
        self.finish_cmacs(&[0; 16], [1, 2].map(|counter| block(&[0, counter, b'X', 0], &first)), &mut key);
        (aead::Key::new(&key), second)
    }

    /// Returns the commitment to this key and the nonce. It does not depend on a message's associated data.
    pub fn commitment(&mut self, nonce: &[u8; NONCE_BYTES]) -> [u8; 32] {
        let (first, second) = split(nonce);
        let mut state = Zeroizing::new([0; 16]);
        let mut commitment = [0; 32];
        self.encrypt_blocks(&block(b"XCMT", &first), &mut *state);
        self.finish_cmacs(&state, [1, 2].map(|counter| block(&second, &[0, 1, 0, counter])), &mut commitment);
        commitment
    }

    /// Computes the CMACs of two messages that differ only in their last block. `state` is the CBC state before it.
    fn finish_cmacs(&mut self, state: &Block, last_blocks: [Block; 2], tags: &mut [u8; 32]) {
        let mut inputs = Zeroizing::new(last_blocks);
        for input in inputs.iter_mut() {
            for ((byte, state), subkey) in input.iter_mut().zip(state).zip(self.subkey.iter()) {
                *byte ^= state ^ subkey;
            }
        }
        self.encrypt_blocks(inputs.as_flattened(), tags);
    }

    #[expect(clippy::expect_used, reason = "callers pass whole blocks, and an output of the same length")]
    fn encrypt_blocks(&mut self, blocks: &[u8], out: &mut [u8]) {
        let update = self.aes.less_safe_update(blocks, out).ok();
        update.filter(|update| update.remainder().is_empty()).expect("AES fills the output");
    }
}

impl std::fmt::Debug for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("xaes::Key(redacted)")
    }
}

fn split(nonce: &[u8; NONCE_BYTES]) -> ([u8; 12], [u8; 12]) {
    let mut first = [0; 12];
    let mut second = [0; 12];
    first.copy_from_slice(&nonce[..12]);
    second.copy_from_slice(&nonce[12..]);
    (first, second)
}

/// Concatenates two parts that have 16 bytes in all.
fn block(start: &[u8], end: &[u8]) -> Block {
    let mut block = [0; 16];
    let (head, tail) = block.split_at_mut(start.len());
    head.copy_from_slice(start);
    tail.copy_from_slice(end);
    block
}

#[cfg(test)]
mod tests {
    use super::*;

    /// AWS-LC's `xaes_256_gcm_kc_tests.txt`. Without their commitments, the last two are the vectors of C2SP, which
    /// cover both values of the first bit of L.
    #[test]
    fn matches_published_vectors() {
        for (key, nonce, aad, plaintext, sealed, commitment) in [
            (
                1,
                &[0x42; 24],
                "",
                "Hello, XAES-256-GCM!",
                "01e5f78bc99de880bd2eeff2870d361f0eab5b2fc55268f34b14045878fe3668db980319",
                "bf37571be1b43aeca64a95d99a2f162e24f8bfd79bbb71fa7d943e6fc060a8ae",
            ),
            (
                1,
                b"ABCDEFGHIJKLMNOPQRSTUVWX",
                "",
                "XAES-256-GCM",
                "ce546ef63c9cc60765923609b33a9a1974e96e52daf2fcf7075e2271",
                "04076b6085eebab138855fe57811c04112eff989d44120dfff662d5475a383c3",
            ),
            (
                3,
                b"ABCDEFGHIJKLMNOPQRSTUVWX",
                "c2sp.org/XAES-256-GCM",
                "XAES-256-GCM",
                "986ec1832593df5443a179437fd083bf3fdb41abd740a21f71eb769d",
                "5553cd21d1592b422e3129632a3187eee8a658cdca5c5b32ce86308dcc18e9d1",
            ),
        ] {
            let mut key = Key::new(&[key; 32]);
            // The second round shows that a key keeps no state between messages.
            for _ in 0..2 {
                let (message_key, gcm_nonce) = key.message_key(nonce);
                let mut buffer = plaintext.as_bytes().to_vec();
                message_key.seal(gcm_nonce, aad.as_bytes(), &mut buffer).expect("seals");
                assert_eq!(hex::encode(buffer), sealed);
                assert_eq!(hex::encode(key.commitment(nonce)), commitment);
            }
        }
    }
}
