//! Round-trip and tampering tests with real keys, using `kms` directly in place of a node.

use std::sync::atomic::{AtomicUsize, Ordering};

use kms::{Algorithm, KeyMaterial};
use types::KeyId;

use super::*;

/// A key provider that performs the node's operations in process, and counts its decryptions.
pub(super) struct LocalKeyProvider(KeyMaterial, AtomicUsize);

impl LocalKeyProvider {
    pub(super) fn new() -> Self {
        Self(KeyMaterial::new(KeyId([7; 16]), 3, Algorithm::Aes256Gcm, &[9; 32]).expect("locks"), AtomicUsize::new(0))
    }
}

fn binding(data: &AssociatedData) -> Result<kms::Binding<'_>, Refusal> {
    kms::Binding::new(&data.namespace, &data.context, &data.aad)
}

impl KeyProvider for LocalKeyProvider {
    async fn encrypt(
        &self,
        plaintext: &[u8],
        associated_data: &AssociatedData,
    ) -> Result<(Vec<u8>, u32), EnvelopeError> {
        let ciphertext = kms::encrypt(&self.0, &binding(associated_data)?, crypto::entropy::array(), plaintext)?;
        Ok((ciphertext, self.0.version()))
    }

    async fn generate_data_key(&self, associated_data: &AssociatedData) -> Result<DataKey, EnvelopeError> {
        let plaintext = crypto::entropy::secret::<32>();
        let (wrapped, version) = self.encrypt(plaintext.expose(), associated_data).await?;
        Ok(DataKey { plaintext, wrapped, version, meter: UsageMeter::default() })
    }

    async fn decrypt(
        &self,
        ciphertext: &[u8],
        associated_data: &AssociatedData,
    ) -> Result<DecryptOutput, EnvelopeError> {
        self.1.fetch_add(1, Ordering::Relaxed);
        let ciphertext = kms::Ciphertext::parse(ciphertext)?;
        let plaintext = kms::decrypt(&self.0, &binding(associated_data)?, &ciphertext)?;
        Ok(DecryptOutput { plaintext, key: "namespaces/default/keys/k".to_owned(), version: self.0.version() })
    }
}

pub(super) fn associated_data(tenant: &str) -> AssociatedData {
    AssociatedData {
        namespace: NamespaceName::default_namespace(),
        context: EncryptionContext::new([("tenant", tenant)]).expect("valid context"),
        aad: Vec::new(),
    }
}

pub(super) fn test_data(len: usize) -> Vec<u8> {
    (0..len).map(|n| (n * 31 % 251) as u8).collect()
}

async fn encrypt_bytes(plaintext: &[u8]) -> Vec<u8> {
    let mut ciphertext = Vec::new();
    let result = encrypt(&LocalKeyProvider::new(), &associated_data("acme"), plaintext, &mut ciphertext, |_| {})
        .await
        .expect("seals");
    assert_eq!(result, EncryptSummary { version: 3, bytes: plaintext.len() as u64 });
    ciphertext
}

/// Covers the lengths around each boundary: empty, the unary limit, segments and buffers.
#[tokio::test]
async fn every_boundary_length_round_trips() {
    let buffer = BUFFER_BYTES;
    for len in [0, 1, 65_535, 65_536, 65_537, 131_072, 131_073, buffer - 1, buffer, buffer + 1, 3 * buffer + 65_536] {
        let plaintext = test_data(len);
        let ciphertext = encrypt_bytes(&plaintext).await;
        let mut out = Vec::new();
        let mut reported = 0;
        let summary =
            decrypt(&LocalKeyProvider::new(), &associated_data("acme"), &ciphertext[..], &mut out, |n| reported = n)
                .await
                .expect("opens");
        assert!(out == plaintext, "{len} bytes");
        assert_eq!((summary.version, summary.bytes, reported), (3, len as u64, len as u64));
    }
}

