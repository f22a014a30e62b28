//! Fuzz targets for ciphertext v1 and related formats. Any ciphertext that decrypts must re-encrypt to the same bytes,
//! which detects both forgeries and non-canonical encodings.

use std::sync::OnceLock;

use ::crypto::asymmetric::{KeyType, canonical_rsa_spki};
use ::crypto::{Secret, SecretBytes, key_wrap};
use ::kms::envelope::{ENVELOPE_HEADER_BYTES, encrypt_file};
use ::kms::masking::{Masker, MaskingSettings, Template};
use ::kms::wrapping::{self, MaterialWrapContext, RootWrapContext};
use ::kms::{
    Algorithm, Binding, Ciphertext, CiphertextKind, EncryptionContext, EnvelopeHeader, HEADER_BYTES, KeyFormat,
    KeyMaterial, MessageOrDigest, NewMaterial, Origin, Recipient, StreamDecryptor, StreamEncryptor, UnaryCipher,
};
use ::types::{ClusterId, KeyId, Labels, NamespaceName, Reason, Refusal};

use super::{join_chunks, split_chunk, text};
use crate::Target;

const HEADER_TOKENS: &[&[u8]] = &[
    b"CHCY\x01\x00",
    b"CHCY\x01\x01",
    b"CHCY\x01\x03",
    b"CHCY\x02\x00",
    b"KC-XAES1",
    b"\x00\x00\x00\x8a",
    &[0x10; 16],
];

/// A unary ciphertext.
pub(super) const CIPHERTEXT: Target = Target::new("kms-ciphertext", ciphertext, || {
    let seeds = materials().iter().flat_map(|material| encrypt_both_ways(material, [8; 32], b"attack at dawn"));
    seeds.chain([read_test_vector("unary-too-long.bin").chunks(200).next().unwrap().to_vec()]).collect()
})
.tokens(HEADER_TOKENS);

/// A stream ciphertext. The first byte sets where the body is split into two chunks.
pub(super) const STREAM: Target = Target::new("kms-stream", stream, || {
    materials()
        .iter()
        .flat_map(|material| {
            [&b""[..], b"attack at dawn"].map(|plain| with_split_offset(7, &encrypt_stream(material, plain, [8; 32])))
        })
        .collect()
})
.tokens(HEADER_TOKENS);

/// An envelope file encrypted under a data key.
pub(super) const ENVELOPE: Target = Target::new("kms-envelope", envelope, || {
    materials()
        .iter()
        .map(|material| with_split_offset(9, &envelope_file(material, b"attack at dawn")))
        .chain([with_split_offset(0, &read_test_vector("envelope-standard-two-segments.bin")[..600])])
        .collect()
})
.tokens(HEADER_TOKENS);

/// Wrapped keys as stored in the replicated state and on disk.
pub(super) const WRAPPED: Target = Target::new("kms-wrapped", wrapped, || {
    let namespace = namespace();
    vec![
        wrapping::wrap_namespace_key(&ROOT, ROOT_CONTEXT, &namespace, [1; 32], &[2; 32]),
        wrapping::wrap_cluster_key(&ROOT, ROOT_CONTEXT, [1; 32], &SecretBytes::from_vec(vec![5; 138])),
        wrapping::wrap_material(&ROOT, wrap_context(&namespace), [1; 32], &[9; 32]),
    ]
});

/// A public key and a signature to verify.
pub(super) const SIGNATURE: Target = Target::new("kms-signature", signature, || {
    let seeds = pairs().iter().enumerate();
    seeds.map(|(index, pair)| [&[index as u8][..], &join_chunks(&[&pair.public, &pair.signature])].concat()).collect()
});

