//! ECDSA (FIPS 186-5) over P-256 with SHA-256, P-384 with SHA-384 and P-521 with SHA-512. AWS-LC derives the nonce from
//! the key, the message and random bytes, so a weak random source alone does not leak the key.

use aws_lc_rs::encoding::AsDer as _;
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_ASN1, ECDSA_P256_SHA256_ASN1_SIGNING, ECDSA_P384_SHA384_ASN1, ECDSA_P384_SHA384_ASN1_SIGNING,
    ECDSA_P521_SHA512_ASN1, ECDSA_P521_SHA512_ASN1_SIGNING, EcdsaKeyPair, EcdsaSigningAlgorithm, KeyPair as _,
    VerificationAlgorithm,
};

use super::{EncodedKeyPair, HashFunction, SignatureInput, digest_algorithm, import_digest};
use crate::{SecretBytes, VerificationError, aws_lc, pki_file};

/// A curve and the hash function used with it.
pub(super) struct Curve {
    signing: &'static EcdsaSigningAlgorithm,
    pub(super) verification: &'static dyn VerificationAlgorithm,
    hash: HashFunction,
    /// AWS-LC's number for the curve.
    nid: std::ffi::c_int,
    /// The curve's object identifier in DER (RFC 5480 §2.1.1.1).
    oid: &'static [u8],
}

pub(super) static P256: Curve = Curve {
    signing: &ECDSA_P256_SHA256_ASN1_SIGNING,
    verification: &ECDSA_P256_SHA256_ASN1,
    hash: HashFunction::Sha256,
    nid: aws_lc_sys::NID_X9_62_prime256v1,
    oid: &[6, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 3, 1, 7],
};

pub(super) static P384: Curve = Curve {
    signing: &ECDSA_P384_SHA384_ASN1_SIGNING,
    verification: &ECDSA_P384_SHA384_ASN1,
    hash: HashFunction::Sha384,
    nid: aws_lc_sys::NID_secp384r1,
    oid: &[6, 5, 0x2b, 0x81, 4, 0, 34],
};

pub(super) static P521: Curve = Curve {
    signing: &ECDSA_P521_SHA512_ASN1_SIGNING,
    verification: &ECDSA_P521_SHA512_ASN1,
    hash: HashFunction::Sha512,
    nid: aws_lc_sys::NID_secp521r1,
    oid: &[6, 5, 0x2b, 0x81, 4, 0, 35],
};

impl Curve {
    pub(super) fn generate(&self) -> Result<EncodedKeyPair, VerificationError> {
        encode_pair(&EcdsaKeyPair::generate(self.signing).map_err(|_| VerificationError)?)
    }

    pub(super) fn import(&self, private: &[u8]) -> Result<EncodedKeyPair, VerificationError> {
        encode_pair(&EcdsaKeyPair::from_pkcs8(self.signing, private).map_err(|_| VerificationError)?)
    }

    pub(super) fn import_components(&self, private: &[u8], public: &[u8]) -> Result<EncodedKeyPair, VerificationError> {
        let pair = EcdsaKeyPair::from_private_key_and_public_key(self.signing, private, public);
        encode_pair(&pair.map_err(|_| VerificationError)?)
    }

    pub(super) fn public_key(&self, private: &[u8]) -> Result<Vec<u8>, VerificationError> {
        let pair = EcdsaKeyPair::from_pkcs8(self.signing, private).map_err(|_| VerificationError)?;
        Ok(pair.public_key().as_der().map_err(|_| VerificationError)?.as_ref().to_vec())
    }

    /// Reads only the private scalar. Parsing the pair would compute the public key again to compare it, which was done
    /// when the key was generated or imported (ADR 0009).
    pub(super) fn sign(&self, private: &[u8], input: SignatureInput<'_>) -> Result<Vec<u8>, VerificationError> {
        let digest = match input {
            SignatureInput::Message(message) => aws_lc_rs::digest::digest(digest_algorithm(self.hash), message),
            SignatureInput::Digest(digest) => import_digest(self.hash, digest)?,
        };
        aws_lc::ecdsa_sign(self.nid, pki_file::ec_scalar(private, self.oid).ok_or(VerificationError)?, digest.as_ref())
    }
}

fn encode_pair(pair: &EcdsaKeyPair) -> Result<EncodedKeyPair, VerificationError> {
    let private = pair.to_pkcs8v1().map_err(|_| VerificationError)?;
    let public = pair.public_key().as_der().map_err(|_| VerificationError)?;
    Ok(EncodedKeyPair { private: SecretBytes::from_vec(private.as_ref().to_vec()), public: public.as_ref().to_vec() })
}

#[cfg(test)]
mod tests {
    use super::super::SignatureScheme;
    use super::*;

