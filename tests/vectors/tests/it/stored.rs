//! Tests that the stored vectors match what `kms` generates, and that `kms` decrypts the valid ones and rejects the
//! invalid ones.
//!
//! `REGENERATE_VECTORS=1 make test CRATE=tests/vectors` regenerates the files. A changed vector means a changed format,
//! which needs a new suite or magic and a changelog entry.
#![expect(clippy::expect_used, reason = "test helpers fail by panicking")]

use kms::{
    Algorithm, Binding, Ciphertext, CiphertextKind, EncryptionContext, EnvelopeHeader, KeyMaterial, StreamDecryptor,
    Suite, decrypt,
};
use types::{NamespaceName, Refusal};
use vectors::{InvalidVector, VectorSet, cases, ciphertext, counting_plaintext, decode_hex, reference, vectors_dir};

fn load_vectors() -> VectorSet {
    serde_json::from_slice(&std::fs::read(vectors_dir().join("vectors.json")).expect("reads")).expect("parses")
}

#[test]
fn stored_files_match_generated_files() {
    let files = cases::generate();
    if std::env::var_os("REGENERATE_VECTORS").is_some() {
        for (name, content) in &files {
            std::fs::write(vectors_dir().join(name), content).expect("writes");
        }
    }
    for (name, content) in &files {
        let on_disk = std::fs::read(vectors_dir().join(name)).expect(name);
        assert!(on_disk == *content, "`{name}` differs from the generated file: the format has changed");
    }
    let data = std::fs::read_dir(vectors_dir().join("data")).expect("reads").count();
    assert_eq!(data + 1, files.len(), "data/ contains a file that belongs to no vector");
}

/// `kms` and the reference implementation must agree on every byte of every ciphertext.
#[test]
fn vectors_match_reference_implementation() {
    for vector in load_vectors().vectors {
        let encrypted = ciphertext(vector.ciphertext.as_ref(), vector.ciphertext_file.as_ref());
        let key: [u8; 32] = decode_hex(&vector.key).try_into().expect("32 bytes");
        let plaintext = vector
            .plaintext
            .as_deref()
            .map_or_else(|| counting_plaintext(vector.plaintext_counting.unwrap_or(0)), decode_hex);
        let suite = if vector.name.ends_with("chacha20") { 2 } else { 1 };
        let body = match encrypted[5] {
            0 if vector.xaes_key.is_some() => reference::seal_xaes(suite, &key, &decode_hex(&vector.salt), &plaintext),
            0 => reference::seal_unary(suite, &key, &plaintext),
            1 => reference::seal_segments(suite, &key, &reference::segments(&plaintext)),
            _ => {
                [&encrypted[90..232], &reference::seal_segments(suite, &key, &reference::segments(&plaintext))].concat()
            }
        };
        let flags = [suite, encrypted[5]];
        let id = decode_hex(&vector.key_id);
        let version = vector.version.to_be_bytes();
        let salt = decode_hex(&vector.salt);
        let expected = [b"CHCY", &flags[..], &id, &version, &salt, &decode_hex(&vector.commitment), &body].concat();
        assert!(encrypted == expected, "{}", vector.name);
    }
}

#[test]
fn kms_decrypts_all_valid_vectors() {
    let set = load_vectors();
    for vector in &set.vectors {
        let encrypted = ciphertext(vector.ciphertext.as_ref(), vector.ciphertext_file.as_ref());
        let decrypted = decrypt_vector(&vector.namespace, &vector.context, &vector.aad, &vector.material, &encrypted);
        let plaintext = vector
            .plaintext
            .as_deref()
            .map_or_else(|| counting_plaintext(vector.plaintext_counting.unwrap_or(0)), decode_hex);
        assert!(decrypted.expect(&vector.name) == plaintext, "{}", vector.name);
    }
    assert_eq!(set.vectors.len(), 20);
}

#[test]
fn kms_rejects_all_invalid_vectors() {
    let set = load_vectors();
    let decrypts = |invalid: &&InvalidVector| {
        let encrypted = ciphertext(invalid.ciphertext.as_ref(), invalid.ciphertext_file.as_ref());
        decrypt_vector(&invalid.namespace, &invalid.context, &invalid.aad, &invalid.material, &encrypted).is_ok()
    };
    let decrypted: Vec<_> = set.refused.iter().filter(decrypts).map(|invalid| (&invalid.name, &invalid.why)).collect();
    assert_eq!(decrypted, []);
    assert_eq!(set.refused.len(), 26);
}