/// An imported key after unwrapping. The first two bytes select the algorithm and the format.
pub(super) const IMPORT: Target = Target::new("kms-import", import, || {
    let jwk = br#"{"kty":"oct","k":"YD3rEBXKcb4rc67whX13gR81LAc7YQjXLZgQowkU3_Q"}"#;
    let seeds = pairs().iter().filter_map(|pair| {
        let index = Algorithm::ALL.iter().position(|algorithm| *algorithm == pair.algorithm)?;
        let generated = NewMaterial::generate(pair.algorithm).ok()?;
        Some([&[index as u8, 1][..], without_hmac_key(pair.algorithm, &generated)].concat())
    });
    seeds
        .chain([[&[0, 0][..], &[7; 32]].concat(), [&[0, 2][..], jwk].concat(), [&[6, 2][..], P256_JWK].concat()])
        .collect()
})
.tokens(&[
    b"\"kty\":\"",
    b"\"EC\"",
    b"\"OKP\"",
    b"\"RSA\"",
    b"\"crv\":\"P-256\"",
    b"\"d\":\"",
    b"\"alg\":\"",
    &[2, 1, 0, 0x30],
]);

/// A wrapped key for import. The input is also tried as a plain RSA-OAEP ciphertext (the first part of a wrapped key)
/// and as an AES-KWP ciphertext (the second part).
pub(super) const WRAPPED_IMPORT: Target = Target::new("kms-wrapped-import", wrapped_import, || {
    let wrapped = key_wrap::wrap_to(&KeyType::Rsa3072.public_key(WRAPPING_KEY).unwrap(), &[7; 32]).unwrap();
    let kwp_parts = [1, 8, 32, 47].map(|bytes| key_wrap::kwp_wrap(&Secret::from_bytes(ROOT), &vec![7; bytes]).unwrap());
    [wrapped[..3_072 / 8].to_vec(), wrapped].into_iter().chain(kwp_parts).collect()
});
const WRAPPING_KEY: &[u8] = include_bytes!("../../../../kms/core/testdata/wrapping-key.der");

/// A value to mask or unmask.
pub(super) const MASKING: Target = Target::new("kms-masking", masking, || {
    let values = ["4111-1111-1111-1111", "078-05-1120", "QQ 12 34 56 C", "+1 (202) 555-0143", "abcé_abcé_abcé"];
    let mut seeds = super::text_seeds(&values);
    seeds.push(masker(None).mask("attack at dawn").unwrap().into_bytes());
    seeds
});

/// The public key of the recipient of an export or a response.
pub(super) const RECIPIENT: Target = Target::new("kms-recipient", recipient, || {
    let rsa = NewMaterial::generate(Algorithm::RsaOaep2048Sha256).unwrap().public;
    let pem = ::kms::public_key::to_pem(&rsa).into_bytes();
    let x25519 = ::kms::RecipientKey::generate().unwrap().public_key().to_der();
    pairs().iter().map(|pair| pair.public.clone()).chain([rsa, pem, x25519]).collect()
})
.tokens(&[
    b"-----BEGIN PUBLIC KEY-----\n",
    b"-----END PUBLIC KEY-----\n",
    b"\x30\x0d\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x01\x05\x00",
    b"\x02\x82\x01\x01\x00",
    b"\x02\x03\x01\x00\x01",
]);

/// Key-value pairs for encryption contexts and labels.
pub(super) const PAIRS: Target = Target::new("kms-pairs", key_value_pairs, || {
    vec![
        join_chunks(&[b"tenant", b"acme", b"purpose", b"card"]),
        join_chunks(&[b"", b"x"]),
        join_chunks(&[b"a", b"", b"a", b"b"]),
    ]
});

/// The P-256 key from RFC 7515, appendix A.3.
const P256_JWK: &[u8] = br#"{"kty":"EC","crv":"P-256","d":"jpsQnnGQmL-YBIffH1136cspYG6-0iY7X1fCE9-E9LI","x":"f83OJ3D2xF1Bg8vub9tLe1gHMzV76e8Tus9uPHvRVEU","y":"x_FEzRu9m36HLN_tue659LNpXW6pCyStikYjKIWI5a0"}"#;
const ROOT: [u8; 32] = [3; 32];
const ROOT_CONTEXT: RootWrapContext = RootWrapContext { cluster: ClusterId([4; 16]), epoch: 1 };