#[tokio::test]
async fn failed_decryption_leaves_output_file_unchanged() {
    let dir = tempfile::tempdir().expect("create temp dir");
    let output = dir.path().join("plain");
    std::fs::write(&output, b"what was there").expect("writes");
    for len in [100, 65_537] {
        let ciphertext = encrypt_bytes(&test_data(len)).await;
        let assert_rejected = async |ciphertext: &[u8], associated_data: AssociatedData, case: &str| {
            let error = decrypt_to_file(&LocalKeyProvider::new(), &associated_data, ciphertext, &output, |_| {})
                .await
                .expect_err(case);
            assert_eq!(error.reason(), Some(Reason::InvalidCiphertext), "{case}: {error}");
            assert_eq!(std::fs::read(&output).expect("reads"), b"what was there", "{case}");
            assert_eq!(
                std::fs::read_dir(dir.path()).expect("lists").count(),
                1,
                "{case}: a temporary file was left behind"
            );
        };
        assert_rejected(&ciphertext, associated_data("other"), "wrong context").await;
        for cut in [0, 1, 89, 90, 231, 232, 233, 65_784, ciphertext.len() - 16, ciphertext.len() - 1] {
            if cut < ciphertext.len() {
                assert_rejected(
                    &ciphertext[..cut],
                    associated_data("acme"),
                    &format!("{len} bytes truncated at {cut}"),
                )
                .await;
            }
        }
        for offset in (0..232.min(ciphertext.len())).chain([ciphertext.len() - 1]) {
            let mut tampered = ciphertext.clone();
            tampered[offset] ^= 1;
            // Skip byte 5: flipping its flag bit gives a valid header of another ciphertext kind, which fails with a
            // different error.
            if offset != 5 {
                assert_rejected(&tampered, associated_data("acme"), &format!("{len} bytes, byte {offset}")).await;
            }
        }
        assert_rejected(&[&ciphertext[..], b"x"].concat(), associated_data("acme"), "trailing byte").await;
    }
}

#[tokio::test]
async fn file_round_trip_creates_private_output() {
    use std::os::unix::fs::PermissionsExt as _;
    let dir = tempfile::tempdir().expect("create temp dir");
    let cipher = dir.path().join("c");
    let plain = dir.path().join("p");
    let plaintext = test_data(300_000);
    encrypt_to_file(&LocalKeyProvider::new(), &associated_data("acme"), &plaintext[..], &cipher, |_| {})
        .await
        .expect("seals");
    let input = tokio::fs::File::open(&cipher).await.expect("opens");
    decrypt_to_file(&LocalKeyProvider::new(), &associated_data("acme"), input, &plain, |_| {}).await.expect("opens");
    assert!(std::fs::read(&plain).expect("reads") == plaintext);
    assert_eq!(std::fs::metadata(&plain).expect("metadata").permissions().mode() & 0o777, 0o600);
}

#[tokio::test]
async fn verify_then_decrypt_writes_nothing_if_truncated() {
    let ciphertext = encrypt_bytes(&test_data(3 * BUFFER_BYTES)).await;
    let mut out = Vec::new();
    let truncated = std::io::Cursor::new(&ciphertext[..ciphertext.len() - 20]);
    verify_then_decrypt(&LocalKeyProvider::new(), &associated_data("acme"), truncated, &mut out, |_| {})
        .await
        .expect_err("truncated input");
    assert!(out.is_empty());
    let complete = std::io::Cursor::new(&ciphertext[..]);
    verify_then_decrypt(&LocalKeyProvider::new(), &associated_data("acme"), complete, &mut out, |_| {})
        .await
        .expect("opens");
    assert!(out == test_data(3 * BUFFER_BYTES));
}

#[tokio::test]
async fn verify_then_decrypt_calls_the_key_provider_once() {
    for len in [0, 65_536, 65_537] {
        let keys = LocalKeyProvider::new();
        let mut out = Vec::new();
        let input = std::io::Cursor::new(encrypt_bytes(&test_data(len)).await);
        let summary =
            verify_then_decrypt(&keys, &associated_data("acme"), input, &mut out, |_| {}).await.expect("decrypts");
        assert!(out == test_data(len), "{len} bytes");
        assert_eq!((summary.bytes, keys.1.load(Ordering::Relaxed)), (len as u64, 1));
    }
}

#[tokio::test]
async fn vault_ciphertext_is_refused_with_its_own_reason() {
    let result = decrypt_value(&LocalKeyProvider::new(), &associated_data("acme"), b"vault:v1:AAAA").await;
    assert_eq!(result.expect_err("it names no key").reason(), Some(Reason::WrongPurpose));
}
