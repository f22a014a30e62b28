//! Keys from elsewhere and to there, against those of RFCs, OpenSSL and Project Wycheproof.

use std::sync::OnceLock;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use types::KeyId;

use super::*;
use crate::CheckValue;

const ORIGIN: Origin = Origin::Imported { wrapping_key: KeyId([7; 16]), wrapping_version: 3 };

/// A version of a wrapping key, and its public half. Made once: RSA takes its time.
fn wrapping() -> &'static (KeyMaterial, Vec<u8>) {
    static WRAPPING: OnceLock<(KeyMaterial, Vec<u8>)> = OnceLock::new();
    WRAPPING.get_or_init(|| {
        let algorithm = Algorithm::RsaAesKeyWrap3072Sha256;
        let NewMaterial { secret, public, .. } = NewMaterial::draw(algorithm).expect("draws");
        (KeyMaterial::new(KeyId([7; 16]), 3, algorithm, secret.expose()).expect("locks"), public)
    })
}

fn read(algorithm: Algorithm, format: KeyFormat, given: &[u8]) -> Result<NewMaterial, Refusal> {
    NewMaterial::read(algorithm, format, &SecretBytes::from_vec(given.to_vec()), ORIGIN)
}

#[track_caller]
fn refused(algorithm: Algorithm, format: KeyFormat, given: &[u8], says: &str) {
    let refusal = read(algorithm, format, given).expect_err("is refused");
    assert_eq!(refusal.reason, Reason::InvalidArgument);
    assert!(refusal.message.contains(says), "{}", refusal.message);
}

/// Exported by one cluster and imported by another, of each algorithm that may be.
#[test]
fn a_key_goes_out_and_comes_in_as_the_same() {
    let (wrapping, recipient) = wrapping();
    let recipient = Recipient::parse(recipient).expect("is one");
    for algorithm in Algorithm::ALL.iter().copied().filter(|one| one.key_type() != Some(KeyType::Rsa4096)) {
        let drawn = NewMaterial::draw(algorithm).expect("draws");
        let material = KeyMaterial::new(KeyId([1; 16]), 1, algorithm, drawn.secret.expose()).expect("locks");
        let wrapped = wrap_export(&material, &recipient).expect("wraps");
        let came = unwrap_import(wrapping, &wrapped, algorithm, KeyFormat::of(algorithm));
        if algorithm.purpose() == Purpose::Import {
            assert_eq!(came.expect_err("never").reason, Reason::InvalidArgument, "{algorithm}");
            continue;
        }
        let came = came.expect("opens");
        assert_eq!((came.secret.expose(), &came.public), (drawn.secret.expose(), &drawn.public), "{algorithm}");
        assert_eq!((drawn.origin, came.origin), (Origin::Generated, ORIGIN), "{algorithm}");
        // Under a key that is for something else nothing is unwrapped.
        let refusal = unwrap_import(&material, &wrapped, algorithm, KeyFormat::of(algorithm)).expect_err("is refused");
        assert_eq!(refusal.reason, Reason::WrongPurpose, "{algorithm}");
    }
    let long = vec![0; WRAPPED_KEY_BYTES_MAX + 1];
    let reason = |wrapped: &[u8]| {
        unwrap_import(wrapping, wrapped, Algorithm::Aes256Gcm, KeyFormat::Raw).map(drop).map_err(|why| why.reason)
    };
    assert_eq!(reason(&long), Err(Reason::LimitExceeded));
    assert_eq!(reason(&long[1..]), Err(Reason::InvalidCiphertext));
    assert_eq!(reason(&[]), Err(Reason::InvalidCiphertext));
}

#[test]
fn a_recipient_is_an_rsa_key_of_some_strength() {
    let other = KeyType::P256.generate().expect("draws").public;
    // `openssl genpkey -algorithm RSA -pkeyopt rsa_keygen_bits:1024`
    let weak = hex::decode("30819f300d06092a864886f70d010101050003818d0030818902818100bad50cfdcde0f481bb33a57353a4e5b125935b241c6dca258fdabb2524e441db93776de8d4ad85f8036d9e96d17e84cb6f77e23ad949c09dea65f75f250fbf59afb5c392939555a3e93352da9cc51200733b635a7577fa5bd9fcfc50f1879d136a0a77b8568a2828644451a915348a5fbc6913129a9e48d90d2fb8a0b611c76f0203010001").expect("hex");
    for recipient in [&other[..], &weak, &[], b"-----BEGIN PUBLIC KEY-----"] {
        let refusal = Recipient::parse(recipient).expect_err("is refused");
        assert!(refusal.reason == Reason::InvalidArgument && refusal.message.contains("2,048"), "{refusal}");
    }
    // Nobody hides who it was by writing a key in another way.
    let der = &wrapping().1;
    let known = Recipient::parse(der).expect("is one");
    assert_eq!(known.digest(), crypto::hash::sha256(der));
    assert_eq!(Recipient::parse(crate::public::to_pem(der).as_bytes()).as_ref(), Ok(&known));
    let followed = Recipient::parse(&[&der[..], b"more"].concat());
    assert!(followed.is_err() || followed == Ok(known));
}

