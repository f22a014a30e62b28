//! Ed25519 (RFC 8032), PureEdDSA: deterministic, so it needs no random bytes to sign.

use aws_lc_rs::encoding::AsDer as _;
use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, KeyPair as _, VerificationAlgorithm};

use super::{NewPair, Signed};
use crate::{SecretBytes, Unverified};

pub(super) const VERIFICATION: &dyn VerificationAlgorithm = &ED25519;

pub(super) fn generate() -> Result<NewPair, Unverified> {
    written(&Ed25519KeyPair::generate().map_err(|_| Unverified)?)
}

pub(super) fn import(private: &[u8]) -> Result<NewPair, Unverified> {
    written(&Ed25519KeyPair::from_pkcs8(private).map_err(|_| Unverified)?)
}

pub(super) fn import_numbers(seed: &[u8], public: &[u8]) -> Result<NewPair, Unverified> {
    written(&Ed25519KeyPair::from_seed_and_public_key(seed, public).map_err(|_| Unverified)?)
}

fn written(pair: &Ed25519KeyPair) -> Result<NewPair, Unverified> {
    let private = pair.to_pkcs8v1().map_err(|_| Unverified)?;
    let public = pair.public_key().as_der().map_err(|_| Unverified)?;
    Ok(NewPair { private: SecretBytes::from_vec(private.as_ref().to_vec()), public: public.as_ref().to_vec() })
}

pub(super) fn public_of(private: &[u8]) -> Result<Vec<u8>, Unverified> {
    let pair = Ed25519KeyPair::from_pkcs8(private).map_err(|_| Unverified)?;
    Ok(pair.public_key().as_der().map_err(|_| Unverified)?.as_ref().to_vec())
}

pub(super) fn sign(private: &[u8], signed: Signed<'_>) -> Result<Vec<u8>, Unverified> {
    let Signed::Message(message) = signed else { return Err(Unverified) };
    let pair = Ed25519KeyPair::from_pkcs8(private).map_err(|_| Unverified)?;
    Ok(pair.try_sign(message).map_err(|_| Unverified)?.as_ref().to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::asymmetric::SignatureScheme::Ed25519;

    /// NIST ACVP, FIPS 186-5, the sample `EDDSA-SigGen-1.0` at revision 203f667c: d and Q of group 1.
    const KEY: [&str; 2] = [
        "294849a3e89029c6028eed4b87cf6a1535533aa0bcf9341b5350b27e5ba6076a",
        "7a4f761e8e2a8279890e6ba8049dfd556766597a5cddb806a147da1352366ca5",
    ];
    /// Message and signature of its cases 1 and 2.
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
    fn the_answers_of_nist() {
        let bytes = |text: &str| hex::decode(text).expect("hex");
        let [seed, public] = KEY.map(bytes);
        let pair = import_numbers(&seed, &public).expect("belong together");
        for [message, signature] in SIG_GEN.map(|case| case.map(bytes)) {
            assert_eq!(Ed25519.verify(&pair.public, Signed::Message(&message), &signature), Ok(()));
            assert_eq!(Ed25519.sign(pair.private.expose(), Signed::Message(&message)), Ok(signature));
        }
    }
}