fn namespace() -> NamespaceName {
    NamespaceName::parse("payments").unwrap()
}

fn wrap_context(namespace: &NamespaceName) -> MaterialWrapContext<'_> {
    MaterialWrapContext { namespace, key_id: KeyId([6; 16]), version: 4, algorithm: Algorithm::Aes256Gcm }
}

fn materials() -> &'static [KeyMaterial; 2] {
    static MATERIALS: OnceLock<[KeyMaterial; 2]> = OnceLock::new();
    let new_material = |algorithm| KeyMaterial::new(KeyId([0x10; 16]), 3, algorithm, &[0x40; 32]).unwrap();
    MATERIALS.get_or_init(|| [new_material(Algorithm::Aes256Gcm), new_material(Algorithm::ChaCha20Poly1305)])
}

fn with_binding<T>(f: impl FnOnce(&Binding<'_>) -> T) -> T {
    let context = EncryptionContext::new([("tenant", "acme"), ("purpose", "card")]).unwrap();
    let namespace = namespace();
    f(&Binding::new(&namespace, &context, b"row 7").unwrap())
}

fn read_test_vector(name: &str) -> Vec<u8> {
    let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../vectors/data").join(name);
    std::fs::read(path).unwrap()
}

fn with_split_offset(offset: u8, bytes: &[u8]) -> Vec<u8> {
    [&[offset][..], bytes].concat()
}

/// Extracts the salt from a ciphertext header.
fn salt(input: &[u8]) -> [u8; 32] {
    input[26..58].try_into().unwrap()
}

fn ciphertext(input: &[u8]) {
    let Ok(parsed) = Ciphertext::parse(input) else { return };
    assert_eq!(parsed.body.len(), input.len() - HEADER_BYTES);
    assert!(parsed.header.version >= 1);
    for material in materials() {
        with_binding(|binding| {
            if let Ok(plain) = ::kms::decrypt(material, binding, &parsed) {
                let reencrypted = encrypt_both_ways(material, salt(input), plain.expose());
                assert!(reencrypted.iter().any(|one| one == input), "accepted a forged or non-canonical ciphertext");
            }
        });
    }
}

/// Returns the unary ciphertexts with the HKDF and the XAES derivation.
fn encrypt_both_ways(material: &KeyMaterial, salt: [u8; 32], plain: &[u8]) -> [Vec<u8>; 2] {
    with_binding(|binding| {
        [::kms::encrypt(material, binding, salt, plain), UnaryCipher::default().encrypt(material, binding, salt, plain)]
            .map(Result::unwrap)
    })
}

fn encrypt_stream(material: &KeyMaterial, plain: &[u8], salt: [u8; 32]) -> Vec<u8> {
    let mut out = Vec::new();
    with_binding(|binding| {
        let mut encryptor = StreamEncryptor::new(material, binding, salt, &mut out).unwrap();
        encryptor.update(plain, &mut out).unwrap();
        encryptor.finish(&mut out).unwrap();
    });
    out
}

/// Decrypts `body` in two chunks, split at `offset`.
fn decrypt_in_two_chunks(mut decryptor: StreamDecryptor, offset: u8, body: &[u8]) -> Option<Vec<u8>> {
    let (first, second) = body.split_at(usize::from(offset).min(body.len()));
    let mut plain = Vec::new();
    decryptor.update(first, &mut plain).ok()?;
    decryptor.update(second, &mut plain).ok()?;
    decryptor.finish(&mut plain).ok()?;
    Some(plain)
}

fn stream(input: &[u8]) {
    let Some((offset, input)) = input.split_first() else { return };
    let Ok(parsed) = Ciphertext::parse(input) else { return };
    for material in materials() {
        let result = with_binding(|binding| StreamDecryptor::new(material, binding, &parsed.header));
        let Some(plain) = result.ok().and_then(|decryptor| decrypt_in_two_chunks(decryptor, *offset, parsed.body))
        else {
            continue;
        };
        assert_eq!(parsed.header.kind, CiphertextKind::Stream);
        assert_eq!(encrypt_stream(material, &plain, salt(input)), input, "accepted a forged or non-canonical stream");
    }
}

fn envelope_file(material: &KeyMaterial, plain: &[u8]) -> Vec<u8> {
    with_binding(|binding| {
        let wrapped = ::kms::encrypt(material, binding, [8; 32], &[7; 32]).unwrap();
        encrypt_envelope(&wrapped, plain, [6; 32])
    })
}

fn encrypt_envelope(wrapped: &[u8], plain: &[u8], salt: [u8; 32]) -> Vec<u8> {
    let mut out = Vec::new();
    let mut encryptor = encrypt_file(&Secret::from_bytes([7; 32]), wrapped, salt, &mut out).unwrap();
    encryptor.update(plain, &mut out).unwrap();
    encryptor.finish(&mut out).unwrap();
    out
}

fn envelope(input: &[u8]) {
    let Some((offset, input)) = input.split_first() else { return };
    let Some((head, body)) = input.split_at_checked(ENVELOPE_HEADER_BYTES) else { return };
    let Ok(header) = EnvelopeHeader::parse(head) else { return };
    assert_eq!(header.to_bytes(), head, "accepted a non-canonical envelope header");
    let data_key = Secret::from_bytes([7; 32]);
    let result = header.decryptor(&data_key);
    let Some(plain) = result.ok().and_then(|decryptor| decrypt_in_two_chunks(decryptor, *offset, body)) else { return };
    // Only the standard format can be written again. The suite of its segments need not be that of its wrapped key.
    if header.header().kind == CiphertextKind::EnvelopeFile(::kms::EnvelopeFormat::Standard) {
        let mut wrapped = header.wrapped_data_key().to_vec();
        wrapped.splice(..5, head.iter().copied().take(5));
        let expected = encrypt_envelope(&wrapped, &plain, salt(input));
        assert_eq!(expected.get(ENVELOPE_HEADER_BYTES..), Some(body), "accepted a forged envelope file");
    }
}

fn wrapped(input: &[u8]) {
    let namespace = namespace();
    let salt = input.get(1..33).and_then(|salt| salt.try_into().ok()).unwrap_or_default();
    if let Ok(key) = wrapping::unwrap_namespace_key(&ROOT, ROOT_CONTEXT, &namespace, input) {
        assert_eq!(wrapping::wrap_namespace_key(&ROOT, ROOT_CONTEXT, &namespace, salt, key.expose()), input);
    }
    if let Ok(pkcs8) = wrapping::unwrap_cluster_key(&ROOT, ROOT_CONTEXT, input) {
        assert_eq!(wrapping::wrap_cluster_key(&ROOT, ROOT_CONTEXT, salt, &pkcs8), input);
    }
    if wrapping::unwrap_material(&ROOT, wrap_context(&namespace), input).is_ok() {
        let (_, secret) = wrapping::split_key_set(input);
        assert_eq!(wrapping::wrap_material(&ROOT, wrap_context(&namespace), [1; 32], &[9; 32]), secret);
    }
}

struct SignatureFixture {
    algorithm: Algorithm,
    public: Vec<u8>,
    signature: Vec<u8>,
}

const MESSAGE: &[u8] = b"pay 100 to alice";
const OTHER_MESSAGE: &[u8] = b"pay 900 to alice";

fn pairs() -> &'static [SignatureFixture] {
    static PAIRS: OnceLock<Vec<SignatureFixture>> = OnceLock::new();
    PAIRS.get_or_init(|| {
        // Skip larger RSA keys, which are slow to generate and use the same parser.
        let is_fast =
            |algorithm: &&Algorithm| !algorithm.is_slow_to_generate() || algorithm.key_type() == Some(KeyType::Rsa2048);
        let signing = Algorithm::ALL.iter().filter(is_fast).filter(|algorithm| algorithm.signature_scheme().is_ok());
        signing
            .filter_map(|algorithm| {
                let pair = NewMaterial::generate(*algorithm).ok()?;
                let material = KeyMaterial::new(KeyId([1; 16]), 1, *algorithm, pair.secret.expose()).ok()?;
                let signature = ::kms::sign(&material, MessageOrDigest::Message(MESSAGE)).ok()?;
                Some(SignatureFixture { algorithm: *algorithm, public: pair.public.clone(), signature })
            })
            .collect()
    })
}

