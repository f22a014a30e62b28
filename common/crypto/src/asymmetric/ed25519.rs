//! Ed25519 (PureEdDSA, RFC 8032). Signing is deterministic and needs no random bytes.

use aws_lc_rs::encoding::{AsBigEndian as _, AsDer as _, Curve25519SeedBin};
use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, KeyPair as _, VerificationAlgorithm};

use super::{EncodedKeyPair, SignatureInput};
use crate::{SecretBytes, VerificationError};

pub(super) const VERIFICATION: &dyn VerificationAlgorithm = &ED25519;

pub(super) fn generate() -> Result<EncodedKeyPair, VerificationError> {
    encode_pair(&Ed25519KeyPair::generate().map_err(|_| VerificationError)?)
}

pub(super) fn import(private: &[u8]) -> Result<EncodedKeyPair, VerificationError> {
    encode_pair(&Ed25519KeyPair::from_pkcs8(private).map_err(|_| VerificationError)?)
}

pub(super) fn import_components(seed: &[u8], public: &[u8]) -> Result<EncodedKeyPair, VerificationError> {
    encode_pair(&Ed25519KeyPair::from_seed_and_public_key(seed, public).map_err(|_| VerificationError)?)
}

/// Returns the key pair for a 32-byte seed.
///
/// # Errors
/// Fails if the seed has another length.
pub fn ed25519_from_seed(seed: &[u8]) -> Result<EncodedKeyPair, VerificationError> {
    encode_pair(&Ed25519KeyPair::from_seed_unchecked(seed).map_err(|_| VerificationError)?)
}

/// Returns the 64 bytes `seed ‖ public key` of a PKCS#8 private key, which is how Go stores it.
///
/// # Errors
/// Fails if the document is not an Ed25519 key.
pub fn ed25519_seed_and_public(private: &[u8]) -> Result<SecretBytes, VerificationError> {
    let pair = Ed25519KeyPair::from_pkcs8(private).map_err(|_| VerificationError)?;
    let seed: Curve25519SeedBin<'_> = pair.seed().and_then(|seed| seed.as_be_bytes()).map_err(|_| VerificationError)?;
    Ok(SecretBytes::from_vec([seed.as_ref(), pair.public_key().as_ref()].concat()))
}

fn encode_pair(pair: &Ed25519KeyPair) -> Result<EncodedKeyPair, VerificationError> {
    let private = pair.to_pkcs8v1().map_err(|_| VerificationError)?;
    let public = pair.public_key().as_der().map_err(|_| VerificationError)?;
    Ok(EncodedKeyPair { private: SecretBytes::from_vec(private.as_ref().to_vec()), public: public.as_ref().to_vec() })
}

pub(super) fn public_key(private: &[u8]) -> Result<Vec<u8>, VerificationError> {
    let pair = Ed25519KeyPair::from_pkcs8(private).map_err(|_| VerificationError)?;
    Ok(pair.public_key().as_der().map_err(|_| VerificationError)?.as_ref().to_vec())
}

pub(super) fn sign(private: &[u8], input: SignatureInput<'_>) -> Result<Vec<u8>, VerificationError> {
    let SignatureInput::Message(message) = input else { return Err(VerificationError) };
    let pair = Ed25519KeyPair::from_pkcs8(private).map_err(|_| VerificationError)?;
    Ok(pair.try_sign(message).map_err(|_| VerificationError)?.as_ref().to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::asymmetric::SignatureScheme::Ed25519;

    /// d and Q of group 1 in the NIST ACVP sample `EDDSA-SigGen-1.0` (FIPS 186-5), at revision 203f667c.
    const KEY: [&str; 2] = [
        "294849a3e89029c6028eed4b87cf6a1535533aa0bcf9341b5350b27e5ba6076a",
        "7a4f761e8e2a8279890e6ba8049dfd556766597a5cddb806a147da1352366ca5",
    ];
    /// Message and signature of cases 1 and 2 of the same sample.
    const SIG_GEN: [[&str; 2]; 2] = [
        [
            "47892e46d6f61a472510ab302a6dcecd08692daa772e02eccee1fba3809ec6976c2d8ff130ddd45738ecbc618930e32a\
             c493e9a9772285d77b5e23aa4d5333e17135610e979360f212a5cdfd057e4bf18b48f7b47f38cdcd3c278591d0e7fc05\
             e9c2dfd5226f73bb4869e244f0c2fe01f0f4924a591da3510a847e0a4fa85cf5",
            "8384de330500c799afd928d21926c3fc435c2b55a28f95f838e6bcb37c6610a17c5c1bf6660a9b20a7c77daa26eb1bcd\
             62ec13f2d5320a788e66c139c9b19c04",
        ],
        [
            "e9bdbf047f3be61e9350d1238ad752bb31d4392cdce6c3a9c65f10088e060c1a8d6d1c437d30d52a206f301dc66ab11a\
             8d0c105bc2e96206013d345565068dc46e988d3cf2e0c84230fc163fedc4e6fbb5750f1bca7ab21ba90f234572052636\
             ae1ee2ad6566909d28dad675050b162483a75b8c3d3ce25045f3a2827df01d06",
            "d2a3b26974ad18cdda123b1dfd45b4c47eae9a0b85122731da33ebc7969710e2124ec4bd8b45959575884acc7ec05798\
             e286fb1687074308f6c750814eff700b",
        ],
    ];

    #[test]
    fn matches_nist_vectors() {
        let bytes = |text: &str| hex::decode(text).expect("hex");
        let [seed, public] = KEY.map(bytes);
        let pair = import_components(&seed, &public).expect("seed matches public key");
        for [message, signature] in SIG_GEN.map(|case| case.map(bytes)) {
            assert_eq!(Ed25519.verify(&pair.public, SignatureInput::Message(&message), &signature), Ok(()));
            assert_eq!(Ed25519.sign(pair.private.expose(), SignatureInput::Message(&message)), Ok(signature));
        }
    }
}
