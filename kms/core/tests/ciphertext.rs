//! Tests ciphertext v1 through the public API: valid ciphertexts round-trip, and all others are refused.
#![expect(clippy::expect_used, reason = "test helpers may panic")]

use std::collections::BTreeMap;

use kms::{
    Algorithm, Binding, Ciphertext, EncryptionContext, EnvelopeHeader, HEADER_BYTES, KeyMaterial, StreamDecryptor,
    StreamEncryptor, UnaryCipher, decrypt, encrypt, envelope,
};
use proptest::prelude::*;
use types::{KeyId, NamespaceName, Reason, Refusal, limits::SEGMENT_BYTES, limits::UNARY_PLAINTEXT_BYTES_MAX};

const SALT: [u8; 32] = [3; 32];
const ENCRYPTED_SEGMENT_BYTES: usize = SEGMENT_BYTES + 16;

fn material(id: u8, version: u32, byte: u8) -> KeyMaterial {
    KeyMaterial::new(KeyId([id; 16]), version, Algorithm::Aes256Gcm, &[byte; 32]).expect("locks")
}

/// Calls `f` with a binding built from these parts.
fn with_binding<T>(ns: &str, pairs: &[(&str, &str)], aad: &[u8], f: impl FnOnce(&Binding<'_>) -> T) -> T {
    let context = EncryptionContext::new(pairs.iter().copied()).expect("valid context");
    let namespace = NamespaceName::parse(ns).expect("valid namespace name");
    f(&Binding::new(&namespace, &context, aad).expect("valid binding"))
}

fn with_default_binding<T>(f: impl FnOnce(&Binding<'_>) -> T) -> T {
    with_binding("default", &[("tenant", "acme")], b"aad", f)
}

fn decrypt_unary(material: &KeyMaterial, binding: &Binding<'_>, bytes: &[u8]) -> Result<Vec<u8>, Refusal> {
    decrypt(material, binding, &Ciphertext::parse(bytes)?).map(|plaintext| plaintext.expose().to_vec())
}

fn encrypt_stream(plaintext: &[u8], chunk: usize) -> Vec<u8> {
    let mut out = Vec::new();
    let mut encryptor =
        with_default_binding(|b| StreamEncryptor::new(&material(1, 1, 9), b, SALT, &mut out)).expect("encrypts");
    for chunk in plaintext.chunks(chunk) {
        encryptor.update(chunk, &mut out).expect("update should succeed");
    }
    encryptor.finish(&mut out).expect("finish should succeed");
    out
}

fn decrypt_stream(bytes: &[u8], chunk: usize) -> Result<Vec<u8>, Refusal> {
    let Ciphertext { header, body } = Ciphertext::parse(bytes)?;
    let decryptor = with_default_binding(|b| StreamDecryptor::new(&material(1, 1, 9), b, &header))?;
    decrypt_body(decryptor, body, chunk)
}

fn decrypt_body(mut decryptor: StreamDecryptor, body: &[u8], chunk: usize) -> Result<Vec<u8>, Refusal> {
    let mut out = Vec::new();
    for chunk in body.chunks(chunk) {
        decryptor.update(chunk, &mut out)?;
    }
    decryptor.finish(&mut out)?;
    Ok(out)
}

/// Asserts the uniform error, which must not reveal which check failed.
#[track_caller]
fn assert_invalid_ciphertext<T: std::fmt::Debug>(result: Result<T, Refusal>, case: &str) {
    let refusal = result.expect_err(case);
    assert_eq!(refusal.reason, Reason::InvalidCiphertext, "{case}");
    assert_eq!(refusal.message, "ciphertext or context does not verify", "{case}");
}

#[test]
fn unary_decrypt_requires_same_key_and_binding() {
    let key = material(1, 1, 9);
    let encrypted = with_default_binding(|b| encrypt(&key, b, SALT, b"plaintext")).expect("encrypts");
    assert_eq!(with_default_binding(|b| decrypt_unary(&key, b, &encrypted)).expect("opens"), b"plaintext");
    for (ns, pairs, aad) in [
        ("other", &[("tenant", "acme")][..], &b"aad"[..]),
        ("default", &[("tenant", "acmf")], b"aad"),
        ("default", &[("tenanu", "acme")], b"aad"),
        ("default", &[], b"aad"),
        ("default", &[("tenant", "acme"), ("x", "")], b"aad"),
        ("default", &[("tenant", "acme")], b""),
        ("default", &[("tenant", "acme")], b"aae"),
    ] {
        assert_invalid_ciphertext(
            with_binding(ns, pairs, aad, |b| decrypt_unary(&key, b, &encrypted)),
            &format!("{ns} {pairs:?} {aad:?}"),
        );
    }
    for (case, other) in [
        ("another key id", material(2, 1, 9)),
        ("another version", material(1, 2, 9)),
        ("other material", material(1, 1, 8)),
    ] {
        assert_invalid_ciphertext(with_default_binding(|b| decrypt_unary(&other, b, &encrypted)), case);
    }
}

/// Rewriting the header to name another key or version must fail even if that version has the same material, because
/// the header is an input to key derivation.
#[test]
fn swapped_key_and_version_are_refused() {
    let encrypted = with_default_binding(|b| encrypt(&material(1, 1, 9), b, SALT, b"plaintext")).expect("encrypts");
    let mut other_key = encrypted.clone();
    other_key[6..22].fill(2);
    assert_invalid_ciphertext(with_default_binding(|b| decrypt_unary(&material(2, 1, 9), b, &other_key)), "key");
    let mut other_version = encrypted.clone();
    other_version[25] = 2;
    assert_invalid_ciphertext(
        with_default_binding(|b| decrypt_unary(&material(1, 2, 9), b, &other_version)),
        "version",
    );
    let mut other_kind = encrypted;
    other_kind[5] = 1;
    assert_invalid_ciphertext(decrypt_stream(&other_kind, ENCRYPTED_SEGMENT_BYTES), "unary read as a stream");
}

#[test]
fn bit_flips_truncation_and_trailing_bytes_fail() {
    let key = material(1, 1, 9);
    let encrypted = with_default_binding(|b| encrypt(&key, b, SALT, b"plaintext")).expect("encrypts");
    for index in 0..encrypted.len() {
        for bit in 0..8 {
            let mut corrupted = encrypted.clone();
            corrupted[index] ^= 1 << bit;
            assert_invalid_ciphertext(
                with_default_binding(|b| decrypt_unary(&key, b, &corrupted)),
                &format!("bit {bit} of byte {index}"),
            );
        }
        assert_invalid_ciphertext(
            with_default_binding(|b| decrypt_unary(&key, b, &encrypted[..index])),
            &format!("truncated at {index}"),
        );
    }
    assert_invalid_ciphertext(
        with_default_binding(|b| decrypt_unary(&key, b, &[&encrypted[..], b"x"].concat())),
        "trailing byte",
    );
}

#[test]
fn xaes_is_written_only_by_aes_keys() {
    for (algorithm, is_xaes) in [(Algorithm::Aes256Gcm, true), (Algorithm::ChaCha20Poly1305, false)] {
        let key = KeyMaterial::new(KeyId([1; 16]), 1, algorithm, &[9; 32]).expect("locks");
        with_default_binding(|b| {
            let encrypted = UnaryCipher::default().encrypt(&key, b, SALT, b"x").expect("encrypts");
            assert_eq!(encrypted != encrypt(&key, b, SALT, b"x").expect("encrypts"), is_xaes, "{algorithm}");
            assert_eq!(encrypted[26..].starts_with(b"KC-XAES1"), is_xaes, "{algorithm}");
        });
    }
}

#[test]
fn commitment_alone_binds_material_and_binding() {
    let key = material(1, 1, 9);
    let xaes = with_default_binding(|b| UnaryCipher::default().encrypt(&key, b, SALT, b"x"));
    for encrypted in [xaes, with_default_binding(|b| encrypt(&key, b, SALT, b"x"))] {
        let encrypted = encrypted.expect("encrypts");
        let header = Ciphertext::parse(&encrypted).expect("parses").header;
        assert!(with_default_binding(|b| key.matches_commitment(b, &header)));
        assert!(!with_default_binding(|b| material(1, 1, 8).matches_commitment(b, &header)));
        assert!(!with_binding("default", &[("tenant", "acme")], b"other", |b| key.matches_commitment(b, &header)));
    }
}

#[test]
fn unary_plaintext_length_is_limited() {
    let key = material(1, 1, 9);
    let longest = vec![1; UNARY_PLAINTEXT_BYTES_MAX];
    let encrypted = with_default_binding(|b| encrypt(&key, b, SALT, &longest)).expect("encrypts");
    assert_eq!(with_default_binding(|b| decrypt_unary(&key, b, &encrypted)).expect("opens"), longest);
    let refusal = with_default_binding(|b| encrypt(&key, b, SALT, &[longest, vec![1]].concat()))
        .expect_err("plaintext is too long");
    assert_eq!(refusal.reason, Reason::LimitExceeded);
}

#[test]
fn streams_round_trip_regardless_of_chunking() {
    for len in [0, 1, SEGMENT_BYTES - 1, SEGMENT_BYTES, SEGMENT_BYTES + 1, 2 * SEGMENT_BYTES, 3 * SEGMENT_BYTES + 5] {
        let plaintext: Vec<u8> = (0..len).map(|i| u8::try_from(i % 251).expect("small")).collect();
        let encrypted = encrypt_stream(&plaintext, usize::MAX);
        assert_eq!(encrypted.len(), HEADER_BYTES + len + 16 * len.div_ceil(SEGMENT_BYTES).max(1), "{len}");
        for chunk in [1_000, SEGMENT_BYTES, SEGMENT_BYTES + 1] {
            assert_eq!(encrypt_stream(&plaintext, chunk), encrypted, "{len} bytes in chunks of {chunk}");
        }
        for chunk in [999, ENCRYPTED_SEGMENT_BYTES, ENCRYPTED_SEGMENT_BYTES + 1, usize::MAX] {
            assert_eq!(
                decrypt_stream(&encrypted, chunk).expect("opens"),
                plaintext,
                "{len} bytes in chunks of {chunk}"
            );
        }
    }
}

#[test]
fn truncated_reordered_or_repeated_segments_fail() {
    let encrypted = encrypt_stream(&vec![7; 3 * SEGMENT_BYTES], usize::MAX);
    let (head, body) = encrypted.split_at(HEADER_BYTES);
    let a = &body[..ENCRYPTED_SEGMENT_BYTES];
    let b = &body[ENCRYPTED_SEGMENT_BYTES..2 * ENCRYPTED_SEGMENT_BYTES];
    let c = &body[2 * ENCRYPTED_SEGMENT_BYTES..];
    assert_eq!(
        decrypt_stream(&[head, a, b, c].concat(), ENCRYPTED_SEGMENT_BYTES).expect("opens").len(),
        3 * SEGMENT_BYTES
    );
    let orders: [&[&[u8]]; 9] = [&[], &[a], &[a, b], &[b, c], &[c], &[a, c], &[b, a, c], &[a, a, b, c], &[a, b, c, c]];
    for (index, order) in orders.iter().enumerate() {
        assert_invalid_ciphertext(
            decrypt_stream(&[head, &order.concat()].concat(), ENCRYPTED_SEGMENT_BYTES),
            &format!("order {index}"),
        );
    }
    assert_invalid_ciphertext(
        decrypt_stream(&[head, a, b, c, b"x"].concat(), ENCRYPTED_SEGMENT_BYTES),
        "trailing byte",
    );
    for len in [1, 15, 16, 17, ENCRYPTED_SEGMENT_BYTES - 1, ENCRYPTED_SEGMENT_BYTES + 1] {
        assert_invalid_ciphertext(
            decrypt_stream(&encrypted[..encrypted.len() - len], ENCRYPTED_SEGMENT_BYTES),
            &format!("truncated by {len} bytes"),
        );
    }
    for index in (0..HEADER_BYTES).chain([HEADER_BYTES, HEADER_BYTES + ENCRYPTED_SEGMENT_BYTES, encrypted.len() - 1]) {
        let mut corrupted = encrypted.clone();
        corrupted[index] ^= 1;
        assert_invalid_ciphertext(decrypt_stream(&corrupted, usize::MAX), &format!("byte {index}"));
    }
}

/// Plaintext output before the corrupt segment is authentic. No plaintext is output after it, even if more data is
/// supplied.
#[test]
fn decryptor_keeps_failing_after_corrupt_segment() {
    let mut corrupted = encrypt_stream(&vec![7; 3 * SEGMENT_BYTES], usize::MAX);
    corrupted[HEADER_BYTES + ENCRYPTED_SEGMENT_BYTES + 5] ^= 1;
    let Ciphertext { header, body } = Ciphertext::parse(&corrupted).expect("parses");
    let mut decryptor = with_default_binding(|b| StreamDecryptor::new(&material(1, 1, 9), b, &header))
        .expect("with_default_binding should succeed");
    let mut out = Vec::new();
    assert_invalid_ciphertext(decryptor.update(body, &mut out), "corrupt segment");
    assert_eq!(out, vec![7; SEGMENT_BYTES]);
    assert_invalid_ciphertext(decryptor.update(&body[ENCRYPTED_SEGMENT_BYTES..], &mut out), "update after failure");
    assert_invalid_ciphertext(decryptor.finish(&mut out), "finished");
    assert_eq!(out.len(), SEGMENT_BYTES);
}

struct EnvelopeFile {
    wrapped: Vec<u8>,
    bytes: Vec<u8>,
}

fn envelope_file(plaintext: &[u8]) -> EnvelopeFile {
    let data_key = crypto::Secret::from_bytes([5; 32]);
    let wrapped = with_default_binding(|b| encrypt(&material(1, 1, 9), b, SALT, data_key.expose())).expect("wraps");
    let mut bytes = Vec::new();
    let mut encryptor = envelope::encrypt_file(&data_key, &wrapped, [6; 32], &mut bytes).expect("valid wrapped key");
    encryptor.update(plaintext, &mut bytes).expect("update should succeed");
    encryptor.finish(&mut bytes).expect("finish should succeed");
    EnvelopeFile { wrapped, bytes }
}

/// Decrypts a file like a client: parses the header, unwraps the data key and decrypts the segments.
fn decrypt_file(bytes: &[u8]) -> Result<Vec<u8>, Refusal> {
    let too_short = || Refusal::new(Reason::InvalidCiphertext, "ciphertext or context does not verify");
    let (head, body) = bytes.split_at_checked(envelope::ENVELOPE_HEADER_BYTES).ok_or_else(too_short)?;
    let header = EnvelopeHeader::parse(head)?;
    with_default_binding(|b| {
        let data_key = decrypt_unary(&material(1, 1, 9), b, header.wrapped_data_key())?;
        let data_key = crypto::Secret::from_slice(&data_key).ok_or_else(too_short)?;
        decrypt_body(header.decryptor(&data_key)?, body, 10_000)
    })
}

#[test]
fn envelope_file_round_trips_and_authenticates_header() {
    let plaintext = vec![7; SEGMENT_BYTES + 9];
    let EnvelopeFile { wrapped, bytes } = envelope_file(&plaintext);
    assert_eq!(wrapped.len(), envelope::WRAPPED_BYTES);
    assert_eq!(decrypt_file(&bytes).expect("opens"), plaintext);
    for index in (0..envelope::ENVELOPE_HEADER_BYTES).chain([bytes.len() - 1]) {
        let mut corrupted = bytes.clone();
        corrupted[index] ^= 1;
        assert_invalid_ciphertext(decrypt_file(&corrupted), &format!("byte {index}"));
    }
    for len in [0, 89, 90, 94, 231, 232, 240, bytes.len() - 1] {
        assert_invalid_ciphertext(decrypt_file(&bytes[..len]), &format!("truncated at {len}"));
    }
    assert_invalid_ciphertext(decrypt_file(&[&bytes[..], b"x"].concat()), "trailing byte");
}

#[test]
fn rewrapped_file_decrypts_only_with_the_same_data_key() {
    let EnvelopeFile { bytes, .. } = envelope_file(b"plaintext");
    let (head, body) = bytes.split_at(envelope::ENVELOPE_HEADER_BYTES);
    let rewrap = |data_key: [u8; 32]| {
        let wrapped = with_default_binding(|b| encrypt(&material(1, 1, 9), b, [8; 32], &data_key)).expect("wraps");
        let header = EnvelopeHeader::parse(head).expect("parses").rewrap(&wrapped).expect("rewraps").to_bytes();
        assert_ne!(header, head);
        decrypt_file(&[&header[..], body].concat())
    };
    assert_eq!(rewrap([5; 32]).expect("decrypts"), b"plaintext");
    assert_invalid_ciphertext(rewrap([6; 32]), "another data key");
}

#[test]
fn encrypt_file_requires_wrapped_32_byte_key() {
    let data_key = crypto::Secret::from_bytes([5; 32]);
    let long = with_default_binding(|b| encrypt(&material(1, 1, 9), b, SALT, &[5; 64])).expect("wraps");
    for wrapped in [&long[..], b"", &encrypt_stream(&[5; 32], 32)] {
        let mut out = Vec::new();
        let result = envelope::encrypt_file(&data_key, wrapped, SALT, &mut out);
        assert_invalid_ciphertext(result, "not a wrapped data key");
        assert!(out.is_empty());
    }
}

/// All parameters that a ciphertext is bound to.
#[derive(Clone, PartialEq, Debug)]
struct Params {
    namespace: String,
    pairs: BTreeMap<String, String>,
    aad: Vec<u8>,
    key: u8,
    version: u32,
    suite: u8,
}

/// Generates short values from a small alphabet, so that parameter sets overlap and a value in one field often equals
/// another field.
fn any_params() -> impl Strategy<Value = Params> {
    let pairs = prop::collection::btree_map("[ab]{1,2}", "[ab]{0,2}", 0..3);
    let aad = prop::collection::vec(b'a'..=b'b', 0..3);
    ("[ab]{1,2}", pairs, aad, 1_u8..=2, 1_u32..=2, 1_u8..=2)
        .prop_map(|(namespace, pairs, aad, key, version, suite)| Params { namespace, pairs, aad, key, version, suite })
}

impl Params {
    /// Returns a copy in which the fields selected by the six-bit `mask` are taken from `other`.
    fn mix(&self, mask: u8, other: &Self) -> Self {
        let source = |part: u8| if mask & (1 << part) == 0 { self } else { other };
        Self {
            namespace: source(0).namespace.clone(),
            pairs: source(1).pairs.clone(),
            aad: source(2).aad.clone(),
            key: source(3).key,
            version: source(4).version,
            suite: source(5).suite,
        }
    }

    /// Calls `f` with the material and binding for these parameters. The secret is always the same, so only the
    /// parameters distinguish ciphertexts.
    fn with_key<T>(&self, f: impl FnOnce(&KeyMaterial, &Binding<'_>) -> T) -> T {
        let algorithm = if self.suite == 1 { Algorithm::Aes256Gcm } else { Algorithm::ChaCha20Poly1305 };
        let material = KeyMaterial::new(KeyId([self.key; 16]), self.version, algorithm, &[9; 32]).expect("locks");
        let pairs: Vec<_> = self.pairs.iter().map(|(k, v)| (k.as_str(), v.as_str())).collect();
        with_binding(&self.namespace, &pairs, &self.aad, |b| f(&material, b))
    }

    /// Returns the ciphertext with the suite, key and version in its header replaced by these parameters.
    fn rewrite_header(&self, encrypted: &[u8]) -> Vec<u8> {
        let (_, from_salt_on) = encrypted.split_at(26);
        let version = self.version.to_be_bytes();
        [&b"CHCY"[..], &[self.suite, 0], &[self.key; 16], &version, from_salt_on].concat()
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn unary_encryption_round_trips(
        byte: u8, version in 1_u32.., salt: [u8; 32], plaintext in prop::collection::vec(any::<u8>(), 0..2_000),
        pairs in prop::collection::btree_map(".{1,8}", ".{0,8}", 0..5), aad in prop::collection::vec(any::<u8>(), 0..100),
    ) {
        let key = material(byte, version, byte);
        let pairs: Vec<_> = pairs.iter().map(|(k, v)| (k.as_str(), v.as_str())).collect();
        with_binding("ns", &pairs, &aad, |b| {
            let mut cipher = UnaryCipher::default();
            let encrypted = cipher.encrypt(&key, b, salt, &plaintext).expect("encrypts");
            assert_eq!(decrypt_unary(&key, b, &encrypted).expect("opens"), plaintext);
        });
    }

    #[test]
    fn streams_round_trip_with_random_chunk_sizes(
        len in 0_usize..200_000, write in 1_usize..100_000, read in 1_usize..100_000,
    ) {
        let plaintext: Vec<u8> = (0..len).map(|i| u8::try_from(i % 253).expect("small")).collect();
        prop_assert_eq!(decrypt_stream(&encrypt_stream(&plaintext, write), read).expect("opens"), plaintext);
    }

    #[test]
    fn random_input_is_refused_without_panic(mut bytes in prop::collection::vec(any::<u8>(), 0..400), kind in 0_u8..4) {
        for (slot, byte) in bytes.iter_mut().zip([b'C', b'H', b'C', b'Y', 1, kind]) {
            *slot = byte;
        }
        let key = material(1, 1, 9);
        prop_assert!(with_default_binding(|b| decrypt_unary(&key, b, &bytes)).is_err());
        prop_assert!(decrypt_stream(&bytes, 100).is_err());
        prop_assert!(decrypt_file(&bytes).is_err());
    }

    /// Tries every combination of two parameter sets, so that each field is also changed on its own.
    #[test]
    fn ciphertext_decrypts_only_with_original_parameters(
        original in any_params(), other in any_params(), salt: [u8; 32], plaintext in prop::collection::vec(any::<u8>(), 0..100),
    ) {
        let mut cipher = UnaryCipher::default();
        let encrypted = original.with_key(|key, b| cipher.encrypt(key, b, salt, &plaintext)).expect("encrypts");
        assert_eq!(original.rewrite_header(&encrypted), encrypted);
        assert_eq!(original.with_key(|key, b| decrypt_unary(key, b, &encrypted)).expect("opens"), plaintext);
        for mixed in (1..64).map(|mask| original.mix(mask, &other)).filter(|mixed| *mixed != original) {
            let case = format!("{mixed:?}");
            assert_invalid_ciphertext(mixed.with_key(|key, b| decrypt_unary(key, b, &encrypted)), &case);
            let rewritten = mixed.rewrite_header(&encrypted);
            assert_invalid_ciphertext(mixed.with_key(|key, b| decrypt_unary(key, b, &rewritten)), &case);
        }
    }

    /// Changes one field at a time, so that a key that is wrongly reused would be noticed.
    #[test]
    fn reused_cipher_behaves_like_a_new_one(first in any_params(), other in any_params(), salt: [u8; 32]) {
        let mut reused = UnaryCipher::default();
        let encrypted = first.with_key(|key, b| UnaryCipher::default().encrypt(key, b, salt, b"x")).expect("encrypts");
        for params in (0..6).flat_map(|field| [first.clone(), first.mix(1 << field, &other)]) {
            params.with_key(|key, b| {
                let rewritten = params.rewrite_header(&encrypted);
                let decrypted = reused.decrypt(key, b, &Ciphertext::parse(&rewritten).expect("parses"));
                assert_eq!(decrypted.is_ok(), params == first, "{params:?}");
                assert_eq!(reused.encrypt(key, b, salt, b"x"), UnaryCipher::default().encrypt(key, b, salt, b"x"));
            });
        }
    }

    #[test]
    fn any_modified_byte_is_refused(
        original in any_params(), salt: [u8; 32], plaintext in prop::collection::vec(any::<u8>(), 0..100), change in 1_u8..,
    ) {
        let mut cipher = UnaryCipher::default();
        let encrypted = original.with_key(|key, b| cipher.encrypt(key, b, salt, &plaintext)).expect("encrypts");
        original.with_key(|key, b| {
            for index in 0..encrypted.len() {
                let mut corrupted = encrypted.clone();
                corrupted[index] ^= change;
                assert_invalid_ciphertext(decrypt_unary(key, b, &corrupted), &format!("byte {index}"));
            }
        });
    }
}
