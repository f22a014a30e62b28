//! Runs the vectors through the Rust client's three decryption APIs: whole values, async streams and blocking readers.
//! The key material is local instead of on a node.
#![expect(clippy::expect_used, reason = "test helpers fail by panicking")]

use std::io::Read as _;

use chancery_client::envelope::{
    AssociatedData, DataKey, DecryptOutput, DecryptingReader, EnvelopeError, KeyProvider, decrypt, decrypt_value,
};
use chancery_client::{NamespaceName, Reason};
use kms::{Algorithm, Binding, Ciphertext, EncryptionContext, KeyMaterial, Suite};
use vectors::{VectorSet, ciphertext, counting_plaintext, decode_hex, vectors_dir};

/// The key material of one vector. It is used for whichever key ID and version the ciphertext names.
struct LocalKey([u8; 32]);

impl KeyProvider for LocalKey {
    async fn encrypt(&self, _: &[u8], _: &AssociatedData) -> Result<(Vec<u8>, u32), EnvelopeError> {
        unreachable!("these tests only decrypt")
    }

    async fn generate_data_key(&self, _: &AssociatedData) -> Result<DataKey, EnvelopeError> {
        unreachable!("these tests only decrypt")
    }

    async fn decrypt(
        &self,
        ciphertext: &[u8],
        associated_data: &AssociatedData,
    ) -> Result<DecryptOutput, EnvelopeError> {
        let parsed = Ciphertext::parse(ciphertext)?;
        let algorithm = match parsed.header.suite {
            Suite::Aes256Gcm => Algorithm::Aes256Gcm,
            Suite::ChaCha20Poly1305 => Algorithm::ChaCha20Poly1305,
        };
        let material =
            KeyMaterial::new(parsed.header.key_id, parsed.header.version, algorithm, &self.0).expect("locks");
        let plaintext = kms::decrypt(
            &material,
            &Binding::new(&associated_data.namespace, &associated_data.context, &associated_data.aad)?,
            &parsed,
        )?;
        Ok(DecryptOutput { plaintext, key: String::new(), version: parsed.header.version })
    }
}

/// Decrypts with all three APIs, asserts that they agree, and returns the result.
async fn decrypt_with_all_apis(
    namespace: &str,
    pairs: &[(String, String)],
    aad: &str,
    material: &str,
    encrypted: &[u8],
) -> Result<Vec<u8>, Option<Reason>> {
    let keys = LocalKey(decode_hex(material).try_into().expect("32 bytes"));
    let context = EncryptionContext::new(pairs.iter().cloned()).map_err(|refusal| Some(refusal.reason))?;
    let associated_data = AssociatedData {
        namespace: NamespaceName::parse(namespace).expect("invalid namespace name"),
        context,
        aad: decode_hex(aad),
    };
    let value = decrypt_value(&keys, &associated_data, encrypted).await.map(|value| value.expose().to_vec());
    let mut streamed = Vec::new();
    let stream = decrypt(&keys, &associated_data, encrypted, &mut streamed, |_| {}).await.map(|_| streamed);
    let mut read = Vec::new();
    let reader = match DecryptingReader::new(&keys, &associated_data, encrypted).await {
        Ok(mut reader) => reader.read_to_end(&mut read).is_ok(),
        Err(_) => false,
    };
    let value = value.map_err(|e| e.reason());
    let stream = stream.map_err(|e| e.reason());
    assert!(value == stream, "async stream decryption differs from whole-value decryption");
    assert!(value.as_ref().ok() == reader.then_some(&read), "blocking reader differs from whole-value decryption");
    value
}

#[tokio::test]
async fn client_decrypts_all_client_side_vectors() {
    let set: VectorSet =
        serde_json::from_slice(&std::fs::read(vectors_dir().join("vectors.json")).expect("reads")).expect("parses");
    let mut client_side = 0;
    let mut server_only = 0;
    for vector in &set.vectors {
        let encrypted = ciphertext(vector.ciphertext.as_ref(), vector.ciphertext_file.as_ref());
        let expected = vector
            .plaintext
            .as_deref()
            .map_or_else(|| counting_plaintext(vector.plaintext_counting.unwrap_or(0)), decode_hex);
        let decrypted =
            decrypt_with_all_apis(&vector.namespace, &vector.context, &vector.aad, &vector.material, &encrypted).await;
        if encrypted[5] == 1 {
            assert_eq!(
                decrypted,
                Err(Some(Reason::Unimplemented)),
                "{}: only a node can decrypt this format",
                vector.name
            );
            server_only += 1;
        } else {
            assert!(decrypted.expect(&vector.name) == expected, "{}", vector.name);
            client_side += 1;
        }
    }
    assert_eq!((client_side, server_only), (15, 5));
}

#[tokio::test]
async fn client_rejects_all_invalid_vectors() {
    let set: VectorSet =
        serde_json::from_slice(&std::fs::read(vectors_dir().join("vectors.json")).expect("reads")).expect("parses");
    for invalid in &set.refused {
        let encrypted = ciphertext(invalid.ciphertext.as_ref(), invalid.ciphertext_file.as_ref());
        let decrypted =
            decrypt_with_all_apis(&invalid.namespace, &invalid.context, &invalid.aad, &invalid.material, &encrypted)
                .await;
        assert!(decrypted.is_err(), "{}: {}", invalid.name, invalid.why);
    }
    assert_eq!(set.refused.len(), 26);
}

#[tokio::test]
async fn client_explains_a_legacy_envelope_file() {
    let set: VectorSet =
        serde_json::from_slice(&std::fs::read(vectors_dir().join("vectors.json")).expect("reads")).expect("parses");
    let legacy = set.refused.iter().find(|invalid| invalid.name == "envelope-legacy").expect("exists");
    let associated_data = AssociatedData::new("default", [("", ""); 0]).expect("valid");
    let encrypted = ciphertext(legacy.ciphertext.as_ref(), None);
    let error = decrypt_value(&LocalKey([0; 32]), &associated_data, &encrypted).await.map(drop).expect_err("refused");
    assert!(error.to_string().contains("legacy envelope file"), "{error}");
}
