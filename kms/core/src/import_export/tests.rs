//! Tests for key import and export, using keys from RFCs, OpenSSL and Project Wycheproof.

use std::sync::OnceLock;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use types::KeyId;

use super::*;
use crate::CheckValue;

const ORIGIN: Origin = Origin::Imported { wrapping_key: KeyId([7; 16]), wrapping_version: 3 };

/// Returns a wrapping key version and its public key. It is cached because RSA key generation is slow.
fn wrapping() -> &'static (KeyMaterial, Vec<u8>) {
    static WRAPPING: OnceLock<(KeyMaterial, Vec<u8>)> = OnceLock::new();
    WRAPPING.get_or_init(|| {
        let algorithm = Algorithm::RsaAesKeyWrap3072Sha256;
        let NewMaterial { secret, public, .. } =
            NewMaterial::generate(algorithm).expect("key generation should succeed");
        (KeyMaterial::new(KeyId([7; 16]), 3, algorithm, secret.expose()).expect("locks"), public)
    })
}

fn read(algorithm: Algorithm, format: KeyFormat, input: &[u8]) -> Result<NewMaterial, Refusal> {
    NewMaterial::parse(algorithm, format, &SecretBytes::from_vec(input.to_vec()), ORIGIN)
}

#[track_caller]
fn assert_refused(algorithm: Algorithm, format: KeyFormat, input: &[u8], expected_text: &str) {
    let refusal = read(algorithm, format, input).expect_err("should be refused");
    assert_eq!(refusal.reason, Reason::InvalidArgument);
    assert!(refusal.message.contains(expected_text), "{}", refusal.message);
}

/// Simulates export from one cluster and import into another, for each importable algorithm.
#[test]
fn export_then_import_round_trips() {
    let (wrapping, recipient) = wrapping();
    let recipient = Recipient::parse(recipient).expect("valid recipient");
    for algorithm in Algorithm::ALL.iter().copied().filter(|candidate| candidate.key_type() != Some(KeyType::Rsa4096)) {
        let generated = NewMaterial::for_test(algorithm);
        let material = KeyMaterial::new(KeyId([1; 16]), 1, algorithm, generated.secret.expose()).expect("locks");
        let wrapped = wrap_export(&material, &recipient).expect("wraps");
        let imported = unwrap_import(wrapping, &wrapped, algorithm, KeyFormat::default_for(algorithm));
        if algorithm.purpose() == Purpose::Import {
            assert_eq!(imported.expect_err("should fail").reason, Reason::InvalidArgument, "{algorithm}");
            continue;
        }
        let imported = imported.expect("opens");
        // A separate HMAC key is not exported.
        assert_eq!(
            (&imported.secret.expose()[algorithm.hmac_key_bytes()..], &imported.public),
            (material.expose(), &generated.public),
            "{algorithm}"
        );
        assert_eq!((generated.origin, imported.origin), (Origin::Generated, ORIGIN), "{algorithm}");
        // Only an import key can unwrap.
        let refusal = unwrap_import(&material, &wrapped, algorithm, KeyFormat::default_for(algorithm))
            .expect_err("should be refused");
        assert_eq!(refusal.reason, Reason::WrongPurpose, "{algorithm}");
    }
    let long = vec![0; WRAPPED_KEY_BYTES_MAX + 1];
    let reason = |wrapped: &[u8]| {
        unwrap_import(wrapping, wrapped, Algorithm::Aes256Gcm, KeyFormat::Raw).map(drop).map_err(|error| error.reason)
    };
    assert_eq!(reason(&long), Err(Reason::LimitExceeded));
    assert_eq!(reason(&long[1..]), Err(Reason::InvalidCiphertext));
    assert_eq!(reason(&[]), Err(Reason::InvalidCiphertext));
}