/// A client must reject invalid envelope headers before it asks the service to decrypt the data key.
#[test]
fn header_parsing_rejects_invalid_envelopes() {
    let set = load_vectors();
    let envelopes: Vec<_> = set.refused.iter().filter(|invalid| invalid.name.starts_with("envelope-")).collect();
    assert_eq!(envelopes.len(), 6);
    for invalid in envelopes {
        let encrypted = ciphertext(invalid.ciphertext.as_ref(), invalid.ciphertext_file.as_ref());
        let head = &encrypted[..encrypted.len().min(kms::envelope::ENVELOPE_HEADER_BYTES)];
        assert!(EnvelopeHeader::parse(head).is_err(), "{}: {}", invalid.name, invalid.why);
    }
}

#[test]
fn spec_worked_examples_match_vectors() {
    let page = vectors_dir().join("../../docs/spec/ciphertext.md");
    let page: String = std::fs::read_to_string(page).expect("reads").split_whitespace().collect();
    let set = load_vectors();
    let example = set.vectors.first().expect("set should not be empty");
    assert_eq!(example.name, "unary");
    let encrypted = example.ciphertext.as_deref().expect("inline");
    let xaes = set.vectors.iter().find(|vector| vector.name == "unary-xaes").expect("exists");
    for (label, value) in [
        ("material", example.material.as_str()),
        ("D", &example.d),
        ("prk", &example.prk),
        ("infoenc", &example.info_enc),
        ("infocommit", &example.info_commit),
        ("key", &example.key),
        ("commitment", &example.commitment),
        ("body", &encrypted[180..]),
        ("ciphertext", encrypted),
        ("salt", &xaes.salt),
        ("K", xaes.xaes_key.as_deref().expect("has the XAES derivation")),
        ("key", &xaes.key),
        ("commitment", &xaes.commitment),
        ("body", &xaes.ciphertext.as_deref().expect("inline")[180..]),
    ] {
        assert!(page.contains(&format!("{label}{value}")), "{label} is missing from the specification");
    }
}

/// Decrypts a ciphertext of any kind with the given key material.
fn decrypt_vector(
    namespace: &str,
    pairs: &[(String, String)],
    aad: &str,
    material: &str,
    encrypted: &[u8],
) -> Result<Vec<u8>, Refusal> {
    let namespace = NamespaceName::parse(namespace).expect("invalid namespace name");
    let context = EncryptionContext::new(pairs.iter().cloned())?;
    let aad = decode_hex(aad);
    let binding = Binding::new(&namespace, &context, &aad)?;
    let parsed = Ciphertext::parse(encrypted)?;
    let id = parsed.header.key_id;
    let version = parsed.header.version;
    let material: [u8; 32] = decode_hex(material).try_into().expect("32 bytes");
    // In an envelope file, the key's algorithm is the suite of the wrapped data key.
    let wrapped = encrypted.get(94..232).filter(|_| matches!(parsed.header.kind, CiphertextKind::EnvelopeFile(_)));
    let algorithm = match wrapped.map_or(Ok(parsed.clone()), Ciphertext::parse)?.header.suite {
        Suite::Aes256Gcm => Algorithm::Aes256Gcm,
        Suite::ChaCha20Poly1305 => Algorithm::ChaCha20Poly1305,
    };
    let material = KeyMaterial::new(id, version, algorithm, &material).expect("locks");
    match parsed.header.kind {
        CiphertextKind::Unary => decrypt(&material, &binding, &parsed).map(|plaintext| plaintext.expose().to_vec()),
        CiphertextKind::Stream => {
            decrypt_segments(StreamDecryptor::new(&material, &binding, &parsed.header)?, parsed.body)
        }
        CiphertextKind::EnvelopeFile(_) => {
            let (head, segments) = encrypted.split_at(encrypted.len().min(kms::envelope::ENVELOPE_HEADER_BYTES));
            let envelope = EnvelopeHeader::parse(head)?;
            let data_key = decrypt(&material, &binding, &Ciphertext::parse(envelope.wrapped_data_key())?)?;
            let data_key = crypto::Secret::from_slice(data_key.expose()).expect("32 bytes");
            decrypt_segments(envelope.decryptor(&data_key)?, segments)
        }
    }
}

fn decrypt_segments(mut decryptor: StreamDecryptor, body: &[u8]) -> Result<Vec<u8>, Refusal> {
    let mut out = Vec::new();
    decryptor.update(body, &mut out)?;
    decryptor.finish(&mut out)?;
    Ok(out)
}
