//! The [`Kind`] of operation whose items the volume rules count.

use serde::{Deserialize, Serialize};

use crate::{Event, Outcome};

/// A kind of operation that a thief can profit from. Each has its own baselines.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum Kind {
    Decrypt,
    Unmask,
    /// Masking chosen values builds a dictionary, which reverses a deterministic mask.
    Mask,
    Sign,
}

impl Kind {
    /// Returns the kind of a successful call, or `None` if it gives the caller nothing worth stealing.
    pub(super) fn of(event: &Event) -> Option<Self> {
        let method = event.method();
        let kind = match method.strip_prefix("Batch").unwrap_or(method) {
            "Decrypt" | "DecryptStream" | "AsymmetricDecrypt" | "DecryptForSubject" => Self::Decrypt,
            // With the caller's IV, encryption also decrypts GCM.
            "ExportKmipObject" | "DecryptWithKmipObject" | "EncryptWithKmipObject" => Self::Decrypt,
            // After a rewrap to a newer version of the same key, reading the data takes the same calls as before.
            "ReEncrypt"
                if event.text("to") != Some(event.resource.as_str())
                    || ["source_context", "source_contexts", "discloses"].iter().any(|name| event.has(name)) =>
            {
                Self::Decrypt
            }
            "Unmask" if event.text("view") != Some("redacted") => Self::Unmask,
            "Remask" if event.has("discloses") => Self::Unmask,
            "Mask" => Self::Mask,
            "Sign" | "GenerateMac" | "GenerateMacs" => Self::Sign,
            _ => return None,
        };
        // A stream has a second record for its end.
        (event.outcome == Outcome::Allow && event.text("stream").is_none_or(|stage| stage == "started")).then_some(kind)
    }

    pub(super) const fn reveals_plaintext(self) -> bool {
        matches!(self, Self::Decrypt | Self::Unmask)
    }

    /// Returns the name of the rule that reports its busy minutes.
    pub(super) const fn bulk_rule(self) -> &'static str {
        if self.reveals_plaintext() { "bulk-decryption" } else { "bulk-key-use" }
    }

    /// Returns the verb and the unit for a summary.
    pub(super) const fn words(self) -> (&'static str, &'static str) {
        match self {
            Self::Decrypt => ("decrypted", "distinct ciphertexts"),
            Self::Unmask => ("unmasked", "distinct values"),
            Self::Mask => ("masked", "values"),
            Self::Sign => ("signed", "messages"),
        }
    }
}
