//! Public key encodings for clients that verify or encrypt offline: PEM (RFC 7468) and JWK (RFC 7517). Public keys are
//! stored as DER SubjectPublicKeyInfo.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use crypto::asymmetric::{self, KeyType, MlDsaParameters, SignatureScheme};
use crypto::hash::HashFunction;
use pem::{EncodeConfig, LineEnding, Pem};

use crate::{Algorithm, Primitive, Suite};

/// Maximum length of a SubjectPublicKeyInfo, except for ML-DSA. A 4,096-bit RSA key takes 550 bytes.
pub const PUBLIC_BYTES_MAX: usize = 600;

/// Returns the maximum length of an algorithm's SubjectPublicKeyInfo.
#[must_use]
pub fn max_bytes(algorithm: Algorithm) -> usize {
    match algorithm.key_type() {
        Some(KeyType::MlDsa(parameters)) => parameters.spki_bytes(),
        _ => PUBLIC_BYTES_MAX,
    }
}

/// Encodes a public key as a `-----BEGIN PUBLIC KEY-----` PEM block with LF line endings.
#[must_use]
pub fn to_pem(spki: &[u8]) -> String {
    pem::encode_config(&Pem::new("PUBLIC KEY", spki), EncodeConfig::new().set_line_ending(LineEnding::LF))
}

