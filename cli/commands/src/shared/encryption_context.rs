//! Options for the encryption context and additional authenticated data (AAD) that a ciphertext is bound to.

use std::collections::BTreeMap;
use std::path::PathBuf;

use chancery_client::envelope::AssociatedData;
use clap::Args;
use cli_common::input::values::decode_base64;
use cli_common::{Exit, Failure};
use types::NamespaceName;
use types::limits::AAD_BYTES_MAX;

/// Hint printed when decryption fails.
pub(crate) const DECRYPT_HINT: &str = "pass the key's `--namespace` and the same `--context` that was used to encrypt";

/// The `--context` and `--aad-file` options.
#[derive(Args, Debug, Clone)]
pub(crate) struct EncryptionContextArgs {
    /// Encryption context pair, which must also be given to decrypt; may be repeated
    #[arg(long = "context", value_name = "KEY=VALUE", value_parser = parse_key_value)]
    pub(crate) context: Vec<(String, String)>,
    /// File with additional authenticated data (at most 16 KiB), which must also be given to decrypt
    #[arg(long, value_name = "FILE")]
    pub(crate) aad_file: Option<PathBuf>,
}

impl EncryptionContextArgs {
    /// Returns the namespace, encryption context and AAD that the ciphertext is bound to.
    pub(crate) fn to_binding(&self, namespace: NamespaceName) -> Result<AssociatedData, Failure> {
        let entries = self.context.iter().cloned();
        let context = chancery_client::envelope::EncryptionContext::new(entries)
            .map_err(|refusal| Failure::new(Exit::Invalid, refusal.to_string()))?;
        let aad = match &self.aad_file {
            Some(path) => read_aad_file(path)?,
            None => Vec::new(),
        };
        Ok(AssociatedData { namespace, context, aad })
    }

    /// Converts the encryption context to its protobuf form.
    pub(crate) fn wire_context(binding: &AssociatedData) -> BTreeMap<String, String> {
        binding.context.iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
    }
}

/// The `--context` option of the commands that use a derived signing key.
#[derive(Args, Debug)]
pub(crate) struct DerivationContextArgs {
    /// For a derived Vault key, the context that Vault's clients send
    #[arg(long = "context", value_name = "context=BASE64")]
    derivation_context: Option<String>,
}

impl DerivationContextArgs {
    /// Returns the decoded context, which is empty if the option is absent.
    pub(crate) fn decode(&self) -> Result<Vec<u8>, Failure> {
        let Some(text) = &self.derivation_context else { return Ok(Vec::new()) };
        let bytes = text.strip_prefix("context=").and_then(decode_base64).filter(|bytes| !bytes.is_empty());
        bytes.ok_or_else(|| Failure::new(Exit::Invalid, "`--context` must have the form context=BASE64"))
    }
}

fn read_aad_file(path: &std::path::Path) -> Result<Vec<u8>, Failure> {
    let aad = std::fs::read(path).map_err(|error| Failure::from_file_error("read", path, &error))?;
    if aad.len() > AAD_BYTES_MAX {
        let message = format!(
            "`{}` exceeds the limit of {AAD_BYTES_MAX} bytes for additional authenticated data",
            path.display()
        );
        return Err(Failure::new(Exit::Invalid, message));
    }
    Ok(aad)
}

/// Parses `KEY=VALUE`. The value may contain further `=` characters.
pub(crate) fn parse_key_value(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err(format!("`{text}` is not of the form KEY=VALUE")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_key_value_pairs() {
        assert_eq!(parse_key_value("tenant=a=b"), Ok(("tenant".to_owned(), "a=b".to_owned())));
        assert_eq!(parse_key_value("tenant="), Ok(("tenant".to_owned(), String::new())));
        assert!(parse_key_value("tenant").is_err() && parse_key_value("=a").is_err());
    }

    #[test]
    fn rejects_duplicate_context_keys() {
        let duplicates = vec![("a".to_owned(), "1".to_owned()), ("a".to_owned(), "2".to_owned())];
        let args = EncryptionContextArgs { context: duplicates, aad_file: None };
        assert_eq!(
            args.to_binding(NamespaceName::default_namespace()).expect_err("to_binding should fail").exit(),
            Exit::Invalid
        );
    }
}