    /// NIST CAVP vectors from FIPS 186-3 `SigVer.rsp`: scheme, message, `[x, y, r, s]`, and whether the signature is
    /// valid. These are cases 4, 5 and 8 of P-256/SHA-256 and cases 2, 12 and 7 of P-384/SHA-384. The last case of each
    /// has a modified message.
    const SIG_VER: [(SignatureScheme, &str, [&str; 4], bool); 6] = [
        (
            SignatureScheme::EcdsaP256,
            "e1130af6a38ccb412a9c8d13e15dbfc9e69a16385af3c3f1e5da954fd5e7c45fd75e2b8c36699228e92840c0562fbf3772f0\
             7e17f1add56588dd45f7450e1217ad239922dd9c32695dc71ff2424ca0dec1321aa47064a044b7fe3c2b97d03ce470a59230\
             4c5ef21eed9f93da56bb232d1eeb0035f9bf0dfafdcc4606272b20a3",
            [
                "e424dc61d4bb3cb7ef4344a7f8957a0c5134e16f7a67c074f82e6e12f49abf3c",
                "970eed7aa2bc48651545949de1dddaf0127e5965ac85d1243d6f60e7dfaee927",
                "bf96b99aa49c705c910be33142017c642ff540c76349b9dab72f981fd9347f4f",
                "17c55095819089c2e03b9cd415abdf12444e323075d98f31920b9e0f57ec871c",
            ],
            true,
        ),
        (
            SignatureScheme::EcdsaP256,
            "73c5f6a67456ae48209b5f85d1e7de7758bf235300c6ae2bdceb1dcb27a7730fb68c950b7fcada0ecc4661d3578230f225a8\
             75e69aaa17f1e71c6be5c831f22663bac63d0c7a9635edb0043ff8c6f26470f02a7bc56556f1437f06dfa27b487a6c4290d8\
             bad38d4879b334e341ba092dde4e4ae694a9c09302e2dbf443581c08",
            [
                "e0fc6a6f50e1c57475673ee54e3a57f9a49f3328e743bf52f335e3eeaa3d2864",
                "7f59d689c91e463607d9194d99faf316e25432870816dde63f5d4b373f12f22a",
                "1d75830cd36f4c9aa181b2c4221e87f176b7f05b7c87824e82e396c88315c407",
                "cb2acb01dac96efc53a32d4a0d85d0c2e48955214783ecf50a4f0414a319c05a",
            ],
            true,
        ),
        (
            SignatureScheme::EcdsaP256,
            "1669bfb657fdc62c3ddd63269787fc1c969f1850fb04c933dda063ef74a56ce13e3a649700820f0061efabf849a85d474326\
             c8a541d99830eea8131eaea584f22d88c353965dabcdc4bf6b55949fd529507dfb803ab6b480cd73ca0ba00ca19c438849e2\
             cea262a1c57d8f81cd257fb58e19dec7904da97d8386e87b84948169",
            [
                "69b7667056e1e11d6caf6e45643f8b21e7a4bebda463c7fdbc13bc98efbd0214",
                "d3f9b12eb46c7c6fda0da3fc85bc1fd831557f9abc902a3be3cb3e8be7d1aa2f",
                "288f7a1cd391842cce21f00e6f15471c04dc182fe4b14d92dc18910879799790",
                "247b3c4e89a3bcadfea73c7bfd361def43715fa382b8c3edf4ae15d6e55e9979",
            ],
            false,
        ),
        (
            SignatureScheme::EcdsaP384,
            "9dd789ea25c04745d57a381f22de01fb0abd3c72dbdefd44e43213c189583eef85ba662044da3de2dd8670e6325154480155\
             bbeebb702c75781ac32e13941860cb576fe37a05b757da5b5b418f6dd7c30b042e40f4395a342ae4dce05634c33625e2bc52\
             4345481f7e253d9551266823771b251705b4a85166022a37ac28f1bd",
            [
                "cb908b1fd516a57b8ee1e14383579b33cb154fece20c5035e2b3765195d1951d75bd78fb23e00fef37d7d064fd9af144",
                "cd99c46b5857401ddcff2cf7cf822121faf1cbad9a011bed8c551f6f59b2c360f79bfbe32adbcaa09583bdfdf7c374bb",
                "33f64fb65cd6a8918523f23aea0bbcf56bba1daca7aff817c8791dc92428d605ac629de2e847d43cee55ba9e4a0e83ba",
                "4428bb478a43ac73ecd6de51ddf7c28ff3c2441625a081714337dd44fea8011bae71959a10947b6ea33f77e128d3c6ae",
            ],
            true,
        ),
        (
            SignatureScheme::EcdsaP384,
            "93e7e75cfaf3fa4e71df80f7f8c0ef6672a630d2dbeba1d61349acbaaa476f5f0e34dccbd85b9a815d908203313a22fe3e91\
             9504cb222d623ad95662ea4a90099742c048341fe3a7a51110d30ad3a48a777c6347ea8b71749316e0dd1902facb304a7632\
             4b71f3882e6e70319e13fc2bb9f3f5dbb9bd2cc7265f52dfc0a3bb91",
            [
                "a370cdbef95d1df5bf68ec487122514a107db87df3f8852068fd4694abcadb9b14302c72491a76a64442fc07bd99f02c",
                "d397c25dc1a5781573d039f2520cf329bf65120fdbe964b6b80101160e533d5570e62125b9f3276c49244b8d0f3e44ec",
                "c6c7bb516cc3f37a304328d136b2f44bb89d3dac78f1f5bcd36b412a8b4d879f6cdb75175292c696b58bfa9c91fe6391",
                "6b711425e1b14f7224cd4b96717a84d65a60ec9951a30152ea1dd3b6ea66a0088d1fd3e9a1ef069804b7d969148c37a0",
            ],
            true,
        ),
        (
            SignatureScheme::EcdsaP384,
            "6462bc8c0181db7d596a35aa25d5d323dd3b2798054c2af6c22e841b1ccf3dc3ee514f86d4a0cef7a6f7f566ae448b24dcc8\
             d11eb7a585d44923ea1a06c774a2b3eb7409ab17a0065d5834ab00309ad44312a7317259219543e80ddb0cc2a4381bf6e53c\
             d1bb357eba82e11c59f82e446c4b79314119182c0de96a1b5bae0b08",
            [
                "2039661db813d494a9ecb2c4e0cdd7b54068aae8a5d0597009f67f4f36f32c8ee939abe03716e94970bba69f595fead6",
                "e2d5236e7e357744514e66a3fb111073336de929598eb79fb4368c5bf80814e7584a3b94118faac9321df37452a846fc",
                "164b8ac2b34c4c499b9d6727e130b5ef37c296bd22c306d1396c6aa54ca661f729aa6353b55d7cf1793b80b5a485115f",
                "4e7187f8f735b7272f2c0985315b5602bb9b1a09f32233aa10570c82d1ccedef6e725800336511e47f88ddbbbdc08f54",
            ],
            false,
        ),
    ];