#[test]
fn recipient_must_be_strong_rsa_key() {
    let other = KeyType::P256.generate().expect("key generation should succeed").public;
    // `openssl genpkey -algorithm RSA -pkeyopt rsa_keygen_bits:1024`
    let weak = hex::decode("30819f300d06092a864886f70d010101050003818d0030818902818100bad50cfdcde0f481bb33a57353a4e5b125935b241c6dca258fdabb2524e441db93776de8d4ad85f8036d9e96d17e84cb6f77e23ad949c09dea65f75f250fbf59afb5c392939555a3e93352da9cc51200733b635a7577fa5bd9fcfc50f1879d136a0a77b8568a2828644451a915348a5fbc6913129a9e48d90d2fb8a0b611c76f0203010001").expect("hex");
    for recipient in [&other[..], &weak, &[], b"-----BEGIN PUBLIC KEY-----"] {
        let refusal = Recipient::parse(recipient).expect_err("should be refused");
        assert!(refusal.reason == Reason::InvalidArgument && refusal.message.contains("2,048"), "{refusal}");
    }
    // Re-encoding a key must not change the digest that identifies the recipient.
    let der = &wrapping().1;
    let expected = Recipient::parse(der).expect("valid recipient");
    assert_eq!(expected.digest(), crypto::hash::sha256(der));
    assert_eq!(Recipient::parse(crate::public_key::to_pem(der).as_bytes()).as_ref(), Ok(&expected));
    let with_trailing_data = Recipient::parse(&[&der[..], b"more"].concat());
    assert!(with_trailing_data.is_err() || with_trailing_data == Ok(expected));
}

/// Other tools show only the DER key of a file that has a PEM key appended, so the export must never be wrapped for the
/// PEM key.
#[test]
fn trailing_pem_cannot_override_der_recipient() {
    let der = &wrapping().1;
    let other = KeyType::Rsa2048.generate().expect("key generation should succeed").public;
    let read = Recipient::parse(&[&der[..], crate::public_key::to_pem(&other).as_bytes()].concat());
    assert!(read.is_err() || read == Recipient::parse(der));
}

#[test]
fn imported_secret_must_have_valid_length() {
    // KMIP's secret data can have any length that fits in locked memory.
    for algorithm in Algorithm::ALL.iter().copied().filter(|algorithm| *algorithm != Algorithm::KmipSecretData) {
        let Some((min, bytes)) = algorithm.secret_lengths().map(|lengths| lengths.into_inner()) else { continue };
        let secret: Vec<u8> = (0..=u8::MAX).cycle().take(bytes).collect();
        for secret in [&secret[..min], &secret] {
            let imported = read(algorithm, KeyFormat::Raw, secret).expect("reads");
            let material = KeyMaterial::new(KeyId([1; 16]), 1, algorithm, imported.secret.expose());
            assert_eq!(material.expect("valid length").expose(), secret, "{algorithm}");
        }
        // A trailing newline is a common mistake.
        assert_refused(algorithm, KeyFormat::Raw, &[&secret[..], b"\n"].concat(), &format!("got {}", bytes + 1));
        assert_refused(algorithm, KeyFormat::Raw, &secret[1..min], &format!("got {}", min - 1));
        assert_refused(algorithm, KeyFormat::Raw, &[], "empty or too long");
        assert_refused(algorithm, KeyFormat::Pkcs8, &secret, "symmetric algorithm");
    }
    assert_refused(Algorithm::Ed25519, KeyFormat::Raw, &[1; 32], "cannot use the raw format");
    assert_refused(Algorithm::RsaAesKeyWrap3072Sha256, KeyFormat::Pkcs8, &[1; 32], "cannot be imported");
}