/// Encodes a public key as a JWK with sorted members. Returns `None` for a symmetric algorithm or a malformed key.
///
/// `kid` must not contain characters that need JSON escaping. Resource names never do.
#[must_use]
pub fn to_jwk(algorithm: Algorithm, spki: &[u8], kid: &str) -> Option<String> {
    let (Some(alg), usage) = jose_names(algorithm) else { return None };
    let encode = |bytes: &[u8]| URL_SAFE_NO_PAD.encode(bytes);
    let point = |curve: &str, bytes: usize| {
        let (x, y) =
            spki.len().checked_sub(2 * bytes).and_then(|offset| spki.get(offset..))?.split_at_checked(bytes)?;
        Some(format!(
            r#""crv":"{curve}","kid":"{kid}","kty":"EC","use":"{usage}","x":"{}","y":"{}""#,
            encode(x),
            encode(y)
        ))
    };
    let members = match algorithm.key_type()? {
        KeyType::P256 => point("P-256", 32)?,
        KeyType::P384 => point("P-384", 48)?,
        KeyType::P521 => point("P-521", 66)?,
        KeyType::Ed25519 => {
            let x = spki.last_chunk::<32>()?;
            format!(r#""crv":"Ed25519","kid":"{kid}","kty":"OKP","use":"{usage}","x":"{}""#, encode(x))
        }
        KeyType::Rsa2048 | KeyType::Rsa3072 | KeyType::Rsa4096 => {
            let (n, e) = asymmetric::rsa_components(spki)?;
            format!(r#""e":"{}","kid":"{kid}","kty":"RSA","n":"{}","use":"{usage}""#, encode(&e), encode(&n))
        }
        KeyType::MlDsa(parameters) => {
            let public = encode(parameters.raw_public_key(spki)?);
            format!(r#""kid":"{kid}","kty":"AKP","pub":"{public}","use":"{usage}""#)
        }
    };
    Some(format!(r#"{{"alg":"{alg}",{members}}}"#))
}

/// Returns the JOSE `alg` (RFC 7518, RFC 8037, RFC 9964), if one exists, and the `use` value for an algorithm.
pub(crate) fn jose_names(algorithm: Algorithm) -> (Option<&'static str>, &'static str) {
    let alg = match algorithm.primitive() {
        Primitive::Sign(_, SignatureScheme::Ed25519) => "EdDSA",
        Primitive::Sign(_, SignatureScheme::EcdsaP256) => "ES256",
        Primitive::Sign(_, SignatureScheme::EcdsaP384) => "ES384",
        Primitive::Sign(_, SignatureScheme::EcdsaP521) => "ES512",
        Primitive::Sign(_, SignatureScheme::RsaPss(HashFunction::Sha256)) => "PS256",
        Primitive::Sign(_, SignatureScheme::RsaPss(HashFunction::Sha384)) => "PS384",
        Primitive::Sign(_, SignatureScheme::RsaPss(HashFunction::Sha512)) => "PS512",
        Primitive::Sign(_, SignatureScheme::RsaPkcs1(HashFunction::Sha256)) => "RS256",
        Primitive::Sign(_, SignatureScheme::RsaPkcs1(HashFunction::Sha384)) => "RS384",
        Primitive::Sign(_, SignatureScheme::RsaPkcs1(HashFunction::Sha512)) => "RS512",
        Primitive::Sign(_, SignatureScheme::MlDsa(MlDsaParameters::MlDsa44)) => "ML-DSA-44",
        Primitive::Sign(_, SignatureScheme::MlDsa(MlDsaParameters::MlDsa65)) => "ML-DSA-65",
        Primitive::Sign(_, SignatureScheme::MlDsa(MlDsaParameters::MlDsa87)) => "ML-DSA-87",
        Primitive::Mac(HashFunction::Sha256) => "HS256",
        Primitive::Mac(HashFunction::Sha384) => "HS384",
        Primitive::Mac(HashFunction::Sha512) => "HS512",
        Primitive::Oaep(_) | Primitive::KeyWrap(_) => return (Some("RSA-OAEP-256"), "enc"),
        Primitive::Encrypt(Suite::Aes256Gcm) => return (Some("A256GCM"), "enc"),
        Primitive::Encrypt(Suite::ChaCha20Poly1305) | Primitive::Ff1 | Primitive::Siv => return (None, "enc"),
        Primitive::VaultEncrypt(_) | Primitive::Kmip => return (None, "enc"),
        Primitive::Token => return (None, "sig"),
    };
    (Some(alg), "sig")
}

/// Extracts the DER SubjectPublicKeyInfo from PEM text (RFC 7468).
#[must_use]
pub fn from_pem(text: &[u8]) -> Option<Vec<u8>> {
    crypto::pki_file::public_key(text).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Uses the public key of RFC 8032 test 1, from RFC 8037 appendix A.2.
    #[test]
    fn encodings_match_rfc_8037_vector() {
        let prefix = hex::decode("302a300506032b6570032100").expect("hex");
        let key = hex::decode("d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a").expect("hex");
        let spki = [prefix, key].concat();
        let expected = r#"{"alg":"EdDSA","crv":"Ed25519","kid":"k","kty":"OKP","use":"sig","x":"11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"}"#;
        assert_eq!(to_jwk(Algorithm::Ed25519, &spki, "k").as_deref(), Some(expected));
        let pem = "-----BEGIN PUBLIC KEY-----\nMCowBQYDK2VwAyEA11qYAYKxCrfVS/7TyWQHOg7hcvPapiMlrwIaaPcHURo=\n-----END PUBLIC KEY-----\n";
        assert_eq!(to_pem(&spki), pem);
    }

    /// The JWK members must match the coordinates, or the modulus and exponent, at the end of the DER encoding.
    #[test]
    fn jwk_members_match_der() {
        let member = |jwk: &str, name: &str| {
            let rest = jwk.split_once(&format!("\"{name}\":\""))?.1;
            rest.split_once('"').map(|(value, _)| value.to_owned())
        };
        let bytes = |jwk: &str, name: &str| {
            member(jwk, name).map(|text| URL_SAFE_NO_PAD.decode(text).expect("base64url")).unwrap_or_default()
        };
        for (algorithm, kty, crv, alg, usage) in [
            (Algorithm::EcdsaP256Sha256, "EC", "P-256", "ES256", "sig"),
            (Algorithm::EcdsaP384Sha384, "EC", "P-384", "ES384", "sig"),
            (Algorithm::RsaPss2048Sha256, "RSA", "", "PS256", "sig"),
            (Algorithm::RsaPss3072Sha256, "RSA", "", "PS256", "sig"),
            (Algorithm::RsaPkcs12048Sha256, "RSA", "", "RS256", "sig"),
            (Algorithm::RsaOaep2048Sha256, "RSA", "", "RSA-OAEP-256", "enc"),
        ] {
            let public = crate::NewMaterial::for_test(algorithm).public;
            let jwk = to_jwk(algorithm, &public, "k").expect("key pair should have a JWK");
            for (name, expected) in [("kty", kty), ("crv", crv), ("alg", alg), ("use", usage)] {
                assert_eq!(member(&jwk, name).unwrap_or_default(), expected, "{jwk}");
            }
            if kty == "EC" {
                let point = [vec![4], bytes(&jwk, "x"), bytes(&jwk, "y")].concat();
                assert!(public.ends_with(&point), "{jwk}");
            } else {
                let n = bytes(&jwk, "n");
                let e = bytes(&jwk, "e");
                // Both values are DER integers. The modulus has a leading zero byte because its high bit is set.
                let suffix = [&[0], &n[..], &[2, 3], &e].concat();
                assert!(public.ends_with(&suffix) && e == [1, 0, 1], "{jwk}");
            }
        }
        let names: Vec<_> = Algorithm::ALL.iter().filter_map(|algorithm| jose_names(*algorithm).0).collect();
        let expected = "A256GCM HS256 HS384 HS512 EdDSA ES256 ES384 PS256 PS256 PS512 RS256 RS256 RS512 RSA-OAEP-256 \
                        RSA-OAEP-256 RSA-OAEP-256 RSA-OAEP-256 RSA-OAEP-256 PS256 RS256 ML-DSA-44 ML-DSA-65 ML-DSA-87 \
                        HS256 EdDSA ES256 ES384 ES512 PS256 PS256 PS256 PS256 PS256 PS256 ES512";
        assert_eq!(names.join(" "), expected);
    }

    #[test]
    fn asymmetric_algorithms_have_der_and_jwk() {
        for algorithm in Algorithm::ALL.iter().filter(|algorithm| algorithm.key_type() != Some(KeyType::Rsa4096)) {
            let public = crate::NewMaterial::for_test(*algorithm).public;
            let jwk = to_jwk(*algorithm, &public, "k");
            assert_eq!(jwk.is_some(), algorithm.key_type().is_some(), "{algorithm}");
            assert_eq!(public.is_empty(), algorithm.key_type().is_none(), "{algorithm}");
            assert!(public.len() <= max_bytes(*algorithm), "{algorithm}: {}", public.len());
            if let Some(jwk) = jwk {
                assert!(jwk.contains(r#""alg":""#) && jwk.contains(r#""kid":"k""#), "{jwk}");
                assert_eq!(to_jwk(*algorithm, &public[..public.len() / 8], "k"), None, "{algorithm}");
            }
        }
    }
}
