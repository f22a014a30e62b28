//! The AWS-LC functions that aws-lc-rs does not wrap: SHAKE256, ML-KEM key generation from a seed, and ECDSA signing
//! without the public key.
//!
//! Only bytes leave this module, and secret outputs are written directly into memory that is zeroized on drop.
#![expect(unsafe_code, reason = "aws-lc-rs has no safe API for these functions; each block has a SAFETY comment")]

use std::ffi::{c_int, c_uint};
use std::ptr;

use aws_lc_sys as sys;
use zeroize::Zeroizing;

use crate::{Secret, VerificationError};

/// Length of an ML-KEM-768 encapsulation key (FIPS 203, table 3).
pub(super) const ML_KEM_PUBLIC_BYTES: usize = 1_184;
/// Length of an ML-KEM-768 decapsulation key.
const ML_KEM_PRIVATE_BYTES: usize = 2_400;
/// The DER before the seed in an ML-KEM-768 PKCS#8 document (RFC 9935 §6).
const PKCS8_PREFIX: &[u8] = b"\x30\x54\x02\x01\x00\x30\x0b\x06\x09\x60\x86\x48\x01\x65\x03\x04\x04\x02\x04\x42\x80\x40";

/// Returns the first `N` bytes of SHAKE256 (FIPS 202).
pub(super) fn shake256<const N: usize>(input: &[u8]) -> Result<Secret<N>, VerificationError> {
    aws_lc_rs::init();
    let mut output = Secret::<N>::zeroed();
    let mut len = c_uint::try_from(N).map_err(|_| VerificationError)?;
    let out = output.expose_mut().as_mut_ptr();
    // SAFETY: `input` is readable for its length. For an XOF, `EVP_Digest` writes `len` bytes, and `out` has as many.
    let status = unsafe {
        sys::EVP_Digest(input.as_ptr().cast(), input.len(), out, &raw mut len, sys::EVP_shake256(), ptr::null_mut())
    };
    if status == 1 { Ok(output) } else { Err(VerificationError) }
}

/// Returns SHA3-256 (FIPS 202). aws-lc-rs has it, but does not zeroize the digest.
pub(super) fn sha3_256(input: &[u8]) -> Result<Secret<32>, VerificationError> {
    aws_lc_rs::init();
    let mut output = Secret::<32>::zeroed();
    let mut len = 0;
    let out = output.expose_mut().as_mut_ptr();
    // SAFETY: `input` is readable for its length, and `out` has room for the 32 bytes of the digest.
    let status = unsafe {
        sys::EVP_Digest(input.as_ptr().cast(), input.len(), out, &raw mut len, sys::EVP_sha3_256(), ptr::null_mut())
    };
    if status == 1 { Ok(output) } else { Err(VerificationError) }
}

/// Returns the decapsulation and encapsulation keys of `ML-KEM.KeyGen_internal` for the seed `d ‖ z` (FIPS 203 §6.1).
///
/// The seed is passed as PKCS#8, because AWS-LC's deterministic key generation function is not in its stable API.
pub(super) fn ml_kem_768_key_pair(
    seed: &[u8; 64],
) -> Result<(Secret<ML_KEM_PRIVATE_BYTES>, [u8; ML_KEM_PUBLIC_BYTES]), VerificationError> {
    aws_lc_rs::init();
    let pkcs8 = Zeroizing::new([PKCS8_PREFIX, seed].concat());
    let mut reader = sys::CBS { data: pkcs8.as_ptr(), len: pkcs8.len() };
    let mut private = Secret::<ML_KEM_PRIVATE_BYTES>::zeroed();
    let mut public = [0; ML_KEM_PUBLIC_BYTES];
    let mut lengths = (ML_KEM_PRIVATE_BYTES, ML_KEM_PUBLIC_BYTES);
    // SAFETY: `reader` points into `pkcs8`, which outlives the call. The key keeps no pointer to it.
    let key = unsafe { sys::EVP_parse_private_key(&raw mut reader) };
    if key.is_null() {
        return Err(VerificationError);
    }
    // SAFETY: `key` is valid. Each function fails if its output does not fit in the given length, that of the buffer.
    let is_copied = unsafe {
        sys::EVP_PKEY_get_raw_private_key(key, private.expose_mut().as_mut_ptr(), &raw mut lengths.0) == 1
            && sys::EVP_PKEY_get_raw_public_key(key, public.as_mut_ptr(), &raw mut lengths.1) == 1
    };
    // SAFETY: this function owns `key` and does not use it again. AWS-LC zeroizes the memory that it frees.
    unsafe { sys::EVP_PKEY_free(key) };
    let is_complete = is_copied && lengths == (ML_KEM_PRIVATE_BYTES, ML_KEM_PUBLIC_BYTES);
    if is_complete { Ok((private, public)) } else { Err(VerificationError) }
}

/// Signs a digest with a big-endian private scalar on the curve `nid`, and returns the signature in DER. Fails unless
/// the scalar is between 1 and the curve's order minus 1.
pub(super) fn ecdsa_sign(nid: c_int, scalar: &[u8], digest: &[u8]) -> Result<Vec<u8>, VerificationError> {
    aws_lc_rs::init();
    // SAFETY: `scalar` is readable for its length. Each function returns a new object, or null.
    let (key, number) =
        unsafe { (sys::EC_KEY_new_by_curve_name(nid), sys::BN_bin2bn(scalar.as_ptr(), scalar.len(), ptr::null_mut())) };
    let mut signature = Vec::new();
    let mut len = 0;
    // SAFETY: both objects are valid if they are not null, and the key copies the number. `digest` is readable for its
    // length. `ECDSA_sign` writes at most `ECDSA_size` bytes, and `signature` has as many.
    let is_signed = unsafe {
        !key.is_null() && !number.is_null() && sys::EC_KEY_set_private_key(key, number) == 1 && {
            signature.resize(sys::ECDSA_size(key), 0);
            sys::ECDSA_sign(0, digest.as_ptr(), digest.len(), signature.as_mut_ptr(), &raw mut len, key) == 1
        }
    };
    // SAFETY: this function owns both objects and does not use them again. Both functions accept null, and AWS-LC
    // zeroizes the memory that it frees.
    unsafe {
        sys::BN_free(number);
        sys::EC_KEY_free(key);
    }
    signature.truncate(len as usize);
    if is_signed { Ok(signature) } else { Err(VerificationError) }
}
