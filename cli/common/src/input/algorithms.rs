//! Parses and formats key algorithms and purposes.

use std::sync::LazyLock;

use chancery_client::proto::kms::v1 as kms;
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};

/// Returns the algorithm's name without the enum's prefix, such as `AES_256_GCM`.
pub fn algorithm_name(algorithm: kms::Algorithm) -> String {
    algorithm.as_str_name().trim_start_matches("ALGORITHM_").to_owned()
}

/// Returns a clap parser for algorithm names such as `aes-256-gcm`. It converts the API's names to that form.
pub fn algorithm_parser() -> impl TypedValueParser<Value = String> {
    static NAMES: LazyLock<Vec<(String, &str)>> = LazyLock::new(|| {
        let algorithms = (1..).map_while(|number| kms::Algorithm::try_from(number).ok());
        algorithms.map(|algorithm| (flag_value(algorithm), algorithm.as_str_name())).collect()
    });
    let values = NAMES.iter().map(|(name, api_name)| {
        // Only a KMIP client creates these, but a policy can name them.
        PossibleValue::new(name.as_str()).alias(api_name).hide(name.starts_with("kmip-"))
    });
    PossibleValuesParser::new(values).map(|text| flag_value(parse_algorithm(&text)))
}

/// Parses a name such as `aes-256-gcm` or `ALGORITHM_AES_256_GCM`. Returns `Unspecified` if the name is unknown.
pub fn parse_algorithm(text: &str) -> kms::Algorithm {
    let name = format!("ALGORITHM_{}", text.trim_start_matches("ALGORITHM_").to_uppercase().replace('-', "_"));
    kms::Algorithm::from_str_name(&name).unwrap_or_default()
}

fn flag_value(algorithm: kms::Algorithm) -> String {
    algorithm_name(algorithm).to_lowercase().replace('_', "-")
}

/// The value of `--derivation`.
#[derive(clap::ValueEnum, Clone, Copy, Debug)]
pub enum DerivationArg {
    /// Each context has its own key
    Derived,
    /// Like derived, and equal plaintexts have equal ciphertexts
    Convergent,
}

impl From<DerivationArg> for kms::Derivation {
    fn from(derivation: DerivationArg) -> Self {
        match derivation {
            DerivationArg::Derived => Self::Derived,
            DerivationArg::Convergent => Self::Convergent,
        }
    }
}

/// Returns true for RSA algorithms, whose keys are slow to generate.
pub fn is_rsa(algorithm: kms::Algorithm) -> bool {
    algorithm.as_str_name().contains("_RSA_")
}

/// Returns a human-readable description of a key purpose.
pub const fn purpose_description(purpose: kms::Purpose) -> &'static str {
    match purpose {
        kms::Purpose::EncryptDecrypt => "encrypt and decrypt",
        kms::Purpose::Mac => "compute and verify MACs",
        kms::Purpose::SignVerify => "sign and verify",
        kms::Purpose::AsymmetricDecrypt => "decrypt data encrypted with its public key",
        kms::Purpose::Import => "unwrap imported keys",
        kms::Purpose::FormatPreservingEncryption => "mask and unmask, keeping the format (not authenticated)",
        kms::Purpose::DeterministicEncryption => "mask and unmask with deterministic encryption",
        kms::Purpose::Tokenization => "mask with one-way tokens",
        kms::Purpose::Kmip => "serve one client through KMIP",
        kms::Purpose::Unspecified => "-",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_algorithm_name_round_trips() {
        let all: Vec<_> = (1..).map_while(|number| kms::Algorithm::try_from(number).ok()).collect();
        assert_eq!(all.len(), 45);
        for algorithm in all {
            assert_eq!(parse_algorithm(&flag_value(algorithm)), algorithm);
            let from_json =
                algorithm_parser().parse_ref(&clap::Command::new(""), None, algorithm.as_str_name().as_ref());
            assert_eq!(from_json.expect("accepts what `-o json` prints"), flag_value(algorithm));
        }
    }
}