/// Whoever checks the file with another tool is shown the key in DER, and must not hand a secret to somebody else.
#[test]
fn a_recipient_in_der_is_not_replaced_by_one_in_pem_behind_it() {
    let der = &wrapping().1;
    let other = KeyType::Rsa2048.generate().expect("draws").public;
    let read = Recipient::parse(&[&der[..], crate::public::to_pem(&other).as_bytes()].concat());
    assert!(read.is_err() || read == Recipient::parse(der));
}

#[test]
fn a_secret_has_its_length_and_no_other() {
    for algorithm in Algorithm::ALL.iter().copied() {
        let Some((min, bytes)) = algorithm.secret_lengths().map(|lengths| lengths.into_inner()) else { continue };
        let secret: Vec<u8> = (0..=u8::MAX).cycle().take(bytes).collect();
        for secret in [&secret[..min], &secret] {
            assert_eq!(read(algorithm, KeyFormat::Raw, secret).expect("reads").secret.expose(), secret, "{algorithm}");
            assert!(KeyMaterial::new(KeyId([1; 16]), 1, algorithm, secret).is_ok(), "{algorithm}");
        }
        // A line break at the end of a file is the usual slip.
        refused(algorithm, KeyFormat::Raw, &[&secret[..], b"\n"].concat(), &format!("this one has {}", bytes + 1));
        refused(algorithm, KeyFormat::Raw, &secret[1..min], &format!("this one has {}", min - 1));
        refused(algorithm, KeyFormat::Raw, &[], "no key");
        refused(algorithm, KeyFormat::Pkcs8, &secret, "no private keys");
    }
    refused(Algorithm::Ed25519, KeyFormat::Raw, &[1; 32], "never raw");
    refused(Algorithm::RsaAesKeyWrap3072Sha256, KeyFormat::Pkcs8, &[1; 32], "made here");
}

/// What other tools write, with more or less in it, becomes what a node would have written.
#[test]
fn a_private_key_is_written_anew_and_is_of_its_algorithm() {
    // RFC 8410 §10.3: the same key without and with its public half.
    let short = "302e020100300506032b657004220420d4ee72dbf913584ad5b6d8f1f769f8ad3afe7c28cbf1d4fbe097a88f44755842";
    let long = "3072020101300506032b657004220420d4ee72dbf913584ad5b6d8f1f769f8ad3afe7c28cbf1d4fbe097a88f44755842a01f\
                301d060a2a864886f70d01090914310f0c0d437572646c65204368616972738121001\
                9bf44096984cdfe8541bac167dc3b96c85086aa30b6b6cb0c5c38ad703166e1";
    let (short, long) = (hex::decode(short).expect("hex"), hex::decode(long).expect("hex"));
    let pkcs8 = |algorithm, given: &[u8]| read(algorithm, KeyFormat::Pkcs8, given);
    let (one, other) = (pkcs8(Algorithm::Ed25519, &short).expect("reads"), pkcs8(Algorithm::Ed25519, &long));
    assert_eq!(other.expect("reads").secret.expose(), one.secret.expose());
    assert!(
        one.public
            .ends_with(&hex::decode("19bf44096984cdfe8541bac167dc3b96c85086aa30b6b6cb0c5c38ad703166e1").expect("hex"))
    );

    for algorithm in
        [Algorithm::Ed25519, Algorithm::EcdsaP256Sha256, Algorithm::EcdsaP384Sha384, Algorithm::RsaPss2048Sha256]
    {
        let drawn = NewMaterial::draw(algorithm).expect("draws");
        let secret = drawn.secret.expose();
        assert_eq!(pkcs8(algorithm, secret).expect("reads").secret.expose(), secret, "{algorithm}");
        for wrong in [&[secret, &[0]].concat()[..], &secret[..secret.len() - 1], &secret[1..], &[]] {
            refused(algorithm, KeyFormat::Pkcs8, wrong, "PKCS#8");
        }
        for other in
            Algorithm::ALL.iter().filter(|one| one.key_type().is_some() && one.key_type() != algorithm.key_type())
        {
            assert!(pkcs8(*other, secret).is_err(), "{algorithm} as {other}");
        }
    }
    // `openssl genpkey -algorithm RSA -pkeyopt rsa_keygen_bits:2048 -pkeyopt rsa_keygen_pubexp:3`
    refused(Algorithm::RsaPss2048Sha256, KeyFormat::Pkcs8, include_bytes!("../testdata/rsa-exponent-3.der"), "65,537");
}

