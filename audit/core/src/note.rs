//! Signed notes with Ed25519 (c2sp.org/signed-note), compatible with Go's `golang.org/x/mod/sumdb/note`.
//!
//! A note is a text that ends in a newline, a blank line, and one line per signature.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use crypto::Secret;
use crypto::ed25519::{self, Ed25519Signer};
use types::ClusterId;

/// The signature type that identifies Ed25519 in a verifier key and in a key ID.
const ED25519_TYPE: u8 = 0x01;
/// The start of a signature line: an em dash and a space.
const SIGNATURE_PREFIX: &str = "\u{2014} ";
/// Maximum number of signatures on a note, as in Go.
const SIGNATURES_MAX: usize = 100;

/// Signs notes.
#[derive(Debug)]
pub struct NoteSigner {
    key: Ed25519Signer,
    verifier: NoteVerifier,
}

/// A named public key that verifies notes. Its text form is `{name}+{key ID in hex}+{type and key in base64}`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NoteVerifier {
    name: String,
    public_key: [u8; 32],
}

/// A note or a key was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum NoteError {
    /// The key or its name is malformed.
    #[error("invalid key: expected NAME+ID+KEY, as printed by `chancery audit public-key`")]
    InvalidKey,
    /// The input is not a signed note.
    #[error("not a signed note: expected text, a blank line and signature lines")]
    Malformed,
    /// No signature names this key.
    #[error("not signed by this key")]
    UnknownKey,
    /// A signature names this key but does not match the text.
    #[error("the signature is invalid: the text was changed after it was signed")]
    InvalidSignature,
}

impl NoteSigner {
    /// Creates a signer from a key name and an Ed25519 seed.
    ///
    /// # Errors
    /// Fails if the name is empty or contains whitespace, a control character or `+`.
    pub fn new(name: &str, seed: &Secret<32>) -> Result<Self, NoteError> {
        if !is_valid_name(name) {
            return Err(NoteError::InvalidKey);
        }
        let key = Ed25519Signer::from_seed(seed).map_err(|_| NoteError::InvalidKey)?;
        let verifier = NoteVerifier { name: name.to_owned(), public_key: key.public_key() };
        Ok(Self { key, verifier })
    }

    /// Creates a signer with the key name `chancery/{cluster id}`.
    ///
    /// # Errors
    /// Fails only if the key cannot be allocated.
    pub fn for_cluster(cluster: ClusterId, seed: &Secret<32>) -> Result<Self, NoteError> {
        Self::new(&format!("chancery/{cluster}"), seed)
    }

    /// Returns the signed note for `text`, which must end in a newline and contain no other control characters.
    #[must_use]
    pub fn sign(&self, text: &str) -> String {
        let mut signature = self.verifier.key_id().to_vec();
        signature.extend(self.key.sign(text.as_bytes()));
        format!("{text}\n{SIGNATURE_PREFIX}{} {}\n", self.verifier.name, STANDARD.encode(signature))
    }

    /// Returns the public key.
    #[must_use]
    pub fn verifier(&self) -> NoteVerifier {
        self.verifier.clone()
    }
}

impl NoteVerifier {
    /// Verifies a note and returns its text. Signatures by other keys, such as witnesses, are ignored.
    ///
    /// # Errors
    /// Fails if the note is malformed, has no signature by this key, or has an invalid one.
    pub fn open(&self, note: &str) -> Result<String, NoteError> {
        if note.chars().any(|c| c < ' ' && c != '\n') {
            return Err(NoteError::Malformed);
        }
        let (text, signatures) = note.rsplit_once("\n\n").ok_or(NoteError::Malformed)?;
        let text = format!("{text}\n");
        let lines = signatures.strip_suffix('\n').ok_or(NoteError::Malformed)?.split('\n');
        let mut verified = false;
        for (position, line) in lines.enumerate() {
            let fields = line.strip_prefix(SIGNATURE_PREFIX).and_then(|rest| rest.split_once(' '));
            let (name, encoded) = fields.ok_or(NoteError::Malformed)?;
            let bytes = STANDARD.decode(encoded).map_err(|_| NoteError::Malformed)?;
            let (key_id, signature) = bytes.split_first_chunk::<4>().ok_or(NoteError::Malformed)?;
            if position >= SIGNATURES_MAX || !is_valid_name(name) || signature.is_empty() {
                return Err(NoteError::Malformed);
            }
            if name == self.name && *key_id == self.key_id() {
                ed25519::verify(&self.public_key, text.as_bytes(), signature)
                    .map_err(|_| NoteError::InvalidSignature)?;
                verified = true;
            }
        }
        if verified { Ok(text) } else { Err(NoteError::UnknownKey) }
    }