fn signature(input: &[u8]) {
    let Some((variant, rest)) = input.split_first() else { return };
    let (public, rest) = split_chunk(rest);
    let pairs = pairs();
    let signature = split_chunk(rest).0;
    let digest = split_chunk(rest).1;
    let pair = &pairs[usize::from(*variant) % pairs.len()];
    if ::kms::verify(pair.algorithm, public, MessageOrDigest::Message(MESSAGE), signature).is_ok() {
        // Under any key, a signature must not verify for two different messages.
        assert!(::kms::verify(pair.algorithm, public, MessageOrDigest::Message(OTHER_MESSAGE), signature).is_err());
    }
    let _ = ::kms::verify(pair.algorithm, public, MessageOrDigest::Digest(digest), signature);
    if let Some(jwk) = ::kms::public_key::to_jwk(pair.algorithm, public, "k") {
        serde_json::from_str::<serde_json::Value>(&jwk).unwrap();
    }
    assert!(::kms::public_key::to_pem(public).starts_with("-----BEGIN PUBLIC KEY-----\n"));
}

fn import(input: &[u8]) {
    let Some((&[variant, format], bytes)) = input.split_first_chunk::<2>() else { return };
    let algorithm = Algorithm::ALL[usize::from(variant) % Algorithm::ALL.len()];
    let format = [KeyFormat::Raw, KeyFormat::Pkcs8, KeyFormat::Jwk][usize::from(format) % 3];
    let read = |format, bytes: &[u8]| {
        NewMaterial::parse(algorithm, format, &SecretBytes::from_vec(bytes.to_vec()), Origin::Generated).ok()
    };
    let Some(key) = read(format, bytes) else { return };
    assert_eq!(key.public.is_empty(), algorithm.key_type().is_none());
    let material = KeyMaterial::new(KeyId([1; 16]), 1, algorithm, key.secret.expose()).unwrap();
    assert!(material.matches_public_key(&key.public));
    // Every import format must normalize to the same canonical form.
    let secret = without_hmac_key(algorithm, &key);
    let reimported = read(KeyFormat::default_for(algorithm), secret).unwrap();
    assert_eq!((without_hmac_key(algorithm, &reimported), &reimported.public), (secret, &key.public));
}