/// PKCS#8 from other tools, with or without optional fields, is normalized to the encoding of generated keys.
#[test]
fn pkcs8_is_normalized_and_must_match_algorithm() {
    // RFC 8410 §10.3: the same private key without and with its public key.
    let short = "302e020100300506032b657004220420d4ee72dbf913584ad5b6d8f1f769f8ad3afe7c28cbf1d4fbe097a88f44755842";
    let long = "3072020101300506032b657004220420d4ee72dbf913584ad5b6d8f1f769f8ad3afe7c28cbf1d4fbe097a88f44755842a01f\
                301d060a2a864886f70d01090914310f0c0d437572646c65204368616972738121001\
                9bf44096984cdfe8541bac167dc3b96c85086aa30b6b6cb0c5c38ad703166e1";
    let short = hex::decode(short).expect("hex");
    let long = hex::decode(long).expect("hex");
    let pkcs8 = |algorithm, input: &[u8]| read(algorithm, KeyFormat::Pkcs8, input);
    let minimal = pkcs8(Algorithm::Ed25519, &short).expect("reads");
    let other = pkcs8(Algorithm::Ed25519, &long);
    assert_eq!(other.expect("reads").secret.expose(), minimal.secret.expose());
    assert!(
        minimal
            .public
            .ends_with(&hex::decode("19bf44096984cdfe8541bac167dc3b96c85086aa30b6b6cb0c5c38ad703166e1").expect("hex"))
    );

    for algorithm in
        [Algorithm::Ed25519, Algorithm::EcdsaP256Sha256, Algorithm::EcdsaP384Sha384, Algorithm::RsaPss2048Sha256]
    {
        let generated = NewMaterial::generate(algorithm).expect("key generation should succeed");
        let secret = generated.secret.expose();
        assert_eq!(pkcs8(algorithm, secret).expect("reads").secret.expose(), secret, "{algorithm}");
        for malformed in [&[secret, &[0]].concat()[..], &secret[..secret.len() - 1], &secret[1..], &[]] {
            assert_refused(algorithm, KeyFormat::Pkcs8, malformed, "PKCS#8");
        }
        for other in Algorithm::ALL
            .iter()
            .filter(|minimal| minimal.key_type().is_some() && minimal.key_type() != algorithm.key_type())
        {
            assert!(pkcs8(*other, secret).is_err(), "{algorithm} as {other}");
        }
    }
    // `openssl genpkey -algorithm RSA -pkeyopt rsa_keygen_bits:2048 -pkeyopt rsa_keygen_pubexp:3`
    assert_refused(
        Algorithm::RsaPss2048Sha256,
        KeyFormat::Pkcs8,
        include_bytes!("../../testdata/rsa-exponent-3.der"),
        "65,537",
    );
}