    fn bytes(text: &str) -> Vec<u8> {
        hex::decode(text).expect("hex")
    }

    /// Encodes a point as a SubjectPublicKeyInfo (RFC 5480 §2).
    fn key(scheme: SignatureScheme, x: &str, y: &str) -> Vec<u8> {
        let prefix = match scheme {
            SignatureScheme::EcdsaP256 => "3059301306072a8648ce3d020106082a8648ce3d03010703420004",
            _ => "3076301006072a8648ce3d020106052b8104002203620004",
        };
        bytes(&[prefix, x, y].concat())
    }

    /// Encodes a DER INTEGER, with a leading zero only if needed to keep it positive.
    fn integer(number: &str) -> Vec<u8> {
        let mut number: Vec<u8> = bytes(number).into_iter().skip_while(|byte| *byte == 0).collect();
        if number[0] >= 0x80 {
            number.insert(0, 0);
        }
        value(2, &number)
    }

    fn value(tag: u8, content: &[u8]) -> Vec<u8> {
        [&[tag, u8::try_from(content.len()).expect("short")][..], content].concat()
    }

    #[test]
    fn signing_needs_a_valid_scalar_on_the_named_curve() {
        let curves = [&P256, &P384, &P521];
        let input = SignatureInput::Message(b"message");
        for curve in curves {
            let pair = curve.generate().expect("generates");
            let private = pair.private.expose();
            let signature = curve.sign(private, input).expect("signs");
            let public = aws_lc_rs::signature::UnparsedPublicKey::new(curve.verification, &pair.public);
            assert!(public.verify(b"message", &signature).is_ok());
            assert_eq!(curves.iter().filter(|other| other.sign(private, input).is_ok()).count(), 1);
            assert!((0..private.len()).all(|length| curve.sign(&private[..length], input).is_err()));

            let scalar = pki_file::ec_scalar(private, curve.oid).expect("has a scalar");
            let start = private.windows(scalar.len()).position(|window| window == scalar).expect("contains it");
            for byte in [0, 0xff] {
                let mut out_of_range = private.to_vec();
                out_of_range[start..start + scalar.len()].fill(byte);
                assert!(curve.sign(&out_of_range, input).is_err(), "{byte}");
            }
        }
    }

    #[test]
    fn matches_nist_vectors() {
        for (scheme, message, [x, y, r, s], passes) in SIG_VER {
            let key = key(scheme, x, y);
            let message = bytes(message);
            let signature = value(0x30, &[integer(r), integer(s)].concat());
            let result = scheme.verify(&key, SignatureInput::Message(&message), &signature);
            assert_eq!(result.is_ok(), passes, "{scheme:?} {r}");
            if scheme == SignatureScheme::EcdsaP256 {
                // Signatures by the cluster's own keys are verified with a different library, which must give the same
                // result.
                assert_eq!(crate::sign::verify_p256_spki(&key, &message, &signature), result, "{r}");
            }
        }
    }
}