fn without_hmac_key(algorithm: Algorithm, material: &NewMaterial) -> &[u8] {
    &material.secret.expose()[algorithm.hmac_key_bytes()..]
}

/// Returns an FF1 masker for the template, or an AES-SIV masker if there is none.
fn masker(template: Option<Template>) -> Masker {
    let algorithm = if template.is_some() { Algorithm::Ff1Aes256 } else { Algorithm::Aes256Siv };
    let secret = vec![7; algorithm.secret_bytes().unwrap()];
    let material = KeyMaterial::new(KeyId([1; 16]), 1, algorithm, &secret).unwrap();
    Masker::new(&material, &MaskingSettings { template, ..MaskingSettings::default() }, "tweak").unwrap()
}

fn masking(input: &[u8]) {
    let Some(value) = text(input) else { return };
    let custom = Template::Custom { alphabet: "abcé".to_owned(), separators: "_".to_owned() };
    let templates = [Template::CardNumber, Template::UsSsn, Template::NationalId, Template::PhoneNumber, custom];
    for template in templates.into_iter().map(Some).chain([None]) {
        let masker = masker(template);
        if let Ok(masked) = masker.mask(value) {
            assert_eq!(masker.unmask(&masked).unwrap(), value);
        }
        if let Ok(clear) = masker.unmask(value) {
            assert_eq!(masker.mask(&clear).unwrap(), value);
        }
    }
}