/// Uses keys from RFC 7515 (A.3), RFC 7517 (A.3) and RFC 8037 (A.1), and an OpenSSL key with its PKCS#8 encoding.
#[test]
fn jwk_import_accepts_only_valid_keys() {
    let jwk = |algorithm, text: &str| read(algorithm, KeyFormat::Jwk, text.as_bytes());
    let d = "jpsQnnGQmL-YBIffH1136cspYG6-0iY7X1fCE9-E9LI";
    let x = "f83OJ3D2xF1Bg8vub9tLe1gHMzV76e8Tus9uPHvRVEU";
    let y = "x_FEzRu9m36HLN_tue659LNpXW6pCyStikYjKIWI5a0";
    let p256 = format!(r#"{{"kty":"EC","crv":"P-256","d":"{d}","x":"{x}","y":"{y}"}}"#);
    let read = jwk(Algorithm::EcdsaP256Sha256, &p256).expect("reads");
    let point = [x, y].map(|number| URL_SAFE_NO_PAD.decode(number).expect("base64url")).concat();
    assert!(read.public.ends_with(&point) && read.public.len() == 91);

    let p384 = r#"{"kty":"EC","crv":"P-384","d":"7QPlEn5rvU22R4BlwXKfGcD8HsFCziuujhN7Riefn4K0baC2wD-VC7BCj69AJYO7","x":"5IIVAWoYMDASqWwJHdCrnNqW-Jk5_8tnmY3tYYDLTsdnjA7gW7xFig1Tw-5pxNg6","y":"Ibn-oFVYT9VMaDbhxPQrAeTzxeLKOPlnoZRD-D8crRKqWDd-gRUBKtrgG3SoLiNj","alg":"ES384","use":"sig","kid":"a \"quoted\" name"}"#;
    let pkcs8 = "3081b6020100301006072a8648ce3d020106052b8104002204819e30819b0201010430ed03e5127e6bbd4db6478065c1729f19c0fc1ec142ce2bae8e137b46279f9f82b46da0b6c03f950bb0428faf402583bba16403620004e48215016a18303012a96c091dd0ab9cda96f89939ffcb67998ded6180cb4ec7678c0ee05bbc458a0d53c3ee69c4d83a21b9fea055584fd54c6836e1c4f42b01e4f3c5e2ca38f967a19443f83f1cad12aa58377e8115012adae01b74a82e2363";
    let read = jwk(Algorithm::EcdsaP384Sha384, p384).expect("reads");
    assert_eq!(hex::encode(read.secret.expose()), pkcs8);

    let ed25519 = r#"{"kty":"OKP","crv":"Ed25519","d":"nWGxne_9WmC6hEr0kuwsxERJxWl7MmkZcDusAxyuf2A","x":"11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"}"#;
    let read = jwk(Algorithm::Ed25519, ed25519).expect("reads");
    assert!(
        read.secret
            .expose()
            .ends_with(&URL_SAFE_NO_PAD.decode("nWGxne_9WmC6hEr0kuwsxERJxWl7MmkZcDusAxyuf2A").expect("base64url"))
    );

    let hmac = r#"{"kty":"oct","k":"AyM1SysPpbyDfgZld3umj1qzKObwVMkoqQ-EstJQLr_T-1qS0gZH75aKtMN3Yj0iPS4hcgUuTwjAzZr1Z9CAow","kid":"HMAC key used in JWS spec Appendix A.1 example"}"#;
    assert_eq!(jwk(Algorithm::HmacSha512, hmac).expect("reads").secret.expose()[..4], [3, 0x23, 0x35, 0x4b]);

    assert_refused(Algorithm::Aes256Gcm, KeyFormat::Jwk, hmac.as_bytes(), "got 64");
    for (algorithm, text) in [
        (Algorithm::HmacSha512, hmac.replace("\"k\":\"A", "\"k\":\"A=")),
        (Algorithm::HmacSha512, hmac.replace("\"k\":\"A", "\"k\":\"\\u0041")),
        (Algorithm::HmacSha512, hmac.replace("oct", "OCT")),
        (Algorithm::HmacSha512, hmac.replace("{", r#"{"alg":"HS256","#)),
        (Algorithm::HmacSha512, hmac.replace("{", r#"{"kty":"oct","#)),
        (Algorithm::HmacSha512, format!("[{hmac}]")),
        (Algorithm::Ed25519, p256.clone()),
        (Algorithm::Ed25519, ed25519.replace("\"x\":\"11", "\"x\":\"12")),
        (Algorithm::Ed25519, ed25519.replace("\"d\"", "\"D\"")),
        (Algorithm::EcdsaP384Sha384, p384.replace("ES384", "ES256")),
        (Algorithm::EcdsaP384Sha384, p384.replace("sig", "enc")),
        (Algorithm::EcdsaP384Sha384, p384.replace("P-384", "P-256")),
        (Algorithm::EcdsaP256Sha256, p256.replace("jpsQ", "AAAAjpsQ")),
        (Algorithm::EcdsaP256Sha256, p256.replace("jpsQ", "jpsR")),
    ] {
        assert_refused(algorithm, KeyFormat::Jwk, text.as_bytes(), "JWK");
    }
}

/// Adding the seed to the exported public JWK gives a private JWK of RFC 9964.
#[test]
fn ml_dsa_jwk_imports_only_with_its_own_seed() {
    let algorithm = Algorithm::MlDsa65;
    let generated = NewMaterial::generate(algorithm).expect("key generation should succeed");
    let public = crate::public_key::to_jwk(algorithm, &generated.public, "k").expect("has a JWK");
    assert!(public.starts_with(r#"{"alg":"ML-DSA-65","kid":"k","kty":"AKP","pub":""#), "{public}");
    let with_seed = |seed: &[u8]| public.replace('{', &format!(r#"{{"priv":"{}","#, URL_SAFE_NO_PAD.encode(seed)));
    let private = with_seed(&generated.secret.expose()[22..]);
    let imported = read(algorithm, KeyFormat::Jwk, private.as_bytes()).expect("reads");
    assert_eq!(imported.secret.expose(), generated.secret.expose());
    assert_refused(algorithm, KeyFormat::Jwk, with_seed(&[0; 32]).as_bytes(), "JWK");
    assert_refused(algorithm, KeyFormat::Jwk, public.as_bytes(), "seed");
    assert_refused(Algorithm::MlDsa87, KeyFormat::Jwk, private.as_bytes(), "parameter set");
}

/// Imports Project Wycheproof's private keys both as PKCS#8 and as JWKs.
#[test]
fn rsa_pkcs8_and_jwk_imports_match() {
    use wycheproof::rsa_oaep::{TestName, TestSet};
    for (name, algorithm) in [
        (TestName::Rsa2048Sha256Mgf1Sha256, Algorithm::RsaOaep2048Sha256),
        (TestName::Rsa3072Sha256Mgf1Sha256, Algorithm::RsaOaep3072Sha256),
        (TestName::Rsa4096Sha256Mgf1Sha256, Algorithm::RsaOaep4096Sha256),
    ] {
        let set = TestSet::load(name).expect("loads");
        let group = set.test_groups.first().expect("test set should have a group");
        let from_pkcs8 = read(algorithm, KeyFormat::Pkcs8, &group.pkcs8).expect("reads");
        let jwk = group.jwk.as_ref().expect("group should have a JWK");
        let numbers = [&jwk.n, &jwk.d, &jwk.p, &jwk.q, &jwk.dp, &jwk.dq, &jwk.qi];
        let [n, d, p, q, dp, dq, qi] = numbers.map(|number| URL_SAFE_NO_PAD.encode(number));
        let text = format!(
            r#"{{"kty":"RSA","use":"enc","alg":"{}","n":"{n}","e":"AQAB","d":"{d}","p":"{p}","q":"{q}","dp":"{dp}","dq":"{dq}","qi":"{qi}"}}"#,
            jwk.alg
        );
        let from_jwk = read(algorithm, KeyFormat::Jwk, text.as_bytes()).expect("reads");
        assert_eq!(
            (from_pkcs8.secret.expose(), &from_pkcs8.public),
            (from_jwk.secret.expose(), &from_jwk.public),
            "{algorithm}"
        );
        for (from, to) in
            [("\"qi\"", "\"oth\":[],\"qi\""), ("\"dp\"", "\"dP\""), ("\"e\":\"AQAB\"", "\"e\":\"Aw\""), ("enc", "sig")]
        {
            assert_refused(algorithm, KeyFormat::Jwk, text.replace(from, to).as_bytes(), "JWK");
        }
        // A JWK marked for encryption cannot be imported as a signing key.
        let signing_algorithm = Algorithm::ALL
            .iter()
            .find(|from_pkcs8| from_pkcs8.key_type() == algorithm.key_type())
            .expect("a signing algorithm should exist for this key type");
        assert_refused(*signing_algorithm, KeyFormat::Jwk, text.as_bytes(), "JWK");
    }
}

/// Checks each value of the worked example in `docs/spec/import.md`.
#[test]
fn import_matches_spec_example() {
    let spec = include_str!("../../../../docs/spec/import.md");
    let value = |name: &str| {
        let mut lines = spec.lines().skip_while(|line| !line.starts_with(&format!("{name}  ")));
        let first = lines.next().unwrap_or_default().trim_start_matches(name);
        let continuation = lines.take_while(|line| line.starts_with("   "));
        let text: String = std::iter::once(first).chain(continuation).map(str::trim).collect();
        assert!(!text.is_empty(), "`{name}` is not in the example");
        text
    };
    let bytes = |name: &str| hex::decode(value(name)).expect("hexadecimal");
    let private = include_bytes!("../../testdata/wrapping-key.der");
    let wrapping = KeyMaterial::new(KeyId([7; 16]), 3, Algorithm::RsaAesKeyWrap3072Sha256, private).expect("locks");
    let oaep_ciphertext = bytes("RSA-OAEP");
    let wrapped_key = bytes("AES-KWP");
    let key = crypto::asymmetric::oaep_decrypt(private, &[], &oaep_ciphertext).expect("opens");
    assert_eq!(key.expose(), bytes("transport key"));
    let key = crypto::Secret::from_slice(key.expose()).expect("256 bits");
    assert_eq!(key_wrap::kwp_wrap(&key, &bytes("material")).as_ref(), Ok(&wrapped_key));
    let wrapped = [oaep_ciphertext, wrapped_key].concat();
    let imported = unwrap_import(&wrapping, &wrapped, Algorithm::Aes256Gcm, KeyFormat::Raw).expect("opens");
    assert_eq!(imported.secret.expose(), bytes("material"));
    let check_value = CheckValue::from_secret(Algorithm::Aes256Gcm, imported.secret.expose()).map(CheckValue::to_hex);
    assert_eq!(check_value.as_deref(), Some(value("check value").as_str()));
}
