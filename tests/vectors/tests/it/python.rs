//! Tests that the independent decoder, `decode.py`, decrypts every vector and rejects all tampering.
#![expect(clippy::expect_used, reason = "test helpers fail by panicking")]

use std::{
    path::Path,
    process::{Command, Output},
};

use vectors::vectors_dir;

fn decode(vectors: &Path) -> Output {
    let script = vectors_dir().join("decode.py");
    Command::new("python3").arg("-B").arg(script).arg(vectors).output().expect("python3 runs")
}

#[test]
#[ignore = "needs python3 with the cryptography package"]
fn python_decoder_accepts_vectors_and_rejects_tampering() {
    let output = decode(&vectors_dir().join("vectors.json"));
    let stdout = String::from_utf8_lossy(&output.stdout);
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stdout}{error}");
    assert!(stdout.contains("opened 20 vectors, refused 26 bad ones"), "{stdout}");
}

/// Verifies that the decoder can fail, by changing one value at a time.
#[test]
#[ignore = "needs python3 with the cryptography package"]
fn python_decoder_detects_incorrect_vector() {
    let original = std::fs::read_to_string(vectors_dir().join("vectors.json")).expect("reads");
    let set: vectors::VectorSet = serde_json::from_str(&original).expect("parses");
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let path = dir.path().join("vectors.json");
    let example = set.vectors.first().expect("set should not be empty");
    let ciphertext = example.ciphertext.as_deref().expect("inline");
    let corrupt = |text: &str| format!("{}{}", &text[..text.len() - 2], if text.ends_with("00") { "01" } else { "00" });
    for value in [&example.prk, &example.info_enc, &example.key, &example.d, ciphertext] {
        std::fs::write(&path, original.replace(value, &corrupt(value))).expect("writes");
        let output = decode(&path);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.starts_with("unary: "), "{value}: {error}");
    }
    // Label a valid ciphertext as invalid. The decoder must report that it was not rejected.
    let mut mislabeled = set.clone();
    let invalid = mislabeled.refused.first_mut().expect("set should contain an invalid vector");
    invalid.ciphertext = Some(ciphertext.to_owned());
    invalid.namespace = example.namespace.clone();
    invalid.context = example.context.clone();
    invalid.aad = example.aad.clone();
    mislabeled.vectors.truncate(1);
    std::fs::write(&path, serde_json::to_vec(&mislabeled).expect("failed to serialize vectors")).expect("writes");
    let output = decode(&path);
    assert!(String::from_utf8_lossy(&output.stderr).contains("not refused"), "{output:?}");
}
