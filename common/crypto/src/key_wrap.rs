//! Key wrapping for import and export (`docs/spec/import.md`): `RSAES-OAEP(a fresh AES-256 key) ‖ AES-KWP(the secret)`,
//! known in PKCS#11 as `CKM_RSA_AES_KEY_WRAP`. Secrets that stay in the cluster use [`crate::wrap`] instead.

use aws_lc_rs::key_wrap::{AES_256, AesKek, KeyWrapPadded as _};
use zeroize::Zeroize as _;

use crate::asymmetric::{oaep_decrypt_prefix, oaep_encrypt};
use crate::{LengthError, Secret, SecretBytes, VerificationError, entropy};

/// Maximum overhead of AES-KWP: an 8-byte integrity check and up to 7 bytes of padding.
const PADDING_BYTES_MAX: usize = 15;

/// Wraps a secret to the RSA key in a DER SubjectPublicKeyInfo. Each call generates a new AES key, so the output is
/// randomized although AES-KWP is deterministic.
///
/// # Errors
/// Fails if the key is not an RSA key of at least 2,048 bits, or the secret is empty.
pub fn wrap_to(public: &[u8], secret: &[u8]) -> Result<Vec<u8>, LengthError> {
    let key = entropy::secret::<32>();
    let mut out = oaep_encrypt(public, &[], key.expose())?;
    out.extend_from_slice(&kwp_wrap(&key, secret)?);
    Ok(out)
}

/// Unwraps the output of [`wrap_to`] with a PKCS#8 private key.
///
/// # Errors
/// Fails if unwrapping fails. The error does not reveal which of the two parts was invalid.
pub fn unwrap_with(private: &[u8], wrapped: &[u8]) -> Result<SecretBytes, VerificationError> {
    let (key, wrapped) = oaep_decrypt_prefix(private, &[], wrapped)?;
    kwp_unwrap(&Secret::from_slice(key.expose()).ok_or(VerificationError)?, wrapped)
}

/// Wraps a secret using AES key wrap with padding (RFC 5649, KWP in NIST SP 800-38F).
///
/// # Errors
/// Fails if the secret is empty or has 2^31 bytes or more.
pub fn kwp_wrap(key: &Secret<32>, secret: &[u8]) -> Result<Vec<u8>, LengthError> {
    let mut out = vec![0; secret.len().saturating_add(PADDING_BYTES_MAX)];
    let wrapped = AesKek::new(&AES_256, key.expose()).and_then(|kek| kek.wrap_with_padding(secret, &mut out));
    let len = wrapped.map(|wrapped| wrapped.len());
    wipe_stack();
    out.truncate(len.map_err(|_| LengthError)?);
    Ok(out)
}

/// Unwraps the output of [`kwp_wrap`] with the same key.
///
/// # Errors
/// Fails if the integrity check fails.
pub fn kwp_unwrap(key: &Secret<32>, wrapped: &[u8]) -> Result<SecretBytes, VerificationError> {
    let mut out = SecretBytes::from_vec(vec![0; wrapped.len()]);
    let unwrapped =
        AesKek::new(&AES_256, key.expose()).and_then(|kek| kek.unwrap_with_padding(wrapped, out.expose_mut()));
    let len = unwrapped.map(|unwrapped| unwrapped.len());
    wipe_stack();
    out.truncate(len.map_err(|_| VerificationError)?);
    Ok(out)
}

/// Overwrites the stack below the caller's frame. AWS-LC leaves the expanded AES key there, which would let an attacker
/// unwrap the secret.
#[inline(never)]
fn wipe_stack() {
    let mut scratch = [0_u8; 4_096];
    scratch.zeroize();
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::asymmetric::KeyType;

    fn bytes(text: &str) -> Vec<u8> {
        hex::decode(text).expect("hex")
    }

    /// NIST CAVP vectors from `KWP_AE_256` and `KWP_AD_256`. The RFC 5649 examples use a 192-bit key, which is not
    /// supported here. Instead, tests/interop checks that OpenSSL reproduces them and unwraps our output.
    #[test]
    fn matches_nist_vectors() {
        for (key, secret, wrapped) in [
            (
                "95da2700ca6fd9a52554ee2a8df1386f5b94a1a60ed8a4aef60a8d61ab5f225a",
                "d1",
                "06ba7ae6f3248cfdcf267507fa001bc4",
            ),
            (
                "e9bb7f44c7baafbf392ab912589a2f8db53268106eafb74689bb1833136e6113",
                "ffe952604834bff899e63658f34246815c91597eb40a21729e0a8a959b61f2",
                "15b9f06fbc765e5e3d55d6b824616f21921d2a6918ee7bf1406b524274e170b4a78333ca5ee92af5",
            ),
            (
                "20e4ff6a88ffa9a2818b81702793d8a016722c2fa1ff445f24b9db293cb12069",
                "d2",
                "85011dc927b167f411b0b8e21b11d819",
            ),
        ] {
            let key = Secret::from_slice(&bytes(key)).expect("256 bits");
            assert_eq!(kwp_wrap(&key, &bytes(secret)).as_ref(), Ok(&bytes(wrapped)));
            assert_eq!(kwp_unwrap(&key, &bytes(wrapped)).expect("opens").expose(), bytes(secret));
        }
    }

    #[test]
    fn unwrap_requires_recipient_key_and_intact_data() {
        let recipient = KeyType::Rsa2048.generate().expect("generates");
        let other = KeyType::Rsa2048.generate().expect("generates");
        for secret in [&[7][..], &[8; 8], &[9; 32], &[10; 2_375]] {
            let wrapped = wrap_to(&recipient.public, secret).expect("wraps");
            assert_eq!(wrapped.len(), 256 + 8 + secret.len().next_multiple_of(8));
            assert_eq!(unwrap_with(recipient.private.expose(), &wrapped).expect("opens").expose(), secret);
            assert_ne!(wrap_to(&recipient.public, secret).expect("wraps"), wrapped, "each call must use a new AES key");
        }
        let wrapped = wrap_to(&recipient.public, &[9; 32]).expect("wraps");
        let unwraps = |wrapped: &[u8]| unwrap_with(recipient.private.expose(), wrapped).is_ok();
        for at in [0, 100, 255, 256, 270, wrapped.len() - 1] {
            let mut changed = wrapped.clone();
            changed[at] ^= 1;
            assert!(!unwraps(&changed), "byte {at}");
            assert!(!unwraps(&wrapped[..at]), "truncated at {at}");
        }
        assert!(!unwraps(&[&wrapped[..], &[0; 8]].concat()));
        assert!(unwrap_with(other.private.expose(), &wrapped).is_err());
        // The AES key must have 256 bits.
        let short =
            [oaep_encrypt(&recipient.public, &[], &[1; 16]).expect("encrypts"), wrapped[256..].to_vec()].concat();
        assert!(!unwraps(&short));
        assert!(wrap_to(&recipient.public, &[]).is_err() && wrap_to(b"no key", &[1]).is_err());
    }
}
