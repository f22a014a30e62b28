//! The ciphertexts, MACs and signatures in `recorded.json`, which a node of an early development build returned. Its
//! keys are public test data. The file cannot be regenerated, and every build must accept it.

use kms::{Algorithm, Binding, Ciphertext, EncryptionContext, KeyMaterial, MessageOrDigest, Purpose};
use serde::Deserialize;
use types::{KeyId, NamespaceName, Refusal};
use vectors::{decode_hex, vectors_dir};

#[derive(Deserialize)]
struct Recording {
    message: String,
    namespace: String,
    context: Vec<(String, String)>,
    outputs: Vec<Output>,
}

/// What one key version made of the message. Byte strings are hexadecimal.
#[derive(Deserialize)]
struct Output {
    algorithm: String,
    key_id: String,
    version: u32,
    /// The secret key, or the public key of a signature.
    key: String,
    output: String,
}

#[test]
fn recorded_ciphertexts_macs_and_signatures_verify() {
    let file = std::fs::read(vectors_dir().join("recorded.json")).expect("reads");
    let Recording { message, namespace, context, outputs } = serde_json::from_slice(&file).expect("parses");
    let namespace = NamespaceName::parse(&namespace).expect("valid name");
    let message = message.as_bytes();
    let context = EncryptionContext::new(context).expect("valid context");
    let binding = Binding::new(&namespace, &context, b"").expect("valid binding");
    assert_eq!(outputs.len(), 12);
    for Output { algorithm, key_id, version, key, output } in outputs {
        let algorithm = Algorithm::parse(&algorithm).expect("known algorithm");
        let id = KeyId(decode_hex(&key_id).try_into().expect("16 bytes"));
        let key = decode_hex(&key);
        let material = || KeyMaterial::new(id, version, algorithm, &key).expect("locks");
        let verify = |output: &[u8]| -> Result<(), Refusal> {
            match algorithm.purpose() {
                Purpose::SignVerify => kms::verify(algorithm, &key, MessageOrDigest::Message(message), output),
                Purpose::Mac => kms::verify_mac(&material(), None, message, output),
                _ => kms::decrypt(&material(), &binding, &Ciphertext::parse(output)?)
                    .map(|plaintext| assert_eq!(plaintext.expose(), message)),
            }
        };
        let mut output = decode_hex(&output);
        assert_eq!(verify(&output), Ok(()), "{algorithm} {version}");
        *output.last_mut().expect("is not empty") ^= 1;
        assert!(verify(&output).is_err(), "{algorithm} {version}");
    }
}