/// Keys of RFC 7515 (A.3), RFC 7517 (A.3) and RFC 8037 (A.1), and one of OpenSSL's with its PKCS#8.
#[test]
fn a_jwk_is_the_key_that_it_says() {
    let jwk = |algorithm, text: &str| read(algorithm, KeyFormat::Jwk, text.as_bytes());
    let (d, x) = ("jpsQnnGQmL-YBIffH1136cspYG6-0iY7X1fCE9-E9LI", "f83OJ3D2xF1Bg8vub9tLe1gHMzV76e8Tus9uPHvRVEU");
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

    refused(Algorithm::Aes256Gcm, KeyFormat::Jwk, hmac.as_bytes(), "this one has 64");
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
        refused(algorithm, KeyFormat::Jwk, text.as_bytes(), "JWK");
    }
}

/// Project Wycheproof's private keys, each as PKCS#8 and as a JWK.
#[test]
fn an_rsa_key_is_the_same_in_both_formats() {
    use wycheproof::rsa_oaep::{TestName, TestSet};
    for (name, algorithm) in [
        (TestName::Rsa2048Sha256Mgf1Sha256, Algorithm::RsaOaep2048Sha256),
        (TestName::Rsa3072Sha256Mgf1Sha256, Algorithm::RsaOaep3072Sha256),
        (TestName::Rsa4096Sha256Mgf1Sha256, Algorithm::RsaOaep4096Sha256),
    ] {
        let set = TestSet::load(name).expect("loads");
        let group = set.test_groups.first().expect("a group");
        let one = read(algorithm, KeyFormat::Pkcs8, &group.pkcs8).expect("reads");
        let jwk = group.jwk.as_ref().expect("a JWK");
        let numbers = [&jwk.n, &jwk.d, &jwk.p, &jwk.q, &jwk.dp, &jwk.dq, &jwk.qi];
        let [n, d, p, q, dp, dq, qi] = numbers.map(|number| URL_SAFE_NO_PAD.encode(number));
        let text = format!(
            r#"{{"kty":"RSA","use":"enc","alg":"{}","n":"{n}","e":"AQAB","d":"{d}","p":"{p}","q":"{q}","dp":"{dp}","dq":"{dq}","qi":"{qi}"}}"#,
            jwk.alg
        );
        let other = read(algorithm, KeyFormat::Jwk, text.as_bytes()).expect("reads");
        assert_eq!((one.secret.expose(), &one.public), (other.secret.expose(), &other.public), "{algorithm}");
        for (from, to) in
            [("\"qi\"", "\"oth\":[],\"qi\""), ("\"dp\"", "\"dP\""), ("\"e\":\"AQAB\"", "\"e\":\"Aw\""), ("enc", "sig")]
        {
            refused(algorithm, KeyFormat::Jwk, text.replace(from, to).as_bytes(), "JWK");
        }
        // A key for encryption does not become one for signatures.
        let signs = Algorithm::ALL.iter().find(|one| one.key_type() == algorithm.key_type()).expect("there is one");
        refused(*signs, KeyFormat::Jwk, text.as_bytes(), "JWK");
    }
}

/// The worked example of `docs/spec/import.md`, value by value.
#[test]
fn the_page_is_what_the_code_does() {
    let page = include_str!("../../docs/spec/import.md");
    let value = |name: &str| {
        let mut lines = page.lines().skip_while(|line| !line.starts_with(&format!("{name}  ")));
        let first = lines.next().unwrap_or_default().trim_start_matches(name);
        let more = lines.take_while(|line| line.starts_with("   "));
        let text: String = std::iter::once(first).chain(more).map(str::trim).collect();
        assert!(!text.is_empty(), "`{name}` is not in the example");
        text
    };
    let bytes = |name: &str| hex::decode(value(name)).expect("hexadecimal");
    let private = include_bytes!("../testdata/wrapping-key.der");
    let wrapping = KeyMaterial::new(KeyId([7; 16]), 3, Algorithm::RsaAesKeyWrap3072Sha256, private).expect("locks");
    let (for_key, wrapped_key) = (bytes("RSA-OAEP"), bytes("AES-KWP"));
    let key = crypto::asymmetric::oaep_decrypt(private, &[], &for_key).expect("opens");
    assert_eq!(key.expose(), bytes("transport key"));
    let key = crypto::Secret::from_slice(key.expose()).expect("256 bits");
    assert_eq!(key_wrap::kwp_wrap(&key, &bytes("material")).as_ref(), Ok(&wrapped_key));
    let wrapped = [for_key, wrapped_key].concat();
    let came = unwrap_import(&wrapping, &wrapped, Algorithm::Aes256Gcm, KeyFormat::Raw).expect("opens");
    assert_eq!(came.secret.expose(), bytes("material"));
    let check_value = CheckValue::of_secret(Algorithm::Aes256Gcm, came.secret.expose()).map(CheckValue::to_hex);
    assert_eq!(check_value.as_deref(), Some(value("check value").as_str()));
}