    /// Returns the cluster that the key belongs to, or `None` if its name is not `chancery/{cluster id}`.
    #[must_use]
    pub fn cluster(&self) -> Option<ClusterId> {
        ClusterId::from_hex(self.name.strip_prefix("chancery/")?)
    }

    fn typed_key(&self) -> Vec<u8> {
        std::iter::once(ED25519_TYPE).chain(self.public_key).collect()
    }

    fn key_id(&self) -> [u8; 4] {
        let mut hash = crypto::hash::Sha256::new();
        hash.update(self.name.as_bytes());
        hash.update(b"\n");
        hash.update(&self.typed_key());
        let [a, b, c, d, ..] = hash.finish();
        [a, b, c, d]
    }
}

impl std::fmt::Display for NoteVerifier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}+{}+{}", self.name, hex::encode(self.key_id()), STANDARD.encode(self.typed_key()))
    }
}

impl std::str::FromStr for NoteVerifier {
    type Err = NoteError;

    fn from_str(text: &str) -> Result<Self, NoteError> {
        let (name, rest) = text.split_once('+').ok_or(NoteError::InvalidKey)?;
        let (_key_id, encoded) = rest.split_once('+').ok_or(NoteError::InvalidKey)?;
        let bytes = STANDARD.decode(encoded).map_err(|_| NoteError::InvalidKey)?;
        let public_key = *bytes.last_chunk::<32>().ok_or(NoteError::InvalidKey)?;
        let verifier = Self { name: name.to_owned(), public_key };
        // Encoding the key again checks its ID, type and length.
        if is_valid_name(name) && verifier.to_string() == text { Ok(verifier) } else { Err(NoteError::InvalidKey) }
    }
}

fn is_valid_name(name: &str) -> bool {
    !name.is_empty() && !name.chars().any(|c| c.is_whitespace() || c.is_control() || c == '+')
}

#[cfg(test)]
mod tests {
    use super::*;

    // The example in the documentation of golang.org/x/mod/sumdb/note.
    const TYPED_SEED: &str = "AYEKFALVFGyNhPJEMzD1QIDr+Y7hfZx09iUvxdXHKDFz";
    const KEY: &str = "PeterNeumann+c74f20a3+ARpc2QcUPDhMQegwxbzhKqiBfsVkmqq/LDE4izWy10TW";
    const TEXT: &str =
        "If you think cryptography is the answer to your problem,\nthen you don't know what your problem is.\n";
    const SIGNATURE: &str = "\u{2014} PeterNeumann x08go/ZJkuBS9UG/SffcvIAQxVBtiFupLLr8pAcElZInNIuGUgYN1FFYC2pZSNXgKvqfqdngotpRZb6KE6RyyBwJnAM=\n";

    #[test]
    fn matches_go_example() {
        let seed = Secret::from_slice(&STANDARD.decode(TYPED_SEED).expect("base64")[1..]).expect("32 bytes");
        let signer = NoteSigner::new("PeterNeumann", &seed).expect("valid name");
        let note = format!("{TEXT}\n{SIGNATURE}");
        assert_eq!(signer.sign(TEXT), note);
        assert_eq!(signer.verifier().to_string(), KEY);
        assert_eq!(KEY.parse::<NoteVerifier>().expect("valid key").open(&note), Ok(TEXT.to_owned()));
    }

    #[test]
    fn only_a_valid_signature_by_the_key_opens_a_note() {
        let key: NoteVerifier = KEY.parse().expect("valid key");
        let other = NoteSigner::new("PeterNeumann", &Secret::from_bytes([7; 32])).expect("valid name").sign(TEXT);
        let note = format!("{TEXT}\n{SIGNATURE}");
        assert_eq!(key.open(&format!("{other}{SIGNATURE}")), Ok(TEXT.to_owned()));
        for (input, error) in [
            (other, NoteError::UnknownKey),
            (note.replace("answer", "Answer"), NoteError::InvalidSignature),
            (format!("\n{note}"), NoteError::InvalidSignature),
            (TEXT.to_owned(), NoteError::Malformed),
            (note.trim_end().to_owned(), NoteError::Malformed),
            (format!("{note}more\n"), NoteError::Malformed),
            (note.replace(' ', "\t"), NoteError::Malformed),
            (format!("{TEXT}\n{}", SIGNATURE.repeat(101)), NoteError::Malformed),
        ] {
            assert_eq!(key.open(&input), Err(error), "{input}");
        }
    }

    #[test]
    fn rejects_malformed_keys() {
        for key in ["", "a+b", &KEY.replace("c74f", "c74e"), &KEY.replace("Peter", "Paul"), &KEY.replace("+AR", "+Ah")]
        {
            assert_eq!(key.parse::<NoteVerifier>(), Err(NoteError::InvalidKey), "{key}");
        }
    }
}