fn wrapped_import(input: &[u8]) {
    let material = |algorithm| KeyMaterial::new(KeyId([1; 16]), 1, algorithm, WRAPPING_KEY).unwrap();
    // Every failure must have the same reason. Distinguishing them would create a padding oracle (Manger, CRYPTO 2001).
    let check_refusal = |refusal: Refusal| assert_eq!(refusal.reason, Reason::InvalidCiphertext);
    let input = &input[..input.len().min(::types::limits::WRAPPED_KEY_BYTES_MAX)];
    ::kms::unwrap_import(&material(Algorithm::RsaAesKeyWrap3072Sha256), input, Algorithm::Aes256Gcm, KeyFormat::Raw)
        .map_or_else(check_refusal, |key| assert_eq!((key.secret.expose(), input.len()), (&[7; 32][..], 384 + 40)));
    ::kms::asymmetric_decrypt(&material(Algorithm::RsaOaep3072Sha256), input)
        .map_or_else(check_refusal, |plaintext| assert_eq!((plaintext.len(), input.len()), (32, 384)));
    let key = Secret::from_bytes(ROOT);
    if let Ok(secret) = key_wrap::kwp_unwrap(&key, input) {
        assert_eq!(key_wrap::kwp_wrap(&key, secret.expose()).unwrap(), input);
    }
}

fn recipient(input: &[u8]) {
    if let Ok(key) = ::kms::RecipientPublicKey::parse(input) {
        assert!(key.to_der().ends_with(input));
        assert!(key.encrypt(b"secret").ok().is_none_or(|response| response.len() == 54));
    }
    let Ok(recipient) = Recipient::parse(input) else { return };
    // DER takes precedence over any PEM text inside or after it, as it does in other tools.
    let key = canonical_rsa_spki(input).or_else(|| canonical_rsa_spki(&::kms::public_key::from_pem(input)?)).unwrap();
    // Audit records identify the recipient by the hash of its canonical encoding.
    assert_eq!(recipient.digest(), ::crypto::hash::sha256(&key));
    let pem = ::kms::public_key::to_pem(&key);
    for encoding in [&key[..], pem.as_bytes()] {
        assert_eq!(
            Recipient::parse(encoding).as_ref(),
            Ok(&recipient),
            "two encodings of one key parsed as different recipients"
        );
    }
    ::kms::wrap_export(&materials()[0], &recipient).expect("wrapping to a parsed recipient should succeed");
}

fn key_value_pairs(mut input: &[u8]) {
    let mut pairs = Vec::new();
    while !input.is_empty() && pairs.len() < 100 {
        let (key, rest) = split_chunk(input);
        let (value, rest) = split_chunk(rest);
        input = rest;
        let (Some(key), Some(value)) = (text(key), text(value)) else { return };
        pairs.push((key, value));
    }
    let reversed = pairs.iter().rev().copied();
    if let Ok(context) = EncryptionContext::new(pairs.iter().copied()) {
        // The encoding must not depend on input order, because ciphertexts are bound to it.
        assert!(context.iter().zip(context.iter().skip(1)).all(|(previous, next)| previous.0 < next.0));
        assert_eq!(
            EncryptionContext::new(reversed.clone()).as_ref().map(|other| other.iter().collect::<Vec<_>>()),
            Ok(context.iter().collect())
        );
        assert_eq!(context.iter().count(), pairs.len(), "accepted a duplicate key");
    }
    if let Ok(labels) = Labels::new(pairs.iter().copied()) {
        labels.check().unwrap();
        assert!(labels.len() <= pairs.len());
    }
}
