//! Message authentication codes: plain HMAC (RFC 2104) over the unmodified message.

use crypto::any_hash::AnyHash;
use types::{Reason, Refusal};

use crate::{KeyMaterial, refusals};

/// Computes the full-length HMAC tag of a message. `hash` defaults to the algorithm's hash function.
///
/// # Errors
/// Returns `LimitExceeded` if the message is too long, `WrongPurpose` if the key cannot compute MACs, and
/// `InvalidArgument` if the algorithm fixes another hash function.
pub fn generate_mac(material: &KeyMaterial, hash: Option<AnyHash>, message: &[u8]) -> Result<Vec<u8>, Refusal> {
    let algorithm = material.algorithm();
    refusals::check_message_len(algorithm, message)?;
    let own = algorithm.mac_hash()?;
    match hash.unwrap_or(AnyHash::Sha2(own)) {
        hash if hash != AnyHash::Sha2(own) && !algorithm.is_vault() => Err(refusals::fixed_parameters(algorithm)),
        AnyHash::Sha2(hash) => Ok(hash.tag(material.expose_mac_key(), &[message])),
        hash => Ok(hash.hmac(material.expose_mac_key(), message)),
    }
}

/// Verifies a full-length HMAC tag in constant time.
///
/// # Errors
/// Returns `InvalidSignature` if the tag does not match. Otherwise fails like [`generate_mac`].
pub fn verify_mac(material: &KeyMaterial, hash: Option<AnyHash>, message: &[u8], tag: &[u8]) -> Result<(), Refusal> {
    if crypto::constant_time::eq(&generate_mac(material, hash, message)?, tag) {
        return Ok(());
    }
    Err(Refusal::new(Reason::InvalidSignature, "the MAC is not valid for this message and key version"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Algorithm;
    use crate::limits::UNARY_PLAINTEXT_BYTES_MAX;

    fn material(algorithm: Algorithm) -> KeyMaterial {
        let secret = vec![0x0b; algorithm.secret_bytes().expect("symmetric algorithm")];
        KeyMaterial::new(types::KeyId([1; 16]), 1, algorithm, &secret).expect("locks")
    }

    #[test]
    fn mac_verifies_only_matching_message_and_tag() {
        for (algorithm, bytes) in
            [(Algorithm::HmacSha256, 32), (Algorithm::HmacSha384, 48), (Algorithm::HmacSha512, 64)]
        {
            let key = material(algorithm);
            let tag = generate_mac(&key, None, b"message").expect("generate_mac should succeed");
            assert_eq!(tag.len(), bytes);
            assert_eq!(verify_mac(&key, None, b"message", &tag), Ok(()));
            for (message, tag) in [(&b"massage"[..], &tag[..]), (b"message", &tag[..bytes - 1]), (b"message", &[])] {
                let refusal = verify_mac(&key, None, message, tag).expect_err("verify_mac should fail");
                assert_eq!(refusal.reason, Reason::InvalidSignature);
            }
        }
        let aes = material(Algorithm::Aes256Gcm);
        assert_eq!(generate_mac(&aes, None, b"m").expect_err("AES").reason, Reason::WrongPurpose);
        let long = vec![0; UNARY_PLAINTEXT_BYTES_MAX + 1];
        let refusal = generate_mac(&material(Algorithm::HmacSha256), None, &long).expect_err("message is too long");
        assert_eq!(refusal.reason, Reason::LimitExceeded);
    }
}
